"""Writes that the state of this node decides, while that state is known to be old. Pure.

A write *uses the state* if that decides whether it is made or skipped: a condition, the deletion of
a key that looks absent, most calls. The server holds such a write until the node is ready
(core/node/catch_up). A blank node that knows of a cluster is never ready for it, since all of that
cluster's keys look absent. A client that reads first and then decides sends `for_write` with the
read, which is held in the same way.

A node that has only addresses of peers may be the first of its cluster, and has to keep working.
It holds a write for a while, in case it is not, and then carries it out with a warning.
"""

from collections import deque
from collections.abc import Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any

from scuttled.api import protocol
from scuttled.api.limits import BEHIND_S, READY_WAIT_S
from scuttled.api.services import DRAIN_PREFIX, LEASE_PREFIX
from scuttled.core.models.counter import Counter
from scuttled.core.models.doc import Doc
from scuttled.core.models.events import Events
from scuttled.core.models.log import Log
from scuttled.core.models.map import Map
from scuttled.core.models.operations import operations
from scuttled.core.models.registry import MODELS
from scuttled.core.models.sequence import Sequence
from scuttled.core.models.set import Set
from scuttled.core.models.value import Value
from scuttled.core.node.catalog import is_dropped
from scuttled.core.node.catch_up import NOT_CAUGHT_UP
from scuttled.core.node.node import DEFAULT_MODEL, Node
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.daemon.control.backpressure import max_delay_s
from scuttled.daemon.control.operation import NOTHING, Answer, Fields, Result, Work
from scuttled.daemon.control.requests import Request, Requests
from scuttled.daemon.control.watch import any_matcher
from scuttled.errors import TimedOut, UsageError
from scuttled.util.instant import Instant

# --- which requests use the state ---
#
# These functions see requests before they are checked, so a field may have any type.

# Calls that write the same, whatever the model holds. Any other one that writes uses the state.
_UNCONDITIONAL = frozenset(
    (Map.set, Counter.add, Log.append, Events.emit, Value.set, Set.add, Doc.add,
     Sequence.push, Sequence.unshift)
)  # fmt: skip


def _is_conditional(fields: Fields) -> bool:
    """Return whether a request writes only keys that are absent."""
    if fields.get("op") == "set":
        return bool(fields.get("if_absent"))
    return fields.get("op") == "load" and fields.get("mode") == "missing"


def _model_name(request: Request) -> str:
    defaults = request.operation.defaults if request.operation is not None else {}
    return str(request.fields.get("model", defaults.get("model", "")))


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


def _call_uses_state(model: Scuttlebutt | None, name: str, args: list[Any]) -> bool:
    classes = MODELS.values() if model is None else [type(model)]
    if not any(name in known and known[name].writes for known in map(operations, classes)):
        return False
    method = None if model is None else getattr(type(model), name, None)
    if method is Doc.put:  # null deletes a field if it exists
        return any(isinstance(arg, dict) and None in arg.values() for arg in args)
    if method is Sequence.text:  # without a text it only reads
        return any(arg is not None for arg in args)
    return not (callable(method) and method in _UNCONDITIONAL)


def uses_state(node: Node, request: Request) -> bool:
    """Return whether what this node holds now would decide the result of a write."""
    fields = request.fields
    op = fields.get("op")
    if op == "set":
        return bool(fields.get("if_absent") or fields.get("if_rev"))
    if fields.get("for_write") or _is_conditional(fields):
        return True
    if fields.get("dry_run") or (fields.get("more") and op != "load"):
        return False
    if op == "merge" or (op == "model_create" and ("ttl_ms" in fields or "keep_ms" in fields)):
        return True
    if op not in ("del", "load", "call", "model_create", "model_drop"):
        return False

    model = node.catalog.all.get(_model_name(request))
    if op == "call":
        return _call_uses_state(model, str(fields.get("operation")), _list(fields.get("args")))
    if op in ("model_create", "model_drop"):
        return model is None or is_dropped(model)
    keys = model if isinstance(model, Map) else ()
    deleted = _list(fields.get("keys" if op == "del" else "delete"))
    merged = _list(fields.get("pairs"))[::2] if fields.get("mode") == "merge" else []
    return (
        bool(fields.get("if_rev"))
        or any(key not in keys for key in deleted)
        or any(key in keys for key in merged)
    )


# --- for how long they wait ---


def is_settled(node: Node, now: Instant) -> bool:
    """Return whether the state of the node may decide a write."""
    catch_up = node.catch_up
    return not catch_up.check(now) or (catch_up.is_ready and not catch_up.lacks_cluster(now))


class Verdict(Enum):
    """What happens next to a write that uses the state."""

    WAIT = auto()
    WRITE = auto()
    FAIL = auto()


@dataclass(slots=True, eq=False)
class Held:
    """A request that waits for the node, or behind one that does."""

    request: Request
    deadline_s: float  # when its client stops waiting (monotonic)
    # True if it waits until the node is ready even if that may be the first of its cluster.
    insists: bool
    can_wait: bool  # False for clients before 0.4.0, which expect no error at the deadline
    uses_state: bool  # once True, it stays so
    size: int  # bytes of memory, roughly
    is_cancelled: bool = False


HELD_BYTES_MAX = 16 << 20  # per connection; above it, no more requests are read
_REQUEST_BYTES = 1000  # of memory, besides the content
_SEARCHED_KEYS_MAX = 1000  # held keys that are compared with the pattern of a read
# Operations that read nothing but their model, besides `list` and `history`.
_READS = frozenset(("get", "call", "tally", "watch", "on", "dump", "model_info"))


class HeldRequests:
    """The requests of one connection that wait for the node, in their order.

    Later requests wait behind them, except for reads whose answers they can't change. If the
    connection `is_shared` by independent tasks, only writes that may change the same keys wait.
    """

    def __init__(self, node: Node, operations: Requests) -> None:
        self._node = node
        self._operations = operations
        self.is_shared = False
        self.is_kept_alive = False  # the client waits for as long as it receives empty frames
        self.size = 0  # of all held requests; 0 if there are none
        self._queue: list[Held] = []
        # The held requests by id, and the keys that they may write by model (None: any).
        self._by_id: dict[object, Held] = {}
        self._keys: dict[str, set[str | None]] = {}
        # True if one of them may change more than `_keys` shows: a bulk, a service, a setting.
        self._has_other_effects = False
        # The requests that `release` has returned, until `admit` sees them again.
        self._released: dict[Request, Held] = {}
        self._has_cancelled = False
        # True if the client has left or the daemon stops. Then writes that use the state fail.
        self._is_given_up = False

    @property
    def is_in_use(self) -> bool:
        """True if each request has to pass `admit`, even if the node has caught up."""
        return bool(self._queue or self._released)

    def admit(self, request: Request, now: Instant) -> Verdict:
        """Judge the next request. With WAIT, it is kept here."""
        node = self._node
        held = self._released.pop(request, None) if self._released else None
        is_behind = bool(self._queue) and self._is_behind(request)
        is_by_state = (held is not None and held.uses_state) or self._uses_state(request, now)
        if held is None:
            if not is_behind and (not is_by_state or is_settled(node, now)):
                return Verdict.WRITE
            held = self._hold(request, now)
        held.uses_state = is_by_state
        verdict = self._verdict(held, now, is_settled=is_settled(node, now))
        if is_behind or verdict is Verdict.WAIT:
            self._queue.append(held)
            self.size += held.size
            if type(request_id := request.fields.get("id")) is int:
                self._by_id[request_id] = held
            keys = set(self._written(request))
            self._keys.setdefault(_model_name(request), set()).update(keys)
            if self._operations.is_of_bulk(request) or (self._writes(request) and not keys):
                self._has_other_effects = True
            return Verdict.WAIT
        return verdict

    def cancel(self, request_id: object) -> Request | None:
        """Drop the held request with that id, and return it. Return None if there is none."""
        held = self._by_id.pop(request_id, None) if type(request_id) is int else None
        if held is None:
            return None
        held.is_cancelled = self._has_cancelled = True
        return held.request

    def release(self, requests: deque[Request], now: Instant, *, gives_up: bool) -> None:
        """Move all held requests back to `requests`, unless none of them could go on."""
        self._is_given_up |= gives_up
        settled = is_settled(self._node, now)
        verdicts = (self._verdict(h, now, is_settled=settled) for h in self._queue if h.uses_state)
        if self._has_cancelled or any(verdict is not Verdict.WAIT for verdict in verdicts):
            self._released = {held.request: held for held in self._queue if not held.is_cancelled}
            requests.extend(self._released)
            self._queue, self._by_id, self._keys = [], {}, {}
            self.size, self._has_cancelled, self._has_other_effects = 0, False, False

    def _uses_state(self, request: Request, now: Instant) -> bool:
        op = request.fields.get("op")
        if op in ("del", "load") and is_settled(self._node, now):
            return False  # it no longer matters, and would take a lookup of each key
        return uses_state(self._node, request) or (
            op == "load" and self._operations.ends_bulk_by_state(request)
        )

    def _hold(self, request: Request, now: Instant) -> Held:
        fields = request.fields
        # An older client can't wait for longer than `hold_ms`, and expects no error then.
        can_wait = self.is_kept_alive or "ready_ms" in fields or "hold_ms" not in fields
        limit_ms = fields.get("ready_ms" if can_wait else "hold_ms")
        limit_s = max_delay_s(limit_ms / 1000) if type(limit_ms) is int else READY_WAIT_S
        try:
            size = len(protocol.encode(fields))
        except ValueError:  # it is nested too deeply
            size = protocol.FRAME_BYTES_MAX
        deadline_s = now.mono_s + min(limit_s, READY_WAIT_S)
        insists = can_wait and _is_conditional(fields)
        size += _REQUEST_BYTES
        return Held(request, deadline_s, insists, can_wait, uses_state=False, size=size)

    def _verdict(self, held: Held, now: Instant, *, is_settled: bool) -> Verdict:
        if held.uses_state and self._is_given_up:
            return Verdict.FAIL
        if is_settled or not held.uses_state:
            return Verdict.WRITE
        catch_up = self._node.catch_up
        is_late = now.mono_s >= held.deadline_s
        if not held.insists and (is_late or catch_up.waited_s >= BEHIND_S):
            # A new model destroys nothing, and a program may need it for its other writes.
            is_harmless = held.request.fields.get("op") == "model_create"
            if is_harmless and (is_late or catch_up.is_blank):
                return Verdict.WRITE
            if catch_up.is_blank and not catch_up.lacks_cluster(now):
                return Verdict.WRITE
            # Without a link, the write would be made after BEHIND_S, which this client can't await.
            if not (held.can_wait or catch_up.is_blank or catch_up.is_in_progress):
                return Verdict.WRITE
        return Verdict.FAIL if is_late else Verdict.WAIT

    def _writes(self, request: Request) -> bool:
        operation = request.operation
        return operation is not None and operation.writes_to(self._node, request.fields) != NOTHING

    def _written(self, request: Request) -> Iterator[str | None]:
        """Yield the keys that a request may write, or None for anything in its model."""
        fields, operation = request.fields, request.operation
        if fields.get("op") == "set":
            yield str(fields.get("key"))
        elif fields.get("op") == "del":
            yield from map(str, _list(fields.get("keys")))
        elif fields.get("op") == "load" and not (
            fields.get("changes") or self._operations.is_of_bulk(request)
        ):
            yield from map(str, _list(fields.get("pairs"))[::2] + _list(fields.get("delete")))
        elif operation is not None and "model" in operation.checks:
            # A call counts even if its model has not arrived yet.
            is_call = operation.name == "call"
            if self._writes(request) or (is_call and uses_state(self._node, request)):
                yield None

    def _is_behind(self, request: Request) -> bool:
        """Return whether a request has to wait for those that are held."""
        if not self.is_shared:
            return self._has_other_effects or not self._reads_other_keys(request)
        held, keys = self._keys.get(_model_name(request)), set(self._written(request))
        return bool(held and keys and (None in keys or None in held or not keys.isdisjoint(held)))

    def _reads_other_keys(self, request: Request) -> bool:
        """Return whether a request only reads, and nothing that a held one may write."""
        fields = request.fields
        op = request.operation.name if request.operation is not None else ""
        if op in ("hello", "cancel"):
            return True
        name = _model_name(request)
        patterns = _list(fields.get("patterns")) if op == "watch" else []
        if op == "services":
            name, patterns = DEFAULT_MODEL, [LEASE_PREFIX, DRAIN_PREFIX]
        elif op in ("list", "history"):
            patterns = [fields.get("pattern", "")]
        elif op not in _READS or [*self._written(request)]:
            return False
        if not name:  # a watch of all models
            return False
        if not (held := self._keys.get(name)):
            return True
        if None in held or name not in self._node.models:  # a held write may create the model
            return False
        if op == "get" and "key" in fields:
            return str(fields["key"]) not in held
        if len(held) <= _SEARCHED_KEYS_MAX:
            with suppress(UsageError):
                matches = any_matcher([*map(str, patterns)])
                return not any(matches(str(key).encode("utf-8", "replace")) for key in held)
        return False


# --- answers ---


def not_written(node: Node) -> TimedOut:
    """Return the error for a write that was held in vain."""
    why = f"{NOT_CAUGHT_UP}: {missing}" if (missing := node.catch_up.missing) else "it was given up"
    message = f"not written: the result depends on what the cluster holds, but {why}"
    return TimedOut(message, hint="scuttled status")


def early_warning(node: Node, request: Request) -> str:
    """Return the warning for a request that is carried out before the node has caught up, or ""."""
    catch_up, fields = node.catch_up, request.fields
    if uses_state(node, request):
        effect = "its keys may be outdated"
        if catch_up.is_blank:
            effect = "keys that exist there count as absent"
        return f"{NOT_CAUGHT_UP}, so {effect}: {catch_up.missing}"
    if not catch_up.is_blank or fields.get("op") not in ("set", "load", "emit"):
        return ""
    # The first write to a model can't get the TTL that the model has in the cluster.
    name = _model_name(request)
    model = node.catalog.all.get(name)
    is_known = model is not None and len(model.clock) > 0
    if "more" in fields or "held" in fields or fields.get("ttl_ms") or is_known:
        return ""
    return f"{NOT_CAUGHT_UP}, so a --ttl or --keep that model {name:.80} has there does not apply"


def with_warning(result: Result, warning: str, node: Node) -> Result:
    """Add a warning and the node's standing to the answer of a request."""
    standing = node.catch_up.standing.value

    def warned(answer: Answer) -> Answer:
        text = "; ".join(filter(None, (answer.ok.get("warning"), warning)))
        return answer._replace(ok={**answer.ok, "warning": text, "standing": standing})

    def later(work: Work) -> Work:
        return warned((yield from work))

    if isinstance(result, Generator):
        return later(result)
    return warned(result) if isinstance(result, Answer) else result
