"""State files that are removed or damaged: the state is saved again, or fetched from a peer.

`unit/storage/test_damage.py` has what counts as damage.
"""

import random

import pytest
from support.waiting import until


def _set_aside(daemon):
    return sorted(daemon.data.glob("scuttled.db.damaged-*Z"))


@pytest.mark.parametrize("writes", [True, False], ids=["writing", "idle"])
def test_a_database_that_is_removed_in_use_is_saved_again(daemon, writes):
    daemon.cli("set", "before", "v")
    for file in daemon.data.glob("scuttled.db*"):
        file.unlink()
    if writes:
        daemon.cli("set", "after", "v")
    daemon.wait_for_log("was removed, or replaced, while in use")
    until(lambda: daemon.ask("status")["healthy"], "all to be saved")
    daemon.kill9()
    daemon.start()
    assert daemon.text("ls").split() == (["after", "before"] if writes else ["before"])
    assert not _set_aside(daemon)


def test_a_damaged_database_is_set_aside_and_fetched_from_a_peer(fleet):
    a, b = fleet.chain("a", "b")
    node = a.ask("status")["node"]
    a.set_many({f"key/{number}": f"{number}" for number in range(200)})
    b.wait("--synced")
    a.stop()
    database = a.data / "scuttled.db"
    database.write_bytes(random.Random(1).randbytes(database.stat().st_size))
    a.start()
    (aside,) = _set_aside(a)
    assert f"it was set aside as {aside}; this node fetches its state" in a.log()
    a.cli("set", "key/5", "new")  # maybe before it has met a peer
    a.wait("--peers", "1", "--synced")
    b.wait("--key", "key/5=new")
    assert len(a.state()) == 200
    assert a.state() == b.state()
    life = a.ask("status")["life"]
    assert life >= 1 << 31, "a life that no peer knows"
    assert a.ask("status")["node"] == node
    a.restart()
    assert len(a.state()) == 200
