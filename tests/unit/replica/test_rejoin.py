"""Rejoining by a RESET: a peer's whole state takes the place of a node's own."""

import json

import pytest
from support.nodes import MemoryDisk
from support.scenes import (
    NOW,
    PLENTY,
    SKEW_MS,
    TICKS,
    WALL,
    Line,
    a_map,
    a_node,
    at,
    default,
    drain,
    entries,
    linked,
    node_id,
    pull,
    put,
    receive,
    record,
    save,
    saved,
    sessions,
    source,
    state,
    values,
    write,
)

from scuttled.errors import RemoteProtocolError
from scuttled.node.node import MEMBERS
from scuttled.node.throughput import ThroughputMeter
from scuttled.protocol.messages import Code, Have, Reset
from scuttled.protocol.session import CATCH_UP_IDLE_S, Session
from scuttled.replica import sources
from scuttled.replica.change import CLEAR, slot_of
from scuttled.replica.rejoin import KEYS_BYTES_MAX, KEYS_MAX, NAMED_MAX, Rejoin, Rejoined, rejoin
from scuttled.replica.update import Instant

LATER = WALL + 1000  # when the RESET comes


def a_peer(*keys):
    """Return a model whose floor lies above the clocks of all others."""
    peer = a_map(2)
    for key in keys:
        put(peer, key, "peer's")
    peer.floor.merge(peer.clock.items())
    return peer


def take_over(model, peer, mode=Rejoin.OWN):
    """What a RESET does, in one step."""
    whole = model.blank()
    pull(whole, peer)
    whole.floor.merge(peer.floor.items())
    report = Rejoined(model.name, "peer", LATER)
    rejoin(model, whole, model.author, mode, report)
    return report


# --- what becomes of each key --------------------------------------------------------------------


def in_conflict():
    """Ours, and that of a peer which has forgotten a deletion. The keys say how they differ."""
    model, peer = a_map(1), a_map(2)
    for key in ("newer here", "deleted here"):
        put(peer, key, "peer's")
    model.drop(WALL - 10)
    put(model, "newer there", "ours")
    receive(model, record("deleted there", TICKS - 5), *(r for _, r, _ in entries(peer.log)))
    put(peer, "newer there", "peer's", LATER)
    peer.floor.merge(peer.clock.items())
    receive(model, record("of node 7"), by=7)
    put(model, "over", ttl_ms=1000)
    put(model, "not over", "ours", ttl_ms=1001)
    model.discard("deleted here", WALL + 5)
    for key in ("newer here", "c", "a", "b"):
        put(model, key, "ours", WALL + 5)
    model.set_options(WALL + 5, ttl_ms=777)
    return model, peer


OURS = ["not over", "deleted here", "newer here", "c", "a", "b", "options"]


@pytest.mark.parametrize(
    ("mode", "issued", "dropped"),
    [
        (Rejoin.OWN, OURS, ["clear", "of node 7"]),
        (Rejoin.ALL, ["of node 7", *OURS], ["clear"]),
        (Rejoin.NONE, [], ["clear", "of node 7", *OURS]),
    ],
)
def test_what_the_peer_lacks_is_issued_again_in_order_as_configured(mode, issued, dropped):
    """Except drops: a new one would delete what others have written since."""
    model, peer = in_conflict()
    report = take_over(model, peer, mode)
    assert report.issued == issued
    assert sorted(report.dropped) == sorted(dropped)
    assert (report.issued_count, report.dropped_count) == (len(issued), len(dropped))
    assert (report.held, report.covered, report.taken) == (12, 1, 3)
    expected = dict.fromkeys(["newer here", "deleted here", "newer there"], "peer's")
    if issued:
        del expected["deleted here"]
        expected |= dict.fromkeys(["newer here", "c", "a", "b", "not over"], "ours")
    if mode == Rejoin.ALL:
        expected["of node 7"] = "v"
    assert values(model) == expected
    assert model.ttl_ms == (777 if issued else 0)
    assert model.lookup(CLEAR) is None
    again = list(model.history(peer.clock))
    assert len(again) == len(issued)
    assert {update.source for update in again} <= {model.author.source}
    assert all(update.timestamp >= LATER * 4096 for update in again), "writes of now"


def test_callbacks_learn_of_a_reset_and_an_error_of_one_loses_no_write():
    model, peer = a_map(1), a_peer("peer's")
    for key in ("a", "b"):
        put(model, key, "ours")
    seen = []
    model.on("change", lambda key, value: seen.append(key))
    model.on("removed", lambda update: seen.append("removed"))
    model.on("update", lambda update: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        take_over(model, peer)
    assert values(model) == {"peer's": "peer's", "a": "ours", "b": "ours"}
    assert seen == ["peer's", "a", "b", "removed", "removed"]
    with pytest.raises(ZeroDivisionError):
        take_over(model, peer, Rejoin.NONE)
    assert seen[5:] == ["peer's", "removed", "removed"]


def test_the_peers_state_clock_and_floor_are_taken_whole_and_outranked():
    model, peer = in_conflict()
    peer.discard("deleted here", WALL)
    take_over(model, peer, Rejoin.NONE)
    assert state(model) == state(peer)
    assert model.floor == peer.floor
    assert (model.count, model.tombstones, model.bytes) == (2, 1, peer.bytes)
    assert model.log.live == peer.log.live
    assert put(model, "newer there", "mine").timestamp > LATER * 4096
    assert values(model) == {"newer here": "peer's", "newer there": "mine"}


def test_updates_from_before_a_drop_at_the_peer_are_not_issued_again():
    model, peer = a_map(1), a_map(2)
    put(model, "k", "before the drop")
    put(model, "l", "after it", LATER)
    peer.drop(WALL + 5)
    report = take_over(model, peer)
    assert values(model) == {"l": "after it"}
    assert report.issued == ["l"]
    assert report.dropped_count == 0


def test_a_new_life_begins_only_if_our_own_clock_would_go_back():
    model, peer = a_map(1), a_peer("k")
    mine = put(model, "mine")
    receive(model, record("others"), by=7)
    receive(peer, mine.record, by=1)
    peer.commit(model.clock.items())
    report = take_over(model, peer)
    assert (report.life, model.author.life) == (0, 1)
    assert report.dropped == ["others"]
    assert "life" not in report.summary
    put(model, "more", wall_ms=LATER)
    report = take_over(model, peer)
    assert report.life == model.author.life == 2
    assert model.lookup(b"more").source == source(1, 2)


def test_an_update_for_which_the_state_has_no_room_is_reported_as_dropped(monkeypatch):
    """The new life would be a source too many; an error in the midst of it would be worse."""
    monkeypatch.setattr(sources, "SOURCES_MAX", 50)
    model, peer = a_map(1), a_peer("k")
    put(model, "mine", "1")
    peer.clock.merge([(source(n), 1) for n in range(10, 59)])
    report = take_over(model, peer)
    assert (report.issued, report.dropped, report.life) == ([], ["mine"], 2)
    assert values(model) == values(peer)


def test_keys_in_a_report_are_bounded_in_number_and_bytes():
    model = a_map(1)
    for n in range(KEYS_MAX + 5):
        put(model, f"k{n}")
    report = take_over(model, a_peer("k"))
    assert (len(report.issued), report.issued_count) == (KEYS_MAX, KEYS_MAX + 5)
    assert f"{KEYS_MAX + 5} (k0, k1, " in report.summary
    assert f"k{NAMED_MAX - 1}, ...) reissued, none dropped" in report.summary
    model = a_map(1)
    for n in range(100):
        put(model, f"{n:04}" * 900, "mine")
    report = take_over(model, a_peer("k"))
    assert report.issued_count == 100
    assert len(report.issued) == KEYS_BYTES_MAX // 3600


# --- over a session ------------------------------------------------------------------------------


def below(model, peer):
    """Both ends of a session in which `model` has to reset: ours, the peer's."""
    mine, theirs = sessions(model, peer)
    assert mine.staging is not None
    assert theirs.rejoining
    return mine, theirs


def parts(session, bytes_max=PLENTY, now=NOW):
    return [part for part in drain(session, bytes_max, now) if isinstance(part, Reset)]


def keys(*parts):
    return sorted(slot_of(r).decode() for part in parts for _, rs in part.runs for r in rs)


def test_readers_see_the_old_state_until_the_last_part_and_then_all():
    model, peer = a_map(1), a_peer(*(f"k{n}" for n in range(50)))
    put(model, "old")
    mine, theirs = below(model, peer)
    before = state(model), len(entries(model.log))
    first = theirs.next_delta(200, NOW)
    assert mine.receive_reset(first, NOW) is None
    put(peer, "k1", "written meanwhile")
    put(peer, "new")
    served = parts(theirs, 200)
    assert len(served) > 5
    for part in served[:-1]:
        assert part.end is None
        assert mine.receive_reset(part, NOW) is None
        assert (state(model), len(entries(model.log))) == before
    whole = mine.receive_reset(served[-1], NOW)
    assert state(whole) == state(peer)
    assert whole.floor == peer.floor
    assert (state(model), len(entries(model.log))) == before, "until it becomes that"
    assert not theirs.behind


def test_all_that_is_on_the_peers_disk_is_sent_whatever_a_clock_covers():
    model, peer = a_map(1), a_peer("j", "k")
    peer.floor.rise(source(9), 5)
    peer.commit([(source(9), 5)])
    model.commit([(peer.author.source, TICKS * 2)])
    peer.log.storage.stored = True
    saved(peer)
    put(peer, "unsaved")
    _, theirs = below(model, peer)
    theirs.receive_have(Have("default", 1, peer.clock.copy_times(), 0))
    part = theirs.next_delta(PLENTY, NOW)
    assert (keys(part), part.end) == (["j", "k"], None)
    assert theirs.next_delta(PLENTY, NOW) is None
    saved(peer)
    served = parts(theirs)
    assert keys(*served) == ["unsaved"]
    assert served[-1].end == (peer.clock.copy_times(), peer.floor.copy_times())


def test_parts_of_an_older_round_or_without_a_request_are_ignored():
    model, peer = a_map(1), a_peer("j", "k")
    mine, theirs = below(model, peer)
    late = parts(theirs)
    again = mine.start_round()
    for part in late:
        assert mine.receive_reset(part, NOW) is None
    theirs.receive_clock(again)
    mine.receive_clock(theirs.start_round())
    for part in late:
        assert mine.receive_reset(part, NOW) is None
    assert mine.staging.log.live == 0
    assert [mine.receive_reset(part, NOW) for part in parts(theirs)][-1] is not None
    session = Session(a_map(1), SKEW_MS)
    session.start_round()
    assert session.receive_reset(Reset("default", 1, [], 1, ({}, {})), NOW) is None


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_state_with_an_update_from_the_future_is_requested_again_later(is_forgotten):
    """Also if all that is left of it is the floor, since the update was a deletion."""
    model, peer = a_map(1), a_peer("k")
    ahead_ms = WALL + SKEW_MS + 5000
    put(peer, "ahead", wall_ms=ahead_ms)
    if is_forgotten:
        peer.discard("ahead", ahead_ms)
        assert peer.collect(lambda source, time: True, ahead_ms) == 1
    mine, theirs = below(model, peer)
    assert not any(mine.receive_reset(part, NOW) for part in parts(theirs))
    assert len(model.clock) == 0
    later = Instant(9.0, mine.retry_ms())
    theirs.receive_clock(mine.start_round())
    mine.receive_clock(theirs.start_round())
    for part in parts(theirs, now=later):
        whole = mine.receive_reset(part, later)
    assert state(whole) == state(peer)


def test_a_state_whose_clock_does_not_cover_its_own_floor_is_refused():
    """A node with it would lie below its own floor, and spread that: all would wait for a RESET."""
    mine, theirs = below(a_map(1), a_peer("k"))
    *_, last = parts(theirs)
    times, floor = last.end
    assert floor
    gone = {source: time for source, time in times.items() if source not in floor}
    with pytest.raises(RemoteProtocolError, match="its clock is below its own floor"):
        mine.receive_reset(last._replace(end=(gone, floor)), NOW)


# --- between nodes -------------------------------------------------------------------------------


def above(node, *keys):
    """Write these keys, and raise the floor above the clocks of all other nodes."""
    for key in keys:
        write(node, key, "peer's")
    default(node).floor.merge(default(node).clock.items())
    save(node)


def until_reset(line):
    """Let both talk, and save nothing, until a node was reset."""
    for _ in range(20):
        line.pass_on(0, 1)
        if any(node.replaced.resets for node in line.nodes):
            return
    raise AssertionError("no node was reset")


def test_after_a_reset_all_links_begin_again_and_all_nodes_agree():
    one, two, three = a_node(1), a_node(2), a_node(3)
    above(two, "k")
    write(one, "mine")
    third = linked(one, three)
    line = linked(one, two)
    third.settle()
    for link in (*line.links, *third.links):
        assert link.ended.code == Code.AFRESH
    third.hang_up()
    line.hang_up()
    assert [report.issued for report in one.replaced.resets] == [["mine"]]
    assert one.author.life == 2
    assert one.notices.warnings == [one.replaced.resets[0].summary]
    row = one.models[MEMBERS].lookup(node_id(1).hex().encode())
    assert (row.source, json.loads(row.payload)["life"]) == (source(1, 2), 2)
    for pair in ((one, two), (one, three), (one, two)):
        for _ in range(2):
            linked(*pair).hang_up()
    assert values(default(one)) == {"k": "peer's", "mine": "v"}
    assert state(default(one)) == state(default(two)) == state(default(three))


def test_a_new_node_takes_over_all_models_and_reports_one_line():
    one, two, three = a_node(1), a_node(2), a_node(3)
    above(two, "k", "j")
    other = two.model_to_write("more", "map")
    put(other, "x")
    other.floor.merge(other.clock.items())
    save(two)
    for line in (Line(three, two), Line(one, two), Line(one, three)):
        line.settle()
        assert line.up
    assert state(default(one)) == state(default(two)) == state(default(three))
    assert default(one).floor == default(two).floor
    assert not one.replaced.resets
    one.maintain(NOW)
    assert one.notices.warnings == []
    assert one.notices.news == [
        "took over the initial state from n2: default (2 updates), more (1 updates)"
    ]


def test_updates_in_flight_to_a_new_node_do_not_restore_deleted_keys():
    """One is new. Three holds what two has forgotten, and has it under way when one becomes two."""
    one, two, three = a_node(1), a_node(2), a_node(3)
    write(three, "dead")
    write(three, "old")
    third, line = Line(one, three), Line(one, two)
    third.pass_on(0, 1, 0)  # now three has our clock, of nothing
    third.draw(1)  # the entries and their commit, under way
    assert third.in_flight[1]
    default(two).floor.merge(default(three).clock.items())
    default(two).commit(default(three).clock.items())
    above(two, "k")
    line.settle()
    line.pass_time(
        0, CATCH_UP_IDLE_S + 0.2
    )  # until then it is three that is to bring what one lacks
    assert values(default(one)) == {"k": "peer's"}
    third.deliver(1, at(CATCH_UP_IDLE_S + 0.2))
    assert values(default(one)) == {"k": "peer's"}
    assert default(one).clock == default(two).clock
    assert third.up


def test_updates_of_a_reset_do_not_count_as_writes_here():
    one, two = a_node(1), a_node(2)
    measure = ThroughputMeter(one)
    measure.end_round(at(0))
    above(two, *(f"k{n}" for n in range(100)))
    Line(one, two).settle()
    measure.end_round(at(1))
    measure.end_round(at(2))
    flow = one.flow_control.flows["map"]
    assert flow.wanted < 10
    assert flow.total_per_s <= 101


def test_the_new_state_is_saved_in_one_batch_and_links_see_nothing_before():
    disk = MemoryDisk(node_id(1))
    one, two = a_node(1, disk=disk), a_node(2)
    write(one, "mine")
    save(one, disk)
    above(two, *"abcdef")
    until_reset(Line(one, two))
    model = default(one)
    assert sorted(values(model)) == [*"abcdef", "mine"], "readers see it at once"
    assert model.log.visible <= min(at for at, _, _ in entries(model.log))
    assert len(model.durable_clock) == 0, "the old clock is not acknowledged"
    session, _ = sessions(model, a_map(5))
    assert session.next_delta(PLENTY, NOW) is None
    assert values(default(a_node(1, disk=disk))) == {"mine": "v"}
    batch = disk.take(one, journal=True)
    (part,) = [part for part in batch.models if part.name == "default"]
    assert (part.replace, len(part.entries), batch.life) == (True, 7, 2)
    assert dict(part.times) == model.clock.copy_times()
    assert dict(part.floor) == model.floor.copy_times()
    disk.write(batch)
    disk.tell(one, batch)
    assert model.log.visible == model.log.end
    assert not model.log.storage.replaced
    assert model.durable_clock == model.clock
    again = default(a_node(1, disk=disk))
    assert state(again) == state(model)
    assert again.floor == model.floor


def test_a_second_reset_waits_until_the_first_is_on_disk():
    one, two, three = a_node(1, stored=True), a_node(2), a_node(3)
    write(two, "old")
    linked(one, two).hang_up()
    above(two, "k")
    above(three, "j")
    default(three).floor.rise(source(9), 5)
    default(three).commit([(source(9), 5), *default(two).clock.items()])
    until_reset(line := Line(one, two))
    assert one.notices.warnings == [], "nothing was lost"
    assert one.notices.news == [one.replaced.resets[0].summary]
    line.hang_up()
    line = Line(one, three)
    for _ in range(20):
        line.pass_on(0, 1)
    assert len(one.replaced.resets) == 1
    assert line.links[0].ended.code == Code.AFRESH
    assert values(default(one)) == {"k": "peer's", "old": "v"}
    line.hang_up()
    save(one)
    Line(one, three).settle()
    assert len(one.replaced.resets) == 2
