"""Programs that write to the daemon of a machine and watch it, by the control protocol."""

import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio

from scuttled.api import protocol
from scuttled.core.node.catch_up import NOT_CAUGHT_UP
from scuttled.core.node.node import DEFAULT_MODEL
from scuttled.core.replica.change import TEXT, parse
from scuttled.core.replica.update import Source, parse_source
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import TEMPFAIL, Refused
from scuttled.simulation.history import Violation
from scuttled.simulation.machine import Machine
from scuttled.simulation.world import Faults

MODELS = (DEFAULT_MODEL, DEFAULT_MODEL, "other")
OPERATIONS: dict[str, list[tuple[str, list[Any]]]] = {
    "set": [("add", ["a"]), ("add", ["b"]), ("remove", ["a"]), ("remove", ["b"])],
    "counter": [("add", [1]), ("add", [-2])],
    "log": [("append", ["entry"])],
    "events": [("emit", ["event", 1])],
    "value": [("set", ["one"]), ("set", [2])],
    "doc": [("put", ["r", {"f": 1}]), ("put", ["s", {"f": 2, "g": "x"}]), ("remove", ["r"])],
    "sequence": [("push", [1]), ("unshift", [2]), ("insert", [0, ["x", "y"]]), ("pop", [])],
}
# The data types that programs pick from. Adding a type here, or a sample to one of these above,
# changes the runs of all seeds with the fault `models`, even of those that are kept because they
# once failed.
DRAWN_TYPES = ("counter", "doc", "events", "log", "sequence", "set", "value")
CLASH = "clash"
BRIEFLY = {"ready_ms": 200}  # for writes that a node holds until it is ready: others have to go on
TTL_MAX_S = 5.0  # longest TTL of the keys that are written
READS_CHECK = "reads are monotonic, and return only written values"

Rank = tuple[int, Source]


class Disconnected(Exception):
    """The daemon is gone. The request may have been executed or not."""


class ControlClient:
    """A connection to a daemon's control socket."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._frames = protocol.ControlFrames()
        self._received: list[protocol.Message] = []
        self._last_id = 0

    async def request(self, op: str, **fields: Any) -> protocol.Message:
        """Send a request and return its answer. Raises Disconnected."""
        number = await self.send(op, **fields)
        while True:
            message = await self.receive()
            if message.get("id") == number:
                return message

    async def send(self, op: str, **fields: Any) -> int:
        """Send a request and return its number. Raises Disconnected."""
        self._last_id += 1
        try:
            await self._stream.send_all(protocol.encode({"id": self._last_id, "op": op, **fields}))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise Disconnected from None
        return self._last_id

    async def receive(self) -> protocol.Message:
        """Return the next message. Raises Disconnected."""
        while not self._received:
            try:
                data = await self._stream.receive_some()
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                raise Disconnected from None
            if not data:
                raise Disconnected
            self._received = list(self._frames.feed(bytes(data)))
        return self._received.pop(0)


@asynccontextmanager
async def open_client(machine: Machine) -> AsyncIterator[ControlClient]:
    """Open a connection to a machine's daemon. Raises Disconnected, also inside the block."""
    try:
        stream = await machine.world.local.connect(f"{machine.name}.program", machine.control)
    except OSError:
        raise Disconnected from None
    async with stream:
        client = ControlClient(stream)
        await client.request("hello", protocol=list(protocol.VERSIONS))
        yield client


class Writer:
    """A program that writes at random times, and waits until each write is on disk."""

    def __init__(self, machine: Machine, faults: Faults, *, rate: float, keys: int) -> None:
        self.machine = machine
        self.faults = faults
        self.rate = rate
        self.keys = keys
        self.rng = random.Random(machine.world.rng.getrandbits(64))  # noqa: S311  (a simulation)
        self.stop = trio.Event()  # set to stop the writer
        self._number = 0

    async def keep_writing(self) -> None:
        """Write until `stop` is set, across all restarts of the daemon."""
        while not self.stop.is_set():
            await self.machine.up.wait()
            try:
                async with open_client(self.machine) as client:
                    while not self.stop.is_set():
                        is_burst = self.rng.random() < 0.1
                        for _ in range(self.rng.choice((1, 1, 1, 1, 30)) if is_burst else 1):
                            await self._write(client)
                        await trio.sleep(self.rng.expovariate(self.rate))
            except Disconnected:
                await trio.sleep(self.rng.uniform(0, 0.1))

    async def _write(self, client: ControlClient) -> None:
        chance = self.rng.random()
        world = self.machine.world
        if self.faults.deletes and chance < 0.2:
            answer = await self._delete(client)
        elif self.faults.models and chance < 0.45:
            answer = await self._call(client)
        elif self.faults.clash and chance < 0.47:
            data_type = self.rng.choice(("set", "counter"))
            world.counts["clash"] += 1
            answer = await client.request("model_create", model=CLASH, type=data_type, **BRIEFLY)
        else:
            answer = await self._set(client)
        if error := answer.get("error"):
            world.checks["answers"] += 1
            # A refusal is a valid answer, and so is that of a node that is not ready.
            is_unready = error["code"] == TEMPFAIL and NOT_CAUGHT_UP in error["message"]
            if error["code"] != Refused.code and not is_unready:
                world.violate(f"{self.machine} received an unexpected error: {error}")

    async def _set(self, client: ControlClient) -> protocol.Message:
        self._number += 1
        model = self.rng.choice(MODELS)
        key = f"k{self.rng.randrange(self.keys)}"
        value = b"%s %d" % (self.machine.name.encode(), self._number)
        if self.rng.random() < 0.02:
            value += bytes(self.rng.randrange(30_000))
        ttl = {}
        if (self.faults.expiries or self.faults.back) and self.rng.random() < 0.15:
            self.machine.world.counts["expiries"] += 1
            ttl = {"ttl_ms": self.rng.randint(1, round(TTL_MAX_S * 1000))}
        answer = await client.request("set", model=model, key=key, kind="text", value=value, **ttl)
        if "ok" in answer:
            self.machine.world.check(
                "acknowledged writes are on disk",
                lambda: self._check_set(model, answer["ok"]["rev"]),
            )
        return answer

    def _check_set(self, model: str, rev: str) -> None:
        """Raise Violation if a write that was acknowledged is not on disk (I5)."""
        time, source = rank_of(rev)
        if self.machine.world.history.find(model, source, time) is None:
            raise Violation(f"{rev} of {model} was acknowledged, but never written")
        if self.machine.daemon is None:
            return
        replica = self.machine.node.models.get(model)
        if replica is not None:
            written = self.machine.world.history.written(model, source, time)
            if written is not None and written.end > replica.log.durable:
                raise Violation(f"{written} of {model} was acknowledged before it was on disk")

    async def _delete(self, client: ControlClient) -> protocol.Message:
        self.machine.world.counts["deletes"] += 1
        if self.rng.random() < 0.05:
            return await client.request("model_drop", model="other", **BRIEFLY)
        keys = [f"k{self.rng.randrange(self.keys)}" for _ in range(self.rng.randint(1, 3))]
        return await client.request("del", model=self.rng.choice(MODELS), keys=keys, **BRIEFLY)

    async def _call(self, client: ControlClient) -> protocol.Message:
        """Execute an operation on a model of another type."""
        self.machine.world.counts["models"] += 1
        data_type = self.rng.choice(DRAWN_TYPES)
        model = f"a-{data_type}"
        created = await client.request("model_create", model=model, type=data_type, **BRIEFLY)
        if "error" in created:
            return created
        operation, args = self.rng.choice(OPERATIONS[data_type])
        return await client.request("call", model=model, operation=operation, args=args, **BRIEFLY)


class Watcher:
    """A program that watches. It checks that ranks increase, and that all values were written."""

    def __init__(self, machine: Machine, *, clocks_jump: bool) -> None:
        self.machine = machine
        # A key that has expired because a clock jumped by hours reappears once it is corrected.
        self._clocks_jump = clocks_jump
        # For each key that was last shown as gone: the clock of its model at that time.
        self._removed: dict[tuple[str, str], Clock] = {}

    async def keep_watching(self) -> None:
        while True:
            await self.machine.up.wait()
            try:
                async with open_client(self.machine) as client:
                    await self._watch(client)
            except Disconnected:
                await trio.sleep(0.05)

    async def _watch(self, client: ControlClient) -> None:
        seen: dict[tuple[str, str], Rank] = {}
        await client.send("watch", snapshot=True)
        while True:
            for row in (await client.receive()).get("rows", ()):
                if row[0] == "reset":
                    seen.clear()
                elif row[0] == "expire" and self._clocks_jump:
                    seen.pop((row[1], row[2]), None)
                elif row[0] == "expire":
                    self._note_removed(row[1], row[2])
                elif row[0] in ("set", "del"):
                    self.machine.world.check(READS_CHECK, partial(self._check_row, row, seen))

    def _note_removed(self, model: str, key: str) -> None:
        if self.machine.is_up:
            self._removed[model, key] = Clock(self.machine.node.models[model].clock.unfolded())

    def _check_row(self, row: list[Any], seen: dict[tuple[str, str], Rank]) -> None:
        """Raise Violation if the rank of a row does not increase, or if it was never written."""
        op, model, key, _, value, rev = row[:6]
        rank = rank_of(rev)
        previous = seen.get((model, key))
        # In models of other types, several entries may have the same label.
        if model in MODELS:
            # A key that expires moves to the end of the log. If the clock jumped and was corrected
            # before this program read on, it sees the key again, and no "expire".
            is_same = rank == previous and self._clocks_jump
            # A write outlives a later deletion that was collected before this node had the write.
            clock = self._removed.pop((model, key), None)
            is_late = clock is not None and not clock.covers(rank[1], rank[0]) and rank != previous
            if op == "del":
                self._note_removed(model, key)
            if previous is not None and rank <= previous and not (is_same or is_late):
                raise Violation(f"{self.machine} showed {key} of {model} at {rev} after {previous}")
            seen[model, key] = rank
        written = self.machine.world.history.find(model, rank[1], rank[0])
        if written is None:
            raise Violation(
                f"{self.machine} showed {key} of {model} at {rev}, which was never written"
            )
        slot = parse(written.record, written.source)
        if op == "set" and model in MODELS and (slot.kind != TEXT or slot.payload != value):
            raise Violation(f"{self.machine} showed {value!r:.80} at {rev}, not {slot!r:.80}")


def rank_of(rev: str) -> Rank:
    """Return the timestamp and the source that a revision consists of."""
    time, _, source_text = rev.partition(".")
    source = parse_source(source_text)
    assert source is not None, rev
    return int(time), source
