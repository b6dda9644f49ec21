"""Real daemons for tests: each is a process of the installed `scuttled serve`, on this machine.

Their ports are below those that the kernel gives to outgoing connections. So a daemon that is down
keeps its port, and a dialler cannot connect to itself there. Control sockets are in a directory
with a short name, since their paths have at most 107 bytes. Data and logs are in that of the test.
"""

import json
import os
import random
import shutil
import signal
import socket
import tempfile
from contextlib import suppress
from pathlib import Path

from scuttled.cli.cli import cli, invoke
from scuttled.cli.context import Invocation
from scuttled.client.client import Client
from support import hints
from support.commands import Tail, begin_scuttled, clean_environ, run_on_terminal, run_scuttled
from support.waiting import PATIENCE_S, until

_LOG_CHARS_SHOWN = 4000
ONLY_CONFIGURED = ("--links", "configured")
"""For `args`: no links except the configured ones."""
_DEMO_PORT_MIN = 20_000


class Daemon:
    """One `scuttled serve`, and the command line that talks to it."""

    def __init__(self, fleet, name, peers, args, env, prefix):
        self.name = name
        self.address = fleet.address(name)
        self.socket = str(fleet.sockets / f"{name}.sock")
        self.data = fleet.directory / name
        self.log_path = fleet.directory / f"{name}.log"
        self.env = clean_environ(fleet.directory, SCUTTLED_SOCKET=self.socket)
        self.prefix = list(prefix)
        """Words before the command, at the next start."""
        self.serve_env = {**clean_environ(fleet.directory), **env}
        """The environment of the daemon, for the next start."""
        self.args = ["serve", "--name", name, "--listen", self.address, "--data", str(self.data)]
        self.args += ["--socket", self.socket]
        self.args += ["--peers", ",".join(fleet.address(peer) for peer in peers)] if peers else []
        self.args += args
        self.process = None

    # -- its life

    def start(self, *, wait=True, **popen):
        """Start it, always with the same command. With `wait`, return when it answers."""
        assert self.process is None, f"{self.name} is running"
        with self.log_path.open("ab") as log:
            self.process = begin_scuttled(
                *self.args,
                env=self.serve_env,
                prefix=self.prefix,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **popen,
            )
        if wait:
            until(self._answers, f"{self.name} to come up")
        return self

    def fails_to_start(self, code):
        """Start it, which has to end with this exit code. Returns what it has logged."""
        before = len(self.log())
        assert self.start(wait=False).ended() == code, self.log()
        return self.log()[before:]

    def _answers(self):
        assert self.process is not None
        code = self.process.poll()
        assert code is None, f"{self.name} ended with {code}: {self.log()[-_LOG_CHARS_SHOWN:]}"
        try:
            with self.client() as client:
                client.hello()
        except Exception:
            return False
        return True

    @property
    def pid(self):
        assert self.process is not None, f"{self.name} is not running"
        return self.process.pid

    def kill9(self):
        """Kill it, as the kernel does when memory is short."""
        os.kill(self.pid, signal.SIGKILL)
        self.ended()

    def stop(self):
        """Stop it, as systemd does. Returns the exit code."""
        os.kill(self.pid, signal.SIGTERM)
        return self.ended()

    def ended(self):
        """Wait until it has stopped. Returns the exit code."""
        assert self.process is not None
        code = self.process.wait(PATIENCE_S)
        self.process = None
        return code

    @property
    def is_running(self):
        return self.process is not None

    def restart(self, *, wait=True):
        if self.is_running:
            self.stop()
        return self.start(wait=wait)

    def pause(self):
        """Let it do nothing until `resume`, like a machine that swaps or is suspended."""
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self):
        os.kill(self.pid, signal.SIGCONT)

    def log(self):
        """Return everything that it has written to stdout and stderr, in all of its runs."""
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def wait_for_log(self, text, since=0):
        """Wait until its log has this text, after the first `since` characters."""
        until(lambda: text in self.log()[since:], f"{self.name} to log {text!r}")

    def close(self):
        """End it, whatever state it is in."""
        process, self.process = self.process, None
        if process is not None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # its own session: only what it started
            process.wait(PATIENCE_S)

    # -- talking to it

    def cli(self, *args, env=None, **how):
        """Run a command against it."""
        return run_scuttled(*args, env={**self.env, **(env or {})}, **how)

    def run(self, *args, **how):
        """Run a command that may fail. Returns its exit code, stdout and stderr, as text."""
        done = self.cli(*args, check=False, **how)
        return done.returncode, done.stdout.decode(), done.stderr.decode()

    def fails(self, code, *args, **how):
        """Run a command that has to exit with this code. Returns its stderr."""
        done = self.cli(*args, check=False, **how)
        assert done.returncode == code, done
        return done.stderr.decode()

    def text(self, *args, **how):
        """Return the output of a command."""
        return self.cli(*args, **how).stdout.decode("utf-8", "surrogateescape")

    def json(self, *args):
        """Return the output of a command with -j: a list of objects."""
        return [json.loads(line) for line in self.cli("-j", *args).stdout.splitlines()]

    def wait(self, *conditions, timeout_s=PATIENCE_S):
        """Run `scuttled wait` in this process. Most waits end before a new one would have begun."""
        args = ["wait", *conditions, "--timeout", f"{timeout_s:g}s"]
        assert invoke(cli, args, Invocation(self.env)) == 0

    def join(self, target):
        """Run `scuttled join`, which by default waits only 3 s for the link."""
        self.cli("join", target, "--timeout", f"{PATIENCE_S:g}s")

    def begin(self, *args, env=None, **popen):
        """Start a command against it that goes on, like `watch`."""
        return begin_scuttled(*args, env={**self.env, **(env or {})}, **popen)

    def tail(self, *args, **popen):
        """Start a command whose lines are read as they come. Use it with `with`."""
        return Tail(self.begin(*args, **popen))

    def on_terminal(self, *args, env=None, **how):
        """Run a command on a terminal. Returns its exit code and the screen."""
        environ = {"TERM": "xterm", **(env or {})}
        return run_on_terminal(*args, env=environ, begin=self.begin, **how)

    def client(self, timeout_s=PATIENCE_S):
        """Return a connection to it, which is faster than commands. Use it with `with`."""
        return Client.connect([self.socket], timeout_s)

    def connect(self):
        """Return a socket that is connected to its gossip port, for `support.strangers`."""
        host, _, port = self.address.rpartition(":")
        return socket.create_connection((host, int(port)), PATIENCE_S)

    def ask(self, op, **fields):
        """Return the answer to a request of docs/reference/control.md."""
        with self.client() as client:
            return client.request(op, **fields)

    def set_many(self, values, model="default"):
        with self.client() as client:
            client.set_many(values, model=model)

    # -- what it holds

    def state(self, model="default"):
        """Return kind, value and revision by key, without deleted keys."""
        rows = {}
        with self.client() as client:
            for part in client.stream("list", model=model, values=True):
                rows.update({key: (kind, value, rev) for key, kind, value, rev, *_ in part})
        return {key: row for key, row in rows.items() if row[0] != "deleted"}

    def clock(self, model="default"):
        """Return its version vector: a timestamp by source."""
        return self.ask("model_info", model=model)["clock"]

    def peers(self):
        """Return its rows of `peers` by name or, if that is unknown, by address."""
        return {row["name"] or row["address"]: row for row in self.ask("peers")["peers"]}

    def members(self):
        """Return its rows of `members`."""
        return self.ask("members")["members"]

    def of_members(self, field):
        """Return one field of its rows of `members`, by name."""
        return {row["name"]: row[field] for row in self.members()}


class Fleet:
    """Daemons by name. They end with the `with` block."""

    def __init__(self, directory, *, last_words=True):
        self.directory = directory
        self._last_words = last_words
        self.sockets = Path(tempfile.mkdtemp(prefix="scuttled-"))
        self.daemons = {}
        self._ports = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """End all, and print the ends of their logs, which pytest shows if the test failed."""
        for daemon in self.daemons.values():
            daemon.close()
            hints.note_output(daemon.log())
        for daemon in self.daemons.values() if self._last_words else ():
            print(f"--- {daemon.name}: {daemon.log_path}\n{daemon.log()[-_LOG_CHARS_SHOWN:]}")
        shutil.rmtree(self.sockets, ignore_errors=True)

    def address(self, name):
        """Return the address at which the daemon of this name listens, now or later."""
        if name not in self._ports:
            port = free_port()
            while port in self._ports.values():
                port = free_port()
            self._ports[name] = port
        return f"127.0.0.1:{self._ports[name]}"

    def _make(self, *args):
        return Daemon(self, *args)

    def daemon(self, name="a", *, peers=(), args=(), env=None, prefix=(), start=True):
        """Return a new daemon, which answers unless `start` is false. `peers` are names."""
        assert name not in self.daemons, f"{name} is there already: restart() it"
        daemon = self._make(name, peers, args, env or {}, prefix)
        self.daemons[name] = daemon
        return daemon.start() if start else daemon

    def chain(self, *names, env=None):
        """Return daemons of which each has dialled the one before it."""
        befores = [[], *([name] for name in names)]
        return self.linked(dict(zip(names, befores, strict=False)), env=env)

    def mesh(self, *names, env=None):
        """Return daemons that are all linked with each other."""
        return self.linked({name: [n for n in names if n != name] for name in names}, env=env)

    def linked(self, wiring, *, env=None):
        """Return daemons whose links are all up. `wiring` has the names that each of them dials.

        A name without a daemon stands for a peer that is down. There are no other links.
        """
        daemons = [
            self.daemon(name, peers=peers, args=ONLY_CONFIGURED, env=env, start=False)
            for name, peers in wiring.items()
        ]
        self._start_all(daemons)
        pairs = {
            frozenset((name, peer)) for name in wiring for peer in wiring[name] if peer in wiring
        }
        for daemon in daemons:
            daemon.wait("--peers", str(sum(daemon.name in pair for pair in pairs)))
        return daemons

    def _start_all(self, daemons):
        for daemon in daemons:
            daemon.start(wait=False)
        for daemon in daemons:
            until(daemon._answers, f"{daemon.name} to come up")


def free_port():
    """Return a port on which no program listens.

    It will not be given to an outgoing connection, to `scuttled demo` or to another worker of
    pytest-xdist, even while its daemon is down.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    outgoing = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    ports = range(10_000 + worker, max(min(outgoing, _DEMO_PORT_MIN), 10_000 + workers), workers)
    for _ in range(1000):
        port = random.choice(ports)
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise AssertionError("no free port")
