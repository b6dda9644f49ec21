"""What scuttled costs beside others, and how that grows: `python tests/bench`.

Real processes on this machine. Machines are noisy, so all are measured in turn, several rounds of
it, and only the ratios of the medians hold elsewhere. Programs that are not installed are left out.
docs/internals/performance.md has the latest answer.

Single writes are sensitive to cold caches: putting a key into a map takes 13 us on a busy
processor, 20 to 40 us after 1 ms of sleep, and 130 us after 5 ms.
"""

import argparse
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from common import cpu_s, memory_bytes, one_core, show, timed, wait
from contestants import CONTESTANTS, missing
from growth import draw, measure_growth

WRITES = 2000  # one by one
TURN = 200  # of these, before the next contestant writes
KEYS = 100_000
STARTS = 15  # of a command


def latencies_us(contestants, follow="follow"):
    """Return the median time from a write on A until a watcher on B has it, by contestant.

    The speed of a machine changes within seconds, so all run at once and take short turns.
    """
    took = defaultdict(list)
    with ExitStack() as running:
        pairs = {name: running.enter_context(each()) for name, each in contestants.items()}
        for pair in pairs.values():
            pair.link()
        arrives = {name: getattr(pair, follow, pair.follow)() for name, pair in pairs.items()}

        def write(name, i):
            pairs[name].write(i)
            arrives[name](i)

        for first in range(0, WRITES, TURN):
            for name in pairs:
                took[name] += [timed(write, name, i) for i in range(first, first + TURN)]
    return {name: median(times) * 1e6 for name, times in took.items()}


def measure_single_writes(contestants):
    """Yield the name of each figure, and its value by contestant."""
    what = "set on A, until B's watcher has it"
    yield what, latencies_us(contestants, "follow_unsaved")
    yield "... once B has saved it", latencies_us(contestants)
    with one_core():
        yield "... on one core", latencies_us(contestants)


def until_all_are_there_s(pair, work, *args):
    """Return the seconds from the beginning of `work` until B has all keys."""

    def work_and_wait():
        work(*args)
        wait("all keys", lambda: pair.held() >= KEYS)

    return timed(work_and_wait)


def measure(contestant):
    """Yield each figure with its name and its unit."""
    with contestant() as pair:
        pair.link()
        before = [cpu_s(pid) for pid in pair.pids()]
        took_s = until_all_are_there_s(pair, pair.write_all, KEYS)
        yield "pipelined sets, until B has them", "/s", KEYS / took_s
        for name, pid, was_s in zip("AB", pair.pids(), before, strict=True):
            yield f"CPU time of a pipelined set, {name}", "us", (cpu_s(pid) - was_s) / KEYS * 1e6

    with contestant() as pair:
        pair.link()
        took_s = until_all_are_there_s(pair, pair.load, KEYS)
        yield "loaded keys, until B has them", "/s", KEYS / took_s

    with contestant() as pair:
        empty = [memory_bytes(pid) for pid in pair.pids()]
        pair.load(KEYS)
        yield "catching up on 100,000 keys", "ms", until_all_are_there_s(pair, pair.link) * 1e3
        for name, pid, was in zip("AB", pair.pids(), empty, strict=True):
            yield f"memory of a key, {name}", "B", (memory_bytes(pid) - was) / KEYS
        yield "memory of a process without keys", "MB", empty[0] / 1e6
        if command := pair.get_command():
            took = [
                timed(lambda: subprocess.run(command, capture_output=True)) for _ in range(STARTS)
            ]
            yield "get, on the command line", "ms", median(took) * 1e3


def compare(rounds):
    """Print medians and ranges of all that are installed."""
    found = {}
    for name, contestant in CONTESTANTS.items():
        if lacking := missing(contestant):
            print(f"{name}: left out, not installed: {', '.join(lacking)}", file=sys.stderr)
        else:
            found[name] = defaultdict(list)
    names = list(found)
    for number in range(rounds):
        for what, figures in measure_single_writes({name: CONTESTANTS[name] for name in names}):
            for name, figure in figures.items():
                found[name][what, "us"].append(figure)
        for name in names:
            print(f"round {number + 1} of {rounds}: {name}", file=sys.stderr, flush=True)
            for what, unit, figure in measure(CONTESTANTS[name]):
                found[name][what, unit].append(figure)
        names.append(names.pop(0))  # another order each time
    show({
        name: {what: cell(figures, unit) for (what, unit), figures in rows.items()}
        for name, rows in found.items()
    })  # fmt: skip


def cell(figures, unit):
    low, middle, high = (short(f(figures)) for f in (min, median, max))
    between = f" ({low}-{high})" if len(figures) > 1 else ""
    return f"{middle} {unit}{between}".replace(" /s", "/s")


def short(number):
    if number >= 10_000:
        return f"{number / 1000:.0f}k"
    return f"{number:,.0f}" if number >= 100 else f"{number:.3g}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", nargs="?", choices=["table", "growth"], help="by default both")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--plot", type=Path, help="draw how it grows, as .svg or .png")
    options = parser.parse_args()
    if options.what != "growth":
        compare(options.rounds)
    if options.what != "table":
        found = measure_growth()
        if options.plot is not None:
            draw(found, options.plot)


if __name__ == "__main__":
    main()
