"""The database: one SQLite file that mirrors every model's arrival log.

A load returns the state of a single moment, and checks every row. Positions only increase, so new
rows are added at the end of a model's part of the B-tree.

SQLite applies any write-ahead log that it finds beside a database, also the log of another one. So
each transaction writes a stamp into the header on page 1, as `application_id`. Its low half is a
hash of the transaction, and its high half identifies the header before. A log belongs to a file if
it begins after the header of that file, or contains it.

A copy that SQLite makes (`.backup`, `.restore`, `VACUUM INTO`) has the stamp of its original, but
never its `schema_version`: that becomes the target's or the source's, plus one. Each transaction
sets it to ORIGINAL and records that, so a file with another value is not as a daemon has left it.
"""

import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from struct import Struct, iter_unpack
from zlib import crc32

from scuttled.core.replica.checkpoint import Batch, SavedModel
from scuttled.core.replica.storage_cursor import Marks
from scuttled.core.replica.update import Source
from scuttled.storage.errors import Damaged, check_intact, corrupt_rows, disk_errors
from scuttled.storage.model_tables import ModelTables
from scuttled.storage.schema import meta_crc, migrate, model_crc

CACHE_KIB = 2048
# A start deletes sources that no model contains any more, if there are at least this many.
UNUSED_MIN = 1000
BUSY_TIMEOUT_MS = 5000  # how long to wait for other programs that have locked the database
PAGES_MAX = 1_073_741_823  # SQLite's own limit
ORIGINAL = 1 << 30

# Of SQLite's file formats.
_SQLITE = b"SQLite format 3\0"
_PAGE_SIZES = [512 << n for n in range(8)]
_HEADER = Struct(">40xI24xi")  # schema_version, application_id
_LOG_HEADER = Struct(">I4xI4x8sII")  # magic number, size of a page, salts, checksums
_LOG_FRAME = Struct(">II8sII")  # number of the page, not 0 in a commit, salts, checksums

# Key in meta: how many rows the small tables had at a clean stop, or "" while a daemon runs.
COUNTED = "counted"
MARKS = "log "  # key in meta, followed by the name of a model: the marks of its log
# Key in meta: the stamp of the last transaction that has set `schema_version` to ORIGINAL. Those of
# earlier releases keep a higher value.
_STAMP = "stamp"
UNCOUNTED = -1  # in place of the number of a model's updates, while an earlier version ran

Meta = dict[str, object]
# Called with the rows read so far, and their total.
Progress = Callable[[int, int], None]


class Database:
    """An open database. Raises StorageError if the disk fails, Damaged if the content is wrong."""

    def __init__(self, path: Path, sync: str) -> None:
        self.path = path
        # A transaction has to be on disk, since the journal files that it covers are deleted next.
        # SQLite's "normal" syncs only checkpoints. Without that, a power cut could leave a mix of
        # old and new pages, in which every row has a valid checksum.
        self._level = "normal" if sync == "off" else "full"
        self._files = (str(path), f"{os.path.realpath(path)}-wal")  # beside the target of a link
        # Size of the write-ahead log, and of both files, when they were last measured.
        self.wal_bytes = 0
        self.bytes = 0
        with disk_errors(path, "can't open"):
            self._open()

    def _open(self) -> None:
        """Open the database.

        SQLite maps a file with the index of the write-ahead log. If the disk is too full for that,
        the index is kept in memory. This needs an exclusive lock, which keeps out other readers.

        btrfs copies on write, so it needs space for each change of a mapped file. If the disk or a
        quota has none, the kernel kills the process (SIGBUS). There, the index is always in memory.
        """
        # SQLite would let all users read a new file. Its other files get the mode of this one.
        with suppress(FileExistsError):
            os.close(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        is_btrfs = os.statvfs(self.path.parent).f_files == 0  # it has no fixed number of files
        for exclusive in (True,) if is_btrfs else (False, True):
            self.db = sqlite3.connect(
                self.path,
                timeout=BUSY_TIMEOUT_MS / 1000,
                isolation_level=None,
                check_same_thread=False,
                cached_statements=32,
            )
            try:
                self.is_new = self._set_up(exclusive=exclusive)
                self._inodes = self._measure_files()
                return
            except BaseException as error:
                self.db.close()
                code = getattr(error, "sqlite_errorcode", 0)
                if exclusive or code != sqlite3.SQLITE_IOERR_SHMSIZE:
                    raise

    def _set_up(self, *, exclusive: bool) -> bool:
        db = self.db
        if exclusive:
            db.execute("PRAGMA locking_mode = exclusive")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute(f"PRAGMA synchronous = {self._level}")
        db.execute("PRAGMA wal_autocheckpoint = 0")
        db.execute("PRAGMA secure_delete = fast")  # do not write pages when they become free
        db.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
        return migrate(db, self.path)

    # --- loading ---

    def meta(self) -> Meta:
        with disk_errors(self.path, "can't read"):
            rows = self.db.execute("SELECT key, value, crc FROM meta").fetchall()
        if any(meta_crc(key, value) != crc for key, value, crc in rows):
            raise Damaged("can't read", self.path, "corrupt data about its node")
        meta = {key: value for key, value, _ in rows}
        if meta.get(COUNTED) and meta[COUNTED] != self._counts():
            raise Damaged("can't read", self.path, "some saved rows are missing")
        return meta

    def is_copy(self, meta: Meta) -> bool:
        """Return True if SQLite has rewritten the database since its last transaction."""
        with disk_errors(self.path, "can't read"):
            stamp = _scalar(self.db, "PRAGMA application_id")
            version = _scalar(self.db, "PRAGMA schema_version")
        return meta.get(_STAMP) == stamp and version != ORIGINAL

    def _counts(self) -> str:
        """Count the rows of all tables except the entries, whose number is saved for each model.

        The checksum of a row shows that it was changed, but not that a model, clock or floor is
        missing.
        """
        with disk_errors(self.path, "can't read"):
            row = self.db.execute(
                "SELECT (SELECT count(key) FROM meta), (SELECT count(rows) FROM models), "
                "(SELECT count(time) FROM clocks), "
                "(SELECT count(time) FROM floors) + (SELECT count(crc) FROM folds)"
            ).fetchone()
        return " ".join(map(str, row))

    def load(self, progress: Progress) -> Iterator[SavedModel]:
        """Yield every saved model. Raises Damaged, possibly after some of them."""
        db = self.db
        done = 0

        def count(rows: int) -> None:
            nonlocal done
            done += rows
            progress(done, max(done, total))

        with disk_errors(self.path, "can't read"), corrupt_rows(self.path):
            sources: dict[int, Source] = dict(db.execute("SELECT id, source FROM sources"))
            unused = set(sources.values())
            models = db.execute("SELECT id, name, type, rows, crc FROM models").fetchall()
            total = sum(rows for _, _, _, rows, _ in models)
            for number, name, data_type, rows, crc in models:
                is_intact = model_crc(number, name, data_type, rows) == crc
                check_intact(is_intact, self.path, "the list of models")
                # A database of an older version has no marks.
                row = db.execute("SELECT value FROM meta WHERE key = ?", (MARKS + name,)).fetchone()
                marks = Marks(*map(int, row[0].split())) if row else Marks()
                saved = SavedModel(name, data_type, [], [], [], {}, marks=marks)
                ModelTables(db, self.path, number, name).load(saved, sources, count)
                is_complete = rows in (UNCOUNTED, len(saved.positions))
                check_intact(is_complete, self.path, f"the {rows} rows of model {name}")
                unused.difference_update(saved.sources, saved.clock, saved.floor)
                yield saved
        if len(unused) >= UNUSED_MIN:
            with suppress(sqlite3.Error), self._transaction({}):  # if the disk fails, they stay
                db.executemany("DELETE FROM sources WHERE source = ?", [(s,) for s in unused])

    # --- saving ---

    def write(self, batch: Batch, meta: Meta) -> None:
        """Save the whole batch, or nothing if this raises StorageError.

        It is on disk when this returns, unless `sync` is off: the journal of it is deleted next.
        If another program has locked the database, waits for BUSY_TIMEOUT_MS, then raises Locked.
        """
        with disk_errors(self.path, "can't write"), self._transaction(meta):
            for model in batch.models:
                (number,) = self.db.execute(
                    "SELECT coalesce((SELECT id FROM models WHERE name = ?), "
                    "(SELECT max(id) + 1 FROM models), 1)",
                    (model.name,),
                ).fetchone()
                row = (number, model.name, model.data_type, model.live)
                statement = "INSERT OR REPLACE INTO models VALUES(?, ?, ?, ?, ?)"
                self.db.execute(statement, (*row, model_crc(*row)))
                ModelTables(self.db, self.path, number, model.name).write(model)
                if model.marks is not None:
                    self._note({MARKS + model.name: " ".join(map(str, model.marks))})
        self.check_files()

    def note(self, meta: Meta) -> None:
        """Save `meta` so that it is durable when this returns, with everything written before.

        This holds for any sync level. The note that a daemon runs must reach the disk before any
        update that a power cut may lose. Otherwise the next start would assume a clean stop, and
        continue as a source that has forgotten something (I5).
        """
        with disk_errors(self.path, "can't write"), self._synced(), self._transaction(meta):
            pass

    def sizes(self) -> tuple[int, int]:
        """Return the size of all used pages, and that of all free pages."""
        with disk_errors(self.path, "can't read"):
            pages, free = (_scalar(self.db, f"PRAGMA {n}_count") for n in ("page", "freelist"))
            size = _scalar(self.db, "PRAGMA page_size")
            return (pages - free) * size, free * size

    def vacuum(self) -> None:
        """Rewrite the database without its free pages. The result is in the write-ahead log."""
        with disk_errors(self.path, "can't shrink"):
            self.db.execute("PRAGMA temp_store = memory")  # called only if little is in use
            self.db.execute("VACUUM")
            with self._transaction({}):  # without it, the file would count as a copy
                pass

    @contextmanager
    def bounded(self, growth: int) -> Iterator[None]:
        """Let writes fail as on a full disk if the database grows by more than `growth` bytes."""
        with disk_errors(self.path, "can't write"):
            pages = _scalar(self.db, "PRAGMA page_count")
            pages += growth // _scalar(self.db, "PRAGMA page_size")
            self.db.execute(f"PRAGMA max_page_count = {pages}")
            try:
                yield
            finally:
                self.db.execute(f"PRAGMA max_page_count = {PAGES_MAX}")

    @contextmanager
    def _synced(self) -> Iterator[None]:
        self.db.execute("PRAGMA synchronous = full")
        try:
            yield
        finally:
            self.db.execute(f"PRAGMA synchronous = {self._level}")

    def _note(self, meta: Meta) -> None:
        rows = [(key, value, meta_crc(key, value)) for key, value in meta.items()]
        self.db.executemany("INSERT OR REPLACE INTO meta VALUES(?, ?, ?)", rows)

    @contextmanager
    def _transaction(self, meta: Meta) -> Iterator[None]:
        """Save `meta`, a new stamp, and what the block writes."""
        self.db.execute("BEGIN IMMEDIATE")
        try:
            is_original = _scalar(self.db, "PRAGMA schema_version") == ORIGINAL
            if not is_original:
                self.db.execute(f"PRAGMA schema_version = {ORIGINAL}")
            before = _scalar(self.db, "PRAGMA application_id")
            stamp = _successor(before, is_original) | crc32(repr((before, meta)).encode()) & 0xFFFF
            self.db.execute(f"PRAGMA application_id = {stamp}")
            self._note({**meta, _STAMP: stamp})
            yield
            self.db.execute("COMMIT")
        except BaseException:
            if self.db.in_transaction:
                self.db.execute("ROLLBACK")
            raise

    # --- files and checkpoints ---

    def check_files(self) -> None:
        """Update the sizes. Raise Damaged if the files were removed or replaced.

        What is written to them would be lost when this process ends.
        """
        with disk_errors(self.path, "can't look at"):
            inodes = self._measure_files()
        if inodes != self._inodes:
            raise Damaged("can't write", self.path, "it was removed, or replaced, while in use")

    def _measure_files(self) -> list[int]:
        """Return the inodes of the files, with 0 for a missing one, and update the sizes."""
        inodes = []
        self.bytes = 0
        for path in self._files:
            try:
                status = os.stat(path)
            except FileNotFoundError:
                inodes.append(0)
                self.wal_bytes = 0
            else:
                inodes.append(status.st_ino)
                self.wal_bytes = status.st_size  # the log is the last one
            self.bytes += self.wal_bytes
        return inodes

    def checkpoint(self) -> None:
        """Copy the write-ahead log into the database, and truncate it."""
        with disk_errors(self.path, "can't checkpoint"):
            self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            self.check_files()

    def close(self, meta: Meta) -> None:
        """Save `meta`, make a checkpoint, and close the database."""
        try:
            with disk_errors(self.path, "can't close"), self._synced():
                if meta:
                    with self._transaction({**meta, COUNTED: ""}):  # its own row counts, too
                        self._note({COUNTED: self._counts()})
                self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        finally:
            self.abandon()

    def abandon(self) -> None:
        """Close the database, whatever state it is in."""
        with suppress(sqlite3.Error):  # it is damaged, or the disk fails; either was reported
            self.db.close()


def _successor(stamp: int, is_original: bool) -> int:
    """Return the high half of the stamp that follows a header."""
    return crc32(repr((stamp, is_original)).encode()) >> 17 << 16


class Log(Enum):
    """What is beside a database."""

    NONE = auto()  # no write-ahead log, or one without transactions
    OWN = auto()  # a log that was written for this very file
    FOREIGN = auto()


def find_log(path: Path) -> Log:
    """Return whose write-ahead log is beside a database. Raises StorageError.

    Call it before SQLite opens the files, which mixes them for good. A log of schema 4 may lack
    page 1, and is never foreign then.
    """
    log = Path(f"{os.path.realpath(path)}-wal")
    with disk_errors(path, "can't read"):
        if not log.is_file() or log.stat().st_size <= _LOG_HEADER.size:
            return Log.NONE
        header = b""
        with suppress(FileNotFoundError), path.open("rb") as file:
            header = file.read(_HEADER.size)
        if len(header) < _HEADER.size or not header.startswith(_SQLITE):  # SQLite deletes that log
            raise Damaged("can't read", path, "it is missing or no database, but has a log")
        own_version, own_stamp = _HEADER.unpack_from(header)
        for number, (version, stamp) in enumerate(_stamps_in_log(log, verify=False)):
            # A VACUUM or a migration in the log keeps the stamp, and raises the version a little.
            is_in_log = stamp == own_stamp and 0 <= version - own_version < ORIGINAL // 2
            successor = _successor(own_stamp, own_version == version)
            if is_in_log or (number == 0 and stamp & ~0xFFFF == successor):
                return Log.OWN
        # A power cut may have torn the first transaction. SQLite then ignores the whole log.
        return Log.FOREIGN if any(_stamps_in_log(log, verify=True)) else Log.NONE


def _stamps_in_log(log: Path, *, verify: bool) -> Iterator[tuple[int, ...]]:
    """Yield `schema_version` and stamp of each commit. `verify` also tests checksums, slowly."""
    with log.open("rb") as file:
        magic, page_size, salts, one, two = _LOG_HEADER.unpack(file.read(_LOG_HEADER.size))
        size = _LOG_FRAME.size + page_size
        stamp = None
        while page_size in _PAGE_SIZES and len(frame := file.read(size)) == size:
            number, is_commit, frame_salts, *checksums = _LOG_FRAME.unpack_from(frame)
            page = frame[_LOG_FRAME.size :]
            if verify:
                for x, y in iter_unpack(">II" if magic & 1 else "<II", frame[:8] + page):
                    one = (one + x + two) & 0xFFFFFFFF
                    two = (two + y + one) & 0xFFFFFFFF
            if frame_salts != salts or (verify and checksums != [one, two]):
                return
            if number == 1:
                stamp = _HEADER.unpack_from(page)
            if is_commit and stamp:
                yield stamp


def _scalar(db: sqlite3.Connection, statement: str) -> int:
    value: int = db.execute(statement).fetchone()[0]
    return value
