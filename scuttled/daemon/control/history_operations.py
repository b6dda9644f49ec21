"""Operations on the values that this node saw replaced: see storage/history."""

from typing import Annotated, Any

from scuttled.api.history import ROWS_MAX, HistoryRow
from scuttled.api.patterns import Pattern, parse_pattern
from scuttled.core.models.map import Map
from scuttled.core.node.node import DEFAULT_MODEL, Node
from scuttled.core.replica.change import KINDS, Slot, parse
from scuttled.core.replica.update import (
    STAMP_BYTES,
    TICKS_PER_MS,
    TIMESTAMP_MAX,
    Source,
    rev_text,
    timestamp_of,
)
from scuttled.daemon.control.operation import (
    DAEMON,
    NOTHING,
    Answer,
    Context,
    Work,
    between,
    control_operation,
)
from scuttled.daemon.control.watch import ROWS_BYTES, matcher, text_of
from scuttled.errors import Refused
from scuttled.storage.history import History
from scuttled.storage.history_file import Query, Version
from scuttled.system.threads import awaited


@control_operation(writes=NOTHING)
def history(
    context: Context,
    *,
    model: str = DEFAULT_MODEL,
    pattern: str = "",
    limit: Annotated[int, between(0, ROWS_MAX)] = ROWS_MAX,
    before: Annotated[int, between(0, TIMESTAMP_MAX)] = 0,
    since_ms: Annotated[int, between(0, TIMESTAMP_MAX // TICKS_PER_MS)] = 0,
    at: Annotated[int, between(0, TIMESTAMP_MAX)] = 0,
    repeats: bool = False,
    around: Annotated[int, between(0, TIMESTAMP_MAX - 2)] = 0,
) -> Work:
    """Return a page of replaced values, the last recorded first. `next` is `before` of the next.

    With `repeats`, writes of the same value come apart from the rows, in a field of that name.
    `rev` is a revision at or after all updates so far, and before all later writes of this node.
    """
    node = context.node
    recorder, match = _recorder(context, model), matcher(pattern)
    rev = rev_text(node.author.hlc.peek(context.now.wall_ms) - 1, node.author.source)
    fields: dict[str, Any] = {"rev": rev, "failure": (yield from awaited(recorder.obstacle))}
    if around:
        marks = yield from awaited(recorder.marks, model, around)
        fields |= {"bulks": marks.bulks, "gaps": marks.gaps, "linked_ms": _linked_ms(context)}
    if not limit:
        return Answer(fields)
    page = yield from awaited(
        recorder.read, Query(model, _parsed(pattern), limit, before, since_ms, at)
    )
    if not (page.versions or before):
        node.model(model)  # raises if there is none; a dropped one may have rows
    rows: list[HistoryRow] = []
    repeated: list[HistoryRow] = []
    size = last = 0
    has_more = page.has_more
    for version in page.versions:
        if size >= ROWS_BYTES:
            has_more = True
            break
        last = version.id
        if match(version.key):
            row, is_repeat = _row(node, model, version)
            (repeated if is_repeat and repeats else rows).append(row)
            size += len(version.change) + len(row.value or b"")
    if repeats:
        fields["repeats"] = repeated
    next_id = last if has_more else 0
    return Answer({**fields, "rows": rows, "next": next_id, "since_ms": page.since_ms})


@control_operation(writes=DAEMON)
def history_erase(context: Context, *, pattern: str, model: str = DEFAULT_MODEL) -> Work:
    """Remove the earlier values of some keys from this node's history. Return how many."""
    recorder, match = _recorder(context, model), matcher(pattern)
    count = yield from awaited(recorder.erase, model, _parsed(pattern), match)
    return Answer({"count": count})


def _linked_ms(context: Context) -> dict[str, int]:
    """Return since when this node has been linked with each peer, by its id."""
    node, _, now = context
    return {
        node_id.hex(): now.wall_ms - int((now.mono_s - link.began.mono_s) * 1000)
        for node_id, link in node.links.items()
    }


def _parsed(pattern: str) -> Pattern:
    return parse_pattern(pattern.encode("utf-8", "surrogateescape"))


def _recorder(context: Context, name: str) -> History:
    """Return the history. Raises Refused if it has nothing of that model."""
    recorder, model = context.daemon.history, context.node.catalog.all.get(name)
    if recorder is None:
        raise Refused("this node keeps no history: it runs with --memory")
    if not recorder.keep_ms:
        raise Refused('this node keeps no history: history.keep is "0"')
    is_other = model is not None and (model.data_type != Map.data_type or model.is_system)
    if is_other or " " in name:  # the file has its marks under such names
        raise Refused(f"model {name} has no history: only users' maps do")
    return recorder


def _slot(rank: bytes, change: bytes) -> Slot:
    return parse(rank[:STAMP_BYTES] + change, Source(rank[STAMP_BYTES:]))


def _row(node: Node, name: str, version: Version) -> tuple[HistoryRow, bool]:
    """Return the change that has replaced a value, and whether it has written the same again.

    Its new value may be unknown.
    """
    old = _slot(version.version, version.change)
    writer = Source(version.successor[STAMP_BYTES:])
    rev = rev_text(timestamp_of(version.successor), writer)
    new = None
    if version.next_change is not None:
        new = _slot(version.successor, version.next_change)
    elif version.how == "set" and isinstance(model := node.models.get(name), Map):
        current = model.lookup(version.key)
        new = current if current is not None and current.rev == rev else None
    name_of = node.members.name_of
    is_repeat = new is not None and (new.kind, new.payload, new.expires_ms) == (
        old.kind,
        old.payload,
        0,
    )
    row = HistoryRow(
        op=version.how,
        key=text_of(version.key),
        kind=KINDS[new.kind] if new else None,
        value=new.payload if new else None,
        rev=rev,
        name=name_of(writer),
        old_kind=KINDS[old.kind],
        old_value=old.payload,
        old_rev=old.rev,
        old_name=name_of(old.source),
        seen_ms=version.seen_ms,
    )
    return row, is_repeat
