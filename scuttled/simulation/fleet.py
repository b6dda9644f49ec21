"""A fleet in the hands of an operator: the single steps that the scenarios consist of.

Clients write, machines start and stop, clocks are set. Each step is recorded in a `Ledger`.
`Fleet._check` waits until all members are linked again, and asks the ledger for its verdict.
"""

import random
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from ipaddress import IPv4Address
from math import inf

import trio

from scuttled.api.history import HistoryRow
from scuttled.api.json_form import revision
from scuttled.errors import TEMPFAIL, TimedOut, UsageError
from scuttled.simulation import ledger as checks
from scuttled.simulation.history import Violation
from scuttled.simulation.ledger import ADDITIONS_MAX, Ledger, Replaced, Write
from scuttled.simulation.members import (
    COUNTER,
    EVENTS,
    MAP,
    DaemonMember,
    Guest,
    Member,
    Program,
    Settings,
    Site,
)
from scuttled.simulation.service_ledger import ANSWERS

KEYS = [f"k{number}" for number in range(16)]
TTLS_S = (2.0, 1800.0, 30 * 86_400.0)
KEEP_S = 1800.0
FORGET_AFTER_S = 4.0
KEEP_DELETED_S = 1.0
# `keep_deleted` is also the time after which peers confirm a clock. As by default, that has to be
# longer than it takes to find a member down.
CONFIRMING_S = 12.0
COLLECTED_S = 2.5  # a deletion is usually cleaned up after this time
WEEK_S = 7 * 86_400.0
# Every 30 to 60 s a daemon dials one member that it has lost, which may be a retired one.
LINK_PATIENCE_S = 600.0
RESTAMP_HINT = "scuttled restamp"
VIOLATIONS_SHOWN_MAX = 3


class Fleet:
    """The members on one site, their clients, and the record of both."""

    def __init__(
        self, site: Site, rng: random.Random, scenarios: Collection[str], patience_s: float
    ) -> None:
        """Linked members have `patience_s` to show a state that the ledger accepts."""
        self.site = site
        self.rng = rng
        self.scenarios = scenarios
        links = rng.choice((0, 2))
        self.settings = Settings(
            forget_after_s=FORGET_AFTER_S if {"apart", "stranded"} & {*scenarios} else WEEK_S,
            links=2 if "stranded" in scenarios else links,
            npm="npm" in scenarios,
            folds="folds" in scenarios,
            compares="unchecked" not in scenarios,
            keep_deleted_s=CONFIRMING_S if "future" in scenarios else KEEP_DELETED_S,
        )
        self.ledger = Ledger(
            lambda: trio.current_time() - self._began_s,
            forget_after_s=self.settings.forget_after_s,
            skew_s=self.settings.max_clock_skew_s,
            unsaved_s=site.unsaved_s,
        )
        self.counts: Counter[str] = Counter()  # how often each scenario was played
        self.checks: Counter[str] = Counter()
        self.daemons: list[DaemonMember] = []  # those that have joined, and are not retired
        self.guests: list[Guest] = []
        self.names: list[str] = []  # of all members that there ever were
        self._patience_s = patience_s
        self._started: list[DaemonMember] = []
        # When each daemon was first seen in step with the others. Before, it may have had no link.
        self._settled: dict[DaemonMember, float] = {}
        self._busy: set[Member] = set()  # they take part in a scenario that has not ended
        self._wrong_clocks: set[DaemonMember] = set()  # they stay here until all are in step again
        self._began_s = 0.0
        self._nursery: trio.Nursery

    @property
    def members(self) -> list[Member]:
        return [*self.daemons, *self.guests]

    # --- clients ---

    async def _work(self, members: Sequence[Member], most: int) -> None:
        """Make up to `most` random writes on those of `members` that run."""
        running = [member for member in members if member.is_running]
        for _ in range(self.rng.randint((most + 1) // 2, most) if running else 0):
            await self._write(self.rng.choice(running))
            if self.rng.random() < 0.3:
                await trio.sleep(self.rng.uniform(0, 0.2))

    async def _write(self, member: Member) -> None:
        rng, ledger = self.rng, self.ledger
        view = await member.read(keys_only=True)
        ledger.saw(member.name, view)
        additions = sum(write.verb == "add" for write in ledger.writes)
        value = f"v{len(ledger.writes)}"
        verb = rng.choice(("set", "del", *member.verbs))
        if verb == "del" and view.keys and ("deleting" in self.scenarios or member.never_linked):
            self.counts["deleting"] += 1
            if isinstance(member, DaemonMember) and rng.random() < 0.03:
                await self._drop(member)
                return
            write = Write(member.name, "del", rng.choice(sorted(view.keys)))
        elif verb == "add" and additions < ADDITIONS_MAX:
            write = Write(member.name, "add", value=4**additions)
        elif verb == "emit":
            write = Write(member.name, "emit", value=value, ttl_s=self._keep_s)
        else:
            write = Write(member.name, "set", rng.choice(KEYS[: rng.choice((4, 16))]), value)
            if "ttl" in self.scenarios and member.has_ttls and rng.random() < 0.5:
                self.counts["ttl"] += 1
                write.ttl_s = rng.choice(TTLS_S)
        if await member.write(ledger.asked(write)):
            ledger.told(write, never_linked=member.never_linked)

    @property
    def _keep_s(self) -> float:
        return KEEP_S if "ttl" in self.scenarios else inf

    async def _drop(self, daemon: DaemonMember) -> None:
        if daemon in self._wrong_clocks:
            return  # a drop that peers refuse as too far ahead has to be repeated
        self.ledger.note(f"the map is dropped on {daemon}")
        writes = [self.ledger.asked(Write(daemon.name, "drop", key)) for key in KEYS]
        if error := (await daemon.request("model_drop", model=MAP, ready_ms=0)).get("error"):
            if "was dropped before" in error["message"] or error["code"] == TEMPFAIL:
                return
            raise Violation(f"{daemon} refused a drop: {error['message']}")
        for write in writes:
            self.ledger.told(write, never_linked=daemon.never_linked)

    async def _delete(self, daemon: DaemonMember) -> None:
        """Delete one key, which is written first if there is none."""
        while not (view := await daemon.read(keys_only=True)).keys:
            await self._write(daemon)
        self.ledger.saw(daemon.name, view)
        write = self.ledger.asked(Write(daemon.name, "del", self.rng.choice(sorted(view.keys))))
        if await daemon.write(write):
            self.ledger.told(write)

    async def _look(self) -> None:
        """Read all members that run. Their content has to survive the loss of another one."""
        for member in self.members:
            if member.is_running:
                self.ledger.saw(member.name, await member.read())

    # --- machines ---

    def _new_name(self, prefix: str) -> str:
        self.names.append(f"{prefix}{len(self.names)}")
        return self.names[-1]

    def _new_daemon(self, *, memory: bool = False) -> DaemonMember:
        daemon = DaemonMember(self.site, self._new_name("m" if memory else "n"), memory=memory)
        self._started.append(daemon)
        return daemon

    async def _found(self, cluster: list[DaemonMember], count: int) -> None:
        for _ in range(count):
            await self._add(cluster)

    async def _add(self, cluster: list[DaemonMember], *, memory: bool = False) -> DaemonMember:
        """Add an empty machine to a cluster."""
        daemon = self._new_daemon(memory=memory)
        await self._start(daemon, cluster)
        cluster.append(daemon)
        return daemon

    async def _start(self, daemon: DaemonMember, cluster: Sequence[DaemonMember]) -> None:
        await self._boot(daemon, cluster)
        await self._create_models(daemon)

    async def _boot(self, daemon: DaemonMember, cluster: Sequence[DaemonMember]) -> None:
        peers = [other.name for other in cluster if other is not daemon]
        if self.settings.links and peers:
            peers = [self.rng.choice(peers)]
        self.ledger.note(f"{daemon} starts, and dials {' '.join(peers) or 'no peer'}")
        await self.site.start(daemon.name, self.settings, peers, memory=daemon.memory)
        daemon.peers = set(peers)
        await self._connect(daemon)
        if daemon.memory or daemon not in self._settled:
            self._split(daemon)

    async def _create_models(self, daemon: DaemonMember) -> None:
        """An empty machine needs them, and so may one whose state went back."""
        keep = {"keep_ms": round(KEEP_S * 1000)} if self._keep_s < inf else {}
        known = {row["name"] for row in (await daemon.ask("model_list"))["models"]}
        for name, data_type in ((EVENTS, "events"), (MAP, "map"), (COUNTER, "counter")):
            fields = {"model": name, "type": data_type, **(keep if name == EVENTS else {})}
            # Writes are to begin before the node is ready, so this waits only if it has to.
            answer = await daemon.request("model_create", **fields, ready_ms=0)
            if "error" in answer and name not in known:
                await daemon.ask("model_create", **fields)

    async def _connect(self, daemon: DaemonMember) -> None:
        await daemon.connect(self._nursery, self.ledger.listens(daemon.name))
        if "watching" in self.scenarios:
            await daemon.watch(self._nursery, partial(self.ledger.watch_reset, daemon.name))

    async def _stop(self, daemon: DaemonMember, *, kill: bool | None = None) -> None:
        kill = self.rng.random() < 0.3 if kill is None else kill
        self.ledger.note(f"{daemon} is {'killed' if kill else 'stopped'}")
        self._split()
        await daemon.disconnect()
        await self.site.stop(daemon.name, kill=kill)
        if daemon.memory:
            self.ledger.lost(daemon.name)
        elif kill:
            self.ledger.killed(daemon.name)

    async def _restart(self, daemon: DaemonMember) -> None:
        await self._stop(daemon)
        await self._start(daemon, self.daemons)

    async def _retire(self, old: DaemonMember) -> None:
        await self._stop(old)
        await trio.sleep(0.1)  # the others notice that
        await self._forget(old)

    async def _shrink(self, count: int) -> list[DaemonMember]:
        """Retire all daemons except `count` that have a disk, and return those."""
        while len(disks := [daemon for daemon in self.daemons if not daemon.memory]) < count:
            await self._add(self.daemons)
            await self._check()
        for daemon in [daemon for daemon in self.daemons if daemon not in disks[:count]]:
            await self._retire(daemon)
        await self._check()
        return disks[:count]

    async def _forget(self, old: DaemonMember) -> None:
        self.daemons.remove(old)
        self.ledger.note(f"{old} is retired")
        self._split(forgotten=True)
        if running := [daemon for daemon in self.daemons if daemon.is_running]:
            # This is refused by a node that has not met it yet, or has forgotten it already.
            await self.rng.choice(running).request("forget", node=old.name)

    async def _join(self, daemon: DaemonMember, others: Sequence[DaemonMember]) -> None:
        daemon.never_linked = False
        addresses = [self.site.address(daemon.name, o.name) for o in others if o is not daemon]
        daemon.peers.update(other.name for other in others)
        await daemon.ask("join", addresses=addresses)

    def _split(self, *outsiders: Member, forgotten: bool = False) -> None:
        programs = [guest for guest in self.guests if isinstance(guest, Program)]
        names = [member.name for member in (*outsiders, *programs)]
        self.ledger.split(outsiders=names, forgotten=forgotten, merged=bool(programs))

    def _set_clock(self, daemon: DaemonMember, error_s: float) -> None:
        state = f"wrong by {error_s:+,.0f} s" if error_s else "corrected"
        self.ledger.note(f"the clock of {daemon} is {state}")
        self._wrong_clocks.add(daemon)
        self._split()
        self.site.set_clock(daemon.name, error_s)
        self.ledger.clock_set(daemon.name, error_s)

    @contextmanager
    def _using(self, *members: Member) -> Iterator[None]:
        """Keep other scenarios away from these members."""
        self._busy.update(members)
        yield
        self._busy.difference_update(members)

    @contextmanager
    def _cut_off(self, members: Sequence[Member]) -> Iterator[None]:
        names = [member.name for member in members]
        if names:
            self.ledger.note(f"{' '.join(names)}: cut off from the others")
            self._split()
            self.site.cut_off(names)
        yield
        if names:
            self.ledger.note(f"{' '.join(names)}: connected again")
            self.site.reconnect(names)

    def _maybe(self, member: Member, probability: float) -> list[Member]:
        return [member] if self.rng.random() < probability else []

    async def _pick(self) -> DaemonMember:
        """Return a daemon with a disk that no scenario uses. It may have to be added first."""
        free = [
            daemon
            for daemon in self.daemons
            if not (daemon in self._busy or daemon.memory or daemon in self._wrong_clocks)
        ]
        return self.rng.choice(free) if free else await self._add(self.daemons)

    def _go_online(self, guest: Guest) -> None:
        daemon = self.rng.choice(self.daemons)
        self.ledger.note(f"{guest} dials {daemon}")
        self._split()
        guest.go_online(self._nursery, daemon.name)

    async def _go_offline(self, guest: Guest) -> None:
        self.ledger.note(f"{guest} goes offline")
        self._split()
        await guest.go_offline()

    # --- services ---

    async def _serve(self, daemon: DaemonMember, *, is_new: bool = True) -> None:
        """Register the server of a machine whose daemon has just started, and follow all others."""
        await self._join(daemon, self.daemons)  # so that no restart separates two other machines
        address = IPv4Address("10.0.0.1") + self.names.index(daemon.name)
        await daemon.register(self._nursery, str(address))
        if is_new:
            self.ledger.note(f"a server starts on {daemon}")
            self.ledger.services.began(daemon.name)
        await daemon.follow_services(self._nursery, partial(self._check_answers, daemon))

    def _check_answers(self, daemon: DaemonMember) -> None:
        """Raise Violation if the latest listing of a daemon is wrong by now."""
        if daemon.instances is None:
            raise Violation(f"{daemon} does not list services")
        for fault in self.ledger.services.judge(daemon.name, daemon.instances):
            raise Violation(fault)
        self.checks[ANSWERS] += 1

    async def _use_services(self, duration_s: float) -> None:
        """Let time pass, in which a listing that does not change can become wrong."""
        for _ in range(round(duration_s)):
            await trio.sleep(1.0)
            for daemon in self.daemons:
                if daemon.is_running:
                    self._check_answers(daemon)

    # --- the verdict ---

    async def _check(self, *, unattended: bool = False) -> None:
        """Wait until all members are linked, and show what the ledger accepts. Raises Violation.

        If they are `unattended`, daemons that know each other get no help to link.
        """
        unattended |= "unattended" in self.scenarios
        deadline_s = trio.current_time() + (LINK_PATIENCE_S if unattended else self._patience_s)
        pause_s = 0.05
        is_whole = False
        while True:
            await trio.sleep(pause_s)
            if not is_whole and not (faults := await self._unlinked(unattended)):
                await trio.sleep(0.25)  # for what was written before the last link came up
                self.ledger.whole()
                is_whole = True
                deadline_s = trio.current_time() + self._patience_s
            if is_whole:
                views = {member.name: await member.read() for member in self.members}
                has_programs = any(isinstance(guest, Program) for guest in self.guests)
                compares = self.settings.compares and not has_programs  # these are not compared
                faults = list(self.ledger.judge(views, compares=compares))
                if self._wrong_clocks and not faults:
                    await trio.sleep(1.0)  # a daemon checks its wall clock once a second
                    faults = [
                        f"{daemon} reports that its writes are in the future"
                        for daemon in self.daemons
                        if (await daemon.ask("status"))["ahead_ms"]
                    ]
                faults = faults or await self._not_caught_up()
            if not faults:
                break
            if trio.current_time() > deadline_s:
                raise Violation("\n".join(faults[:VIOLATIONS_SHOWN_MAX]))
            if len(self._wrong_clocks) > 1:  # a single one has to be repaired without help
                await self._restamp()
            pause_s = min(2 * pause_s, 1.0 if is_whole or not unattended else 4.0)
        self.ledger.in_step()
        self._settled = dict.fromkeys(self.daemons, trio.current_time()) | self._settled
        self._wrong_clocks.clear()
        self.ledger.note("all members are linked, and show what they should")
        self.checks.update((checks.EQUAL, checks.KEYS, checks.SUM, checks.EVENTS))
        if unattended:
            self.checks[checks.LINKS] += 1
        if "watching" in self.scenarios:
            self.checks[checks.WATCHES] += 1

    async def _restamp(self) -> None:
        """Run `restamp` on each daemon whose status suggests it. All clocks have to be right."""
        for daemon in self.daemons:
            problems = (await daemon.ask("status"))["diagnoses"]
            if any(RESTAMP_HINT in problem["hint"] for problem in problems):
                # It may be refused for a moment, or find nothing left to do.
                if (await daemon.request("restamp")).get("ok", {}).get("ahead_ms"):
                    self.ledger.note(f"restamp is run on {daemon}")
                    self.ledger.restamped()

    async def _not_caught_up(self) -> list[str]:
        """Return which daemons say that they have not caught up, although all are linked."""
        answers = {daemon: await _has_caught_up(daemon) for daemon in self.daemons}
        waiting = [daemon for daemon, answer in answers.items() if answer is False]
        if not waiting:
            self.ledger.caught_up([daemon.name for daemon in self.daemons])
            return []
        has_state = any(answers[d] or self.ledger.has_state(d.name) for d in self.daemons)
        if self.counts["retire"] and not has_state:
            await self._check_waits()  # all that knew the cluster retired before they met these
            return []
        return [
            f"{daemon} has not caught up, although all members are linked" for daemon in waiting
        ]

    async def _check_waits(self) -> None:
        """Raise Violation if a running daemon waits for too long, or does not say for what."""
        for daemon in self.daemons:
            if daemon.is_running:
                for fault in self.ledger.judge_status(daemon.name, await daemon.status()):
                    raise Violation(fault)
                self.checks[checks.WAITS] += 1

    async def _check_histories(self) -> None:
        """Raise Violation if the history of a daemon with a disk contradicts the writes."""
        began_s = self.site.true_s() - (trio.current_time() - self._began_s)
        for daemon in self.daemons:
            answer = await daemon.request("history", model=MAP, limit=0)
            if daemon.memory or answer.get("error", {}).get("code") == UsageError.code:
                continue  # an earlier release has no history
            lines = []
            for row in map(HistoryRow.of, (await daemon.ask("history", model=MAP))["rows"]):
                times = (revision(rev)[1] / 1000 - began_s for rev in (row.old_rev, row.rev))
                old, new = row.old_value.decode(), row.value and row.value.decode()
                lines.append(Replaced(row.key, old, next(times), next(times), row.op, new or None))
            for fault in self.ledger.judge_history(daemon.name, lines, await daemon.read()):
                raise Violation(fault)
            self.checks[checks.HISTORY] += 1

    async def _check_no_confirmation(self, daemon: DaemonMember) -> None:
        """Raise Violation if a daemon claims to be up to date without ever having had a link."""
        if (has_caught_up := await _has_caught_up(daemon)) is None:
            return
        answers = {
            "that it has caught up": has_caught_up,
            "that it is synced": "ok" in await daemon.request("wait", synced=True, wait_ms=1),
            "that all members have its writes": "ok"
            in await daemon.request("del", model=MAP, keys=[], wait="all", wait_ms=1),
        }
        for claim, is_made in answers.items():
            if is_made:
                raise Violation(f"{daemon} has reached no other member, but says {claim}")
        self.checks[checks.CONFIRMATIONS] += 1

    async def _unlinked(self, unattended: bool) -> list[str]:
        """Return which members are not linked yet, by their own reports, and have them dial."""
        reached = {self.daemons[0].name}
        links = {}
        for daemon in self.daemons:
            peers = (await daemon.ask("peers"))["peers"]
            links[daemon.name] = {peer["name"] for peer in peers if peer["state"] == "up"}
        for _ in self.daemons:
            reached |= {b for a in reached for b in links[a] if a in links.get(b, ())}
        missing = []
        needs_help = not unattended or not any(
            self._should_link(one, other)
            for one in self.daemons
            for other in self.daemons
            if one.name in reached and other.name not in reached
        )
        for daemon in self.daemons:
            if daemon.name not in reached:
                missing.append(f"{daemon} is not linked with {self.daemons[0]}")
                if needs_help:
                    await self._join(daemon, self.daemons)  # its only peer may be retired
        for guest in self.guests:
            if guest.daemon not in links:
                await guest.go_offline()
                self._go_online(guest)
            if not guest.is_linked:
                missing.append(f"{guest} is not linked with {guest.daemon}")
        return missing

    def _should_link(self, one: DaemonMember, other: DaemonMember) -> bool:
        if one.name in other.peers or other.name in one.peers:
            return True
        chooses_links = bool(self.settings.links) and self.site.chooses_links
        return chooses_links and self.ledger.should_link(one.name, other.name)


async def _has_caught_up(daemon: DaemonMember) -> bool | None:
    """Return whether a daemon says that it has caught up. None: an earlier release can't tell."""
    answer = await daemon.request("wait", caught_up=True, wait_ms=1)
    if "ok" in answer:
        return True
    return False if answer["error"]["code"] == TimedOut.code else None
