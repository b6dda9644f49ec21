"""A reader of a model whose position is a clock, and which returns each update exactly once.

Positions in a log are lost by a RESET or when the end of the log is lost; timestamps are not. A
model's clock is truthful (I3): if it covers an update, all earlier ones of the same source are in
the state, or outranked there. This reader therefore returns only updates that the clock covers, by
rank and for each source in order. One timestamp per source then describes everything it has
returned. It also waits until an update is on disk. Otherwise a power cut could take the update
back, and another one could get the same timestamp (I5).
"""

from collections.abc import Mapping
from heapq import heappop, heappush
from itertools import chain

from scuttled.replica.change import Slot, parse
from scuttled.replica.slots import Slots
from scuttled.replica.update import STAMP_BYTES, Source, Stamp, timestamp_of

SCAN_ENTRIES_MAX = 10_000  # per call, so that a long history does not block the loop

_Entry = tuple[Stamp, Source, int]  # the last is the position in the log


class Follower:
    """Follows one model from a clock on. `given` is that clock: what was returned before."""

    def __init__(self, model: Slots, given: Mapping[Source, int] | None = None) -> None:
        self.model = model
        # The clock that describes all updates returned so far.
        self.given = dict(given or {})
        self._cursor = 0
        self.position = -1  # in the log, of the update that was returned last
        # Updates that were read from the log and are to be examined next, as a heap.
        self._waiting: list[_Entry] = []
        # Updates that the clock does not cover yet, or that are not on disk, as a heap for each
        # source. Later updates of the source wait behind them.
        self._held: dict[Source, list[_Entry]] = {}
        # `_progress` when the first of each source was examined.
        self._scanned: tuple[float, ...] = ()

    def has_news(self) -> bool:
        """Return True if `next_slot` may return something. Cheap."""
        log = self.model.log
        if self._cursor < log.end or self._waiting:
            return True
        return bool(self._held) and self._scanned != self._progress()

    def _progress(self) -> tuple[float, ...]:
        return (self.model.clock.revision, self.model.log.durable, self.model.agreed_ms)

    def next_slot(self) -> Slot | None:
        """Return the next update that is not superseded, which may be a deletion, or None.

        After None, call again as soon as `has_news` returns True.
        """
        if self._cursor < self.model.log.end and not self._read_log():
            return None
        self._release()
        while self._waiting:
            stamp, source, position = entry = heappop(self._waiting)
            if source in self._held or not self._is_final(entry):
                heappush(self._held.setdefault(source, []), entry)
                continue
            for _, record, _ in self.model.log.entries(position, position + 1):  # none: a hole
                self.given[source] = timestamp_of(stamp)
                self.position = position
                return parse(record, source)
        return None

    def _is_final(self, entry: _Entry) -> bool:
        """Return whether the clock covers an update, it is on disk, and it can't reappear."""
        stamp, source, position = entry
        if self.model.is_disputed(position) and source != self.model.author.source:
            return False
        covered = self.model.clock.covers(source, timestamp_of(stamp))
        return covered and position < self.model.log.durable

    def _release(self) -> None:
        """Examine the updates of a source again if the first one no longer has to be held.

        The others are not checked. A node that catches up holds all that it receives until
        the clock moves.
        """
        progress = self._progress()
        if progress != self._scanned:
            self._scanned = progress
            sources = [source for source, held in self._held.items() if self._is_final(held[0])]
            for entry in chain.from_iterable(map(self._held.pop, sources)):
                heappush(self._waiting, entry)

    def _read_log(self) -> bool:
        """Read new entries of the log. Returns False if there are more than fit into one call."""
        log = self.model.log
        if self._cursor < log.origin:  # after a RESET, only `given` says what was returned
            self._waiting.clear()
            self._held.clear()
        self._cursor = max(self._cursor, log.first)
        stop = min(log.end, self._cursor + SCAN_ENTRIES_MAX)
        for position, record, source in log.entries(self._cursor, stop):
            if timestamp_of(record) > self.given.get(source, 0):
                heappush(self._waiting, (Stamp(record[:STAMP_BYTES]), source, position))
        self._cursor = stop
        return stop >= log.end
