"""Signals of a daemon: recorded at once, handled by the event loop, or ending long work."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from scuttled.system.signals import HANDLED, Signals, StopAsked

HUP, INT, TERM = signal.SIGHUP, signal.SIGINT, signal.SIGTERM


def actions():
    return {number: signal.getsignal(number) for number in HANDLED}


@pytest.fixture(autouse=True)
def restored():
    before = actions()
    yield
    for number, action in before.items():
        signal.signal(number, action)


def send(*numbers):
    for number in numbers:
        os.kill(os.getpid(), number)


async def test_each_signal_is_handled_and_the_first_one_to_stop_counts():
    found = []
    with Signals().installed() as signals:
        for _ in range(100):
            send(HUP)
            signals.check()
            assert (signals.stop, await signals.next()) == (None, HUP)
        send(HUP, TERM, TERM, INT)
        assert signals.stop == TERM
        with pytest.raises(StopAsked):
            signals.check()

        async def handle():
            while len(found) < 4:
                found.append(await signals.next())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(handle)
            await trio.testing.wait_all_tasks_blocked()
            assert found == [TERM, INT, HUP]
            send(INT)
        assert found[3] == INT
        with pytest.raises(StopAsked):
            signals.check()


async def test_after_a_stop_no_signal_interrupts_even_after_the_end():
    before = signal.getsignal(INT)
    with Signals().installed():
        # No function of Python, which the next signal could interrupt.
        assert not any(hasattr(action, "__code__") for action in actions().values())
        send(TERM, HUP)
    send(TERM, HUP)
    assert signal.getsignal(INT) is before


async def test_an_error_restores_the_handlers():
    before = actions()
    with pytest.raises(ZeroDivisionError), Signals().installed():
        send(TERM) or 1 / 0
    assert actions() == before


def test_outside_the_main_thread_there_are_no_signals():
    async def run():
        with Signals().installed() as signals:
            assert signals.stop is None

    before = actions()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(trio.run, run).result()
    assert actions() == before


@pytest.mark.parametrize(("ignored", "stop"), [((INT,), None), ((INT, signal.SIGQUIT), INT)])
def test_an_ignored_sigint_stops_only_the_background_job_of_a_script(ignored, stop):
    quit_action = signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    try:
        for number in ignored:
            signal.signal(number, signal.SIG_IGN)
        with Signals().installed() as signals:
            send(INT)
            assert signals.stop == stop
    finally:
        signal.signal(signal.SIGQUIT, quit_action)
