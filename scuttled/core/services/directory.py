"""Which instances count: the one decision behind `services`, DNS, templates and HTTP.

An instance has the state that its machine has published, except that it is

* *lost*, or not listed at all, if the `Presence` of its machine says so. The row is only hidden,
  never deleted, so it counts again when the machine returns.
* *draining* if a key below `svc-drain/` names it.

A key `svc/NAME/INSTANCE` with an address is a *lease*. It counts as passing while it exists, unless
an instance of that service is registered at the same address.

The *answers* of a service are the first of these groups that is not empty:

1. its passing instances;
2. the lost ones that last passed, if the fault may be here: see `Presence`;
3. the failing ones with `fail_open`. A check may mean "is the primary", so this is not the default.

Wall clocks matter only for what this node did not see happen: how long ago a daemon stopped, and in
which order machines were lost.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import islice
from math import inf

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
from scuttled.core.replica.arrival_log import SEGMENT_ENTRIES
from scuttled.core.replica.change import CLEAR, JSON, SLOT_AT, Slot, slot_of
from scuttled.core.replica.update import TICKS_PER_MS, NodeId, node_of
from scuttled.core.services.entries import Entry, read_entries, reason
from scuttled.core.services.presence import (
    ABSENT,
    SETTLED_MS,
    TRANSITIONS,
    Loss,
    Machine,
    Presence,
    Sign,
    doubtful_ms,
)
from scuttled.errors import ConfigError
from scuttled.util.address import parse_address
from scuttled.util.instant import Instant

# After a partition, verdicts are withdrawn one by one. The last resort outlasts it by this long.
HEALING_S = 5.0
SEGMENTS_AT_ONCE = 16  # of the log of keys: about 10 ms, if few of them are leases

_PREFIXES = (LEASE_PREFIX.encode(), DRAIN_PREFIX.encode(), CLEAR)
_WHY_LOST = {
    Presence.OUTDATED: "its latest state is stamped too far in the future: check the clocks",
    Presence.DOWN: "its machine is down",
    Presence.DEAD: "its machine is down",
    Presence.STOPPED: "its daemon is stopped",
}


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
        # The members with instances. If there are any, also the absent ones, for the majority.
        self._machines: dict[NodeId, Machine] = {}
        self._has_begun = False  # True once the rows from the disk were read
        self._in_touch_s = -inf  # when `maintain` last found this node in touch (monotonic)
        # The end of the log of `_members`, and the state of that of `keys`, when they were read.
        self._members_end = -1
        self._serving: list[NodeId] = []  # the members that had instances then
        self._keys_end = 0
        self._keys_gaps: tuple[int, int] = (0, -1)
        # By service: the machines that have it, and its leases by their keys.
        self._hosts: defaultdict[str, dict[NodeId, Machine]] = defaultdict(dict)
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

    def unanswered(self) -> list[str]:
        """Return the services that have an instance, but no answer."""
        return [n for n in self.names() if not any(each.is_answer for each in self.instances(n))]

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
                state = State.STARTING if entry.restored and machine.was_away else entry.state
                instance = self._drained(
                    Instance(
                        name, machine.name, node_id.hex(), entry.address, entry.port,
                        state.value, entry.since, entry.why, entry.tags, is_answer=False,
                        meta=entry.meta,
                    )
                )  # fmt: skip
                passes = instance.state == State.PASSING
                if why := _WHY_LOST.get(machine.presence):
                    is_last_resort = machine.presence is Presence.OUTDATED or (
                        machine.presence is Presence.DOWN and machine.is_in_doubt
                    )
                    since_ms = machine.lost_ms if machine.presence in ABSENT else instance.since_ms
                    lost = instance._replace(state=State.LOST.value, since_ms=since_ms, why=why)
                    yield 2 if passes and is_last_resort else 0, lost
                else:
                    fails_open = entry.fail_open and instance.state == State.FAILING
                    yield 1 if passes else 3 if fails_open else 0, instance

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
        while log.end > self._keys_end or (log.origin, log.forgotten) != self._keys_gaps:
            self._read_keys(now, log.end)

    def try_update(self, now: Instant) -> bool:
        """Update unless that would stall the loop. Returns False if keys are still unread."""
        if len(list(islice(self.read_ahead(now), SEGMENTS_AT_ONCE))) == SEGMENTS_AT_ONCE:
            return False
        self.update(now)
        return True

    def maintain(self, now: Instant) -> bool:
        """Follow the rows and the states of the members. Returns whether something has changed."""
        members = self._members
        if members.model.log.end != self._members_end:  # an idle node looks at no other member
            self._members_end = members.model.log.end
            self._serving = [n for n, each in members.known.items() if each.services is not None]
        version = self.version
        self.is_in_progress = False
        for node_id in self._machines.keys() - members.known.keys():
            self._set_entries(node_id, [])
            del self._machines[node_id]
        refused = {node_of(source) for _, rows in self._feeds() for source in rows.refused}
        down = filter(members.is_down, members.verdicts)
        absent = (*down, *members.stopped) if self._serving else ()
        for node_id in dict.fromkeys((*self._machines, *self._serving, *absent)):
            if member := members.known.get(node_id):
                self._follow(member, now, is_refused=node_id in refused)
        self._has_begun = True
        if self.is_in_touch(now):
            self._in_touch_s = now.mono_s
        self._judge_losses(now)
        return self.version != version

    def note_crash(self) -> None:
        """Distrust the restored states of this node, whose last run ended at an unknown time."""
        self._machines[self._members.author.node_id] = Machine(was_away=True)

    def _follow(self, member: Member, now: Instant, *, is_refused: bool) -> None:
        node_id = member.node_id
        if node_id not in self._machines:  # it may have been lost unseen, or forgotten
            self._machines[node_id] = Machine(was_away=self._has_begun)
        machine = self._machines[node_id]
        before = (machine.name, machine.presence, machine.was_away)
        if member.services is not machine.listed:
            machine.apply(Sign.NEW_ROW)
        if node_id != self._members.author.node_id:
            while self._step(machine, member, now, is_refused=is_refused):
                pass
            self.is_in_progress |= (machine.presence, machine.sign) in TRANSITIONS

        machine.name = member.name
        listed = None if machine.presence is Presence.FORGOTTEN else member.services
        if listed is not machine.listed:
            machine.listed = listed
            self._set_entries(node_id, read_entries(listed))
        machine.was_away = machine.presence in ABSENT or (
            machine.was_away and any(entry.restored for entry in machine.entries)
        )
        if (machine.name, machine.presence, machine.was_away) != before:
            self._invalidate(*(entry.name for entry in machine.entries))
        if listed is None and machine.presence is Presence.UP:
            del self._machines[node_id]

    def _step(self, machine: Machine, member: Member, now: Instant, *, is_refused: bool) -> bool:
        """Find the sign of another member, and apply it. Returns whether its state has changed."""
        members, node_id = self._members, member.node_id
        state = self._detector.state_of(member, now.wall_ms)
        is_absent = machine.presence in ABSENT
        if state is MemberState.FORGOTTEN and is_absent:
            sign = Sign.LAPSED
        elif node_id in members.stopped:
            sign = Sign.STOPPED
        elif state not in (MemberState.UP, MemberState.SEEN):
            sign = Sign.SILENT
        elif is_absent and member.life == machine.life:
            has_answered = state is MemberState.UP or node_id in members.verdicts
            sign = Sign.ANSWERS if has_answered else Sign.UNJUDGED
        else:
            sign = Sign.REFUSED if is_refused else Sign.RUNS

        if sign is not machine.sign:
            age_s = self._stopped_for_s(node_id, now) if sign is Sign.STOPPED else 0
            machine.sign, machine.sign_s = sign, now.mono_s - age_s
        if not is_absent:
            machine.life = member.life
        if sign is Sign.STOPPED:
            machine.lost_ms = members.stopped[node_id]
        elif sign is Sign.SILENT and not is_absent:
            machine.lost_ms = members.verdicts[node_id].since_ms
        return machine.apply(sign, now.mono_s - machine.sign_s)

    def _stopped_for_s(self, node_id: NodeId, now: Instant) -> float:
        """Return the age of a stop that this node has just learned of."""
        members = self._members
        stopped_ms = members.stopped[node_id]
        if members.is_down(node_id):  # the clock of the node that found it down is a second witness
            stopped_ms = min(stopped_ms, members.verdicts[node_id].since_ms)
        elif self._machines[node_id].sign and now.mono_s <= self._in_touch_s + STALLED_S:
            stopped_ms += members.settings.max_skew_ms  # it ran a moment ago, and clocks may differ
        return max(now.wall_ms - stopped_ms, 0) / 1000

    def _judge_losses(self, now: Instant) -> None:
        """Decide which losses may be the fault of this node, and which are settled."""
        members = self._members
        absent = {n: m for n, m in self._machines.items() if m.presence in ABSENT}
        down = {n: m for n, m in absent.items() if m.presence is Presence.DOWN}
        up: set[tuple[str, str]] = set()
        losses: dict[tuple[str, str], Loss] = {}
        if down:  # otherwise no answer can differ
            own_id = members.author.node_id  # its row is missing just after it was forgotten
            known = {own_id: Member(own_id, members.settings.name)} | members.known
            up = {_identity(member) for n, member in known.items() if n not in absent}
            for node_id, machine in absent.items():
                identity = _identity(known[node_id])
                if machine.presence is not Presence.FORGOTTEN and identity not in up:
                    loss = Loss(machine.lost_ms, machine.presence is Presence.DOWN)
                    losses[identity] = max(loss, losses.get(identity, loss))

        doubtful = doubtful_ms(len(up), losses.values())
        for node_id, machine in down.items():
            before = (machine.presence, machine.is_in_doubt)
            if machine.lost_ms in doubtful:
                machine.doubted_s = now.mono_s
            machine.is_in_doubt = now.mono_s < machine.doubted_s + HEALING_S
            is_outlasted = not machine.is_in_doubt and machine.lost_ms + SETTLED_MS <= now.wall_ms
            if is_outlasted or _identity(members.known[node_id]) in up:
                machine.apply(Sign.SETTLED)
            if (machine.presence, machine.is_in_doubt) != before:
                self._invalidate(*(entry.name for entry in machine.entries))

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

    def _invalidate(self, *names: str) -> None:
        for name in names:
            self._views.pop(name, None)
            self.version += 1

    # --- following leases and drain keys ---

    def read_ahead(self, now: Instant) -> Iterator[None]:
        """Read the keys written so far, so that `update` finds few. Yields where others may run."""
        end = self._keys.log.end  # later entries need a later `now`
        count = 0
        while self._keys_end < end:
            if count >= SEGMENT_ENTRIES:  # restarts leave segments that are nearly empty
                count = 0
                yield
            count += self._read_keys(now, end)

    def _read_keys(self, now: Instant, end: int) -> int:
        """Find leases and drain keys in the next piece of the log. Returns its length."""
        log = self._keys.log
        piece = log.piece(max(self._keys_end, log.origin), end)
        changed = {slot_of(r) for r in piece.records if r and r.startswith(_PREFIXES, SLOT_AT)}
        is_overtaken = log.forgotten >= self._keys_end
        if CLEAR in changed or (is_overtaken and (log.origin, log.forgotten) != self._keys_gaps):
            # Keys may have gone without an entry in the log.
            changed.update(self._drains, *self._leases.values())
        self._keys_end, self._keys_gaps = piece.next, (log.origin, log.forgotten)
        for key in changed - {CLEAR}:
            slot = self._keys.live(key, now.wall_ms)
            if key.startswith(DRAIN_PREFIX.encode()):
                self._read_drain(key, slot)
            else:
                self._read_lease(key, slot)
        return len(piece.records)

    def _read_drain(self, key: bytes, slot: Slot | None) -> None:
        before = self._drains.pop(key, None)
        if slot is not None:
            since_ms = before[0] if before else slot.timestamp // TICKS_PER_MS
            self._drains[key] = since_ms, reason(_text_of(slot))
        if self._drains.get(key) != before:
            self._views.clear()
            self.version += 1

    def _read_lease(self, key: bytes, slot: Slot | None) -> None:
        name, _, label = key.decode(errors="replace").removeprefix(LEASE_PREFIX).partition("/")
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


def _identity(member: Member) -> tuple[str, str]:
    """Return what tells machines apart.

    After each start without a disk, and after each reinstallation, a machine is another member.
    """
    return member.name, member.address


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
