"""Operations on keys, values and events."""

from collections import Counter
from collections.abc import Sequence
from itertools import chain, islice
from typing import Annotated, Any

from scuttled.api.limits import PATTERNS_MAX, TTL_MS_MAX
from scuttled.api.patterns import prefix_of
from scuttled.api.protocol import Times
from scuttled.api.rows import ChangeRow, CountRow, KeyRow
from scuttled.api.watching import split_cursor
from scuttled.core.models.events import ANY_SOURCE, Events, Listener, check_name, read_cursor
from scuttled.core.models.map import Map, key_slot, loss_warning
from scuttled.core.models.payload import check_value
from scuttled.core.models.registry import MODELS, dump_value, make_model
from scuttled.core.node.catalog import is_dropped
from scuttled.core.node.node import DEFAULT_MODEL, Node
from scuttled.core.replica.change import (
    CLEAR,
    KIND_BITS,
    KINDS,
    OWN,
    SLOT_BYTES_MAX,
    Slot,
    make_change,
    parse,
    slot_of,
)
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import TICKS_PER_MS, TIMESTAMP_MAX, source_text, timestamp_of
from scuttled.daemon.control.bulk_load import MODES, STEP_ENTRIES, Bulk
from scuttled.daemon.control.operation import (
    NOTHING,
    Answer,
    Context,
    Event,
    Fields,
    Part,
    Parts,
    Stream,
    Work,
    between,
    control_operation,
    one_of,
    search,
)
from scuttled.daemon.control.watch import (
    ROWS_BYTES,
    ROWS_MAX,
    SCAN_ENTRIES_MAX,
    Match,
    Watch,
    check_clocks,
    live_row,
    log_of,
    matcher,
    text_of,
)
from scuttled.errors import DataError, Refused, UsageError
from scuttled.util.instant import Instant
from scuttled.util.units import a_model

MODEL_BYTES_MAX = 768 << 10  # of a model that is read as one value
KEY_JSON_BYTES = 8  # the minimum size of a key or an event in that value
DEPTH_MAX = SLOT_BYTES_MAX  # maximum number of slashes in a key
EVENTS_MODEL = "events"  # the default model of events
# How long a resumed watch waits for updates that its cursor covers and this node lacks. Dialling a
# peer again can take 30 s.
RESUME_WAIT_S = 35.0
RESUME_WAIT_ALONE_S = 3.0  # the same, if this node knows no peer that could have them

# --- one key -------------------------------------------------------------------------------------


@control_operation(writes=NOTHING)
def get(
    context: Context, *, model: str = DEFAULT_MODEL, key: str | None = None, exact: bool = False
) -> Answer:
    """Return a key with its revision, or a whole model as one value: with `exact` in the format of
    exports."""
    node = context.node
    if key is None:
        target = node.model(model)
        # Check the count first: encoding a million keys would block the daemon for ten seconds.
        count = target.count if isinstance(target, Map | Events) else 0
        is_large = count * KEY_JSON_BYTES > MODEL_BYTES_MAX
        kind, value = ("", b"") if is_large else dump_value(target, kinds=exact)
        if is_large or len(value) > MODEL_BYTES_MAX:
            raise DataError(
                f"model {model} is too large to get at once (at most {MODEL_BYTES_MAX:,} bytes)",
                hint=f"scuttled -m {model} ls -l",
            )
        return Answer({"kind": kind, "value": value})
    slots = _keyed_model(node, model)
    if isinstance(slots, Map):
        slot = slots.find(key, context.now.wall_ms)
    else:
        slot = slots.find_label(key.encode("utf-8", "surrogateescape"))
    if slot is None:
        raise Refused(f"no key '{key:.200}' in model {model}")
    kind, value = slots.value(slot)
    return Answer(
        {
            "kind": kind,
            "value": value,
            "rev": slot.rev,
            "name": node.members.name_of(slot.source),
            "expires_ms": slot.expires_ms,
        }
    )


@control_operation(writes=Map.data_type, may_wait=True)
def set_(
    context: Context,
    others: Sequence[tuple[Any, Any]] = (),
    *,
    key: Any,
    kind: Any,
    value: Any,
    model: str = DEFAULT_MODEL,
    ttl_ms: Annotated[int, between(0, TTL_MS_MAX)] = 0,
    if_absent: bool = False,
    if_rev: str = "",
) -> Answer:
    """Set a key. Return its new revision, and a warning if it has lost its kind or its TTL.

    `others` are the keys and values of more `set` requests, whose other fields are the same. If one
    is not valid, none is written.
    """
    node = context.node
    wall_ms = context.now.wall_ms
    existing = node.models.get(model)
    if if_absent or if_rev:
        slot = existing.find(key, wall_ms) if isinstance(existing, Map) else None
        if if_absent and slot is not None:
            raise Refused(f"{key:.200} not written: it exists, at rev {slot.rev}")
        if if_rev:
            _check_rev("written", key, if_rev, slot)
    ttl_ms = ttl_ms or (existing.ttl_ms if isinstance(existing, Map) else 0)
    expires_ms = wall_ms + ttl_ms if ttl_ms else 0
    slots, changes = [], []
    for name, data in ((key, value), *others):
        slots.append(encoded := key_slot(name))
        number, payload = check_value(kind, data)
        changes.append(make_change(encoded, number, payload, expires_ms))
    is_created = existing is None or is_dropped(existing)
    target = node.model_to_write(model, Map.data_type, size=sum(map(len, changes)))
    assert isinstance(target, Map)
    losses = target.losses(slots, changes, wall_ms)
    records = target.write_all(changes, wall_ms)
    node.accepted(target)
    # Peers whose clocks are further ahead than the TTL will never show the key.
    unseen = node.time.ttl_warning(ttl_ms) if ttl_ms else ""
    warning = {"warning": unseen} if unseen else {}
    author = source_text(node.author.source)
    answers: list[dict[str, Any]] = [
        {"rev": f"{timestamp_of(record)}.{author}", **warning} for record in records
    ]
    for index, old in losses.items():
        new = changes[index][0]
        lost = loss_warning(slots[index].decode(), old, new)
        answers[index]["warning"] = f"{lost}; {unseen}" if unseen else lost
        if (old ^ new) & KIND_BITS:
            answers[index]["old_kind"] = KINDS[old & KIND_BITS]
    if is_created:
        answers[0]["created"] = True
    return Answer(answers[0], (target, target.log.end), answers[1:])


def _check_rev(verb: str, key: str, rev: str, slot: Slot | None) -> None:
    """Raise Refused unless the key is at revision `rev`. `verb` is for the message."""
    if slot is None or slot.rev != rev:
        actual = "it does not exist" if slot is None else f"it is at rev {slot.rev}"
        raise Refused(f"{key:.200} not {verb}: expected rev {rev}, but {actual}")


# --- many keys -----------------------------------------------------------------------------------


def _load_writes(node: Node, fields: Fields) -> str:
    """Classify `load` as a read if it is a dry run."""
    return NOTHING if fields.get("dry_run") else Map.data_type


def _load_cost(fields: Fields) -> int:
    """Return the number of keys that a `load` may write or delete."""
    lists = (fields.get(name) for name in ("pairs", "delete", "changes"))
    pairs, deleted, changes = (len(items) if isinstance(items, list) else 0 for items in lists)
    return max(pairs // 2 + deleted + changes, 1)


@control_operation(writes=_load_writes, cost=_load_cost)
def load(
    context: Context,
    *,
    pairs: Sequence[Any],
    kind: Any = None,
    model: str = DEFAULT_MODEL,
    expires_ms: Any = None,
    mode: Annotated[str, one_of(MODES)] = "set",
    delete: Sequence[Any] = (),
    dry_run: bool = False,
    type: Annotated[str, one_of(MODELS)] = Map.data_type,
    changes: Sequence[Any] = (),
    began: Annotated[int, between(0, TIMESTAMP_MAX)] = 0,
) -> Work:
    """Write many keys of a map, or `changes` of another type. Return how many were written.

    `began` is as for `del`.
    """
    bulk = Bulk()
    bulk.load(
        context.node,
        context.now,
        model=model,
        pairs=pairs,
        kind=kind,
        expires_ms=expires_ms,
        delete=delete,
        type=type,
        changes=changes,
    )
    answer = yield from bulk.steps(context, mode, dry_run=dry_run, began=began)
    return answer._replace(ok=answer.ok["models"][model])


def _del_cost(fields: Fields) -> int:
    """Return the number of keys that a `del` may delete."""
    keys = fields.get("keys")
    return max(len(keys), 1) if isinstance(keys, list) else 1


@control_operation(writes=Map.data_type, cost=_del_cost, may_wait=True)
def del_(
    context: Context,
    *,
    keys: Sequence[Any],
    model: str = DEFAULT_MODEL,
    if_rev: str = "",
    began: Annotated[int, between(0, TIMESTAMP_MAX)] = 0,
) -> Answer | Work:
    """Delete keys. Return how many there were.

    If a deletion takes several requests, `began` is the timestamp at which it began.
    """
    node = context.node
    for key in keys:
        key_slot(key)  # raises if the key is not valid
    if if_rev and len(keys) != 1:
        raise UsageError("if_rev needs exactly one key")
    node.model(model)  # raises if there is no such model, which would be created below
    target = node.model_to_write(model, Map.data_type, frees=True)
    assert isinstance(target, Map)
    if if_rev:
        _check_rev("deleted", keys[0], if_rev, target.find(keys[0], context.now.wall_ms))
    first = began or node.author.hlc.peek(context.now.wall_ms)
    if len(keys) > STEP_ENTRIES:
        return _delete_many(context, target, keys, first)
    if count := target.discard_all(keys, context.now.wall_ms):
        context.note_bulk(model, first)
    node.accepted(target)
    # An earlier deletion may not be on disk yet. Without keys, any earlier write is meant.
    has_deletion = not keys or any(map(target.entry, (CLEAR, *map(key_slot, keys))))
    return Answer({"count": count}, (target, target.log.end) if has_deletion else None)


def _delete_many(context: Context, model: Map, keys: Sequence[str], first: int) -> Work:
    """Delete keys in steps, so that the daemon does other work in between. They are saved
    together."""
    count = 0
    with context.node.durability.atomically([model.name]):
        for start in range(0, len(keys), STEP_ENTRIES):
            if start:
                yield None
            count += model.discard_all(keys[start : start + STEP_ENTRIES], context.now.wall_ms)
            context.node.accepted(model)
        if count:
            context.note_bulk(model.name, first)
    return Answer({"count": count}, (model, model.log.end))


# --- all keys ---


def _prefilter(slots: Slots, match: Match) -> Match:
    """Return a test that rules out slots by their name, before they are decoded.

    Decoding takes most of the time of a search. Most data types show a slot under its name, so
    `match` can decide. For the others, every slot passes.
    """
    return match if type(slots).label is Slots.label else lambda name: True


@control_operation(writes=NOTHING)
@search
def list_(
    context: Context,
    *,
    model: str = DEFAULT_MODEL,
    pattern: str = "",
    values: bool = False,
    deleted: bool = False,
) -> Parts:
    """Stream the keys of a model, in order of arrival, each at least once.

    A key that is written meanwhile may come twice. One that is deleted meanwhile comes again, as
    deleted. The later row counts. This reads the arrival log, as a watch does, and ends with a
    cursor from which a watch can continue.
    """
    node = context.node
    slots = _keyed_model(node, model)
    match = matcher(pattern)
    may_match = _prefilter(slots, match)
    initial_end = slots.log.end
    next_position = count = 0
    # The position at which the model was dropped or forgot deletions during the listing. The cursor
    # then points here instead of at the end, so that a watch starts over.
    gap_at: int | None = None
    now = yield Part([])
    while True:
        rows: list[KeyRow] = []
        size = 0
        # A forgotten deletion may concern a row that was already sent, and no later row would say
        # so.
        if gap_at is None and slots.log.forgotten >= max(next_position, initial_end):
            gap_at = next_position
        for scanned, (position, record, source) in enumerate(slots.log.entries(next_position)):
            if len(rows) >= ROWS_MAX or size >= ROWS_BYTES or scanned >= SCAN_ENTRIES_MAX:
                next_position = position
                break
            is_new = position >= initial_end
            name = slot_of(record)
            if is_new and name == CLEAR:
                gap_at = position
            if not may_match(name):
                continue
            slot = parse(record, source)
            is_shown = slots.is_shown(slot, now.wall_ms)
            # An earlier row may have listed a key that was deleted since then.
            if slot.kind == OWN or not (is_shown or deleted or is_new):
                continue
            if match(label := slots.label(slot)):
                kind, value = slots.value(slot) if is_shown else ("deleted", None)
                author = node.members.name_of(source)
                row_value = value if values else None
                row = KeyRow(text_of(label), kind, row_value, slot.rev, author, slot.expires_ms)
                rows.append(row)
                size += len(record)
        else:
            break  # the end of the log
        count += len(rows)
        now = yield Part(rows)
    cursor = f"{log_of(node)}:{model}={slots.log.end if gap_at is None else gap_at}"
    yield Part(rows, end={"count": count + len(rows), "cursor": cursor})


TALLY_STEP_KEYS = 2_000  # keys that `tally` counts without a pause: about 5 ms


@control_operation(writes=NOTHING)
@search
def tally(
    context: Context,
    *,
    model: str = DEFAULT_MODEL,
    pattern: str = "",
    depth: Annotated[int, between(0, DEPTH_MAX)] = 0,
    deleted: bool = False,
) -> Parts:
    """Count the keys that match a pattern. With `depth`, also stream the number per path prefix.

    A path prefix is the part of a key up to and including the N-th slash after the prefix in the
    pattern, where N is `depth`. Each part has the counts of one slice of the keys, and the caller
    adds up the rows with the same path prefix. So the daemon keeps no table, however many there
    are. Fetching a million keys only to count them would cost both ends seconds, and memory.

    What is written meanwhile is not counted.
    """
    slots = _keyed_model(context.node, model)
    match = matcher(pattern)
    may_match = _prefilter(slots, match)
    base = prefix_of(pattern).encode("utf-8", "surrogateescape")
    entries = chain.from_iterable(
        zip(piece.records, piece.sources, strict=True) for piece in slots.log.snapshot()
    )
    count = 0
    now = yield Part([])
    is_done = False
    while not is_done:
        counts = Counter[bytes]()
        batch = list(islice(entries, TALLY_STEP_KEYS))
        for record, source in batch:
            if record is None or not may_match(slot_of(record)):
                continue
            slot = parse(record, source)
            if slot.kind == OWN or not (deleted or slots.is_shown(slot, now.wall_ms)):
                continue
            if match(label := slots.label(slot)):
                count += 1
                if depth:
                    parts = label[len(base) :].split(b"/", depth)
                    end = b"/" if len(parts) > depth else b""
                    counts[base + b"/".join(parts[:depth]) + end] += 1
        rows = [CountRow(text_of(prefix), keys) for prefix, keys in counts.items()]
        is_done = len(batch) < TALLY_STEP_KEYS
        now = yield Part(rows, end={"count": count, "cursor": ""} if is_done else None)


# --- changes ---


@control_operation(writes=NOTHING)
def watch(
    context: Context,
    *,
    model: str = "",
    patterns: Sequence[str] = (),
    snapshot: bool = False,
    after: str = "",
    clock: Annotated[Times | None, check_clocks] = None,
    durable: bool = False,
) -> Watch:
    """Stream the changes of one model, or of all except system models. `after` is a cursor."""
    cursor, clocks = split_cursor(after)
    alone = len(context.daemon.peers(context.now)) <= 1  # there is only this node's own row
    return Watch(
        context.node,
        model,
        patterns,
        snapshot=snapshot,
        after=cursor,
        clock=clocks if clock is None else clock,
        durable=durable,
        resume_deadline_s=context.now.mono_s + (RESUME_WAIT_ALONE_S if alone else RESUME_WAIT_S),
    )


# --- events, as rows like those of a watch ---

EVENTS_MAX = 500  # in one part of the stream


class EventStream(Stream):
    """Events in order of arrival, each once.

    `after` is a cursor, "" for all events, or None for new ones only. With `live`, the first row is
    a `live` row that carries the initial cursor.

    Every row contains the cursor after it. Cursors grow with the number of sources, and a part has
    fewer rows then. The model need not exist: a listener claims no name.
    """

    events = (Event.SAVED,)  # it reports only what is on disk

    def __init__(
        self,
        node: Node,
        name: str,
        names: Sequence[str],
        *,
        after: str | None,
        live: bool = False,
    ) -> None:
        """Raises Refused if the model has another type, and DataError for an invalid name."""
        self.node = node
        self._names = names
        # The model that the node has under that name. Without one, `model` is an empty stand-in.
        self._found: Scuttlebutt | None = None
        self.model = model = self._look_up(name)
        if after is None:
            clock = {**model.clock.copy_times(), ANY_SOURCE: model.now_ms() * TICKS_PER_MS}
        else:
            clock = read_cursor(after)
        self._listener = Listener(model, names, clock)
        self._initial_rows: list[ChangeRow] = []
        if live:
            self._initial_rows.append(live_row(self._listener.cursor()))

    def _look_up(self, name: str) -> Events:
        _check_events_name(name)
        self._found = self.node.catalog.all.get(name)
        if self._found is not None and self._found.data_type != Events.data_type:
            self.node.create(name, Events.data_type)  # raises the error
        model = self._found
        if model is None:
            model = make_model(name, Events.data_type, self.node.author)
        assert isinstance(model, Events)
        return model

    def _is_outdated(self) -> bool:
        return self.node.catalog.all.get(self.model.name) is not self._found

    def has_unread(self, now: Instant) -> bool:
        return bool(self._initial_rows) or self._is_outdated() or self._listener.has_unread()

    def part(self, now: Instant) -> Part:
        """Return the next events. The part is empty if all that were scanned have other names."""
        if self._is_outdated():
            self.model = self._look_up(self.model.name)
            self._listener = Listener(self.model, self._names, self._listener.heard)
        listener = self._listener
        rows = self._initial_rows
        self._initial_rows = []
        size = 0
        had_waited = listener.has_waited
        for name, kind, payload, slot in listener.events():
            cursor = listener.cursor()
            size += len(payload) + len(cursor)
            rows.append(
                ChangeRow(
                    op="event",
                    model=self.model.name,
                    key=name,
                    kind=kind,
                    value=payload,
                    rev=slot.rev,
                    name=self.node.members.name_of(slot.source),
                    cursor=cursor,
                    time_ms=slot.timestamp // TICKS_PER_MS,
                )
            )
            if len(rows) >= EVENTS_MAX or size >= ROWS_BYTES:
                break
        if listener.has_waited and not had_waited:
            self.node.notices.warn(
                f"model {self.model.name}: it is unclear which older events a listener has handled "
                "until this node has caught up with the one that its cursor is from. They wait; "
                "if that node is lost, use a new cursor file"
            )
        return Part(rows)


@control_operation(writes=Events.data_type, may_wait=True)
def emit(
    context: Context, *, name: str, kind: Any, value: Any, model: str = EVENTS_MODEL
) -> Answer:
    """Publish an event to all listeners."""
    node = context.node
    check_name(name)
    kind_number, payload = check_value(kind, value)
    node.durability.check_writable()
    node.capacity.check(model, len(payload))
    existing = node.models.get(model)
    created = {"created": True} if existing is None or is_dropped(existing) else {}
    _check_events_name(model)
    node.create(model, Events.data_type)
    events = node.models[model]
    assert isinstance(events, Events)
    entry = events.put(name, kind_number, payload)
    node.accepted(events)
    return Answer({"entry": entry, **created}, (events, events.log.end))


@control_operation(writes=NOTHING)
def on(
    context: Context,
    *,
    model: str = EVENTS_MODEL,
    names: Sequence[Any] = (),
    after: str | None = None,
    cursor_first: bool = False,
) -> EventStream:
    """Stream events as they arrive: new ones, or all that `after` does not cover."""
    if len(names) > PATTERNS_MAX:
        raise UsageError(f"{len(names)} names, at most {PATTERNS_MAX}")
    for name in names:
        check_name(name)
    return EventStream(context.node, model, names, after=after, live=cursor_first)


# --- models of a type ----------------------------------------------------------------------------


def _keyed_model(node: Node, name: str) -> Slots:
    """Return the model. Raises Refused if its type has no keys."""
    model = node.model(name)
    if not isinstance(model, Slots):
        raise Refused(f"model '{name}' is {a_model(model.data_type)}, which has no keys")
    return model


def _check_events_name(name: str) -> None:
    """Raise Refused for a system model."""
    if name.startswith("_"):
        raise Refused(f"system model '{name:.80}' has no events")
