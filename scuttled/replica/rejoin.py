"""Rejoining by a RESET: the whole state of a peer replaces a node's own.

A node rejoins if its clock is below the peer's floor. It may then hold keys that were deleted while
all others have forgotten the deletion. So it takes over the peer's state and clock in one step.
Updates that only this node had can be written again, with new timestamps: those of this node
(`rejoin = "own"`), all of them (`all`), or none (`none`).

If the clock's entry of this node's own source goes back, the node begins a new life, since peers
may have seen updates of the old one that are now missing here (I5). A report lists what became of
each key.
"""

from dataclasses import dataclass, field
from enum import StrEnum

from scuttled.replica.arrival_log import Entry
from scuttled.replica.change import CLEAR, parse
from scuttled.replica.hlc import Author
from scuttled.replica.scuttlebutt import DiscardedState
from scuttled.replica.signatures import change_of
from scuttled.replica.slots import Slots
from scuttled.replica.update import CHANGE_BYTES_MAX, STAMP_BYTES, TICKS_PER_MS, node_of

KEYS_MAX = 1000  # keys that a report names; the others are counted
KEYS_BYTES_MAX = 64 << 10  # their total size, so that all reports fit into one reply of `status`
NAMED_MAX = 10  # keys that a line of the log names
# Updates stamped up to here are fallbacks: see node/clock_repair.
FALLBACK_STAMP_MAX = 86_400_000 * TICKS_PER_MS


class Rejoin(StrEnum):
    """Which of the updates that only this node has are written again."""

    OWN = "own"
    ALL = "all"
    NONE = "none"


@dataclass(slots=True)
class Rejoined:
    """The report on one model that was reset."""

    model: str
    peer: str
    at_ms: int
    held: int = 0  # updates that this node held before
    covered: int = 0  # of these, covered by the peer's clock: kept or superseded there
    taken: int = 0  # updates in the peer's state
    issued: list[str] = field(default_factory=list)  # keys written again; KEYS_MAX at most
    issued_count: int = 0
    dropped: list[str] = field(default_factory=list)  # keys not written again
    dropped_count: int = 0
    life: int = 0  # the new life of this node; 0: it continues the old one
    named_bytes: int = 0  # total size of the keys in `issued` and `dropped`

    def note(self, keys: list[str], key: str) -> None:
        """Add a key to `keys`, if there is room."""
        if len(keys) < KEYS_MAX and self.named_bytes + len(key) <= KEYS_BYTES_MAX:
            self.named_bytes += len(key)
            keys.append(key)

    @property
    def lost_nothing(self) -> bool:
        """True if the peer had everything that this node held."""
        return not (self.issued_count or self.dropped_count)

    @property
    def summary(self) -> str:
        """The report as one line of the log."""
        if self.lost_nothing:
            return (
                f"model {self.model}: took over the state of {self.peer}, {self.taken} updates "
                f"(which included all {self.held} updates of this node)"
            )
        life = f"; continuing as life {self.life}" if self.life else ""
        return (
            f"model {self.model} was reset to the state of {self.peer}, which has forgotten "
            f"deletions that this node never saw: the peer had {self.covered} of {self.held} "
            f"updates of this node, {_count_with_keys(self.issued, self.issued_count)} reissued, "
            f"{_count_with_keys(self.dropped, self.dropped_count)} dropped{life}"
        )


def rejoin(
    model: Slots, snapshot: Slots, author: Author, mode: Rejoin, report: Rejoined
) -> DiscardedState:
    """Replace `model` by `snapshot`, a peer's state, and fill in `report`.

    Updates that only this node had are written again as `mode` says, unless they expired or the new
    state outranks them. Returns the old state, for the caller to free in chunks.
    """
    # Only this node has the updates that the peer's clock does not cover.
    missing = model.log.missing(snapshot.clock.items())
    local_only = [Entry(record, source) for _, record, source in missing]
    report.held = model.log.live
    report.taken = snapshot.log.live
    report.covered = report.held - len(local_only)
    if model.clock[author.source] > snapshot.clock[author.source]:
        author.begin_life(author.life + 1)
        report.life = author.life
    unclaimed = model.unclaimed
    discarded = model.become(snapshot)
    has_room = model.has_room  # the peer's state may have too many sources for a new life
    changes = []
    for entry in sorted(local_only, key=lambda entry: (entry.record[:STAMP_BYTES], entry.source)):
        slot = parse(*entry)
        if model.dominates(slot):
            continue
        if 0 < slot.expires_ms <= report.at_ms:
            continue
        is_own = node_of(slot.source) == author.node_id and slot.timestamp > FALLBACK_STAMP_MAX
        # If the model's clock was given up (see node/clock_repair), any update may exist only here.
        is_own |= unclaimed and slot.timestamp > FALLBACK_STAMP_MAX
        # A CLEAR is never written again: with a new timestamp it would void all later writes of
        # others.
        wanted = mode is Rejoin.ALL or (mode is Rejoin.OWN and is_own)
        change = change_of(entry.record)
        if slot.slot != CLEAR and wanted and has_room and len(change) <= CHANGE_BYTES_MAX:
            changes.append(change)
            report.issued_count += 1
            report.note(report.issued, model.title(slot))
        else:
            report.dropped_count += 1
            report.note(report.dropped, model.title(slot))
    # They are written together, since callbacks run afterwards, and one of them may raise.
    if changes:
        model.write_all(changes, report.at_ms)
    elif model.observers is not None:
        model.observers.notify()
    return discarded


def _count_with_keys(keys: list[str], count: int) -> str:
    """Return a count with the first keys, like `3 (a, b, c)`, or `none`."""
    if not count:
        return "none"
    more = ", ..." if count > NAMED_MAX else ""
    return f"{count} ({', '.join(keys[:NAMED_MAX])}{more})"
