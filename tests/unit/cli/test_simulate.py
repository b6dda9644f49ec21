"""`scuttled simulate`, as far as it is not the experiments themselves."""

import sys

import pytest
from support.programs import run_program

from scuttled.errors import CantCreate
from scuttled.simulation import scenarios, trial
from scuttled.simulation.ledger import Ledger


def test_spread_needs_neither_extras_nor_trio(scuttled):
    args = ("--spread", "--nodes", "8", "--seed", "3")
    script = """
import sys
sys.modules.update(dict.fromkeys(["numpy", "matplotlib", "trio"]))
from scuttled.__main__ import main
main()
"""
    code, out, err = run_program(sys.executable, "-c", script, "simulate", *args)
    assert code == 0, err
    lines = [line.split("\t") for line in out.splitlines()]
    assert {len(line) for line in lines} == {3}
    assert dict((name, theory) for name, _, theory in lines)["updates to a node"] == "7"
    assert scuttled("simulate", *args).out.decode() == out
    [fields] = scuttled("simulate", *args, "-j").objects
    assert fields["nodes"] == 8
    assert fields["verdict"] in err
    assert "seed 3" in fields["verdict"]


def test_invalid_combinations_of_options_are_usage_errors(scuttled):
    for args in (
        *("--paper fig2 --spread", "--paper flow --seeds 3", "--paper flow --nodes 8"),
        *("--paper fig3", "--faults ufo", "--nodes 65", "--plot a.svg", "--for 5"),
        *("--spread --faults all", "--spread --plot a.svg", "--spread --nodes 1"),
        *("--spread --nodes 9999", "--spread --seed -1"),
        *("--scenarios ufo", "--scenarios all --faults all", "--spread --scenarios all"),
    ):
        done = scuttled("simulate", *args.split())
        assert (done.code, done.out) == (2, b"")
        assert done.err.startswith("scuttled: ")


@pytest.mark.long  # matplotlib takes seconds to load
def test_a_figure_that_cannot_be_written_is_an_error(tmp_path):
    from scuttled.simulation.paper.experiments import ORDERS, Experiment, run_fig2
    from scuttled.simulation.paper.report import draw

    flows = {(order, 128): run_fig2(order, 1, nodes=4, keys=2) for order in ORDERS}
    with pytest.raises(CantCreate, match="No such file or directory"):
        draw(Experiment("fig2", 1, flows, []), tmp_path / "missing" / "a.svg")


def test_a_cluster_prints_what_happened_what_was_checked_and_a_verdict(scuttled):
    args = ("simulate", "--seed", "5", "--nodes", "3", "--for", "2s", "--faults", "cut,deletes")
    done = scuttled(*args)
    assert done.code == 0, done.err
    lines = [line.split("\t") for line in done.out.decode().splitlines()]
    assert {len(line) for line in lines} == {4}
    assert [line[2] for line in lines if line[0] == "happened"] == ["cut", "deletes"]
    assert any(line[0] == "checked" and int(line[1]) > 0 for line in lines)
    assert done.err.startswith("3 nodes, ")
    assert "\nseed 5: all guarantees held, trace " in done.err
    [fields] = scuttled(*args, "-j").objects
    assert (fields["v"], fields["nodes"], fields["violation"]) == (1, 3, "")
    assert fields["counts"].keys() == {"cut", "deletes"}
    [summary] = scuttled(*args, "-j", "--seeds", "2", "--jobs", "1").objects
    assert summary["runs"] == 2


@pytest.mark.parametrize("many", [[], ["--seeds", "2", "--jobs", "1"]], ids=["one", "many"])
def test_a_violation_exits_with_1_and_the_command_that_repeats_it(scuttled, monkeypatch, many):
    monkeypatch.setattr(trial, "LIVENESS_S", 0.5)
    monkeypatch.setattr(trial.Trial, "_differences", lambda self, core: ["all of it"])
    args = ["--seed", "5", "--nodes", "3", "--for", "1s", "--faults", "cut", *many]
    done = scuttled("simulate", *args)
    assert done.code == 1, done.err
    assert "seed 5, 3 nodes, faults cut: at " in done.err
    assert "hint: scuttled simulate --seed 5 --for 1s --nodes 3 --faults cut\n" in done.err


@pytest.mark.long
def test_the_result_does_not_depend_on_the_number_of_processes(scuttled):
    args = ("simulate", "--seeds", "3", "--nodes", "3", "--for", "2s", "--faults", "none", "-j")
    assert scuttled(*args, "--jobs", "1").out == scuttled(*args, "--jobs", "2").out


def test_scenarios_print_what_happened_what_was_checked_and_a_verdict(scuttled):
    done = scuttled("simulate", "--scenarios", "deleting")
    lines = [line.split("\t") for line in done.out.decode().splitlines()]
    assert [line[0] for line in lines] == ["happened", *["checked"] * 5]
    assert lines[0][2] == "deleting"
    assert "\nseed 1: all guarantees held, trace " in done.err


def test_a_violation_in_a_scenario_exits_with_1_and_the_story(scuttled, monkeypatch):
    monkeypatch.setattr(scenarios, "PATIENCE_S", 1)
    monkeypatch.setattr(Ledger, "judge", lambda *_, **__: ["all is lost"])
    done = scuttled("simulate", "--seed", "5", "--scenarios", "merge")
    assert done.code == 1, done.err
    assert "seed 5, scenarios merge: at " in done.err
    assert "\n    0.00 s  n1 starts, and dials n0\n" in done.err
    assert "hint: scuttled simulate --seed 5 --scenarios merge\n" in done.err
