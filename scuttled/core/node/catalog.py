"""The models of a node by name, their limits, and the archive of dropped ones.

A dropped model is never forgotten: its CLEAR must void the keys of a machine that returns after any
time. But a job may create and drop a model every hour, for years. So only the latest DROPS_ACTIVE
drops stay among the *active* models, which a node announces on each link and visits in its periodic
work. Older ones are *archived*: packed into a few bytes, without sessions.

An archived model is active again as soon as a user writes to it or a peer announces it. A node that
still holds its keys announces it like any other model, and so receives the drop.

A name may have different types on two nodes, which then can't share it. Dropping one of the two
models repairs that, if the node sees the clash at the time. It records that in the CLEAR; any other
drop keeps its type. Each node archives the model as soon as its peers of the same type have the
drop, and links again with the others. The archived model *gives way* if a peer announces another
type. That takes two steps, because an announcement does not show a drop: two dropped models would
swap types. If the name gets its old type back before a restart, the drop applies again.

A model that has given way is *shed*, as are those that were dropped before the first link.
It no longer exists for users and peers. Its log is kept, so that the cursors of watchers never mean
another update.
"""

from collections import ChainMap, Counter
from collections.abc import Iterable, Iterator, Mapping
from weakref import WeakValueDictionary

import msgpack

from scuttled.core.models.registry import make_model
from scuttled.core.replica.arrival_log import Entry
from scuttled.core.replica.change import CLEAR, OWN
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.storage_cursor import Marks
from scuttled.core.replica.update import STAMP_BYTES, TICKS_PER_MS, Stamp, timestamp_of
from scuttled.errors import Refused

MODELS_MAX = 1024  # for users' models; dropped ones do not count
DROPS_ACTIVE = 100
# Peers may exceed MODELS_MAX up to here: a dropped model looks live until its CLEAR arrives.
ACTIVE_MAX = 2 * MODELS_MAX
TURNS_MAX = 3  # how often one drop may make a node link again, in one run
CLASH = b"clash"  # the payload of a CLEAR that repairs a clash of types
REPAIR_MS = 600_000  # a later clash is another one, for which that drop does not give way
ARCHIVED_BYTES = 150  # memory that an archived model takes, besides its name and packed state


def is_dropped(model: Scuttlebutt) -> bool:
    return isinstance(model, Slots) and model.cleared


def drop_for_clash(model: Slots, wall_ms: int) -> int:
    """Drop a model, so that it gives way. Return the number of keys removed."""
    removed = model.count
    model.fill(CLEAR, OWN, CLASH, wall_ms)
    return removed


def may_give_way(model: Slots, wall_ms: int) -> bool:
    """Return whether a model was just dropped to repair a clash of types."""
    if not model.cleared or (clear := model.lookup(CLEAR)) is None:
        return False
    return clear.payload == CLASH and wall_ms - clear.timestamp // TICKS_PER_MS < REPAIR_MS


def _last_write(model: Slots) -> int:
    """Return the time of the drop, or of a later write: a model may be in use again, and empty."""
    clear = model.lookup(CLEAR)
    assert clear is not None
    return max([clear.timestamp, *(time for _, time in model.clock.items())])


class Archive(Mapping[str, Scuttlebutt]):
    """Dropped models by name. A lookup unpacks the model, unless some reader still holds it."""

    def __init__(self, author: Author) -> None:
        self._author = author
        self._packed: dict[str, bytes] = {}
        self._in_use: WeakValueDictionary[str, Scuttlebutt] = WeakValueDictionary()
        self.memory_bytes = 0

    def __len__(self) -> int:
        return len(self._packed)

    def __iter__(self) -> Iterator[str]:
        return iter(self._packed)

    def __contains__(self, name: object) -> bool:
        return name in self._packed

    def __getitem__(self, name: str) -> Scuttlebutt:
        if (model := self._in_use.get(name)) is None:
            data_type, entries, clock, floor, marks, folds, is_unsaved = msgpack.unpackb(
                self._packed[name]
            )
            model = self._in_use[name] = make_model(name, data_type, self._author)
            positions, records, sources = ([entry[n] for entry in entries] for n in range(3))
            model.restore(positions, records, sources, clock, floor, Marks(*marks), None, folds)
            if is_unsaved:
                model.log.storage.forget()
        return model

    def add(self, model: Scuttlebutt) -> None:
        """Add or replace a model. The database must have it, or get it while it is in use."""
        log, storage = model.log, model.log.storage
        marks = (log.end, log.forgotten, model.expired_ms, int(model.was_linked))
        state = (
            model.data_type, list(log.entries()), model.clock.copy_times(),
            model.floor.copy_times(), marks, [fold.packed for fold in model.folds.known],
            storage.replaced,
        )  # fmt: skip
        self.remove(model.name)
        self._packed[model.name] = packed = msgpack.packb(state)
        self._in_use[model.name] = model
        self.memory_bytes += ARCHIVED_BYTES + len(model.name) + len(packed)

    def remove(self, name: str) -> Scuttlebutt | None:
        """Remove and return the model of that name, if there is one."""
        if name not in self._packed:
            return None
        model = self[name]
        del self._in_use[name]
        self.memory_bytes -= ARCHIVED_BYTES + len(name) + len(self._packed.pop(name))
        return model


class Catalog:
    """The active, the archived and the shed models of one node. No name is in two of them."""

    def __init__(self, author: Author) -> None:
        self.active: dict[str, Scuttlebutt] = {}
        self.archived = Archive(author)
        self.shed = Archive(author)
        self._turns = Counter[tuple[str, str, int]]()  # see `take_turn_to_give_way`
        # By name and type, the CLEAR of each model that has given way in this run.
        self._former_drops: dict[tuple[str, str], Entry] = {}
        # For lookups only: iterating over it gets slower with each drop.
        self.all: Mapping[str, Scuttlebutt] = ChainMap(self.active, self.archived)  # type: ignore[arg-type]

    def check_room(self, names: Iterable[str]) -> None:
        """Raise Refused if adding models with these names would exceed a limit."""
        new = {name for name in names if name not in self.active}
        if not new or len(self.active) + len(new) <= MODELS_MAX:
            return
        in_use = sum(not (model.is_system or is_dropped(model)) for model in self.active.values())
        if in_use + len(new) > MODELS_MAX:
            raise Refused(
                f"too many models (at most {MODELS_MAX:,}); drop those that are no longer used",
                hint="scuttled model ls",
            )
        self.check_active(len(new))

    def check_active(self, count: int = 1) -> None:
        """Raise Refused if `count` more active models would exceed the limit."""
        if len(self.active) + count > ACTIVE_MAX:
            raise Refused(f"too many models (at most {ACTIVE_MAX:,}, with those just dropped)")

    def old_drops(self) -> list[Slots]:
        """Return the active models that are dropped, except for the latest DROPS_ACTIVE."""
        if len(self.active) <= DROPS_ACTIVE:
            return []
        dropped = [m for m in self.active.values() if isinstance(m, Slots) and m.cleared]
        dropped.sort(key=_last_write, reverse=True)
        return dropped[DROPS_ACTIVE:]

    def take_turn_to_give_way(self, model: Slots) -> bool:
        """Return whether a dropped model may be archived for a clash of types, and count that.

        Peers of earlier releases never give way. Two of them, with drops of two types, would make
        this node change its type and its links for ever.
        """
        drop = (model.name, model.data_type, _last_write(model))
        self._turns[drop] += 1
        return self._turns[drop] <= TURNS_MAX

    def give_way(self, name: str, data_type: str, wall_ms: int) -> bool:
        """Shed the archived model of that name if it may give way to that type. True if so.

        Raises DataError for an unknown type, and Refused if there are too many models.
        """
        model = self.archived.get(name)
        if not isinstance(model, Slots) or model.data_type == data_type:
            return False
        if not may_give_way(model, wall_ms):
            return False
        make_model(name, data_type, model.author)  # raises the error
        self.check_active()
        self.archived.remove(name)
        self.shed.add(model)
        clear = model.entry(CLEAR)
        assert clear is not None
        self._former_drops[name, model.data_type] = Entry(*clear)
        return True

    def has_new_type(self, name: str, wall_ms: int) -> bool:
        """Return whether the model of that name has just replaced one that gave way."""
        return any(
            former == name and wall_ms - timestamp_of(clear.record) // TICKS_PER_MS < REPAIR_MS
            for (former, _), clear in self._former_drops.items()
        )

    def restore_drop(self, model: Scuttlebutt) -> None:
        """Apply to a new model the drop of an earlier one that had its name and type."""
        if (clear := self._former_drops.pop((model.name, model.data_type), None)) is not None:
            model.receive([(clear.source, [clear.record])], Stamp(clear.record[:STAMP_BYTES]))
            if is_dropped(model):  # the CLEAR outranks all that this time covers (I3)
                model.commit([(clear.source, timestamp_of(clear.record))])

    def forget_saved(self) -> None:
        """Record that storage has lost the inactive models. Each is saved if it becomes active."""
        for archive in (self.archived, self.shed):
            for name in list(archive):
                model = archive[name]
                model.log.storage.forget()
                archive.add(model)
