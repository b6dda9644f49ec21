"""The file `history.db`: values that were replaced, one row for each.

A row is an interval between two ranks: that of the value (`version`), and that of the update which
replaced it (`successor`). A rank is a timestamp and a source, as 20 bytes that sort correctly. Rows
do not depend on each other, so a missing one leaves a gap and never yields another value. A key has
one row for each successor. A version can have two, since a restored database brings it back.

Writing the same value again is no version: the two intervals become one row. Only while the value
is current does its row end at the latest of these *repeats*.

Two kinds of rows are *marks*, without a value. They are stored under names that no model can have,
so they share the limits, and earlier releases pass over them. A *bulk* is the interval in which
this node has stamped one change of many keys. A *gap* ends when a key last had a value that has no
row: one with a TTL, or one that was erased.

Ids are in the order of recording, and the lowest are evicted first. `meta.since_ms` rises above the
end of each row that was evicted or lost, except for those beyond VERSIONS_MAX.

Each call opens the file, with a rollback journal. So nothing stays in a second file, and a file
that was removed or replaced meanwhile needs no special case.
"""

# ruff: noqa: S608 - the statements are made of our own text

import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

from scuttled.api.history import ANY_KEY, ROWS_MAX, VERSIONS_MAX, key_digest
from scuttled.api.patterns import Pattern
from scuttled.core.replica.change import KIND_BITS, parse
from scuttled.core.replica.update import STAMP_BYTES, TICKS_PER_MS, Source, stamp, timestamp_of
from scuttled.storage.errors import DiskError, Full, check_intact, corrupt_rows, disk_errors

FILE = "history.db"
FORMAT = 1
BULKS = "{} bulks"  # the names under which the marks of a model are stored
GAPS = "{} gaps"
ROW_BYTES = 120  # what a row takes in table and index, besides its change and key
BUSY_TIMEOUT_S = 1.0  # how long to wait for another program that has locked the file
# Rows in one statement, since each statement waits for Python's lock again. Any version of SQLite
# accepts their values.
_STATEMENT_ROWS = 160
_PAGE_BYTES = 1 << 20  # of the changes that one read returns

_SCHEMA = f"""
    PRAGMA auto_vacuum = incremental;
    BEGIN;
    CREATE TABLE meta(since_ms INTEGER);
    CREATE TABLE versions(
        id INTEGER PRIMARY KEY, model TEXT, seen_ms INTEGER,
        key BLOB, version BLOB, change BLOB, successor BLOB, how TEXT, crc INTEGER
    );
    CREATE UNIQUE INDEX by_key ON versions(model, key, successor);
    PRAGMA user_version = {FORMAT};
"""
_SHRINK = "PRAGMA incremental_vacuum"  # as a script, or it would free only one page
_COLUMNS = "key, version, change, successor, how, crc"

# Key, version, change, successor, how, crc. A plain tuple, since each overwrite makes one.
Row = tuple[bytes, bytes, bytes, bytes, str, int]


def make_row(key: bytes, version: bytes, change: bytes, successor: bytes, how: str) -> Row:
    return key, version, change, successor, how, crc32(change, crc32(version + successor + key))


def bulk_row(first: int, last: int) -> Row:
    return make_row(stamp(last), stamp(first), b"", stamp(last), "")


def gap_row(digest: str, end: int) -> Row:
    return make_row(digest.encode(), b"", b"", stamp(end), "")


def is_same_value(one: bytes, other: bytes) -> bool:
    """Return whether two changes of a key differ at most in their signature and origin."""
    if one == other or max(one[0], other[0]) <= KIND_BITS:
        return one == other
    a, b = (parse(bytes(STAMP_BYTES) + change, Source(b"")) for change in (one, other))
    return (a.kind, a.payload, a.expires_ms) == (b.kind, b.payload, b.expires_ms)


def rows_bytes(rows: Sequence[Row]) -> int:
    """Return about how much space rows take in the file."""
    return ROW_BYTES * len(rows) + sum(2 * len(row[0]) + len(row[2]) for row in rows)


class Version(NamedTuple):
    """A row, as it is read."""

    id: int
    key: bytes
    version: bytes
    change: bytes
    successor: bytes
    how: str  # set, del, drop, or merge: a merge with a whole state has removed it
    next_change: bytes | None  # that of the successor, if it has a row
    seen_ms: int  # when it was recorded


class Query(NamedTuple):
    """Which rows to read."""

    model: str
    pattern: Pattern  # a glob selects all keys
    limit: int
    before: int = 0  # only lower ids; 0: all
    since_ms: int = 0  # only values that were replaced at this time or later
    at: int = 0  # only values that the keys had at this timestamp; 0: all


class Page(NamedTuple):
    """The result of a query, newest first."""

    versions: list[Version]
    has_more: bool
    since_ms: int


class Marks(NamedTuple):
    """What is known about a timestamp, besides the values."""

    bulks: list[tuple[int, int]]  # the first and last timestamp of those that contain it
    gaps: dict[str, int]  # by the digest of a key, when its last gap ends, if that is later


class HistoryFile:
    """Methods block, and raise DiskError or Damaged. Only one may run at a time."""

    def __init__(self, path: Path, sync: str) -> None:
        self.path = path
        # When recording began, until the file is opened for the first time. Else None.
        self.began_ms: int | None = None
        self._level = "off" if sync == "off" else "normal"

    @contextmanager
    def _open(self, attempt: str, now_ms: int) -> Iterator[sqlite3.Connection]:
        """Open the file. A missing one is created, with a record that begins at `now_ms`."""
        with disk_errors(self.path, attempt), corrupt_rows(self.path):
            with suppress(FileExistsError):  # SQLite would let all users read a new file
                os.close(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
            with closing(
                sqlite3.connect(self.path, timeout=BUSY_TIMEOUT_S, isolation_level=None)
            ) as db:
                db.execute(f"PRAGMA synchronous = {self._level}")
                db.execute("PRAGMA secure_delete = on")
                db.execute("PRAGMA temp_store = memory")
                found = _scalar(db, "PRAGMA user_version")
                if not found:
                    since_ms = min(self.began_ms or now_ms, now_ms)
                    begin = f"INSERT INTO meta VALUES({since_ms:d}); COMMIT"
                    db.executescript(_SCHEMA + begin)
                elif found != FORMAT:
                    reason = f"it has format {found}, of a later release"
                    raise DiskError(attempt, self.path, reason)
                self.began_ms = None
                yield db

    # --- writing ---

    def can_rewrite(self) -> bool:
        """True if the disk has room for the rollback journal that removing many rows needs."""
        with disk_errors(self.path, "can't write"):
            size = self.path.stat().st_size if self.path.exists() else 0
            return shutil.disk_usage(self.path.parent).free > 1.1 * size

    def note_lost(self, now_ms: int, until_ms: int) -> None:
        """Record that rows which end up to that time are missing. This needs hardly any space."""
        with self._open("can't write", now_ms) as db:
            _note_incomplete(db, until_ms)

    def add(self, rows: Mapping[str, Sequence[Row]], now_ms: int, max_bytes: int) -> None:
        """Add rows by model, oldest first, in one transaction. A change is added only once.

        No update of the node is dated after `now_ms`. A later `since_ms` is of a wrong clock.
        """
        with self._open("can't write", now_ms) as db:
            db.execute("BEGIN IMMEDIATE")
            db.execute("UPDATE meta SET since_ms = ?1 WHERE since_ms > ?1", (now_ms + 1,))
            unchecked = 0
            for model, part in _in_parts(rows):
                count = _insert(db, model, part, now_ms)
                self._join_repeats(db, count)
                db.execute(
                    "DELETE FROM versions WHERE id IN (SELECT old.id FROM versions new "
                    "CROSS JOIN versions old ON old.model = new.model AND old.key = new.key "
                    "AND old.successor <= (SELECT successor FROM versions WHERE model = new.model "
                    "AND key = new.key ORDER BY successor DESC LIMIT 1 OFFSET ?) "
                    "WHERE new.id > (SELECT max(id) FROM versions) - ?)",
                    (VERSIONS_MAX, count),
                )
                unchecked += rows_bytes(part)
                if unchecked > max_bytes // 20:
                    _make_fit(db, max_bytes)
                    unchecked = 0
            _make_fit(db, max_bytes)
            db.execute("COMMIT")
            if _pages_bytes(db, "page") > max_bytes:
                db.executescript(_SHRINK)

    def _join_repeats(self, db: sqlite3.Connection, count: int) -> None:
        """Extend each of the last `count` rows over its predecessor, if the values are equal."""
        columns = ", ".join(f"{t}.{name}" for t in "on" for name in _COLUMNS.split(", "))
        versions: dict[int, bytes] = {}  # of the rows that were extended, by id
        for old_id, new_id, *fields in db.execute(
            f"SELECT o.id, n.id, {columns} FROM versions n CROSS JOIN versions o "
            "ON o.model = n.model AND o.key = n.key AND o.successor = n.version AND o.how = 'set' "
            "WHERE n.id > (SELECT max(id) FROM versions) - ? "
            "AND (o.change = n.change OR max(o.change, n.change) >= ?) ORDER BY n.id",
            (count, bytes([KIND_BITS + 1])),  # a change with flags has to be decoded
        ).fetchall():
            old, (key, _, change, successor, how, _) = fields[:6], fields[6:]
            check_intact(make_row(*old[:5])[5] == old[5], self.path, "a row")
            if is_same_value(old[2], change):
                version = versions[new_id] = versions.get(old_id, old[1])
                crc = make_row(key, version, change, successor, how)[5]
                db.execute("DELETE FROM versions WHERE id = ?", (old_id,))
                db.execute(
                    "UPDATE versions SET version = ?, crc = ? WHERE id = ?", (version, crc, new_id)
                )

    def expire(self, now_ms: int, before_ms: int) -> int | None:
        """Remove the rows recorded before that time. Returns when the oldest one was, or None."""
        with self._open("can't write", now_ms) as db:
            oldest: int | None = _scalar(db, "SELECT min(seen_ms) FROM versions")
            if oldest is not None and oldest < before_ms:
                db.execute("BEGIN IMMEDIATE")
                _evict(db, "seen_ms < ?", before_ms)
                db.execute("COMMIT")
                db.executescript(_SHRINK)
                oldest = _scalar(db, "SELECT min(seen_ms) FROM versions")
        return oldest

    def erase(
        self, now_ms: int, model: str, pattern: Pattern, match: Callable[[bytes], object]
    ) -> int:
        """Replace the rows of the keys for which `match` is true by gaps. Counts them."""
        if not self.can_rewrite():
            raise Full(self.path, "can't erase values in")
        with self._open("can't write", now_ms) as db:
            db.create_function("matches", 1, lambda key: bool(match(key)))
            condition, values = _selection(model, pattern)
            rows = f"FROM versions AS v WHERE {condition} AND matches(key)"
            db.execute("BEGIN IMMEDIATE")
            ends = db.execute(f"SELECT key, max(successor) {rows} GROUP BY key", values)
            gaps = _limit_gaps([(key_digest(key), timestamp_of(end)) for key, end in ends])
            count = db.execute(f"DELETE {rows}", values).rowcount
            for name, part in _in_parts({GAPS.format(model): [gap_row(*g) for g in gaps.items()]}):
                _insert(db, name, part, now_ms)
            db.execute("COMMIT")
            db.execute("VACUUM")  # a page may have a stale copy of a row that was moved
            return count

    # --- reading ---

    def read(self, now_ms: int, query: Query) -> Page:
        condition, values = _selection(query.model, query.pattern)
        condition += " AND v.id < ? AND v.successor >= ?"
        values += [query.before or 2**63 - 1, stamp(query.since_ms * TICKS_PER_MS)]
        if query.at:
            # A restamp can leave an interval that reaches over later ones. These count instead,
            # except for the second row of a version, which reaches over earlier ones itself.
            of_key = "INDEXED BY by_key WHERE model = v.model AND key = v.key"
            condition += (
                " AND v.version < ? AND v.successor >= ? AND NOT EXISTS (SELECT 1 FROM versions "
                f"later {of_key} AND id > v.id AND version < ? AND NOT EXISTS (SELECT 1 FROM "
                f"versions {of_key} AND id < later.id AND version = later.version))"
            )
            values += [stamp(query.at + 1)] * 3
        # For many keys the index would have each page sort all their rows again.
        index = "NOT INDEXED" if _is_many(query.pattern) else "INDEXED BY by_key"
        columns = ", ".join(f"{t}.{name}" for t in "vn" for name in _COLUMNS.split(", "))
        versions: list[Version] = []
        size = 0
        with self._open("can't read", now_ms) as db:
            since_ms = _scalar(db, "SELECT since_ms FROM meta")
            for number, seen_ms, *fields in db.execute(
                f"SELECT v.id, v.seen_ms, {columns} FROM versions v {index} LEFT JOIN versions n "
                "ON n.id = (SELECT id FROM versions WHERE model = v.model AND key = v.key "
                "AND successor > v.successor AND version = v.successor) "
                f"WHERE {condition} ORDER BY v.id DESC LIMIT ?",
                [*values, query.limit + 1],
            ):
                if len(versions) == query.limit or size > _PAGE_BYTES:
                    return Page(versions, True, since_ms)
                row, following = fields[:6], fields[6:]
                for found in (row, following) if following[0] else (row,):
                    check_intact(make_row(*found[:5])[5] == found[5], self.path, "a row")
                versions.append(Version._make([number, *row[:5], following[2], seen_ms]))
                size += len(row[2]) + len(following[2] or b"")
        return Page(versions, False, since_ms)

    def marks(self, now_ms: int, model: str, at: int) -> Marks:
        with self._open("can't read", now_ms) as db:

            def rows(name: str, condition: str, *values: bytes) -> list[Row]:
                statement = f"SELECT {_COLUMNS} FROM versions WHERE model = ? AND {condition}"
                found = db.execute(statement, (name.format(model), *values)).fetchall()
                check_intact(all(make_row(*row[:5]) == row for row in found), self.path, "a row")
                return found

            around = rows(BULKS, "key >= ? AND version <= ?", stamp(at), stamp(at))
            bulks = [(timestamp_of(row[1]), timestamp_of(row[3])) for row in around]
            bulks = bulks or _overflow(db, model, at)
            earliest = min([at, *(first - 1 for first, _ in bulks)])
            gaps = rows(GAPS, "successor > ?", stamp(earliest))
            return Marks(bulks, _limit_gaps([(r[0].decode(), timestamp_of(r[3])) for r in gaps]))


def _overflow(db: sqlite3.Connection, model: str, at: int) -> list[tuple[int, int]]:
    """Return the bulk of another node that goes on after `at`, the last tick of a millisecond.

    Only its writer has marked it. But a bulk is stamped with consecutive ticks, and nothing else
    uses up the ticks of a millisecond. It has each key once.
    """
    if (at + 1) % TICKS_PER_MS:
        return []
    between = "SELECT key, successor FROM versions WHERE model = ? AND successor BETWEEN ? AND ?"
    for key, rank in db.execute(between, (model, stamp(at + 1), stamp(at + 2))).fetchall():
        source, keys, first = rank[STAMP_BYTES:], {key}, at + 1
        for earlier_key, earlier in db.execute(
            f"{between} AND substr(successor, ?) = ? ORDER BY successor DESC",
            (model, b"", stamp(at + 1), STAMP_BYTES + 1, source),
        ):
            if timestamp_of(earlier) != first - 1 or earlier_key in keys:
                break
            keys.add(earlier_key)
            first -= 1
        if first <= at:
            return [(first, at + 1)]
    return []


def _limit_gaps(ends: list[tuple[str, int]]) -> dict[str, int]:
    """Return the last end for each digest. Beyond ROWS_MAX, the earlier ones count for any key."""
    ends.sort(key=lambda gap: gap[1])
    earlier = [(ANY_KEY, end) for _, end in ends[:-ROWS_MAX][-1:]]
    return dict(earlier + ends[-ROWS_MAX:])


def _insert(db: sqlite3.Connection, model: str, rows: Sequence[Row], now_ms: int) -> int:
    """Add the rows that are not there yet, and count them."""
    values: list[object] = [model, now_ms]
    blob = bytearray  # for each `bytes`, sqlite3 would first look for an adapter
    for key, version, change, successor, how, crc in rows:
        values += blob(key), blob(version), blob(change), blob(successor), how, crc
    return db.execute(
        f"INSERT OR IGNORE INTO versions(model, seen_ms, {_COLUMNS}) VALUES "
        + ", ".join(["(?1, ?2, ?, ?, ?, ?, ?, ?)"] * len(rows)),
        values,
    ).rowcount


def _in_parts(rows: Mapping[str, Sequence[Row]]) -> Iterator[tuple[str, Sequence[Row]]]:
    for model, of_model in rows.items():
        for start in range(0, len(of_model), _STATEMENT_ROWS):
            yield model, of_model[start : start + _STATEMENT_ROWS]


def _is_many(pattern: Pattern) -> bool:
    return pattern.is_prefix or bool(pattern.glob)


def _selection(model: str, pattern: Pattern) -> tuple[str, list[object]]:
    """Return a condition on the rows `v` of some keys, and its values."""
    last = pattern.literal + b"\xff" * _is_many(pattern)  # that byte is in no UTF-8
    return "v.model = ? AND v.key BETWEEN ? AND ?", [model, pattern.literal, last]


def _make_fit(db: sqlite3.Connection, max_bytes: int) -> None:
    """Evict the oldest rows until the others fit."""
    while (excess := _pages_bytes(db, "page") - _pages_bytes(db, "freelist") - max_bytes) > 0:
        last = _scalar(
            db,
            "SELECT coalesce((SELECT id FROM (SELECT id, sum(? + 2 * length(key) + length(change)) "
            "OVER (ORDER BY id) AS total FROM versions) WHERE total >= ? LIMIT 1), max(id)) "
            "FROM versions",
            ROW_BYTES,
            excess + max_bytes // 100,
        )
        if last is None:
            return
        _evict(db, "id <= ?", last)


def _evict(db: sqlite3.Connection, condition: str, value: int) -> None:
    end = _scalar(db, f"SELECT max(successor) FROM versions WHERE {condition}", value)
    _note_incomplete(db, timestamp_of(end) // TICKS_PER_MS)
    db.execute(f"DELETE FROM versions WHERE {condition}", (value,))


def _note_incomplete(db: sqlite3.Connection, until_ms: int) -> None:
    db.execute("UPDATE meta SET since_ms = ?1 WHERE since_ms < ?1", (until_ms + 1,))


def _pages_bytes(db: sqlite3.Connection, kind: str) -> int:
    size: int = _scalar(db, f"PRAGMA {kind}_count") * _scalar(db, "PRAGMA page_size")
    return size


def _scalar(db: sqlite3.Connection, statement: str, *values: object) -> Any:
    return db.execute(statement, values).fetchone()[0]
