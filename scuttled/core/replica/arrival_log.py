"""The arrival log: everything a model holds, numbered in the order in which this node accepted it.

Theory of operation. Each accepted update gets the next position. A position is never reused and
never changes. An update that is superseded leaves a hole. A reader (storage, a link, a watcher) is
therefore a number, its cursor. It has no queue, so readers need no memory beyond the log itself,
which is bounded by the state:

    position   0    1    2    3    4    5    6    7    8
    entry      .    .    c=1  .    .    b=2  .    d=1  a=2       end = 9
                                        ^ a reader at 5 will see b=2, d=1, a=2

Entries are kept in segments of SEGMENT_ENTRIES. A closed segment that is mostly holes is squeezed:
it keeps only its entries and their positions, and is merged into the previous segment if both are
small. The work per update is therefore constant, no reader is renumbered, and the log is never
rewritten as a whole. (CouchDB's by-sequence index has the same shape.)

A closed segment knows the newest time of each of its sources, or of the folds that stand for them,
as long as these are few. If a peer's clock covers all of them, a reader skips the segment without
looking at its entries. Reconnecting to a peer that missed nothing costs one comparison per segment.

Measured: finding 1,000 newer entries among 190,000 takes 14 us, against 47 ms for the full scan of
npm scuttlebutt and chitchat.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import starmap
from typing import NamedTuple

from scuttled.core.replica.folds import Folds
from scuttled.core.replica.storage_cursor import Marks, Saved, StorageCursor
from scuttled.core.replica.update import SOURCE_BYTES, STAMP_BYTES, Source, timestamp_of
from scuttled.core.replica.version_vector import Clock

SEGMENT_ENTRIES = 4096
STAMPS_MAX = 16  # with more sources, the table of newest stamps costs more than it saves
FOLDED_STAMPS_MAX = 512  # the same with folds, in which a source takes longer to look up


class Entry(NamedTuple):
    """One update in the log: its record and the source that wrote it."""

    record: bytes
    source: Source


class LogSlice(NamedTuple):
    """A part of one segment, as parallel lists. `None` in `records` is a hole."""

    records: list[bytes | None]
    sources: list[Source]
    positions: "list[int] | range"
    next: int  # the cursor of a reader that has read this piece


class SegmentHashes:
    """The hashes that one segment contributes to the log's sums (see `fingerprint`)."""

    __slots__ = ("at_ms", "buckets", "counted", "expiring", "holes")

    def __init__(self) -> None:
        # For each entry hashed so far, by index: its bucket, and its hash (0 if it is not counted).
        self.buckets = bytearray()
        self.counted = array("Q")
        # The indexes of entries that have become holes since.
        self.holes = array("H")
        # Sorted (expires_ms, index, hash) of entries that expire. Those after `at_ms` are counted.
        self.expiring: list[tuple[int, int, int]] = []
        self.at_ms = 0


class Segment:
    """The entries at positions from `first` up to, but not including, `end`."""

    __slots__ = (
        "end", "first", "folds_seen", "hashes", "is_shared", "live", "newest_stamps", "positions",
        "records", "sources",
    )  # fmt: skip

    def __init__(self, first: int) -> None:
        self.first = first
        self.end = first
        self.records: list[bytes | None] = []
        self.sources: list[Source] = []
        # The position of each entry. None: no holes were removed, entry i is at `first + i`.
        self.positions: list[int] | None = None
        self.live = 0  # the number of entries that are not holes
        # Result of `newest`, computed when the segment is full. Empty if it has too many sources.
        self.newest_stamps: dict[Source, int] = {}
        self.folds_seen = 0  # the number of folds with which `abbreviate` has tried to fill it
        # The hashes of the entries. None until they are needed, and again after a squeeze.
        self.hashes: SegmentHashes | None = None
        # True if a snapshot may hold the lists. They are then replaced instead of changed.
        self.is_shared = False

    def all_positions(self) -> "list[int] | range":
        """Return the position of each item of the lists."""
        return range(self.first, self.end) if self.positions is None else self.positions

    def make_hole(self, index: int) -> None:
        """Remove the record at that index of the lists."""
        if self.is_shared:
            self.records = self.records.copy()
            self.is_shared = False
        self.records[index] = None
        self.live -= 1
        if self.hashes is not None:
            self.hashes.holes.append(index)

    def index(self, position: int) -> int:
        """Return the index of `position` in the lists, or of the first entry after it."""
        if self.positions is None:
            return position - self.first
        return bisect_left(self.positions, position)

    def squeeze(self) -> None:
        """Remove the holes. Entries keep their positions."""
        positions = self.all_positions()
        kept = [
            (position, record, source)
            for position, record, source in zip(positions, self.records, self.sources, strict=True)
            if record is not None
        ]
        self.positions = [position for position, _, _ in kept]
        self.records = [record for _, record, _ in kept]
        self.sources = [source for _, _, source in kept]
        self.hashes = None

    def join(self, other: "Segment") -> None:
        """Append the entries of the next segment. Both must have just been squeezed."""
        assert self.positions is not None
        assert other.positions is not None
        self.positions += other.positions
        self.records += other.records
        self.sources += other.sources
        self.live += other.live
        self.end = other.end
        self.newest_stamps = self.newest()
        self.folds_seen = 0

    def known_to(self, peer: Clock) -> bool:
        """Return True if a peer whose clock is `peer` has all entries of this full segment.

        May also return False for such a peer: if the segment has too many sources, or if its newest
        entries have become holes.
        """
        if not self.newest_stamps:
            return self.live == 0
        return peer.covers_all(self.newest_stamps.items())

    def abbreviate(self, folds: Folds) -> None:
        """Fill `newest_stamps` with the names of folds, if the segment has too many sources."""
        if not self.newest_stamps and self.folds_seen < len(folds.known):
            self.folds_seen = len(folds.known)
            times = dict(starmap(folds.standing_for, self.newest(SEGMENT_ENTRIES).items()))
            self.newest_stamps = times if len(times) <= FOLDED_STAMPS_MAX else {}

    def newest(self, sources_max: int = 0) -> dict[Source, int]:
        """Return the newest time of each source, or {} if there are more than STAMPS_MAX.

        Called when a segment becomes full. If it were called when the first peer connects, that
        peer would wait until the whole log is scanned.
        """
        sources = set(self.sources)
        if len(sources) > max(STAMPS_MAX, sources_max):
            return {}
        if len(sources) == 1:  # the usual case, in which max() does all the work in C
            latest = max(filter(None, self.records), default=None)
            return {source: timestamp_of(latest) for source in sources if latest}
        newest: dict[Source, bytes] = {}
        for record, source in zip(self.records, self.sources, strict=True):
            if record is not None and record > newest.get(source, b""):
                newest[source] = record
        return {source: timestamp_of(record) for source, record in newest.items()}


class ArrivalLog:
    """The entries of one model in order of arrival.

    Links and watchers read up to `visible`, and writers are acknowledged up to `durable`.
    """

    def __init__(self, first: int = 0) -> None:
        # The position at which this log began: 0, or the end of the gap that a RESET leaves.
        self.origin = first
        # The next position to be assigned.
        self.end = first
        # The number of entries that are not holes.
        self.live = 0
        # The last segment, to which entries are appended. All segments before it are full.
        self.tail = Segment(first)
        self.segments = [self.tail]
        # `first` of each segment, to find the segment of a position by bisection.
        self._firsts = [first]
        # What is on disk.
        self.storage = StorageCursor(first)
        # The highest position of a collected tombstone. A reader at or below it may have missed a
        # deletion and has to start over.
        self.forgotten = first - 1
        # The same without leases that had replaced nothing, for a reader that ends leases itself.
        self.forgotten_deletion = first - 1
        # Entries that became holes, for the event `removed`. None if it has no observer.
        self.removed: list[tuple[bytes, Source]] | None = None
        # The sums of the last fingerprint by bucket, their total, and the hashes in them.
        self.sums: list[int] = []
        self.total = 0
        self.summed: list[SegmentHashes] = []

    @property
    def visible(self) -> int:
        """The position up to which links may send: unsaved updates are not sent (I5)."""
        storage = self.storage
        return storage.on_disk.end if storage.stored and not storage.relays_unsaved else self.end

    @property
    def durable(self) -> int:
        """The position below which all entries are on disk, or need no disk."""
        return self.storage.on_disk.end if self.storage.stored else self.end

    @property
    def first(self) -> int:
        """The position of the first segment. It is far from 0 after a RESET."""
        return self.segments[0].first

    @property
    def used_end(self) -> int:
        """The position after the last entry or collected tombstone, without a restart's gap."""
        last = next((segment.end for segment in reversed(self.segments) if segment.records), 0)
        return max(last, self.forgotten + 1)

    # --- adding entries and making holes ---

    def append(self, record: bytes, source: Source) -> int:
        """Append an entry and return its position."""
        self.extend([record], source)
        return self.end - 1

    def extend(self, records: Sequence[bytes], source: Source) -> None:
        """Append entries of one source, at the positions from `end` on."""
        while records:
            tail = self.tail
            part = records[: SEGMENT_ENTRIES - len(tail.records)]
            if not part:
                self._seal()
                continue
            count = len(part)
            tail.records += part
            tail.sources += [source] * count
            tail.live += count
            self.live += count
            self.end = tail.end = self.end + count
            records = records[count:]

    def entry(self, position: int) -> tuple[bytes, Source]:
        """Return record and source at `position`, which must not be a hole.

        It is a plain tuple, since creating an Entry would make an overwrite a fifth slower.
        """
        segment, index = self._find(position)
        record = segment.records[index]
        assert record is not None, f"position {position} is a hole"
        return record, segment.sources[index]

    def forget(self, position: int, *, has_replaced: bool = True) -> None:
        """Record that the hole at `position` was a collected tombstone: no update replaces it."""
        self.forgotten = max(self.forgotten, position)
        if has_replaced:
            self.forgotten_deletion = max(self.forgotten_deletion, position)

    def forget_all(self) -> None:
        """Make every reader start over, since entries that it may have read were removed."""
        self.forget(self.append(b"", Source(bytes(SOURCE_BYTES))))
        segment, index = self._find(self.forgotten)
        segment.make_hole(index)
        self.live -= 1

    def free(self, position: int) -> None:
        """Turn the entry at `position` into a hole, because a new entry replaces it."""
        storage = self.storage
        if storage.stored and position < storage.taken:  # otherwise the database never had it
            storage.freed.append(position)
        segment, index = self._find(position)
        if self.removed is not None and (record := segment.records[index]) is not None:
            self.removed.append((record, segment.sources[index]))
        segment.make_hole(index)
        self.live -= 1
        if segment is not self.tail and segment.live * 4 < len(segment.records):
            self._squeeze(segment)

    def free_below(self, rank: tuple[bytes, Source]) -> None:
        """Turn all entries of a lower rank into holes, six times as fast as one by one."""
        storage = self.storage
        for segment in tuple(self.segments):
            positions = segment.all_positions()
            records = segment.records
            for index, (record, source) in enumerate(zip(records, segment.sources, strict=True)):
                if record is not None and (record[:STAMP_BYTES], source) < rank:
                    segment.make_hole(index)
                    self.live -= 1
                    if storage.stored and positions[index] < storage.taken:
                        storage.freed.append(positions[index])
                    if self.removed is not None:
                        self.removed.append((record, source))
            if segment is not self.tail and segment.live * 4 < len(records):
                self._squeeze(segment)

    # --- reading ---

    def entries(
        self, start: int = 0, stop: int | None = None
    ) -> Iterator[tuple[int, bytes, Source]]:
        """Yield position, record and source of each entry from `start` up to `stop`, or the end.

        The log may change meanwhile. Entries that are appended after the start are not included.
        """
        stop = self.end if stop is None else min(stop, self.end)
        while start < stop:
            piece = self.piece(start, stop)
            start = piece.next
            for position, record, source in zip(
                piece.positions, piece.records, piece.sources, strict=True
            ):
                if record is not None:
                    yield position, record, source

    def missing(self, peer: Clock) -> Iterator[tuple[int, bytes, Source]]:
        """Yield position, record and source of each entry that the clock `peer` does not cover.

        Skips full segments that the clock covers.
        """
        cursor = 0
        while (cursor := self.skip_known(cursor, self.end, peer)) < self.end:
            start = cursor
            piece = self.piece(start, self.end)
            cursor = piece.next
            known = peer.stamps(piece.sources)
            for position, record, source in self.entries(start, cursor):
                if record[:STAMP_BYTES] > known[source]:
                    yield position, record, source

    def snapshot(self, start: int = 0) -> list[LogSlice]:
        """Return the log from `start` to its end, as pieces that do not change with it.

        Full segments are shared until they change: to copy a million entries would take 50 ms.
        """
        pieces = []
        for segment in self.segments[max(bisect_right(self._firsts, start) - 1, 0) :]:
            if start <= segment.first and segment is not self.tail:
                segment.is_shared = True
                positions = segment.all_positions()
                pieces.append(LogSlice(segment.records, segment.sources, positions, segment.end))
            elif (begin := max(start, segment.first)) < segment.end:
                pieces.append(self.piece(begin, segment.end))
        return pieces

    def piece(self, cursor: int, stop: int) -> LogSlice:
        """Return entries from `cursor` up to `stop`: those of one segment.

        For readers that stop before the end: continue at its `next`. The piece may be empty. All
        other readers use `entries`. A RESET and a restart leave gaps in the positions that are many
        segments long. Such a gap costs one piece.
        """
        segment = self.segment_from(cursor)
        after = max(cursor, min(stop, segment.end))
        start = max(cursor, segment.first)
        upto = max(start, after)
        if segment.positions is None:
            positions: list[int] | range = range(start, upto)
            start -= segment.first
            upto -= segment.first
        else:
            start = segment.index(start)
            upto = segment.index(upto)
            positions = segment.positions[start:upto]
        return LogSlice(segment.records[start:upto], segment.sources[start:upto], positions, after)

    def segment_from(self, cursor: int) -> Segment:
        """Return the first segment that ends after `cursor`, or the tail."""
        if cursor >= self.tail.first:
            return self.tail
        index = max(bisect_right(self._firsts, cursor) - 1, 0)
        return self.segments[index + (self.segments[index].end <= cursor)]

    def skip_known(self, cursor: int, stop: int, peer: Clock) -> int:
        """Return `cursor`, moved past the segments that `peer`, a peer's clock, covers."""
        index = max(bisect_right(self._firsts, cursor) - 1, 0)
        if index < len(self.segments) - 1:
            self.segments[index].abbreviate(peer.folds)  # only one, since that takes 10 ms
        while cursor < stop and index < len(self.segments) - 1:
            segment = self.segments[index]
            if segment.end > cursor and not segment.known_to(peer):
                break
            cursor = max(cursor, min(segment.end, stop))
            index += 1
        return cursor

    def count_between(self, start: int, stop: int) -> int:
        """Return the number of entries from `start` up to `stop`.

        Looks at single entries only in the first and the last segment.
        """
        if start >= stop:
            return 0
        count = 0
        for segment in self.segments[max(bisect_right(self._firsts, start) - 1, 0) :]:
            if segment.first >= stop:
                break
            if segment.first >= start and segment.end <= stop:
                count += segment.live
            else:
                low = segment.index(max(start, segment.first))
                high = segment.index(min(stop, segment.end))
                count += sum(record is not None for record in segment.records[low:high])
        return count

    def restore(
        self,
        positions: list[int],
        records: list[bytes],
        sources: list[Source],
        marks: Marks = Marks(),  # noqa: B008 - it can't be changed
    ) -> None:
        """Append the entries that storage kept. They must ascend and lie above all present ones.

        New updates get positions from `marks.ahead` on. A reader's cursor therefore never refers to
        another update than before the restart.
        """
        for start in range(0, len(positions), SEGMENT_ENTRIES):
            self._restore_segment(
                positions[start : start + SEGMENT_ENTRIES],
                list(records[start : start + SEGMENT_ENTRIES]),
                sources[start : start + SEGMENT_ENTRIES],
            )
        if marks.ahead > self.end:
            self.end = self.tail.first = self.tail.end = marks.ahead  # the tail is empty
            self._firsts[-1] = self.end
        self.forgotten = max(self.forgotten, marks.forgotten)
        self.storage.on_disk = Saved(self.end, marks=marks)
        self.storage.in_database = Saved(self.end, marks=marks)
        self.storage.taken = self.end

    def _restore_segment(
        self, positions: list[int], records: list[bytes | None], sources: list[Source]
    ) -> None:
        """Fill the empty tail with these entries, and open a new one."""
        tail = self.tail
        dense = positions[-1] - positions[0] + 1 == len(positions)
        tail.first = self._firsts[-1] = positions[0]
        tail.records = records
        tail.sources = sources
        tail.positions = None if dense else positions
        tail.live = len(records)
        tail.hashes = None
        self.live += len(records)
        self.end = tail.end = positions[-1] + 1
        self._open_tail()

    def _seal(self) -> None:
        """Close the full tail and open a new one."""
        full = self.tail
        self._open_tail()
        if full.live * 4 < len(full.records):
            self._squeeze(full)

    def _open_tail(self) -> None:
        """Start a new tail at `end`."""
        self.tail.newest_stamps = self.tail.newest()
        self.tail = Segment(self.end)
        self.segments.append(self.tail)
        self._firsts.append(self.end)

    def _find(self, position: int) -> tuple[Segment, int]:
        """Return the segment that contains `position`, and the index in its lists."""
        tail = self.tail
        if position >= tail.first:
            return tail, position - tail.first  # holes are removed only from full segments
        segment = self.segments[bisect_right(self._firsts, position) - 1]
        return segment, segment.index(position)

    def _squeeze(self, segment: Segment) -> None:
        """Remove the holes of a full segment, and merge it into the previous one if both are small.

        An empty segment is deleted.
        """
        segment.squeeze()
        index = bisect_right(self._firsts, segment.first) - 1
        previous = self.segments[index - 1] if index else None
        if previous is not None and previous.live + segment.live <= SEGMENT_ENTRIES // 2:
            previous.squeeze()
            previous.join(segment)
        elif segment.live:
            return
        del self.segments[index]
        del self._firsts[index]
