"""A link that carries less than is written, simulated byte by byte."""

import pytest
from support.scenes import a_node, at, linked

from scuttled.core.node.throughput import ACK_GAP_MAX_S, ThroughputMeter
from scuttled.core.protocol.link import SILENCE_S
from scuttled.core.protocol.messages import ZLIB

STEP_S = 0.05
ENTRY = "x" * 100
ENTRY_BYTES = 140  # on the wire, about


class SlowLink:
    """Two nodes whose link passes so many bytes a second, and a writer at the first one."""

    def __init__(self, bytes_per_s):
        self.bytes_per_s = bytes_per_s
        self.nodes = [a_node(1), a_node(2)]
        for node in self.nodes:
            node.create("m", "log")
        hello = self.nodes[1].hello(at(0))  # without compression, an entry has a known size
        features = tuple(name for name in hello.features if name != ZLIB)
        self.nodes[1].hello = lambda now: hello._replace(features=features)
        self.line = linked(*self.nodes)
        self.meters = [ThroughputMeter(node) for node in self.nodes]
        for meter in self.meters:
            meter.end_round(at(0))
        self.flow = self.nodes[0].flow_control.flows["log"]
        self.now_s = 0.0
        self.written = 0

    def append(self, count):
        model = self.nodes[0].models["m"]
        for _ in range(count):
            model.append(ENTRY)
        self.written += count
        self.nodes[0].accepted(model)

    @property
    def missing(self):
        """How many entries have not arrived."""
        return self.written - self.nodes[1].models["m"].log.live

    @property
    def is_behind(self):
        return self.line.links[0].exchange.sessions["m"].sender.behind

    def run(self, seconds, per_s, *, obeys=False):
        """Write at this rate; with `obeys` only as fast as flow control allows."""
        due, credit = 1.0, 0.0
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            now = at(self.now_s)
            self.flow.held = obeys and self.flow.per_s < per_s
            due += STEP_S * (self.flow.per_s if self.flow.held else per_s)
            self.append(int(due))
            due -= int(due)
            for link in self.line.links:
                link.next_timer(now)
                link.tick(now)
            while len(self.line.in_flight[0]) < 16_384:  # what the stream takes
                if not (data := self.line.links[0].data_to_send(now)):
                    break
                self.line.in_flight[0] += data
            most = self.bytes_per_s * STEP_S
            credit = min(credit + most, max(most, 1.0))
            passed = min(int(credit), len(self.line.in_flight[0]))
            credit -= passed
            self.line.deliver(0, now, most=passed)
            self.line.pass_on(1, now=now)
            for meter in self.meters:
                meter.end_round(now)


def test_a_wide_link_limits_no_writer_even_while_its_peer_is_stopped():
    link = SlowLink(1e9)
    link.run(10, 400)
    assert not link.flow.limited
    assert link.flow.total_per_s == pytest.approx(400, rel=0.1)
    assert link.flow.wanted == pytest.approx(400, rel=0.1)
    assert link.nodes[1].flow_control.flows["log"].wanted == 0
    link.bytes_per_s = 0  # its process is stopped
    link.run(9, 400)
    assert not link.flow.limited
    assert link.is_behind
    link.bytes_per_s = 1e9  # and goes on
    link.run(5, 400)
    assert not link.flow.limited
    assert link.missing <= 100
    assert ACK_GAP_MAX_S <= SILENCE_S, (
        "a link is judged only by seconds in which its peer was there"
    )


def test_writers_slow_down_to_what_a_narrow_link_carries():
    capacity_per_s = 100
    link = SlowLink(capacity_per_s * ENTRY_BYTES)
    link.run(60, 1_000, obeys=True)
    before = link.written
    assert link.missing < 10 * capacity_per_s
    link.run(60, 1_000, obeys=True)
    per_s = (link.written - before) / 60
    assert 0.4 * capacity_per_s < per_s < 1.1 * capacity_per_s
    assert link.missing < 10 * capacity_per_s


def test_a_peer_that_catches_up_slows_no_writer_below_half_its_link():
    link = SlowLink(100 * ENTRY_BYTES)
    link.append(5_000)
    link.meters[0] = ThroughputMeter(link.nodes[0])  # these were written long ago
    link.run(40, 20)
    assert link.is_behind
    assert not link.flow.limited


def test_a_narrow_link_to_a_peer_that_gets_updates_elsewhere_limits_no_writer():
    link = SlowLink(100 * ENTRY_BYTES)
    exchange = link.line.links[0].exchange
    for _ in range(20):
        if exchange.eager:
            exchange._enter_lazy()
        link.run(1, 400)
        assert not link.flow.limited


def test_rates_include_neither_earlier_writes_nor_system_models():
    node = a_node(1)
    node.create("m", "log")
    for _ in range(100):
        node.models["m"].append("x")
    meter = ThroughputMeter(node)
    for second in range(5):
        node.author.begin_life(second + 2)
        node.maintain(at(second))  # which writes its row
        meter.end_round(at(second))
    assert set(node.flow_control.flows) <= {"log", "map"}
    assert {flow.total_per_s for flow in node.flow_control.flows.values()} == {0}
