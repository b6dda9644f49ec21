"""Keys and values, last writer wins: the data type of `scuttled set` and `get`.

A slot is a key. A value is text, bytes or JSON, and is kept as the exact bytes that `get` returns.
"""

from collections.abc import (
    ItemsView,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
    ValuesView,
)
from typing import Any

from scuttled.api.limits import KEY_BYTES_MAX, TTL_MS_MAX
from scuttled.core.models.operations import freeing, operation, reading
from scuttled.core.models.payload import pack, plain_value
from scuttled.core.replica.change import (
    BYTES,
    DELETED,
    EXPIRES,
    JSON,
    KIND_AT,
    KIND_BITS,
    TEXT,
    Slot,
    make_change,
)
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import Update
from scuttled.errors import DataError, RemoteProtocolError, UsageError
from scuttled.util.strict_json import is_same_json


def key_slot(key: object) -> bytes:
    """Return the slot of a key. Raises UsageError or DataError if the key is not valid."""
    if not isinstance(key, str):
        raise UsageError(f"key must be a string, not {type(key).__name__}")
    try:
        slot = key.encode()
    except UnicodeEncodeError:
        raise DataError(f"key {key!r:.80} is not UTF-8") from None
    if not 1 <= len(slot) <= KEY_BYTES_MAX:
        raise DataError(f"invalid key of {len(slot)} bytes (allowed: 1 to {KEY_BYTES_MAX})")
    if slot[0] == 0:
        raise DataError(f"key {key!r:.80} begins with NUL, which is reserved")
    return slot


_KIND_NAMES = {TEXT: "text", BYTES: "bytes", JSON: "JSON"}
_HOW_TO_WRITE = {
    TEXT: "`scuttled set` without --json-value writes UTF-8 as text",
    BYTES: "`scuttled set` writes bytes only if the value is not UTF-8",
    JSON: "`scuttled set --json-value` writes JSON",
}


def loss_warning(key: str, old: int, new: int) -> str:
    """Return the warning for a write that has changed a key's kind or removed its TTL, or "".

    `old` and `new` are the first bytes of the two changes. With another kind, programs get another
    type: the text `false` is true in most languages.
    """
    losses = []
    if (kind := old & KIND_BITS) != new & KIND_BITS:
        change = f"was {_KIND_NAMES[kind]} and is now {_KIND_NAMES[new & KIND_BITS]}"
        losses.append(f"'{key:.200}' {change}, so programs get another type; {_HOW_TO_WRITE[kind]}")
    if old & EXPIRES and not new & EXPIRES:
        losses.append(
            f"'{key:.200}' had a TTL and no longer expires; `scuttled set --ttl` sets one"
        )
    return "; ".join(losses)


class _Branch(dict[str, Any]):
    """An object of `Map.tree` that was made for a path. Plain dicts are values."""


def _leaves(path: str, tree: Any) -> Iterator[tuple[str, Any]]:
    """Yield the keys and values of nested objects. The name "" is the value at the path itself."""
    if not isinstance(tree, dict):
        yield path, tree
        return
    for name, value in tree.items():
        yield from _leaves(f"{path}/{name}".strip("/") if name else path, value)


class Map(Slots, MutableMapping[str, Any]):
    """Keys and values that several nodes write. The last write to each key wins.

    A map behaves like a dict, with these differences. Keys are text, and values are JSON values.
    Iteration is sorted by key. It uses the keys that exist when it begins, so the map may change
    meanwhile. Reading returns a copy: to change a list in the map, read it, change it and set it
    again. None is a value, JSON's null. `del` deletes a key, which observers see as GONE. Two maps,
    or a map and a dict, are equal if their contents are.
    """

    data_type = "map"
    settings = ("ttl_ms",)
    __hash__ = None  # type: ignore[assignment]  # a map is mutable

    def put(self, key: str, kind: int, value: bytes, wall_ms: int, ttl_ms: int = 0) -> Update:
        """Set a key. It expires after `ttl_ms`, or the model's TTL if that is 0."""
        return self.fill(key_slot(key), kind, value, wall_ms, self.expires_ms(wall_ms, ttl_ms))

    def expires_ms(self, wall_ms: int, ttl_ms: int = 0) -> int:
        """Return when a key that is set now expires, in ms since the epoch, or 0 for never."""
        ttl_ms = ttl_ms or self.ttl_ms
        return wall_ms + ttl_ms if ttl_ms else 0

    def discard(self, key: str, wall_ms: int) -> Update | None:
        """Delete a key, which leaves a tombstone. Returns None if the key does not exist."""
        slot = key_slot(key)
        if self.live(slot, wall_ms) is None:
            return None
        return self.fill(slot, DELETED, b"", wall_ms)

    def discard_all(self, keys: Iterable[str], wall_ms: int) -> int:
        """Delete many keys, at under half the cost of `discard`. Returns how many existed."""
        slots = dict.fromkeys(map(key_slot, keys))
        changes = [make_change(slot, DELETED) for slot in slots if self.live(slot, wall_ms)]
        if changes:
            self.write_all(changes, wall_ms)
        return len(changes)

    def check_slot(self, slot: bytes) -> None:
        """Check that a key is UTF-8 and not empty. Raises RemoteProtocolError if not."""
        if not slot:
            raise RemoteProtocolError("update of an empty key")
        super().check_slot(slot)

    def find_label(self, label: bytes) -> Slot | None:
        """Return the slot that a reader sees under that key, or None."""
        return self.live(label, self.now_ms())

    def find(self, key: str, wall_ms: int) -> Slot | None:
        """Return the slot of a key, or None if it does not exist at that time.

        Raises UsageError or DataError if the key is not valid.
        """
        return self.live(key_slot(key), wall_ms)

    def losses(
        self, slots: Sequence[bytes], changes: Sequence[bytes], wall_ms: int
    ) -> dict[int, int]:
        """Find the changes that would give a key another kind, or remove its TTL.

        Returns the first byte of the replaced change, by index. Every `set` calls this, so a record
        is decoded only if that byte differs.
        """
        replaced = {}
        written: dict[bytes, int] = {}  # the first bytes of earlier changes in `changes`
        position_of, entry = self._slots.get, self.log.entry
        for index, slot in enumerate(slots):
            old = new = changes[index][0]
            if slot in written:
                old = written[slot]
            elif (position := position_of(slot)) is not None:
                old = entry(position)[0][KIND_AT]
            is_lost = (old ^ new) & (KIND_BITS | old & EXPIRES)
            if is_lost and (slot in written or self.live(slot, wall_ms)):
                replaced[index] = old
            written[slot] = new
        return replaced

    def replaced_kinds(
        self, slots: Sequence[bytes], changes: Sequence[bytes], wall_ms: int
    ) -> dict[int, int]:
        """Return the old kind, by index, for those `losses` that give a key another kind."""
        kinds = {at: old & KIND_BITS for at, old in self.losses(slots, changes, wall_ms).items()}
        return {at: kind for at, kind in kinds.items() if kind != changes[at][0] & KIND_BITS}

    @property
    def ttl_ms(self) -> int:
        """The TTL of keys that are set without one, in ms. 0: they do not expire."""
        return self.option_ms("ttl_ms")

    def to_json(self) -> dict[str, Any]:
        """Return keys and values as a dict, sorted by key."""
        return {self.label(slot).decode(): plain_value(slot) for slot in self.shown()}

    # --- the interface of a dict ---

    def __getitem__(self, key: str) -> Any:
        """Return the value of a key. Raises KeyError if it does not exist."""
        slot = self._find(key)
        if slot is None:
            raise KeyError(key)
        return plain_value(slot)

    def __setitem__(self, key: str, value: Any) -> None:
        """Set a key. Raises UsageError or DataError if key or value are not valid."""
        self.set(key, value)

    def __delitem__(self, key: str) -> None:
        """Delete a key. Raises KeyError if it does not exist."""
        if self._find(key) is None:
            raise KeyError(key)
        self.delete(key)

    def __contains__(self, key: object) -> bool:
        return self._find(key) is not None

    def __iter__(self) -> Iterator[str]:
        return iter([self.label(slot).decode() for slot in self.shown()])

    def __len__(self) -> int:
        return self.count_shown()

    def __repr__(self) -> str:
        return f"<Map {self.name!r} of {self.id}, keys: {len(self)}>"

    def items(self) -> ItemsView[str, Any]:
        """Return the present keys and values, sorted by key."""
        return self.to_json().items()

    def values(self) -> ValuesView[Any]:
        """Return the present values, sorted by key."""
        return self.to_json().values()

    def clear(self) -> None:
        """Delete every key that this node knows."""
        self.discard_all(self, self.now_ms())

    def update(  # type: ignore[override]  # the overloads of a mapping, in one
        self, other: Mapping[str, Any] | Iterable[tuple[str, Any]] = (), /, **more: Any
    ) -> None:
        """Set many keys. Raises UsageError or DataError if one is not valid, and sets none then."""
        items = {**dict(other), **more}
        packed = []
        for key, value in items.items():
            key_slot(key)  # raises if the key is not valid
            packed.append((key, *pack(value)))
        for key, kind, data in packed:
            self.put(key, kind, data, self.now_ms())

    def _find(self, key: object) -> Slot | None:
        """Return the slot of a key, or None if it does not exist or is not a valid key."""
        try:
            return self.live(key_slot(key), self.now_ms())
        except (UsageError, DataError):
            return None

    # --- operations for `scuttled call` ---

    @reading
    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or the default (null) if it does not exist."""
        slot = self.find(key, self.now_ms())
        return default if slot is None else plain_value(slot)

    @operation
    def set(self, key: str, value: Any, ttl_ms: int = 0) -> str:
        """Set a key, for `ttl_ms` milliseconds if that is not 0. Returns the revision."""
        if type(ttl_ms) is not int or not 0 <= ttl_ms <= TTL_MS_MAX:
            raise UsageError(f"invalid ttl_ms {ttl_ms!r:.40} (allowed: 0 to {TTL_MS_MAX})")
        kind, data = pack(value)
        return self.put(key, kind, data, self.now_ms(), ttl_ms).rev

    @freeing
    def delete(self, key: str) -> bool:
        """Delete a key. Returns whether it existed."""
        return self.discard(key, self.now_ms()) is not None

    @reading
    def tree(self, path: str = "") -> Any:
        """Return the values at a path and below it as nested objects, or null if there are none.

        If a key has a value and is also a path to other keys, its own value has the name "".
        """
        root: dict[str, Any] = {}
        for key, value in self._below(path).items():
            *parents, name = key[len(path.rstrip("/")) :].strip("/").split("/")
            branch = root
            for parent in parents:
                if parent not in branch:
                    branch[parent] = _Branch()
                elif not isinstance(branch[parent], _Branch):
                    branch[parent] = _Branch({"": branch[parent]})
                branch = branch[parent]
            if isinstance(branch.get(name), _Branch):
                branch[name][""] = value
            else:
                branch[name] = value
        return root.get("") if set(root) == {""} else root or None

    @operation
    def plant(self, path: str, tree: Any) -> int:
        """Replace everything at a path by nested objects. Returns the number of changed keys.

        Unchanged keys get the TTL of the model again, as if they were set.
        """
        current = self._below(path)
        wanted = dict(_leaves(path.rstrip("/"), tree))
        # Check all keys and values first, so that an invalid one changes nothing.
        for key in wanted:
            key_slot(key)
        changed = {
            key: value
            for key, value in wanted.items()
            if key not in current or not is_same_json(current[key], value)
        }
        packed = {key: pack(value) for key, value in changed.items()}
        removed = [key for key in current if key not in wanted]
        now_ms = self.now_ms()
        expires_ms = self.expires_ms(now_ms)
        for key in wanted:
            if key in packed:
                self.put(key, *packed[key], now_ms)
            elif (slot := self.lookup(key_slot(key))) and slot.expires_ms != expires_ms:
                # The stored form stays: `tree` returns bytes and JSON strings like text.
                self.put(key, slot.kind, slot.payload, now_ms)
        for key in removed:
            self.discard(key, now_ms)
        return len(packed) + len(removed)

    def _below(self, path: str) -> dict[str, Any]:
        """Return the keys at a path and below it, sorted, with their values."""
        if not isinstance(path, str):
            raise UsageError(f"path must be a string, not {type(path).__name__}")
        prefix = path.rstrip("/").encode("utf-8", "surrogateescape")
        return {
            self.label(slot).decode(): plain_value(slot)
            for slot in self.shown()
            if not prefix or (self.label(slot) + b"/").startswith(prefix + b"/")
        }

    @reading
    def has(self, key: str) -> bool:
        """Return whether a key exists."""
        return self.find(key, self.now_ms()) is not None

    @reading
    def size(self) -> int:
        """Return the number of keys."""
        return self.count_shown()
