"""Runs one rendering in a child process, whose CPU time and memory are limited.

A template is a program. Counting its steps cannot bound it, since a single one may never end:
`10 ** (10 ** 10)`, or `range(10 ** 18) | sum`. So the kernel measures, and can end the child.

The child asks its parent for keys and files, and the parent's time for that counts, too. Waiting
does not count, so a busy machine or a slow daemon fails no template. The time grows with the keys
that were read, so neither does a large model.

This catches mistakes. It is not a sandbox: the author of a template is trusted.
"""

import gc
import marshal
import os
import pickle
import resource
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, BinaryIO, NoReturn, TypeVar

from scuttled.errors import SOFTWARE, TEMPFAIL, DataError, ScuttledError

CPU_MS_MAX = 5_000  # of one rendering
KEY_CPU_MS_MAX = 1  # in addition, for each key that it has read
MEMORY_BYTES_MAX = 1 << 30  # beyond what the process had before

_CHECK_S = 0.1  # CPU time between two checks
_GRACE_S = 1.0  # CPU time beyond the limit, after which the kernel ends the child

T = TypeVar("T")


class LimitedProcess:
    """The child process of one rendering. The parent calls `run`, and the child all the rest."""

    def __init__(self, answer: Callable[..., Any]) -> None:
        """`answer` runs in the parent for each `ask`. It returns values of built-in types."""
        self._answer = answer
        self._keys = 0  # number of keys that the child has read
        self._parent_s = 0.0  # CPU time that the parent has used for its answers
        self._is_asking = False  # an exception would now leave half a message in a pipe
        self._input: BinaryIO  # from the other process
        self._output: BinaryIO  # to the other process

    def run(self, work: Callable[[], T]) -> T:
        """Return the result of `work`, which runs in the child and must not raise.

        Raises DataError if the child was killed, and ScuttledError if it cannot be started.
        """
        # The handlers of the parent must not run in the child, which keeps these signals blocked.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        pipes: list[int] = []
        try:
            pipes += os.pipe()
            pipes += os.pipe()
            pid = os.fork()
        except OSError as error:
            for fd in pipes:
                os.close(fd)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            message = f"cannot start a process for the template: {error.strerror}"
            raise ScuttledError(message, code=TEMPFAIL) from None
        if pid == 0:
            self._run_child(work, pipes)
        try:
            self._keep_ends(*pipes)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            with suppress(EOFError, pickle.UnpicklingError):  # the child was killed
                result: T = self._serve()
                return result
        finally:
            status = 0
            self._input.close()
            # If this process was started with SIGCHLD ignored, the child may be gone already.
            with suppress(ProcessLookupError, ChildProcessError):
                os.kill(pid, signal.SIGKILL)
                status = os.waitpid(pid, 0)[1]
            with suppress(BrokenPipeError):
                self._output.close()
        code = os.waitstatus_to_exitcode(status)
        if code == -signal.SIGVTALRM:
            raise _too_slow()
        cause = f"signal {-code}" if code < 0 else f"code {code}"
        raise DataError(f"the process of the template ended with {cause}")

    def _keep_ends(self, reads: int, other_writes: int, other_reads: int, writes: int) -> None:
        os.close(other_writes)
        os.close(other_reads)
        self._input = os.fdopen(reads, "rb")
        self._output = os.fdopen(writes, "wb")

    def _send(self, message: object) -> None:
        pickle.dump(message, self._output)
        self._output.flush()

    def _receive(self) -> Any:
        return pickle.load(self._input)  # noqa: S301 (from a copy of this process)

    def _serve(self) -> Any:
        """Answer the child until it sends its result."""
        began_s = time.thread_time()
        while True:
            is_result, content = self._receive()
            if is_result:
                return content
            answer: bytes | Exception
            try:
                answer = marshal.dumps(self._answer(*content))  # pickle fails at deep JSON
            except Exception as error:  # `ask` raises it
                answer = error
            with suppress(BrokenPipeError):  # the answer exceeds the child's memory
                self._send((answer, time.thread_time() - began_s))

    # -- in the child

    def _run_child(self, work: Callable[[], object], pipes: list[int]) -> NoReturn:
        try:
            gc.freeze()  # a collection would copy the parent's memory, and finalize its objects
            self._keep_ends(*pipes[2:], *pipes[:2])
            result = work()
            self._input.close()
            self._send((True, result))
            os._exit(0)
        finally:
            os._exit(SOFTWARE)

    @contextmanager
    def limits(self) -> Iterator[None]:
        """Apply the limits in this block. Raises DataError at a limit."""
        before = resource.getrlimit(resource.RLIMIT_AS)
        with suppress(OSError, ValueError):  # a container may lack /proc, or forbid the call
            with open("/proc/self/statm", "rb") as file:
                size = int(file.read().split()[0]) * resource.getpagesize() + MEMORY_BYTES_MAX
            if before[0] == resource.RLIM_INFINITY or size < before[0]:
                resource.setrlimit(resource.RLIMIT_AS, (size, before[1]))
        # SIGPROF raises an error, which shows the line of the template. It repeats, since jinja2
        # ignores errors while it computes constants. SIGVTALRM kills a child that is stuck in C.
        signal.signal(signal.SIGPROF, self._check_time)
        signal.signal(signal.SIGVTALRM, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGPROF, signal.SIGVTALRM))
        signal.setitimer(signal.ITIMER_PROF, _CHECK_S, _CHECK_S)
        try:
            self._check_time()
            yield
        except MemoryError as error:
            limit = f"{MEMORY_BYTES_MAX / (1 << 30):g} GiB"
            too_large = DataError(f"the template needs too much memory (limit: {limit})")
            raise too_large.with_traceback(error.__traceback__) from None
        finally:
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_AS, before)

    def _check_time(self, _: int = 0, frame: FrameType | None = None) -> None:
        allowed_s = (CPU_MS_MAX + KEY_CPU_MS_MAX * self._keys) / 1000
        left_s = allowed_s - time.process_time() - self._parent_s
        if left_s > 0:
            signal.setitimer(signal.ITIMER_VIRTUAL, left_s + _GRACE_S)
        # jinja2 fails on an error at an instruction without a line, so the next signal raises it.
        elif not self._is_asking and (frame is None or frame.f_lineno is not None):
            raise _too_slow()

    def count_keys(self, count: int) -> None:
        """Allow the time for `count` more keys."""
        self._keys += count

    def ask(self, *args: object) -> Any:
        """Return what `answer` returns for `args` in the parent, or raise what it raises."""
        self._is_asking = True
        try:
            self._send((False, args))
            answer, self._parent_s = self._receive()
        finally:
            self._is_asking = False
        self._check_time()
        if isinstance(answer, Exception):
            raise answer
        return marshal.loads(answer)  # noqa: S302


def _too_slow() -> DataError:
    limit = f"{CPU_MS_MAX / 1000:g} s of CPU time, plus {KEY_CPU_MS_MAX} ms for each key it finds"
    return DataError(f"the template takes too long (limit: {limit})")
