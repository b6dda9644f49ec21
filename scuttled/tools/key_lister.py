"""Lists the keys of one model for many patterns, without a scan of the model for each.

The daemon keeps keys in order of arrival, so every listing scans the whole model. A few scans cost
less than fetching keys that are not needed. After those, one listing fetches all keys below the
folder that the patterns have in common, and later patterns are looked up in that sorted copy.
"""

import re
from bisect import bisect_left
from collections.abc import Callable
from typing import Any

from scuttled.api.limits import PATTERN_BYTES_MAX
from scuttled.api.patterns import at_least, parse_pattern, unescaped
from scuttled.client.client import Client

SCANS_MAX = 16  # patterns that get a listing of their own
_BEFORE_WILDCARD = re.compile(r"(?:\\[*?\\/=-]|[^*?])*")


def scan(client: Client, model: str, values: bool, pattern: str) -> list[tuple[str, Any]]:
    """Return the daemon's listing of a pattern. Without `values`, each value is None."""
    if values:
        return client.items(pattern, model=model)
    return [(key, None) for key in client.keys(pattern, model=model)]


class KeyLister:
    """Answers as `Client.items` does. Later changes may be missing, so use it for one task only."""

    def __init__(self, scan: Callable[[str], list[tuple[str, Any]]]) -> None:
        """`scan` returns the daemon's listing of a pattern."""
        self._scan = scan
        self._scanned: list[bytes] = []  # the literal prefix of each pattern that cost a scan
        self._folder: bytes | None = None  # the copy has all keys below it; None without a copy
        self._keys: list[bytes] = []  # of the copy, sorted
        self._items: list[tuple[str, Any]] = []  # in the same order

    def keys(self, pattern: str) -> list[str]:
        """Return the keys that match, sorted. Raises what the client raises."""
        return [key for key, _ in self.items(pattern)]

    def items(self, pattern: str) -> list[tuple[str, Any]]:
        """Return the keys that match, sorted, with their values. Raises what the client raises."""
        try:
            parsed = parse_pattern(_encode(pattern))
        except UnicodeEncodeError:
            return self._scan(pattern)  # which reports the error
        if parsed.size > PATTERN_BYTES_MAX:  # the daemon decides whether it is valid
            return self._scan(pattern)
        head = _BEFORE_WILDCARD.match(pattern)
        prefix = _encode(unescaped(head[0] if head else ""))

        if self._folder is None or not prefix.startswith(self._folder):
            self._scanned.append(prefix)
            if len(self._scanned) <= SCANS_MAX:
                return self._scan(pattern)
            folder = prefix[: prefix.rfind(b"/") + 1]
            while not all(other.startswith(folder) for other in self._scanned):
                folder = folder[: folder.rfind(b"/", 0, -1) + 1]
            self._items = self._scan(at_least(folder.decode("utf-8", "surrogateescape")))
            self._keys = [_encode(key) for key, _ in self._items]
            self._folder = folder

        start = bisect_left(self._keys, prefix)
        if not (parsed.glob or parsed.is_prefix):
            return [self._items[start]] if self._keys[start : start + 1] == [prefix] else []
        stop = bisect_left(self._keys, True, start, key=lambda key: not key.startswith(prefix))
        if parsed.is_prefix:
            return self._items[start:stop]
        matches = re.compile(parsed.glob, re.DOTALL).fullmatch
        return [self._items[index] for index in range(start, stop) if matches(self._keys[index])]


def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
