"""Clean-up: when a deletion may be forgotten, and when dead sources leave the clocks.

tests/simulation/test_encounters.py tries the rules at random.
"""

from itertools import pairwise
from unittest.mock import Mock

import pytest
from support.nodes import MemoryDisk
from support.nodes.years import after_years
from support.scenes import (
    NOW,
    TICKS,
    WALL,
    Line,
    NodeNetwork,
    a_map,
    a_node,
    at,
    default,
    delete,
    linked,
    mark_down,
    node_id,
    put,
    receive,
    receive_row,
    record,
    row_key,
    save,
    source,
    state,
    values,
    write,
)

from scuttled.core.membership import cleanup
from scuttled.core.membership.membership import COLLECT_AGE_MS, STALE_AFTER_MS, Cut
from scuttled.core.models.events import Listener
from scuttled.core.node.node import DEFAULT_MODEL
from scuttled.core.protocol import codec
from scuttled.core.protocol.messages import ClockMessage
from scuttled.core.protocol.session import Session
from scuttled.core.replica.change import DELETED, TEXT
from scuttled.util.instant import Instant

LATE_S = 100.0  # what was deleted at the start may be forgotten then


def bury(node, key="gone"):
    """Write a key and delete it. Returns the deletion."""
    write(node, key)
    return delete(node, key)


def tombstones(*nodes):
    return [default(node).tombstones for node in nodes]


def tombstones_at(node, second):
    node.maintain(at(second))
    return default(node).tombstones


def agree(node, deletion, roster=None):
    """Publish that all members of the roster have the deletion."""
    roster = node.members.roster(WALL) if roster is None else roster
    cut = Cut(roster, node.members.count(WALL), {deletion.source: deletion.timestamp})
    node.members.publish_cut(DEFAULT_MODEL, cut, WALL)


# --- tombstones ---


def test_all_members_forget_a_deletion_that_all_have_and_raise_the_floor():
    """Members that are not linked are queried through others."""
    nodes = one, two, _ = [a_node(number, stored=True) for number in (1, 2, 3)]
    network = NodeNetwork(nodes, [(0, 1), (1, 2)])
    write(one, "k")
    network.run(10)
    assert one.members.count(WALL) == 3
    assert one.members.cuts == two.members.cuts == {}
    assert not one.cleanup.is_in_progress, "nothing is deleted"
    deletion = bury(one)
    network.run(10, from_s=COLLECT_AGE_MS / 1000 - 12)
    assert tombstones(*nodes) == [1, 1, 1], "watchers may be behind"
    network.run(10, from_s=LATE_S)
    assert tombstones(*nodes) == [0, 0, 0]
    for node in nodes:
        assert default(node).floor.copy_times() == {deletion.source: deletion.timestamp}
        assert default(node).lookup(b"gone") is None
        assert state(default(node)) == state(default(one))
    assert all(line.up for line in network.lines.values())


@pytest.mark.parametrize("stored", [False, True])
def test_a_key_that_expires_late_stays_until_watchers_could_read_that(stored):
    """Its end is long ago, as if the machine had slept or the key had just arrived."""
    node = a_node(1, stored=stored)
    default(node).put("lease", TEXT, b"v", WALL, ttl_ms=1000)
    if stored:
        save(node)
    node.expire(at(LATE_S).wall_ms)
    if stored:
        assert [tombstones_at(node, LATE_S), tombstones_at(node, LATE_S)] == [1, 1]
        save(node)
    assert [tombstones_at(node, LATE_S), tombstones_at(node, LATE_S)] == [1, 0]


def test_deletions_that_have_to_stay_are_rarely_examined():
    """While a member is away, there may be millions for days."""
    one = a_node(1, stored=True)
    examined = default(one).oldest_tombstones = Mock(wraps=default(one).oldest_tombstones)
    linked(one, a_node(2, stored=True)).hang_up()
    mark_down(one.members, 2)
    bury(one)
    save(one)
    for second in range(30):
        one.maintain(at(second))
    assert not examined.called, "too young"
    for second in range(100, 400):
        one.maintain(at(second))
    assert examined.call_count <= 6
    assert tombstones(one) == [1]


def test_a_deletion_stamped_in_the_future_does_not_hold_up_others():
    node = a_node(1)
    model = default(node)
    for number, key, time in ((2, "far", TICKS * 2), (3, "near", TICKS)):
        receive(model, record(key, time, b"", DELETED), by=number)
        model.commit([(source(number), time)])
    node.maintain(at(LATE_S))
    assert [grave.slot for grave in model.oldest_tombstones()] == [b"far"]


def test_few_models_are_examined_in_one_turn(monkeypatch):
    monkeypatch.setattr("scuttled.core.membership.cleanup.TOMBSTONES_PER_CALL_MAX", 2)
    node = a_node(1)
    for name in "abcdef":
        model = node.model_to_write(name, "map")
        put(model, "k")
        model.discard("k", WALL)
    left = []
    for second in range(100, 104):
        node.maintain(at(second))
        left.append(sum(model.tombstones for model in node.user_models()))
    assert left == [4, 2, 0, 0]


def test_a_model_whose_deletions_have_to_stay_holds_up_no_other(monkeypatch):
    monkeypatch.setattr("scuttled.core.membership.cleanup.TOMBSTONES_PER_CALL_MAX", 1)
    node = a_node(1)
    first, second = [node.model_to_write(name, "map") for name in "ab"]
    receive(first, record("k", TICKS, b"", DELETED))  # no clock covers it
    put(second, "k")
    second.discard("k", WALL)
    for at_s in range(100, 103):
        node.maintain(at(at_s))
    assert (first.tombstones, second.tombstones) == (1, 0)


def test_a_cut_has_a_bounded_number_of_sources(monkeypatch):
    monkeypatch.setattr("scuttled.core.membership.cleanup.CUT_TIMES_MAX", 2)
    network = NodeNetwork([a_node(1), a_node(2)], [(0, 1)])
    network.run(1)
    node = network.nodes[0]
    for number in range(4, 8):
        receive(default(node), record(f"k{number}", TICKS + number, b"", DELETED), by=number)
        default(node).commit([(source(number), TICKS + 9)])
    node.accepted(default(node))
    publish = node.members.publish_cut = Mock(wraps=node.members.publish_cut)
    network.run(10, from_s=LATE_S)
    assert {len(cut.times) for (_, cut, _), _ in publish.call_args_list} == {2}
    assert tombstones(*network.nodes) == [0, 0]


def test_a_deletion_is_stable_once_our_clock_on_disk_covers_it():
    model = a_map(1, stored=True)
    deletion = put(model, "k")
    stability = a_node(1).cleanup.stability
    assert not stability(model, (), None)(deletion.source, deletion.timestamp), "only in memory"
    model.log.storage.clock.merge(model.clock.items())
    is_stable = stability(model, (), None)
    assert is_stable(deletion.source, deletion.timestamp)
    assert not is_stable(deletion.source, deletion.timestamp + 1)


def test_all_members_must_have_a_deletion_in_their_present_lives():
    """A member that the asker did not know would bring back what was deleted."""
    node = a_node(1)
    deletion = bury(node)
    receive_row(node.members, row_key(2), b'{"life": 1}')
    assert tombstones_at(node, 100) == 1
    agree(node, deletion)
    receive_row(node.members, row_key(2), b'{"life": 2}', time=TICKS + 1)
    assert tombstones_at(node, 102) == 1, "the cut is about an earlier life"
    roster = node.members.roster(WALL)
    receive_row(node.members, row_key(3), by=3)
    agree(node, deletion, roster)
    assert tombstones_at(node, 104) == 1, "the cut is about other members"
    agree(node, deletion)
    assert tombstones_at(node, 106) == 0


def test_a_member_that_is_forgotten_or_down_for_long_holds_up_nothing():
    node = a_node(1)
    bury(node)
    for number in (2, 3):
        receive_row(node.members, row_key(number), by=number)
    node.maintain(at(100))
    mark_down(node.members, 2, 3)
    for second, holding in ((101, [2, 3]), (102, [3])):
        assert tombstones_at(node, second) == 1
        found = node.cleanup.blocking_members([DEFAULT_MODEL], WALL + COLLECT_AGE_MS)
        assert [member.node_id for member in found] == [node_id(number) for number in holding]
        node.members.forget(node_id(2), WALL)
    node.members.settings = node.members.settings._replace(forget_after_ms=90_000)
    assert tombstones_at(node, 103) == 0


def test_a_linked_peer_must_have_confirmed_a_deletion_on_its_link():
    """Even if a cut covers it, an older update of that peer may be on its way. It would be new once
    the deletion is forgotten."""
    one, two = a_node(1), a_node(2)
    line = linked(one, two)
    deletion = bury(one)
    line.data_to_send(0)
    agree(one, deletion)
    session = line.links[0].exchange.sessions[DEFAULT_MODEL]
    assert session.sender.theirs[deletion.source] >= deletion.timestamp, "sent, with a commit"
    assert tombstones_at(one, 100) == 1
    line.deliver(0)
    line.links[1].tick(NOW)
    line.pass_on(1, now=at(0.1))
    assert session.sender.confirmed[deletion.source] == deletion.timestamp
    assert tombstones_at(one, 102) == 0
    line.links[0].sends = False
    agree(one, bury(one))
    assert tombstones_at(one, 104) == 0, "a peer that accepts no updates confirms none"


def test_nothing_is_collected_until_the_sessions_are_open():
    line = Line(a_node(1), a_node(2))
    one, link = line.nodes[0], line.links[0]

    def waits(model):
        return one.cleanup.stability(model, [link], {}) is None

    line.pass_on(0, 1)
    line.data_to_send(0)
    assert waits(default(one))
    bury(one)
    assert tombstones_at(one, 100) == 1
    line.settle()
    assert not waits(default(one))
    other = one.model_to_write("other", "map")
    assert waits(other), "its session has not begun"
    link.receive(codec.encode(ClockMessage("other", "log", {}, {}, 1)), NOW)
    assert list(link.exchange.stopped) == ["other"]
    assert not waits(other), "the peer will never have it"


def test_only_a_node_that_never_had_a_peer_forgets_without_a_floor():
    disk = MemoryDisk(node_id(1))
    fresh, met = a_node(1, disk=disk), a_node(1)
    save(fresh, disk)
    linked(met, a_node(2)).hang_up()
    met.members.forget(node_id(2), WALL)
    for node, floor in ((fresh, 0), (met, 1), (a_node(1, disk=disk), 0)):
        bury(node)
        save(node)
        assert tombstones_at(node, 100) == 0
        assert len(default(node).floor) == floor


def test_a_query_about_a_state_that_was_replaced_is_dropped():
    """Possibly no member has that state. The query would never end, and hold up others."""
    one, two = a_node(1), a_node(2)
    linked(one, two).hang_up()
    bury(one)
    for second in range(100, 104):
        one.maintain(at(second))
    assert one.cleanup.is_in_progress
    default(one).become(default(one).blank())
    bury(one, "later")
    network = NodeNetwork([one, two], [])
    network.now_s = 104
    network.link(0, 1)
    network.run(10)
    assert tombstones(one, two) == [0, 0]


# --- long clocks ---


class Cluster(NodeNetwork):
    """Nodes in a row that fold their clocks early."""

    def __init__(self, count=3, *, stored=False):
        nodes = [a_node(n + 1, stored=stored, fold_at=8, collect_age_ms=1000) for n in range(count)]
        super().__init__(nodes, pairwise(range(count)))
        self.run(3)

    def live(self, node, lives):
        """Begin that many new lives of a node, and write the same key in each."""
        for _ in range(lives):
            node.author.renew()
            write(node, "k", str(node.author.life), self.now.wall_ms)
        node.announce(self.now.wall_ms)

    def sizes(self):
        return [len(default(node).clock) for node in self.nodes]


def test_one_node_folds_the_lives_that_are_over_and_all_follow():
    cluster = Cluster(stored=True)
    last = cluster.nodes[-1]
    write(last, "kept", "of life 1", cluster.now.wall_ms)
    cluster.live(last, 30)
    cluster.run(5)
    assert cluster.sizes() == [2, 2, 2], "the last life, and the fold"
    for node in cluster.nodes:
        model = default(node)
        assert values(model) == {"kept": "of life 1", "k": "31"}
        assert model.clock[source(3)] > 0
        assert model.log.storage.clock == model.clock
        assert len(model.folds.known) == 1
    assert len({default(node).clock_hash() for node in cluster.nodes}) == 1
    for line in cluster.lines.values():
        for link in line.links:
            session = link.exchange.sessions[DEFAULT_MODEL]
            assert session.synced
            assert len(session.sender.theirs) == 2


def test_any_node_folds_a_clock_that_grows_long():
    cluster = Cluster(2)
    one, two = cluster.nodes
    cluster.stopped.add(one)
    cluster.live(two, 8 * cleanup.ANY_NODE_FOLDS - 2)
    cluster.run(2)
    assert not default(two).folds.known
    cluster.live(two, 5)
    cluster.run(2)
    assert cluster.sizes() == [2, 2]


def test_a_member_of_an_earlier_release_puts_off_a_fold(monkeypatch):
    monkeypatch.setattr(cleanup, "MIXED_FOLD_AT", 40)
    cluster = Cluster(1)
    (node,) = cluster.nodes
    receive_row(node.members, row_key(2))
    for size in (30, 2):
        cluster.live(node, 30)
        cluster.run(2)
        assert cluster.sizes() == [size]


def bury_in_lives(cluster, node, lives):
    """Delete a key in each life, and let the deletions be collected."""
    for _ in range(lives):
        cluster.live(node, 1)
        delete(node, "k", cluster.now.wall_ms)
        cluster.run(3)


def test_floors_are_folded_too_without_a_join():
    cluster = Cluster()
    bury_in_lives(cluster, cluster.nodes[0], 30)
    for node in cluster.nodes:
        assert len(default(node).floor) < 20
        assert default(node).floor[source(1, 2)] > 0
        assert not node.replaced.resets


def test_a_forgotten_member_that_returns_after_folds_brings_no_deleted_key_back():
    cluster = Cluster()
    one, _, third = cluster.nodes
    write(one, "gone", "v", cluster.now.wall_ms)
    cluster.run(1)
    cluster.cut((1, 2))
    cluster.nodes.pop()
    one.members.forget(node_id(3), cluster.now.wall_ms)
    delete(one, "gone", cluster.now.wall_ms)
    bury_in_lives(cluster, one, 25)
    assert source(1) not in default(one).floor.copy_times()
    write(third, "mine", "v", cluster.now.wall_ms)
    cluster.nodes.append(third)
    cluster.link(0, 2)
    cluster.run(1)
    assert [values(default(node)) for node in cluster.nodes] == [{"mine": "v"}] * 3


@pytest.mark.parametrize(("row", "kept"), [(b'{"memory": true}', 0), (b"{}", 98)])
def test_only_members_without_a_disk_leave_nothing_behind(row, kept):
    """Each of their starts is another member. Other rows could come back with an absent node."""
    node = a_node(1)
    rows = node.members.model
    for number in range(2, 100):
        receive_row(node.members, row_key(number), row, by=number, time=TICKS + number)
        rows.commit([(source(number), TICKS + number)])
        node.members.forget(node_id(number), WALL)
    assert (len(rows.clock), rows.tombstones) == (99, 98)
    node.maintain(Instant(1.0, WALL + 2 * STALE_AFTER_MS))
    assert (len(rows.clock), rows.tombstones, len(rows.floor)) == (2, kept, 0)


@pytest.mark.parametrize("weeks", [3, pytest.param(260, marks=pytest.mark.long)])
def test_clocks_and_cursors_stay_short_while_300_machines_restart_weekly(weeks):
    def check_sizes(node):
        for model in node.models.values():
            assert len(model.clock) < 400
            assert len(codec.encode(Session(model, 0).start_round())) < 50_000

    node = after_years(300, weeks, check_sizes)
    assert node.models["hits"].add(1) == 300 * weeks + 1
    listener = Listener(node.models["events"])
    count = 0
    while listener.has_unread():
        for count, _ in enumerate(listener.events(), count + 1):  # noqa: B020
            assert count % 50 or len(listener.cursor()) < 20_000
    assert count == 300 * weeks
