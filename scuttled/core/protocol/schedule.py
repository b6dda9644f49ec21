"""When one session sends its CLOCK and its updates. The exchange decides that."""

from dataclasses import dataclass
from enum import Enum, auto
from math import inf

from scuttled.core.protocol.receiver import Receiver


class Send(Enum):
    """When the updates go out. Whether there are any is a question for `Sender.behind`."""

    UNPLANNED = auto()
    DELAYED = auto()  # at `Schedule.due_s`, unless the peer gets them from elsewhere before
    NOW = auto()  # as fast as the stream and the in-flight window allow


@dataclass(slots=True)
class Schedule:
    """The schedule of one session.

    UNPLANNED -> DELAYED   `delay`: the peer lacks updates that need not go out at once
    DELAYED -> NOW         `tick`: the delay is over
    any -> NOW             `send_now`: there are updates for an eager link
    any -> UNPLANNED       `cancel`: nothing is left to send, or the delay has to start again
    """

    updates: Send = Send.UNPLANNED
    due_s: float = 0.0  # while DELAYED, when the delay ends (monotonic)
    waits_at: int = 0  # on a lazy link, the sender's cursor when the delay began
    # No updates go out before this time (monotonic), so that another link gets a head start.
    yields_until_s: float = -inf
    # A CLOCK has to be sent. With `repair_due`, both ends then send all that they hold.
    clock_due: bool = False
    repair_due: bool = False
    # The receiver on another link that catches this node up. Our CLOCK waits for it.
    held_for: Receiver | None = None

    def delay(self, due_s: float) -> None:
        self.updates, self.due_s = Send.DELAYED, due_s

    def tick(self, now_s: float) -> None:
        if self.yields_until_s <= now_s:
            self.yields_until_s = -inf
        if self.updates is Send.DELAYED and self.due_s <= now_s:
            self.updates = Send.NOW

    def send_now(self) -> None:
        self.updates = Send.NOW

    def cancel(self) -> None:
        self.updates = Send.UNPLANNED
