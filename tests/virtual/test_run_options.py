"""Earlier runs, restarts and the options of listeners, with commands that take virtual time."""

import json
import shlex
import signal
from pathlib import Path

import pytest
from support.runs import ssh_key
from support.virtual_children import NO_OUTPUT, Process, virtual_children

TABLE = {"SCUTTLED_OUTPUT": "table"}


class Site:
    """The machines ci, web1 and web2. `next` has the seconds and exit codes of coming commands."""

    def __init__(self, fleet):
        self.fleet = fleet
        self.ci = fleet.daemon("ci")
        self.webs = [fleet.daemon(name, peers=["ci"]) for name in ("web1", "web2")]
        self.next = []

    def listen(self, web, *options):
        cursor = ["--cursor-file", f"{web.data}.cursor"]
        words = ["on", "deploy", "--orders", *cursor, *options, "--", "/bin/true"]
        listener = Process(self.fleet, web, words)
        self.fleet.time.sleep(2)
        return listener

    def run(self, *words):
        code, lines, self.said = self.ci.run("run", "deploy", "-j", *words)
        rows = {row["machine"]: row for row in map(json.loads, lines.splitlines())}
        self.fleet.time.sleep(1)
        return code, [row["state"] for _, row in sorted(rows.items())]

    def attempts(self):
        return [f"{child.daemon.name} {child.env['SCUTTLED_ATTEMPT']}" for child in self.started]


@pytest.fixture
def site(fleet):
    site = Site(fleet)
    with virtual_children(1, lambda _: site.next.pop(0) if site.next else (0, 0)) as site.started:
        yield site
        fleet.commands.close()


def test_resume_does_not_take_the_success_of_an_earlier_run(site):
    for web in site.webs:
        site.listen(web)
    assert site.run("main") == (0, ["ok", "ok"])
    site.next = [(0, 3)]
    assert site.run("main", "--batch", "1") == (1, ["failed", "not started"])
    assert site.run("main", "--resume", "--to", "web1") == (0, ["ok"])
    assert site.run("main", "--resume") == (0, ["ok before", "ok"])


def test_resume_after_a_run_that_could_not_begin_runs_everywhere(site):
    _, listener = (site.listen(web) for web in site.webs)
    site.run("main")
    listener.kill()
    site.fleet.time.sleep(1)
    assert site.run("main") == (1, [])
    assert "--except=web2" in site.said
    assert site.run("main", "--resume", "--except=web2") == (0, ["ok", "skipped"])


def test_resume_after_a_misspelt_target_runs_everywhere(site):
    site.listen(site.webs[0])
    site.run("main")
    assert site.run("main", "--to", "wbe1") == (1, [])
    assert site.run("main", "--resume") == (0, ["ok"])


def test_show_warns_of_a_refused_run_until_the_next_one(site):
    site.listen(site.webs[0])
    site.run("v1")
    site.run("v2", "--to", "web2")
    site.run("--show")
    assert "this is an earlier run" in site.said
    site.run("v2")
    site.run("--show")
    assert site.said == ""


def test_a_hint_shows_its_own_run_and_the_list_has_all(site, tmp_path):
    key, signers = ssh_key(tmp_path / "key")
    site.listen(site.webs[0], "--signers", signers)
    site.next = [(0, 3)]
    site.run("v1", "--key", key)
    hint = shlex.split(site.said.partition("hint: ")[2])
    site.run("v2", "--key", key)
    assert site.run(*hint[hint.index("--show") :]) == (1, ["failed"])
    rows = map(json.loads, site.ci.text("run", "deploy", "--show", "--earlier", "-j").splitlines())
    listed = [(row["payload"], row["state"], row["signer"].split()[0]) for row in rows]
    assert listed == [("v2", "ok", "key@ci"), ("v1", "failed", "key@ci")]
    assert "1 failed" in site.ci.text("run", "deploy", "--show", "--earlier", env=TABLE)
    assert "knows no run" in site.ci.fails(1, "run", "deploy", "--show", "--id", "xyz")


def test_models_keep_runs_and_their_results_apart(site):
    for web, model in zip(site.webs, ("staging", "production"), strict=True):
        site.listen(web, "-m", model)
    site.next = [(0, 3)]
    assert site.run("-m", "staging") == (1, ["failed"])
    assert site.run("-m", "production") == (0, ["ok"])
    assert site.said == ""
    assert site.run("-m", "staging", "--show") == (1, ["failed"])
    assert site.attempts() == ["web1 1", "web2 1"]


def test_an_empty_pipe_is_named(site):
    site.listen(site.webs[0])
    assert "is empty" in site.ci.run("run", "deploy", "-", "-q", stdin=b"\n")[2]


def test_a_dry_run_sees_a_wrong_key_and_doctor_an_open_listener(site, tmp_path):
    key, signers = ssh_key(tmp_path / "key")
    _, former = ssh_key(tmp_path / "former")
    site.listen(site.webs[0])
    site.listen(site.webs[1], "--signers", former)
    assert site.run("--key", key, "--dry-run") == (1, ["ready", "refused"])
    assert site.run("--key", key) == (1, ["not started", "refused"])
    assert site.run("--dry-run") == (0, ["ready", "ready"])
    warned = ["listener for deploy" in web.run("doctor")[1] for web in site.webs]
    assert warned == [True, False]
    Path(former).write_text(Path(signers).read_text())
    assert site.run("--key", key) == (0, ["ok", "ok"])  # the report is only advice


def test_each_order_has_one_line_with_its_signer(site, tmp_path):
    key, signers = ssh_key(tmp_path / "key")
    listener = site.listen(site.webs[0], "--signers", signers, "--once")
    site.run("v42", "--key", key)
    listener.wait()
    (line,) = [line for line in listener.stderr.read().decode().splitlines() if "key@ci" in line]
    assert "'v42'" in line


def test_a_command_that_hangs_is_a_problem_until_it_ends(site, fleet):
    site.listen(web := site.webs[0])
    site.next = [(100, 0)]
    assert site.run("--for", "50s") == (75, ["unknown"])
    assert "run deploy has been running" in web.ask("status")["problems"][0]
    fleet.time.sleep(60)
    assert web.ask("status")["problems"] == []


def test_the_output_of_a_success_is_shown_only_if_its_listener_shares_it(site, monkeypatch):
    monkeypatch.setattr(NO_OUTPUT, "text", lambda: "first\nlast\n")
    site.listen(site.webs[0], "--share-output")
    site.listen(site.webs[1])
    table = site.ci.text("run", "deploy", "-v", env=TABLE)
    assert "web1: first" in table
    assert "web2: first" not in table


@pytest.mark.parametrize(
    ("options", "away_s", "code", "attempts"),
    [
        (["--restart-within", "5m"], 200, 0, ["web1 1", "web1 2", "web2 1"]),
        (["--restart-within", "1m"], 90, 1, ["web1 1"]),
        ([], 10, 1, ["web1 1"]),
    ],
)
def test_a_rollout_passes_a_restart_only_if_the_listener_allows_it(
    site, fleet, options, away_s, code, attempts
):
    listener, _ = (site.listen(web, *options) for web in site.webs)
    site.next = [(1000, 0)]
    run = site.ci.begin("run", "deploy", "--batch", "1")
    fleet.time.sleep(2)
    listener.send_signal(signal.SIGTERM)
    listener.wait()
    site.webs[0].stop()
    fleet.time.sleep(away_s)
    listener = site.listen(site.webs[0].start(), *options)
    assert run.wait(1000) == code
    listener.kill()
    site.listen(site.webs[0], *options)
    assert site.attempts() == attempts
