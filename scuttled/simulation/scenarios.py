"""The life of a fleet: an operator who adds, retires and restores machines while clients write.

A run founds a cluster, and plays a few scenarios. Each may contain another one, on other machines.
Whenever all members are linked again, they have PATIENCE_S to show a state that the ledger accepts.
The operator runs `restamp` only after several clocks were wrong, and where `status` suggests it.
"""

import copy
import json
import random
import sqlite3
from collections.abc import Collection, Iterable, Sequence
from contextlib import closing
from math import inf
from pathlib import Path

import trio
import trio.testing

from scuttled.errors import UsageError
from scuttled.simulation import ledger as checks
from scuttled.simulation.fleet import COLLECTED_S, WEEK_S
from scuttled.simulation.history import Violation
from scuttled.simulation.ledger import View, Write
from scuttled.simulation.machine import PAGE_BYTES, Disk
from scuttled.simulation.members import (
    COUNTER,
    EVENTS,
    MAP,
    DaemonMember,
    Member,
    NpmPeer,
    Program,
    Site,
)
from scuttled.simulation.remote import RemoteFleet
from scuttled.simulation.service_ledger import LONG_BEFORE_S
from scuttled.storage.directory import FILE

# Each story is played by the method of `Operator` with its name.
ROUTINES = {
    "newcomer": "a machine is tried out alone, and then joins",
    "retire": "a machine is switched off for good, and forgotten",
    "apart": "a part of the fleet runs alone, mostly for longer than forget_after",
    "merge": "a second cluster is built up, and joins the first",
    "memory": "a node with --memory joins, and is restarted",
    "program": "a library program is a member, goes offline, and has visitors",
    "npm": "an npm peer shares keys and events, and goes offline",
    "snapshot": "a machine is set back to a snapshot of its disk, taken running or stopped",
    "resume": "a running machine is set back to a snapshot with its memory",
    "database": "an older scuttled.db is copied into a state directory",
    "step": "a wall clock is wrong by seconds, and corrected",
    "leap": "a wall clock is wrong by a minute, an hour or a year, and corrected",
    "backup": "an export is imported, into the same cluster or into a newcomer",
    "restarts": "daemons are stopped or killed many times, and write in between",
}
# These begin with a fleet that is whole, and end when it has become so again without a `join`.
INCIDENTS = {
    "outage": "all machines stop, and some of them start long before the others",
    "past": "several or all machines boot with the same old date, which is corrected",
    "future": "the same with a date that is ahead; the operator runs restamp if status says so",
    "stranded": "two nodes whose inviter has retired are apart for longer than forget_after",
    "replacement": "one of a pair fails, the other deletes and is replaced, and the first returns",
    "diskless": "only one machine has a disk, and its peers are restarted",
    "damage": "a machine starts with a damaged database, while it is cut off",
}
# These come next, when each machine has got a server that clients look up.
SERVICES = {
    "rollout": "daemons restart one by one while their servers run, and one is cut off",
    "turnover": "all machines with servers are replaced again and again, and few are forgotten",
}
# These come last, because their faults never end.
REMOTE = {
    "edge": "a machine joins or returns over a slow line that drops, and much data has to cross it",
    "transfer": "a large import crosses such a line, in either direction",
    "absent": "a member stays off, while keys expire on machines with a small max_size",
}
STORIES = ROUTINES | INCIDENTS | SERVICES | REMOTE
# These apply to the whole run.
HABITS = {
    "deleting": "clients delete keys and drop the map at any time",
    "ttl": "keys have a TTL of seconds or days, and events are kept for 30 minutes",
    "folds": "clocks are folded as soon as they have a few sources",
    "unchecked": "peers do not compare their content in the background",
}
# So do these, which add a check.
CHECKS = {
    "watching": "a client on each machine watches the keys",
    "unattended": "the operator runs no join for daemons that know each other",
}
SCENARIOS = STORIES | HABITS | CHECKS

STEPS_S = (3.0, -3.0)
LEAPS_S = (60.0, 3600.0, 365 * 86_400.0, -60.0, -3600.0, -365 * 86_400.0)
OLD_DATES_S = (-7200.0, -30 * 86_400.0, checks.UNSET_S)
NEW_DATES_S = (3600.0, 365 * 86_400.0)
NTP_S = (3.0, 20.0)  # how long after a boot the clocks are corrected
FORGOTTEN_S = 9.0  # the same, if a member has to be found silent and be forgotten first
UNLISTED_S = 200.0  # a silent node without a disk has left the list of members by then
PATIENCE_S = 90.0  # peers are redialled after up to 30 s, and repair differences within a minute
NESTING = 0.25  # probability that a scenario contains another one
INCIDENT = 0.3  # probability that a random run has an incident
SERVICE = 0.05  # the same for each story of services
REMOTENESS = 0.2  # the same for one of the stories of remote machines
GENERATIONS = 2
GENERATION_S = 240.0  # all three machines are replaced in this time, more than a minute apart
HEALED_S = 12.0  # after the links are back, all know who is up and who is not


def named_scenarios(names: Iterable[str]) -> tuple[str, ...]:
    """Return these scenarios in the order of SCENARIOS. Raises UsageError if one is unknown."""
    chosen = set(names)
    if unknown := sorted(chosen - set(SCENARIOS)):
        hint = f"use random, all or some of: {' '.join(SCENARIOS)}"
        raise UsageError(f"no scenario '{unknown[0]}'", hint=hint)
    return tuple(name for name in SCENARIOS if name in chosen)


def drawn_scenarios(rng: random.Random) -> tuple[str, ...]:
    """Pick a few stories, and each habit and check in a share of the runs."""
    stories = rng.sample(list(ROUTINES), rng.choice((1, 2, 2, 3)))
    habits = [habit for habit in HABITS if rng.random() < 0.6]
    # The run goes on with `rng`. Further choices use a copy, so that a new scenario does not change
    # what a seed does with the others.
    spare = random.Random(copy.copy(rng).getrandbits(64) + 1)  # noqa: S311  (a simulation)
    if spare.random() < INCIDENT:
        stories[0] = spare.choice(list(INCIDENTS))
    habits += [check for check in CHECKS if spare.random() < 0.4]
    stories += [story for story in SERVICES if spare.random() < SERVICE]
    if spare.random() < REMOTENESS:
        stories += spare.choices(list(REMOTE), weights=(2, 2, 1))
    return named_scenarios([*stories, *habits])


class Operator(RemoteFleet):
    """Plays the life of one fleet on a site."""

    def __init__(self, site: Site, rng: random.Random, scenarios: Collection[str]) -> None:
        super().__init__(site, rng, scenarios, PATIENCE_S)
        self._stories = [name for name in ROUTINES | INCIDENTS if name in scenarios]
        self._is_nested = False

    async def run(self) -> None:
        """Play each story at least once. Raises Violation, possibly in an exception group."""
        self._began_s = trio.current_time()
        self.counts.update(
            name for name in ("folds", "unchecked", *CHECKS) if name in self.scenarios
        )
        try:
            async with trio.open_nursery() as self._nursery:
                await self._found(self.daemons, self.rng.choice((2, 2, 3)))
                await self._check()
                await self._work(self.daemons, 8)
                is_short = len(self._stories) == 1 and self._stories[0] in ROUTINES
                stories = self._stories * (2 if is_short else 1)
                for name in self.rng.sample(stories, len(stories)):
                    await self._play(name)
                    if self.rng.random() < 0.7:
                        await self._check()
                    await self._work(self.members, 3)
                await self._check()
                # Some faults only show once deletions are cleaned up, or after a restart.
                await trio.sleep(COLLECTED_S)
                if self.rng.random() < 0.3:
                    await self._restart(self.rng.choice([d for d in self.daemons if not d.memory]))
                await self._check()
                await self._check_histories()
                await self._play_services()
                for name in REMOTE:
                    if name in self.scenarios:
                        await self._play(name)
                self._nursery.cancel_scope.cancel()
        finally:
            for guest in self.guests:
                if isinstance(guest, Program):
                    guest.close()
            with trio.CancelScope(shield=True):
                for daemon in self._started:
                    await daemon.disconnect()

    async def _play(self, story: str) -> None:
        is_incident = story in INCIDENTS
        if is_incident and self._is_nested:
            return
        if is_incident:
            await self._check()
        self.ledger.note(f"--- {story}")
        self.counts[story] += 1
        await getattr(self, story)()
        if is_incident:
            await self._check(unattended=True)
            await self._check_waits()

    async def _meanwhile(self, duration_s: float, *others: Member) -> None:
        """Let clients write everywhere for a while. Sometimes another scenario happens, too."""
        until_s = trio.current_time() + duration_s
        await self._work([*self.members, *others], 6)
        if not self._is_nested and self.rng.random() < NESTING:
            self._is_nested = True
            await self._play(self.rng.choice(self._stories))
            self._is_nested = False
        if duration_s > checks.TIE_S:
            await trio.sleep(checks.TIE_S)
            await self._work([*self.members, *others], 6)
        await trio.sleep_until(until_s)

    # --- stories: machines come and go ---

    async def newcomer(self) -> None:
        new = await self._add([])
        new.never_linked = True
        for _ in range(self.rng.randint(1, 2)):
            if self.rng.random() < 0.5:
                await self._stop(new)
                await self._start(new, [])
            await self._work([new], 8)
        if "deleting" in self.scenarios and self.rng.random() < 0.2:
            await self._drop(new)
        await trio.sleep(self.rng.choice((0, COLLECTED_S, COLLECTED_S)))
        await self._admit([new])

    async def _admit(self, cluster: Sequence[DaemonMember]) -> None:
        self.ledger.note(f"{cluster[0]} joins")
        await self._join(cluster[0], self.daemons)
        self.daemons += cluster

    async def merge(self) -> None:
        second: list[DaemonMember] = []
        await self._found(second, 2)
        await self._work(second, 6)
        await self._meanwhile(self.rng.choice((0, 2 * COLLECTED_S)), *second)
        self.ledger.split(merged=True)
        await self._admit(second)

    async def retire(self) -> None:
        if sum(not daemon.memory for daemon in self.daemons) < 3:
            await self._add(self.daemons)
        old = await self._pick()
        await self._work([old], 6)
        await trio.sleep(self.rng.choice((0, 0.3)))
        await self._look()
        await self._stop(old)
        await self._forget(old)
        await self._meanwhile(self.rng.choice((0, COLLECTED_S)))

    async def apart(self) -> None:
        part = [await self._pick()]
        others = [member for member in self.members if member not in (*self._busy, *part)]
        group = [*part, *self.rng.sample(others, self.rng.randint(0, len(others) // 2))]
        with self._using(*group), self._cut_off(group):
            await self._meanwhile(self.rng.choice((1.0, FORGOTTEN_S, FORGOTTEN_S)))
            await self._work(self.members, 3)

    async def memory(self) -> None:
        nodes = [daemon for daemon in self.daemons if daemon.memory and daemon not in self._busy]
        node = nodes[0] if nodes else await self._add(self.daemons, memory=True)
        with self._using(node):
            await self._work([node], 4)
            await self._meanwhile(self.rng.choice((0, COLLECTED_S)))
            await self._look()
            await self._stop(node)
            with self._cut_off(isolated := self._maybe(node, 0.5)):
                await self._start(node, self.daemons)
                await self._work([node], 4)
                await trio.sleep(self.rng.choice((0, COLLECTED_S)))
                if isolated:
                    await self._check_no_confirmation(node)

    async def restarts(self) -> None:
        for _ in range(self.rng.randint(3, 6)):
            daemon = await self._pick()
            await self._restart(daemon)
            await self._work([daemon], 2)
            await trio.sleep(self.rng.choice((0, 0.2, 1.0)))

    # --- stories: members that are not daemons ---

    async def program(self) -> None:
        programs = [g for g in self.guests if isinstance(g, Program) and g not in self._busy]
        if not programs:
            programs.append(Program(self.site, self._new_name("p")))
            self.guests.append(programs[0])
            self._go_online(programs[0])
            await trio.sleep(0.2)
        hub = programs[0]
        with self._using(hub):
            await self._work([hub], 4)
            await self._go_offline(hub)
            if self.rng.random() < 0.5:
                await self._visit(hub)
            if self.rng.random() < 0.5:
                self.ledger.note(f"{hub} is restarted")
                hub.close()
                hub.open()
            await self._meanwhile(self.rng.choice((0, 2 * COLLECTED_S)))
            self._go_online(hub)

    async def _visit(self, hub: Program) -> None:
        """Have a short-lived program deliver its writes to `hub`."""
        visitor = Program(self.site, self._new_name("p"))
        self.ledger.note(f"{visitor} writes, links with {hub}, and ends")
        self._split(visitor)
        try:
            visitor.never_linked = True
            await self._work([visitor], 4)
            async with trio.open_nursery() as nursery:
                for program, stream in zip(
                    (hub, visitor), trio.testing.memory_stream_pair(), strict=True
                ):
                    nursery.start_soon(program.link, stream, False)
        finally:
            visitor.close()
        self.ledger.saw(hub.name, await hub.read())

    async def npm(self) -> None:
        peers = [g for g in self.guests if isinstance(g, NpmPeer) and g not in self._busy]
        if not peers:
            name = self._new_name("js")
            self.ledger.npm_peers.add(name)
            peers.append(NpmPeer(self.site, name, self.ledger.listens(name)))
            self.guests.append(peers[0])
            self._go_online(peers[0])
            await trio.sleep(0.5)
        peer = peers[0]
        with self._using(peer):
            await self._work([peer], 4)
            await self._go_offline(peer)
            await self._meanwhile(self.rng.choice((0, 2 * COLLECTED_S)))
            if self.rng.random() < 0.5:
                await self._restart(await self._pick())
            self._go_online(peer)

    # --- stories: state goes back ---

    async def snapshot(self) -> None:
        daemon = await self._pick()
        disk = Disk(self.site.directory(daemon.name))
        with self._using(daemon):
            is_running = self.rng.random() < 0.5
            if not is_running:
                await self._stop(daemon, kill=False)
            self.ledger.note(f"a snapshot is taken of the disk of {daemon}")
            with self.site.paused(daemon.name):
                contents, cursor = disk.contents(), daemon.cursor
            holdings = self.ledger.copy(daemon.name, "running" if is_running else "stopped")
            taken_s = trio.current_time()
            if not is_running:
                await self._start(daemon, self.daemons)
            await self._live_on(daemon)
            await self._stop(daemon)
            self.ledger.note(f"{daemon} is set back to its snapshot")
            self.rng.choice((disk.restore, disk.replace))(contents)
            self.ledger.set_back(daemon.name, holdings)
            daemon.cursor = cursor
            has_old_time = not self._wrong_clocks and self.rng.random() < 0.3
            if has_old_time:
                self._set_clock(daemon, taken_s - trio.current_time())
            await self._come_back(daemon)
            if has_old_time:
                self._set_clock(daemon, 0)

    async def database(self) -> None:
        daemon = await self._pick()
        path = self.site.directory(daemon.name) / FILE
        with self._using(daemon):
            await trio.sleep(self.rng.choice((0, checks.UNSAVED_S)))
            holdings = self.ledger.copy(daemon.name, "database")
            if self._settled.get(daemon, inf) > trio.current_time() - self.site.unsaved_s:
                self._settled.pop(daemon, None)  # the copy may be from before its first link
            self.ledger.note(f"{FILE} of {daemon} is saved, as by `sqlite3 .backup`")
            copy = self.site.directory(f"{daemon}.db")
            with closing(sqlite3.connect(path)) as source, closing(sqlite3.connect(copy)) as target:
                source.backup(target)
            if self.rng.random() < 0.3:
                await self._restart(daemon)
            await self._live_on(daemon)
            await self._stop(daemon, kill=False)
            self.ledger.note(f"{FILE} of {daemon} is copied back")
            path.write_bytes(copy.read_bytes())
            holdings.heard = self.ledger.listens(daemon.name)  # its listener does not go back
            self.ledger.set_back(daemon.name, holdings)
            await self._come_back(daemon)

    async def resume(self) -> None:
        daemon = await self._pick()
        with self._using(daemon):
            self.ledger.note(f"a snapshot is taken of {daemon}, with its memory")
            self._split()
            await daemon.disconnect()
            holdings, cursor = self.ledger.copy(daemon.name, "stopped"), daemon.cursor
            async with self.site.with_memory_snapshot(daemon.name):
                await self._connect(daemon)
                await self._join(daemon, self.daemons)
                await self._live_on(daemon)
                await trio.sleep(COLLECTED_S)
                await daemon.disconnect()
            self.ledger.note(f"{daemon} is set back to its snapshot, and its clock is set")
            self.ledger.set_back(daemon.name, holdings)
            daemon.cursor = cursor
            with self._cut_off(self._maybe(daemon, 0.7)):
                await self._connect(daemon)
                await self._work([daemon], 6)

    async def _live_on(self, daemon: DaemonMember) -> None:
        """Have a daemon write and spread what it is going to lose."""
        await self._work([daemon], 6)
        await self._meanwhile(self.rng.choice((0.3, 0.3, COLLECTED_S)))
        await self._look()

    async def _come_back(self, daemon: DaemonMember) -> None:
        """Start a daemon whose state went back. Mostly it writes before it meets a peer."""
        with self._cut_off(isolated := self._maybe(daemon, 0.7)):
            await self._start(daemon, self.daemons)
            await self._work([daemon], 6)
            await trio.sleep(self.rng.choice((0, 0, COLLECTED_S)))
            if isolated:
                await self._check_no_confirmation(daemon)

    async def backup(self) -> None:
        if self._is_nested:
            return  # the import needs a fleet that is whole
        source = await self._pick()
        file = self.site.directory("export.ndjson")
        self.ledger.note(f"all models are exported on {source}")
        await self.site.command(source.name, "export", "--all-models", str(file))
        exported = _read_export(file)
        await self._meanwhile(self.rng.choice((0, COLLECTED_S)))
        if self.rng.random() < 0.4:
            new = await self._add([])
            self.ledger.note(f"keys and events of the export are imported on {new}")
            writes = self._imports(new, exported)
            for model, content in ((MAP, exported.keys), (EVENTS, exported.events)):
                if content:  # a model that was dropped is not in the export
                    await self.site.command(new.name, "-m", model, "import", str(file))
            for write in writes:
                self.ledger.told(write)
            await self._admit([new])
            return

        await self._check()
        target = await self._pick()
        others = [member for member in self.members if member is not target]
        with self._cut_off(self._maybe(self.rng.choice(others), 0.5)):
            self.ledger.note(f"the export is imported on {target}, with --mode replace")
            before = await target.read()
            assert exported.total is not None
            assert before.total is not None
            replacing = [
                Write(target.name, "clear"),
                Write(target.name, "correct", value=exported.total - before.total),
                *(
                    Write(target.name, "del", key)
                    for key in before.keys
                    if key not in exported.keys
                ),
            ]
            writes = [*map(self.ledger.asked, replacing)]
            for write in writes[:2]:  # events are written again after that
                self.ledger.told(write)
            writes = [*writes[2:], *self._imports(target, exported)]
            await self.site.command(target.name, "import", "--mode", "replace", "--yes", str(file))
            after = await target.read()
            removed = before.keys.keys() - after.keys.keys()
            for write in writes:
                # A key that is the same in the export may be left alone.
                is_changed = before.keys.get(write.key) != after.keys.get(write.key) == write.value
                if is_changed or not write.key:
                    self.ledger.told(write)
                elif write.key in removed and self.ledger.may_have_expired(write):
                    # Its TTL has ended since the export, so the import deletes the key.
                    self.ledger.asked(Write(target.name, "del", write.key))
            await self._work(self.members, 6)

    def _imports(self, target: DaemonMember, exported: View) -> list[Write]:
        """Record the request to write the keys and events of an export."""
        originals = {write.value: write for write in reversed(self.ledger.writes)}
        values = [*exported.keys.values(), *(exported.events or ())]
        return [self.ledger.imported(target.name, originals[value]) for value in values]

    # --- stories: clocks ---

    async def step(self) -> None:
        await self._wrong_time(self.rng.choice(STEPS_S))

    async def leap(self) -> None:
        await self._wrong_time(self.rng.choice(LEAPS_S))

    async def _wrong_time(self, error_s: float) -> None:
        """Set a clock and correct it, each time while its daemon runs or is stopped."""
        if self._wrong_clocks:
            if self._is_nested:
                return
            await self._check()
        daemon = await self._pick()
        with self._using(daemon):
            await self._work([daemon], 4)
            with self._cut_off(self._maybe(daemon, 0.5)):
                await self._work(self.members, 4)
                for error in (error_s, 0):
                    is_at_boot = self.rng.random() < 0.3
                    if is_at_boot:
                        await self._stop(daemon)
                    self._set_clock(daemon, error)
                    if is_at_boot:
                        await self._start(daemon, self.daemons)
                    await trio.sleep(self.rng.choice((0, 1.2, 1.2)))
                    if error and self.rng.random() < 0.6:
                        await self._meanwhile(self.rng.choice((0, COLLECTED_S)))

    # --- incidents ---

    async def _start_all(self) -> None:
        for daemon in self.daemons:
            if not daemon.is_running:
                await self._start(daemon, self.daemons)

    async def outage(self) -> None:
        await self._work(self.members, 4)
        await self._look()
        is_crash = self.rng.random() < 0.3
        for daemon in self.daemons:
            await self._stop(daemon, kill=is_crash)
        first = self.rng.sample(self.daemons, max(len(self.daemons) // 2, 1))
        for daemon in first:
            await self._start(daemon, self.daemons)
        await self._work(self.members, 4)
        has_state = any(self.ledger.has_state(daemon.name) for daemon in first)
        await trio.sleep(checks.READY_WITH_STATE_S if has_state else checks.READY_S)
        await self._check_waits()
        await self._start_all()

    async def past(self) -> None:
        await self._wrong_date(self.rng.choice(OLD_DATES_S))

    async def future(self) -> None:
        await self._wrong_date(self.rng.choice(NEW_DATES_S))

    async def _wrong_date(self, error_s: float) -> None:
        """Boot machines with the same wrong date. One more may be off, or keep the right time."""
        others = self.rng.randint(0, 1)
        while len(self.daemons) < 2 + others:
            await self._add(self.daemons)
            await self._check()
        group = self.rng.sample(self.daemons, len(self.daemons) - others)
        if others and self.rng.random() < 0.7:
            await self._stop(next(daemon for daemon in self.daemons if daemon not in group))
        await self._work(group, 6)
        await self._delete(group[0])
        await trio.sleep(checks.UNSAVED_S)
        await self._look()

        for daemon in group:
            await self._stop(daemon)
        for daemon in group:
            self._set_clock(daemon, error_s)
        if not others or self.settings.forget_after_s < WEEK_S:
            self.ledger.clocks_shared()
        for daemon in group:
            await self._start(daemon, group)
        await trio.sleep(self.rng.choice(NTP_S))
        if self.rng.random() < 0.6:
            await self._work(self.members, 6)
            await trio.sleep(0.3)

        for daemon in group:
            self._set_clock(daemon, 0)
            await trio.sleep(self.rng.choice((0, 1.2)))
        await self._work(self.members, 4)
        await self._start_all()

    async def stranded(self) -> None:
        [inviter] = await self._shrink(1)
        for is_memory in self.rng.choice(((False, False), (False, True), (True, True))):
            self.daemons.append(await self._add([inviter], memory=is_memory))
        await self._check()
        await self._retire(inviter)
        one, other = self.daemons
        with self._cut_off([one]):
            await self._work(self.members, 4)
            await trio.sleep(UNLISTED_S if one.memory else FORGOTTEN_S)
            if not one.memory and self.rng.random() < 0.3:
                await self._stop(one)
                await self._start(one, [])
            await self._work(self.members, 4)
            await self._check_waits()
        if one.memory and other.memory:
            await self._check(unattended=True)
            await self._add(self.daemons)  # other stories need a disk

    async def replacement(self) -> None:
        survivor, failed = self.rng.sample(await self._shrink(2), 2)
        await self._work([survivor], 6)
        await trio.sleep(0.3)
        await self._look()
        await self._retire(failed)
        await self._delete(survivor)
        if self.rng.random() < 0.7:
            await self._drop(survivor)
        await trio.sleep(self.rng.choice((0, COLLECTED_S)))

        # No client uses the models on the new machine until the failed one is back.
        new = self._new_daemon()
        await self._boot(new, [survivor])
        self.daemons.append(new)
        await new.ask("wait", peers=1, synced=True)
        self.ledger.synced(new.name, survivor.name)
        if self.rng.random() < 0.7:
            await self._retire(survivor)
        await self._start(failed, self.daemons)
        self.daemons.append(failed)
        await trio.sleep(1.0)
        await self._create_models(new)

    async def diskless(self) -> None:
        [disk] = await self._shrink(1)
        nodes = [await self._add(self.daemons, memory=True) for _ in range(self.rng.randint(1, 2))]
        await trio.sleep(2 * checks.TIE_S)  # the retirements no longer explain a reset
        await self._check()
        await self._delete(disk)
        await trio.sleep(0.1)
        await self._look()
        for node in nodes:
            await self._stop(node)
        if self.rng.random() < 0.5:
            await self._restart(disk)
        await self._start(nodes[0], self.daemons)
        await self._check_without(nodes[1:])
        await self._start_all()

    async def _check_without(self, stopped: Sequence[DaemonMember]) -> None:
        """Check the other members while these daemons are off."""
        self.daemons = [daemon for daemon in self.daemons if daemon not in stopped]
        await self._check()
        self.daemons += stopped

    async def damage(self) -> None:
        daemon = await self._pick()
        await self._work([daemon], 4)
        await trio.sleep(0.3)
        await self._look()
        await self._stop(daemon, kill=False)
        self.ledger.note(f"{FILE} of {daemon} is damaged")
        with (self.site.directory(daemon.name) / FILE).open("r+b") as file:
            file.write(b"x" * PAGE_BYTES)
        self.ledger.damaged(daemon.name)
        self._settled.pop(daemon, None)
        with self._cut_off([daemon]):
            # A machine that has invited the others has no configured peers.
            await self._start(daemon, self.rng.choice(([], self.daemons)))
            await self._work([daemon], 4)
            await trio.sleep(self.rng.choice((0, COLLECTED_S, checks.READY_S)))
            await self._check_no_confirmation(daemon)
            if (await daemon.status()).is_ready:
                raise Violation(f"{daemon} has lost its state, but says that it is ready")
            await self._check_waits()

    # --- stories: services ---

    async def _play_services(self) -> None:
        if not (stories := [name for name in SERVICES if name in self.scenarios]):
            return
        for daemon in await self._shrink(3):
            await self._join(daemon, self.daemons)
        await trio.sleep(LONG_BEFORE_S)
        for daemon in self.daemons:
            await self._serve(daemon)
        await self._use_services(5)
        for name in stories:
            await self._play(name)
        await self._check()
        for daemon in self.daemons:
            await daemon.disconnect()  # its server ends, and so do the look-ups
        for daemon in self.daemons:
            await self._connect(daemon)

    async def rollout(self) -> None:
        for daemon in self.rng.sample(self.daemons, len(self.daemons)):
            await self._restart_under_server(daemon)
        await self._isolate(self.rng.choice(self.daemons))

    async def turnover(self) -> None:
        services = self.ledger.services
        # One more machine is off throughout, and then learns of all the dead ones at once.
        spare = await self._add(self.daemons)
        await self._check()
        await self._stop(spare, kill=False)
        self.daemons.remove(spare)
        services.away(spare.name)

        for _ in range(GENERATIONS):
            for old in self.rng.sample(self.daemons, len(self.daemons)):
                await self._serve(await self._add(self.daemons))
                await self._use_services(5)
                services.ended(old.name)
                await self._stop(old, kill=self.rng.random() < 0.8)
                await self._use_services(5)
                if self.rng.random() < 0.15:
                    await self._forget(old)
                    services.forgotten(old.name)
                else:
                    self.daemons.remove(old)
                await self._use_services(GENERATION_S / len(self.daemons) - 10)
            step = self.rng.choice((self._restart_under_server, self._isolate))
            await step(self.rng.choice(self.daemons))

        await self._start(spare, self.daemons)
        self.daemons.append(spare)
        await self._serve(spare)
        await self._welcome_back(spare)

    async def _restart_under_server(self, daemon: DaemonMember) -> None:
        is_crash = self.rng.random() < 0.3
        await self._stop(daemon, kill=is_crash)
        await self._use_services(0 if is_crash else self.rng.choice((0, 3, 6, 12)))
        await self._start(daemon, self.daemons)
        await self._serve(daemon, is_new=False)
        await self._use_services(self.rng.choice((3, 20)))

    async def _isolate(self, daemon: DaemonMember) -> None:
        self.ledger.services.away(daemon.name)
        with self._cut_off([daemon]):
            await self._use_services(self.rng.choice((10, LONG_BEFORE_S)))
        await self._welcome_back(daemon)

    async def _welcome_back(self, daemon: DaemonMember) -> None:
        await self._check()
        await self._use_services(HEALED_S)
        self.ledger.services.back(daemon.name)
        await self._use_services(3)


def _read_export(file: Path) -> View:
    lines = [json.loads(line) for line in file.read_text("utf-8").splitlines()]
    states = {line["model"]: line["state"] for line in lines if "state" in line}
    keys = {line["key"]: line["value"] for line in lines if "key" in line}
    return View(keys, states[COUNTER], [event["payload"] for event in states.get(EVENTS, ())])
