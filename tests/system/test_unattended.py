"""The scripts of docs/reference/unattended.md, on machines that are network namespaces.

A machine has its /etc in a folder of the test. The test does what systemd would: it starts the
daemon, with the credentials that the drop-ins name.
"""

import re
import shutil
import subprocess

import pytest
from support.commands import CALL_S, clean_environ
from support.examples import DOCS, fenced
from support.namespaces import cable, machines
from support.waiting import until

START = "systemctl enable scuttled\nsystemctl restart scuttled\n"


def run_script(text, folder, env, name=""):
    shims = f"systemctl() {{ [ $1 = daemon-reload ]; }}\nhostname() {{ echo {name}; }}\n"
    script = shims + text.replace("/etc/", f"{folder}/etc/")
    done = subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=env, capture_output=True, text=True, timeout=CALL_S
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def script(name):
    return fenced(DOCS / "reference/unattended.md", f"# {name}")


class Server:
    """A machine on which the service is installed."""

    def __init__(self, fleet, machine):
        self.home = fleet.directory / f"{machine.name}-root"
        (self.home / "etc" / "scuttled").mkdir(parents=True)
        (self.home / "credentials").mkdir()
        self.daemon = daemon = fleet.daemon(machine.name, prefix=machine.prefix, start=False)
        daemon.args = ["serve", "--name", machine.name, "--socket", daemon.socket]
        daemon.serve_env |= {
            "STATE_DIRECTORY": str(daemon.data),
            "CONFIGURATION_DIRECTORY": f"{self.home}/etc/scuttled",
            "CREDENTIALS_DIRECTORY": f"{self.home}/credentials",
        }

    def run(self, name, *files):
        """Copy files to the machine, and run a script there. Returns its output."""
        for file in files:
            shutil.copy(file, self.home)
        before, starts, after = script(name).partition(START)
        output = run_script(before, self.home, self.daemon.env, self.daemon.name)
        if starts:
            for drop_in in self.home.glob("etc/systemd/system/scuttled.service.d/*.conf"):
                for credential, path in re.findall("LoadCredential=(.*):(.*)", drop_in.read_text()):
                    shutil.copy(path, self.home / "credentials" / credential)
            self.daemon.start(wait=False)
        return output + run_script(after, self.home, self.daemon.env)


@pytest.fixture
def servers(fleet):
    with machines("switch", "n1", "n2", "n3", "n4") as (switch, *others):
        switch.ip("link add br0 up type bridge")
        for number, machine in enumerate(others, 1):
            port, _ = cable(switch, "", machine, f"10.0.0.{number}/24")
            switch.ip(f"link set {port} master br0")
        yield [Server(fleet, machine) for machine in others]


def test_machines_are_set_up_by_invitation(servers):
    first, *others = servers[:3]
    first.run("first.sh")
    first.daemon.cli("set", "k", "v")
    others[0].daemon.start().wait("--synced")  # as after `install --enable`
    others[0].daemon.stop()
    for server in others:
        server.run("join.sh", first.home / "invitation")
        assert server.daemon.text("get", "k") == "v"
    assert re.search(r"\topen\t2\t19\t\d+\tn2 n3\n", first.run("finish.sh"))
    assert first.daemon.ask("status")["invitations"] == 0

    last = others[-1].daemon
    last.serve_env["SCUTTLED_PEER"] = "10.0.0.1"
    last.restart().wait("--synced")
    last.cli("status", "--check")
    assert "SCUTTLED_PEER is ignored: did you mean SCUTTLED_PEERS?" in last.log()


def test_machines_are_set_up_by_a_ca_also_while_the_first_one_is_down(servers, tmp_path):
    office = tmp_path / "office"
    office.mkdir()
    run_script(script("issue.sh").replace("seq 20", "seq 4"), office, clean_environ(office))

    def set_up(server):
        name = server.daemon.name
        server.run("certified.sh", *(office / f for f in ("ca.crt", f"{name}.crt", f"{name}.key")))

    *peers, late = servers
    for server in peers:
        set_up(server)
    peers[0].daemon.wait("--synced")
    peers[0].daemon.cli("set", "k", "v", "--wait", "all", "--timeout", "1m")
    peers[0].daemon.kill9()
    set_up(late)
    late.run("linked.sh")
    until(lambda: late.daemon.ask("status")["caught_up"], "n4 to catch up")
    assert late.daemon.text("get", "k") == "v"


def test_commands_of_rules_do_not_inherit_the_invitation(fleet, tmp_path):
    a = fleet.daemon("a")
    a.cli("set", "k", "v")
    line = a.text("invite").strip()
    seen = tmp_path / "seen"
    rule = f'[{{"keys": ["k"], "run": "env > {seen}.new; mv {seen}.new {seen}"}}]'
    fleet.daemon("b", env={"SCUTTLED_JOIN": line, "SCUTTLED_ON": rule})
    until(lambda: a.cli("set", "k", "v") and seen.exists(), "the rule to run")
    assert "SCUTTLED_KEY=k" in seen.read_text()
    assert line not in seen.read_text()
