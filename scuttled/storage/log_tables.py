"""Tables of one model's log: a row for each update, or one for many.

    entries(place, source, record, crc)         an update that came alone, or with few others
    blocks(place, last, size, updates, crc)     many that came together
    holes(place)                                in blocks: superseded since, or forgotten

A row of its own costs SQLite twenty times as much as the update in it. So updates that come in
bulk (a catch-up, a load, a whole state) are written in blocks, as a log-structured store does it.
A block never changes. Once half of it is holes, the rest is written again and the block is
deleted.

All changes here belong to a transaction. If that fails, a new object reads what is there.
"""

import sqlite3
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

import msgpack

from scuttled.replica.checkpoint import SavedModel, Updates
from scuttled.replica.update import Source
from scuttled.storage.errors import check_intact
from scuttled.storage.schema import PLACE_BITS, block_crc, seed

# --- blocks ---
#
#     updates:  msgpack [offsets, sources, records]
#               offsets: of the positions from the first one; nil if none is left out
#               sources: one for each, or the only one there is

# With fewer updates, each has a row: otherwise memory and disk would be full of small blocks.
BLOCK_MIN = 64
# Size of the records in a block. It bounds what is read and written when a block is thinned.
BLOCK_BYTES_MAX = 256 << 10


def split_by_size(updates: Updates) -> Iterator[Updates]:
    """Split updates into stretches, each of which fits into a block or is too short for one."""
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


class Block(NamedTuple):
    """What is kept in memory about a block."""

    last: int  # position of its last update
    size: int  # number of updates when it was written
    live: int  # number of those that are not holes


# --- tables ---

LOAD_ROWS = 50_000  # rows that are read at a time
THINNED_MAX = 4  # blocks rewritten in one transaction; each takes a millisecond at most

# Rows for each statement. In a thread, each statement waits for Python's lock again, so many rows
# share one. This also halves the cost of a row. (Any version of SQLite accepts their 800 values.)
CHUNKS = (200, 20, 1)
INSERTS = {n: f"INSERT INTO entries VALUES{', '.join(['(?, ?, ?, ?)'] * n)}" for n in CHUNKS}
DELETES = {n: f"DELETE FROM entries WHERE place IN ({', '.join('?' * n)})" for n in CHUNKS}  # noqa: S608 - ours
HOLES = {n: f"INSERT INTO holes VALUES{', '.join(['(?)'] * n)}" for n in CHUNKS}

Read = Callable[[Sequence[bytes]], None]  # called with the records that were read


class KnownSources:
    """All sources of a database. The updates of a source share one object."""

    def __init__(self, numbered: Mapping[int, Source]) -> None:
        self.numbered = numbered
        self.same = {source: source for source in numbered.values()}


class _Seeds(dict[int, int]):
    """Seeds for the checksums of one model's rows, by the number of the source.

    They are computed when needed: of a thousand models, each has updates of only a few sources.
    """

    def __init__(self, sources: Mapping[int, Source], model: str) -> None:
        self._sources = sources
        self._model = model

    def __missing__(self, number: int) -> int:
        value = self[number] = seed(self._sources[number], self._model)
        return value


class LogTables:
    """All updates of one model that are on disk."""

    def __init__(self, db: sqlite3.Connection, path: Path, number: int, name: str) -> None:
        self._db = db
        self._path = path
        self._base = number << PLACE_BITS
        self._name = name
        self._blocks: dict[int, Block] = {}  # by the position of the first update in each
        self.count = 0
        # The tables hold nothing from this position on. They may hold more than was reported: a
        # COMMIT can succeed and fail to say so.
        self._end = 1 << PLACE_BITS
        self._is_repeated = False  # `write` writes again what was reported as failed

    # --- loading ---

    def load(self, saved: SavedModel, sources: "KnownSources", read: Read) -> None:
        """Read all updates into `saved`. Raises Damaged."""
        seeds = _Seeds(sources.numbered, self._name)
        self._blocks.clear()
        start = 0
        for row in self._db.execute(
            "SELECT place, last, size, updates, crc FROM blocks WHERE place BETWEEN ? AND ? "
            "ORDER BY place",
            self._places(0),
        ):
            first = row[0] - self._base
            self._load_rows(saved, sources.numbered, seeds, read, start, first)
            updates = self._live_updates(*row)
            saved.positions.extend(updates.positions)
            saved.sources.extend(map(sources.same.__getitem__, updates.sources))
            saved.records.extend(updates.records)
            read(updates.records)
            self._blocks[first] = Block(row[1], row[2], len(updates.records))
            start = row[1] + 1
        self._load_rows(saved, sources.numbered, seeds, read, start, 1 << PLACE_BITS)
        self.count = len(saved.positions)

    def _load_rows(
        self,
        saved: SavedModel,
        sources: Mapping[int, Source],
        seeds: Mapping[int, int],
        read: Read,
        start: int,
        stop: int,
    ) -> None:
        """Read the updates that have a row each, from the position `start` on and below `stop`."""
        rows = self._db.execute(
            "SELECT place - ?, source, record, crc FROM entries WHERE place BETWEEN ? AND ? "
            "ORDER BY place",
            (self._base, self._base + start, self._base + stop - 1),
        )
        while chunk := rows.fetchmany(LOAD_ROWS):
            bad = sum([crc32(record, seeds[s] ^ at) != crc for at, s, record, crc in chunk])
            check_intact(not bad, self._path, f"{bad} rows of model {self._name}")
            records = [record for _, _, record, _ in chunk]
            saved.positions.extend([position for position, _, _, _ in chunk])
            saved.sources.extend([sources[s] for _, s, _, _ in chunk])
            saved.records.extend(records)
            read(records)

    def _live_updates(self, place: int, last: int, size: int, packed: bytes, crc: int) -> Updates:
        """Return the updates that a block still holds. Raises Damaged."""
        first = place - self._base
        what = f"a block of {size} rows of model {self._name}"
        check_intact(block_crc(packed, first, self._name) == crc, self._path, what)
        updates = unpack(packed, first)
        is_complete = (updates.positions[-1], len(updates.records)) == (last, size)
        check_intact(is_complete, self._path, what)
        holes = {
            hole - self._base
            for (hole,) in self._db.execute(
                "SELECT place FROM holes WHERE place BETWEEN ? AND ?", (place, self._base + last)
            )
        }
        return _without(holes, updates)

    def reread(self) -> None:
        """Read from the database what is there."""
        places = self._places(0)
        self._blocks = {
            place - self._base: Block(last, size, size - holes)
            for place, last, size, holes in self._db.execute(
                "SELECT place, last, size, (SELECT count(*) FROM holes "
                "WHERE holes.place BETWEEN blocks.place AND blocks.last + ?) "
                "FROM blocks WHERE place BETWEEN ? AND ?",
                (self._base, *places),
            )
        }
        statement = "SELECT count(*) FROM entries WHERE place BETWEEN ? AND ?"
        rows = self._db.execute(statement, places).fetchone()[0]
        self.count = int(rows) + sum(block.live for block in self._blocks.values())

    # --- saving ---

    def write(
        self,
        added: Iterable[Updates],
        freed: Sequence[int],
        start: int,
        end: int,
        ids: Mapping[Source, int],
    ) -> None:
        """Delete the positions in `freed`, and add the updates from `start` up to `end`."""
        self._is_repeated = start < self._end
        if self._is_repeated:
            self._delete_from(start)
            self.reread()
        self._free(freed, ids)
        for updates in added:
            self._add(updates, ids)
            self.count += len(updates.records)
        self._end = end

    def clear(self) -> None:
        """Delete everything, so that the model can be saved again."""
        self._delete_from(0)

    def _places(self, start: int) -> tuple[int, int]:
        """Return the first and the last place for positions from `start` on."""
        return self._base + start, self._base + (1 << PLACE_BITS) - 1

    def _delete_from(self, start: int) -> None:
        for table in ("entries", "blocks", "holes"):
            statement = f"DELETE FROM {table} WHERE place BETWEEN ? AND ?"  # noqa: S608 - ours
            self._db.execute(statement, self._places(start))

    def _add(self, updates: Updates, ids: Mapping[Source, int]) -> None:
        for part in split_by_size(updates):
            if len(part.records) >= BLOCK_MIN:
                self._add_block(part)
            else:
                self._add_rows(part, ids)

    def _add_rows(self, updates: Updates, ids: Mapping[Source, int]) -> None:
        seeds = {source: seed(source, self._name) for source in set(updates.sources)}
        rows = [
            (self._base + position, ids[source], record, crc32(record, seeds[source] ^ position))
            for position, source, record in zip(*updates, strict=True)
        ]
        self._execute_all(INSERTS, rows)

    def _add_block(self, updates: Updates) -> None:
        first = updates.positions[0]
        size = len(updates.records)
        block = Block(updates.positions[-1], size, size)
        packed = pack(updates)
        crc = block_crc(packed, first, self._name)
        row = (self._base + first, block.last, block.size, packed, crc)
        self._db.execute("INSERT INTO blocks VALUES(?, ?, ?, ?, ?)", row)
        self._blocks[first] = block

    def _free(self, freed: Sequence[int], ids: Mapping[Source, int]) -> None:
        firsts = sorted(self._blocks)
        in_blocks: dict[int, list[int]] = {}
        rows = []
        for position in sorted(freed):  # as in the file, so that each page is searched once
            index = bisect_right(firsts, position) - 1
            if index >= 0 and position <= self._blocks[firsts[index]].last:
                in_blocks.setdefault(firsts[index], []).append(position)
            else:
                rows.append((self._base + position,))
        self._free_in_blocks(in_blocks, ids)
        self.count -= self._execute_all(DELETES, rows)

    def _free_in_blocks(self, freed: Mapping[int, list[int]], ids: Mapping[Source, int]) -> None:
        """Delete positions in blocks. `freed` has them by the first position of their block."""
        thinned = 0
        for first, positions in freed.items():
            block = self._blocks[first]
            if self._is_repeated:  # some may be deleted already
                present = set(self._read_block(first).positions)
                positions = [position for position in positions if position in present]
            self.count -= len(positions)
            block = block._replace(live=block.live - len(positions))
            if block.live and (block.live * 2 > block.size or thinned == THINNED_MAX):
                self._execute_all(HOLES, [(self._base + position,) for position in positions])
                self._blocks[first] = block
                continue
            remaining = _without(set(positions), self._read_block(first)) if block.live else None
            self._delete_block(first, block.last)
            if remaining is not None:
                self._add(remaining, ids)
                thinned += 1

    def _read_block(self, first: int) -> Updates:
        row = self._db.execute(
            "SELECT place, last, size, updates, crc FROM blocks WHERE place = ?",
            (self._base + first,),
        ).fetchone()
        return self._live_updates(*row)

    def _delete_block(self, first: int, last: int) -> None:
        place = self._base + first
        self._db.execute("DELETE FROM blocks WHERE place = ?", (place,))
        self._db.execute(
            "DELETE FROM holes WHERE place BETWEEN ? AND ?", (place, self._base + last)
        )
        del self._blocks[first]

    def _execute_all(self, chunks: Mapping[int, str], rows: Sequence[tuple[object, ...]]) -> int:
        """Execute statements, each for as many rows as it takes, the largest first.

        Returns how many rows were changed.
        """
        count = 0
        remaining = len(rows)
        for size, statement in chunks.items():
            while remaining >= size:
                values = [*chain.from_iterable(rows[-remaining:][:size])]
                count += self._db.execute(statement, values).rowcount
                remaining -= size
        return count


def _without(holes: set[int], updates: Updates) -> Updates:
    if not holes:
        return updates
    return updates.only([position not in holes for position in updates.positions])
