"""Reads the history of a daemon: its rows, what it knows about a moment, and first writes."""

from collections.abc import Iterator, Mapping
from heapq import nlargest
from typing import NamedTuple

from scuttled.api.history import ANY_KEY, WAIT_S, HistoryRow, Pages, key_digest, ticks
from scuttled.api.rows import KeyRow
from scuttled.client.client import Client
from scuttled.errors import Refused


class Moment(NamedTuple):
    """A point between two changes."""

    timestamp: int  # the latest that it includes
    is_write: bool = False  # named as "just after this write", not as "just before that time"


class Marks(NamedTuple):
    """What a daemon knows about a moment, besides values."""

    timestamp: int  # of the moment, moved out of a bulk change
    gaps: Mapping[str, int]  # by the digest of a key: until when it had values that have no row
    linked_ms: Mapping[str, int]  # by the id of a peer: since when it is linked
    bulk: range = range(0)  # the timestamps of the bulk change that contained the moment

    def gap_end(self, key: str) -> int:
        """Return until when a key may have had values that have no row, or 0."""
        digest = key_digest(key.encode("utf-8", "surrogateescape"))
        return max(self.gaps.get(digest, 0), self.gaps.get(ANY_KEY, 0))


def read_pages(client: Client, pages: Pages) -> Pages:
    """Request rows until `pages` has enough."""
    while fields := pages.request():
        pages.add(client.request("history", **fields))
    return pages


def read_marks(client: Client, model: str, moment: Moment) -> Marks:
    """Return the marks of a moment. One within a bulk change moves to its beginning.

    If it is named by one of its writes, it moves to the end.
    """
    at = moment.timestamp
    answer = client.request("history", model=model, limit=0, around=at, wait_s=WAIT_S)
    bulks = answer.get("bulks", ())
    if moment.is_write:
        at = max([at, *(last for _, last in bulks)])
    else:
        at = min([at, *(max(first - 1, 1) for first, last in bulks if at < last)])
    bulk = range(0)
    if at != moment.timestamp:
        bulk = range(min(first for first, _ in bulks), max(last for _, last in bulks) + 1)
    return Marks(at, answer.get("gaps", {}), answer.get("linked_ms", {}), bulk)


def first_writes(
    client: Client, model: str, pattern: str, pages: Pages, *, after: int, count: int, leases: bool
) -> list[HistoryRow]:
    """Return the latest `count` writes of current values that have no row, newest first.

    They have replaced nothing that is known, so their `old_kind` is "". `pages` has the rows and
    repeats of `pattern` since the timestamp `after`, or the last of them.
    """
    recorded = {(row.key, row.rev) for row in pages.rows}
    repeats = {(row.key, row.rev): row for row in pages.repeats}
    if pages.has_more:  # an earlier write may have a row that was not read
        after = max(after, min((ticks(rev) for _, rev in recorded), default=0))

    def writes() -> Iterator[HistoryRow]:
        for part in client.stream("list", model=model, pattern=pattern, values=True):
            for key, kind, value, rev, name, expires_ms in map(KeyRow.of, part):
                while repeat := repeats.get((key, rev)):
                    rev, name = repeat.old_rev, repeat.old_name
                is_shown = kind != "deleted" and (leases or not expires_ms)
                if is_shown and ticks(rev) > after and (key, rev) not in recorded:
                    yield HistoryRow("set", key, kind, value, rev, name, "", b"", "", "", 0)

    try:
        return nlargest(count, writes(), key=lambda row: ticks(row.rev))
    except Refused:  # the model was dropped before this node's first link
        return []
