"""Listens for npm peers, dials and redials them, and runs each conversation over its stream.

As with links between nodes, the writer draws data only when the stream can take more, so a slow
peer has no queue. An error that a peer causes ends only its own connection, with one line in the
log.
"""

import logging
import random
from collections import OrderedDict
from collections.abc import Iterable, Mapping
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from math import inf
from typing import Any

import trio

from scuttled.backoff import Backoff
from scuttled.errors import RemoteProtocolError, ScuttledError
from scuttled.membership.notices import Problem
from scuttled.node.node import Node
from scuttled.npm.bridge import Bridge
from scuttled.npm.session import HELLO_S, NpmConversation
from scuttled.replica.update import Instant
from scuttled.runtime.error_text import describe, describe_bug, first_error
from scuttled.runtime.logs import FROM_STRANGERS
from scuttled.runtime.machine import read_clocks
from scuttled.runtime.wakeup import Wakeup
from scuttled.transport.stream_io import StreamWriter, send_drawn
from scuttled.transport.streams import dial, keep_alive, open_listeners, remote_name

logger = logging.getLogger(__name__)

CONNECTIONS_MAX = 256
# Seconds until a connection must be made, whichever address of a name is tried.
DIAL_S = 20.0
RETRY_FIRST_S = 0.1
RETRY_MAX_S = 30.0
# Peers that are listed after they have left, and for how many seconds.
GONE_MAX = 100
GONE_REPORTED_S = 3600.0
LEFT_HINT = "scuttled peers, for what was left out; scuttled help npm, for the reasons"


# --- the table of npm peers ----------------------------------------------------------------------


@dataclass(slots=True, eq=False)
class NpmPeer:
    """An npm peer that is connected, has left, or is dialled."""

    address: str
    talk: NpmConversation  # the current one, the last one, or the first one to come
    dialled: bool = False  # this node keeps dialling it
    came: Instant | None = None  # when the last connection was made
    left: Instant | None = None  # when that ended; None while it lasts
    why: str = "connecting"  # why it is not connected

    @property
    def is_up(self) -> bool:
        return self.came is not None and self.left is None

    @property
    def problems(self) -> str:
        """What did not get through in either direction, and why."""
        talk = self.talk
        parts = [left_out_text(talk.left_out), left_out_text(talk.not_sent, "not sent")]
        for part in talk.bridge.withheld_parts() if talk.peer else ():
            parts.append(f"part {part!r:.80} not sent: no npm peer uses it")
        return "; ".join(filter(None, parts))

    def row(self) -> dict[str, Any]:
        """Return the row that `peers` and `status` show."""
        talk = self.talk
        seen = self.left or talk.received_at or self.came
        return {
            "node": "",
            "name": talk.peer,
            "address": self.address,
            "state": "npm" if self.is_up else "npm-down" if self.dialled else "npm-gone",
            "rtt_ms": None,
            "lag": None,
            "lag_ms": None,
            "seen_ms": seen.wall_ms if seen is not None else None,
            "version": "",
            "reason": "; ".join(filter(None, ["" if self.is_up else self.why, self.problems])),
            "hint": "",
            "configured": self.address if self.dialled else "",
            "npm": {
                "model": talk.bridge.target,
                "dialled": self.dialled,
                "updates_in": talk.updates_in,
                "updates_out": talk.updates_out,
                "left_out": dict(talk.left_out),
                "not_sent": dict(talk.not_sent),
            },
        }


def left_out_text(causes: Mapping[str, int], what: str = "left out") -> str:
    """Format counts by cause: `3 left out: an update from the future; 1 left out: ...`"""
    return "; ".join(f"{count} {what}: {why}" for why, count in causes.items())


@dataclass(slots=True)
class NpmPeers:
    """All npm peers of a node.

    npm draws a new id at each page load, so most peers never return. A peer that has left stays in
    the table only if an update was left out, or if this node closed the connection.
    """

    dialled: list[NpmPeer] = field(default_factory=list)
    here: list[NpmPeer] = field(default_factory=list)
    _gone: OrderedDict[tuple[str, str], NpmPeer] = field(default_factory=OrderedDict)

    def come(self, peer: NpmPeer, now: Instant) -> None:
        """Add a peer that has connected."""
        peer.came = now
        peer.left = None
        self.here.append(peer)
        self._gone.pop(_key(peer), None)

    def go(self, peer: NpmPeer, why: str, now: Instant, *, our_doing: bool) -> None:
        """Move a peer to those that have left, for the reason `why`.

        `our_doing` tells that this node ended the conversation, because of an error.
        """
        self.here.remove(peer)
        peer.left = now
        peer.why = why
        self._gone.pop(_key(peer), None)
        if not peer.dialled and (our_doing or peer.talk.left_out or peer.talk.not_sent):
            self._gone[_key(peer)] = peer
            while len(self._gone) > GONE_MAX:
                self._gone.popitem(last=False)

    def rows(self, now: Instant) -> list[dict[str, Any]]:
        """Return the rows that `peers` and `status` show."""
        down = [peer for peer in self.dialled if not peer.is_up]
        return [peer.row() for peer in (*self.here, *down, *self._gone_lately(now))]

    def problems(self, now: Instant) -> list[Problem]:
        """Return a problem for each peer that is unreachable or had updates left out."""
        found = []
        for peer in self.dialled:
            if not peer.is_up:
                message = f"npm peer {peer.address} is not connected: {peer.why}"
                found.append(Problem("npm", message, about=peer.address))
        for peer in (*self.here, *self._gone_lately(now)):
            if message := left_out_text(peer.talk.left_out):
                who = peer.talk.peer or peer.address
                message = f"updates of npm peer {who}: {message}"
                found.append(Problem("npm-left-out", message, LEFT_HINT, about=who))
        return found

    def _gone_lately(self, now: Instant) -> list[NpmPeer]:
        here = set(map(_key, self.here))  # a peer sends its id only after it has connected
        gone = [peer for key, peer in self._gone.items() if key not in here]
        return [
            peer for peer in gone if peer.left and now.mono_s - peer.left.mono_s < GONE_REPORTED_S
        ]


def _key(peer: NpmPeer) -> tuple[str, str]:
    host = peer.address.rpartition(":")[0] or peer.address
    return peer.talk.bridge.target, peer.talk.peer or host


# --- connections ---------------------------------------------------------------------------------


class NpmServer:
    """The listeners and connections of a node to all its npm peers."""

    def __init__(self, node: Node, *, insecure: bool, rng: random.Random) -> None:
        self.node = node
        self.insecure = insecure
        self.rng = rng
        self.peers = NpmPeers()
        self.listeners: list[tuple[Bridge, list[trio.SocketListener]]] = []
        self._bridges: dict[str, Bridge] = {}  # by target; all addresses with one share it

    async def open(
        self, listen: Iterable[str], connect: Iterable[str], stack: AsyncExitStack
    ) -> None:
        """Listen at each `ADDR=MODEL` of `listen`, and prepare to dial those of `connect`.

        Closing `stack` closes the listeners. Raises ScuttledError.
        """
        for text in listen:
            address, _, target = text.partition("=")
            opened = await open_listeners(address)
            for listener in opened:
                await stack.enter_async_context(listener)
            self.listeners.append((self._bridge(target), opened))
        for text in connect:
            address, _, target = text.partition("=")
            talk = NpmConversation(self._bridge(target), read_clocks())
            self.peers.dialled.append(NpmPeer(address, talk, dialled=True))

    def _bridge(self, target: str) -> Bridge:
        if target not in self._bridges:
            self._bridges[target] = Bridge(self.node, target)
        return self._bridges[target]

    async def serve(self, bridge: Bridge, stream: trio.SocketStream) -> None:
        """Serve a connection from an npm peer, and close its stream at the end."""
        who = remote_name(stream)
        if len(self.peers.here) >= CONNECTIONS_MAX:
            message = "npm peer %s closed: too many are connected (%d)"
            logger.warning(message, who, CONNECTIONS_MAX, extra=FROM_STRANGERS)
            await trio.aclose_forcefully(stream)
            return
        await self._run(NpmPeer(who, NpmConversation(bridge, read_clocks())), stream)

    async def keep_dialling(self, peer: NpmPeer) -> None:
        """Keep a connection to one npm peer. Redials after each failure, and never returns."""
        backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S, self.rng.uniform)
        while True:
            why = ""
            try:
                with trio.fail_after(DIAL_S):
                    stream = await dial(peer.address, insecure=self.insecure)
            except trio.TooSlowError:
                why = f"no answer within {DIAL_S:.0f} s"
            except ScuttledError as error:
                why = f"{error.message} (hint: {error.hint})" if error.hint else error.message
            except OSError as error:
                why = describe(error)
            else:
                peer.talk = NpmConversation(peer.talk.bridge, read_clocks())
                await self._run(peer, stream)
                if peer.talk.peer:
                    backoff.reset()
            if why and why != peer.why:
                peer.why = why
                logger.info("npm peer %s: %s", peer.address, why)
            await trio.sleep(backoff.next_s())

    async def _run(self, peer: NpmPeer, stream: trio.SocketStream) -> None:
        """Run one conversation over `stream`, which is closed at the end."""
        wakeup = Wakeup()
        node = self.node
        reason = "the connection was closed"
        our_doing = False
        keep_alive(stream)  # npm has no message for it
        self.peers.come(peer, read_clocks())
        try:
            with node.watchers.add(wakeup.ring), node.waiters.add(wakeup.ring):
                async with stream, trio.open_nursery() as nursery:
                    nursery.start_soon(_write, peer.talk, stream, wakeup)
                    await _read(peer, stream, wakeup)
                    nursery.cancel_scope.cancel()
        except* ScuttledError as group:
            reason = str(first_error(group))
            our_doing = True
        except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            reason = "the connection was lost"
        except* Exception as group:
            # A bug that a peer can reach must not end the daemon or another peer (I8).
            logger.exception("a bug in the connection with npm peer %s", peer.address)
            reason = describe_bug(first_error(group))
            our_doing = True
        finally:
            talk = peer.talk
            talk.end()
            self.peers.go(peer, reason, read_clocks(), our_doing=our_doing)
            name = f"{talk.peer} ({peer.address})" if talk.peer else peer.address
            counts = f"{talk.updates_in} updates in, {talk.updates_out} out"
            message = "; ".join(filter(None, [counts, peer.problems]))
            stranger = None if talk.peer else FROM_STRANGERS
            logger.info("npm peer %s ended: %s; %s", name, peer.why, message, extra=stranger)


async def _read(peer: NpmPeer, stream: trio.SocketStream, wakeup: Wakeup) -> None:
    talk = peer.talk
    told: set[str] = set()  # causes that were logged already, each of them once
    with trio.move_on_after(HELLO_S) as patience:
        while True:
            data = await stream.receive_some()
            if not data:
                return
            met = bool(talk.peer)
            talk.feed(bytes(data), read_clocks())
            if talk.peer and not met:
                patience.deadline = inf
                logger.info("npm peer %s is up (%s)", talk.peer, peer.address)
            for why in talk.left_out.keys() - told:
                told.add(why)
                who = talk.peer or peer.address
                logger.warning("npm peer %s: an update was left out: %s", who, why)
            wakeup.ring()
    raise RemoteProtocolError(f"no header within {HELLO_S:.0f} s")


async def _write(talk: NpmConversation, stream: trio.SocketStream, wakeup: Wakeup) -> None:
    outlet = StreamWriter(stream)
    while True:
        now = read_clocks()
        if talk.wants_to_send(now):
            if not await send_drawn(talk.draw, outlet, read_clocks):
                await trio.lowlevel.checkpoint()  # it has more to search
            continue
        due_s = talk.due_s()
        with trio.move_on_after(inf if due_s is None else max(due_s - now.mono_s, 0)):
            await wakeup.wait()
