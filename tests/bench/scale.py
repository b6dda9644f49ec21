"""What a cluster costs that grows beyond one machine: `python tests/bench/scale.py [SIZE...]`.

Whole daemons in this process and in virtual time: see tests/support/virtual_fleet.py. A hundred
nodes take some minutes, a thousand some hours and 2 GB. `cluster.py` has real processes.
"""

import statistics
import sys
import tempfile
import time
from pathlib import Path

from common import LONG_S, show
from support.virtual_fleet import VirtualFleet
from support.waiting import until

from scuttled.simulation import world

DELAY_S = 0.002  # of bytes, at most
SETTLE_S = 20.0  # for links to be found
SETTLING = 30  # writes, by which it is found out which links bring news
IDLE_S = 60.0  # as long as it takes until each node has looked for parted halves once
WRITES = 10
REMOVED_CLOSING_S = 120.0
REST_S = 15.0  # until the verdicts of nodes that came back are no longer doubted
JOINING = 100
KILLED = 0.3


def seconds_until(holds, what):
    began_s = time.monotonic()
    until(holds, what, LONG_S, DELAY_S / 4)
    return time.monotonic() - began_s


def write(nodes, writer):
    """Set a key. Returns the seconds until half of the nodes have it, and until all have it."""
    value = f"{time.monotonic():032}".encode()
    with writer.client() as client:
        client.set("k", value)

    def have_it(share):
        found = (daemon.node.models["default"].lookup(b"k") for daemon in nodes)
        return sum(row is not None and row.payload == value for row in found) >= share * len(nodes)

    half_s = seconds_until(lambda: have_it(0.5), "half of the nodes to have it")
    all_s = half_s + seconds_until(lambda: have_it(1), "all nodes to have it")
    time.sleep(1)  # until all was acknowledged
    return half_s, all_s


def sent(nodes):
    """Return the updates and bytes that all nodes have sent so far."""
    rows = [daemon.ask("status") for daemon in nodes]
    return [sum(row[field] for row in rows) for field in ("updates_out", "bytes_out")]


def cost(nodes):
    """Of a write, and of doing nothing."""
    for number in range(SETTLING):
        write(nodes, nodes[number % len(nodes)])
    before, began_s = sent(nodes), time.monotonic()
    took = [write(nodes, nodes[-number % len(nodes)]) for number in range(WRITES)]
    after, took_s = sent(nodes), time.monotonic() - began_s
    time.sleep(IDLE_S)
    idle = (sent(nodes)[1] - after[1]) / IDLE_S
    updates, size = (now - then for now, then in zip(after, before, strict=True))
    return {
        "a write is at half of all nodes after": f"{statistics.median_low(took)[0] * 1000:.0f} ms",
        "... and at all, at the latest": f"{max(all_s for _, all_s in took) * 1000:.0f} ms",
        "copies of it that a node receives": f"{updates / WRITES / (len(nodes) - 1):.2f}",
        "bytes that a node sends for it": f"{(size - idle * took_s) / WRITES / len(nodes):.0f} B",
        "bytes that an idle node sends": f"{idle / len(nodes):.0f} B/s",
        "links of a node": f"{statistics.fmean(len(daemon.node.links) for daemon in nodes):.1f}",
    }


def partition(fleet, nodes):
    half, other = nodes[::2], nodes[1::2]
    ways = [way for daemon in half for way in fleet.ways(daemon, *other)]
    for way in ways:
        way.block()
    time.sleep(REMOVED_CLOSING_S)
    for side in (half, other):
        write(side, side[0])
    for way in ways:
        way.unblock()
    one_s = seconds_until(fleet.is_agreed, "the halves hold the same")
    known_s = seconds_until(lambda: not any(d.missed() for d in nodes), "none is taken for down")
    time.sleep(REST_S)
    return {
        "halves parted for 120 s are equal again after": f"{one_s:.1f} s",
        "... and no live node is thought down after": f"{one_s + known_s:.1f} s",
    }


def death(nodes):
    """Kill some, but not the one by which all others join."""
    dead = nodes[1 : 1 + round(KILLED * len(nodes))]
    for daemon in dead:
        daemon.kill9()
    left = [daemon for daemon in nodes if daemon.is_running]
    _, written_s = write(left, nodes[0])
    names = {daemon.name for daemon in dead}
    known_s = seconds_until(lambda: all(d.missed() == names for d in left), "all know the dead")
    return {
        "30 % die: a write is at all others after": f"{written_s * 1000:.0f} ms",
        "... and all know which are down after": f"{1 + known_s:.1f} s",
    }


def measure(size):
    with tempfile.TemporaryDirectory() as home, VirtualFleet(Path(home), last_words=False) as fleet:
        fleet.network.delay_s = DELAY_S
        nodes = fleet.cluster(size)
        time.sleep(SETTLE_S)
        figures = cost(nodes) | partition(fleet, nodes) | death(nodes)
        began_s = time.monotonic()
        fleet.cluster(JOINING)
        took_s = time.monotonic() - began_s
        return figures | {"100 join by one address: all have everything after": f"{took_s:.2f} s"}


if __name__ == "__main__":
    world.STEP_S = DELAY_S / 8  # time passes in steps, by default of 4 ms
    columns = {}
    for number in map(int, sys.argv[1:] or (10, 100)):
        columns[f"{number:,} nodes"] = measure(number)
        print(columns, file=sys.stderr)
    show(columns)
