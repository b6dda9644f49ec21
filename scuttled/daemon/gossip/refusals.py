"""Refusals: which members do not accept this node, whichever end has dialled.

A member that refuses this node is running, whatever its row says. Without this record, a member
that was stopped before would just seem to stay off, and an expelled node would blame the others.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from scuttled.core.node.node import Node
from scuttled.core.notices import Problem
from scuttled.core.protocol.host import End
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import Code
from scuttled.core.replica.signatures import id_of_key
from scuttled.core.replica.update import NodeId
from scuttled.daemon.gossip.targets import Peer
from scuttled.util.instant import Instant
from scuttled.util.units import format_names, natural_key

CODES = (Code.EXPELLED, Code.KEY, Code.CERTIFICATE, Code.CLUSTER, Code.VERSION)  # the worst first
CURRENT_S = 150.0  # a member that still refuses this node has been dialled again by then


class _Refused(NamedTuple):
    end: End
    at_s: float


class Refusals:
    """The latest refusal by each member, until a link with it comes up."""

    def __init__(self, node: Node, hints: Mapping[Code, str]) -> None:
        self._node = node
        self._hints = hints
        self._latest: dict[NodeId, _Refused] = {}  # of members only

    def on_link_up(self, link: Link) -> None:
        self._latest.pop(link.peer_id, None)

    def on_link_down(self, link: Link, dialled: Peer | None) -> None:
        """Record a refusal, if that has ended the link. `dialled` is the peer of our own dial."""
        end, node = link.ended, self._node
        if end is None or not end.by_peer or end.code not in CODES:
            return
        if end.code == Code.EXPELLED and node.trust is not None:
            node.trust.note_expelled(link.channel)
        known = node.members.known
        self._latest = {n: refused for n, refused in self._latest.items() if n in known}
        if (node_id := self._other_end(link, dialled)) is not None and node_id in known:
            self._latest[node_id] = _Refused(end, link.received_at.mono_s)

    def _other_end(self, link: Link, dialled: Peer | None) -> NodeId | None:
        """Return the node that has refused a link. It may not have sent a HELLO."""
        if link.channel.key:
            return id_of_key(link.channel.key)
        if link.peer is not None:
            return link.peer_id
        # Another cluster may have taken over the address of a member.
        if dialled is None or (link.ended is not None and link.ended.code == Code.CLUSTER):
            return None
        members = self._node.members.known.values()
        there = (member.node_id for member in members if dialled.address in member.addresses)
        return dialled.node_id or next(there, None)

    def problems(self, now: Instant) -> Iterator[Problem]:
        """Yield a problem if this node was expelled, or is refused by members that it misses."""
        node = self._node
        has_links = any(not link.is_program for link in node.links.values())
        refusing: list[tuple[str, End]] = []
        for node_id, (end, at_s) in self._latest.items():
            member = node.members.known.get(node_id)
            if member is None or node_id in node.links or now.mono_s - at_s > CURRENT_S:
                continue
            # A member that is reached through others is about to learn of this node from them.
            is_reached = has_links and node.failure_detector.state_of(member, now.wall_ms) == "seen"
            if not is_reached:
                refusing.append((member.name, end))

        worst = min((end for _, end in refusing), key=lambda e: CODES.index(e.code), default=None)
        if worst is not None and worst.code == Code.EXPELLED:
            yield Problem("refused", f"this node is refused: {worst.text}", self._hints[worst.code])
        elif node.trust is not None and (names := node.trust.excluding_members()):
            names.sort(key=natural_key)
            message = f"this node was expelled from its cluster, according to {format_names(names)}"
            yield Problem("refused", message, self._hints[Code.EXPELLED])
        elif worst is not None:
            names = sorted((name for name, _ in refusing), key=natural_key)
            message = f"this node is refused by {format_names(names)}: {worst.text}"
            yield Problem("refused", message, self._hints[worst.code])
