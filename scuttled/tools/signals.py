"""What signals do to a program that runs for long.

A stream must not lose or repeat a line when it is stopped and started again. So a signal is only
noted while rows are handled, and ends the command where it waits: for the daemon, or for room in
its output. The cursor covers exactly what was written.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import FrameType
from typing import IO, TYPE_CHECKING

from scuttled.errors import Exit, Stopped, StorageError, TimedOut, UsageError, not_ignored
from scuttled.system.polling import wait_ready

if TYPE_CHECKING:
    from scuttled.system.children import Child

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
SLOW_COMMAND_S = 30.0  # a command that runs longer is reported
CHUNK_BYTES = 4096  # PIPE_BUF of Linux: after poll(), a pipe takes this much without blocking
_LIMIT_S_MAX = 2_000_000.0  # 23 days: the maximum of poll(2); a longer limit is ignored


class DeferredSignals:
    """Lets a signal end the command only during a wait. At other times it is recorded."""

    def __init__(self) -> None:
        self._waiting = False  # True while a signal may end the command at once
        self._received: list[int] = []  # the signals received so far
        self._child: Child | None = None  # the running command, to which they are forwarded

    @contextmanager
    def installed(self) -> Iterator["DeferredSignals"]:
        """Handle SIGINT, SIGTERM and SIGHUP within the block, unless they are ignored.

        Raises Exit when a signal takes effect, which ends the command.
        """
        numbers = not_ignored(_SIGNALS)
        old_handlers = {number: signal.signal(number, self._on_signal) for number in numbers}
        try:
            yield self
        except Stopped as stop:
            raise Exit(stop.code) from None
        finally:
            for number, handler in old_handlers.items():
                signal.signal(number, handler)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        is_repeated = number in self._received
        self._received.append(number)
        if self._waiting:
            self._waiting = False  # a second signal must not interrupt the cleanup
            raise Stopped(number)
        if self._child is not None:
            # A user who repeats a signal does not want to wait for a command that ignores it.
            self._forward(signal.SIGKILL if is_repeated and number != signal.SIGINT else number)

    def _forward(self, number: int) -> None:
        assert self._child is not None
        # The terminal has sent Ctrl-C to the whole foreground group, also to the child.
        if number != signal.SIGINT or not self._child.shares_terminal:
            self._child.send_signal(number)

    def run_command(
        self,
        argv: Sequence[str],
        value: bytes,
        environ: Mapping[str, str],
        *,
        within_s: float,
        output: IO[bytes] | int | None = None,
        meanwhile: Callable[[], None] | None = None,
        is_long: Callable[[int], None] = lambda target: None,
        before_start: Callable[[], None] | None = None,
    ) -> int:
        """Run a command of the user with `value` on its standard input, and return its exit code.

        A signal to this process is passed on, and takes effect here only when the command has
        ended, so that it is known whether the change was handled. A second SIGTERM or SIGHUP kills
        it. A command that was killed by signal N has the code 128 + N, as in a shell. `output`
        receives standard output and error of the command; by default it inherits those of this
        process. `is_long` is called once if it takes longer than SLOW_COMMAND_S, with the id for
        `kill`. `before_start` is called in the new process. For `meanwhile`, see `Child.attend`.

        Raises UsageError if the command cannot be started, and TimedOut if it was ended because it
        took longer than `within_s`. 0 is no limit.
        """
        from threading import Timer

        from scuttled.system.children import PIPE, STDOUT, Child, restore_locale  # slow to import
        from scuttled.util.units import format_duration

        restore_locale()
        received_before = len(self._received)
        try:
            self._child = child = Child(
                argv,
                shares_terminal=is_in_foreground(),
                stdin=PIPE,
                stdout=output,
                stderr=None if output is None else STDOUT,
                env={**os.environ, **environ},
                preexec_fn=before_start,
            )
        except OSError as error:
            from scuttled.tools.scripts import check_program

            check_program(argv[0])  # it may have been edited since the start
            raise UsageError(f"cannot run {argv[0]!r}: {error.strerror}") from error
        timer = Timer(SLOW_COMMAND_S, is_long, [child.target])
        timer.start()
        try:
            for number in self._received[received_before:]:  # they came while it was started
                self._forward(number)
            limit_s = within_s if 0 < within_s < _LIMIT_S_MAX else None
            if meanwhile is None:
                code = child.finish(value, limit_s)
            else:
                code = child.attend(value, limit_s, meanwhile)
            # Nothing of an interrupted run may be left when it is repeated.
            if code is None or (code and self._received):
                child.end()
        finally:
            self._child = None
            timer.cancel()
            timer.join()
        if code is None:
            message = f"{argv[0]!r} was stopped after its time limit of {format_duration(within_s)}"
            raise TimedOut(message)
        return code

    @property
    def is_pending(self) -> bool:
        """True if a signal came, and will end the command at its next wait."""
        return bool(self._received)

    def check(self) -> None:
        """Raise Stopped if a signal came since the last wait."""
        if self._received:
            raise Stopped(self._received[0])

    def check_output(self) -> None:
        """Like `check`, and raise BrokenPipeError if the reader of stdout has closed it."""
        self.check()
        if sys.stdout is not None:
            self.wait_for(None, 0.0)

    def wait_for(self, socket_fd: int | None, until: float | None = None) -> bool:
        """Wait until a socket is readable, or only until a deadline if `socket_fd` is None.

        Returns False if `until` was reached, in seconds of the monotonic clock. Raises Stopped if a
        signal comes, or came since the last wait, and BrokenPipeError once the reader of stdout has
        closed it: `watch | head -1` ends with `head`.
        """
        stdout = stdout_fd()
        poller = select.poll()
        poller.register(stdout, 0)  # errors only
        if socket_fd is not None:
            poller.register(socket_fd, select.POLLIN)
        with self.interruptible():
            ready = dict(wait_ready(poller, until))
        if stdout in ready:
            raise BrokenPipeError
        return bool(ready)

    def write(self, data: bytes) -> None:
        """Write all of `data` to stdout. A signal never cuts a line of at most `CHUNK_BYTES`.

        Raises BrokenPipeError, StorageError, Stopped.
        """
        stdout = stdout_fd()
        poller = select.poll()
        poller.register(stdout, select.POLLOUT)
        view = memoryview(data)
        while view:
            with self.interruptible():
                wait_ready(poller)
            try:
                view = view[os.write(stdout, view[:CHUNK_BYTES]) :]
            except BlockingIOError:  # another process has made our stdout non-blocking
                time.sleep(0.01)
            except BrokenPipeError:
                raise
            except OSError as error:
                raise StorageError(f"cannot write the output: {error.strerror}") from error

    @contextmanager
    def interruptible(self) -> Iterator[None]:
        """Let a signal interrupt the block anywhere, also one that came before. Raises Stopped."""
        try:
            self._waiting = True
            self.check()
            yield
        finally:
            self._waiting = False

    @contextmanager
    def deferred(self) -> Iterator[None]:
        """Delay signals within this block, which is part of one that is `interruptible`.

        Raises Stopped at its end if one came.
        """
        self._waiting = False
        yield
        self._waiting = True
        self.check()


def is_in_foreground() -> bool:
    """Return True if our process group is in the foreground of the controlling terminal."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    except OSError:
        return False
    finally:
        os.close(terminal)


def stdout_fd() -> int:
    """Return the descriptor of stdout.

    Raises StorageError if stdout is closed, since descriptor 1 may then be another file.
    """
    if sys.stdout is None:
        raise StorageError("cannot write the output: standard output is closed")
    return sys.stdout.fileno()
