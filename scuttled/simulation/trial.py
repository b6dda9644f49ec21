"""One run: a cluster of whole daemons in virtual time, under faults.

    Trial(seed=7).run()

*Safety*: programs write and watch while the faults of the run occur. *Liveness*: a core of the
machines is chosen. Everything between them heals, and all other machines stay dead, slow, or unable
to send or receive. Within bounded time, the core must reach one state, with one clock and one
fingerprint, and have everything that its members acknowledged. During the whole run it is checked
that

    I1  a source's timestamps rise                I3  clocks are truthful
    I2  reads are monotone: ranks only rise       I5  what was acknowledged is on disk, survives
    I7  buffers stay below their maxima               a kill, and no two machines share a source
    I8  no daemon ends, or logs a bug                 and every update was really written

against a history of everything that was ever written. The seed decides everything. `run_many` runs
many seeds on several cores.
"""

import multiprocessing
import os
import random
import signal
import tempfile
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import combinations
from pathlib import Path
from typing import Any

import trio

from scuttled.gossip.targets import FULL
from scuttled.membership.membership import MEMBERS
from scuttled.node.node import Node
from scuttled.replica.change import slot_of
from scuttled.replica.fingerprint import fingerprint
from scuttled.replica.slots import Slots
from scuttled.replica.version_vector import Clock
from scuttled.simulation.admission import Admission
from scuttled.simulation.history import Violation, Written
from scuttled.simulation.machine import Machine
from scuttled.simulation.nemesis import Nemesis
from scuttled.simulation.network import PIPE_BYTES
from scuttled.simulation.workload import CLASH, TTL_MAX_S, Hungup, Watcher, Writer, calling
from scuttled.simulation.world import Faults, World, run

# Entries by which a log may exceed twice the number of its live ones.
LOG_HOLES_MAX = 2 * 4096
EMPTY = Clock()

NODES = (3, 3, 3, 4, 4, 5, 6, 8)
SAFETY_S = 8.0
LONG_S = 60.0
# Writes per second in a run of at least LONG_S; some of them are bursts.
LONG_RATE = 0.15
# Seconds for all updates to spread if no fault breaks anything.
REST_S = 20.0
# Seconds for the core to converge. It takes 10 s to detect a dead link.
LIVENESS_S = 120.0
# Seconds after which an absent member is forgotten, in short runs and in long ones.
FORGET_AFTER_S = (3.0, 30.0)
NEVER_S = 7 * 86_400.0
# Share of the runs in which the links form a tree.
TREES = 0.2
# Number of links that a machine wants in the other runs, alternately. They include random members.
LINKS = (2, 3)
# Seconds between checks of limits and of convergence.
POLL_S = 0.5
EQUAL = "nodes with equal clocks have equal contents"
ENDED = "expired keys do not reappear"
BOUNDED = "buffers and logs are bounded (I7)"


@dataclass(slots=True)
class Outcome:
    """The outcome of a run. `trace` is the same for the same seed."""

    seed: int
    nodes: int
    faults: list[str]
    virtual_s: float = 0.0
    trace: str = ""
    violation: str = ""
    counts: dict[str, int] = field(default_factory=dict)  # how often each fault happened
    checks: dict[str, int] = field(default_factory=dict)
    updates: int = 0  # ever written
    core: list[str] = field(default_factory=list)
    converged_s: float = 0.0  # seconds after the core was healed
    resets: int = 0  # number of models that were replaced by the state of a peer


class Trial:
    """One run."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 0,
        for_s: float = SAFETY_S,
        faults: Faults | None = None,
        newest: bool = True,
    ) -> None:
        """Prepare a run of `nodes` machines (0: random number).

        `for_s` is the time in virtual seconds before the core is healed. For `newest` see
        Faults.drawn.
        """
        rng = random.Random(seed)  # noqa: S311  (a simulation)
        self.seed = seed
        self.for_s = for_s
        self.faults = Faults.drawn(rng, newest=newest) if faults is None else faults
        self.count = nodes or rng.choice(NODES)
        self.interval_s = rng.choice((0.3, 1.0, 3.0)) if for_s < LONG_S else 3.0
        rate = rng.choice((1.0, 4.0, 10.0)) if for_s < LONG_S else LONG_RATE
        self.rate = rate / self.count  # of each writer
        self.keys = rng.choice((2, 8, 60))
        self.world = World(rng.getrandbits(64))
        self.tree = rng.random() < TREES  # else the links form a ring, and more
        self.look_s = POLL_S if for_s < LONG_S else 4 * POLL_S
        self._forget_after_s = NEVER_S
        if self.faults.forget:
            self._forget_after_s = FORGET_AFTER_S[for_s >= LONG_S]
        self.machines: list[Machine] = []
        self.writers: list[Writer] = []
        # If members are forgotten, their rows change so often that some are always in flight.
        self.unequal = {CLASH, MEMBERS} if self.faults.forget else {CLASH}
        self.world.history.seen = self.is_held
        self.admission: Admission | None = None  # set if machines have keys
        register = self.world.register
        register.clocks_are_right = not any(
            (self.faults.jump, self.faults.drift, self.faults.years, self.faults.back)
        )
        register.states_go_back = self.faults.restore or self.faults.copy
        self.outcome = Outcome(seed, self.count, self.faults.names)

    def run(self) -> Outcome:
        """Run the simulation.

        Raises Violation, whose message begins with the seed. `outcome` is complete in that case,
        too.
        """
        shm = Path("/dev/shm")  # noqa: S108 (in memory, if this computer has it)
        fast = shm if shm.is_dir() else None
        with tempfile.TemporaryDirectory(prefix="scuttled-", dir=fast) as place:
            self._place = Path(place)
            try:
                run(self.world, self.seed, self._main)
            except Violation as found:
                names = " ".join(self.faults.names) or "none"
                message = f"seed {self.seed}, {self.count} nodes, faults {names}: {found}"
                self.outcome.violation = message
                raise Violation(message) from found
            finally:
                self.outcome.trace = self.world.trace
                self.outcome.counts = {name: self.world.counts[name] for name in self.faults.names}
                self.outcome.checks = dict(sorted(self.world.checks.items()))
                self.outcome.updates = self.world.history.count
        return self.outcome

    # --- the cluster ---

    async def _main(self) -> None:
        world = self.world
        if self.faults.delay:
            world.network.delay_s = 0.2
            world.counts["delay"] += 1
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for number in range(self.count):
                self._add(f"n{number}", self._place / f"n{number}")
            self._connect()
            if self.faults.keys:
                self.admission = Admission(world, self.machines, nursery)
                self.admission.begin()
                nursery.start_soon(self.admission.keep_on)
            for machine in self.machines:
                nursery.start_soon(machine.live)
            nursery.start_soon(self._keep_looking)
            mischief = Nemesis(world, self.machines, self.faults, nursery, self._copy)
            nursery.start_soon(mischief.keep_on, self.interval_s)
            await trio.sleep(self.for_s)
            if self.tree and self.faults.calm:
                for writer in self.writers:
                    writer.resting.set()
                await trio.sleep(REST_S)
                self.world.check("no echo: each link carries an update once", self.check_echo)
            core = await self._choose_core(mischief)
            await self._converge(core)
            self.outcome.virtual_s = trio.current_time()
            self.outcome.resets = sum(machine.resets_all for machine in self.machines)
            nursery.cancel_scope.cancel()

    def _add(self, name: str, path: Path) -> Machine:
        rng = self.world.rng
        faults = self.faults
        sync = rng.choice(("normal", "normal", "full", "off"))
        if faults.disk:
            sync = "full"
            self.world.counts["disk"] += 1
        machine = Machine(
            self.world,
            name,
            path,
            sync=sync,
            forget_after_s=self._forget_after_s,
            faults=faults,
            links=0 if self.tree else LINKS[self.seed % len(LINKS)],
        )
        self.machines.append(machine)
        writer = Writer(machine, faults, rate=self.rate, keys=self.keys)
        self.writers.append(writer)
        self._nursery.start_soon(writer.keep_writing)
        self._nursery.start_soon(Watcher(machine, clocks_leap=faults.years).keep_watching)
        return machine

    def _copy(self, machine: Machine, path: Path) -> Machine:
        """Add a machine with a copy of another one's state, which knows the same peers."""
        copy = self._add(f"n{len(self.machines)}", path)
        copy.peers = (machine.name, *machine.peers)
        return copy

    def _connect(self) -> None:
        """Draw which machine dials which."""
        rng = self.world.rng
        names = [machine.name for machine in self.machines]
        dials: dict[str, list[str]] = {name: [] for name in names}
        if self.tree:
            edges = [(name, rng.choice(names[:at])) for at, name in enumerate(names) if at]
        else:  # a ring with additional pairs
            edges = list(zip(names, names[1:] + names[:1], strict=True))
            others = [p for p in combinations(names, 2) if p not in edges and p[::-1] not in edges]
            edges += [pair for pair in others if rng.random() < 1 / len(names)]
        for a, b in edges:
            ways = ((a, b),), ((b, a),), ((a, b), (b, a))
            for dialer, listener in rng.choice(ways[:2] if self.tree else ways):
                dials[dialer].append(self._address(dialer, listener))
        for machine in self.machines:
            machine.peers = tuple(dials[machine.name])

    def _address(self, dialer: str, listener: str) -> str:
        """Return the name by which one machine dials another. With the fault `dns` it may move."""
        return self.world.network.name_for(dialer, listener) if self.faults.dns else listener

    # --- the core ---

    async def _choose_core(self, mischief: Nemesis) -> list[Machine]:
        """Heal some of the machines, and break the others for the rest of the run."""
        rng = self.world.rng
        expelled = self.world.register.tainted
        left = [machine for machine in self.machines if machine.key not in expelled]
        count = rng.randint(max(2, len(left) // 2 + 1), len(left))
        core = sorted(rng.sample(left, count), key=lambda machine: machine.name)
        mischief.heal(core)
        for machine in core:
            if machine.dying is not None:  # the last fault began in this very instant
                await machine.dying.wait()
        for writer in self.writers:
            writer.resting.set()
        # Some expelled machines keep running. The core must ignore them.
        others = [machine for machine in self.machines if machine not in core]
        await mischief.break_for_good(
            [other for other in others if other.key not in expelled or rng.random() < 0.5]
        )
        self.outcome.core = [machine.name for machine in core]
        for machine in core:
            self._nursery.start_soon(machine.live)
        for machine, peer in zip(core, core[1:] + core[:1], strict=True):
            await self._join(machine, peer)
        if self.admission is not None:
            self._nursery.start_soon(self.admission.gather, core)
        return core

    async def _join(self, machine: Machine, peer: Machine) -> None:
        """Have `machine` dial `peer`. The core may have been linked only through other machines."""
        await machine.up.wait()
        try:
            async with calling(machine) as caller:
                address = self._address(machine.name, peer.name)
                answer = await caller.ask("join", addresses=[address])
                if "error" in answer:
                    self.world.violate(f"{machine} could not join {peer}: {answer}")
        except Hungup:
            self.world.violate(f"{machine} stopped after the faults ended")

    async def _converge(self, core: list[Machine]) -> None:
        began_s = trio.current_time()
        strangers = self.admission.differences if self.admission is not None else lambda core: []
        while missing := self.missing(core) or strangers(core):
            if trio.current_time() >= began_s + LIVENESS_S:
                message = f"core {' '.join(self.outcome.core)} not converged {LIVENESS_S:.0f} s"
                self.world.violate(f"{message} after the faults ended: {missing}")
            await trio.sleep(POLL_S)
        self.outcome.converged_s = trio.current_time() - began_s
        self.world.check("no acknowledged write is lost", partial(self.check_whole, core))

    async def _keep_looking(self) -> None:
        """Check limits regularly, and compare two random nodes."""
        rng = random.Random(self.seed)  # noqa: S311  (a simulation)
        while True:
            await trio.sleep(self.look_s)
            running = [machine for machine in self.machines if machine.is_up]
            for machine in running:
                self.world.check(BOUNDED, partial(check_bounds, machine))
                if not self.faults.years:
                    self.world.check(ENDED, partial(self.check_ended, machine))
                if machine.gatekeeper is not None:
                    look = machine.gatekeeper.look
                    self.world.check("only admitted machines are members", look)
            if len(running) > 1:
                one, other = (machine.node for machine in rng.sample(running, 2))
                self.world.check(EQUAL, partial(self.check_equal, one, other))

    # --- checks: whether the state of the cluster is right ---

    def is_held(self, name: str, written: Written) -> bool:
        """Return True if any running node holds this very update."""
        rank = (written.update.timestamp, written.update.source)
        for machine in self.machines:
            model = machine.node.models.get(name) if machine.is_up else None
            slot = model.lookup(written.slot) if isinstance(model, Slots) else None
            if slot is not None and (slot.timestamp, slot.source) == rank:
                return True
        return False

    # --- after the core was healed ---

    def missing(self, core: Sequence[Machine]) -> list[str]:
        """Describe what the core lacks to be one cluster with one state, all of it saved."""
        return (
            [f"{machine} is down" for machine in core if not machine.is_up]
            or [f"{m} has unsaved updates" for m in core if m.node.durability.rows_unsaved]
            or self._differences(core)
            or self._unlinked(core)
        )

    def _differences(self, core: Sequence[Machine]) -> list[str]:
        """Describe the models in which a machine of the core differs from the first one."""
        at_ms = core[0].now.wall_ms
        first, *others = [_state(machine, at_ms) for machine in core]
        return [
            f"{name} on {machine}"
            for machine, other in zip(core[1:], others, strict=True)
            for name in sorted({*first, *other} - self.unequal)
            if first.get(name) != other.get(name)
        ]

    def _unlinked(self, core: Sequence[Machine]) -> list[str]:
        """Describe the names that lead to the core again but have no link yet.

        Names of peers that have enough links are left out.
        """
        ids = {machine.name: machine.node.author.node_id for machine in core}
        settled = {
            machine.name: {
                *machine.node.links,
                *(p.node_id for p in machine.gossip.dialer.targets.peers() if p.state == FULL),
            }
            for machine in core
        }
        return [
            f"{asker} has no link to the address {name}"
            for name, (asker, target) in self.world.network.homes.items()
            if asker in ids and target in ids and ids[target] not in settled[asker]
        ]

    def check_whole(self, core: Sequence[Machine]) -> None:
        """Check that the core has everything that its members wrote and acknowledged (I5)."""
        history = self.world.history
        for machine in core:
            for name, model in machine.node.models.items():
                if name not in self.unequal:
                    for other in core:
                        history.check_covered(model, other.node.author.source)

    # --- during the run ---

    def check_equal(self, one: Node, other: Node) -> None:
        """Check that nodes with equal clocks hold the same updates, as far as these cover them."""
        for name, model in one.models.items():
            counterpart = other.models.get(name)
            if (
                isinstance(model, Slots)
                and isinstance(counterpart, Slots)
                and model.clock == counterpart.clock
            ):
                for holder, peer in ((model, counterpart), (counterpart, model)):
                    for update in holder.history(EMPTY):
                        written = Written(update, slot_of(update.record), 0)
                        is_covered = holder.clock.covers(update.source, update.timestamp)
                        if is_covered and not self.world.history.holds(peer, written):
                            message = (
                                f"two nodes have equal clocks of {name}, but one lacks {update}"
                            )
                            raise Violation(message)

    def check_ended(self, machine: Machine) -> None:
        """Check that no key is shown again after it was reported as expired.

        If another entry has filled its slot since, the old one may be uncovered: by a node that
        takes back what it stamped in the future.
        """
        now_s = trio.current_time()
        for name, model in machine.node.models.items():
            if not isinstance(model, Slots):
                continue
            ended = machine.ended.setdefault(name, {})
            for slot in model.ended():
                ended.setdefault(slot, now_s)
            for slot, told_s in list(ended.items()):
                if model.lookup(slot.slot) != slot:
                    del ended[slot]
                elif model.live(slot.slot, model.now_ms()) and now_s > told_s + TTL_MAX_S:
                    raise Violation(f"{machine} shows {slot} of {name} again after it expired")

    def check_echo(self) -> None:
        """Check that each update crossed each link only once.

        This holds if the links form a tree and no connection breaks.
        """
        links = [each for machine in self.machines for each in machine.gossip.counted()]
        came = sum(link.updates_in for link in links)
        written = self.world.history.count
        if came > written * (len(self.machines) - 1):
            raise Violation(f"{written} updates arrived {came} times at {len(self.machines)} nodes")


def _state(machine: Machine, at_ms: int) -> dict[str, Any]:
    """Return the clock of each model, and a hash over all that readers see.

    Deletions are left out, since one node may forget them earlier than another.
    """
    return {
        name: (model.clock.copy_times(), _print(model, at_ms))
        for name, model in machine.node.models.items()
    }


def _print(model: Any, at_ms: int) -> list[int]:
    steps = fingerprint(model, at_ms)
    while True:
        try:
            next(steps)
        except StopIteration as done:
            return list(done.value)


def check_bounds(machine: Machine) -> None:
    """Check that all buffers of a machine stay within their limits (I7)."""
    for link in machine.node.links.values():
        sessions = link.exchange.sessions.values()
        for bounds in (link.bounds(), *(session.bounds() for session in sessions)):
            for name, (size, most) in bounds.items():
                _within(f"{machine}: {name}", size, most)
    for name, model in machine.node.models.items():
        held = sum(len(segment.records) for segment in model.log.segments)
        _within(f"{machine}: log of {name}", held, 2 * model.log.live + LOG_HOLES_MAX)
    for way in machine.world.network.ways.values():
        for pipe in way.pipes:
            _within("bytes in transit", pipe.size, PIPE_BYTES)


def _within(what: str, seen: int, most: int) -> None:
    if seen > most:
        raise Violation(f"{what}: {seen} (allowed: at most {most})")


# --- many runs, on several cores ---

CHUNK = 8  # seeds that a process receives at a time
_ENDING = frozenset((signal.SIGTERM, signal.SIGHUP))


@dataclass(frozen=True, slots=True)
class Plan:
    """What to run. `nodes` 0 and `faults` None mean that each run draws its own."""

    nodes: int = 0
    for_s: float = SAFETY_S
    faults: Faults | None = None


@dataclass(slots=True)
class Summary:
    """The totals of many runs."""

    runs: int = 0
    updates: int = 0
    virtual_s: float = 0.0
    resets: int = 0
    counts: Counter[str] = field(default_factory=Counter)  # how often each fault happened
    checks: Counter[str] = field(default_factory=Counter)
    failed: list[int] = field(default_factory=list)  # seeds of the runs with a violation

    def add(self, outcome: Outcome) -> None:
        self.runs += 1
        self.updates += outcome.updates
        self.virtual_s += outcome.virtual_s
        self.resets += outcome.resets
        self.counts.update(outcome.counts)
        self.checks.update(outcome.checks)
        if outcome.violation:
            self.failed.append(outcome.seed)


def run_one(plan: Plan, seed: int) -> Outcome:
    """Return the outcome of one run. It includes the violation, if there was one."""
    trial = Trial(seed, nodes=plan.nodes, for_s=plan.for_s, faults=plan.faults)
    try:
        return trial.run()
    except Violation:
        return trial.outcome


def run_many(plan: Plan, seeds: Iterable[int], jobs: int) -> Iterator[Outcome]:
    """Yield the outcomes in the order of the seeds. Up to `jobs` runs are executed in parallel."""
    if jobs == 1:
        yield from (run_one(plan, seed) for seed in seeds)
        return
    # Each process starts empty, so no run can see the state of another.
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, mp_context=context, initializer=_begin_worker) as pool:
        try:
            # Submit all runs while signals are blocked. Otherwise a signal could arrive after a
            # process was started and before it received its work. The new processes inherit the
            # mask. SIGINT stays blocked in them, because a terminal sends Ctrl-C to all processes,
            # and the parent handles it.
            before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT, *_ENDING})
            try:
                outcomes = pool.map(partial(run_one, plan), seeds, chunksize=CHUNK)
            finally:
                signal.pthread_sigmask(signal.SIG_SETMASK, before)
            yield from outcomes
        except BaseException:
            # Leaving the block would wait for all runs that were submitted, which may take hours.
            pool.shutdown(wait=False, cancel_futures=True)
            for process in multiprocessing.active_children():
                process.kill()
            raise


def _begin_worker() -> None:
    """Make this worker process end together with its parent, however that ends."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _ENDING)
    parent = multiprocessing.parent_process()
    assert parent is not None

    def end_with_parent() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=end_with_parent, daemon=True).start()
