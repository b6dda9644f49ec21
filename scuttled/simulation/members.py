"""The members of a fleet as their users know them: daemons, library programs and npm peers.

Each can be written to and read, by its public interface only. They run on a `Site`, which is
virtual (site.py) or consists of real processes (tests/support/real_site.py).
"""

import json
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    suppress,
)
from math import inf
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import trio

from scuttled.api import protocol
from scuttled.api.services import INTERVAL_MS_MAX, Instance, Listing
from scuttled.core.models.counter import Counter
from scuttled.core.models.events import Events
from scuttled.core.models.map import Map
from scuttled.errors import TEMPFAIL, Refused
from scuttled.library.persistence import StateDirectory
from scuttled.library.replicate import replicate
from scuttled.simulation.history import Violation
from scuttled.simulation.ledger import Status, View, Write
from scuttled.simulation.network import Line
from scuttled.simulation.service_ledger import SHARED
from scuttled.simulation.workload import ControlClient, Disconnected

MAP, COUNTER, EVENTS = "conf", "hits", "events"
EVENT_NAME = "deploy"
REDIAL_S = 0.5
ANSWER_S = 120.0  # only a daemon that hangs takes this long
DEAD = ("silent", "away", "forgotten")  # states in `members`
_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)


class Settings(NamedTuple):
    """The settings that all daemons of a fleet share."""

    forget_after_s: float
    links: int  # 0: only those that are configured
    npm: bool  # whether they accept npm peers
    folds: bool  # whether they fold their clocks as soon as possible
    compares: bool  # whether they compare their content in the background
    keep_deleted_s: float
    max_clock_skew_s: float = 5.0
    max_size: int = 10**9
    metered: str = ""  # the one machine with `gossip.metered`


class Site(Protocol):
    """Machines and the network between them. A machine exists once its name is used."""

    unsaved_s: float  # how long its daemons may take to save what they show
    chooses_links: bool  # whether its daemons can dial members that are not configured

    def directory(self, name: str) -> Path:
        """Return the state directory of a machine."""

    def address(self, source: str, target: str) -> str:
        """Return the address at which one machine reaches the daemon of another one."""

    async def start(
        self, name: str, settings: Settings, peers: Sequence[str], *, memory: bool
    ) -> None:
        """Start a daemon that dials the machines `peers`. Returns when it answers."""

    async def stop(self, name: str, *, kill: bool) -> None:
        """Stop a daemon by SIGTERM or SIGKILL."""

    def paused(self, name: str) -> AbstractContextManager[None]:
        """Keep a daemon from changing its files during the block, if it runs."""

    async def control(self, name: str) -> trio.abc.Stream:
        """Connect to the control socket of a daemon."""

    async def command(self, name: str, *args: str) -> None:
        """Run `scuttled` with these arguments on a machine. It is a violation if that fails."""

    async def dial(self, source: str, target: str, npm_model: str = "") -> trio.abc.Stream:
        """Connect to a daemon's gossip port, or to its npm port for a model. Raises OSError."""

    def cut_off(self, names: Sequence[str]) -> None:
        """Break and refuse all connections between these machines and others."""

    def reconnect(self, names: Sequence[str]) -> None:
        """Undo `cut_off`."""

    def lay_line(self, name: str, line: Line) -> None:
        """Break the connections of a machine, and lead all later ones over `line`."""

    def true_s(self) -> float:
        """Return the time of a wall clock that is right."""

    def set_clock(self, name: str, error_s: float) -> None:
        """Set the wall clock of a machine so that it is ahead by `error_s`."""

    def with_memory_snapshot(self, name: str) -> AbstractAsyncContextManager[None]:
        """Take a snapshot of a running machine, and go back to it at the end of the block.

        All its connections break at both moments.
        """


class Member(ABC):
    """Something that holds the models of a fleet, and can write to them."""

    verbs: Sequence[str] = ("set", "del", "add", "emit")
    has_ttls = True

    def __init__(self, site: Site, name: str) -> None:
        self.site = site
        self.name = name
        self.is_running = False
        self.never_linked = False  # it is known that it has had no link so far

    def __str__(self) -> str:
        return self.name

    @abstractmethod
    async def write(self, write: Write) -> bool:
        """Carry out a write. Returns False if it had no effect."""

    @abstractmethod
    async def read(self, *, keys_only: bool = False) -> View:
        """Return what it shows."""


class DaemonMember(Member):
    """A daemon, with a client and a listener on its machine."""

    def __init__(self, site: Site, name: str, *, memory: bool = False) -> None:
        super().__init__(site, name)
        self.memory = memory
        self.cursor = ""  # the content of its listener's cursor file
        self.peers: set[str] = set()  # the machines that it was asked to dial since its start
        self.instances: list[Instance] | None = None  # the latest listing of `follow_services`
        self._client: ControlClient
        self._streams: list[trio.abc.Stream] = []
        self._listening = trio.CancelScope()

    async def connect(self, nursery: trio.Nursery, heard: list[str]) -> None:
        """Connect the client, and start the listener. That appends its events to `heard`."""
        self._client = await self._open()
        self._listening = trio.CancelScope()
        nursery.start_soon(self._listen, await self._open(), heard, self._listening)
        self.is_running = True

    async def disconnect(self) -> None:
        self.is_running = False
        self.instances = None
        self._listening.cancel()
        while self._streams:
            await self._streams.pop().aclose()

    async def _open(self) -> ControlClient:
        self._streams.append(await self.site.control(self.name))
        client = ControlClient(self._streams[-1])
        await client.request("hello", protocol=list(protocol.VERSIONS))
        return client

    async def _listen(
        self, client: ControlClient, heard: list[str], scope: trio.CancelScope
    ) -> None:
        with scope, suppress(Disconnected):
            await client.send("on", model=EVENTS, after=self.cursor)
            while True:
                for row in self._checked("on", await client.receive()).get("rows", ()):
                    if scope.cancel_called:
                        return
                    if row[0] == "event":
                        heard.append(row[4].decode())
                    self.cursor = row[7]

    async def watch(self, nursery: trio.Nursery, on_reset: Callable[[str], None]) -> None:
        """Watch the map until `disconnect`, and pass the reason of each reset to `on_reset`."""

        async def follow(client: ControlClient) -> None:
            with suppress(Disconnected):
                await client.send("watch", model=MAP, snapshot=True, durable=True)
                while True:
                    for row in self._checked("watch", await client.receive()).get("rows", ()):
                        if row[0] == "reset":
                            on_reset(row[4].decode())

        nursery.start_soon(follow, await self._open())

    async def register(self, nursery: trio.Nursery, address: str) -> None:
        """Register a healthy server. Like `scuttled register`, it stays until the daemon ends."""

        async def report(task_status: trio.TaskStatus[None]) -> None:
            async with await self.site.control(self.name) as stream:
                client = ControlClient(stream)
                await client.request("hello", protocol=list(protocol.VERSIONS))
                await passed(client)
                task_status.started()
                with suppress(Disconnected):
                    while True:
                        with trio.move_on_after(INTERVAL_MS_MAX / 1000):
                            await client.receive()
                        await passed(client)

        async def passed(client: ControlClient) -> None:
            fields = {"port": 80, "address": address, "interval_ms": INTERVAL_MS_MAX}
            for name in (SHARED, self.name):
                answer = await client.request("register", name=name, passed=True, **fields)
                self._checked("register", answer)

        await nursery.start(report)

    async def follow_services(self, nursery: trio.Nursery, on_change: Callable[[], None]) -> None:
        """Keep `instances` up to date until `disconnect`."""

        async def follow(client: ControlClient) -> None:
            listing = Listing()
            with suppress(Disconnected):
                await client.send("services", follow=True)
                while True:
                    rows = self._checked("services", await client.receive()).get("rows", ())
                    if listing.add(rows) and self.is_running:
                        self.instances = listing.instances
                        on_change()

        nursery.start_soon(follow, await self._open())

    def _checked(self, op: str, message: protocol.Message) -> protocol.Message:
        if "error" in message:
            raise Violation(f"{self} refused `{op}`: {message['error']['message']}")
        return message

    async def request(self, op: str, **fields: Any) -> protocol.Message:
        """Return the answer to a request, which may be an error."""
        with trio.move_on_after(ANSWER_S), suppress(Disconnected):
            return await self._client.request(op, **fields)
        raise Violation(f"{self} did not answer `{op}`")

    async def ask(self, op: str, **fields: Any) -> Any:
        """Return the answer to a request. An error is a violation."""
        return self._checked(op, await self.request(op, **fields))["ok"]

    async def status(self) -> Status:
        fields = await self.ask("status")
        # In earlier releases, a daemon is ready when it has caught up, or at once.
        has_caught_up = fields.get("caught_up", True)
        is_ready = fields.get("ready", has_caught_up)
        missing = fields.get("catch_up", {}).get("missing", "")
        return Status(fields["uptime_s"], is_ready, has_caught_up, missing, fields["problems"])

    async def dead(self) -> set[str]:
        """Return the names that `members` shows only as dead."""
        rows = (await self.ask("members", survey=False))["members"]
        alive = {row["name"] for row in rows if row["state"] not in DEAD}
        return {row["name"] for row in rows} - alive

    async def _stream(self, op: str, **fields: Any) -> tuple[list[Any], protocol.Message]:
        """Return the rows of a stream, and its last message."""
        rows: list[Any] = []
        with trio.move_on_after(ANSWER_S), suppress(Disconnected):
            message = await self._client.request(op, **fields)
            while "end" not in message and "error" not in message:
                rows += message.get("rows", ())
                message = await self._client.receive()
            return rows, message
        raise Violation(f"{self} did not answer `{op}`")

    async def count(self, model: str, prefix: str) -> int:
        """Return the number of keys with a prefix, or 0 if the model is missing."""
        _, last = await self._stream("tally", model=model, pattern=prefix)
        return int(last["end"]["count"]) if "end" in last else 0

    async def items(self, model: str) -> dict[str, bytes]:
        """Return all keys of a map of any size, or none if it is missing."""
        rows, _ = await self._stream("list", model=model, values=True)
        return {row[0]: row[2] for row in rows}

    async def call(self, model: str, operation: str, *args: object) -> Any:
        return (await self.ask("call", model=model, operation=operation, args=args))["result"]

    async def write(self, write: Write) -> bool:
        match write.verb:
            case "set":
                ttl_ms = round(write.ttl_s * 1000) if write.ttl_s < inf else 0
                value = str(write.value).encode()
                await self.ask(
                    "set", model=MAP, key=write.key, kind="text", value=value, ttl_ms=ttl_ms
                )
            case "del":
                answer = await self.request("del", model=MAP, keys=[write.key], ready_ms=0)
                if answer.get("error", {}).get("code") == TEMPFAIL:
                    return False  # the node does not know yet whether the key exists
                return bool(self._checked("del", answer)["ok"]["count"])
            case "add":
                await self.call(COUNTER, "add", write.value)
            case "emit":
                await self.call(EVENTS, "emit", EVENT_NAME, write.value)
        return True

    async def get(self, model: str) -> Any:
        """Return a whole model, in the form that an export has."""
        return json.loads((await self.ask("get", model=model, exact=True))["value"])

    async def read(self, *, keys_only: bool = False) -> View:
        keys = json.loads((await self.ask("get", model=MAP))["value"])
        if keys_only:
            return View(keys)
        events = [event["payload"] for event in await self.get(EVENTS)]
        return View(keys, await self.get(COUNTER), events)


class Guest(Member):
    """A member that is not a daemon. It dials one daemon at a time."""

    def __init__(self, site: Site, name: str) -> None:
        super().__init__(site, name)
        self.is_running = True
        self.daemon = ""  # the one that it dials; "" while it is offline
        self._scope = trio.CancelScope()
        self._ended = trio.Event()

    @property
    @abstractmethod
    def is_linked(self) -> bool: ...

    @abstractmethod
    async def _stay_linked(self) -> None: ...

    def go_online(self, nursery: trio.Nursery, daemon: str) -> None:
        self.daemon, self._scope, self._ended = daemon, trio.CancelScope(), trio.Event()
        nursery.start_soon(self._run)

    async def _run(self) -> None:
        with self._scope:
            await self._stay_linked()
        self._ended.set()

    async def go_offline(self) -> None:
        if self.daemon:
            self._scope.cancel()
            await self._ended.wait()
            self.daemon = ""

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[None]:
        """Wrap one attempt to link. A failure is followed by a pause."""
        with suppress(OSError, Refused, *_BROKEN):
            yield
        await trio.sleep(REDIAL_S)


class Program(Guest):
    """A program of the library, with a state directory."""

    def __init__(self, site: Site, name: str) -> None:
        super().__init__(site, name)
        self._is_synced = False
        self.open()

    def open(self) -> None:
        self._state = StateDirectory(self.site.directory(self.name))
        self._map = self._state.open(Map, MAP)
        self._counter = self._state.open(Counter, COUNTER)
        self._events = self._state.open(Events, EVENTS)

    def close(self) -> None:
        self._state.close()

    @property
    def is_linked(self) -> bool:
        return self._is_synced

    async def link(self, stream: trio.abc.Stream, tail: bool = True) -> None:
        """Replicate all models over a stream."""

        def on_synced() -> None:
            self._is_synced = True

        try:
            models = (self._map, self._counter, self._events)
            await replicate(models, stream, tail=tail, name=self.name, on_synced=on_synced)
        finally:
            self._is_synced = False

    async def _stay_linked(self) -> None:
        while True:
            async with self._connection():
                await self.link(await self.site.dial(self.name, self.daemon))

    async def write(self, write: Write) -> bool:
        match write.verb:
            case "set" if write.ttl_s < inf:
                self._map.set(write.key, write.value, ttl_ms=round(write.ttl_s * 1000))
            case "set":
                self._map[write.key] = write.value
            case "del":
                return self._map.pop(write.key, None) is not None
            case "add":
                assert isinstance(write.value, int)
                self._counter.add(write.value)
            case "emit":
                self._events.emit(EVENT_NAME, write.value)
        return True

    async def read(self, *, keys_only: bool = False) -> View:
        events = [event["payload"] for event in self._events.events()]
        return View(dict(self._map), self._counter.get(), events)


NpmUpdate = list[Any]  # change, time in ms, id


class NpmPeer(Guest):
    """Speaks like a program with npm's `scuttlebutt/model` and `scuttlebutt/events`."""

    verbs = ("set", "del", "emit")
    has_ttls = False

    def __init__(self, site: Site, name: str, heard: list[str]) -> None:
        super().__init__(site, name)
        self._heard = heard
        self._clocks: dict[str, dict[str, float]] = {MAP: {}, EVENTS: {}}
        self._keys: dict[str, NpmUpdate] = {}
        self._events: list[NpmUpdate] = []
        self._last_ms = 0.0
        # For each model with a connection: the lines to send.
        self._outboxes: dict[str, trio.MemorySendChannel[object]] = {}
        self._synced: set[str] = set()

    @property
    def is_linked(self) -> bool:
        return len(self._synced) == len(self._clocks)

    def _apply(self, model: str, update: NpmUpdate) -> bool:
        """Accept an update unless its source or its key has a later one, and pass it on."""
        (name, value, *_), time_ms, source = update[:3]
        if time_ms <= self._clocks[model].get(source, 0):
            return False
        self._clocks[model][source] = time_ms
        if model == EVENTS:
            self._events.append(update)
            self._heard.append(value)
        elif name in self._keys and self._keys[name][1] > update[1]:  # at a tie, the last one wins
            return False
        else:
            self._keys[name] = update
        if model in self._outboxes:
            self._outboxes[model].send_nowait(update)
        return True

    async def _stay_linked(self) -> None:
        async def share(model: str) -> None:
            while True:
                async with self._connection():
                    async with await self.site.dial(self.name, self.daemon, model) as stream:
                        await self._converse(model, stream)

        async with trio.open_nursery() as nursery:
            for model in self._clocks:
                nursery.start_soon(share, model)

    async def _converse(self, model: str, stream: trio.abc.Stream) -> None:
        outbox, lines = trio.open_memory_channel[object](inf)
        outbox.send_nowait({"id": self.name, "clock": dict(self._clocks[model])})

        async def send() -> None:
            with suppress(*_BROKEN):
                async for line in lines:
                    await stream.send_all(json.dumps(line).encode() + b"\n")

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(send)
                with suppress(*_BROKEN):
                    rest = b""
                    async for data in stream:
                        *received, rest = (rest + data).split(b"\n")
                        for line in received:
                            self._receive(model, json.loads(line), outbox)
                nursery.cancel_scope.cancel()
        finally:
            self._outboxes.pop(model, None)
            self._synced.discard(model)

    def _receive(self, model: str, message: Any, outbox: trio.MemorySendChannel[object]) -> None:
        if isinstance(message, dict):
            history = self._events if model == EVENTS else self._keys.values()
            for update in sorted(history, key=lambda update: update[1:3]):
                if update[1] > message["clock"].get(update[2], 0):
                    outbox.send_nowait(update)
            outbox.send_nowait("SYNC")
            self._outboxes[model] = outbox
        elif message == "SYNC":
            self._synced.add(model)
        else:
            self._apply(model, message)

    async def write(self, write: Write) -> bool:
        # Half a millisecond avoids equal times, which npm does not order the same way everywhere.
        self._last_ms = max(time.time_ns() // 1_000_000 + 0.5, self._last_ms + 1 / 256)
        model, name = (EVENTS, EVENT_NAME) if write.verb == "emit" else (MAP, write.key)
        return self._apply(model, [[name, write.value], self._last_ms, self.name])

    async def read(self, *, keys_only: bool = False) -> View:
        values = {key: update[0][1] for key, update in self._keys.items()}
        keys = {key: value for key, value in values.items() if value is not None}
        return View(keys, events=[update[0][1] for update in self._events])
