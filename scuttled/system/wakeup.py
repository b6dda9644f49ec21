"""Waking tasks, and running their work in the step that woke them.

Trio gives every task a step of its own, with a wait in the kernel between two of them. For one
small write that costs more than the work itself. So a task that reads from a socket opens a
`Turn` while it handles the data. Tasks that are woken meanwhile have their non-blocking work done
at the end of the turn, in the order of being woken: storage saves, then links and clients are sent
as much as their sockets accept.

    read -> applied -> | saved -> sent to links, answered, watchers notified |
                       |                   the end of the turn               |

The tasks themselves do the rest: a full socket, an fsync, and whatever a turn has no time for.
They are woken as if there were no turns, and continue from where the turn stopped.
A link's reader lets other tasks run after 2 ms, even within a large message.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import get_ident
from time import perf_counter
from types import TracebackType

import trio


class Wakeup:
    """Wakes one waiting task. If no task is waiting, the next wait ends at once.

    It suspends the task itself. A `trio.Event` for each wait costs twice as much, and a turn of the
    event loop if it was set before. There may be one waiter at a time.

    Only the waiter's thread may call `wake`. In another thread, trio would run the waiter in that
    thread's event loop, so such a call is rejected before any state changes.
    """

    def __init__(self) -> None:
        self._is_pending = False
        self._waiter: trio.lowlevel.Task | None = None
        self._thread = 0  # the id of the waiter's thread
        self._error: Exception | None = None  # for the waiter to raise (see `Turn`)

    def wake(self) -> None:
        """Wake the waiter. Raises RuntimeError in any thread but the waiter's."""
        if self._waiter is not None:
            if get_ident() != self._thread:
                raise RuntimeError("Wakeup.wake() called from the wrong thread")
            waiter = self._waiter
            self._waiter = None
            trio.lowlevel.reschedule(waiter)
        self._is_pending = True

    @property
    def is_pending(self) -> bool:
        """True if the next wait ends at once."""
        return self._is_pending

    def threadsafe_waker(self) -> Callable[[], None]:
        """Return a function that any thread may call in place of `wake`.

        The waiter is woken in the next turn of the event loop that runs here.
        """
        token = trio.lowlevel.current_trio_token()

        def wake() -> None:
            with suppress(trio.RunFinishedError):  # then there is no waiter any more
                token.run_sync_soon(self.wake, idempotent=True)

        return wake

    async def wait(self) -> None:
        """Wait for `wake`. This is not a checkpoint if `wake` was called since the last wait."""
        if not self._is_pending:
            assert self._waiter is None, "two tasks wait for one wakeup"
            self._waiter = trio.lowlevel.current_task()
            self._thread = get_ident()
            await trio.lowlevel.wait_task_rescheduled(self._abort)
        self._is_pending = False
        if self._error is not None:
            error = self._error
            self._error = None
            raise error

    def _abort(self, _: object) -> trio.lowlevel.Abort:
        self._waiter = None
        return trio.lowlevel.Abort.SUCCEEDED


# --- periodic tasks ---
#
# A daemon has half a dozen tasks that check something now and then. Aligned to the same moments,
# they wake an idle machine once a second instead of six times.

PERIOD_S = 1.0


def next_period() -> float:
    """Return when the next period begins, in seconds of trio's clock."""
    return (trio.current_time() // PERIOD_S + 1) * PERIOD_S


async def sleep_to_next_period() -> None:
    """Sleep until the next period begins, for at most PERIOD_S."""
    await trio.sleep_until(next_period())


# --- turns ---

TURN_S = 0.005  # limit for the work at the end of a turn; the tasks do the rest


class Turn:
    """The turns of one daemon, one at a time. Put `with turn:` around work that does not wait."""

    def __init__(self, clock: Callable[[], float] = perf_counter) -> None:
        """`clock` returns seconds. In a simulation they are virtual."""
        self.clock = clock
        self.due: deque[PromptWakeup] = deque()  # tasks whose work is done at the end of the turn
        self.is_open = False

    def time_limit(self, seconds: float) -> Callable[[], bool]:
        """Return a function that tells whether `seconds` have passed."""
        ends_s = self.clock() + seconds
        return lambda: self.clock() > ends_s

    def __enter__(self) -> None:
        self.is_open = True

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Do the work of tasks that were woken. Their errors are raised in the tasks themselves."""
        due = self.due
        if due:
            ends_s = self.clock() + TURN_S
            while due:
                due.popleft().finish(in_time=self.clock() < ends_s)
        self.is_open = False


class PromptWakeup(Wakeup):
    """Wakeup of a task that need not run if `act` can do its work at the end of the turn.

    `act` returns True if nothing is left to do.
    """

    def __init__(self, turn: Turn, act: Callable[[], bool]) -> None:
        super().__init__()
        self._turn = turn
        self._act = act
        self._is_due = False

    def wake(self) -> None:
        """Wake the waiter, or do its work at the end of the open turn."""
        if self._is_due:
            return
        turn = self._turn
        if turn.is_open and self._waiter is not None and self._thread == get_ident():
            self._is_due = True
            turn.due.append(self)
        else:
            super().wake()

    def finish(self, *, in_time: bool) -> None:
        """Do the work at the end of a turn.

        The task is woken if no time is left, if `act` did not finish, or if it failed.
        """
        self._is_due = False
        try:
            if in_time and self._waiter is not None and self._act():
                return
        except Exception as error:
            self._error = error
        super().wake()
