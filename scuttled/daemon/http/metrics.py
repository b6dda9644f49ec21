"""Metrics for Prometheus, created from the answers of `status`, `timings` and `services`.

Names follow Prometheus conventions: base units, `_total` for counters, histograms for times.
`promtool check metrics` reports no problems. Each has a description; config/prometheus/ has a
dashboard and alerts that use them. Whoever can reach `http.metrics` reads them without a token, so
they contain no keys, values or texts of problems.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate
from types import SimpleNamespace
from typing import Any, cast

import trio
from prometheus_client import ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest

from scuttled.aio import Client
from scuttled.api.services import Instance, State
from scuttled.api.status import ModelRow, PeerState, StatusFields
from scuttled.daemon.http.culprits import culprits, pair
from scuttled.daemon.http.messages import Answer, Request
from scuttled.errors import Unavailable
from scuttled.system.histogram import BOUNDS_S, Histogram
from scuttled.system.threads import in_thread_or_inline

PAUSE_SAMPLE_S = 0.05  # interval between measurements of the event loop
SERVICES_MAX = 500  # that have a label, and as many without an answer; the others are added up
OTHER_SERVICES = "_other"  # the label of that sum, which is no valid name

Timing = Mapping[str, Any]
Samples = Mapping[Any, float]  # by the values of the labels, as a tuple

_TIMINGS = {
    "control": ("control_request_seconds", "Duration of control requests."),
    "storage_write": ("storage_write_seconds", "Duration of transactions that save updates."),
    "storage_checkpoint": ("storage_checkpoint_seconds", "Duration of database checkpoints."),
    "loop_pause": ("loop_pause_seconds", "Delays of the event loop."),
}


class Metrics:
    """The metrics of a daemon.

    One is measured here: how late the event loop runs its tasks, which delays the whole daemon.
    """

    def __init__(self) -> None:
        self._pauses = Histogram()
        self._limiter = trio.CapacityLimiter(1)

    async def measure_pauses(self) -> None:
        """Measure until cancelled."""
        while True:
            due_s = trio.current_time() + PAUSE_SAMPLE_S
            await trio.sleep_until(due_s)
            self._pauses.record(trio.current_time() - due_s)

    async def answer(self, request: Request, client: Client) -> Answer:
        """Return all metrics in Prometheus's text format."""
        request.query()
        status = cast(StatusFields, await client.request("status"))
        timings = [*(await client.request("timings"))["timings"], self._pauses.row("loop_pause")]
        try:
            instances = await client.services(all=True)
        except Unavailable:  # the node is joining
            instances = []
        # In a thread: with a thousand peers, this takes a while.
        text = await in_thread_or_inline(
            partial(exposition, status, timings, instances), limiter=self._limiter
        )
        return Answer(text, CONTENT_TYPE_LATEST)


def exposition(
    status: StatusFields, timings: Sequence[Timing], instances: Sequence[Instance] = ()
) -> bytes:
    """Return the metrics for the answers to `status`, `timings` and `services`, as text."""
    metrics = [*_metrics(status), *_services(instances), *_histograms(timings)]
    metrics += ProcessCollector(registry=None).collect()
    return generate_latest(SimpleNamespace(collect=lambda: metrics))


def _family(
    kind: type[CounterMetricFamily | GaugeMetricFamily],
    name: str,
    values: float | Samples,
    description: str,
    labels: Sequence[str] = (),
) -> Metric:
    """Return a metric with one value, or with a value for each combination of `labels`."""
    metric = kind(f"scuttled_{name}", description, labels=labels)
    for label_values, value in (values if isinstance(values, Mapping) else {(): values}).items():
        metric.add_metric(label_values, value)
    return metric


def _metrics(status: StatusFields) -> Iterator[Metric]:
    gauge = partial(_family, GaugeMetricFamily)
    counter = partial(_family, CounterMetricFamily)
    info = {(status["node"], status["name"], status["cluster"], status["version"]): 1}
    yield gauge("info", info, "This node; always 1.", ("node", "name", "cluster", "version"))
    yield counter("updates_received", status["updates_in"], "Updates received from peers.")
    yield counter("updates_sent", status["updates_out"], "Updates sent to peers.")
    yield counter("link_received_bytes", status["bytes_in"], "Bytes received from peers.")
    yield counter("link_sent_bytes", status["bytes_out"], "Bytes sent to peers.")
    description = "Times that this node merged the whole state of a peer."
    yield counter("resets", status["resets_count"], description)
    description = "Times that a model differed from that of a peer."
    yield counter("differences", status["differences_count"], description)
    yield counter("dial_failures", status["dial_failures"], "Failed connections to peers.")
    yield gauge("node_life", status["life"], "Life of this node; it changes with each start.")
    description = "1 once this node has caught up with its cluster after a start."
    yield gauge("caught_up", status["caught_up"], description)
    yield gauge("members", status["members"], "Members of the cluster, including this node.")
    description = "Members that this node can reach, including itself."
    yield gauge("members_up", status["members_up"], description)
    description = "Members that are down, but were not shut down."
    yield gauge("members_silent", status["members_silent"], description)
    yield gauge("peers_linked", status["peers_up"], "Nodes linked with this one.")
    description = "Nodes that are or should be linked with this one."
    yield gauge("peers_expected", status["peers_configured"], description)
    accepted = {(data_type,): count for data_type, count in status["accepted"].items()}
    description = "Updates accepted by models, local and remote."
    yield counter("updates_accepted", accepted, description, ["type"])
    by_reason = {"future": status["future"], **status["doubted"]}
    refused = {(reason,): count for reason, count in by_reason.items()}
    description = "Updates of peers that were rejected: from the future, or not verified."
    yield counter("updates_refused", refused, description, ["reason"])
    description = "Largest difference between the clocks of this node and a linked peer."
    yield gauge("clock_skew_seconds", status["skew_ms"] / 1000, description)
    problems = Counter((problem["code"],) for problem in status["diagnoses"])
    description = "Problems that need attention; scuttled status describes them."
    yield gauge("problems", problems.total(), description)
    yield gauge("problems_by_code", problems, description, ["code"])
    description = "1 for each problem that this node reports, by the machine that it is about."
    labels = ["cluster", "machine", "code", "reporter", "pair"]
    reports = {
        (status["cluster"], machine, code, status["name"], pair(status["name"], machine, code)): 1
        for machine, code in sorted(culprits(status))
    }
    yield gauge("machine_problem", reports, description, labels)
    yield gauge("held_bytes", status["held"]["bytes"], "Approximate memory of keys on this node.")
    description = "Approximate memory of keys above which writes are rejected."
    yield gauge("held_bytes_max", status["held"]["most"], description)
    storage = status["storage"]
    yield gauge("storage_size_bytes", storage["bytes"], "Size of the database.")
    yield gauge("storage_unsaved_updates", storage["unsaved"], "Updates not yet on disk.")
    yield gauge("storage_failing", bool(storage["failing"]), "1 while writes to disk fail.")

    def of_models(name: str, value: Callable[[ModelRow], int], description: str) -> Metric:
        values = {(row["name"], row["type"]): value(row) for row in status["models"]}
        return gauge(name, values, description, ("model", "type"))

    yield of_models("model_keys", lambda row: row["keys"], "Keys of a model.")
    description = "Tombstones of a model: deletions that it still remembers."
    yield of_models("model_tombstones", lambda row: row["tombstones"], description)
    yield of_models("model_size_bytes", lambda row: row["bytes"], "Size of a model's content.")

    # Linked peers only. Others are counted in `peers_expected`.
    peers = {(p["name"], p["node"]): p for p in status["links"] if p["state"] == PeerState.UP}
    labels = ["peer", "peer_node"]
    lags = {key: p["lag"] for key, p in peers.items() if p["lag"] is not None}
    yield gauge("peer_lag_updates", lags, "Updates that a peer does not have on disk yet.", labels)
    lags_s = {key: p["lag_ms"] / 1000 for key, p in peers.items() if p["lag_ms"] is not None}
    description = "Time since a peer last had all updates on disk."
    yield gauge("peer_lag_seconds", lags_s, description, labels)
    rtts_s = {key: p["rtt_ms"] / 1000 for key, p in peers.items() if p["rtt_ms"] is not None}
    yield gauge("peer_round_trip_seconds", rtts_s, "Round-trip time of the link to a peer.", labels)


def _services(instances: Sequence[Instance]) -> Iterator[Metric]:
    """Yield counts by service. Zeros are included, so that an alert can compare with them."""
    names = {instance.name for instance in instances}
    unanswered = names - {instance.name for instance in instances if instance.is_answer}
    named = {*sorted(names)[:SERVICES_MAX], *sorted(unanswered)[:SERVICES_MAX]}
    states: Counter[tuple[str, str]] = Counter()
    answers: Counter[tuple[str]] = Counter()
    for instance in instances:
        name = instance.name if instance.name in named else OTHER_SERVICES
        states[name, instance.state] += 1
        answers[name,] += instance.is_answer
    counts = {(name, state.value): states[name, state] for (name,) in answers for state in State}
    gauge = partial(_family, GaugeMetricFamily)
    description = "Instances of a service in the cluster, as this node sees them."
    yield gauge("service_instances", counts, description, ["service", "state"])
    description = "Instances of a service that clients of this node should use."
    yield gauge("service_answers", answers, description, ["service"])


def _histograms(timings: Sequence[Timing]) -> Iterator[Metric]:
    for kind, (name, description) in _TIMINGS.items():
        labels = ("operation",) if kind == "control" else ()
        metric = HistogramMetricFamily(f"scuttled_{name}", description, labels=labels)
        for row in timings:
            if row["name"] == kind:
                # Prometheus expects cumulative counts.
                counts = zip([*map(str, BOUNDS_S), "+Inf"], accumulate(row["counts"]), strict=True)
                label_values = [row["operation"]] if labels else []
                metric.add_metric(label_values, list(counts), row["sum_s"])
        yield metric
