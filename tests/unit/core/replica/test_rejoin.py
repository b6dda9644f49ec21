"""Rejoining: a node below a peer's floor joins the peer's whole state with its own."""

from copy import deepcopy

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
    delete,
    deliver,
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

from scuttled.core.node.throughput import ThroughputMeter
from scuttled.core.protocol.messages import Have, Reset
from scuttled.core.protocol.receiver import CATCH_UP_IDLE_S
from scuttled.core.protocol.session import Session
from scuttled.core.replica import rejoin
from scuttled.core.replica.change import CLEAR, slot_of
from scuttled.core.replica.rejoin import KEYS_BYTES_MAX, KEYS_MAX, NAMED_MAX, Rejoined, join
from scuttled.errors import RemoteProtocolError
from scuttled.util.instant import Instant

LATER = WALL + 1000  # when the RESET comes


def a_peer(*keys):
    """Return a model whose floor lies above the clocks of all others."""
    peer = a_map(2)
    for key in keys:
        put(peer, key, "peer's")
    peer.floor.merge(peer.clock.items())
    return peer


def joined(model, peer):
    """Join the peer's state into the model in one go, and return the report."""
    report = Rejoined(model.name, "peer", LATER)
    list(join(model, peer, report))
    return report


def forget(model, *keys, wall_ms=WALL + 100):
    """Delete keys, and collect the deletions."""
    for key in keys:
        model.discard(key, wall_ms)
    assert model.collect(lambda source, time: True, wall_ms + 1) == len(keys)


def parted(*keys):
    """Return two models that both have these keys."""
    model, peer = a_map(1), a_map(2)
    for key in keys:
        put(model, key, "shared")
    pull(peer, model)
    return model, peer


# --- what becomes of each key --------------------------------------------------------------------


def test_both_sides_keep_their_writes_and_deletions_and_no_timestamp_changes():
    model, peer = parted("both", "deleted here", "deleted there", "newer here", "newer there")
    receive(model, record("of a retired node"), by=7)
    model.commit([(source(7), TICKS)])
    for side, name, first, second in ((model, "here", 2, 1), (peer, "there", 1, 2)):
        put(side, f"only {name}", name)
        put(side, "newer here", name, WALL + first)
        put(side, "newer there", name, WALL + second + 5)
        forget(side, f"deleted {name}")
    written = {*state(model)[0], *state(peer)[0]}
    report = joined(model, peer)
    assert values(model) == {
        "both": "shared", "of a retired node": "v", "only here": "here", "only there": "there",
        "newer here": "here", "newer there": "there",
    }  # fmt: skip
    assert set(state(model)[0]) <= written
    assert report.dropped == ["deleted there"]
    assert model.author.life == 1
    joined(peer, model)
    assert (state(peer), peer.floor) == (state(model), model.floor)
    assert len(model.floor) == 2


def test_a_deleted_value_goes_although_the_peer_holds_an_older_one_of_its_key():
    """That one came late, from a third node. Both end with it."""
    model, peer = parted("k")
    forget(peer, "k")
    receive(peer, record("k", TICKS - 5, b"late"), by=7)
    joined(model, peer)
    assert values(model) == {"k": "late"}


def test_a_deleted_value_stays_away_although_we_hold_an_older_one_of_its_key():
    model, peer = parted("k")
    forget(model, "k")
    receive(model, record("k", TICKS - 5, b"late"), by=7)
    joined(model, peer)
    assert values(model) == {"k": "late"}


@pytest.mark.parametrize("deleter", [0, 1])
def test_a_deleted_value_of_a_folded_source_stays_deleted(deleter):
    sides = model, peer = parted("k")
    model.author.renew()
    forget(sides[deleter], "k")
    sides[deleter].fold({source(1): sides[deleter].clock[source(1)]})
    for fold in peer.folds.known:
        model.learn(fold.packed)
    joined(model, peer)
    assert values(model) == {}


def test_an_update_that_a_peer_has_lost_above_its_floor_is_kept():
    model, peer = parted("gone")
    forget(peer, "gone")
    put(model, "lost", wall_ms=LATER)
    peer.commit(model.clock.items())
    joined(model, peer)
    assert values(model) == {"lost": "v"}


def test_a_drop_on_either_side_voids_older_writes_of_both():
    model, peer = a_map(1), a_map(2)
    put(model, "k", "before the drop")
    put(model, "l", "after it", LATER)
    peer.drop(WALL + 5)
    joined(model, peer)
    assert values(model) == {"l": "after it"}


def test_the_report_names_the_keys_whose_deletion_may_be_undone():
    model, peer = parted("k")
    put(model, "k", "not sent", WALL + 1)
    put(model, "later", wall_ms=LATER)
    forget(peer, "k")
    report = joined(model, peer)
    assert (report.issued, report.held, report.covered) == (["k"], 2, 0)
    assert "kept 1 key (k), which peer never received" in report.summary


def test_a_join_in_steps_goes_on_beside_writes_and_moves_the_clock_last(monkeypatch):
    monkeypatch.setattr(rejoin, "STEP_ENTRIES", 2)
    model, peer = parted(*"abcdef")
    put(peer, "b", "changed", WALL + 1)
    receive(peer, late := record("late"), by=7)
    peer.commit([(source(7), TICKS)])
    forget(peer, "a", "f", "late")
    steps = 0
    for steps, _ in enumerate(join(model, peer, Rejoined("default", "peer", LATER)), 1):
        assert (len(model.floor), model.clock[source(2)]) == (0, 0)
        assert "b" in values(model)
        put(model, "busy", str(steps), LATER)
        receive(model, late, by=7)
    assert steps > 3
    assert values(model) == {**dict.fromkeys("cde", "shared"), "b": "changed", "busy": str(steps)}


def test_readers_start_over_only_if_a_join_removes_something():
    model, peer = parted("k")
    put(peer, "brief")
    forget(peer, "brief")
    end = model.log.end
    joined(model, peer)
    assert model.log.forgotten < 0
    forget(peer, "k")
    joined(model, peer)
    assert model.log.end > model.log.forgotten >= end


def test_callbacks_learn_of_a_join_and_an_error_of_one_loses_nothing():
    model, peer = parted("a", "b")
    put(peer, "peer's")
    forget(peer, "a")
    seen = []
    model.on("change", lambda key, value: seen.append(key))
    model.on("removed", lambda update: seen.append("removed"))
    model.on("update", lambda update: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        joined(model, peer)
    assert state(model) == state(peer)
    assert seen == ["a", "peer's", "removed"]


def test_keys_in_a_report_are_bounded_in_number_and_bytes():
    model, peer = a_map(1), a_map(2)
    put(peer, "k")
    forget(peer, "k")
    for n in range(KEYS_MAX + 5):
        put(model, f"k{n}")
    report = joined(model, peer)
    assert (len(report.issued), report.issued_count) == (KEYS_MAX, KEYS_MAX + 5)
    assert f"{KEYS_MAX + 5:,} keys (k0, k1, " in report.summary
    assert f"k{NAMED_MAX - 1}, ...)" in report.summary
    model = a_map(1)
    for n in range(100):
        put(model, f"{n:04}" * 900, "mine")
    report = joined(model, peer)
    assert report.issued_count == 100
    assert len(report.issued) == KEYS_BYTES_MAX // 3600


# --- over a session ------------------------------------------------------------------------------


def below(model, peer):
    """Both ends of a session in which `model` has to reset: ours, the peer's."""
    mine, theirs = sessions(model, peer)
    assert mine.receiver.staging is not None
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
    first = theirs.sender.next_delta(200, NOW)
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
    assert (state(model), len(entries(model.log))) == before, "until it joins that"
    assert not theirs.sender.behind


def test_all_that_is_on_the_peers_disk_is_sent_whatever_a_clock_covers():
    model, peer = a_map(1), a_peer("j", "k")
    peer.floor.advance(source(9), 5)
    peer.commit([(source(9), 5)])
    model.commit([(peer.author.source, TICKS * 2)])
    peer.log.storage.stored = True
    saved(peer)
    put(peer, "unsaved")
    _, theirs = below(model, peer)
    theirs.sender.receive_have(Have("default", 1, peer.clock.copy_times(), 0))
    part = theirs.sender.next_delta(PLENTY, NOW)
    assert (keys(part), part.end) == (["j", "k"], None)
    assert theirs.sender.next_delta(PLENTY, NOW) is None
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
    assert mine.receiver.staging.log.live == 0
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
    later = Instant(9.0, mine.receiver.retry_ms())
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


def test_an_earlier_release_gets_a_whole_state_only_after_its_own_updates_were_fetched():
    """That state replaces its own."""
    model, peer = parted("deleted")
    forget(model, "deleted")
    put(peer, "only there")
    ours, theirs = Session(model, SKEW_MS, peer_joins=False), Session(peer, SKEW_MS)

    def exchange_clocks():
        theirs.receive_clock(ours.start_round())
        ours.schedule.clock_due = False
        ours.receive_clock(theirs.start_round())

    exchange_clocks()
    assert (ours.schedule.clock_due, ours.sender.behind) == (True, False)
    exchange_clocks()
    assert (theirs.open, ours.sender.behind) == (True, False)
    deliver(theirs, ours)
    assert (ours.schedule.clock_due, ours.sender.behind) == (True, False)
    exchange_clocks()
    assert keys(*parts(ours)) == ["only there"]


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


def test_after_a_join_the_links_stay_up_and_the_other_peers_follow():
    one, two, three = a_node(1), a_node(2), a_node(3)
    write(one, "deleted")
    third = linked(one, three)
    linked(one, two).hang_up()
    forget(default(two), "deleted")
    write(three, "mine")
    line = linked(one, two)
    for each in (third, line):
        each.settle()
        assert each.up
    assert values(default(one)) == {"mine": "v"}
    assert state(default(one)) == state(default(two)) == state(default(three))
    assert [report.dropped for report in three.replaced.resets] == [["deleted"]]
    assert one.notices.infos == [one.replaced.resets[0].summary]


def test_two_nodes_below_each_others_floors_both_join():
    one, two = a_node(1), a_node(2)
    for key in ("a", "b"):
        write(one, key)
    linked(one, two).hang_up()
    for node, key in ((one, "a"), (two, "b")):
        write(node, node.settings.name)
        forget(default(node), key)
    assert linked(one, two).up
    assert values(default(one)) == values(default(two)) == {"n1": "v", "n2": "v"}
    assert one.notices.warnings or two.notices.warnings


def test_a_long_join_continues_in_the_background(monkeypatch):
    monkeypatch.setattr(rejoin, "STEP_ENTRIES", 2)
    one, two = a_node(1), a_node(2)
    write(one, "mine")
    above(two, *"abcdefghijkl")
    line = linked(one, two)
    assert not one.replaced.resets
    while one.replaced.step():
        line.settle()
    line.settle()
    assert state(default(one)) == state(default(two))


@pytest.mark.parametrize("was_restarted", [False, True])
def test_a_node_that_was_never_linked_brings_its_keys_and_no_deletion(was_restarted):
    disk = MemoryDisk(node_id(1))
    new, member = a_node(1, disk=disk), a_node(2)
    for key in ("dropped", "deleted", "expired"):
        write(member, key, "the cluster's", WALL - 10)
    default(new).drop(WALL)
    write(new, "deleted")
    delete(new, "deleted")
    write(new, "expired", ttl_ms=1)
    write(new, "brought")
    save(new, disk)
    new = a_node(1, disk=disk) if was_restarted else new
    new.expire(WALL + 5)
    line = Line(new, member)
    line.pass_on(0, 1, 0, 1)
    assert line.links[1].exchange.sessions["default"].their_clock is None, "until that is saved"
    save(new, disk)
    again = a_node(1, disk=disk)
    assert (again.alone, default(again).lookup(CLEAR)) == (False, None)
    line.settle()
    assert sorted(values(default(member))) == ["brought", "deleted", "dropped", "expired"]
    assert state(default(new)) == state(default(member))
    assert not member.replaced.resets


def test_a_backup_from_before_the_first_link_keeps_its_deletions():
    disk, member = MemoryDisk(node_id(1)), a_node(2)
    node = a_node(1, disk=disk)
    write(node, "guest")
    save(node, disk)
    backup = deepcopy(disk)
    for life, lived in enumerate((disk, backup), 2):
        lived.life = life
        node = a_node(1, disk=lived)
        if lived is backup:
            delete(node, "guest")
        line = Line(node, member)
        for _ in range(3):
            save(node, lived)
            line.settle()
        assert list(values(default(member))) == ([] if lived is backup else ["guest"])
        line.hang_up()


def test_the_drop_of_a_node_that_has_served_readers_counts_in_a_cluster():
    node, member = a_node(1), a_node(2)
    write(member, "older", wall_ms=WALL - 10)
    node.members.model.was_linked = True
    default(node).drop(WALL + 10)
    assert node.join_effects() == ["the drop of default deletes older keys there, too"]
    linked(node, member)
    assert values(default(member)) == {}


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
    assert one.notices.infos == [
        "took over the initial state from n2: default (2 updates), more (1 update)"
    ]


def test_updates_in_flight_to_a_new_node_do_not_restore_deleted_keys():
    """One is new. Three holds what two has forgotten, and has it under way when one becomes two."""
    one, two, three = a_node(1), a_node(2), a_node(3)
    write(three, "dead")
    write(three, "old")
    third, line = Line(one, three), Line(one, two)
    third.pass_on(0, 1, 0)  # now three has our clock, of nothing
    third.data_to_send(1)  # the entries and their commit, under way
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


def test_the_joined_clock_is_saved_together_with_the_removals_and_the_floor():
    disk = MemoryDisk(node_id(1))
    one, two = a_node(1, disk=disk), a_node(2)
    write(two, "deleted")
    line = Line(one, two)
    for _ in range(5):
        save(one, disk)
        line.pass_on(0, 1)
    line.hang_up()
    assert values(default(a_node(1, disk=disk))) == {"deleted": "v"}
    forget(default(two), "deleted")
    write(two, "new", wall_ms=LATER)
    until_reset(Line(one, two))
    assert values(default(one)) == {"new": "v"}, "readers see it at once"
    batch = one.durability.for_journal()
    assert "default" not in [part.name for part in (batch.models if batch else ())]
    disk.save(one, journal=True)
    again = default(a_node(1, disk=disk))
    assert (state(again), again.floor) == (state(default(two)), default(two).floor)
