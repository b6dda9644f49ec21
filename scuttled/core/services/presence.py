"""Whether the instances of a machine count: its states, and the table of their transitions.

The failure detector says what is known of a member now. That is too hasty for services: a daemon
that restarts is briefly absent, and a verdict and a row arrive in either order. So a `Sign` has to
last for a time before it changes the `Presence`. This is the only timer of a machine.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum, auto
from math import inf
from typing import NamedTuple

from scuttled.core.services.entries import Entry
from scuttled.core.services.registrations import RESTART_S

# After a restart, the verdict that a member is up may arrive this much later than its new row.
VERDICT_S = 2.0
# After a return, its new row may arrive this much later than that verdict.
ROW_S = 0.5
# A verdict that was only withdrawn is back within this time, if the member is still silent.
ROUND_S = 5.0
# After a clock is corrected, the restamped row arrives within this time of the last refusal.
RESTAMP_S = 10.0
# A loss that a majority has outlasted by this long was not the fault of this node.
SETTLED_MS = 60_000


class Presence(StrEnum):
    """The state of a machine, and what it means for its instances."""

    UP = auto()  # they have the states in its row
    RESTARTING = auto()  # the same, although its daemon was stopped
    OUTDATED = auto()  # lost, and a last resort: this node refuses a later row (I9)
    DOWN = auto()  # lost, and a last resort if this node lost the majority with it
    DEAD = auto()  # lost, by no fault of this node; it no longer counts against the majority
    STOPPED = auto()  # lost, on purpose
    FORGOTTEN = auto()  # not listed


ABSENT = frozenset((Presence.DOWN, Presence.DEAD, Presence.STOPPED, Presence.FORGOTTEN))


class Sign(StrEnum):
    """What this node observes of a member."""

    RUNS = auto()
    REFUSED = auto()  # it runs, but its updates are stamped in the future
    STOPPED = auto()  # its row shows a shutdown
    SILENT = auto()  # the failure detector has found it down
    # Only of an absent one:
    ANSWERS = auto()  # it was reached again, but its row may be from before a reboot
    UNJUDGED = auto()  # its verdict was withdrawn, although it was not reached
    LAPSED = auto()  # it has been down for `forget_after`
    # These are moments, and do not last:
    NEW_ROW = auto()
    SETTLED = auto()  # a majority has outlasted it, or a later run of its machine is up


# (state, sign): (seconds that the sign has to last, next state). Other pairs change nothing.
TRANSITIONS: dict[tuple[Presence, Sign], tuple[float, Presence]] = {
    (Presence.UP, Sign.STOPPED): (0, Presence.RESTARTING),
    (Presence.UP, Sign.SILENT): (0, Presence.DOWN),
    (Presence.UP, Sign.REFUSED): (0, Presence.OUTDATED),
    (Presence.RESTARTING, Sign.RUNS): (VERDICT_S, Presence.UP),
    (Presence.RESTARTING, Sign.STOPPED): (RESTART_S, Presence.STOPPED),
    (Presence.RESTARTING, Sign.SILENT): (VERDICT_S, Presence.DOWN),
    (Presence.RESTARTING, Sign.REFUSED): (0, Presence.OUTDATED),
    (Presence.OUTDATED, Sign.NEW_ROW): (0, Presence.UP),
    (Presence.OUTDATED, Sign.RUNS): (RESTAMP_S, Presence.UP),
    (Presence.OUTDATED, Sign.STOPPED): (0, Presence.STOPPED),
    (Presence.OUTDATED, Sign.SILENT): (0, Presence.DOWN),
    (Presence.DOWN, Sign.SETTLED): (0, Presence.DEAD),
    (Presence.FORGOTTEN, Sign.SILENT): (0, Presence.DEAD),  # `forget_after` was raised
    **{(state, Sign.RUNS): (0, Presence.UP) for state in ABSENT},
    **{(state, Sign.ANSWERS): (ROW_S, Presence.UP) for state in ABSENT},
    **{(state, Sign.UNJUDGED): (ROUND_S, Presence.UP) for state in ABSENT},
    **{(state, Sign.REFUSED): (0, Presence.OUTDATED) for state in ABSENT},
    **{(state, Sign.STOPPED): (0, Presence.STOPPED) for state in ABSENT - {Presence.STOPPED}},
    **{(state, Sign.LAPSED): (0, Presence.FORGOTTEN) for state in ABSENT - {Presence.FORGOTTEN}},
}


@dataclass(slots=True)
class Machine:
    """What this node knows of one member and its instances."""

    name: str = ""
    listed: object = None  # the field of its row from which `entries` were read
    entries: list[Entry] = field(default_factory=list)
    presence: Presence = Presence.UP  # only `apply` changes it
    # The latest sign that lasts, and when it began (monotonic).
    sign: Sign | None = None
    sign_s: float = 0.0
    # While it is absent: since when, and its life at that time.
    lost_ms: int = 0
    life: int = 0
    # While it is down: whether the fault may be here, and when the losses last said so (monotonic).
    is_in_doubt: bool = False
    doubted_s: float = -inf
    # True from an absence until its row has no restored state. Those may be of any age.
    was_away: bool = False

    def apply(self, sign: Sign, lasted_s: float = 0.0) -> bool:
        """Follow TRANSITIONS. Returns whether the state has changed."""
        transition = TRANSITIONS.get((self.presence, sign))
        if transition is None or lasted_s < transition[0]:
            return False
        self.presence = transition[1]
        return True


class Loss(NamedTuple):
    """The departure of a machine."""

    since_ms: int
    is_silent: bool  # False if it is known to be no fault of this node


def doubtful_ms(up: int, losses: Iterable[Loss]) -> set[int]:
    """Return the times of the losses with which this node lost a majority. `up` machines are left.

    That is when the machines that fell silent within SETTLED_MS were at least as many as those that
    remained. Losses that are SETTLED_MS earlier or later are judged apart, and a stopped machine
    counts for neither side. The verdicts alone give this result, so it is the same after a restart,
    and on a new machine.
    """
    in_order = sorted(losses)
    silent_ms, minority_ms = [], []
    for gone, (since_ms, is_silent) in enumerate(in_order, 1):
        if is_silent:
            silent_ms.append(since_ms)
        unsettled = len(silent_ms) - bisect_right(silent_ms, since_ms - SETTLED_MS)
        if unsettled >= up + len(in_order) - gone:
            minority_ms.append(since_ms)
    return {
        ms
        for ms in silent_ms
        if bisect_right(minority_ms, ms - SETTLED_MS) < bisect_left(minority_ms, ms + SETTLED_MS)
    }
