"""The journal: updates that were saved since the database was last written.

The database is written about once a second, in one large transaction. Until then, updates are kept
in files that only grow at their end, which takes a few microseconds and no lock:

    journal.7   MAGIC frame frame ...      frame:  head, crc32(head), content
    journal.8   MAGIC frame ...            head:   length, number, crc32(content)

A frame holds new updates in the format of the arrival log, and changed entries of version vectors.
All frames of a batch count, or none: the first field says whether another one follows. Frames are
numbered through all files.

    content:  msgpack [more, hlc, [[model, type, times, marks, runs], ...], origin]
    origin:   [start, transaction, number of this file, file of the batch before]
    run:      [first position, nil or all positions if some are left out, sources, records]

In the step of the event loop in which the database's next transaction is gathered, a new file
begins. The transaction names it, and the files before it are deleted afterwards. A start loads the
database, then reads the files from there on. Updates that are in both are distinguished by their
position in the log.

A batch has only what is new, so its vectors cover updates that were saved elsewhere. It therefore
counts only if the database has the transaction that it names, and if the batch before it counts or
is in the database. These two rules reject files of another database, or of another time, and all
that follows a gap. Files of schema 4 have neither MAGIC nor origins.

A kill, a full disk or a failed sync leaves a batch at the end of a file that was never
acknowledged. The next batch names the one before that, so the remains are skipped in any condition.
"""

import os
import shutil
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from errno import ENOSPC
from itertools import chain, count
from pathlib import Path
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import msgpack

from scuttled.core.replica.checkpoint import Batch, SavedModel, Updates
from scuttled.core.replica.storage_cursor import Marks
from scuttled.core.replica.update import Source
from scuttled.storage.directory import JOURNAL
from scuttled.storage.errors import disk_error, disk_errors
from scuttled.storage.model_tables import split_by_size
from scuttled.system.whole_file import sync_folder

MAGIC = b"journal2"  # distinguishes a file without frames from one that has lost its content
FRAME_BYTES = 1 << 20  # a batch with more records has several frames
NUMBERS = 1 << 32  # the number after the last one is 0 again

_HEAD = Struct("<III")  # length of the content, number of the frame, checksum of the content
_CHECK = Struct("<I")  # checksum of the head
HEAD_BYTES = _HEAD.size + _CHECK.size


class Frame(NamedTuple):
    """What a frame holds of one model."""

    hlc: int  # the hlc has to continue above it; 0: above that of an earlier frame
    model: str
    data_type: str
    times: list[tuple[Source, int]]  # the changed entries of the model's version vector
    marks: Marks | None  # None if they did not change
    updates: list[Updates]


class Transaction(NamedTuple):
    """A transaction of the database. Those of schema 4 all have the default."""

    start: int = 0  # a random number for each start of a daemon
    number: int = 0  # increases with each transaction


class Place(NamedTuple):
    """Where a batch ends."""

    file: int = -1
    next_frame: int = 0


class JournalContents(NamedTuple):
    """What the journal holds at a start."""

    frames: list[Frame]
    end: Place  # of the last batch that counts
    next_file: int
    starts: set[int]  # the starts that these files name; the database has to remember them
    damage: str  # names files that are missing or don't fit; "" if there are none
    unfit: dict[int, bool]  # files that don't fit; True if a part of the file counts


def journal_path(folder: Path, file: int) -> Path:
    return folder / f"{JOURNAL}{file}"


def set_journal_aside(folder: Path, unfit: Mapping[int, bool] | None = None) -> list[str]:
    """Keep the `unfit` files, or all, as `journal.N.damaged`. Returns their new paths.

    A file that counts in part keeps its old name, too, and an empty one is deleted. No earlier file
    is overwritten. Raises StorageError.
    """
    kept = []
    for file in _files(folder):
        if unfit is not None and file not in unfit:
            continue
        path = journal_path(folder, file)
        names = (f"{path}.damaged" + (f".{n}" if n > 1 else "") for n in count(1))
        aside = next(name for name in names if not os.path.lexists(name))
        with disk_errors(path, "can't set aside"):
            if _is_blank(path):
                path.unlink()
                continue
            if unfit and unfit[file]:
                try:
                    os.link(path, aside)  # needs no space
                except OSError:  # the file system has no links
                    shutil.copy(path, aside)
            else:
                path.rename(aside)
        kept.append(aside)
    return kept


def _is_blank(path: Path) -> bool:
    """Return True if a file holds nothing. A power cut may leave zeros in place of its content."""
    return MAGIC.startswith(path.read_bytes().rstrip(b"\0"))


def _frame_bytes(folder: Path, file: int) -> int:
    return max(journal_path(folder, file).stat().st_size - len(MAGIC), 0)


def _files(folder: Path) -> list[int]:
    names = [path.name.removeprefix(JOURNAL) for path in folder.glob(f"{JOURNAL}*")]
    return sorted(int(name) for name in names if name.isdecimal())


class Journal:
    """The files of one state directory. One thread may use it at a time."""

    def __init__(self, folder: Path, end: Place, *, sync: bool) -> None:
        """Continue after `end`. With `sync`, a batch is on disk when `append` returns."""
        self._folder = folder
        self._last_file, self._number = end
        self._sync = sync
        # The latest transaction that has succeeded. New batches omit what it has saved.
        self.transaction = Transaction()
        self.file = -1  # number of the open file, or of the last one
        self.measure()
        self._descriptor = -1
        self._path = folder  # of the open file
        self._pack = msgpack.Packer().pack

    def measure(self) -> None:
        """Set `bytes` to the size of all frames."""
        with disk_errors(self._folder, "can't look at"):
            self.bytes = sum(_frame_bytes(self._folder, file) for file in _files(self._folder))

    def encode(self, batch: Batch, file: int) -> Iterator[bytes]:
        """Return the frames of a batch, for the next `append`, which has to name the same file.

        The first one is made at once, and the others when they are written. So a small batch costs
        the thread of the journal little more than its system call: the caches of its processor are
        cold. A large batch costs the caller one frame.
        """
        frames = self._frames(batch, (*self.transaction, file, self._last_file))
        return chain((next(frames),), frames)

    def _frames(self, batch: Batch, origin: tuple[int, ...]) -> Iterator[bytes]:
        for number, fields in enumerate(_contents(batch), self._number):
            content = self._pack((*fields, origin))
            head = _HEAD.pack(len(content), number % NUMBERS, crc32(content))
            yield b"".join((head, _CHECK.pack(crc32(head)), content))

    def append(self, frames: Iterator[bytes], file: int) -> None:
        """Append what `encode` has returned to the file with that number.

        After a StorageError the batch does not count. If the file was opened, it may end with a
        part of the batch, so the next batch has to go to another file.
        """
        number = self._number
        try:
            if file != self.file:
                self._begin(file)
            for frame in frames:
                self._write(frame)
                number += 1
            if self._sync:
                os.fdatasync(self._descriptor)
        except OSError as error:
            raise disk_error(self._path, "can't write", error) from error
        self._last_file, self._number = file, number

    def create(self, file: int) -> None:
        """Make sure that a file exists. Any thread may call it. Raises StorageError."""
        with disk_errors(journal_path(self._folder, file), "can't write"):
            descriptor = self._open(file)
            try:
                if self._sync:
                    os.fsync(descriptor)
                    sync_folder(self._folder)
            finally:
                os.close(descriptor)

    def _open(self, file: int) -> int:
        """Open a file at its end. Two threads may do so at once: they write the same bytes."""
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(journal_path(self._folder, file), flags, 0o600)
        try:
            if os.write(descriptor, MAGIC) < len(MAGIC):
                raise OSError(ENOSPC, os.strerror(ENOSPC))
            os.lseek(descriptor, 0, os.SEEK_END)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor

    def _begin(self, file: int) -> None:
        descriptor = self._open(file)
        self.close()
        self._descriptor = descriptor
        self._path = journal_path(self._folder, file)
        self.file = file
        if self._sync:
            sync_folder(self._folder)

    def _write(self, data: bytes) -> None:
        written = os.write(self._descriptor, data)
        self.bytes += written
        if written < len(data):  # the disk is full: the next write says so
            self._write(data[written:])

    def delete_before(self, file: int) -> None:
        """Delete the files below that number, which the database covers. Any thread may call it."""
        with disk_errors(self._folder, "can't delete the journal in"):
            for number in _files(self._folder):
                if number < file:
                    path = journal_path(self._folder, number)
                    size = _frame_bytes(self._folder, number)
                    if number == self.file:  # it is still open, and would keep its space
                        os.truncate(path, 0)
                    path.unlink()
                    self.bytes -= size  # in one step, since `append` may run in another thread

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


# --- frames ---


def _contents(batch: Batch) -> Iterator[tuple[object, ...]]:
    """Yield the contents of the frames of a batch."""
    models: list[tuple[object, ...]] = []
    size = 0
    for model in batch.models:
        runs: list[tuple[object, ...]] = []
        for updates in model.entries:
            for positions, sources, records in split_by_size(updates) if updates.records else ():
                if size >= FRAME_BYTES:
                    models.append((model.name, model.data_type, (), None, runs))
                    yield True, batch.hlc, models
                    models, runs, size = [], [], 0
                listed = None if isinstance(positions, range) else positions
                runs.append((positions[0], listed, sources, records))
                size += sum(map(len, records))
        # The version vector comes with the last updates of its model.
        models.append((model.name, model.data_type, model.times, model.marks, runs))
    yield False, batch.hlc, models


def _parse(content: bytes) -> tuple[bool, list[int], list[Frame]]:
    """Return whether the batch goes on, its origin or [], and the frame's part for each model."""
    more, hlc, models, *origin = msgpack.unpackb(content)
    return (
        more,
        origin[0] if origin else [],
        [
            Frame(
                hlc,
                model,
                data_type,
                [(Source(source), time) for source, time in times],
                None if marks is None else Marks(*marks),
                [
                    Updates(listed or range(first, first + len(records)), sources, records)
                    for first, listed, sources, records in runs
                ],
            )
            for model, data_type, times, marks, runs in models
        ],
    )


class _SavedBatch(NamedTuple):
    origin: list[int]
    first_frame: int
    next_frame: int
    frames: list[Frame]


def _read_batches(path: Path) -> tuple[list[_SavedBatch], bool]:
    """Return the complete batches of a file, and False if it is empty or damage follows them."""
    with disk_errors(path, "can't read"), path.open("rb") as file:
        data = file.read()
        # After a kill it may be in memory only, but the node will report it as saved.
        os.fsync(file.fileno())
    batches: list[_SavedBatch] = []
    frames: list[Frame] = []
    first = expected = -1  # numbers of the batch's first frame, and of the next one
    offset = len(MAGIC) if data.startswith(MAGIC) else 0
    while len(data) - offset >= HEAD_BYTES:
        size, number, checksum = _HEAD.unpack_from(data, offset)
        (head_checksum,) = _CHECK.unpack_from(data, offset + _HEAD.size)
        if head_checksum != crc32(data[offset : offset + _HEAD.size]):
            return batches, False
        offset += HEAD_BYTES + size
        if offset > len(data):
            break
        content = data[offset - size : offset]
        if crc32(content) != checksum or expected not in (-1, number):
            return batches, False
        more, origin, part = _parse(content)
        first = number if first == -1 else first
        expected = (number + 1) % NUMBERS
        frames += part
        if not more:
            batches.append(_SavedBatch(origin, first, expected, frames))
            frames, first = [], -1
    return batches, offset > 0


def read_journal(
    folder: Path, first: int, starts: Mapping[int, int], created: int = -1
) -> JournalContents:
    """Return the batches that continue a database, and sync their files. Raises StorageError.

    The database has the content of all files before number `first`. `starts` has the number of its
    last transaction for each start. `created` is a file that existed at that transaction, or -1.
    The caller has to pass the unfit files to `set_journal_aside`, or they would be deleted later.
    """
    files = _files(folder)
    next_file = max(first, created + 1, *(file + 1 for file in files), 0)
    missing = next(file for file in count(max(first, created)) if file not in files)
    frames: list[Frame] = []
    end = Place()
    ends: dict[Place, int] = {}  # for each batch that counts: the number of frames up to its end
    seen = set()
    torn: set[int] = set()  # files with damage
    foreign = set()  # files with a batch that does not fit
    for file in files:
        batches, is_intact = _read_batches(journal_path(folder, file))
        for batch in batches:
            # In schema 4, only the first file is known to follow the database.
            last_file = end.file if ends or file == first else first
            start, number, own_file, last_file = batch.origin or (0, 0, file, last_file)
            if own_file != file or number > starts.get(start, -1):
                foreign.add(file)
                break
            seen.add(start)
            if file < first:  # the daemon ended before it could delete the file
                break
            kept = 0 if last_file < first else ends.get(Place(last_file, batch.first_frame))
            if kept is None:
                foreign.add(file)
                break
            frames[kept:] = batch.frames
            end = Place(file, batch.next_frame)
            ends[end] = len(frames)
            torn.clear()  # nothing that was acknowledged is missing before this batch
        # A full disk leaves an empty file, but the database does not record it as created.
        is_empty = not journal_path(folder, file).stat().st_size
        if not is_intact and file >= first and (file <= created or not is_empty):
            torn.add(file)
    with disk_errors(folder, "can't read the journal in"):
        blank = {file for file in torn if _is_blank(journal_path(folder, file))}
    if files:
        with disk_errors(folder, "can't sync"):
            sync_folder(folder)
    unfit = {file: any(place.file == file for place in ends) for file in torn | foreign}
    findings = {
        "is missing": [missing] if end.file < missing < next_file else [],
        "is empty": blank,
        "is damaged": torn - blank,
        "does not continue the database and the files before it": foreign,
    }
    damage = ", and ".join(
        f"{journal_path(folder, min(found))} {what}" for what, found in findings.items() if found
    )
    return JournalContents(frames, end, next_file, seen, damage, unfit)


def with_frames(saved: SavedModel, frames: Sequence[Frame]) -> SavedModel:
    """Return a model as the database has it, with what the journal adds to it."""
    if not frames:
        return saved
    in_database = end = saved.positions[-1] + 1 if saved.positions else 0
    marks = saved.marks
    for frame in frames:
        for positions, sources, records in frame.updates:
            new = bisect_left(positions, end)  # the first ones may be in the database, too
            saved.extend(Updates(positions[new:], sources[new:], records[new:]))
            end = max(end, positions[-1] + 1)
        for source, time in frame.times:
            saved.clock[source] = max(time, saved.clock.get(source, 0))
        marks = frame.marks or marks
    return replace(saved, marks=marks, in_database=in_database)
