"""`scuttled run` with real processes: the README's rolling deployment, kills, rules, a terminal."""

import os
import re
import signal
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from textwrap import dedent

import pytest
from support.examples import DOCS, examples_of, passage, shows
from support.hosts import Host, Requests
from support.namespaces import machines, switch
from support.programs import is_running, require, run_program
from support.waiting import PATIENCE_S, until

EXAMPLES, _ = examples_of(Path(__file__).parents[2] / "README.md")
REDRAW = re.compile(r"\x1b\[(\d+)F\x1b\[J")  # goes up by some lines, and erases from there


def example(start):
    return next(each for each in EXAMPLES if each.command.startswith(start))


def wait_for_listeners(daemon, count=1):
    def are_ready():
        code, lines, _ = daemon.run("run", "deploy", "--dry-run")
        return code == 0 and len(lines.splitlines()) == count

    until(are_ready, "the listeners")


def last_states(lines):
    """Return the last state of each machine in the piped output of `run`."""
    return {line.split("\t")[0]: line.split("\t")[2] for line in lines.splitlines()}


def screens(written):
    """Return the lines on a terminal before each redrawing, and at the end."""
    first, *parts = REDRAW.split(re.sub(r"\x1b\[\d*m", "", written))
    found = [first.splitlines()]
    for up, text in zip(parts[::2], parts[1::2], strict=True):
        assert int(up) <= len(found[-1]), "it has erased the prompt"
        found.append(found[-1][: -int(up)] + text.splitlines())
    return found


# --- the recipe ---

# The test is the service manager: this hands it the request, and waits for its answer.
SYSTEMCTL = '#!/bin/sh\necho "$*" >>requests\nread answer <answers\n'
SERVER = f"#!/bin/sh\ncd current && exec {sys.executable} -m http.server 8080 2>/dev/null\n"


class Web(Host):
    """A machine with the unit `web`. Its page names the machine and the release."""

    def set_up(self):
        for release in ("v41", "v42", "broken"):
            (self.home / "releases" / release).mkdir(parents=True)
            self.install(f"releases/{release}/index.html", f"{self.name} {release}")
            if release != "broken":
                self.install(f"releases/{release}/healthz", "")
        (self.home / "current").symlink_to("releases/v41")
        os.mkfifo(self.home / "answers")
        self.install("server", SERVER)
        self.install("systemctl", SYSTEMCTL)
        self.install("deploy.sh", example("cat deploy.sh").shown.replace("/srv", str(self.home)))
        self.start_unit()

    def start_unit(self):
        """It drains until a second SIGTERM, so that a slow haproxy can't fail the test."""
        register = example("scuttled register").command
        self.begin("exec " + register.replace(" -- ", " --drain 1h --interval 30s -- "))
        self.unit = self.processes[-1]

    def restart_unit(self, count, wait_until_drained):
        """Carry out `systemctl restart web` when it is typed for the `count`th time."""
        self.shows("requests", *["restart web"] * count)
        self.unit.terminate()
        wait_until_drained()
        self.unit.terminate()
        self.unit.wait(PATIENCE_S)
        self.start_unit()
        (self.home / "answers").write_text("done\n")


@pytest.fixture
def webs(fleet, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    for program in ("haproxy", "ssh-keygen", "curl"):
        require(program)
    with machines("web1", "web2", "web3") as found, ExitStack() as stack:
        switch(*found)
        webs = []
        for machine in found:
            args = ["--join", webs[0].daemon.ask("invite")["line"]] if webs else []
            webs.append(Web(fleet, machine, machine.address, stack, *args))
            webs[-1].set_up()
        yield webs


def test_a_rollout_behind_haproxy_loses_no_request_and_stops_at_a_broken_release(webs):
    ci = webs[-1]
    ci.run(example("ssh-keygen").command)
    for web in webs:
        web.install("key.pub", (ci.home / "key.pub").read_text())
        web.begin("exec " + example("scuttled on deploy").command)
    wait_for_listeners(ci.daemon, 3)
    ci.install("haproxy.cfg", dedent(passage(DOCS / "reference/services.md", "resolvers scuttled")))
    ci.begin("exec haproxy -db -n 1000 -f haproxy.cfg")
    recipe = example("scuttled run deploy")
    serving = {web.name: f"{web.name} v41" for web in webs}

    def wait_for_haproxy():
        requests.reach(serving.values(), len(requests.results))

    def deploy(release):
        ci.begin(f"SCUTTLED_OUTPUT=table {recipe.command.replace('v42', release)} >table")
        return ci.processes[-1]

    with ci.machine.entered():
        requests = Requests("haproxy", 8000)
    with closing(requests):
        wait_for_haproxy()
        run = deploy("v42")
        for web in webs:
            del serving[web.name]
            web.restart_unit(1, wait_for_haproxy)
            serving[web.name] = f"{web.name} v42"
        assert run.wait(PATIENCE_S) == 0
        table = re.sub(r"\b\d+(m ?\d+s|ms|m)\b", "1s", (ci.home / "table").read_text())
        assert shows(recipe.shown, table), table
        wait_for_haproxy()

        run = deploy("broken")
        del serving["web1"]
        webs[0].restart_unit(2, wait_for_haproxy)
        assert run.wait(PATIENCE_S) == 1
        assert shows("web1 failed (22) … curl: …", ci.lines("table")[1])
        assert ci.lines("table")[-1] == "stopped: 1 failed, 2 not started"
        wait_for_haproxy()
        assert [len(web.lines("requests")) for web in webs] == [2, 1, 1]

        pages = {f"{web.name} {release}" for web in webs for release in ("v41", "v42")}
        requests.check(len(requests.results), pages)


# --- listeners ---


@pytest.mark.parametrize("kills_command", [False, True])
def test_the_run_of_a_killed_listener_is_interrupted_and_not_repeated(
    daemon, tmp_path, kills_command
):
    os.mkfifo(gate := tmp_path / "gate")
    script = "v=$(cat); echo $$ >pid; echo $v >>ran; [ $v != slow ] || read _ <gate; echo end >>ran"
    listen = ["on", "deploy", "--orders", "--cursor-file", "cursor", "--", "sh", "-c", script]
    with ExitStack() as stack:
        first = stack.enter_context(daemon.tail(*listen, cwd=tmp_path))
        wait_for_listeners(daemon)
        run = stack.enter_context(daemon.tail("run", "deploy", "slow"))
        until((tmp_path / "ran").exists, "the command")
        with gate.open("w"):  # the command runs until this is closed
            first.process.kill()
            first.process.wait()
            if kills_command:
                os.kill(pid := int((tmp_path / "pid").read_text()), signal.SIGKILL)
                until(lambda: not is_running(pid), "the command to end")
            second = stack.enter_context(daemon.tail(*listen, cwd=tmp_path))
            if not kills_command:
                until(lambda: "waiting for an interrupted run" in second.said(), "the wait")
                assert "nothing was started" in daemon.fails(1, "run", "deploy", "early")
                assert run.process.poll() is None
        assert last_states("\n".join(run.rest())) == {"a": "interrupted"}
        assert run.process.returncode == 1
        until(lambda: daemon.ask("status")["problems"] == ["run deploy was interrupted"])
        daemon.cli("run", "deploy", "next")
    ended = [] if kills_command else ["end"]
    assert (tmp_path / "ran").read_text().split() == ["slow", *ended, "next", "end"]


def test_a_rule_takes_only_orders_with_a_listed_key_also_after_a_kill(fleet, tmp_path):
    require("ssh-keygen")
    key, other = str(tmp_path / "key"), str(tmp_path / "other")
    for path, passphrase in ((key, "two words"), (other, "")):
        assert run_program("ssh-keygen", "-t", "ed25519", "-N", passphrase, "-f", path)[0] == 0
    config, ran = tmp_path / "scuttled.toml", tmp_path / "ran"
    config.write_text(f'[[on]]\norders = ["deploy"]\nsigners = "{key}.pub"\nrun = "cat >>{ran}"\n')
    daemon = fleet.daemon("a", args=["--config", str(config)])

    def deploy(*words):
        wait_for_listeners(daemon)
        return daemon.run("run", "deploy", *words, env={"SCUTTLED_PASSPHRASE": "two words"})[1]

    assert last_states(deploy("v1")) == {"a": "refused"}
    assert last_states(deploy("v2", "--key", other)) == {"a": "refused"}
    fingerprint = run_program("ssh-keygen", "-l", "-f", f"{key}.pub")[1].split()[1]
    assert fingerprint[:19] in deploy("v3", "--key", key)
    until(lambda: fingerprint[:19] in daemon.log(), "the signer in the log")
    daemon.kill9()
    daemon.start()
    assert last_states(deploy("v4", "--key", key)) == {"a": "ok"}
    assert ran.read_text() == "v3v4"


# --- the terminal ---


def test_the_live_table_fits_80_columns_and_leaves_one_table(fleet):
    daemons = fleet.mesh("a", "b-frontend-production-eu-central-1", "c")
    scripts = ("true", r"printf 'no such table \033[2J%0200d\n' 0; exit 3", "true")
    with ExitStack() as stack:
        for daemon, script in zip(daemons, scripts, strict=True):
            stack.enter_context(daemon.tail("on", "deploy", "--orders", "--", "sh", "-c", script))
        wait_for_listeners(daemons[0], 3)
        code, written = daemons[0].on_terminal("run", "deploy", "--batch", "1", columns=80)
    assert code == 1
    *_, last = shown = screens(written)
    assert [line for lines in shown for line in lines if len(line) > 80 or "\x1b" in line] == []
    assert any(shows("… a ok … b… ordered c waiting …", "\n".join(lines)) for lines in shown)
    final = """
        MACHINE  STATE        TIME  OUTPUT
        a        ok           …
        b…       failed (3)   …     no such table …
        c        not started
        stopped: 1 ok, 1 failed, 1 not started
        …
    """
    assert shows(final, "\n".join(last)), last
    assert "".join(last).count("MACHINE") == 1
