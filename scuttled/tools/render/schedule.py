"""Decides when a file is rendered, and which of its troubles are reported. Pure.

The loop passes in what has changed and how each rendering has ended. `advance` returns what is due.
A change always causes a rendering, after a pause. Without one:

    phase      the last rendering                            the next one
    WRITTEN    has left its text in the file                 never
    HELD       found a daemon that is not ready              after HELD_S
    KEPT       would have destroyed data (tools/state)       after STANDING_S
    WAITING    needed services that are not listed yet       never; their list is a change
    BROKEN     ended with an error of the template           after a backoff
    REJECTED   had a text that failed its check or command   after a backoff

HELD, KEPT and WAITING are usual after a start, so they are reported only if they last.
All times are seconds of the monotonic clock.
"""

from collections.abc import Callable
from enum import Enum, auto
from math import inf

from scuttled.api.limits import BEHIND_S
from scuttled.util.backoff import Backoff

HELD_S = 0.25  # between two questions to a daemon that is not ready
STANDING_S = 5.0  # the same for a daemon that is ready, and has no cluster's state
_LISTING_S = 2.0  # a daemon that knows the services lists them within this time


class Debounce:
    """Decides when to render a burst of changes.

    That is after `quiet_s` without a change, but at most `max_delay_s` after the first change.

    A burst is first delayed by the random time that `splay_s` returns. All machines receive a
    change at once, and should not all reload at once.
    """

    def __init__(
        self, quiet_s: float, max_delay_s: float, splay_s: Callable[[], float] = float
    ) -> None:
        self._quiet_s = quiet_s
        self._max_delay_s = max_delay_s
        self._splay_s = splay_s
        self._earliest = 0.0  # start of the current burst, plus its random delay
        self._latest = inf  # deadline of the current burst; infinite between bursts
        self.due = 0.0  # when to render; 0 is at once

    def changed(self, now: float) -> None:
        """Record a change at the time `now`."""
        if self._latest == inf:
            self._earliest = now + self._splay_s()
            self._latest = self._earliest + self._max_delay_s
        self.due = min(max(now, self._earliest) + self._quiet_s, self._latest)

    def rendered(self) -> None:
        """Record that the file was rendered: nothing is due until the next change."""
        self._latest = self.due = inf

    def schedule(self, when: float) -> None:
        """Render at `when`, even without a change."""
        self.due = min(self.due, when)


class Phase(Enum):
    """How the last rendering has ended. See the table above."""

    NEW = auto()  # there was none, or it has to be repeated
    WRITTEN = auto()
    HELD = auto()
    KEPT = auto()
    WAITING = auto()
    BROKEN = auto()
    REJECTED = auto()


class Step(Enum):
    """What the loop has to do."""

    REPORT = auto()  # say why the file is not written
    ASK = auto()  # read the daemon's standing
    RENDER = auto()  # read it, too, and then render


class Schedule:
    """The state of one file that is kept up to date."""

    def __init__(self, debounce: Debounce) -> None:
        self.phase = Phase.NEW
        self._ended_at = -inf  # when the last rendering has ended
        # True once a daemon has held its cluster's state. One without it has then lost it.
        self.had_state = False
        self._debounce = debounce
        self._backoff = Backoff(10.0, 600.0)
        # When the standing is read without a rendering, to notice that the node has got a cluster.
        self._ask_at = 0.0
        # From when each phase that may pass by itself is reported; absent once it was.
        self._report_at: dict[Phase, float] = {}
        # The error of the template that was reported last; "" after a rendering without one.
        self._error = ""
        # The text that was rejected last, which is not tried before `_retry_at` in any phase.
        self._rejected: bytes | None = None
        self._retry_at = 0.0

    @property
    def due(self) -> float:
        """The time from which `advance` returns a step."""
        return min(self._debounce.due, self._ask_at, self._report_at.get(self.phase, inf))

    def advance(self, now: float) -> Step | None:
        """Return the next step that is due. ASK and RENDER stay due until they have a result."""
        if now >= (report_at := self._report_at.get(self.phase, inf)):
            if self._ended_at < report_at:
                return Step.RENDER  # the obstacle may be gone
            del self._report_at[self.phase]
            return Step.REPORT
        if now >= self._debounce.due:
            return Step.RENDER
        return Step.ASK if now >= self._ask_at else None

    # --- what happens ---

    def connected(self, now: float) -> None:
        """Record that a daemon answers, which may not be the same as before."""
        self._ask_at = now
        self._report_at = dict.fromkeys((Phase.HELD, Phase.KEPT, Phase.WAITING), now + BEHIND_S)

    def asked(self, now: float, *, has_state: bool) -> None:
        """Record the daemon's standing."""
        self.had_state |= has_state
        self._ask_at = inf if self.had_state else now + STANDING_S

    def changed(self, now: float) -> None:
        """Record a change of something that the template reads."""
        self._debounce.changed(now)

    def template_changed(self, now: float) -> None:
        self._rejected = None  # the template may be correct now
        self._debounce.changed(now)

    def file_removed(self, now: float) -> None:
        self.phase = Phase.NEW
        self._debounce.changed(now)

    # --- how a rendering ends ---

    def _end(self, now: float, phase: Phase, next_at: float) -> None:
        self.phase, self._ended_at = phase, now
        self._debounce.rendered()
        self._debounce.schedule(next_at)

    def repeat(self, now: float) -> None:
        """It has read keys that were not watched yet, so it may have missed their changes."""
        self._end(now, Phase.NEW, now)

    def hold(self, now: float) -> None:
        self._end(now, Phase.HELD, now + HELD_S)

    def keep(self, now: float) -> None:
        self._end(now, Phase.KEPT, now + STANDING_S)

    def await_services(self, now: float) -> None:
        if self.phase is not Phase.WAITING:  # they may have been asked for just now
            earliest = self._report_at.get(Phase.WAITING, now)
            self._report_at[Phase.WAITING] = max(earliest, now + _LISTING_S)
        self._end(now, Phase.WAITING, inf)

    def broke(self, now: float, error: str) -> bool:
        """Record an error of the template. Return True if it is new, and is to be reported."""
        is_new, self._error = error != self._error, error
        if is_new:
            self._backoff.reset()
        # No watch reports that an empty model was created, for example.
        self._end(now, Phase.BROKEN, now + self._backoff.next_s())
        return is_new

    def admit(self, now: float, text: bytes) -> bool:
        """Return True if `text` is to be written now. Otherwise the rendering has ended."""
        if text == self._rejected and now < self._retry_at:
            self._end(now, Phase.REJECTED, self._retry_at)
            return False
        self._error = ""
        return True

    def rejected(self, now: float, text: bytes) -> None:
        if text != self._rejected:
            self._backoff.reset()
        self._rejected, self._retry_at = text, now + self._backoff.next_s()
        self._end(now, Phase.REJECTED, self._retry_at)

    def written(self, now: float) -> None:
        self._rejected = None
        self._end(now, Phase.WRITTEN, inf)
