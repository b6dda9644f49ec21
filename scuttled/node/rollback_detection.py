"""Detects writes of this node that its peers know and the node has lost.

A virtual machine may be reset to a snapshot, or a disk to a backup of all its blocks. Nothing there
shows that time has passed. If the node continued to write as the same source, its clock would soon
cover what it has lost, and no peer would ever send that again (I3, I5).

But a peer's clock contains the last write of our source that it knows. If we still have that write,
it is at or below what we had when this run began, or else above everything stamped before:

    | had at the start |    lost, if a peer knows of it    | begun: written in this run |

If a peer knows of a lost write, the source is given up, with a clock that claims no more than it
had at the start: peers send the rest. What this run has written as that source is written again
under the next life, since no clock could ever cover it.

A run assumes that the state that it finds at its start is complete, even if it contains writes of a
run that met no peer. So a rollback is not detected if the node writes after it, and is started
again before it is linked.

A write of this run replaces a lost one of the same slot, as any later write does. For a counter,
this loses additions: its slot holds the sum of all that this source has added.
"""

from collections.abc import Mapping

from scuttled.replica.change import CLEAR, slot_of
from scuttled.replica.hlc import LIFE_MAX, Author
from scuttled.replica.scuttlebutt import Scuttlebutt
from scuttled.replica.signatures import change_of
from scuttled.replica.slots import Slots
from scuttled.replica.update import STAMP_BYTES, TICKS_PER_MS, Source, life_of, node_of, stamp

PEER_LIFE_MAX = LIFE_MAX - (1 << 28)  # limit for lives in a peer's clock, so that enough remain


class RollbackDetection:
    """What a node had written when this run began, or when its clock was last set."""

    def __init__(self, models: Mapping[str, Scuttlebutt], author: Author) -> None:
        self._models = models
        self._author = author
        self._last_writes: dict[str, int] = {}  # by model, the time of our last write at that point
        # Everything written since then has a timestamp of at least this, in ticks.
        self._run_start = 0
        # By model, the position in the log from which on everything was written since then.
        self._ends: dict[str, int] = {}

    def begin(self, wall_ms: int) -> None:
        """Record the current state as what this node remembers."""
        source = self._author.source
        self._last_writes = {name: model.clock[source] for name, model in self._models.items()}
        self._run_start = max(self._author.hlc.last, wall_ms * TICKS_PER_MS)
        self._author.hlc.floor = self._run_start
        self._ends = {name: model.log.end for name, model in self._models.items()}

    def _changes_of_this_run(self, model: Scuttlebutt) -> list[bytes]:
        """Return the changes that this run has made in a user's model.

        They are to be written again. CLEAR is left out: with a new timestamp, it would delete what
        others have written since.
        """
        if model.is_system or not isinstance(model, Slots):
            return []
        source = self._author.source
        begun = stamp(self._run_start)
        return [
            change_of(record)
            for _, record, writer in model.log.entries(self._ends.get(model.name, 0))
            if writer == source and record[:STAMP_BYTES] >= begun and slot_of(record) != CLEAR
        ]

    def complete_until(self, model: Scuttlebutt) -> int:
        """Return the time up to which this node has all its earlier writes."""
        return self._last_writes.get(model.name, 0)

    def give_up(self, times: Mapping[Source, int], wall_ms: int, hlc_max: int) -> list[Scuttlebutt]:
        """Continue as another life, because a peer's clock `times` covers writes that were lost.

        Returns the models that claim less now: peers have to send the rest. `hlc_max` limits how
        far the hybrid logical clock may rise, in ticks.
        """
        author = self._author
        source = author.source
        peer_time = times[source]
        # Any model may lack writes. If this run has written to it, its clock covers them, and peers
        # would never send them.
        affected = [
            model
            for model in self._models.values()
            if model.clock[source] > self.complete_until(model)
        ]
        written = [self._changes_of_this_run(model) for model in affected]
        for model in affected:
            model.disclaim(source, self.complete_until(model))

        # The next life is one that this peer does not know: a node that was reset several times has
        # had more lives than it remembers.
        lives = [life_of(other) for other in times if node_of(other) == author.node_id]
        life = max([author.life, *lives]) + 1
        author.begin_life(life if life <= PEER_LIFE_MAX else author.life + 1)
        author.hlc.observe(min(peer_time, hlc_max))
        self.begin(wall_ms)

        for model, changes in zip(affected, written, strict=True):
            if changes and model.has_room:
                model.write_all(changes, wall_ms)
        return affected

    def is_forgotten(self, model: Scuttlebutt, time: int) -> bool:
        """Return whether this node has made a write at `time` that it no longer has."""
        if time > model.clock[self._author.source]:
            return True
        # A peer that refused our first write as one of the future has its clock just below it.
        return self.complete_until(model) < time < self._run_start - TICKS_PER_MS
