"""Each rule of a join is removed by one edit. The checker of the user's side has to notice.

Random runs find most of them. The others need a history that is too rare, and get a written one.
"""

import re
from contextlib import ExitStack, asynccontextmanager

import pytest
import trio
from support.broken_rules import edit

from scuttled.cli.commands.simulate import run_command
from scuttled.core.membership.cleanup import Cleanup
from scuttled.core.node.node import Node
from scuttled.core.node.self_check import SelfCheck
from scuttled.core.protocol.exchange import Exchange
from scuttled.core.replica import rejoin
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.simulation import scenarios, trial
from scuttled.simulation.ledger import TIE_S, Write
from scuttled.simulation.scenarios import COLLECTED_S, FORGOTTEN_S, Operator, named_scenarios

SEEDS = range(1, 61)


class Script(Operator):
    """An operator that plays one history with the daemons of a new fleet."""

    async def play(self, history):
        self.settings = self.settings._replace(links=0)
        self._began_s = trio.current_time()
        async with trio.open_nursery() as self._nursery:
            await self._found(self.daemons, history.__code__.co_argcount - 1)
            await self._check()
            await history(self, *self.daemons)
            await self._check()
            await trio.sleep(COLLECTED_S)
            await self._check()
            self._nursery.cancel_scope.cancel()

    async def write(self, daemon, verb, key):
        self.ledger.saw(daemon.name, await daemon.read())
        value = f"v{len(self.ledger.writes)}" if verb == "set" else None
        write = self.ledger.asked(Write(daemon.name, verb, key, value))
        assert await daemon.write(write)
        self.ledger.told(write)
        await trio.sleep(0.3)

    @asynccontextmanager
    async def islands(self, *groups):
        """Link only the daemons within each group. The others are alone."""
        alone = [[daemon] for daemon in self.daemons if not any(daemon in g for g in groups)]
        with ExitStack() as stack:
            for group in (*groups, *alone):
                stack.enter_context(self._cut_off(group))
            for group in groups:
                await self._join(group[0], group)
            await trio.sleep(1.0)
            yield


async def two_deletions(script, holder, deleter, other, carrier):
    """The node that deleted a value holds a later one, which was deleted elsewhere."""
    async with script.islands([holder, deleter], [other, carrier]):
        await script.write(holder, "set", "k0")
    async with script.islands([other, carrier]):
        await script.write(deleter, "del", "k0")
        await trio.sleep(TIE_S)
        await script.write(other, "set", "k0")
    async with script.islands([deleter, carrier]):
        await script.write(other, "del", "k0")
        for key in ("k1", "k2", "k3"):
            await script.write(deleter, "set", key)
        await script.write(deleter, "del", "k1")
        await trio.sleep(FORGOTTEN_S)
    async with script.islands([holder, other], [deleter, carrier]):
        pass
    async with script.islands([holder, deleter, carrier]):
        pass


async def a_peer_behind_the_one_that_joins(script, deleter, near, far):
    """Only one of two linked nodes meets the node that has forgotten a deletion."""
    await script.write(deleter, "set", "k0")
    async with script.islands([near, far]):
        await script.write(deleter, "del", "k0")
        await trio.sleep(FORGOTTEN_S)
    script.site.world.network.route(deleter.name, far.name).block()
    await script._join(near, [deleter])
    await trio.sleep(COLLECTED_S)
    script.site.world.network.route(deleter.name, far.name).heal()


async def a_program_behind_a_stalled_link(script, daemon):
    """A program is no member, so only its link shows that it lacks a deletion."""
    program = scenarios.Program(script.site, script._new_name("p"))
    script.guests.append(program)
    script._go_online(program)
    await script.write(daemon, "set", "k0")
    await script._check()
    route = script.site.world.network.route(program.name, daemon.name)
    route.block()
    for key in ("k1", "k2"):  # the link pauses, as these are not acknowledged
        await script.write(daemon, "set", key)
    await script.write(daemon, "del", "k0")
    await trio.sleep(COLLECTED_S)
    route.heal()


async def a_write_outlives_a_deletion_on_some_nodes(script, writer, deleter, keeper):
    """One node has forgotten a deletion that never saw a write, and another one has not."""
    async with script.islands([deleter, keeper]):
        await script.write(writer, "set", "k0")
        await trio.sleep(TIE_S)
        await script.write(deleter, "set", "k0")
        await script.write(deleter, "del", "k0")
        await script._stop(keeper, kill=False)
        await trio.sleep(FORGOTTEN_S)
    await script._join(writer, [deleter])
    await trio.sleep(1.0)
    await script._start(keeper, script.daemons)


APART = "apart deleting unchecked"
# The function, the text that is replaced in it, and the scenarios or the history that shows it.
RULES = {
    "our updates that the peer has seen go are removed": (
        *(rejoin.join, "dead.append(parse(record, source))", "pass"),
        APART,
    ),
    "the peer's updates that we have seen go are skipped": (
        *(rejoin._without_forgotten, "min(reach, model.clock[source])", "0"),
        APART,
    ),
    "a later update of the peer does not protect ours": (
        rejoin.join,
        "theirs.entry(slot_of(record)) != (record, source)",
        "(theirs.entry(slot_of(record)) or (b'',))[0] < record",
        two_deletions,
    ),
    "floors are joined": (
        *(Scuttlebutt.take_clocks, "self.floor.merge(other.floor.items())", "pass"),
        APART,
    ),
    "all links start again": (
        *(Exchange.restart, "is not None:", "is not None and not session.open:"),
        a_peer_behind_the_one_that_joins,
    ),
    "linked peers confirm a deletion before it is forgotten": (
        *(Cleanup.stability, "clocks.append(session.settled)", "pass"),
        a_program_behind_a_stalled_link,
    ),
    "folded sources are covered": (
        rejoin.join,
        "not theirs.clock.covers(source, time)",
        "theirs.clock.copy_times().get(source, 0) < time",
        f"{APART} restarts folds",
    ),
    "a newcomer sheds its deletions": (
        *(Node._shed_deletions, "model.shed_deletions(ended_ms, alone=self.alone)", "False"),
        "newcomer unchecked",
    ),
    "peers repair a difference": (
        *(SelfCheck._repair, "peer.link.exchange.start_repair(model.name)", "pass"),
        a_write_outlives_a_deletion_on_some_nodes,
    ),
}


def violation(monkeypatch, seed, story):
    if callable(story):
        monkeypatch.setattr(Script, "run", lambda script, history=story: script.play(history))
        monkeypatch.setattr(trial, "Operator", Script)
        story = "apart" if story is a_write_outlives_a_deletion_on_some_nodes else APART
    return trial.run_fleet(seed, named_scenarios(story.split()), run_command).violation


@pytest.mark.parametrize(
    "rule",
    [pytest.param(r, marks=() if callable(RULES[r][3]) else pytest.mark.long) for r in RULES],
)
def test_the_checker_notices_a_rule_that_is_missing(rule, monkeypatch):
    function, old, new, story = RULES[rule]
    monkeypatch.setattr(scenarios, "PATIENCE_S", 40)
    with monkeypatch.context() as patch:
        edit(patch, function, old, new)
        seeds = SEEDS[:1] if callable(story) else SEEDS
        found = ((seed, violation(patch, seed, story)) for seed in seeds)
        seed, text = next(((seed, text) for seed, text in found if text), (0, ""))
    assert re.search("a deleted value is back|a write is lost|members differ", text)
    assert not violation(monkeypatch, seed, story)
