"""Clean-up: when a deletion may be forgotten, and when dead sources leave the clocks.

tests/simulation/test_encounters.py tries the rules at random.
"""

from itertools import pairwise
from unittest.mock import Mock

from support.nodes import MemoryDisk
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

from scuttled.membership import cleanup
from scuttled.membership.cleanup import FOLDS
from scuttled.membership.membership import COLLECT_AGE_MS, CUT, STALE_AFTER_MS, Cut
from scuttled.node.node import DEFAULT_MODEL
from scuttled.protocol import codec
from scuttled.protocol.messages import ClockMessage, Code
from scuttled.replica.change import DELETED
from scuttled.replica.update import Instant, stamp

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
    node.members.publish(CUT + DEFAULT_MODEL, cut, WALL)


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
        assert default(node).sharers == 3
        assert state(default(node)) == state(default(one))
    assert all(line.up for line in network.lines.values())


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
    monkeypatch.setattr("scuttled.membership.cleanup.TOMBSTONES_PER_CALL_MAX", 2)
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
    monkeypatch.setattr("scuttled.membership.cleanup.TOMBSTONES_PER_CALL_MAX", 1)
    node = a_node(1)
    first, second = [node.model_to_write(name, "map") for name in "ab"]
    receive(first, record("k", TICKS, b"", DELETED))  # no clock covers it
    put(second, "k")
    second.discard("k", WALL)
    for at_s in range(100, 103):
        node.maintain(at(at_s))
    assert (first.tombstones, second.tombstones) == (1, 0)


def test_a_cut_has_a_bounded_number_of_sources(monkeypatch):
    monkeypatch.setattr("scuttled.membership.cleanup.CUT_TIMES_MAX", 2)
    network = NodeNetwork([a_node(1), a_node(2)], [(0, 1)])
    network.run(1)
    node = network.nodes[0]
    for number in range(4, 8):
        receive(default(node), record(f"k{number}", TICKS + number, b"", DELETED), by=number)
        default(node).commit([(source(number), TICKS + 9)])
    node.accepted(default(node))
    publish = node.members.publish = Mock(wraps=node.members.publish)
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
    line.draw(0)
    agree(one, deletion)
    session = line.links[0].exchange.sessions[DEFAULT_MODEL]
    assert session.theirs[deletion.source] >= stamp(deletion.timestamp), "sent, with a commit"
    assert tombstones_at(one, 100) == 1
    line.deliver(0)
    line.links[1].tick(NOW)
    line.pass_on(1, now=at(0.1))
    assert session.confirmed[deletion.source] == deletion.timestamp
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
    line.draw(0)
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
    for node, floor in ((fresh, 0), (met, 1), (a_node(1, disk=disk), 1)):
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
            node.author.begin_life(node.author.life + 1)
            write(node, "k", str(node.author.life), self.now.wall_ms)
        node._announce(self.now.wall_ms)

    def sizes(self):
        return [len(default(node).clock) for node in self.nodes]


def test_lives_that_are_over_leave_the_clocks_and_floors_of_all_nodes():
    cluster = Cluster(stored=True)
    one = cluster.nodes[0]
    write(one, "kept", "of life 1", cluster.now.wall_ms)
    cluster.live(one, 30)
    for line in cluster.lines.values():
        line.settle(cluster.now)
    assert min(cluster.sizes()) == 31
    cluster.run(130)
    assert max(cluster.sizes()) == 3, "the life of the update that is left, the last, and the fold"
    for node in cluster.nodes:
        model = default(node)
        assert values(model) == {"kept": "of life 1", "k": "31"}
        assert model.clock[source(1)] > 0
        assert model.floor[FOLDS] == model.clock[FOLDS] > 0
        assert model.log.storage.clock == model.clock
        assert model.log.storage.folded == []
    assert len({default(node).clock_hash() for node in cluster.nodes}) == 1
    for line in cluster.lines.values():
        assert line.up
        for link in line.links:
            session = link.exchange.sessions[DEFAULT_MODEL]
            assert session.synced, "what was folded is not missing"
            assert len(session.theirs) <= 3
    default(one).commit([*one.members.folds[DEFAULT_MODEL].times.items()][:3])  # as by a peer
    assert len(default(one).clock) > 3
    cluster.run(2)
    assert len(default(one).clock) == 3


def test_a_fold_waits_for_members_and_resets_a_node_that_missed_it():
    """That node may hold what a folded source has deleted."""
    cluster = Cluster()
    one, _, third = cluster.nodes
    write(one, "gone", "v", cluster.now.wall_ms)
    cluster.run(1)
    cluster.cut((1, 2))
    cluster.live(one, 30)
    cluster.run(130)
    assert cluster.sizes()[:2] == [31, 31]
    cluster.nodes.pop()
    one.members.forget(node_id(3), cluster.now.wall_ms)
    cluster.run(1)
    assert "gone" in values(default(third))
    delete(one, "gone", cluster.now.wall_ms)
    cluster.run(10)
    cluster.live(one, 30)
    cluster.run(130)
    assert max(cluster.sizes()) <= 2
    assert [*default(one).floor.copy_times()] == [FOLDS], "the source of the deletion is folded"
    cluster.nodes.append(third)
    cluster.link(0, 2)
    cluster.run(0.25)
    ends = [link.ended.code for link in cluster.lines[0, 2].links if link.ended]
    assert ends == [Code.AFRESH] * 2
    assert "gone" not in values(default(third))


def test_a_model_that_keeps_its_deletions_keeps_them_after_a_fold():
    """Replicas that are no members, such as npm peers, would bring deleted keys back."""
    cluster = Cluster(2)
    one = cluster.nodes[0]
    default(one).set_options(cluster.now.wall_ms, keep_deleted=True)
    write(one, "gone", "v", cluster.now.wall_ms)
    delete(one, "gone", cluster.now.wall_ms)
    cluster.live(one, 30)
    cluster.run(130)
    assert max(cluster.sizes()) == 3, "the first life, the last, and the fold"
    assert tombstones(*cluster.nodes) == [1, 1]


def test_a_lone_node_folds_without_a_floor_and_also_on_disk():
    cluster = Cluster(1)
    cluster.live(cluster.nodes[0], 30)
    cluster.run(62)
    assert len(default(cluster.nodes[0]).clock) == 1
    assert len(default(cluster.nodes[0]).floor) == 0
    disk = MemoryDisk(node_id(1))
    node = a_node(1, disk=disk)
    times = {source(9, life): TICKS + life for life in range(1, 20)}
    default(node).commit(times.items())
    node.accepted(default(node))
    save(node, disk)
    last = times.popitem()[0]
    assert default(node).fold(times)
    node.accepted(default(node))
    save(node, disk)
    assert [*default(a_node(1, disk=disk)).clock.copy_times()] == [last]


def test_members_that_are_long_gone_leave_nothing_behind():
    """Each start of a node without disk is another member."""
    node = a_node(1)
    rows = node.members.model
    for number in range(2, 100):
        receive_row(node.members, row_key(number), by=number, time=TICKS + number)
        rows.commit([(source(number), TICKS + number)])
        node.members.forget(node_id(number), WALL)
    assert (len(rows.clock), rows.tombstones) == (99, 98)
    node.maintain(Instant(1.0, WALL + 2 * STALE_AFTER_MS))
    assert (len(rows.clock), rows.tombstones, len(rows.floor)) == (1, 0, 0)


def test_a_node_does_not_rejoin_at_a_member_that_is_two_folds_behind(monkeypatch):
    """That member carries out none while a peer takes over its state, which may take minutes."""
    cluster = Cluster()
    one, _, third = cluster.nodes
    slow = default(third)
    fold = cleanup.fold_if_stable
    monkeypatch.setattr(
        cleanup, "fold_if_stable", lambda model, *rest: model is not slow and fold(model, *rest)
    )
    for _ in range(2):
        for _ in range(10):
            cluster.live(one, 1)
            delete(one, "k", cluster.now.wall_ms)
            cluster.run(2)  # the deletion is forgotten, which raises the floor
        cluster.run(130)
    assert len(slow.floor) > 10
    assert len(default(one).floor) < 10
    cluster.cut((1, 2))
    cluster.link(1, 2)
    cluster.run(1)
    assert cluster.lines[1, 2].up
    assert not any(node.replaced.resets for node in cluster.nodes)
