"""Operations on models of any type, and the backup of those with custom types."""

from collections.abc import Iterable, Sequence
from itertools import chain
from shlex import quote
from typing import Annotated, Any

from scuttled.api import protocol
from scuttled.api.limits import TTL_MS_MAX
from scuttled.api.rows import UpdateRow
from scuttled.core.models import operations as type_operations
from scuttled.core.models.map import Map, loss_warning
from scuttled.core.models.payload import exact
from scuttled.core.models.registry import MODELS, make_model
from scuttled.core.node.catalog import drop_for_clash
from scuttled.core.node.node import DEFAULT_MODEL, Node
from scuttled.core.replica.change import CLEAR, DELETED, EXPIRES, OPTIONS, parse
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.signatures import change_of
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.sources import check_together
from scuttled.core.replica.update import (
    CHANGE_BYTES_MAX,
    STAMP_BYTES,
    TICKS_PER_MS,
    TIMESTAMP_MAX,
    Source,
    Update,
    parse_source,
    source_text,
    stamp,
    timestamp_of,
)
from scuttled.core.replica.version_vector import Clock
from scuttled.daemon.control.daemon_operations import model_row, model_rows
from scuttled.daemon.control.operation import (
    NOTHING,
    UNPACED,
    Answer,
    Context,
    Fields,
    Part,
    Parts,
    between,
    control_operation,
    one_of,
    search,
    text,
)
from scuttled.errors import DataError, Refused, TooManySources, UsageError
from scuttled.util.instant import Instant
from scuttled.util.units import a_model, counted

# An option of a model: 0 means never, and None leaves it as it is.
OptionMs = Annotated[int | None, between(0, TTL_MS_MAX)]
ANY_TYPE = "*"  # for a drop that is never refused because of the model's type


@control_operation(writes=NOTHING)
def model_list(context: Context) -> Answer:
    """Return all models except dropped and system ones."""
    return Answer({"models": model_rows(context.node)})


def check_options(data_type: str, ttl_ms: int | None, keep_ms: int | None) -> dict[str, int]:
    """Return the options of a new model that are given. Raises UsageError if its type does not have
    them."""
    model_class = MODELS[data_type]
    allowed = model_class.settings if issubclass(model_class, Slots) else ()
    options = {}
    for option, ms in (("ttl_ms", ttl_ms), ("keep_ms", keep_ms)):
        if ms is not None:
            if option not in allowed:
                raise UsageError(f"{a_model(data_type)} has no {option.removesuffix('_ms')}")
            options[option] = ms
    return options


@control_operation(writes=UNPACED)
def model_create(
    context: Context,
    *,
    model: str,
    type: Annotated[str, one_of(MODELS)] = Map.data_type,
    ttl_ms: OptionMs = None,
    keep_ms: OptionMs = None,
) -> Answer:
    """Create a model, or change the options of an existing one and return what they were."""
    node = context.node
    options = check_options(type, ttl_ms, keep_ms)
    node.durability.check_writable()
    created = node.create(model, type)
    target = node.models[model]
    earlier = {}
    if isinstance(target, Slots):
        earlier = {option: target.option_ms(option) for option in options}
        if target.cleared or earlier != options:
            created = created or target.cleared
            target.set_options(context.now.wall_ms, **options)
            node.accepted(target)
    changed = {"earlier": earlier} if earlier and not created else {}
    return Answer({"created": created, **changed}, (target, target.log.end))


@control_operation(writes=NOTHING)
def model_info(context: Context, *, model: str = DEFAULT_MODEL) -> Answer:
    """Return the details of a model."""
    target = context.node.model(model)
    log = target.log
    return Answer(
        {
            **model_row(target),
            "ttl_ms": target.option_ms("ttl_ms") if isinstance(target, Slots) else 0,
            "keep_ms": target.option_ms("keep_ms") if isinstance(target, Slots) else 0,
            "sources": len(target.clock),
            "log": {"first": log.segments[0].first, "end": log.end, "live": log.live},
            "clock": {source_text(source): time for source, time in target.clock.items()},
            "operations": [
                {"name": op.name, "args": list(op.args), "words": op.words}
                for op in type_operations.operations(type(target)).values()
            ],
        }
    )


@control_operation(writes=UNPACED)
def model_drop(context: Context, *, model: str, type: str = "") -> Answer:
    """Drop a model, unless it has another `type`. Return the number of keys that it had."""
    node = context.node
    existing = node.model(model)
    found, wall_ms = existing.data_type, context.now.wall_ms
    if type not in ("", ANY_TYPE, found):
        raise Refused(f"model '{model}' is {a_model(found)}, not {a_model(type)}")
    if not type and node.catalog.has_new_type(model, wall_ms):
        raise Refused(
            f"nothing dropped: model '{model}' was just dropped, and is now {a_model(found)} that "
            "other nodes had",
            hint=f"to drop that, too: scuttled model drop {quote(model)} --type {quote(found)}",
        )
    if model == DEFAULT_MODEL:
        message = "model 'default' can't be dropped"
        raise Refused(message, hint="scuttled del -m default --prefix ''")
    has_clash = node.has_clash(model)
    if isinstance(existing, Slots) and existing.cleared and not has_clash:
        raise Refused(f"model '{model}' was dropped before")
    target = node.model_to_write(model, existing.data_type, frees=True)
    if not isinstance(target, Slots):
        raise Refused(f"model '{model}' is {a_model(target.data_type)}, which can't be dropped")
    count = drop_for_clash(target, wall_ms) if has_clash else target.drop(wall_ms)
    node.accepted(target)
    return Answer({"count": count}, (target, target.log.end))


def _call_writes(node: Node, fields: Fields) -> str:
    """Return the data type that a `call` writes to, or NOTHING if the operation only reads."""
    model = node.catalog.all.get(str(fields.get("model", DEFAULT_MODEL)))
    name = fields.get("operation")
    if model is None or not isinstance(name, str):
        return NOTHING
    method = type_operations.operations(type(model)).get(name)
    return model.data_type if method is not None and method.writes else NOTHING


@control_operation(writes=_call_writes, may_wait=True)
def call(
    context: Context, *, operation: str, args: Sequence[Any] = (), model: str = DEFAULT_MODEL
) -> Answer:
    """Call an operation of the model's data type. Return its result."""
    node = context.node
    target = node.model(model)
    old_end = target.log.end
    if model.startswith("_"):
        raise Refused(f"system model '{model}' is read-only")
    method = type_operations.operations(type(target)).get(operation)
    if method is not None and method.writes:
        node.durability.check_writable(frees=method.frees)
        if not method.frees:
            node.capacity.check(model)
    old = _first_byte(target, operation, args)
    try:
        returned = type_operations.call(target, operation, args)
        result = exact(returned, kinds=False)
    finally:  # an operation that fails may have written something before
        if target.log.end != old_end:
            node.accepted(target)
    try:
        protocol.encode({"result": result})
    except (ValueError, TypeError, OverflowError) as error:
        raise DataError(f"the result can't be sent: {error}") from None
    # A write that changes nothing may repeat one that is not on disk yet.
    is_write = target.log.end != old_end or (method is not None and method.writes)
    until = (target, target.log.end) if is_write else None
    new = _first_byte(target, operation, args)
    if old and new and (warning := loss_warning(args[0], old, new)):
        return Answer({"result": result, "warning": warning}, until)
    return Answer({"result": result}, until)


def _first_byte(model: Scuttlebutt, operation: str, args: Sequence[Any]) -> int:
    """Return kind and EXPIRES flag of the key that a call of a map's `set` names; else 0."""
    if isinstance(model, Map) and operation == "set" and args and args[0] in model:
        if slot := model.find(args[0], model.now_ms()):
            return slot.kind | (EXPIRES if slot.expires_ms else 0)
    return 0


# --- backup and restore ---
#
# `dump` reads a model of any size. There are two ways to restore its updates:
#
# * A type that is a subclass of Slots is written again by `load`, with new timestamps. Its changes
#   mean the same for every author.
# * Any other type is known only by its two methods that read and apply updates. `merge` restores
#   them unchanged, with their timestamps, their sources and the clock that covers them. Merging
#   them twice is harmless.
#
# Clients of earlier releases use `updates` and `merge` for all custom types, in one request each.

DUMP_STEP_ENTRIES = 1000  # updates that are read without a pause
DUMP_STEP_BYTES = 256 << 10


@control_operation(writes=NOTHING)
@search
def dump(context: Context, *, model: str) -> Parts:
    """Stream the updates that make up a model at this moment, and end with its clock.

    Deleted and expired slots are left out.
    """
    target = context.node.model(model)
    clock = target.clock.copy_times()
    entries: Iterable[tuple[bytes | None, Source]]
    if isinstance(target, Slots):
        pieces = target.log.snapshot()
        entries = chain.from_iterable(zip(p.records, p.sources, strict=True) for p in pieces)
    else:
        history = list(target.history(Clock()))
        entries = ((update.record, update.source) for update in history)
        # The clock does not list folded sources, but their updates have to stay covered.
        clock |= {source: target.clock[source] for source in {u.source for u in history}}
    yield Part([])
    rows: list[UpdateRow] = []
    size = 0
    for number, (record, source) in enumerate(entries, 1):
        change = None if record is None else _change_to_dump(target, record, source, context.now)
        if record is not None and change is not None:
            rows.append(UpdateRow(change, timestamp_of(record), source_text(source)))
            size += len(change)
        if size >= DUMP_STEP_BYTES or number % DUMP_STEP_ENTRIES == 0:
            yield Part(rows)
            rows, size = [], 0
    yield Part(rows, end={"clock": {source_text(source): time for source, time in clock.items()}})


def _change_to_dump(
    model: Scuttlebutt, record: bytes, source: Source, now: Instant
) -> bytes | None:
    """Return the change in a record, without a signature, or None if a backup does not need it."""
    if not isinstance(model, Slots):
        return record[STAMP_BYTES:]
    slot = parse(record, source)
    return change_of(record) if slot.slot == OPTIONS or model.is_shown(slot, now.wall_ms) else None


UPDATES_BYTES_MAX = 2 << 20  # of a model's updates in one answer or request
ROW_BYTES = 64  # overhead per update, in addition to its change


@control_operation(writes=NOTHING)
def updates(context: Context, *, model: str) -> Answer:
    """Return all updates of a model in order of rank, and its clock."""
    target = context.node.model(model)
    rows = []
    size = 0
    # `history` sorts all updates, which would take a second for 200,000 keys.
    count = target.log.live if isinstance(target, Slots) else 0
    is_large = count * ROW_BYTES > UPDATES_BYTES_MAX
    for update in () if is_large else target.history(Clock()):
        change = change_of(update.record) if isinstance(target, Slots) else update.change
        size += len(change) + ROW_BYTES
        if is_large := size > UPDATES_BYTES_MAX:
            break
        rows.append([change, update.timestamp, source_text(update.source)])
    if is_large:
        raise DataError(
            f"the updates of model {model} are too large to get at once (at most "
            f"{UPDATES_BYTES_MAX:,} bytes)"
        )
    clock = {source_text(source): time for source, time in target.clock.unfolded().items()}
    return Answer({"type": target.data_type, "updates": rows, "clock": clock})


def _read_type(name: str, value: object) -> str:
    """Check the field `type`. Raises Refused."""
    data_type = text(name, value)
    if data_type not in MODELS:
        raise Refused(
            f"this daemon does not know data type '{data_type:.40}'",
            hint="scuttled serve --types PACKAGE.MODULE:CLASS, with its other options",
        )
    return data_type


def _read_updates(name: str, value: object) -> list[Update]:
    """Check the field `updates`. Raises UsageError, DataError."""
    if not isinstance(value, list):
        raise UsageError("merge needs updates: [[change, timestamp, source], ...]")
    return [_read_update(row) for row in value]


def _read_update(row: Any) -> Update:
    match row:
        case [bytes(change), int(timestamp), str(source_name)]:
            source = parse_source(source_name)
            in_range = 0 < timestamp <= TIMESTAMP_MAX and len(change) <= CHANGE_BYTES_MAX
            if source is not None and in_range:
                return Update(change, timestamp, source)
    raise DataError(f"invalid update {row!r:.80}: expected change, timestamp, source")


def _read_clock(name: str, value: object) -> dict[Source, int]:
    """Check the field `clock`. Raises UsageError, DataError."""
    if not isinstance(value, dict):
        raise UsageError("merge needs a clock: {source: timestamp}")
    clock = {}
    for source_name, time in value.items():
        source = parse_source(source_name) if isinstance(source_name, str) else None
        if source is None or type(time) is not int or not 0 <= time <= TIMESTAMP_MAX:
            raise DataError(f"invalid clock entry {source_name!r:.60}: {time!r:.40}")
        clock[source] = time
    return clock


@control_operation(writes=UNPACED)
def merge(
    context: Context,
    *,
    model: str,
    type: Annotated[str, _read_type],
    updates: Annotated[list[Update], _read_updates],
    clock: Annotated[dict[Source, int], _read_clock],
    replace: bool = False,
    dry_run: bool = False,
) -> Answer:
    """Restore the answer of `updates`, completely or, after an error, not at all."""
    node = context.node
    max_timestamp = (context.now.wall_ms + node.max_skew_ms) * TICKS_PER_MS
    existing = node.catalog.all.get(model)
    if model.startswith("_") or (existing is not None and existing.data_type != type):
        node.model_to_write(model, type)  # raises the error, also in a dry run
    # Try the updates on a scratch model, to find invalid ones before anything is written.
    probe = make_model(model, type, Author(node.author.node_id))
    try:
        received = probe.receive([(u.source, [u.record]) for u in updates], stamp(max_timestamp))
    except Exception as error:  # code of custom types may raise anything
        raise DataError(
            f"invalid update for {a_model(type)}: {error.__class__.__name__}: {error}"
        ) from error
    if received.refused:
        raise DataError(f"{counted(received.refused, 'update')} stamped in the future")

    if isinstance(probe, Slots):
        # Write the changes again as new updates, unless existing keys have to be kept.
        keys = existing.count if isinstance(existing, Slots) else 0
        if keys and not replace:
            return Answer({"count": 0, "left": keys, "deleted": 0})
        changes = _live_changes(updates, context.now.wall_ms)
        counts = {"count": len(changes), "left": 0, "deleted": keys}
        if dry_run:
            return Answer(counts)
        target = node.model_to_write(model, type)
        if keys:
            assert isinstance(target, Slots)
            target.drop(context.now.wall_ms)
        for change in changes:
            target.write(change, context.now.wall_ms)
    else:
        # Restore the updates that the model does not cover, with their timestamps and sources.
        known = existing.clock if existing is not None else Clock()
        new = [u for u in updates if not known.covers(u.source, u.timestamp)]
        counts = {"count": len(new), "left": len(updates) - len(new), "deleted": 0}
        try:
            check_together(known, clock, model)
        except TooManySources as error:
            raise DataError(error.message) from None
        if dry_run:
            return Answer(counts)
        target = node.model_to_write(model, type)
        target.receive([(update.source, [update.record]) for update in new], stamp(max_timestamp))
        # The clock comes last: it also covers updates that were forgotten where it was written.
        # As in a session, no commit may cover the future (I9).
        target.commit((source, time) for source, time in clock.items() if time <= max_timestamp)
    node.accepted(target)
    return Answer(counts, (target, target.log.end))


def _live_changes(updates: list[Update], wall_ms: int) -> list[bytes]:
    """Return the changes that set a key which has not expired."""
    slots = [parse(update.record, update.source) for update in updates]
    return [
        update.change
        for update, slot in zip(updates, slots, strict=True)
        if slot.kind != DELETED and slot.slot != CLEAR
        if not 0 < slot.expires_ms <= wall_ms
    ]
