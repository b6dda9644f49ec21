"""Clean-up: collects tombstones, and prunes inactive writers from version vectors.

*Tombstones.* A deletion must be remembered while a node that missed it could bring the value back.
A tombstone is collected when it is covered, at that instant, by

* this node's clock on disk;
* a *cut*, a set of times that all members have on disk, if these members are exactly those that
  this node counts;
* what each linked peer has confirmed on its link, because an older update may still be on its way
  there although its sender covers the cut.

Collecting raises the model's floor: a node that returns below it must join a whole state with its
own (replica/rejoin).

*Cuts.* A node with tombstones that are old enough asks all members, by a query, whether their
clocks on disk cover them, and publishes the result in one row once all do. That costs each node a
few messages, and nothing while nothing is deleted. The row names the *roster* that agreed, the
members and their lives, by a hash. A node with another roster ignores the row and sends its own
query. (Otherwise a member that the asker did not know could bring back what was deleted.)

*Members that are off* hold up a cut until they no longer count, unless space is short
(node/capacity). A node that is short of space asks only the others, and publishes their cut under
the whole roster, with the number of those that agreed. So all nodes collect, whatever their limit
or release. The members that were left out still count for all else, such as `--wait all`. They
return below the floor, and rejoin. Until that is done, they are left out as if they were still off.

*Folds.* Each life of a node, and each program that ever wrote, is a source in the clock. A fold
replaces the inactive ones by one name (replica/folds). Any node could do that at any time. To avoid
competing folds, only the running member with the smallest id does it, unless the clock grows much
longer. While a member runs an earlier release, nodes wait even longer, since `verify` and `wait` on
that member misread short clocks.

A floor takes the name of a fold in place of its entries once all members have it, which a cut
shows. It then covers the whole fold, so a member that lacked a part of it would have to rejoin.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache
from math import inf

from scuttled.core.membership.membership import Cut, Member, Membership
from scuttled.core.membership.queries import Inquiry, Queries
from scuttled.core.notices import Notices
from scuttled.core.protocol.handshake import lies_below
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import Times
from scuttled.core.protocol.sender import Sending
from scuttled.core.protocol.session import Session, State
from scuttled.core.protocol.transfers import TransferTable
from scuttled.core.replica.change import Slot
from scuttled.core.replica.folds import FOLD_SOURCES_MAX, FOLDED_MAX
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import TOMBSTONES_PER_CALL_MAX, IsStable, Slots, died_ms
from scuttled.core.replica.sources import SOURCES_MANY
from scuttled.core.replica.update import TICKS_PER_MS, NodeId, Source
from scuttled.core.replica.version_vector import Clock
from scuttled.util.instant import Instant
from scuttled.util.units import format_names, natural_key

SPREAD_S = 1.0  # nodes start their queries at different moments within this time
CUT_TIMES_MAX = 1000  # sources of tombstones in one cut; the others follow in the next
# Two cuts of a model are at least `keep_deleted` / CUTS_PER_AGE apart.
CUTS_PER_AGE = 10
# Pause after an examination of tombstones, or of a long clock, that found nothing to do. A new cut
# ends the pause for tombstones.
RECHECK_S = 60.0
ANY_NODE_FOLDS = 8  # any node folds at this multiple of `fold_at`
MIXED_FOLD_AT = SOURCES_MANY // 2  # the number of inactive sources, with earlier releases


@dataclass(slots=True)
class Progress:
    """How far the clean-up of one model has come."""

    # True while space is so short that the tombstones do not wait for members that are off.
    is_urgent: bool = False
    # While `is_urgent`, the sessions with peers that have yet to get our whole state.
    rejoining: dict[NodeId, Session] = field(default_factory=dict)
    # How far watchers could read the log at the previous `maintain`. They have had a turn since.
    read_to: int = 0
    # The cut and the roster with which the tombstones were examined. There may be a million, and
    # none can be collected for days while a member is away. So this is repeated only when one of
    # the two has changed, or at `examine_s`.
    basis: tuple[Cut | None, bytes] | None = None
    examine_s: float = -inf
    # Times that a new cut has to cover, so that more tombstones can be collected.
    wanted: Times = field(default_factory=dict)
    # When to search for inactive sources again, unless the clock has another length before.
    search_s: float = -inf
    searched_length: int = 0
    # Times that all members should have on disk, for the next cut. Empty if none is needed.
    asked: Times = field(default_factory=dict)
    ask_s: float = -inf  # when to ask the members
    inquiry: Inquiry | None = None  # None until `ask_s`, and while another node is asking
    missing: Sequence[NodeId] = ()  # members that have not answered

    def end_query(self) -> None:
        if self.inquiry is not None:
            self.inquiry.close()
        self.asked = {}
        self.inquiry = None


def _rejoining(model: Scuttlebutt, links: Iterable[Link]) -> dict[NodeId, Session]:
    """Return the sessions with the peers that are below our floor until a later RESET, by peer.

    Raising the floor costs these nothing. Any other peer would have to rejoin once more.
    """
    found = {}
    for link in links:
        if (session := link.exchange.sessions.get(model.name)) is None:
            continue
        ours, theirs = session.our_clock, session.their_clock
        is_below = ours and theirs and session.rejoining and lies_below(theirs, ours, model.folds)
        is_sent = session.state is State.SENDING_SNAPSHOT and session.sender.mode is Sending.NOTHING
        if is_below and not is_sent:
            found[link.peer_id] = session
    return found


class Cleanup:
    """Collects the tombstones of one node, and folds its clocks."""

    def __init__(
        self,
        queries: Queries,
        members: Membership,
        notices: Notices,
        transfers: TransferTable,
    ) -> None:
        self._transfers = transfers
        self._queries = queries
        self._notices = notices
        self._members = members
        # Each node asks after a different delay. The others see the first query, and leave it to
        # that node.
        jitter = int.from_bytes(members.settings.incarnation[2:4], "big") / 2**16
        self._delay_s = jitter * SPREAD_S
        self._progress: defaultdict[str, Progress] = defaultdict(Progress)
        # How far the wall clock may be ahead (see node/expiry). That time ages no tombstone.
        self.doubt_ms = 0
        # Pairs of a time and a smaller doubt, which applies to all that was written since then.
        self.steady: Sequence[tuple[int, int]] = ()
        # The members that are off, and without which this run has collected tombstones.
        self._left_out: set[NodeId] = set()
        self._budget = 0  # how many more tombstones may be examined in this turn of the event loop
        self._has_more = False  # some were collected in this turn, so more may follow

    @property
    def is_in_progress(self) -> bool:
        """Whether to call `maintain` again soon."""
        return self._has_more or any(progress.asked for progress in self._progress.values())

    def maintain(
        self,
        models: Iterable[Scuttlebutt],
        links: Iterable[Link],
        now: Instant,
        *,
        alone: bool,
        urgent: Collection[str],
    ) -> Iterator[Scuttlebutt]:
        """Remove what all members know from the models, and query members about the rest.

        Yields each model that has changed. A node that was always `alone` does not raise the floor.
        The models named in `urgent` do not wait for members that are off.
        """
        self._left_out = {n for n in self._left_out if n in self._members.known and self._is_off(n)}
        self._budget = TOMBSTONES_PER_CALL_MAX
        self._has_more = False
        # The models that were examined last come last, since the budget may not reach all.
        for model in sorted(models, key=lambda model: self._progress[model.name].examine_s):
            progress = self._progress[model.name]
            if progress.is_urgent != (model.name in urgent):
                progress.is_urgent = model.name in urgent
                progress.basis = None
            progress.rejoining = _rejoining(model, links) if progress.is_urgent else {}
            changed = self._fold(model, progress, now)
            if isinstance(model, Slots) and not model.is_system:
                changed |= self._maintain_model(model, progress, links, now, alone=alone)
            progress.read_to = model.log.visible
            if changed:
                yield model

    def forget(self, name: str) -> None:
        """End the clean-up of a model that is no longer passed to `maintain`."""
        self._progress.pop(name, Progress()).end_query()

    def _maintain_model(
        self, model: Slots, progress: Progress, links: Iterable[Link], now: Instant, *, alone: bool
    ) -> bool:
        """Do the next steps of the clean-up of one model. Returns whether it has changed."""
        members = self._members
        name = model.name
        has_old = self._has_old_tombstones(model, progress, now)
        folds = self._folds_for_floor(model)
        if not (has_old or folds):
            progress.end_query()
            return False  # the common case

        roster = members.roster(now.wall_ms)
        count = members.count(now.wall_ms)
        cut = members.cuts.get(name)
        # The times that all other members are known to have on disk. None if there are no others.
        agreed = cut.times if cut is not None and cut.roster == roster else {}
        others_have = agreed if count > 1 else None

        # Discard the result of the last examination if the cut or the roster has changed, or if a
        # clock repair has lowered our clock.
        is_still_covered = model.durable_clock.covers_all(progress.wanted.items())
        if progress.basis != (cut, roster) or not is_still_covered:
            progress.basis = (cut, roster)
            progress.examine_s = -inf
            progress.wanted = {}
        if not has_old:
            progress.wanted = {}

        # Collect the tombstones, and give the floor the folds, that all members are known to have.
        changed = False
        is_stable = self.stability(model, links, others_have)
        if is_stable is not None:
            if has_old and now.mono_s >= progress.examine_s and self._budget > 0:
                self._budget -= model.tombstones
                changed = self._collect(model, progress, is_stable, now, alone=alone)
                if changed and agreed and cut is not None and cut.members < count:
                    self._note_left_out(now.wall_ms)
                self._has_more |= changed
                self._examine_remaining(model, progress, others_have, now, at_once=changed)
            changed |= model.floor.merge([fold for fold in folds.items() if is_stable(*fold)])

        # Ask for a cut that covers the remaining tombstones and folds.
        if count > 1:
            missing = {s: time for s, time in folds.items() if agreed.get(s, 0) < time}
            self._advance_cut(model, progress, progress.wanted | missing, now)
        return changed

    def stability(
        self, model: Slots, links: Iterable[Link], agreed: Times | None
    ) -> IsStable | None:
        """Return a function that checks whether all members cover a timestamp of a source.

        Returns None while the session with a linked peer is not open, or a snapshot waits for its
        next link. If space is short, no snapshot is awaited. `agreed` is what all members have
        on disk, or None if there are no others. The function is valid only at this moment.
        """
        progress = self._progress[model.name]
        if self._transfers.needed_from(model.name) < inf and not progress.is_urgent:
            return None
        clocks = [] if agreed is None else [Clock(agreed, model.folds)]
        for link in links:
            if link.peer_id in progress.rejoining:
                continue
            # A peer that accepts no updates would never confirm one.
            if link.sends and model.name not in link.exchange.stopped:
                session = link.exchange.sessions.get(model.name)
                if session is None or not session.open:
                    return None
                clocks.append(session.settled)
        durable = model.durable_clock

        @cache
        def limit(source: Source) -> int:
            return min([durable[source], *(clock[source] for clock in clocks)])

        return lambda source, time: time <= limit(source)

    def _advance_cut(self, model: Slots, progress: Progress, wanted: Times, now: Instant) -> None:
        """Ask the members whether they have `wanted` on disk, and publish a cut once all do.

        This node's own clock on disk has to cover `wanted`.
        """
        members = self._members
        if not wanted:
            progress.end_query()
            return
        if not progress.asked or not model.durable_clock.covers_all(progress.asked.items()):
            # In the second case, a repair has lowered our clock. Possibly no member has these times
            # any more.
            progress.end_query()
            progress.asked = wanted
            progress.ask_s = max(progress.ask_s, now.mono_s + self._delay_s)

        others = {member.node_id: member.life for member in members.others(now.wall_ms)}
        if progress.is_urgent:
            awaited = (n for n in others if not (self._is_off(n) or n in progress.rejoining))
            others = {node_id: others[node_id] for node_id in awaited}
        progress.missing = [node_id for node_id in others if members.is_down(node_id)]
        if progress.missing:
            # Nothing can be found out until they are back or forgotten.
            return
        if progress.inquiry is None:
            if now.mono_s < progress.ask_s:
                return
            if self._queries.is_already_asked(model.name, wanted, now):
                return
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
            return

        times = progress.asked
        progress.end_query()
        progress.ask_s = now.mono_s + members.settings.collect_age_ms / 1000 / CUTS_PER_AGE
        cut = Cut(members.roster(now.wall_ms), 1 + len(others), times)
        members.publish_cut(model.name, cut, now.wall_ms)

    # --- members that are off ---

    def _is_off(self, node_id: NodeId) -> bool:
        return self._members.is_down(node_id) or node_id in self._members.stopped

    def _note_left_out(self, wall_ms: int) -> None:
        """Record and log that tombstones were collected without the members that are off."""
        off = {m.node_id for m in self._members.others(wall_ms) if self._is_off(m.node_id)}
        if not off <= self._left_out:
            self._left_out |= off
            self._notices.warn(self.left_out_message(wall_ms))

    def left_out(self, wall_ms: int) -> list[str]:
        """Return the names of the members that tombstones did not wait for."""
        members = (m for m in self._members.others(wall_ms) if m.node_id in self._left_out)
        return sorted((m.name or m.node_id.hex() for m in members), key=natural_key)

    def left_out_message(self, wall_ms: int) -> str:
        """Return a message about these members, or "" if there are none."""
        if not (names := self.left_out(wall_ms)):
            return ""
        return (
            "a member ran short of space, so deleted and expired keys were cleaned up without "
            f"waiting for {format_names(names)}, which will rejoin as after a long absence"
        )

    # --- tombstones ---

    def _collect(
        self, model: Slots, progress: Progress, is_stable: IsStable, now: Instant, *, alone: bool
    ) -> bool:
        """Remove the next tombstones that are stable and old enough. Returns whether it did."""
        cutoff_ms = self._cutoff_ms(now)
        is_due = is_stable
        if progress.is_urgent and self.doubt_ms:
            cutoff_ms += self.doubt_ms
            old = (t for t in model.oldest_tombstones() if self._is_old(t, progress, now))
            due = {(t.source, t.timestamp) for t in old if is_stable(t.source, t.timestamp)}
            is_due = lambda source, time: (source, time) in due  # noqa: E731
        # A peer that can't resume has only a session, and one without a link only a transfer.
        sending = (s for s in progress.rejoining.values() if s.state is State.SENDING_SNAPSHOT)
        sent_to = min((session.acked for session in sending), default=inf)
        sent_to = min(sent_to, self._transfers.needed_from(model.name, is_urgent=True))
        read_to = inf if progress.is_urgent else progress.read_to
        return model.collect(is_due, cutoff_ms, alone=alone, sent_to=sent_to, read_to=read_to) > 0

    def _is_old(self, tombstone: Slot, progress: Progress, now: Instant) -> bool:
        """Return whether a tombstone is old enough for `_collect`."""
        written_ms = tombstone.timestamp // TICKS_PER_MS
        periods = self.steady if progress.is_urgent else ()
        doubts = (doubt_ms for since_ms, doubt_ms in periods if since_ms <= written_ms)
        doubt_ms = min(doubts, default=self.doubt_ms)
        return died_ms(tombstone) <= self._cutoff_ms(now) + self.doubt_ms - doubt_ms

    def _has_old_tombstones(self, model: Slots, progress: Progress, now: Instant) -> bool:
        """Return whether some tombstones may be old enough.

        The first in line is the oldest, unless a wrong wall clock has stamped it in the future.
        The others may then be older. So may those that wait for a cut, at the end of the line.
        """
        first_ms = model.first_died_ms
        if first_ms is None or model.keeps_deleted:
            return False
        future_ms = now.wall_ms + self._members.settings.max_skew_ms
        cutoff_ms = self._cutoff_ms(now) + (self.doubt_ms if progress.is_urgent else 0)
        return bool(progress.wanted) or not cutoff_ms < first_ms <= future_ms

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
        # An urgent cut also covers the old tombstones that are further back in line.
        old_ms = now.wall_ms - self._members.settings.collect_age_ms if progress.is_urgent else 0
        for tombstone in model.oldest_tombstones():
            source, time = tombstone.source, tombstone.timestamp
            if not (self._is_old(tombstone, progress, now) and durable.covers(source, time)):
                continue
            if agreed is None or time <= agreed.get(source, 0):
                at_once = True  # it waits for a linked peer
            elif source in wanted or len(wanted) < CUT_TIMES_MAX:
                wanted[source] = max(time, wanted.get(source, 0))
        progress.wanted = {
            source: max(time, min(durable[source], old_ms * TICKS_PER_MS))
            for source, time in wanted.items()
        }
        pause_s = min(RECHECK_S, self._members.settings.collect_age_ms / 1000)
        progress.examine_s = now.mono_s + (0 if at_once or progress.is_urgent else pause_s)

    def blocking_members(self, models: Iterable[str], wall_ms: int) -> list[Member]:
        """Return the members for which deletions in these models wait, if this node knows."""
        missing: set[NodeId] = set()
        waits = False  # for members that are down
        for name in models:
            progress = self._progress[name]
            waits |= not progress.is_urgent
            if progress.asked:
                missing.update(progress.missing)
        return [
            member
            for member in self._members.others(wall_ms)
            if member.node_id in missing or (waits and self._members.is_down(member.node_id))
        ]

    # --- long clocks ---

    def _fold(self, model: Scuttlebutt, progress: Progress, now: Instant) -> bool:
        """Fold the inactive sources of a model, if there are enough. Returns whether it did."""
        members = self._members
        fold_at = members.settings.fold_at
        length = len(model.clock)
        was_searched = length == progress.searched_length and now.mono_s < progress.search_s
        if length <= fold_at or was_searched or model.folds.sources >= FOLDED_MAX:
            return False
        progress.searched_length = length
        progress.search_s = now.mono_s + RECHECK_S

        others = list(members.others(now.wall_ms))
        running = [m.node_id for m in others if not members.is_down(m.node_id)]
        if not all(member.knows_folds for member in others):
            fold_at = MIXED_FOLD_AT
        elif any(node_id < members.author.node_id for node_id in running - members.stopped.keys()):
            fold_at *= ANY_NODE_FOLDS
        # Peers would refuse the name of a fold that has a time in the future (I9).
        past = [item for item in model.clock.items() if item[1] <= now.wall_ms * TICKS_PER_MS]
        ended = [item for item in past if members.has_ended(*item, now.wall_ms)]
        if len(ended) <= fold_at:
            return False
        model.fold(dict(ended[:FOLD_SOURCES_MAX]))
        progress.search_s = -inf
        return True

    def _folds_for_floor(self, model: Slots) -> Times:
        """Return the folds in the clock on disk, if they would shorten the floor. Else {}."""
        if len(model.floor) - len(model.clock) < self._members.settings.fold_at:
            return {}
        clock = model.durable_clock
        return {s: time for s, time in clock.items() if s in clock.folded and not model.floor[s]}
