"""What `ls`, `del`, `status`, `peers`, `join` and `part` ask of a daemon and make of answers."""

import json
import resource
import time
from contextlib import redirect_stdout
from unittest.mock import Mock

import pytest
from support.scripted_daemon import MS, NODE, error, ok, rev

from scuttled.cli import output
from scuttled.client.client import Client
from scuttled.errors import Unavailable


def test_ls_is_sorted_by_bytes_and_uses_the_last_row_of_a_key(daemon, scuttled):
    """A key that is written while it is listed comes twice."""

    def row(key, value, number, kind="text"):
        return [key, kind, value, rev(number), "", 0]

    daemon.answers["list"] = lambda request: [
        {"rows": [row("ü", b"1", 1), row("b", b"2", 2), row("gone", b"", 3)]},
        {"rows": [row("B", b"x\ty", 4), row("b", b"new", 5), row("gone", b"", 6, "deleted")]},
        {"end": {"count": 6, "cursor": "c"}},
    ]
    assert scuttled("ls").out.decode() == "B\nb\nü\n"
    assert scuttled("ls", "-l", "--limit", "2").out.decode() == (
        f"B\tx\\ty\t{rev(4)}\t{NODE}\t{MS + 4}\nb\tnew\t{rev(5)}\t{NODE}\t{MS + 5}\n"
    )
    assert scuttled("ls", "--deleted").out.decode() == "B\t\nb\t\ngone\tdeleted\nü\t\n"
    assert [found["value"] for found in scuttled("ls", "-j").objects] == ["x\ty", "new", "1"]


def test_ls_requests_values_only_if_shown_and_del_works_in_batches(daemon, scuttled):
    for args in ([], ["-l"], ["-j"], ["--count"], ["a/", "--count"], ["--depth", "1"]):
        scuttled("ls", *args)
    assert [request["values"] for request in daemon.asked("list")] == [False, True, True]
    for number in range(1200):
        daemon.put(f"k/{number}", b"")
    assert scuttled("del", "--prefix", "k/", "--yes").err == "1,200 keys deleted from default\n"
    assert [len(request["keys"]) for request in daemon.asked("del")] == [1200]
    daemon.answers["history"] = lambda request: [error(2, "unknown operation 'history'")]
    for number in range(300):
        daemon.put(f"k/{number:04000}", b"")
    assert scuttled("del", "--prefix", "k/", "--yes").err == "300 keys deleted from default\n"
    assert [len(request["keys"]) for request in daemon.asked("del")[1:]] == [261, 39]


def test_ls_counts_with_a_daemon_of_an_older_release(daemon, scuttled):
    for key in ("svc", "svc/web/port", "svc/db/port", "a"):
        daemon.put(key, b"")
    daemon.answers["tally"] = lambda request: [error(2, "unknown operation 'tally'")]
    assert scuttled("ls", "--count").out == b"4\n"
    assert scuttled("ls", "--depth", "1").out == b"a\t1\nsvc\t1\nsvc/\t2\n"
    assert scuttled("ls", "svc/", "--depth", "1").out == b"svc/db/\t1\nsvc/web/\t1\n"


PEER = json.loads(
    """{
    "node": "NODE", "name": "db1", "address": "10.0.0.2:7960", "state": "up", "rtt_ms": 3.1,
    "lag": 0, "lag_ms": 0, "seen_ms": 1795400461123, "version": "0.1.0", "reason": "", "hint": "",
    "configured": "", "reachable": true
}""".replace("NODE", NODE)
)
NEVER = dict.fromkeys(PEER) | {
    **{"address": "db3:7960", "state": "never", "reason": "no route", "hint": "build one"},
    "configured": "db3",
}
STATUS = json.loads(
    """{
    "node": "NODE", "life": 1, "name": "web1", "version": "0.1.0", "cluster": "default",
    "pid": 812, "uptime_s": 11520.4, "listen": "10.0.0.1:7960", "advertise": "",
    "data": "/var/lib/scuttled", "sync": "normal", "control": "/run/scuttled/control.sock",
    "models": [{"name": "default", "type": "map", "keys": 2, "tombstones": 1, "bytes": 90}],
    "keys": 2, "tombstones": 1, "bytes": 90, "peers_up": 1, "peers_configured": 2,
    "updates_in": 5, "updates_out": 6, "bytes_in": 700, "bytes_out": 800, "rate_in": 0.5,
    "rate_out": 0.0, "skew_ms": 700, "future": 2, "members": 3,
    "deleted": {"count": 2, "oldest_ms": 7200000, "held_up_by": ["db3"]},
    "resets": [{"at_ms": 1795400461123, "words": "model default was reset to the state of db1"}],
    "storage": {"path": "/var/lib/scuttled/state.db", "bytes": 4096, "unsaved": 0},
    "rss_bytes": 30000000, "healthy": false, "problems": ["clock 0.7 s off", "disk slow"]
}""".replace("NODE", NODE)
) | {"links": [PEER, NEVER]}


@pytest.fixture
def on_terminal(scuttled, monkeypatch):
    """The lines of a command on a terminal of so many columns."""

    def call(*args, columns=None):
        with monkeypatch.context() as terminal:
            terminal.setenv("SCUTTLED_OUTPUT", "table")
            terminal.setattr(output, "width", lambda: columns)
            return scuttled(*args).out.decode().splitlines()

    return call


def test_peers_shows_unknown_values_as_dashes_and_reasons_in_full(daemon, scuttled, on_terminal):
    daemon.answers["peers"] = ok(peers=[PEER, NEVER])
    assert scuttled("peers").out.decode() == (
        f"db1\t{NODE}\t10.0.0.2:7960\tup\t3.1\t0\t0\t{MS}\t0.1.0\t-\t-\t-\ttrue\n"
        "-\t-\tdb3:7960\tnever\t-\t-\t-\t-\t-\tno route\tbuild one\tdb3\t-\n"
    )
    seen = {"v": 1, **PEER, "seen": "2026-11-23T02:21:01.123Z"}
    assert scuttled("peers", "-j").objects == [seen, {"v": 1, **NEVER}]
    reason = "10.0.0.9 is beyond loopback, and plain TCP is not encrypted between machines"
    peer = {**NEVER, "reason": reason, "hint": "add --insecure"}
    daemon.answers["peers"] = ok(peers=[peer, PEER])
    _, first, why, more, hint, second = on_terminal("peers", columns=60)
    assert first.startswith("-")
    assert f"{why.strip()} {more.strip()}" == f"why: {reason}"
    assert max(map(len, (why, more, hint))) < 60
    assert hint == "    hint: add --insecure"
    assert second.startswith("db1")


def test_status_checks_health_only_when_asked_and_has_hints(daemon, scuttled, on_terminal):
    daemon.answers["status"] = ok(**STATUS)
    assert scuttled("status").code == 0
    done = scuttled("status", "--check")
    assert (done.code, done.err) == (1, "scuttled: web1 is degraded: clock 0.7 s off; disk slow\n")
    assert scuttled("status", "--check", "-q") == (1, b"", "")
    assert scuttled("status", "-j").objects == [{"v": 1, **STATUS}]
    daemon.answers["status"] = ok(**STATUS | {"healthy": True})
    assert scuttled("status", "--check", "-q") == (0, b"", "")
    diagnoses = [
        {"code": "skew", "words": "clock 0.7 s off", "hint": "", "about": "db1"},
        {"code": "disk", "words": "disk slow", "hint": "buy another", "about": ""},
    ]
    daemon.answers["status"] = ok(**STATUS | {"diagnoses": diagnoses})
    assert scuttled("status", "--check").err == (
        "scuttled: web1 is degraded: clock 0.7 s off; disk slow\nhint: buy another\n"
    )
    lines = on_terminal("status")
    assert lines[:3] == ["clock 0.7 s off", "problem  disk slow", "  hint   buy another"]


def test_status_on_a_terminal_fits_one_screen_and_warns_if_nothing_is_on_disk(daemon, on_terminal):
    daemon.answers["status"] = ok(**STATUS)
    lines = on_terminal("status")
    assert lines[0] == "clock 0.7 s off", "an older daemon has no headline"
    assert lines[2] == f"web1 ({NODE})  degraded, 2 problems"
    assert "node     up 3h 12m  pid 812  scuttled 0.1.0  cluster default" in lines
    assert "members  3  deletions 2, oldest 2h, not yet seen by db3" in lines
    assert "gossip   in 0.5 updates/s  out 0.0 updates/s" in lines
    assert any(line.endswith("ago: model default was reset to the state of db1") for line in lines)
    assert "problem  disk slow" in lines
    assert len(lines) < 24
    assert "everything is lost" not in " ".join(lines)
    words = "model default was reset to the state of db1, " + "which has forgotten deletions " * 9
    storage = {"path": None, "bytes": None, "unsaved": 0}
    changes = {"resets": [{"at_ms": MS, "words": words}], "data": "", "storage": storage}
    daemon.answers["status"] = ok(**STATUS | changes)
    lines = on_terminal("status", columns=80)
    assert max(map(len, lines)) <= 80
    shown = " ".join(" ".join(lines).split())
    assert " ".join(words.split()) in shown, "nothing is cut"
    assert "memory only" in shown
    assert "everything is lost when the daemon stops" in shown


def test_status_shows_a_dash_if_the_daemon_does_not_know_its_memory(daemon, on_terminal):
    daemon.answers["status"] = ok(**STATUS | {"rss_bytes": None})
    assert "state    models 1  keys 2  size 90 B  memory -" in on_terminal("status")


def test_a_full_disk_leaves_no_part_of_a_new_configuration(scuttled, tmp_path):
    """A limit on the size of files fails like a full disk, in the middle of writing."""
    file = tmp_path / "new.toml"
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (1024, before[1]))
    try:
        assert scuttled("config", "init", str(file)).code == 73
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert list(tmp_path.iterdir()) == []


def test_a_lifetime_that_rounds_to_for_ever_is_rejected(scuttled):
    for line in ("set k v --ttl", "model create m --ttl", "model create m --keep", "invite --for"):
        done = scuttled(*line.split(), "0.9ms")
        assert (done.code, "'0.9ms' is too short (minimum: 1ms)" in done.err) == (2, True)


def test_each_attempt_of_wait_has_time_for_an_answer(scuttled, monkeypatch):
    connect = Mock(side_effect=Unavailable("closed the connection"))
    monkeypatch.setattr(Client, "connect", connect)
    done = scuttled("wait", "--up", "--timeout", "70ms")
    assert (done.code, done.err) == (75, "scuttled: timed out after 70ms: closed the connection\n")
    assert min(call.args[1] for call in connect.call_args_list) >= 0.05


def test_set_needs_no_standard_output(daemon, scuttled, monkeypatch):
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    with redirect_stdout(None):
        assert scuttled("set", "k", "v").code == 0


def test_version_exits_with_76_for_a_daemon_of_another_protocol(daemon, scuttled):
    daemon.answers["hello"] = lambda request: [error(76, "protocols 2 to 3 only")]
    assert scuttled("version").code == 76


def _verdict(address, state, reason="", hint=""):
    facts = {"address": address, "peer": address, "state": state, "reason": reason, "hint": hint}
    return {**facts, "name": "db1" if state == "up" else ""}


def test_join_shows_the_state_of_each_peer_and_exits_with_1_if_one_is_not_up(daemon, scuttled):
    verdicts = [
        _verdict("db1", "up"),
        _verdict("db2", "never", "Connection refused"),
        _verdict("db3", "refused", "not encrypted", "add --insecure"),
        _verdict("me", "self"),
    ]
    daemon.answers["join"] = ok(added=["db1", "db2", "db3", "me"], known=[], peers=verdicts)
    done = scuttled("join", "db1,db2", "db3", "me", "--save")
    assert done.out.decode().splitlines()[:2] == [
        "db1\tadded\tup\tdb1\tdb1\t",
        "db2\tadded\tnever\t-\tdb2\tConnection refused",
    ]
    assert done.code == 1
    assert done.err == (
        "scuttled: db2 is not up: Connection refused; db3 is refused: not encrypted; "
        "me is this node; the daemon keeps trying\nhint: add --insecure\n"
    )
    (asked,) = daemon.asked("join")
    assert (asked["addresses"], asked["save"]) == (["db1", "db2", "db3", "me"], True)
    several = [_verdict("all", "up"), _verdict("all", "down", "no answer"), _verdict("all", "self")]
    daemon.answers["join"] = ok(added=["all"], known=[], peers=several)
    done = scuttled("join", "all", "-j")
    assert (done.code, len(done.objects)) == (0, 3), "a name is up with one of its addresses"
    full = _verdict("db4", "full", "db4 has enough links")
    daemon.answers["join"] = ok(added=[], known=["db4"], peers=[full])
    assert scuttled("join", "db4").code == 0, "updates reach it through others"
    daemon.answers["join"] = ok(added=["db1:7960"], known=["db2:7960"])
    done = scuttled("join", "db1", "db2")
    assert done.out == b"db1:7960\tadded\t-\t-\t-\t\ndb2:7960\tknown\t-\t-\t-\t\n"
    assert done.code == 0, "an older daemon says no more"


def test_part_warns_about_configured_peers(daemon, scuttled):
    daemon.answers["part"] = ok(parted=["db1", "db2"], configured=["db2"])
    done = scuttled("part", "db1,db2")
    assert done.out == b"db1\tparted\ndb2\tparted\n"
    warning = "scuttled: db2 is configured, so it will be dialled again after a restart"
    assert done.err.startswith(warning)
    assert daemon.asked("part")[0]["addresses"] == ["db1", "db2"]


def test_model_info_is_about_the_model_of_the_option_unless_one_is_named(daemon, scuttled):
    scuttled("-m", "fleet", "model", "info", "-j")
    scuttled("-m", "fleet", "model", "info", "other", "-j")
    assert [request["model"] for request in daemon.asked("model_info")] == ["fleet", "other"]


def test_top_in_a_pipe_writes_a_line_with_the_time(daemon, scuttled, monkeypatch):
    daemon.answers["status"] = ok(**STATUS)
    monkeypatch.setattr(time, "time", lambda: MS / 1000)
    [found] = scuttled("top", "-n", "1", "-j").objects
    assert (found["time"], found["time_ms"]) == ("2026-11-23T02:21:01.123Z", MS)


def test_status_shows_how_long_ago_a_model_was_reset(daemon, on_terminal, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: MS / 1000 + 90.5)
    daemon.answers["status"] = ok(**STATUS)
    lines = on_terminal("status")
    assert "reset    1m 30s ago: model default was reset to the state of db1" in lines


@pytest.mark.parametrize("reachable", [True, False])
def test_invite_warns_if_other_machines_cannot_reach_the_daemon(daemon, scuttled, reachable):
    daemon.answers["invite"] = ok(line="scuttled-A", addresses=["a:7960"], reachable=reachable)
    done = scuttled("invite")
    assert done.out == b"scuttled-A\n"
    assert ("--join scuttled-A" in done.err) is reachable
    assert ("listens only on a:7960" in done.err) is not reachable


def test_status_shows_what_writers_want_without_a_limit(daemon, on_terminal):
    flow = [{"wanted_per_s": rate, "allowed_per_s": None} for rate in (1.0, 2.5)]
    daemon.answers["status"] = ok(**STATUS, flow=flow)
    assert "flow     writers want 3.5 updates/s, no limit" in on_terminal("status")


def test_a_line_of_top_has_the_lag_of_the_slowest_peer(daemon, scuttled):
    daemon.answers["status"] = ok(**STATUS | {"links": [PEER | {"lag": 7}, NEVER]})
    assert scuttled("top", "-n", "1", "-j").objects[0]["lag"] == 7
