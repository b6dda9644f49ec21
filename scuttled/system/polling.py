"""Waits for descriptors in a program without an event loop."""

import os
import time
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from select import poll

# The longest single wait. Python checks for signals, and then calls the kernel. A signal between
# the two is noticed only when the wait is over, which without a limit may be never.
POLL_S = 1.0


def wait_ready(poller: "poll", until: float | None = None) -> list[tuple[int, int]]:
    """Return the (descriptor, events) pairs that are ready in `poller`.

    Returns [] if none is ready by `until`, in seconds of the monotonic clock; None waits forever.
    As process 1 of a container, also reaps orphaned processes meanwhile.
    """
    while True:
        if os.getpid() == 1:
            from scuttled.system.children import reap_orphans  # slow to import

            reap_orphans()
        left_s = POLL_S if until is None else max(0.0, until - time.monotonic())
        ready = poller.poll(min(left_s, POLL_S) * 1000)
        if ready or left_s <= 0:
            return ready
