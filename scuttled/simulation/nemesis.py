"""Injects the faults of a run at random times, until it is stopped.

Each fault is undone after a while, in a task of its own. Only faults that really happened are
counted.
"""

import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import permutations
from pathlib import Path

import trio

from scuttled.simulation.machine import Disk, Machine
from scuttled.simulation.network import Route
from scuttled.simulation.world import Faults, World

# Largest error of a wall clock. Two clocks may differ by more than a link allows, while both nodes
# are linked through a third one.
OFFSET_MS_MAX = 900.0
DRIFT = 0.01
HOUR_MS = 3_600_000.0
LARGE_OFFSETS_MS = (HOUR_MS, 24 * HOUR_MS, 365 * 24 * HOUR_MS, 3 * 365 * 24 * HOUR_MS)
# Durations in seconds, shorter and longer than it takes to detect a dead link.
DURATIONS_S = (0.3, 2.0, 11.0, 30.0)
# Longest time in seconds for which a killed daemon stays down.
DOWN_S = 5.0
COPIES_MAX = 2
GARBAGE_PREFIXES = (b"", b"\0\0\0\5", b"\xff\xff\xff\xff", b"GET / HTTP/1.1\n")
# Shortest average time between two faults, in seconds.
INTERVAL_MIN_S = 0.2


class Actor:
    """Acts on random machines of one run, until `over` is set."""

    def __init__(self, world: World, machines: list[Machine], nursery: trio.Nursery) -> None:
        self.world = world
        self.network = world.network
        self.machines = machines
        self.rng = random.Random(world.rng.getrandbits(64))  # noqa: S311  (a simulation)
        self.over = False  # the core is healed, and no further fault occurs
        self._nursery = nursery

    def _random_running(self, *excluded: Machine) -> Machine | None:
        """Return a machine whose daemon runs, except those in `excluded`."""
        running = [
            machine for machine in self.machines if machine.is_up and machine not in excluded
        ]
        return self.rng.choice(running) if running else None

    def _call_later(self, delay_s: float, undo: Callable[[], object]) -> None:
        async def wait() -> None:
            await trio.sleep(delay_s)
            undo()

        self._nursery.start_soon(wait)

    def _block(self, duration_s: float, *pairs: tuple[Machine, Machine]) -> None:
        """Block the route from the first machine of each pair to the second for a while."""
        routes = [self.network.route(source.name, target.name) for source, target in pairs]
        for route in routes:
            route.block()

        def unblock() -> None:
            for route in routes:
                route.unblock()

        self._call_later(duration_s, unblock)


class Nemesis(Actor):
    """Injects faults into the machines of one run."""

    def __init__(
        self,
        world: World,
        machines: list[Machine],
        faults: Faults,
        nursery: trio.Nursery,
        add_copy: Callable[[Machine, Path], Machine],
    ) -> None:
        super().__init__(world, machines, nursery)
        self.faults = faults
        self._add_copy = add_copy
        self._copies = 0
        # Each takes the name of its fault, and returns True if the fault is to be counted now.
        injectors: dict[str, Callable[[str], Awaitable[bool]]] = {
            "cut": self._cut,
            "part": self._partition,
            "oneway": self._partition,
            "slow": self._slow,
            "clog": self._clog,
            "dns": self._dns,
            "garbage": self._garbage,
            "kill": self._kill,
            "power": self._kill,
            "restore": self._kill,
            "forget": self._kill,
            "boots": self._boots,
            "copy": self._copy,
            "jump": self._jump,
            "drift": self._jump,
            "years": self._years,
            "back": self._back,
        }
        self._injectors = {name: injectors[name] for name in faults.names if name in injectors}

    async def run(self, interval_s: float) -> None:
        """Inject one fault after the other, until the run is over."""
        if self.faults.drift or self.faults.jump:
            for machine in self.machines:
                self._randomize_clock(machine)
        for name in self.network.aliases:
            self._redirect_name(name)
        while self._injectors:
            await trio.sleep(self.rng.expovariate(1 / max(interval_s, INTERVAL_MIN_S)))
            if self.over:
                return
            fault = self.rng.choice(list(self._injectors))
            self.world.counts[fault] += await self._injectors[fault](fault)
            self.world.add_to_trace(fault, b"")

    # --- the network ---

    async def _cut(self, _: str) -> bool:
        connections = list(self.network.connections)
        if connections:
            self.network.cut(self.rng.choice(connections))
        return bool(connections)

    async def _partition(self, fault: str) -> bool:
        """Block the traffic between two machines, in both directions or in one (`oneway`)."""
        source, target = self.rng.sample(self.machines, 2)
        pairs = [(source, target), (target, source)] if fault == "part" else [(source, target)]
        self._block(self.rng.choice(DURATIONS_S), *pairs)
        return True

    async def _slow(self, _: str) -> bool:
        source, target = self.rng.sample(self.machines, 2)
        route = self.network.route(source.name, target.name)
        route.bytes_per_s = self.rng.choice((500.0, 4000.0, 20_000.0))
        self._call_later(self.rng.choice(DURATIONS_S), partial(setattr, route, "bytes_per_s", 0.0))
        return True

    async def _clog(self, _: str) -> bool:
        """Stop the networks of some machines one by one, and restart them in another order.

        This is known as swizzle-clogging.
        """
        victims = self.rng.sample(self.machines, self.rng.randint(1, len(self.machines)))
        routes = {machine: self._routes_from(machine) for machine in victims}
        for machine in victims:
            for route in routes[machine]:
                route.block()
            await trio.sleep(self.rng.uniform(0, 0.5))
        for machine in self.rng.sample(victims, len(victims)):
            await trio.sleep(self.rng.uniform(0, 0.5))
            for route in routes[machine]:
                route.unblock()
        return True

    def _routes_from(self, machine: Machine) -> list[Route]:
        others = [other for other in self.machines if other is not machine]
        return [self.network.route(machine.name, other.name) for other in others]

    async def _dns(self, _: str) -> bool:
        self._redirect_name(self.rng.choice(list(self.network.aliases)))
        return True

    def _redirect_name(self, name: str) -> None:
        """Let a name lead to another machine, to several, to none, or to the one that asks."""
        asker, target = self.network.aliases[name]
        all_names = [machine.name for machine in self.machines]
        answers: Sequence[list[str]] = (
            [target],
            [asker],
            [asker, target],
            [self.rng.choice(all_names)],
            all_names,
            [],
        )
        self.network.names[name] = tuple(dict.fromkeys(self.rng.choice(answers)))

    async def _garbage(self, _: str) -> bool:
        if (machine := self._random_running()) is not None:
            self._nursery.start_soon(self._send_garbage, machine)
        return False  # `_send_garbage` counts it when it is done

    async def _send_garbage(self, machine: Machine) -> None:
        try:
            async with await self.network.connect("stranger", machine.name) as stream:
                for _ in range(self.rng.randint(1, 4)):
                    size = self.rng.choice((1, 4, 100, 20_000))
                    prefix = self.rng.choice(GARBAGE_PREFIXES)
                    await stream.send_all(prefix + self.rng.randbytes(size))
                    await trio.sleep(self.rng.uniform(0, 3))
        except (OSError, trio.BrokenResourceError):
            pass  # the daemon closed the connection
        self.world.counts["garbage"] += 1

    # --- machines ---

    async def _kill(self, fault: str) -> bool:
        """Kill a daemon, and start it again after a while.

        With `power` its machine also loses power. With `restore` its state is replaced by an older
        backup. With `forget` it stays away for so long that it no longer counts as a member.
        """
        machine = self._random_running()
        if machine is None:
            return False
        if fault == "restore" and machine.backup is None:
            machine.backup = machine.disk.contents()  # a later `restore` uses it
            return False
        await machine.kill(power=fault == "power")
        if fault == "restore":
            assert machine.backup is not None
            machine.disk.replace(machine.backup)
            machine.backup = None
        is_forgotten = fault == "forget"
        away_s = machine.forget_after_s * self.rng.uniform(1.2, 2.0) if is_forgotten else 0.0

        async def come_back() -> None:
            await trio.sleep(away_s or self.rng.uniform(0, DOWN_S))
            self.world.counts["forget"] += is_forgotten
            await machine.run()

        self._nursery.start_soon(come_back)
        return not is_forgotten  # `forget` is counted when the machine comes back

    async def _boots(self, _: str) -> bool:
        """Restart a daemon several times. Each start is a new life, so clocks are folded."""
        machine = self._random_running()
        if machine is None:
            return False
        for _start in range(self.rng.randint(2, 4)):
            if machine.is_up and not self.over:
                await machine.kill()
                self._nursery.start_soon(machine.run)
                await trio.sleep(self.rng.uniform(0, 0.7))
        return True

    async def _copy(self, _: str) -> bool:
        machine = self._random_running()
        if machine is None or self._copies == COPIES_MAX:
            return False
        self._copies += 1
        path = machine.disk.path.with_name(f"{machine.name}-copy{self._copies}")
        Disk(path).replace(machine.disk.contents())
        self._nursery.start_soon(self._add_copy(machine, path).run)
        return True

    # --- clocks ---

    async def _jump(self, _: str) -> bool:
        self._randomize_clock(self.rng.choice(self.machines))
        return True

    async def _years(self, _: str) -> bool:
        """Set the clocks of one machine, two or all far ahead or back, and correct them later.

        They are corrected together, or at different times.
        """
        count = self.rng.choice((1, 1, 2, len(self.machines)))
        victims = self.rng.sample(self.machines, count)
        error_ms = self.rng.choice(LARGE_OFFSETS_MS) * self.rng.choice((1, 1, -1))
        common_delay_s = self.rng.choice(DURATIONS_S)
        together = self.rng.random() < 0.5
        for machine in victims:
            self._randomize_clock(machine)
            machine.offset_ms += error_ms
            delay_s = common_delay_s if together else self.rng.choice(DURATIONS_S)
            self._call_later(delay_s, partial(self._correct_clock, machine))
        return True

    async def _back(self, _: str) -> bool:
        """Set the clocks of one machine or all ahead by up to 20 s, and correct them later.

        That may be more or less than the TTL of a key.
        """
        victims = self.rng.choice((self.machines, [self.rng.choice(self.machines)]))
        ahead_ms = self.rng.uniform(500.0, 20_000.0)
        for machine in victims:
            machine.offset_ms += ahead_ms
            self._call_later(self.rng.choice(DURATIONS_S), partial(self._correct_clock, machine))
        return True

    def _correct_clock(self, machine: Machine) -> None:
        """Correct a clock. During the run, it gets a new random error within the normal range.

        After the run it is nearly right, since the node might otherwise be refused for ever.
        """
        if self.over:
            machine.set_clock(self.rng.uniform(-OFFSET_MS_MAX, OFFSET_MS_MAX) / 10, 0.0)
        else:
            self._randomize_clock(machine)

    def _randomize_clock(self, machine: Machine) -> None:
        offset_ms = self.rng.uniform(-OFFSET_MS_MAX, OFFSET_MS_MAX) if self.faults.jump else 0.0
        machine.set_clock(offset_ms, self.rng.uniform(-DRIFT, DRIFT) if self.faults.drift else 0.0)

    # --- the end ---

    def heal(self, core: list[Machine]) -> None:
        """Repair everything around the machines of `core`.

        The network between them works again, names lead where they should, and clocks are nearly
        right.
        """
        self.over = True
        for source, destination in permutations(core, 2):
            self.network.route(source.name, destination.name).heal()
        for name, (_, target) in self.network.aliases.items():
            self.network.names[name] = (target,)
        for machine in core:
            self._correct_clock(machine)

    async def break_permanently(self, machines: list[Machine]) -> None:
        """Leave these machines dead, slow, or unable to send or receive. None is in the core."""
        for machine in machines:
            others = [other for other in self.machines if other is not machine]
            routes_in = [self.network.route(other.name, machine.name) for other in others]
            match self.rng.choice(("dead", "deaf", "mute", "slow")):
                case "dead":
                    await machine.kill()
                    machine.retired = True
                case "deaf":
                    for route in routes_in:
                        route.block()
                case "mute":
                    for route in self._routes_from(machine):
                        route.block()
                case "slow":
                    for route in (*routes_in, *self._routes_from(machine)):
                        route.bytes_per_s = 300.0
