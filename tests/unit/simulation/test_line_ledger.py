"""What the ledger of bad lines has to accept and to reject, and what a simulated line carries."""

import random

import pytest
import trio

from scuttled.simulation.line_ledger import Contents, LineLedger, Meter, Quality
from scuttled.simulation.network import Line, Network

RATE = 10_000


class Story:
    """A million bytes have to cross the line of `edge`, which needs 100 s for them."""

    def __init__(self, **drops):
        self.now_s = 0.0
        self.contents = Contents(lambda: self.now_s)
        self.contents.wrote("k", bytes(999_999))
        quality = Quality(RATE, 0.6, **drops)
        self.ledger = LineLedger(lambda: self.now_s, "edge", quality, self.contents)


@pytest.fixture
def story():
    return Story()


@pytest.mark.parametrize(("drops", "limit_s"), [({}, 360), ({"up_s": 12, "down_s": 4}, 660)])
def test_a_machine_has_to_catch_up_in_a_time_that_fits_its_line(drops, limit_s):
    story, lacking = Story(**drops), {"edge": "it shows no key"}
    story.now_s = limit_s
    assert not list(story.ledger.judge_progress(lacking, Meter(5, 2, 1)))
    story.now_s += 1
    [fault] = story.ledger.judge_progress(lacking, Meter(5, 2, 1))
    assert fault.startswith("edge has not caught up after")


@pytest.mark.parametrize(
    ("meter", "is_too_much"),
    [
        (Meter(1_500_000, 0, 0), False),
        (Meter(1_500_001, 0, 0), True),
        (Meter(1_000_000, 1_000_000, 0), True),
        (Meter(1_508_000, 0, 2), False),
        (Meter(1_508_001, 0, 2), True),
    ],
)
def test_a_line_may_not_carry_two_copies(story, meter, is_too_much):
    assert bool(list(story.ledger.judge_bytes(meter))) == is_too_much


def test_drops_and_time_add_to_the_allowed_bytes(story):
    story.ledger.dropped()
    story.now_s = 10
    assert story.ledger.allowed_bytes(0) == 1_500_000 + 65_536 + 5000


@pytest.mark.parametrize(("member", "dead"), [("edge", "a"), ("a", "edge")])
def test_a_verdict_across_the_line_is_allowed_only_after_an_interruption(story, member, dead):
    story.now_s = 100
    story.ledger.stalled(8)
    story.now_s = 122
    assert not list(story.ledger.judge_verdicts(member, [dead]))
    story.now_s = 123
    assert list(story.ledger.judge_verdicts(member, [dead]))


def test_a_drop_excuses_no_verdict_between_other_machines(story):
    story.ledger.dropped()
    faults = list(story.ledger.judge_verdicts("c", ["a"]))
    assert faults == ["a runs and can be reached, but is declared dead on c"]


@pytest.mark.parametrize(
    ("is_ready", "share", "arrives_until_s", "is_early"),
    [(True, 0.1, 20, True), (False, 0.1, 20, False), (True, 0.5, 20, False), (True, 0, 15, False)],
)
def test_a_machine_may_not_be_ready_while_most_keys_arrive(
    story, is_ready, share, arrives_until_s, is_early
):
    for second in range(21):
        story.now_s = second
        meter = Meter(min(second, arrives_until_s) * RATE, 0, 1)
        faults = list(story.ledger.judge_readiness(is_ready, share, meter))
    assert bool(faults) == is_early


@pytest.mark.parametrize(
    ("shown", "fault"),
    [
        ({"a": b"new"}, ""),
        ({}, "m lacks a, 1 in all"),
        ({"a": b"old"}, "m has old values of a, 1 in all"),
        ({"a": b"new", "deleted": b""}, "m shows deleted or expired keys: deleted, 1 in all"),
        ({"a": b"new", "expired": b""}, "m shows deleted or expired keys: expired, 1 in all"),
    ],
)
def test_a_member_has_to_show_exactly_the_keys_that_exist(story, shown, fault):
    for key, value in [("k", None), ("a", b"old"), ("a", b"new"), ("deleted", b"")]:
        story.contents.wrote(key, value)
    story.contents.wrote("deleted", None)
    story.contents.wrote("expired", b"", ttl_s=2)
    story.now_s = 2
    assert next(story.contents.judge("m", shown), "") == fault


def test_only_keys_that_exist_justify_a_rejected_write(story):
    story.contents.wrote("k", bytes(600), ttl_s=2)
    assert not list(story.contents.judge_rejection("a", "full", 1000))
    story.now_s = 2
    assert list(story.contents.judge_rejection("a", "full", 1000))


@pytest.mark.parametrize(("is_inward", "duration_s"), [(True, 20.3), (False, 10.3)])
async def test_connections_share_the_rate_of_a_line_in_each_direction(is_inward, duration_s):
    network = Network(random.Random(1), lambda *_: None)
    network.lines["edge"] = Line(RATE, 0.6, has_nat=True)
    ends = []
    for name in "ab":
        listener = network.listen(name)
        ends.append((await network.connect("edge", name), await listener.accept()))

    async def receive(stream):
        size = 0
        while size < 10 * RATE:
            size += len(await stream.receive_some())

    began_s = trio.current_time()
    async with trio.open_nursery() as nursery:
        for receiver, sender in (ends[0], ends[1] if is_inward else ends[1][::-1]):
            nursery.start_soon(sender.send_all, bytes(10 * RATE))
            nursery.start_soon(receive, receiver)
    assert trio.current_time() - began_s == pytest.approx(duration_s)
