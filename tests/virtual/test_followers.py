"""Followers skip what is older than their start, and end on the true state."""

import signal
from contextlib import suppress

import pytest

from scuttled import Map, replicate
from scuttled.errors import ScuttledError

FOLLOWERS = {"on": ["on", "--from-now"], "watch": ["watch", "--from-now"]}


def write(daemon, kind, name):
    daemon.cli("emit" if kind == "on" else "set", name, "v")


def names(lines):
    return [line.split("\t")[1] for line in lines]


def with_clock(fleet, name, ahead_s, **options):
    daemon = fleet.daemon(name, start=False, **options)
    daemon.clock_ahead_s = ahead_s
    return daemon.start()


@pytest.mark.parametrize("ahead_s", [0, -20, 20])
@pytest.mark.parametrize("kind", FOLLOWERS)
@pytest.mark.parametrize("args", [[], ["--memory"]])
def test_a_machine_that_joins_later_gets_only_what_is_new(fleet, kind, ahead_s, args):
    a, n = with_clock(fleet, "a", ahead_s), fleet.daemon("n", args=args)
    write(a, kind, "old")
    fleet.time.sleep(1)
    tail = n.tail(*FOLLOWERS[kind])
    fleet.time.sleep(1)
    write(a, kind, "before the join")
    n.cli("join", a.address)
    write(a, kind, "after the join")
    fleet.time.sleep(10)
    assert names(tail.end(signal.SIGTERM)) == ["before the join", "after the join"]


@pytest.mark.parametrize("kind", FOLLOWERS)
def test_the_start_is_kept_over_restarts_until_the_node_is_in_touch(fleet, kind, tmp_path):
    a, n = with_clock(fleet, "a", 20), fleet.daemon("n")
    (folder := tmp_path / "cursors").mkdir()
    follow = [*FOLLOWERS[kind], "--cursor-file", str(folder / "cursor")]
    write(a, kind, "old")
    fleet.time.sleep(1)
    n.fails(75, *follow, "--for", "1s")
    write(a, kind, "new")
    n.restart().cli("join", a.address)
    fleet.time.sleep(20)
    tail = n.tail(*follow)
    fleet.time.sleep(10)
    write(a, kind, "later")
    assert names(tail.lines(2)) == ["new", "later"]
    assert [path.name for path in folder.iterdir()] == ["cursor"]


@pytest.mark.parametrize("kind", FOLLOWERS)
def test_a_node_that_catches_up_skips_what_it_missed_before_the_start(fleet, kind):
    a, b = fleet.chain("a", "b")
    b.stop()
    write(a, kind, "old")
    a.pause()
    fleet.time.sleep(1)
    tail = b.start().tail(*FOLLOWERS[kind])
    fleet.time.sleep(1)
    a.resume()
    write(a, kind, "new")
    assert names([tail.line()]) == ["new"]


def test_plain_on_shows_an_event_that_a_member_has_missed(fleet):
    a, b = fleet.chain("a", "b")
    b.stop()
    write(a, "on", "missed")
    a.stop()
    tail = b.start().tail("on")
    fleet.time.sleep(1)
    a.start()
    assert names([tail.line()]) == ["missed"]


def test_a_start_by_a_clock_that_was_far_ahead_loses_nothing(fleet):
    a, n = fleet.daemon("a"), with_clock(fleet, "n", 30)
    tail = n.tail("on")
    fleet.time.sleep(1)
    n.clock_ahead_s = 0
    n.cli("join", a.address)
    write(a, "on", "new")
    assert names([tail.line()]) == ["new"]


def test_a_watch_takes_no_empty_node_for_the_loss_of_all_keys(fleet):
    a = fleet.daemon("a")
    m = fleet.daemon("m", peers=["a"], args=["--memory"])
    fleet.wait_for_members(a, m)
    a.cli("set", "k", "v")
    m.wait("--key", "k")
    tail = m.tail("watch", "--snapshot")
    assert names(tail.lines(2)) == ["k", ""]
    a.stop()
    m.restart()
    fleet.time.sleep(100)
    a.start().cli("set", "next", "v")
    fleet.time.sleep(40)
    assert names(tail.end(signal.SIGTERM)) == ["next"]


def logging_to(file):
    return ["--", "sh", "-c", 'echo "$SCUTTLED_OP $SCUTTLED_KEY" >> "$0"', str(file)]


def test_a_command_gets_a_del_for_each_key_that_a_drop_removes(fleet, daemon, tmp_path):
    daemon.set_many({"u/before": "v", "u/gone": "v", "other": "v"}, "m")
    tail = daemon.tail("-m", "m", "watch", "u/", *logging_to(tmp_path / "ran"))
    for command in ("set u/eve v", "del u/gone", "model drop m --yes", "set u/bob v"):
        fleet.time.sleep(1)
        daemon.cli("-m", "m", *command.split())
    fleet.time.sleep(1)
    tail.end(signal.SIGTERM)
    expected = ["set u/eve", "del u/gone", "del u/before", "del u/eve", "set u/bob"]
    assert (tmp_path / "ran").read_text().splitlines() == expected


def test_a_drop_while_the_watch_was_stopped_is_handled_over_several_runs(daemon, tmp_path):
    daemon.set_many({"a": "v", "b": "v", "kept": "v"}, "m")
    watch = ["-m", "m", "watch", "--cursor-file", str(tmp_path / "cursor"), "--for", "1s"]
    daemon.fails(75, *watch, *logging_to(tmp_path / "ran"))
    daemon.cli("model", "drop", "m", "--yes")
    daemon.cli("-m", "m", "set", "kept", "v")
    for _ in range(3):
        daemon.cli(*watch, "--once", *logging_to(tmp_path / "ran"))
    daemon.fails(75, *watch, *logging_to(tmp_path / "ran"))
    assert (tmp_path / "ran").read_text().splitlines() == ["set kept", "del a", "del b"]


def test_a_watch_of_a_value_ends_on_the_value(fleet, tmp_path):
    a, b = fleet.chain("a", "b")
    a.cli("model", "create", "leader", "--type", "value")
    a.cli("-m", "leader", "call", "set", "first", "--wait", "all")
    b.stop()
    a.cli("-m", "leader", "call", "set", "older")
    a.stop()
    fleet.time.sleep(5)
    b.start().cli("-m", "leader", "call", "set", "newer")
    watch = ["-m", "leader", "watch", "--snapshot", "--for", "1s"]
    resumed = [*watch, "--cursor-file", str(tmp_path / "cursor")]
    b.cli(*resumed)
    a.start()
    fleet.wait_for_members(a, b)
    b.wait("--synced")
    values = [line.split("\t")[2] for line in b.text(*watch).splitlines()]
    assert values == ["first", "newer", ""]
    for daemon in (a, b):
        (tmp_path / "copy").write_bytes((tmp_path / "cursor").read_bytes())
        daemon.fails(75, *watch, "--cursor-file", str(tmp_path / "copy"))


@pytest.mark.parametrize("kind", FOLLOWERS)
def test_the_start_moves_with_a_clock_that_is_set_forward(fleet, kind):
    a, n = fleet.daemon("a"), with_clock(fleet, "n", -3600)
    write(a, kind, "old")
    fleet.time.sleep(3)
    tail = n.tail(*FOLLOWERS[kind])
    fleet.time.sleep(3)
    n.clock_ahead_s = 0
    write(a, kind, "new")
    n.cli("join", a.address)
    fleet.time.sleep(10)
    assert names(tail.end(signal.SIGTERM)) == ["new"]


def test_a_linked_program_is_no_cluster(fleet):
    a, n = fleet.daemon("a"), fleet.daemon("n")
    write(a, "on", "old")

    async def stay_linked():
        with suppress(ScuttledError):
            await replicate(Map("default"), await fleet.network.connect("program", n.address))

    fleet.time.begin(stay_linked)
    fleet.time.sleep(20)
    tail = n.tail(*FOLLOWERS["on"])
    fleet.time.sleep(1)
    n.cli("join", a.address)
    write(a, "on", "new")
    fleet.time.sleep(10)
    assert names(tail.end(signal.SIGTERM)) == ["new"]
