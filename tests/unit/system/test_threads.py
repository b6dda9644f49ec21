"""Work in threads, also where the system allows no more of them."""

import os
import signal
import threading

import pytest
from support.waiting import PATIENCE_S

from scuttled.system import threads
from scuttled.system.threads import Worker


@pytest.fixture
def woken():
    return threading.Event()


def test_work_that_takes_long_wakes_the_event_loop_when_it_ends(woken):
    worker, may_end = Worker(woken.set), threading.Event()
    worker.start(may_end.wait)
    assert not worker.has_ended(0)
    assert not woken.is_set()
    may_end.set()
    assert woken.wait(PATIENCE_S)
    assert worker.has_ended(PATIENCE_S)
    worker.start(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        worker.has_ended(PATIENCE_S)
    worker.close()
    worker._thread.join(PATIENCE_S)
    assert not worker._thread.is_alive()


def test_without_a_thread_work_is_done_at_once(woken, monkeypatch):
    class NoThread(threading.Thread):
        def start(self):
            raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threads, "Thread", NoThread)
    worker, done = Worker(woken.set), []
    worker.start(lambda: done.append("work"))
    assert done == ["work"]
    assert worker.has_ended(0)
    worker.close()


def test_a_worker_that_is_closed_while_it_works_ends_and_frees_its_descriptor(woken):
    worker, may_end = Worker(woken.set), threading.Event()
    worker.start(may_end.wait)
    worker.close()
    may_end.set()
    worker._thread.join(PATIENCE_S)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(worker._signal)
    worker.close()  # must not write to that number again


def test_a_signal_does_not_end_a_worker_that_waits_for_work(woken):
    """The kernel may choose any thread for a signal, such as the SIGHUP of a reload."""
    worker, seen = Worker(woken.set), []
    before = signal.signal(signal.SIGUSR1, lambda *_: None)
    try:
        for _ in range(100):
            worker.start(lambda: seen.append(threading.get_ident()))
            assert worker.has_ended(PATIENCE_S)
            signal.pthread_kill(seen[-1], signal.SIGUSR1)
            os.sched_yield()
        worker.start(lambda: None)  # so that the last signal arrives while it has a handler
        assert worker.has_ended(PATIENCE_S)
    finally:
        worker.close()
        signal.signal(signal.SIGUSR1, before)
