"""Decides which machines a run orders, and when it is over.

A machine occupies one of the places of the batch from its turn until it reports `ok`. Any other
result stops further orders. Each machine gets one order at most.

Silence frees no place, whatever the failure detector says. One time limit covers all its causes:
if a machine that has a place shows no progress for the lifetime of an order, the run stops.
A listener whose command may restart its machine adds the time that it allows for that.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from scuttled.api import runs
from scuttled.api.labels import select
from scuttled.api.runs import BAD, GOOD, OPEN, ORDER_S, Order, Report, Result, Run, State
from scuttled.api.status import MemberRow
from scuttled.errors import NO, TEMPFAIL, Refused, did_you_mean
from scuttled.tools.runs import records
from scuttled.util.instant import Instant
from scuttled.util.units import format_duration, format_names, natural_key

TARGETS_MAX = 2000  # so that their list fits into a value

# Why a machine can't get an order now.
DOWN = "is down"
NO_LISTENER = "has no listener"
BUSY = "is busy"
OPEN_ORDER = "has an open order of another run"
OTHER_MODEL = "listens with another -m"
EXCEPTED = "is left out by --except"


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What the operator has asked for."""

    payload: bytes = b""
    to: Sequence[str] = ()
    excepted: Sequence[str] = ()
    batch: int = TARGETS_MAX
    skip_down: bool = False
    resume: bool = False
    signer: str = ""  # the fingerprint of the key that signs the orders


class Plan(NamedTuple):
    """A run before its first order. The dictionaries are by node id."""

    request: Request
    results: list[Result]  # a target with an obstacle is NOT_STARTED
    selectors: dict[str, str]
    doubts: dict[str, str]  # the refusals that the reports predict, as keys of REFUSALS
    others: dict[str, str]  # the names of earlier targets that are none now
    missed: dict[str, str]  # why, for those of them that the operator may not have meant to omit
    resumable: list[str]  # the earlier runs whose successes still count


@dataclass(slots=True)
class View:
    """What the operator's daemon knows about one name."""

    name: str
    values: dict[str, bytes] = field(default_factory=dict)  # the keys of this name
    members: dict[str, MemberRow] = field(default_factory=dict)  # by node id
    model: str = ""  # the -m of the run
    records: list[Run] = field(default_factory=list)  # see `records.latest_records`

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
        if not self._has_model(node):
            return OTHER_MODEL
        if not report.ticket:
            return BUSY
        order = runs.unpack(Order, self.values.get(runs.order_key(self.name, node)))
        is_open = order.ticket == report.ticket and not report.answers(order)
        return OPEN_ORDER if is_open else ""

    def _has_model(self, node: str) -> bool:
        return runs.is_same_model(self.model, self.report(node).model)

    def _is_named(self, node: str, selector: str) -> bool:
        return selector in (node, self.members[node]["name"])

    def _select(self, texts: Sequence[str]) -> dict[str, str]:
        """Return a selector for each member that has one, by node id. Raises Refused."""
        members = [*self.members.values()]
        found: dict[str, str] = {}
        for selector, selected in select(texts, members).items():
            if not selected:
                known = {term for each in members for term in (each["name"], *each["labels"])}
                message = f"no machine matches {selector!r:.80}"
                guess = "" if "," in selector else did_you_mean(selector, known)
                raise Refused(message + guess, hint="scuttled members")
            found |= {member["node"]: selector for member in selected}
        return found

    def targets(self, to: Sequence[str]) -> dict[str, str]:
        """Return the selector of each target, by node id. Raises Refused, UsageError.

        Without `to`, these are the members that have or had a listener: one whose listener has
        crashed must not be left out unnoticed. A listener with another model is a target only if
        it is named, so that the run is refused.
        """
        selected = self._select(to)
        for node, member in () if to else self.members.items():
            if self.name in member["orders"] or runs.report_key(self.name, node) in self.values:
                selected[node] = ""
        targets = {n: s for n, s in selected.items() if self._has_model(n) or self._is_named(n, s)}
        if selected and not targets:
            models = format_names(sorted({self.report(node).model for node in selected}))
            message = f"no machine takes orders for {self.name!r} with -m {self.model}"
            raise Refused(f"{message} (listeners have: {models})", hint="scuttled help runs")
        if not targets:
            members = self.members.values()
            guess = did_you_mean(self.name, {name for each in members for name in each["orders"]})
            message = f"no machine takes orders for {self.name!r}{guess}"
            raise Refused(message, hint="scuttled help runs")
        if len(targets) > TARGETS_MAX:
            raise Refused(f"too many targets: {len(targets):,} (maximum: {TARGETS_MAX:,})")
        return targets

    def plan(self, request: Request) -> Plan:
        """Return what a run would do. Raises Refused, UsageError."""
        selectors, excepted = self.targets(request.to), self._select(request.excepted)
        resumable = self.resumable(request)
        digest = runs.digest_of(request.payload)
        results, doubts = [], {}
        for node in selectors:
            result = Result(self.members[node]["name"] or node, node, State.WAITING)
            report, obstacle = self.report(node), self.obstacle(node)
            is_done = (report.state, report.digest) == (State.OK, digest)
            is_done = is_done and request.resume and report.run in resumable
            if node in excepted:
                result = result.becoming(State.SKIPPED, EXCEPTED)
            elif is_done and obstacle in ("", NO_LISTENER, BUSY):  # else it may have a later result
                result = result.becoming(State.DONE)
            elif obstacle == DOWN and request.skip_down:
                result = result.becoming(State.SKIPPED, obstacle)
            elif obstacle:
                result = result.becoming(State.NOT_STARTED, obstacle)
            elif doubt := _doubt(report.signers, request.signer):
                doubts[node] = doubt
            results.append(result)
        results.sort(key=lambda result: (natural_key(result.machine), result.node))
        others = self._others(results)
        missed = self._missed(others.keys() - excepted.keys(), request, selectors)
        return Plan(request, results, selectors, doubts, others, missed, resumable)

    def resumable(self, request: Request) -> list[str]:
        """Return the earlier runs whose successes count during and after this one."""
        unstarted = runs.unpack(Run, self.values.get(runs.unstarted_key(self.name)))
        digest = runs.digest_of(request.payload)
        reported, ended = set(), set()
        for node in self.members:
            report = self.report(node)
            reported.add(report.run)
            if not request.resume and report.digest == digest and self._has_model(node):
                ended.add(report.run)
        counting = records.resumable_runs(self.records, unstarted)
        return sorted(counting & reported - ended)[: records.RESUMABLE_MAX]

    def _others(self, results: Collection[Result]) -> dict[str, str]:
        """Return the names of earlier targets that are not in a table, by node id."""
        nodes, names = {each.node for each in results}, {each.machine for each in results}
        others = [
            (node, name)
            for node, name in records.earlier_targets(self.records).items()
            # A machine without a disk comes back with its name, and a new id.
            if node not in nodes and (node in self.members or name not in names)
        ]
        return dict(others[:TARGETS_MAX])

    def _missed(
        self, others: Iterable[str], request: Request, selectors: Mapping[str, str]
    ) -> dict[str, str]:
        """Return why earlier targets are none now, unless the operator has evidently meant that."""
        if all(selector and self._is_named(node, selector) for node, selector in selectors.items()):
            return {}
        # A run without a model, such as one of 0.4.0, was meant for all its targets.
        is_new_model = all(record.model not in ("", self.model) for record in self.records)
        last = {node for record in self.records for node in runs.targets_of(record)}
        missed = {}
        for node in sorted(others):
            if node not in self.members:
                missed[node] = "is no longer a member"
            elif self._has_model(node):
                missed[node] = "does not match --to" if request.to else NO_LISTENER
            elif node in last and not is_new_model:
                missed[node] = OTHER_MODEL
        return missed


def _doubt(signers: str, signer: str) -> str:
    """Return why a listener that has published `signers` would refuse a key, or ""."""
    if signers in ("", runs.ANYONE):
        return ""
    if signers == runs.NOBODY:
        return "signers"
    if not signer:
        return "unsigned"
    return "" if signers == runs.UNLISTED or signer in signers.split() else "signature"


class Rollout:
    """One run, from its first order to its end."""

    def __init__(self, run: str, plan: Plan, view: View) -> None:
        """`view` is that from which the plan was made."""
        self.run = run
        self.plan = plan
        self.results = {result.node: result for result in plan.results}
        reports = {node: view.report(node) for node in self.results}
        self._earlier_runs = {node: report.run for node, report in reports.items()}
        self._restart_s = {node: report.restart_ms / 1000 for node, report in reports.items()}
        self._batch = plan.request.batch
        # The machines whose turn has not come. It is empty once the run has stopped.
        waiting = (result.node for result in plan.results if result.state is State.WAITING)
        self._queue = deque(sorted(waiting, key=lambda node: node not in plan.doubts))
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
        for node, since_s in [*self._places.items()]:
            is_ordered = self.results[node].state in OPEN
            limit_s = ORDER_S + (self._restart_s[node] if is_ordered else 0)
            if now.mono_s - since_s >= limit_s:
                self._stop()
                self._abandon(node, f"no report for {format_duration(limit_s)}")
        while self._queue and len(self._places) < self._batch and not self._awaits_doubted():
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
            ticket, selector = view.report(node).ticket, self.plan.selectors[node]
            payload = self.plan.request.payload
            orders[node] = Order(ticket, self.run, selector, deadline_ms, payload, model=view.model)
            self.results[node] = result.becoming(State.ORDERED)
            self._places[node] = now.mono_s
        return orders

    def _awaits_doubted(self) -> bool:
        """Return True if the next machine has to wait for one that may refuse the key.

        Only a listener decides, since its report may be old. Asking it first avoids half a rollout.
        """
        doubts = self.plan.doubts
        return self._queue[0] not in doubts and any(
            self.results[node].state in (State.WAITING, State.ORDERED) for node in doubts
        )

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
