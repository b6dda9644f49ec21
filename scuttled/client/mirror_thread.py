"""The mirror of the blocking client: a thread moves the bytes for its feed (see `mirror`).

A fork copies neither the thread nor a usable connection, so each process that reads the mirror gets
its own. Python's hooks can't be relied on for that: uWSGI forks in C.
"""

import mmap
import os
import time
from contextlib import suppress
from threading import Event, Thread
from typing import Self

from scuttled.client.connection import BlockingConnection, dial, unreachable
from scuttled.client.mirror import CLOSED, LOADING, Mirror, MirrorFeed
from scuttled.errors import ScuttledError, TimedOut, Unavailable

FIRST_READ_S = 1.0  # how long the first read in a forked child waits for the present keys
_MADV_WIPEONFORK = 18  # since Linux 4.14; Python has no name for it


class ThreadedMirror(Mirror):
    """A mirror that a thread keeps up to date, until it is closed or no longer referenced."""

    def __init__(self, path: str, prefix: str, model: str, timeout_s: float) -> None:
        """Load the keys. Raises ScuttledError if that fails; later errors become `problem`."""
        super().__init__(MirrorFeed(prefix, model, timeout_s))
        self._path = path
        self._is_closed = False
        # Asking for the process id takes several times as long as a read. So the answer is kept in
        # a page that the kernel clears in a child. Without such a page, every read asks.
        self._page = _page_cleared_by_fork()
        self._is_prepared = self._page or bytearray(1)
        follower = _Follower(self._feed, path)
        self._followers = {os.getpid(): follower}  # by process
        try:
            follower.fill()
            follower.start()
        except BaseException:
            self.close()
            raise

    def _prepare(self) -> None:
        """Start to follow the daemon if this process does not yet, and wait for the keys.

        It takes no lock, since a fork might copy that while it is held.
        """
        process = os.getpid()
        if process not in self._followers and not self._is_closed:
            new = _Follower(self._feed, self._path)
            if self._followers.setdefault(process, new) is new:  # only for one of several threads
                self._feed.problem = LOADING
                for ancestor in self._followers.copy().keys() - {process}:
                    self._followers.pop(ancestor).stop()
                with suppress(RuntimeError):  # there is no thread to be had: it is never current
                    new.start()
        if self._is_closed:  # perhaps before `close` could see the new follower
            self.close()
        elif not (has_tried := self._followers[process].has_tried).is_set():
            has_tried.wait(FIRST_READ_S)
            has_tried.set()  # later reads do not wait
        if self._page:
            self._page[0] = 1

    @property
    def problem(self) -> str:
        return CLOSED if self._is_closed else super().problem

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_followers"):  # false if `__init__` did not get that far
            self.close()

    def close(self) -> None:
        """Stop following the daemon, from any thread. The last state can still be read."""
        self._is_closed = True
        for follower in self._followers.copy().values():
            follower.stop()


def _page_cleared_by_fork() -> mmap.mmap | None:
    """Return memory that is all zeros in a forked child, or None if the system has none."""
    page = mmap.mmap(-1, 1, mmap.MAP_PRIVATE)

    def accepts(advice: int) -> bool:
        with suppress(OSError):
            page.madvise(advice)
            return True
        return False

    # Some emulators accept and ignore all advice.
    return page if accepts(_MADV_WIPEONFORK) and not accepts(-1) else None


class _Follower:
    """The thread and the connection of a mirror in one process. It does not refer to the mirror."""

    def __init__(self, feed: MirrorFeed, path: str) -> None:
        self._feed = feed
        self._path = path
        self._process = os.getpid()
        self._is_stopped = False
        self.has_tried = Event()  # set once it has loaded the keys, or has failed to
        self._connection: BlockingConnection | None = None  # None if a new one is needed
        self._wait_s = 0.0  # until the feed has to advance, even without data

    @property
    def _may_go_on(self) -> bool:
        """False in a child, too: with gevent the thread is a greenlet, which a fork does copy."""
        return not self._is_stopped and self._process == os.getpid()

    def fill(self) -> None:
        """Load the keys in the caller's thread, which so gets errors and Ctrl-C."""
        while not self._feed.is_filled:
            self._step()

    def start(self) -> None:
        Thread(target=self._run, name=f"scuttled mirror {self._feed.prefix}", daemon=True).start()

    def stop(self) -> None:
        """End the thread. Takes no lock, since the garbage collector may call it anywhere."""
        self._is_stopped = True
        self._disconnect()

    def _run(self) -> None:
        try:
            while self._may_go_on:
                try:
                    self._step()
                except ScuttledError as error:
                    self._disconnect()
                    self._connection = None
                    if self._may_go_on:
                        pause_s = self._feed.pause_s(error)
                        self.has_tried.set()
                        time.sleep(pause_s)
        finally:
            if self._may_go_on:  # after an unexpected exception, the mirror must not seem current
                self._feed.problem = CLOSED
            self.stop()

    def _step(self) -> None:
        """Connect, or wait for data. Then let the feed advance. Raises ScuttledError."""
        feed, connection = self._feed, self._connection
        if connection is None:
            try:
                sock = dial(self._path, feed.timeout_s)
            except OSError as error:
                raise unreachable([(self._path, error)]) from None
            self._connection = connection = BlockingConnection(sock, self._path)
            if self._may_go_on:
                feed.begin(connection.conversation)
        else:
            connection.transmit(feed.timeout_s)
            with suppress(TimedOut):
                connection.fetch(self._wait_s)
        if self._may_go_on:
            self._wait_s = feed.advance(time.monotonic())
            if feed.is_loaded and not self.has_tried.is_set():
                self.has_tried.set()

    def _disconnect(self) -> None:
        if (connection := self._connection) is not None:
            connection.abort(Unavailable(CLOSED))
