"""Screening: a node that was away asks several members for `_keys` before it trusts any of them.

One of its peers may have been expelled meanwhile. If that link came up first, the node would accept
its writes and pass them on, and the cluster can't reject what a member has accepted. So the first
links after a start, or after a time without links, begin paused (protocol/exchange). Each peer
sends the rows of `_keys` that this node lacks, and nothing is merged yet: an expelled node could
use them to admit a new key.

The pause ends when ANSWERS peers have answered, or all that there are, or after SCREENING_S. Links
to peers that an answer expels are resumed last. By then the expulsion is merged, and has closed
them. Answers only decide this order, so they need no verification here.

A peer that has shown a chain (see trust) may have joined and been expelled while this node was
away, and then this node can't know whom else to ask. So its link waits for ANSWERS peers, or for
the whole time. It is also resumed last if an answer expels a signer and lacks its admission.

The time limit keeps the node available while the others are down. It is also the window that
remains: see docs/reference/security.md.

A node does not wait for a member that it had found down more than `forget_after` ago. One that has
caught up does not ask before it links with a new machine that has an invitation.
"""

from collections.abc import Callable, Iterator, Mapping
from math import inf

from scuttled.core.membership.membership import Membership
from scuttled.core.protocol.exchange import Pause
from scuttled.core.protocol.link import SILENCE_S, Link
from scuttled.core.protocol.messages import Code, Delta, Reset
from scuttled.core.replica.change import SLOT_AT, parse
from scuttled.core.replica.update import NodeId
from scuttled.core.trust.trust import KEYS, Statement, Trust, read_statement, statement_of
from scuttled.errors import RemoteProtocolError
from scuttled.util.instant import Instant

SCREENING_S = 3.0
ANSWERS = 3  # so that two machines that were expelled together can't vouch for each other


class Screening:
    """Pauses the first links of one node, and resumes them."""

    def __init__(self, trust: Trust, members: Membership, links: Mapping[NodeId, Link]) -> None:
        self._trust = trust
        self._key_of = trust.key_of
        self._unconfirmed = trust.unconfirmed
        self._members = members
        self._links = links
        # Returns whether a configured peer is being dialled for the first time. The dialer sets it.
        self.is_dialling: Callable[[], bool] = lambda: False
        # When the pause ends at the latest (monotonic). None if new links are not paused.
        self._until_s: float | None = None

    @property
    def is_active(self) -> bool:
        return self._until_s is not None

    def _key(self, link: Link) -> bytes:
        """Return the key by which a peer could be expelled. Programs have none."""
        return link.channel.key or self._key_of(link.peer_id) or b""

    def _keyed_links(self) -> list[Link]:
        return [link for link in self._links.values() if link.ended is None and self._key(link)]

    def on_link(self, link: Link, *, is_current: bool = False) -> None:
        """Pause a link that is about to come up, unless this node is in touch with its cluster.

        `is_current` is True if the node has caught up in this run, or has begun it alone.
        """
        now = link.received_at
        if not self._key(link):
            return
        if self._until_s is None:
            # A machine that is no member yet has come by an invitation, or from this machine.
            is_newcomer = link.peer_id not in self._members.known and not link.channel.certificate
            has_chain = bool(self._unconfirmed(link.channel))
            if is_current and is_newcomer and not has_chain:
                return
            # After a machine has slept, only the wall clock shows that its links are dead.
            ages_ms = [now.wall_ms - other.received_at.wall_ms for other in self._keyed_links()]
            if min(ages_ms, default=inf) < SILENCE_S * 1000 and (is_current or not has_chain):
                return
            if not self._expects_more([link], now):
                return
            self._until_s = now.mono_s + SCREENING_S
        link.exchange.pause = Pause(KEYS, lambda: self.check(link.received_at), [])

    def _expects_more(self, answered: list[Link], now: Instant) -> bool:
        """Return whether there are other peers to wait for."""
        if len(answered) >= ANSWERS:
            return False
        if any(self._unconfirmed(link.channel) for link in answered):
            return True
        # A node that has lost its database knows the keys of the members, but not their rows.
        keys = {self._trust.key, *map(self._key, answered)}
        if self._members.blank is not None and not self._trust.members <= keys:
            return True
        others = {member.node_id for member in self._members.others(now.wall_ms)}
        others -= {link.peer_id for link in answered}
        return any(map(self._key_of, others)) or self.is_dialling()

    def end(self, now: Instant) -> None:
        """Resume the links now."""
        if self._until_s is not None:
            self._until_s = now.mono_s
            self.check(now)

    def check(self, now: Instant) -> None:
        """Resume the links if enough peers have answered, or if the time is over."""
        if self._until_s is None:
            return
        paused = [link for link in self._links.values() if link.exchange.pause and not link.ended]
        if now.mono_s < self._until_s:
            answered = [link for link in paused if link.peer and _has_answered(link)]
            if len(answered) < len(paused) or self._expects_more(answered, now):
                return
        self._until_s = None

        # If two peers have expelled each other, the one that was expelled first comes last.
        expelled_ms: dict[bytes, float] = {}
        chains = [each for link in paused for each in self._unconfirmed(link.channel)]
        for link in paused:
            answer = {statement.slot: statement for statement in _statements(link)}
            # The admissions that this peer does not know fall with their signers.
            unknown = [each for each in chains if statement_of(each).slot not in answer]
            for statement in answer.values():
                if statement.kind == "expel":
                    admitted = [each.key for each in unknown if each.signer == statement.key]
                    for key in (statement.key, *admitted):
                        expelled_ms[key] = min(expelled_ms.get(key, inf), statement.at_ms)

        def expelled_at(link: Link) -> float:
            certificate = link.channel.certificate
            keys = [self._key(link), *([certificate.key_digest] if certificate else ())]
            keys += [admission.key for admission in self._unconfirmed(link.channel)]
            return min(expelled_ms.get(key, inf) for key in keys)

        for link in sorted(paused, key=expelled_at, reverse=True):
            if link.ended is None:
                try:
                    link.exchange.resume(now)
                except RemoteProtocolError as error:
                    link.close(Code.PROTOCOL, error.message)


def _answers(link: Link) -> list[Delta | Reset]:
    """Return the messages with rows of `_keys` that the peer of a paused link has sent."""
    assert link.exchange.pause is not None
    kept = link.exchange.pause.kept
    return [m for m in kept if isinstance(m, Delta | Reset) and m.model == KEYS]


def _has_answered(link: Link) -> bool:
    """Return whether the peer has sent all rows of `_keys` that this node lacks."""
    session = link.exchange.sessions.get(KEYS)
    if session is not None and session.receiver.complete:  # its CLOCK shows nothing new
        return True
    return any((m.commit if isinstance(m, Delta) else m.end) is not None for m in _answers(link))


def _statements(link: Link) -> Iterator[Statement]:
    for message in _answers(link):
        for source, records in message.runs:
            for record in records:
                if len(record) > SLOT_AT and (statement := read_statement(parse(record, source))):
                    yield statement
