"""Events that every listener on every node receives exactly once (npm ReliableEventEmitter).

    payload:  | kind u8 | length of name u16 BE | name | payload of the event |

A listener's cursor is a version vector (replica/subscription), so it is valid on every node. An
event that is imported, or whose end is moved (node/expiry), is rewritten under another source. But
it keeps the name of its entry, which holds the original source and time. A listener orders and
records such a copy as if it were the original, and so handles only one of them. A listener that
wants only new events has its start time in its cursor, under ANY_SOURCE.

A cursor may name a fold (replica/folds) whose list the node does not have. Imported events up to
the time of that fold then count as processed, since the list may be lost with its cluster. Other
events up to that time wait until the list arrives.
"""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

from scuttled.core.models.entries import MARK, Entries, entry_name, entry_slot, made_at, made_by
from scuttled.core.models.operations import freeing, operation, reading
from scuttled.core.models.payload import pack, unpack
from scuttled.core.replica.change import BYTES, DELETED, KIND_NUMBERS, KINDS, SLOT_AT, Slot, parse
from scuttled.core.replica.folds import is_fold_name
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.signatures import bridged_source
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.subscription import Follower
from scuttled.core.replica.update import (
    SOURCE_BYTES,
    Source,
    Stamp,
    life_of,
    node_of,
    parse_source,
    source_text,
    stamp,
    timestamp_of,
)
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import DataError, UsageError

# --- listeners ---

SCAN_ENTRIES_MAX = 1000  # events that are examined in one call
# The entry in a listener's clock up to which it skips the imported events of all sources.
ANY_SOURCE = Source(bytes(SOURCE_BYTES))
# Limit for cursor entries of authors that are known only from imported events. No fold contains
# them, so the older ones are replaced by ANY_SOURCE.
IMPORTED_AUTHORS_MAX = 128


class Event(NamedTuple):
    """An event that a listener returned."""

    name: str
    kind: str  # text, bytes or json
    payload: bytes
    slot: Slot


def read_event(slot: Slot) -> tuple[str, str, bytes]:
    """Return name, kind and payload of an event. Never fails, even for an invalid one."""
    data = slot.payload
    end = 3 + int.from_bytes(data[1:3], "big")
    kind = KINDS.get(data[0] if data else 0, "bytes")
    return data[3:end].decode("utf-8", "backslashreplace"), kind, data[end:]


def _is_event(slot: Slot) -> bool:
    """Return False for a removal, a drop, and the options of the model."""
    return slot.kind != DELETED and slot.slot.startswith(MARK)


def _is_original(slot: Slot) -> bool:
    """Return True if an event is as its author wrote it, perhaps with another end."""
    is_moved = slot.timestamp == made_at(slot) and node_of(made_by(slot)) == node_of(slot.source)
    return is_moved or made_by(slot) == slot.source


class _EventFollower(Follower):
    """Follows events, and treats a copy like its original."""

    def __init__(self, model: Slots, heard: Mapping[Source, int]) -> None:
        super().__init__(model, heard)
        self._listed = frozenset(heard)
        folds = ((source, time) for source, time in heard.items() if is_fold_name(source))
        self._unknown_folds = [(s, time) for s, time in folds if s not in model.folds.by_name]
        self.has_waited = False  # an event had to wait for the list of such a fold

    def rank(self, record: bytes, source: Source) -> tuple[Stamp, Source]:
        slot = parse(record, source)
        # Copies from npm peers, and those that clock repair has backdated, keep their own rank.
        if _is_event(slot) and life_of(source) and made_at(slot) <= slot.timestamp:
            return stamp(made_at(slot)), made_by(slot)
        return super().rank(record, source)

    def is_noted(self, slot: Slot) -> bool:
        # An import may restore the events before a drop or a removal, under their original times.
        return _is_event(slot)

    def may_be_folded(self, slot: Slot) -> bool:
        """Return True if a fold whose list is missing here may cover the event's original."""
        return made_by(slot) not in self._listed and any(
            time >= made_at(slot) and name not in self.model.folds.by_name
            for name, time in self._unknown_folds
        )

    def has_to_wait(self, record: bytes, source: Source) -> bool:
        if self._unknown_folds:
            slot = parse(record, source)
            if _is_original(slot) and self.may_be_folded(slot):
                self.has_waited = True
                return True
        return super().has_to_wait(record, source)

    def shorten(self, before: int) -> None:
        """Limit the entries of imported authors. All events before that time were returned."""
        times = self.given.copy_times()
        unknown = sorted(
            (time, source)
            for source, time in times.items()
            if time < before and source != ANY_SOURCE
            if not (is_fold_name(source) or self.model.clock[source])
        )
        if len(unknown) > IMPORTED_AUTHORS_MAX:
            for time, source in unknown[: -IMPORTED_AUTHORS_MAX // 2]:
                del times[source]
                times[ANY_SOURCE] = max(time, times.get(ANY_SOURCE, 0))
            self.given = Clock(times, self.model.folds)


class Listener:
    """Reads the events of a model, each exactly once.

    `names` selects events by name; if it is empty, all are returned. `heard` is the cursor at which
    to start.
    """

    def __init__(
        self, model: Slots, names: Collection[str] = (), heard: Mapping[Source, int] | None = None
    ) -> None:
        self.model = model
        # Ends the listener. The code that connects it to a source of wake-ups sets this.
        self.close: Callable[[], object] = lambda: None
        self._names = frozenset(names)
        heard = heard or {}
        self._follower = _EventFollower(model, heard)
        self._first = Clock(heard, model.folds)
        # The times of bridged sources in the first cursor, and the results of `_replaced_until`.
        self._bridged = {source: at for source, at in heard.items() if not life_of(source)}
        self._replaced: dict[Source, int] = {}

    @property
    def has_waited(self) -> bool:
        """True if an event had to wait for the list of a fold that the first cursor names."""
        return self._follower.has_waited

    @property
    def heard(self) -> dict[Source, int]:
        """The cursor as a clock: the time up to which each source was processed."""
        return self._follower.given.copy_times()

    def has_unread(self) -> bool:
        """Return True if `events` may yield something. Cheap."""
        return self._follower.has_unread()

    def events(self) -> Iterator[Event]:
        """Yield the next events, by rank. May yield none although `has_unread`.

        An event counts as processed once it is yielded.
        """
        now_ms = self.model.now_ms()
        for _ in range(SCAN_ENTRIES_MAX):
            slot = self._follower.next_slot()
            if slot is None:
                return
            # Skip events that were removed or have expired.
            if self.model.is_shown(slot, now_ms) and not self._is_repeated(slot):
                event = Event(*read_event(slot), slot)
                if not self._names or event.name in self._names:
                    yield event

    def _is_repeated(self, slot: Slot) -> bool:
        """Return True if the listener has processed this event, or began after it."""
        follower = self._follower
        author, time = made_by(slot), made_at(slot)
        if self._is_repeated_by_npm(slot):
            return True
        if not life_of(slot.source) or slot.timestamp < time:  # the follower has not checked these
            if follower.given.covers(author, time):
                return True
        elif slot.timestamp > time and len(follower.given) > IMPORTED_AUTHORS_MAX:
            follower.shorten(time)
        # A future-dated event is restamped by its writer, and by each node that had accepted it
        # (node/clock_repair). The cursor has a separate entry for the copies of those nodes.
        stand_ins = bridged_source(author, b"\0")  # no npm id has this name
        if follower.given.covers(stand_ins, time):
            return True
        if slot.timestamp < time and node_of(author) != node_of(slot.source):
            follower.given.advance(stand_ins, time)
        if slot.timestamp == time and _is_original(slot):
            return False
        # The first cursor may cover the copy itself: it is a node's clock, or an earlier release's.
        return (
            self._first.covers(slot.source, slot.timestamp)
            or follower.given.covers(ANY_SOURCE, time)
            or follower.may_be_folded(slot)
        )

    def _is_repeated_by_npm(self, slot: Slot) -> bool:
        """Return True if the listener has processed an earlier copy from an npm peer.

        Such a peer sends its events to each node that it connects to, and the last copy may win.
        """
        earlier = self.model.copies.get(slot.slot, ()) if isinstance(self.model, Events) else ()
        # An event that a wrong clock had hidden for a while is listed as its own copy.
        others = (copy for copy in earlier if copy != (slot.source, slot.timestamp))
        if any(self._follower.given.covers(*copy) for copy in others):
            return True
        return not life_of(slot.source) and slot.timestamp <= self._replaced_until(slot)

    def _replaced_until(self, slot: Slot) -> int:
        """Return up to which time the events of a bridged source are copies of processed ones.

        This needs no `Events.copies`, which a restart loses. If the source has replaced the last
        event of another source in the cursor, it has replaced the earlier ones, too.
        """
        if slot.source not in self._replaced:
            lasts = {
                (source, at)
                for source, at in self._bridged.items()
                if (last := self.model.lookup(entry_slot(at, made_by(slot))))
                if last.source == slot.source
            }
            if lasts - {(slot.source, self._bridged.get(slot.source))}:
                # An event that is still here was not replaced, but has the same time by chance.
                lasts -= {(s, timestamp_of(record)) for _, record, s in self.model.log.entries(0)}
            self._replaced[slot.source] = max((at for _, at in lasts), default=0)
        return self._replaced[slot.source]

    def cursor(self) -> str:
        """Return the cursor as text. `read_cursor` reads it on any node."""
        return ",".join(f"{source_text(source)}={time}" for source, time in self.heard.items())


def read_cursor(text: str) -> dict[Source, int]:
    """Return the clock that a cursor contains. Raises UsageError if the text is not a cursor."""
    clock: dict[Source, int] = {}
    try:
        for part in text.split(",") if text else ():
            name, _, time = part.partition("=")
            source = parse_source(name)
            if source is None or not 0 <= int(time) < 2**63 or str(int(time)) != time:
                raise ValueError
            clock[source] = int(time)
    except ValueError:
        raise UsageError(f"invalid event cursor '{text:.80}'") from None
    return clock


# --- the model ---

NAME_BYTES_MAX = 1024
COPIES_MAX = 100_000  # events whose earlier sources are remembered (I7)


def check_name(name: object) -> bytes:
    """Return an event name as bytes. Raises UsageError or DataError if it is not valid."""
    if not isinstance(name, str):
        raise UsageError(f"event name must be a string, not {type(name).__name__}")
    try:
        data = name.encode()
    except UnicodeEncodeError:
        raise DataError(f"event {name!r:.80} is not UTF-8") from None
    if not 1 <= len(data) <= NAME_BYTES_MAX:
        raise DataError(f"invalid event name of {len(data)} bytes (allowed: 1 to {NAME_BYTES_MAX})")
    return data


def event_payload(name: object, kind: int, payload: bytes) -> bytes:
    """Return the payload of an event's slot. Raises UsageError or DataError for an invalid name."""
    data = check_name(name)
    return bytes((kind,)) + len(data).to_bytes(2, "big") + data + payload


class Events(Entries):
    """Events that each listener on each node receives once, even if it was offline."""

    data_type = "events"

    def __init__(self, name: str = "default", author: Author | None = None) -> None:
        super().__init__(name, author)
        # By slot, source and timestamp of the bridged updates that held an event before.
        self.copies: OrderedDict[bytes, tuple[tuple[Source, int], ...]] = OrderedDict()

    def _free(self, slot: bytes, position: int, record: bytes) -> None:
        _, source = self.log.entry(position)
        if not life_of(source):
            self.copies[slot] = (*self.copies.get(slot, ()), (source, timestamp_of(record)))
            if len(self.copies) > COPIES_MAX:
                self.copies.popitem(last=False)
        super()._free(slot, position, record)

    def outranks_nothing(self, record: bytes, source: Source) -> bool:
        """True for the original of an event, which is the first update in its slot."""
        name = entry_slot(timestamp_of(record), source)
        return record[SLOT_AT : SLOT_AT + len(name)] == name

    def put(self, name: str, kind: int, payload: bytes, entry: str = "") -> str:
        """Emit an event. Returns the name of its entry, which never changes."""
        return self.enter(BYTES, event_payload(name, kind, payload), entry)

    def label(self, slot: Slot) -> bytes:
        """Return `name/entry`. The pattern `deploy/` therefore matches all events of that name."""
        name = read_event(slot)[0] + "/" if slot.payload else ""
        return name.encode() + super().label(slot)

    def value(self, slot: Slot) -> tuple[str, bytes]:
        """Return kind and payload of the event."""
        _, kind, payload = read_event(slot)
        return kind, payload

    def to_json(self) -> list[dict[str, Any]]:
        """Return the events, oldest first."""
        return [self._event_json(slot) for slot in self.shown()]

    def to_export(self) -> list[dict[str, Any]]:
        """Return the events with the names of their entries, by which listeners skip known ones."""
        return [{**self._event_json(slot), "entry": entry_name(slot.slot)} for slot in self.shown()]

    def _event_json(self, slot: Slot) -> dict[str, Any]:
        """Return an event as JSON."""
        name, kind, payload = read_event(slot)
        return {"name": name, "payload": unpack(KIND_NUMBERS[kind], payload)}

    def listen(
        self,
        callback: Callable[[str, Any], object],
        *names: str,
        heard: Mapping[Source, int] | None = None,
    ) -> Listener:
        """Call `callback` with name and payload of each event exactly once.

        It is called for the events that are here, and then for new ones as they arrive. `names`
        selects events by name; without names, all are reported. `heard` is the `heard` of an
        earlier listener, whose events are skipped.

        Returns the listener. Its `close` ends it. An exception of the callback is raised again
        where the event came in, after all other events were reported. That event is not repeated.
        """
        listener = Listener(self, names, heard)
        is_dispatching = False

        def dispatch() -> None:
            nonlocal is_dispatching
            if is_dispatching:  # a callback has emitted an event, which the loop below will report
                return
            is_dispatching = True
            errors: list[Exception] = []
            try:
                while listener.has_unread():
                    for event in listener.events():
                        decoded = self._event_json(event.slot)
                        try:
                            callback(decoded["name"], decoded["payload"])
                        except Exception as error:
                            errors.append(error)
            finally:
                is_dispatching = False
            if errors:
                raise errors[0]

        dispatch()  # before it is registered: if this raises, the caller has no listener to close
        listener.close = self.observed.readers.add(dispatch).close
        return listener

    @operation
    def emit(self, name: str, payload: Any = None, entry: str = "") -> str:
        """Emit an event to every listener on every node. Returns the name of its entry.

        `entry` is its name in an export: listeners that have processed that entry skip this one.
        """
        check_name(name)
        kind, data = pack(payload)
        return self.put(name, kind, data, entry)

    @freeing
    def remove(self, entry: str) -> bool:
        """Withdraw an event where it was not received yet. Returns whether it existed."""
        return self.take_out(entry)

    @reading
    def events(self, name: str = "") -> list[dict[str, Any]]:
        """Return all events, or those with one name, oldest first."""
        return [event for event in self.to_json() if name in ("", event["name"])]

    @reading
    def size(self) -> int:
        """Return the number of events."""
        return self.count_shown()
