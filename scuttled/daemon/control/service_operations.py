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
from scuttled.core.replica.update import Instant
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

ROWS_MAX = 1000  # in one part of the stream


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
    passed: Annotated[bool | None, flag] = None,
    why: str = "",
    draining: bool = False,
    with_process: bool = False,
) -> Answer:
    """Register an instance for as long as this connection lasts, and report a check of it. The
    server reads `with_process`."""
    node, daemon, now = context
    service = Service(
        name, port, address, tuple(tags), interval_ms, fail_open,
        meta, check_timeout_ms, successes, failures,
    )  # fmt: skip
    entry = node.registrations.report(
        connection, service, now, passed=passed, why=why, draining=draining
    )
    check_at = entry.address if address else daemon.local_host(entry.address)
    fields = {"address": entry.address, "check_at": check_at}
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
    if not (follow or context.node.knows_services(context.now)):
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
            return not self.events or self._node.knows_services(now)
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
                keys, known = {instance.key for instance in new}, set(old)
                self._unsent += (ServiceRow("del", gone) for gone in old if gone.key not in keys)
                self._unsent += (ServiceRow("set", each) for each in new if each not in known)
        if self._unsent or self._version is None:
            self._unsent.append(ServiceRow("live", None))
        self._views, self._version = views, directory.version
