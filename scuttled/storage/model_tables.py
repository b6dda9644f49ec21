"""The rows of one model in the database: its log, version vector, floor and folds.

    entries(place, source, record, crc)         an update that came alone, or with few others
    blocks(place, last, size, updates, crc)     many that came together
    holes(place)                                in blocks: superseded since, or forgotten

    updates:  msgpack [offsets, sources, records]
              offsets: of the positions from the first one; nil if none is left out
              sources: one for each, or the only one there is

A separate row costs SQLite twenty times as much as the update in it. So updates that come in
bulk (a catch-up, a load, a whole state) are written in blocks, as a log-structured store does it.
A block never changes. Once half of it is holes, the rest is written again and the block is
deleted.

Nothing about the tables is kept in memory, and writing a batch twice does no harm. So a failed
transaction needs no undo, even if its COMMIT succeeded and failed to say so.
"""

# ruff: noqa: S608 - the names of the tables are ours

import sqlite3
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from operator import lt
from pathlib import Path
from zlib import crc32

import msgpack

from scuttled.core.replica.checkpoint import ModelBatch, SavedModel, Updates
from scuttled.core.replica.update import Source
from scuttled.storage.errors import check_intact, corrupt_rows
from scuttled.storage.schema import PLACE_BITS, block_crc, entry_crc, seed, time_crc
from scuttled.util.units import counted

BLOCK_MIN = 64  # with fewer updates, each has a row, which frees its space as soon as it is deleted
# Size of the records in a block. It bounds what is read and written when a block is thinned.
BLOCK_BYTES_MAX = 256 << 10
THINNED_MAX = 4  # blocks rewritten in one transaction, so that it fits on a full disk
LOAD_ROWS = 50_000  # rows that are read at a time
# Rows in one statement, since each statement waits for Python's lock again. Any version of SQLite
# accepts their 800 values.
STATEMENT_ROWS = 200
END = 1 << PLACE_BITS  # above all positions


def split_by_size(updates: Updates) -> Iterator[Updates]:
    """Split updates into parts. Each fits into a block, or is too short for one."""
    size = len(updates.records)
    if size < BLOCK_MIN or sum(map(len, updates.records)) <= BLOCK_BYTES_MAX:
        yield updates
        return
    positions, sources, records = updates
    for half in (slice(size // 2), slice(size // 2, size)):
        yield from split_by_size(Updates(positions[half], sources[half], records[half]))


def pack(updates: Updates) -> bytes:
    """Return the updates of a block as bytes."""
    positions, sources, records = updates
    first = positions[0]
    is_dense = positions[-1] - first == len(positions) - 1
    has_one_source = sources.count(sources[0]) == len(sources)
    packed: bytes = msgpack.packb(
        (
            None if is_dense else [position - first for position in positions],
            sources[0] if has_one_source else list(sources),
            list(records),
        )
    )
    return packed


def unpack(packed: bytes, first: int) -> Updates:
    """Return the updates of a block whose checksum is correct. `first` is its first position."""
    offsets, sources, records = msgpack.unpackb(packed)
    count = len(records)
    positions = range(first, first + count) if offsets is None else [first + n for n in offsets]
    if isinstance(sources, bytes):
        sources = [Source(sources)] * count
    return Updates(positions, sources, records)


class ModelTables:
    """Reads and writes the rows of one model. Raises the errors of SQLite, and Damaged."""

    def __init__(self, db: sqlite3.Connection, path: Path, number: int, name: str) -> None:
        self._db = db
        self._path = path
        self._number = number
        self._base = number << PLACE_BITS  # the place of position 0
        self._name = name

    def _places(self, start: int, stop: int) -> tuple[int, int]:
        """Return the first and the last place of the positions from `start` up to `stop`."""
        return self._base + start, self._base + stop - 1

    # --- loading ---

    def load(
        self, saved: SavedModel, sources: Mapping[int, Source], progress: Callable[[int], None]
    ) -> None:
        """Read everything into `saved`. `progress` is called with the size of each part."""
        for table, times in (("clocks", saved.clock), ("floors", saved.floor)):
            statement = f"SELECT source, time, crc FROM {table} WHERE model = ?"
            for number, time, crc in self._db.execute(statement, (self._number,)):
                is_intact = time_crc(time, sources[number], self._name) == crc
                check_intact(is_intact, self._path, f"the {table} of {self._name}")
                times[sources[number]] = time
        statement = "SELECT list, crc FROM folds WHERE model = ? ORDER BY number"
        for packed, crc in self._db.execute(statement, (self._number,)):
            is_intact = block_crc(packed, len(saved.folds), self._name) == crc
            check_intact(is_intact, self._path, f"the folds of {self._name}")
            saved.folds.append(packed)
        for updates in self._read_log(sources):
            saved.extend(updates)
            progress(len(updates.records))
        in_order = all(map(lt, saved.positions, saved.positions[1:]))
        check_intact(in_order, self._path, f"the order of the rows of model {self._name}")

    def _read_log(self, sources: Mapping[int, Source]) -> Iterator[Updates]:
        """Yield all updates, in the order of their positions."""
        start = 0
        statement = "SELECT place, last FROM blocks WHERE place BETWEEN ? AND ? ORDER BY place"
        for place, last in self._db.execute(statement, self._places(0, END)).fetchall():
            yield from self._read_rows(start, place - self._base, sources)
            yield self._read_block(place - self._base)
            start = last + 1
        yield from self._read_rows(start, END, sources)

    def _read_rows(self, start: int, stop: int, sources: Mapping[int, Source]) -> Iterator[Updates]:
        """Yield the updates from position `start` up to `stop` that have a row each."""
        rows = self._db.execute(
            "SELECT place - ?, source, record, crc FROM entries WHERE place BETWEEN ? AND ? "
            "ORDER BY place",
            (self._base, *self._places(start, stop)),
        )
        while chunk := rows.fetchmany(LOAD_ROWS):
            numbers = [number for _, number, _, _ in chunk]
            seeds = {number: seed(sources[number], self._name) for number in set(numbers)}
            bad = sum([crc32(record, seeds[s] ^ at) != crc for at, s, record, crc in chunk])
            check_intact(not bad, self._path, f"{counted(bad, 'row')} of model {self._name}")
            yield Updates(
                [position for position, _, _, _ in chunk],
                [sources[number] for number in numbers],
                [record for _, _, record, _ in chunk],
            )

    def _read_block(self, first: int, freed: Iterable[int] = ()) -> Updates:
        """Return the updates of the block at that position, without its holes and `freed`."""
        statement = "SELECT last, size, updates, crc FROM blocks WHERE place = ?"
        last, size, packed, crc = self._db.execute(statement, (self._base + first,)).fetchone()
        what = f"a block of {size} rows of model {self._name}"
        check_intact(block_crc(packed, first, self._name) == crc, self._path, what)
        updates = unpack(packed, first)
        is_complete = (updates.positions[-1], len(updates.records)) == (last, size)
        check_intact(is_complete, self._path, what)
        statement = "SELECT place FROM holes WHERE place BETWEEN ? AND ?"
        rows = self._db.execute(statement, self._places(first, last + 1))
        holes = {place - self._base for (place,) in rows}.union(freed)
        if not holes:
            return updates
        return updates.only([position not in holes for position in updates.positions])

    # --- saving ---

    def write(self, batch: ModelBatch) -> None:
        """Save the batch, as a part of a transaction."""
        self._delete(0 if batch.replace else batch.start, END)  # a failed attempt may have left it
        with corrupt_rows(self._path):
            self._free(batch.freed)
        for updates in batch.entries:
            self._add(updates)
        for table, times in (("clocks", batch.times), ("floors", batch.floor)):
            if batch.whole_clocks:
                self._db.execute(f"DELETE FROM {table} WHERE model = {self._number}")
            self._insert_with_sources(
                table, [(self._number, s, time, time_crc(time, s, self._name)) for s, time in times]
            )
        if batch.replace:  # it has all folds; a model of another type has other ones
            self._db.execute(f"DELETE FROM folds WHERE model = {self._number}")
        for index, fold in batch.folds:
            self._db.execute(
                "INSERT OR IGNORE INTO folds(model, list, crc, name) VALUES(?, ?, ?, ?)",
                (self._number, fold.packed, block_crc(fold.packed, index, self._name), fold.name),
            )

    def _delete(self, start: int, stop: int) -> None:
        """Delete the rows and blocks that begin from position `start` on and before `stop`."""
        for statement in (
            # An earlier block may have holes after `start`, which have to stay.
            "DELETE FROM holes WHERE place BETWEEN "
            "(SELECT min(place) FROM blocks WHERE place BETWEEN ?1 AND ?2) AND ?2",
            "DELETE FROM blocks WHERE place BETWEEN ?1 AND ?2",
            "DELETE FROM entries WHERE place BETWEEN ?1 AND ?2",
        ):
            self._db.execute(statement, self._places(start, stop))

    def _add(self, updates: Updates) -> None:
        for part in split_by_size(updates):
            if len(part.records) >= BLOCK_MIN:
                first = part.positions[0]
                packed = pack(part)
                crc = block_crc(packed, first, self._name)
                row = (self._base + first, part.positions[-1], len(part.records), packed, crc)
                self._add_sources(part.sources)
                self._db.execute("INSERT INTO blocks VALUES(?, ?, ?, ?, ?)", row)
            else:
                rows = [
                    (self._base + at, source, record, entry_crc(record, at, source, self._name))
                    for at, source, record in zip(*part, strict=True)
                ]
                self._insert_with_sources("entries", rows)

    def _free(self, freed: Sequence[int]) -> None:
        """Delete the updates at these positions, if they are there."""
        positions = sorted(freed)
        in_rows: list[int] = []
        thinned = 0
        while positions:
            # Take the positions from the last block on that any of them can be in.
            first, last, size, holes = self._db.execute(
                "SELECT place - ?1, last, size, (SELECT count(*) FROM holes "
                "WHERE holes.place BETWEEN blocks.place AND ?1 + last) "
                "FROM blocks WHERE place BETWEEN ?1 AND ?2 ORDER BY place DESC LIMIT 1",
                self._places(0, positions[-1] + 1),
            ).fetchone() or (0, -1, 0, 0)
            start = bisect_left(positions, first)
            stop = bisect_right(positions, last)
            in_block = positions[start:stop]
            in_rows += positions[stop:]
            del positions[start:]

            holes += len(in_block)  # too many if this batch was written before, which does no harm
            if in_block and (holes >= size or (holes * 2 >= size and thinned < THINNED_MAX)):
                remaining = self._read_block(first, in_block)
                self._delete(first, last + 1)
                self._add(remaining)
                thinned += bool(remaining.records)
            else:
                places = [(self._base + position,) for position in in_block]
                self._execute_rows("INSERT OR IGNORE INTO holes VALUES ...", places)
        places = [(self._base + position,) for position in in_rows]
        self._execute_rows("DELETE FROM entries WHERE place IN (VALUES ...)", places)

    def _add_sources(self, sources: Iterable[Source]) -> None:
        rows = [(source,) for source in dict.fromkeys(sources)]  # not a set: the order is fixed
        self._execute_rows("INSERT OR IGNORE INTO sources(source) VALUES ...", rows)

    def _insert_with_sources(
        self, table: str, rows: Sequence[tuple[int, Source, object, int]]
    ) -> None:
        """Insert or replace rows. Their sources are saved as numbers in the table `sources`."""
        self._add_sources(source for _, source, _, _ in rows)
        self._execute_rows(
            f"INSERT OR REPLACE INTO {table} SELECT column1, "
            "(SELECT id FROM sources WHERE source = column2), column3, column4 FROM (VALUES ...)",
            rows,
        )

    def _execute_rows(self, statement: str, rows: Sequence[tuple[object, ...]]) -> None:
        """Execute a statement with `rows` in place of its `...`."""
        for start in range(0, len(rows), STATEMENT_ROWS):
            chunk = rows[start : start + STATEMENT_ROWS]
            row = f"({', '.join('?' * len(chunk[0]))})"
            values = ", ".join([row] * len(chunk))
            self._db.execute(statement.replace("...", values), [*chain.from_iterable(chunk)])
