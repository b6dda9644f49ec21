"""Named fields for the rows of streams, which are lists on the wire (see control.md).

The daemon creates them, and clients read them with `ChangeRow.of(row)`. Later versions may append
fields, which are ignored. This is not part of `client`, since most commands never read a row.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, TypeVar

from scuttled.errors import RemoteProtocolError

DATA_TYPES = ("map", "value", "log", "events", "set", "counter", "doc", "sequence")  # built in
LOG_LEVELS = ("debug", "info", "warning", "error")  # levels of the daemon's log, ascending

R = TypeVar("R", bound=NamedTuple)


class ChangeRow(NamedTuple):
    """A change, or an event of the stream itself. Rows of `watch` and `on`."""

    op: str  # set, del, expire or event; or reset or live, which only have a cursor and a reason
    model: str
    key: str
    kind: str | None
    value: bytes | None  # of a reset: the reason
    rev: str
    name: str  # of the node that wrote it; "" if unknown
    cursor: str  # to continue after this row
    time_ms: int | None

    @classmethod
    def of(cls, row: Sequence[Any]) -> "ChangeRow":
        return _named(cls, row)


class KeyRow(NamedTuple):
    """A key of a model, which may be deleted. Rows of `list`."""

    key: str
    kind: str  # "deleted" if the key was deleted
    value: bytes | None  # None if values were not requested
    rev: str
    name: str
    expires_ms: int  # 0: never

    @classmethod
    def of(cls, row: Sequence[Any]) -> "KeyRow":
        return _named(cls, row)


class CountRow(NamedTuple):
    """A number of keys below one name. Rows of `tally`; those of the same name are added up."""

    name: str
    keys: int

    @classmethod
    def of(cls, row: Sequence[Any]) -> "CountRow":
        return _named(cls, row)


class LogRow(NamedTuple):
    """A line of the daemon's own log. Rows of `log_lines` and `log_follow`."""

    cursor: str  # to continue after this line
    time_ms: int
    level: str  # one of LOG_LEVELS
    logger: str  # the part of the daemon that logged it
    message: str
    missed: int  # lines before this one that were dropped before they could be sent

    @classmethod
    def of(cls, row: Sequence[Any]) -> "LogRow":
        return _named(cls, row)


class UpdateRow(NamedTuple):
    """An update that a model holds. Rows of `dump`."""

    change: bytes
    timestamp: int
    source: str


class ServiceRow(NamedTuple):
    """A change in the list of instances. Rows of `services`, which `services.Listing` adds up."""

    op: str  # set or del; or live: the list is complete now
    instance: Sequence[Any] | None  # the fields of a `services.Instance`


StreamRow = ChangeRow | KeyRow | CountRow | LogRow | UpdateRow | ServiceRow


class StreamPart(NamedTuple):
    """The content of one message of a stream."""

    rows: list[list[Any]]
    clock: dict[str, dict[str, int]]  # version vectors of a `durable` watch; otherwise {}
    end: dict[str, Any] | None  # only in the last part


def latest(parts: Iterable[list[list[Any]]], *, deleted: bool = False) -> list[KeyRow]:
    """Return the last row of each key in the stream `list`, sorted by the bytes of the key.

    A key that changes while the daemon lists it is sent twice. With `deleted`, keys that no longer
    exist are included.
    """
    by_key = {row.key: row for rows in parts for row in map(KeyRow.of, rows)}
    return [by_key[key] for key in sorted(by_key) if deleted or by_key[key].kind != "deleted"]


def unexpected_row(row: object) -> RemoteProtocolError:
    return RemoteProtocolError(f"unexpected row from the daemon: {row!r:.80}")


def _named(kind: type[R], row: Sequence[Any]) -> R:
    """Return the known fields of a row by name. Raises RemoteProtocolError."""
    try:
        return kind._make(row[: len(kind._fields)])
    except TypeError:
        raise unexpected_row(row) from None
