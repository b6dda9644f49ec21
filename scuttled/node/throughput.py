"""Throughput: measures once a second how fast updates are written, and how fast each link delivers.

*Bottlenecks.* A link is judged for each data type, by what is acknowledged. It is behind if each
draw since the last judgement has left something for the next, so that no commit could be sent. Then
a rate is published (protocol/flow_control.py): what is delivered, less what it takes to work off
the backlog in DRAIN_S. It is at least half of what is delivered, so a peer that needs very much
because it is new does not slow writers by more than that.

*Only progress counts.* A link is judged when an acknowledgement has come since the last time, and
over exactly that time. A peer that is stopped, dead or unreachable sends none. So it is never
judged, and no writer is held back because of it; its backlog is a cursor. A time that is longer
than ACK_GAP_MAX_S, or much longer than the one before, is not judged, either: the peer was away,
and not slow. (A slow link is slow all the time: at 20 kB/s, it takes three seconds for each large
frame.) Rates follow the law of van Renesse et al. 2008, section 4: protocol/flow_control.py.

*Delay.* Before a link is noticed to be slow, writers at ten times its rate get 15 to 25 seconds'
worth of updates accepted. The limit ends half a minute after the link is free.
"""

from math import inf
from typing import NamedTuple

from scuttled.node.node import Node
from scuttled.protocol.flow_control import ROUND_S
from scuttled.protocol.link import Link
from scuttled.protocol.messages import Bottleneck
from scuttled.protocol.session import Session
from scuttled.replica.update import Instant

ACK_GAP_MAX_S = 10.0  # between two acknowledgements; after a longer time, the peer was away
DRAIN_S = 30.0  # time in which a backlog is to be worked off
SPARE = 0.9  # part of the delivered rate at which all may write while there is a backlog
RATE_ROUNDS = 3  # over which a rate is measured


class Seen(NamedTuple):
    """State of one data type on one link, when it was last judged."""

    at_s: float
    arrived: int  # updates acknowledged so far
    gap_s: float = ROUND_S  # time since the previous judgement
    left_s: float = inf  # since when the link is behind; inf if it is not


class ThroughputMeter:
    """Measures the throughput of one node."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._turned_s = -inf
        self._ends: dict[str, int] | None = None  # of the models' logs
        # Updates of each type so far, local ones and those of peers.
        self.arrived: dict[str, int] = {}
        self._rounds: dict[str, list[tuple[float, int, int]]] = {}  # time, arrived, from peers
        self._seen: dict[Link, dict[str, Seen]] = {}

    def turn(self, now: Instant) -> None:
        """Begin a new round if it is time: judge all links, and adapt the rates."""
        if now.mono_s - self._turned_s < ROUND_S * 0.9:
            return
        self._turned_s = now.mono_s
        flow_control = self.node.flow_control
        was_active = flow_control.active
        flow_control.peers = max(len(self.node.links), 1)

        # Count the updates of each type that arrived since the last round.
        ends = {model.name: model.log.end for model in self.node.user_models()}
        before = ends if self._ends is None else self._ends
        self._ends = ends
        for model in self.node.user_models():
            # The gap of a RESET contains no updates.
            start = max(before.get(model.name, 0), model.log.born)
            more = max(model.log.end - start, 0)
            self.arrived[model.data_type] = self.arrived.get(model.data_type, 0) + more

        for name, per_s in self._judge(now).items():
            if (flow := flow_control.flow(name)) is not None:
                flow.note(Bottleneck(self.node.author.node_id, now.wall_ms, per_s), now.mono_s)
        for name in dict.fromkeys([*self.arrived, *flow_control.flows]):
            if (flow := flow_control.flow(name)) is not None:
                flow.turn(*self._rates(name, now.mono_s), now.mono_s)
        if flow_control.active and not was_active:
            for link in self.node.links.values():
                link.rearm()

    def behind(self, name: str) -> list[tuple[str, float]]:
        """Return the peers that lack updates of a type, and since when."""
        return [
            (link.peer.name, seen[name].left_s)
            for link, seen in self._seen.items()
            if link.peer is not None and name in seen and seen[name].left_s < inf
        ]

    # --- rate of writes ---

    def _rates(self, name: str, now_s: float) -> tuple[float, float]:
        """Return how many updates a second were written here, and how many arrived in total."""
        rounds = self._rounds.setdefault(name, [])
        rounds.append((now_s, self.arrived.get(name, 0), self.node.flow_control.came.get(name, 0)))
        del rounds[: -RATE_ROUNDS - 1]
        since_s, arrived, came = (new - old for new, old in zip(rounds[-1], rounds[0], strict=True))
        if since_s <= 0:
            return 0.0, 0.0
        return max(arrived - came, 0) / since_s, arrived / since_s

    # --- rate of delivery ---

    def _judge(self, now: Instant) -> dict[str, float]:
        """Return the lowest rate at which a link delivers, for each type that is behind."""
        found: dict[str, float] = {}
        self._seen = {link: self._seen.get(link, {}) for link in self.node.links.values()}
        for link, seen in self._seen.items():
            types: dict[str, list[Session]] = {}
            if link.sends and link.exchange.eager:  # a lazy link leaves updates to others
                for session in link.exchange.sessions.values():
                    if not session.model.is_system:
                        types.setdefault(session.model.data_type, []).append(session)
            for name, sessions in types.items():
                per_s = self._judge_type(seen, name, sessions, now.mono_s)
                found[name] = min(per_s, found.get(name, inf))
        return {name: per_s for name, per_s in found.items() if per_s < inf}

    def _judge_type(
        self, seen: dict[str, Seen], name: str, sessions: list[Session], now_s: float
    ) -> float:
        """Return to how many updates a second the link limits a type; infinity if it does not."""
        for session in sessions:
            if session.open and session.cursor < session.model.log.visible:
                # The stream may be full, so that nothing is drawn at all.
                session.flight.drew(now_s, left=True)
        flights = [session.flight for session in sessions]
        arrived = sum(flight.arrived for flight in flights)
        left_s = min(flight.left_s for flight in flights)
        last = seen.get(name, Seen(now_s, arrived))
        since_s = now_s - last.at_s
        if arrived <= last.arrived and left_s < inf and since_s <= ACK_GAP_MAX_S:
            seen[name] = last  # there is nothing to judge it by
            return inf
        was_away = since_s > min(ACK_GAP_MAX_S, 2 * (last.gap_s + ROUND_S))
        if left_s > last.at_s or arrived <= last.arrived or was_away:
            seen[name] = Seen(now_s, arrived, max(since_s, ROUND_S) if was_away else ROUND_S)
            return inf
        seen[name] = Seen(now_s, arrived, since_s, left_s)
        per_s = (arrived - last.arrived) / since_s
        backlog = sum(session.lag for session in sessions)
        return max(per_s / 2, min(SPARE * per_s, per_s - backlog / DRAIN_S))
