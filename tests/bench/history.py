"""What the history costs writers, and how long a large undo takes.

    python tests/bench/history.py [CHECKOUT]

A daemon with a history takes turns with one that has none, or that runs the code in CHECKOUT.
"""

import sys
import time
from collections import defaultdict
from statistics import median

from common import LONG_S, cpu_s, fill, fleet, key, show, timed, value, wait
from pauses import probed

ROUNDS = 12
SINGLE = 400  # writes in a turn
PIPELINED = 100_000  # long enough to include the recording, which runs once a second
KEYS = 100_000


def pipelined(client, model, turn):
    fields = {"model": model, "kind": "text", "value": value(turn).encode()}
    for _ in client.pipeline(("set", {"key": key(i), **fields}) for i in range(PIPELINED)):
        pass


def compare(daemons, without):
    both = {"with": daemons.daemon("with"), "without": daemons.daemon("without", env=without)}
    took = defaultdict(lambda: defaultdict(list))
    for daemon in both.values():
        fill(daemon, PIPELINED)
    for turn in range(ROUNDS):
        for name, daemon in sorted(both.items(), reverse=turn % 2):
            with daemon.client(LONG_S) as client:
                old, new = range(SINGLE), range(KEYS + turn * SINGLE, KEYS + (turn + 1) * SINGLE)
                for what, keys in (("single overwrite", old), ("single new key", new)):
                    times = [timed(client.set, key(i), value(turn)) for i in keys]
                    took[what][name].append(median(times))
                before_s = cpu_s(daemon.pid)
                seconds = timed(pipelined, client, "default", turn)
                took["pipelined overwrite"][name].append(seconds / PIPELINED)
            time.sleep(2.5)  # until it has saved everything
            took["... its CPU time"][name].append((cpu_s(daemon.pid) - before_s) / PIPELINED)
    columns = defaultdict(dict)
    for what, times in took.items():
        ratios = sorted(a / b for a, b in zip(times["with"], times["without"], strict=True))
        for name in both:
            columns[name][what] = f"{median(times[name]) * 1e6:.1f} us"
        columns["ratio"][what] = f"{median(ratios):.2f} ({ratios[0]:.2f}-{ratios[-1]:.2f})"
    show(columns)

    full = both["with"]
    size = (full.data / "history.db").stat().st_size
    times = [timed(lambda: full.ask("history", pattern=key(7))) for _ in range(20)]
    print(f"history of one key, in {size / 1e6:.0f} MB: at most {max(times) * 1000:.0f} ms")
    for daemon in both.values():
        daemon.stop()


def undo(daemons):
    a, b, c = daemons.mesh("a", "b", "c")

    def all_have(count):
        wait("keys", lambda: all(d.ask("model_info")["keys"] == count for d in (a, b, c)))

    fill(a, KEYS)
    all_have(KEYS)
    before = {name: entry[:2] for name, entry in a.state().items()}
    moment = a.ask("history", limit=0)["rev"]
    with probed("del --prefix", a, b, c):
        a.cli("del", "--prefix", "", "--yes")
    a.kill9()
    a.start().wait("--peers", "2")
    all_have(0)
    with probed("undo, until all have the keys", a, b, c):
        a.cli("undo", "--to", moment, "--yes")
        all_have(KEYS)
    for daemon in (a, b, c):
        assert {name: entry[:2] for name, entry in daemon.state().items()} == before


def main():
    without = {"PYTHONPATH": sys.argv[1]} if sys.argv[1:] else {"SCUTTLED_HISTORY_KEEP": "0"}
    with fleet() as daemons:
        compare(daemons, without)
        undo(daemons)


if __name__ == "__main__":
    main()
