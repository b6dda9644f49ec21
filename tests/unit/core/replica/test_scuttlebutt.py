"""What each data type inherits, shown by one that has only `history` and `apply_update`."""

import pytest
from support.scenes import (
    EVER,
    TICKS,
    WALL,
    a_map,
    entries,
    put,
    receive,
    record,
    restore,
    source,
    state,
    sync,
    values,
)

from scuttled.core.replica.change import SEAL_BYTES, SLOT_BYTES_MAX, TEXT, make_change
from scuttled.core.replica.scuttlebutt import COMPACT_ENTRIES_MIN, Scuttlebutt
from scuttled.core.replica.sources import SOURCES_MAX
from scuttled.core.replica.update import CHANGE_BYTES_MAX, RECORD_BYTES_MAX, stamp
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import DataError, Refused, RemoteProtocolError
from scuttled.util.instant import Instant


class Tallies(Scuttlebutt):
    """How much each source has counted: its latest update counts."""

    data_type = "tallies"

    def __init__(self, number):
        super().__init__("tallies", a_map(number).author)
        self.latest = {}

    def history(self, clock):
        held = self.latest.values()
        missing = (update for update in held if not clock.covers(update.source, update.timestamp))
        return sorted(missing, key=lambda update: (update.timestamp, update.source))

    def apply_update(self, update):
        if not update.change.isdigit():
            raise RemoteProtocolError(f"a tally of {update.change!r:.20}")
        known = self.latest.get(update.source)
        if known is not None and known.timestamp >= update.timestamp:
            return False
        self.latest[update.source] = update
        return True

    def count(self, what):
        return self.write(b"%d" % what, WALL)

    @property
    def total(self):
        return sum(int(update.change) for update in self.latest.values())


def test_a_write_moves_the_clock_and_a_received_update_only_the_state():
    model = Tallies(1)
    update = model.count(3)
    assert model.total == 3
    assert model.clock.copy_times() == {model.author.source: update.timestamp}
    assert entries(model.log) == [(0, update.record, update.source)]
    receive(model, stamp(5) + b"7", stamp(4) + b"6")
    before = entries(model.log)
    receive(model, stamp(5) + b"7", stamp(3) + b"9")
    assert entries(model.log) == before, "what is outranked leaves no trace"
    assert model.total == 10
    assert source(2) not in model.clock.copy_times()
    model.commit([(source(2), 5)])
    assert model.clock[source(2)] == 5
    with pytest.raises(RemoteProtocolError, match="a tally of b'x'"):
        receive(model, stamp(5) + b"7", stamp(6) + b"x", by=3)
    assert model.total == 17
    assert source(3) not in model.clock.copy_times()


def test_a_log_of_replaced_updates_is_compacted_and_restored():
    model, again = Tallies(1), Tallies(1)
    for n in range(10 * COMPACT_ENTRIES_MIN):
        model.count(n)
    assert model.log.live <= COMPACT_ENTRIES_MIN
    assert entries(model.log)[-1][1] == next(iter(model.history(Clock()))).record
    model.receive([(source(2), [stamp(5) + b"7"]), (source(3), [stamp(TICKS * 2) + b"1"])], EVER)
    again.log.storage.stored = True
    restore(again, model)
    assert state(again) == state(model)
    assert entries(again.log) == entries(model.log)
    assert again.durable_clock == model.clock
    assert again.count(1).timestamp > TICKS * 2


def test_a_write_after_a_restart_outranks_everything_that_the_saved_clock_covers():
    """Also if the update with that timestamp is no longer held (I1)."""
    model = a_map()
    model.commit([(source(2), TICKS * 2)])
    assert put(restore(a_map(), model), "k").timestamp > TICKS * 2


def test_updates_above_the_limit_are_left_out_and_reported():
    model = a_map()
    records = [record("a", 5), record("b", 9), record("d", 6), record("c", 7)]
    received = model.receive([(source(2), records)], stamp(6))
    assert values(model) == {"a": "v", "d": "v"}
    assert model.author.hlc.last == 6
    assert received.future == {source(2): stamp(7)}
    assert (received.start, received.end, received.refused) == (0, 2, 2)
    ahead = TICKS + 5000 * 4096
    with pytest.raises(RemoteProtocolError):
        receive(model, record("k", ahead, b"theirs"), stamp(ahead) + b"?")
    put(model, "k", "mine")
    assert values(model) == {"a": "v", "d": "v", "k": "mine"}, "it outranks all that was accepted"


def test_a_write_is_stamped_above_a_peers_commit_for_its_source():
    """A write below it would never be sent (I1)."""
    model = a_map()
    model.commit([(model.author.source, TICKS + 9)])
    assert put(model, "k").timestamp > TICKS + 9


def test_hashes_of_clocks_are_equal_where_clocks_are():
    one, two, other = a_map(1), a_map(2), a_map(3, "other")
    put(one, "k")
    before = one.clock_hash()
    assert before != two.clock_hash()
    sync(one, two)
    assert one.clock_hash() == two.clock_hash() == before
    other.commit(one.clock.items())
    assert other.clock_hash() != one.clock_hash()


def test_changes_and_slots_larger_than_peers_accept_are_rejected():
    """It would close every link, for all models, as often as it was sent."""
    model = Tallies(1)
    with pytest.raises(DataError, match=f"at most {CHANGE_BYTES_MAX}"):
        model.local_update(bytes(CHANGE_BYTES_MAX + 1))
    assert (model.latest, len(model.clock), model.log.end) == ({}, 0, 0)
    update = model.local_update(b"9" * CHANGE_BYTES_MAX)
    assert len(update.record) + SEAL_BYTES <= RECORD_BYTES_MAX
    model = a_map()
    for size in (SLOT_BYTES_MAX + 1, 1 << 16):
        with pytest.raises(DataError, match="at most 4096"):
            model.fill(b"k" * size, TEXT, b"v", WALL)
    assert model.log.end == 0
    model.fill(b"k" * SLOT_BYTES_MAX, TEXT, b"v", WALL)


def test_a_full_clock_has_no_room_for_a_new_writer():
    """With more sources, no peer would accept it."""
    model, new = a_map(1), a_map(2)
    model.commit([(source(3, life), 1) for life in range(1, SOURCES_MAX)])
    put(model, "k")  # as the last source that fits
    put(model, "more")
    sync(model, new)
    with pytest.raises(Refused, match="model 'default' has the maximum of 20,000 sources"):
        put(new, "k", "new")
    assert values(new) == {"k": "v", "more": "v"}


def test_expiry_sends_nothing():
    one, two = a_map(1), a_map(2)
    one.put("k", TEXT, b"v", WALL, ttl_ms=100)
    a, _ = sync(one, two)
    one.expire(WALL + 100)
    assert a.sender.next_delta(10_000, Instant(0.0, WALL + 100)) is None
    assert two.find("k", WALL + 100) is None


def test_updates_of_a_bridged_source_are_accepted_only_in_order():
    model = a_map()
    change = make_change(b"k", TEXT, b"first")
    assert model.adopt(change, TICKS, source(9))
    before = state(model)
    for late in (TICKS, TICKS - 1):
        assert not model.adopt(make_change(b"k", TEXT, b"second"), late, source(9))
        assert not model.adopt(make_change(b"other", TEXT, b"v"), late, source(9))
    assert state(model) == before


def test_a_log_is_compacted_again_only_once_it_has_doubled(monkeypatch):
    monkeypatch.setattr("scuttled.core.replica.scuttlebutt.COMPACT_ENTRIES_MIN", 10)
    model, compactions = Tallies(1), []
    compact = model._compact
    monkeypatch.setattr(model, "_compact", lambda: compactions.append(compact()))
    monkeypatch.setattr(model, "_compact_at", 10)
    for number in range(2, 102):
        receive(model, stamp(5) + b"7", by=number)
    assert (model.log.live, len(compactions)) == (100, 4)
