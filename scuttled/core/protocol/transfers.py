"""Transfers: lets a catch-up continue on the next link to the same peer.

Only a commit moves a clock (I3), so a clock says nothing about a catch-up that is half done. But
the sender's cursor does: the peer has every entry below it. Positions in a log are never reused,
so that stays true after the link has ended.

    sender                                      receiver
    Outgoing(number 7)  -- DELTA 7, cursor 900 ->   Incoming(number 7, cursor 900)
                           (the link breaks)
                        <- CLOCK, resume 7 at 900
    reads on from 900   -- DELTA 7, cursor 1400 ->

A sender numbers a transfer when it first has a backlog, or begins a snapshot. Each end keeps its
half in memory for as long as both daemons run. If the halves do not match, the sender begins a
transfer with another number, from the start of its log. That costs bytes, and never data.
An update that is larger than the window goes in pieces, so it need not fit into one link either.

A snapshot has one more condition. The receiver has gathered values that may be deleted before it
returns, so it needs the tombstones that were written since. The sender does not collect for HOLD_S
after the link has ended, or LEAD_S if space is short. If it has collected one that was not sent,
and that had replaced a value, the transfer starts again.

Pieces and the parts of a snapshot are not passed on, so neighbours that all need them never see
duplicates. Instead, a receiver names its *site* in a WAIT: itself, and its peers on fast links. Of
receivers whose sites overlap, only the one that has come furthest gets its transfer at full speed.
The others get the data from that one.

docs/internals/protocol.md has the argument that clocks stay truthful.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from math import inf
from weakref import ref

from scuttled.core.protocol.messages import Hello, Resume
from scuttled.core.protocol.progress import Window
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.update import NodeId

HOLD_S = 600.0  # for which a snapshot without a link keeps its model from collecting tombstones
LEAD_S = 30.0  # for which a transfer without a link keeps its lead over others
PEERS_MAX = 512  # without a link, whose transfers are kept; beyond that, the oldest are forgotten


class Outgoing:
    """The sender's half of a transfer."""

    def __init__(self, number: int, model: Scuttlebutt, *, is_snapshot: bool) -> None:
        self.number = number
        self.is_snapshot = is_snapshot
        self.is_repair = False  # the peer has asked for everything, so it gets no stubs
        # The highest cursor that a frame has carried. A peer that names a higher one has received
        # it from a state that this machine was set back from.
        self.sent_to = 0
        # Bytes sent of the current backlog, and of the latest one, whose end may get lost.
        self.carried = self.carried_last = 0
        # What the receiver has named last. Empty while it has asked for a pause.
        self.site: frozenset[NodeId] = frozenset()
        self.gives_way = False  # the last result of `TransferTable.is_second`
        self._log = ref(model.log)
        self._joins = model.joins
        # Tombstones below this position had replaced their values before the first frame was sent.
        self.began_at = model.log.end

    def continues(self, resume: Resume, model: Scuttlebutt, *, is_snapshot: bool) -> bool:
        """Return whether sending may go on from where the peer asks."""
        is_same = (resume.number, is_snapshot) == (self.number, self.is_snapshot)
        if not (is_same and self._log() is model.log and resume.cursor <= self.sent_to):
            return False
        # A join removes values without a tombstone.
        has_tombstones = model.log.forgotten_deletion < max(resume.cursor, self.began_at)
        return not is_snapshot or (has_tombstones and self._joins == model.joins)


class Incoming:
    """The receiver's half of a transfer."""

    def __init__(self, number: int, model: Scuttlebutt, staging: Scuttlebutt | None) -> None:
        self.number = number
        # Every entry below this position of the sender's log has arrived, and none was refused.
        self.cursor = 0
        # Where these entries are: the gathered part of a snapshot, or None for the model itself.
        self.staging = staging
        self.carried = 0  # bytes received since the last commit
        self.supplied_s = -inf  # when a frame last brought mostly new data (monotonic)
        # The pieces of a large update that have arrived, and its position in the sender's log.
        self.pieces = bytearray()
        self.pieces_at = 0
        self._log = ref(model.log)
        self._joins = model.joins

    def belongs_to(self, model: Scuttlebutt | None) -> bool:
        """Return False if the model was replaced or joined since, which may remove entries."""
        return model is not None and self._log() is model.log and self._joins == model.joins


@dataclass(slots=True)
class Transfers:
    """The transfers with one run of one peer, by model. The sessions of its link update them."""

    incarnation: bytes
    outgoing: dict[str, Outgoing] = field(default_factory=dict)
    incoming: dict[str, Incoming] = field(default_factory=dict)
    linked_s: float = 0.0  # when the peer was last seen linked (monotonic)
    window: Window | None = None  # that of the latest link

    def begin_link(self, window: Window) -> None:
        """Let the window of a new link follow the last one, if a transfer is to go on."""
        if self.window is not None and any(each.carried for each in self.outgoing.values()):
            window.follow(self.window)
        self.window = window


class TransferTable:
    """The transfers of one node with all its peers."""

    def __init__(self) -> None:
        self._peers: dict[NodeId, Transfers] = {}  # the one that linked last comes last
        self._now_s = 0.0

    def with_peer(self, peer: Hello, now_s: float) -> Transfers:
        """Return the transfers for a new link."""
        transfers = self._peers.pop(peer.node_id, None)
        if transfers is None or transfers.incarnation != peer.incarnation:
            transfers = Transfers(peer.incarnation)
        transfers.linked_s = now_s
        self._peers[peer.node_id] = transfers
        return transfers

    def clear(self) -> None:
        """Start all transfers again. The caller closes the links."""
        self._peers.clear()

    def forget(self, node_id: NodeId) -> None:
        """Forget the transfers with a peer that is gone for good, so that none waits for them."""
        self._peers.pop(node_id, None)

    def unfinished(self, node_id: NodeId) -> int:
        """Return how many bytes the transfers with a peer that are not complete have carried."""
        if (transfers := self._peers.get(node_id)) is None:
            return 0
        sent = sum(transfer.carried for transfer in transfers.outgoing.values())
        return sent + sum(transfer.carried for transfer in transfers.incoming.values())

    def is_awaited(self, node_id: NodeId | None) -> bool:
        """Return whether a transfer with a peer is half done, and has not lost its lead yet."""
        if node_id is None or not self.unfinished(node_id):
            return False
        return self._now_s < self._peers[node_id].linked_s + LEAD_S

    def furthest(self) -> NodeId | None:
        """Return the peer whose unfinished transfers have carried most, if there are any."""
        return max(filter(self.unfinished, self._peers), key=self.unfinished, default=None)

    def is_second(self, node_id: NodeId, name: str) -> bool:
        """Decide whether a transfer gives way to one for the same site that has come further.

        One that gives way itself does not count, or they would overtake each other by trickles.
        """
        transfers = self._peers.get(node_id)
        ours = transfers.outgoing.get(name) if transfers else None
        if ours is None:
            return False
        ours.gives_way = any(
            (other := rival.outgoing.get(name)) is not None
            and other.carried > 0
            and not other.gives_way
            and not other.site.isdisjoint(ours.site)
            and (other.carried, other_id) > (ours.carried, node_id)
            and self._now_s < rival.linked_s + LEAD_S
            for other_id, rival in self._peers.items()
        )
        return ours.gives_way

    def leader(self, name: str, before_s: float) -> NodeId | None:
        """Return the supplier that has come furthest, if it has paused since `before_s`.

        It loses its lead after LEAD_S.
        """
        supplied = [
            (transfer.carried, transfer.supplied_s, node_id)
            for node_id, transfers in self._peers.items()
            if (transfer := transfers.incoming.get(name)) is not None
            if transfer.carried and self._now_s < transfer.supplied_s + LEAD_S
        ]
        _, supplied_s, node_id = max(supplied, default=(0, inf, None))
        return node_id if supplied_s < before_s else None

    def needed_from(self, name: str, *, is_urgent: bool = False) -> float:
        """Return the position from which collecting tombstones may make a snapshot start again.

        If space is short, which `is_urgent` says, only a brief outage is waited for.
        """
        since_s = self._now_s - (LEAD_S if is_urgent else HOLD_S)
        recent = (t.outgoing.get(name) for t in self._peers.values() if since_s < t.linked_s)
        return min((each.began_at for each in recent if each and each.is_snapshot), default=inf)

    def maintain(
        self, linked: Collection[NodeId], models: Mapping[str, Scuttlebutt], now_s: float
    ) -> None:
        """Free what can't be resumed, and bound the rest (I7). Call it about once a second.

        Of the snapshots of a model that peers without a link have begun, the largest is kept.
        """
        self._now_s = now_s
        largest: dict[str, tuple[int, Transfers]] = {}
        for node_id, transfers in self._peers.items():
            if node_id in linked:
                transfers.linked_s = now_s
            for name, transfer in list(transfers.incoming.items()):
                if not transfer.belongs_to(models.get(name)):
                    del transfers.incoming[name]
                elif transfer.staging is not None and node_id not in linked:
                    rivals = [(transfer.staging.log.live, transfers)]
                    rivals += [largest[name]] if name in largest else []
                    *smaller, largest[name] = sorted(rivals, key=lambda rival: rival[0])
                    for _, other in smaller:
                        del other.incoming[name]
        unlinked = [node_id for node_id in self._peers if node_id not in linked]
        for index, node_id in enumerate(reversed(unlinked)):
            transfers = self._peers[node_id]
            if index >= PEERS_MAX or not (transfers.outgoing or transfers.incoming):
                del self._peers[node_id]
