"""A checker that takes the user's side: it knows the requests of clients, and their answers.

It also knows what the operator did: which disk was put back, which clock was wrong, when machines
were apart. It reads nothing of a node, so it can judge real daemons of any release, and it cannot
excuse a result in the terms of the design.

Clients use one map, one counter and one model of events. Values and payloads are unique, and each
addition is another power of four. So whatever a member shows names the writes that it has.

A write is *safe* if a member has acknowledged or shown it, and has not lost its state since. A
write is *later* than another one if its member had that one, or if it was asked more than TIE_S
afterwards. When all members are linked, `Ledger.judge` demands:

* all show the same;
* each key shows the result of a write, and no safe write of that key is later;
* the counter has each safe addition once, and each listener got each safe event once;
* no watch was reset only because another member restarted or joined.

A daemon that is cut off since its start confirms nothing. Once all are linked, each has caught up.
After an incident, and always with `unattended`, the daemons that `Ledger.should_link` names have 10
minutes to find each other. `Ledger.judge_status` limits how long one may wait until it is ready.

`Ledger.judge_history` demands that each line of a daemon's history matches two writes and their
times, with no write of that daemon in between. The history has to contain each value that the
daemon wrote and no longer shows. Wrong clocks and restored disks reduce this to the values.
`Ledger.services` judges service discovery, and `line_ledger` bad lines and members that stay off.

EXCEPTIONS lists all that is allowed beyond this. The code cites them by name. With `unchecked` or a
program, a write that has outlived a deletion may show on only some members.
tests/simulation/test_rules_of_a_join.py removes each rule of a join, to see that this is noticed.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Literal, NamedTuple, TypeVar

from scuttled.simulation.service_ledger import ServiceLedger

EXCEPTIONS = {
    "tie": "Of two writes to one key that are less than 2 s apart and did not see each other, "
    "either can win.",
    "unsaved": "A machine that is killed can lose what it received from others in the last 2 s, "
    "and receives it again from any machine that has it.",
    "apart": "If machines were apart for longer than `forget_after`, or one was forgotten, had not "
    "joined yet or is a program without a link, a write from that time can outlive a later "
    "deletion or TTL of its key that never saw it.",
    "newcomer": "What a machine deletes before its first link affects only its own writes.",
    "clock": "A write made with a wrong clock can win, lose or expire as if it had been made at "
    "the time on that clock, or when the clock was corrected. If that clock was ahead, the "
    "machine's next writes count as made when a peer confirms its time.",
    "shared clock": "Keys that it made expire early come back, unless all members shared the error "
    "for a minute",
    "restamp": "After `scuttled restamp`, a machine that was away for longer than `forget_after` "
    "can bring back keys that were deleted meanwhile.",
    "lead": "While a clock is ahead, writes of all machines can count as later by that much, up to "
    "`max_clock_skew`.",
    "npm": "npm peers keep keys that have expired or whose model was dropped. They can miss or "
    "repeat an imported event, and their own events can run again after an import.",
    "npm TTL": "A key that all daemons have lost can return from an npm peer, without its TTL.",
    "npm ahead": "npm peers accept any time, so one that receives a write made with a clock that "
    "is ahead keeps it until that time.",
    "npm restamp": "The same holds for a write that awaits `scuttled restamp`, and npm peers can "
    "repeat an event that it restamps.",
    "ended early": "Other machines, such as one that joins later, can then still show these keys "
    "and events until their end.",
}
TIE_S = 2.0
UNSAVED_S = 2.0
# A daemon is ready after 10 s if it has its cluster's state, and else after 35 s. Both have slack.
READY_WITH_STATE_S = 12.0
READY_S = 38.0
UNSET_S = -30 * 365 * 86_400.0  # the error of a clock that shows a date before 2020
ADDITIONS_MAX = 31  # powers of four that fit into a counter
STORY_LINES_MAX = 40

EQUAL = "all linked members show the same"
KEYS = "no write is lost, no deleted value is back, no older value wins"
SUM = "a counter is the sum of its additions"
EVENTS = "each event is kept once, and each listener got it once"
CONFIRMATIONS = "a daemon that has reached no other member confirms nothing"
WATCHES = "a restart or a newcomer resets no watch elsewhere"
LINKS = "daemons that can reach each other link without an operator"
WAITS = "a wait ends, or status says what it is for"
HISTORY = "history shows only values that keys had, and all that a daemon wrote and saw replaced"

T = TypeVar("T")


@dataclass(eq=False, slots=True)
class Write:
    """A request of a client. Times are true seconds since the run began."""

    member: str
    # set, del, drop (the map, once for each key), add or emit. An import also has clear (all
    # events) and correct (the counter, by `value`).
    verb: str
    key: str = ""  # "" unless the map is written
    value: str | int | None = None
    ttl_s: float = inf
    asked_s: float = 0.0
    told_s: float = inf  # infinite until it is answered
    error_s: float = 0.0  # of its member's wall clock
    # The writes of the same key that its member had when it was asked.
    past: frozenset["Write"] = frozenset()
    original: "Write | None" = None  # of an import: the write whose result was exported

    def __str__(self) -> str:
        verb = "import" if self.original else self.verb
        ttl = f"--ttl {self.ttl_s:.0f}s" if self.ttl_s < inf else ""
        words = " ".join(str(word) for word in (verb, self.key, self.value, ttl) if word)
        return f"`{words}` ({self.member}, {self.asked_s:.2f} s)"


class View(NamedTuple):
    """What a member shows. None stands for a model that was not read."""

    keys: Mapping[str, str]
    total: int | None = None
    events: Sequence[str] | None = None


class Status(NamedTuple):
    """What `status` says about the waits of a daemon."""

    uptime_s: float
    is_ready: bool
    has_caught_up: bool
    missing: str = ""  # what it lacks to catch up
    problems: Sequence[str] = ()


class Replaced(NamedTuple):
    """A line of `history`: a key had a value from one time to another, in true seconds."""

    key: str
    value: str
    since_s: float
    until_s: float
    how: str  # set, del, drop or merge
    next_value: str | None


class Reset(NamedTuple):
    """A `reset` that a watch got while its daemon ran."""

    member: str
    at_s: float
    reason: str


@dataclass(slots=True)
class Holdings:
    """What is known to be on one member."""

    # Its writes, each with the time from which it survives a kill.
    writes: dict[Write, float] = field(default_factory=dict)
    heard: list[str] | None = None  # the events that its listener got; None without a listener
    # The daemons with which it has caught up, including itself. The times are as in `writes`.
    known: dict[str, float] = field(default_factory=dict)


@dataclass(slots=True)
class WrongClock:
    """A time in which the wall clock of a member was wrong."""

    member: str
    error_s: float  # positive if it was ahead
    since_s: float
    corrected_s: float = inf
    until_s: float = inf  # when all members were in step again
    is_shared: bool = False  # all members had this error


@dataclass(slots=True)
class Split:
    """A time in which not all members were linked."""

    since_s: float
    until_s: float = inf
    has_forgotten: bool = False  # `scuttled forget` was run
    outsiders: set[str] = field(default_factory=set)  # had not joined yet, or are programs
    has_merged: bool = False  # a second cluster or a program brought its own deletions
    is_restamped: bool = False  # `scuttled restamp` was run before all were in step again
    # Their state was replaced by an older one, or the others had no memory to wait for them.
    outdated: set[str] = field(default_factory=set)


class Ledger:
    """The record of one run, and its judge."""

    def __init__(
        self,
        now: Callable[[], float],
        *,
        forget_after_s: float,
        skew_s: float,
        unsaved_s: float = UNSAVED_S,
    ) -> None:
        """`now` returns the true time. `forget_after_s` and `skew_s` are settings of the daemons.

        `unsaved_s` is the time that they may take to save what they show.
        """
        self._now = now
        self._forget_after_s = forget_after_s
        self._skew_s = skew_s
        self._unsaved_s = unsaved_s
        self.writes: list[Write] = []
        self.holdings: defaultdict[str, Holdings] = defaultdict(Holdings)
        self.services = ServiceLedger(now, forget_after_s)
        self.npm_peers: set[str] = set()
        self._restamps_s: list[float] = []  # when `scuttled restamp` has rewritten updates
        self.outlived: set[Write] = set()  # those that were accepted by the exception "apart"
        self._by_key: defaultdict[str, list[Write]] = defaultdict(list)
        self._private: set[Write] = set()  # deletions before a first link, and what they deleted
        self._returned: set[Write] = set()  # only npm peers had them for a while
        self._damaged: set[str] = set()  # they lost their database, and have not caught up since
        self._had_losses: set[str] = set()  # their state was set back or damaged at some time
        self._resets: list[Reset] = []  # those since all members were last in step
        self._in_step_s = 0.0
        self._clocks: list[WrongClock] = []
        self._splits: list[Split] = []
        self._story: list[tuple[float, str]] = []

    # --- requests and answers ---

    def asked(self, write: Write) -> Write:
        """Record a request. Without `told` it may take effect, but need not."""
        write.asked_s = self._now()
        write.error_s = sum(c.error_s for c in self._wrong_clocks(write) if c.corrected_s == inf)
        held = self.holdings[write.member].writes
        write.past = frozenset(other for other in self._by_key[write.key] if other in held)
        self.writes.append(write)
        self._by_key[write.key].append(write)
        return write

    def imported(self, member: str, original: Write) -> Write:
        """Record the request to write the result of `original` again, with the same end."""
        write = Write(member, original.verb, original.key, original.value, original.ttl_s)
        write.original = original
        return self.asked(write)

    def told(self, write: Write, *, never_linked: bool = False) -> None:
        """Record that a write was acknowledged."""
        write.told_s = self._now()
        self.holdings[write.member].writes[write] = write.told_s
        if never_linked and write.verb in ("del", "drop"):  # exception "newcomer"
            self._private |= {write, *write.past}

    def saw(self, member: str, view: View) -> None:
        """Record what a member shows. If several writes would explain something, none counts."""
        held = self.holdings[member].writes
        shown = []
        for key, writes in self._by_key.items():
            if not key:
                continue
            if key in view.keys:
                causes = [write for write in writes if write.value == view.keys[key]]
            elif any(write in held and write not in self._private for write in writes):
                causes = [w for w in writes if _may_remove(w) and w not in self._private]
                if any(write.verb == "set" for write in causes):
                    continue  # a wrong clock may hide a key with a TTL
            else:
                causes = []
            if len(causes) == 1:
                shown += [causes[0], *causes[0].past]
        # It is not known which imports a sum includes, except for those that the member has.
        sums = [] if view.total is None else self._sums(view.total, held)
        for write in self._by_key[""]:
            if write.verb == "add" and any(sums) and all(_times_in(sum_, write) for sum_ in sums):
                shown.append(write)
            elif write.value in (view.events or ()) and not write.original:
                shown.append(write)
        if self.npm_peers and member not in self.npm_peers:
            others = [h.writes for name, h in self.holdings.items() if name not in self.npm_peers]
            self._returned.update(w for w in shown if not any(w in writes for writes in others))
        for write in shown:
            held.setdefault(write, self._now() + self._unsaved_s)

    def synced(self, member: str, source: str) -> None:
        """Record that `wait --synced` has ended on a member that is linked with `source`."""
        for write in self.holdings[source].writes:
            self.holdings[member].writes.setdefault(write, self._now() + self._unsaved_s)

    def listens(self, member: str) -> list[str]:
        """Return the list to which the listener of a member appends the events that it gets."""
        holdings = self.holdings[member]
        if holdings.heard is None:
            holdings.heard = []
        return holdings.heard

    def watch_reset(self, member: str, reason: str) -> None:
        """Record that a watch of the map had to discard its keys."""
        self._resets.append(Reset(member, self._now(), reason))

    # --- what the operator did ---

    def note(self, text: str) -> None:
        """Add a line to the story that a violation is reported with."""
        self._story.append((self._now(), text))

    def copy(self, member: str, of: Literal["stopped", "running", "database"]) -> Holdings:
        """Return what a copy of a member's disk holds. `set_back` restores it.

        The copy is `of` a stopped or a running machine, or of a database without its journal.
        """
        holdings = self.holdings[member]
        ages_s = {"stopped": -inf, "running": 0, "database": self._unsaved_s}  # exception "unsaved"
        until_s = self._now() - ages_s[of]
        writes = {write: at_s for write, at_s in holdings.writes.items() if at_s <= until_s}
        known = {name: at_s for name, at_s in holdings.known.items() if at_s <= until_s}
        return Holdings(writes, None if holdings.heard is None else list(holdings.heard), known)

    def set_back(self, member: str, copy: Holdings) -> None:
        """Record that the state of a member was replaced by a copy."""
        self.holdings[member] = copy
        self.rejoins(member)
        self._had_losses.add(member)

    def rejoins(self, member: str) -> None:
        """Record that a member may lack deletions that the others have cleaned up."""
        self.split()
        self._splits[-1].outdated.add(member)

    def killed(self, member: str) -> None:
        holdings, saved = self.holdings[member], self.copy(member, "running")
        holdings.writes, holdings.known = saved.writes, saved.known

    def damaged(self, member: str) -> None:
        """Record that the database of a member is gone. It keeps its identity."""
        self.holdings[member].writes, self.holdings[member].known = {}, {}
        self._damaged.add(member)
        self._had_losses.add(member)

    def lost(self, member: str) -> None:
        """Record that the state and the identity of a member are gone for good."""
        self.holdings[member].writes, self.holdings[member].known = {}, {}
        for holdings in self.holdings.values():
            holdings.known.pop(member, None)

    def clock_set(self, member: str, error_s: float) -> None:
        """Record the error that the wall clock of a member has from now on."""
        for clock in self._clocks:
            if clock.member == member:
                clock.corrected_s = min(clock.corrected_s, self._now())
        if error_s:
            self._clocks.append(WrongClock(member, error_s, self._now()))

    def clocks_shared(self) -> None:
        """Record that the wrong clocks are those of all members that count each other."""
        for clock in self._clocks:
            clock.is_shared |= clock.corrected_s == inf

    def split(
        self, *, outsiders: Collection[str] = (), forgotten: bool = False, merged: bool = False
    ) -> None:
        """Record that not all members are linked, from now until `whole`."""
        if not self._splits or self._splits[-1].until_s < inf:
            self._splits.append(Split(self._now()))
        self._splits[-1].outsiders.update(outsiders)
        self._splits[-1].has_forgotten |= forgotten
        self._splits[-1].has_merged |= merged

    def restamped(self) -> None:
        """Record that `scuttled restamp` has rewritten updates."""
        self._splits[-1].is_restamped = True
        self._restamps_s.append(self._now())

    def whole(self) -> None:
        """Record that all members are linked."""
        for split in self._splits:
            split.until_s = min(split.until_s, self._now())

    def in_step(self) -> None:
        """Record that all clocks are right, and that no member reports writes from the future."""
        for clock in self._clocks:
            clock.until_s = min(clock.until_s, self._now())
        self._in_step_s = self._now()
        self._resets.clear()

    def caught_up(self, daemons: Collection[str]) -> None:
        """Record that these daemons are linked, and say that they have caught up."""
        for daemon in daemons:
            for other in daemons:
                self.holdings[daemon].known.setdefault(other, self._now() + self._unsaved_s)
        self._damaged.difference_update(daemons)

    # --- the order of writes ---

    def _is_later(self, write: Write, other: Write) -> bool:
        """Return True if `write` has to win over `other`."""
        if write in other.past or write is other:
            return False
        if other in write.past:
            return other.member == write.member or not self._corrections(other)
        errors = [c.error_s for c in self._wrong_clocks(write)]  # exception "clock"
        return write.asked_s + min([0.0, *errors]) > self._latest_s(other)

    def _latest_s(self, write: Write) -> float:
        """Return the latest time at which a write may count as made."""
        made_s = max([write.told_s, *self._corrections(write)])  # exception "clock"
        leads = [  # exception "lead"
            min(clock.error_s, self._skew_s + TIE_S)
            for clock in self._clocks
            if clock.since_s <= write.told_s
            and write.asked_s <= clock.until_s + min(clock.error_s, self._skew_s) + TIE_S
        ]
        return made_s + max([0.0, *leads]) + TIE_S  # exception "tie"

    def _corrections(self, write: Write) -> list[float]:
        """Return by when a write was accepted, if peers refused it as too far ahead."""
        return [
            clock.until_s
            for clock in self._clocks
            if clock.member == write.member
            and clock.error_s > self._skew_s
            and clock.since_s <= write.asked_s <= clock.until_s
        ]

    def _wrong_clocks(self, write: Write) -> list[WrongClock]:
        return [
            clock
            for clock in self._clocks
            if clock.member == write.member and clock.since_s <= write.asked_s <= clock.corrected_s
        ]

    def _awaited_restamp(self, write: Write) -> bool:
        """Return True if a write was made after clocks were ahead, and before the restamp."""
        return any(
            clock.error_s > self._skew_s and clock.since_s <= write.asked_s <= at_s <= clock.until_s
            for clock in self._clocks
            for at_s in self._restamps_s
        )

    def _ends_s(self, write: Write) -> tuple[float, float]:
        """Return the earliest and the latest time at which the TTL of a write ends."""
        write = write.original or write
        first_s, last_s = write.asked_s + write.ttl_s, write.told_s + write.ttl_s
        # Exception "clock": the end is a date by the writer's clock. It stays, unless it is before
        # 2020, or that clock has reached it.
        errors = [write.error_s]
        if write.error_s <= UNSET_S or any(
            clock.error_s > 0 and first_s <= clock.until_s for clock in self._wrong_clocks(write)
        ):
            errors.append(0.0)
        return first_s + min(errors), last_s + max(errors)

    def may_have_expired(self, write: Write) -> bool:
        """Return True if the earliest time at which the TTL of a write ends has come."""
        shared = [  # exception "shared clock"
            min(clock.until_s, self._now()) + clock.error_s
            for clock in self._clocks
            if clock.is_shared and write.asked_s <= clock.until_s
        ]
        return self._ends_s(write)[0] <= max([self._now(), *shared])

    def _may_have_ended_early(self, write: Write) -> bool:
        return self._ends_s(write)[0] > self._now() and self.may_have_expired(write)

    def _may_outlive(self, write: Write, removal: Write) -> bool:
        """Return True if the exception "apart" lets `write` outlive a later deletion or TTL."""
        if write in removal.past or removal in self._private:
            return False
        for split in self._splits:
            if max(write.asked_s, removal.asked_s) > split.until_s:
                continue
            if {write.member, removal.member} & split.outsiders:
                if removal.asked_s > split.since_s - TIE_S:
                    return True
            if self._may_have_forgotten(split) and write.asked_s > split.since_s - TIE_S:
                return True
        return False

    def _may_have_forgotten(self, split: Split) -> bool:
        return split.has_forgotten or self._is_long(split)

    def _is_long(self, split: Split) -> bool:
        return min(split.until_s, self._now()) - split.since_s > self._forget_after_s

    def _may_be_undone(self, removal: Write) -> bool:
        """Return True if the exception "restamp" lets a key return after this deletion."""
        return removal.verb == "del" and any(
            split.is_restamped
            and self._is_long(split)
            and split.since_s - TIE_S < removal.asked_s <= split.until_s
            for split in self._splits
        )

    # --- the verdict ---

    def judge(self, views: Mapping[str, View], *, compares: bool = True) -> Iterator[str]:
        """Yield what is wrong with the views of all members, taken while they are linked.

        Unless peers `compares` their content, the exception "apart" may apply to only some of them.
        """
        for member, view in views.items():
            self.saw(member, view)
        safe = {write for member in views for write in self.holdings[member].writes}
        safe -= self._private
        for key in sorted({*self._by_key, *(k for view in views.values() for k in view.keys)}):
            if key:
                yield from self._judge_key(key, views, safe, compares=compares)
        yield from self._judge_counter(views, safe)
        yield from self._judge_events(views, safe)
        for reset in self._resets:
            if not self._may_reset(reset.member):
                yield f"a watch was reset on {reset.member} at {reset.at_s:.2f} s: {reset.reason}"

    def _judge_key(
        self, key: str, views: Mapping[str, View], safe: set[Write], *, compares: bool
    ) -> Iterator[str]:
        writes = self._by_key[key]
        is_kept_by_npm = any(w.ttl_s < inf or w.verb == "drop" for w in writes)  # exception "npm"
        ahead = {  # exceptions "npm ahead" and "npm restamp"
            write.value
            for write in writes
            if any(clock.error_s > self._skew_s for clock in self._wrong_clocks(write))
            or self._awaited_restamp(write)
        }
        shown = _group(
            {
                member: view.keys.get(key)
                for member, view in views.items()
                if not (
                    member in self.npm_peers and (is_kept_by_npm or view.keys.get(key) in ahead)
                )
            }
        )
        required = [write for write in writes if write in safe]
        removals = [
            write
            for write in writes
            if write not in self._private and (write.verb != "set" or self.may_have_expired(write))
        ]
        history = f"; writes of {key}: {', '.join(map(str, writes))}"
        may_differ = False
        for value, members in shown.items():
            if value is None:
                lost = [w for w in required if not any(self._is_later(o, w) for o in required)]
                is_removed = any(
                    not any(self._is_later(write, removal) for write in required)
                    for removal in removals
                )
                if required and not is_removed:
                    write = (lost or required)[-1]
                    yield f"a write is lost: {write} is missing on {members}{history}"
                continue
            causes = [write for write in writes if write.value == value]
            faults = [self._fault_of(write, required, removals) for write in causes]
            if all(faults):
                fault = faults[-1] if faults else "a value was never written"
                yield f"{fault}: {key} is {value} on {members}{history}"
            may_differ |= not compares and any(
                self._may_outlive(write, removal) and not self._is_later(write, removal)
                for write in causes
                for removal in removals
            )
            may_differ |= any(map(self._may_have_ended_early, causes))  # exception "ended early"
        if len(shown) > 1 and not may_differ:
            yield f"members differ: {key} is {_describe(shown)}{history}"

    def _fault_of(self, write: Write, required: list[Write], removals: list[Write]) -> str:
        """Return why the value of a write must not be shown, or "" if it may."""
        if write in self._private:
            return "a deleted value is back"
        if self._ends_s(write)[1] < self._now() and write not in self._returned:  # "npm TTL"
            return "a value has outlived its TTL"
        outlived = [removal for removal in removals if self._may_outlive(write, removal)]
        later = [other for other in required if self._is_later(other, write)]
        undone = [removal for removal in removals if self._may_be_undone(removal)]
        later = [other for other in later if all(self._is_later(other, r) for r in undone)]
        for other in reversed(later):
            # The removal that `write` outlived may have removed `other`, unless that had seen it.
            if write in other.past or all(self._is_later(other, removal) for removal in outlived):
                if other.verb == "set":
                    return f"an older value has beaten {other}"
                return f"a deleted value is back after {other}"
        if later:
            self.outlived.add(write)
        return ""

    def _judge_counter(self, views: Mapping[str, View], safe: set[Write]) -> Iterator[str]:
        totals = _group({m: view.total for m, view in views.items() if view.total is not None})
        additions = [write for write in self._by_key[""] if write.verb == "add"]
        for total, members in totals.items():
            readings = []
            for sum_ in self._sums(total, safe):
                counts = {write: _times_in(sum_, write) for write in additions}
                faults = [
                    f"an addition counts {times} times: {write} on {members}"
                    for write, times in counts.items()
                    if times > 1 or (write in safe and not times)
                ]
                if not 0 <= sum_ < 4 ** len(additions):
                    faults = [f"the counter is no sum of additions: {total} on {members}"]
                readings.append(faults)
            yield from min(readings, key=len)
        if len(totals) > 1:
            yield f"members differ: the counter is {_describe(totals)}"

    def _sums(self, total: int, included: Container[Write]) -> list[int]:
        """Return what a counter would be without imports, whether it has those not `included`."""
        sums = [total]
        for write in self._by_key[""]:
            if write.verb == "correct":
                assert isinstance(write.value, int)
                without = [sum_ - write.value for sum_ in sums]
                sums = without if write in included else sums + without
        return sums

    def _judge_events(self, views: Mapping[str, View], safe: set[Write]) -> Iterator[str]:
        emitted = [write for write in self._by_key[""] if write.verb == "emit"]
        clears = [write for write in self._by_key[""] if write.verb == "clear"]
        required = {
            write.value
            for write in emitted
            if write in safe
            and not self.may_have_expired(write)
            and all(self._is_later(write, clear) for clear in clears)
        }
        kept = {
            member: view.events
            for member, view in views.items()
            if view.events is not None and member not in self.npm_peers
        }
        lists = {f"kept on {member}": events for member, events in kept.items()}
        first = {str(write.value): write for write in reversed(emitted)}
        imported = {str(write.value) for write in emitted if write.original}
        restamped = {str(write.value) for write in emitted if self._awaited_restamp(write)}
        for member in views:
            if (heard := self.holdings[member].heard) is not None:
                for payload in imported:  # exception "npm"
                    is_by_npm = first[payload].member in self.npm_peers and payload in heard
                    if member in self.npm_peers or is_by_npm:
                        heard = [*(other for other in heard if other != payload), payload]
                for payload in restamped.intersection(heard):  # exception "npm restamp"
                    if member in self.npm_peers:
                        heard = [*(other for other in heard if other != payload), payload]
                lists[f"run by the listener on {member}"] = heard
        for where, events in lists.items():
            for payload, times in Counter(events).items():
                if payload not in first:
                    yield f"an event was never emitted: {payload} is {where}"
                elif times > 1:
                    yield f"an event is repeated: {first[payload]} is {where} {times} times"
            for payload, write in first.items():
                if payload in required and payload not in events:
                    yield f"an event is lost: {write} is not {where}"
        may_differ = {w.value for w in emitted if self._may_have_ended_early(w)}
        contents = _group(
            {
                m: " ".join(sorted(e for e in events if e not in may_differ))
                for m, events in kept.items()
            }
        )
        if len(contents) > 1:
            yield f"members differ: the events are {_describe(contents)}"

    def _may_reset(self, member: str) -> bool:
        """Return True if more has happened since the last verdict than restarts and newcomers."""
        since_s = self._in_step_s - TIE_S  # the last verdict may not have waited for a reset
        return (
            any(
                write.verb == "drop" and write.asked_s >= since_s and write not in self._private
                for write in self.writes
            )
            or any(clock.until_s >= since_s for clock in self._clocks)
            or any(
                member in split.outsiders | split.outdated
                or split.has_merged
                or self._may_have_forgotten(split)
                for split in self._splits
                if split.until_s >= since_s
            )
        )

    # --- links and waits ---

    def has_state(self, daemon: str) -> bool:
        """Return True if a daemon has caught up once, and has not lost that state."""
        return daemon in self.holdings[daemon].known

    def should_link(self, one: str, other: str) -> bool:
        """Return True if one of two daemons knows the other, however long they were apart."""
        return other in self.holdings[one].known or one in self.holdings[other].known

    def judge_status(self, daemon: str, status: Status) -> Iterator[str]:
        """Yield what is wrong with the waits of a daemon that receives no data."""
        if not (status.has_caught_up or status.missing):
            yield f"{daemon} has not caught up, and does not say what it waits for"
        limit_s = READY_WITH_STATE_S if self.has_state(daemon) else READY_S
        if status.is_ready or status.uptime_s < limit_s:
            return
        if daemon not in self._damaged:
            yield f"{daemon} is not ready {status.uptime_s:.0f} s after its start: {status.missing}"
        elif not status.problems:
            yield f"{daemon} waits for its lost state, but reports no problem"

    def judge_history(self, daemon: str, lines: Sequence[Replaced], view: View) -> Iterator[str]:
        """Yield what is wrong with the whole history of a daemon that shows `view`."""
        # Its record is complete unless its disk went back or was damaged, or a clock was wrong.
        has_gaps = bool(self._clocks) or daemon in self._had_losses
        held = self.holdings[daemon].writes
        own = [] if has_gaps else [w for w in held if w.member == daemon and w.told_s < inf]
        for line in lines:
            writes = self._by_key[line.key]
            starts = [w for w in writes if w.value == line.value and self._fits(w, line.since_s)]
            ends = [w for w in writes if w.verb == line.how and self._fits(w, line.until_s)]
            ends = [w for w in ends if line.next_value in (None, w.value)]
            claim = f"the history of {daemon} has {line.key} = {line.value} from {line.since_s:.2f}"
            claim += f" s to a {line.how} at {line.until_s:.2f} s"
            if not starts or not (ends or line.how == "merge"):
                yield f"{claim}, but there was no such write"
            elif ends and not self._clocks:
                for write in own:
                    if all(s in write.past for s in starts) and all(write in e.past for e in ends):
                        yield f"{claim}, but {write} came in between"
        known = {*view.keys.values(), *(line.value for line in lines)}
        for write in own:
            if write.verb == "set" and write.ttl_s == inf and write.value not in known:
                yield f"{daemon} no longer shows {write}, and its history lacks it"

    def _fits(self, write: Write, at_s: float) -> bool:
        """Return whether a write may have that time. With a wrong clock, it may have any."""
        return bool(self._clocks) or write.asked_s - TIE_S <= at_s <= write.told_s + TIE_S

    def story(self) -> str:
        """Return the last things that the operator did, one in each line."""
        return "\n".join(f"{at_s:8.2f} s  {text}" for at_s, text in self._story[-STORY_LINES_MAX:])


def _may_remove(write: Write) -> bool:
    return write.verb != "set" or write.ttl_s < inf


def _times_in(total: int, addition: Write) -> int:
    """Return how often a sum of powers of four contains an addition."""
    assert isinstance(addition.value, int)
    return total // addition.value % 4


def _group(shown: Mapping[str, T]) -> dict[T, str]:
    """Return the names of the members by what they show."""
    return {
        value: " ".join(member for member in shown if shown[member] == value)
        for value in shown.values()
    }


def _describe(groups: Mapping[T, str]) -> str:
    return ", ".join(
        f"{'missing' if value is None else value} on {members}" for value, members in groups.items()
    )
