"""The database: one SQLite file that mirrors every model's arrival log.

A load returns the state of a single moment, and checks every row. Positions only rise, so new rows
are added at the end of a model's part of the B-tree.
"""

import os
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from operator import lt
from pathlib import Path
from typing import NamedTuple

from scuttled.replica.checkpoint import Batch, ModelBatch, SavedModel, Updates
from scuttled.replica.storage_cursor import Marks
from scuttled.replica.update import Source
from scuttled.storage.errors import Damaged, check_intact, disk_errors
from scuttled.storage.log_tables import KnownSources, LogTables
from scuttled.storage.schema import meta_crc, migrate, model_crc, time_crc

CACHE_KIB = 2048
# A start deletes sources that no model contains any more, if there are at least this many.
UNUSED_MIN = 1000
BUSY_TIMEOUT_MS = 5000  # how long to wait for other programs that have locked the database
ROW_BYTES = 22  # approximate size of a row of entries without its record
PAGES_MAX = 1_073_741_823  # SQLite's own limit

# Key in meta: how many rows the small tables had at a clean stop, or "" while a daemon runs.
COUNTED = "counted"
MARKS = "log "  # key in meta, followed by the name of a model: the marks of its log
# Number of rows of a model that is being written to. A clean stop saves the real number.
UNCOUNTED = -1

Meta = dict[str, object]
# Called with the rows read so far, and their approximate total.
Progress = Callable[[int, int], None]


class _StoredModel(NamedTuple):
    """What is known about a model on disk."""

    number: int
    data_type: str
    log: LogTables
    counted: int  # number of its rows, according to the database


class Database:
    """An open database. Raises StorageError if the disk fails, Damaged if the content is wrong."""

    def __init__(self, path: Path, sync: str) -> None:
        self.path = path
        # A transaction has to be on disk, since the journal files that it covers are deleted next.
        self._level = "off" if sync == "off" else "full"
        self._source_ids: dict[Source, int] = {}
        self._models: dict[str, _StoredModel] = {}
        self._files = (str(path), f"{os.path.realpath(path)}-wal")  # beside the target of a link
        # Size of the write-ahead log, and of both files, when they were last measured.
        self.wal_bytes = 0
        self.bytes = 0
        # True after a transaction has failed. What is kept in memory about the tables is then read
        # again. A failed COMMIT may have succeeded all the same.
        self._in_doubt = False
        with disk_errors(path, "can't open"):
            self._open()

    def _open(self) -> None:
        """Open the database.

        SQLite maps a file with the index of the write-ahead log. If the disk is too full for that,
        the index is kept in memory. This needs an exclusive lock, which keeps out other readers.

        btrfs copies on write, so it needs space for each change of a mapped file. If the disk or a
        quota has none, the kernel kills the process (SIGBUS). There, the index is always in memory.
        """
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

    def _counts(self) -> str:
        """Count the rows of all tables except the entries, whose number is saved for each model.

        The checksum of a row shows that it was changed, but not that a model, clock or floor is
        missing.
        """
        with disk_errors(self.path, "can't read"):
            row = self.db.execute(
                "SELECT (SELECT count(key) FROM meta), (SELECT count(rows) FROM models), "
                "(SELECT count(time) FROM clocks), (SELECT count(time) FROM floors)"
            ).fetchone()
        return " ".join(map(str, row))

    def load(self, progress: Progress) -> Iterator[SavedModel]:
        """Yield every saved model. Raises Damaged, possibly after some of them."""
        reader = _LoadProgress(self.path, progress)
        with disk_errors(self.path, "can't read"), reader.checking_rows():
            db = self.db
            reader.total_bytes = _scalar(db, "PRAGMA page_count") * _scalar(db, "PRAGMA page_size")
            rows = db.execute("SELECT id, source FROM sources")
            sources = {number: Source(source) for number, source in rows}
            self._source_ids = {source: number for number, source in sources.items()}
            known = KnownSources(sources)
            self._models.clear()
            unused = set(self._source_ids)
            for row in db.execute("SELECT id, name, type, rows, crc FROM models").fetchall():
                number, name, data_type, count, crc = row
                is_intact = model_crc(number, name, data_type, count) == crc
                check_intact(is_intact, self.path, "the list of models")
                stored = _StoredModel(number, data_type, self._log_tables(number, name), count)
                saved = self._load_model(reader, stored, name, known)
                self._models[name] = stored
                for used in (saved.sources, saved.clock, saved.floor):
                    unused.difference_update(used)
                yield saved
            self._delete_unused_sources(unused)

    def _log_tables(self, number: int, name: str) -> LogTables:
        return LogTables(self.db, self.path, number, name)

    def _delete_unused_sources(self, unused: set[Source]) -> None:
        """Delete sources that no model contains any more, if there are many of them.

        If the disk does not accept that, they stay.
        """
        if len(unused) < UNUSED_MIN:
            return
        numbers = [(self._source_ids[source],) for source in unused]
        with suppress(sqlite3.Error), self._transaction():
            self.db.executemany("DELETE FROM sources WHERE id = ?", numbers)
            self._source_ids = {s: i for s, i in self._source_ids.items() if s not in unused}

    def _load_model(
        self, reader: "_LoadProgress", stored: _StoredModel, name: str, sources: KnownSources
    ) -> SavedModel:
        saved = SavedModel(name, stored.data_type, [], [], [], {}, marks=self._load_marks(name))
        stored.log.load(saved, sources, reader.read)
        is_complete = stored.counted in (UNCOUNTED, len(saved.positions))
        in_order = all(map(lt, saved.positions, saved.positions[1:]))
        what = f"the {stored.counted} rows of model {name}"
        check_intact(is_complete and in_order, self.path, what)
        for table, times in (("clocks", saved.clock), ("floors", saved.floor)):
            statement = f"SELECT source, time, crc FROM {table} WHERE model = ?"  # noqa: S608 - ours
            for s, time, crc in self.db.execute(statement, (stored.number,)):
                source = sources.numbered[s]
                is_intact = time_crc(time, source, name) == crc
                check_intact(is_intact, self.path, f"the {table} of {name}")
                times[source] = time
        return saved

    def _load_marks(self, name: str) -> Marks:
        """Return the marks of a model's log. A database of an older version has none."""
        row = self.db.execute("SELECT value FROM meta WHERE key = ?", (MARKS + name,)).fetchone()
        return Marks(*map(int, row[0].split())) if row else Marks()

    # --- saving ---

    def write(self, batch: Batch, meta: Meta) -> None:
        """Save the whole batch, or nothing if this raises StorageError.

        It is on disk when this returns, unless `sync` is off: the journal of it is deleted next.
        If another program has locked the database, waits for BUSY_TIMEOUT_MS, then raises Locked.
        """
        with disk_errors(self.path, "can't write"), self._transaction():
            for model in batch.models:
                self._write_model(model)
                if model.marks is not None:
                    self._note({MARKS + model.name: " ".join(map(str, model.marks))})
            self._note(meta)
        try:
            self.check_files()
        except BaseException:
            self._in_doubt = True  # the transaction is complete, but the caller writes it again
            raise

    def note(self, meta: Meta) -> None:
        """Save `meta` so that it is durable when this returns, with everything written before.

        This holds for any sync level. The note that a daemon runs must reach the disk before any
        update that a power cut may lose. Otherwise the next start would assume a clean stop, and
        continue as a source that has forgotten something (I5).
        """
        with disk_errors(self.path, "can't write"), self._synced(), self._transaction():
            self._note(meta)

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

    def _write_model(self, batch: ModelBatch) -> None:
        stored = self._models.get(batch.name)
        if stored is None:
            statement = "INSERT INTO models(name, type, rows, crc) VALUES(?, ?, 0, 0)"
            number = self._insert(statement, (batch.name, batch.data_type))
            stored = _StoredModel(number, batch.data_type, self._log_tables(number, batch.name), 0)
        model_id = stored.number
        if batch.replace:
            stored.log.clear()
            self.db.execute("DELETE FROM clocks WHERE model = ?", (model_id,))
            self.db.execute("DELETE FROM floors WHERE model = ?", (model_id,))
            stored = stored._replace(log=self._log_tables(model_id, batch.name))
        for source in batch.folded:
            row = (model_id, self._source_ids.get(source))
            self.db.execute("DELETE FROM clocks WHERE model = ? AND source = ?", row)
            self.db.execute("DELETE FROM floors WHERE model = ? AND source = ?", row)
        added = list(batch.entries)
        ids = self._number_sources(batch, added)
        stored.log.write(added, batch.freed, batch.start, batch.end, ids)
        for table, times in (("clocks", batch.times), ("floors", batch.floor)):
            if times:
                self.db.executemany(
                    f"INSERT OR REPLACE INTO {table} VALUES(?, ?, ?, ?)",
                    [(model_id, ids[s], time, time_crc(time, s, batch.name)) for s, time in times],
                )
        if stored.counted != UNCOUNTED:
            self._count(batch.name, stored, UNCOUNTED)
            stored = stored._replace(counted=UNCOUNTED)
        self._models[batch.name] = stored

    def _count(self, name: str, stored: _StoredModel, count: int) -> None:
        """Save the number of a model's rows. Not done with each write, since it costs a page."""
        crc = model_crc(stored.number, name, stored.data_type, count)
        statement = "UPDATE models SET rows = ?, crc = ? WHERE id = ?"
        self.db.execute(statement, (count, crc, stored.number))

    def _number_sources(self, batch: ModelBatch, added: Sequence[Updates]) -> Mapping[Source, int]:
        """Give a number to each new source in a batch. Returns the numbers of all sources."""
        ids = self._source_ids
        clock_sources = [[source for source, _ in times] for times in (batch.times, batch.floor)]
        for sources in (*(updates.sources for updates in added), *clock_sources):
            for source in dict.fromkeys(sources):  # not a set, so that the order is always the same
                if source not in ids:
                    ids[source] = self._insert("INSERT INTO sources(source) VALUES(?)", (source,))
        return ids

    def _insert(self, statement: str, values: Sequence[object]) -> int:
        row_id = self.db.execute(statement, values).lastrowid
        assert row_id is not None
        return row_id

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        if self._in_doubt:
            self._reread()
        self._in_doubt = True
        self.db.execute("BEGIN IMMEDIATE")
        try:
            yield
            self.db.execute("COMMIT")
        except BaseException:
            if self.db.in_transaction:
                self.db.execute("ROLLBACK")
            raise
        self._in_doubt = False

    def _reread(self) -> None:
        """Read from the database what it holds. No other program writes to it."""
        sources = self.db.execute("SELECT source, id FROM sources ORDER BY id")
        self._source_ids = {Source(source): i for source, i in sources}
        self._models = {
            name: _StoredModel(i, data_type, self._log_tables(i, name), counted)
            for i, name, data_type, counted in self.db.execute(
                "SELECT id, name, type, rows FROM models"
            ).fetchall()
        }
        for stored in self._models.values():
            stored.log.reread()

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
            if meta:
                self.note(meta)
                self._count_all()
            with disk_errors(self.path, "can't close"), self._synced():
                self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        finally:
            self.abandon()

    def _count_all(self) -> None:
        """Save the numbers of all rows, so that the next start can detect a missing one."""
        with disk_errors(self.path, "can't write"), self._transaction():
            for name, stored in self._models.items():
                if stored.counted != stored.log.count:
                    self._count(name, stored, stored.log.count)
            self._note({COUNTED: ""})  # its own row counts, too
            self._note({COUNTED: self._counts()})

    def abandon(self) -> None:
        """Close the database, whatever state it is in."""
        try:
            self.db.close()
        except sqlite3.Error:
            pass  # it is damaged, or the disk fails; either was reported


class _LoadProgress:
    """Progress of a load."""

    def __init__(self, path: Path, progress: Progress) -> None:
        self.path = path
        self.progress = progress
        self.total_bytes = 0
        self._rows = 0
        self._bytes = 0

    def read(self, records: Sequence[bytes]) -> None:
        self._rows += len(records)
        self._bytes += sum(map(len, records)) + ROW_BYTES * len(records)
        total = self._rows * max(self.total_bytes, self._bytes) // self._bytes
        self.progress(self._rows, total)

    @contextmanager
    def checking_rows(self) -> Iterator[None]:
        """Raise Damaged for values of a type that is never saved, and for a missing source."""
        try:
            yield
        except (TypeError, KeyError, ValueError, AttributeError, OverflowError) as error:
            raise Damaged("can't read", self.path, "corrupt data in a row") from error


def _scalar(db: sqlite3.Connection, statement: str) -> int:
    value: int = db.execute(statement).fetchone()[0]
    return value
