"""Whole daemons in virtual time. A failure prints its seed: add it to KEPT.

Each rule that the runs check is also broken on purpose, by one line: then a run must fail.
"""

import os
import subprocess
import sys

import pytest

from scuttled.cli.commands.simulate import run_command
from scuttled.core.membership.cleanup import Cleanup
from scuttled.core.membership.failure_detector import FailureDetector
from scuttled.core.membership.queries import Queries
from scuttled.core.node.clock_repair import _ModelRepair
from scuttled.core.node.node import Node
from scuttled.core.protocol import link, progress, sender
from scuttled.core.protocol.messages import Delta
from scuttled.core.protocol.sender import Sender
from scuttled.core.protocol.session import Session
from scuttled.core.replica import arrival_log, rejoin, slots
from scuttled.core.replica.arrival_log import ArrivalLog
from scuttled.core.replica.hlc import Hlc
from scuttled.core.replica.update import TICKS_PER_MS
from scuttled.core.trust.invitations import ON_DISK, Invitations
from scuttled.core.trust.trust import Trust
from scuttled.daemon.gossip import gossip
from scuttled.daemon.gossip.dialer import Dialer
from scuttled.daemon.gossip.targets import Peer, Targets
from scuttled.errors import UsageError
from scuttled.simulation import workload
from scuttled.simulation.history import Violation
from scuttled.simulation.scenarios import named_scenarios
from scuttled.simulation.trial import Plan, Summary, Trial, run_fleet, run_many
from scuttled.simulation.world import ALL, DESCRIPTIONS, Faults
from scuttled.storage import model_tables, storage
from scuttled.storage.flusher import SmallFiles

KEYS = Faults.named(["keys"])


def run_all(seeds, faults=None):
    for seed in seeds:
        Trial(seed, faults=faults).run()


def long_blocks(*starts):
    return [pytest.param(range(start, start + 100), marks=pytest.mark.long) for start in starts]


@pytest.mark.parametrize("seeds", [range(2), *long_blocks(0, *range(10_000, 12_000, 100))])
def test_daemons_converge_after_faults(seeds):
    run_all(seeds)


def test_daemons_converge_with_all_faults():
    Trial(0, nodes=4, faults=ALL).run()


def test_daemons_converge_without_faults():
    outcome = Trial(0, faults=Faults()).run()
    assert outcome.counts == {}
    assert outcome.updates > 0


# So small that every limit is met all the time.
SMALL_STEPS = [(link, "STEP_UPDATES", 1), (gossip, "RECEIVE_S", -1), (model_tables, "BLOCK_MIN", 3)]
LIMITS = [
    *SMALL_STEPS,
    (arrival_log, "SEGMENT_ENTRIES", 8),
    (arrival_log, "STAMPS_MAX", 2),
    (sender, "SKIPS_MAX", 2),
    (sender, "SCAN_ENTRIES_MAX", 5),
    (rejoin, "STEP_ENTRIES", 1),
    (link, "SEND_BYTES", 150),
    (progress, "FLIGHT_MAX", 2),
    (progress, "WINDOW_BYTES", 400),
    (slots, "TOMBSTONES_PER_CALL_MAX", 2),
    (slots, "EXPIRED_PER_CALL_MAX", 2),
]


@pytest.mark.parametrize("seeds", [range(2), *long_blocks(2, 102)])
def test_daemons_converge_with_tiny_limits(seeds, monkeypatch):
    for limit in LIMITS:
        monkeypatch.setattr(*limit)
    run_all(seeds)


def test_no_machine_is_killed_in_the_instant_in_which_the_faults_end(monkeypatch):
    """This seed failed once, with these limits."""
    for limit in SMALL_STEPS:
        monkeypatch.setattr(*limit)
    run_all([666])


# Seeds that failed once: with the seconds of faults, the faults (`old`: those that it draws of the
# older ones, `drawn`: of all), and what failed. What 5 and 677 draw has changed since, so they no
# longer come to their failure; unit tests of slots and watching show it.
KEPT = [
    (5, 15, "old", "a deletion that was collected came back, and a watch reported it twice"),
    (677, 15, "old", "a clock was set back between an expiry and a watcher's look: 'set' twice"),
    (119, 8, "old", "the simulation took a new row for one with the same rank that was lost"),
    (1026, 8, "copy keys", "I4: a node accepted updates of one that was expelled there"),
    (2093, 8, "kill forget deletes years keys", "an invitation was dropped for a wrong clock"),
    (70149, 8, "old", "an update came twice over a link: as news, and with the rest"),
    (70362, 8, "old", "a node that took another id was linked as the one before"),
    (80089, 8, "old", "both ends asked for the rest at once, and were sent all twice"),
    (80291, 8, "old", "the same"),
    (200224, 8, "drawn", "the simulation forgot a key that was uncovered by taking back a future"),
    (200366, 8, "drawn", "I3: a RESET lowered the floor of a deletion forgotten in the future"),
    (200681, 8, "drawn", "the simulation forgot that a key shows again if a clock leapt over it"),
    (10748, 8, "drawn", "the simulation used a daemon that it was killing when the faults ended"),
    (58, 8, "drawn", "a write outlived a deletion on one node, and only a repair spreads it"),
    (90, 8, "drawn", "a name of a fold that a clock repair had lowered covered its whole list"),
    (94, 8, "drawn", "the same"),
    (10050, 8, "drawn", "the simulation forgot that a key comes back when a clock is corrected"),
    (68, 8, "cut kill jump years back", "wrong clocks kept two groups from joining: as 58"),
]
SLOW = (5, 677, 80291, 58, 94)  # 80289 fails for the same reason


@pytest.mark.parametrize(
    ("seed", "for_s", "faults"),
    [pytest.param(*row[:3], marks=pytest.mark.long if row[0] in SLOW else ()) for row in KEPT],
)
def test_a_seed_that_once_failed_passes(seed, for_s, faults):
    chosen = None if faults in ("old", "drawn") else Faults.named(faults.split())
    Trial(seed, for_s=for_s, faults=chosen, newest=faults != "old").run()


@pytest.mark.parametrize(
    "seed", [13, 14], ids=["a program took a refusal for an error", "a hidden npm event was lost"]
)
def test_a_fleet_with_wrong_clocks_that_once_failed_passes(seed):
    names = "leap step program npm memory newcomer snapshot restarts deleting ttl"
    outcome = run_fleet(seed, named_scenarios(names.split()), run_command)
    assert not outcome.violation, outcome.violation


# --- the simulation itself -----------------------------------------------------------------------

SCRIPT = """
from scuttled.simulation.world import ALL
from scuttled.simulation.trial import Trial
print(Trial(3, nodes=2, for_s=2, faults=ALL).run().trace)
"""


def test_the_same_seed_gives_the_same_bytes_in_any_process():
    environ = {**os.environ, "PYTHONHASHSEED": "7"}
    script = [sys.executable, "-c", SCRIPT]
    done = subprocess.run(script, env=environ, capture_output=True, text=True, check=True)
    assert done.stdout.strip() == Trial(3, nodes=2, for_s=2, faults=ALL).run().trace


def test_a_new_data_type_does_not_change_the_runs_of_older_seeds(monkeypatch):
    plan = {"nodes": 2, "for_s": 2, "faults": Faults.named(["models"])}
    before = Trial(3, **plan).run()
    monkeypatch.setitem(workload.OPERATIONS, "another", [("add", [1])])
    assert before.counts["models"] > 0
    assert Trial(3, **plan).run().trace == before.trace


@pytest.mark.long
def test_every_fault_happens():
    counts = Summary()
    for outcome in run_many(Plan(nodes=3, for_s=30, faults=ALL), range(3, 6), 1):
        counts.add(outcome)
    assert not counts.failed
    assert [name for name in DESCRIPTIONS if not counts.counts[name]] == []
    assert counts.resets, "a member that was forgotten was not reset"


@pytest.mark.long
def test_machines_are_admitted_expelled_and_return():
    trials = [Trial(seed, faults=KEYS) for seed in range(12)]
    for trial in trials:
        trial.run()
    registers = [trial.world.key_history for trial in trials]
    used = [line for register in registers for line in register.invitations if line.used_at_s]
    assert sum(len(register.expel_requests) for register in registers) > 6, "few were expelled"
    assert sum(len(line.used_at_s) > line.uses for line in used) > 1, "few were used too often"
    assert sum(max(t.used_at_s.values()) >= t.until_s for t in used) > 1, "few were used too late"
    assert any(
        len({m.key for m in trial.machines} | trial.world.key_history.expel_requests)
        > len(trial.machines)
        for trial in trials
    ), "no machine returned with a new key"


def test_a_violation_names_its_seed_and_its_faults(monkeypatch):
    monkeypatch.setattr("scuttled.simulation.trial.LIVENESS_S", 1.0)
    trial = Trial(5, nodes=3, for_s=2.0, faults=Faults.named(["cut"]))
    monkeypatch.setattr(trial, "missing", lambda core: ["all of it"])
    with pytest.raises(Violation, match=r"^seed 5, 3 nodes, faults cut: at .*not converged 1 s"):
        trial.run()
    assert trial.outcome.violation.startswith("seed 5")


def test_an_unknown_fault_is_refused_with_the_known_ones():
    with pytest.raises(UsageError, match="no fault 'ufo'") as caught:
        Faults.named(["cut", "ufo"])
    assert "clog" in caught.value.hint


# --- rules, each broken on purpose ---------------------------------------------------------------

_next_delta, _receive_delta, _take = Sender.next_delta, Session.receive_delta, Sender._take
_become, _accepted = _ModelRepair.replace_state, Node.accepted
_dial, _lead = Dialer.dial, Targets.set_addresses
_check_channel, _apply_statements, _redeem = (
    Trust.check_channel,
    Trust._apply_statements,
    Invitations.redeem,
)


def _commits_too_early(self, bytes_max, now):
    delta = _next_delta(self, min(bytes_max, 200), now)
    return delta._replace(commit=self.model.clock.copy_times()) if type(delta) is Delta else delta


def _moves_the_clock_whatever_was_refused(self, delta, now):
    received = _receive_delta(self, delta, now)
    if delta.commit is not None:
        self.model.commit(delta.commit.items())
    return received


def _sends_at_once(self, model, *, urgent=True):
    model.log.storage.relays_unsaved = True
    _accepted(self, model, urgent=urgent)
    self._notify_links(model)


def _skips_some(self, runs, stop, budget):
    size = _take(self, runs, stop, budget)
    for source, records in list(runs.items()):
        runs[source] = [record for record in records if record[-1] % 16 != 3]
    return size


def _outranks_by_arrival(new, source, old, other):
    return new[:8] > old[:8] or (new[:8] == old[:8] and source != other)


def _claims_the_future(self, sane):
    times = self.model.clock.copy_times()
    husk = _become(self, sane)
    self.model.clock.merge(times.items())
    return husk


async def _ends_at_itself(self, peer, target=None, **how):
    """A node that once reached itself never dials again."""
    link = await _dial(self, peer, target, **how)
    if peer.state == "self" and target is not None:
        target.dialling.cancel()
    return link


def _ends_at_no_name(self, target, addresses):
    if not addresses:
        target.dialling.cancel()
    return _lead(self, target, addresses)


def _admits_known_keys(self, channel, *names):
    if channel.key not in self.known:
        _check_channel(self, channel, *names)


def _obeys_the_latest_statement(self, new):
    _apply_statements(self, new)
    last = {}
    for said in self._statements.values():
        if said.signer in self.known and said.at_ms >= last.get(said.key, said).at_ms:
            last[said.key] = said
    self.members = {key for key in self.known if key not in last or last[key].kind != "expel"}


def _forgets_the_use(self, secret, key, wall_ms):
    keep, self._save_file = self._save_file, None
    try:
        return _redeem(self, secret, key, wall_ms)
    finally:
        self._save_file = keep


async def _takes_any_key_for_the_inviters(self, peer, invitation, **how):
    stream = await self.environment.dial(peer.address, insecure=True)
    stream, channel = await self._gate.handshake_outgoing(stream, encrypt=True, by_key=True)
    return stream, channel._replace(key=invitation.key) if invitation else channel


def _returns(value):
    return lambda *args, **named: value


NAMES = Faults.named(["dns"])
YEARS = Faults.named(["years", "cut"])

# Each rule with the seed that finds it soonest (should that change, all are searched), the faults,
# and what is broken.
BREAKS = {
    "I1 a clock that was set back": (
        *(3, None, (Hlc, "next", lambda self, wall_ms: wall_ms * TICKS_PER_MS)),
    ),
    "I2 the last to arrive wins a tie": (8, None, (slots, "outranks", _outranks_by_arrival)),
    "I3 a commit too early": (2, None, (Sender, "next_delta", _commits_too_early)),
    "I3 an update is skipped": (0, None, (Sender, "_take", _skips_some)),
    "I4 the clock moves before it is verified": (
        *(5, None, (Session, "receive_delta", _moves_the_clock_whatever_was_refused)),
    ),
    "I5 sent before it is saved": (1, None, (Node, "accepted", _sends_at_once)),
    "I5 acknowledged before it is saved": (
        *(0, None, (ArrivalLog, "durable", property(lambda self: self.end))),
    ),
    "I5 the same life after a restart": (7, None, (storage, "random_life", _returns(1))),
    "a deletion is forgotten too early": (
        *(84, Faults.named(["part", "clog", "kill", "deletes"])),
        (Cleanup, "stability", _returns(_returns(True))),
    ),
    "a loop that ends at itself": (4, NAMES, (Dialer, "dial", _ends_at_itself)),
    "a loop that ends at an unknown name": (
        22,
        NAMES,
        (Targets, "set_addresses", _ends_at_no_name),
    ),
    "I9 a future is never taken back": (
        *(1, YEARS, (Node, "restamp", lambda self, now, keep=0: None)),
    ),
    "I3 a clock claims what is still in the future": (
        *(1, YEARS, (_ModelRepair, "replace_state", _claims_the_future)),
    ),
    "a key that has expired is shown again": (
        *(9, Faults.named(["back"])),
        (slots.Slots, "is_shown", lambda self, slot, ms: slot.shown(ms)),
    ),
    "a death is not noticed": (0, None, (FailureDetector, "_update_verdicts", _returns(None))),
    "a live machine does not answer": (
        *(0, Faults.named(["loss"])),
        (Queries, "receive", _returns(None)),
        (link.Link, "is_quiet", _returns(True)),
    ),
    "an echo": (18, Faults.named(["deletes", "models"]), (Sender, "skip", _returns(None))),
    "an expelled node's update is accepted": (
        *(0, KEYS, (Trust, "close_expelled", _returns(None))),
    ),
    "an expelled node is admitted again": (
        *(0, KEYS, (Trust, "check_channel", _admits_known_keys)),
        (Trust, "check_identity", _returns(None)),
    ),
    "members by the latest statement": (
        20,
        KEYS,
        (Trust, "_apply_statements", _obeys_the_latest_statement),
    ),
    "invitations are not kept": (13, KEYS, (SmallFiles, "save", _returns(ON_DISK))),
    "a use is not kept": (35, KEYS, (Invitations, "redeem", _forgets_the_use)),
    "an admitted node is not announced again": (
        *(13, KEYS, (Trust, "begin", lambda self, wall_ms: self.read())),
    ),
    "the inviter's key is not checked": (
        *(4, KEYS, (Dialer, "_connect", _takes_any_key_for_the_inviters)),
    ),
    "an expulsion is not kept": (32, KEYS, (Invitations, "note", _returns(ON_DISK))),
    "any secret is accepted": (0, KEYS, (Invitations, "redeem", _returns(ON_DISK))),
    "an earlier refusal counts": (0, KEYS, (Peer, "retry", _returns(None))),
}


@pytest.mark.long
@pytest.mark.parametrize("rule", BREAKS)
def test_a_run_finds_a_broken_rule(rule, monkeypatch):
    first, faults, *sabotages = BREAKS[rule]
    for sabotage in sabotages:
        monkeypatch.setattr(*sabotage)
    with pytest.raises(Violation):
        run_all((first, *range(200)), faults)
