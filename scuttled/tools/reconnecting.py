"""The one loop in which a program waits for its daemon.

When the daemon goes away, the program waits for it at the same socket. A stream then continues
after the last row that was handled (`api/watching`). So a restart, clean or not, is one message.
"""

import time
from collections.abc import Callable, Iterator
from math import inf
from typing import Self, TypeVar

from scuttled.api.rows import StreamPart
from scuttled.api.watching import Reconnection, StreamEnded
from scuttled.client.client import Client, Stream
from scuttled.errors import ScuttledError
from scuttled.tools.caller import Caller
from scuttled.tools.signals import DeferredSignals

T = TypeVar("T")
OpenStream = Callable[[Client], Stream]  # sends the request for the rows after the last one handled


class Attempts:
    """Repeats a block while it fails because the daemon is away.

        for attempt in Attempts(caller, signals):
            with attempt:
                client.hello()
                attempt.has_reached_daemon()
                ...

    The loop ends when the block does so without an error, or at `until`, in seconds of the
    monotonic clock. Other errors are raised, and without `reconnect` all are. A pause between two
    attempts raises Stopped if a signal comes; `signals` is None if they are not deferred.

    With `is_starting`, the daemon is expected to be away, and that is not reported.
    """

    def __init__(
        self,
        caller: Caller,
        signals: DeferredSignals | None,
        *,
        until: float | None = None,
        reconnect: bool = True,
        is_starting: bool = False,
        pause_max_s: float = inf,
    ) -> None:
        self._caller = caller
        self._signals = signals
        self._until = inf if until is None else until
        self.reconnect = reconnect  # the block may change it
        self._is_starting = is_starting
        self._pause_max_s = pause_max_s
        self._reconnection = Reconnection()
        self._pause_s = 0.0
        self._is_down = False  # the absence of the daemon was reported, and its return was not
        self.error: ScuttledError | None = None  # that ended the last attempt

    def __iter__(self) -> Iterator[Self]:
        while True:
            yield self
            if self.error is None:
                return
            if not (self._is_down or self._is_starting):
                self._caller.note(f"{self.error.message}: waiting for it to come back")
                self._is_down = True
            pause_s = max(min(self._pause_s, self._until - time.monotonic()), 0)
            if self._signals is None:
                time.sleep(pause_s)
            else:
                self._signals.wait_for(None, time.monotonic() + pause_s)
            if time.monotonic() >= self._until:
                return

    def __enter__(self) -> None:
        self.error = None

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not (self.reconnect and isinstance(error, ScuttledError)):
            return False
        self._pause_s = min(self._reconnection.pause_s(error), self._pause_max_s)
        self.error = error
        return True

    def has_reached_daemon(self) -> None:
        """Report that the daemon is back, if it was away."""
        if self._is_down:
            self._caller.note("the daemon is back")
        self._is_down = False
        self._reconnection.succeeded()


def follow_stream(
    caller: Caller,
    signals: DeferredSignals,
    ask: OpenStream,
    *,
    until: float | None = None,
    reconnect: bool,
) -> Iterator[StreamPart | None]:
    """Yield the parts of a stream, and None before each wait, when all that has come is handled.

    A signal takes effect only during a wait. For `until` and `reconnect`, see `Attempts`.
    """
    with caller.connect() as client:
        for attempt in Attempts(caller, signals, until=until, reconnect=reconnect):
            with attempt:
                with signals.interruptible():
                    stream = ask(client)  # connects again if the last connection was lost
                    client.hello()  # raises TimedOut if the daemon accepts connections but hangs
                attempt.has_reached_daemon()
                while True:
                    part = stream.part(waits=False)
                    if part is not None:
                        yield part
                    if until is not None and time.monotonic() >= until:
                        return
                    if stream.buffered():
                        continue
                    yield None
                    if not stream.running():
                        raise StreamEnded("daemon ended the watch")
                    if not signals.wait_for(client.fileno(), until):
                        return
            yield None


def ask_patiently(
    caller: Caller,
    signals: DeferredSignals,
    ask: Callable[[Client], T],
    *,
    until: float | None,
    reconnect: bool,
) -> T:
    """Return the result of `ask` on a connection beside a stream. Raises its error at `until`."""
    attempts = Attempts(caller, signals, until=until, reconnect=reconnect)
    for attempt in attempts:
        with attempt, signals.interruptible(), caller.connect(beside=True) as client:
            return ask(client)
    assert attempts.error is not None
    raise attempts.error
