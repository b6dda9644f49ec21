"""Operations on keys, values and events."""

from collections import Counter
from collections.abc import Sequence
from itertools import chain, islice
from typing import Annotated, Any

from scuttled.client.patterns import prefix_of
from scuttled.client.protocol import Times
from scuttled.client.rows import ChangeRow, CountRow, KeyRow
from scuttled.client.watching import split_cursor
from scuttled.control.bulk_load import MODES, STEP_ENTRIES, Bulk
from scuttled.control.operation import (
    NOTHING,
    UNPACED,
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
from scuttled.control.watch import (
    PATTERNS_MAX,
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
from scuttled.models.events import ANY_SOURCE, Events, Listener, check_name, read_cursor
from scuttled.models.map import TTL_MS_MAX, Map, key_slot
from scuttled.models.payload import check_value
from scuttled.models.registry import whole
from scuttled.node.node import DEFAULT_MODEL, Node
from scuttled.replica.change import CLEAR, OWN, SLOT_BYTES_MAX, Slot, make_change, parse, slot_of
from scuttled.replica.slots import Slots
from scuttled.replica.update import TICKS_PER_MS, Instant, source_text, timestamp_of

WHOLE_BYTES_MAX = 768 << 10  # of a model that is read as one value
KEY_JSON_BYTES = 8  # there, each key and event takes at least this
DEPTH_MAX = SLOT_BYTES_MAX  # maximum number of slashes in a key
EVENTS_MODEL = "events"  # the default model of events
# How long a resumed watch waits for updates that its cursor covers and this node lacks. Dialling a
# peer again can take 30 s.
PATIENCE_S = 35.0
ALONE_PATIENCE_S = 3.0  # the same, if this node knows no peer that could have them

# --- one key -------------------------------------------------------------------------------------


@control_operation(writes=NOTHING)
def get(
    context: Context, *, model: str = DEFAULT_MODEL, key: str | None = None, exact: bool = False
) -> Answer:
    """Return a key with its revision, or a whole model as one value: with `exact` in the format of
    exports."""
    node = context.node
    if key is None:
        held = node.model(model)
        # The text of a million keys takes ten seconds, in which the daemon does nothing else.
        count = held.count if isinstance(held, Map | Events) else 0
        is_large = count * KEY_JSON_BYTES > WHOLE_BYTES_MAX
        kind, value = ("", b"") if is_large else whole(held, kinds=exact)
        if is_large or len(value) > WHOLE_BYTES_MAX:
            raise DataError(
                f"model {model} is too large to get at once (at most {WHOLE_BYTES_MAX:,} bytes)",
                hint=f"scuttled -m {model} ls -l",
            )
        return Answer({"kind": kind, "value": value})
    slots = _slots(node, model)
    if isinstance(slots, Map):
        found = slots.find(key, context.now.wall_ms)
    else:
        found = slots.find_label(key.encode("utf-8", "surrogateescape"))
    if found is None:
        raise Refused(f"no key '{key:.200}' in model {model}")
    kind, value = slots.value(found)
    return Answer(
        {
            "kind": kind,
            "value": value,
            "rev": found.rev,
            "name": node.members.name_of(found.source),
            "expires_ms": found.expires_ms,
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
    """Set a key. Return its new revision.

    `others` are keys and values of further requests, which differ in nothing else. If one is not
    valid, none is written.
    """
    node = context.node
    wall_ms = context.now.wall_ms
    held = node.models.get(model)
    if if_absent or if_rev:
        found = held.find(key, wall_ms) if isinstance(held, Map) else None
        if if_absent and found is not None:
            raise Refused(f"{key:.200} not written: it exists, at rev {found.rev}")
        if if_rev:
            _check_rev("written", key, if_rev, found)
    ttl_ms = ttl_ms or (held.ttl_ms if isinstance(held, Map) else 0)
    expires_ms = wall_ms + ttl_ms if ttl_ms else 0
    changes = [
        make_change(key_slot(name), *check_value(kind, each), expires_ms)
        for name, each in ((key, value), *others)
    ]
    written = node.model_to_write(model, Map.data_type, size=sum(map(len, changes)))
    records = written.write_all(changes, wall_ms)
    node.accepted(written)
    # Peers whose clocks are further ahead than the TTL will never show the key.
    unseen = node.time.unseen(ttl_ms) if ttl_ms else ""
    warning = {"warning": unseen} if unseen else {}
    author = source_text(node.author.source)
    ok, *more = [{"rev": f"{timestamp_of(record)}.{author}", **warning} for record in records]
    return Answer(ok, (written, written.log.end), more)


def _check_rev(done: str, key: str, rev: str, found: Slot | None) -> None:
    """Raise Refused unless the key is at revision `rev`. `done` is the operation for the
    message."""
    if found is None or found.rev != rev:
        seen = "it does not exist" if found is None else f"it is at rev {found.rev}"
        raise Refused(f"{key:.200} not {done}: expected rev {rev}, but {seen}")


# --- many keys -----------------------------------------------------------------------------------


def _unless_tried(node: Node, fields: Fields) -> str:
    """Classify `load` as a read if it is a dry run."""
    return NOTHING if fields.get("dry_run") else Map.data_type


def _loaded(fields: Fields) -> int:
    """Return the number of keys that a `load` may write or delete."""
    pairs, deleted = fields.get("pairs"), fields.get("delete")
    count = len(pairs) // 2 if isinstance(pairs, list) else 0
    return max(count + (len(deleted) if isinstance(deleted, list) else 0), 1)


@control_operation(writes=_unless_tried, cost=_loaded)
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
) -> Work:
    """Write many keys of one model. Return how many were written."""
    bulk = Bulk()
    bulk.load(
        context.node,
        context.now,
        model=model,
        pairs=pairs,
        kind=kind,
        expires_ms=expires_ms,
        delete=delete,
    )
    answer = yield from bulk.steps(context, mode, dry_run=dry_run)
    return answer._replace(ok=answer.ok["models"][model])


def _a_key(fields: Fields) -> int:
    """Return the number of keys that a `del` may delete."""
    keys = fields.get("keys")
    return max(len(keys), 1) if isinstance(keys, list) else 1


@control_operation(writes=Map.data_type, cost=_a_key, may_wait=True)
def del_(
    context: Context, *, keys: Sequence[Any], model: str = DEFAULT_MODEL, if_rev: str = ""
) -> Answer | Work:
    """Delete keys. Return how many there were."""
    node = context.node
    for key in keys:
        key_slot(key)
    if if_rev and len(keys) != 1:
        raise UsageError("if_rev needs exactly one key")
    node.model(model)  # raises if there is no such model, which would be created below
    written = node.model_to_write(model, Map.data_type, frees=True)
    assert isinstance(written, Map)
    if if_rev:
        _check_rev("deleted", keys[0], if_rev, written.find(keys[0], context.now.wall_ms))
    if len(keys) > STEP_ENTRIES:
        return _delete_many(context, written, keys)
    count = written.discard_all(keys, context.now.wall_ms)
    node.accepted(written)
    return Answer({"count": count}, (written, written.log.end))


def _delete_many(context: Context, model: Map, keys: Sequence[str]) -> Work:
    """Delete keys in steps, so that the daemon does other work in between. They are saved
    together."""
    count = 0
    with context.node.durability.as_one([model.name]):
        for at in range(0, len(keys), STEP_ENTRIES):
            if at:
                yield None
            count += model.discard_all(keys[at : at + STEP_ENTRIES], context.now.wall_ms)
            context.node.accepted(model)
    return Answer({"count": count}, (model, model.log.end))


# --- all keys ---


def _name_match(slots: Slots, match: Match) -> Match:
    """Return a function that is false for names of slots that a search need not decode, which takes
    most of its time. Most data types show a slot under its name, so `match` can decide."""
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
    cursor from which a watch can go on.
    """
    node = context.node
    slots = _slots(node, model)
    match = matcher(pattern)
    may_match = _name_match(slots, match)
    began = slots.log.end
    at = count = 0
    # Where a watch goes on, if that is not the end: the position at which the model was dropped or
    # lost deletions, so that the watch starts over.
    gap_at: int | None = None
    now = yield Part([])
    while True:
        rows: list[KeyRow] = []
        size = 0
        # A forgotten deletion may concern a row that was already sent, and no later row would say
        # so.
        if gap_at is None and slots.log.forgotten >= max(at, began):
            gap_at = at
        for looked, (position, record, source) in enumerate(slots.log.entries(at)):
            if len(rows) >= ROWS_MAX or size >= ROWS_BYTES or looked >= SCAN_ENTRIES_MAX:
                at = position
                break
            is_late = position >= began
            name = slot_of(record)
            if is_late and name == CLEAR:
                gap_at = position
            if not may_match(name):
                continue
            slot = parse(record, source)
            is_shown = slots.is_shown(slot, now.wall_ms)
            # An earlier row may have listed a key that was deleted since then.
            if slot.kind == OWN or not (is_shown or deleted or is_late):
                continue
            if match(label := slots.label(slot)):
                kind, value = slots.value(slot) if is_shown else ("deleted", None)
                author = node.members.name_of(source)
                shown = value if values else None
                row = KeyRow(text_of(label), kind, shown, slot.rev, author, slot.expires_ms)
                rows.append(row)
                size += len(record)
        else:
            break
        count += len(rows)
        now = yield Part(rows)
    cursor = f"{log_of(node)}:{model}={slots.log.end if gap_at is None else gap_at}"
    yield Part(rows, end={"count": count + len(rows), "cursor": cursor})


SLICE = 2_000  # keys that `tally` counts without a pause: about 5 ms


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
    slots = _slots(context.node, model)
    match = matcher(pattern)
    may_match = _name_match(slots, match)
    below = prefix_of(pattern).encode("utf-8", "surrogateescape")
    entries = chain.from_iterable(
        zip(piece.records, piece.sources, strict=True) for piece in slots.log.snapshot()
    )
    count = 0
    now = yield Part([])
    is_done = False
    while not is_done:
        folds = Counter[bytes]()
        batch = list(islice(entries, SLICE))
        for record, source in batch:
            if record is None or not may_match(slot_of(record)):
                continue
            slot = parse(record, source)
            if slot.kind == OWN or not (deleted or slots.is_shown(slot, now.wall_ms)):
                continue
            if match(label := slots.label(slot)):
                count += 1
                if depth:
                    parts = label[len(below) :].split(b"/", depth)
                    end = b"/" if len(parts) > depth else b""
                    folds[below + b"/".join(parts[:depth]) + end] += 1
        rows = [CountRow(text_of(fold), keys) for fold, keys in folds.items()]
        is_done = len(batch) < SLICE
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
        patient_until_s=context.now.mono_s + (ALONE_PATIENCE_S if alone else PATIENCE_S),
    )


# --- events, as rows like those of a watch ---

EVENTS_MAX = 500  # in one part of the stream


class EventStream(Stream):
    """Events in order of arrival, each once.

    `after` is a cursor, "" for all events, or None for new ones only. With `live`, the first row is
    a `live` row that carries the initial cursor.

    Every row contains the cursor after it. Cursors grow with the number of sources, and a part has
    fewer rows then.
    """

    events = (Event.SAVED,)  # it reports only what is on disk

    def __init__(
        self,
        node: Node,
        model: Events,
        names: Sequence[str],
        *,
        after: str | None,
        live: bool = False,
    ) -> None:
        if after is None:
            heard = {**model.clock.copy_times(), ANY_SOURCE: model.now_ms() * TICKS_PER_MS}
        else:
            heard = read_cursor(after)
        self.node = node
        self.model = model
        self._listener = Listener(model, names, heard)
        self._first: list[ChangeRow] = []
        if live:
            self._first.append(live_row(self._listener.cursor()))

    def has_news(self, now: Instant) -> bool:
        return bool(self._first) or self._listener.has_news()

    def part(self, now: Instant) -> Part:
        """Return the next events. There may be none, if many have other names."""
        listener = self._listener
        rows = self._first
        self._first = []
        size = 0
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
        return Part(rows)


@control_operation(writes=Events.data_type, may_wait=True)
def emit(
    context: Context, *, name: str, kind: Any, value: Any, model: str = EVENTS_MODEL
) -> Answer:
    """Publish an event to all listeners."""
    node = context.node
    check_name(name)
    number, payload = check_value(kind, value)
    node.durability.check_writable()
    node.capacity.check(model, len(payload))
    events = _events(node, model)
    entry = events.put(name, number, payload)
    node.accepted(events)
    return Answer({"entry": entry}, (events, events.log.end))


def _unless_there(node: Node, fields: Fields) -> str:
    """Classify `on` as a write if it creates its model."""
    return NOTHING if str(fields.get("model", EVENTS_MODEL)) in node.models else UNPACED


@control_operation(writes=_unless_there)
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
    node = context.node
    return EventStream(node, _events(node, model), names, after=after, live=cursor_first)


# --- models of a type ----------------------------------------------------------------------------


def _slots(node: Node, name: str) -> Slots:
    """Return the model. Raises Refused if its type has no keys."""
    model = node.model(name)
    if not isinstance(model, Slots):
        raise Refused(f"model '{name}' is a {model.data_type}, which has no keys")
    return model


def _events(node: Node, name: str) -> Events:
    """Return the model, which is created if it does not exist. Raises Refused."""
    if name.startswith("_"):
        raise Refused(f"system model '{name:.80}' has no events")
    node.create(name, Events.data_type)
    model = node.models[name]
    assert isinstance(model, Events)
    return model
