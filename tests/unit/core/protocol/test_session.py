"""Anti-entropy of one model over one link: order, commits, rounds, the future, acknowledgements.
Plain exchanges are in tests/conversations; tests/property and tests/simulation show that models
converge whatever happens.
"""

from hypothesis import given
from hypothesis import strategies as st
from support.scenes import (
    NOW,
    PLENTY,
    SKEW_MS,
    TICKS,
    WALL,
    a_map,
    at,
    can_send,
    deliver,
    drain,
    examples,
    put,
    receive,
    record,
    saved,
    sent,
    sessions,
    source,
    state,
    sync,
    values,
)

from scuttled.core.protocol import codec, progress
from scuttled.core.protocol.messages import Delta, Have
from scuttled.core.protocol.sender import RECORD_OVERHEAD
from scuttled.core.protocol.session import Session
from scuttled.core.replica.change import slot_of
from scuttled.core.replica.sources import SOURCES_MAX
from scuttled.core.replica.update import RECORD_BYTES_MAX
from scuttled.core.replica.version_vector import Clock
from scuttled.util.instant import Instant

AHEAD_MS = SKEW_MS + 5000


def keys(delta):
    return [slot_of(r).decode() for _, records in delta.runs for r in records]


def filled(count, value="v"):
    model = a_map(1)
    for n in range(count):
        put(model, f"k{n}", value)
    return model


@examples(100)
@given(st.data())
def test_no_update_is_sent_twice_or_sent_back(data):
    """Whatever is written in between, and however small the frames are."""
    one, two = a_map(1, stored=data.draw(st.booleans())), a_map(2, stored=data.draw(st.booleans()))
    for n in range(data.draw(st.integers(0, 30))):
        put(one, f"k{n}", "x" * (n % 7))
    saved(one)
    a, b = sessions(one, two)
    under_way = []
    for _ in range(data.draw(st.integers(0, 40))):
        what = data.draw(st.sampled_from(["put", "save", "talk", "talk"]))
        model, sender, receiver = data.draw(st.sampled_from([(one, a, b), (two, b, a)]))
        if what == "put":  # also the same key again, which leaves holes in the log
            for n in data.draw(st.lists(st.integers(0, 40) | st.integers(0, 3), max_size=8)):
                put(model, f"k{n}")
        elif what == "save":
            saved(model)
        elif delta := sender.sender.next_delta(data.draw(st.integers(2, 200)), NOW):
            under_way.append(delta)
            receiver.receive_delta(delta, NOW)
    for _ in range(3):
        saved(one, two)
        under_way += [*deliver(a, b, 50), *deliver(b, a, 50)]
    updates = [(who, each[:8]) for who, each in sent(under_way)]
    assert len(updates) == len(set(updates))
    assert state(one) == state(two)


def test_one_draw_looks_at_a_bounded_part_of_the_log(monkeypatch):
    monkeypatch.setattr("scuttled.core.protocol.sender.SCAN_ENTRIES_MAX", 40)
    monkeypatch.setattr("scuttled.core.replica.arrival_log.SEGMENT_ENTRIES", 8)
    monkeypatch.setattr("scuttled.core.replica.arrival_log.STAMPS_MAX", 1)  # no segment is skipped
    one, two = a_map(1), a_map(2)
    for n in range(160):
        receive(one, record(f"k{n}", n + 1), by=n % 40)
    two.commit([(source(n), TICKS) for n in range(40)])
    a, _ = sessions(one, two)
    assert a.sender.next_delta(PLENTY, NOW) is None
    assert a.sender.cursor <= 40 + 8
    assert can_send(a)
    assert sent(drain(a)) == []


# --- what goes first -----------------------------------------------------------------------------


def test_half_of_a_frame_has_the_oldest_updates_and_half_the_newest():
    one = filled(100)
    a, _ = sessions(one, a_map(2))
    budget = 10 * (len(record("k00")) + RECORD_OVERHEAD)
    first = keys(a.sender.next_delta(budget, NOW))
    assert first[:4] == ["k0", "k1", "k2", "k3"]
    assert "k99" in first
    assert "k50" not in first
    for n in range(20):
        put(one, f"more{n}")
    later = keys(a.sender.next_delta(budget, NOW))
    assert later[:2] == ["k5", "k6"]
    assert "more19" in later


def test_the_largest_record_and_the_longest_commit_fit_in_a_frame():
    one, two = a_map(1), a_map(2)
    one.commit([(source(n % 250, 1 + n // 250), 5) for n in range(SOURCES_MAX - 1)])
    for n in range(3):
        receive(one, record(f"k{n}", TICKS + n, b"x" * (RECORD_BYTES_MAX - 13)), by=251)
    one.commit([(source(251), TICKS + 2)])
    a, b = sessions(one, two)
    while a.sender.behind:
        for delta in deliver(a, b):
            assert len(codec.encode(delta)) <= codec.FRAME_BYTES_MAX
        a.sender.flight.note_ping()
        a.sender.flight.delivered()
    assert (two.clock, two.count) == (one.clock, 3)
    for message in (b.start_round(), Have("m", 1, two.clock.copy_times(), 1)):
        assert len(codec.encode(message)) <= codec.FRAME_BYTES_MAX


# --- commits and pacing --------------------------------------------------------------------------


def test_only_saved_updates_are_sent_and_committed():
    one = a_map(1, stored=True)
    put(one, "k")
    a, _ = sessions(one, a_map(2))
    assert not can_send(a)
    assert a.sender.next_delta(PLENTY, NOW) is None
    saved(one)
    on_disk = one.clock.copy_times()
    put(one, "j")
    delta = a.sender.next_delta(PLENTY, NOW)
    assert (keys(delta), delta.commit) == (["k"], on_disk)
    assert a.sender.next_delta(PLENTY, NOW) is None
    saved(one)
    delta = a.sender.next_delta(PLENTY, NOW)
    assert (keys(delta), delta.commit) == (["j"], one.clock.copy_times())


def test_times_of_a_commit_that_lie_too_far_ahead_are_left_out():
    """Lowered ones would look like writes that their source has lost."""
    two = a_map(2)
    b = Session(two, SKEW_MS)
    b.start_round()
    most = (WALL + SKEW_MS) * 4096
    b.receive_delta(Delta("default", 1, [], 1, {source(1): 2**62, source(3): most}), NOW)
    assert two.clock.copy_times() == {source(3): most}


def test_a_commit_and_a_have_of_an_earlier_round_are_ignored():
    one, two = filled(1), a_map(2)
    a, b = sessions(one, two)
    late = a.sender.next_delta(PLENTY, NOW)
    again = b.start_round()
    b.receive_delta(late, NOW)
    assert values(two) == {"k0": "v"}
    assert len(two.clock) == 0
    a.receive_clock(again)
    b.receive_clock(a.start_round())
    deliver(a, b)
    assert two.clock == one.clock
    a.sender.receive_have(Have("default", 1, {}, late.cursor))
    assert a.acked == 0


def test_a_sender_pauses_while_a_window_full_is_under_way():
    a, b = sessions(filled(40, "x" * 30_000), a_map(2))
    deltas = list(drain(a))
    under_way = sum(len(r) for _, r in sent(deltas))
    assert a.sender.flight.paused(NOW.mono_s)
    assert a.sender.behind
    assert progress.WINDOW_BYTES <= under_way <= progress.WINDOW_BYTES + PLENTY
    b.receive_delta(deltas[0], NOW)
    a.sender.receive_have(b.receiver.receipts.next(b.receiver.round))
    assert can_send(a)


def test_a_sender_pauses_when_nothing_is_acknowledged_for_long():
    one = filled(1)
    a, _ = sessions(one, a_map(2))
    assert a.sender.next_delta(PLENTY, at(0.0)) is not None
    put(one, "new")
    assert can_send(a, at(progress.STALL_S))
    assert not can_send(a, at(progress.STALL_S + 0.01))
    assert a.sender.flight.stall_at() == progress.STALL_S
    a.sender.flight.note_ping()
    a.sender.flight.delivered()
    assert can_send(a, at(9.0))


def test_a_bounded_number_of_deltas_under_way_is_remembered(monkeypatch):
    monkeypatch.setattr(progress, "FLIGHT_MAX", 10)
    one, two = a_map(1), a_map(2)
    a, b = sessions(one, two)
    for n in range(30):
        put(one, f"k{n}")
        deliver(a, b)
        a.sender.flight.note_ping()
        a.sender.flight.delivered()
    assert all(size <= most for size, most in a.bounds().values())
    a.sender.receive_have(b.receiver.receipts.next(b.receiver.round))
    assert a.lag == 0


# --- the future ----------------------------------------------------------------------------------


def test_an_update_from_the_future_is_refused_and_not_acknowledged():
    one, two = a_map(1), a_map(2)
    put(one, "now")
    a, b = sessions(one, two)
    deliver(a, b)
    deliver(b, a)
    a.sender.receive_have(b.receiver.receipts.next(b.receiver.round))
    assert b.synced
    ahead = put(one, "ahead", wall_ms=WALL + AHEAD_MS)
    received = b.receive_delta(a.sender.next_delta(PLENTY, NOW), NOW)
    assert (received.refused, values(two), b.synced) == (1, {"now": "v"}, False)
    assert not two.clock.covers(ahead.source, ahead.timestamp)
    assert b.receiver.receipts.next(b.receiver.round) is None
    assert two.author.hlc.last <= (WALL + SKEW_MS) * 4096
    assert WALL + 5000 <= b.receiver.retry_ms() <= WALL + 5001


def test_no_commit_covers_what_only_a_refused_update_outranked():
    """The sender has no longer what the refused one outranks, and so did not send it (I3).

    Here u of node 1 is outranked at node 3 by v of node 2, which node 4 refuses. Were node 4's
    clock to cover u, no node would ever send it u.
    """
    one, two, three, four = (a_map(number) for number in (1, 2, 3, 4))
    u = put(one, "k", "u")
    sync(one, two)
    put(two, "k", "v", wall_ms=WALL + AHEAD_MS)
    sync(two, three, Instant(0.0, WALL + AHEAD_MS))
    deliver(*sessions(three, four))
    assert values(four) == {}
    assert not four.clock.covers(u.source, u.timestamp)
    sync(one, four)
    assert values(four) == {"k": "u"}


# --- restarts ------------------------------------------------------------------------------------


def test_two_restarts_that_cross_answer_each_other_unless_one_asks_for_everything():
    for whole in (False, True):
        a, b = sessions(filled(3), a_map(2))
        first, second = a.start_round(whole=whole), b.start_round()
        b.receive_clock(first)
        a.receive_clock(second)
        assert (a.our_clock is None, b.our_clock is None) == (whole, whole)


# --- acknowledgements ----------------------------------------------------------------------------


def acknowledge(receiver, sender):
    """Pass on the HAVE that is due, if there is one. Returns it."""
    have = receiver.receiver.receipts.next(receiver.receiver.round)
    if have is not None:
        sender.sender.receive_have(have)
    return have


def test_a_new_round_forgets_what_was_to_be_acknowledged():
    receipts = progress.Receipts(a_map(1))
    receipts.note_delta(11, 0)
    receipts.clear()
    assert receipts.next(3) is None
    receipts.note_delta(2, 0)
    assert receipts.next(4) == Have("default", 4, {}, 2)


def test_of_many_unsaved_deltas_the_oldest_and_the_latest_are_noted():
    one, two = a_map(1), a_map(2, stored=True)
    a, b = sessions(one, two)
    for n in range(3):
        put(one, f"k{n}")
        deliver(a, b)
    assert (a.lag, a.acked, acknowledge(b, a)) == (3, 0, None)
    assert (b.receiver.receipts.pending, b.receiver.receipts.due) == (True, False)
    for saved_to, acked in ((1, 1), (2, 1), (3, 3)):
        two.log.storage.on_disk.end = saved_to
        acknowledge(b, a)
        assert a.acked == acked
    assert (a.lag, b.lag, b.acked) == (0, 0, 3), "what came from the peer counts as acknowledged"


def test_a_clock_is_confirmed_once_it_is_on_disk_too():
    """From then on, everything on this connection is consistent with it."""
    one, two = a_map(1), a_map(2, stored=True)
    update = put(one, "k")
    theirs = put(two, "theirs")
    saved(two)
    a, b = sessions(one, two)
    assert a.sender.confirmed.copy_times() == {theirs.source: theirs.timestamp}
    two.commit([(source(9), 5)])
    deliver(a, b)
    assert b.sender.confirmed == one.clock, "by a commit"
    assert not a.sender.confirmed[update.source], "sent is not confirmed"
    two.log.storage.taken = two.log.storage.on_disk.end = two.log.end
    assert acknowledge(b, a).times == {}, "the updates are on disk, the clock is not"
    assert (b.receiver.receipts.pending, b.receiver.receipts.due) == (True, False)
    saved(two)
    assert b.receiver.receipts.due
    have = acknowledge(b, a)
    assert (have.times[update.source], have.times[source(9)]) == (update.timestamp, 5)
    assert a.sender.confirmed == two.clock
    assert not b.receiver.receipts.pending


def test_two_ends_that_are_equal_send_nothing():
    one, two = filled(1), a_map(2)
    put(two, "k")
    a, b = sync(one, two)
    one.commit([(source(9), 5)])
    (delta,) = drain(a)
    assert (delta.runs, delta.commit) == ([], {source(9): 5}), "a clock that rose by itself"
    b.receive_delta(delta, NOW)
    assert acknowledge(b, a).times[source(9)] == 5
    acknowledge(a, b)
    assert acknowledge(b, a) is None
    for end in (a, b):
        assert not end.receiver.receipts.pending
        assert end.sender.next_delta(PLENTY, NOW) is None


def test_lag_is_the_age_of_the_oldest_update_not_acknowledged():
    a, b = sessions(filled(1), a_map(2))
    assert (b.lag, b.synced) == (0, False), "it lacks what is in the peer's clock"
    b.receive_delta(a.sender.next_delta(PLENTY, at(1.0)), at(4.0))
    assert a.sender.flight.lag_s(3.5) == 2.5
    acknowledge(b, a)
    assert a.sender.flight.lag_s(9.0) == 0.0
    assert a.synced
    assert b.synced


def test_stretches_that_are_not_sent_are_joined():
    """Only a bounded number of them is remembered."""
    session, _ = sessions(a_map(1), a_map(2))
    for start in (5, 6, 9):
        session.sender.skip(start, start + 1)
    assert session.sender._skips == [(5, 7), (9, 10)]


def test_skipping_costs_nothing_for_the_entries_behind_one_that_the_peer_lacks(monkeypatch):
    """A lazy link skips after each update that arrives, so a burst must not make that quadratic."""
    model = a_map(1)
    for number in range(3, 53):
        other = a_map(number)
        put(other, f"k{number}", "v")
        sync(other, model)
    ours, _ = sessions(model, a_map(2))
    looked_up, look_up = [], Clock.__getitem__
    monkeypatch.setattr(Clock, "__getitem__", lambda *args: looked_up.append(1) or look_up(*args))
    ours.sender.skip_known()
    assert len(looked_up) == 1
