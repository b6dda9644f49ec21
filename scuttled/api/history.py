"""Earlier values of keys, as clients request and show them. Pure."""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple
from zlib import crc32

from scuttled.api.json_form import revision, update_fields, value_fields
from scuttled.api.protocol import Fields
from scuttled.api.rows import unexpected_row
from scuttled.api.verbs import unpacked

ROWS_MAX = 1000  # in one answer
VERSIONS_MAX = 100  # of one key, so that a busy key does not evict all others
TICKS_PER_MS = 4096  # of the timestamp in a revision
ANY_KEY = "*"  # in `gaps`, in place of a digest
WAIT_S = 60.0  # for an answer: the daemon may first have to record a drop of a million keys


class HistoryRow(NamedTuple):
    """A change that has replaced a value. Rows of `history`."""

    op: str  # set, del, drop, or merge: the key was deleted while this node was away
    key: str
    kind: str | None  # None if there is no new value, or it is unknown
    value: bytes | None
    rev: str
    name: str  # of the node that made the change; "" if unknown
    old_kind: str
    old_value: bytes
    old_rev: str
    old_name: str
    seen_ms: int  # when this node recorded the change

    @classmethod
    def of(cls, row: Sequence[Any]) -> "HistoryRow":
        if len(row) < len(cls._fields):
            raise unexpected_row(row)
        return cls._make(row[: len(cls._fields)])


class Replacement(NamedTuple):
    """A change that has replaced a value, with both values in their original types."""

    op: str
    """`set`, `del`, `drop`, or `merge`: the key was deleted while this node was away."""
    key: str
    old_value: Any
    value: Any
    """None unless `has_value`."""
    has_value: bool
    """False after a deletion, and if the new value is unknown."""
    rev: str
    old_rev: str
    name: str
    """Of the node that made the change."""
    time_ms: int

    @classmethod
    def of(cls, row: HistoryRow) -> "Replacement":
        return cls(
            op=row.op,
            key=row.key,
            old_value=unpacked(row.old_kind, row.old_value),
            value=unpacked(row.kind, row.value),
            has_value=row.kind is not None,
            rev=row.rev,
            old_rev=row.old_rev,
            name=row.name,
            time_ms=revision(row.rev)[1],
        )


def ticks(rev: str) -> int:
    """Return the timestamp of a revision."""
    return int(rev.partition(".")[0])


def key_digest(key: bytes) -> str:
    """Return what stands for a key in `gaps`. The name of an erased key may be a secret, too."""
    return f"{crc32(key):08x}"


def newest_first(rows: Iterable[HistoryRow]) -> list[HistoryRow]:
    """Sort rows by their time. A node that was away has recorded them in another order."""
    return sorted(rows, key=lambda row: ticks(row.rev), reverse=True)


class Pages:
    """Collects the answers to `history`: `while fields := pages.request(): pages.add(answer)`."""

    def __init__(
        self,
        model: str,
        pattern: str,
        limit: int | None = None,
        *,
        repeats: bool = False,
        **query: int,
    ) -> None:
        self.rows: list[HistoryRow] = []  # the last recorded first
        self.repeats: list[HistoryRow] = []  # with `repeats=True`: writes of the same value
        self.since_ms = 0  # the node has recorded all that it saw replaced since then
        self.limit = limit
        self.has_more = True
        self._is_sparse = bool({"*", "?"} & {*pattern})
        self._fields: dict[str, Any] = {"model": model, "pattern": pattern, **query}
        self._fields["repeats"] = not query.get("at")  # a repeat has the value of its time, too
        self._keeps_repeats = repeats

    def request(self) -> Fields | None:
        """Return the fields of the next request, or None if all rows are there."""
        wanted = ROWS_MAX if self.limit is None else min(self.limit - len(self.rows), ROWS_MAX)
        if not self.has_more or wanted <= 0:
            return None
        # The daemon applies a glob and leaves out repeats after the limit, so small pages could all
        # be empty.
        return {**self._fields, "limit": ROWS_MAX if self._is_sparse else wanted, "wait_s": WAIT_S}

    def add(self, answer: Fields) -> None:
        self.rows += map(HistoryRow.of, answer["rows"])
        if self._keeps_repeats:
            self.repeats += map(HistoryRow.of, answer.get("repeats", ()))
        self._is_sparse |= self.limit is not None and len(self.rows) < self.limit
        self.since_ms = answer["since_ms"]
        self.has_more = bool(answer["next"])
        self._fields["before"] = answer["next"]

    def replacements(self) -> list[Replacement]:
        return [*map(Replacement.of, newest_first(self.rows[: self.limit]))]


def history_fields(row: HistoryRow) -> dict[str, Any]:
    """Return the JSON object for a change. The replaced value is in `old`, if there is one."""
    new = value_fields(row.kind, row.value or b"") if row.kind else {}
    fields = {"op": row.op, "key": row.key, **new, **update_fields(row.rev, row.name)}
    if not row.old_kind:
        return fields
    old = {**value_fields(row.old_kind, row.old_value), **update_fields(row.old_rev, row.old_name)}
    return {**fields, "old": old}
