"""Signals of a daemon, handled from before it creates anything until its last step.

SIGTERM and SIGINT ask the daemon to stop, and may be repeated while it does; a second one asks it
not to wait. SIGHUP never ends it, and so asks for a reload even under nohup. Signals are handled
when the event loop runs. Work that blocks the loop for long, such as loading state, calls `check`
now and then.

Signals may arrive faster than a Python function can start: a handler written in Python would be
called within itself until the stack overflows. So the handler is a method of a dict, which can't
fail, and the interpreter itself wakes the event loop through a pipe.
"""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

import trio

from scuttled.errors import not_ignored

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
HANDLED = (*STOP_SIGNALS, signal.SIGHUP)
# Capacity of a pipe. Each signal writes one byte, which is dropped if the pipe is full.
PIPE_BYTES = 65536


class StopAsked(BaseException):
    """A signal asked the daemon to stop while the event loop was blocked.

    This is not an Exception, so that only the daemon itself catches it.
    """


class Signals:
    """The signals that arrived; `next` waits for one. None arrive outside of `installed`."""

    def __init__(self) -> None:
        # Signals that have not arrived. The handler is this dict's `pop`: it removes the signal,
        # and keeps no reference to the frame that it receives.
        self._not_arrived: dict[int, FrameType | None] = dict.fromkeys(HANDLED)
        self._stop_signal: int | None = None
        self._wakeup_fd: int | None = None  # the read end of the pipe

    @property
    def stop(self) -> int | None:
        """The first signal that asked the daemon to stop, or None."""
        if self._stop_signal is None:
            stops = (number for number in self._arrived() if number in STOP_SIGNALS)
            self._stop_signal = next(stops, None)
        return self._stop_signal

    def _arrived(self) -> list[int]:
        """Return the signals that arrived and are not handled yet, those that ask to stop first."""
        return [number for number in HANDLED if number not in self._not_arrived]

    def check(self) -> None:
        """Raise StopAsked if a signal asked to stop. Call this in work that is safe to abandon."""
        if self.stop is not None:
            raise StopAsked

    async def next(self) -> int:
        """Wait for the next signal and return its number. Repeated signals are returned once."""
        if self._wakeup_fd is None:
            await trio.sleep_forever()
        while not self._arrived():
            await trio.lowlevel.wait_readable(self._wakeup_fd)
            os.read(self._wakeup_fd, PIPE_BYTES)
        number = self._arrived()[0]
        self._stop_signal = self.stop  # `stop` can't find it once it is handled
        self._not_arrived[number] = None  # handled, so it can arrive again
        return number

    @contextmanager
    def installed(self) -> Iterator["Signals"]:
        """Handle the daemon's signals while the context is open. Only the main thread can do so.

        After a normal exit, SIGTERM and SIGHUP are ignored. With their previous handlers, a late
        signal would end a process that has closed everything, with the wrong exit code.
        """
        if threading.current_thread() is not threading.main_thread():
            yield self
            return
        self._wakeup_fd, write_fd = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        old_wakeup_fd = signal.set_wakeup_fd(write_fd, warn_on_full_buffer=False)
        old_handlers = {number: signal.getsignal(number) for number in HANDLED}
        # A script's `&` ignores SIGINT and SIGQUIT unasked, and scripts stop a daemon by kill -INT.
        in_script = [] if not_ignored([signal.SIGQUIT]) else [signal.SIGINT]
        for number in (*not_ignored(STOP_SIGNALS), *in_script, signal.SIGHUP):
            signal.signal(number, self._not_arrived.pop)
        try:
            yield self
        except BaseException:
            for number, handler in old_handlers.items():
                signal.signal(number, handler)
            raise
        else:
            for number in (signal.SIGTERM, signal.SIGHUP):
                signal.signal(number, signal.SIG_IGN)
            signal.signal(signal.SIGINT, old_handlers[signal.SIGINT])
        finally:
            signal.set_wakeup_fd(old_wakeup_fd)
            os.close(self._wakeup_fd)
            os.close(write_fd)
            self._wakeup_fd = None
