"""The installed `scuttled` as users run it: to its end, in the background, or on a terminal."""

import os
import re
import select
import subprocess
import sys
import termios
import threading
from contextlib import suppress
from pathlib import Path

from support import hints
from support.waiting import PATIENCE_S

SCUTTLED = str(Path(sys.executable).with_name("scuttled"))
CALL_S = 180.0  # for one command; only a hang takes that long


def clean_environ(home, **more):
    """Return an environment without the daemon, configuration and terminal of this user."""
    kept = ("LD_LIBRARY_PATH", "COVERAGE_PROCESS_START", "PYTHONPATH", "VIRTUAL_ENV")
    environ = {name: os.environ[name] for name in kept if name in os.environ}
    environ["PATH"] = f"{Path(SCUTTLED).parent}:{os.environ['PATH']}"  # for scripts
    return {**environ, "HOME": str(home), "LC_ALL": "C.UTF-8", "TZ": "UTC", **more}


def run_scuttled(*args, env, stdin=b"", check=True, prefix=(), cwd=None):
    """Run a command to its end. With `check`, any exit code except 0 fails the test."""
    command = [*prefix, SCUTTLED, *args]
    done = subprocess.run(
        command, input=stdin, capture_output=True, env=env, timeout=CALL_S, cwd=cwd
    )
    hints.note_output(done.stderr)
    if {"status", "doctor", "peers", "members"} & {*args} and "--help" not in args:
        hints.note_output(done.stdout)
    assert not (check and done.returncode), done
    return done


class Command(subprocess.Popen):
    """A command that goes on."""

    def __exit__(self, kind, *error):
        if kind is not None:
            self.kill()  # else a test that has failed would wait for its end for ever
        super().__exit__(kind, *error)


def begin_scuttled(*args, env, prefix=(), **popen):
    """Start a command that goes on. The caller ends it; `with` closes its pipes."""
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return Command([*prefix, SCUTTLED, *args], env=env, **{**pipes, **popen})


def run_on_terminal(*args, env, typed=b"", columns=100, begin=begin_scuttled):
    """Run a command on a terminal, which echoes `typed`. Returns its exit code and the screen."""
    leader, follower = os.openpty()
    termios.tcsetwinsize(follower, (40, columns))
    os.write(leader, typed)
    screen = bytearray()

    def read():
        with suppress(OSError):  # EIO: no process has the terminal open any more
            while data := os.read(leader, 1 << 16):
                screen.extend(data)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        process = begin(*args, env=env, stdin=follower, stdout=follower, stderr=follower)
    finally:
        os.close(follower)
    code = process.wait(CALL_S)
    reader.join()
    os.close(leader)
    hints.note(*re.findall(r"(?m)^hint: (.*)\r$", screen.decode()))  # tables wrap theirs
    return code, screen.decode().replace("\r\n", "\n")


class Tail:
    """A command that goes on, whose output is read as it is written."""

    def __init__(self, process):
        self.process = process
        self._unread = b""
        self._said = b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.__exit__(None, None, None)  # closes its pipes

    def _read(self):
        """Wait for more output. Returns False at its end."""
        poll = select.poll()  # in virtual time, this is VirtualPoll
        poll.register(self.process.stdout, select.POLLIN)
        assert poll.poll(PATIENCE_S * 1000), f"no line in time, only {self._unread!r}"
        data = os.read(self.process.stdout.fileno(), 1 << 20)
        self._unread += data
        return bool(data)

    def line(self):
        """Wait for the next line. Returns it without its newline, or "" at the end."""
        while b"\n" not in self._unread and self._read():
            pass
        line, _, self._unread = self._unread.partition(b"\n")
        return line.decode("utf-8", "surrogateescape")

    def lines(self, number):
        """Wait for that many lines."""
        return [self.line() for _ in range(number)]

    def end(self, number):
        """Send a signal, and return the lines up to the end."""
        self.process.send_signal(number)
        return self.rest()

    def rest(self):
        """Return the unread lines once the command has ended by itself. The last must be whole."""
        while self._read():
            pass
        self.process.wait(PATIENCE_S)
        data, self._unread = self._unread, b""
        assert not data or data.endswith(b"\n"), f"a line was cut: {data[-100:]!r}"
        return data.decode("utf-8", "surrogateescape").splitlines()

    def unread(self):
        """Return the output so far that no other method has returned."""
        self._unread += _available(self.process.stdout)
        return self._unread.decode("utf-8", "surrogateescape")

    def said(self):
        """Return all messages so far."""
        self._said += _available(self.process.stderr)
        hints.note_output(self._said.rpartition(b"\n")[0])
        return self._said.decode()


def _available(pipe):
    os.set_blocking(pipe.fileno(), False)
    found = b""
    with suppress(BlockingIOError):
        while data := os.read(pipe.fileno(), 1 << 16):
            found += data
    return found
