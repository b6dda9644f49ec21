"""The file `history.db`: values that were replaced, one row for each.

A row is an interval between two ranks: that of the value (`version`), and that of the update which
replaced it (`successor`). A rank is a timestamp and a source, as 20 bytes that sort correctly. Rows
do not depend on each other, so a missing one leaves a gap and never yields another value. A key has
one row for each successor. A version can have two, since a restored database brings it back.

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

from scuttled.api.patterns import Pattern
from scuttled.core.replica.update import TICKS_PER_MS, stamp, timestamp_of
from scuttled.storage.errors import DiskError, Full, check_intact, corrupt_rows, disk_errors

FILE = "history.db"
FORMAT = 1
VERSIONS_MAX = 100  # of one key, so that a busy key does not evict all others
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


class HistoryFile:
    """Methods block, and raise DiskError or Damaged. Only one may run at a time."""

    def __init__(self, path: Path, sync: str) -> None:
        self.path = path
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
                    begin = f"INSERT INTO meta VALUES({now_ms:d}); COMMIT"
                    db.executescript(_SCHEMA + begin)
                elif found != FORMAT:
                    reason = f"it has format {found}, of a later release"
                    raise DiskError(attempt, self.path, reason)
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
                values: list[object] = [model, now_ms]
                blob = bytearray  # for each `bytes`, sqlite3 would first look for an adapter
                for key, version, change, successor, how, crc in part:
                    values += blob(key), blob(version), blob(change), blob(successor), how, crc
                count = db.execute(
                    f"INSERT OR IGNORE INTO versions(model, seen_ms, {_COLUMNS}) VALUES "
                    + ", ".join(["(?1, ?2, ?, ?, ?, ?, ?, ?)"] * len(part)),
                    values,
                ).rowcount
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
        """Remove the rows of the keys for which `match` is true, without a trace. Counts them."""
        if not self.can_rewrite():
            raise Full(self.path, "can't erase values in")
        with self._open("can't write", now_ms) as db:
            db.create_function("matches", 1, lambda key: bool(match(key)))
            condition, values = _selection(model, pattern)
            statement = f"DELETE FROM versions AS v WHERE {condition} AND matches(key)"
            count = db.execute(statement, values).rowcount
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
