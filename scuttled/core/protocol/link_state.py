"""The phases of a link, and the state that a link shares with its exchange."""

from collections.abc import Callable
from enum import Enum, auto

from scuttled.core.protocol.codec import Frames
from scuttled.core.protocol.handshake import DONE
from scuttled.core.protocol.host import End
from scuttled.core.protocol.messages import Hello
from scuttled.core.protocol.progress import FIRST_WINDOW_BYTES, Window
from scuttled.core.replica.update import NodeId
from scuttled.util.instant import Instant


class Phase(Enum):
    """How far a link has come."""

    GREETING = auto()  # the peer's HELLO is awaited
    ADMITTING = auto()  # it is valid, but a change that its invitation causes is not on disk yet
    ACCEPTED = auto()  # a listener stays here until the dialler shows that it has chosen this link
    UP = auto()  # models are exchanged
    # In the last two phases incoming data is ignored, but a last message may still be unsent.
    ABORTED = auto()  # the link ended before it was up
    CLOSED = auto()  # it ended afterwards


TRANSITIONS = {
    Phase.GREETING: {Phase.ADMITTING, Phase.ACCEPTED, Phase.ABORTED},
    Phase.ADMITTING: {Phase.GREETING, Phase.ABORTED},  # the same HELLO is then processed again
    Phase.ACCEPTED: {Phase.UP, Phase.ABORTED},
    Phase.UP: {Phase.CLOSED},
    Phase.ABORTED: set(),
    Phase.CLOSED: set(),
}


class LinkState:
    """What a link and its exchange share."""

    def __init__(self, now: Instant) -> None:
        self.phase = Phase.GREETING
        # The peer's HELLO, from ACCEPTED on. Why the link is over, in ABORTED and CLOSED.
        self.peer: Hello | None = None
        self.ended: End | None = None
        # Updates go out, and come in. A node can be configured to do only one of the two.
        self.sends = True
        self.receives = True
        # True if either end has a metered line, and both know what that asks for: rare heartbeats
        # and checks, compression, and no updates that the peer gets from elsewhere.
        self.is_metered = False
        self.window = Window(FIRST_WINDOW_BYTES)
        self.frames = Frames()  # those that arrive
        self.began = now
        # When data last arrived.
        self.received_at = now
        # When an update was last sent or received, or a session started (monotonic).
        self.moved_s = now.mono_s
        self.bytes_in = 0
        self.bytes_out = 0
        self.updates_in = 0
        self.updates_out = 0
        # The time that `next_timer` returned last.
        self.armed_s = 0.0
        # Set by the I/O code. `wake` is called when there is something to send, `rearm` when a
        # timer is due earlier than `armed_s`.
        self.wake: Callable[[], None] = lambda: None
        self.rearm: Callable[[], None] = lambda: None

    def _enter(self, phase: Phase) -> None:
        assert phase in TRANSITIONS[self.phase], f"a link went from {self.phase} to {phase}"
        self.phase = phase

    def note_end(self, end: End) -> None:
        """Record that the link is over, without a message to the peer. The latest reason counts."""
        if self.ended is None:
            self._enter(Phase.CLOSED if self.phase is Phase.UP else Phase.ABORTED)
        self.ended = end

    @property
    def up(self) -> bool:
        """True if the link has come up, even if it has ended since."""
        return self.phase in (Phase.UP, Phase.CLOSED)

    @property
    def peer_id(self) -> NodeId:
        """The peer's node id, from ACCEPTED on."""
        assert self.peer is not None
        return self.peer.node_id

    @property
    def peer_name(self) -> str:
        """The peer's name, from ACCEPTED on."""
        assert self.peer is not None
        return self.peer.name

    @property
    def is_program(self) -> bool:
        """True if the peer is a program of the library, not a daemon."""
        return self.supports(DONE)

    @property
    def is_near(self) -> bool:
        """True if the link is known to be fast, and updates go both ways between daemons."""
        is_fast = self.window.base_rtt_s > 0 and not self.window.is_slow
        return is_fast and self.sends and self.receives and not self.is_program

    def supports(self, feature: str) -> bool:
        """Return whether the peer supports a feature."""
        return self.peer is not None and feature in self.peer.features
