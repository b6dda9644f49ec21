"""Passes the output of a command on to that of this process, and keeps its end."""

import os
import selectors
import sys
from contextlib import suppress
from threading import Lock, Thread
from typing import Self

_READ_BYTES = 1 << 20  # the most that a pipe holds


class OutputTap:
    """Two pipes for a command that starts and ends within the `with` block.

    Processes that it leaves in the background are not waited for. A thread goes on copying their
    output, since a closed pipe would kill them.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._end = b""
        self._lock = Lock()
        self._targets: dict[int, int] = {}  # by the reading end of each pipe that is still open
        writers = []
        for stream in (sys.stdout, sys.stderr):
            reader, writer = os.pipe()
            os.set_blocking(reader, False)
            self._targets[reader] = stream.fileno() if stream else -1
            writers.append(writer)
        self.stdout, self.stderr = writers

    def __enter__(self) -> Self:
        Thread(target=self._keep_copying, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self.stdout)
        os.close(self.stderr)

    def text(self) -> str:
        """Return the end of all that was written so far."""
        with self._lock:
            for reader in self._targets:
                self._copy(reader)
            return self._end.decode("utf-8", "replace")

    def add_line(self, line: str) -> None:
        """Append a remark to the end that is kept."""
        text = f"{self.text().rstrip()}\n{line}".lstrip()
        self._end = text.encode("utf-8", "replace")[-self._bytes_max :]

    def _keep_copying(self) -> None:
        with selectors.DefaultSelector() as selector:
            for reader in self._targets:
                selector.register(reader, selectors.EVENT_READ)
            while self._targets:
                for key, _ in selector.select():
                    with self._lock:
                        if not self._copy(key.fd):
                            selector.unregister(key.fd)
                            del self._targets[key.fd]
                            os.close(key.fd)

    def _copy(self, reader: int) -> bool:
        """Copy what a pipe holds. Returns False once all its writers have closed it."""
        try:
            data = rest = os.read(reader, _READ_BYTES)
        except BlockingIOError:
            return True
        self._end = (self._end + data)[-self._bytes_max :]
        with suppress(OSError):  # a log that is full or closed must not fail the command
            while rest:
                rest = rest[os.write(self._targets[reader], rest) :]
        return bool(data)
