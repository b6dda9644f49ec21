"""A million keys: how long a daemon takes to start, and the longest pauses of its event loop.

    python tests/bench/pauses.py [KEYS]

They follow from the longest answer to a `get` that is repeated all the time. Nothing here is a
test.
"""

import sys
import time
from contextlib import ExitStack, contextmanager

from common import asking, fill, fleet, key, timed, value, wait


@contextmanager
def probed(what, *daemons):
    """Print the longest answer of each daemon meanwhile, and the usual one."""
    began = time.perf_counter()
    with ExitStack() as stack:
        probe = {"model": "probe", "key": "k"}
        for daemon in daemons:
            daemon.ask("set", kind="text", value=b"v", **probe)
        took = [stack.enter_context(asking(daemon, "get", **probe)) for daemon in daemons]
        yield
    print(f"{what:34} {time.perf_counter() - began:7.2f} s", end="")
    for daemon, answers_ms in zip(daemons, map(sorted, took), strict=True):
        longest, usual = answers_ms[-1], answers_ms[len(answers_ms) // 2]
        print(f"   {daemon.name}: longest {longest:7.1f} ms, usual {usual:5.2f} ms", end="")
    print("   (aim 50 ms)", flush=True)


def join(daemon, other):
    daemon.ask("join", addresses=[other.address])


def holds(daemon, n):
    """Wait until it has so many keys."""
    wait(f"{n} keys", lambda: daemon.ask("model_info", model="default")["keys"] >= n)


def has_saved(daemon):
    wait("storage", lambda: daemon.ask("status")["storage"]["unsaved"] == 0)


def leave(daemon):
    """Stop it, after it has notified the others."""
    daemon.ask("leave")
    daemon.ended()


def measure(n, a, b, c):
    fill(a, n)
    has_saved(a)
    leave(a)
    print(f"start with {n:,} keys {timed(a.start):.2f} s")
    print(f"database {a.ask('status')['storage']['bytes'] / n:.1f} bytes a key")
    with probed("at rest", a):
        time.sleep(2)
    with probed("catching up", a, b):
        join(b, a)
        holds(b, n)
    join(c, a)
    holds(c, n)
    a.wait("--synced")
    for round_ in ("first", "second"):
        with probed(f"verify, {round_} time", a, b):
            found = a.ask("verify", wait_ms=60_000)["findings"]
        assert {finding["state"] for finding in found} <= {"same", "behind"}, found
    with probed("writes, checkpoints", a, b), a.client() as client:
        for _ in client.pipeline(small_loads(n)):
            pass
    c.wait("--synced")
    leave(c)
    time.sleep(6)  # until it is forgotten
    a.ask("del", model="default", keys=[key(0)])
    wait("the deletion to be forgotten", lambda: a.ask("status")["deleted"]["count"] == 0)
    c.start()
    c.ask("set", model="default", key="mine", kind="text", value=b"v")
    with probed("join", a, c):
        join(c, a)
        wait("the join", lambda: c.ask("status")["resets"])
        has_saved(c)
        time.sleep(0.5)
    print(c.ask("status")["resets"][0]["words"])


def small_loads(n):
    """Yield requests with twenty keys each, all over the model."""
    for first in range(0, 400_000, 20):
        those = [(first + i) * 7919 % n for i in range(20)]
        pairs = [x for i in those for x in (key(i), value(i + first))]
        yield "load", {"model": "default", "kind": "text", "pairs": pairs}


if __name__ == "__main__":
    env = {"SCUTTLED_KEEP_DELETED": "100ms", "SCUTTLED_FORGET_AFTER": "5s"}
    with fleet() as daemons:
        number = int(sys.argv[1]) if len(sys.argv) > 1 else 1_000_000
        measure(number, *(daemons.daemon(name, env=env) for name in "abc"))
