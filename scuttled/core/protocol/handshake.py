"""Handshake: which nodes may talk to each other, and which must rejoin first.

*The channel.* TLS proves that the peer has a private key. Without `[tls]` that is the node's own
key, so the channel knows the node before the first message. With `[tls]` it is the key of a
certificate, and the node signs the digest of that certificate with its own key (PROOF, before
HELLO): a node keeps its identity when its certificate is renewed.

*The floor.* A model's floor is the clock up to which its node has collected tombstones. A peer
that does not cover all of it may hold something that such a tombstone had deleted, and would bring
it back. Both ends compare the two CLOCKs of a session and reach the same conclusion.
"""

from collections.abc import Callable
from typing import Literal, NamedTuple

from scuttled.core.protocol.messages import Admission, ClockMessage, Code, Hello
from scuttled.core.replica.folds import NO_FOLDS, Folds
from scuttled.core.replica.update import NodeId, Source
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import RemoteProtocolError, ScuttledError

# --- what the stream proves ---


class PeerCertificate(NamedTuple):
    """A PKI certificate that the other end has shown. TLS has proven that it holds the key."""

    digest: bytes  # SHA-256 of the certificate, 32 bytes
    key_digest: bytes  # of its public key, 32 bytes: does not change at a renewal
    # Why the certificate is invalid, as a sentence for both ends; "" if it is valid.
    fault: str = ""
    # The same for a node of the given name, which the certificate may not cover.
    misnamed: Callable[[str], str] = lambda name: ""


class Channel(NamedTuple):
    """What a stream proves about the node at the other end."""

    encrypted: bool = False
    local: bool = False  # both ends are on this machine, so the network can't read it
    key: bytes = b""  # Ed25519 key of that node, 32 bytes; b"": not proven
    certificate: PeerCertificate | None = None  # if set, a PROOF tells the node's key
    own_certificate: bytes = b""  # digest of the PKI certificate that this end has shown, if any
    # Verified admissions that lead from a member towards `key`, if this node did not know that key.
    chain: tuple[Admission, ...] = ()

    def has_same_key(self, other: "Channel") -> bool:
        """Return whether both channels have proven the same key, so that they may reach one node.

        With certificates, the keys of these are compared: the node's own key follows later, in a
        PROOF.
        """
        if self.certificate is None or other.certificate is None:
            return self.key == other.key
        return self.certificate.key_digest == other.certificate.key_digest

    @property
    def is_plaintext(self) -> bool:
        """True if others on the network can read and change the messages."""
        return not (self.encrypted or self.local)


PLAIN = Channel()


class Ends(NamedTuple):
    """The addresses of both ends of a stream, as this node sees them; "" if not known."""

    remote: str = ""  # address of the other end, which our HELLO reports to it
    local: str = ""  # this machine's own address at which the stream ends
    dialled: str = ""  # the resolved address that this node dialled


UNKNOWN = Ends()


# --- who may talk to whom ---


class Refusal(ScuttledError):
    """Rejects a link or a model. The peer receives the code and the message."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.reason = code


class UnknownKey(Refusal):
    """The peer's key is not known to be a member's. A chain of admissions may still show that."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.KEY, message)


class DuplicateId(Refusal):
    """The other node has our id and was started first, so this node has to take another id."""

    def __init__(self, node_id: NodeId, message: str) -> None:
        super().__init__(Code.AFRESH, message)
        self.node_id = node_id


def check_proven(channel: Channel, theirs: Hello) -> None:
    """Check the certificate that the peer has shown, if any.

    Raises Refusal if it is invalid, does not cover the name of the peer, or came without a PROOF of
    the node's key.
    """
    certificate = channel.certificate
    if certificate is None:
        return
    if fault := certificate.fault or certificate.misnamed(theirs.name):
        raise Refusal(Code.CERTIFICATE, fault)
    if not channel.key:
        raise Refusal(
            Code.CERTIFICATE,
            f"{theirs.name} shows a certificate but does not prove its node key",
        )


def check_hello(ours: Hello, theirs: Hello, max_skew_ms: int) -> None:
    """Raise Refusal if the two nodes may not be linked. The message makes sense at both ends."""
    if theirs.cluster != ours.cluster:
        raise Refusal(
            Code.CLUSTER, f"'{theirs.cluster}' and '{ours.cluster}' are different clusters"
        )
    if max(ours.oldest, theirs.oldest) > min(ours.newest, theirs.newest):
        raise Refusal(
            Code.VERSION,
            f"no common protocol: {theirs.name} speaks {theirs.oldest} to {theirs.newest}, "
            f"{ours.name} {ours.oldest} to {ours.newest}",
        )
    if theirs.node_id == ours.node_id:
        if theirs.incarnation == ours.incarnation:
            raise Refusal(Code.SELF, "that address is this node")
        message = _describe_duplicate(ours, theirs)
        if (ours.began_ms, ours.incarnation) > (theirs.began_ms, theirs.incarnation):
            raise DuplicateId(
                ours.node_id, f"{message}; {ours.name} started later and takes another id"
            )
        raise Refusal(Code.TWIN, f"{message}; {theirs.name} started later and must take another id")
    skew = theirs.wall_ms - ours.wall_ms
    if abs(skew) > max_skew_ms or SKEWED in theirs.features:
        direction = "ahead of" if skew > 0 else "behind"
        raise Refusal(
            Code.SKEW,
            f"the clock of {theirs.name} is {abs(skew) / 1000:.1f} s {direction} that of "
            f"{ours.name} (allowed: {max_skew_ms / 1000:.0f} s)",
        )


# Features of a HELLO: the sender accepts no updates, or sends none.
SEND_ONLY = "send-only"
RECEIVE_ONLY = "receive-only"
# Feature: the sender knows Code.DONE.
DONE = "done"
# Feature: the sender refuses the receiver for its wall clock, even if the skew looks small there.
SKEWED = "skewed"


def directions(ours: Hello, theirs: Hello) -> tuple[bool, bool]:
    """Return whether updates go out on this link, and whether they come in."""
    return (
        RECEIVE_ONLY not in ours.features and SEND_ONLY not in theirs.features,
        SEND_ONLY not in ours.features and RECEIVE_ONLY not in theirs.features,
    )


def replacement_reason(old: Hello, new: Hello) -> tuple[Code, str]:
    """Return the code and message with which the older of two links of one node id is closed.

    A new incarnation normally means that the node was restarted, so the old link is dead. But a
    restart never makes a node begin earlier. If the node on the old link began later, it is another
    node with the same id, and has to take a new one.
    """
    if old.incarnation != new.incarnation and old.began_ms > new.began_ms:
        return (
            Code.TWIN,
            f"{_describe_duplicate(new, old)}; {old.name} started later and must take another id",
        )
    return Code.DUPLICATE, "replaced by another link"


def _describe_duplicate(first: Hello, second: Hello) -> str:
    return (
        f"two live nodes have the id {first.node_id.hex()}: {first.name} and {second.name} "
        "(was a state directory copied?)"
    )


def lies_below(clock: ClockMessage, other: ClockMessage, folds: Folds) -> bool:
    """Return whether the sender of `clock` may hold entries whose deletion the other end forgot."""
    covered = Clock(clock.times, folds)
    covered.merge(clock.folded.items())
    return not covered.covers_all(other.floor.items())


def check_floor(clock: Clock, floor: dict[Source, int], model: str) -> None:
    """Raise RemoteProtocolError if a clock does not cover the floor of its own state.

    A node that joined such a state would lie below its own floor, and so would every node that
    takes it from there. Each of them would wait for the other's RESET for ever.
    """
    if not clock.covers_all(floor.items()):
        raise RemoteProtocolError(
            f"invalid RESET of model '{model}': its clock is below its own floor"
        )


def rejoining_end(
    ours: ClockMessage, theirs: ClockMessage, folds: Folds = NO_FOLDS
) -> Literal["us", "peer"] | None:
    """Return which end has to join the other's state, if any. Both ends agree on it.

    It is the end below the other's floor. If each lies below the other's, the smaller state goes
    first, and the other end follows in the next round.
    """
    we_are_below = lies_below(ours, theirs, folds)
    peer_is_below = lies_below(theirs, ours, folds)
    if we_are_below and peer_is_below:  # their floors differ: no end lies below its own floor
        we_are_below = _cluster_rank(ours) < _cluster_rank(theirs)
    if we_are_below:
        return "us"
    return "peer" if peer_is_below else None


def _cluster_rank(clock: ClockMessage) -> tuple[int, int, list[tuple[int, Source]]]:
    """Return the key by which two states are compared, as all releases compute it."""
    floor = sorted(((time, source) for source, time in clock.floor.items()), reverse=True)
    return clock.members, clock.size, floor


def replaces_link(new_dialled: str, old_dialled: str, *, restarted: bool, smaller: bool) -> bool:
    """Return whether a new link between two nodes replaces the old one.

    `new_dialled` and `old_dialled` are the addresses that this node dialled, or "" if the peer
    dialled. `restarted` means that the peer was restarted since, so that the old link is dead.
    `smaller` means that our node id is the smaller one.

    If both nodes dialled, both keep the link that the smaller id has dialled. If one node dialled
    twice, it decides: it keeps its old link, and the other end receives nothing on the new one
    unless the dialler has chosen it.
    """
    if restarted:
        return True
    if bool(new_dialled) == bool(old_dialled):
        return not new_dialled
    return bool(new_dialled) == smaller
