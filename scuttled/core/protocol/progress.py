"""Progress of a link: how much its line carries, what is on the way, and what to acknowledge."""

from collections import deque
from math import inf
from typing import NamedTuple

from scuttled.core.protocol.codec import FRAME_BYTES_MAX
from scuttled.core.protocol.messages import Have
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.update import Source

# --- how much the line carries ---

# Bytes in flight, before compression: at most, at least, on a new link, and on one that continues
# a transfer.
WINDOW_BYTES = 512 << 10
WINDOW_BYTES_MIN = 4 << 10
FIRST_WINDOW_BYTES = 8 << 10
FOLLOWING_WINDOW_BYTES = 16 << 10
WINDOW_FRAMES = 4  # a frame takes this share of the window
QUEUE_S = 0.75  # for which data may wait in the buffers of the line
SLOW_BYTES_PER_S = 1_000_000  # zlib is about fifty times as fast
DISTANT_S = 0.016  # a link with a longer round trip counts as slow until it has carried a window


class Window:
    """How much each session of a link may have in flight.

    Data in the buffers of a socket or a router can't be taken back. It delays heartbeats and new
    updates, and is lost when the link breaks. So the window holds what the line carries in one
    round trip and QUEUE_S, as in TCP Vegas. A PING follows a full window, and its PONG shows how
    long that took. On a fast line, the first one opens the window completely.
    """

    def __init__(self, first_bytes: float = inf) -> None:
        self.bytes = int(min(first_bytes, WINDOW_BYTES))
        self.base_rtt_s = 0.0  # the shortest round trip so far; 0 before the first
        # True if the link carries less than SLOW_BYTES_PER_S, if only because it is distant.
        self.is_slow = False
        # True if data has had to wait for the line, and the link has been slow ever since.
        self.is_narrow = False
        self.was_filled = False  # the line has delivered at least half a window at once

    @property
    def is_open(self) -> bool:
        """True if the window has its full size."""
        return self.bytes >= WINDOW_BYTES

    @property
    def frame_bytes(self) -> int:
        return self.bytes // WINDOW_FRAMES

    def follow(self, last: "Window") -> None:
        """Begin with what the last link has shown, which ended in the middle of a transfer.

        If it did not even deliver its first window, the line is narrow until it shows otherwise.
        """
        self.bytes = min(
            last.bytes, FOLLOWING_WINDOW_BYTES if last.was_filled else WINDOW_BYTES_MIN
        )
        self.is_narrow = last.is_narrow or not last.was_filled
        self.is_slow |= self.is_narrow

    def measure(self, unread_bytes: int, rtt_s: float) -> None:
        """Adapt to a round trip that began with `unread_bytes` in flight."""
        rtt_s = max(rtt_s, 1e-6)
        self.base_rtt_s = min(self.base_rtt_s or inf, rtt_s)
        if 2 * unread_bytes >= self.bytes:
            bytes_per_s = unread_bytes / rtt_s
            wanted = int(bytes_per_s * (self.base_rtt_s + QUEUE_S))
            # One late answer may be due to a lost packet, or to a peer that was stopped. But
            # the first window is no measurement that is worth keeping.
            least = self.bytes // 2 if self.was_filled or self.is_narrow else 0
            self.bytes = min(max(wanted, least, WINDOW_BYTES_MIN), WINDOW_BYTES)
            self.was_filled = True
            self.is_slow = bytes_per_s < SLOW_BYTES_PER_S
            self.is_narrow |= rtt_s - self.base_rtt_s > QUEUE_S / 3
        elif not self.was_filled:
            self.is_slow = self.base_rtt_s > DISTANT_S
        self.is_narrow &= self.is_slow


# --- what is on the way to the peer ---

# The sender pauses once something was in flight for this long, plus two round trips.
STALL_S = 0.25
# Frames that are remembered separately until they are acknowledged.
FLIGHT_MAX = 1024


class SentFrame(NamedTuple):
    """A DELTA or RESET that was sent and not acknowledged yet."""

    start: int  # the sender's cursor before this frame
    cursor: int  # and after it
    sent_s: float
    size: int
    updates: int
    number: int  # counts the frames of the session


class Flight:
    """The frames of one session that are on the way.

    `add` records a frame. `acknowledged` removes what the peer has on disk; every update below it
    in our log is there, or came from it. `delivered` notes what the peer has read, as a PONG shows.
    Only what was not read counts for the window, so the socket of a peer that has stopped holds
    little that was overwritten meanwhile. Its backlog is only a cursor.
    """

    def __init__(self, window: Window) -> None:
        self.window = window
        # Seconds in flight after which the sender pauses: STALL_S and two round trips, once known.
        self.stall_s = STALL_S
        # In the order of cursors and times, which TCP keeps. The peer has read the first `_read`.
        self._frames: deque[SentFrame] = deque()
        self._read = 0
        self.unread_bytes = 0
        # The numbers of the last frame, and of the last one before a PING.
        self._added = self._asked = 0
        self.arrived = 0  # number of updates in DELTAs that the peer has acknowledged
        self.is_acknowledged = False  # the peer has acknowledged any frame on this link
        # Start of the current send backlog (monotonic); infinite if there is none.
        self.backlog_since_s = inf

    def clear(self) -> None:
        """Forget everything in flight, because the session restarts."""
        self.backlog_since_s = inf
        self._frames.clear()
        self._read = self.unread_bytes = 0

    def add(self, start: int, cursor: int, size: int, now_s: float, updates: int) -> None:
        """Record a frame of `size` bytes that moved the cursor from `start` to `cursor`."""
        self.unread_bytes += size
        if len(self._frames) >= FLIGHT_MAX:
            # Merge it with the last one. Both count as acknowledged when the later one is.
            last = self._frames.pop()
            start = last.start
            updates += last.updates
            if self._read > len(self._frames):
                self._read -= 1
            else:
                size += last.size
        self._added += 1
        self._frames.append(SentFrame(start, cursor, now_s, size, updates, self._added))

    def acknowledged(self, cursor: int) -> None:
        """Remove what was sent up to `cursor`: the peer has it on disk."""
        while self._frames and self._frames[0].cursor <= cursor:
            frame = self._frames.popleft()
            self.arrived += frame.updates
            self.is_acknowledged = True
            if self._read:
                self._read -= 1
            else:
                self.unread_bytes -= frame.size

    def note_ping(self) -> None:
        """Note that a PING follows the frames that were sent so far."""
        self._asked = self._added

    def delivered(self, rtt_s: float = 0.0) -> None:
        """Note that the peer has read what was sent before the last PING."""
        self.stall_s = STALL_S + 2 * rtt_s
        while self.in_flight and self._frames[self._read].number <= self._asked:
            self.unread_bytes -= self._frames[self._read].size
            self._read += 1

    def bounds(self) -> dict[str, tuple[int, int]]:
        """Return the current and the maximum size of what is held (I7).

        The window may be exceeded by one frame, which was begun before the window was full.
        """
        return {
            "frames under way": (len(self._frames), FLIGHT_MAX),
            "bytes under way": (self.unread_bytes, WINDOW_BYTES + FRAME_BYTES_MAX),
        }

    @property
    def in_flight(self) -> bool:
        """True while something may still be in a socket's buffer, as far as this node knows."""
        return self._read < len(self._frames)

    def paused(self, now_s: float) -> bool:
        """Return whether too much is in flight to send more. A HAVE or a PONG ends the pause."""
        return self._read < len(self._frames) and (
            self.unread_bytes >= self.window.bytes
            or now_s - self._frames[self._read].sent_s > self.stall_s
        )

    def stall_at(self) -> float:
        """Return when the oldest unread frame will have been in flight for too long (monotonic)."""
        return self._frames[self._read].sent_s + self.stall_s if self.in_flight else inf

    def note_sent(self, now_s: float, *, left: bool) -> None:
        """Note whether the last frame left a backlog."""
        self.backlog_since_s = min(self.backlog_since_s, now_s) if left else inf

    def acked(self, cursor: int) -> int:
        """Return the position below which the peer has everything, given the session's `cursor`."""
        return self._frames[0].start if self._frames else cursor

    def lag_s(self, now_s: float) -> float:
        """Return for how many seconds the oldest frame has waited for its acknowledgement, or 0."""
        return now_s - self._frames[0].sent_s if self._frames else 0.0


# --- what to acknowledge ---


class Receipts:
    """The acknowledgements that one session owes its peer. `next` returns them one by one.

    A DELTA is acknowledged once our log is saved up to where it ended when the DELTA was merged.
    HAVE also reports what a commit made our clock cover, to the sender of that commit as well: it
    then knows that everything that follows on this connection agrees with it. On a lazy link HAVE
    reports whatever our clock covers, wherever it came from (see exchange).
    """

    def __init__(self, model: Scuttlebutt) -> None:
        self.model = model
        # The oldest and the latest DELTA to acknowledge, so that a steady stream is acknowledged
        # steadily: (end of our log, cursor of the DELTA). The cursor is sent once the log is saved
        # up to that end.
        self._marks: list[tuple[int, int]] = []
        # Revisions of our clock: the peer knows the changes up to `_reported`, and has to learn
        # those up to `_owed`.
        self._reported = self._owed = 0
        # The durable position of our log when the last HAVE or CLOCK was sent.
        self._reported_to = 0

    def clear(self) -> None:
        """Start over after a new CLOCK: it contains our clock, and cursors start again."""
        self._marks.clear()
        self._reported = self._owed = self.model.clock.revision
        self._reported_to = self.model.log.durable

    def note_delta(self, cursor: int, end: int) -> None:
        """Note the cursor of a DELTA. It is acknowledged once our log is saved up to `end`."""
        del self._marks[1:]
        self._marks.append((end, cursor))

    def report_clock(self) -> None:
        """Report our clock once it is on disk, because the peer's commit has moved it."""
        self._owed = self.model.clock.revision

    def report_saved(self) -> None:
        """Report what of our clock is on disk."""
        self._owed = max(self._owed, self._saved)

    @property
    def _saved(self) -> int:
        """Revision up to which our clock is on disk, or needs no disk."""
        storage = self.model.log.storage
        return storage.on_disk.revision if storage.stored else self.model.clock.revision

    @property
    def pending(self) -> bool:
        """True while there is something to acknowledge, now or once it is saved."""
        return bool(self._marks) or self._reported < self._owed

    @property
    def due(self) -> bool:
        """True if `next` would return a HAVE now."""
        if self._marks and self._marks[0][0] <= self.model.log.durable:
            return True
        return self._reported < self._owed and self._reported < self._saved

    @property
    def is_urgent(self) -> bool:
        """True if a writer waits for an update that was not acknowledged to the peer yet."""
        return self._reported_to < self.model.urgent_to

    def next(self, round_: int) -> Have | None:
        """Return a HAVE of what has reached the disk since the last one, or None."""
        model = self.model
        cursor = 0
        durable = model.log.durable
        while self._marks and self._marks[0][0] <= durable:
            cursor = self._marks.pop(0)[1]
        times: dict[Source, int] = {}
        if self._reported < self._saved:
            # A source that advanced again after the clock was saved is reported with its saved
            # time.
            on_disk = model.durable_clock
            advanced = [source for source, _ in model.clock.since(self._reported)]
            times = {source: time for source in advanced if (time := on_disk[source])}
            self._reported = self._saved
        self._reported_to = durable
        return Have(model.name, round_, times, cursor) if cursor or times else None
