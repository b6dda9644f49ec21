"""Passes the output of a command on to our standard output, and keeps its end."""

import os
import selectors
import sys
from contextlib import suppress
from threading import Lock, Thread
from typing import Self

from scuttled.system.children import PIPE, Child

_READ_BYTES = 1 << 20  # the most that a pipe holds
# Waits until its input is closed, as at the end of this process, and then copies from descriptor 2.
_STANDBY = ("/bin/sh", "-c", "read _; command -p cat <&2")


class OutputTap:
    """A pipe for a command that starts and ends within the `with` block.

    A pipe without a reader would kill the command, or a server that it has left in the background.
    So a thread copies until the last writer is gone, and a shell takes over if this process ends.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._end = b""
        self._lock = Lock()  # held while the pipe is read
        self._target = sys.stdout.fileno()
        self._reader, self.writer = os.pipe()
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._reader, selectors.EVENT_READ)
        self._is_open = True
        self._standby: Child | None = None
        with suppress(OSError):  # an image without a shell
            self._standby = Child(_STANDBY, stdin=PIPE, stdout=self._target, stderr=self._reader)

    def __enter__(self) -> Self:
        Thread(target=self._keep_copying, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.writer)

    def text(self) -> str:
        """Return the end of all that was written so far."""
        self._copy()
        return self._end.decode("utf-8", "replace")

    def add_line(self, line: str) -> None:
        """Append a remark to the end that is kept."""
        text = f"{self.text().rstrip()}\n{line}".lstrip()
        self._end = text.encode("utf-8", "replace")[-self._bytes_max :]

    def _keep_copying(self) -> None:
        with self._selector:
            while self._is_open:
                self._selector.select()
                self._copy()
        os.close(self._reader)
        if self._standby is not None:
            self._standby.kill()
            self._standby.communicate()

    def _copy(self) -> None:
        """Copy what the pipe holds now."""
        with self._lock:
            if not (self._is_open and self._selector.select(0)):
                return
            data = os.read(self._reader, _READ_BYTES)
            self._is_open = bool(data)
            self._end = (self._end + data)[-self._bytes_max :]
            with suppress(OSError):  # a log that is full or closed must not fail the command
                while data:
                    data = data[os.write(self._target, data) :]
