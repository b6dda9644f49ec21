"""The manual's recipes for a rolling reboot and a rolling upgrade, with real processes."""

import os
import shutil
import signal
import subprocess
from contextlib import ExitStack, suppress

import pytest
from support.examples import DOCS, fenced
from support.runs import ssh_key
from support.waiting import PATIENCE_S, until

from scuttled.version import __version__

PAGE = DOCS / "reference/runs.md"

# The test is the service manager: these programs hand it their requests.
PROGRAMS = {
    "systemctl": """
        case "$1" in reboot|restart) echo "$MACHINE $*" >>../requests;; esac
        case "$*" in
            "restart scuttled") until [ -e restarted ]; do sleep 0.1; done;;
            is-system-running*) [ ! -e degraded ];;
        esac
    """,
    "pip": 'echo "$*" >installed',
    "scuttled": '[ "$1" = install ] || exec "$SCUTTLED_PROGRAM" "$@"',
}


class Machine:
    """A daemon, and the unit `scuttled-root@NAME` with the script of a recipe."""

    def __init__(self, daemon, folder, name):
        self.daemon, self.name = daemon, name
        self.home = folder / f"{daemon.name}-home"
        self.home.mkdir()
        for program, text in PROGRAMS.items():
            (self.home / program).write_text(f"#!/bin/sh\n{text}\n")
            (self.home / program).chmod(0o755)
        script = fenced(PAGE, f"# /etc/scuttled/{name}.sh")
        for path in ("/etc/scuttled", "/opt/scuttled/bin", "/proc/sys/kernel/random"):
            script = script.replace(path, str(self.home))
        (self.home / "unit.sh").write_text(script)
        (self.home / "boot_id").write_text("first")
        shutil.copy(folder / "key.pub", self.home)
        self.start_unit()

    def start_unit(self):
        env, path = self.daemon.env, self.daemon.env["PATH"]
        program = shutil.which("scuttled", path=path)
        env = {**env, "PATH": f"{self.home}:{path}", "SCUTTLED_PROGRAM": program}
        env["MACHINE"] = self.daemon.name
        argv = ["sh", "-e", "unit.sh"]
        self.unit = subprocess.Popen(argv, cwd=self.home, env=env, start_new_session=True)

    def stop_unit(self):
        self.unit.terminate()
        self.unit.wait(PATIENCE_S)
        with suppress(ProcessLookupError):
            os.killpg(self.unit.pid, signal.SIGKILL)  # its own session: only what it started

    def reboot(self):
        self.stop_unit()
        self.daemon.stop()
        (self.home / "boot_id").write_text("second")
        self.daemon.start()
        self.start_unit()


@pytest.fixture
def roll(fleet, tmp_path):
    """Return a function that begins the rollout of a recipe."""
    key, _ = ssh_key(tmp_path / "key")
    ci, *daemons = fleet.mesh("ci", "web1", "web2")
    with ExitStack() as stack:

        def begin(name, *payload):
            webs = [Machine(daemon, tmp_path, name) for daemon in daemons]
            for web in webs:
                stack.callback(web.stop_unit)
            words = ["run", name, *payload, "--batch", "1", "--key", key, "--to", "web1,web2"]
            until(lambda: ci.run(*words, "--dry-run")[0] == 0, "the listeners")
            return stack.enter_context(ci.tail(*words)), webs

        yield begin


def requests(folder):
    path = folder / "requests"
    return path.read_text().splitlines() if path.exists() else []


def await_request(folder, request):
    until(lambda: request in requests(folder), request)
    assert requests(folder)[-1] == request, "another machine has begun too early"


def test_a_rolling_reboot_passes_a_healthy_machine_and_fails_at_a_degraded_one(roll, tmp_path):
    run, webs = roll("reboot")
    (webs[1].home / "degraded").touch()
    for web in webs:
        await_request(tmp_path, f"{web.daemon.name} reboot")
        web.reboot()
    assert run.process.wait(PATIENCE_S) == 1
    assert dict(line.split("\t")[0:3:2] for line in run.rest()) == {"web1": "ok", "web2": "failed"}
    assert requests(tmp_path) == ["web1 reboot", "web2 reboot"]


def test_a_restart_of_the_listener_alone_is_no_reboot(roll, tmp_path):
    run, (web1, _) = roll("reboot")
    await_request(tmp_path, "web1 reboot")
    web1.stop_unit()
    web1.start_unit()
    assert run.process.wait(PATIENCE_S) == 1
    assert requests(tmp_path) == ["web1 reboot"]


def test_a_rolling_upgrade_restarts_each_daemon_and_listener_once(roll, tmp_path):
    run, webs = roll("upgrade", __version__)
    for web in webs:
        await_request(tmp_path, f"{web.daemon.name} restart scuttled")
        assert __version__ in (web.home / "installed").read_text()
        web.daemon.restart()
        (web.home / "restarted").touch()
        await_request(tmp_path, f"{web.daemon.name} restart scuttled-root@upgrade")
        web.stop_unit()
        web.start_unit()
    assert run.process.wait(PATIENCE_S) == 0
    assert len(requests(tmp_path)) == 4
