"""Decides which machines a run orders, and when it is over.

A machine occupies one of the places of the batch from its turn until it reports `ok`. Any other
result stops further orders. Each machine gets one order at most.

Silence frees no place, whatever the failure detector says. One time limit covers all its causes:
if a machine that has a place shows no progress for the lifetime of an order, the run stops.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from scuttled.api import runs
from scuttled.api.labels import select
from scuttled.api.runs import BAD, GOOD, OPEN, ORDER_S, Order, Report, Result, State
from scuttled.api.status import MemberRow
from scuttled.errors import NO, TEMPFAIL, Refused, did_you_mean
from scuttled.util.instant import Instant
from scuttled.util.units import format_duration, natural_key

TARGETS_MAX = 2000  # so that their list fits into a value

# Why a machine can't get an order now.
DOWN = "is down"
NO_LISTENER = "has no listener"
BUSY = "is busy"
OPEN_ORDER = "has an open order of another run"


@dataclass(slots=True)
class View:
    """What the operator's daemon knows about one name."""

    name: str
    values: dict[str, bytes] = field(default_factory=dict)  # the keys of this name
    members: dict[str, MemberRow] = field(default_factory=dict)  # by node id

    def set_members(self, rows: Iterable[MemberRow]) -> None:
        self.members = {
            row["node"]: row
            for row in rows
            if row["state"] not in ("invited", "forgotten") and not row["replaced"]
        }

    def report(self, node: str) -> Report:
        return runs.unpack(Report, self.values.get(runs.report_key(self.name, node)))

    def obstacle(self, node: str) -> str:
        """Return why a machine can't get an order now, or ""."""
        member, report = self.members.get(node), self.report(node)
        if member is None or not runs.is_up(member):
            return DOWN
        if self.name not in member["orders"]:
            return NO_LISTENER
        if not report.ticket:
            return BUSY
        order = runs.unpack(Order, self.values.get(runs.order_key(self.name, node)))
        is_open = order.ticket == report.ticket and not report.answers(order)
        return OPEN_ORDER if is_open else ""

    def targets(self, to: Sequence[str]) -> dict[str, str]:
        """Return the selector of each target, by node id. Raises Refused, UsageError.

        Without `to`, these are the members that have or had a listener: one whose listener has
        crashed must not be left out unnoticed.
        """
        members = [*self.members.values()]
        targets: dict[str, str] = {}
        for selector, selected in select(to, members).items():
            if not selected:
                known = {term for each in members for term in (each["name"], *each["labels"])}
                message = f"no machine matches {selector!r:.80}"
                guess = "" if "," in selector else did_you_mean(selector, known)
                raise Refused(message + guess, hint="scuttled members")
            targets |= {member["node"]: selector for member in selected}
        for node, member in () if to else self.members.items():
            if self.name in member["orders"] or runs.report_key(self.name, node) in self.values:
                targets[node] = ""
        if not targets:
            guess = did_you_mean(self.name, {name for each in members for name in each["orders"]})
            message = f"no machine takes orders for {self.name!r}{guess}"
            raise Refused(message, hint="scuttled help runs")
        if len(targets) > TARGETS_MAX:
            raise Refused(f"too many targets: {len(targets):,} (maximum: {TARGETS_MAX:,})")
        return targets

    def plan(self, targets: Iterable[str], *, skip_down: bool, done: bytes | None) -> list[Result]:
        """Return the table before the first order. A target with an obstacle is NOT_STARTED.

        Machines whose last result is `ok` for the payload `done` are left out.
        """
        digest = None if done is None else runs.digest_of(done)
        results = []
        for node in targets:
            result = Result(self.members[node]["name"] or node, node, State.WAITING)
            report, obstacle = self.report(node), self.obstacle(node)
            is_done = (report.state, report.digest) == (State.OK, digest)
            if is_done and obstacle not in (DOWN, OPEN_ORDER):  # else a later result may be missing
                result = result.becoming(State.DONE)
            elif obstacle:
                is_skipped = skip_down and obstacle == DOWN
                result = result.becoming(
                    State.SKIPPED if is_skipped else State.NOT_STARTED, obstacle
                )
            results.append(result)
        return sorted(results, key=lambda result: (natural_key(result.machine), result.node))


class Rollout:
    """One run, from its first order to its end."""

    def __init__(
        self,
        run: str,
        payload: bytes,
        plan: list[Result],
        selectors: Mapping[str, str],
        batch: int,
        view: View,
    ) -> None:
        """`view` is that from which the plan was made."""
        self.run = run
        self.results = {result.node: result for result in plan}
        self._earlier_runs = {node: view.report(node).run for node in self.results}
        self._payload = payload
        self._selectors = selectors
        self._batch = batch
        # The machines whose turn has not come. It is empty once the run has stopped.
        self._queue = deque(result.node for result in plan if result.state is State.WAITING)
        # The machines that have a place, with the monotonic time of their last progress.
        self._places: dict[str, float] = {}

    @property
    def is_over(self) -> bool:
        return not (self._queue or self._places)

    def note_report(self, node: str, report: Report, now_s: float) -> None:
        """Take in what a listener has written."""
        old = self.results.get(node)
        new = old.reported(report, self.run) if old and old.state in OPEN else None
        if new is None or new == old:
            return
        self.results[node] = new
        if new.state is State.RUNNING:
            self._places[node] = now_s
            return
        self._places.pop(node, None)
        if new.state is not State.OK:
            self._stop()

    def advance(self, view: View | None, now: Instant) -> dict[str, Order]:
        """Return the orders to give now, by node id. Call `note_report` for all news first.

        Without a view, as while the daemon is away, only the time limits apply.
        """
        for node in [n for n, since_s in self._places.items() if now.mono_s - since_s >= ORDER_S]:
            self._stop()
            self._abandon(node, f"no report for {format_duration(ORDER_S)}")
        while self._queue and len(self._places) < self._batch:
            self._places[self._queue.popleft()] = now.mono_s
        if view is None:
            return {}
        for node in [n for n in self._places if self.results[n].state is State.WAITING]:
            if reason := self._outdated(view, node):
                self._stop()
                self.results[node] = self.results[node].becoming(State.NOT_STARTED, reason)
        orders = {}
        deadline_ms = now.wall_ms + int(ORDER_S * 1000)
        for node in self._places:
            result = self.results[node]
            if result.state is not State.WAITING:
                continue
            if obstacle := view.obstacle(node):
                self.results[node] = result.becoming(State.WAITING, obstacle)
                continue
            ticket, selector = view.report(node).ticket, self._selectors[node]
            orders[node] = Order(ticket, self.run, selector, deadline_ms, self._payload)
            self.results[node] = result.becoming(State.ORDERED)
            self._places[node] = now.mono_s
        return orders

    def _outdated(self, view: View, node: str) -> str:
        """Return why the plan no longer holds for a machine, or "". Other obstacles may pass."""
        if node not in view.members:
            return "is no longer a member, or has a new id"
        has_run = view.report(node).run not in ("", self._earlier_runs[node])
        return "was taken by another run" if has_run or view.obstacle(node) == OPEN_ORDER else ""

    def give_up(self) -> None:
        """End the run without waiting for the machines that are in progress."""
        self._stop()
        for node in [*self._places]:
            is_running = self.results[node].state is State.RUNNING
            self._abandon(node, "its command goes on" if is_running else "no report yet")

    def _abandon(self, node: str, reason: str) -> None:
        if self._places.pop(node, None) is not None:
            self.results[node] = self.results[node].becoming(State.UNKNOWN, reason)

    def _stop(self) -> None:
        """Give no further orders."""
        for node in (*self._queue, *self._places):
            if self.results[node].state is State.WAITING:
                self.results[node] = self.results[node]._replace(state=State.NOT_STARTED)
                self._places.pop(node, None)
        self._queue.clear()


def exit_code(results: Collection[Result]) -> int:
    """Return 0 if all is well, 75 if only an unknown outcome speaks against that, and else 1."""
    states = {result.state for result in results}
    if states <= {*GOOD}:
        return 0
    return TEMPFAIL if states & {*OPEN} and not states & {*BAD} else NO
