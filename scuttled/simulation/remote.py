"""Stories of remote machines: behind a line that stays bad, or switched off for good.

Each story retires all but one daemon, and builds the fleet that it needs. No fault ends before the
verdict, which `line_ledger` gives. Only a virtual site has such lines.
"""

from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from math import inf

import trio

from scuttled.simulation import line_ledger as checks
from scuttled.simulation.fleet import COLLECTED_S, Fleet
from scuttled.simulation.history import Violation
from scuttled.simulation.line_ledger import Contents, LineLedger, Meter, Quality
from scuttled.simulation.members import DaemonMember
from scuttled.simulation.network import Line

RATES = (4000, 8000, 32_000, 32_000)  # bytes per second
ROUND_TRIPS_S = (0.1, 0.6, 0.6)
UP_S = (12.0, 20.0, inf)
DOWN_S = (0.0, 0.0, 2.0, 6.0)
STALLS_S = (4.0, 8.0)  # one connection waits for lost packets
STALL_EVERY_S = (10.0, 30.0)
METERED = 0.3  # probability that the machine behind the line has that setting
IMPORT_S = 40.0  # the line needs this long for an import, so that it never fits between two drops
IMPORT_KEYS = 300
IMPORTED = "data/"  # the prefix of these keys
SHORT_TTL_S = 2.0
TOKEN_BYTES = 8000
# Apart from `keep_deleted`, an expired key may take memory for this long.
LINGERING_S = 12.0


class RemoteFleet(Fleet):
    """A fleet that can play the stories of remote machines."""

    # --- stories ---

    async def edge(self) -> None:
        rng = self.rng
        centre = await self._centre()
        quality, bulk = self._quality(), _Bulk("edge", self)
        has_floor = rng.random() < 0.5
        edge = self._new_edge()
        importer = rng.choice(centre)
        if is_returning := rng.random() < 0.6:
            await self._start_edge(edge, centre)
            importer = rng.choice((importer, importer, edge))
        await bulk.load(importer, IMPORT_KEYS // 10, 100)

        # One side goes on alone. It can only collect deletions if it forgets the other side.
        with ExitStack() as stack:
            absent = [] if not is_returning else centre if importer is edge else [edge]
            if is_returning:
                await self._check()
                await self._check_contents(bulk)
                stack.enter_context(self._cut_off([edge]))
                if importer is not edge:
                    await self._stop(edge)
            if has_floor:
                await trio.sleep(0.1)
                for daemon in absent:
                    self.ledger.note(f"{daemon} is forgotten on {importer}")
                    self._split(forgotten=True)
                    await importer.request("forget", node=daemon.name)
                await bulk.write(importer, f"{IMPORTED}0", None)
                await trio.sleep(self.settings.keep_deleted_s + COLLECTED_S)
            await bulk.load(importer, IMPORT_KEYS, _value_bytes(quality), first=IMPORT_KEYS // 20)
            await trio.sleep(1.0)
        await self._cross(edge, centre, quality, bulk, importer)

    async def transfer(self) -> None:
        centre = await self._centre()
        quality, bulk = self._quality(), _Bulk("transfer", self)
        edge = self._new_edge()
        await self._start_edge(edge, centre)
        importer = self.rng.choice((edge, self.rng.choice(centre)))
        if self.rng.random() < 0.5:
            await bulk.write(importer, "old", b"")
            await bulk.write(importer, "old", None)
            await trio.sleep(self.settings.keep_deleted_s + COLLECTED_S)
        await self._check()
        await self._cross(edge, centre, quality, bulk, importer, imports=True)

    async def absent(self) -> None:
        [first] = await self._shrink(1)
        # One token is written each second. If they are collected, they take a third of the room.
        lifetime_s = SHORT_TTL_S + self.settings.keep_deleted_s + LINGERING_S
        room_bytes = round(3 * lifetime_s * TOKEN_BYTES)
        held_bytes = (await first.ask("status"))["held"]["bytes"]
        self.settings = self.settings._replace(max_size=held_bytes + room_bytes)
        await self._restart(first)
        await self._found(self.daemons, self.rng.randint(1, 2))
        await self._work(self.members, 6)
        await self._check()
        off = self.rng.choice(self.daemons)
        await self._stop(off)
        self.daemons.remove(off)

        bulk = _Bulk("absent", self)
        for number in range(round(1.5 * room_bytes / TOKEN_BYTES)):
            daemon, value = self.rng.choice(self.daemons), self.rng.randbytes(TOKEN_BYTES)
            if error := await bulk.try_write(daemon, f"token/{number}", value, SHORT_TTL_S):
                _raise(bulk.contents.judge_rejection(daemon.name, error, room_bytes))
            self.checks[checks.ROOM] += 1
            if self.rng.random() < 0.2:
                await self._write(self.rng.choice(self.members))
            await trio.sleep(1.0)
        if self.rng.random() < 0.5:
            self.ledger.rejoins(off.name)
            await self._start(off, self.daemons)
            self.daemons.append(off)
        await self._check()
        await self._check_contents(bulk)

    # --- their steps ---

    async def _centre(self) -> list[DaemonMember]:
        """Return one to three daemons with good lines. Each dials only the one before it."""
        await self._shrink(1)
        for _ in range(self.rng.choice((0, 1, 2, 2))):
            self.daemons.append(await self._add([self.daemons[-1]]))
        await self._check()
        return list(self.daemons)

    def _quality(self) -> Quality:
        choice = self.rng.choice
        return Quality(choice(RATES), choice(ROUND_TRIPS_S), choice(UP_S), choice(DOWN_S))

    def _new_edge(self) -> DaemonMember:
        edge = self._new_daemon()
        if self.rng.random() < METERED:
            self.ledger.note(f"{edge} has the setting gossip.metered")
            self.settings = self.settings._replace(metered=edge.name)
        return edge

    async def _start_edge(self, edge: DaemonMember, centre: Sequence[DaemonMember]) -> None:
        # If the middle one of three is left out, the outer ones depend on it and on the line.
        await self._start(edge, centre[:: self.rng.choice((1, 2))])
        if edge not in self.daemons:
            self.daemons.append(edge)

    async def _cross(
        self,
        edge: DaemonMember,
        centre: Sequence[DaemonMember],
        quality: Quality,
        bulk: "_Bulk",
        importer: DaemonMember,
        *,
        imports: bool = False,
    ) -> None:
        """Put `edge` behind a line, and judge how the keys of `importer` cross it.

        With `imports`, these are written once the line is in use.
        """
        line = Line(quality.bytes_per_s, quality.round_trip_s, self.rng.random() < 0.5)
        self.ledger.note(f"{edge} is behind a line: {quality}" + ", NAT" * line.has_nat)
        self._split()
        self.site.lay_line(edge.name, line)
        ledger = LineLedger(trio.current_time, edge.name, quality, bulk.contents)

        def meter() -> Meter:
            return Meter(line.inward.carried, line.outward.carried, line.connections)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_dropping, edge, quality, ledger)
            if self.rng.random() < 0.5:
                nursery.start_soon(self._keep_stalling, line, ledger)
            if is_starting := not edge.is_running:
                await self._start_edge(edge, centre)
            if imports:
                await trio.sleep(checks.SET_UP_S)
                await bulk.load(importer, IMPORT_KEYS, _value_bytes(quality))
            is_busy = self.rng.random() < 0.7

            lacking = dict.fromkeys(self.daemons, "")
            while lacking:
                await trio.sleep(1.0)
                if is_busy:
                    await self._churn(bulk, importer, quality.bytes_per_s // 50)
                await self._check_verdicts(ledger)
                total = sum(key.startswith(IMPORTED) for key in bulk.contents.live)
                for daemon in list(lacking):
                    count = await daemon.count(bulk.model, IMPORTED)
                    if daemon is edge and is_starting:
                        is_ready = "ok" in await edge.request("wait", ready=True, wait_ms=1)
                        _raise(ledger.judge_readiness(is_ready, count / total, meter()))
                        self.checks[checks.READY] += 1
                    lacking[daemon] = f"it shows {count} of {total} keys"
                    if count >= total:
                        if "ok" in await daemon.request("wait", caught_up=True, wait_ms=1):
                            del lacking[daemon]
                _raise(ledger.judge_progress({d.name: s for d, s in lacking.items()}, meter()))

            self.ledger.note("the import has crossed the line")
            await self._check(unattended=True)
            await self._check_contents(bulk)
            _raise(ledger.judge_bytes(meter()))
            self.checks.update((checks.CATCHES_UP, checks.BYTES))
            nursery.cancel_scope.cancel()

    async def _keep_dropping(
        self, edge: DaemonMember, quality: Quality, ledger: LineLedger
    ) -> None:
        while True:
            await trio.sleep(quality.up_s)
            ledger.dropped()
            self.site.cut_off([edge.name])
            try:
                await trio.sleep(quality.down_s)
            finally:
                self.site.reconnect([edge.name])

    async def _keep_stalling(self, line: Line, ledger: LineLedger) -> None:
        while True:
            await trio.sleep(self.rng.uniform(*STALL_EVERY_S))
            duration_s = self.rng.choice(STALLS_S)
            self.ledger.note(f"a connection stalls for {duration_s:g} s")
            ledger.stalled(duration_s)
            line.stall(duration_s, self.rng)

    async def _churn(self, bulk: "_Bulk", importer: DaemonMember, size: int) -> None:
        """Make one write: to an imported key, to a key of any daemon, or to the usual models."""
        rng = self.rng
        daemon = rng.choice((importer, rng.choice(self.daemons)))
        key = f"{daemon}/{rng.randrange(8)}"
        match rng.choice(("imported", "ttl", "ttl", "set", "del", "usual")):
            case "imported":
                key = rng.choice([key for key in bulk.contents.live if key.startswith(IMPORTED)])
                await bulk.write(importer, key, rng.choice((None, rng.randbytes(size))))
            case "ttl":
                await bulk.write(daemon, key, rng.randbytes(size), SHORT_TTL_S)
            case "set":
                await bulk.write(daemon, key, rng.randbytes(size))
            case "del" if key in bulk.contents.live:
                await bulk.write(daemon, key, None)
            case "usual":
                await self._write(rng.choice(self.members))

    async def _check_verdicts(self, ledger: LineLedger) -> None:
        running = {daemon.name for daemon in self.daemons}
        for daemon in self.daemons:
            _raise(ledger.judge_verdicts(daemon.name, sorted(running & await daemon.dead())))
        self.checks[checks.ALIVE] += 1

    async def _check_contents(self, bulk: "_Bulk") -> None:
        """Wait until all daemons show exactly the keys that exist. Raises Violation."""
        deadline_s = trio.current_time() + self._patience_s
        while faults := [
            fault
            for daemon in self.daemons
            for fault in bulk.contents.judge(daemon.name, await daemon.items(bulk.model))
        ]:
            if trio.current_time() > deadline_s:
                _raise(faults)
            await trio.sleep(SHORT_TTL_S)


class _Bulk:
    """The clients of the large map of one story."""

    def __init__(self, model: str, fleet: Fleet) -> None:
        self.model = model
        self.contents = Contents(trio.current_time)
        self._fleet = fleet

    async def load(self, daemon: DaemonMember, count: int, size: int, *, first: int = 0) -> None:
        """Import `count` values of `size` bytes."""
        self._fleet.ledger.note(f"{count} values of {size:,} bytes are imported on {daemon}")
        numbers = range(first, first + count)
        values = {f"{IMPORTED}{number}": self._fleet.rng.randbytes(size) for number in numbers}
        pairs = [part for pair in values.items() for part in pair]
        await daemon.ask("load", model=self.model, kind="bytes", pairs=pairs)
        for key, value in values.items():
            self.contents.wrote(key, value)

    async def try_write(
        self, daemon: DaemonMember, key: str, value: bytes | None, ttl_s: float = inf
    ) -> str:
        """Set a key, or delete it if `value` is None. Returns why that was rejected, or ""."""
        if value is None:
            answer = await daemon.request("del", model=self.model, keys=[key])
        else:
            fields = {"key": key, "value": value, "ttl_ms": 0 if ttl_s == inf else ttl_s * 1000}
            answer = await daemon.request("set", model=self.model, kind="bytes", **fields)
        if "error" in answer:
            return str(answer["error"]["message"])
        self.contents.wrote(key, value, ttl_s)
        return ""

    async def write(
        self, daemon: DaemonMember, key: str, value: bytes | None, ttl_s: float = inf
    ) -> None:
        if error := await self.try_write(daemon, key, value, ttl_s):
            raise Violation(f"{daemon} refused a write of {key}: {error}")


def _value_bytes(quality: Quality) -> int:
    return round(IMPORT_S * quality.bytes_per_s / IMPORT_KEYS)


def _raise(faults: Iterable[str]) -> None:
    """Raise Violation with the first of these faults, if there is one."""
    for fault in faults:
        raise Violation(fault)
