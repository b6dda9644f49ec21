"""The shipped alert rules, evaluated by promtool on the metrics of virtual daemons."""

import json
from pathlib import Path

import pytest
from support.programs import require, run_program
from support.services import Owner, listed
from support.virtual_fleet import VirtualFleet
from support.waiting import until

from scuttled.core.notices import Problem
from scuttled.daemon.http.metrics import exposition

RULES = Path(__file__).parents[2] / "config" / "prometheus" / "alerts.yml"
MINUTES = 20  # that a fault lasts


@pytest.fixture
def virtual(tmp_path):
    require("promtool")
    with VirtualFleet(tmp_path) as fleet:
        yield fleet


def settled(fleet, size):
    """Return a cluster whose nodes have found each other's addresses, and chosen their links."""
    daemons = fleet.cluster(size)
    fleet.time.sleep(30)
    return daemons


def scrape(daemons, without=(), with_services=False):
    """Return the value of each series, as Prometheus stores a scrape of all daemons."""
    series = {}
    for daemon in daemons:
        target = f'job="scuttled",instance="{daemon.name}.example:7962"'
        series[f"up{{{target}}}"] = int(daemon.is_running)
        if not daemon.is_running:
            continue
        instances = listed(daemon) if with_services else []
        text = exposition(daemon.ask("status"), [], instances).decode()
        for line in text.splitlines():
            if line.startswith("scuttled_") and not line.startswith(without):
                name, value = line.rsplit(" ", 1)
                name, _, labels = name.rstrip("}").partition("{")
                series[f"{name}{{{target},{labels}}}"] = value
    return series


@pytest.fixture
def check(tmp_path):
    """Asserts which alerts fire at any time of a fault, from scrapes before and during it."""

    def check(before, during, *expected, texts=None, minutes=MINUTES):
        inputs = []
        for name in {*before, *during}:
            first = f"{before[name]}x1" if name in before else "_ _"
            then = f"{during[name]}x{minutes}" if name in during else "stale"
            inputs.append({"series": name, "values": f"{first} {then}"})
        samples = [
            {"labels": "{" + ",".join(f'{k}="{v}"' for k, v in alert.items()) + "}", "value": 1}
            for alert in expected
        ]
        end = f"{minutes}m"
        firing = 'ALERTS{alertstate="firing"}'
        queries = [
            {"expr": f"group without (alertstate) ({expr})", "eval_time": end}
            for expr in (firing, f"last_over_time({firing}[{end}])")
        ]
        test = {"interval": "1m", "input_series": inputs}
        test["promql_expr_test"] = [{**query, "exp_samples": samples} for query in queries]
        if texts:
            labels = dict(expected[0])
            annotations = dict(zip(("summary", "description"), texts, strict=True))
            asked = {"eval_time": end, "alertname": labels.pop("alertname")}
            alerts = [{"exp_labels": labels, "exp_annotations": annotations}]
            test["alert_rule_test"] = [{**asked, "exp_alerts": alerts}]
        file = tmp_path / "test.yml"
        file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
        code, *output = run_program("promtool", "test", "rules", file)
        assert code == 0, "".join(output)

    return check


def alert(name, machine=None, severity="critical"):
    labels = {"alertname": f"Scuttled{name}", "cluster": "default", "severity": severity}
    return labels | ({"machine": machine} if machine else {})


def kill(daemons, *dead):
    for daemon in dead:
        daemon.kill9()
    living = [daemon for daemon in daemons if daemon.is_running]
    for daemon in living:
        until(lambda d=daemon: d.ask("status")["members_silent"] == len(dead), "the verdict")


def give_problem(daemon, code, about=""):
    daemon.daemon.parts.status.add_problem_source(lambda: [Problem(code, "text", about=about)])


def test_a_dead_seed_among_24_machines_is_one_alert_that_names_it(virtual, check):
    daemons = settled(virtual, 24)
    before = scrape(daemons)
    check(before, before)
    kill(daemons, daemons[0])
    texts = (
        "scuttled on n0 is down or unreachable",
        "It does not answer Prometheus, n1, n10 and others. Run there: scuttled doctor. "
        "If it is gone for good: scuttled forget n0",
    )
    check(before, scrape(daemons), alert("Down", "n0"), texts=texts)


@pytest.mark.parametrize("size", [2, 3])
def test_a_dead_machine_is_one_alert_also_if_it_was_never_scraped(virtual, check, size):
    daemons = settled(virtual, size)
    before = scrape(daemons)
    kill(daemons, daemons[0])
    check(before, scrape(daemons), alert("Down", "n0"))
    check({}, scrape(daemons), alert("Down", "n0"))
    check({}, scrape(daemons[1:]), alert("Down", "n0"))


def test_a_target_keeps_its_name_for_as_long_as_it_is_down(virtual, check):
    daemons = settled(virtual, 1)
    before = {name.replace("n0.example", "10.0.0.1"): v for name, v in scrape(daemons).items()}
    during = {name: 0 for name in before if name.startswith("up")}
    check(before, during, alert("Down", "n0"), minutes=7 * 60)


def test_a_machine_that_is_cut_off_does_not_blame_the_others(virtual, check):
    daemons = settled(virtual, 5)
    before = scrape(daemons)
    for way in virtual.ways(daemons[4], *daemons[:4]):
        way.block()
    virtual.time.sleep(90)
    check(before, scrape(daemons), alert("Down", "n4"))
    check({}, scrape(daemons[4:]), alert("Problem", "n4"))


@pytest.mark.parametrize("labelled", [500, 1])
def test_a_service_without_an_answer_is_one_alert(virtual, check, monkeypatch, labelled):
    monkeypatch.setattr("scuttled.daemon.http.metrics.SERVICES_MAX", labelled)
    daemons = settled(virtual, 3)
    owners = [Owner(daemons[0], name) for name in ("db", "shop", "web")]
    virtual.time.sleep(3)
    before = scrape(daemons, with_services=True)
    owners[1].fail()
    virtual.time.sleep(3)
    during = scrape(daemons, with_services=True)
    for owner in owners:
        owner.close()
    texts = ("The service shop has no usable instance", "For the reasons: scuttled services shop")
    down = alert("ServiceDown") | {"service": "shop"}
    check(before, during, down, alert("Problem", "n0", "warning"), texts=texts)


def test_the_death_of_most_machines_is_one_alert(virtual, check):
    daemons = settled(virtual, 5)
    before = scrape(daemons)
    kill(daemons, *daemons[2:])
    texts = (
        "scuttled has a problem (silent) on n2, n3, n4",
        "More than half of the cluster has it. Run on one of these machines: scuttled doctor",
    )
    check(before, scrape(daemons), alert("ClusterProblem"), texts=texts)


def test_a_wrong_clock_is_one_alert_that_names_its_machine(virtual, check):
    daemons = settled(virtual, 5)
    before = scrape(daemons)
    daemons[3].clock_ahead_s = 20
    virtual.time.sleep(30)
    check(before, scrape(daemons), alert("Problem", "n3", "warning"))


def test_any_codes_of_one_machine_are_one_alert(virtual, check):
    daemons = settled(virtual, 3)
    before = scrape(daemons)
    give_problem(daemons[1], "not-invented-yet")
    check(before, scrape(daemons), alert("Problem", "n1", "warning"))
    earlier_release = scrape(daemons, without="scuttled_machine_problem")
    check(before, earlier_release, alert("Problem", "n1", "warning"))
    give_problem(daemons[1], "disk")
    give_problem(daemons[2], "lag", "n1")
    texts = (
        "scuttled on n1 has a problem: disk, lag, not-invented-yet",
        "For details and a hint, run `scuttled status` on n1 or n2.",
    )
    check(before, scrape(daemons), alert("Problem", "n1"), texts=texts)


def test_a_fault_between_two_machines_is_one_alert_that_names_both(virtual, check):
    daemons = settled(virtual, 5)
    before = scrape(daemons)
    give_problem(daemons[1], "link", "n3")
    give_problem(daemons[3], "link", "n1")
    check(before, scrape(daemons), alert("Problem", "n1+n3", "warning"))


def test_a_problem_of_all_machines_is_one_alert_and_hides_no_other(virtual, check):
    daemons = settled(virtual, 3)
    before = scrape(daemons)
    for daemon in daemons:
        give_problem(daemon, "size")
    check(before, scrape(daemons), alert("ClusterProblem", severity="warning"))
    give_problem(daemons[2], "disk")
    both = alert("ClusterProblem", severity="warning"), alert("Problem", "n2")
    check(before, scrape(daemons), *both)


def test_a_difference_is_one_alert_whether_or_not_it_is_cured(virtual, check):
    daemons = settled(virtual, 5)
    before = scrape(daemons)
    for daemon in daemons[:2]:
        daemon.node.self_check.differences_count = 1
    texts = (
        "Content differed from that of a peer on n0, n1",
        "scuttled repairs that by itself. To see the keys and the result: scuttled status",
    )
    cured = alert("ContentDiffered", severity="warning")
    check(before, scrape(daemons), cured, texts=texts, minutes=10)
    for daemon in daemons[1:]:
        give_problem(daemon, "differs", "n0 default")
        give_problem(daemons[0], "differs", f"{daemon.name} default")
    check(before, scrape(daemons), alert("Problem", "n0"))


def test_a_merge_after_a_long_separation_names_the_machine(virtual, check):
    daemons = settled(virtual, 2)
    before = scrape(daemons)
    daemons[1].node.replaced.resets_count = 1
    check(before, scrape(daemons), alert("StateReplaced", "n1", "info"), minutes=10)
