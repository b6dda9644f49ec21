"""Virtual time for trio's tasks, and the state shared by one run: random numbers, trace, history.

The whole cluster is one trio run, under a clock that jumps when all tasks wait. The seed also
decides which of the tasks that are ready runs first, so a run can be repeated byte for byte. For
that, trio has an internal switch, which it provides for tests. It is set for the duration of a run,
and restored afterwards.
"""

import gc
import logging
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from functools import partial
from hashlib import blake2b
from math import ceil, inf

import trio
from trio._core import _run as internals
from trio.testing import MockClock

from scuttled.errors import UsageError
from scuttled.simulation.history import History, Register, Violation
from scuttled.simulation.network import KeyIssuer, Network

# --- faults: one switch for each, with the sentence that describes it ---


def _fault(message: str) -> bool:
    """Return a field of Faults, which is off by default."""
    return field(default=False, metadata={"description": message})


@dataclass(frozen=True, slots=True)
class Faults:
    """The faults and the kinds of traffic in one run."""

    delay: bool = _fault(
        "connections delay bytes by up to 0.2 s, each on its own, so links reorder"
    )
    cut: bool = _fault("a link breaks in the middle of a frame")
    part: bool = _fault("two machines cannot reach each other for a while")
    oneway: bool = _fault("traffic between two machines passes in one direction only")
    slow: bool = _fault("a connection carries a few kB/s")
    clog: bool = _fault("networks of some machines stop one by one, and resume in another order")
    kill: bool = _fault("a daemon is killed, and restarts from its disk")
    power: bool = _fault("a machine loses power: unsynced data is partly lost or torn")
    restore: bool = _fault("a daemon is killed, and restarts from an older backup")
    copy: bool = _fault("a second machine starts from a copy of a machine's state")
    disk: bool = _fault("disks are slow, so a kill finds much unsaved")
    jump: bool = _fault("wall clocks are set forward and back")
    drift: bool = _fault("wall clocks run up to 1 % fast or slow")
    dns: bool = _fault("names resolve to other machines, several, none, or the one that asks")
    garbage: bool = _fault("strangers send garbage to a port")
    forget: bool = _fault("a member that is away for long is forgotten, and has to rejoin")
    deletes: bool = _fault("programs delete keys and drop models")
    expiries: bool = _fault("keys have a TTL")
    models: bool = _fault("models of all types are created, on several machines at once")
    clash: bool = _fault("two machines create a model of one name with two types")
    years: bool = _fault(
        "clocks of one, two or all machines are hours or years off, then corrected"
    )
    keys: bool = _fault("machines join by invitations, and are expelled")
    boots: bool = _fault("boot ids are unreadable, so any kill may have been a power cut")
    back: bool = _fault("wall clocks are seconds ahead, and set back over the expiry of keys")

    @classmethod
    def named(cls, names: Iterable[str]) -> "Faults":
        """Return the faults with these names. Raises UsageError if a name is unknown."""
        chosen = set(names)
        if unknown := sorted(chosen - set(DESCRIPTIONS)):
            raise UsageError(
                f"no fault '{unknown[0]}'",
                hint=f"use all, none or some of: {' '.join(DESCRIPTIONS)}",
            )
        return cls(**dict.fromkeys(chosen, True))

    @classmethod
    def drawn(cls, rng: random.Random, *, newest: bool = True) -> "Faults":
        """Draw a few faults, or many. Runs with few faults reach states that others never do.

        With `newest` false, seeds that are older than the newest faults replay their original runs.
        """
        share = rng.choice((0.15, 0.4, 0.4, 0.8, 0.8, 0.0))
        drawn = {
            name: rng.random() < share for name in DESCRIPTIONS if name not in (*LATE, *NEWEST)
        }
        if not share:
            drawn |= {name: rng.random() < 0.5 for name in sorted(CALM)}
        late = random.Random()  # noqa: S311  (a simulation)
        late.setstate(rng.getstate())
        drawn |= {name: late.random() < share / 2 for name in (LATE + NEWEST if newest else LATE)}
        return cls(**drawn)

    @property
    def calm(self) -> bool:
        """True if no fault ends a connection or a daemon."""
        return not any(getattr(self, name) for name in set(DESCRIPTIONS) - CALM)

    @property
    def names(self) -> list[str]:
        return [name for name in DESCRIPTIONS if getattr(self, name)]


DESCRIPTIONS = {fault.name: str(fault.metadata["description"]) for fault in fields(Faults)}
ALL = Faults(**dict.fromkeys(DESCRIPTIONS, True))
# Faults that were added later. They are drawn separately, so that older seeds still draw the same.
LATE = ("years", "keys")
NEWEST = ("boots", "back")
CALM = {"delay", "deletes", "expiries", "models"}


# Start of all wall clocks, apart from the error of each machine.
EPOCH_MS = 1_700_000_000_000


# Step of virtual time in seconds. Everything that is due within one step is due at once.
STEP_S = 1 / 256
ROUNDING = 1e-9  # tolerance, as a part of a step


class World:
    """The state that all machines of a run share."""

    def __init__(self, seed: int) -> None:
        # The source of all random numbers in the run.
        self.rng = random.Random(seed)  # noqa: S311  (a simulation)
        self.history = History()
        self.network = Network(self.rng, self._arrived)
        self.local = Network(self.rng, self.note)  # between programs and their daemons
        self.local.delay_s = 0.0
        self.counts: Counter[str] = Counter()  # how often each fault happened
        self.checks: Counter[str] = Counter()  # how often each check was made
        self.locksmith = KeyIssuer()
        self.register = Register()
        self.violation: Violation | None = None
        self.over = trio.CancelScope()
        self._trace = blake2b(digest_size=8)

    @property
    def trace(self) -> str:
        """Hash over everything that has happened so far."""
        return self._trace.hexdigest()

    def note(self, who: str, data: bytes) -> None:
        """Add data that arrived somewhere to the trace."""
        now_us = round(trio.current_time() * 1e6)
        self._trace.update(b"%d %s %d " % (now_us, who.encode(), len(data)) + data)

    def _arrived(self, who: str, data: bytes) -> None:
        """Record data that went from one machine to another. `who` is FROM>TO."""
        self.note(who, data)
        if self.register.lines:
            look = partial(self.register.check_wire, who.partition(">")[2], data)
            self.check("secrets are sent only to the machine that issued them", look)

    def violate(self, found: Violation | str) -> None:
        """End the run with the first violation.

        This does not raise, because the caller may be deep inside a daemon.
        """
        if self.violation is None:
            text = str(found)
            self.violation = Violation(f"at {trio.current_time():.3f} s: {text}")
            self.over.cancel()

    def check(self, what: str, look: Callable[[], object]) -> None:
        """Count a check and run it. An AssertionError in it is a violation."""
        self.checks[what] += 1
        try:
            look()
        except AssertionError as found:
            self.violate(f"{found}")


class _Bugs(logging.Handler):
    """Turns a logged exception into a violation.

    Daemons survive a bug that a peer or a program can trigger, and log it. A simulated run ends.
    """

    def __init__(self, world: World) -> None:
        super().__init__(logging.ERROR)
        self.world = world

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info:
            self.world.violate(f"{record.getMessage()}: {record.exc_info[1]!r}")


def stepping_clock() -> MockClock:
    """Return a clock that jumps when all tasks wait, but in whole steps.

    More tasks are then ready at the same time, so more orders are tried, and the loop runs less
    often.
    """
    clock = MockClock(autojump_threshold=0)

    def jump() -> None:
        sleep_s = trio.lowlevel.current_statistics().seconds_to_next_deadline
        if 0 < sleep_s < inf:
            clock.jump(max(1, ceil(sleep_s / STEP_S - ROUNDING)) * STEP_S)

    clock._autojump = jump  # type: ignore[method-assign]
    return clock


@contextmanager
def seeded_scheduling(seed: int) -> Iterator[None]:
    """Make trio choose the order of its tasks by `seed`."""
    before = internals._ALLOW_DETERMINISTIC_SCHEDULING
    state = internals._r.getstate()
    internals._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
    internals._r.seed(seed)
    try:
        yield
    finally:
        internals._ALLOW_DETERMINISTIC_SCHEDULING = before  # type: ignore[misc]
        internals._r.setstate(state)


def run(world: World, seed: int, main: Callable[[], Awaitable[object]]) -> None:
    """Run `main` in virtual time. Raises Violation."""

    async def until_over() -> None:
        with world.over:
            await main()

    # Log nothing during the run, but report logged exceptions as violations.
    logger = logging.getLogger("scuttled")
    bugs = _Bugs(world)
    before = logger.level, logger.propagate
    logger.addHandler(bugs)
    logger.setLevel(logging.ERROR)
    logger.propagate = False
    # Run the garbage collector less often. Daemons create few cycles, and finding them would take a
    # sixth of a long run.
    thresholds = gc.get_threshold()
    gc.set_threshold(20_000, 20, 50)
    try:
        with seeded_scheduling(seed):
            trio.run(until_over, clock=stepping_clock())
    finally:
        gc.set_threshold(*thresholds)
        logger.removeHandler(bugs)
        logger.setLevel(before[0])
        logger.propagate = before[1]
    if world.violation is not None:
        raise world.violation
