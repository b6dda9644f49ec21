"""The instances on this machine: their states, from the results of checks, and their publication.

    starting --one success--> passing --two failures--> failing --two successes--> passing
    any state --it is being stopped--> draining
    passing --it has a new address--> starting

The numbers are defaults. Name, port and address identify an instance.

Each instance has an *owner*, such as a connection of the control socket. The owner runs the checks
and reports each result, and the instance ends with it. The daemon runs nothing for a client.

A daemon that restarts keeps the states for RESTART_S, so that its owners can connect again and
nothing leaves. It does not after a reboot, or if it was stopped for longer than that.
"""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from scuttled.api.services import (
    IN_A_ROW,
    INSTANCES_MAX,
    LocalKey,
    Service,
    State,
    normal_host,
    normal_ip,
)
from scuttled.core.membership.membership import Membership
from scuttled.core.services.entries import Entry, read_entries, reason, write_entries
from scuttled.errors import Refused
from scuttled.util.address import to_ip
from scuttled.util.instant import Instant

MISSED_MAX = 3  # reports in a row, after which an instance is failing
REASONS_MAX = 3  # that are published in turn while an instance is starting
# Tags and metadata of all instances, as JSON. With the other fields, the row fits into one value.
DATA_BYTES_MAX = 128 << 10
RESTART_S = 15.0
STALLED_S = 1.5  # after a longer pause between two calls of `maintain`, reports may be unread
# The row is written at most once in WRITE_S, after a burst of this many: a start takes two.
WRITE_S = 1.0
WRITES_AT_ONCE = 3


@dataclass(slots=True)
class _Registration:
    entry: Entry
    # True until its owner has learned of a new address. A result before that is for the old one.
    has_moved: bool = False
    # Successes in a row in this state; failures count as negative.
    streak: int = 0
    # Reasons that were published while it was starting.
    reasons: int = 0
    # When the next report is overdue (monotonic); inf if it is known to be.
    due_s: float = inf


class Registrations:
    """The instances of one node."""

    def __init__(self, members: Membership, announce: Callable[[int], None]) -> None:
        """`announce` writes this node's row. It gets the time in ms."""
        self._members = members
        self._announce = announce
        # Set by the daemon. Returns the IP address of this machine, given the previous one or "".
        self.find_host: Callable[[str], str] = lambda previous: "127.0.0.1"
        self._host = ""
        # By owner and `Service.key`. A restored one has the owner None, until its own is back.
        self._registrations: dict[tuple[object, LocalKey], _Registration] = {}
        self._maintained_s = -inf
        # True while the row lacks a change.
        self.is_behind = False
        # When all writes so far would have been done at a rate of one in WRITE_S (monotonic).
        self._paid_s = -inf

    @property
    def entries(self) -> list[Entry]:
        return sorted(known.entry for known in self._registrations.values())

    def begin(self, wall_ms: int) -> None:
        """Restore the instances of the last run, if this is a restart. Call before `announce`."""
        members = self._members
        me = members.known.get(members.author.node_id)
        if me is None or not me.boot or me.boot != members.settings.boot:
            return
        # After a crash the time is not known. Readers that saw this node down distrust the states.
        away_ms = wall_ms - members.stopped.get(me.node_id, wall_ms)
        # A peer whose clock is ahead moves the timestamp of the stop ahead, too.
        if -members.settings.max_skew_ms <= away_ms <= RESTART_S * 1000:
            for entry in read_entries(me.services):
                # Repeated restarts must not keep a dead one for ever.
                if not (entry.restored or members.author.is_reader):
                    restored = _Registration(entry._replace(restored=True))
                    self._registrations[None, entry.given_key] = restored
            members.services = write_entries(self.entries)

    # --- reports of owners ---

    def nearest_host(self, addresses: Sequence[str]) -> str:
        """Return the one of an owner's IP addresses that is most like that of the machine, or "".

        It has the same family if possible, and then the longest common prefix.
        """
        host = to_ip(self._host or self.find_host(""))

        def distance(address: str) -> float:
            ip = to_ip(address)
            return (int(ip) ^ int(host)).bit_length() if ip.version == host.version else inf

        return min(filter(None, map(normal_ip, addresses)), key=distance, default="")

    def report(
        self,
        owner: object,
        service: Service,
        now: Instant,
        *,
        passed: bool | None = None,
        why: str = "",
        draining: bool = False,
        host: str = "",
    ) -> Entry:
        """Register an instance if it is new, and record the result of a check, if there is one.

        `host` replaces the address of the machine, for an owner in another network namespace.
        Returns the instance. Raises UsageError, or Refused if it has another owner or exceeds a
        limit. Then nothing has changed.
        """
        service.check()
        self._members.author.check_may_write()
        own_address = normal_host(service.address or host)
        if not (own_address or self._host):
            restored = self._registrations.get((None, service.key))
            self._host = self.find_host(restored.entry.address if restored else "")
        address = own_address or self._host
        known = self._registrations.get((owner, service.key))
        is_new = known is None
        tags, meta = tuple(dict.fromkeys(service.tags)), tuple(sorted(service.meta))
        if (tags or meta) and (
            known is None or (tags, meta) != (known.entry.tags, known.entry.meta)
        ):
            key = (service.name, service.port, address)
            others = [(each.tags, each.meta) for each in self.entries if each.key != key]
            if len(json.dumps([tags, meta, others])) > DATA_BYTES_MAX:
                raise Refused(
                    f"too many tags and metadata on this machine (at most {DATA_BYTES_MAX:,} bytes)"
                )
        if known is None:
            entry = Entry(service.name, service.port, address, State.STARTING, now.wall_ms)
            known = self._claim(entry._replace(own_address=bool(own_address)))
            self._registrations[owner, service.key] = known

        before = known.entry
        known.due_s = (
            now.mono_s + MISSED_MAX * max(service.timeout_ms, service.interval_ms, 1000) / 1000
        )
        known.entry = before._replace(
            tags=tags, fail_open=service.fail_open, meta=meta, own_address=bool(own_address)
        )
        self._move(known, address, now)
        if draining:
            self._enter(known, State.DRAINING, "it is being stopped", now)
        else:
            if before.state is State.DRAINING:  # a new process, after a restart of the daemon
                self._enter(known, State.STARTING, "", now)
            if passed is not None and not known.has_moved:
                self._count(known, service, passed, reason(why) or "its check failed", now)
        known.has_moved = False
        self._publish(now, has_changed=is_new or known.entry != before)
        return known.entry

    def _claim(self, entry: Entry) -> _Registration:
        """Remove and return the registration that `entry` continues, or return a new one."""
        same = (key for key, known in self._registrations.items() if known.entry.key == entry.key)
        if key := next(same, None):
            if key[0] is not None:
                raise Refused(
                    f"{entry.name} on port {entry.port} is already registered on this machine, "
                    f"at {entry.address}",
                    hint=f"scuttled services {entry.name}",
                )
            return self._registrations.pop(key)
        if (key := (None, entry.given_key)) in self._registrations:  # the machine has moved
            return self._registrations.pop(key)
        if len(self._registrations) >= INSTANCES_MAX:
            raise Refused(f"too many instances on this machine (at most {INSTANCES_MAX})")
        return _Registration(entry)

    def _move(self, known: _Registration, address: str, now: Instant) -> None:
        """Give an instance an address. Checks of another one say nothing about it."""
        if known.entry.address != address:
            known.entry = known.entry._replace(address=address)
            known.has_moved, known.streak = True, 0
            if known.entry.state is State.PASSING:
                self._enter(known, State.STARTING, "", now)

    def _count(
        self, known: _Registration, service: Service, passed: bool, why: str, now: Instant
    ) -> None:
        """Change the state of an instance as the result of a check demands."""
        entry = known.entry
        known.entry = entry._replace(restored=False)
        known.streak = max(known.streak, 0) + 1 if passed else min(known.streak, 0) - 1
        is_starting = entry.state is State.STARTING
        if passed:
            if known.streak >= (service.successes or (1 if is_starting else IN_A_ROW)):
                self._enter(known, State.PASSING, "", now)
        # A restored state may be hours old, so one failure ends it.
        elif -known.streak >= service.failures or entry.restored:
            if not is_starting:
                self._enter(known, State.FAILING, why, now)
            elif not entry.why or known.reasons < REASONS_MAX:
                # "HTTP 404" replaces "connection refused". Later words may differ each time.
                if why.split()[:1] != entry.why.split()[:1]:
                    known.reasons += 1
                    known.entry = known.entry._replace(why=why)

    def _enter(self, known: _Registration, state: State, why: str, now: Instant) -> None:
        known.streak = 0
        if known.entry.state is not state:
            known.entry = known.entry._replace(
                state=state, since=now.wall_ms, why=why, restored=False
            )

    def remove(self, owner: object, now: Instant, only: tuple[str | int, ...] = ()) -> int:
        """End the instances of an owner, or `only` those whose `Service.key` begins so.

        Returns how many. A daemon that stops keeps them for its next run.
        """
        if self._members.is_stopping and not only:
            return 0
        keys = [key for key in self._registrations if key[0] is owner]
        keys = [key for key in keys if key[1][: len(only)] == only]
        for key in keys:
            del self._registrations[key]
        self._publish(now, has_changed=bool(keys))
        return len(keys)

    # --- as time passes ---

    def maintain(self, now: Instant) -> None:
        """Notice missing reports and a new address of the machine, and write what had to wait."""
        is_first = self._maintained_s == -inf
        paused_s = 0.0 if is_first else now.mono_s - self._maintained_s
        self._maintained_s = now.mono_s
        if not (self._registrations or self.is_behind):
            self._host = ""
            return
        before = self.entries
        if self._host:
            self._host = self.find_host(self._host)
        for key, known in list(self._registrations.items()):
            is_owned = key[0] is not None
            if is_owned and not known.entry.own_address:
                self._move(known, self._host, now)
            if not is_owned and is_first:
                known.due_s = now.mono_s + RESTART_S
            elif paused_s > STALLED_S:
                known.due_s += paused_s
            elif now.mono_s >= known.due_s:
                known.due_s = inf
                if not is_owned:
                    del self._registrations[key]
                elif known.entry.state is State.PASSING:
                    self._enter(known, State.FAILING, "its checks are not reported", now)
        self._publish(now, has_changed=self.entries != before)

    def _publish(self, now: Instant, *, has_changed: bool) -> None:
        """Write the changes into this node's row, unless it was written too often."""
        self.is_behind |= has_changed
        if not self.is_behind or self._paid_s > now.mono_s + (WRITES_AT_ONCE - 1) * WRITE_S:
            return
        if self.flush():
            self._paid_s = max(self._paid_s, now.mono_s) + WRITE_S
            self._announce(now.wall_ms)

    def flush(self) -> bool:
        """Let the next `announce` write all changes. Returns whether there were any."""
        self.is_behind = False
        listed = write_entries(self.entries)
        has_changed = listed != self._members.services
        self._members.services = listed
        return has_changed
