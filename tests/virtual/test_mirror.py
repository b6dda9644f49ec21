"""What a mirror shows while its daemon restarts, catches up, or is cut off."""

from unittest import mock

import pytest
import trio
from support.waiting import until

from scuttled.api.protocol import Conversation
from scuttled.client.mirror import Mirror, MirrorFeed
from scuttled.daemon.status import Status
from scuttled.errors import ScuttledError, Unavailable

MEMORY = ["--memory"]


class Recorded(Mirror):
    """A mirror of `flags/` in virtual time. `states` has each state that a reader could see."""

    def __init__(self, fleet, daemon, model="default"):
        super().__init__(MirrorFeed("flags/", model, 5.0))
        self.states = []
        fleet.time.begin(lambda: self._follow(fleet, daemon))
        until(lambda: self._feed.is_filled, "the mirror to be filled")

    async def _follow(self, fleet, daemon):
        while True:
            try:
                with trio.fail_after(1):
                    stream = await fleet.local.connect("program", daemon.socket)
                async with stream:
                    await self._talk(stream)
            except (OSError, trio.TooSlowError, trio.BrokenResourceError):
                await trio.sleep(self._feed.pause_s(Unavailable("the daemon is away")))
            except ScuttledError as error:
                await trio.sleep(self._feed.pause_s(error))

    async def _talk(self, stream):
        talk = Conversation()
        self._feed.begin(talk)
        while True:
            wait_s = self._feed.advance(trio.current_time())
            if self._feed.is_filled and self.states[-1:] != [self.copy()]:
                self.states.append(self.copy())
            if talk.outgoing:
                await stream.send_all(bytes(talk.outgoing))
                talk.outgoing.clear()
            with trio.move_on_after(wait_s + 1e-6):
                if not (data := await stream.receive_some()):
                    raise ConnectionResetError
                talk.receive(bytes(data))

    def becomes(self, state, *, is_current=True):
        until(lambda: self == state and self.is_current == is_current, lambda: repr(self)[:200])


@pytest.fixture(params=["this release", "an earlier release"])
def release(request):
    """Daemons of earlier releases do not say whether they have caught up."""
    facts = Status.facts

    def earlier_facts(self, now):
        unknown = ("standing", "ready", "caught_up", "catch_up", "members_up", "members_silent")
        return {name: value for name, value in facts(self, now).items() if name not in unknown}

    is_earlier = request.param == "an earlier release"
    with mock.patch.object(Status, "facts", earlier_facts if is_earlier else facts):
        yield


def pair(fleet, args=()):
    """Return a node with a disk and a flag, and one that dials it."""
    a = fleet.daemon("a")
    a.cli("set", "flags/new", "true", "--json-value")
    b = fleet.daemon("b", peers=["a"], args=args)
    fleet.wait_for_members(a, b)
    return a, b


def test_a_mirror_follows_writes_deletions_expiries_and_a_drop(fleet):
    a = fleet.daemon("a")
    flags = Recorded(fleet, a, "app")
    assert flags.is_current
    for write in (
        ["set", "flags/a", "false", "--json-value"],
        ["set", "flagship", "1"],
        ["set", "flags/b", "x"],
        ["del", "flags/b"],
        ["set", "flags/c", "y", "--ttl", "1s"],
    ):
        a.cli("-m", "app", *write)
    fleet.time.sleep(2)
    a.cli("model", "drop", "app", "--yes")
    flags.becomes({})
    off = {"a": False}
    assert flags.states == [{}, off, {**off, "b": "x"}, off, {**off, "c": "y"}, off, {}]


def test_a_restart_replaces_the_state_in_one_step(fleet, release):
    a, m = pair(fleet, MEMORY)
    flags = Recorded(fleet, m)
    m.stop()
    flags.becomes({"new": True}, is_current=False)
    many = {f"k{number}": "v" * 200 for number in range(1500)}
    with a.client() as client:
        client.delete("flags/new")
        client.set_many({f"flags/{key}": value for key, value in many.items()})
    m.start()
    flags.becomes(many)
    assert flags.states == [{"new": True}, many]


def test_a_blank_daemon_only_adds_later_writes_until_it_has_caught_up(fleet, release):
    a, m = pair(fleet, MEMORY)
    flags = Recorded(fleet, m)
    a.stop()
    m.restart().cli("set", "flags/stop", "now")
    fleet.time.sleep(60)
    assert flags == {"new": True, "stop": "now"}
    assert "has not caught up" in flags.problem
    m.cli("del", "flags/stop")
    flags.becomes({"new": True}, is_current=False)
    a.start()
    flags.becomes({"new": True})
    assert all("new" in state for state in flags.states)


def test_a_restarted_hub_does_not_empty_the_mirror_before_others_dial_it(fleet):
    hub = fleet.daemon("hub", args=MEMORY)
    flags = Recorded(fleet, hub)
    b = fleet.daemon("b", peers=["hub"])
    with b.client() as client:
        client.set_many({f"other/{number}": "v" * 200 for number in range(500)})
        client.set("flags/new", True)
    flags.becomes({"new": True})
    fleet.time.sleep(1)
    b.pause()
    hub.restart().cli("set", "other", "v")
    fleet.time.sleep(15)
    assert not flags.is_current
    for way in fleet.ways(hub, b):
        way.bytes_per_s = 30_000  # it knows the member long before it has the flag
    b.resume()
    flags.becomes({"new": True})
    assert flags.states == [{}, {"new": True}]


def test_a_lone_daemon_without_disk_is_followed_again_when_no_machine_dials_it(fleet):
    a = fleet.daemon("a", args=MEMORY)
    a.cli("set", "flags/old", "1")
    flags = Recorded(fleet, a)
    a.restart()
    flags.becomes({})


def test_leases_end_once_a_restarted_node_is_ready(fleet):
    a, b = pair(fleet)
    b.cli("set", "flags/lease", "1", "--ttl", "30s", "--wait", "all")
    flags = Recorded(fleet, a)
    b.kill9()
    a.stop()
    fleet.time.sleep(40)
    a.start()
    fleet.time.sleep(8)
    assert flags == {"new": True, "lease": "1"}
    flags.becomes({"new": True}, is_current=False)
    b.start()
    flags.becomes({"new": True})


def test_a_program_starts_on_a_node_that_reaches_nobody(fleet, release):
    a = fleet.daemon("a", peers=["b"])
    a.cli("set", "flags/a", "1")
    began_s = fleet.time.now_s()
    flags = Recorded(fleet, a)
    assert (flags.copy(), flags.is_current) == ({"a": "1"}, False)
    Recorded(fleet, a)  # does not wait again
    assert fleet.time.now_s() - began_s < 6
    fleet.daemon("b").cli("set", "flags/b", "2")
    flags.becomes({"a": "1", "b": "2"})


def test_a_program_that_starts_with_its_daemon_waits_for_the_keys(fleet, release):
    _, m = pair(fleet, MEMORY)
    assert Recorded(fleet, m.restart()).states == [{"new": True}]


def test_a_peer_that_is_down_does_not_keep_a_mirror_from_being_current(fleet, release):
    a, _, c = fleet.mesh("a", "b", "c")
    c.kill9()
    Recorded(fleet, a.restart()).becomes({})
    fleet.time.sleep(40)
    assert Recorded(fleet, a).is_current


@pytest.mark.parametrize("frozen", ["its daemon", "the other machine"])
def test_a_mirror_is_not_current_while_changes_cannot_reach_it(fleet, frozen):
    a, b = pair(fleet)
    flags = Recorded(fleet, b)
    daemon = b if frozen == "its daemon" else a
    daemon.pause()
    flags.becomes({"new": True}, is_current=False)
    daemon.resume()
    flags.becomes({"new": True})


def test_a_flag_that_is_deleted_soon_after_a_restart_is_gone(fleet):
    a, b = pair(fleet)
    a.cli("set", "flags/tried", "v")
    mirror = Recorded(fleet, a)
    b.kill9()
    a.restart()
    fleet.time.sleep(2)
    a.cli("del", "flags/tried")
    fleet.time.sleep(5)
    assert "tried" not in mirror
