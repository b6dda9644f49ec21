"""The mirror of the blocking client: a thread moves the bytes for its feed (see `mirror`)."""

import os
import time
from contextlib import suppress
from socket import socket
from threading import Thread
from typing import Self

from scuttled.client.connection import BlockingConnection, dial, unreachable
from scuttled.client.mirror import CLOSED, LOADING, Mirror, MirrorFeed
from scuttled.errors import ScuttledError, TimedOut, Unavailable


class ThreadedMirror(Mirror):
    """A mirror that a thread keeps up to date, until it is closed or no longer referenced."""

    def __init__(self, path: str, prefix: str, model: str, timeout_s: float) -> None:
        """Load the keys. Raises ScuttledError if that fails; later errors become `problem`."""
        super().__init__(MirrorFeed(prefix, model, timeout_s))
        self._follower = _Follower(self._feed, path)
        try:
            self._follower.fill()
            self._follower.start()
        except BaseException:
            self.close()
            raise

    @property
    def problem(self) -> str:
        return CLOSED if self._follower.is_stopped else super().problem

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_follower"):  # false if `__init__` did not get that far
            self.close()

    def close(self) -> None:
        """Stop following the daemon, from any thread. The last state can still be read."""
        self._follower.stop()


class _Follower:
    """The thread and the connection of one mirror. It does not refer to the mirror."""

    def __init__(self, feed: MirrorFeed, path: str) -> None:
        self._feed = feed
        self._path = path
        self.is_stopped = False
        self._sock: socket | None = None  # of the last connection
        self._connection: BlockingConnection | None = None  # None if a new one is needed
        self._wait_s = 0.0  # until the feed has to advance, even without data

    def fill(self) -> None:
        """Load the keys in the caller's thread, which so gets errors and Ctrl-C."""
        while not self._feed.is_filled:
            self._step()

    def start(self) -> None:
        _running.add(self)
        Thread(target=self._run, name=f"scuttled mirror {self._feed.prefix}", daemon=True).start()

    def stop(self) -> None:
        """End the thread. Takes no lock, since the garbage collector may call it anywhere."""
        self.is_stopped = True
        _running.discard(self)
        self._disconnect()

    def restart_in_child(self) -> None:
        """Continue after a fork, which copies neither the thread nor a usable connection."""
        if self._sock is not None:
            self._sock.close()  # only the copy of this process
        self._connection = None
        self._feed.problem = LOADING
        self.start()

    def _run(self) -> None:
        process = os.getpid()  # with gevent this is a greenlet, which a fork does copy
        try:
            while not self.is_stopped and process == os.getpid():
                try:
                    self._step()
                except ScuttledError as error:
                    if process == os.getpid():
                        self._disconnect()
                        self._connection = None
                        time.sleep(self._feed.pause_s(error))
        finally:
            if process == os.getpid():
                self.stop()  # after an unexpected exception, the mirror must not seem current

    def _step(self) -> None:
        """Connect, or wait for data. Then let the feed advance. Raises ScuttledError."""
        feed, connection = self._feed, self._connection
        if connection is None:
            try:
                self._sock = dial(self._path, feed.timeout_s)
            except OSError as error:
                raise unreachable([(self._path, error)]) from None
            self._connection = connection = BlockingConnection(self._sock, self._path)
            feed.begin(connection.conversation)
        else:
            connection.transmit(feed.timeout_s)
            with suppress(TimedOut):
                connection.fetch(self._wait_s)
        if not self.is_stopped and connection.is_of_this_process:
            self._wait_s = feed.advance(time.monotonic())

    def _disconnect(self) -> None:
        if (connection := self._connection) is not None:
            connection.abort(Unavailable(CLOSED))


_running: set[_Follower] = set()


def _restart_in_child() -> None:
    for follower in list(_running):
        follower.restart_in_child()


os.register_at_fork(after_in_child=_restart_in_child)
