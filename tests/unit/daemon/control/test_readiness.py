"""Requests that wait until the node is ready: their order, and how they are given up."""

import socket
from contextlib import asynccontextmanager

import pytest
import trio
from support.control_caller import HELLO, Caller
from support.scenes import WALL, a_door, a_node
from support.sockets import on_sockets, socket_pair
from support.waiting import comes_true

from scuttled.daemon.control.server import Control
from scuttled.daemon.http.server import InnerClient
from scuttled.errors import TEMPFAIL, Refused, TimedOut
from scuttled.util.instant import Instant

pytestmark = on_sockets


class Invited:
    """The control server of a node whose invitation is pending. Its time stands still."""

    def __init__(self):
        self.node = a_node(1)
        self.mono_s = 0.0
        self.missing = ["the join is pending"]
        self.node.catch_up.unreached = lambda: self.missing
        self.node.catch_up.is_kept_out = lambda: bool(self.missing)
        self.control = Control(self.node, a_door(), lambda: Instant(self.mono_s, WALL))

    @property
    def keys(self):
        return self.node.models["default"].to_json()

    def holds(self, count=1):
        return sum(len(each._held._queue) for each in self.control._open) == count

    def become_ready(self):
        self.missing = []
        self.mono_s += 1

    @asynccontextmanager
    async def caller(self, **greeting):
        here, there = await socket_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.control.serve, there)
            async with here:
                caller = Caller(here)
                await caller.ask(HELLO | greeting)
                yield caller

    @asynccontextmanager
    async def client(self, has_left=bool):
        """The asynchronous client, and a nursery for its tasks."""
        async with trio.open_nursery() as nursery:
            async with InnerClient(self.control.serve, nursery, has_left) as client:
                async with trio.open_nursery() as tasks:
                    yield client, tasks


@pytest.fixture
def at():
    return Invited()


def _set(i, key="k", **more):
    return {"id": i, "op": "set", "key": key, "kind": "text", "value": b"%d" % i, **more}


async def test_later_requests_keep_their_order_behind_a_held_write(at):
    async with at.caller() as caller:
        await caller.say(_set(1, if_absent=True), {"id": 2, "op": "get", "key": "k"}, _set(3, "x"))
        await comes_true(lambda: at.holds(3))
        at.become_ready()
        answers = await caller.answers(3)
    assert [answer["id"] for answer in answers] == [1, 2, 3]
    assert answers[1]["ok"]["value"] == b"1"


@pytest.mark.parametrize(
    ("read", "passes"),
    [
        ({"op": "get", "key": "other"}, True),
        ({"op": "list", "pattern": "other/"}, True),
        ({"op": "model_info", "model": "other"}, True),
        ({"op": "get", "key": "k"}, False),
        ({"op": "get", "key": "x"}, False),
        ({"op": "get"}, False),
        ({"op": "list", "pattern": "k*"}, False),
        ({"op": "wait", "wait_ms": 0}, False),
    ],
)
async def test_only_reads_of_other_keys_pass_on_a_connection_that_is_not_shared(at, read, passes):
    async with at.caller() as caller:
        await caller.say({"id": 1, "op": "del", "keys": ["k"]}, _set(2, "x"))
        await caller.say({"id": 3, **read}, _set(4, "last"))
        await comes_true(lambda: any(4 in each._held._by_id for each in at.control._open))
        assert at.holds(3 if passes else 4)


@pytest.mark.parametrize(
    "write", [{"op": "load", "pairs": [], "held": 0}, {"op": "register", "name": "web", "port": 80}]
)
async def test_no_read_passes_a_write_whose_keys_are_not_known(at, write):
    async with at.caller() as caller:
        read = {"id": 3, "op": "get", "model": "other", "key": "other"}
        await caller.say(_set(1, if_absent=True), {"id": 2, **write}, read)
        await comes_true(lambda: at.holds(3))


async def test_a_held_write_delays_set_many_only_for_its_key(at):
    async with at.client() as (client, tasks):
        tasks.start_soon(client.delete, "k")
        await comes_true(at.holds)
        tasks.start_soon(client.set_many, {"k": "later", "x": "v"})
        await comes_true(lambda: at.holds(2))
        await client.set_many({"other": "v"})
        assert at.keys == {"other": "v"}
        at.become_ready()
    assert at.keys == {"other": "v", "k": "later", "x": "v"}


async def test_a_held_write_delays_only_other_tasks_writes_of_its_key(at):
    async with at.client() as (client, tasks):
        tasks.start_soon(client.delete, "k")
        await comes_true(at.holds)
        tasks.start_soon(client.set, "k", "later")
        await comes_true(lambda: at.holds(2))
        await client.set("other", "v")
        assert await client.get("k") is None
        assert await client.keys() == ["other"]
        at.become_ready()
    assert at.keys == {"other": "v", "k": "later"}


async def test_a_held_write_is_dropped_when_its_task_is_cancelled(at):
    async with at.client() as (client, _):
        async with trio.open_nursery() as cancelled:
            cancelled.start_soon(lambda: client.set("k", "v", if_absent=True))
            await comes_true(at.holds)
            cancelled.cancel_scope.cancel()
        await client.get("k")
        at.become_ready()
        await client.set("k", "next", if_absent=True)


async def test_a_cancellation_overtakes_the_requests_behind_a_held_write(at):
    async with at.caller() as caller:
        cancel = {"id": 3, "op": "cancel", "stream": 1}
        await caller.say(_set(1, if_absent=True), _set(2, "other"), cancel)
        assert [answer["id"] for answer in await caller.answers(2)] == [3, 2]
    assert at.keys == {"other": "2"}


async def test_a_held_write_is_dropped_when_its_client_has_gone(at):
    async with at.caller() as caller:
        await caller.say(_set(1, if_absent=True))
        await comes_true(at.holds)
        caller.stream.socket.close()
        at.become_ready()
    assert at.keys == {}


async def test_a_client_that_only_stops_sending_gets_its_answer(at):
    async with at.caller() as caller:
        await caller.say(_set(1, if_absent=True))
        caller.stream.socket.shutdown(socket.SHUT_WR)
        await comes_true(at.holds)
        at.become_ready()
        assert ["ok" in answer for answer in await caller.rest()] == [True]


async def test_a_held_write_is_dropped_when_its_http_client_has_left(at):
    async with at.client(has_left=lambda: True) as (client, _):
        with pytest.raises(TimedOut, match="not written"):
            await client.set("k", "v", if_absent=True)
        at.become_ready()
    assert at.keys == {}


async def test_a_daemon_that_stops_fails_held_writes(at):
    async with at.caller() as caller:
        await caller.say(_set(1, if_absent=True), _set(2, "other"))
        await comes_true(lambda: at.holds(2))
        await at.control.finish()
        held, plain = await caller.rest()
    assert (held["error"]["code"], "ok" in plain) == (TEMPFAIL, True)


async def test_writes_that_arrive_together_fail_together(at):
    async with at.caller() as caller:
        await caller.say(*(_set(i, f"k{i}", if_absent=True) for i in range(1, 4)))
        await comes_true(lambda: at.holds(3))
        at.mono_s += 40
        assert {answer["error"]["code"] for answer in await caller.answers(3)} == {TEMPFAIL}


async def test_a_later_load_does_not_complete_a_bulk_that_was_given_up(at):
    async with at.client() as (client, _):
        await client.request("load", pairs=["k", b"v"], kind="text", more=True)
        with pytest.raises(TimedOut):
            await client.request("load", pairs=[], mode="missing", ready_ms=0)
        with pytest.raises(Refused):
            await client.set_many({"other": "v"})
    assert at.keys == {}


async def test_the_last_request_of_a_bulk_is_held_if_it_would_skip_an_earlier_one(at):
    async with at.client() as (client, _):
        await client.set("k", "v")
        await client.request("load", pairs=["k", b"v"], kind="text", more=True)
        with pytest.raises(TimedOut):
            await client.request("load", pairs=[], mode="merge", ready_ms=0)
