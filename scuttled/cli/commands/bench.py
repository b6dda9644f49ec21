"""`scuttled bench`: measures the speed of this daemon and its cluster, in a temporary model.

The figures are those that a Python client sees. They include the client's own work, about 50
microseconds for each request.
"""

import os
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Any

from scuttled.api.limits import VALUE_BYTES_MAX
from scuttled.api.rows import ChangeRow
from scuttled.api.verbs import loads
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import command, lifetime, option
from scuttled.cli.progress import Progress
from scuttled.client.client import BATCHES, TIMEOUT_S, Client, Fields
from scuttled.errors import Refused, ScuttledError, Unavailable
from scuttled.util.units import counted, format_bytes, format_duration

# --- figures ---

_LATENCIES = {"p50_ms": 0.5, "p95_ms": 0.95, "p99_ms": 0.99, "max_ms": 1.0}
_FORMATS = {"count": ",", "seconds": ".3f", "per_s": ",.0f", **dict.fromkeys(_LATENCIES, ".2f")}


def figures(
    what: str, count: int, total_s: float, latencies_s: Sequence[float] = ()
) -> dict[str, Any]:
    """Return a row of results: the rate of `count` operations, and their latencies.

    `latencies_s` has the latency of each operation. If it is empty, the percentiles are None.
    """
    times = sorted(latencies_s)
    return {
        "what": what,
        "count": count,
        "seconds": round(total_s, 4),
        "per_s": round(count / total_s, 1) if total_s else None,
        **{
            name: round(times[ceil(quantile * len(times)) - 1] * 1000, 3) if times else None
            for name, quantile in _LATENCIES.items()
        },
    }


def show_figures(invocation: Invocation, size: int, *results: dict[str, Any]) -> None:
    """Print the results. `size` is that of a value in bytes, and is part of the JSON only."""

    def cell(name: str) -> Callable[[dict[str, Any]], str]:
        return lambda row: "-" if row[name] is None else f"{row[name]:{_FORMATS.get(name, '')}}"

    names = ["what", *_FORMATS]
    invocation.show(
        results,
        {name.upper().replace("_", " "): cell(name) for name in names},
        " ".join(names),
        fields=lambda row: {"size": size, **row},
    )


# --- one run: its model, its work, and its measurements ---

_CONFIRM_ABOVE_BYTES = 32_000_000  # total size of all values


@dataclass(frozen=True, slots=True)
class Run:
    """A connection, the model to write to, and the amount of work."""

    invocation: Invocation
    client: Client
    model: str
    count: int  # number of keys, and of operations unless `for_s` is given
    value: bytes  # what is written to each key
    for_s: float | None  # seconds to repeat, instead of `count` operations
    members: int  # number of other members

    def show(self, *results: dict[str, Any]) -> None:
        show_figures(self.invocation, len(self.value), *results)

    def key(self, number: int) -> str:
        return f"key/{number % self.count:07}"

    def set_fields(self, number: int) -> Fields:
        """Return the fields of a request that writes a key."""
        key = self.key(number)
        return {"model": self.model, "key": key, "kind": "bytes", "value": self.value}

    def write_everywhere(self, number: int, wait_s: float) -> None:
        """Write a key and wait until all other members have it on disk.

        They then have all earlier writes of this node, too.
        """
        wait_fields: dict[str, Any] = {"wait": "all", "wait_ms": round(wait_s * 1000)}
        self.client.request("set", wait_s=wait_s + 2.0, **self.set_fields(number), **wait_fields)

    def load(self) -> None:
        """Write all keys, in the same batches as `import`."""
        keys = dict.fromkeys(map(self.key, range(self.count)), self.value)
        with Progress("loading", self.count, self.invocation) as progress:
            for answer in self.client.pipeline(loads(keys, self.model), window=BATCHES):
                progress.advance(answer["count"])

    def measure(
        self, what: str, send: Callable[[int], Callable[[], object]], window: int = 1
    ) -> dict[str, Any]:
        """Time operations, up to `window` at once, each from its beginning to its end.

        `send(n)` starts the n-th operation, and returns a function that waits for its end.
        """
        in_flight: deque[tuple[float, Callable[[], object]]] = deque()
        latencies_s: list[float] = []
        # `total` and `done` count operations, or with --for milliseconds.
        total = self.count if self.for_s is None else ceil(self.for_s * 1000)
        number = done = 0
        start_monotonic, start = time.monotonic(), time.perf_counter()
        with Progress(what, total, self.invocation) as progress:
            while done < total or in_flight:
                if done < total:
                    sent = time.perf_counter()
                    in_flight.append((sent, send(number)))
                    number += 1
                    if self.for_s is None:
                        reached = number
                    else:
                        reached = int((time.monotonic() - start_monotonic) * 1000)
                    progress.advance(reached - done)
                    done = reached
                if len(in_flight) == window or done >= total:
                    sent, receive = in_flight.popleft()
                    receive()
                    latencies_s.append(time.perf_counter() - sent)
        return figures(what, len(latencies_s), time.perf_counter() - start, latencies_s)


@contextmanager
def _bench_run(
    invocation: Invocation,
    for_s: float | None = None,
    *,
    count: int,
    size: int,
    yes: bool,
    rounds: str = "",
    min_members: int | None = None,
) -> Iterator[Run]:
    """Announce a run, create its model and yield it. The model is dropped after the block.

    Asks for confirmation before it writes a large amount, unless `yes`. A run that waits for other
    members passes `min_members`, and raises Refused if there are fewer or one is silent. Also
    raises Refused if another run uses this daemon, or was killed.
    """
    with invocation.connect() as client:
        members = client.request("members")["members"]
        others = [member for member in members if member["state"] not in ("self", "forgotten")]
        if min_members is not None:
            silent = [other for other in others if other["state"] in ("silent", "away", "stopped")]
            if silent:
                names = ", ".join(member["name"] or member["node"] for member in silent)
                message = f"writes cannot reach all members: {names} silent"
                raise Refused(message, hint="scuttled members")
            if len(others) < min_members:
                raise Refused("no other member to replicate to", hint="scuttled members")
        amount = f"{counted(count)} of {counted(size, 'byte')}, {format_bytes(count * size)}"
        replicas = f", replicated to {counted(len(others), 'other member')}" if others else ""
        if count * size > _CONFIRM_ABOVE_BYTES:
            invocation.check_can_ask(f"write {amount}", yes=yes)
            invocation.confirm(f"write {amount}{replicas}", yes=yes)
        if for_s:
            rounds = f"{rounds or ', repeatedly'} for {format_duration(for_s)}"
        invocation.say(f"writing {amount}{rounds}, to a model that is dropped at the end{replicas}")

        # There is one model for each node, named by its id. Every node keeps the name of a dropped
        # model and one mark, so new names would pile up until no more models can be made.
        model = f"bench-{client.hello()['node']}"
        owns_model = not _exists(client, model)
        try:
            # A signal may come before the answer, so the model is ours until the daemon denies it.
            if owns_model:
                owns_model = client.request("model_create", model=model, type="map")["created"]
            if not owns_model:
                raise Refused(
                    f"model {model} exists: another bench is running on this daemon, or was killed",
                    hint=f"scuttled model drop {model} --yes",
                )
            yield Run(invocation, client, model, count, os.urandom(size), for_s, len(others))
        except BaseException:
            if owns_model:
                try:
                    _drop(invocation, model)
                except ScuttledError as error:  # the error that ended the measurement is raised
                    output.say(f"scuttled: {error.message}")
            raise
        _drop(invocation, model)


def _exists(client: Client, name: str) -> bool:
    return any(model["name"] == name for model in client.request("model_list")["models"])


def _drop(invocation: Invocation, name: str) -> None:
    """Drop the model if it exists.

    Uses a new connection, since the measurement may have been interrupted in mid-message.
    """
    try:
        with invocation.connect() as client:
            if _exists(client, name):
                client.request("model_drop", model=name)
    except BaseException:
        output.say(f"scuttled: model {name} was not dropped: scuttled model drop {name} --yes")
        raise


# --- commands ---

_CATCH_UP_TIMEOUT_S = 60.0  # time for all other members, unless --timeout is given


def _size_options(count: int) -> dict[str, Any]:
    """Return the options of all measurements. `count` is the default of N."""
    counts, sizes = range(1, 1_000_001), range(1, VALUE_BYTES_MAX + 1)
    return {
        "count": option("-n N", f"Number of keys [{count}].", counts, default=count),
        "size": option("--size BYTES", "Size of each value [100].", sizes, default=100),
        "yes": option("--yes", "Do not ask before writing more than 32 MB."),
    }


_FOR = {"for_s": option("--for D", "Repeat for D, with the same keys.", lifetime)}
# The maximum is the number of requests that fit into the socket while the daemon answers.
_WINDOW = option("-c N", "Requests in flight in the second run [16].", range(2, 65), default=16)


@command("bench", no_batch="run it on its own")
def bench() -> None:
    """Measure the performance of this daemon.

    Creates the model bench-ID (ID is that of the node) and drops it at the end. It is replicated
    like any other: everything is written to all members of the cluster, and the amount is shown
    first. Each node keeps the name of a dropped model, and one marker.

    In a pipe: lines of WHAT COUNT SECONDS PER_S P50_MS P95_MS P99_MS MAX_MS.

    Examples:
        scuttled bench set
        scuttled bench get -n 10000 --size 1000
        scuttled bench converge -j
    """


@command("bench set", options=_size_options(1000) | _FOR)
def set_(invocation: Invocation, window: int = _WINDOW, **options: Any) -> None:
    """Time writes, one by one and several in flight.

    A write is answered once it is on disk here, as `storage.sync` requires. All requests use one
    connection.

    Examples:
        scuttled bench set
        scuttled bench set -n 200 -c 32 --for 1s -j
    """
    with _bench_run(invocation, rounds=", twice", **options) as run:

        def send(number: int) -> Callable[[], object]:
            return run.client.begin("set", **run.set_fields(number))

        run.show(run.measure("set", send), run.measure(f"set x{window}", send, window))


@command("bench get", options=_size_options(1000) | _FOR)
def get(invocation: Invocation, window: int = _WINDOW, **options: Any) -> None:
    """Time reads, one by one and several in flight.

    Examples:
        scuttled bench get
        scuttled bench get -n 200 -c 32 --for 1s -j
    """
    with _bench_run(invocation, **options) as run:

        def send(number: int) -> Callable[[], object]:
            return run.client.begin("get", model=run.model, key=run.key(number))

        run.load()
        run.show(run.measure("get", send), run.measure(f"get x{window}", send, window))


@command("bench watch", options=_size_options(500) | _FOR)
def watch(invocation: Invocation, **options: Any) -> None:
    """Time from a write until a watcher on this daemon has it.

    Examples:
        scuttled bench watch
        scuttled bench watch -n 50 -j
    """
    with (
        _bench_run(invocation, **options) as run,
        invocation.connect() as watcher,
        closing(watcher.stream("watch", model=run.model)) as stream,
    ):
        rows = (ChangeRow.of(row) for part in stream for row in part)

        def await_row(op: str, key: str) -> None:
            if not any((row.op, row.key) == (op, key) for row in rows):
                raise Unavailable("the daemon ended the watch")

        def send(number: int) -> Callable[[], object]:
            answer = run.client.begin("set", **run.set_fields(number))
            await_row("set", run.key(number))
            return answer

        await_row("live", "")
        run.show(run.measure("watch", send))


@command("bench converge", options=_size_options(100) | _FOR)
def converge(invocation: Invocation, **options: Any) -> None:
    """Time from a write until all other members have it on disk.

    Writes one key at a time, as `set --wait all` does. Exits with 1 if there is no other member, or
    one is silent; with 75 if a member does not have a write within --timeout (5s).

    Examples:
        scuttled bench converge
        scuttled bench converge -n 20 -j
    """
    wait_s = invocation.wait_s(TIMEOUT_S)
    with _bench_run(invocation, min_members=1, **options) as run:
        run.show(run.measure("converge", lambda n: partial(run.write_everywhere, n, wait_s)))


@command("bench catch-up", options=_size_options(10_000))
def catch_up(invocation: Invocation, **options: Any) -> None:
    """Time until many keys have reached all members.

    `here`: until all are on disk on this node, written as by `import`. `members`: from the same
    start until all other members have them on disk, too (--timeout, 60s); left out if there are
    none. `watcher`: until a new `watch --snapshot` on this node has received all.

    Examples:
        scuttled bench catch-up
        scuttled bench catch-up -n 1000 -j
    """
    with _bench_run(invocation, min_members=0, **options) as run, invocation.connect() as watcher:
        start = time.perf_counter()
        run.load()
        results = [figures("here", run.count, time.perf_counter() - start)]
        if run.members:
            run.write_everywhere(0, invocation.wait_s(_CATCH_UP_TIMEOUT_S))
            results.append(figures("members", run.count, time.perf_counter() - start))
        start = time.perf_counter()
        count = 0
        with closing(watcher.stream("watch", model=run.model, snapshot=True)) as stream:
            for row in (ChangeRow.of(row) for part in stream for row in part):
                if row.op == "live":
                    break
                count += 1
        results.append(figures("watcher", count, time.perf_counter() - start))
        run.show(*results)
