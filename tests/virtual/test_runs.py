"""`scuttled run` and `on --orders`, with real commands."""

import json
import os
import signal
from pathlib import Path

import pytest
from support.runs import ssh_key
from support.waiting import until

from scuttled.api import runs
from scuttled.api.runs import MODEL, Order, Report
from scuttled.daemon.control.requests import OPERATIONS

# $0 is the name of its machine, and $1 the folder of the test.
SCRIPT = """
trap 'exit 0' TERM
cd "$1"; echo "$0 $(cat)" >> started
if [ -e "$0.sh" ]; then . "./$0.sh"; fi
"""
HOLD = 'n=0; while [ -e "$0.sh" ] && [ $((n += 1)) -lt 9000 ]; do sleep 0.02; done'
FAIL = "echo migrating; echo 'no such table' >&2; exit 3"
LONG_S = 50_000  # virtual time races ahead while a real process starts
TABLE = {"SCUTTLED_OUTPUT": "table"}


class Site:
    """The machine `ci`, and web machines with listeners."""

    def __init__(self, fleet):
        self.fleet = fleet
        self.folder = fleet.directory
        self.ci = fleet.daemon("ci")
        self.listeners = {}

    def add(self, *names, args=(), options=()):
        for name in names:
            web = self.fleet.daemon(name, peers=["ci"], args=["--labels", "web", *args])
            self.listen(web, *options)
        return web

    def listen(self, web, *options):
        command = ["--", "/bin/sh", "-c", SCRIPT, web.name, str(self.folder)]
        words = ["on", "deploy", "--orders", *options, *command]
        self.listeners[web.name] = web.begin(*words, env={"PATH": os.environ["PATH"]})
        self.fleet.time.sleep(5)

    def behave(self, name, script):
        path = self.folder / f"{name}.sh"
        path.write_text(script) if script else path.unlink()

    def started(self):
        path = self.folder / "started"
        return sorted(path.read_text().splitlines()) if path.exists() else []

    def wait_for_starts(self, count):
        while len(self.started()) < count:
            assert self.fleet.time.now_s() < LONG_S
            self.fleet.time.sleep(0.1)

    def begin(self, *words):
        return self.ci.begin("run", "deploy", "-j", *words)

    def end(self, run):
        """Return the exit code, and the last state of each machine."""
        code = run.wait(LONG_S)
        self.rows = {row["machine"]: row for row in map(json.loads, run.stdout)}
        self.said = run.stderr.read().decode()
        return code, [row["state"] for _, row in sorted(self.rows.items())]

    def run(self, *words):
        return self.end(self.begin(*words))

    def cut_off(self, web):
        ways = self.fleet.ways(web, self.ci)
        for way in ways:
            way.block()
        return lambda: [way.unblock() for way in ways]


@pytest.fixture
def site(fleet):
    yield Site(fleet)
    for script in fleet.directory.glob("*.sh"):
        script.unlink()


def node_of(daemon):
    return daemon.node.author.node_id.hex()


def problems(daemon):
    return daemon.ask("status")["problems"]


# --- rollouts ---


def test_a_place_in_the_batch_is_free_only_after_a_success(site, fleet):
    site.add("web1", "web2", "web3", "web4")
    for name in ("web1", "web2", "web3"):
        site.behave(name, HOLD)
    run = site.begin("v1", "--batch", "2")
    site.wait_for_starts(2)
    fleet.time.sleep(5)
    assert site.started() == ["web1 v1", "web2 v1"]
    site.behave("web2", "")
    site.wait_for_starts(3)
    fleet.time.sleep(5)
    assert site.started() == ["web1 v1", "web2 v1", "web3 v1"]
    site.behave("web1", "")
    site.behave("web3", "")
    assert site.end(run) == (0, ["ok"] * 4)


def test_a_failure_stops_the_run_and_resume_goes_on_from_there(site, fleet):
    web3 = site.add("web1", "web2", "web3")
    site.behave("web2", FAIL)
    assert site.run("v1", "--batch", "1") == (1, ["ok", "failed", "not started"])
    assert site.rows["web2"]["output"] == "migrating\nno such table\n"
    assert problems(fleet.daemons["web2"]) == ["run deploy failed with 3: no such table"]
    fleet.time.sleep(1)
    code, table, _ = web3.run("run", "deploy", "--show", env=TABLE)
    assert code == 1
    assert "failed (3)" in table
    assert table.endswith("on ci: 1 ok, 1 failed, 1 not started\n")

    site.behave("web2", "")
    assert site.run("v1", "--resume") == (0, ["ok before", "ok", "ok"])
    assert problems(fleet.daemons["web2"]) == []
    assert site.run("v2", "--resume") == (0, ["ok"] * 3)


def test_a_run_stops_at_a_machine_that_another_run_has_taken(site):
    site.add("web1", "web2")
    site.behave("web1", HOLD)
    run = site.begin("v1", "--batch", "1")
    site.wait_for_starts(1)
    assert site.run("v2", "--to", "web2") == (0, ["ok"])
    site.behave("web1", "")
    assert site.end(run) == (1, ["ok", "not started"])


def test_the_last_line_of_coloured_output_is_its_last_text():
    assert runs.last_line("\x1b[31mError:\x1b[0m no table\n\x1b[0m\n") == "Error: no table"


def test_a_failure_stays_a_problem_over_restarts(site):
    web = site.add("web1")
    site.behave("web1", FAIL)
    site.run()
    site.listeners["web1"].kill()
    site.listen(web.restart())
    assert problems(web) == ["run deploy failed with 3: no such table"]


def test_a_command_may_run_for_longer_than_an_order_lasts(site, fleet):
    site.add("web1")
    site.behave("web1", HOLD)
    run = site.begin()
    fleet.time.sleep(runs.ORDER_S + 10)
    site.behave("web1", "")
    assert site.end(run) == (0, ["ok"])


def test_a_command_is_stopped_at_its_time_limit(site):
    site.add("web1", options=["--command-timeout", "2s"])
    site.behave("web1", HOLD)
    assert site.run() == (1, ["failed"])
    assert site.rows["web1"]["output"].endswith("was stopped after its time limit of 2s")


def test_a_background_process_is_not_waited_for(site):
    site.add("web1")
    site.behave("web1", f"({HOLD}) &")
    assert site.run() == (0, ["ok"])


def test_a_stopped_listener_reports_an_interruption_and_never_repeats(site):
    web1 = site.add("web2", "web1")
    site.behave("web1", HOLD)
    run = site.begin("v1", "--batch", "1")
    site.wait_for_starts(1)
    site.listeners["web1"].send_signal(signal.SIGTERM)
    assert site.end(run) == (1, ["interrupted", "not started"])
    site.listen(web1)
    assert site.started() == ["web1 v1"]


@pytest.mark.parametrize("args", [[], ["--memory"]])
def test_the_result_arrives_although_the_daemon_was_killed(site, fleet, args):
    web = site.add("web1", args=args)
    site.behave("web1", HOLD)
    run = site.begin("v1")
    site.wait_for_starts(1)
    web.kill9()
    site.behave("web1", "")
    fleet.time.sleep(10)
    web.start()
    assert site.end(run) == (0, ["ok"])
    fleet.time.sleep(1)
    assert site.run("v2") == (0, ["ok"])
    assert site.started() == ["web1 v1", "web1 v2"]


def test_a_run_goes_on_after_a_restart_of_its_own_daemon(site):
    site.add("web1", "web2")
    site.behave("web1", HOLD)
    run = site.begin("--batch", "1")
    site.wait_for_starts(1)
    site.ci.restart()
    site.behave("web1", "")
    assert site.end(run) == (0, ["ok", "ok"])


def test_a_killed_run_starts_nothing_more_and_its_results_can_be_read(site, fleet):
    web2 = site.add("web1", "web2", options=["--once"])
    site.behave("web1", HOLD)
    run = site.begin("v1", "--batch", "1")
    site.wait_for_starts(1)
    run.kill()
    site.behave("web1", "")
    assert site.listeners["web1"].wait(LONG_S) == 0
    fleet.time.sleep(5)
    assert site.end(web2.begin("run", "deploy", "--show", "-j")) == (75, ["ok", "unknown"])
    assert site.started() == ["web1 v1"]


def test_nothing_starts_after_a_partition_that_outlasts_the_deadline(site, fleet):
    heal = site.cut_off(site.add("web1"))
    run = site.begin("v1")
    fleet.time.sleep(1)
    run.kill()
    fleet.time.sleep(runs.ORDER_S)
    heal()
    fleet.time.sleep(60)
    assert site.run("v2") == (0, ["ok"])
    assert site.started() == ["web1 v2"]


def test_an_interrupted_run_deletes_its_orders_and_names_their_deadline(site, fleet):
    site.cut_off(site.add("web1"))
    run = site.begin()
    fleet.time.sleep(1)
    run.send_signal(signal.SIGINT)
    assert site.end(run) == (130, ["unknown"])
    assert "web1 may still start until" in site.said
    assert not [key for key in site.ci.state(MODEL) if key.endswith("/order")]


def test_a_forgotten_machine_keeps_its_place(site, fleet):
    web1 = site.add("web2", "web1", args=["--links", "configured"])
    site.behave("web1", HOLD)
    run = site.begin("v1", "--batch", "1")
    site.wait_for_starts(1)
    web1.kill9()
    site.behave("web1", "")
    fleet.time.sleep(30)
    site.ci.cli("forget", "web1")
    assert site.end(run) == (75, ["unknown", "not started"])
    assert site.run("--show") == (75, ["unknown", "not started"])
    web1.start()
    until(lambda: "\tok\t" in web1.run("run", "deploy", "--show")[1], "the result", LONG_S)
    assert site.started() == ["web1 v1"]


def test_a_backup_with_an_order_repeats_nothing(site, fleet):
    web = site.add("web1")
    heal = site.cut_off(web)
    run = site.begin("v1")
    fleet.time.sleep(0.5)
    backup = site.ci.cli("export", "-m", MODEL).stdout
    assert b"/order" in backup
    heal()
    assert site.end(run) == (0, ["ok"])
    for version in ("v2", "v3"):
        site.ci.cli("model", "drop", MODEL, "--yes")
        fleet.time.sleep(2)
        site.ci.cli("import", "-m", MODEL, "-", stdin=backup)
        fleet.time.sleep(2)
        assert site.run(version) == (0, ["ok"])
    assert site.started() == ["web1 v1", "web1 v2", "web1 v3"]


def test_a_late_listener_and_a_plain_one_run_no_order(site):
    plain = site.add("web1").begin("on", "deploy", "--for", "1m")
    assert site.run("v1") == (0, ["ok"])
    site.add("web2")
    assert plain.wait(LONG_S) == 75
    assert site.started() == ["web1 v1"]


@pytest.mark.parametrize("ahead_s", [-45, 45])
def test_a_daemon_with_a_wrong_clock_reports_as_usual(site, fleet, ahead_s):
    web = fleet.daemon("web1", peers=["ci"], start=False)
    web.clock_ahead_s = ahead_s
    site.listen(web.start())
    assert [site.run(), site.run()] == [(0, ["ok"])] * 2


def test_output_stays_text_in_the_table(site):
    site.add("web1")
    site.behave("web1", r"printf '%2000s\033[2J\377' x; exit 1")
    site.run()
    assert len(site.rows["web1"]["output"]) == runs.OUTPUT_BYTES_MAX
    assert "\x1b" not in site.ci.run("run", "deploy", "--show", "-v", env=TABLE)[1]


# --- refusals before the first order ---


def test_nothing_starts_unless_all_targets_are_ready(site, fleet):
    web2 = site.add("web1", "web2")
    assert "did you mean 'web'?" in site.ci.fails(1, "run", "deploy", "--to", "wbe")
    assert "did you mean 'deploy'?" in site.ci.fails(1, "run", "deplyo")
    assert "ci has no listener" in site.ci.fails(1, "run", "deploy", "--to", "web1,ci")
    assert "too large" in site.ci.fails(65, "run", "deploy", "x" * 4097)
    assert "unset variable" in site.ci.fails(2, "run", "deploy", "--to", "web,")
    assert site.run("--dry-run") == (0, ["ready", "ready"])
    site.listeners["web2"].kill()
    fleet.time.sleep(1)
    assert "web2 has no listener" in site.ci.fails(1, "run", "deploy")
    web2.stop()
    fleet.time.sleep(1)
    assert "web2 is down" in site.ci.fails(1, "run", "deploy")
    assert "all targets are down" in site.ci.fails(1, "run", "deploy", "--to=web2", "--skip-down")
    assert site.started() == []
    assert site.run("--skip-down") == (0, ["ok", "skipped"])


def test_a_listener_is_busy_for_all_its_names(site, fleet):
    site.add("web1", options=["restart"])
    site.behave("web1", HOLD)
    run = site.begin()
    site.wait_for_starts(1)
    fleet.time.sleep(1)
    for name in ("deploy", "restart"):
        assert "web1 is busy" in site.ci.fails(1, "run", name)
    site.behave("web1", "")
    assert site.end(run) == (0, ["ok"])


def test_a_second_listener_for_a_name_is_refused(site):
    said = site.add("web1").fails(1, "on", "deploy", "--orders", "--", "/bin/true")
    assert "already has a listener" in said


def test_a_listener_names_a_daemon_that_is_too_old(daemon, monkeypatch):
    monkeypatch.delitem(OPERATIONS, "take_orders")
    assert "too old" in daemon.fails(2, "on", "deploy", "--orders", "--", "/bin/true")


def test_a_node_that_does_not_know_its_cluster_orders_nothing(fleet):
    alone = fleet.daemon("new", peers=["absent"])
    assert "does not know its cluster" in alone.fails(75, "run", "deploy")


# --- signatures ---


def test_only_a_listed_key_starts_the_command(site, tmp_path):
    key, signers = ssh_key(tmp_path / "deploy")
    other, _ = ssh_key(tmp_path / "other")
    site.add("web1", options=["--signers", signers])
    assert site.run("v1") == (1, ["refused"])
    assert site.rows["web1"]["output"] == "the order is not signed"
    assert site.run("v2", "--key", other) == (1, ["refused"])
    assert site.run("v3", "--key", key) == (0, ["ok"])
    assert "signed by deploy@ci SHA256:" in site.ci.text("run", "deploy", "--show", env=TABLE)
    Path(signers).write_text(Path(f"{other}.pub").read_text())
    assert site.run("v4", "--key", key) == (1, ["refused"])
    assert site.started() == ["web1 v3"]


def test_a_missing_file_of_signers_refuses_all_and_is_a_problem(site, tmp_path):
    key, signers = ssh_key(tmp_path / "deploy")
    web = site.add("web1", options=["--signers", f"{signers}s"])
    assert "all orders are refused" in problems(web)[0]
    assert site.run("--key", key) == (1, ["refused"])
    os.rename(signers, f"{signers}s")
    until(lambda: not problems(web), "the problem to end")
    assert web.log().count("all orders are refused") == 1


def test_a_machine_refuses_an_order_for_labels_that_it_does_not_have(site):
    web = site.add("web1")
    site.ci.node.members.known[web.node.author.node_id].labels = ("db",)
    assert site.run("--to", "db") == (1, ["refused"])


def test_a_flood_of_orders_causes_two_reports_a_second(site, fleet, tmp_path):
    web = site.add("web1", options=["--signers", ssh_key(tmp_path / "deploy")[1]])
    key = runs.report_key("deploy", node_of(web))
    ticket = runs.unpack(Report, web.state(MODEL)[key][1]).ticket
    revisions = set()
    for number in range(100):
        order = runs.pack(Order(ticket, str(number)))
        web.ask("set", model=MODEL, key=f"{key}/order", kind="json", value=order)
        fleet.time.sleep(0.02)
        revisions.add(web.state(MODEL)[key][2])
    assert 2 < len(revisions) < 8
