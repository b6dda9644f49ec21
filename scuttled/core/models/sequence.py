"""A list that many edit at once (npm r-array, r-edit).

Each element has a slot, named by the position where it was inserted. Moving an element gives it
another position, in a second slot: of two concurrent moves one wins, and the element never appears
twice.

    slot:  | "v" | position |     the element
           | "p" | position |     where the element of that name is now, as bytes

Positions are bytes that sort as the list does, with room between any two:

    position:  waypoint | waypoint | ... | 0x80
    waypoint:  | side u8: 0x01 left, 0xff right | 12 bytes |
    the last:  | side | run 8 bytes | number u32 BE, from 2^31 on |

A position is a path through a tree: left children sort before a node, right ones after it. What
one writer inserts in sequence is a run, in which only the number changes. Two runs that are
inserted at the same place at once follow each other and never mix. [Weidner and Kleppmann 2023,
Fugue; runs as in Weidner's position strings]

The name of a run is random, and makes a position unique. The waypoints before it are the digits of
a fraction, the shortest one between the two neighbours. Next to the last digit of a level, a new
one is a small step away, so a list that grows at one place needs no more levels, for any writers.
Between two digits it is in the middle, so even the worst order of insertions costs less than two
bits each. In a list that grows at one place, a position takes 14 to 53 bytes.
[Nédelec et al. 2013, LSEQ]
"""

from bisect import bisect_left, insort
from collections import Counter
from hashlib import blake2b
from typing import Any, NamedTuple

from scuttled.core.models.indexed import Indexed
from scuttled.core.models.operations import freeing, operation, reading
from scuttled.core.models.payload import pack, plain_value
from scuttled.core.replica.change import BYTES, DELETED, SLOT_BYTES_MAX, Slot
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.update import Source, stamp
from scuttled.errors import DataError, RemoteProtocolError, UsageError

# --- positions ---

LEFT = b"\x01"
RIGHT = b"\xff"
END = b"\x80"
RUN_BYTES = 8
WAYPOINT_BYTES = 1 + RUN_BYTES + 4
POSITION_BYTES_MIN = WAYPOINT_BYTES + len(END)
RUNS_MAX = 10_000
_MIDDLE = 1 << 31
# A position takes a whole level to get between two elements of a run. So runs are not continued
# below this level, where short positions matter more than keeping values together.
RUN_LEVELS_MAX = 16
# Waypoints as numbers: those on the left are below _RIGHT_DIGIT, and as many are on the right.
_RIGHT_DIGIT = 1 << 8 * (WAYPOINT_BYTES - 1)
_STEP = 1 << 64  # can be halved 64 times
# Insertions that always fit, in the worst order: each between the two closest elements.
INSERTIONS_MIN = 18_000


def is_position(data: bytes) -> bool:
    """Return True if `data`, received from a peer, is a valid position."""
    sides = set(data[:-1:WAYPOINT_BYTES])
    return (
        len(data) % WAYPOINT_BYTES == 1
        and len(data) >= POSITION_BYTES_MIN
        and data.endswith(END)
        and sides <= {LEFT[0], RIGHT[0]}
    )


class Runs:
    """Creates positions on one node, and remembers which runs it can continue."""

    def __init__(self) -> None:
        # The lowest and highest number in use, by the path to the run. Holds the latest RUNS_MAX
        # runs that this node began; older ones are not continued.
        self._ranges: dict[bytes, tuple[int, int]] = {}

    def note(self, position: bytes) -> None:
        """Record that a position is in use."""
        head, number = _split(position)
        if head in self._ranges:
            lowest, highest = self._ranges[head]
            self._ranges[head] = min(lowest, number), max(highest, number)

    def between(self, left: bytes | None, right: bytes | None, source: Source, time: int) -> bytes:
        """Return a new unique position between two neighbours. None is the edge of the list.

        `time` must be one at which `source` has begun no other run.
        """
        # Continue a run of this node if one of the neighbours is its first or last position.
        for neighbour, is_right in ((left, False), (right, True)):
            if neighbour is not None and len(neighbour) // WAYPOINT_BYTES <= RUN_LEVELS_MAX:
                head, number = _split(neighbour)
                lowest, highest = self._ranges.get(head, (0, 0))
                if head in self._ranges and number == (lowest if is_right else highest):
                    candidate = _join(head, number - 1 if is_right else number + 1)
                    if _lies_between(left, candidate, right) and 0 < number < 2 * _MIDDLE - 1:
                        self.note(candidate)
                        return candidate
        run = blake2b(source + stamp(time), digest_size=RUN_BYTES).digest()
        head = _path_between(left, right) + run
        if len(self._ranges) >= RUNS_MAX:
            del self._ranges[next(iter(self._ranges))]
        self._ranges[head] = _MIDDLE, _MIDDLE
        return _join(head, _MIDDLE)


def _lies_between(left: bytes | None, position: bytes, right: bytes | None) -> bool:
    """Return True if `position` sorts between the neighbours."""
    return (left is None or left < position) and (right is None or position < right)


def _path_between(left: bytes | None, right: bytes | None) -> bytes:
    """Return the shortest path, ending with a side, below which all lies between two positions."""
    path = b""
    while True:
        # `left` and `right` are what follows `path` in each, or None if that one has branched off.
        # The digits of this level that are free lie between `low` and `high`.
        below, above = _first_digit(left), _first_digit(right)
        if below is None and above is None:
            return path + (LEFT if right == END else RIGHT)
        low = below if below is not None else _RIGHT_DIGIT - 1 if left == END else -1
        high = above if above is not None else _RIGHT_DIGIT if right == END else 2 * _RIGHT_DIGIT
        if high - low > 1:
            digit = (low + high) // 2
            if above is None:
                digit = min(digit, low + _STEP)
            elif below is None:
                digit = max(digit, high - _STEP)
            return path + _waypoint(digit) + RIGHT
        # There is none, so go down below a neighbour.
        step = _waypoint(low if below is not None else high)
        path += step
        left = left[WAYPOINT_BYTES:] if left and left.startswith(step) else None
        right = right[WAYPOINT_BYTES:] if right and right.startswith(step) else None


def _first_digit(rest: bytes | None) -> int | None:
    """Return the first waypoint of the rest of a position as a number, or None if it has none."""
    if rest is None or rest == END:
        return None
    return int.from_bytes(rest[1:WAYPOINT_BYTES], "big") + _RIGHT_DIGIT * (rest[:1] == RIGHT)


def _waypoint(digit: int) -> bytes:
    side, rest = divmod(digit, _RIGHT_DIGIT)
    return (RIGHT if side else LEFT) + rest.to_bytes(WAYPOINT_BYTES - 1, "big")


def _split(position: bytes) -> tuple[bytes, int]:
    """Split a position into the path to its run and the number in it."""
    return position[:-5], int.from_bytes(position[-5:-1], "big")


def _join(head: bytes, number: int) -> bytes:
    """Return the position with that number in a run."""
    return head + number.to_bytes(4, "big") + END


# --- comparing texts ---


class _Difference(NamedTuple):
    """Lines of a text from `start` up to `stop`, and those that replace them."""

    start: int
    stop: int
    lines: list[str]


def differences(old: list[str], new: list[str]) -> list[_Difference]:
    """Return how to change the lines `old` to `new`, in the order of the text.

    Lines that occur once in both texts, in the same order, are anchors. They stay, and so do equal
    lines next to them (the patience diff of Bram Cohen). difflib would block the daemon for
    seconds on a few thousand lines.
    """
    unique = {line for line, count in Counter(old).items() if count == 1}
    unique &= {line for line, count in Counter(new).items() if count == 1}
    old_indexes = {line: index for index, line in enumerate(old) if line in unique}

    # Find the longest chain of unique lines whose indexes in `old` ascend (patience sorting). For
    # each length, `tails` has the lowest index at which a chain ends, and `chains` has that chain
    # as a linked list: (index in `old`, index in `new`, the rest of the chain or None).
    tails: list[int] = []
    chains: list[tuple[int, int, Any]] = []
    for new_index, line in enumerate(new):
        if line in unique:
            length = bisect_left(tails, old_indexes[line])
            previous = chains[length - 1] if length else None
            tails[length : length + 1] = [old_indexes[line]]  # replaces or appends
            chains[length : length + 1] = [(old_indexes[line], new_index, previous)]
    anchors = [(len(old), len(new))]  # the end of both texts, then the chain from last to first
    chain = chains[-1] if chains else None
    while chain is not None:
        old_index, new_index, chain = chain
        anchors.append((old_index, new_index))

    # The lines between two anchors differ, except for equal ones at either end.
    changes = []
    start = new_start = 0
    for end, new_end in reversed(anchors):
        stop, new_stop = end, new_end
        while start < stop and new_start < new_stop and old[start] == new[new_start]:
            start += 1
            new_start += 1
        while start < stop and new_start < new_stop and old[stop - 1] == new[new_stop - 1]:
            stop -= 1
            new_stop -= 1
        if start < stop or new_start < new_stop:
            changes.append(_Difference(start, stop, new[new_start:new_stop]))
        start, new_start = end + 1, new_end + 1
    return changes


# --- the list ---

_VALUE = b"v"
_MOVE = b"p"
VALUES_MAX = 10_000  # per call of `insert`


class Sequence(Indexed):
    """A list that several nodes edit. Values that one node inserts together stay together."""

    data_type = "sequence"
    strict = True

    def __init__(self, name: str = "default", author: Author | None = None) -> None:
        super().__init__(name, author)
        self._runs = Runs()
        # The present position and the name of each element, in the order of the list.
        self._order: list[tuple[bytes, bytes]] = []
        # The present position of each element in the list, by its name.
        self._positions: dict[bytes, bytes] = {}
        # The position to which each element was moved, even if the element is deleted.
        self._moved: dict[bytes, bytes] = {}

    def check_slot(self, slot: bytes) -> None:
        """Check that the slot names a position. Raises RemoteProtocolError if not."""
        if slot[:1] not in (_VALUE, _MOVE) or not is_position(slot[1:]):
            raise RemoteProtocolError(f"invalid element {slot!r:.60}: expected a position")

    def label(self, slot: Slot) -> bytes:
        """Return the position in digits that sort like the list. For a move, `>` is appended."""
        name = slot.slot[1:]
        if slot.slot[:1] == _MOVE:
            return name.hex().encode() + b">"
        self._refresh_index()
        return self._positions.get(name, name).hex().encode()

    def value(self, slot: Slot) -> tuple[str, bytes]:
        """Return the value of an element. For a move, this is the new position in digits."""
        if slot.slot[:1] == _MOVE:
            return "text", slot.payload.hex().encode()
        return super().value(slot)

    def to_json(self) -> list[Any]:
        """Return the values, in order."""
        self._refresh_index()
        now_ms = self.now_ms()
        slots = (self.live(_VALUE + name, now_ms) for _, name in self._order)
        return [plain_value(slot) for slot in slots if slot is not None]

    # --- the order, which is updated from the log when it is needed ---

    def _clear_index(self) -> None:
        self._order.clear()
        self._positions.clear()
        self._moved.clear()

    def _index_change(self, slot: Slot) -> None:
        kind = slot.slot[:1]
        name = slot.slot[1:]
        is_present = slot.kind != DELETED  # False if the element or its move was deleted
        if kind == _MOVE:
            if is_present and is_position(slot.payload):
                self._moved[name] = slot.payload
                self._runs.note(slot.payload)
            else:
                self._moved.pop(name, None)
            if name in self._positions:
                self._set_position(name, self._moved.get(name, name))
        elif kind == _VALUE:
            self._runs.note(name)
            self._set_position(name, self._moved.get(name, name) if is_present else None)

    def _set_position(self, name: bytes, position: bytes | None) -> None:
        """Move an element to `position`, or remove it from the order if that is None."""
        old_position = self._positions.pop(name, None)
        if old_position is not None:
            del self._order[bisect_left(self._order, (old_position, name))]
        if position is not None:
            self._positions[name] = position
            insort(self._order, (position, name))

    # --- operations ---

    def _resolve_index(self, index: object, index_max: int) -> int:
        """Return an index as one from 0 to `index_max`. Negative ones count from the end.

        Raises UsageError if it is not a whole number, and DataError if it is out of range.
        """
        if type(index) is not int:
            raise UsageError(f"invalid index {index!r:.40}: expected a whole number")
        size = len(self._order)
        resolved = index + size if index < 0 else index
        if not 0 <= resolved <= index_max:
            raise DataError(f"index {index} is out of range: the list has {size} elements")
        return resolved

    def _value_of(self, name: bytes) -> Any:
        """Return the value of an element of the list."""
        slot = self.lookup(_VALUE + name)
        assert slot is not None
        return plain_value(slot)

    def _new_positions(self, at: int, count: int) -> list[bytes]:
        """Return new positions for `count` elements at the index `at`.

        Raises DataError if one is too long for a slot.
        """
        left = self._order[at - 1][0] if at else None
        right = self._order[at][0] if at < len(self._order) else None
        positions = []
        first_time = self.author.hlc.last + 1  # the write of each element takes at least one tick
        for time in range(first_time, first_time + count):
            left = self._runs.between(left, right, self.author.source, time)
            if len(left) >= SLOT_BYTES_MAX:
                raise DataError(
                    f"no free position at index {at}: the limit is {INSERTIONS_MIN:,} insertions "
                    "that close in on one place from both sides; other places are not affected"
                )
            positions.append(left)
        return positions

    @operation
    def insert(self, index: int, values: list[Any]) -> int:
        """Insert values before an index. Returns the number of values."""
        self._refresh_index()
        if not isinstance(values, list) or len(values) > VALUES_MAX:
            raise UsageError(
                f"invalid values {values!r:.60}: expected a list of at most {VALUES_MAX}"
            )
        packed = [pack(value) for value in values]
        at = self._resolve_index(index, len(self._order))
        positions = self._new_positions(at, len(packed))
        for position, (kind, payload) in zip(positions, packed, strict=True):
            self.fill(_VALUE + position, kind, payload, self.now_ms())
        return self.size()

    @operation
    def push(self, value: Any) -> int:
        """Add a value at the end. Returns the number of values."""
        return self.insert(self.size(), [value])

    @operation
    def unshift(self, value: Any) -> int:
        """Add a value at the beginning. Returns the number of values."""
        return self.insert(0, [value])

    @freeing
    def remove(self, index: int, count: int = 1) -> list[Any]:
        """Remove values from an index on. Returns them."""
        self._refresh_index()
        if type(count) is not int or count < 1:
            raise UsageError(f"invalid count {count!r:.40}: expected a whole number from 1")
        at = self._resolve_index(index, len(self._order) - 1)
        removed = []
        for _, name in self._order[at : at + count]:
            removed.append(self._value_of(name))
            self.fill(_VALUE + name, DELETED, b"", self.now_ms())
            if self.live(_MOVE + name, self.now_ms()) is not None:
                self.fill(_MOVE + name, DELETED, b"", self.now_ms())
        self._refresh_index()
        return removed

    @freeing
    def pop(self) -> Any:
        """Remove the last value. Returns it, or null if the list is empty."""
        return self.remove(-1)[0] if self.size() else None

    @freeing
    def shift(self) -> Any:
        """Remove the first value. Returns it, or null if the list is empty."""
        return self.remove(0)[0] if self.size() else None

    @operation
    def set(self, index: int, value: Any) -> Any:
        """Replace the value at an index. Returns the old value."""
        old = self.get(index)
        _, name = self._order[self._resolve_index(index, len(self._order) - 1)]
        self.fill(_VALUE + name, *pack(value), self.now_ms())
        return old

    @operation
    def move(self, index: int, to: int) -> None:
        """Move a value to the index `to`."""
        self._refresh_index()
        at = self._resolve_index(index, len(self._order) - 1)
        target = self._resolve_index(to, len(self._order) - 1)
        if target != at:
            _, name = self._order[at]
            # The element is still in the list, so a move to the right inserts one further on.
            (position,) = self._new_positions(target + (target > at), 1)
            self.fill(_MOVE + name, BYTES, position, self.now_ms())

    @operation
    def text(self, new: str | None = None) -> str:
        """Return all values as one text, after changing it to `new` if that is given.

        Only lines that differ are changed, so other nodes' edits of other lines are kept.
        """
        if new is not None:
            if not isinstance(new, str):
                raise UsageError(f"text must be a string, not {type(new).__name__}")
            lines = new.splitlines(keepends=True)
            for line in lines:
                pack(line)  # check all lines first, so that an invalid one changes nothing
            self._replace_lines(differences([str(line) for line in self.items()], lines))
        return "".join(str(line) for line in self.items())

    def _replace_lines(self, changes: list[_Difference]) -> None:
        """Replace lines of the text. Raises UsageError, without a change, if there are too many."""
        count = sum(len(change.lines) for change in changes)
        if count > VALUES_MAX:
            raise UsageError(f"too many new lines: {count} (at most {VALUES_MAX} at once)")
        # From the end, so that the indexes of earlier changes remain valid.
        for start, stop, lines in reversed(changes):
            replaced = min(stop - start, len(lines))
            if stop > start + replaced:
                self.remove(start + replaced, stop - start - replaced)
            if len(lines) > replaced:
                self.insert(start + replaced, lines[replaced:])
            for offset in range(replaced):
                self.set(start + offset, lines[offset])

    @reading
    def get(self, index: int) -> Any:
        """Return the value at an index."""
        self._refresh_index()
        return self._value_of(self._order[self._resolve_index(index, len(self._order) - 1)][1])

    @reading
    def items(self) -> list[Any]:
        """Return all values, in order."""
        return self.to_json()

    @reading
    def size(self) -> int:
        """Return the number of values."""
        self._refresh_index()
        return len(self._order)


assert SLOT_BYTES_MAX > POSITION_BYTES_MIN
