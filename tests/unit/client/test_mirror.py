"""Mirrors of both clients, against a scripted daemon. Restarts are in virtual/test_mirror.py."""

import threading
from copy import deepcopy

import pytest
from support.event_loops import LOOPS, in_thread
from support.scripted_daemon import error, ok, rev
from support.waiting import PATIENCE_S, until

from scuttled import aio
from scuttled.client import Client
from scuttled.errors import NotPermitted, UsageError

LIVE = ["live", "", "", None, None, "", "", "c", None]
RESET = ["reset", *LIVE[1:]]
STATUS = {"node": "n", "life": 1, "data": "/d", "uptime_s": 99, "members": 1, "peers_up": 0}


def row(op, key, value=b"1"):
    return [op, "default", f"flags/{key}", "json", value, rev(1), "web1", "c", 5]


def snapshot(*rows):
    return lambda request: [{"rows": [each]} for each in (*rows, LIVE)]


@pytest.fixture
def client(daemon):
    daemon.answers["status"] = ok(**STATUS, catch_up={"missing": ""})
    daemon.answers["watch"] = snapshot(row("set", "a"), row("set", "b"))
    with Client.connect([daemon.path], PATIENCE_S) as client:
        yield client


def has_thread():
    return any(thread.name.startswith("scuttled mirror") for thread in threading.enumerate())


def test_a_mirror_is_a_read_only_mapping_without_the_prefix(client):
    with client.mirror("flags/") as flags:
        assert flags.is_current
        assert flags == dict(flags) == {"a": 1, "b": 1}
        assert (flags["a"], flags.get("c", 2), "b" in flags, len(flags)) == (1, 2, True, 2)
        with pytest.raises(TypeError):
            flags["a"] = 2


@pytest.mark.parametrize("prefix", ["flags", "flags/*", "f?/", None])
def test_anything_but_a_prefix_is_rejected(client, prefix):
    with pytest.raises(UsageError, match="invalid prefix"):
        client.mirror(prefix)


def test_a_key_that_is_deleted_during_an_iteration_can_still_be_looked_up(client, daemon):
    with client.mirror("flags/") as flags:
        keys = iter(flags)
        first = next(keys)
        daemon.push("watch", rows=[row("del", "a"), row("del", "b")])
        until(lambda: not flags)
        assert {key: flags[key] for key in (first, *keys)} == {"a": 1, "b": 1}
        with pytest.raises(KeyError):
            flags["a"]
        assert type(deepcopy(first)) is str


def test_the_old_state_stays_until_a_snapshot_is_complete(client, daemon):
    with client.mirror("flags/") as flags:
        daemon.push("watch", rows=[RESET, row("set", "c")])
        until(lambda: not flags.is_current)
        assert flags == {"a": 1, "b": 1}
        daemon.push("watch", rows=[LIVE])
        until(lambda: flags.is_current)
        assert flags == {"c": 1}


def test_an_error_is_raised_at_the_start_and_is_the_problem_later(client, daemon):
    with client.mirror("flags/") as flags:
        daemon.answers["watch"] = lambda request: [error(77, "not for you")]
        with pytest.raises(NotPermitted):
            client.mirror("flags/")
        daemon.drop_connections()
        until(lambda: flags.problem == "not for you")
        assert flags == {"a": 1, "b": 1}
        daemon.answers["watch"] = snapshot(row("set", "c"))
        until(lambda: flags.is_current and flags == {"c": 1})


def test_closing_ends_the_thread_and_keeps_the_state(client):
    with client.mirror("flags/") as flags:
        assert has_thread()
    assert (flags["a"], flags.problem) == (1, "the mirror was closed")
    until(lambda: not has_thread())


def test_the_thread_ends_when_its_mirror_is_no_longer_referenced(client):
    assert client.mirror("flags/")["a"] == 1
    until(lambda: not has_thread())


@pytest.mark.parametrize("library", LOOPS)
def test_a_task_follows_the_daemon_until_the_block_ends(client, daemon, library):
    async def main():
        async with aio.Client([daemon.path], PATIENCE_S) as other, other.mirror("flags/") as flags:
            assert (flags.copy(), flags.is_current) == ({"a": 1, "b": 1}, True)
            daemon.push("watch", rows=[row("expire", "a")])
            await in_thread(lambda: until(lambda: flags == {"b": 1}))
            daemon.answers["watch"] = snapshot(row("set", "c"))
            daemon.drop_connections()
            await in_thread(lambda: until(lambda: flags.is_current and flags == {"c": 1}))
        assert (flags["c"], flags.is_current) == (1, False)

    LOOPS[library](main)


@pytest.mark.parametrize("library", LOOPS)
def test_an_exception_leaves_an_async_block_as_it_is(client, daemon, library):
    async def main():
        with pytest.raises(KeyError):
            async with aio.Client([daemon.path], PATIENCE_S).mirror("flags/") as flags:
                flags["missing"]

    LOOPS[library](main)


def test_an_earlier_daemon_with_a_link_is_not_alone_before_it_knows_the_members(client, daemon):
    just_linked = {**STATUS, "uptime_s": 0.1, "peers_up": 1, "peers_configured": 1}
    statuses = iter([just_linked, just_linked])
    later = {**just_linked, "uptime_s": 11.0, "members": 2}
    daemon.answers["status"] = lambda request: [{"ok": next(statuses, later)}]
    with client.mirror("flags/") as flags:
        asked = [request["op"] for request in daemon.requests]
        assert flags.is_current
    assert asked[1:] == ["status", "status", "status", "watch"]
