"""For recipes on network namespaces: a machine with a shell, and steady requests to a proxy."""

import os
import signal
import subprocess
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

from support.waiting import until

PAUSE_S = 0.01  # between two requests
OVERTAKE_S = 0.05  # a request that takes longer goes on beside the next ones
IN_A_ROW = 50  # nginx chooses at random; the chance that these miss one of three instances is 2e-9


class Host:
    """A machine with a daemon, a working directory and a shell."""

    def __init__(self, fleet, machine, address, stack, *args):
        self.name, self.machine, self.address, self._stack = machine.name, machine, address, stack
        args = ["--listen", "0.0.0.0:7960", "--dns", "7953", *args]
        self.daemon = fleet.daemon(self.name, args=args, prefix=machine.prefix)
        self.home = fleet.directory / f"{self.name}-home"
        (self.home / "conf.d").mkdir(parents=True)
        self.environ = {**self.daemon.env, "PATH": f"{self.home}:{self.daemon.env['PATH']}"}
        self.processes = []

    def install(self, name, text):
        (self.home / name).write_text(text)
        (self.home / name).chmod(0o755)

    def _how(self, command):
        command = command.replace("/etc/nginx", str(self.home)).replace("web1", self.name)
        command = command.replace("10.0.0.1", self.address)
        args = [*self.machine.prefix, "sh", "-c", command]
        return {"args": args, "cwd": self.home, "env": self.environ}

    def run(self, command):
        return subprocess.run(**self._how(command), check=True, stdout=subprocess.PIPE).stdout

    def begin(self, command):
        """Start a command in the background. It lasts until `power_off`."""
        self.processes.append(subprocess.Popen(**self._how(command), start_new_session=True))
        self._stack.callback(self.power_off)

    def power_off(self):
        while self.processes:
            process = self.processes.pop()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # its own session: only what it started
            process.wait()
        self.daemon.close()

    def lines(self, name):
        path = self.home / name
        return path.read_text().splitlines() if path.exists() else []

    def shows(self, name, *expected):
        """Wait until a file has as many lines as expected, and compare them."""
        until(lambda: len(self.lines(name)) >= len(expected), f"{expected} in {name}, {self.name}")
        assert self.lines(name) == list(expected)


class Requests:
    """Steady requests to one proxy. They have no time limit."""

    def __init__(self, name, port):
        self.name = name
        self._port = port
        # In the order of their start: the machine that answered, an error, or None while it waits.
        self.results = []
        self.good_from = None  # no request from this one on may fail; None during a fault
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self):
        while not self._over.wait(PAUSE_S):
            self.results.append(None)
            request = threading.Thread(target=self._ask, args=[len(self.results) - 1], daemon=True)
            request.start()
            request.join(OVERTAKE_S)

    def _ask(self, number):
        try:
            with closing(HTTPConnection("127.0.0.1", self._port)) as connection:
                connection.request("GET", "/")
                answer = connection.getresponse()
                body, tried = answer.read().decode(), answer.getheader("Tried", "")
            is_good = answer.status == 200 and "," not in tried
            self.results[number] = body if is_good else f"HTTP {answer.status} {tried}"
        except (OSError, HTTPException) as error:
            self.results[number] = repr(error)

    def close(self):
        self._over.set()
        self._thread.join()

    def reach(self, names, since):
        """Wait until exactly these machines answer requests in a row. That ends a fault."""

        def end_of_row():
            ends = range(since + IN_A_ROW, len(self.results))
            return next((n for n in ends if set(self.results[n - IN_A_ROW : n]) == set(names)), 0)

        end = until(end_of_row, lambda: f"{self.name} to use {names}: {self.results[-IN_A_ROW:]}")
        if self.good_from is None:
            self.good_from = end

    def check(self, end, answers=frozenset("abc")):
        """Wait for the requests before number `end`. None may have failed since the last fault."""
        until(lambda: len(self.results) >= end and all(self.results[self.good_from : end]))
        errors = [each for each in self.results[self.good_from : end] if each not in answers]
        assert errors == [], self.name
