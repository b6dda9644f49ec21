"""The guide from its first page to its last, typed into shells on network namespaces.

Only invitations, the moment of an undo and the path of nginx's files are replaced. test_booted.py
types the commands that need systemd.
"""

import os
import re
import shutil
import signal
import subprocess
from contextlib import ExitStack, suppress

import pytest
from support.commands import clean_environ
from support.examples import GUIDE, examples_of, is_typed_by_hand, shows
from support.namespaces import cable, machines
from support.programs import require
from support.waiting import PATIENCE_S, until

GOES_ON = re.compile(r"scuttled (serve|watch|on|register|render .* --) ")
# These change nothing, and are repeated until the news has arrived. All others get one attempt.
LOOKS = re.compile(r"dig |curl |scuttled (get|ls|status|services|render \S+ -$|run .*--dry-run)")
INVITATION = re.compile(r"scuttled-A[\w-]+…?")
MOMENT = re.compile(r"\d\d:\d\d:\d\d\.\d+")
NGINX_CONF = """
daemon off; user root; pid nginx.pid; error_log stderr;
events {}
http { access_log off; include conf.d/*.conf; }
"""


class Shell:
    """The terminals of one machine."""

    def __init__(self, machine, home):
        self.machine, self.home = machine, home
        (home / "conf.d").mkdir(parents=True)
        self.environ = clean_environ(home) | {
            "SCUTTLED_NAME": machine.name,
            "SCUTTLED_SOCKET": str(home / "sock"),
            "SCUTTLED_OUTPUT": "table",
            "SCUTTLED_TIMEOUT": f"{PATIENCE_S}s",
        }
        self.environ["PATH"] = f"{home}:{self.environ['PATH']}"
        self.processes = []
        self.daemon = None

    def begin(self, command):
        """Start a command. Returns its process, and the file with its output."""
        screen = self.home / f"screen-{len(self.processes)}"
        with screen.open("w") as file:
            process = subprocess.Popen(
                [*self.machine.prefix, "sh", "-c", command.replace("/etc/nginx", str(self.home))],
                cwd=self.home,
                env=self.environ,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self.processes.append(process)
        return process, screen

    def run(self, command, shown="…", *, repeat=False):
        """Run a command, which has to succeed and to print what is shown. Returns its output."""
        screens = []

        def succeeds():
            process, screen = self.begin(command)
            code = process.wait(PATIENCE_S)
            screens.append(screen.read_text())
            return code == 0 and shows(shown, screens[-1]) and has_figures(shown, screens[-1])

        if repeat:
            until(succeeds, lambda: f"{command}\n{screens[-1]}")
        else:
            assert succeeds(), f"{command}\n{screens[-1]}"
        return screens[-1]

    def power_off(self):
        for process in self.processes:
            if process.poll() is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # its own session
                process.wait()


def has_figures(shown, screen):
    """`shows` ignores numbers, but these matter."""
    figures = re.findall(r"\d of \d|\d ready|\d ok|200 OK|10\.0\.0\.\d", shown)
    return all(figure in screen for figure in figures)


class Reader:
    """Types examples, and copies from earlier output what the guide abbreviates."""

    def __init__(self, shells):
        self.shells = shells
        self.seen = ""
        self.running = []  # the commands of this page that go on: process, screen, expected output

    def types(self, shell, command, shown):
        command = INVITATION.sub(lambda _: INVITATION.findall(self.seen)[-1], command)
        command = MOMENT.sub(lambda _: MOMENT.findall(self.seen)[-1], command)
        if command.startswith("cat "):
            (shell.home / command.split()[1]).write_text(shown)
        elif command.startswith("scuttled serve"):
            shell.daemon, _ = shell.begin(f"exec {command}")
            shell.run("scuttled wait --up --synced")
        elif GOES_ON.match(command):
            self.running.append((*shell.begin(f"exec {command}"), shown))
        else:
            self.seen += shell.run(command, shown, repeat=bool(LOOKS.match(command)))
            if command == "scuttled leave":
                assert shell.daemon.wait(PATIENCE_S) == 0
            elif re.match("scuttled (run|model create|expel)", command):
                shell.run("scuttled wait --synced")  # before the reader turns to another machine
            elif command == "scuttled set flags/banner Closed":
                self.sees_output(*self.running.pop())  # before it is overwritten

    def sees_output(self, process, screen, shown):
        until(lambda: shows(shown, screen.read_text()), screen.read_text)
        assert process.poll() is None, screen.read_text()

    def follows_prose(self, example):
        """Do what the text before an example asks for or describes."""
        web1, web2, lb1, _ = self.shells.values()
        if example.command == "cat web.conf.j2":
            nginx = f'exec {shutil.which("nginx")} -e stderr -p {lb1.home} -c nginx.conf "$@"'
            (lb1.home / "nginx").write_text(f"#!/bin/sh\n{nginx}\n")
            (lb1.home / "nginx").chmod(0o755)
            (lb1.home / "nginx.conf").write_text(NGINX_CONF)
            lb1.begin("exec nginx")
            lb1.run("test -s nginx.pid", repeat=True)
        elif example.command == "cat deploy.sh":
            for web in (web1, web2):
                shutil.copy(lb1.home / "key.pub", web.home)
        elif "web2 silent" in example.shown:
            web2.power_off()
            [database] = web2.home.rglob("scuttled.db")
            shutil.rmtree(database.parent)


@pytest.fixture
def shells(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    for program in ("nginx", "dig", "curl", "ssh-keygen"):
        require(program)
    names = ("web1", "web2", "lb1", "web3")
    with machines("switch", *names) as (switch, *found), ExitStack() as stack:
        switch.ip("link add name switch up type bridge")
        shells = {}
        for number, machine in enumerate(found, 1):
            _, port = cable(machine, f"10.0.0.{number}/24", switch, "")
            switch.ip(f"link set {port} master switch")
            shells[machine.name] = Shell(machine, tmp_path / machine.name)
            stack.callback(shells[machine.name].power_off)
        yield shells


def test_the_guide_works(shells):
    reader = Reader(shells)
    for page in GUIDE:
        for example in filter(is_typed_by_hand, examples_of(page)[0]):
            reader.follows_prose(example)
            for name in ("web1", "web2") if example.machine == "each" else [example.machine]:
                reader.types(
                    shells[name], example.command, example.shown if example.shown.strip() else "…"
                )
        while reader.running:
            reader.sees_output(*reader.running.pop())
    for name in ("web1", "web2"):
        assert (shells[name].home / "current-release").read_text() == "v43\n"
