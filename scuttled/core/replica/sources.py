"""The maximum number of sources per model, and what happens as a model comes close to it (I7).

Each life of a node, each npm id and each program that ever wrote is a source in the clock, until it
is folded (see `folds`). Two clocks, the model's own and its floor, must fit into one frame. Every
place that adds a source therefore checks the number first. Programs and bridged clients, which add
most sources, have lower limits than daemons: a daemon that needs a new life (I5) must be able to
add it to a model with many sources.
"""

from collections.abc import Mapping
from shlex import quote
from typing import NamedTuple

from scuttled.core.replica.folds import FOLDED_MAX
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.update import Source
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import Refused, TooManySources

SOURCES_MAX = 20_000  # for the lives of members, and for clocks received from peers
GUEST_SOURCES_MAX = 18_000  # for programs of the library, which may have a new id at each start
BRIDGED_SOURCES_MAX = 15_000  # for bridged clients: npm picks a new id at each page load
SOURCES_MANY = SOURCES_MAX // 2  # from here on `crowding` reports the model

GUEST_HINT = (
    "keep one author across restarts, which counts as one source: docs/reference/library.md"
)


def check_sources(count: int, model: str) -> None:
    """Raise TooManySources if `count` is more than a clock can have."""
    if count > SOURCES_MAX:
        raise TooManySources(model, _too_many(count, model))


def check_folded(count: int, model: str) -> None:
    """Raise TooManySources if folds with `count` sources are at the limit."""
    if count >= FOLDED_MAX:
        message = f"too many inactive sources in model '{model}' (at most {FOLDED_MAX})"
        raise TooManySources(model, message)


def check_together(clock: Clock, other: Mapping[Source, int], model: str) -> None:
    """Raise TooManySources if two clocks have too many sources to be merged."""
    if len(clock) + len(other) > SOURCES_MAX:
        new = sum(not clock[source] for source in other)
        check_sources(len(clock) + new if new else 0, model)


class Crowding(NamedTuple):
    """How close a model is to the maximum."""

    step: str  # many, bridged, full or over; each limits further what can be done with the model
    text: str


class SourceLimits:
    """The sources of one model, as far as they are limited: a base of `Scuttlebutt`."""

    name: str
    author: Author
    clock: Clock

    @property
    def has_room(self) -> bool:
        """True if the author may write: it is a source already, or there is room for one (I7)."""
        return self.clock[self.author.source] > 0 or len(self.clock) < self._limit()

    def _limit(self) -> int:
        return GUEST_SOURCES_MAX if self.author.is_guest else SOURCES_MAX

    def check_source_limit(self, *, bridged: bool = False) -> None:
        """Raise Refused if there is no room for the author, or for another bridged client."""
        limit = BRIDGED_SOURCES_MAX if bridged else self._limit()
        if len(self.clock) >= limit:
            move_hint = f"scuttled -m {quote(self.name)} export F && scuttled -m OTHER import F"
            raise Refused(
                f"model '{self.name}' has the maximum of {limit:,} sources",
                hint=GUEST_HINT if self.author.is_guest else move_hint,
            )

    @property
    def overfull(self) -> str:
        """Why the model cannot be exchanged with peers: it has too many sources. Otherwise "".

        Only a database or file of a version without this limit can have too many.
        """
        count = len(self.clock)
        return _too_many(count, self.name) if count > SOURCES_MAX else ""

    @property
    def crowding(self) -> Crowding | None:
        """How close the model is to the maximum number of sources. None below half of it."""
        count = len(self.clock)
        if count < SOURCES_MANY:
            return None
        message = f"model {self.name} has {count:,} sources of at most {SOURCES_MAX:,}"
        if count > SOURCES_MAX:
            return Crowding("over", f"{message}: it is not synchronized with any peer")
        if not self.has_room:
            return Crowding("full", f"{message}: this node can't write to it")
        if count >= BRIDGED_SOURCES_MAX:
            return Crowding("bridged", f"{message}: npm peers with new ids are rejected")
        explanation = "each npm id, program and life of a node that has written counts"
        return Crowding("many", f"{message}: {explanation}")


def _too_many(count: int, model: str) -> str:
    return f"too many sources in model '{model}': {count} (at most {SOURCES_MAX})"
