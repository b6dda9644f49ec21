"""Self-check: compares models with each linked daemon in the background, and repairs differences.

Replication trusts clocks, so it never notices an update that a clock covers and a node lacks. This
is the safety net for that. It uses the requests of `consistency`, with the number BACKGROUND. Every
ROUND_S, each link compares the models that have changed here since they were last found equal:

1. One request returns a total for each of these models. Usually all are equal, and that is all.
2. For each other model, the sums of its buckets are requested a few times. Updates in flight make
   some differ each time. A bucket that was equal once is done.
3. A few of the remaining buckets are compared key by key. The others follow in later rounds.

*No false reports.* A key counts only if it differs in the same way in SIGHTINGS answers. Between
two answers, each end waits until the other has acknowledged everything that it held at the first.
Two answers would not be enough: a key can be in flight at the first, and its deletion at the
second. An older daemon does not wait, so its answers count only if the version vectors are equal.

*Repair* is the exchange of `scuttled verify --repair`, a union. It needs a session in which neither
end lies below the other's floor. `_members` is left out: its tombstones are removed by age, so a
union would bring back forgotten members. If the same keys differ afterwards, or others do after
REPAIRS_MAX repairs, the difference is a problem, and this link does not repair it again.

*Cost.* An idle node sends nothing. A busy one has a budget of CPU time. While that is overdrawn,
it begins no round, and lets requests for totals wait. A round that has begun is completed.
"""

from collections import deque
from collections.abc import Generator, Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import TypeVar

from scuttled.core.membership.membership import MEMBERS
from scuttled.core.node.consistency import (
    ROWS_BYTES_MAX,
    ConsistencyCheck,
    Job,
    Mismatch,
    clock_hash,
    count_fitting,
    mismatches,
    row_bytes,
)
from scuttled.core.notices import Notices, Problem
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import QUERIES, TOTALS, Ask, Tell
from scuttled.core.replica.fingerprint import BUCKETS, bucket_of, fingerprint, total
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.util.instant import Instant
from scuttled.util.printable import one_line
from scuttled.util.units import format_names

BACKGROUND = 0  # the number in ASK and TELL; the checks of `verify` count from 1
ALL_MODELS = "_"  # the model in a request for totals; its buckets are those of the models' names

ROUND_S = 10.0
METERED_ROUND_S = 3600.0  # on a metered link, also before the first round
LINK_AGE_S = 5.0  # younger links are not compared: many of them end soon
ANSWER_S = 30.0  # a round is given up if it has to wait for longer
UNCURED_S = 60.0  # between comparisons of a model that repairs did not cure
# Keys that expire within this time and the allowed skew are left out: the peer may have removed
# them when it answers.
AHEAD_MS = 60_000
MODELS_PER_ROUND = 32  # models of one link whose buckets are compared
SUMS_ASKED_MAX = 6  # requests for the sums of one model in a round
ROWS_ASKED = 8192  # approximate number of keys compared one by one in a round
SIGHTINGS = 3
# An older daemon hashes much of a model again for each answer. Larger models are compared with it
# only while they do not change.
OLDER_ENTRIES_MAX = 20_000
REPAIRS_MAX = 3
REPORTS_MAX = 20
KEYS_REPORTED_MAX = 20

CPU_SHARE = 0.005  # of one core
CREDIT_MAX_S = 0.06
# Estimates of the CPU time that messages take outside the jobs, where it is not measured.
MESSAGE_S = 0.0004
ROW_S = 2e-6
# The first hashing of each entry is free of charge, up to this CPU time. Otherwise a large node
# would not be checked for minutes after a start or an import.
ENTRY_S = 1e-5
CALM_ENTRIES = 10_000  # the allowance is raised only in rounds that add fewer entries

UNCURED_HINT = "scuttled verify; scuttled help troubleshooting"
OUTCOMES = {
    "repairing": "repairing",
    "repaired": "repaired",
    "uncured": "a repair did not cure it",
    "interrupted": "the link ended before the repair was confirmed",
}

T = TypeVar("T")
Version = tuple[int, int]  # end and number of entries of a log; each change alters one of them
# A part of a round. It yields None between slices of work, an ASK to receive its TELL, and
# NEXT_TICK to continue at the next call of `maintain`.
Steps = Generator[Ask | str | None, Tell, T]
NEXT_TICK = "next tick"


@dataclass(slots=True)
class Difference:
    """The report of a model whose content differed from that of a peer."""

    model: str
    peer: str
    at_ms: int
    keys: list[str]  # some of those that differed
    state: str = "repairing"  # a key of OUTCOMES

    @property
    def summary(self) -> str:
        keys = one_line(format_names([key[:80] for key in self.keys]))
        outcome = OUTCOMES[self.state]
        return f"content of {self.model} differed from that of {self.peer} ({keys}): {outcome}"


@dataclass(slots=True)
class _Progress:
    """The comparison of one model on one link, until it is found equal."""

    # When buckets were last compared (monotonic). The model that has waited longest is next.
    compared_s: float = -inf
    # The buckets that were not yet seen equal in this pass; empty before a pass. They are compared
    # key by key in this order, at most `width` at a time.
    doubtful: list[int] = field(default_factory=list)
    width: int = BUCKETS
    # The version of the model when this pass began.
    version: Version = (0, 0)
    # The difference that is not yet known to be repaired, and the keys behind each attempt.
    difference: Difference | None = None
    repairs: list[set[Mismatch]] = field(default_factory=list)


@dataclass(slots=True)
class _Peer:
    """The self-check of one link."""

    link: Link
    # By model, its version here when it was last found equal.
    equal: dict[str, Version] = field(default_factory=dict)
    progress: dict[str, _Progress] = field(default_factory=dict)
    # By model, the end of its log when its keys were last hashed for this link, to ask or answer.
    marks: dict[str, int] = field(default_factory=dict)
    # Our round, if one runs; what it waits for (None: its job runs); and since when (monotonic).
    round: Steps[None] | None = None
    awaits: Ask | str | None = None
    since_s: float = 0.0
    began_s: float = -inf  # when the latest round began
    # The latest request of the peer, until it is answered.
    request: Ask | None = None

    def is_settled(self, name: str) -> bool:
        """Return whether a model streams both ways, and the peer has acknowledged up to `marks`."""
        session = self.link.exchange.sessions.get(name)
        return (
            session is not None
            and session.open
            and session.receiver.complete
            and not (session.receiver.refused or session.schedule.clock_due or session.has_backlog)
            and session.acked >= self.marks.get(name, 0)
        )


class SelfCheck:
    """Runs this node's rounds, and answers those of its peers. All work is done in jobs."""

    def __init__(
        self, models: Mapping[str, Scuttlebutt], verifier: ConsistencyCheck, notices: Notices
    ) -> None:
        self._active = models
        self._verifier = verifier
        self._notices = notices
        self._peers: dict[Link, _Peer] = {}
        self.differences: deque[Difference] = deque(maxlen=REPORTS_MAX)  # the latest last
        self.differences_count = 0  # since the start
        # The time of the last `maintain`, and the time by which keys count as expired.
        self._now = Instant(-inf, 0)
        self._at_ms = 0
        # When the models' versions were last sampled, and whether rounds for that sample are due.
        self._looked_s = -inf
        self._is_round_due = False
        # The versions in the last sample and in the one before, and the total number of entries.
        self._versions: dict[str, Version] = {}
        self._earlier_versions: dict[str, Version] = {}
        self._entries = inf
        # CPU seconds that may be spent; negative while the budget is overdrawn.
        self._credit_s = 0.0
        # The allowance of CPU seconds for hashing entries the first time, and how much is used.
        self._free_s = self._free_used_s = 0.0

    def spend(self, cpu_s: float) -> None:
        """Charge the budget with the CPU time that jobs have taken."""
        self._credit_s -= cpu_s

    def problems(self) -> Iterator[Problem]:
        """Yield the differences that repairs did not cure."""
        for peer in self._peers.values():
            for progress in peer.progress.values():
                if (found := progress.difference) is not None and found.state == "uncured":
                    about = f"{found.peer} {found.model}"
                    yield Problem("differs", found.summary, UNCURED_HINT, about)

    def maintain(self, now: Instant, max_skew_ms: int, *, compares: bool) -> None:
        """Continue what waits, and begin rounds if they are due. Call it about once a second."""
        earned_s = (now.mono_s - self._now.mono_s) * CPU_SHARE
        forgiven_s = max(min(-self._credit_s, self._free_s - self._free_used_s), 0)
        self._free_used_s += forgiven_s
        self._credit_s = min(self._credit_s + earned_s + forgiven_s, CREDIT_MAX_S)
        self._now = now
        self._at_ms = now.wall_ms + max_skew_ms + AHEAD_MS
        links = self._verifier.links.values()
        for peer in list(self._peers.values()):
            if peer.link not in links:
                del self._peers[peer.link]
                for progress in peer.progress.values():
                    if progress.difference and progress.difference.state == "repairing":
                        progress.difference.state = "interrupted"
                continue
            self._answer_if_due(peer)
            self._continue_round(peer)
        if now.mono_s >= self._looked_s + ROUND_S:
            self._looked_s = now.mono_s
            self._is_round_due = compares
            if any(peer.equal == self._versions for peer in self._peers.values()):
                self._free_used_s = max(self._free_used_s, self._free_s)  # all is hashed
            versions = {name: _version(model) for name, model in self._models().items()}
            self._earlier_versions, self._versions = self._versions, versions
            entries = sum(live for _, live in versions.values())
            if entries < self._entries + CALM_ENTRIES:
                self._free_s = entries * ENTRY_S
            self._entries = entries
        if not (self._is_round_due and self._credit_s > 0):
            return
        self._is_round_due = False
        for link in links:
            # Programs lack QUERIES, and do not answer. Ends of a one-way link differ on purpose.
            if (
                link.supports(QUERIES)
                and link.sends
                and link.receives
                and now.mono_s >= link.began.mono_s + LINK_AGE_S
                and abs(link.heartbeat.skew_ms) <= max_skew_ms
            ):
                peer = self._peer(link)
                rested_s = now.mono_s - max(peer.began_s, link.began.mono_s)
                if link.is_metered and rested_s < METERED_ROUND_S and not peer.progress:
                    continue
                if peer.round is None and peer.equal != self._versions:
                    peer.began_s = now.mono_s
                    peer.round = self._compare_models(peer)
                    self._resume(peer)

    def receive(self, link: Link, message: Ask | Tell) -> None:
        """Process a message with the number BACKGROUND."""
        peer = self._peer(link)
        self.spend(MESSAGE_S)
        if isinstance(message, Ask):
            peer.request = message
            self._answer_if_due(peer)
        elif (
            isinstance(ask := peer.awaits, Ask)
            and (ask.model, ask.buckets) == (message.model, message.buckets)
            and (ask.buckets or message.sums)
        ):
            self.spend(ROW_S * (len(message.rows) + len(message.buckets)))
            self._resume(peer, message)

    def _peer(self, link: Link) -> _Peer:
        return self._peers.get(link) or self._peers.setdefault(link, _Peer(link))

    def _models(self) -> dict[str, Slots]:
        models = self._active.items()
        return {name: m for name, m in models if isinstance(m, Slots) and name != MEMBERS}

    # --- answering ---

    def _answer_if_due(self, peer: _Peer) -> None:
        """Answer the peer's request, unless it waits for the budget or an acknowledgement."""
        ask = peer.request
        if ask is None or self._verifier.is_full:
            return
        if ask.model == ALL_MODELS:
            if self._credit_s > 0:
                peer.request = None
                self._verifier.add_job(self._answer_totals(peer, ask))
        elif peer.is_settled(ask.model):
            peer.request = None
            if isinstance(model := self._verifier.models[ask.model], Slots):
                self._verifier.add_job(self._answer(peer, model, ask))

    def _answer(self, peer: _Peer, model: Slots, ask: Ask) -> Job:
        yield from self._verifier.answer(peer.link, model, ask)
        if ask.buckets:
            peer.marks[model.name] = model.log.end

    def _answer_totals(self, peer: _Peer, ask: Ask) -> Job:
        buckets = set(ask.buckets)
        totals = {}
        for name, model in self._models().items():
            if bucket_of(name.encode()) in buckets and peer.is_settled(name):
                totals[name.encode()] = yield from total(model, ask.at_ms)
        count = count_fitting(map(row_bytes, totals), ROWS_BYTES_MAX)
        sent = dict(list(totals.items())[:count])
        peer.link.send(Tell(BACKGROUND, ALL_MODELS, bytes(8), ask.buckets, [], sent))

    # --- our own rounds ---

    def _continue_round(self, peer: _Peer) -> None:
        """Continue a round that waits for this tick, or end one that has waited for too long."""
        awaits = peer.awaits
        if awaits is None or self._now.mono_s < peer.since_s + ANSWER_S:
            if awaits == NEXT_TICK:
                self._resume(peer)
        elif isinstance(awaits, Ask) and awaits.model == ALL_MODELS:
            # The peer probably waits for its budget. If both ends gave up, they might never meet.
            peer.since_s = self._now.mono_s
            peer.link.send(awaits)
        else:
            peer.round = peer.awaits = None

    def _resume(self, peer: _Peer, tell: Tell | None = None) -> None:
        """Let a job run the round of a link until it has to wait again."""

        def job(steps: Steps[None]) -> Job:
            try:
                step = next(steps) if tell is None else steps.send(tell)
                while step is None:
                    yield
                    step = next(steps)
            except StopIteration:
                peer.round = None
                return
            peer.awaits = step
            if isinstance(step, Ask):
                peer.since_s = self._now.mono_s
                peer.link.send(step)

        assert peer.round is not None
        peer.awaits = None
        self._verifier.add_job(job(peer.round))

    def _compare_models(self, peer: _Peer) -> Steps[None]:
        """Run one round on a link."""
        versions = self._versions
        before = self._earlier_versions
        models = {
            name: model
            for name, model in self._models().items()
            if peer.equal.get(name) != versions.get(name) and self._is_due(peer, name)
        }
        if not peer.link.supports(TOTALS):
            unequal = [
                model
                for name, model in models.items()
                if model.log.live <= OLDER_ENTRIES_MAX or before.get(name) == _version(model)
            ]
        elif models:
            buckets = sorted({bucket_of(name.encode()) for name in models})
            at_ms = self._at_ms
            tell = yield Ask(BACKGROUND, ALL_MODELS, at_ms, buckets)
            unequal = []
            for name, model in models.items():
                if (theirs := tell.rows.get(name.encode())) is None:
                    continue
                if theirs == (yield from total(model, at_ms)):
                    self._note_equal(peer, name, _version(model))
                else:
                    unequal.append(model)
        else:
            return
        unequal.sort(key=lambda model: peer.progress.get(model.name, _Progress()).compared_s)
        for model in unequal[:MODELS_PER_ROUND]:
            yield from self._compare_buckets(peer, model)

    def _is_due(self, peer: _Peer, name: str) -> bool:
        progress = peer.progress.get(name)
        if progress and progress.difference and progress.difference.state == "uncured":
            if self._now.mono_s < progress.compared_s + UNCURED_S:
                return False
        return peer.is_settled(name)

    def _compare_buckets(self, peer: _Peer, model: Slots) -> Steps[None]:
        """Continue the pass over the buckets of one model, and act on its result."""
        progress = peer.progress.setdefault(model.name, _Progress())
        progress.compared_s = self._now.mono_s
        if not progress.doubtful:
            progress.doubtful = list(range(BUCKETS))
            progress.version = _version(model)
        for _ in range(SUMS_ASKED_MAX if peer.link.supports(TOTALS) else 1):
            at_ms = self._at_ms
            tell = yield Ask(BACKGROUND, model.name, at_ms, [])
            sums = yield from fingerprint(model, at_ms)
            progress.doubtful = [b for b in progress.doubtful if sums[b] != tell.sums[b]]
            if not progress.doubtful or tell.clock == clock_hash(model, peer.link):
                break
        if progress.doubtful:
            width = min(progress.width, max(BUCKETS * ROWS_ASKED // (model.log.live + 1), 1))
            buckets = progress.doubtful[:width]
            found, is_complete = yield from self._compare_keys(peer, model, buckets)
            if found:
                # The next pass begins with these buckets, to see whether the repair has helped.
                progress.doubtful = list(dict.fromkeys([*buckets, *range(BUCKETS)]))
                self._repair(peer, model, progress, found)
            elif is_complete or len(buckets) == 1:
                del progress.doubtful[:width]
            else:
                progress.width = max(len(buckets) // 4, 1)
        if not progress.doubtful:
            self._note_equal(peer, model.name, progress.version)

    def _compare_keys(
        self, peer: _Peer, model: Slots, buckets: list[int]
    ) -> Steps[tuple[set[Mismatch], bool]]:
        """Return the keys that really differ in `buckets`, and whether all keys were judged."""
        suspects: set[Mismatch] | None = None
        sightings = 0
        for _ in range(3 * SIGHTINGS):
            at_ms = self._at_ms
            tell = yield Ask(BACKGROUND, model.name, at_ms, buckets)
            found, is_cut = yield from mismatches(model, tell, at_ms)
            peer.marks[model.name] = model.log.end
            suspects = found if suspects is None else suspects & found
            if not suspects:
                return suspects, not is_cut
            sightings += peer.link.supports(TOTALS) or tell.clock == clock_hash(model, peer.link)
            yield NEXT_TICK
            while not peer.is_settled(model.name):
                yield NEXT_TICK
            if sightings == SIGHTINGS:
                return suspects, not is_cut
        return set(), False

    def _repair(self, peer: _Peer, model: Slots, progress: _Progress, found: set[Mismatch]) -> None:
        """Report a difference and start its repair, unless repairs have failed."""
        if progress.difference is None:
            slots = sorted(mismatch.slot for mismatch in found)[:KEYS_REPORTED_MAX]
            keys = [_key_name(model, slot)[:255] for slot in slots]
            difference = Difference(model.name, peer.link.peer_name, self._now.wall_ms, keys)
            progress.difference = difference
            self.differences.append(difference)
            self.differences_count += 1
            self._notices.warn(difference.summary)
        if len(progress.repairs) >= REPAIRS_MAX or any(found & old for old in progress.repairs):
            progress.difference.state = "uncured"
        else:
            progress.repairs.append(found)
            peer.link.exchange.start_repair(model.name)

    def _note_equal(self, peer: _Peer, name: str, version: Version) -> None:
        peer.equal[name] = version
        progress = peer.progress.pop(name, None)
        if progress is not None and progress.difference is not None:
            progress.difference.state = "repaired"
            self._notices.info(progress.difference.summary)


def _key_name(model: Slots, slot: bytes) -> str:
    """Return the name of a slot for a report. Only the peer may have it."""
    if (held := model.lookup(slot)) is not None:
        return model.title(held)
    text = slot.decode("utf-8", "replace")
    return text if model.data_type == "map" or text.isprintable() else slot.hex()


def _version(model: Slots) -> Version:
    return model.log.end, model.log.live
