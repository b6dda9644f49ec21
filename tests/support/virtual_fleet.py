"""A `Fleet` in virtual time: whole daemons in this process, on a network, disk and clock of tests.

The daemons are the real ones, unchanged; `scuttled.simulation` supplies what they take from their
machine. Commands and clients run unchanged, too: the socket, the clock and `poll` they use are
replaced. Time passes only while the test waits for something, and then jumps to the next event.
"""

import io
import logging
import random
import select
import signal
import socket
import time
from contextlib import ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from unittest import mock

import trio

from scuttled.client import client as client_module
from scuttled.daemon import daemon as daemon_module
from scuttled.errors import ScuttledError
from scuttled.simulation.machine import Disk, VirtualEnvironment
from scuttled.simulation.network import KeyIssuer, Network
from scuttled.simulation.world import EPOCH_MS
from scuttled.system import logs
from scuttled.system.error_text import first_error
from scuttled.system.signals import Signals
from scuttled.util.address import Address, parse_address
from scuttled.util.instant import Instant
from support.fleet import Daemon, Fleet
from support.virtual_commands import VirtualCommand, VirtualPoll, VirtualSocket, completed
from support.virtual_time import VirtualTime
from support.waiting import PATIENCE_S, until

_speaker = ContextVar("speaker", default=None)


class VirtualSignals(Signals):
    """Signals that a test sends."""

    def __init__(self):
        super().__init__()
        self._sent, self._coming = trio.open_memory_channel[int](10)

    def send(self, number):
        self._sent.send_nowait(number)

    async def next(self):
        return await self._coming.receive()


class VirtualMachine(VirtualEnvironment):
    """The environment of one daemon in all of its runs."""

    def __init__(self, fleet, daemon):
        super().__init__(fleet, daemon.rng)
        self._fleet = fleet
        self._daemon = daemon
        self.environ = daemon.serve_env
        self.sent = VirtualSignals()

    def now(self):
        now_s = self._fleet.time.now_s()
        return Instant(now_s, max(0, EPOCH_MS + round((now_s + self._daemon.clock_ahead_s) * 1000)))

    def steady_s(self):
        return self._fleet.time.now_s()

    def boot_id(self):
        return str(self._daemon.boots)

    def signals(self):
        return nullcontext(self.sent)

    async def run_blocking(self, work, *args, **_):
        await trio.lowlevel.checkpoint()
        return work(*args)

    def has_address(self, host):
        return True

    def local_addresses(self):
        return [parse_address(self._daemon.address).host]

    async def look_up(self, address):
        await trio.lowlevel.checkpoint()
        return self._fleet.look_up(address)

    async def dial(self, address, *, insecure):
        return await self._fleet.network.connect(self._daemon.address, address)


class VirtualDaemon(Daemon):
    """A daemon on a virtual machine, with the methods of a real one."""

    clock_ahead_s = 0.0
    """How far its wall clock is ahead; may be set at any time."""
    boots = 0
    """How often its machine was rebooted; may be raised while it does not run."""
    serve_stdin = b""
    """What its next start reads from standard input."""

    def __init__(self, fleet, name, *args):
        super().__init__(fleet, name, *args)
        self.rng = random.Random(name)  # goes on over restarts: no id is drawn twice
        self._fleet = fleet
        self.log_lines = []
        self._machine = None
        self._scope = trio.CancelScope()
        self._code = None
        self.daemon = None

    def start(self, *, wait=True):
        assert self._machine is None, f"{self.name} is running"
        assert not self.prefix, "this needs a process"
        self._code, self._scope = None, trio.CancelScope()
        given = {}

        def serve(loaded, **options):
            given.update(loaded=loaded, **options)

        with (
            mock.patch.object(daemon_module, "serve", serve),
            mock.patch.object(logs, "set_up_logging"),
        ):
            done = completed(self._fleet.time, self.args, self.serve_env, self.serve_stdin)
        self.log_lines += done.stderr.decode().splitlines()
        if not given:
            self._code = done.returncode
            assert not wait, f"{self.name} ended with {self._code}: {self.log()}"
            return self
        self._machine = VirtualMachine(self._fleet, self)
        given["say"] = self.log_lines.append
        self.daemon = daemon_module.Daemon(given.pop("loaded"), environment=self._machine, **given)
        speaker = _speaker.set(self)
        try:
            self._fleet.time.begin(self._live)
        finally:
            _speaker.reset(speaker)
        if wait:
            came = self._fleet.time.until(self._answers, PATIENCE_S)
            assert came, f"{self.name} did not come up"
        return self

    async def _live(self):
        assert self.daemon is not None
        self._code = 0
        with self._scope:
            try:
                await self.daemon.run()
            except* ScuttledError as group:
                error = first_error(group)
                assert isinstance(error, ScuttledError)
                self.log_lines.append(f"scuttled: {error.message}")
                self.log_lines += [f"hint: {error.hint}"] if error.hint else []
                self._code = error.code
        self._machine = self.daemon = None

    def _answers(self):
        assert self._machine is not None, f"{self.name} ended with {self._code}: {self.log()}"
        return self.socket in self._fleet.local.listeners

    @property
    def is_running(self):
        return self._machine is not None

    @property
    def pid(self):
        raise AssertionError("a virtual daemon has no process: this test needs a real one")

    def kill9(self):
        assert self._machine is not None, f"{self.name} is not running"
        disk = Disk(self.data)
        contents = disk.contents()
        self._cut_off()
        self._scope.cancel()
        self._fleet.time.until(lambda: not self.is_running, PATIENCE_S)
        disk.restore(contents)  # whatever the dying daemon still wrote

    def _cut_off(self):
        self._fleet.network.cut_all(self.address)
        self._fleet.local.cut_all(self.socket)

    def send_signal(self, number):
        assert self._machine is not None, f"{self.name} is not running"
        self._machine.sent.send(number)

    def stop(self):
        self.send_signal(signal.SIGTERM)
        return self.ended()

    def ended(self):
        ended = self._fleet.time.until(lambda: not self.is_running, PATIENCE_S)
        assert ended, f"{self.name} does not stop"
        assert self._code is not None
        return self._code

    def pause(self):
        """Block all data to and from the daemon."""
        for way in self._fleet.ways(self):
            way.block()

    def resume(self):
        for way in self._fleet.ways(self):
            way.unblock()

    def log(self):
        return "\n".join(self.log_lines)

    @property
    def node(self):
        assert self.daemon is not None, f"{self.name} is not running"
        return self.daemon.parts.node

    def missed(self):
        """Return the names of the members that it takes for down."""
        members = self.node.members
        return {each.name for each in members.known.values() if members.is_down(each.node_id)}

    def damage(self, key):
        """Give a key another value under the same revision, as if a bit had flipped in memory."""
        model = self.node.models["default"]
        position = model._slots[key]
        segment, at = model.log._find(position)
        segment.records[at] = segment.records[at][:-1] + b"!"

    def lose(self, key, model="default"):
        """Remove a key without a trace. The clock still covers it."""
        model = self.node.models[model]
        position = model._slots[key]
        del model._slots[key]
        model._free(key, position, model.log.entry(position)[0])

    def connect(self):
        self._fleet.strangers += 1
        source = f"127.0.0.1:{50_000 + self._fleet.strangers}"
        stream = self._fleet.time.do(self._fleet.network.connect, source, self.address)
        return VirtualSocket(self._fleet.time, stream)

    def close(self):
        if self.is_running:
            self.kill9()

    def cli(self, *args, stdin=b"", check=True, env=None):
        done = completed(self._fleet.time, args, {**self.env, **(env or {})}, stdin)
        assert not (check and done.returncode), done
        return done

    def begin(self, *args, env=None, stdin=None, **streams):
        environ = {**self.env, **(env or {})}
        command = VirtualCommand(self._fleet.time, args, environ, stdin or io.BytesIO(), **streams)
        return self._fleet.commands.enter_context(command)


class VirtualFleet(Fleet):
    """Virtual daemons by name, and the network between them."""

    def __init__(self, directory, seed=1, *, last_words=True):
        super().__init__(directory, last_words=last_words)
        self.time = VirtualTime(seed)
        rng = random.Random(seed)
        self.network = Network(rng, _ignore)
        self.local = Network(rng, _ignore)
        self.local.delay_s = 0.0
        self.key_issuer = KeyIssuer()
        self.commands = ExitStack()
        self.strangers = 0
        """Connections that tests made to gossip ports."""
        self.names = {"localhost": ["127.0.0.1"]}
        """Where host names lead; may be changed at any time."""
        self.addresses = {}
        """Where daemons listen, by name; others have a port of 127.0.0.1."""
        self._bugs = []
        self._stack = ExitStack()
        self._stack.enter_context(self._replaced())

    def _make(self, *args):
        return VirtualDaemon(self, *args)

    def address(self, name):
        return self.addresses.setdefault(name, f"127.0.0.1:{10_000 + len(self.addresses)}")

    def linked(self, wiring, *, env=None):
        """Return linked daemons that also know each other as members."""
        daemons = super().linked(wiring, env=env)
        self.wait_for_members(*daemons)
        return daemons

    def cluster(self, count):
        """Return new daemons that join at the first one, and choose their links themselves.

        Each has a machine of its own, and stores nothing. All hold the same then, also as the
        daemons that were there before.
        """
        daemons = []
        for number in range(len(self.daemons), len(self.daemons) + count):
            self.addresses[f"n{number}"] = f"10.0.{number // 250}.{number % 250 + 1}:7960"
            peers, args = ["n0"] if number else [], ["--memory", "--insecure"]
            daemons.append(self.daemon(f"n{number}", peers=peers, args=args, start=False))
        self._start_all(daemons)
        until(self.is_agreed, "all know each other")
        return daemons

    def is_agreed(self):
        """Return True if all running daemons hold the same, also of members."""
        nodes = [daemon.node for daemon in self.daemons.values() if daemon.is_running]
        held = [[(m.name, m.clock_hash(), m.log.live) for m in n.models.values()] for n in nodes]
        return all(each == held[0] for each in held)

    def wait_for_members(self, *daemons):
        """Wait until exactly these daemons are members, and all hold the same."""
        for daemon in daemons:
            until(lambda d=daemon: len(d.members()) == len(daemons), f"members at {daemon.name}")
        for daemon in daemons:
            daemon.wait("--synced")

    def look_up(self, address):
        """Return the addresses of a name, as set in `names`. Raises OSError if it has none."""
        host, port = parse_address(address)
        found = [str(Address(number, port)) for number in self.names.get(host, [host])]
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return found

    def ways(self, daemon, *others):
        """Return the ways between a daemon and others, in both directions.

        Without others, these are all of its ways, also those to programs. `block` and `free` them,
        or set `bytes_per_s`.
        """
        far = [other.address for other in others or self.daemons.values() if other is not daemon]
        pairs = [
            pair for there in far for pair in ((daemon.address, there), (there, daemon.address))
        ]
        found = [self.network.route(*pair) for pair in pairs]
        if not others:
            found += [
                self.local.route("program", daemon.socket),
                self.local.route(daemon.socket, "program"),
            ]
        return found

    def connections(self):
        """Return the number of open connections between machines."""
        pairs = self.network.connections.values()
        return sum(not any(pipe.ended or pipe.broken for pipe in pair) for pair in pairs)

    def dial(self, path, timeout_s):
        """Connect to a control socket, in place of `scuttled.client`. Raises OSError."""
        ways = self.local.route("program", path), self.local.route(path, "program")
        blocks = [way.blocks for way in ways]
        for way in ways:
            way.blocks = 0  # the kernel takes a connection for a process that is stopped, too
        try:
            sock = VirtualSocket(self.time, self.time.do(self.local.connect, "program", path))
            sock.settimeout(0)
            return sock
        finally:
            for way, number in zip(ways, blocks, strict=True):
                way.blocks = number

    def _wall_s(self):
        return EPOCH_MS / 1000 + self.time.now_s()

    def _wall_ns(self):
        return round(self._wall_s() * 1e9)

    @contextmanager
    def _replaced(self):
        """Replace the clock, the sockets and `poll` of clients and commands."""
        patches = [
            mock.patch.object(client_module, "dial", self.dial),
            mock.patch.object(time, "sleep", self.time.sleep),
            mock.patch.object(time, "monotonic", self.time.now_s),
            mock.patch.object(time, "time", self._wall_s),
            mock.patch.object(time, "time_ns", self._wall_ns),
            mock.patch.object(select, "poll", partial(VirtualPoll, self.time)),
        ]
        log = _Log(self._bugs)
        root = logging.getLogger()
        level = root.level
        with ExitStack() as stack:
            for patch in patches:
                stack.enter_context(patch)
            root.addHandler(log)
            root.setLevel(logging.INFO)
            try:
                yield
            finally:
                root.removeHandler(log)
                root.setLevel(level)

    def close(self):
        """End all. Fails if a daemon has logged a bug."""
        self.commands.close()
        super().close()
        self.time.close()
        self._stack.close()
        assert not self._bugs, f"a daemon logged a bug: {self._bugs}"


class _Log(logging.Handler):
    """Adds the messages of each daemon to its own log."""

    def __init__(self, bugs):
        super().__init__(logging.INFO)
        self._bugs = bugs

    def emit(self, record):
        daemon = _speaker.get()
        if daemon is not None:
            daemon.log_lines.append(f"{record.levelname.lower()} {record.getMessage()}")
            if record.exc_info and record.levelno >= logging.ERROR:
                self._bugs.append(f"{record.getMessage()}: {record.exc_info[1]!r}")


def _ignore(who, data):
    """Keep no trace."""
