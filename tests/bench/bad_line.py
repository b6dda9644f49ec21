"""An edge machine behind a slow and distant line, on real TCP and TLS. Needs root.

    python tests/bench/bad_line.py [ROW...] [--of redis|npm] [--scuttled PATH] [--metered]

Three daemons are in a data centre, and a fourth is behind the line of `line.py`. Rows take minutes
and mostly wait, so run them side by side: each process makes its own network namespaces.
"""

import argparse
import itertools
import json
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from common import LONG_S, fleet, show
from line import CENTRE, Line, repeating
from support import commands
from support.namespaces import run
from support.waiting import until

KEYS_PER_MB = 5000  # roughly
DROP_EVERY_S = 20
NEVER_S = 1500  # over twice the time that the line needs for 20 MB
POLL_S = 1
WRITE_EVERY_S = 1 / 3
TTL_S = 5
FLAG_EVERY_S = 2
NEWCOMERS = 3
IMPORTS = 10
AT_ONCE = 2  # of these turns
SETTLE_S = 15  # before an import
IDLE_SETTLE_S = 120
IDLE_S = 600
MONTH_S = 30 * 24 * 3600


def devices(megabytes):
    """Return an inventory as JSON texts by key, always the same. An entry has 185 bytes."""
    chance = random.Random(1)
    inventory = {}
    for i in range(round(megabytes * KEYS_PER_MB)):
        device = {
            "id": f"{chance.getrandbits(128):032x}",
            "address": "10." + ".".join(str(chance.randrange(256)) for _ in range(3)),
            "firmware": f"4.{chance.randrange(9)}",
            "enabled": chance.random() < 0.9,
            "limit": chance.randrange(100_000),
            "owner": f"team-{chance.randrange(40)}",
            "updated": 1_700_000_000 + chance.randrange(10_000_000),
        }
        inventory[f"site/{i // 100}/device/{i}"] = json.dumps(device)
    return inventory


class Site:
    """A data centre, a line, and an edge machine that does not run yet. Subclasses also have

    load(keys)    writes these keys in the data centre
    join()        starts the edge machine
    held()        the number of those keys on the edge machine
    """

    def __init__(self, stack):
        self.stack = stack
        self.line = Line(stack)
        self.fleet = stack.enter_context(fleet())
        self.home = self.fleet.directory

    def start(self, machine, *command, **popen):
        process = self.stack.enter_context(subprocess.Popen([*machine.prefix, *command], **popen))
        self.stack.callback(process.kill)
        return process

    def file_of(self, keys):
        path = self.home / "keys.json"
        path.write_text(json.dumps(keys))
        return str(path)

    def gets(self, count):
        """Wait until the edge machine has so many keys. Returns False after NEVER_S."""
        end_s = time.monotonic() + NEVER_S
        while self.held() < count:
            if time.monotonic() > end_s:
                return False
            time.sleep(POLL_S)
        return True

    def finishes(self, count):
        """Wait for the keys, and then for the copies of them that are still on their way."""
        assert self.gets(count), f"only {self.held()} of {count} keys have arrived"
        until(self.line.is_quiet, "a quiet line", NEVER_S)


class Scuttled(Site):
    """Each daemon has a service, which is `lost` wherever its machine counts as dead."""

    def __init__(self, stack, *, metered=False):
        super().__init__(stack)
        self.metered = metered
        self.servers = []
        for number, address in enumerate(CENTRE):
            args = ["--listen", f"{address}:7960", "--advertise", f"{address}:7960"]
            self.servers.append(self._serve(f"server{number}", self.line.centre, args))
        for server in self.servers:
            server.cli("wait", "--peers", "2", "--synced", "--timeout", f"{LONG_S:g}s")
        self.writers = [stack.enter_context(server.client(LONG_S)) for server in self.servers]

    def _serve(self, name, machine, args, env=None):
        config = self.home / f"{name}.toml"
        config.write_text(
            '[cluster]\nkeep_deleted = "1s"\n'
            f'[[service]]\nname = "{name}"\nport = 80\ncheck = "true"\ninterval = "10m"\n'
        )
        args = [*args, "--config", str(config)]
        if self.servers:
            args += ["--join", self.servers[0].text("invite").strip()]
        return self.fleet.daemon(name, args=args, env=env, prefix=machine.prefix)

    def load(self, keys):
        self.servers[0].cli("import", self.file_of(keys))

    def join(self):
        self.servers[0].cli("wait", "--synced", "--timeout", f"{LONG_S:g}s")
        env = {"SCUTTLED_METERED": "true"} if self.metered else {}
        self.edge = self._serve("edge", self.line.edge, ["--listen", "0.0.0.0:7960"], env)
        self.reader = self.stack.enter_context(self.edge.client(LONG_S))
        if self.metered:
            settings = {row["key"] for row in self.reader.request("config")["settings"]}
            assert "gossip.metered" in settings, "this release has no setting for metered lines"

    def settle(self, seconds):
        """Join, and wait for the links and then for so many seconds."""
        self.join()
        peers = "1" if self.metered else "3"
        self.edge.cli("wait", "--peers", peers, "--synced", "--timeout", f"{LONG_S:g}s")
        time.sleep(seconds)

    def held(self):
        if not any(row["name"] == "default" for row in self.reader.request("status")["models"]):
            return 0
        parts = self.reader.stream("tally", model="default", pattern="site/", depth=1)
        return sum(keys for part in parts for _, keys in part)

    def collect_a_tombstone(self):
        """Give the model a floor, as in any cluster that has been in use."""
        self.writers[0].set("gone", "soon")
        self.writers[0].delete("gone")
        self.servers[0].cli("wait", "--synced", "--timeout", f"{LONG_S:g}s")
        until(
            lambda: not any(each.request("status")["tombstones"] for each in self.writers),
            "the collection",
            LONG_S,
            POLL_S,
        )

    def writing(self):
        """Return a block during which the servers take turns to set new keys with a TTL."""
        turns = enumerate(itertools.cycle(self.writers))

        def write():
            number, writer = next(turns)
            writer.set(f"session/{number}", "open", ttl=TTL_S)

        return repeating(write, WRITE_EVERY_S)

    @contextmanager
    def flags(self):
        """Set flags during the block. Afterwards, the list has the seconds that each has taken."""
        set_s, took_s = {}, []

        def set_flag():
            key = f"flag/{len(set_s)}"
            set_s[key] = time.monotonic()
            self.writers[0].set(key, "on")

        def watch(changes):
            for change in changes:
                took_s.append(time.monotonic() - set_s[change.key])

        with ThreadPoolExecutor(1) as pool, self.reader.watch("flag/") as changes:
            pool.submit(watch, changes)
            set_flag()
            with repeating(set_flag, FLAG_EVERY_S):
                yield took_s
            until(lambda: len(took_s) >= len(set_s), "the flags", NEVER_S)

    @contextmanager
    def deaths(self):
        """Watch all daemons. After the block, the list has (judge, machine) for each death."""
        seen, streams = [], {}
        for name, daemon in self.fleet.daemons.items():
            client = self.stack.enter_context(daemon.client(LONG_S))
            streams[name] = client.stream("services", live=True, follow=True)
        yield seen
        for judge, stream in streams.items():
            states = []
            while (part := stream.part(waits=False)) is not None:
                states += [(fields[1], fields[5]) for op, fields in part.rows if op == "set"]
            assert {machine for machine, _ in states} == set(streams), f"{judge} saw {states}"
            seen += [(judge, machine) for machine, state in states if state == "lost"]


class Redis(Site):
    """A primary and its replica, with default settings except that the primary accepts others."""

    def _serve(self, name, machine, *args):
        (self.home / name).mkdir()
        places = ("--dir", self.home / name, "--unixsocket", self.home / f"{name}.sock")
        self.start(machine, "redis-server", *places, *args, stdout=subprocess.DEVNULL)
        until((self.home / f"{name}.sock").exists, "redis")

    def _cli(self, name):
        return ["redis-cli", "-s", str(self.home / f"{name}.sock")]

    def load(self, keys):
        self._serve("primary", self.line.centre, "--protected-mode", "no")
        sets = "".join(f"SET {key} '{text}'\r\n" for key, text in keys.items())
        pipe = [*self._cli("primary"), "--pipe"]
        subprocess.run(pipe, input=sets.encode(), capture_output=True, check=True)

    def join(self):
        self._serve("replica", self.line.edge, "--replicaof", CENTRE[0], "6379")

    def held(self):
        answer = run(*self._cli("replica"), "dbsize")
        return 0 if answer.startswith("LOADING") else int(answer)


class Npm(Site):
    """Two Models of npm scuttlebutt. The one at the edge dials again whenever it is cut off."""

    def _serve(self, machine, *args):
        command = ["node", Path(__file__).with_name("npm_model.js"), CENTRE[0], *args]
        environ = {**os.environ, "NODE_PATH": str(self.home / "node_modules")}
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        return self.start(machine, *command, env=environ, bufsize=0, **pipes)

    def _count(self, process):
        process.stdin.write(b"\n")
        return int(process.stdout.readline())

    def load(self, keys):
        run("npm", "install", "--no-audit", "--prefix", str(self.home), "scuttlebutt@5.6.15")
        assert self._count(self._serve(self.line.centre, self.file_of(keys))) == len(keys)

    def join(self):
        self.edge = self._serve(self.line.edge)

    def held(self):
        return self._count(self.edge)


@contextmanager
def running(kind):
    with ExitStack() as stack:
        site = kind(stack)
        yield site
        print(f"the host delayed a packet by at most {site.line.late_s:.2f} s", file=sys.stderr)


def in_turns(measure, turns):
    with ThreadPoolExecutor(AT_ONCE) as pool:
        return list(pool.map(lambda _: measure(), range(turns)))


def cell(figures, unit, digits):
    low, middle, high = (f"{pick(figures):.{digits}f}" for pick in (min, median, max))
    return f"{middle} {unit} ({low}-{high})"


def catch_up_with_drops(kind, *, writes=False):
    keys = devices(20)
    with running(kind) as site:
        site.load(keys)
        if isinstance(site, Scuttled):
            site.collect_a_tombstone()
        if writes:
            site.stack.enter_context(site.writing())
            time.sleep(SETTLE_S)  # until keys expire
        site.join()
        began_s = time.monotonic()
        with repeating(site.line.drop, DROP_EVERY_S):
            has_all = site.gets(len(keys))
            took_s = time.monotonic() - began_s
        assert site.line.connections_dropped, "`ss --kill` does not work with this kernel"
        result = f"{took_s:,.0f} s" if has_all else f"never ({site.held():,} keys)"
        row = "... under writes with TTLs" if writes else "20 MB, a drop every 20 s"
        return {row: f"{result}, {site.line.bytes / 1e6:.1f} MB"}


def newcomer(kind):
    keys = devices(1)

    def megabytes():
        with running(kind) as site:
            site.load(keys)
            site.join()
            site.finishes(len(keys))
            return site.line.bytes / 1e6

    return {"bytes for 1 MB, as a newcomer": cell(in_turns(megabytes, NEWCOMERS), "MB", 2)}


class Import(NamedTuple):
    megabytes: float
    flags_s: list[float]
    deaths: list[tuple[str, str]]


def imports(kind):
    keys = devices(1)

    def one_import():
        with running(kind) as site:
            site.settle(SETTLE_S)
            before = site.line.bytes
            with site.deaths() as deaths:
                site.load(keys)
                with site.flags() as flags_s:
                    site.gets(len(keys))
                site.finishes(len(keys))
            done = Import((site.line.bytes - before) / 1e6, flags_s, deaths)
            print(f"{done.megabytes:.2f} MB, deaths as (judge, machine): {deaths}", file=sys.stderr)
            return done

    turns = in_turns(one_import, IMPORTS)
    return {
        "bytes for 1 MB, as an import": cell([turn.megabytes for turn in turns], "MB", 2),
        "... a flag meanwhile takes": cell([s for turn in turns for s in turn.flags_s], "s", 1),
        "... imports with a false death": f"{sum(bool(t.deaths) for t in turns)} of {IMPORTS}",
    }


def idle(kind):
    with running(kind) as site:
        site.load(devices(0.2))
        site.settle(IDLE_SETTLE_S)
        before = site.line.bytes
        time.sleep(IDLE_S)
        megabytes = (site.line.bytes - before) / IDLE_S * MONTH_S / 1e6
        with site.flags() as flags_s:  # a line without a link would be cheap, too
            pass
        return {
            "an idle month": f"{megabytes:,.0f} MB",
            "... a flag then takes": f"{flags_s[0]:.1f} s",
        }


ROWS = {
    "drops": catch_up_with_drops,
    "writes": partial(catch_up_with_drops, writes=True),
    "newcomer": newcomer,
    "import": imports,
    "idle": idle,
}
ROWS_OF_OTHERS = ("drops", "newcomer")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"{', '.join(ROWS)}; by default all")
    parser.add_argument("--of", choices=["scuttled", "redis", "npm"], default="scuttled")
    parser.add_argument("--scuttled", default=commands.SCUTTLED, help="the executable to measure")
    parser.add_argument("--metered", action="store_true", help="set it on the edge machine")
    options = parser.parse_args()
    known = ROWS if options.of == "scuttled" else ROWS_OF_OTHERS
    if unknown := [row for row in options.rows if row not in known]:
        parser.error(f"no row {unknown[0]!r} for {options.of} (allowed: {', '.join(known)})")

    commands.SCUTTLED = options.scuttled  # for all daemons and commands of a fleet
    kinds = {"scuttled": partial(Scuttled, metered=options.metered), "redis": Redis, "npm": Npm}
    figures = {}
    for row in options.rows or known:
        figures |= ROWS[row](kinds[options.of])
    show({options.of + ", metered" * options.metered: figures})


if __name__ == "__main__":
    main()
