"""Runs blocking work in a thread, and copes with systems that allow no more threads.

Threads count towards the process limit of a container or user, which other programs may have
reached. Python then raises RuntimeError, as it does for a bug.
"""

import os
import sys
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from threading import Lock, Thread
from typing import Any, TypeVar

import trio

T = TypeVar("T")

_START, _STOP = 1, 2  # signals to the thread of a `Worker`; an eventfd adds up unread ones

# Work that yields what it has to wait for before its next step: None (other tasks run), a result
# that is set in this event loop, or an async function.
Step = Future[Any] | Callable[[], Awaitable[None]] | None
Steps = Generator[Step, None, T]


class NoThread(OSError):
    """No thread could be started, and nothing was done."""

    hint = "ulimit -u; for a container see pids.max, for a unit TasksMax="

    def __init__(self) -> None:
        super().__init__("can't start a thread: the limit of processes or memory is reached")


async def in_thread(work: Callable[[], T], *, limiter: trio.CapacityLimiter | None = None) -> T:
    """Run `work` as `trio.to_thread.run_sync` does. Also raises NoThread.

    With a `limiter`, a cancellation does not wait for the work, which keeps its token meanwhile.
    """
    has_begun = False

    def begin() -> T:
        nonlocal has_begun
        has_begun = True
        return work()

    try:
        return await trio.to_thread.run_sync(
            begin, limiter=limiter, abandon_on_cancel=limiter is not None
        )
    except RuntimeError as error:
        if has_begun:
            raise
        raise NoThread from error


async def in_thread_or_inline(
    work: Callable[[], T], *, limiter: trio.CapacityLimiter | None = None
) -> T:
    """Like `in_thread`, but block the event loop with the work if no thread can be started."""
    try:
        return await in_thread(work, limiter=limiter)
    except NoThread:
        return work()


async def wait_for_future(future: Future[Any]) -> None:
    """Wait until `future` is done. Its result must be set in this event loop."""
    ended = trio.Event()
    future.add_done_callback(lambda _: ended.set())
    await ended.wait()


async def wait_for_step(step: Step) -> None:
    """Wait until the next step may begin."""
    if step is None:
        await trio.lowlevel.checkpoint()
    elif isinstance(step, Future):
        await wait_for_future(step)
    else:
        await step()


def awaited(function: Callable[..., Awaitable[T]], *args: object) -> Steps[T]:
    """Call an async function as one step. Returns its result, or raises its error."""
    result: Future[T] = Future()

    async def call() -> None:
        try:
            result.set_result(await function(*args))
        except Exception as error:
            result.set_exception(error)

    yield call
    return result.result()


async def finish(steps: Steps[T]) -> T:
    """Carry out work in steps, and return its result."""
    while True:
        try:
            step = next(steps)
        except StopIteration as done:
            result: T = done.value
            return result
        await wait_for_step(step)


class Worker:
    """A thread that does one piece of work at a time, for an event loop that waits only briefly.

    Waiting for short work costs less than another step of the event loop. If the loop has stopped
    waiting, the thread calls `wake` when the work ends.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._work: Callable[[], object] | None = None
        self._error: BaseException | None = None
        self._is_late = False  # the event loop has stopped waiting
        self._ended = Lock()
        self._ended.acquire()
        # Writing to an eventfd releases the GIL, so the thread can run at once. With a lock it
        # would wake up twice: for the lock, then for the GIL. A pipe is slower on a busy machine.
        self._signal = os.eventfd(0)
        # It must not keep the process alive: a disk that hangs may block it for ever.
        self._thread = Thread(target=self._run, name="scuttled-worker", daemon=True)
        try:
            self._thread.start()
            self._has_thread = True
        except RuntimeError:  # see `in_thread_or_inline`
            self._has_thread = False
            os.close(self._signal)

    def _run(self) -> None:
        # Unlike `os.eventfd_read`, this goes on waiting after a signal has interrupted it.
        while int.from_bytes(os.read(self._signal, 8), sys.byteorder) == _START:
            self._do()
            self._ended.release()
            # If the event loop gives up after this line, it checks once more.
            if self._is_late:
                self._wake()
        os.close(self._signal)

    def _do(self) -> None:
        assert self._work is not None
        try:
            self._work()
        except BaseException as error:
            self._error = error

    def start(self, work: Callable[[], object]) -> None:
        """Begin with `work`. Earlier work must have ended."""
        self._work = work
        if self._has_thread:
            os.eventfd_write(self._signal, _START)
        else:
            self._do()
            self._ended.release()

    def has_ended(self, timeout_s: float) -> bool:
        """Wait for the end of the work, and raise its error.

        Returns False if it takes longer than `timeout_s`. Then `wake` will be called.
        """
        if not self._ended.acquire(timeout=timeout_s):
            self._is_late = True
            if not self._ended.acquire(blocking=False):
                return False
        self._is_late = False
        return self._outcome()

    def _outcome(self) -> bool:
        """Raise the error of work that has ended, or return True."""
        error, self._error = self._error, None
        if error is not None:
            raise error
        return True

    def close(self) -> None:
        """End the thread once it is idle."""
        if self._has_thread:
            self._has_thread = False
            os.eventfd_write(self._signal, _STOP)
