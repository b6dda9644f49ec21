"""Child processes: every program that scuttled runs is a `Child`.

A child has its own process group, so that it can be ended together with its descendants. A
command that may ask a user at the terminal has to share the group of this process. Its descendants
are then known by a variable in their environment. A process in another session is detached, and is
never signalled.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext, suppress
from functools import cache
from subprocess import DEVNULL as DEVNULL
from subprocess import PIPE as PIPE
from subprocess import STDOUT as STDOUT
from subprocess import Popen, TimeoutExpired
from threading import Event, Lock
from typing import IO, Any, NamedTuple
from weakref import WeakSet

# The signals that stop a child, each with the seconds to wait after it. A second SIGTERM makes
# `scuttled on` kill the program that it runs, which has its own group.
STOP_SIGNALS = ((signal.SIGTERM, 5.0), (signal.SIGTERM, 1.0), (signal.SIGKILL, 5.0))
POLL_S = 0.02  # interval of checks whether it has ended
BOOT_ID = "/proc/sys/kernel/random/boot_id"
PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36  # of prctl(2)
_MARK_VARIABLE = "_SCUTTLED_CHILD"  # has another value for each child that shares the terminal


class Process(NamedTuple):
    """A member of a child's group."""

    pid: int
    parent: int
    ignored: int  # a bit for each of the signals 1 to 31

    def ignores(self, number: int) -> bool:
        return bool(self.ignored >> (number - 1) & 1)


class Child(Popen[bytes]):
    """A running program. Signals are sent to its whole group."""

    def __init__(
        self, argv: Sequence[str], *, shares_terminal: bool = False, **options: Any
    ) -> None:
        """Start `argv`; `options` are those of Popen. Raises OSError."""
        self.shares_terminal = shares_terminal
        self._mark = ""
        if shares_terminal:
            self._mark = os.urandom(8).hex()
            options["env"] = {**options.get("env", os.environ), _MARK_VARIABLE: self._mark}
        group = None if shares_terminal or options.get("start_new_session") else 0
        with _reaping if os.getpid() == 1 or _adopts_orphans.is_set() else nullcontext():
            super().__init__(argv, process_group=group, **options)
            _children.add(self)

    @property
    def target(self) -> int:
        """The recipient of its signals, as kill(2) names it: a negative number is a group."""
        return self.pid if self.shares_terminal else -self.pid

    def send_signal(self, sig: int) -> None:
        """Send a signal to the group, if a process of it is left."""
        with suppress(ProcessLookupError):
            os.kill(self.target, sig)

    def has_processes(self) -> bool:
        """Return whether a process of its group is left. Zombies count."""
        try:
            with suppress(PermissionError):
                os.kill(self.target, 0)
        except ProcessLookupError:
            return False
        return True

    def processes(self) -> Iterator[Process]:
        """Yield the processes of its group that /proc shows."""
        for pid in _pids():
            with suppress(OSError, IndexError):  # it has ended
                if os.getpgid(pid) == self.pid:
                    fields = _stat(pid)
                    yield Process(pid, int(fields[1]), int(fields[30]))

    def finish(self, value: bytes, within_s: float | None) -> int | None:
        """Write `value` to its standard input, and return its exit code, as a shell reports it.

        Returns None after `within_s`.
        """
        try:
            self.communicate(value, within_s)
        except TimeoutExpired:
            return None
        return self.exit_code(0)

    def attend(
        self, value: bytes, within_s: float | None, meanwhile: Callable[[], None]
    ) -> int | None:
        """Like `finish`, for a value that fits into a pipe. Calls `meanwhile` again and again."""
        assert self.stdin is not None
        with suppress(BrokenPipeError), self.stdin:
            self.stdin.write(value)
        began = time.monotonic()
        while self.poll() is None:
            so_far_s = time.monotonic() - began
            if within_s is not None and so_far_s >= within_s:
                return None
            time.sleep(min(0.001 + so_far_s / 4, 5 * POLL_S))
            meanwhile()
        return self.exit_code(0)

    def exit_code(self, within_s: float) -> int | None:
        """Wait for its end, and return its exit code as a shell does; None after `within_s`."""
        try:
            code = self.wait(within_s)
        except TimeoutExpired:
            return None
        return code if code >= 0 else 128 - code

    def stop_steps(self, find_family: Callable[[], dict[int, int]] = dict) -> Iterator[None]:
        """Stop the child and its group. Yields whenever the caller should sleep for POLL_S.

        A process may remain: one that waits for a dead disk cannot be killed.
        """
        for _ in _stop_steps(self.target, find_family):
            self.poll()  # reap the child, since a zombie still counts as a process
            yield

    def end(self) -> None:
        """Stop the child and its descendants, and block until they are gone; see `stop_steps`."""
        for _ in self.stop_steps(self._family().find):
            time.sleep(POLL_S)

    def kill_all(self) -> None:
        """Kill its group at once, and while the child runs, also descendants in other groups."""
        for pid in self._family().find() if self.poll() is None else ():
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        self.kill()

    def _family(self) -> "_Family":
        return _Family(self.pid, os.getpgrp() if self.shares_terminal else self.pid, self._mark)


_children: WeakSet[Child] = WeakSet()
# Keeps `reap_orphans` from taking the exit code of a child that another thread is starting.
_reaping = Lock()
_adopts_orphans = Event()


class Guard:
    """Signals the groups of some children if this process is killed. Threads may share it.

    It is a shell that reads lists of groups from a pipe, and acts on the last when the pipe ends.
    The kernel's signal for the death of a parent reaches only one process, and none that has
    changed its user or gained capabilities.
    """

    _SCRIPT = """trap '' HUP INT TERM; while read -r line; do groups=$line; done
        kill -s "$1" -- $groups; kill -s CONT -- $groups"""

    def __init__(self, number: int = signal.SIGKILL) -> None:
        # It has to survive `pkill -9 -f scuttled`, so its arguments lack that word.
        self._argv = ["/bin/sh", "-c", self._SCRIPT, "guard", str(int(number))]
        self._shell: Child | None = None  # None until it is needed
        self._targets: set[int] = set()
        self._lock = Lock()

    def open(self) -> bool:
        """Start the shell, unless it runs. Returns False if that is not possible."""
        with self._lock, suppress(OSError):
            if self._shell is None or self._shell.poll() is not None:
                self.close()
                self._shell = Child(
                    self._argv, stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL, bufsize=0,
                    cwd="/", env={}, start_new_session=True,
                )  # fmt: skip
                self._send()
        return self._shell is not None

    def start(self, argv: Sequence[str], **options: Any) -> Child:
        """Start a `Child`, and guard it until `release`."""
        self.open()
        child = Child(argv, **options)
        with self._lock:
            self._targets.add(child.target)
            self._send()
        return child

    def release(self, child: Child) -> None:
        with self._lock:
            self._targets.discard(child.target)
            self._send()

    def _send(self) -> None:
        if (shell := self._shell) is not None and shell.stdin and shell.poll() is None:
            try:
                os.set_blocking(fd := shell.stdin.fileno(), False)
                os.write(fd, f"{' '.join(map(str, self._targets))}\n".encode())
            except OSError:  # the ids of an outdated list may come to be those of other groups
                self.close()

    def close(self) -> None:
        """End the shell. It signals nothing."""
        shell, self._shell = self._shell, None
        if shell is not None:
            with shell:
                if shell.poll() is None:
                    shell.kill()


@cache
def restore_locale() -> None:
    """Undo what Python does to the environment in the C locale (PEP 538). Children inherit it."""
    if os.environ.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        with suppress(OSError), open("/proc/self/environ", "rb") as file:
            at_start = file.read().split(b"\0")
            del os.environ["LC_CTYPE"]
            for name, _, value in (variable.partition(b"=") for variable in at_start):
                if name == b"LC_CTYPE":
                    os.environb[name] = value


def prctl(option: int, value: int) -> None:
    """Set a property of this process, unless Python was built without ctypes."""
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value))


def adopt_orphans() -> None:
    """Inherit the processes that descendants leave behind. Call `reap_orphans` from then on."""
    _adopts_orphans.set()
    prctl(PR_SET_CHILD_SUBREAPER, 1)


class _Family:
    """A process and all that it has started, except in other sessions.

    It has the members of `group`, and their descendants. If the group is not that of the first
    process alone, only those with its `mark` count.
    """

    def __init__(self, pid: int, group: int, mark: str) -> None:
        self._pid = pid
        self._group = group
        self._mark = mark
        self._known: set[tuple[int, int]] = set()  # (start, pid); they stay when their parent ends

    def find(self) -> dict[int, int]:
        """Return the group of each process that runs now, by its id. Parents come first."""
        processes = []
        for pid in _pids():
            with suppress(OSError, ValueError, IndexError):  # it has ended
                state, *fields = _stat(pid)
                if state != b"Z":
                    processes.append((int(fields[18]), pid, *map(int, fields[:3])))
        groups: dict[int, int] = {}
        sessions: dict[int, int] = {}
        for start, pid, parent, group, session in sorted(processes):
            is_member = group == self._group and (
                self._pid in (pid, group) or (self._mark and _mark_of(pid) == self._mark)
            )
            if is_member or sessions.get(parent) == session or (start, pid) in self._known:
                self._known.add((start, pid))
                groups[pid], sessions[pid] = group, session
        return groups


def _stop_steps(target: int, find_family: Callable[[], dict[int, int]]) -> Iterator[None]:
    """Send STOP_SIGNALS to a process or a group and to its family, and yield while any exists."""

    def send(signum: int) -> bool:
        """Return False if no process is left, except those of other users."""
        others = [pid for pid, group in find_family().items() if target not in (pid, -group)]
        has_reached = False
        for each in (target, *others):
            with suppress(OSError):
                os.kill(each, signum)
                has_reached = True
        return has_reached

    for signum, timeout_s in STOP_SIGNALS:
        deadline = time.monotonic() + timeout_s
        send(signum)
        while time.monotonic() < deadline:
            # A process that starts after SIGTERM may be a cleanup, and gets no signal yet.
            if not send(signum if signum == signal.SIGKILL else 0):
                return
            yield


class Orphan(NamedTuple):
    """The child of a process that was killed."""

    pid: int
    birth: str  # differs for a later process with the same id

    @classmethod
    def find(cls, description: str) -> "Orphan | None":
        """Return the process that made `description` by `describe_self`, if it is still running."""
        pid, _, birth = description.strip().partition(" ")
        orphan = cls(int(pid), birth) if pid.isdecimal() and birth else None
        return orphan if orphan is not None and orphan.is_running() else None

    def is_running(self) -> bool:
        return _birth(self.pid) == self.birth

    def end(self) -> None:
        """Stop it and its descendants, and block until they are gone."""
        with suppress(ProcessLookupError):
            group = os.getpgid(self.pid)
            family = _Family(self.pid, group, _mark_of(self.pid))
            for _ in _stop_steps(-group if group == self.pid else self.pid, family.find):
                if not family.find():  # zombies may be left, which this process cannot reap
                    return
                time.sleep(POLL_S)


def describe_self() -> str:
    """Return a line by which `Orphan.find` finds this process."""
    return f"{os.getpid()} {_birth(os.getpid())}"


def _pids() -> list[int]:
    """Return the ids of the processes that /proc shows."""
    try:
        return [int(name) for name in os.listdir("/proc") if name.isdecimal()]
    except OSError:
        return []


def _mark_of(pid: int) -> str:
    """Return the mark that a process was started with; "" if it has none, or is hidden."""
    with suppress(OSError), open(f"/proc/{pid}/environ", "rb") as file:
        for variable in os.fsdecode(file.read()).split("\0"):
            name, _, value = variable.partition("=")
            if name == _MARK_VARIABLE:
                return value
    return ""


def _stat(pid: int) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) from the third on. Raises OSError."""
    with open(f"/proc/{pid}/stat", "rb") as stat:
        return stat.read().rpartition(b")")[2].split()


def _birth(pid: int) -> str:
    """Return the boot and the time at which a process began; "" if it has ended, or is hidden."""
    try:
        with open(BOOT_ID, "rb") as boot:
            state, *fields = _stat(pid)
            return "" if state == b"Z" else (b"%s:%s" % (boot.read().strip(), fields[18])).decode()
    except (OSError, ValueError):
        return ""


def discard_output(pipe: IO[bytes]) -> None:
    """Leave a process that reads a pipe until its last writer is gone. It outlives this one.

    Without a reader, their next output would kill the writers.
    """
    argv = ["/bin/sh", "-c", "command -p cat <&2 2>/dev/null &"]
    with suppress(OSError):  # an image without a shell
        Child(argv, stdout=DEVNULL, stderr=pipe, cwd="/", env={}, start_new_session=True).wait()


def output_of(argv: Sequence[str], within_s: float) -> bytes | None:
    """Return what a program prints, or None if it fails or takes longer."""
    try:
        child = Child(argv, stdout=PIPE, stderr=DEVNULL)
    except OSError:
        return None
    with child:
        try:
            output, _ = child.communicate(timeout=within_s)
        except TimeoutExpired:
            child.kill()
            return None
    return None if child.returncode else output


def scuttled_command() -> list[str]:
    """Return the command that starts scuttled, without arguments.

    The option -P keeps Python from importing modules from the working directory, where a user may
    have a random.py. It is omitted if scuttled itself is imported from there.
    """
    imports_from_cwd = False
    with suppress(FileNotFoundError):  # the working directory may have been removed
        imports_from_cwd = sys.path[0] in ("", os.getcwd())
    return [sys.executable, *([] if imports_from_cwd else ["-P"]), "-m", "scuttled"]


def reap_orphans() -> None:
    """Reap processes that others left behind, so that they do not stay as zombies.

    Process 1 of a container inherits them. A `Child` is not reaped here: its owner waits for it.
    """
    with _reaping, suppress(ChildProcessError):
        child_pids = {child.pid for child in _children if child.returncode is None}
        options = os.WEXITED | os.WNOHANG | os.WNOWAIT
        while (ended := os.waitid(os.P_ALL, 0, options)) and ended.si_pid not in child_pids:
            os.waitpid(ended.si_pid, os.WNOHANG)
