"""Which tests run, and how: see tests/README.md.

Files below tests/system have the marker `system`, and those in SLOW the marker `slow`. They run if
`-m` or a path names them, and tests marked `long` only if `-m` names them. Without a path the tests
run on all cores.
"""

import inspect
import math
import os
import signal
import sys
from pathlib import Path

import pytest
import trio
import trio.testing
from hypothesis import settings
from support import hints
from support.waiting import PATIENCE_S

from scuttled.__main__ import RECURSION_LIMIT

SYSTEM = Path(__file__).parent / "system"
# Large clusters, and days of virtual time.
SLOW = {
    Path(__file__).parent / name
    for name in """
        simulation/test_fleets.py simulation/test_runs.py simulation/test_trials.py
        virtual/test_clusters.py virtual/test_failure_detector.py virtual/test_services.py
        virtual/test_wrong_clocks.py
    """.split()
}

# With this set, each of the many programs that tests start would compile scuttled again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Commands and daemons run in this process, without their entry point.
sys.setrecursionlimit(RECURSION_LIMIT)

# A shell ignores SIGINT for what it starts with `&`, and nohup ignores SIGHUP. All processes that
# the tests start would inherit that. A signal with a handler is back at its default in them.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)  # that shell ignores it, too
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda number, frame: None)

# `--hypothesis-profile long` draws other examples each time, and prints how to repeat a failure.
settings.register_profile("quick", deadline=None, derandomize=True, max_examples=20)
settings.register_profile("long", deadline=None, max_examples=500, print_blob=True)
settings.load_profile("quick")

hints.collect()


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config):
    """Runs before pytest-xdist reads these options, and once more in each of its workers."""
    option = config.option
    names_tests = config.args_source is pytest.Config.ArgsSource.ARGS
    wanted = [option.markexpr] if option.markexpr else []
    if not wanted and not names_tests:
        wanted.append("not system and not slow")
    if "long" not in option.markexpr:
        wanted.append("not long")
    option.markexpr = " and ".join(f"({each})" for each in wanted)
    if hasattr(config, "workerinput"):
        return
    if not names_tests and option.numprocesses is None and not option.usepdb:
        option.numprocesses = "auto"
    if option.numprocesses:
        option.dist = "loadfile"  # tests of a file may share a daemon


def pytest_configure(config):
    if hasattr(config, "workerinput"):  # the path of a Unix socket has at most 107 bytes
        config.option.basetemp = config.option.basetemp.replace("popen-gw", "")


def pytest_itemcollected(item):
    if SYSTEM in item.path.parents:
        item.add_marker("system")
    if item.path in SLOW:
        item.add_marker("slow")


@pytest.fixture(autouse=True)
def valid_hints():
    """Fail a test that has provoked a hint with an invalid command. Other fixtures end first."""
    yield
    hints.check()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run an `async def` test under trio, with a clock that jumps to the next event.

    With the marker `sockets` the clock is real, since virtual time does not wait for sockets.
    """
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}
    is_real = pyfuncitem.get_closest_marker("sockets") is not None

    async def run():
        with trio.fail_after(PATIENCE_S if is_real else math.inf):
            await pyfuncitem.obj(**arguments)

    trio.run(run, clock=None if is_real else trio.testing.MockClock(autojump_threshold=0))
    return True
