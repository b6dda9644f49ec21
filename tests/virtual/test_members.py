"""Members of a cluster, and what is reported of machines that are not there."""

import pytest
from support.waiting import until

from scuttled.cli.commands.doctor import network_checks
from scuttled.core.membership.membership import Verdict
from scuttled.daemon.rule_runner import RuleRunner


@pytest.fixture(autouse=True)
def _doctor_dials_virtual_daemons(fleet, monkeypatch):
    """On this machine, any program may listen at their addresses."""

    def dial(end):
        is_open = "{}:{}".format(*end[1]) in fleet.network.listeners
        return network_checks.Attempt("ok" if is_open else "refused")

    monkeypatch.setattr(network_checks, "_dial", dial)


def test_all_members_are_listed_and_live_ones_cannot_be_forgotten(fleet):
    a, _, c = fleet.chain("a", "b", "c")
    rows = a.json("members")
    states = [(row["name"], row["state"]) for row in rows]
    assert states == [("a", "self"), ("b", "up"), ("c", "seen")]
    assert (rows[2]["node"], rows[2]["address"]) == (c.ask("status")["node"], c.address)
    assert (rows[2]["life"], rows[2]["version"]) == (1, rows[0]["version"])
    for name, reason in (
        ("b", "b is not gone: it is linked with this node"),
        ("c", "c is not gone: it answers, although it is not linked with this node"),
        ("a", "this node can't forget itself"),
        ("nobody", "no member 'nobody'"),
    ):
        assert reason in a.fails(1, "forget", name)
    a.restart()
    assert {row["name"] for row in a.json("members")} == {"a", "b", "c"}


def test_a_node_without_disk_leaves_the_members_when_it_stops(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b", peers=["a"], args=["--memory"])
    fleet.wait_for_members(a, b)
    b.stop()
    until(lambda: [row["name"] for row in a.members()] == ["a"], "b to be gone")
    b.start()
    fleet.wait_for_members(a, b)
    b.kill9()
    assert [row["name"] for row in a.json("members")] == ["a", "b"], "it may come back"
    until(lambda: _is_missed(a), "b to be missed")
    b.start()
    until(lambda: _summary(a) == "2 of 2 machines up", "its former life not to be missed")


def test_members_of_one_name_are_shown_with_their_ids(fleet):
    a, b = (fleet.daemon(name, peers=["a"], args=["--name", "web"]) for name in "ab")
    fleet.wait_for_members(a, b)
    b.cli("set", "k", "v")
    a.wait("--key", "k")
    for command in ("peers", "ls -l"):
        screen = a.on_terminal(*command.split(), "--color", "never")[1]
        assert f"web ({b.ask('status')['node'][:8]})" in screen


def _summary(daemon):
    return daemon.ask("status")["summary"]


def _is_missed(daemon):
    return daemon.cli("status", "--check", "-q", check=False).returncode == 1


def test_every_report_begins_with_a_machine_that_died(fleet):
    a, b, db1 = daemons = fleet.mesh("a", "b", "db1")
    db1.kill9()
    for daemon in (a, b):
        until(lambda d=daemon: _is_missed(d), "db1 to be missed")
    a.restart()
    until(lambda: "silent" in _summary(a), "a to know it still")
    line = _summary(a)
    assert line.startswith("2 of 3 machines up; db1 silent for ")
    for command in ("status", "status --check", "doctor"):
        screen = a.on_terminal(*command.split())[1]
        assert line in screen.splitlines()[0]
        assert "scuttled forget db1" in " ".join(screen.split())
        assert line in a.run(*command.split())[1].splitlines()[0]
    assert line in a.text("top", "-n", "1")
    db1.start()
    for daemon in daemons:
        until(lambda d=daemon: not _is_missed(d), "db1 to be back")
        assert _summary(daemon) == "3 of 3 machines up"
    db1.kill9()
    until(lambda: _is_missed(a), "db1 to be missed, though it was down a moment ago")


def test_a_machine_that_was_shut_down_is_reported_as_stopped_and_is_no_problem(fleet):
    """Also where it is a configured peer, and by those that were not linked with it."""
    a, b, c = daemons = fleet.chain("a", "b", "c")
    assert c.json("leave") == [{"v": 1, "peers": 1}]
    fleet.time.sleep(30)
    for daemon in (a, b):
        assert _summary(daemon).startswith("2 of 3 machines up; c stopped 30s ago")
        assert {row["name"]: row["state"] for row in daemon.json("members")}["c"] == "stopped"
    b.stop()
    fleet.time.sleep(30)
    assert _summary(a).startswith("1 of 3 machines up; b stopped 30s ago, c stopped 1m")
    a.restart()
    fleet.time.sleep(30)
    assert not _is_missed(a), "all others were shut down"
    _, found, _ = a.run("doctor")
    checks = [line.split("\t")[0] for line in found.splitlines()]
    assert (checks[0], "peer" in checks) == ("machines", False)
    b.start()
    c.start()
    for daemon in daemons:
        until(lambda d=daemon: _summary(d) == "3 of 3 machines up", "all to be back")


def test_a_machine_that_sleeps_at_times_is_reported_as_away_and_not_as_silent(fleet):
    a, laptop = fleet.mesh("a", "laptop")
    laptop._machine.steady_s = lambda: fleet.time.now_s() + 3600
    until(lambda: '"slept"' in a.text("-m", "_members", "ls", "-l"), "a to know that")
    laptop.restart()
    fleet.wait_for_members(a, laptop)
    laptop.kill9()
    until(lambda: _summary(a).startswith("1 of 2 machines up; laptop away for "), "it to be down")
    assert a.ask("status")["members_silent"] == 0


def test_a_neighbour_whose_clock_is_far_behind_does_not_hide_a_death(fleet):
    a, w, d = fleet.chain("a", "w", "d")
    w.clock_ahead_s = -30 * 86_400
    fleet.time.sleep(3)
    verdict = Verdict(w.node.wall_ms, w.node.wall_ms)
    w.node.members.publish_verdicts({d.node.author.node_id: verdict}, w.node.wall_ms)
    since_ms = w.node.members.verdicts[d.node.author.node_id].since_ms
    assert since_ms == pytest.approx(a.node.wall_ms, abs=60_000)


def test_doctor_lists_the_rules_that_any_member_can_trigger(fleet, tmp_path, monkeypatch):
    monkeypatch.setattr(RuleRunner, "configure", lambda *_: None)  # rules are real processes
    file = tmp_path / "rules.toml"
    file.touch()
    a = fleet.daemon("a", args=["--config", str(file)])
    code = a.run("doctor")[0]
    file.write_text(r"""
        render = [{template = "/t.j2", dest = "/out"}]
        on = [
            {keys = ["svc/"], run = "echo '\u007f\" a = b'"},
            {events = ["e", "f"], run = "true"},
            {orders = ["open"], run = "true"},
            {orders = ["signed"], signers = "/signers", run = "true"},
        ]
    """)
    a.cli("reload")

    def listed(**env):
        rows = [line.split("\t") for line in a.run("doctor", env=env)[1].splitlines()]
        return [row[1:3] for row in rows if row[0] == "rules"]

    expected = [
        ["ok", "any member can trigger [[on]] svc/"],
        ["ok", "any member can trigger [[on]] e f"],
        ["ok", "any member can trigger [[render]] /out"],
        ["warn", "any member can trigger [[on]] open: it has no signers"],
    ]
    assert listed() == expected
    assert a.run("doctor")[0] == code
    a.stop()
    assert listed(SCUTTLED_CONFIG=str(file)) == expected
