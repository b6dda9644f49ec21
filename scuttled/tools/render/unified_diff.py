"""The differences of two files as `diff -u` writes them, in time proportional to their size."""

from collections.abc import Iterator
from difflib import SequenceMatcher
from io import StringIO
from typing import Any

from scuttled.core.models.sequence import differences

_PIECE_LINES = 64  # difflib takes quadratic time or more, so it compares only this many at once


def unified_diff(path: str, current: bytes | None, wanted: bytes) -> bytes:
    """Return a patch that changes the file at `path`. `current` is None if there is no file."""
    # As for `patch`, only a line feed ends a line.
    old, new = (
        StringIO((data or b"").decode("utf-8", "surrogateescape")).readlines()
        for data in (current, wanted)
    )
    lines = []
    for hunk in _Matcher(old, new).get_grouped_opcodes():
        first, last = hunk[0], hunk[-1]
        lines.append(f"@@ -{_span(first[1], last[2])} +{_span(first[3], last[4])} @@\n")
        for tag, start, stop, new_start, new_stop in hunk:
            if tag == "equal":
                lines += (f" {line}" for line in old[start:stop])
            else:
                lines += (f"-{line}" for line in old[start:stop])
                lines += (f"+{line}" for line in new[new_start:new_stop])
    if not lines:
        return b""
    text = f"--- {'/dev/null' if current is None else path}\n+++ {path}\n" + "".join(
        line if line.endswith("\n") else f"{line}\n\\ No newline at end of file\n" for line in lines
    )
    return text.encode("utf-8", "surrogateescape")


def _span(start: int, stop: int) -> str:
    """Return a range of lines for the header of a hunk. An empty one names the line before it."""
    count = stop - start
    return f"{start + 1}" if count == 1 else f"{start + 1 if count else start},{count}"


class _Matcher(SequenceMatcher[str]):
    """Keeps the lines that `differences` finds equal, and lets difflib compare those between."""

    def __init__(self, old: list[str], new: list[str]) -> None:
        super().__init__()
        self._old, self._new = old, new

    def get_matching_blocks(self) -> list[Any]:
        blocks: list[list[int]] = []
        for start, new_start, size in self._equal_runs():
            if blocks and [start - blocks[-1][2], new_start - blocks[-1][2]] == blocks[-1][:2]:
                blocks[-1][2] += size  # it continues the last one
            elif size:
                blocks.append([start, new_start, size])
        return [*blocks, [len(self._old), len(self._new), 0]]

    def _equal_runs(self) -> Iterator[tuple[int, int, int]]:
        """Yield where equal lines start in both texts, and how many they are."""
        at = new_at = 0
        for start, stop, lines in differences(self._old, self._new):
            yield at, new_at, start - at
            new_at += start - at
            removed = self._old[start:stop]
            for offset in range(0, min(len(removed), len(lines)), _PIECE_LINES):
                piece = slice(offset, offset + _PIECE_LINES)
                matcher = SequenceMatcher(None, removed[piece], lines[piece])
                for index, new_index, size in matcher.get_matching_blocks():
                    yield start + offset + index, new_at + offset + new_index, size
            at, new_at = stop, new_at + len(lines)
        yield at, new_at, len(self._old) - at
