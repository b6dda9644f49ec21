"""Requests of the control protocol (control.md), and the table of all operations. Pure."""

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from operator import itemgetter

from scuttled.api.protocol import DEPTH_MAX, TOO_DEEP, Message
from scuttled.core.node.node import Node
from scuttled.daemon.control import (
    access_operations,
    cluster_operations,
    daemon_operations,
    history_operations,
    key_operations,
    model_operations,
    service_operations,
)
from scuttled.daemon.control.bulk_load import Bulk
from scuttled.daemon.control.conditions import write_and_wait
from scuttled.daemon.control.operation import (
    NOTHING,
    Answer,
    Context,
    ControlOperation,
    DaemonInterface,
    Result,
    flag,
    number,
)
from scuttled.errors import NotPermitted, UsageError
from scuttled.util.instant import Instant
from scuttled.util.json_depth import is_deeper
from scuttled.version import __version__

_MODULES = (
    key_operations,
    model_operations,
    history_operations,
    cluster_operations,
    access_operations,
    daemon_operations,
    service_operations,
)

OPERATIONS: dict[str, ControlOperation] = {
    operation.name: operation
    for module in _MODULES
    for operation in vars(module).values()
    if isinstance(operation, ControlOperation)
}

# --- requests ---

BATCH_MAX = 64  # requests that are carried out at once: at most about a millisecond

# The effect of these lasts as long as their connection.
_OF_CONNECTION = ("register", "deregister", "report_run", "take_orders")
_SIMPLE = frozenset((str, bytes, int, bool))
# A `set` with other fields than these depends on what is there, or waits for other members.
_PLAIN_SET = frozenset(("id", "op", "model", "key", "kind", "value", "ttl_ms", "hold_ms"))


class Request:
    """A request, and the operation that it names."""

    __slots__ = ("fields", "is_simple", "operation")

    def __init__(self, message: Message) -> None:
        """Read a message, without nil fields, and with whole floats as integers.

        Some clients send nil for an optional field instead of omitting it (PHP, Perl), and some
        languages have no integers (Lua).
        """
        # True if it contains no lists or maps.
        self.is_simple = _SIMPLE.issuperset(map(type, message.values()))
        if not self.is_simple:
            message = {
                name: int(value) if type(value) is float and value.is_integer() else value
                for name, value in message.items()
                if value is not None
            }
        self.fields = message
        op = message.get("op")
        # None if there is no such operation.
        self.operation = OPERATIONS.get(op) if isinstance(op, str) else None

    def check_depth(self) -> None:
        """Raise UsageError if it is nested more deeply than an error message could show."""
        if not self.is_simple and is_deeper(self.fields, DEPTH_MAX):
            raise UsageError(TOO_DEEP)


def take_next(requests: deque[Request]) -> list[Request]:
    """Remove the next request from `requests`, and those behind it that are carried out with it.

    Programs send thousands of `set`s without waiting. Those that arrive together and differ only in
    key and value are written at once, in a quarter of the time.
    """
    first = requests.popleft()
    taken = [first]
    is_plain = first.operation is key_operations.set_ and first.fields.keys() <= _PLAIN_SET
    if not (requests and is_plain and first.is_simple):
        return taken
    count = len(first.fields)
    common = itemgetter(*(first.fields.keys() - {"id", "key", "value"}))
    values = common(first.fields)
    with suppress(KeyError):
        while requests and len(taken) < BATCH_MAX:
            fields = requests[0].fields
            if len(fields) != count or common(fields) != values:
                break
            taken.append(requests.popleft())
    return taken


class Requests:
    """Carries out the requests of one connection."""

    def __init__(self, node: Node, daemon: DaemonInterface) -> None:
        self.node = node
        self.daemon = daemon
        self._bulk = Bulk()  # requests of this connection that were sent with `more`

    def execute(
        self,
        request: Request,
        now: Instant,
        *,
        others: Sequence[Request] = (),
        may_only_read: bool = False,
    ) -> Result:
        """Carry out one request, and `others` that `take_next` returned with it. Raises
        ScuttledError; then nothing has changed.

        `may_only_read` rejects operations that change something.
        """
        fields, operation = request.fields, request.operation
        context = Context(self.node, self.daemon, now)
        if operation is None:
            raise UsageError(
                f"unknown operation {fields.get('op')!r:.60}",
                hint=f"this is scuttled {__version__}",
            )
        if may_only_read and operation.writes_to(self.node, fields) != NOTHING:
            raise NotPermitted(
                f"{operation.name} is not permitted: [control] read_only lists this user, or the "
                "kernel does not report who you are",
                hint="sudo scuttled config show; after a change: scuttled reload",
            )
        if "hold_ms" in fields:  # any write may have it, and flow control reads it without a check
            number("hold_ms", fields["hold_ms"])
        arguments = operation.read(fields)
        if operation.may_wait:
            level, wait_ms = arguments.pop("wait"), arguments.pop("wait_ms")
            if level is not None:
                return write_and_wait(operation, context, arguments, level, wait_ms)
        if others:
            pairs = [(other.fields.get("key"), other.fields.get("value")) for other in others]
            return operation.run(context, pairs, **arguments)
        if "more" in fields and flag("more", fields["more"]):
            preview = self._bulk.add(operation, arguments, self.node, now)
            return Answer({"held": True, **preview})
        sent = self._bulk.count + self._bulk.failed
        if operation.name == "load" and (sent or "held" in fields):
            bulk, self._bulk = self._bulk, Bulk()
            bulk.check_count(number("held", fields.get("held", sent)))
            bulk.add(operation, arguments, self.node, now)
            return bulk.steps(context, arguments["mode"], dry_run=arguments["dry_run"])
        if operation.name in _OF_CONNECTION:
            return operation.run(context, self, **arguments)
        return operation.run(context, **arguments)

    def close(self, now: Instant) -> None:
        """End what lasts as long as the connection."""
        self.node.registrations.remove(self, now)
        self.daemon.report_run(self, None, False)
        daemon_operations.set_listener(self.node, self, (), now)

    def is_of_bulk(self, request: Request) -> bool:
        """Return whether a request continues or ends a bulk."""
        if request.fields.get("more") or "held" in request.fields:
            return True
        return request.operation is key_operations.load and self._bulk.count > 0

    def ends_bulk_by_state(self, request: Request) -> bool:
        """Return whether a `load` ends a bulk of which this node may skip some changes."""
        fields = request.fields
        is_last = not (fields.get("more") or fields.get("dry_run"))
        return is_last and self._bulk.may_skip(self.node, merges=fields.get("mode") == "merge")

    def note_unwritten(self, request: Request) -> None:
        """Note that a held request was given up. A later `load` must not complete its bulk."""
        self.note_failure(request)
        self._bulk.failed += request.operation is key_operations.load and self._bulk.count > 0

    def note_failure(self, request: Request) -> None:
        """Note that a request has failed. A bulk that it belongs to is then not written."""
        self._bulk.failed += request.fields.get("more") in (True, 1)
