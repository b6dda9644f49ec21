"""Commands and clients in the process of a test, and the sockets that connect them to daemons."""

import fcntl
import io
import itertools
import os
import select
import signal
import sys
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from subprocess import PIPE, CompletedProcess
from typing import ClassVar
from unittest import mock

import trio
from greenlet import GreenletExit, greenlet

from scuttled.__main__ import run
from scuttled.errors import Stopped
from support.commands import CALL_S

real_poll = select.poll


class VirtualSocket:
    """A program's end of a control socket, with what `scuttled.client` uses of a real one."""

    _numbers = itertools.count(1 << 20)
    connected: ClassVar = {}
    """By file descriptor, for `VirtualPoll`."""

    def __init__(self, time, stream):
        self._time = time
        self._stream = stream
        self._number = next(self._numbers)
        self._timeout_s = None
        self._received = bytearray()
        self._is_ended = False
        self.connected[self._number] = self
        time.begin(self._receive)

    async def _receive(self):
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await self._stream.receive_some():
                self._received += data
        self._is_ended = True

    @property
    def is_readable(self):
        return bool(self._received) or self._is_ended

    def fileno(self):
        return self._number if self._number in self.connected else -1

    def settimeout(self, seconds):
        self._timeout_s = seconds

    def sendall(self, data):
        try:
            self._time.do(self._stream.send_all, bytes(data))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise BrokenPipeError from None

    def send(self, data, flags=0):
        self.sendall(data)
        return len(data)

    def recv(self, size):
        if self._timeout_s == 0:
            self._time.sleep(0)  # what has been sent by now arrives
        else:
            self._time.until(lambda: self.is_readable, self._timeout_s)
        if not self.is_readable:
            raise BlockingIOError
        data = bytes(self._received[:size])
        del self._received[:size]
        return data

    def shutdown(self, how):
        self._time.do(self._stream.aclose)

    def close(self):
        if self.connected.pop(self._number, None) is not None:
            self._time.do(self._stream.aclose)


class VirtualPoll:
    """`select.poll` that waits in virtual time. Real files are looked at, not waited for."""

    def __init__(self, time):
        self._time = time
        self._virtual = set()
        self._real = real_poll()

    def register(self, file, events=select.POLLIN):
        number = file if isinstance(file, int) else file.fileno()
        if number in VirtualSocket.connected:
            self._virtual.add(number)
        else:
            self._real.register(number, events)

    def _ready(self):
        connected = VirtualSocket.connected
        virtual = [n for n in self._virtual if n not in connected or connected[n].is_readable]
        return [*((number, select.POLLIN) for number in virtual), *self._real.poll(0)]

    def poll(self, timeout_ms=None):
        self._time.until(self._ready, None if timeout_ms is None else timeout_ms / 1000)
        return self._ready()


class VirtualCommand(greenlet):
    """One `scuttled ...`, with streams and an environment of its own: what Popen is for real ones.

    It begins at once, and goes on while the test waits. Its streams are files, descriptors or PIPE.
    """

    def __init__(self, time, args, env, stdin, stdout=PIPE, stderr=PIPE):
        super().__init__(self._run)
        self.args = list(args)
        self.returncode = None
        self._time = time
        self._env = dict(env)
        self.stdout = self.stderr = None
        self._own = ExitStack()
        """Closes the streams that it has opened itself."""
        files = (
            self._opened("stdin", stdin, "rb"),
            self._opened("stdout", stdout, "wb"),
            self._opened("stderr", stderr, "wb", 0),
        )
        self._streams = [
            io.TextIOWrapper(file, "utf-8", "surrogateescape", write_through=True) for file in files
        ]
        self._is_due = lambda: True
        self._signals = []
        self._handlers = {
            signal.SIGINT: signal.default_int_handler,
            signal.SIGTERM: signal.SIG_DFL,
            signal.SIGHUP: signal.SIG_DFL,
        }
        time.waiters.append(self)
        self.resume()

    def _opened(self, name, stream, *how):
        """Return a file. The test reads from the other end of a PIPE, as `self.stdout`."""
        if stream == PIPE:
            reader, stream = os.pipe()
            fcntl.fcntl(stream, fcntl.F_SETPIPE_SZ, 1 << 20)  # nobody reads while it writes
            setattr(self, name, open(reader, "rb", 0))
        elif isinstance(stream, int):
            stream = os.dup(stream)
        else:
            return stream
        return self._own.enter_context(open(stream, *how))

    def _run(self):
        try:
            self.returncode = run(self.args)
        except GreenletExit:
            self.returncode = -signal.SIGKILL
        finally:
            for stream in self._streams:
                stream.detach()  # what is below them may belong to the caller
            self._own.close()
            self._time.waiters.remove(self)

    @contextmanager
    def _in_place(self):
        """What a process has for itself is this command's."""
        with ExitStack() as stack:
            stack.enter_context(mock.patch.dict(os.environ, self._env, clear=True))
            for name, stream in zip(("stdin", "stdout", "stderr"), self._streams, strict=True):
                stack.enter_context(mock.patch.object(sys, name, stream))
            outside = _replace_handlers(self._handlers)
            try:
                yield
            finally:
                self._handlers = _replace_handlers(outside)

    def is_due(self):
        return bool(self._signals or self._is_due())

    def resume(self):
        """Let it run until it waits again. Called by the test."""
        with self._in_place():
            self.switch()

    def wait_until(self, condition):
        """Called by the command itself: give the turn back to the test."""
        self._is_due = condition
        assert self.parent is not None
        streams = sys.stdin, sys.stdout, sys.stderr  # it may have redirected them
        self.parent.switch()
        sys.stdin, sys.stdout, sys.stderr = streams
        while self._signals:
            number = self._signals.pop()
            if signal.getsignal(number) is signal.SIG_DFL:
                raise Stopped(number)
            signal.raise_signal(number)

    # -- as subprocess.Popen

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        for reader in filter(None, (self.stdout, self.stderr)):
            reader.close()

    def poll(self):
        return self.returncode

    def wait(self, timeout=CALL_S):
        """Lets virtual time pass until it has ended."""
        ended = self._time.until(lambda: self.dead, timeout)
        assert ended, f"scuttled {' '.join(self.args)} goes on after {timeout:g} s"
        assert self.returncode is not None
        return self.returncode

    def send_signal(self, number):
        self._signals.append(number)

    def kill(self):
        if not self.dead:
            with self._in_place():
                self.throw()
            self.wait()


def _replace_handlers(handlers):
    """Set signal handlers. Returns those of before."""
    return {number: signal.signal(number, handler) for number, handler in handlers.items()}


def completed(time, args, env, stdin=b""):
    """Runs a command to its end."""
    err = io.BytesIO()
    with tempfile.TemporaryFile() as out:  # `watch` polls its stdout
        code = VirtualCommand(time, args, env, io.BytesIO(stdin), out, err).wait()
        out.seek(0)
        return CompletedProcess(list(args), code, out.read(), err.getvalue())
