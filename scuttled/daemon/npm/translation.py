"""Translation between npm's changes, lines and ids, and ours.

    map      Model, expiry-model       ["key", value]; null deletes
    value    r-value                   the bare value
    events   ReliableEventEmitter      ["name", argument, ...]
    log      any other                 each change is an entry, unmodified

Some names and values that are harmless here would crash an npm peer's process or corrupt its state,
at once and again at each start, since they are stored. npm keeps everything in plain objects, which
inherit from Object.prototype, and reports everything through EventEmitters, which throw at an
`error` event without a listener. Each rule was observed with the real packages (node 20): the whole
table of names and values was tried on every type, alone and as a part of a scuttlebucket. See
docs/reference/npm.md, "Unshared updates".

Times are exact in both directions, with one exception. If an npm peer brings an update of the
cluster to a node that lacks it, the copy is stored 1/4096 ms earlier. The original then replaces
it, with its TTL.
"""

import json
from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from scuttled.core.models.entries import entry_slot
from scuttled.core.models.events import event_payload, read_event
from scuttled.core.models.map import key_slot
from scuttled.core.models.payload import pack, unpack
from scuttled.core.replica.change import BYTES, DELETED, JSON, KIND_NUMBERS, Slot
from scuttled.core.replica.signatures import bridged_source
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import (
    TICKS_PER_MS,
    TIMESTAMP_MAX,
    Source,
    life_of,
    parse_source,
    source_text,
)
from scuttled.errors import DataError, RemoteProtocolError, UsageError
from scuttled.util.json_depth import DEPTH_MAX, nesting
from scuttled.util.printable import has_control
from scuttled.util.strict_json import read_json
from scuttled.util.units import a_model


class Untranslatable(DataError):
    """A change that one of the two protocols cannot express, with the reason."""


# --- what crashes an npm process -----------------------------------------------------------------

# `store["constructor"]` is a function, where npm expects an update or undefined.
INHERITED = frozenset(
    (
        "__proto__ constructor hasOwnProperty isPrototypeOf propertyIsEnumerable toLocaleString "
        "toString valueOf __defineGetter__ __defineSetter__ __lookupGetter__ __lookupSetter__"
    ).split()
)
# Events that npm's own code uses internally, on the same emitter that reports the user's events:
# `error` throws, `dispose` ends all streams, `_update` is forwarded as if it were an update.
INTERNAL = frozenset(
    (
        "error dispose _update _remove newListener removeListener old_data unverified_data "
        "unstream unclone"
    ).split()
)
# node's JSON.stringify throws between 4,000 and 6,000 levels. Python reads up to 1,000, minus the
# depth of its call stack. A value that Python can't read would be sent as text.
NESTING_MAX = 800


def check_name(role: str, name: object, harmful: frozenset[str] = INHERITED) -> None:
    """Raise Untranslatable if a name would harm an npm process."""
    if isinstance(name, str) and name in harmful:
        raise Untranslatable(f"the {role} {name}, which would crash or corrupt an npm process")


def _property_names(change: Any) -> Iterator[object]:
    """Yield what some npm type would use as the name of a property."""
    match change:
        case dict():
            yield from change
        case [str(row), dict(fields), *_]:  # crdt
            yield from (row, *fields)
        case [str(row), *_]:
            yield row
    for step in change if isinstance(change, list) else ():
        match step:
            case [[*path], *_]:  # gossip-object: [[[path, ...], value], ...]
                yield from path


def _check_entry(change: Any, *, native: bool) -> None:
    """Raise Untranslatable if this entry of a log would harm an npm process.

    A log may be of any type at npm, so the entry must be safe for every type that we know. An entry
    written by an npm peer has proven to be harmless there. Those written in this cluster (`native`)
    have to meet more rules.
    """
    for name in _property_names(change):
        check_name("name", name)
    if not native:
        return
    match change:
        case {"push": int() | float() | str() as pushed} if pushed:
            # append-only: Object.defineProperty throws.
            raise Untranslatable(
                'an entry {"push": ...} whose value is neither an object nor a list'
            )
        case [_, {"error": _}, *_]:  # crdt emits an event for each field
            raise Untranslatable("a row's field named error, which would crash an npm process")
        case dict() | list():
            pass
        case _:
            raise Untranslatable(
                "an entry that is neither an object nor a list, as npm's changes are"
            )


# --- where an npm update comes from --------------------------------------------------------------


def id_bytes(npm_id: str) -> bytes:
    """Return an id as UTF-8. Raises Untranslatable if it contains half of a surrogate pair."""
    try:
        return npm_id.encode()
    except UnicodeEncodeError:
        raise Untranslatable("an id that is not UTF-8") from None


class Origin(NamedTuple):
    """What is stored of an npm update in addition to its change.

    origin:  | life, see Bridge.source u32 BE | length u16 BE | id | [signature, arguments] |
    """

    id: str  # "" if the update is not from npm
    signature: Any = None
    arguments: int = 1  # of an event

    @classmethod
    def of(cls, slot: Slot) -> "Origin":
        """Return the origin of a slot.

        Invalid data, which another node may have written, counts as no origin.
        """
        try:
            size = int.from_bytes(slot.origin[4:6], "big")
            id_ = slot.origin[6 : 6 + size].decode()
            signature, arguments = json.loads(slot.origin[6 + size :])
        except (ValueError, TypeError, RecursionError):
            return cls("")
        return cls(id_, signature, arguments if type(arguments) is int else 1)

    def to_bytes(self, life: int) -> bytes:
        """Encode the origin. Raises Untranslatable if the id and the signature are too long."""
        name = id_bytes(self.id)
        data = life.to_bytes(4, "big") + len(name).to_bytes(2, "big") + name
        data += json.dumps([self.signature, self.arguments]).encode()
        if len(data) > 0xFFFF:
            raise Untranslatable(f"id and signature of {len(data)} bytes, at most {0xFFFF}")
        return data


def npm_id(slot: Slot) -> str:
    """Return the id of an update's author, as npm peers see it."""
    bridged = slot.origin and not life_of(slot.source)
    return (Origin.of(slot).id if bridged else "") or source_text(slot.source)


def is_native(slot: Slot) -> bool:
    """Return True if a node of this cluster wrote the update, not an npm peer."""
    return parse_source(npm_id(slot)) is not None


# --- one translation for each type ---------------------------------------------------------------

# JavaScript writes longer whole numbers with an exponent.
NUMBER_DIGITS_MAX = 21


class Translated(NamedTuple):
    """An npm change in the form of our models."""

    slot: bytes
    kind: int
    payload: bytes
    arguments: int = 1  # number of arguments of an event


class Dialect(NamedTuple):
    """Translates one data type in both directions.

    `from_npm(change, ticks, source)` raises DataError or UsageError for a change that it can't
    convert. `to_npm(slot, shown)` raises Untranslatable; `shown` is False for a slot that is
    deleted or expired.
    """

    from_npm: Callable[[Any, int, Source], Translated]
    to_npm: Callable[[Slot, bool], Any]


def _pack(value: Any) -> tuple[int, bytes]:
    if isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:  # half of a surrogate pair, which only JSON can hold
            return JSON, json.dumps(value).encode()
    return pack(value)


def _unpack(kind: int, payload: bytes) -> Any:
    if kind == BYTES:
        raise Untranslatable("a binary value, which JSON can't represent")
    if kind == JSON:
        depth, _ = nesting(payload)
        if depth > NESTING_MAX:
            raise Untranslatable(f"a value nested {depth} deep, at most {NESTING_MAX}")
    return unpack(kind, payload)


def property_name(value: Any) -> Any:
    """Return a number or boolean as JavaScript writes it in the name of a property.

    Any other value is returned unchanged.
    """
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        text = str(value)
        return text if len(text.lstrip("-")) <= NUMBER_DIGITS_MAX else value
    if isinstance(value, float):
        text = repr(value).removesuffix(".0")
        return text if "e" not in text else value
    return value


def _map_from_npm(change: Any, ticks: int, source: Source) -> Translated:
    match change:
        case [key, value] if key != "__proto__":
            packed = (DELETED, b"") if value is None else _pack(value)
            return Translated(key_slot(property_name(key)), *packed)
    raise Untranslatable('a change that is not ["key", value]')


def _map_to_npm(slot: Slot, shown: bool) -> Any:
    key = slot.slot.decode()
    if key == "__proto__":
        raise Untranslatable("the key __proto__, which npm refuses")
    return [key, _unpack(slot.kind, slot.payload) if shown else None]


def _entry_from_npm(change: Any, ticks: int, source: Source) -> Translated:
    return Translated(entry_slot(ticks, source), *_pack(change))


def _entry_to_npm(slot: Slot, shown: bool) -> Any:
    if not shown:
        raise Untranslatable("a removed or expired entry")
    return _unpack(slot.kind, slot.payload)


def _log_entry_to_npm(slot: Slot, shown: bool) -> Any:
    change = _entry_to_npm(slot, shown)
    _check_entry(change, native=is_native(slot))
    return change


def _event_from_npm(change: Any, ticks: int, source: Source) -> Translated:
    if not isinstance(change, list) or not change:
        raise Untranslatable('a change that is not ["name", argument, ...]')
    name, *arguments = change
    count = len(arguments)
    kind, payload = _pack(arguments[0] if count == 1 else arguments if count else None)
    data = event_payload(property_name(name), kind, payload)
    return Translated(entry_slot(ticks, source), BYTES, data, count)


def _event_to_npm(slot: Slot, shown: bool) -> Any:
    if not shown:
        raise Untranslatable("a removed or expired event")
    name, kind, payload = read_event(slot)
    check_name("event name", name, INHERITED | INTERNAL)
    value = _unpack(KIND_NUMBERS[kind], payload)
    count = Origin.of(slot).arguments
    if count != 1 and isinstance(value, list) and len(value) == count:
        return [name, *value]
    return [name] if value is None and count == 0 else [name, value]


DIALECTS = {
    "map": Dialect(_map_from_npm, _map_to_npm),
    "value": Dialect(_entry_from_npm, _entry_to_npm),
    "events": Dialect(_event_from_npm, _event_to_npm),
    "log": Dialect(_entry_from_npm, _log_entry_to_npm),
}


def dialect(model: Slots) -> Dialect:
    """Return the dialect of a model. Raises UsageError if npm has no equivalent of its type."""
    if model.data_type not in DIALECTS:
        raise UsageError(
            f"model '{model.name}' is {a_model(model.data_type)}; npm knows {', '.join(DIALECTS)}"
        )
    return DIALECTS[model.data_type]


# --- the wire format of npm scuttlebutt (stream-serializer 1.1.2): one JSON text per line ---
#
#     header   {"id":"A","clock":{"A":1795401318666.002},"meta":...}
#     update   [change, timestamp, source], with security [change, timestamp, source, signature]
#     "SYNC"   the end of the history
#
# Lines are split at 0x0A only, because U+2028 may occur in a text. They are decoded as a whole,
# because a character may arrive in two pieces (npm decodes the pieces). Input that would crash npm
# only ends one connection here.


# Longest line that is read. It is also the longest that is sent, since npm echoes it.
LINE_BYTES_MAX = 1 << 20
ID_CHARS_MAX = 256
# Sources that are remembered in one conversation.
SOURCES_MAX = 20_000
SYNC = b'"SYNC"\n'


class SkippedLine(NamedTuple):
    """A line that was skipped although it may be valid npm, and the reason."""

    reason: str


TOO_LONG = SkippedLine(f"a line of more than {LINE_BYTES_MAX} bytes")


class LineDecoder:
    """Decodes a stream of bytes into messages. Raises RemoteProtocolError at an invalid line.

    A line that only exceeds our limits is skipped. If it ended the conversation, the peer would
    send it again after each reconnect, and nothing after it would ever arrive.
    """

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._dropping = False  # the rest of a line that was too long is skipped

    def feed(self, data: bytes) -> Iterator[Any]:
        """Yield the messages that `data` completes."""
        self._buffer += data
        *lines, self._buffer = self._buffer.split(b"\n")
        for line in lines:
            if not self._dropping:
                yield TOO_LONG if len(line) > LINE_BYTES_MAX else _read_line(bytes(line))
            self._dropping = False
        if len(self._buffer) > LINE_BYTES_MAX and not self._dropping:
            self._dropping = True
            yield TOO_LONG
        if self._dropping:
            self._buffer.clear()


def _read_line(line: bytes) -> Any:
    try:
        return read_json(line)  # rejects NaN and Infinity, for which JavaScript sends null
    except RecursionError:
        _, still_open = nesting(line)
        if not still_open:  # JavaScript has no such limit
            return SkippedLine(f"a line that is nested too deeply (at most {DEPTH_MAX} levels)")
        problem = f"nested too deeply (at most {DEPTH_MAX} levels)"
    except ValueError:
        problem = "not JSON"
    excerpt = line[:60].decode("utf-8", "backslashreplace")
    raise RemoteProtocolError(f"line is {problem}: {excerpt!r}")


def write_line(message: Any) -> bytes:
    """Return a message as a line, formatted like JSON.stringify: no blanks, minimal escapes.

    Raises ValueError at a number that is not finite, and RecursionError if nested too deep.
    """
    text = json.dumps(message, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
    try:
        return text.encode() + b"\n"
    except UnicodeEncodeError:  # half of a surrogate pair, which JSON can hold only as an escape
        return json.dumps(message, separators=(",", ":"), allow_nan=False).encode() + b"\n"


def is_id(value: object) -> bool:
    """Return True if npm accepts `value` as the name of a source.

    This node also limits its length, and rejects control characters.
    """
    is_name = isinstance(value, str) and 0 < len(value) <= ID_CHARS_MAX and value != "__proto__"
    return is_name and not has_control(str(value))


def to_ticks(value: object) -> int | None:
    """Return npm's milliseconds in ticks, or None if `value` is not a time or is finer than a tick.

    For current dates, a double has steps of 1/4096 ms, which is one tick. So nothing is lost.
    """
    if type(value) not in (int, float) or not 0 < value <= TIMESTAMP_MAX:  # type: ignore[operator]
        return None
    ticks = value * TICKS_PER_MS  # type: ignore[operator]
    return int(ticks) if ticks <= TIMESTAMP_MAX and ticks == int(ticks) else None


def to_npm_time(ticks: int) -> int | float:
    """Return ticks as npm writes a time: a whole number of milliseconds has no decimal point."""
    ms, fraction = divmod(ticks, TICKS_PER_MS)
    return ticks / TICKS_PER_MS if fraction else ms


def read_clock(header: dict[str, Any]) -> dict[str, int]:
    """Return the clock in a header, in ticks. Raises RemoteProtocolError if there is none.

    A single invalid time is ignored. In npm it would silence that source.
    """
    clock = header.get("clock")
    if not isinstance(clock, dict) or not is_id(header.get("id")):
        raise RemoteProtocolError("header has no valid id or clock")
    times = {source: to_ticks(time) for source, time in clock.items() if is_id(source)}
    return {source: ticks for source, ticks in times.items() if ticks is not None}


# --- how updates are named on npm's side, and which of them a peer has ---
#
# npm drops every update that is not later than the last one of its id. So an update that comes late
# is sent under an alias: its id followed by as many `~` as needed. The consequences:
#
#     an id starts again, empty, at another daemon    all peers get what it wrote before, itself too
#     one id is connected to two daemons              each event is delivered once
#     two peers have one id                           all others get both; each of the two misses
#                                                     older updates of the other
#     the clock of a peer was set back                its new updates are accepted under an alias
#     a peer was away                                 it gets late updates, unless the daemon was
#                                                     restarted meanwhile
#     a peer has only the later half of an id         it misses the rest: its header covers both

ALIAS = "~"
# Aliases of one id. There must be one for each node that receives updates of it at one time.
ALIASES_MAX = 16


def base_id(npm: str) -> str:
    """Return the id that an alias belongs to, or `npm` itself if it is not an alias."""
    return npm.rstrip(ALIAS) or npm


def entry_source(npm: str) -> Source:
    """Return the source that names the entries of an npm id. It is the same on all nodes."""
    return bridged_source(Source(b""), id_bytes(base_id(npm)))


RECENT_MAX = 4096  # updates; they take about half a megabyte


class RecentUpdates:
    """The last RECENT_MAX updates that went over one connection, in either direction (I7).

    npm's clock of an id means "I have all of it up to there". That is true of an id that lives in
    one place. The updates of an id that is connected to two daemons reach a third one by two paths,
    so a peer that has the later updates may lack the earlier ones. Therefore updates are remembered
    one by one, long enough for gossip to bring those of the other path.
    """

    def __init__(self) -> None:
        self._recent: OrderedDict[int, tuple[str, int]] = OrderedDict()
        # By id: the latest time of an update that was dropped from `_recent`.
        self._evicted_upto: dict[str, int] = {}
        # Entries that the peer has removed, or has under another name.
        self._removed: OrderedDict[bytes, None] = OrderedDict()

    def add(self, npm: str, ticks: int, slot: bytes, part: str) -> None:
        """Record an update that was sent or received."""
        self._recent[hash((npm, ticks, slot, part))] = (npm, ticks)
        while len(self._recent) > RECENT_MAX:
            _, (old_id, old_ticks) = self._recent.popitem(last=False)
            self._evicted_upto[old_id] = max(old_ticks, self._evicted_upto.get(old_id, 0))

    def has(self, npm: str, ticks: int, slot: bytes, part: str) -> bool:
        """Return True if the update was certainly sent or received."""
        return hash((npm, ticks, slot, part)) in self._recent

    def may_have(self, npm: str, ticks: int) -> bool:
        """Return True if the update may have been sent or received before `_recent` begins."""
        return ticks <= self._evicted_upto.get(npm, 0)

    # append-only crashes when it is asked to remove an entry that it does not have, or the same one
    # again. A peer that was offline never learns of a removal, and others never learn of what it
    # removed. So a removal is sent only for an entry that went over this very connection, under its
    # own name, and was not removed since.

    def mark_removed(self, slot: bytes) -> None:
        self._removed[slot] = None
        while len(self._removed) > RECENT_MAX:  # an entry always precedes its removal
            self._removed.popitem(last=False)

    def is_removed(self, slot: bytes) -> bool:
        return slot in self._removed


def is_push(change: Any) -> bool:
    return isinstance(change, dict) and bool(change.get("push"))


def removed_slot(change: Any, *, native: bool) -> bytes | None:
    """Return the slot of the entry that `{"remove": "SOURCE:MILLISECONDS"}` names, else None.

    Raises Untranslatable if a removal written in this cluster (`native`) names no possible entry. A
    change of an npm peer may be of another type, in which `remove` has another meaning.
    """
    if not isinstance(change, dict) or not change.get("remove") or is_push(change):
        return None
    name = change["remove"]
    source, _, time = name.rpartition(":") if isinstance(name, str) else ("", "", "")
    try:
        ticks = to_ticks(float(time) if "." in time else int(time))
    except ValueError:
        ticks = None
    if ticks is not None and is_id(source):
        return entry_slot(ticks, parse_source(source) or entry_source(source))
    if native:
        raise Untranslatable("a removal that does not name an entry as SOURCE:MILLISECONDS")
    return None
