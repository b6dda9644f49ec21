"""A daemon that stops hands its writes to a peer, or says that it could not."""

import json
import random
import signal
from unittest.mock import Mock

import pytest
from support.waiting import until

from scuttled.core.node import handover
from scuttled.errors import Unavailable

KEYS = 40
ONLY_HERE = "may be only on this machine"


def backlog(fleet, daemon, *peers, takes_s):
    """Write keys that can't be compressed, on lines that need this time for them."""
    for way in fleet.ways(daemon, *peers):
        way.bytes_per_s = KEYS * 25_000 / takes_s
    rng = random.Random(1)
    daemon.set_many({f"k{number}": rng.randbytes(25_000) for number in range(KEYS)})


def stopping_s(fleet, daemon):
    began_s = fleet.time.now_s()
    assert daemon.stop() == 0
    return fleet.time.now_s() - began_s


def said(daemon, *args):
    return daemon.cli(*args).stderr.decode()


def leave(daemon, *args):
    text = said(daemon, "leave", *args)
    assert daemon.ended() == 0
    return text


def forget(fleet, daemon, name):
    for way in fleet.ways(daemon):
        way.heal()
    fleet.time.sleep(15)
    return said(daemon, "forget", name)


def test_leave_returns_when_a_peer_has_the_writes(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=15)
    assert said(b, "leave") == "notified 1 peer; the daemon is stopping\n"
    assert len(a.state()) == KEYS
    assert b.ended() == 0
    assert forget(fleet, a, "b") == "b is forgotten\n"


@pytest.mark.parametrize("args", [[], ["--memory"]])
def test_sigterm_hands_over(fleet, args):
    a = fleet.daemon("a")
    b = fleet.daemon("b", peers=["a"], args=args)
    fleet.wait_for_members(a, b)
    backlog(fleet, b, a, takes_s=4)
    b.stop()
    assert len(a.state()) == KEYS
    assert "not confirmed" not in b.log()


def test_sigterm_ends_before_docker_kills_and_forget_knows_what_is_left(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=30)
    assert stopping_s(fleet, b) < 9
    assert ONLY_HERE in b.log()
    assert "b stopped with up to" in forget(fleet, a, "b")


def test_leave_waits_only_for_its_timeout_and_counts_what_is_left(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=20)
    done = b.cli("-j", "leave", "--timeout", "3s")
    assert KEYS - len(a.state()) <= json.loads(done.stdout)["unshared"] < KEYS
    assert ONLY_HERE in done.stderr.decode()


def test_a_client_that_does_not_wait_is_answered_at_once(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=4)
    assert b.ask("leave") == {"peers": 1}
    assert len(a.state()) < KEYS
    b.ended()
    assert len(a.state()) == KEYS


def test_forget_does_not_warn_of_writes_that_have_arrived_since(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=30)
    b.stop()
    for way in fleet.ways(a, b):
        way.heal()
    b.start().wait("--synced")
    b.kill9()
    assert forget(fleet, a, "b") == "b is forgotten\n"


@pytest.mark.parametrize("how", ["stopped", "killed"])
def test_a_member_that_is_off_does_not_count_while_a_running_one_lacks_the_writes(fleet, how):
    a, b, c = fleet.mesh("a", "b", "c")
    for way in fleet.ways(c, a):
        way.bytes_per_s = 10_000
    backlog(fleet, b, a, takes_s=100)
    until(lambda: len(c.state()) == KEYS, "the keys to reach c")
    b.stop() if how == "stopped" else b.kill9()
    fleet.time.sleep(15)
    assert ONLY_HERE in leave(c, "--timeout", "5s")
    assert "c stopped with up to" in forget(fleet, a, "c")


def test_a_stopped_member_does_not_count_while_one_that_is_cut_off_lacks_the_writes(fleet):
    a, b, c = fleet.mesh("a", "b", "c")
    for way in fleet.ways(a, b, c):
        way.block()
    b.cli("set", "k", "v", "--wait", "1")
    b.stop()
    fleet.time.sleep(30)
    assert f"1 write {ONLY_HERE}" in leave(c)


@pytest.mark.parametrize("lacks", [False, True])
def test_the_last_of_three_to_stop_warns_only_if_a_stopped_one_lacks_writes(fleet, lacks):
    a, b, c = fleet.mesh("a", "b", "c")
    b.cli("set", "k", "v", "--wait", "all")
    fleet.time.sleep(1)
    a.stop()
    if lacks:
        b.cli("set", "k", "w")
    assert "warning" not in leave(b)
    assert (f"1 write {ONLY_HERE}" in leave(c)) == lacks


def test_counting_what_is_left_does_not_decode_each_write(fleet, monkeypatch):
    """With a million keys, that would take longer than Docker waits."""
    a, b = fleet.mesh("a", "b")
    a.stop()
    b.set_many({f"k{number}": "" for number in range(10_000)})
    monkeypatch.setattr(handover, "timestamp_of", decode := Mock(wraps=handover.timestamp_of))
    assert f"10,000 writes {ONLY_HERE}" in leave(b)
    assert decode.call_count < 100


@pytest.mark.parametrize("then", ["nothing", "a restart", "a return"])
def test_forget_warns_of_a_member_that_was_killed_during_a_transfer(fleet, then):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=30)
    fleet.time.sleep(5)
    b.kill9()
    for way in fleet.ways(a, b):
        way.heal()
    if then == "a restart":
        a.restart()
    elif then == "a return":
        b.start().wait("--synced")
        b.kill9()
    assert ("b went off before" in forget(fleet, a, "b")) == (then != "a return")


def test_forget_warns_of_a_member_that_was_killed_while_it_passed_writes_on(fleet):
    a, b, c = fleet.mesh("a", "b", "c")
    for way in fleet.ways(c, a):
        way.bytes_per_s = 20_000
    for way in fleet.ways(b, a):
        way.block()
    backlog(fleet, b, c, takes_s=1)
    leave(b)
    fleet.time.sleep(10)
    c.kill9()
    assert "c went off before" in forget(fleet, a, "c")


def test_one_peer_is_enough(fleet):
    a, b, c = fleet.mesh("a", "b", "c")
    backlog(fleet, b, a, takes_s=60)
    assert stopping_s(fleet, b) < 3
    assert len(c.state()) == KEYS
    assert ONLY_HERE not in b.log()


def test_the_hand_over_goes_on_after_its_link_broke(fleet):
    a, b = fleet.chain("b", "a")[::-1]
    backlog(fleet, b, a, takes_s=6)
    command = b.begin("leave")
    fleet.time.sleep(2)
    fleet.network.cut_all(b.address)
    assert command.wait() == 0
    assert len(a.state()) == KEYS


def test_a_second_sigterm_ends_the_wait(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=20)
    b.send_signal(signal.SIGTERM)
    fleet.time.sleep(1.1)
    assert stopping_s(fleet, b) <= 2.1
    assert ONLY_HERE in b.log()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_that_a_wrapper_repeats_does_not_end_the_wait(fleet, number):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=4)
    b.send_signal(number)
    fleet.time.sleep(0.1)
    b.send_signal(number)
    assert b.ended() == 0
    assert len(a.state()) == KEYS


def test_a_command_during_the_hand_over_reports_that_the_daemon_is_stopping(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=20)
    b.send_signal(signal.SIGTERM)
    fleet.time.sleep(1)
    assert "daemon is stopping" in b.fails(69, "status")


def test_sigterm_shortens_the_wait_of_leave(fleet):
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=30)
    command = b.begin("leave", "--timeout", "1h")
    fleet.time.sleep(1)
    assert stopping_s(fleet, b) < 9
    assert command.wait() == 0


def test_no_write_is_taken_during_the_hand_over(fleet):
    """An npm peer or an HTTP client may still be connected."""
    a, b = fleet.mesh("a", "b")
    backlog(fleet, b, a, takes_s=20)
    b.send_signal(signal.SIGTERM)
    until(lambda: "handing over" in b.log(), "the hand-over")
    with pytest.raises(Unavailable, match="stopping"):
        b.node.model_to_write("default", "map")


def test_without_a_link_there_is_no_wait_but_a_warning_in_each_run(fleet):
    a, b = fleet.mesh("a", "b")
    b.cli("set", "shared", "v", "--wait", "all")
    a.stop()
    b.cli("set", "unshared", "v")
    assert stopping_s(fleet, b) < 0.5
    assert f"1 write {ONLY_HERE}" in b.log()
    assert f"1 write {ONLY_HERE}" in leave(b.start())


def test_the_last_machine_to_stop_does_not_warn_of_shared_writes(fleet):
    a, b = fleet.mesh("a", "b")
    a.cli("set", "theirs", "v", "--wait", "all")
    b.cli("set", "ours", "v", "--wait", "all")
    b.cli("set", "lease", "v", "--ttl", "5s", "--wait", "all")
    a.stop()
    fleet.time.sleep(10)
    assert "warning" not in leave(b)
    assert "warning" not in leave(b.start())


def test_a_node_without_a_cluster_does_not_warn(fleet):
    a = fleet.daemon("a")
    a.cli("set", "k", "v")
    assert "warning" not in leave(a)


def test_a_peer_without_a_disk_does_not_end_the_wait_for_one_with_a_disk(fleet):
    a, b = fleet.mesh("a", "b")
    m = fleet.daemon("m", peers=["b"], args=["--memory", "--links", "configured"])
    fleet.wait_for_members(a, b, m)
    backlog(fleet, b, a, takes_s=10)
    assert "warning" not in leave(b)
    assert len(a.state()) == KEYS


def test_a_peer_without_a_disk_gets_the_writes_but_is_no_confirmation(fleet):
    b = fleet.daemon("b")
    m = fleet.daemon("m", peers=["b"], args=["--memory"])
    fleet.wait_for_members(b, m)
    backlog(fleet, b, m, takes_s=10)
    assert ONLY_HERE in leave(b)
    assert len(m.state()) == KEYS


def test_a_peer_that_accepts_no_updates_is_not_awaited(fleet):
    a, b = fleet.mesh("a", "b")
    (link,) = b.node.links.values()
    link.sends = False
    for way in fleet.ways(a, b):
        way.block()
    b.cli("set", "k", "v")
    assert stopping_s(fleet, b) < 3
    assert ONLY_HERE in b.log()


@pytest.mark.parametrize("last", [7, [7], [[[], "00", 1]], [["default", "?", 1]], [["", "", ""]]])
def test_forget_survives_an_invalid_row(fleet, last):
    a, b = fleet.mesh("a", "b")
    b.node.members.handover = {"count": "many", "last": last}
    fleet.time.sleep(2)
    b.kill9()
    assert forget(fleet, a, "b") == "b is forgotten\n"
