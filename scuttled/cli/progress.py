"""Progress bar on stderr, shown to a person once an operation takes long enough."""

import sys
import time
from collections.abc import Iterable, Iterator, Sized
from typing import Any, TypeVar

import click

from scuttled.cli import output
from scuttled.cli.context import Invocation

S = TypeVar("S", bound=Sized)

_DELAY_S = 0.5  # operations that are shorter show no bar
_INTERVAL_S = 0.1  # between two changes of the bar


class Progress:
    """Progress of work of `length` units of any kind. The bar disappears after the `with` block."""

    def __init__(self, label: str, length: int, invocation: Invocation) -> None:
        self._label = label
        self._length = length
        self._is_enabled = not invocation.quiet and output.stderr_is_tty()
        self._draw_at = time.monotonic() + _DELAY_S  # when the bar is drawn next
        self._pending = 0  # units that are done, but not on the bar yet
        self._bar: Any = None

    def __enter__(self) -> "Progress":
        return self

    def __exit__(self, *_: object) -> None:
        if self._bar is not None:
            self._bar.update(self._pending)
            self._bar.__exit__(None, None, None)

    def track(self, pieces: Iterable[S]) -> Iterator[S]:
        """Yield `pieces`, and advance by the length of each once it is processed."""
        for piece in pieces:
            yield piece
            self.advance(len(piece))

    def advance(self, count: int) -> None:
        """Add `count` units to what is done. May be called for each of a million units."""
        self._pending += count
        if not self._is_enabled or time.monotonic() < self._draw_at:
            return
        if self._bar is None:
            bar: Any = click.progressbar(length=self._length, label=self._label, file=sys.stderr)
            self._bar = bar.__enter__()
        self._bar.update(self._pending)
        self._pending = 0
        self._draw_at = time.monotonic() + _INTERVAL_S
