"""Flow control for writers: delays writes that exceed the allowed rate.

Each data type with a limit has a token bucket that fills at the allowed rate. A request takes one
token per update that it may write. Without tokens it waits for its turn, in the order of arrival.
Meanwhile its connection is not read: later requests stay in the socket, so no queue grows here, and
answers come late but in order. No write is rejected, with one exception: a caller that sent the
time it will wait (`hold_ms`) receives an error in time, which says that nothing was written.

A request that writes many updates at once goes as soon as one token is free; later requests pay for
the rest. Without a limit, a request costs one dictionary lookup.

This module is synchronous; `server` does the sleeping.
"""

from collections.abc import Generator, Iterable
from math import inf

from scuttled.api.status import FlowRow
from scuttled.core.models.registry import MODELS
from scuttled.core.node.node import Node
from scuttled.core.node.throughput import ThroughputMeter
from scuttled.core.protocol.flow_control import TypeFlow
from scuttled.daemon.control.requests import Request
from scuttled.errors import ConfigError, TimedOut
from scuttled.util.instant import Instant
from scuttled.util.units import format_duration

BURST_S = 0.25  # seconds of the allowed rate that may be written at once
WAKE_S = 0.25  # maximum sleep before a waiting request checks again, since rates change
# A request fails earlier than its caller stops waiting, by this share of the time. The margin is at
# least MARGIN_S, or half of a short wait, since a busy machine answers late.
MARGIN = 0.1
MARGIN_S = 0.2
IDLE_S = 3600.0  # maximum time for which an idle bucket fills


class TokenBucket:
    """Token bucket of one data type.

    `granted` and `asked` count tokens since the start. A request waits until `granted` reaches its
    number, so there is no queue.
    """

    def __init__(self, type_flow: TypeFlow) -> None:
        self.type_flow = type_flow
        self.granted = 0.0  # tokens available so far
        self.asked = 0.0  # tokens that requests have taken or wait for
        self.waiting = 0  # requests that wait for their turn
        self.is_released = False  # the daemon stops, so waiting requests proceed
        self._filled_s = -inf

    def fill(self, now_s: float) -> None:
        """Add the tokens for the time since the last call, up to a burst beyond those asked for."""
        per_s = self.type_flow.per_s
        since_s = min(now_s - self._filled_s, IDLE_S)
        limit = self.asked + max(1.0, per_s * BURST_S)
        self.granted = min(self.granted + per_s * since_s, limit)
        self._filled_s = now_s

    def acquire(self, request: Request, now: Instant) -> Generator[float, Instant]:
        """Wait behind all earlier requests: yield the seconds to sleep before the next check, until
        `request` may proceed.

        Raises TimedOut if its caller would no longer wait (`hold_ms`). If the request is given up,
        close the generator: its tokens are then returned to the requests behind it.
        """
        assert request.operation is not None
        began_s = now.mono_s
        hold_ms = request.fields.get("hold_ms")
        hold_s = max_delay_s(hold_ms / 1000) if type(hold_ms) is int else inf
        self.fill(began_s)
        number = self.asked + 1  # of the token that it waits for
        cost = request.operation.cost(request.fields)
        self.asked += cost
        self.waiting += 1
        try:
            while self.type_flow.limited and not self.is_released:
                self.fill(now.mono_s)
                missing = number - self.granted
                if missing <= 0:
                    break
                self.type_flow.held = True
                held_s = now.mono_s - began_s
                per_s = self.type_flow.per_s
                if held_s >= hold_s:
                    raise TimedOut(
                        f"not written: delayed for {held_s:.1f} s by flow control, which allows "
                        f"{per_s:,.1f} updates/s on this node",
                        hint="scuttled status, to see why; --timeout waits longer",
                    )
                now = yield min(max(missing / per_s, 0.001), WAKE_S, hold_s - held_s)
        except BaseException:  # GeneratorExit, if the request was given up
            self.granted += cost
            raise
        finally:
            self.waiting -= 1


def max_delay_s(waits_s: float) -> float:
    """Return for how long a request may be delayed if its caller waits `waits_s` for the answer."""
    return waits_s - max(MARGIN * waits_s, min(MARGIN_S, waits_s / 2))


def check_enforced(names: Iterable[str]) -> None:
    """Raise ConfigError if one of `names` is not a data type."""
    if unknown := [name for name in names if name not in MODELS]:
        raise ConfigError(f"flow.enforce: unknown data type '{unknown[0]}'")


class Backpressure:
    """The token buckets of one daemon, and its flow-control statistics."""

    def __init__(self, node: Node, enforced: Iterable[str]) -> None:
        self.node = node
        self.meter = ThroughputMeter(node)
        self.enforced = frozenset(enforced)
        self._buckets: dict[str, TokenBucket] = {}

    def enforce(self, names: Iterable[str]) -> None:
        """Delay writers of these data types from now on, and no others."""
        self.enforced = frozenset(names)

    def bucket_for(self, request: Request) -> TokenBucket | None:
        """Return the bucket that `request` has to pass, or None if it need not wait, as is usual.
        Invalid requests get None; they fail later."""
        if request.operation is None:
            return None
        data_type = request.operation.writes_to(self.node, request.fields)
        if data_type not in self.enforced:
            return None
        type_flow = self.node.flow_control.flows.get(data_type)
        if type_flow is None or not type_flow.limited:
            return None
        return self._buckets.setdefault(data_type, TokenBucket(type_flow))

    def release_all(self) -> None:
        """Let all waiting requests proceed (one per connection at most), since the daemon stops."""
        for bucket in self._buckets.values():
            bucket.is_released = True

    def status_rows(self, now: Instant) -> list[FlowRow]:
        """Return the rows of `flow` in `status`, one per data type."""
        return [
            {
                "type": name,
                "enforced": name in self.enforced,
                "wanted_per_s": round(type_flow.wanted, 1),
                "allowed_per_s": round(type_flow.per_s, 1) if type_flow.limited else None,
                "total_per_s": round(type_flow.total_per_s, 1),
                "held": self._buckets[name].waiting if name in self._buckets else 0,
                "why": self._limit_reason(name, type_flow, now),
            }
            for name, type_flow in sorted(self.node.flow_control.flows.items())
        ]

    def _limit_reason(self, name: str, type_flow: TypeFlow, now: Instant) -> str:
        """Return the reason for the current limit in words."""
        if behind := self.meter.behind(name):
            ages = [(peer, round(max(now.mono_s - at_s, 0))) for peer, at_s in behind]
            late = [f"{peer} is behind for {format_duration(age_s)}" for peer, age_s in ages]
            return "the link to " + ", to ".join(late)
        if bottleneck := type_flow.narrowest(now.mono_s):
            peer = self.node.members.names.get(bottleneck.node_id) or bottleneck.node_id.hex()
            return f"{peer} can send only {bottleneck.per_s:,.1f}/s to one of its peers"
        if type_flow.limited:
            return f"rising: no peer was too slow for {type_flow.quiet_rounds} s"
        return "no limit"
