"""Rejoining: a node that lies below a peer's floor joins the peer's whole state with its own.

Such a node may hold values whose tombstones the peer has collected, so exchanging missing updates
is not enough. But clocks are truthful (I3): if a clock covers an update that its state does not
hold, the update was superseded or deleted. The join therefore keeps each update of either side,
unless the other side covers it without holding it. (This is the merge of an observed-remove set
without tombstones: Bieniusa et al. 2012.) No side loses a write, and no timestamp changes.

An update that is newer than every time in a side's floor can't have been collected there. It is
kept, so that a node with a damaged state does not delete its lost updates elsewhere.

One anomaly remains: a write survives a later deletion of its key, if the tombstone was collected on
nodes that never had the write. The report names the keys to which this may apply.

Most of a peer's state is usually here already. So an update that our clock covers comes as a
*stub*: its timestamp, its slot, and a hash in place of the rest.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from hashlib import blake2b
from itertools import groupby, islice
from operator import itemgetter

from scuttled.core.replica.change import CLEAR, KIND_AT, SLOT_AT, STUB, make_change, parse, slot_of
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import STAMP_BYTES, Run, Source, timestamp_of
from scuttled.core.replica.version_vector import Clock

KEYS_MAX = 1000  # keys that a report names; the others are counted
KEYS_BYTES_MAX = 64 << 10  # their total size, so that all reports fit into one reply of `status`
NAMED_MAX = 10  # keys that a line of the log names
STEP_ENTRIES = 512  # examined without a pause: about 5 ms
HASH_BYTES = 8


@dataclass(slots=True)
class Rejoined:
    """The report on one join. `status` shows it with these names."""

    model: str
    peer: str
    at_ms: int
    held: int = 0  # updates that this node held before
    covered: int = 0  # of these, covered by the peer's clock: kept or superseded there
    taken: int = 0  # updates in the peer's state
    # Keys that only this node had, and that are older than the peer's floor; KEYS_MAX at most.
    issued: list[str] = field(default_factory=list)
    issued_count: int = 0
    dropped: list[str] = field(default_factory=list)  # keys that were deleted on the other side
    dropped_count: int = 0
    life: int = 0  # always 0: a join begins no new life
    named_bytes: int = 0  # total size of the keys in `issued` and `dropped`

    def note(self, keys: list[str], key: str) -> None:
        """Add a key to `keys`, if there is room."""
        if len(keys) < KEYS_MAX and self.named_bytes + len(key) <= KEYS_BYTES_MAX:
            self.named_bytes += len(key)
            keys.append(key)

    @property
    def summary(self) -> str:
        """The report as one line of the log."""
        message = f"model {self.model}: merged with the whole state of {self.peer}"
        if self.dropped_count:
            message += f"; removed {_listed(self.dropped, self.dropped_count)}, deleted there"
        if self.issued_count:
            message += (
                f"; kept {_listed(self.issued, self.issued_count)}, which {self.peer} never "
                "received: any later deletion of these keys there is undone"
            )
        return message


def shortened(record: bytes) -> bytes:
    """Return the stub of a record, or the record if it is hardly longer."""
    slot = slot_of(record)
    if len(record) <= SLOT_AT + len(slot) + 2 * HASH_BYTES:
        return record
    return record[:STAMP_BYTES] + make_change(
        slot, STUB, blake2b(record, digest_size=HASH_BYTES).digest()
    )


def without_stubs(model: Slots, runs: Iterable[Run], their_clock: Clock) -> list[Run] | None:
    """Return a part of a peer's state, with our own records in place of its stubs.

    A stub whose record is not here is left out if the join would not take that record. Otherwise
    the result is None: the peer has to send its state in full.
    """
    reach = _reach(model)
    nothing = bytes(SLOT_AT)
    whole: list[Run] = []
    for source, records in runs:
        kept = []
        for record in records:
            if len(record) < SLOT_AT or record[KIND_AT] != STUB:
                kept.append(record)
                continue
            entry = model.entry(slot_of(record)) or model.entry(CLEAR)
            ours, our_source = entry or (nothing, source)
            if our_source == source and shortened(ours) == record:
                kept.append(ours)
                continue
            time, our_time = timestamp_of(record), timestamp_of(ours)
            is_forgotten = time <= min(reach, model.clock[source]) and time != our_time
            is_outranked = time < our_time and not their_clock.covers(our_source, our_time)
            if not (is_forgotten or is_outranked):
                return None
        whole.append((source, kept))
    return whole


def join(model: Slots, theirs: Slots, report: Rejoined) -> Iterator[None]:
    """Join the state `theirs` into `model`, and fill in `report`. Yields where others may run.

    The model may be read and written meanwhile. Each step only adds updates or removes dead ones,
    so the join may be abandoned anywhere. Clock and floor advance in the last step, after which the
    sessions of the model have to start again.
    """
    report.held = report.covered = model.log.live
    report.taken = theirs.log.live
    old_end = model.log.end

    # Take the peer's updates first, so that no key is absent in between.
    for entries, has_more in _in_steps(theirs):
        wanted = _without_forgotten(model, entries)
        for source, run in groupby(wanted, itemgetter(2)):
            model.accept_verified(source, [record for _, record, _ in run])
        if has_more:
            yield

    # Remove our updates that the peer has deleted, including those that arrive meanwhile.
    reach = _reach(theirs)
    for entries, has_more in _in_steps(model):
        dead = []
        for position, record, source in entries:
            time = timestamp_of(record)
            if not theirs.clock.covers(source, time):
                report.covered -= position < old_end
                if position < old_end and time <= reach:
                    if (slot := parse(record, source)).shown(report.at_ms):
                        report.issued_count += 1
                        report.note(report.issued, model.title(slot))
            elif time <= reach and theirs.entry(slot_of(record)) != (record, source):
                dead.append(parse(record, source))
        model.vacate([slot.slot for slot in dead])
        for slot in dead:
            if slot.shown(report.at_ms):
                report.dropped_count += 1
                report.note(report.dropped, model.title(slot))
            # The peer may hold an update that lost against the dead one in the first pass.
            if (entry := theirs.entry(slot.slot)) is not None:
                for _, record, source in _without_forgotten(model, [(0, *entry)]):
                    model.accept_verified(source, [record])
        if has_more:
            yield

    model.take_clocks(theirs)


def _in_steps(model: Slots) -> Iterator[tuple[list[tuple[int, bytes, Source]], bool]]:
    """Yield the entries of a model's log in short lists, each with whether more will follow.

    A list is longer by what was written since the last one, so writers can't outrun the reader.
    """
    cursor = 0
    end = model.log.end
    while True:
        count = STEP_ENTRIES + model.log.end - end
        end = model.log.end
        entries = list(islice(model.log.entries(cursor), count))
        yield entries, len(entries) == count
        if len(entries) < count:
            return
        cursor = entries[-1][0] + 1


def _reach(model: Slots) -> int:
    """Return the time of the latest deletion that a model may have forgotten."""
    return max((time for _, time in model.floor.items()), default=0)


def _without_forgotten(
    model: Slots, entries: list[tuple[int, bytes, Source]]
) -> list[tuple[int, bytes, Source]]:
    """Return the entries of another state, except those that `model` may have deleted."""
    reach = _reach(model)
    return [
        (position, record, source)
        for position, record, source in entries
        if timestamp_of(record) > min(reach, model.clock[source])
    ]


def _listed(keys: list[str], count: int) -> str:
    """Return a count with the first keys, like `3 keys (a, b, c)`."""
    more = ", ..." if count > NAMED_MAX else ""
    return f"{count:,} key{'s' * (count != 1)} ({', '.join(keys[:NAMED_MAX])}{more})"
