"""A site for `scuttled.simulation.scenarios` whose daemons are processes, of any release.

Machines reach each other through relays on loopback, which a cut closes. Each has a wall clock of
its own: its Python adds the seconds that a file holds. Snapshots with memory cannot be staged.
"""

import os
import signal
import socket
import subprocess
import tempfile
from contextlib import asynccontextmanager, contextmanager, suppress
from datetime import datetime
from functools import partial
from pathlib import Path

import trio

from scuttled.simulation.history import Violation
from scuttled.simulation.site import NPM_TARGETS
from support.commands import clean_environ
from support.fleet import free_port
from support.waiting import PATIENCE_S

_SHIFTED_CLOCK = """\
import os, time
true_ns, path = time.time_ns, os.environ["CLOCK_ERROR_FILE"]
def time_ns():
    with open(path) as file:
        return true_ns() + int(file.read())
time.time_ns, time.time = time_ns, lambda: time_ns() / 1e9
"""
_BROKEN = (OSError, trio.BrokenResourceError, trio.ClosedResourceError)


class RealSite:
    """`executable(name)` returns the `scuttled` that a machine has."""

    unsaved_s = PATIENCE_S  # a busy machine may be slow to save
    chooses_links = False  # such links would bypass the relays

    def __init__(self, directory, sockets, nursery, executable):
        self._directory = directory
        self._sockets = sockets
        self._nursery = nursery
        self._executable = executable
        self.processes = {}
        self._ports = {}
        self._relays = {}  # addresses by (source, target)
        self._connections = {}  # (source, target) by each stream that was dialled
        self._cuts = []
        (directory / "python").mkdir()
        (directory / "python" / "sitecustomize.py").write_text(_SHIFTED_CLOCK)

    def directory(self, name):
        return self._directory / name

    def _port(self, name, npm_model=""):
        while (name, npm_model) not in self._ports:
            if (port := free_port()) not in self._ports.values():
                self._ports[name, npm_model] = port
        return self._ports[name, npm_model]

    def _environ(self, name):
        clock = self.directory(f"{name}.clock")
        if not clock.exists():
            self.set_clock(name, 0)
        return clean_environ(
            self._directory,
            PYTHONPATH=str(self.directory("python")),
            CLOCK_ERROR_FILE=str(clock),
            SCUTTLED_SOCKET=str(self._sockets / name),
        )

    def true_s(self):
        return datetime.now().timestamp()

    def set_clock(self, name, error_s):
        new = self.directory("clock.new")
        new.write_text(str(round(error_s * 1e9)))
        new.replace(self.directory(f"{name}.clock"))

    # -- daemons

    async def start(self, name, settings, peers, *, memory):
        args = ["serve", "--name", name, "--listen", f"127.0.0.1:{self._port(name)}"]
        args += ["--links", "configured"]
        args += ["--memory"] if memory else ["--data", str(self.directory(name))]
        for peer in peers:
            args += ["--peers", self.address(name, peer)]
        for model, target in NPM_TARGETS.items() if settings.npm else ():
            args += ["--npm", f"127.0.0.1:{self._port(name, model)}={target}"]
        environ = self._environ(name) | {
            "SCUTTLED_FORGET_AFTER": f"{settings.forget_after_s:g}s",
            "SCUTTLED_KEEP_DELETED": f"{settings.keep_deleted_s:g}s",
            "SCUTTLED_MAX_CLOCK_SKEW": f"{settings.max_clock_skew_s:g}s",
        }
        with self.directory(f"{name}.log").open("ab") as log:
            process = self.processes[name] = await trio.lowlevel.open_process(
                [self._executable(name), *args],
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        with trio.fail_after(PATIENCE_S):
            while process.poll() is None:
                with suppress(OSError):
                    await (await self.control(name)).aclose()
                    return
                await trio.sleep(0.02)
        raise Violation(f"{name} ended with {process.returncode} when it was started")

    async def stop(self, name, *, kill):
        process = self.processes[name]
        process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
        with trio.fail_after(PATIENCE_S):
            code = await process.wait()
        del self.processes[name]
        if code and not kill:
            raise Violation(f"{name} ended with {code} when it was stopped")

    @contextmanager
    def paused(self, name):
        process = self.processes.get(name)
        if process is not None:
            process.send_signal(signal.SIGSTOP)
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        yield
        if process is not None:
            process.send_signal(signal.SIGCONT)

    async def control(self, name):
        return await trio.open_unix_socket(self._sockets / name)

    async def command(self, name, *args):
        command = [self._executable(name), *args]
        done = await trio.run_process(
            command, env=self._environ(name), capture_stdout=True, capture_stderr=True, check=False
        )
        if done.returncode:
            raise Violation(f"a command failed on {name}: {done.stderr.decode()}")

    # -- the network

    def address(self, source, target):
        if (source, target) not in self._relays:
            sock = socket.create_server(("127.0.0.1", 0))
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(sock))
            self._relays[source, target] = f"127.0.0.1:{sock.getsockname()[1]}"
            self._nursery.start_soon(
                trio.serve_listeners, partial(self._relay, source, target), [listener]
            )
        return self._relays[source, target]

    async def dial(self, source, target, npm_model=""):
        if self._is_cut(source, target):
            raise ConnectionRefusedError
        stream = await trio.open_tcp_stream("127.0.0.1", self._port(target, npm_model))
        self._connections[stream] = source, target
        if self._is_cut(source, target):
            self._break()
        return stream

    async def _relay(self, source, target, near):
        async def pass_on(reader, writer, scope):
            with suppress(*_BROKEN):
                async for data in reader:
                    await writer.send_all(data)
            scope.cancel()

        with suppress(*_BROKEN):
            async with await self.dial(source, target) as far, trio.open_nursery() as nursery:
                nursery.start_soon(pass_on, near, far, nursery.cancel_scope)
                nursery.start_soon(pass_on, far, near, nursery.cancel_scope)

    def _is_cut(self, source, target):
        return any((source in names) != (target in names) for names in self._cuts)

    def _break(self):
        for stream, ends in list(self._connections.items()):
            if self._is_cut(*ends):
                del self._connections[stream]
                with suppress(OSError):
                    stream.socket.shutdown(socket.SHUT_RDWR)

    def cut_off(self, names):
        self._cuts.append(set(names))
        self._break()

    def reconnect(self, names):
        self._cuts.remove(set(names))


@asynccontextmanager
async def open_site(directory, executable):
    """Return a `RealSite`. Its daemons end with the block, and their last logs are printed."""
    with tempfile.TemporaryDirectory(prefix="scuttled-") as sockets:
        async with trio.open_nursery() as nursery:
            site = RealSite(directory, Path(sockets), nursery, executable)
            try:
                yield site
            finally:
                with trio.CancelScope(shield=True):
                    for name in list(site.processes):
                        await site.stop(name, kill=True)
                for log in sorted(directory.glob("*.log")):
                    print(f"--- {log}\n{log.read_text(errors='replace')[-4000:]}")
            nursery.cancel_scope.cancel()
