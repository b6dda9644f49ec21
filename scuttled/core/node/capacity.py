"""Capacity of a node: the memory that its models use, and its limit.

Every node holds all data. So one program that never stops writing would bring down all machines of
a cluster together, and none could start again. Before that happens, writes of users are rejected,
except those that free something, as in etcd and Redis. Updates of peers are always accepted,
because nodes would otherwise differ forever. So the limit should be the same on all nodes.

While there are writes, all models are measured once a second. In between, only the model that is
written to is measured.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

from scuttled.core.node.catalog import Catalog
from scuttled.errors import StorageError
from scuttled.util.units import format_bytes

MEMORY_HINT = "delete unused data (scuttled model ls), or raise storage.max_size on all nodes"
DISK_FULL = "the disk is full; reads, deletions and gossip continue"
DISK_SPACE_HINT = "free disk space, or delete unused data: scuttled model ls"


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
                raise StorageError(message, hint=MEMORY_HINT)

    def check_growth(self, growth: int) -> None:
        """Raise StorageError if there is no room for `growth` more bytes.

        Writes that do not grow the data are always allowed, even above the limit.
        """
        if growth > self.disk_space:
            raise self._disk_full_error(growth)
        used = self.used()
        excess = used + growth - self.max_bytes
        if growth > 0 and excess > 0:
            size = f"{format_bytes(used + growth)} of {format_bytes(self.max_bytes)}"
            message = f"write rejected: keys would use {size} (storage.max_size)"
            message = f"{message}, {format_bytes(excess)} too much"
            raise StorageError(message, hint=MEMORY_HINT)

    @contextmanager
    def granted(self) -> Iterator[None]:
        """Allow the writes within this context, because they were checked together."""
        self._is_granted = True
        try:
            yield
        finally:
            self._is_granted = False
