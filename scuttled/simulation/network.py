"""A network between simulated machines: bounded streams on which bytes take time.

A way leads from one machine to another, and has its own faults. Bytes wait while it is blocked, and
trickle while it is slow. Each piece has its own delay, so data on one connection may overtake
earlier data on another. A stream consists of two pipes, one for each direction. A pipe holds at
most PIPE_BYTES; a sender that has more must wait, as with a socket.

The streams implement trio's interfaces, so the I/O code around links runs on them unchanged. When a
connection breaks, the data in flight is lost, except for a part that may end in the middle of a
frame.

Keys and TLS prove the same as real ones, at no cost. A signature is a keyed hash. Only the
`KeyIssuer` of the run knows the seed of each key, so no machine can sign for another. A handshake
exchanges the two keys over the stream. That TLS really proves them is assumed here, and tested
elsewhere.
"""

import errno
import os
import random
import socket
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from hashlib import blake2b
from math import inf

import trio

from scuttled.errors import RemoteProtocolError
from scuttled.gossip.admission import TLS_BYTE
from scuttled.protocol.handshake import Channel
from scuttled.replica.signatures import KEY_BYTES, Keyring, Signer
from scuttled.runtime.wakeup import Wakeup
from scuttled.transport.tls import Credentials

PIPE_BYTES = 64 << 10  # in flight, before the sender has to wait
PIECE_BYTES = 16 << 10  # the most that arrives at once
# A slow way holds what it carries in SLOW_S seconds, and at least SLOW_BYTES_MIN.
SLOW_S = 4.0
SLOW_BYTES_MIN = 1000
BACKLOG = 64  # connections that wait to be accepted
# Probability that a stream with room accepts data without waiting.
PROMPT_SHARE = 0.7

Note = Callable[[bytes], None]  # receives the data that arrived, for the trace


@dataclass(slots=True)
class Way:
    """The path from one machine to another, with its faults."""

    blocks: int = 0  # number of faults that block it now
    delay_s: float = 0.001  # at most
    bytes_per_s: float = 0.0  # 0: no limit
    pipes: "dict[Pipe, None]" = field(default_factory=dict)

    def block(self) -> None:
        self.blocks += 1

    def free(self) -> None:
        """Remove one of the faults that block it."""
        self.blocks = max(self.blocks - 1, 0)
        for pipe in self.pipes:
            pipe.readable.ring()

    def heal(self) -> None:
        self.blocks = 0
        self.bytes_per_s = 0.0
        self.free()


class Pipe:
    """One direction of a connection."""

    def __init__(self, way: Way, rng: random.Random, note: Note) -> None:
        self.way = way
        self.rng = rng
        self.note = note
        self.size = 0  # bytes in flight
        self.ended = False  # nothing follows the data in flight
        self.broken = False
        self.closed = False  # the receiver has closed it
        self.readable, self.writable = Wakeup(), Wakeup()
        self._pieces: deque[tuple[float, bytes]] = deque()  # with the time at which each arrives
        self._last_s = 0.0
        self._wait = trio.CancelScope()  # of the reader
        way.pipes[self] = None

    @property
    def room(self) -> int:
        """Number of bytes that can be sent now. A slow way has small buffers, too."""
        rate = self.way.bytes_per_s
        most = min(PIPE_BYTES, max(SLOW_BYTES_MIN, int(SLOW_S * rate))) if rate else PIPE_BYTES
        return most - self.size

    def push(self, data: bytes) -> None:
        """Send data, in pieces."""
        while data:
            size = min(len(data), PIECE_BYTES)
            if size > 1 and self.rng.random() < 0.2:
                size = self.rng.randint(1, size)
            now_s = trio.current_time()
            if self.way.bytes_per_s:
                delay_s = max(0.0, self._last_s - now_s) + size / self.way.bytes_per_s
            else:
                delay_s = self.rng.uniform(0, self.way.delay_s)
            self._last_s = max(self._last_s, now_s + delay_s)
            self._pieces.append((self._last_s, data[:size]))
            self.size += size
            data = data[size:]
        self._wait.deadline = self._due_s()  # wake the reader when the first piece arrives

    async def pull(self) -> bytes:
        """Return the next piece, or b"" at the end. Raises BrokenResourceError."""
        while True:
            is_over = not self._pieces and not self.way.blocks
            if self.closed or (self.broken and is_over):
                raise trio.BrokenResourceError("the connection was reset")
            if self.ended and is_over:
                return b""
            due_s = self._due_s()
            if due_s <= trio.current_time():
                _, data = self._pieces.popleft()
                self.size -= len(data)
                self.writable.ring()
                self.note(data)
                return data
            with trio.CancelScope(deadline=due_s) as self._wait:
                await self.readable.wait()

    def _due_s(self) -> float:
        """Return when the next piece arrives; infinite without one, or if the way is blocked."""
        return self._pieces[0][0] if self._pieces and not self.way.blocks else inf

    def end(self) -> None:
        """Record that the sender sends nothing more."""
        self.ended = True
        self.readable.ring()

    def cut(self) -> None:
        """Break the pipe.

        Part of the data in flight still arrives, and may end in the middle of a frame.
        """
        if not self.broken:
            self.broken = True
            kept = list(self._pieces)[: self.rng.randint(0, len(self._pieces))]
            if kept and self.rng.random() < 0.7:
                due_s, last = kept[-1]
                kept[-1] = due_s, last[: self.rng.randint(1, len(last))]
            if self.way.blocks:
                kept.clear()
            self._pieces = deque(kept)
            self.size = sum(len(data) for _, data in kept)
            self.readable.ring()
            self.writable.ring()


class SimulatedStream(trio.abc.HalfCloseableStream):
    """One end of a connection."""

    def __init__(self, out: Pipe, into: Pipe, name: str) -> None:
        self.out = out
        self.into = into
        self.name = name
        self.closed = False
        self._unread = b""

    def __str__(self) -> str:
        return self.name

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        if self.closed:
            raise trio.ClosedResourceError
        if data := self._unread:
            self._unread = b""
            return data
        return await self.into.pull()

    def unread(self, data: bytes) -> None:
        """Put data back, so that it is received again before anything else."""
        self._unread = data + self._unread

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        while not (self.out.broken or self.closed) and self.out.room <= 0:
            await self.out.writable.wait()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        rest = bytes(data)
        while True:
            await self.wait_send_all_might_not_block()
            if self.closed:
                raise trio.ClosedResourceError
            if self.out.broken or self.out.ended:
                raise trio.BrokenResourceError("the connection was reset")
            room = self.out.room
            self.out.push(rest[:room])
            if not (rest := rest[room:]):
                return

    def takes_some(self) -> bool:
        """Return True if data can be sent without waiting, like a kernel's poll.

        Sometimes it returns False in spite of free space, so that the code that waits is tested,
        too.
        """
        return self.out.room > 0 and self.out.rng.random() < PROMPT_SHARE

    def send_some(self, data: bytes) -> int:
        if self.closed or self.out.broken or self.out.ended:
            raise trio.BrokenResourceError("the connection was reset")
        taken = min(self.out.room, len(data))
        self.out.push(data[:taken])
        return taken

    async def send_eof(self) -> None:
        self.out.end()
        await trio.lowlevel.checkpoint()

    async def aclose(self) -> None:
        if not self.closed:
            self.closed = True
            self.out.end()
            # Data that still arrives is answered by a reset.
            self.into.closed = self.into.broken = True
            for wakeup in (self.into.readable, self.into.writable, self.out.writable):
                wakeup.ring()
            self.out.way.pipes.pop(self.out, None)
        await trio.lowlevel.checkpoint()


class SimulatedListener(trio.abc.Listener[trio.abc.Stream]):
    """The listening socket of one machine."""

    def __init__(self, network: "Network", name: str) -> None:
        self.network = network
        self.name = name
        self._waiting: deque[SimulatedStream] = deque()
        self._wakeup = Wakeup()

    def __str__(self) -> str:
        return self.name

    def take(self, stream: SimulatedStream) -> None:
        if len(self._waiting) >= BACKLOG:
            raise _refused()
        self._waiting.append(stream)
        self._wakeup.ring()

    async def accept(self) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        while not self._waiting:
            await self._wakeup.wait()
        return self._waiting.popleft()

    async def aclose(self) -> None:
        self.network.listeners.pop(self.name, None)
        for stream in self._waiting:
            await stream.aclose()
        await trio.lowlevel.checkpoint()


class Network:
    """All machines by name, the ways between them, and their connections."""

    def __init__(self, rng: random.Random, note: Callable[[str, bytes], None]) -> None:
        self.rng = rng
        self.note = note
        self.delay_s = 0.001  # of ways that are created later
        self.listeners: dict[str, SimulatedListener] = {}
        # The machines that a name leads to. The name of a machine leads to itself.
        self.names: dict[str, tuple[str, ...]] = {}
        # By name: the machine that uses it, and the machine it is meant for.
        self.homes: dict[str, tuple[str, str]] = {}
        self.ways: dict[tuple[str, str], Way] = {}
        # The key is (dialler, listener, number).
        self.connections: dict[tuple[str, str, int], tuple[Pipe, Pipe]] = {}
        self._count = 0

    def way(self, source: str, target: str) -> Way:
        return self.ways.setdefault((source, target), Way(delay_s=self.delay_s))

    def listen(self, name: str) -> SimulatedListener:
        listener = self.listeners[name] = SimulatedListener(self, name)
        return listener

    def name_for(self, asker: str, target: str) -> str:
        """Return a name by which `asker` dials `target`. Faults may let it lead elsewhere."""
        name = f"{asker}-{target}"
        self.homes[name] = asker, target
        self.names.setdefault(name, (target,))
        return name

    async def look_up(self, name: str) -> list[str]:
        """Return the machines that a name leads to now. Raises OSError if there is none."""
        await trio.sleep(self.rng.uniform(0, self.delay_s))
        found = self.names.get(name, (name,))
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(found)

    async def connect(self, source: str, target: str) -> SimulatedStream:
        """Connect to a machine.

        Raises OSError if it does not listen, and waits for ever if a way is blocked.
        """
        there = self.way(source, target)
        back = self.way(target, source)
        await trio.sleep(self.rng.uniform(0, there.delay_s + back.delay_s))
        if there.blocks or back.blocks:
            await trio.sleep_forever()
        if (listener := self.listeners.get(target)) is None:
            raise _refused()
        for key, pipes in list(self.connections.items()):
            if all(pipe.ended or pipe.broken for pipe in pipes):
                del self.connections[key]
        out = Pipe(there, self.rng, lambda data: self.note(f"{source}>{target}", data))
        into = Pipe(back, self.rng, lambda data: self.note(f"{target}>{source}", data))
        listener.take(SimulatedStream(into, out, source))
        self._count += 1
        self.connections[source, target, self._count] = out, into
        return SimulatedStream(out, into, target)

    def cut(self, key: tuple[str, str, int]) -> None:
        for pipe in self.connections.pop(key):
            pipe.cut()

    def cut_all(self, name: str) -> None:
        """Break all connections of a machine."""
        for key in [key for key in self.connections if name in key[:2]]:
            self.cut(key)


def _refused() -> OSError:
    return OSError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


# --- keys and handshakes ---

SHAKE_BYTES = len(TLS_BYTE) + KEY_BYTES
SIGNATURE_BYTES = 64


class KeyIssuer:
    """Creates and verifies all keys of a run."""

    def __init__(self) -> None:
        self._seeds: dict[bytes, bytes] = {}  # by public key

    def make_keyring(self, seed: bytes) -> Keyring:
        """Return a keyring that signs with the key of `seed` and verifies all signatures."""
        return Keyring(Signer(self.key_of(seed), partial(_sign, seed)), self._check)

    def key_of(self, seed: bytes) -> bytes:
        """Return the public key of a seed."""
        key = blake2b(seed, digest_size=KEY_BYTES, person=b"public").digest()
        self._seeds[key] = seed
        return key

    def _check(self, key: bytes, signature: bytes, message: bytes) -> bool:
        seed = self._seeds.get(key)
        return seed is not None and _sign(seed, message) == signature


def _sign(seed: bytes, message: bytes) -> bytes:
    return blake2b(message, digest_size=SIGNATURE_BYTES, key=seed).digest()


class VirtualCredentials(Credentials):
    """The key that a simulated machine shows in a handshake."""

    def __init__(self, locksmith: KeyIssuer, seed: bytes) -> None:
        self._locksmith = locksmith
        self._key = locksmith.key_of(seed)
        self.pki = None

    def prepare(self) -> None:
        """Do nothing, since there is nothing to load."""

    def renew(self, seed: bytes) -> None:
        self._key = self._locksmith.key_of(seed)

    async def secure(
        self, stream: trio.abc.Stream, *, dialled: bool, by_key: bool = False
    ) -> tuple[trio.abc.Stream, Channel]:
        assert isinstance(stream, SimulatedStream)
        await stream.send_all(TLS_BYTE + self._key)
        said = b""
        while len(said) < SHAKE_BYTES:
            data = await stream.receive_some()
            if not data:
                raise trio.BrokenResourceError("the connection was closed in its handshake")
            said += data
        stream.unread(said[SHAKE_BYTES:])
        if not said.startswith(TLS_BYTE):
            raise RemoteProtocolError("the other end does not speak TLS")
        return stream, Channel(encrypted=True, key=said[len(TLS_BYTE) : SHAKE_BYTES])
