"""Capacity of a node: the memory that its models use, and its limit.

Every node holds all data. So one program that never stops writing would bring down all machines of
a cluster together, and none could start again. Before that happens, writes of users are rejected,
except those that free something, as in etcd and Redis. Updates of peers are always accepted,
because nodes would otherwise differ forever. So the limit should be the same on all nodes.

While there are writes, all models are measured once a second. In between, only the model that is
written to is measured.

Deleted and expired keys take space until they are collected. Space is *short* once they take more
than is free, in memory or on disk: collecting them would at least double it. The clean-up then no
longer waits for members that are off (membership/cleanup).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from shlex import quote

from scuttled.core.membership.membership import Member
from scuttled.core.node.catalog import Catalog
from scuttled.core.replica.slots import Slots
from scuttled.errors import StorageError
from scuttled.util.units import format_bytes, format_names

MEMORY_HINT = "delete unused data (scuttled model ls), or raise storage.max_size on all nodes"
DISK_FULL = "the disk is full; reads, deletions and gossip continue"
DISK_SPACE_HINT = "free disk space, or delete unused data: scuttled model ls"
# A model is not worth a clean-up without some members if its tombstones take less than this share
# of the average. All such models together have less than this share of the whole.
MINOR_SHARE = 0.1


class Capacity:
    """Capacity of one node, in approximate bytes of memory."""

    def __init__(self, catalog: Catalog, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self._catalog = catalog
        self._models = catalog.active
        self._sizes: dict[str, int] = {}  # bytes by model, when all were last measured
        self._total = 0  # their sum, with the dropped models
        self.is_stale = True  # the next write has to measure all models again
        self._is_granted = False  # True within `granted`
        # Free space on the disk, in bytes. Deletions are saved even if there is none.
        self.disk_space: float = inf
        # The size of the latest write that was rejected only because of tombstones, until it fits.
        self._rejected_bytes = 0
        # Returns the members that are off, and have to confirm the wall clock. The node sets it.
        self.clock_waits_for: Callable[[], list[Member]] = list

    def used(self) -> int:
        """Measure all models, and return their size in bytes."""
        self._sizes = {name: model.memory_bytes for name, model in self._models.items()}
        dropped = self._catalog.archived.memory_bytes + self._catalog.shed.memory_bytes
        self._total = sum(self._sizes.values()) + dropped
        self.is_stale = False
        return self._total

    @property
    def is_full(self) -> bool:
        """Whether nothing may be added, according to the last measurement."""
        if self.is_stale:
            self.used()
        return self._total >= self.max_bytes or not self.disk_space

    def _collectable(self) -> dict[str, int]:
        """Return the bytes that collecting would free, by model."""
        models = (m for m in self._models.values() if isinstance(m, Slots) and not m.is_system)
        return {model.name: size for model in models if (size := model.collectable_bytes)}

    def models_to_free(self) -> set[str]:
        """Return the models whose tombstones have to go because space is short. Usually none."""
        sizes = self._collectable()
        total = sum(sizes.values())
        free = min(self.max_bytes - self.used(), self.disk_space) if sizes else inf
        if not free < self._rejected_bytes <= free + total:
            self._rejected_bytes = 0
        if total < free and not self._rejected_bytes:
            return set()
        return {name for name, size in sizes.items() if size >= MINOR_SHARE * total / len(sizes)}

    @property
    def memory_hint(self) -> str:
        """What helps if the memory is nearly full, according to the last measurement."""
        size = sum(self._collectable().values())
        if size <= MINOR_SHARE * self._total:
            return MEMORY_HINT
        share = f"{format_bytes(size)} are deleted or expired keys"
        if off := self.clock_waits_for():
            names = [member.name or member.node_id.hex() for member in off]
            return (
                f"{share}; they age only while a machine runs, until its clock is confirmed by "
                f"{format_names(names)}: wait, raise storage.max_size, start what is off or, if it "
                f"is gone for good: scuttled forget {quote(names[0])}"
            )
        return (
            f"{share}: wait until they are older than cluster.keep_deleted and all running members "
            "have them (scuttled status), or raise storage.max_size on all nodes"
        )

    def _disk_full_error(self, growth: int) -> StorageError:
        if not self.disk_space:
            return StorageError(f"can't write: {DISK_FULL}", hint=DISK_SPACE_HINT)
        space = f"the disk has room for {format_bytes(int(self.disk_space))} at once"
        message = f"write rejected: {format_bytes(growth)} is too large, {space}"
        return StorageError(message, hint=DISK_SPACE_HINT)

    def check(self, name: str, size: int = 1) -> None:
        """Raise StorageError if nothing may be added to the model `name`.

        `size` is the number of bytes to be written, as far as it is known.
        """
        if self._is_granted:
            return
        if max(size, 1) > self.disk_space:
            raise self._disk_full_error(size)
        model = self._models.get(name)
        growth = 0 if model is None else model.memory_bytes - self._sizes.get(name, 0)
        if self.is_stale or self._total + growth >= self.max_bytes:
            if (used := self.used()) >= self.max_bytes:
                share = f"{format_bytes(used)} of {format_bytes(self.max_bytes)}"
                message = f"write rejected: keys use {share} (storage.max_size)"
                raise StorageError(message, hint=self.memory_hint)

    def check_growth(self, growth: int, *, is_preview: bool = False) -> None:
        """Raise StorageError if there is no room for `growth` more bytes.

        Writes that do not grow the data are always allowed, even above the limit. A rejection makes
        space short if the write would fit without the tombstones, unless it `is_preview`.
        """
        if not is_preview:
            self._rejected_bytes = growth  # `models_to_free` discards it if it can never fit
        if growth > self.disk_space:
            raise self._disk_full_error(growth)
        used = self.used()
        excess = used + growth - self.max_bytes
        if growth > 0 and excess > 0:
            size = f"{format_bytes(used + growth)} of {format_bytes(self.max_bytes)}"
            message = f"write rejected: keys would use {size} (storage.max_size)"
            message = f"{message}, {format_bytes(excess)} too much"
            raise StorageError(message, hint=self.memory_hint)
        if not is_preview:
            self._rejected_bytes = 0

    @contextmanager
    def granted(self) -> Iterator[None]:
        """Allow the writes within this context, because they were checked together."""
        self._is_granted = True
        try:
            yield
        finally:
            self._is_granted = False
