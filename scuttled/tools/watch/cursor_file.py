"""The position of a follower as text, and the file that keeps it.

Beside a cursor file F there may be `.F.run` (handler), `.F.since` (start_time) and `.F.keys`
(known_keys). F is valid without them.
"""

import math
import os
from collections.abc import Iterator
from contextlib import contextmanager
from shlex import quote
from zlib import crc32

from scuttled.api.watching import WatchPosition, clocks_text, split_cursor
from scuttled.errors import DataError, ScuttledError, UsageError
from scuttled.system.whole_file import is_stream
from scuttled.tools import files

_CHECKSUM_PREFIX = b"crc32="
_CURSOR_BYTES_MAX = 64 << 20  # a clock has a time for each source of each model


class CursorFile:
    """File with the cursor of the last change that was handled, replaced as a whole and synced.

        9f3ac21b44d0e713.1.3610a686:default=12
        crc32=5d0a9c1e

    The checksum is there because a flipped bit in a number would silently skip changes. Files of
    older versions have none, and are accepted.
    """

    def __init__(self, path: str | None) -> None:
        """Raises UsageError for a stream, from which no later run could read the cursor."""
        if path is not None and is_stream(path) and os.path.realpath(path) != os.devnull:
            message = f"--cursor-file must be a regular file, which the next run reads: {path}"
            raise UsageError(message, hint="with -j, each line of the output has its cursor")
        self.path = path
        self._saved = ""  # the cursor in the file
        self._was_read = False  # True if that came from an earlier run

    def _error(self, kind: type[ScuttledError], problem: str, hint: str = "") -> ScuttledError:
        """Return an error about the content of the file, with a hint on how to rename it."""
        rename = f"mv {quote(str(self.path))} {quote(f'{self.path}.old')}"
        return kind(f"cannot resume from {self.path}: {problem}", hint=hint or rename)

    def read(self) -> str:
        """Return the saved cursor; "" if the file is missing or empty, as mktemp creates it.

        Raises DataError if the checksum does not match.
        """
        if self.path is None or self.is_new():
            return ""
        content = files.read_input(self.path, _CURSOR_BYTES_MAX)
        cursor, *checksums = content.strip().splitlines() or [b""]
        if checksums != [_checksum_line(cursor)] and (checksums or _CHECKSUM_PREFIX in cursor):
            raise self._error(DataError, "the file is damaged (wrong checksum)")
        self._saved = cursor.decode("utf-8", "surrogateescape")
        self._was_read = bool(cursor)
        return self._saved

    def position(self, start: str, *, in_snapshot: bool = False) -> WatchPosition:
        """Return the position after the cursor `start`. Raises UsageError if it is not valid."""
        with self.errors_with_path():
            return WatchPosition(*split_cursor(start), in_snapshot)

    @contextmanager
    def errors_with_path(self) -> Iterator[None]:
        """Add the path of the file to a UsageError about a cursor that was read from it."""
        try:
            yield
        except UsageError as error:
            if not self._was_read:
                raise
            raise self._error(UsageError, error.message, error.hint) from error

    def save(self, cursor: str) -> None:
        """Save the cursor unless it is saved already. Raises CantCreate, StorageError."""
        if cursor and cursor != self._saved:
            self.write(cursor)

    def beside(self, suffix: str) -> str | None:
        """Return the path of a hidden file that belongs to this one, unless this is a device."""
        if self.path is None or not (self.is_new() or os.path.isfile(self.path)):
            return None
        folder, name = os.path.split(os.path.realpath(self.path))
        return os.path.join(folder, f".{name}.{suffix}") if os.path.isdir(folder) else None

    def is_new(self) -> bool:
        """Return True if a cursor file was named and does not exist yet."""
        return self.path is not None and not os.path.exists(self.path)

    def write(self, cursor: str) -> None:
        """Save the cursor, even if it is "": the stream was empty, so all that follows is new."""
        if self.path is not None:
            checksum = _checksum_line(cursor.encode("utf-8", "surrogateescape")).decode()
            text = f"{cursor}\n{checksum}\n" if cursor else ""
            with files.open_atomically(self.path) as file:
                file.write(text.encode("utf-8", "surrogateescape"))
            self._saved = cursor


def _checksum_line(cursor: bytes) -> bytes:
    return _CHECKSUM_PREFIX + b"%08x" % crc32(cursor)


class CursorText:
    """Formats positions: the cursor of the row, and the clock unless that is too long."""

    def __init__(self, clock_chars_max: float = math.inf) -> None:
        self._clock_chars_max = clock_chars_max
        # The clock that was last formatted, and its text. Consecutive rows often share a clock.
        self._clock = WatchPosition().clock
        self._suffix = ""

    def of(self, position: WatchPosition) -> str:
        if position.clock is not self._clock:
            self._clock = position.clock
            text = clocks_text(position.clock)
            self._suffix = f"@{text}" if 0 < len(text) <= self._clock_chars_max else ""
        return position.cursor + self._suffix
