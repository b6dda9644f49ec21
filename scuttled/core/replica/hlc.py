"""Hybrid logical clock, which issues timestamps, and the author that uses them (I1).

A timestamp is the wall clock in milliseconds, followed by a counter of twelve bits. It is always
above every timestamp that this node has issued or accepted. A write therefore beats everything that
its writer could see, even if the machine's wall clock was set back (Kulkarni et al. 2014). npm
scuttlebutt only avoids equal timestamps, and loses local writes after the clock is set back.
"""

from collections.abc import Callable

from scuttled.core.replica.update import (
    NODE_ID_BYTES,
    TICKS_PER_MS,
    TIMESTAMP_MAX,
    NodeId,
    Source,
    make_source,
)
from scuttled.errors import Refused, UsageError

LIFE_MAX = 2**32 - 1
RANDOM_LIFE = 1 << 31  # random lives start here; earlier releases counted up from 1


def random_life(randbits: Callable[[int], int]) -> int:
    """Return a new life. It is not LIFE_MAX, by which the names of folds are recognized."""
    return min(RANDOM_LIFE + randbits(31), LIFE_MAX - 1)


class Hlc:
    """Issues strictly increasing timestamps in ticks."""

    def __init__(self, last: int = 0) -> None:
        self.last = last  # the highest timestamp that was issued or observed

    def next(self, wall_ms: int, count: int = 1) -> int:
        """Return the first of `count` timestamps above all that were issued or observed."""
        first = self.peek(wall_ms)
        self.last = first + count - 1
        return first

    def peek(self, wall_ms: int) -> int:
        """Return the timestamp that `next` would issue."""
        return max(self.last + 1, wall_ms * TICKS_PER_MS)

    def observe(self, timestamp: int) -> None:
        """Keep later timestamps above an accepted one.

        Callers have refused timestamps that are too far ahead (I9).
        """
        if timestamp > self.last:
            self.last = timestamp


class Author:
    """The identity under which a node writes: one life of a node id, with its hlc.

    All models of a node share one author, so that a new life takes effect in all of them at once.
    `last` is the highest timestamp that the node knows. Raises UsageError if an argument has a
    wrong type or is out of range.
    """

    def __init__(
        self,
        node_id: NodeId,
        life: int = 1,
        last: int = 0,
        now_ms: Callable[[], int] | None = None,
        *,
        is_guest: bool = False,
    ) -> None:
        if not isinstance(node_id, bytes) or len(node_id) != NODE_ID_BYTES:
            raise UsageError(
                f"invalid node id {node_id!r:.60} of an author: expected {NODE_ID_BYTES} bytes"
            )
        if type(last) is not int or not 0 <= last <= TIMESTAMP_MAX:
            raise UsageError(
                f"invalid last timestamp {last!r:.40} of an author (allowed: 0 to 2**63 - 1)"
            )
        if not (now_ms is None or callable(now_ms)):
            raise UsageError(f"invalid now_ms {now_ms!r:.40} of an author: expected a function")
        self.node_id = node_id
        # True for a program, False for a daemon: see sources.GUEST_SOURCES_MAX.
        self.is_guest = is_guest
        self.hlc = Hlc(last)
        # `signer` signs the updates of this author; None: they are not signed. `verifier` returns
        # why a received update is not valid; None: all are accepted. See signatures.
        self.signer: Callable[[str, Source, bytes], bytes] | None = None
        self.verifier: Callable[[str, Source, bytes], str] | None = None
        # Verifiers of single models by name, which replace `verifier` there.
        self.verifiers: dict[str, Callable[[str, Source, bytes], str]] = {}
        # The nodes of `--trust`; empty if all may write. Any other node is a *reader*.
        self.writers: frozenset[NodeId] = frozenset()
        # For a node that may have to change its id: returns a new id, and a function that activates
        # the new key. May write to the disk, and raise StorageError.
        self.another_id: Callable[[], tuple[NodeId, Callable[[], None]]] | None = None
        # The time for operations that are called by name, in ms since the epoch. Without a wall
        # clock, this is the time of the highest known timestamp.
        self.now_ms = now_ms or (lambda: self.hlc.last // TICKS_PER_MS)
        # Returns the life for `renew`. Daemons and programs replace it by a random choice, since
        # two copies of one process would count up to the same number.
        self.next_life: Callable[[], int] = lambda: self.life % (LIFE_MAX - 1) + 1
        self.begin_life(life)
        # The source under which the state that this node loaded was written.
        self.before = self.source

    def __repr__(self) -> str:
        return f"<Author {self.node_id.hex()}, life {self.life}>"

    @property
    def is_reader(self) -> bool:
        """True if this node is not in its own `--trust`, so that peers would reject its writes."""
        return bool(self.writers) and self.node_id not in self.writers

    def check_may_write(self) -> None:
        """Raise Refused if this node is a reader."""
        if self.is_reader:
            raise Refused(
                f"this node is read-only: its id {self.node_id.hex()} is not in its --trust",
                hint="write on a trusted node, or add this id to --trust on all nodes and restart",
            )

    def renew(self) -> None:
        """Continue under a new source, since this node may have forgotten its own updates (I5)."""
        self.begin_life(self.next_life())

    def begin_life(self, life: int) -> None:
        """Continue as that life, under which nothing may have been written before."""
        if type(life) is not int or not 1 <= life <= LIFE_MAX:
            raise UsageError(f"invalid life {life!r:.40} of an author (allowed: 1 to {LIFE_MAX})")
        self.life = life
        self.source: Source = make_source(self.node_id, life)
