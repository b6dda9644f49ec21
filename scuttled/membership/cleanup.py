"""Clean-up: when tombstones may go, and when sources that write no more leave the clocks.

*Tombstones.* A deletion must be remembered while a node that missed it could bring the value back.
A tombstone is collected when it is covered, at that instant, by

* this node's clock on disk;
* a *cut*, a set of times that all members have on disk, if these members are exactly those that
  this node counts;
* what each linked peer has confirmed on its link, because an older update may still be on its way
  there although its sender covers the cut.

Collecting raises the model's floor: a node that returns below it must take over the whole state
(RESET).

*Cuts.* A node with tombstones that are old enough asks all members, by a query, whether their
clocks on disk cover them, and publishes the result in one row once all do. That costs each node a
few messages, and nothing while nothing is deleted. The row names the *roster* that agreed, the
members and their lives, by a hash. A node with another roster ignores the row and sends its own
query. (Otherwise a member that the asker did not know could bring back what was deleted.)

*Folds.* Each life of a node, and each node that ever wrote, is a source in the clock. Most of them
write no more, and one day nothing they wrote is left. Such an entry only says that no update of
that source is missing. Once that is true on all members, the entry can be removed, so clocks need
not grow with restarts:

1. A node that finds many such sources includes their times in the query for a cut. Once all members
   have them on disk, it writes a *fold* to `_members`: the sources and their times. And it gives
   the model's clock an entry for a source of a special kind, FOLDS, with the time of that fold.
2. That entry spreads by commits, as all entries do. A node that has it covers all that the sender's
   clock covered, and so everything that was folded (I3).
3. When all members have the entry, which another cut shows, each node raises its floor to it, and
   drops what was folded from clock and floor.

A node without the entry is below the floor from then on and rejoins by a RESET: a member that was
forgotten, a program that was away. Dropping an entry of a clock claims less, which is always true.
If a peer that is behind brings it back, it is dropped again.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from math import inf

from scuttled.membership.membership import CUT, FOLD, Cut, Fold, Member, Membership
from scuttled.membership.queries import Inquiry, Queries
from scuttled.protocol.link import Link
from scuttled.protocol.messages import Times
from scuttled.replica.scuttlebutt import Scuttlebutt
from scuttled.replica.slots import TOMBSTONES_PER_CALL_MAX, IsStable, Slots, died_ms
from scuttled.replica.update import Instant, NodeId, Source

SPREAD_S = 1.0  # nodes start their queries at different moments within this time
CUT_TIMES_MAX = 1000  # sources of tombstones in one cut; the others follow in the next
# Two cuts of a model are at least `keep_deleted` / CUTS_PER_AGE apart.
CUTS_PER_AGE = 10
# Pause after an examination of tombstones, or of a long clock, that found nothing to do. A new cut
# ends the pause for tombstones.
RECHECK_S = 60.0
FOLDS = Source(bytes(12))  # no node has this id
FOLD_MAX = 1000  # sources in one fold; the others follow in the next


@dataclass(slots=True)
class Progress:
    """How far the clean-up of one model has come."""

    # The cut and the roster with which the tombstones were examined. There may be a million, and
    # none can be collected for days while a member is away. So this is repeated only when one of
    # the two has changed, or at `examine_s`.
    basis: tuple[Cut | None, bytes] | None = None
    examine_s: float = -inf
    # Times that a new cut has to cover, so that more tombstones can be collected.
    wanted: Times = field(default_factory=dict)
    # The sources to fold next, and when to search for them again.
    dead: Times = field(default_factory=dict)
    search_s: float = -inf
    # Times that all members should have on disk, for the next cut. Empty if none is needed.
    asked: Times = field(default_factory=dict)
    ask_s: float = -inf  # when to ask the members
    inquiry: Inquiry | None = None  # None until `ask_s`, and while another node is asking
    missing: Sequence[NodeId] = ()  # members that have not answered

    def end_query(self) -> None:
        self.asked = {}
        self.inquiry = None


class Cleanup:
    """Collects the tombstones of one node, and folds its clocks."""

    def __init__(self, queries: Queries, members: Membership) -> None:
        self._queries = queries
        self._members = members
        # Each node asks after a different delay. The others see the first query, and leave it to
        # that node.
        jitter = int.from_bytes(members.settings.incarnation[2:4], "big") / 2**16
        self._delay_s = jitter * SPREAD_S
        self._progress: defaultdict[str, Progress] = defaultdict(Progress)
        # How far the wall clock may be ahead (see node/expiry). That time ages no tombstone.
        self.doubt_ms = 0
        self._budget = 0  # how many more tombstones may be examined in this turn of the event loop
        self._has_more = False  # some were collected in this turn, so more may follow

    @property
    def is_in_progress(self) -> bool:
        """Whether to call `maintain` again soon."""
        return self._has_more or any(progress.asked for progress in self._progress.values())

    def maintain(
        self, models: Iterable[Slots], links: Iterable[Link], now: Instant, *, alone: bool
    ) -> Iterator[Slots]:
        """Remove what all members know from the models, and query members about the rest.

        Yields each model that has changed. A node that was always `alone` does not raise the floor.
        """
        self._budget = TOMBSTONES_PER_CALL_MAX
        self._has_more = False
        # The models that were examined last come last, since the budget may not reach all.
        for model in sorted(models, key=lambda model: self._progress[model.name].examine_s):
            if self._maintain_model(model, self._progress[model.name], links, now, alone=alone):
                yield model

    def _maintain_model(
        self, model: Slots, progress: Progress, links: Iterable[Link], now: Instant, *, alone: bool
    ) -> bool:
        """Do the next steps of the clean-up of one model. Returns whether it has changed."""
        members = self._members
        name = model.name
        fold = members.folds.get(name)
        has_old = self._has_old_tombstones(model, now)
        dead = self._dead_sources(model, progress, fold, now)
        if not (has_old or dead or fold):
            progress.end_query()
            return False  # the common case
        if dead and alone:  # no other node can be below our floor
            progress.search_s = -inf
            return model.fold(dead)

        roster = members.roster(now.wall_ms)
        count = members.count(now.wall_ms)
        cut = members.cuts.get(name)
        # The times that all other members are known to have on disk. None if there are no others.
        agreed = cut.times if cut is not None and cut.roster == roster else {}
        others_have = agreed if count > 1 else None

        # Discard the result of the last examination if the cut or the roster has changed, or if a
        # RESET has lowered our clock.
        is_still_covered = model.durable_clock.covers_all(progress.wanted.items())
        if progress.basis != (cut, roster) or not is_still_covered:
            progress.basis = (cut, roster)
            progress.examine_s = -inf
            progress.wanted = {}
        if not has_old:
            progress.wanted = {}

        # Collect the tombstones, and apply the fold, that all members are known to have.
        changed = False
        is_stable = self.stability(model, links, others_have)
        if is_stable is not None:
            floor_revision = model.floor.revision
            if has_old and now.mono_s >= progress.examine_s and self._budget > 0:
                self._budget -= model.tombstones
                changed = model.collect(is_stable, self._cutoff_ms(now), alone=alone) > 0
                self._has_more |= changed
                self._examine_remaining(model, progress, others_have, now, at_once=changed)
            if fold is not None:
                changed |= fold_if_stable(model, fold, is_stable)
            if model.floor.revision > floor_revision:
                # This many members are not below the new floor (see `Node.cluster_size`).
                model.sharers = count

        # Ask for a cut that covers the remaining tombstones, the dead sources and the last fold.
        confirmed: Times | None = dead
        if count > 1:
            wanted = progress.wanted | dead
            if fold is not None and not _is_applied(model, fold):
                if agreed.get(FOLDS, 0) < fold.time <= model.durable_clock[FOLDS]:
                    wanted[FOLDS] = fold.time
            confirmed = self._advance_cut(model, progress, wanted, now)

        # Publish a new fold once all members have the dead sources on disk.
        if dead and confirmed and all(confirmed.get(source, 0) >= dead[source] for source in dead):
            progress.search_s = -inf
            time = members.author.hlc.next(now.wall_ms)
            model.clock.rise(FOLDS, time)
            # Some members may not have applied the previous fold yet. Repeat as much of it as fits.
            previous = fold.times.items() if fold is not None else ()
            times = [(source, last) for source, last in previous if source not in dead]
            times = [*times, *dead.items()][-FOLD_MAX:]
            members.publish(FOLD + name, Fold(time, dict(times)), now.wall_ms)
            changed = True
        return changed

    def stability(
        self, model: Slots, links: Iterable[Link], agreed: Times | None
    ) -> IsStable | None:
        """Return a function that checks whether all members cover a timestamp of a source.

        Returns None while the session with a linked peer is not open. `agreed` is what all members
        have on disk, or None if there are no others. The function is valid only at this moment.
        """
        clocks = [] if agreed is None else [agreed]
        for link in links:
            # A peer that accepts no updates would never confirm one.
            if link.sends and model.name not in link.exchange.stopped:
                session = link.exchange.sessions.get(model.name)
                if session is None or not session.open:
                    return None
                clocks.append(session.confirmed)
        durable = model.durable_clock

        @cache
        def limit(source: Source) -> int:
            return min([durable[source], *(clock.get(source, 0) for clock in clocks)])

        return lambda source, time: time <= limit(source)

    def _advance_cut(
        self, model: Slots, progress: Progress, wanted: Times, now: Instant
    ) -> Times | None:
        """Ask the members whether they have `wanted` on disk, and publish a cut once all do.

        Returns the times of that cut, or None until then. This node's own clock on disk has to
        cover `wanted`.
        """
        members = self._members
        if not wanted:
            progress.end_query()
            return None
        if not progress.asked or not model.durable_clock.covers_all(progress.asked.items()):
            # In the second case, a RESET has lowered our clock. Possibly no member has these times
            # any more.
            progress.end_query()
            progress.asked = wanted
            progress.ask_s = max(progress.ask_s, now.mono_s + self._delay_s)

        others = {member.node_id: member.life for member in members.others(now.wall_ms)}
        progress.missing = [node_id for node_id in others if members.is_down(node_id)]
        if progress.missing:
            # Nothing can be found out until they are back or forgotten.
            return None
        if progress.inquiry is None:
            if now.mono_s < progress.ask_s:
                return None
            if self._queries.is_already_asked(model.name, wanted, now):
                return None
            progress.asked = wanted
            progress.inquiry = Inquiry(self._queries, cut={model.name: wanted})

        # An answer may come from a later life than the one in the member's row. Discard it: the
        # member is asked again, and counts once its row shows that life.
        answers = progress.inquiry.answers
        for node_id in answers.keys() & others.keys():
            if answers[node_id].life != others[node_id]:
                del answers[node_id]
        progress.missing = progress.inquiry.advance(now, others)
        if progress.missing:
            return None

        times = progress.asked
        progress.end_query()
        progress.ask_s = now.mono_s + members.settings.collect_age_ms / 1000 / CUTS_PER_AGE
        cut = Cut(members.roster(now.wall_ms), 1 + len(others), times)
        members.publish(CUT + model.name, cut, now.wall_ms)
        return times

    # --- tombstones ---

    def _has_old_tombstones(self, model: Slots, now: Instant) -> bool:
        """Return whether some tombstones may be old enough.

        The first in line is the oldest, unless a wrong clock has stamped it in the future. Then it
        says nothing about the others.
        """
        first_ms = model.first_died_ms
        if first_ms is None or model.keeps_deleted:
            return False
        future_ms = now.wall_ms + self._members.settings.max_skew_ms
        return not self._cutoff_ms(now) < first_ms <= future_ms

    def _cutoff_ms(self, now: Instant) -> int:
        """Return the time before which deletions are old enough to be collected."""
        return now.wall_ms - self.doubt_ms - self._members.settings.collect_age_ms

    def _examine_remaining(
        self, model: Slots, progress: Progress, agreed: Times | None, now: Instant, *, at_once: bool
    ) -> None:
        """Determine what a cut has to cover for the tombstones that could not be collected.

        Also schedules the next examination, `at_once` or after a pause.
        """
        durable = model.durable_clock
        wanted: Times = {}
        for tombstone in model.oldest_tombstones():
            source, time = tombstone.source, tombstone.timestamp
            if died_ms(tombstone) > self._cutoff_ms(now) or not durable.covers(source, time):
                continue
            if agreed is None or time <= agreed.get(source, 0):
                at_once = True  # it waits for a linked peer
            elif source in wanted or len(wanted) < CUT_TIMES_MAX:
                wanted[source] = max(time, wanted.get(source, 0))
        progress.wanted = wanted
        pause_s = min(RECHECK_S, self._members.settings.collect_age_ms / 1000)
        progress.examine_s = now.mono_s + (0 if at_once else pause_s)

    def blocking_members(self, models: Iterable[str], wall_ms: int) -> list[Member]:
        """Return the members for which deletions in these models wait, if this node knows."""
        missing: set[NodeId] = set()
        for name in models:
            progress = self._progress[name]
            if progress.asked:
                missing.update(progress.missing)
        return [
            member
            for member in self._members.others(wall_ms)
            if member.node_id in missing or self._members.is_down(member.node_id)
        ]

    # --- long clocks ---

    def _dead_sources(
        self, model: Slots, progress: Progress, fold: Fold | None, now: Instant
    ) -> Times:
        """Return the sources to fold next, with their times; {} if the clock is short.

        They write no more, and the model holds no update of them. There is one fold at a time.
        """
        fold_at = self._members.settings.fold_at
        if len(model.clock) <= fold_at or not _is_applied(model, fold):
            progress.search_s = -inf
            return {}
        if now.mono_s >= progress.search_s:
            has_ended = self._members.has_ended
            saved = model.durable_clock.items()
            dead = {s: time for s, time in saved if s != FOLDS and has_ended(s, time, now.wall_ms)}
            held = model.log.sources() if dead else set()
            foldable = [(source, time) for source, time in dead.items() if source not in held]
            is_enough = len(foldable) >= max(1, fold_at // 2)
            progress.dead = dict(foldable[:FOLD_MAX]) if is_enough else {}
            progress.search_s = now.mono_s + RECHECK_S
        return progress.dead


# --- folds ---


def _is_applied(model: Scuttlebutt, fold: Fold | None) -> bool:
    return fold is None or model.floor[FOLDS] >= fold.time


def folded_of(model: Scuttlebutt, fold: Fold | None) -> Times:
    """Return what the latest fold removed from the model's clock, if it was applied here.

    A member that has not applied it still has these sources in its floor. Without them, this
    node would seem to be below that floor, and would have to rejoin.
    """
    if fold is None or not _is_applied(model, fold):
        return {}
    return {source: time for source, time in fold.times.items() if not model.clock[source]}


def fold_if_stable(model: Slots, fold: Fold, is_stable: IsStable) -> bool:
    """Apply the latest fold if all members have it. Returns whether anything changed.

    This is repeated later, because a peer may bring back sources that were folded.
    """
    if not _is_applied(model, fold):
        if not is_stable(FOLDS, fold.time):
            return False
        model.floor.rise(FOLDS, fold.time)
    return model.fold(fold.times)
