"""The machines of a fleet in virtual time.

The daemons are whole and unchanged. Commands, library programs and the npm bridge do not take
clocks, random numbers and sockets from an `Environment`, so these are replaced during a run.
"""

import os
import random
import signal
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    nullcontext,
)
from contextvars import ContextVar
from dataclasses import replace
from pathlib import Path
from queue import SimpleQueue
from typing import TypeVar
from unittest import mock

import trio

from scuttled.config.config import Loaded
from scuttled.config.settings import Config
from scuttled.core.node.node import Node
from scuttled.daemon.daemon import Daemon
from scuttled.errors import ScuttledError
from scuttled.simulation.history import Violation
from scuttled.simulation.ledger import UNSAVED_S
from scuttled.simulation.machine import Disk, VirtualEnvironment
from scuttled.simulation.members import EVENTS, MAP, Settings
from scuttled.simulation.network import Line
from scuttled.simulation.world import EPOCH_MS, STEP_S, World
from scuttled.system.error_text import first_error
from scuttled.system.signals import Signals
from scuttled.util.address import parse_address
from scuttled.util.instant import Instant

FOLD_AT = 2
NPM_TARGETS = {MAP: MAP, EVENTS: f"events:{EVENTS}"}

T = TypeVar("T")
# Runs `scuttled` with these arguments in the current thread. Raises ScuttledError.
RunCommand = Callable[[list[str]], object]

# The machine on which the current task runs. Programs and npm peers have none, and the true time.
_machine: ContextVar["_Host | None"] = ContextVar("machine", default=None)


class _Stop(Signals):
    """Signals of a daemon that only ever receives one SIGTERM."""

    def __init__(self) -> None:
        super().__init__()
        self.sent = trio.Event()

    async def next(self) -> int:
        await self.sent.wait()
        self.sent = trio.Event()
        return signal.SIGTERM


class _Host(VirtualEnvironment):
    """One daemon from its start to its end, and all that it takes from its machine."""

    def __init__(self, site: "VirtualSite", name: str, config: Config, settings: Settings) -> None:
        super().__init__(site.world, random.Random(site.world.rng.getrandbits(64)))  # noqa: S311
        self.site = site
        self.name = name
        self.config = config
        self.settings = settings
        self.stop = _Stop()
        self.scope = trio.CancelScope()
        self.up = trio.Event()
        self.ended = trio.Event()
        # While it is frozen in a snapshot: since when. Its clocks do not advance then.
        self.frozen_s: float | None = None
        self.skipped_s = 0.0  # the time that it has spent in snapshots
        self.daemon = Daemon(Loaded(config, None, {}), say=lambda _: None, environment=self)

    @property
    def node(self) -> Node:
        assert self.daemon.parts is not None
        return self.daemon.parts.node

    async def run(self) -> None:
        _machine.set(self)
        try:
            with self.scope:
                await self.daemon.run()
        except* Exception as group:
            self.world.violate(f"{self.name} ended: {first_error(group)!r}")
        self.ended.set()

    def tune_for_serving(self) -> None:
        """Apply the settings that a daemon has no option for."""
        settings = self.node.settings
        if self.settings.folds:
            settings = settings._replace(fold_at=FOLD_AT)
        self.node.reconfigure(settings._replace(compares=self.settings.compares))
        self.up.set()

    def now(self) -> Instant:
        now_s = trio.current_time()
        wall_s = (self.frozen_s or now_s) + self.site.clock_errors_s.get(self.name, 0)
        return Instant(now_s, EPOCH_MS + round(wall_s * 1000))

    def steady_s(self) -> float:
        return (self.frozen_s or trio.current_time()) - self.skipped_s

    def machine_marks(self) -> list[str]:
        return [self.name]

    def signals(self) -> AbstractContextManager[Signals]:
        return nullcontext(self.stop)

    async def run_blocking(
        self, work: Callable[..., T], *args: object, limiter: trio.CapacityLimiter | None = None
    ) -> T:
        await trio.lowlevel.checkpoint()
        return work(*args)

    @property
    def has_keys(self) -> bool:
        return False  # programs link without TLS

    def has_address(self, host: str) -> bool:
        return host == self.name

    def local_addresses(self) -> list[str]:
        return []

    async def look_up(self, address: str) -> list[str]:
        await trio.lowlevel.checkpoint()
        return [address]

    async def dial(self, address: str, *, insecure: bool) -> trio.abc.Stream:
        if self.frozen_s is not None:
            raise ConnectionRefusedError
        return await self.site.dial(self.name, parse_address(address).host)


class _Command:
    """A command of the command line, and its socket to the daemon.

    Commands block, so it has a thread. That and the simulation take turns, which keeps a run
    repeatable: the simulation only advances while the command waits in `recv`.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._null = -1  # a descriptor that `poll` always finds ready
        self._unsent = b""
        self._sent: SimpleQueue[bytes | None] = SimpleQueue()  # None: the command has ended
        self._received: SimpleQueue[bytes | None] = SimpleQueue()  # None: nothing has arrived

    async def run(self, run_command: RunCommand, args: list[str]) -> None:
        with (
            open(os.devnull, "rb") as null,  # noqa: ASYNC230  (it does not block)
            mock.patch("scuttled.client.client.dial", return_value=self),
            ThreadPoolExecutor(1) as thread,
        ):
            self._null = null.fileno()
            result = thread.submit(run_command, args)
            result.add_done_callback(lambda _: self._sent.put(None))
            while (request := self._sent.get()) is not None:
                answer: bytes | None = b""  # if the run is cancelled, the connection is closed
                try:
                    await self._stream.send_all(request)
                    with trio.move_on_after(STEP_S) as timeout:
                        answer = bytes(await self._stream.receive_some())
                    answer = None if timeout.cancelled_caught else answer
                finally:
                    self._received.put(answer)
        result.result()

    # --- what a client uses of a socket ---

    def fileno(self) -> int:
        return self._null

    def send(self, data: bytes, flags: int) -> int:
        self._unsent += data
        return len(data)

    def recv(self, size: int) -> bytes:
        self._sent.put(self._unsent)
        self._unsent = b""
        if (data := self._received.get()) is None:
            raise BlockingIOError
        return data

    def shutdown(self, how: int) -> None:
        """Do nothing: the stream is closed when the command has ended."""

    def close(self) -> None:
        """Do nothing, like `shutdown`."""


class VirtualSite:
    """The `Site` of a simulation."""

    unsaved_s = UNSAVED_S
    chooses_links = True

    def __init__(
        self, world: World, directory: Path, nursery: trio.Nursery, run_command: RunCommand
    ) -> None:
        self._run_command = run_command
        self.world = world
        self.clock_errors_s: dict[str, float] = {}
        self._directory = directory
        self._nursery = nursery
        self._hosts: dict[str, _Host] = {}  # those that run
        self._cuts: list[set[str]] = []
        self._starts = 0

    def directory(self, name: str) -> Path:
        return self._directory / name

    def address(self, source: str, target: str) -> str:
        return target

    async def start(
        self, name: str, settings: Settings, peers: Sequence[str], *, memory: bool
    ) -> None:
        bridges = [f"{name}.{model}={target}" for model, target in NPM_TARGETS.items()]
        config = Config(
            name=name, data=self.directory(name), memory=memory, peers=tuple(peers), listen=name,
            advertise=name, socket="", links=settings.links, insecure=True,
            npm=tuple(bridges) if settings.npm else (), forget_after_s=settings.forget_after_s,
            keep_deleted_s=settings.keep_deleted_s, max_clock_skew_s=settings.max_clock_skew_s,
            max_size=settings.max_size, metered=settings.metered == name,
        )  # fmt: skip
        await self._run(name, config, settings)

    async def _run(self, name: str, config: Config, settings: Settings) -> _Host:
        self._starts += 1
        config = replace(config, socket=f"control{self._starts}")
        host = self._hosts[name] = _Host(self, name, config, settings)
        self._nursery.start_soon(host.run)
        await host.up.wait()
        return host

    async def stop(self, name: str, *, kill: bool) -> None:
        host = self._hosts[name]
        if kill:
            disk = Disk(Path(host.config.data))
            contents = disk.contents()
            self._break(lambda *ends: name in ends)
            host.scope.cancel()
            await host.ended.wait()
            disk.restore(contents)  # whatever the dying daemon still wrote
        else:
            host.stop.sent.set()
            await host.ended.wait()
        del self._hosts[name]

    def paused(self, name: str) -> AbstractContextManager[None]:
        return nullcontext()  # no daemon runs until the caller awaits

    async def control(self, name: str) -> trio.abc.Stream:
        return await self.world.local.connect("client", self._hosts[name].config.socket)

    async def command(self, name: str, *args: str) -> None:
        async with await self.control(name) as stream:
            try:
                await _Command(stream).run(self._run_command, ["-q", "--socket", name, *args])
            except ScuttledError as error:
                raise Violation(f"a command failed on {name}: {error.message}") from error

    async def dial(self, source: str, target: str, npm_model: str = "") -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        if target not in self._hosts or self._is_cut(source, target):
            raise ConnectionRefusedError
        address = f"{target}.{npm_model}" if npm_model else target
        host = self._hosts[target]
        stream = await self.world.network.connect(source, address)
        if self._is_cut(source, target) or self._hosts.get(target) is not host:
            await stream.aclose()
            raise ConnectionResetError
        return stream

    def _is_cut(self, source: str, target: str) -> bool:
        return any((source in names) != (target in names) for names in self._cuts)

    def _break(self, is_broken: Callable[[str, str], bool]) -> None:
        network = self.world.network
        for key in list(network.connections):
            if is_broken(key[0], key[1].partition(".")[0]):
                network.cut(key)

    def cut_off(self, names: Sequence[str]) -> None:
        self._cuts.append(set(names))
        self._break(self._is_cut)

    def reconnect(self, names: Sequence[str]) -> None:
        self._cuts.remove(set(names))

    def lay_line(self, name: str, line: Line) -> None:
        self.world.network.lines[name] = line
        self._break(lambda *ends: name in ends)

    def true_s(self) -> float:
        return EPOCH_MS / 1000 + trio.current_time()

    def set_clock(self, name: str, error_s: float) -> None:
        self.clock_errors_s[name] = error_s

    @asynccontextmanager
    async def with_memory_snapshot(self, name: str) -> AsyncIterator[None]:
        """A running daemon cannot be copied. So it is frozen while a twin runs in its place.

        The twin starts from a copy of the disk, and writes under the same source.
        """
        original = self._hosts.pop(name)
        original.frozen_s = trio.current_time()
        self._break(lambda *ends: name in ends)
        await trio.sleep(1.0)  # it saves what it has, as its twin must not lack any of that
        listeners = self.world.network.listeners
        ports = {port: listeners[port] for port in listeners if port.partition(".")[0] == name}
        copy = Disk(self.directory(f"{name}-twin"))
        copy.replace(Disk(self.directory(name)).contents())
        twin = await self._run(name, replace(original.config, data=copy.path), original.settings)
        twin.node.author.begin_life(original.node.author.life)
        yield
        await self.stop(name, kill=True)
        listeners.update(ports)
        original.skipped_s += trio.current_time() - original.frozen_s
        original.frozen_s = None
        self._hosts[name] = original


@contextmanager
def virtual_process(rng: random.Random) -> Iterator[None]:
    """Replace what commands, programs and the npm bridge take from the process."""
    clock = trio.lowlevel.current_clock()

    def time_ns() -> int:
        host = _machine.get()
        wall_ms = host.now().wall_ms if host else EPOCH_MS + round(clock.current_time() * 1000)
        return wall_ms * 1_000_000

    async def open_listeners(address: str) -> list[trio.abc.Listener[trio.abc.Stream]]:
        host = _machine.get()
        assert host is not None
        return await host.listen(address)

    replacements = {
        "time.time_ns": time_ns,
        "time.time": lambda: time_ns() / 1e9,
        "time.monotonic": clock.current_time,
        "secrets.token_bytes": rng.randbytes,
        "secrets.randbits": rng.getrandbits,
        "secrets.randbelow": rng.randrange,
        "scuttled.daemon.npm.server.open_listeners": open_listeners,
        "scuttled.daemon.npm.server.keep_alive": lambda _: None,
    }
    with ExitStack() as stack:
        for name, replacement in replacements.items():
            stack.enter_context(mock.patch(name, replacement))
        yield
