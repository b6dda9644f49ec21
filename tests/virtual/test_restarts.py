"""Commands that follow a daemon go on when it restarts.

`unit/daemon/control/test_cursors.py` has the rules of cursors.
"""

import json

import pytest
from support.npm_talk import peer
from support.waiting import until

from scuttled.api.watching import split_cursor
from scuttled.simulation.machine import Disk


def _connected(fleet, daemon, *command):
    tail = daemon.tail("-v", *command)
    until(lambda: "connected to" in tail.said(), "the connection")
    fleet.time.sleep(1)
    return tail


def test_every_change_is_reported_once_though_its_daemon_restarts(fleet, tmp_path):
    """Half of the ends are crashes. Another node writes meanwhile, too."""
    a, b = fleet.chain("a", "b")
    watch = a.tail("watch", "--cursor-file", str(tmp_path / "watch"))
    until((tmp_path / "watch").exists, "the first cursor")
    events = a.tail("on", "--cursor-file", str(tmp_path / "on"))
    a.cli("emit", "first")
    assert events.line().startswith("event\tfirst\t")
    wanted = []

    def write(daemon):
        name = f"{daemon.name}-{len(wanted)}"
        daemon.cli("set", name, "v")
        daemon.cli("emit", name)
        wanted.append(name)

    for number in range(6):
        write(a)
        write(b)
        if number % 3:
            fleet.time.sleep(0.1 * number)
        if number % 2:
            a.kill9()
        else:
            a.stop()
        write(b)
        a.start()
    a.wait("--synced")
    for tail in (watch, events):
        names = [line.split("\t")[1] for line in tail.lines(len(wanted))]
        assert sorted(names) == sorted(wanted)


def test_events_are_reported_that_were_emitted_while_the_daemon_was_down(fleet):
    """They were emitted at a peer, and there is no cursor file."""
    a, b = fleet.chain("a", "b")
    a.cli("emit", "old")
    tail = _connected(fleet, a, "on", "-n", "2")
    a.stop()
    b.cli("emit", "new", "1")
    a.start()
    assert tail.line().startswith("event\tnew\t1\t")
    b.cli("emit", "new", "2")
    assert tail.line().startswith("event\tnew\t2\t")
    assert tail.process.wait() == 0


@pytest.mark.parametrize(
    ("condition", "code"),
    [
        *((met, 0) for met in ("svc/", "svc/*", "s?c/web", "svc/=up", "a*b", "a*b=0", r"a\*b")),
        *((unmet, 75) for unmet in ("gone/", "svc", "svc/=down", r"svc\/", r"svc/\*", "a*b=1")),
        ("=up", 2),
    ],
)
def test_wait_takes_patterns_and_a_key_of_that_name_decides_alone(fleet, condition, code):
    a = fleet.daemon("a")
    for key, value in {"svc/web": "up", "a*b": "0", "axb": "1", "gone/k": "v"}.items():
        a.cli("set", key, value)
    a.cli("del", "gone/k")
    assert a.cli("wait", "--key", condition, "--timeout", "1s", check=False).returncode == code


def test_wait_finds_a_match_among_many_keys_or_in_a_later_write(fleet):
    a = fleet.daemon("a")
    with a.client() as client:
        client.set_many({f"k/{number}": str(number) for number in range(3000)})
    a.wait("--key", "k/=2999")
    waiting = _connected(fleet, a, "wait", "--key", "k/*=done")
    a.cli("set", "k/7", "done")
    assert waiting.process.wait() == 0


def test_wait_outlives_a_restart_and_no_reconnect_does_not(fleet):
    a = fleet.daemon("a")
    waiting = _connected(fleet, a, "wait", "--key", "k=v")
    listening = _connected(fleet, a, "on", "--no-reconnect")
    a.kill9()
    assert listening.process.wait() == 69
    a.start()
    a.cli("set", "k", "v")
    assert waiting.process.wait() == 0


def test_a_restored_export_does_not_run_the_handlers_of_old_events_again(fleet, tmp_path):
    """The new cluster has other nodes; those who listen bring their cursor files along."""
    old, new = fleet.daemon("old"), fleet.daemon("new")
    on = ("on", "--cursor-file", str(tmp_path / "cursor"), "--for", "10s")
    old.cli("emit", "deployed", "1")
    assert [row["value"] for row in old.json(*on)] == ["1"]
    old.cli("emit", "deployed", "2")  # while no program listens
    export = old.cli("export", "--all-models", "-").stdout
    begun = ("on", "--from-now", "--cursor-file", str(tmp_path / "begun"), "--for", "10s")
    new.fails(75, *begun)
    with new.tail("on", "-j") as live:
        fleet.time.sleep(1)
        new.cli("import", "-", stdin=export)
        new.cli("emit", "deployed", "3")
        assert json.loads(live.line())["value"] == "3", "it listens from now on"
    assert [row["value"] for row in new.json(*on)] == ["2", "3"], "2 was not handled before"
    assert [row["value"] for row in new.json(*begun)] == ["3"]


def test_a_cursor_without_a_clock_resumes_after_restarts_unless_the_disk_went_back(fleet):
    a = fleet.daemon("a")
    a.cli("set", "first", "1")
    a.stop()
    snapshot = Disk(a.data).contents()
    a.start()
    with a.client() as client, client.watch() as changes:
        client.set("second", "2")
        cursor = next(changes).cursor

    def next_row():
        a.cli("set", "third", "3")
        with a.client() as client, client.watch(after=cursor) as changes:
            change = next(changes)
        return change.op, change.key

    for stop in (a.kill9, a.stop):
        stop()
        a.start()
    assert next_row() == ("set", "third")
    a.stop()
    Disk(a.data).restore(snapshot)
    a.start()
    assert next_row() == ("reset", "")


def test_the_cursor_file_of_a_watch_stays_short_over_many_restarts(fleet, tmp_path):
    a = fleet.daemon("a")
    file = tmp_path / "cursor"
    a.cli("set", "k", "v")
    a.cli("watch", "--snapshot", "--once", "--cursor-file", str(file))
    for number in range(12):
        a.stop()
        a.start()
        a.node.reconfigure(a.node.settings._replace(fold_at=2))
        a.cli("set", f"k{number}", "v")
        fleet.time.sleep(2)
        done = a.cli("watch", "--for", "1s", "--cursor-file", str(file))
        assert [line.split()[1] for line in done.stdout.splitlines()] == [b"k%d" % number]
    assert len(split_cursor(file.read_text().split()[0])[1]["default"]) <= 4


def test_join_says_what_becomes_of_the_data_of_a_machine_that_was_tried_alone(fleet):
    a, new = fleet.daemon("a"), fleet.daemon("new")
    a.cli("-m", "flags", "set", "kept", "1")
    new.cli("set", "mine", "2")
    new.cli("-m", "flags", "set", "tried", "3")
    new.cli("model", "drop", "flags", "--yes")
    said = new.cli("join", a.address).stderr.decode()
    assert "the data of this node is merged in: default" in said
    assert "what was deleted or dropped here is not deleted there" in said
    new.wait("--synced")
    assert new.cli("-m", "flags", "get", "kept").stdout == b"1"
    assert new.cli("join", a.address).stderr == b""


def test_join_says_that_deletions_count_after_a_link_with_an_npm_peer(fleet):
    a, new = fleet.daemon("a"), fleet.daemon("new")
    new.cli("set", "tried", "1")
    peer(new.node, "app")
    new.cli("del", "tried")
    said = " ".join(new.cli("join", a.address).stderr.decode().split())
    assert "keys that were deleted here lately are deleted there, too" in said
