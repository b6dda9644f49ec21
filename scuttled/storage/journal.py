"""The journal: updates that were saved since the database was last written.

The database is written about once a second, in one large transaction. Until then, updates are kept
in files that only grow at their end, which takes a few microseconds and no lock:

    journal.7   frame frame frame ...      frame:  head, crc32(head), content
    journal.8   frame ...                  head:   length, number, crc32(content)

A frame holds new updates as they lie in the logs of their models, and what has risen in the clocks.
All frames of a batch count, or none: the first field says whether another one follows. Frames are
numbered through all files.

    content:  msgpack [more, hlc, [[model, type, times, marks, runs], ...]]
    run:      [first position, nil or all positions if some are left out, sources, records]

In the step of the event loop in which the database's next transaction is gathered, a new file
begins. The transaction names it, and the files before it are deleted afterwards. A start loads the
database, then reads the files from there on. Updates that are in both are distinguished by their
position in the log.

A process that is killed, or a full disk, leaves an incomplete frame at the end of a file. It was
never acknowledged, and is ignored. Anything else that does not fit is damage, or the work of a
power cut. Then all that follows is ignored as well: the clocks in it could cover updates that are
missing.
"""

import os
import shutil
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path
from struct import Struct
from typing import NamedTuple
from zlib import crc32

import msgpack

from scuttled.replica.checkpoint import Batch, SavedModel, Updates
from scuttled.replica.storage_cursor import Marks
from scuttled.replica.update import Source
from scuttled.storage.directory import JOURNAL
from scuttled.storage.errors import disk_error, disk_errors
from scuttled.storage.model_tables import split_by_size
from scuttled.whole_file import sync_folder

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
    times: list[tuple[Source, int]]  # what has risen in the model's clock
    marks: Marks | None  # None if they did not change
    updates: list[Updates]


class JournalContents(NamedTuple):
    """What the journal holds at a start."""

    frames: list[Frame]
    next_file: int
    next_frame: int
    damage: str  # what is wrong with the last file before `next_file`; "" if all are intact
    good_bytes: int = 0  # how much of a damaged file counts


def journal_path(folder: Path, file: int) -> Path:
    return folder / f"{JOURNAL}{file}"


def set_journal_aside(folder: Path) -> None:
    """Rename all files to `journal.N.damaged`. Raises StorageError."""
    for file in _files(folder):
        path = journal_path(folder, file)
        with disk_errors(path, "can't set aside"):
            path.rename(f"{path}.damaged")


def _files(folder: Path) -> list[int]:
    names = [path.name.removeprefix(JOURNAL) for path in folder.glob(f"{JOURNAL}*")]
    return sorted(int(name) for name in names if name.isdecimal())


class Journal:
    """The files of one state directory. One thread may use it at a time."""

    def __init__(self, folder: Path, number: int, *, sync: bool) -> None:
        """`number` is that of the next frame. With `sync`, all is on disk when `append` returns."""
        self._folder = folder
        self._number = number
        self._sync = sync
        self.file = -1  # number of the open file, or of the last one
        self.bytes = sum(journal_path(folder, file).stat().st_size for file in _files(folder))
        self._descriptor = -1
        self._path = folder  # of the open file
        self._pack = msgpack.Packer().pack

    def encode(self, batch: Batch) -> Iterator[bytes]:
        """Return the frames of a batch, for the next `append`.

        The first one is made at once, and the others when they are written. So a small batch costs
        the thread of the journal little more than its system call: the caches of its processor are
        cold. A large batch costs the caller one frame.
        """
        frames = self._frames(batch)
        return chain((next(frames),), frames)

    def _frames(self, batch: Batch) -> Iterator[bytes]:
        for number, fields in enumerate(_contents(batch), self._number):
            content = self._pack(fields)
            head = _HEAD.pack(len(content), number % NUMBERS, crc32(content))
            yield b"".join((head, _CHECK.pack(crc32(head)), content))

    def append(self, frames: Iterator[bytes], file: int) -> None:
        """Append what `encode` has returned to the file with that number.

        After a StorageError nothing of it counts. If the file is open by then, it may end with a
        part of it, so what comes next has to go to another file.
        """
        count = 0
        try:
            if file != self.file:
                self._begin(file)
            for frame in frames:
                self._write(frame)
                count += 1
            if self._sync:
                os.fdatasync(self._descriptor)
        except OSError as error:
            raise disk_error(self._path, "can't write", error) from error
        self._number += count

    def _begin(self, file: int) -> None:
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        path = journal_path(self._folder, file)
        descriptor = os.open(path, flags, 0o600)
        self.close()
        self._descriptor = descriptor
        self._path = path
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
                    size = path.stat().st_size
                    os.truncate(path, 0)  # the last one may still be open, and keep its space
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
        # The clock comes with the last updates of its model.
        models.append((model.name, model.data_type, model.times, model.marks, runs))
    yield False, batch.hlc, models


def _parse(content: bytes) -> tuple[bool, list[Frame]]:
    """Return whether the batch goes on, and the frame's part for each model."""
    more, hlc, models = msgpack.unpackb(content)
    return more, [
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
    ]


def read_journal(folder: Path, first: int) -> JournalContents:
    """Return all complete batches in the files from number `first` on. Raises StorageError.

    All after damage is ignored. The caller has to record that updates may be lost, and then call
    `cut_off_damage`.
    """
    frames: list[Frame] = []
    files = [file for file in _files(folder) if file >= first]
    number = -1  # of the next frame; the first one may have any
    for expected, file in enumerate(files, first):
        path = journal_path(folder, expected)
        good_bytes = 0
        if file == expected:
            with disk_errors(path, "can't read"):
                data = path.read_bytes()
            number, good_bytes, is_intact = _read_batches(data, number, frames)
            if is_intact:
                continue
        damage = f"{path} is damaged or missing"
        return JournalContents(frames, expected + 1, max(number, 0), damage, good_bytes)
    return JournalContents(frames, first + len(files), max(number, 0), "")


def cut_off_damage(folder: Path, contents: JournalContents) -> None:
    """Keep only what `contents` holds, so that new files can follow. Raises StorageError.

    The rest stays in `journal.N.damaged` for a person to look at. Until the last step, the next
    start finds the damage again.
    """
    if not contents.damage:
        return
    damaged = contents.next_file - 1
    path = journal_path(folder, damaged)
    with disk_errors(path, "can't repair"):
        for later in _files(folder):
            if later > damaged:
                journal_path(folder, later).rename(f"{journal_path(folder, later)}.damaged")
        with suppress(OSError):  # it is missing, or the disk is full
            shutil.copyfile(path, f"{path}.damaged")
        with path.open("ab") as file:
            file.truncate(contents.good_bytes)


def _read_batches(data: bytes, number: int, frames: list[Frame]) -> tuple[int, int, bool]:
    """Add the complete batches of one file to `frames`.

    Return the number of the next frame, where the last batch ends, and False if damage follows.
    """
    batch: list[Frame] = []
    count = 0  # frames in it
    good_bytes = offset = 0
    while len(data) - offset >= HEAD_BYTES:
        size, frame_number, checksum = _HEAD.unpack_from(data, offset)
        (head_checksum,) = _CHECK.unpack_from(data, offset + _HEAD.size)
        is_valid_head = head_checksum == crc32(data[offset : offset + _HEAD.size])
        if not is_valid_head or number not in (-1, (frame_number - count) % NUMBERS):
            return number, good_bytes, False
        offset += HEAD_BYTES
        content = data[offset : offset + size]
        if len(content) < size:
            break
        if crc32(content) != checksum:
            return number, good_bytes, False
        offset += size
        more, part = _parse(content)
        batch += part
        count += 1
        if number == -1:
            number = frame_number
        if not more:
            frames += batch
            number = (number + count) % NUMBERS
            good_bytes = offset
            count = 0
            batch.clear()
    return number, good_bytes, True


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
