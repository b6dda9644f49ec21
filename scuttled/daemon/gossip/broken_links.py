"""Finds peers whose links break again and again before their updates get through.

Such a link is up most of the time, so no other check notices it. The usual cause is a path that
drops large packets: the handshake passes, the first large update does not, and the link is closed
because it is silent.

A link that ends right after its handshake, for any reason, is *brief*. It counts as a failed dial,
whichever end has dialled: otherwise each end would redial at once, many times a second.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from shlex import quote
from typing import NamedTuple

from scuttled.core.notices import Problem
from scuttled.core.protocol.link import ORDERLY_CODES, Link
from scuttled.core.replica.update import NodeId
from scuttled.errors import ConfigError
from scuttled.util.address import parse_address
from scuttled.util.backoff import Backoff
from scuttled.util.instant import Instant

BREAKS_MIN = 3  # in a row, from which they are a problem
FORGET_S = 60.0  # a series of breaks is over if none follows within this time
PEERS_MAX = 512  # whose breaks are remembered; beyond that, the oldest are forgotten
BRIEF_S = 2.0  # a link that ends sooner is brief
PAUSES_S = (0.05, 30.0)  # before a dial: after one brief link, and after many in a row


class Breaks(NamedTuple):
    """A series of broken links to one peer. No link after the first one has made progress."""

    times: int
    last_s: float  # monotonic
    name: str
    reason: str
    hint: str


class BrokenLinks:
    """The recent breaks of the links of one node."""

    def __init__(self, links: Mapping[NodeId, Link]) -> None:
        self._links = links
        self._breaks: dict[NodeId, Breaks] = {}  # the latest comes last
        # For peers whose last link was brief: the backoff, and when its pause ends (monotonic).
        self._pauses: dict[NodeId, tuple[Backoff, float]] = {}

    def pause_s(self, node_id: NodeId, now: Instant) -> float:
        """Return for how many more seconds a node should not be dialled, or 0."""
        return max(self._pauses[node_id][1] - now.mono_s, 0.0) if node_id in self._pauses else 0.0

    def on_link_down(self, link: Link, now: Instant) -> None:
        """Record that a link has ended."""
        if not link.up or link.peer is None or link.ended is None:
            return
        node_id = link.peer.node_id
        recent = [item for item in self._pauses.items() if now.mono_s < item[1][1] + FORGET_S]
        self._pauses = dict(recent[-PEERS_MAX:])
        backoff, _ = self._pauses.pop(node_id, (Backoff(*PAUSES_S), 0.0))
        if now.mono_s - link.began.mono_s < BRIEF_S and node_id not in self._links:
            self._pauses[node_id] = (backoff, now.mono_s + backoff.next_s())
        if not link.is_stuck:
            self._breaks.pop(node_id, None)
        if link.ended.code in ORDERLY_CODES:
            return
        last = self._breaks.pop(node_id, None)
        times = last.times + 1 if last is not None and now.mono_s - last.last_s < FORGET_S else 1
        name = link.peer.name
        hint = f"on {name}: scuttled doctor"
        if link.may_lose_large_packets:
            host = name
            with suppress(ConfigError):
                host = parse_address(link.ends.remote).host
            hint = (
                "if large packets are lost, lower the MTU of the tunnel or interface: "
                f"ping -c 3 -M do -s 1400 {quote(host)}"
            )
        self._breaks[node_id] = Breaks(times, now.mono_s, name, link.ended.text, hint)
        if len(self._breaks) > PEERS_MAX:
            del self._breaks[next(iter(self._breaks))]

    def problems(self, now: Instant) -> Iterator[Problem]:
        """Yield a problem for each peer whose links keep breaking, until one makes progress."""
        for node_id, (times, last_s, name, reason, hint) in self._breaks.items():
            link = self._links.get(node_id)
            is_stuck = link is None or link.is_stuck
            if times >= BREAKS_MIN and now.mono_s - last_s < FORGET_S and is_stuck:
                message = f"the link to {name} broke {times} times without progress: {reason}"
                yield Problem("link", message, hint, about=name)
