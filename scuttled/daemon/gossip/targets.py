"""Targets of a node, and the peers to which they lead.

A *target* is what was configured, saved or joined: a name, an address, a Unix socket. A *peer* is
one address to which it leads at this moment: a name with three addresses has three peers. The
dialer records its results here, and `status` and `peers` display them.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial

import trio

from scuttled.api.status import PeerState
from scuttled.core.node.node import Node
from scuttled.core.protocol.handshake import DONE
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import TLS, Code, Hello
from scuttled.core.replica.update import NodeId
from scuttled.core.trust.invitations import Invitation
from scuttled.system.wakeup import Wakeup
from scuttled.util.address import parse_address
from scuttled.util.report_once import ReportOnce

TARGETS_MAX = 512
PEERS_MAX = 512  # of all targets
CHOSEN_MAX = 512  # members chosen by the overlay whose last results are remembered

# Origins of targets.
CONFIGURED = ""
INVITED = "invited"  # until it is joined
JOINED = "joined"  # by a command, since the start
SAVED = "saved"  # known from an earlier run: one way into the cluster among others


class DialMode(Enum):
    """How to dial a peer, according to its last refusal."""

    DEFAULT = auto()  # as the configuration says
    TLS = auto()  # it has refused a connection that was not encrypted
    TLS_BY_KEY = auto()  # it has refused the certificate of this node, but knows its key
    # It has refused the key of this node. With `--insecure` it may learn that key on a link that is
    # not encrypted.
    PLAINTEXT = auto()


@dataclass(slots=True, eq=False)
class Peer:
    """An address that is dialled, and the results. Only `enter` changes its state:

    any state   -> UP                    a link is up, whichever end has dialled
    any state   -> SELF, FULL, REFUSED   a dial had this result
    any state   -> DOWN, or NEVER        a dial failed or its link ended; NEVER before a first link
    NEVER       -> DOWN                  a link ended that the peer had dialled
    all but UP  -> CONNECTING            an invitation makes the results so far obsolete
    """

    # The address at which it is dialled, after a name was looked up.
    address: str
    # The name that is displayed: the address as configured, if it leads to this peer only.
    label: str = ""
    state: PeerState = PeerState.CONNECTING
    # Why the last dial has failed, and what to do about it. Both are "" while it is linked.
    reason: str = ""
    hint: str = ""
    # The link of the last dial was refused with this code, at this wall-clock time.
    refusal: int | None = None
    refused_ms: int = 0
    is_new: bool = False  # at that refusal, the peer had no data of users and no cluster
    # The reason that was logged last. Reasons that differ only in numbers count as the same.
    failures: ReportOnce[str] = field(
        default_factory=lambda: ReportOnce(partial(re.sub, "[0-9.]+", ""), limit=1)
    )
    # The daemon that has answered there, from its last HELLO. The id is None if there was none.
    node_id: NodeId | None = None
    incarnation: bytes = b""
    name: str = ""
    version: str = ""
    accepts_tls: bool = False
    is_program: bool = False
    # When a link to it was last up, as wall-clock time. None if there was none.
    seen_ms: int | None = None
    mode: DialMode = DialMode.DEFAULT
    # The member that the overlay has chosen to dial here. The peer is then part of no target.
    chosen: NodeId | None = None
    # Whether this node needs the link although the peer has enough. Sent with the next dial.
    is_needed: bool = False
    # True from a `join` until the next dial begins, or for `unresolved` until a look-up fails.
    # Results from before that do not answer the `join`.
    is_due: bool = False
    # The attempt to connect that is under way, if there is one.
    connecting: trio.CancelScope | None = None
    # The link that the dial has opened, until it ends.
    link: Link | None = None
    # Woken when there is a reason to dial the peer now, or to stop dialling it.
    wakeup: Wakeup = field(default_factory=Wakeup)

    @property
    def is_busy(self) -> bool:
        """Whether the peer is being dialled, or linked by that dial."""
        return self.connecting is not None or self.link is not None

    @property
    def was_reached(self) -> bool:
        """Whether a daemon has ever answered there, even by a refusal, or it was this node."""
        has_answered = self.seen_ms is not None or self.node_id is not None
        return has_answered or self.state in (PeerState.SELF, PeerState.REFUSED)

    def on_connected(self, hello: Hello) -> None:
        """Record which daemon has answered."""
        self.node_id = hello.node_id
        self.incarnation = hello.incarnation
        self.name = hello.name
        self.version = hello.version
        self.accepts_tls = TLS in hello.features
        self.is_program = DONE in hello.features

    def enter(self, state: PeerState, reason: str = "", hint: str = "") -> None:
        """Change the state. `reason` says why there is no link, and `hint` what helps."""
        is_never = state == PeerState.DOWN and self.seen_ms is None
        self.state = PeerState.NEVER if is_never else state
        self.reason, self.hint, self.refusal, self.is_new = reason, hint, None, False
        if not reason:
            self.failures.keep([])

    def mark_link_lost(self, seen_ms: int) -> None:
        """Record that a link to the peer has ended, which was up until `seen_ms`."""
        self.seen_ms = seen_ms
        if self.state == PeerState.NEVER:
            self.enter(PeerState.DOWN, self.reason, self.hint)

    def retry(self, message: str) -> None:
        """Discard the results so far, and end an attempt that is under way."""
        if self.state != PeerState.UP:
            self.enter(PeerState.CONNECTING)
            if self.link is None or not self.link.up:
                self.end(Code.AFRESH, message)

    def end(self, code: Code, message: str) -> None:
        """End what is left of the last dial: the attempt to connect, or the link."""
        if self.connecting is not None:
            self.connecting.cancel()
        if self.link is not None:
            self.link.close(code, message)


@dataclass(slots=True, eq=False)
class Target:
    """A target of the dialer, and the peers that it leads to now."""

    text: str
    origin: str = CONFIGURED
    # The addresses that the last look-up has found. Each has a peer, except those beyond PEERS_MAX.
    addresses: frozenset[str] = frozenset()
    # By address. A peer whose address was not found again stays until its link ends.
    peers: dict[str, Peer] = field(default_factory=dict)
    left_out: int = 0  # number of addresses beyond PEERS_MAX
    # Displayed while there are no peers. Its reason is that of the last look-up that failed.
    unresolved: Peer = field(init=False)
    # The invitation by which to join the target; None after that.
    invitation: Invitation | None = None
    # Whether it was joined by an invitation, and is dialled by TLS only.
    encrypted: bool = False
    # Cancelled when the target is not to be dialled any more.
    dialling: trio.CancelScope = field(default_factory=trio.CancelScope)
    # Woken when the name should be looked up again.
    look_up_wakeup: Wakeup = field(default_factory=Wakeup)

    def __post_init__(self) -> None:
        self.unresolved = Peer(self.text, self.text)

    @property
    def texts(self) -> tuple[str, ...]:
        """All addresses at which it may be found."""
        return self.invitation.addresses if self.invitation is not None else (self.text,)

    @property
    def is_removed(self) -> bool:
        """Whether the target is no longer dialled."""
        return self.dialling.cancel_called

    def invite(self, invitation: Invitation) -> None:
        """Join the target by an invitation. From now on it is dialled by TLS only."""
        self.invitation = invitation
        self.encrypted = True
        for peer in self.peers.values():  # earlier refusals do not concern the invitation
            peer.retry("an invitation is available now")
            if peer.link is not None and peer.link.up and not peer.link.channel.encrypted:
                peer.link.close(Code.AFRESH, "reconnecting with encryption")
        self.dial_now()

    def dial_now(self) -> None:
        """Look the target up and dial its peers without a pause, since a `join` waits for that."""
        for peer in (self.unresolved, *self.peers.values()):
            peer.is_due = True
            peer.wakeup.wake()
        self.look_up_wakeup.wake()

    def part(self, message: str) -> None:
        """Stop dialling the target, and close the links that were opened for it."""
        self.dialling.cancel()
        for peer in self.peers.values():
            peer.end(Code.LEAVING, message)

    def label_peers(self) -> None:
        """Set the displayed names. A target's only peer has the name that was configured."""
        for peer in self.peers.values():
            use_text = len(self.peers) == 1 or peer.address == self.text
            peer.label = self.text if use_text else f"{peer.address} ({self.text})"


@dataclass(frozen=True, slots=True)
class Join:
    """A join by invitation that is not done: it is pending, or was refused."""

    invitation: Invitation
    merge: bool = False  # it may merge two clusters
    # The id of the invitation that was configured when it began, or "". Another one replaces it.
    configured: str = ""
    refusal: str = ""  # why it is no longer tried; "" while it is pending

    @property
    def address(self) -> str:
        """The address by which it is displayed."""
        return self.invitation.addresses[0]

    @property
    def summary(self) -> str:
        if self.refusal:
            return f"the invitation from {self.address} was refused: {self.refusal}"
        return f"the join by the invitation from {self.address} is pending"


class Targets:
    """The targets of one node, by their address in its normal form."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._targets: dict[str, Target] = {}
        self._chosen: dict[NodeId, Peer] = {}  # at most CHOSEN_MAX

    def __len__(self) -> int:
        return len(self._targets)

    def __iter__(self) -> Iterator[Target]:
        return iter(self._targets.values())

    def add(self, text: str, origin: str = CONFIGURED) -> Target:
        """Add a target. `Dialer.add` also begins to dial it."""
        target = Target(text, origin)
        self._targets[normalize(text)] = target
        return target

    def mark_joined(self, target: Target, peer: Peer) -> None:
        """Record that a target was joined by its invitation.

        If it is not configured, it is named after the address at which its inviter was found,
        unless that is another target.
        """
        target.invitation = None
        if target.origin == INVITED and self.find(peer.address) in (None, target):
            self.remove(target.text)
            target.text = target.unresolved.address = target.unresolved.label = peer.address
            self._targets[normalize(peer.address)] = target
            target.label_peers()

    def find(self, text: str) -> Target | None:
        """Return the target with an address, however that is written."""
        return self._targets.get(normalize(text))

    def remove(self, text: str) -> Target | None:
        """Remove and return a target. Returns None if there is none with that address."""
        return self._targets.pop(normalize(text), None)

    def peer_for_member(self, node_id: NodeId, name: str) -> Peer:
        """Return the peer for a member that the overlay has chosen to dial.

        The peer keeps the results of the previous dial.
        """
        peer = self._chosen.pop(node_id, None)
        # If it is busy, its link is to another node, which has taken the member's address.
        if peer is None or peer.is_busy:
            peer = Peer("", node_id=node_id, chosen=node_id)
        # Drop the idle peers that were chosen longest ago, to stay within the limit.
        for other_id, other in list(self._chosen.items()):
            if len(self._chosen) < CHOSEN_MAX:
                break
            if not other.is_busy:
                del self._chosen[other_id]
        peer.name = name
        self._chosen[node_id] = peer
        return peer

    def set_addresses(self, target: Target, addresses: Iterable[str]) -> list[Peer]:
        """Set the addresses to which a target leads now. Returns the new peers.

        A peer whose address is gone is woken. Its task removes it, unless it is linked.
        """
        current = list(dict.fromkeys(addresses))
        target.addresses = frozenset(current)
        for address, peer in target.peers.items():
            if address not in target.addresses:
                peer.wakeup.wake()
        capacity = max(0, PEERS_MAX - sum(len(other.peers) for other in self))
        unknown = [address for address in current if address not in target.peers]
        target.left_out = max(0, len(unknown) - capacity)
        new = {address: Peer(address) for address in unknown[:capacity]}
        target.peers.update(new)
        target.label_peers()
        if current:
            target.unresolved.enter(target.unresolved.state)  # clears the reason
        return list(new.values())

    def remove_peer(self, target: Target, peer: Peer) -> None:
        """Remove a peer at an address to which the target no longer leads."""
        target.unresolved.seen_ms = peer.seen_ms or target.unresolved.seen_ms
        del target.peers[peer.address]
        target.label_peers()

    # --- display ---

    def wanted(self) -> list[Target]:
        """Return the targets whose peers are missed when they are down.

        While this node has links, a saved target is not missed: its machine may be gone for ever.
        """
        has_links = bool(self._node.links)
        return [
            target
            for target in self
            if not (has_links and target.origin == SAVED)
            or any(peer.node_id in self._node.links for peer in target.peers.values())
        ]

    def peers(self) -> Iterator[Peer]:
        """Yield the peers of all targets, as they are displayed."""
        for target in self:
            yield from self.displayed_peers(target)

    def displayed_peers(self, target: Target) -> list[Peer]:
        """Return the peers of a target as they are displayed, or `unresolved` if it has none.

        A machine often has an address of a family by which no other machine can reach it. If all
        peers of the other family are linked, such an address is not displayed, unless it was
        reached before.
        """
        peers = list(target.peers.values())
        if not peers:
            return [target.unresolved]
        unneeded = set()  # address families
        for family in {_family(peer) for peer in peers}:
            others = [peer for peer in peers if _family(peer) != family]
            if others and all(p.state == PeerState.SELF or self.is_linked(p) for p in others):
                unneeded.add(family)
        return [peer for peer in peers if _family(peer) not in unneeded or peer.was_reached]

    def is_linked(self, peer: Peer) -> bool:
        """Return whether this node is linked with the daemon that answered at the peer's address.

        The incarnation is compared, too, because another daemon may have the same id.
        """
        link = self._node.links.get(peer.node_id) if peer.node_id is not None else None
        hello = link.peer if link is not None else None
        return hello is not None and hello.incarnation == peer.incarnation

    # --- peers of links ---

    def all_peers(self) -> Iterator[Peer]:
        """Yield all peers that are dialled, including those that the overlay has chosen."""
        for target in self:
            yield from target.peers.values()
        yield from self._chosen.values()

    def peer_of(self, link: Link) -> Peer | None:
        """Return the peer whose dial has led to the link."""
        return next((peer for peer in self.all_peers() if peer.link is link), None)

    def leading_to(self, link: Link) -> Iterator[tuple[Target, Peer]]:
        """Yield the peers that lead to the other end of a link that is or was up."""
        if link.up and link.peer is not None:
            for target in self:
                for peer in target.peers.values():
                    if peer.node_id == link.peer.node_id:
                        yield target, peer


def normalize(text: str) -> str:
    """Return an address in its normal form: `db1` and `db1:7960` are the same."""
    return str(parse_address(text))


def _family(peer: Peer) -> str:
    return "IPv6" if peer.address.startswith("[") else "IPv4"
