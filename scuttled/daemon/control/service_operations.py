"""Operations on services: registering instances of this machine, and listing those of all."""

from collections import deque
from collections.abc import Sequence
from typing import Annotated

from scuttled.api.rows import ServiceRow
from scuttled.api.services import (
    IN_A_ROW,
    INTERVAL_MS,
    Instance,
    Meta,
    Service,
    check_service_name,
    normal_host,
)
from scuttled.core.node.node import Node
from scuttled.daemon.control.operation import (
    DAEMON,
    NOTHING,
    Answer,
    Context,
    Event,
    Part,
    Stream,
    control_operation,
    flag,
    invalid,
)
from scuttled.errors import Unavailable
from scuttled.system.machine import network_id
from scuttled.util.instant import Instant

ROWS_MAX = 1000  # in one part of the stream
ADDRESSES_MAX = 256  # of a client, among which that of its instance is chosen


def _pairs(name: str, value: object) -> Meta:
    """Check a map. Some languages send an empty one as a list."""
    if not isinstance(value, dict) and value != []:
        raise invalid(name, value, "a map of texts")
    return tuple(value.items()) if isinstance(value, dict) else ()


@control_operation(writes=DAEMON)
def register(
    context: Context,
    connection: object,
    *,
    name: str,
    port: int,
    address: str = "",
    tags: Sequence[str] = (),
    interval_ms: int = INTERVAL_MS,
    fail_open: bool = False,
    meta: Annotated[Meta, _pairs] = (),
    check_timeout_ms: int = 0,
    successes: int = 0,
    failures: int = IN_A_ROW,
    network: int = 0,
    addresses: Sequence[str] = (),
    passed: Annotated[bool | None, flag] = None,
    why: str = "",
    draining: bool = False,
    with_process: bool = False,
) -> Answer:
    """Register an instance for as long as this connection lasts, and report a check of it. The
    server reads `with_process`."""
    node, daemon, now = context
    service = Service(
        name, port, address=address, tags=tuple(tags), interval_ms=interval_ms, fail_open=fail_open,
        meta=meta, check_timeout_ms=check_timeout_ms, successes=successes, failures=failures,
    )  # fmt: skip
    is_elsewhere = bool(network) and network_id() not in (0, network)
    host = node.registrations.nearest_host(addresses[:ADDRESSES_MAX]) if is_elsewhere else ""
    entry = node.registrations.report(
        connection, service, now, passed=passed, why=why, draining=draining, host=host
    )
    check_at = entry.address if entry.own_address else daemon.local_host(entry.address)
    fields = {"address": entry.address, "check_at": check_at, "other_network": is_elsewhere}
    return Answer({**fields, "state": entry.state.value, "why": entry.why})


@control_operation(writes=DAEMON)
def deregister(
    context: Context, connection: object, *, name: str, port: int, address: str = ""
) -> Answer:
    """End an instance that this connection has registered; without `address`, at any address."""
    only = (name, port, normal_host(address) or address) if address else (name, port)
    removed = context.node.registrations.remove(connection, context.now, only)
    return Answer({"removed": bool(removed)})


@control_operation(writes=NOTHING)
def services(context: Context, *, name: str = "", follow: bool = False) -> Stream:
    """Stream the instances of one service or of all. With `follow`, go on with their changes."""
    if name:
        check_service_name(name)
    if not (follow or context.node.knows_services(context.now, name)):
        message = "this node does not know the services of its cluster yet"
        raise Unavailable(f"{message}: {context.node.catch_up.missing}", hint="scuttled status")
    return ServiceStream(context.node, name, follow=follow)


class ServiceStream(Stream):
    """The differences between the instances that the client has and the present ones.

    They are found when the client can take more, so a slow one skips states and causes no queue.
    """

    def __init__(self, node: Node, name: str, *, follow: bool) -> None:
        self._node = node
        self._name = name
        self.events = (Event.ACCEPTED,) if follow else ()
        self.is_finished_at_stop = not follow
        # The instances by service that the client has once `_unsent` is empty, and their version.
        self._views: dict[str, tuple[Instance, ...]] = {}
        self._version: int | None = None
        self._unsent: deque[ServiceRow] = deque()

    def has_unread(self, now: Instant) -> bool:
        directory = self._node.services
        directory.update(now)
        if self._version is None:
            return not self.events or self._node.knows_services(now, self._name)
        return bool(self._unsent) or directory.version != self._version

    def part(self, now: Instant) -> Part:
        if not self._unsent and self.has_unread(now):
            self._compare()
        rows = [self._unsent.popleft() for _ in range(min(len(self._unsent), ROWS_MAX))]
        return Part(rows, end=None if self.events or self._unsent else {})

    def _compare(self) -> None:
        directory = self._node.services
        names = [self._name] if self._name else directory.names()
        views = {name: directory.instances(name) for name in names}
        for name in sorted(views.keys() | self._views.keys()):
            old, new = self._views.get(name, ()), views.get(name, ())
            if old is not new:
                self._unsent += _differences(old, new)
        if self._unsent or self._version is None:
            self._unsent.append(ServiceRow("live", None))
        self._views, self._version = views, directory.version


def _differences(old: Sequence[Instance], new: Sequence[Instance]) -> list[ServiceRow]:
    """Return the rows that turn one list of instances into another.

    A client of 0.3 keeps only the last row of instances that differ just in their addresses. So
    after a change in such a group, its best instance is sent last.
    """
    keys, known = {instance.key for instance in new}, set(old)
    gone = [each for each in old if each.key not in keys]
    changed = [each for each in new if each not in known]
    last = {each.key[:-1]: each for each in (*gone, *changed)}
    best = {each.key[:-1]: each for each in sorted(new, key=lambda each: each.is_answer)}
    changed += (each for group, each in best.items() if last.get(group, each) != each)
    return [ServiceRow("del", each) for each in gone] + [ServiceRow("set", e) for e in changed]
