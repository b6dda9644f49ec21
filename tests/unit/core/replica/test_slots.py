"""Slots: which record fills one, when it expires, and when its deletion may be forgotten.

tests/property/test_model_laws.py shows that no order of arrival matters.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.scenes import (
    TICKS,
    WALL,
    a_map,
    entries,
    examples,
    pull,
    put,
    receive,
    record,
    restore,
    source,
    values,
)

from scuttled.core.replica import slots
from scuttled.core.replica.change import (
    BYTES,
    CLEAR,
    DELETED,
    EXPIRES,
    JSON,
    OPTIONS,
    OWN,
    TEXT,
    make_change,
    parse,
    slot_of,
)
from scuttled.core.replica.update import Update, stamp
from scuttled.errors import RemoteProtocolError

S2 = source(2)


@given(
    st.text(max_size=9).map(str.encode) | st.just(b"long" * 99),
    st.sampled_from([DELETED, TEXT, BYTES, JSON]),
    st.binary(max_size=9),
    st.integers(0, 2**64 - 1),
    st.binary(max_size=9),
)
def test_a_record_is_read_as_it_was_made(slot, kind, payload, expires_ms, origin):
    made = Update(make_change(slot, kind, payload, expires_ms, origin), 7, S2).record
    assert slot_of(made) == slot
    assert parse(made, S2) == (slot, kind, payload, expires_ms, 7, S2, origin)


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (b"\x01", "too short to name its slot"),
        (b"\x01\x00", "too short to name its slot"),
        (make_change(b"k", 9), "unknown update kind 9"),
        (make_change(b"k", DELETED, b"", 5), "unknown update kind 128"),
        (make_change(b"k", OWN, b"", 5), "unknown update kind 132"),
        (bytes((TEXT | EXPIRES,)) + b"\x00\x01k1234567", "has no expiry time"),
        (make_change(b"\xff", TEXT), "not UTF-8"),
        (make_change(b"k", OWN), "of kind 4 for slot"),
        (make_change(CLEAR, TEXT), "of kind 1 for slot"),
        (make_change(CLEAR, DELETED), "of kind 0 for slot"),
        (make_change(OPTIONS, JSON), "of kind 3 for slot"),
        (make_change(b"\x00other", TEXT), "of kind 1 for slot"),
        (make_change(b"\x00other", OWN), "of kind 4 for slot"),
    ],
)
def test_an_invalid_record_is_refused_and_changes_nothing(change, error):
    model = a_map()
    with pytest.raises(RemoteProtocolError, match=error):
        receive(model, record("good"), stamp(TICKS) + change)
    assert values(model) == {"good": "v"}
    assert len(model.clock) == 0
    assert [slot_of(r) for _, r, _ in entries(model.log)] == [b"good"]


def test_of_two_saved_records_for_one_slot_the_higher_rank_is_restored():
    rows = [record("k", 5, b"a"), record("k", 9, b"b"), record("k", 7, b"c")]
    model = a_map(stored=True)
    model.restore([0, 1, 2], rows, [S2, S2, S2], {})
    assert values(model) == {"k": "b"}
    assert sorted(model.log.storage.freed) == [0, 2]


@examples(100)
@given(st.data())
def test_a_map_is_a_dict_of_latest_writes_and_counts_what_it_holds(data):
    model, wall_ms, expected = a_map(), WALL, {}
    for _ in range(data.draw(st.integers(0, 25))):
        wall_ms += data.draw(st.integers(0, 40))
        expected = {key: held for key, held in expected.items() if held[1] > wall_ms}
        key, what = f"k{data.draw(st.integers(0, 4))}", data.draw(st.integers(0, 9))
        if what < 7:
            value, ttl_ms = "x" * data.draw(st.integers(0, 9)), 50 if what > 4 else 0
            model.put(key, TEXT, value.encode(), wall_ms, ttl_ms=ttl_ms)
            expected[key] = (value, wall_ms + (ttl_ms or 10**9))
        elif what < 9:
            assert (model.discard(key, wall_ms) is not None) == (key in expected)
            expected.pop(key, None)
        else:
            model.drop(wall_ms)
            expected.clear()
        model.expire(wall_ms)
    again = restore(a_map(), model)
    again.expire(wall_ms)
    rows = entries(model.log)
    for one in (model, again):
        assert values(one, wall_ms) == {key: value for key, (value, _) in expected.items()}
        assert one.count == len(expected)
        assert one.bytes == sum(len(r) for _, r, _ in rows)
        slots = [parse(r, s) for _, r, s in rows]
        assert one.tombstones == sum(s.kind == DELETED or one.has_expired(s.slot) for s in slots)


def test_an_expired_key_is_hidden_and_moves_to_the_end_of_the_log_once():
    model = a_map()
    put(model, "k", ttl_ms=100)
    put(model, "overwritten", ttl_ms=100)
    put(model, "overwritten", "for good")
    assert model.find("k", WALL + 99) is not None
    assert model.find("k", WALL + 100) is None
    assert not model.has_expired(b"k")
    assert model.next_expiry_ms() == WALL + 100
    assert [model.expire(WALL + ms) for ms in (99, 100, 200)] == [0, 1, 0]
    assert [(at, slot_of(r)) for at, r, _ in entries(model.log)] == [(2, b"overwritten"), (3, b"k")]
    assert model.has_expired(b"k")
    assert model.next_expiry_ms() is None
    put(model, "k", "again", WALL + 100)
    assert values(model, WALL + 100) == {"k": "again", "overwritten": "for good"}
    assert not model.has_expired(b"k")


def test_an_expired_key_stays_so_if_the_state_of_a_peer_is_taken_over():
    """The clock may have been set back since."""
    model, peer = a_map(1), a_map(2)
    put(peer, "k", ttl_ms=100)
    pull(model, peer)
    model.expire(WALL + 100)
    whole = model.blank()
    pull(whole, peer)
    model.become(whole)
    assert model.has_expired(b"k")


def test_a_drop_deletes_earlier_writes_and_no_later_ones():
    model = a_map()
    put(model, "before")
    assert model.drop(WALL) == 1
    assert model.cleared
    assert restore(a_map(), model).cleared
    receive(model, record("late", TICKS - 1))
    put(model, "after")
    assert values(model) == {"after": "v"}
    assert not model.cleared
    assert [slot_of(r) for _, r, _ in entries(model.log)] == [CLEAR, b"after"]
    late = stamp(TICKS + 4096)
    with pytest.raises(RemoteProtocolError):
        receive(model, late + make_change(CLEAR, OWN), late + b"?")
    assert values(model) == {}, "though the rest of its batch is invalid"
    assert (model.count, model.bytes) == (0, len(entries(model.log)[0][1]))
    model = a_map()
    put(model, "before")
    receive(model, late + make_change(CLEAR, OWN), late + make_change(b"k", DELETED))
    assert values(model) == {}, "also if something else follows in its batch"


def always(source, time):
    return True


def test_only_what_was_deleted_or_expired_before_a_time_is_collected():
    model = a_map()
    put(model, "kept")
    for key in ("written over", "gone"):
        put(model, key)
        model.discard(key, WALL + 10)
    put(model, "written over", wall_ms=WALL + 10)
    put(model, "short", ttl_ms=20)
    model.expire(WALL + 20)
    assert [grave.slot for grave in model.oldest_tombstones()] == [b"gone", b"short"]
    assert model.tombstones == 2
    assert [model.collect(always, WALL + ms) for ms in (9, 10, 19, 20)] == [0, 1, 0, 1]
    assert (model.count, model.tombstones, model.log.live) == (2, 0, 2)
    assert model.bytes == sum(len(entry) for _, entry, _ in entries(model.log))
    put(model, "gone", "again", WALL + 30)
    assert (model.count, model.tombstones) == (3, 0)
    floor = model.floor.copy_times()
    model.discard("gone", WALL + 30)
    assert model.collect(always, WALL + 30, alone=True) == 1
    assert model.floor.copy_times() == floor, "a node alone raises none"


def test_a_deletion_that_arrives_again_after_it_was_collected_is_ignored():
    model = a_map()
    put(model, "k")
    gone = model.discard("k", WALL)
    assert model.collect(always, WALL) == 1
    end = model.log.end
    assert not model.apply_update(gone)
    assert (model.log.end, model.tombstones) == (end, 0)
    assert model.apply_update(gone._replace(timestamp=gone.timestamp + 1)), "a later one is news"


def test_leases_that_are_renewed_or_removed_take_no_more_room_than_those_that_count(monkeypatch):
    """A lease that is renewed every second would otherwise fill the memory."""
    monkeypatch.setattr(slots, "EXPIRIES_MIN", 8)
    model = a_map()
    for n in range(100):
        put(model, "renewed", ttl_ms=1000 + n)
        put(model, f"k{n}", ttl_ms=500)
        model.discard(f"k{n}", WALL)
        void = sum(model._slots.get(slot) != at for _, slot, at in model._expiries)
        assert void == model._void_expiries
        assert len(model._expiries) <= 8
    assert [model.expire(WALL + ms) for ms in (1098, 1099)] == [0, 1]
    assert (model._expiries, model._void_expiries) == ([], 0)


def test_one_call_expires_or_collects_a_limited_number_of_slots(monkeypatch):
    monkeypatch.setattr(slots, "EXPIRED_PER_CALL_MAX", 20)
    monkeypatch.setattr(slots, "TOMBSTONES_PER_CALL_MAX", 20)
    model = a_map()
    for n in range(30):
        put(model, f"k{n}", ttl_ms=100)
    assert model.expire(WALL + 100) == 20
    assert model.next_expiry_ms() == WALL + 100
    assert model.expire(WALL + 100) == 10
    assert model.count == 0
    assert [model.collect(always, WALL + 199) for _ in range(2)] == [20, 10]


def test_tombstones_that_have_to_stay_hold_up_no_others(monkeypatch):
    monkeypatch.setattr(slots, "TOMBSTONES_PER_CALL_MAX", 2)
    model = a_map()
    for key in ("a", "b", "c"):
        put(model, key)
        last = model.discard(key, WALL)
    collected = [model.collect(lambda _, time: time == last.timestamp, WALL) for _ in range(3)]
    assert collected == [0, 1, 0]


def test_beyond_a_snapshot_only_leases_that_have_replaced_nothing_are_collected():
    model = a_map()
    for key in ("deleted", "renewed", "sent"):
        put(model, key)
    model.discard("sent", WALL)
    sent_to = model.log.end
    model.discard("deleted", WALL)
    for key in (b"renewed", b"new"):
        model.fill(key, TEXT, b"v", WALL, WALL + 1)
    model.expire(WALL + 1)
    model.collect(lambda *rank: True, WALL + 1, sent_to=sent_to)
    assert sorted(model.slot_names()) == [b"deleted", b"renewed"]
    assert model.log.forgotten_deletion < sent_to <= model.log.forgotten
