"""Throughput: measures once a second how fast updates are written, and how fast each link delivers.

*Bottlenecks.* A link is measured for each data type, by the updates that the peer acknowledges. The
link is *behind* if it has had a send backlog ever since the last sample, so that no commit could be
sent. Then a rate is published (protocol/flow_control.py): the delivered rate, minus what it takes
to clear the backlog in DRAIN_S. It is at least half of the delivered rate, so a new peer with a
huge backlog does not slow writers by more than that.

*Only progress counts.* A sample is taken when an acknowledgement has arrived since the last one,
and covers exactly that interval. A peer that is stopped, dead or unreachable sends none. So it is
never measured, and holds back no writer; its backlog is only a cursor. An interval that is longer
than ACK_GAP_MAX_S, or much longer than the one before, is ignored, too: the peer was away, and not
slow. (A slow link is slow all the time: at 20 kB/s, it takes three seconds for each large frame.)
Rates follow the law of van Renesse et al. 2008, section 4: protocol/flow_control.py.

*Delay.* Before a link is noticed to be slow, writers at ten times its rate get 15 to 25 seconds'
worth of updates accepted. The limit ends half a minute after the link is free.
"""

from math import inf
from typing import NamedTuple

from scuttled.core.node.node import Node
from scuttled.core.protocol.flow_control import ROUND_S
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import Bottleneck
from scuttled.core.protocol.session import Session
from scuttled.util.instant import Instant

ACK_GAP_MAX_S = 10.0  # between two acknowledgements; after a longer time, the peer was away
DRAIN_S = 30.0  # time in which a backlog is to be worked off
WRITE_SHARE = 0.9  # share of the delivered rate that writers may use while there is a backlog
RATE_ROUNDS = 3  # rounds over which the rate of writes is measured


class Sample(NamedTuple):
    """State of one data type on one link, when it was last measured."""

    at_s: float
    arrived: int  # updates acknowledged so far
    gap_s: float = ROUND_S  # time since the previous sample
    behind_since_s: float = inf  # since when the link is behind; inf if it is not


class Totals(NamedTuple):
    """The updates of one data type so far, at the start of a round."""

    at_s: float
    arrived: int  # local ones and those of peers
    from_peers: int


class ThroughputMeter:
    """Measures the throughput of one node."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self._round_began_s = -inf
        self._ends: dict[str, int] | None = None  # of the models' logs
        # Updates of each type so far, local ones and those of peers.
        self.arrived: dict[str, int] = {}
        self._rounds: dict[str, list[Totals]] = {}  # by type, the latest last
        self._samples: dict[Link, dict[str, Sample]] = {}

    def end_round(self, now: Instant) -> None:
        """Begin a new round if it is time: measure all links, and adapt the rates."""
        if now.mono_s - self._round_began_s < ROUND_S * 0.9:
            return
        self._round_began_s = now.mono_s
        flow_control = self.node.flow_control
        was_active = flow_control.active
        flow_control.peers = max(len(self.node.links), 1)

        # Count the updates of each type that arrived since the last round.
        ends = {model.name: model.log.end for model in self.node.user_models()}
        previous_ends = ends if self._ends is None else self._ends
        self._ends = ends
        for model in self.node.user_models():
            # The gap of a RESET contains no updates.
            start = max(previous_ends.get(model.name, 0), model.log.origin)
            new = max(model.log.end - start, 0)
            self.arrived[model.data_type] = self.arrived.get(model.data_type, 0) + new

        # Report the bottlenecks, then adapt the rate of each type.
        for name, per_s in self._find_bottlenecks(now).items():
            if (flow := flow_control.flow(name)) is not None:
                flow.note(Bottleneck(self.node.author.node_id, now.wall_ms, per_s), now.mono_s)
        for name in dict.fromkeys([*self.arrived, *flow_control.flows]):
            if (flow := flow_control.flow(name)) is not None:
                flow.end_round(*self._write_rates(name, now.mono_s), now.mono_s)
        if flow_control.active and not was_active:
            for link in self.node.links.values():
                link.rearm()

    def behind(self, name: str) -> list[tuple[str, float]]:
        """Return the peers that lack updates of a type, and since when."""
        return [
            (link.peer.name, samples[name].behind_since_s)
            for link, samples in self._samples.items()
            if link.peer is not None and name in samples and samples[name].behind_since_s < inf
        ]

    # --- rate of writes ---

    def _write_rates(self, name: str, now_s: float) -> tuple[float, float]:
        """Return how many updates a second were written here, and how many arrived in total."""
        rounds = self._rounds.setdefault(name, [])
        from_peers = self.node.flow_control.received.get(name, 0)
        rounds.append(Totals(now_s, self.arrived.get(name, 0), from_peers))
        del rounds[: -RATE_ROUNDS - 1]
        first, last = rounds[0], rounds[-1]
        elapsed_s = last.at_s - first.at_s
        if elapsed_s <= 0:
            return 0.0, 0.0
        arrived = last.arrived - first.arrived
        written = arrived - (last.from_peers - first.from_peers)
        return max(written, 0) / elapsed_s, arrived / elapsed_s

    # --- rate of delivery ---

    def _find_bottlenecks(self, now: Instant) -> dict[str, float]:
        """Return the lowest rate at which a link delivers, for each type that is behind."""
        rates: dict[str, float] = {}
        self._samples = {link: self._samples.get(link, {}) for link in self.node.links.values()}
        for link, samples in self._samples.items():
            types: dict[str, list[Session]] = {}
            if link.sends and link.exchange.eager:  # a lazy link leaves updates to others
                for session in link.exchange.sessions.values():
                    if not (session.model.is_system or session.sender.waits):
                        types.setdefault(session.model.data_type, []).append(session)
            for name, sessions in types.items():
                per_s = self._measure_link(samples, name, sessions, now.mono_s)
                rates[name] = min(per_s, rates.get(name, inf))
        return {name: per_s for name, per_s in rates.items() if per_s < inf}

    def _measure_link(
        self, samples: dict[str, Sample], name: str, sessions: list[Session], now_s: float
    ) -> float:
        """Return the link's limit for a data type in updates a second, or infinity if none."""
        for session in sessions:
            if session.open and session.sender.cursor < session.model.log.visible:
                # The stream may be full, in which case the session is not even asked for data.
                session.sender.flight.note_sent(now_s, left=True)
        flights = [session.sender.flight for session in sessions]
        arrived = sum(flight.arrived for flight in flights)
        left_s = min(flight.backlog_since_s for flight in flights)

        last = samples.get(name, Sample(now_s, arrived))
        elapsed_s = now_s - last.at_s
        if arrived <= last.arrived and left_s < inf and elapsed_s <= ACK_GAP_MAX_S:
            samples[name] = last  # wait for the next acknowledgement
            return inf
        was_away = elapsed_s > min(ACK_GAP_MAX_S, 2 * (last.gap_s + ROUND_S))
        # A link is a bottleneck only if it was behind for the whole interval, and made progress.
        if left_s > last.at_s or arrived <= last.arrived or was_away:
            samples[name] = Sample(now_s, arrived, max(elapsed_s, ROUND_S) if was_away else ROUND_S)
            return inf

        samples[name] = Sample(now_s, arrived, elapsed_s, left_s)
        per_s = (arrived - last.arrived) / elapsed_s
        backlog = sum(session.lag for session in sessions)
        return max(per_s / 2, min(WRITE_SHARE * per_s, per_s - backlog / DRAIN_S))
