"""A daemon is killed again and again while it writes. No acknowledged write may be lost (I5)."""

import random
from contextlib import closing
from itertools import count

import pytest

KEYS = 3000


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
    assert "continuing as life" not in daemon.log(), "a kill is no reason for a new source"
