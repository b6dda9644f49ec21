"""The failure detector: which nodes are down, and how this is published."""

from collections import deque

import pytest
from support.scenes import WALL, NodeNetwork, a_node, mark_down, node_id

from scuttled.core.membership.failure_detector import SILENT_S, MemberState
from scuttled.core.membership.membership import Verdict
from scuttled.core.protocol.codec import encode
from scuttled.core.protocol.messages import Beat, Code


class Cluster(NodeNetwork):
    """Nodes with these links that have known each other for a while."""

    def __init__(self, count, *wires):
        numbers = range(count)
        super().__init__([a_node(n, incarnation=bytes([40 * n]) * 8) for n in numbers], wires)
        self.run(12)

    def kill(self, number):
        self.stopped.add(self.nodes[number])
        self.cut(*[wire for wire in self.lines if number in wire])

    def down(self, at_node):
        """Which nodes are down, as that node knows."""
        members = self.nodes[at_node].members
        return [number for number in range(len(self.nodes)) if members.is_down(node_id(number))]

    def queries(self):
        return sum(node.queries._count for node in self.nodes)


RING = [(0, 1), (1, 2), (2, 3), (3, 0), (0, 2)]


def test_a_death_is_published_within_seconds_by_one_row():
    cluster = Cluster(4, *RING)
    rows = cluster.nodes[0].members.model.log.end
    last_ms = cluster.now.wall_ms
    cluster.kill(3)
    cluster.run(1)
    assert cluster.down(0) == [], "a link may come back"
    assert cluster.nodes[0].failure_detector.last_contact_ms(node_id(3)) == last_ms, "for `members`"
    cluster.run(5)
    assert [cluster.down(number) for number in (0, 1, 2)] == [[3]] * 3
    assert cluster.nodes[0].members.model.log.end == rows + 1


def test_a_member_that_dies_goes_through_its_states():
    cluster = Cluster(3, (0, 1), (1, 2))
    node = cluster.nodes[0]

    def states(later_ms=0):
        members = [node.members.known[node_id(number)] for number in (1, 2)]
        return [node.failure_detector.state_of(m, cluster.now.wall_ms + later_ms) for m in members]

    assert states() == [MemberState.UP, MemberState.SEEN]
    cluster.kill(2)
    cluster.run(6)
    assert states() == [MemberState.UP, MemberState.SILENT]
    assert states(node.settings.forget_after_ms) == [MemberState.UP, MemberState.FORGOTTEN]


def test_a_periodic_round_finds_all_nodes_that_died_at_once(monkeypatch):
    """Also a node whose neighbours died, too, so that no other node has lost a link to it."""
    every_s = 120
    monkeypatch.setattr("scuttled.core.membership.failure_detector.ROUND_EVERY_S", every_s)
    cluster = Cluster(5, (0, 1), (1, 2), (2, 3), (3, 4))
    queries = cluster.queries()
    cluster.run(every_s * 0.8)
    assert cluster.queries() == queries
    cluster.run(every_s * 1.2)
    assert queries < cluster.queries() <= queries + 4
    for number in (2, 3, 4):
        cluster.kill(number)
    cluster.run(6)
    assert cluster.down(0) == cluster.down(1) == [2, 3, 4]


def test_programs_that_come_and_go_change_no_verdict_and_cause_no_queries():
    cluster = Cluster(3, (0, 1), (1, 2))
    queries = cluster.queries()
    for node in cluster.nodes:
        node.failure_detector.lost(node_id(9), None, 0)
        cluster.run(5)
    assert cluster.queries() == queries
    cluster.kill(1)
    cluster.run(6)
    members = cluster.nodes[0].members
    verdicts = members.verdicts
    assert members.is_down(node_id(1))
    cluster.nodes[0].failure_detector.on_connected(node_id(9), cluster.now.wall_ms)
    assert members.verdicts == verdicts


def test_a_node_that_answers_is_not_down_after_it_lost_a_link():
    cluster = Cluster(4, *RING)
    queries = cluster.queries()
    cluster.lines[0, 1].links[0].close(Code.DUPLICATE, "another one stays")
    cluster.run(0.25)
    cluster.cut((0, 1))
    cluster.run(10)
    assert cluster.queries() == queries, "the end of a duplicate is no loss"
    cluster.cut((2, 3))
    cluster.run(10)
    assert cluster.down(2) == cluster.down(3) == []
    mark_down(cluster.nodes[0].members, 2)
    cluster.nodes[0].accepted(cluster.nodes[0].members.model)
    cluster.run(0.25)
    assert cluster.down(1) == [2]
    cluster.run(3)
    assert [cluster.down(number) for number in range(4)] == [[]] * 4
    assert cluster.nodes[0].members.verdicts[node_id(2)].since_ms == 0, "the row shows its return"


def test_a_node_that_came_back_is_marked_down_as_soon_as_any_other():
    cluster = Cluster(3, (0, 1), (1, 2), (0, 2))
    ahead = Verdict(0, WALL + 10**11)  # of a clock that was wrong: it blocks no later one
    cluster.nodes[0].members.publish_verdicts({node_id(2): ahead}, WALL)
    cluster.kill(2)
    cluster.run(6)
    assert cluster.down(0) == [2]
    cluster.stopped.clear()
    cluster.link(2, 0)
    cluster.run(2)
    cluster.kill(2)
    cluster.run(6)
    assert cluster.down(0) == [2]


def test_a_node_that_was_cut_off_withdraws_its_verdicts_when_linked():
    """It can't tell whether the others are gone or it is cut off."""
    cluster = Cluster(4, *RING)
    cluster.cut((0, 1), (3, 0), (0, 2))
    cluster.run(8)
    assert cluster.down(0) == [1, 2, 3]
    assert cluster.down(1) == [0]
    cluster.link(0, 1)
    cluster.run(0.25)
    assert [cluster.down(number) for number in range(4)] == [[]] * 4
    cluster.run(8)
    assert [cluster.down(number) for number in range(4)] == [[]] * 4


def test_a_node_that_missed_its_own_timers_starts_the_round_again():
    cluster = Cluster(3, (0, 1), (1, 2), (0, 2))
    cluster.kill(2)
    cluster.run(SILENT_S / 2 + 1)
    cluster.now_s += 30  # no node ran
    cluster.run(0.25)
    assert cluster.down(0) == [], "no node had the time to answer"
    cluster.run(SILENT_S + 2)
    assert cluster.down(0) == [2]


def test_a_node_that_stays_down_keeps_its_verdict_in_later_rounds():
    cluster = Cluster(4, *RING)
    cluster.kill(3)
    cluster.run(6)
    verdict = cluster.nodes[0].members.verdicts[node_id(3)]
    cluster.kill(1)
    cluster.run(6)
    assert cluster.down(0) == [1, 3]
    assert cluster.nodes[0].members.verdicts[node_id(3)] == verdict


class Edge(Cluster):
    """Node 3 is linked with 0 and 2, and 2 hears of 0 through 1. The link from 0 to 3 stalls."""

    def __init__(self):
        super().__init__(4, (0, 1), (1, 2), (3, 0), (3, 2))
        self.stalled, self.full = self.lines.pop((3, 0)), self.lines.pop((3, 2))
        self.late = deque()
        self.ever_down = set()

    def run_late(self, seconds, delay_s):
        """What node 2 sends to node 3 takes `delay_s`, behind other data that keeps arriving."""
        for _ in range(seconds * 4):
            self.run(0.25)
            for line in (self.stalled, self.full):
                line.links[0].beat()
                line.pass_on(0, now=self.now)
            self.full.data_to_send(1, self.now)
            self.late.append(self.full.in_flight[1])
            is_due = len(self.late) > delay_s * 4
            self.full.in_flight[1] = encode(Beat()) + (self.late.popleft() if is_due else b"")
            self.full.deliver(1, self.now)
            self.ever_down.update(*map(self.down, range(4)))


@pytest.mark.parametrize("delay_s", [0, 1, 2, 2.5, 3, 5])
def test_a_node_with_a_full_line_declares_no_live_member_dead(delay_s):
    cluster = Edge()
    cluster.run_late(9, delay_s)
    assert cluster.ever_down == set()


def test_a_node_with_a_full_line_finds_a_death_once_its_answers_arrive():
    cluster = Edge()
    cluster.stopped |= {cluster.nodes[number] for number in (0, 1, 2)}  # they run no rounds
    cluster.cut((0, 1))
    cluster.run_late(12, 4)
    assert cluster.down(3) == [0]


@pytest.mark.parametrize("gap_s", [1, 1.5, 2, 2.5, 3])
def test_a_death_during_the_round_for_another_one_delays_neither_for_long(gap_s):
    cluster = Cluster(3, (0, 1), (1, 2), (2, 0))
    cluster.kill(1)
    cluster.run(gap_s)
    cluster.kill(2)
    cluster.run(2 * SILENT_S + 2)
    assert cluster.down(0) == [1, 2]
