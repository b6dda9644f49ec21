"""The part of the ledger that judges machines behind bad lines, and machines that stay off.

These stories have a map of their own, with far more data than the one in `ledger`. Each key has one
writer, so the content is known exactly. Values are random bytes, which can't be compressed. The
checker knows what clients wrote, what the line is able to carry, and what its meter shows:

* every machine gets all keys within `limit_s`, while the line stays bad and clients write;
* the line carries at most `allowed_bytes`, in both directions together;
* no machine calls another one dead, unless the line of one of the two has just been interrupted;
* a machine that has started without most of the keys is not ready while they arrive;
* no write is rejected while the keys that exist leave room for it.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf
from typing import NamedTuple

# A transfer may take this many times as long as the line needs for it, plus PATIENCE_S.
SLOWNESS = 3.0
PATIENCE_S = 60.0
SET_UP_S = 4.0  # of each connection, before it carries keys
# A line may carry the keys and values 1.5 times, and these allowances.
COPIES = 1.5
BYTES_PER_CONNECTION = 4000
BYTES_PER_DROP = 64 << 10  # a message that has arrived in part is lost
BYTES_PER_S = 500
RECOVERY_S = 15.0  # after an interruption, to dial again and to withdraw a verdict
ARRIVING_S = 5.0  # data still arrives if the line was at least half full for this long

CATCHES_UP = "a machine behind a line that carries data catches up"
BYTES = "a line carries little more than what was lacking"
ALIVE = "a machine that can be reached is not declared dead"
READY = "a machine that lacks most keys is not ready while they arrive"
ROOM = "writes are accepted while a member is off"


class Quality(NamedTuple):
    """What a line is able to carry."""

    bytes_per_s: int  # in each direction, for all connections together
    round_trip_s: float
    up_s: float = inf  # the time between two drops
    down_s: float = 0.0  # how long a drop lasts

    def __str__(self) -> str:
        text = f"{self.bytes_per_s * 8 // 1000} kbit/s, a round trip of {self.round_trip_s:g} s"
        drops = f", down for {self.down_s:g} s after each {self.up_s:g} s"
        return text + (drops if self.up_s < inf else "")


class Meter(NamedTuple):
    """What a line has carried so far."""

    received: int  # bytes, by the machine behind it
    sent: int
    connections: int


class Contents:
    """The record of a map in which each key has one writer."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._keys: dict[str, tuple[bytes, float]] = {}  # each value, and the end of its TTL
        self.written_bytes = 0  # of all keys and values, whether or not they still exist

    def wrote(self, key: str, value: bytes | None, ttl_s: float = inf) -> None:
        """Record an acknowledged write. None stands for a deletion."""
        self.written_bytes += len(key) + len(value or b"")
        if value is None:
            self._keys.pop(key, None)
        else:
            self._keys[key] = value, self._now() + ttl_s

    @property
    def live(self) -> dict[str, bytes]:
        """The keys that exist now."""
        now_s = self._now()
        return {key: value for key, (value, end_s) in self._keys.items() if now_s < end_s}

    def judge(self, member: str, shown: Mapping[str, bytes]) -> Iterator[str]:
        """Yield how the keys that a member shows differ from those that exist."""
        live = self.live
        faults = {
            "lacks": live.keys() - shown.keys(),
            "shows deleted or expired keys:": shown.keys() - live.keys(),
            "has old values of": {key for key in live.keys() & shown if live[key] != shown[key]},
        }
        for fault, keys in faults.items():
            if keys:
                yield f"{member} {fault} {min(keys)}, {len(keys)} in all"

    def judge_rejection(self, member: str, message: str, room_bytes: int) -> Iterator[str]:
        """Yield a fault if a write was rejected, although less than half of the room is used."""
        used = sum(len(key) + len(value) for key, value in self.live.items())
        if 2 * used < room_bytes:
            share = f"{used:,} of {room_bytes:,} bytes"
            yield f"{member} rejects a write while the keys that exist take {share}: {message}"


class LineLedger:
    """The record of one line from the moment it is laid, and the judge of what crosses it."""

    def __init__(
        self, now: Callable[[], float], machine: str, quality: Quality, contents: Contents
    ) -> None:
        """`machine` is behind the line. Whatever is written to `contents` has to cross it."""
        self._now = now
        self._machine = machine
        self._quality = quality
        self._contents = contents
        self._began_s = now()
        self._interrupted_s = now()  # the end of the latest interruption
        self._drops = 0
        self._readings: deque[tuple[float, int]] = deque()  # recent values of `Meter.received`

    def dropped(self) -> None:
        """Record that all connections break now."""
        self._drops += 1
        self.stalled(self._quality.down_s)

    def stalled(self, duration_s: float) -> None:
        """Record that a connection carries nothing for this long."""
        self._interrupted_s = max(self._interrupted_s, self._now() + duration_s)

    @property
    def limit_s(self) -> float:
        """The time in which all that was written has to cross the line."""
        rate, _, up_s, down_s = self._quality
        usable = 1.0 if up_s == inf else (up_s - SET_UP_S) / (up_s + down_s)
        return PATIENCE_S + SLOWNESS * self._contents.written_bytes / (rate * usable)

    def judge_progress(self, lacking: Mapping[str, str], meter: Meter) -> Iterator[str]:
        """Yield a fault for each machine that still lacks something, if the time is over."""
        elapsed_s = self._now() - self._began_s
        if elapsed_s > self.limit_s:
            carried = f"the line has carried {meter.received + meter.sent:,} bytes"
            for member, what in lacking.items():
                yield f"{member} has not caught up after {elapsed_s:.0f} s, and {carried}: {what}"

    def allowed_bytes(self, connections: int) -> int:
        return round(
            COPIES * self._contents.written_bytes
            + BYTES_PER_CONNECTION * connections
            + BYTES_PER_DROP * self._drops
            + BYTES_PER_S * (self._now() - self._began_s)
        )

    def judge_bytes(self, meter: Meter) -> Iterator[str]:
        """Yield a fault if the line has carried too much."""
        allowed = self.allowed_bytes(meter.connections)
        if meter.received + meter.sent > allowed:
            yield (
                f"the line of {self._machine} has carried too much: {meter.received:,} bytes to it "
                f"and {meter.sent:,} from it, for {self._contents.written_bytes:,} that were "
                f"written (allowed: {allowed:,}, with {meter.connections} connections and "
                f"{self._drops} drops)"
            )

    def judge_verdicts(self, member: str, dead: Collection[str]) -> Iterator[str]:
        """Yield which of the running machines that a member shows as `dead` it must not."""
        is_recovering = self._now() < self._interrupted_s + RECOVERY_S
        for machine in dead:
            if not (is_recovering and self._machine in (member, machine)):
                yield f"{machine} runs and can be reached, but is declared dead on {member}"

    def judge_readiness(self, is_ready: bool, share: float, meter: Meter) -> Iterator[str]:
        """Yield a fault if the machine is ready too early. Call this regularly from its start.

        `share` is the part of the keys that it shows.
        """
        now_s, readings = self._now(), self._readings
        readings.append((now_s, meter.received))
        while len(readings) > 1 and readings[1][0] <= now_s - ARRIVING_S:
            readings.popleft()
        since_s, received = readings[0]
        possible = self._quality.bytes_per_s * max(now_s - since_s, ARRIVING_S)
        if is_ready and share < 1 / 3 and 2 * (meter.received - received) >= possible:
            yield f"{self._machine} calls itself ready with {share:.0%} of the keys, as more arrive"
