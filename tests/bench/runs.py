"""The time from typing `scuttled run` to its full table, for a command that does nothing.

Each of the real daemons has a disk, encrypted links that it chooses itself, and a listener. If
`ansible` is on the PATH, it takes turns with them, for as many hosts. It gets its best case: local
connections without SSH, pipelining, and all hosts at once.

    python tests/bench/runs.py [MACHINES [ROUNDS]]
"""

import shutil
import sys
import time
from contextlib import ExitStack
from functools import partial
from statistics import median
from subprocess import DEVNULL

from common import fleet, show, timed, wait
from support.commands import clean_environ
from support.programs import run_program
from support.runs import ssh_key

SETTLE_S = 15  # for links to be found
PAUSE_S = 1  # before each run, so that the one before is over on all machines


def run(daemon, size, *words):
    code, screen = daemon.on_terminal("run", *words, columns=80)
    assert code == 0, screen
    assert f"finished: {size} ok" in screen


def ansible(home, size):
    hosts = "".join(f"n{i}," for i in range(size))
    code, output, errors = run_program(
        *("ansible", "all", "-i", hosts, "-c", "local", "-f", str(size), "-m", "command"),
        *("-a", "true", "-e", f"ansible_python_interpreter={sys.executable}"),
        env=clean_environ(home, ANSIBLE_PIPELINING="1", ANSIBLE_REMOTE_TMP=str(home)),
        stdin=DEVNULL,
    )
    assert (code, output.count("rc=0")) == (0, size), output + errors


def measure(size=20, rounds=7):
    with fleet() as daemons, ExitStack() as listeners:
        key, signers = ssh_key(daemons.directory / "key")
        first = daemons.daemon("n0")
        for i in range(1, size):
            daemons.daemon(f"n{i}", args=["--join", first.ask("invite")["line"]])
        for node in daemons.daemons.values():
            for words in (["plain"], ["signed", "--signers", signers]):
                listeners.enter_context(node.tail("on", *words, "--orders", "--", "true"))
        wait(
            "the listeners", lambda: sum(map(len, first.of_members("orders").values())) == 2 * size
        )
        time.sleep(SETTLE_S)

        contestants = {
            "`run`": partial(run, first, size, "plain"),
            "`run --key`": partial(run, first, size, "signed", "--key", key),
        }
        if shutil.which("ansible"):
            contestants["`ansible -m command`"] = partial(ansible, daemons.directory, size)
        took = {name: [] for name in contestants}
        for _ in range(rounds):
            for name, work in contestants.items():
                time.sleep(PAUSE_S)
                took[name].append(timed(work))
    figures = {f"{size} machines, median": median, "fastest": min, "slowest": max}
    return {
        name: {row: f"{figure(times):.2f} s" for row, figure in figures.items()}
        for name, times in took.items()
    }


if __name__ == "__main__":
    show(measure(*map(int, sys.argv[1:])))
