"""Reads a moment in the past, as people type it and as `history` prints it."""

import re
import time
from contextlib import suppress
from datetime import datetime, timedelta
from datetime import time as time_of_day

from scuttled.cli.formatting import clock_time
from scuttled.errors import UsageError
from scuttled.util.units import parse_duration

TICKS_PER_MS = 4096  # of the timestamp in a revision
_TICKS_MAX = 2**63 - 1
_FORMS = "5m, 10:00, 2026-12-24, 2026-12-24T10:00, or a time or revision from `scuttled history`"


def now_ms() -> int:
    return int(time.time() * 1000)


def parse_moment(text: str) -> int:
    """Return the latest timestamp that a moment includes. Raises UsageError.

    A revision includes its own write. A time does not include the writes of that millisecond, so
    the time of a change is the moment just before it.
    """
    text = " ".join(text.split())
    if match := re.fullmatch(r"([0-9]{1,19})\.[0-9a-f]{16}\.[0-9]{1,10}", text):
        timestamp = int(match[1])
    else:
        timestamp = _parse_ms(text) * TICKS_PER_MS - 1
    return min(max(timestamp, 1), _TICKS_MAX)


def _parse_ms(text: str) -> int:
    """Return a time in ms since the epoch. Without a zone it is local."""
    if match := re.fullmatch(r"([0-9]{12,16})|@([0-9]{1,16})ms", text):
        return int(match[1] or match[2])
    with suppress(UsageError):
        return now_ms() - round(parse_duration(text.removesuffix(" ago")) * 1000)
    with suppress(ValueError, OverflowError, OSError):
        if re.match(r"[0-9]{4}-", text):
            return round(datetime.fromisoformat(text.upper()).timestamp() * 1000)
        if match := re.match(r"([0-9]{1,2}):", text):
            clock = time_of_day.fromisoformat("0" * (2 - len(match[1])) + text.upper())
            today = datetime.fromtimestamp(now_ms() / 1000, clock.tzinfo)
            when = datetime.combine(today, clock)
            # A writer's clock may be somewhat ahead. Any later time of day is that of yesterday.
            if when > today + timedelta(hours=1):
                when -= timedelta(days=1)
            return round(when.timestamp() * 1000)
    raise UsageError(f"{text!r:.60} is not a moment: write it like {_FORMS}")


def format_moment(timestamp: int) -> str:
    """Return a result of `parse_moment` for people."""
    return clock_time((timestamp + 1) // TICKS_PER_MS, now_ms())
