"""Breaks the code one line at a time and checks whether a test fails. Run by hand:

    python tests/mutation/run.py --count 200 --seed 25
    python tests/mutation/run.py --only protocol/session.py --count 20
    python tests/mutation/run.py --named                    # breaks that once survived

One process collects the tests and never runs any. For each broken line it forks another, which
replaces the code of the functions that have the line, and runs the tests that reach the line: the
quickest first, up to the first failure. To learn which these are, all tests run once before.

Only functions can get other code after the import, so no line outside of them is picked. Programs
that a test starts run the unbroken code: a line that only they run counts as unreached.

Each line that survives is printed with what it became. It needs a test, or an entry in EQUAL if
the two cannot be told apart. Exit 1 if any survived or was unreached.
"""

import argparse
import ast
import builtins
import gc
import importlib
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections import Counter, defaultdict
from functools import cache
from itertools import islice
from pathlib import Path
from types import CodeType, FunctionType
from typing import NamedTuple

import pytest
from breaks import Break, breaks_of
from known import EQUAL, NAMED

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "scuttled"
# These check or show the product.
NOT_TRIED = ("simulation/", "paper/", "cli/commands/demo", "cli/commands/simulate")
PROCESSORS = len(os.sched_getaffinity(0))
SURVIVED, KILLED, HUNG = range(3)  # exit codes of a process that ran tests


# --- broken lines ---


class Trial(NamedTuple):
    """A broken line, and the code that some functions get by it."""

    file: str
    line: int
    was: str
    became: str
    codes: list[tuple[FunctionType, CodeType]]


def picked(only, seed):
    """Yield (file, Break), by file in turn, so that a long file does not take all.

    A change to one file leaves the order within all others as it was.
    """
    by_file = {}
    for path in sorted(SOURCE.rglob("*.py")):
        file = path.relative_to(SOURCE).as_posix()
        if only in file and not file.startswith(NOT_TRIED):
            found = [(file, each) for each in breaks_of(path.read_bytes())]
            random.Random(f"{seed} {file}").shuffle(found)
            by_file[random.Random(f"{seed} {file}").random()] = found
    while any(by_file.values()):
        yield from (by_file[at].pop() for at in sorted(by_file) if by_file[at])


def named():
    """Yield (file, Break) for NAMED. Raises SystemExit if one is not in its file exactly once."""
    for file, was, became in NAMED:
        source = (SOURCE / file).read_bytes()
        if source.count(was.encode()) != 1:
            sys.exit(f"{file} has {source.count(was.encode())} times: {was}")
        start = source.index(was.encode())
        line = source.count(b"\n", 0, start) + 1
        yield file, Break(line, start, start + len(was.encode()), became)


def trials(breaks):
    """Yield a Trial for each of the breaks that is within a function."""
    for file, each in breaks:
        source = (SOURCE / file).read_bytes()
        broken = each.apply(source)
        if codes := changed(file, broken):
            was, became = (
                text.decode().splitlines()[each.line - 1].partition("  #")[0].strip()
                for text in (source, broken)
            )
            yield Trial(file, each.line, was, became, codes)


@cache
def functions():
    """All functions of the product, by the path of their file."""
    for path in SOURCE.rglob("*.py"):
        importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
    found = defaultdict(list)
    for each in gc.get_objects():
        if isinstance(each, FunctionType):
            found[each.__code__.co_filename].append(each)
    return found


def changed(file, source):
    """The functions of a file whose code is another in `source`, a text or a tree, with that."""
    path = str(SOURCE / file)
    within = [compile(source, path, "exec")]
    for code in within:
        within += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
    codes = {(code.co_qualname, code.co_firstlineno): code for code in within}
    found = []
    for function in functions()[path]:
        old = function.__code__
        new = codes.get((old.co_qualname, old.co_firstlineno), old)
        if new != old and new.co_freevars == old.co_freevars:  # else Python refuses the code
            found.append((function, new))
    return found


def with_probes(file, lines):
    """The tree of a file, with a call of the probe before the statement of each line."""
    tree = ast.parse((SOURCE / file).read_bytes())
    probes = defaultdict(list)
    for line in lines:
        for node in ast.walk(tree):
            if isinstance(node, ast.stmt) and node.lineno <= line <= node.end_lineno:
                innermost = node
        probes[innermost] += ast.parse(f"_mutation_probe(({file!r}, {line}))").body
    for node in ast.walk(tree):
        for body in vars(node).values():
            if isinstance(body, list):
                body[:] = [each for old in body for each in (*probes.get(old, ()), old)]
    return tree


# --- tests ---


class Tests:
    """A pytest plugin that tries broken lines instead of running the tests."""

    def __init__(self, breaks, count):
        self.breaks = breaks
        self.count = count
        self.outcomes = Counter()
        self.outcome = SURVIVED  # of the test that runs

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        chosen = list(islice(trials(self.breaks), self.count))
        gc.freeze()  # a search for garbage would copy all memory in each process
        tests = self.reaching(session.items, chosen)

        def attempt(trial):
            for function, code in trial.codes:
                function.__code__ = code
            for seconds, number in sorted(tests[trial.file, trial.line]):
                if outcome := self.run(session.items[number], 30 + 20 * seconds):
                    return outcome
            return SURVIVED

        for trial, code in forked(attempt, chosen):
            outcome = {SURVIVED: "survived", HUNG: "hung"}.get(code, "killed")
            if not tests[trial.file, trial.line]:
                outcome = "unreached"
            elif code == SURVIVED and (trial.file, trial.was, trial.became) in EQUAL:
                outcome = "equal"
            self.outcomes[outcome] += 1
            where = f"{trial.file}:{trial.line}"
            print(f"{outcome:9} {where}: {trial.was}  ->  {trial.became}", flush=True)
        return True

    def reaching(self, items, chosen):
        """Run all tests on the unbroken code. Returns {(file, line): [(seconds, test)]}."""
        lines = defaultdict(set)
        for trial in chosen:
            lines[trial.file].add(trial.line)
        codes = [each for file in lines for each in changed(file, with_probes(file, lines[file]))]

        def measure(numbers):
            hits = set()
            builtins._mutation_probe = hits.add
            for function, code in codes:
                function.__code__ = code
            for number in numbers:
                hits.clear()
                began = time.monotonic()
                if self.run(items[number], 600) == SURVIVED:
                    row = [number, time.monotonic() - began, [*hits]]
                    log.write(json.dumps(row).encode() + b"\n")
            return SURVIVED

        began = time.monotonic()
        with tempfile.TemporaryFile("a+b", buffering=0) as log:
            for _ in forked(measure, [range(part, len(items), 20) for part in range(20)]):
                pass
            log.seek(0)
            rows = [json.loads(row) for row in log]
        print(f"{len(rows)} of {len(items)} tests pass, in {time.monotonic() - began:.0f} s")
        for number in {*range(len(items))} - {row[0] for row in rows}:
            print(f"left out, since it fails on the unbroken code: {items[number].nodeid}")
        found = defaultdict(list)
        for number, seconds, hits in rows:
            for file, line in hits:
                found[file, line].append((seconds, number))
        return found

    def run(self, test, limit_s):
        """Run a test in this process. Returns SURVIVED if it passes."""

        def late(*_):
            self.outcome = HUNG
            pytest.fail("takes too long")

        self.outcome = SURVIVED
        signal.signal(signal.SIGALRM, late)
        signal.setitimer(signal.ITIMER_REAL, limit_s, 10)  # repeated, if the test ignores it
        test.config.hook.pytest_runtest_protocol(item=test, nextitem=None)
        signal.setitimer(signal.ITIMER_REAL, 0)
        return self.outcome

    def pytest_runtest_logreport(self, report):
        if report.failed and self.outcome == SURVIVED:
            self.outcome = KILLED


def forked(run, tasks):
    """Call run(task) in a process for each task, on all processors. Yield (task, exit code)."""
    running, tasks = {}, iter(tasks)
    try:
        while True:
            for task in islice(tasks, PROCESSORS - len(running)):
                pid = os.fork()
                if pid == 0:
                    run_and_exit(run, task)
                running[pid] = task
            if not running:
                return
            # What its tests left running has its group. The group exists until waitpid.
            pid = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT).si_pid
            os.killpg(pid, signal.SIGKILL)
            code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
            yield running.pop(pid), code
    finally:
        for pid in running:
            os.kill(pid, signal.SIGALRM)  # ends the test, with its cleanup
            os.waitpid(pid, 0)


def run_and_exit(run, task):
    """Exit with what run(task) returns. Everything it writes by default is removed."""
    code = KILLED
    try:
        os.setsid()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        for stream in range(3):
            os.dup2(os.open(os.devnull, os.O_RDWR), stream)
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as place:
            os.chdir(place)
            tempfile.tempdir = place
            os.environ.update(HOME=place, TMPDIR=place, HYPOTHESIS_STORAGE_DIRECTORY=place)
            code = run(task)
    finally:
        os._exit(code)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--count", type=int, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", default="", metavar="PART", help="part of a file's name")
    parser.add_argument("--named", action="store_true", help="the breaks that once survived")
    parser.add_argument(
        "tests", nargs="*", help="what pytest runs; without them all but system tests"
    )
    given = parser.parse_args()
    tests = Tests(list(named()) if given.named else picked(given.only, given.seed), given.count)
    os.chdir(ROOT)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # as Ctrl-C: `forked` cleans up
    # The folder of `tmp_path` is in that of each process. Its usual name is too long for sockets.
    options = ["-qqs", "-n0", "-pno:cacheprovider", "--basetemp=/proc/self/cwd/t"]
    with tempfile.TemporaryDirectory(prefix="broken-") as tempfile.tempdir:
        code = pytest.main([*options, *(given.tests or ["-m", "not system"])], plugins=[tests])
    if code != 0:
        return code
    caught = tests.outcomes["killed"] + tests.outcomes["hung"]
    total = tests.outcomes.total() - tests.outcomes["equal"]
    print(f"{dict(tests.outcomes)}: {caught} of {total} caught")
    return 0 if caught == total else 1


if __name__ == "__main__":
    sys.exit(main())
