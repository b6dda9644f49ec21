"""Stopping is quick and orderly, whatever peers and callers do at the time."""

from support.control_caller import RawCaller, request
from support.strangers import Stranger


def _closed(daemon):
    """Wait for its log line about the end of the link to a."""
    daemon.wait_for_log("link to a closed")
    return next(line for line in daemon.log_lines if "link to a closed" in line)


def test_idle_links_callers_and_watches_do_not_delay_a_stop(fleet):
    a, *others = fleet.mesh("a", "b", "c")
    watch = a.begin("watch", "--no-reconnect")
    with RawCaller(a.socket) as caller:
        caller.say(request(1, "wait", model="default", key="never written"))
        fleet.time.sleep(1)
        began_s = fleet.time.now_s()
        assert a.stop() == 0
        assert fleet.time.now_s() - began_s < 0.5
    assert watch.wait() == 69
    assert "stopping on SIGTERM" in a.log()
    for other in others:
        line = _closed(other)
        assert line.startswith("info ")
        assert line.endswith("a stops"), "an announced end is no failure"


def test_peers_and_callers_that_do_not_read_delay_a_stop_by_seconds(fleet):
    """b is suspended, and all buffers are full: those to it and those to a caller."""
    a, b, c = fleet.mesh("a", "b", "c")
    with RawCaller(a.socket) as caller, Stranger(a, "mute") as mute:
        mute.greet()
        mute.open()
        for way in fleet.ways(a, b):
            way.block()
        for number in range(5):
            a.ask("set", key=f"{number}", kind="bytes", value=bytes(100_000))
        caller.say(b"".join(request(i, "get", model="default", key="1") for i in range(1, 100)))
        began_s = fleet.time.now_s()
        assert a.stop() == 0
        assert fleet.time.now_s() - began_s < 3
    assert _closed(c).endswith("a stops"), "other peers get the announcement"
