"""The version vector {source: timestamp} of one model on one node.

It is *truthful* (I3): every update that it covers is in the state, or is outranked there. It
therefore rises only with a node's own writes and with a peer's COMMIT, never with single updates.

Every rise gets the next revision number, and entries are kept in the order of their last rise. What
changed since a peer was last informed is found without looking at the other entries. A fleet may
have thousands of sources, most of them inactive.
"""

from collections.abc import Iterable, Iterator, Mapping

from scuttled.replica.update import Source


class Clock:
    """{source: timestamp in ticks}. Entries only rise, except when a source is dropped."""

    __slots__ = ("_risen", "_times", "revision")

    def __init__(self, times: Mapping[Source, int] | None = None) -> None:
        self._times: dict[Source, int] = {}
        # The revision of each source's last rise, in ascending order.
        self._risen: dict[Source, int] = {}
        # The number of changes so far.
        self.revision = 0
        if times:
            self.merge(times.items())

    def __getitem__(self, source: Source) -> int:
        """Return the time of a source, or 0 if it is unknown."""
        return self._times.get(source, 0)

    def __len__(self) -> int:
        return len(self._times)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Clock) and self._times == other._times

    __hash__ = None  # type: ignore[assignment]  # a clock is mutable

    def __repr__(self) -> str:
        return f"Clock({self._times!r})"

    def items(self) -> Iterable[tuple[Source, int]]:
        """Return sources and their times, in the order in which the sources were added."""
        return self._times.items()

    def copy_times(self) -> dict[Source, int]:
        """Return a copy of the times, which does not change with the clock."""
        return dict(self._times)

    def covers(self, source: Source, timestamp: int) -> bool:
        """Return True if an update of `source` at `timestamp` is in the state or outranked."""
        return self._times.get(source, 0) >= timestamp

    def covers_all(self, times: Iterable[tuple[Source, int]]) -> bool:
        """Return True if the clock covers all of `times`."""
        ours = self._times
        return all(ours.get(source, 0) >= timestamp for source, timestamp in times)

    def rise(self, source: Source, timestamp: int) -> bool:
        """Cover `source` up to `timestamp`. Returns False if the clock already did."""
        if self._times.get(source, 0) >= timestamp:
            return False
        self.revision += 1
        self._times[source] = timestamp
        self._risen.pop(source, None)  # so that it is appended, not updated in place
        self._risen[source] = self.revision
        return True

    def drop(self, source: Source) -> None:
        """Remove a source. This is always safe: a clock may claim less than the state holds."""
        if self._times.pop(source, None) is not None:
            del self._risen[source]
            self.revision += 1

    def merge(self, times: Iterable[tuple[Source, int]]) -> bool:
        """Raise each source to the greater of both times. Returns True if any of them rose."""
        before = self.revision
        for source, timestamp in times:
            self.rise(source, timestamp)
        return self.revision > before

    def since(self, revision: int) -> Iterator[tuple[Source, int]]:
        """Yield the sources that rose after `revision`, latest first. Skips all others."""
        for source in reversed(self._risen):
            if self._risen[source] <= revision:
                return
            yield source, self._times[source]
