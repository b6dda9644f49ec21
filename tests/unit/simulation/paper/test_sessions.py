"""The paper's first experiment with the real core: maps, arrival logs and sessions.

It uses the schedule of `paper.experiments`, but each node is a real `Map`. In a meeting both ends
send their CLOCK and one DELTA, with as many updates as the budget allows, and apply the other's.

Each key has its own source, and a session receives the list of those that its peer holds. This is
the precise reconciliation of the paper, so the result can be compared with the orders that are
counted. Sessions gain less over depth than the counted order: they read the arrival log instead
of comparing keys, so a key that is written again waits again, however stale the peer's copy is.

Daemons use clocks alone, which suits lasting links. Clocks advance only when nothing is missing. In
short random meetings under overload that never happens, so each would repeat much of the last.
"""

from statistics import fmean

import pytest
from support.scenes import SKEW_MS, at

from scuttled.core.models.map import Map
from scuttled.core.protocol.sender import RECORD_OVERHEAD
from scuttled.core.protocol.session import Session
from scuttled.core.replica.change import TEXT, slot_of
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.update import STAMP_BYTES, NodeId, Stamp, make_source, timestamp_of
from scuttled.core.replica.version_vector import Clock
from scuttled.simulation.paper import experiments
from scuttled.simulation.paper.experiments import (
    FIG2_S,
    LIMITED_FROM_S,
    Copies,
    Timetable,
    run_fig2,
)

DIGITS = 10  # of keys and values; all records have the same length, so a budget in bytes is exact


class Replica:
    """One node: its map, and the latest stamp that it holds of each source."""

    def __init__(self, node):
        self.node = node
        self.author = Author(NodeId(node.to_bytes(8, "big")))
        self.model = Map("paper", self.author)
        self.stamps = {}
        self.booked = 0  # the log position up to which `copies` is up to date


class Sessions:
    """All nodes. Each meeting of two is a new session."""

    def __init__(self, seed, nodes, keys):
        self.timetable = Timetable(seed, nodes, keys)
        self.copies = Copies(nodes, keys)  # which updates each map has accepted
        self.replicas = [Replica(node) for node in range(nodes)]
        for index, number in enumerate(self.copies.latest.tolist()):
            self._put(index, number, 0.0)
        self.update_bytes = len(self.replicas[0].model.log.entry(0)[0]) + RECORD_OVERHEAD

    def second(self, second, rate, budget):
        """Simulate one second. A message holds `budget` updates."""
        for event in self.timetable.second(second, [rate] * len(self.replicas)):
            if event.is_write:
                self.copies.write(event.node, event.other, event.at_s)
                index = event.node * self.copies.keys + event.other
                self._put(index, self.copies.writes, event.at_s)
            else:
                self.meet(event, budget)

    def meet(self, event, budget):
        """Exchange updates. Both ends choose what to send before either receives."""
        now = at(event.at_s)
        ends = [self.replicas[node] for node in sorted((event.node, event.other))]
        sessions = [Session(replica.model, SKEW_MS) for replica in ends]
        clocks = [session.start_round()._replace(times={}) for session in sessions]
        for session, clock, peer in zip(sessions, clocks[::-1], ends[::-1], strict=True):
            session.receive_clock(clock)
            session.sender.theirs = Clock(
                {who: timestamp_of(last) for who, last in peer.stamps.items()}
            )
        drawn = [session.sender.next_delta(budget * self.update_bytes, now) for session in sessions]
        for session, delta, replica in zip(sessions, drawn[::-1], ends, strict=True):
            if delta is not None:
                session.receive_delta(delta, now)
                self._book(replica)

    def _put(self, index, number, at_s):
        """Write a key on the node that owns it."""
        node, key = divmod(index, self.copies.keys)
        replica = self.replicas[node]
        replica.author.source = make_source(replica.author.node_id, key + 1)
        value = b"%0*d" % (DIGITS, number)
        replica.model.put(f"{index:0{DIGITS}d}", TEXT, value, at(at_s).wall_ms)
        self._book(replica)

    def _book(self, replica):
        """Copy everything new in a node's log to `copies`."""
        log, held = replica.model.log, self.copies.held[replica.node]
        for _, record, source in log.entries(replica.booked):
            held[int(slot_of(record))] = int(record[-DIGITS:])
            replica.stamps[source] = Stamp(record[:STAMP_BYTES])
        replica.booked = log.end


def run_sessions(seed, *, nodes, keys, budget, seconds=range(FIG2_S)):
    """Run the experiment of `run_fig2` with the real core."""
    sessions = Sessions(seed, nodes, keys)
    course = experiments.Measurements("sessions", nodes)
    for second in seconds:
        most = budget if second >= LIMITED_FROM_S else experiments.UNLIMITED
        sessions.second(second, experiments.rate_per_s(second), most)
        course.measure(sessions.copies, second + 1)
    return course


def test_with_a_small_budget_the_maps_hold_what_is_counted():
    cluster = Sessions(1, 8, 4)
    for second in range(6):
        cluster.second(second, 2.0, 5)
    for replica in cluster.replicas:
        held = {int(key): int(value) for key, value in replica.model.to_json().items()}
        books = cluster.copies.held[replica.node]
        assert held == {key: number for key, number in enumerate(books.tolist()) if number}


def test_without_a_limit_real_sessions_spread_exactly_what_is_counted():
    """To the digit: who meets whom, what is missing there, and for how long it was."""
    seconds, plenty = range(LIMITED_FROM_S), 1 << 20
    real = run_sessions(1, nodes=12, keys=8, budget=plenty, seconds=seconds)
    counted = run_fig2("ours", 1, nodes=12, keys=8, budget=plenty)
    assert real.stale == counted.stale[: len(seconds)]
    assert real.age_s == counted.age_s[: len(seconds)]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_overloaded_real_sessions_stay_below_depth(seed):
    """By less than `ours` does when counted: a session does not know how stale a peer's copy is."""
    cluster = {"nodes": 24, "keys": 32, "budget": 19}
    real, depth = run_sessions(seed, **cluster), run_fig2("depth", seed, **cluster)
    real_s, depth_s = (fmean(each.peaks_s(LIMITED_FROM_S + 1, FIG2_S)) for each in (real, depth))
    assert real_s <= 0.95 * depth_s
    assert max(real.fresh_at_s()) < FIG2_S
