"""Which instances count: the one decision behind `services`, DNS, templates and HTTP.

An instance has the state that its machine has published, except that it is

* *lost* if the failure detector has found its machine down, or its daemon was stopped RESTART_S
  ago. The row is only hidden, never deleted, so it counts again when the machine returns.
* also lost while its row is *outdated*: this node refuses a later one, stamped in the future (I9).
* *draining* if a key below `svc-drain/` names it.

A key `svc/NAME/INSTANCE` with an address is a *lease*. It counts as passing while it exists, unless
an instance of that service is registered at the same address.

The *answers* of a service are the first of these groups that is not empty:

1. its passing instances;
2. if this node reaches no majority, the lost ones that last passed: the fault may be here.
   Those that were lost long before that stay out, as do earlier runs of a machine that is up.
   Outdated ones belong to this group with a majority, too;
3. the failing ones with `fail_open`. A check may mean "is the primary", so this is not the default.

Wall clocks matter only for what this node did not see happen: how long ago a daemon stopped, and in
which order machines were lost.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from scuttled.api.services import (
    DRAIN_PREFIX,
    LEASE_PREFIX,
    Instance,
    State,
    is_service_name,
    normal_ip,
)
from scuttled.core.membership.failure_detector import STALLED_S, FailureDetector, MemberState
from scuttled.core.membership.membership import MEMBERS, Member, Membership
from scuttled.core.models.map import Map
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.receiver import Receiver
from scuttled.core.replica.change import CLEAR, JSON, SLOT_AT, Slot, slot_of
from scuttled.core.replica.update import TICKS_PER_MS, Instant, NodeId, node_of
from scuttled.core.services.entries import Entry, read_entries, reason
from scuttled.core.services.registrations import RESTART_S
from scuttled.errors import ConfigError
from scuttled.util.address import parse_address

# After a restart, the verdict that a member is up may arrive this much later than its new row.
VERDICT_S = 2.0
# After a return, its new row may arrive this much later than that verdict.
ROW_S = 0.5
# A verdict that was only withdrawn is back within this time, if the member is still silent.
ROUND_S = 5.0
# After a partition, verdicts are withdrawn one by one. The last resort outlasts it by this long.
HEALING_S = 5.0
# After a clock is corrected, the restamped row arrives within this time of the last refusal.
RESTAMP_S = 10.0
# A loss that a majority has outlasted by this long was not the fault of this node.
SETTLED_MS = 60_000

_PREFIXES = (LEASE_PREFIX.encode(), DRAIN_PREFIX.encode(), CLEAR)

_Identity = tuple[str, str]  # of a machine: name and address


class _Loss(NamedTuple):
    """Why the instances of a member are lost."""

    since_ms: int
    is_stopped: bool  # on purpose, so the fault is not that of this node


@dataclass(slots=True)
class _Machine:
    """What this node knows of the instances of one member."""

    name: str = ""
    listed: object = None  # the field of its row from which `entries` were read
    entries: list[Entry] = field(default_factory=list)
    loss: _Loss | None = None
    # Until then (monotonic) it is not lost, because its daemon is restarting.
    restart_s: float = -inf
    is_stopped: bool = False
    # Its life when it was last lost. A state that it has restored since may be of any age.
    lost_life: int | None = None
    refused_s: float = -inf  # when a later row was last refused (monotonic); -inf once one is read
    is_outdated: bool = False
    is_settled: bool = False  # it is lost, and not by a fault of this node
    returned_s: float = inf  # since when it is up again (monotonic); inf while it is not


class Directory:
    """The instances of the cluster, as one node sees them. Call `update` before reading."""

    def __init__(
        self,
        members: Membership,
        detector: FailureDetector,
        links: Mapping[NodeId, Link],
        keys: Map,
    ) -> None:
        """`keys` is the model that has leases and drain keys."""
        self._members = members
        self._detector = detector
        self._links = links
        self._keys = keys
        # Rises whenever the instances of a service may have changed.
        self.version = 0
        # True while a state is about to change by the passing of time.
        self.is_in_progress = False
        self._machines: dict[NodeId, _Machine] = {}  # only members with instances
        self._has_begun = False  # True once the rows from the disk were read
        # When `maintain` last found this node in touch (monotonic); -inf if it then was not.
        self._in_touch_s = -inf
        self._has_majority = True
        self._minority_s = -inf  # when this node last reached no majority (monotonic)
        # The end of the log of `_members`, and the state of that of `keys`, when they were read.
        self._members_end = -1
        self._serving: list[Member] = []  # those that had instances then, or just before
        self._keys_end = 0
        self._keys_gaps: tuple[int, int] = (0, -1)
        # By service: the machines that have it, and its leases by their keys.
        self._hosts: defaultdict[str, dict[NodeId, _Machine]] = defaultdict(dict)
        self._leases: defaultdict[str, dict[bytes, Instance]] = defaultdict(dict)
        self._drains: dict[bytes, tuple[int, str]] = {}  # since when, and why
        # The result of `instances`, until something that it depends on changes.
        self._views: dict[str, tuple[Instance, ...]] = {}

    # --- reading ---

    def is_in_touch(self, now: Instant) -> bool:
        """Return whether a peer that still answers has sent all the rows that it had."""
        return any(rows.complete and not link.is_quiet(now.mono_s) for link, rows in self._feeds())

    def _feeds(self) -> Iterator[tuple[Link, Receiver]]:
        """Yield the links over which rows arrive, each with their receiver."""
        for link in self._links.values():
            if (session := link.exchange.sessions.get(MEMBERS)) is not None:
                yield link, session.receiver

    def names(self) -> list[str]:
        """Return the services that have an instance, in any state."""
        return sorted(self._hosts.keys() | self._leases.keys())

    def instances(self, name: str) -> tuple[Instance, ...]:
        """Return the instances of a service, sorted. It is the same object until one may differ."""
        view = self._views.get(name)
        if view is None:
            if name not in self._hosts and name not in self._leases:
                return ()
            view = self._views[name] = self._decide(name)
        return view

    def _decide(self, name: str) -> tuple[Instance, ...]:
        """Return the instances of a service with their states, and mark the answers."""
        # Each instance with its group among the answers, or 0 if it is in none.
        ranked = list(self._registered(name))
        endpoints = {instance.endpoint for _, instance in ranked}
        for lease in self._leases.get(name, {}).values():
            if lease.endpoint not in endpoints:
                lease = self._drained(lease)
                ranked.append((int(lease.state == State.PASSING), lease))

        best = min((group for group, _ in ranked if group), default=None)
        view = []
        answered = set()  # a machine without a disk is listed again after each of its starts
        for group, instance in sorted(ranked, key=lambda pair: pair[1].key):
            if group == best and instance.endpoint not in answered:
                answered.add(instance.endpoint)
                instance = instance._replace(is_answer=True)
            view.append(instance)
        return tuple(view)

    def _registered(self, name: str) -> Iterator[tuple[int, Instance]]:
        for node_id, machine in self._hosts.get(name, {}).items():
            for entry in machine.entries:
                if entry.name != name:
                    continue
                is_doubtful = entry.restored and machine.lost_life is not None
                state = State.STARTING if is_doubtful else entry.state
                instance = self._drained(
                    Instance(
                        name, machine.name, node_id.hex(), entry.address, entry.port,
                        state.value, entry.since, entry.why, entry.tags, is_answer=False,
                        meta=entry.meta,
                    )
                )  # fmt: skip
                passes = instance.state == State.PASSING
                if machine.loss is None and machine.is_outdated:
                    why = "its latest state is stamped too far in the future: check the clocks"
                    yield 2 if passes else 0, instance._replace(state=State.LOST.value, why=why)
                elif (loss := machine.loss) is None:
                    fails_open = entry.fail_open and instance.state == State.FAILING
                    yield 1 if passes else 3 if fails_open else 0, instance
                else:
                    why = "its daemon is stopped" if loss.is_stopped else "its machine is down"
                    is_certain = self._has_majority or loss.is_stopped or machine.is_settled
                    is_last_resort = passes and not is_certain
                    lost = instance._replace(
                        state=State.LOST.value, since_ms=loss.since_ms, why=why
                    )
                    yield 2 if is_last_resort else 0, lost

    def _drained(self, instance: Instance) -> Instance:
        """Return an instance as draining if a key says so, and else as it is."""
        of_machine = f"{DRAIN_PREFIX}{instance.machine}".encode()
        for key in (of_machine, b"%s/%s" % (of_machine, instance.name.encode())):
            if key in self._drains:
                since_ms, why = self._drains[key]
                return instance._replace(state=State.DRAINING.value, since_ms=since_ms, why=why)
        return instance

    # --- following the members ---

    def update(self, now: Instant) -> None:
        """Take in what has been written. This is cheap if there is nothing."""
        if self._members.model.log.end != self._members_end:
            self.maintain(now)
        log = self._keys.log
        if log.end != self._keys_end or (log.origin, log.forgotten) != self._keys_gaps:
            self._read_keys(now)

    def maintain(self, now: Instant) -> bool:
        """Follow the rows and the states of the members. Returns whether something has changed."""
        members = self._members
        if members.model.log.end != self._members_end:  # an idle node looks at no other member
            self._members_end = members.model.log.end
            self._serving = [
                member
                for member in members.known.values()
                if member.services is not None or member.node_id in self._machines
            ]
        version = self.version
        self.is_in_progress = False
        for node_id in self._machines.keys() - members.known.keys():
            self._set_entries(node_id, [])
        refused = {node_of(source) for _, rows in self._feeds() for source in rows.refused}
        refused.discard(members.author.node_id)
        for member in self._serving:
            if member.node_id in members.known:
                self._follow(member, now, is_refused=member.node_id in refused)
        self._has_begun = True
        self._in_touch_s = now.mono_s if self.is_in_touch(now) else -inf
        self._judge_losses(now)
        return self.version != version

    def _follow(self, member: Member, now: Instant, *, is_refused: bool) -> None:
        node_id = member.node_id
        is_new = node_id not in self._machines
        machine = self._machines.setdefault(node_id, _Machine())
        if member.services is not machine.listed:
            machine.listed, machine.refused_s = member.services, -inf
            self._set_entries(node_id, read_entries(member.services))
        if is_new and self._has_begun and any(entry.restored for entry in machine.entries):
            machine.lost_life = -1  # it may have been lost unseen, or forgotten
        before = (machine.name, machine.loss, machine.lost_life, machine.is_outdated)
        machine.name = member.name
        if is_refused:
            machine.refused_s = now.mono_s
        machine.is_outdated = now.mono_s < machine.refused_s + RESTAMP_S
        if node_id != self._members.author.node_id:
            machine.loss = self._find_loss(machine, member, now, is_new=is_new)
        if machine.loss is None and not any(entry.restored for entry in machine.entries):
            machine.lost_life = None
        if (machine.name, machine.loss, machine.lost_life, machine.is_outdated) != before:
            self._invalidate(*(entry.name for entry in machine.entries))

    def note_crash(self) -> None:
        """Distrust the restored states of this node, whose last run ended at an unknown time."""
        self._machines[self._members.author.node_id] = _Machine(lost_life=0)

    def _find_loss(
        self, machine: _Machine, member: Member, now: Instant, *, is_new: bool
    ) -> _Loss | None:
        """Return why the instances of another member are lost, or None."""
        members = self._members
        stopped_ms, is_down = members.stopped.get(member.node_id), members.is_down(member.node_id)
        if stopped_ms is not None and not machine.is_stopped:
            # If this node did not see it stop, only wall clocks tell when it did: its own, and that
            # of the node that found it down.
            down_ms = members.verdicts[member.node_id].since_ms if is_down else stopped_ms
            age_ms = now.wall_ms - min(stopped_ms, down_ms)
            was_away = now.mono_s > self._in_touch_s + STALLED_S
            if not (is_new or is_down or was_away):  # it has just stopped, and clocks may differ
                age_ms -= members.settings.max_skew_ms
            age_s = max(age_ms, 0) / 1000
            machine.restart_s = now.mono_s + RESTART_S - age_s if machine.loss is None else -inf
        elif stopped_ms is None and machine.is_stopped:
            machine.restart_s = min(machine.restart_s, now.mono_s + VERDICT_S)
        machine.is_stopped = stopped_ms is not None

        state = self._detector.state_of(member, now.wall_ms)
        if state in (MemberState.UP, MemberState.SEEN):
            machine.returned_s = min(machine.returned_s, now.mono_s)
            is_old_row = machine.lost_life == member.life
            has_answered = state is MemberState.UP or member.node_id in members.verdicts
            is_old_row &= now.mono_s < machine.returned_s + (ROW_S if has_answered else ROUND_S)
            self.is_in_progress |= is_old_row
            return machine.loss if is_old_row else None
        if now.mono_s < machine.restart_s:
            self.is_in_progress = True
            return None
        machine.lost_life = member.life if machine.loss is None else machine.lost_life
        machine.returned_s = inf
        if stopped_ms is not None:
            return _Loss(stopped_ms, is_stopped=True)
        return machine.loss or _Loss(members.verdicts[member.node_id].since_ms, is_stopped=False)

    def _judge_losses(self, now: Instant) -> None:
        """Decide whether this node has a majority, and which losses are not its own fault."""
        members = self._members
        losses = {node_id: m.loss for node_id, m in self._machines.items() if m.loss is not None}
        # The machines that are up, and when the others were last found down or stopped.
        up: set[_Identity] = set()
        absent: dict[_Identity, _Loss] = {}
        if any(not loss.is_stopped for loss in losses.values()):  # otherwise no answer can differ
            own_id = members.author.node_id  # its row is missing just after it was forgotten
            up.add(_identity(members.known.get(own_id) or Member(own_id, members.settings.name)))
            for member in members.others(now.wall_ms):
                if (loss := losses.get(member.node_id) or self._absence(member.node_id)) is None:
                    up.add(_identity(member))
                else:
                    absent[_identity(member)] = max(loss, absent.get(_identity(member), loss))

        minority_ms = _minority_since_ms(len(up), [absent[each] for each in absent.keys() - up])
        if minority_ms is not None:
            self._minority_s = now.mono_s
        has_majority = now.mono_s >= self._minority_s + HEALING_S
        if has_majority != self._has_majority:
            self._has_majority = has_majority
            self._invalidate(*self._views)

        majority_until_ms = now.wall_ms if has_majority else minority_ms or 0
        for node_id, machine in self._machines.items():
            if machine.loss is None:
                machine.is_settled = False
            elif not machine.is_settled and (
                machine.loss.since_ms + SETTLED_MS <= majority_until_ms
                or _identity(members.known[node_id]) in up
            ):
                machine.is_settled = True
                self._invalidate(*(entry.name for entry in machine.entries))

    def _absence(self, node_id: NodeId) -> _Loss | None:
        """Return since when a member is stopped or down, or None."""
        members = self._members
        if node_id in members.stopped:
            return _Loss(members.stopped[node_id], is_stopped=True)
        if members.is_down(node_id):
            return _Loss(members.verdicts[node_id].since_ms, is_stopped=False)
        return None

    def _set_entries(self, node_id: NodeId, entries: list[Entry]) -> None:
        machine = self._machines[node_id]
        old_names = {entry.name for entry in machine.entries}
        names = {entry.name for entry in entries}
        self._invalidate(*(entry.name for entry in set(entries) ^ set(machine.entries)))
        machine.entries = entries
        for name in old_names - names:
            del self._hosts[name][node_id]
            if not self._hosts[name]:
                del self._hosts[name]
        for name in names:
            self._hosts[name][node_id] = machine
        if not entries and (machine.listed is None or node_id not in self._members.known):
            del self._machines[node_id]

    def _invalidate(self, *names: str) -> None:
        for name in names:
            self._views.pop(name, None)
            self.version += 1

    # --- following leases and drain keys ---

    def _read_keys(self, now: Instant) -> None:
        """Look at the keys below the two prefixes that were written since the last call."""
        log = self._keys.log
        entries = log.entries(max(self._keys_end, log.origin))
        changed = {slot_of(r) for _, r, _ in entries if r.startswith(_PREFIXES, SLOT_AT)}
        if CLEAR in changed or (log.origin, log.forgotten) != self._keys_gaps:
            # Keys may have gone without an entry in the log.
            changed.update(self._drains, *self._leases.values())
        self._keys_end, self._keys_gaps = log.end, (log.origin, log.forgotten)
        for key in changed - {CLEAR}:
            slot = self._keys.live(key, now.wall_ms)
            if key.startswith(DRAIN_PREFIX.encode()):
                self._read_drain(key, slot)
            else:
                self._read_lease(key, slot)

    def _read_drain(self, key: bytes, slot: Slot | None) -> None:
        before = self._drains.pop(key, None)
        if slot is not None:
            since_ms = before[0] if before else slot.timestamp // TICKS_PER_MS
            self._drains[key] = since_ms, reason(_text_of(slot))
        if self._drains.get(key) != before:
            self._invalidate(*self.names())

    def _read_lease(self, key: bytes, slot: Slot | None) -> None:
        name, _, label = key.decode().removeprefix(LEASE_PREFIX).partition("/")
        if not (is_service_name(name) and label) or "/" in label:
            return
        leases = self._leases[name]
        before = leases.pop(key, None)
        if slot is not None and (endpoint := _endpoint_of(slot)):
            since_ms = before.since_ms if before else slot.timestamp // TICKS_PER_MS
            leases[key] = Instance(
                name, reason(label), "", *endpoint, State.PASSING.value, since_ms, "", (), False
            )
        if leases.get(key) != before:
            self._invalidate(name)
        if not leases:
            del self._leases[name]


def _identity(member: Member) -> _Identity:
    """Return what tells machines apart.

    After each start without a disk, and after each reinstallation, a machine is another member.
    """
    return member.name, member.address


def _minority_since_ms(up: int, absent: list[_Loss]) -> int | None:
    """Return since when at least half of the machines are down, or None if they are not.

    `up` is the number of those that are up. Stopped ones count for neither side.
    """
    since_ms = None
    down = sum(not loss.is_stopped for loss in absent)
    for loss in sorted(absent, reverse=True):  # back in time
        if down < up:
            break
        since_ms = loss.since_ms
        up += 1
        down -= not loss.is_stopped
    return since_ms


def _text_of(slot: Slot) -> str:
    text = slot.payload[:1024].decode("utf-8", "replace").strip()
    return text.strip('"') if slot.kind == JSON else text


def _endpoint_of(slot: Slot) -> tuple[str, int] | None:
    """Return address and port in the value of a lease, or None if it is something else.

    A host name counts only with a port, since any word could be one.
    """
    text = _text_of(slot)
    if ip := normal_ip(text):
        return ip, 0
    try:
        host, port = parse_address(text, default_port=0)
    except ConfigError:
        return None
    is_name = host.isascii() and host[:1].isalpha() and ":" not in host
    return (normal_ip(host) or host, port) if port and (normal_ip(host) or is_name) else None
