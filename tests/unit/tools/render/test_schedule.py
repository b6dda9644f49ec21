"""When a file is rendered, and which of its troubles are reported."""

import math
import random
from functools import partial

import pytest

from scuttled.tools.render.schedule import Debounce, Phase, Schedule, Step


def test_a_burst_ends_after_a_pause_or_at_its_maximum():
    debounce = Debounce(0.2, 2.0)
    assert debounce.due == 0
    debounce.rendered()
    assert debounce.due == math.inf
    debounce.changed(10.0)
    assert debounce.due == 10.2
    for now in (10.1, 10.9, 11.9):
        debounce.changed(now)
    assert debounce.due == 12.0
    debounce.rendered()
    debounce.changed(20.0)
    assert debounce.due == 20.2


def test_a_splay_delays_each_burst_by_a_random_time():
    debounce = Debounce(0.2, 2.0, partial(random.Random(1).uniform, 0, 5.0))
    assert debounce.due == 0
    delays = set()
    for now in range(100, 1100, 10):
        debounce.rendered()
        debounce.changed(now)
        began = debounce.due
        assert now + 0.2 <= began <= now + 5.2
        delays.add(began - now)
        debounce.changed(now + 5.1)
        assert began <= debounce.due <= began + 1.8 + 1e-9
    assert max(delays) - min(delays) > 1


def started(*, has_state=True):
    """Return a schedule whose daemon has answered at the time 0. Changes settle after 1 s."""
    schedule = Schedule(Debounce(1.0, 2.0))
    schedule.connected(0)
    assert schedule.advance(0) is Step.RENDER
    schedule.asked(0, has_state=has_state)
    return schedule


# The events, as (time, method, arguments...); then the phase, and the next step with its time.
NEXT_STEPS = {
    "a written file waits for a change": ([(0, "written")], Phase.WRITTEN, None, math.inf),
    "a change settles": ([(0, "written"), (5, "changed")], Phase.WRITTEN, Step.RENDER, 6),
    "a removed file is written again": (
        [(0, "written"), (5, "file_removed")], Phase.NEW, Step.RENDER, 6
    ),
    "new reads repeat it at once": ([(3, "repeat")], Phase.NEW, Step.RENDER, 3),
    "a new connection is asked": ([(0, "written"), (7, "connected")], Phase.WRITTEN, Step.ASK, 7),
    "a held file asks often": ([(0, "hold")], Phase.HELD, Step.RENDER, 0.25),
    "a lasting hold is checked first": ([(9.9, "hold")], Phase.HELD, Step.RENDER, 10),
    "and then reported": ([(10, "hold")], Phase.HELD, Step.REPORT, 10),
    "a new connection has time again": (
        [(20, "connected"), (20, "asked"), (20, "hold")], Phase.HELD, Step.RENDER, 20.25
    ),
    "a kept file is tried seldom": ([(0, "keep")], Phase.KEPT, Step.RENDER, 5),
    "and reported if that lasts": ([(10, "keep")], Phase.KEPT, Step.REPORT, 10),
    "services have time after a start": ([(0, "await_services")], Phase.WAITING, Step.RENDER, 10),
    "and from their first use": (
        [(35, "await_services")], Phase.WAITING, Step.RENDER, 37
    ),
    "and are reported afterwards": (
        [(35, "await_services"), (37, "await_services")], Phase.WAITING, Step.REPORT, 37
    ),
    "an error backs off": (
        [(0, "broke", "e"), (10, "broke", "e")], Phase.BROKEN, Step.RENDER, 30
    ),
    "another error starts over": (
        [(0, "broke", "e"), (10, "broke", "f")], Phase.BROKEN, Step.RENDER, 20
    ),
    "a rejected text backs off": (
        [(0, "rejected", b"a"), (10, "rejected", b"a")], Phase.REJECTED, Step.RENDER, 30
    ),
    "another text starts over": (
        [(0, "rejected", b"a"), (10, "rejected", b"b")], Phase.REJECTED, Step.RENDER, 20
    ),
    "a change does not wait for the backoff": (
        [(0, "rejected", b"a"), (2, "changed")], Phase.REJECTED, Step.RENDER, 3
    ),
    "but the same text does": (
        [(0, "rejected", b"a"), (2, "changed"), (3, "admit", b"a")], Phase.REJECTED, Step.RENDER, 10
    ),
}  # fmt: skip


@pytest.mark.parametrize(("events", "phase", "step", "at"), NEXT_STEPS.values(), ids=NEXT_STEPS)
def test_the_next_step(events, phase, step, at):
    schedule = started()
    for now, method, *args in events:
        getattr(schedule, method)(now, *args, **({"has_state": False} if method == "asked" else {}))
    assert (schedule.phase, schedule.due) == (phase, at)
    assert schedule.advance(min(at, 1e9) - 0.01) is None
    assert schedule.advance(min(at, 1e9)) is step


@pytest.mark.parametrize(
    ("events", "now", "text", "is_admitted"),
    [
        ([], 5, b"a", False),
        ([], 5, b"b", True),
        ([], 10, b"a", True),
        ([("hold",), ("broke", "e")], 5, b"a", False),
        ([("template_changed",)], 5, b"a", True),
        ([("written",)], 5, b"a", True),
    ],
)
def test_when_a_rejected_text_is_tried_again(events, now, text, is_admitted):
    schedule = started()
    schedule.rejected(0, b"a")
    for method, *args in events:
        getattr(schedule, method)(1, *args)
    assert schedule.admit(now, text) is is_admitted


def test_a_hold_is_reported_once():
    schedule = started()
    schedule.hold(10)
    assert schedule.advance(10) is Step.REPORT
    schedule.hold(11)
    assert schedule.advance(11) is None


def test_an_error_is_reported_again_only_after_a_rendering_without_it():
    schedule = started()
    assert [schedule.broke(0, "e"), schedule.broke(1, "e")] == [True, False]
    schedule.admit(2, b"a")
    assert schedule.broke(3, "e")


def test_a_daemon_is_asked_until_it_has_a_cluster():
    schedule = started(has_state=False)
    schedule.written(0)
    assert (schedule.due, schedule.advance(5)) == (5, Step.ASK)
    schedule.asked(5, has_state=True)
    schedule.asked(6, has_state=False)
    assert (schedule.due, schedule.had_state) == (math.inf, True)
