"""The version vector {source: timestamp} of one model on one node.

The code calls it a *clock*, as the scuttlebutt protocol does. It is *truthful* (I3): every update
that it covers is in the state, or is outranked there. It therefore advances only with a node's own
writes and with a peer's COMMIT, never with single updates.

Every change gets the next revision number, and entries are kept in the order of their last change.
So `since` finds what a peer has not been sent yet without looking at the other entries.

An entry may be the name of a fold, which replaces the entries of its list (see `folds`). Looking up
a source includes these lists. `items`, `since` and `len` do not.
"""

from collections.abc import Iterable, Iterator, Mapping

from scuttled.core.replica.folds import NO_FOLDS, Folds
from scuttled.core.replica.update import Source, Stamp, stamp


class Clock:
    """{source: timestamp in ticks}. Its coverage only grows, except by `drop`."""

    __slots__ = ("_advanced", "_known", "_times", "folded", "folded_at", "folds", "revision")

    def __init__(self, times: Mapping[Source, int] | None = None, folds: Folds = NO_FOLDS) -> None:
        # The entries. Each is above what the folds in `folded` have for its source.
        self._times: dict[Source, int] = {}
        # The revision of each source's last change, in ascending order.
        self._advanced: dict[Source, int] = {}
        # The number of changes so far.
        self.revision = 0
        # The folds of the model, and how many of them `_apply` has seen.
        self.folds = folds
        self._known = len(folds.known)
        # The names of all folds that are covered, and the revision at which that last changed.
        self.folded: set[Source] = set()
        self.folded_at = 0
        if times:
            self.merge(times.items())

    def __getitem__(self, source: Source) -> int:
        """Return the time of a source, or 0 if it is unknown."""
        return self._times.get(source) or (
            self.folds.time_of(source, self.folded) if self.folded else 0
        )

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

    def unfolded(self) -> dict[Source, int]:
        """Return the times of all sources, including those in folds."""
        times: dict[Source, int] = {}
        for fold in self.folds.known:
            if fold.name in self.folded:
                times |= {s: time for s, time in fold.items() if time > times.get(s, 0)}
        return times | self._times

    def stamps(self, sources: Iterable[Source]) -> dict[Source, Stamp]:
        """Return the times of these sources, in the form in which records begin."""
        return {source: stamp(self[source]) for source in set(sources)}

    def covers(self, source: Source, timestamp: int) -> bool:
        """Return True if an update of `source` at `timestamp` is in the state or outranked."""
        return self[source] >= timestamp

    def covers_all(self, times: Iterable[tuple[Source, int]]) -> bool:
        """Return True if the clock covers all of `times`."""
        return all(self[source] >= timestamp for source, timestamp in times)

    def advance(self, source: Source, timestamp: int) -> bool:
        """Cover `source` up to `timestamp`. Returns False if the clock already did."""
        return self.merge(((source, timestamp),))

    def rise(self, source: Source, timestamp: int) -> bool:
        """Call `advance`, which had this name in release 0.2.0."""
        return self.advance(source, timestamp)

    def drop(self, source: Source) -> None:
        """Stop covering a source. This is safe: a clock may claim less than the state holds."""
        if not self[source]:
            return
        # The name of a fold would still cover the source, so the lists replace the names.
        times = {s: time for s, time in self.unfolded().items() if s not in self.folds.by_name}
        times.pop(source, None)
        self.revision += 1
        self._times = times
        self._advanced = dict.fromkeys(times, self.revision)
        self.folded = set()
        self.folded_at = self.revision  # storage replaces its entries

    def merge(self, times: Iterable[tuple[Source, int]]) -> bool:
        """Set each source to the greater of both times. Returns True if any of them advanced."""
        before = self.revision
        names = []
        for source, timestamp in times:
            if (self._times.get(source) or self[source]) < timestamp:
                self.revision += 1
                self._times[source] = timestamp
                self._advanced.pop(source, None)  # so that it is appended, not updated in place
                self._advanced[source] = self.revision
                if source in self.folds.by_name:
                    names.append(source)
        if names or self._known < len(self.folds.known):
            self._apply(names)
        return self.revision > before

    def refresh(self) -> None:
        """Apply the folds whose names were covered before their lists were known."""
        self.merge(())

    def _apply(self, advanced: list[Source]) -> None:
        """Remove the entries that are covered by the folds in `advanced`, or by new folds."""
        folds = self.folds
        candidates = [*map(folds.by_name.__getitem__, advanced), *folds.known[self._known :]]
        self._known = len(folds.known)
        covered = [fold.name for fold in candidates if self[fold.name] >= fold.time]
        new = folds.with_earlier(covered, but=self.folded)
        if not new:
            return
        self.folded |= new
        for source, time in list(self._times.items()):
            if folds.time_of(source, new) >= time:
                del self._times[source]
                del self._advanced[source]
        self.revision += 1
        self.folded_at = self.revision

    def since(self, revision: int) -> Iterator[tuple[Source, int]]:
        """Yield the sources that advanced after `revision`, latest first. Skips all others."""
        for source in reversed(self._advanced):
            if self._advanced[source] <= revision:
                return
            yield source, self._times[source]
