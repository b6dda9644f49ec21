"""A node: its models, what it wakes, what it hands to storage, and its links."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.nodes import MemoryDisk
from support.scenes import (
    NOW,
    SKEW_MS,
    WALL,
    Line,
    a_node,
    at,
    default,
    examples,
    linked,
    mark_down,
    node_id,
    put,
    save,
    source,
    values,
    write,
)

from scuttled.core.node.node import CHECK_S, CHECK_SOON_S, DEFAULT_MODEL, MEMBERS
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import Code
from scuttled.core.replica.change import TEXT
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import DataError, Refused
from scuttled.util.instant import Instant
from scuttled.util.subscribers import Subscribers


def test_a_node_has_a_default_model_its_own_row_and_what_is_created_once():
    node = a_node(1)
    assert set(node.models) == {DEFAULT_MODEL, MEMBERS}
    assert [model.name for model in node.user_models()] == [DEFAULT_MODEL]
    row = node.models[MEMBERS].find(node_id(1).hex(), WALL)
    assert json.loads(row.payload)["name"] == "n1"
    assert node.create("packages", "map")
    assert not node.create("packages", "map")
    model = node.model("packages")
    assert model is node.model_to_write("packages", "map")
    first = write(node, "k")
    assert model.fill(b"k", TEXT, b"", 0).timestamp > first.timestamp, "all have one author"
    for n in range(20):
        put(model, f"k{n}")
    put(node.model_to_write("small", "map"), "k")
    shared = [model.name for model in node.models_to_share()]
    assert shared == [MEMBERS, DEFAULT_MODEL, "small", "packages"], "members, and what is small"


def test_invalid_names_and_types_of_models_are_rejected(monkeypatch):
    monkeypatch.setattr("scuttled.core.node.catalog.MODELS_MAX", 2)
    node = a_node(1)
    for name in (MEMBERS, "_other"):
        with pytest.raises(Refused, match="is read-only"):
            node.model_to_write(name, "map")
    for name in ("", "a b", "ü", "-x", ".x", "x" * 65, "a/b", "a\n"):
        with pytest.raises(DataError, match="allowed: 1 to 64 letters"):
            node.create(name, "map")
    with pytest.raises(Refused, match="no model 'x'"):
        node.model("x")
    with pytest.raises(DataError, match="data type 'tree'"):
        node.create("x", "tree")
    with pytest.raises(Refused, match="is a map, not a log"):
        node.create(DEFAULT_MODEL, "log")
    assert node.create("one", "map")
    with pytest.raises(Refused, match="too many models \\(at most 2\\)"):
        node.create("two", "map")


def test_updates_of_a_peer_and_expired_keys_wake_watchers_too():
    woken = []
    one, two = a_node(1), a_node(2, stored=True)
    line = linked(one, two)
    write(one, "k", ttl_ms=100)
    two.watchers.add(lambda: woken.append("watcher"))
    two.durability.storage.add(lambda: woken.append("storage"))
    line.pass_on(0)
    assert woken[:2] == ["watcher", "storage"]
    assert not two.durability.is_saved()
    woken.clear()
    assert two.next_expiry_ms() == WALL + 100
    two.expire(WALL + 99)
    assert woken == []
    two.expire(WALL + 100)
    assert woken[0] == "watcher"
    assert two.next_expiry_ms() is None


def test_a_clock_that_is_set_ahead_makes_no_node_forget_the_others():
    """They would seem to be down for a long time."""
    node, later = a_node(1, forget_after_ms=10_000), Instant(1.0, WALL + 86_400_000)
    linked(node, a_node(2)).hang_up()
    mark_down(node.members, 2)
    node.check_clock(at(0), 0.0)
    node.check_clock(later, 1.0)
    assert node.members.count(later.wall_ms) == 2


def test_a_forged_clock_of_a_peer_does_not_move_our_timestamps_into_the_future():
    """Otherwise, peers would reject everything that this node writes from then on."""
    disk = MemoryDisk(node_id(1))
    node = a_node(1, disk=disk)
    update = write(node, "k")
    link = Link(node, dialled="", now=NOW)
    node.check_for_rollback(link, default(node), Clock({update.source: update.timestamp}), NOW)
    node.check_for_rollback(link, default(node), Clock({source(2): 2**60}), NOW)
    assert node.author.life == 1
    assert not node.notices
    node.check_for_rollback(link, default(node), Clock({node.author.source: 2**63 - 1}), NOW)
    assert node.author.life == 2
    assert node.models[MEMBERS].log.visible == 0, "no link sees that before the disk has it"
    assert write(node, "k").timestamp < (WALL + SKEW_MS + 1) * 4096
    save(node, disk)
    assert disk.life == 2


def hang_up_what_ended(lines):
    """Remove links that have ended and sent everything, as gossip does."""
    for line in lines:
        for node, link in zip(line.nodes, line.links, strict=True):
            if link.ended is not None and not link._outbox:
                node.on_link_down(link)


@examples(200)
@given(st.lists(st.tuples(st.integers(0, 1), st.integers(0, 1), st.integers(1, 200)), max_size=40))
def test_of_two_links_the_one_dialled_by_the_smaller_id_stays(steps):
    """In any interleaving of the bytes of both."""
    smaller, larger = a_node(1), a_node(2)
    lines = Line(smaller, larger), Line(larger, smaller)
    for which, end, most in steps:
        lines[which].data_to_send(end)
        lines[which].deliver(end, most=most)
        hang_up_what_ended(lines)
    for _ in range(3):
        for line in lines:
            line.settle()
        hang_up_what_ended(lines)
    assert lines[0].up
    assert [link.ended.code for link in lines[1].links] == [Code.DUPLICATE] * 2
    assert smaller.links == {node_id(2): lines[0].links[0]}
    assert larger.links == {node_id(1): lines[0].links[1]}
    write(larger, "k")
    lines[0].settle()
    assert values(default(smaller)) == {"k": "v"}


def test_a_node_keeps_its_first_link_to_a_peer_until_that_is_restarted():
    one, two = a_node(1), a_node(2)
    old, second = linked(one, two), linked(one, two)
    assert old.up
    assert [link.ended.code for link in second.links] == [Code.DUPLICATE] * 2
    assert two.links == {node_id(1): old.links[1]}
    line = linked(a_node(2, incarnation=b"restart!"), one)
    assert line.up
    assert one.links == {node_id(2): line.links[1]}
    assert old.links[0].ended.code == Code.DUPLICATE
    old.hang_up()
    assert one.links == {node_id(2): line.links[1]}
    line.hang_up()
    assert one.links == {}


def test_refused_updates_of_the_future_are_counted_and_reported_by_name():
    one, two = a_node(1), a_node(2)
    line = linked(one, two)
    write(one, "k", wall_ms=WALL + 90_000)
    line.settle()
    assert two.future_count == 1
    assert two.notices.warnings == [
        "postponed 1 update of n1 in default, stamped 1m 30s ahead of this node's clock "
        "(allowed: 1m)"
    ]


def test_subscribers_are_called_in_order_until_they_are_closed():
    called, subscribers = [], Subscribers()

    def once():
        called.append("once")
        handle.close()

    handle = subscribers.add(once)
    first, last = (subscribers.add(lambda name=name: called.append(name)) for name in "ba")
    subscribers.wake()
    assert called == ["once", "b", "a"]
    first.close()
    first.close()
    subscribers.wake()
    assert called == ["once", "b", "a", "a"]
    last.close()
    assert len(subscribers) == 0
    bell = lambda: called.append("bell")  # noqa: E731
    with subscribers.add(bell), subscribers.add(bell):
        subscribers.wake()
    subscribers.wake()
    assert called[4:] == ["bell"] * 2, "each handle ends its own"


def test_watchers_are_woken_by_accepted_updates_and_links_by_saved_ones():
    node, called = a_node(1, stored=True), []
    link = linked(node, a_node(2)).links[0]
    link.wake = lambda: called.append("link")
    with (
        node.watchers.add(lambda: called.append("accepted")),
        node.waiters.add(lambda: called.append("saved")),
    ):
        write(node, "k")
        assert called == ["accepted"]
        assert link.data_to_send(NOW) == b""
        save(node)
        assert (called[0], {*called[1:]}) == ("accepted", {"saved", "link"})
        assert link.data_to_send(NOW)
    called.clear()
    write(node, "k")
    save(node)
    assert {*called} == {"link"}


def test_a_node_that_collects_deletions_looks_for_more_soon(monkeypatch):
    """One that is written to by a queue would otherwise collect less than is deleted."""
    for module in ("replica.slots", "membership.cleanup"):
        monkeypatch.setattr(f"scuttled.core.{module}.TOMBSTONES_PER_CALL_MAX", 2)
    one = a_node(1)
    for key in "abcd":
        write(one, key)
        default(one).discard(key, WALL)
    pauses = []
    for second in (100, 101, 102):
        one.maintain(at(second))
        pauses.append((default(one).tombstones, one.maintain_in_s()))
    assert pauses == [(2, CHECK_SOON_S), (0, CHECK_SOON_S), (0, CHECK_S)]


def test_refused_updates_are_reported_once_in_a_while():
    one, two = a_node(1), a_node(2)
    line = linked(one, two)
    for key in "abc":
        write(one, key, wall_ms=WALL + 90_000)
        line.settle()
    assert (two.future_count, len(two.notices.warnings)) == (3, 1)
