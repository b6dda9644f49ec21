"""What a daemon reports of wall clocks that are wrong, its own or those of others.

That nothing is lost and all is set right (I1, I9) is shown by `unit/core/node`, and by `simulation`
with the faults `years`, `jump` and `back`.
"""

import time
from unittest.mock import Mock

import pytest
from support.examples import DOCS, passage, shows

from scuttled.storage.storage import Storage


def test_set_warns_if_the_clock_of_a_peer_is_further_ahead_than_the_ttl(fleet):
    a, b = fleet.mesh("a", "b")
    b.clock_ahead_s = 40.5
    b.restart()
    a.wait("--peers", "1")
    fleet.time.sleep(3)
    words = "never visible on b: the clock there is 40s ahead, and the TTL is 30s"
    done = a.cli("set", "short", "x", "--ttl", "30s")
    assert done.stderr.decode() == f"scuttled: {words}\n"
    a.cli("model", "create", "sessions", "--ttl", "20s")
    assert b"the TTL is 20s" in a.cli("-m", "sessions", "set", "short", "x").stderr
    assert not a.cli("set", "long", "x", "--ttl", "50s").stderr


def test_a_clock_that_was_ahead_is_corrected_with_a_message_as_in_the_manual(fleet):
    a, b = fleet.daemon("a", start=False), fleet.daemon("b")
    a.clock_ahead_s = 365 * 86_400
    a.start()
    for key in ("k", "j", "lease", "now"):
        a.cli("set", key, "v")
    a.clock_ahead_s = 0
    a.cli("join", b.address)
    b.wait("--key", "now=v")
    (line,) = [line for line in a.log().splitlines() if "the clock was ahead" in line]
    assert shows(
        passage(DOCS / "reference/troubleshooting.md", "warning the clock was ahead"), line
    )


def test_a_key_stays_expired_if_the_clock_is_set_back_at_a_start(fleet, daemon, monkeypatch):
    def set_back_and_load(storage, *args):
        daemon.clock_ahead_s = -60
        return load(storage, *args)

    load = Storage.load
    daemon.cli("set", "k", "v", "--ttl", "1s")
    daemon.stop()
    fleet.time.sleep(5)
    monkeypatch.setattr(Storage, "load", set_back_and_load)
    daemon.start()
    assert daemon.text("ls") == ""


@pytest.mark.parametrize("years", [-53, 226], ids=["1970", "2250"])
def test_commands_work_whatever_year_the_clock_shows(fleet, years):
    a = fleet.daemon("a", start=False)
    a.clock_ahead_s = years * 365 * 86_400
    a.start()
    a.cli("set", "lease", "v", "--ttl", "36000d")
    for command in (["ls", "-l"], ["members"], ["peers"], ["status"], ["ls", "-l", "-j"]):
        a.cli(*command)
    b = fleet.daemon("b")
    a.clock_ahead_s = 0
    a.cli("join", b.address)
    b.wait("--key", "lease=v")


def test_a_clock_beyond_2262_is_reported_as_such(daemon, monkeypatch):
    """Python can't read it: `time.time` fails."""
    monkeypatch.setattr(time, "time", Mock(side_effect=OverflowError))
    assert "the clock of this machine is set beyond the year 2262" in daemon.fails(69, "export")


def test_a_suspended_daemon_is_not_suspected_of_a_wrong_clock(fleet):
    """The first thing it says afterwards is seconds old."""
    a, b = fleet.mesh("a", "b")
    b.pause()
    a.restart()
    fleet.time.sleep(3)
    b.resume()
    for daemon in (a, b):
        daemon.wait("--peers", "1", "--synced")
        assert abs(daemon.ask("status")["skew_ms"]) < 200
        assert "the clock of" not in daemon.log()
