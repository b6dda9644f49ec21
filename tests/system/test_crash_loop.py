"""A daemon is killed again and again while it writes. No acknowledged write may be lost (I5)."""

import random
from contextlib import closing
from itertools import count

import pytest
from support.waiting import until

from scuttled.storage.journal import MAGIC

KEYS = 3000


def has_empty_journal(daemon):
    try:
        return all(path.read_bytes() == MAGIC for path in daemon.data.glob("journal.*"))
    except FileNotFoundError:  # the daemon is deleting it
        return False


def writes(first):
    """Yield requests whose values count up from `first`. Some fill a frame of the journal."""
    for number in count(first):
        padding = b" " * (300_000 if number % 997 == 0 else 0)
        value = b"%d%b" % (number, padding)
        yield "set", {"key": f"k{number % KEYS}", "kind": "text", "value": value}


@pytest.mark.parametrize("sync", ["off", "normal", "full"])
@pytest.mark.parametrize("kills", [3, pytest.param(200, marks=pytest.mark.long)])
def test_acknowledged_writes_survive_kills(fleet, sync, kills):
    rng = random.Random(sync)
    daemon = fleet.daemon("a", args=["--sync", sync])
    acknowledged = {}
    first = 0
    for kill in range(kills):
        # Every third run writes for long enough to be killed around a transaction of the database.
        answers = rng.randrange(1, 60_000 if kill % 3 == 2 else 2000)
        with daemon.client() as client, closing(client.pipeline(writes(first))) as pipeline:
            for number in range(first, first + answers):
                next(pipeline)
                acknowledged[f"k{number % KEYS}"] = number
            daemon.kill9()  # further requests are in flight
        first += answers + 1000  # above all that were sent
        daemon.start()
        with daemon.client() as client:
            held = {key: int(value) for key, value in client.items()}
        lost = {key: number for key, number in acknowledged.items() if held.get(key, -1) < number}
        assert not lost, f"after kill {kill}"
    assert "writes may be missing" not in daemon.log(), "a kill is no damage"


@pytest.mark.parametrize("kills", [3, pytest.param(60, marks=pytest.mark.long)])
def test_loads_deletions_and_drops_survive_kills(fleet, kills):
    """Loads are saved in blocks. Deletions are soon forgotten, which leaves only holes in them."""
    rng = random.Random(1)
    daemon = fleet.daemon("a", env={"SCUTTLED_KEEP_DELETED": "1ms"})
    expected = {}
    for kill in range(kills):
        with daemon.client() as client:
            for _ in range(rng.randrange(1, 5)):
                step = rng.choice(("load", "load", "delete", "delete", "drop"))
                if step == "load":
                    first = rng.randrange(KEYS)
                    values = {f"k{n}": str(kill) for n in range(first, first + rng.randrange(900))}
                    client.set_many(values, model="m")
                    expected |= values
                elif step == "delete" and expected:
                    keys = list(expected)[-rng.randrange(1, 400) :]
                    client.request("del", model="m", keys=keys)
                    expected = {key: expected[key] for key in expected.keys() - keys}
                elif step == "drop" and expected and rng.random() < 0.3:
                    client.request("model_drop", model="m")
                    expected = {}
                if rng.random() < 0.6:
                    until(lambda: not client.request("status")["deleted"]["count"])
                    until(lambda: has_empty_journal(daemon))
            client.set("last", str(kill), model="m")
            expected["last"] = str(kill)
            daemon.kill9()
        daemon.start()
        with daemon.client() as client:
            assert dict(client.items(model="m")) == expected, f"after kill {kill}"
    assert "writes may be missing" not in daemon.log(), "a kill is no damage"
