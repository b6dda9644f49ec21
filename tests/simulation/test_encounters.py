"""Nodes that meet now and then: forgotten deletions, and clocks that are hours or years off.

SCUTTLED_RUNS says how many runs of each kind there are; they use all processors. A failure names
its seed: add it to KEPT. Each rule is also broken on purpose: then a run must fail.
"""

import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from functools import partial

import pytest
from support.nodes.encounters import Futures, Meetings, SharedFutures, run_until_violated

from scuttled.core.membership import cleanup
from scuttled.core.membership.cleanup import Cleanup
from scuttled.core.membership.membership import Membership
from scuttled.core.membership.queries import Inquiry
from scuttled.core.node import clock_repair, durability
from scuttled.core.node.node import Node
from scuttled.core.protocol import session
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.session import Session
from scuttled.core.replica.checkpoint import Pieces
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import timestamp_of

RUNS = int(os.environ.get("SCUTTLED_RUNS", "15"))
BLOCK = 250

# Seeds that failed once, with what did.
KEPT = [
    (Meetings, 605, "a node that was forgotten announced itself again, and not its clocks"),
    (Meetings, 671, "a lone node that had collected something made a cluster of three reset"),
    (Meetings, 11753, "a node that had folded seemed to be below the floor of one that had not"),
    (Meetings, 12397, "a fold was carried out by a clock that a RESET had taken back"),
    (Meetings, 18353, "as 11753, with two that had not folded yet"),
    (Meetings, 38021, "as 11753, after a cut"),
    (Meetings, 41377, "as 11753"),
    (Meetings, 108, "a write outlived a deletion on one node, and only a repair spreads it"),
    (SharedFutures, 67, "after a repair of its clock, a member took itself for a newcomer"),
    (SharedFutures, 218, "a clock that was given up waited for a deletion that was forgotten"),
    (SharedFutures, 266, "a lease had ended for good on the nodes that shared a wrong clock"),
    (SharedFutures, 414, "the same"),
    (Futures, 27, "a node with a model that had been dropped did not start again"),
    (Futures, 363, "a CLOCK that was held back counted as sent, so nothing followed it"),
    (Futures, 4429, "a clock that went back by half a second looked like a state that was reset"),
    (Futures, 13521, "a value came back, as the one that replaced it was stamped lower again"),
    (Futures, 11969, "the same, between five nodes"),
    (Futures, 6453, "the same, after an older value of another node had shown"),
    (Futures, 4999, "an update was stamped lower than the clock that was to cover it"),
    (Futures, 5253, "one wrong clock had all others forgotten, and a deletion with them"),
    (Futures, 7232, "a clock that was set right after the start looked like a reset state"),
    (Futures, 302498, "a peer's clock was lowered, and looked like one that knew a lost write"),
    (Futures, 1123, "all nodes had been ahead, and no clock covered older updates any more"),
    *((Futures, seed, "the dropped default model was archived") for seed in (87, 100, 103, 163)),
    *(
        (Futures, seed, "a value from a clock 70 s ahead came back, as its successor was lower")
        for seed in (15169, 40243, 43920, 50011, 59806, 59995, 60454, 62671, 64479, 69211)
    ),
]


@pytest.mark.parametrize("runs", [RUNS, pytest.param(500, marks=pytest.mark.long)])
@pytest.mark.parametrize("kind", [Meetings, Futures, SharedFutures])
def test_nodes_converge_and_neither_lose_a_write_nor_bring_back_an_old_one(kind, runs):
    blocks = [range(start, min(start + BLOCK, runs)) for start in range(0, runs, BLOCK)]
    if len(blocks) == 1:
        assert run_until_violated(kind, *blocks) == ""
        return
    context = multiprocessing.get_context("spawn")  # a worker of pytest-xdist has threads
    with ProcessPoolExecutor(os.cpu_count(), mp_context=context) as pool:
        assert set(pool.map(partial(run_until_violated, kind), blocks)) == {""}


@pytest.mark.parametrize(("kind", "seed", "failure"), KEPT)
def test_a_seed_that_once_failed_passes(kind, seed, failure):
    kind(seed).run()


@pytest.mark.long
def test_the_runs_reach_what_they_test():
    runs = [Meetings(seed).run() for seed in range(100)]
    assert sum(run.resets for run in runs) > 10
    assert sum(len(walker.model.floor) for run in runs for walker in run.walkers) > 50
    runs = [Futures(seed).run() for seed in range(80)]
    reports = [report for run in runs for w in run.walkers for report in w.node.replaced.restamped]
    assert sum(run.cures for run in runs) > 25
    assert sum(report.issued_count for report in reports) > 25
    assert sum(report.kept_count for report in reports) > 2
    assert sum(bool(report.unclaimed) for report in reports) > 5
    assert sum(run.resets for run in runs) > 5
    assert sum(len(run.dead) for run in runs) > 5


# --- each rule, broken on purpose ----------------------------------------------------------------
# unit/core/membership/test_cleanup, test_queries and unit/core/replica/test_rejoin have the
# cases that random runs do not reach.

_ModelRepair = clock_repair._ModelRepair
_sort_out, _replace_state, _write = (
    _ModelRepair.__init__,
    _ModelRepair.replace_state,
    _ModelRepair.write,
)
_live_as = Author.begin_life
_stability, _collect = Cleanup.stability, Slots.collect
_receive_delta, _database_part = Session.receive_delta, durability.database_part


class _Unasked(Inquiry):
    """Assumes that all members have answered."""

    def advance(self, now, wanted):
        return []


def _without_floor(self, is_stable, before_ms, *, alone=False):
    return _collect(self, is_stable, before_ms, alone=True)


def _claims_all(self, sane):
    """The clock stays as it was, though what others wrote in the future is not in its place."""
    self.unclaimed = False
    return _replace_state(self, sane)


def _claims_the_future(self, sane):
    times = self.model.clock.copy_times()
    discarded = _replace_state(self, sane)
    self.model.clock.merge(times.items())
    return discarded


def _issues_what_others_wrote(self, *args):
    _sort_out(self, *args)
    self.own, self.others = sorted(self.own + self.others), []


def _lives_on(self, life):
    """Under the same source, whose stamps then go back."""
    if life != getattr(self, "life", 0) + 1 or not hasattr(self, "source"):
        _live_as(self, life)


def _commits_below_the_future(self, delta, now):
    """Not enough: an update of another source may be missing that the refused one outranks."""
    received = _receive_delta(self, delta, now)
    if self.receiver.refused and delta.commit is not None and delta.round == self.receiver.round:
        first = {source: timestamp_of(stamp) for source, stamp in self.receiver.refused.items()}
        times = delta.commit.items()
        self.model.commit([(s, min(time, first.get(s, time + 1) - 1)) for s, time in times])
    return received


def _deletes_too_early(model):
    """The database deletes the row of an old value, and does not get the latest one."""
    part = _database_part(model)
    if part.replace or part.end == part.start:
        return part
    return part._replace(entries=Pieces([model.log.piece(part.start, part.end - 1)]))


# The first seed is the one that finds it soonest. Should that change, all are searched.
BREAKS = {
    "an untruthful cut": (Meetings, 115, cleanup, "Inquiry", _Unasked),
    "collected without asking members": (
        *(Meetings, 10, Cleanup, "stability"),
        lambda self, model, links, cut: _stability(self, model, links, None),
    ),
    "collected without asking linked peers": (
        *(Meetings, 6596, Cleanup, "stability"),
        lambda self, model, links, cut: _stability(self, model, (), cut),
    ),
    "collected by age": (
        *(Meetings, 6596, Cleanup, "stability", lambda self, *rest: lambda source, time: True),
    ),
    "no floor": (Meetings, 180, Slots, "collect", _without_floor),
    "no node rejoins": (Meetings, 180, session, "rejoining_end", lambda *clocks: None),
    "never taken back": (*(Futures, 612, Node, "restamp", lambda self, now, keep=0: None),),
    "restamped although a link has carried it": (
        *(Futures, 612, Membership, "shared", property(lambda self: 0)),
    ),
    "the clock claims what is gone": (Futures, 612, _ModelRepair, "replace_state", _claims_all),
    "the clock is not capped": (Futures, 612, _ModelRepair, "replace_state", _claims_the_future),
    "a clock is given up for ever": (
        *(SharedFutures, 10, clock_repair.ReplacedStates, "regain_clocks", lambda self: []),
    ),
    "own writes are dropped": (
        *(Futures, 612, _ModelRepair, "write"),
        lambda self, updates, wall_ms: [] if wall_ms else _write(self, updates, wall_ms),
    ),
    "others' writes are issued as own ones": (
        *(Futures, 253, _ModelRepair, "__init__", _issues_what_others_wrote),
    ),
    "the life stays the same": (Futures, 612, Author, "begin_life", _lives_on),
    "a commit below a refused update": (
        *(Futures, 6, Session, "receive_delta", _commits_below_the_future),
    ),
    "a row is deleted without what replaced it": (
        *(Futures, 3, durability, "database_part", _deletes_too_early),
    ),
    "the links stay": (Futures, 612, Link, "close", lambda self, code, words: None),
}


@pytest.mark.long
@pytest.mark.parametrize("rule", BREAKS)
def test_a_run_finds_a_broken_rule(rule, monkeypatch):
    kind, first, *sabotage = BREAKS[rule]
    monkeypatch.setattr(*sabotage)
    assert run_until_violated(kind, (first, *range(1500)))
