"""The life of a fleet in virtual time, as its users see it. A failure prints seed and story."""

from pathlib import Path

import pytest

from scuttled.cli.commands.simulate import run_command
from scuttled.core.models.events import Listener
from scuttled.core.node.catch_up import CatchUp
from scuttled.core.services.presence import TRANSITIONS, Presence, Sign
from scuttled.simulation import scenarios
from scuttled.simulation.ledger import EXCEPTIONS
from scuttled.simulation.scenarios import named_scenarios
from scuttled.simulation.trial import run_fleet

PAGE = Path(__file__).parents[2] / "scuttled" / "docs" / "internals/simulation.md"
GUARANTEES = PAGE.parents[1] / "reference/guarantees.md"


def run(seed, names=""):
    return run_fleet(seed, named_scenarios(names.split()), run_command)


@pytest.mark.parametrize("story", scenarios.STORIES)
def test_a_fleet_loses_nothing(story):
    outcome = run(1, f"{story} deleting ttl folds unchecked watching unattended")
    assert not outcome.violation, outcome.violation
    assert outcome.counts[story]


def test_a_seed_gives_the_same_trace_again():
    """In this run, clients ask for `status`, which describes the real process."""
    assert run(21, "npm leap deleting ttl").trace == run(21, "npm leap deleting ttl").trace


# Runs that once failed. Release 2936c790 fails the first three.
WRONG_DATES = "program npm past future deleting ttl folds"
KEPT = {
    "a RESET replaces a state": (10, "newcomer retire"),
    "a step of the clock writes data again": (4, "step deleting ttl"),
    "a source is used twice": (1, "database"),
    "restored events were skipped": (106, "newcomer resume backup ttl"),
    "a restored event ran twice": (307, "leap backup deleting ttl folds"),
    "two npm peers emitted at the same time": (147, "npm snapshot ttl"),
    "a program that was never linked deleted a key of another member": (
        77,
        "merge program deleting folds unchecked",
    ),
    "a lease that a clock had hidden stayed hidden": (25, "leap deleting ttl"),
    "an event of an npm peer ran again after an import": (
        38,
        "npm leap backup deleting ttl folds unchecked",
    ),
    "an npm peer missed an imported event": (244, "npm database backup deleting ttl unchecked"),
    "a newcomer with an npm bridge kept its deletions": (2522, "newcomer npm ttl unchecked"),
    "a write outlived a deletion on all members but a program": (2512, "program deleting folds"),
    "the operator dropped a model twice": (2555, "newcomer snapshot deleting folds"),
    "an npm peer got an update that waited to be restamped": (517, "npm step leap"),
    "a lease was set before the daemon had noticed a step of its clock": (2872, "leap ttl"),
    "an event was hidden before the daemon had noticed a step of its clock": (
        2958,
        "retire leap deleting ttl folds unchecked",
    ),
    "the simulated npm peer broke ties in another way than npm": (1919, "retire npm deleting ttl"),
    "an event of an npm peer came while the daemon's clock was behind": (2160, "npm leap deleting"),
    "a lease that all daemons had lost returned from an npm peer": (
        4566,
        "npm snapshot database ttl folds unchecked",
    ),
    "all machines that knew the cluster retired before they met the new ones": (
        3674,
        "retire deleting ttl folds",
    ),
    "the same, with one new machine": (2237, "retire deleting ttl unchecked"),
    "an event with a moved end ran again while the cursor's fold was unknown": (
        4740,
        "database leap deleting ttl folds unchecked",
    ),
    # Release ba39e773 fails these.
    "a daemon with all its data was not ready while a peer was off": (1, "outage"),
    "an old date on all machines ended leases": (3, "past ttl"),
    "an old date on several machines undid a deletion": (8, "past deleting"),
    "nodes that had forgotten each other never linked again": (1, "stranded"),
    "the same, without disks": (2, "stranded"),
    "the survivor of a pair kept a drop from its replacement": (1, "replacement"),
    "the restart of a peer without a disk reset a watch": (1, "diskless watching"),
    "a daemon with a damaged database said that it had caught up": (2, "damage"),
    # Release 619e3e36 fails these.
    "a catch-up began again after each drop of the line": (8, "edge"),
    "a machine was ready with a tenth of the keys": (4, "edge"),
    "a machine with a full line declared a server dead": (13, "transfer"),
    "a member that was off let expired keys fill the others": (2, "absent"),
    # These lines carried more than one copy.
    "each server of a site got a whole state": (36, "edge deleting ttl"),
    "the same, with drops": (22, "edge deleting ttl"),
    "a new link sent duplicates until it had filled a distant line": (49, "edge deleting ttl"),
    "the server that had sent most was dialled last": (27, "transfer deleting ttl"),
    "a stalled link was taken for idle, and began again": (59, "edge deleting ttl"),
    "an import deleted a key whose TTL had ended since the export": (
        744,
        "resume backup ttl unchecked",
    ),
    "a snapshot was half there, and the machine ready": (
        478,
        "apart restarts edge deleting ttl folds unchecked watching unattended",
    ),
    "one server sent a whole state, and another one the same as deltas": (
        981,
        "apart outage edge deleting unchecked watching unattended",
    ),
    "a model could not be created during a long catch-up": (
        927,
        "retire restarts edge deleting ttl folds",
    ),
    "three crashes in a second dated a write two seconds ahead": (
        388,
        "program restarts rollout unchecked watching",
    ),
    "a lease that came after its end was collected before watchers saw it expire": (
        1304,
        "newcomer memory database deleting ttl folds unchecked watching",
    ),
    "a whole state was sent back to its sender": (
        277,
        "apart transfer deleting ttl folds unchecked watching",
    ),
    "a whole state had values that the edge held": (
        387,
        "newcomer apart damage edge ttl folds unattended",
    ),
    "a whole state had values that the centre held": (
        769,
        "apart transfer ttl folds unchecked unattended",
    ),
    "a whole state lost its lead with its last frames": (
        1079,
        "newcomer apart leap transfer watching unattended",
    ),
    "two whole states took too long on a flapping line": (
        1382,
        "apart program step transfer unchecked watching",
    ),
    "each link sent a large first window to the edge": (417, "future transfer ttl unchecked"),
    "a first window only shrank by half": (1014, "merge edge deleting ttl"),
    "the edge sent a large first window on each link": (
        1050,
        "npm replacement transfer deleting ttl watching unattended",
    ),
    "neighbours sent an import back to the edge": (
        1069,
        "apart leap transfer ttl folds unchecked unattended",
    ),
    "the self-check compared keys during a transfer": (
        1731,
        "retire snapshot restarts transfer deleting ttl folds watching",
    ),
    # Only the exception for `restamp` allows this one.
    "a restamp undid a deletion that was made with the right time": (
        14,
        "apart future deleting ttl",
    ),
    "a write of an npm peer was lost while all clocks were behind": (15, WRONG_DATES),
    # Only the exceptions for npm peers and for keys that ended early allow these.
    "an npm peer kept a write that was restamped later": (1, WRONG_DATES),
    "an npm peer got a restamped event twice": (11, WRONG_DATES),
    "a newcomer showed events that a shared wrong clock had ended": (3, WRONG_DATES),
}


@pytest.mark.parametrize("fault", KEPT)
def test_an_earlier_fault_stays_mended(fault):
    outcome = run(*KEPT[fault])
    assert not outcome.violation, outcome.violation


def test_a_seed_repeats_a_run_with_programs_and_commands(monkeypatch):
    monkeypatch.setattr(scenarios, "PATIENCE_S", 5)
    assert run(1, "program npm backup") == run(1, "program npm backup")


def test_naming_the_drawn_scenarios_repeats_a_run(monkeypatch):
    monkeypatch.setattr(scenarios, "PATIENCE_S", 5)
    drawn = run(1)
    assert run(1, " ".join(drawn.faults)) == drawn


def test_a_run_finds_a_cursor_that_repeats_events(monkeypatch):
    monkeypatch.setattr(scenarios, "PATIENCE_S", 5)
    monkeypatch.setattr(Listener, "cursor", lambda listener: "")
    violation = run(1, "restarts").violation
    assert "an event is repeated: `emit v" in violation
    assert "--- restarts" in violation


def test_a_run_finds_a_daemon_that_confirms_before_it_has_caught_up(monkeypatch):
    monkeypatch.setattr(CatchUp, "check", lambda self, now: "")
    violations = (run(seed, "memory").violation or "" for seed in range(1, 6))
    assert any("has reached no other member, but says" in text for text in violations)


@pytest.mark.long
def test_services_stay_right_while_all_machines_are_replaced_every_hour(monkeypatch):
    monkeypatch.setattr(scenarios, "GENERATION_S", 3600)
    outcome = run(1, "turnover")
    assert not outcome.violation, outcome.violation


@pytest.mark.parametrize(
    ("state", "sign", "wrong", "names", "finding"),
    [
        (Presence.UP, Sign.STOPPED, Presence.STOPPED, "rollout", "is no answer on"),
        (Presence.UP, Sign.SILENT, None, "turnover", "but is an answer on"),
        (Presence.STOPPED, Sign.LAPSED, None, "apart turnover", "is forgotten, but"),
    ],
)
def test_a_run_finds_a_wrong_transition(monkeypatch, state, sign, wrong, names, finding):
    monkeypatch.delitem(TRANSITIONS, (state, sign))
    if wrong:
        monkeypatch.setitem(TRANSITIONS, (state, sign), (0, wrong))
    assert finding in run(1, names).violation


def test_the_manual_has_each_scenario_and_each_exception():
    page, promised = (" ".join(path.read_text("utf-8").split()) for path in (PAGE, GUARANTEES))
    assert [name for name in scenarios.SCENARIOS if f"`{name}`" not in page] == []
    assert [text for text in EXCEPTIONS.values() if text not in promised] == []
