"""Child processes: every program that scuttled runs is a `Child`.

A child has its own process group, so that it can be ended together with all that it has started.
"""

import os
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from subprocess import DEVNULL as DEVNULL
from subprocess import PIPE as PIPE
from subprocess import STDOUT as STDOUT
from subprocess import Popen, TimeoutExpired
from typing import Any
from weakref import WeakSet

# What is sent to a child that has to end, and the seconds that it then has. A second SIGTERM makes
# `scuttled on` kill the program that it runs, which has its own group.
ENDING = ((signal.SIGTERM, 5.0), (signal.SIGTERM, 1.0), (signal.SIGKILL, 5.0))
POLL_S = 0.02  # interval of checks whether it has ended


class Child(Popen[bytes]):
    """A running program. Signals are sent to its whole group."""

    def __init__(
        self, argv: Sequence[str], *, shares_terminal: bool = False, **options: Any
    ) -> None:
        """Start `argv`; `options` are those of Popen. Raises OSError.

        A command that may ask a user at the terminal has to share the group of this process.
        """
        self.shares_terminal = shares_terminal
        super().__init__(argv, process_group=None if shares_terminal else 0, **options)
        _started.add(self)

    @property
    def target(self) -> int:
        """The recipient of its signals, as kill(2) names it: a negative number is a group."""
        return self.pid if self.shares_terminal else -self.pid

    def send_signal(self, sig: int) -> None:
        """Send a signal to the group, if a process of it is left."""
        with suppress(ProcessLookupError):
            os.kill(self.target, sig)

    def finish(self, value: bytes, within_s: float | None) -> int | None:
        """Write `value` to its standard input, and return its exit code, as a shell reports it.

        Returns None after `within_s`.
        """
        try:
            self.communicate(value, within_s)
        except TimeoutExpired:
            return None
        return self.returncode if self.returncode >= 0 else 128 - self.returncode

    def ending(self) -> Iterator[None]:
        """End it with all that it has started. Yields whenever the caller should sleep for POLL_S.

        A process may remain: one that waits for a dead disk cannot be ended.
        """
        for number, patience_s in ENDING:
            deadline = time.monotonic() + patience_s
            with suppress(OSError):  # no process is left, or it belongs to another user
                os.kill(self.target, number)
                while time.monotonic() < deadline:
                    self.poll()
                    os.kill(self.target, 0)
                    yield

    def end(self) -> None:
        """Do the same, and sleep meanwhile."""
        for _ in self.ending():
            time.sleep(POLL_S)


_started: WeakSet[Child] = WeakSet()


def output_of(argv: Sequence[str], within_s: float) -> bytes | None:
    """Return what a program prints, or None if it fails or takes longer."""
    try:
        child = Child(argv, stdout=PIPE, stderr=DEVNULL)
    except OSError:
        return None
    with child:
        try:
            printed, _ = child.communicate(timeout=within_s)
        except TimeoutExpired:
            child.kill()
            return None
    return None if child.returncode else printed


def own_command() -> list[str]:
    """Return the command that starts scuttled, without arguments.

    The option -P keeps Python from importing modules from the working directory, where a user may
    have a random.py. It is omitted if scuttled itself is imported from there.
    """
    here = False
    with suppress(FileNotFoundError):  # the working directory may have been removed
        here = sys.path[0] in ("", os.getcwd())
    return [sys.executable, *([] if here else ["-P"]), "-m", "scuttled"]


def reap_orphans() -> None:
    """Reap processes that others left behind, so that they do not stay as zombies.

    Process 1 of a container inherits them. Our own children are left to those who wait for them.
    """
    ours = {child.pid for child in _started if child.returncode is None}
    with suppress(ChildProcessError):
        options = os.WEXITED | os.WNOHANG | os.WNOWAIT
        while (ended := os.waitid(os.P_ALL, 0, options)) and ended.si_pid not in ours:
            os.waitpid(ended.si_pid, os.WNOHANG)
