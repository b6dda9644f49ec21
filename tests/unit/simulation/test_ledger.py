"""Histories that the ledger has to accept, and others that it has to reject."""

from math import inf

import pytest

from scuttled.simulation.ledger import UNSET_S, Ledger, Replaced, Status, View, Write

FORGET_AFTER_S = 100
SKEW_S = 5
YEAR_S = 365 * 86_400


class Fleet(Ledger):
    """A ledger with a clock. Each write comes ten seconds after the last, unless told otherwise."""

    def __init__(self):
        super().__init__(lambda: self.now_s, forget_after_s=FORGET_AFTER_S, skew_s=SKEW_S)
        self.now_s = 0.0

    def do(self, member, verb, value=None, *, after_s=10, ttl_s=inf, never_linked=False):
        self.now_s += after_s
        key = "k" if verb in ("set", "del", "drop") else ""
        write = self.asked(Write(member, verb, key, value, ttl_s))
        self.told(write, never_linked=never_linked)
        return write

    def shows(self, member, value):
        self.saw(member, View({"k": value} if value else {}))

    def verdict(self, *values, compares=True, members="ab", **models):
        """Return the first fault if the members show these values of k, or all the same one."""
        self.now_s += 10
        values = values * len(members) if len(values) == 1 else values
        views = {
            member: View({"k": value} if value else {}, **models)
            for member, value in zip(members, values, strict=True)
        }
        return next(self.judge(views, compares=compares), "")

    def accepts(self, *values, **how):
        return self.verdict(*values, **how) == ""


@pytest.fixture
def fleet():
    return Fleet()


# --- keys ---


def test_the_later_write_is_accepted(fleet):
    fleet.do("a", "set", "old")
    fleet.do("b", "set", "new")
    assert fleet.accepts("new")


def test_a_violation_names_who_wrote_what_when(fleet):
    fleet.do("a", "set", "old")
    fleet.do("b", "set", "new")
    assert fleet.verdict("old") == (
        "an older value has beaten `set k new` (b, 20.00 s): k is old on a b; "
        "writes of k: `set k old` (a, 10.00 s), `set k new` (b, 20.00 s)"
    )


@pytest.mark.parametrize("winner", ["one", "two"])
def test_either_of_two_close_writes_may_win(fleet, winner):
    fleet.do("a", "set", "one")
    fleet.do("b", "set", "two", after_s=1)
    assert fleet.accepts(winner)


def test_a_close_write_has_to_beat_what_it_saw(fleet):
    fleet.do("a", "set", "one")
    fleet.shows("b", "one")
    fleet.do("b", "set", "two", after_s=0)
    assert fleet.verdict("one").startswith("an older value has beaten")


def test_members_must_not_differ_even_if_each_value_is_possible(fleet):
    fleet.do("a", "set", "one")
    fleet.do("b", "set", "two", after_s=1)
    assert fleet.verdict("one", "two").startswith("members differ: k is one on a, two on b")


def test_a_value_that_was_never_written_is_rejected(fleet):
    assert fleet.verdict("odd").startswith("a value was never written")


def test_an_earlier_deletion_does_not_explain_a_missing_key(fleet):
    fleet.do("b", "del")
    fleet.do("a", "set", "one")
    assert fleet.verdict(None).startswith("a write is lost: `set k one`")


@pytest.mark.parametrize("verb", ["del", "drop"])
def test_a_later_deletion_explains_a_missing_key(fleet, verb):
    fleet.do("a", "set", "one")
    fleet.do("b", verb)
    assert fleet.accepts(None)


@pytest.mark.parametrize("value", ["one", "two"])
def test_a_write_without_an_answer_may_or_may_not_take_effect(fleet, value):
    fleet.do("a", "set", "one")
    fleet.asked(Write("a", "set", "k", "two"))
    assert fleet.accepts(value)


@pytest.mark.parametrize(
    ("ttl_s", "value", "fault"),
    [
        (5, None, ""),
        (5, "one", "a value has outlived its TTL"),
        (50, "one", ""),
        (50, None, "a write is lost"),
    ],
)
def test_a_key_is_there_until_its_ttl_ends(fleet, ttl_s, value, fault):
    fleet.do("a", "set", "one", ttl_s=ttl_s)
    assert fleet.verdict(value).partition(":")[0] == fault


# --- state that is lost ---


def test_a_write_may_be_lost_with_the_only_machine_that_had_it(fleet):
    fleet.do("retired", "set", "one")
    assert fleet.accepts(None)


def test_a_write_of_a_retired_machine_is_safe_once_another_one_showed_it(fleet):
    fleet.do("retired", "set", "one")
    fleet.shows("a", "one")
    assert fleet.verdict(None).startswith("a write is lost")


def test_a_deletion_of_a_retired_machine_is_safe_once_another_one_showed_it(fleet):
    fleet.do("a", "set", "one")
    fleet.shows("retired", "one")
    fleet.do("retired", "del")
    fleet.shows("a", None)
    assert fleet.verdict("one").startswith("a deleted value is back")


@pytest.mark.parametrize(("after_s", "may_be_lost"), [(1, True), (3, False)])
def test_a_kill_may_lose_only_what_was_just_received(fleet, after_s, may_be_lost):
    fleet.do("retired", "set", "one")
    fleet.shows("a", "one")
    fleet.now_s += after_s
    fleet.killed("a")
    assert fleet.accepts(None) == may_be_lost


def test_a_kill_loses_no_acknowledged_write(fleet):
    fleet.do("a", "set", "one")
    fleet.killed("a")
    assert not fleet.accepts(None)


@pytest.mark.parametrize("has_spread", [False, True])
def test_a_snapshot_loses_only_writes_that_have_not_spread(fleet, has_spread):
    fleet.do("a", "set", "old")
    snapshot = fleet.copy("a", "stopped")
    fleet.do("a", "set", "new")
    fleet.shows("b", "new" if has_spread else "old")
    fleet.set_back("a", snapshot)
    assert fleet.accepts("old") != has_spread


# --- machines that were apart ---


def apart(fleet, duration_s, *, is_seen=False, later="del", **split):
    """a writes, and b later deletes or overwrites, while they are not linked."""
    fleet.now_s += 10
    fleet.split(**split)
    fleet.do("a", "set", "one")
    if is_seen:
        fleet.shows("b", "one")
    fleet.do("b", later, "two" if later == "set" else None)
    fleet.now_s += duration_s
    fleet.whole()


@pytest.mark.parametrize(
    ("duration_s", "split"),
    [(FORGET_AFTER_S, {}), (0, {"forgotten": True}), (0, {"outsiders": ["a"]})],
)
def test_a_write_of_a_forgotten_machine_may_outlive_a_deletion(fleet, duration_s, split):
    apart(fleet, duration_s, **split)
    assert fleet.accepts("one")


@pytest.mark.parametrize("split", [{}, {"outsiders": ["c"]}])
def test_a_short_absence_excuses_nothing(fleet, split):
    apart(fleet, 0, **split)
    assert fleet.verdict("one").startswith("a deleted value is back")


def test_no_absence_excuses_a_value_that_the_deletion_had_seen(fleet):
    apart(fleet, FORGET_AFTER_S, is_seen=True)
    assert fleet.verdict("one").startswith("a deleted value is back")


def test_no_absence_excuses_that_an_older_value_wins(fleet):
    apart(fleet, FORGET_AFTER_S, later="set")
    assert fleet.verdict("one").startswith("an older value has beaten")


def test_an_absence_does_not_excuse_a_write_from_before_it(fleet):
    fleet.do("a", "set", "zero")
    apart(fleet, FORGET_AFTER_S)
    assert not fleet.accepts("zero")


def test_an_absence_does_not_excuse_a_deletion_after_it(fleet):
    apart(fleet, FORGET_AFTER_S)
    fleet.do("b", "del")
    assert not fleet.accepts("one")


def test_a_write_may_also_outlive_what_the_deletion_removed(fleet):
    fleet.split(forgotten=True)
    fleet.do("a", "set", "one")
    fleet.do("b", "set", "two")
    fleet.do("b", "del")
    assert fleet.accepts("one")


@pytest.mark.parametrize("compares", [True, False])
def test_only_peers_that_do_not_compare_may_differ_in_such_a_write(fleet, compares):
    apart(fleet, FORGET_AFTER_S)
    assert fleet.accepts("one", None, compares=compares) != compares


@pytest.mark.parametrize(
    ("value", "fault"),
    [("ours", ""), (None, "a write is lost"), ("try", "a deleted value is back")],
)
def test_a_newcomer_deletes_only_its_own_writes(fleet, value, fault):
    fleet.split(outsiders=["b"])
    fleet.do("a", "set", "ours")
    fleet.do("b", "set", "try", never_linked=True)
    fleet.do("b", "del", never_linked=True)
    assert fleet.verdict(value).partition(":")[0] == fault


# --- clocks ---


def test_a_write_with_a_clock_that_is_behind_may_lose(fleet):
    fleet.do("a", "set", "old")
    fleet.clock_set("b", -3600)
    fleet.do("b", "set", "new")
    assert fleet.accepts("old")


def test_a_write_with_a_clock_that_is_behind_beats_what_it_saw(fleet):
    fleet.do("a", "set", "old")
    fleet.shows("b", "old")
    fleet.clock_set("b", -3600)
    fleet.do("b", "set", "new")
    assert not fleet.accepts("old")


@pytest.mark.parametrize("is_corrected", [False, True])
def test_a_write_from_the_future_may_win_until_its_clock_is_corrected(fleet, is_corrected):
    fleet.clock_set("a", YEAR_S)
    fleet.do("a", "set", "old")
    if is_corrected:
        fleet.clock_set("a", 0)
        fleet.in_step()
    fleet.do("b", "set", "new")
    assert fleet.accepts("old") != is_corrected


def test_a_wrong_clock_does_not_excuse_a_write_from_before_it(fleet):
    fleet.do("a", "set", "old", ttl_s=3600)
    fleet.do("b", "del")
    fleet.now_s += 1
    fleet.clock_set("a", YEAR_S)
    assert fleet.verdict("old").startswith("a deleted value is back")


@pytest.mark.parametrize("writer", ["a", "b"])
def test_a_wrong_clock_may_end_only_the_ttls_that_were_set_with_it(fleet, writer):
    fleet.clock_set("a", -YEAR_S)
    fleet.do(writer, "set", "one", ttl_s=3600)
    assert fleet.accepts(None) == (writer == "a")


@pytest.mark.parametrize(
    ("error_s", "ttl_s", "value", "is_right"),
    [
        (-YEAR_S, 3600, "one", False),
        (UNSET_S, 3600, "one", True),
        (YEAR_S, 5, "one", True),
        (YEAR_S, 5, None, False),
    ],
)
def test_the_end_of_a_ttl_may_move_only_from_before_2020(fleet, error_s, ttl_s, value, is_right):
    fleet.clock_set("a", error_s)
    fleet.do("a", "set", "one", ttl_s=ttl_s)
    fleet.clock_set("a", 0)
    fleet.in_step()
    assert fleet.accepts(value) == is_right


@pytest.mark.parametrize(
    ("is_shared", "ttl_s", "may_end"),
    [(True, 1800, True), (False, 1800, False), (True, 9000, False)],
)
def test_only_a_clock_that_all_share_may_end_a_ttl_early(fleet, is_shared, ttl_s, may_end):
    fleet.do("a", "set", "one", ttl_s=ttl_s)
    fleet.clock_set("a", 3600)
    if is_shared:
        fleet.clocks_shared()
    fleet.clock_set("a", 0)
    assert fleet.accepts(None) == may_end


@pytest.mark.parametrize(
    ("away_s", "is_restamped", "later", "may_return"),
    [
        (FORGET_AFTER_S, True, "del", True),
        (FORGET_AFTER_S, False, "del", False),
        (0, True, "del", False),
        (FORGET_AFTER_S, True, "set", False),
    ],
)
def test_a_restamp_may_undo_only_deletions_in_a_long_absence(
    fleet, away_s, is_restamped, later, may_return
):
    fleet.do("a", "set", "one")
    fleet.split()
    fleet.do("a", later, "two" if later == "set" else None)
    fleet.now_s += away_s
    fleet.whole()
    if is_restamped:
        fleet.restamped()
    assert fleet.accepts("one") == may_return


@pytest.mark.parametrize("compares", [True, False])
def test_members_may_differ_in_a_ttl_that_a_shared_clock_ended_early(fleet, compares):
    fleet.do("a", "set", "one", ttl_s=1800)
    fleet.clock_set("a", 3600)
    fleet.clocks_shared()
    fleet.clock_set("a", 0)
    assert fleet.accepts(None, "one", compares=compares)


# --- watches ---


def reset_after(fleet, event):
    """Return the verdict if a watch on a is reset after `event` was applied to the fleet."""
    fleet.now_s += 10
    event(fleet)
    fleet.watch_reset("a", "gap")
    fleet.whole()
    return fleet.verdict(None)


HARMLESS = {
    "a restart": lambda fleet: fleet.split(),
    "a newcomer": lambda fleet: fleet.split(outsiders=["b"]),
    "a newcomer's drop": lambda fleet: fleet.do("b", "drop", after_s=0, never_linked=True),
    "a snapshot elsewhere": lambda fleet: fleet.set_back("b", fleet.copy("b", "stopped")),
}
RESETTING = {
    "a drop": lambda fleet: fleet.do("b", "drop"),
    "its own join": lambda fleet: fleet.split(outsiders=["a"]),
    "its own snapshot": lambda fleet: fleet.set_back("a", fleet.copy("a", "stopped")),
    "a forgotten member": lambda fleet: fleet.split(forgotten=True),
    "a merge": lambda fleet: fleet.split(merged=True),
    "a wrong clock": lambda fleet: fleet.clock_set("b", 3600),
}


@pytest.mark.parametrize("event", HARMLESS)
def test_a_watch_must_survive(fleet, event):
    assert reset_after(fleet, HARMLESS[event]) == "a watch was reset on a at 10.00 s: gap"


@pytest.mark.parametrize("event", RESETTING)
def test_a_watch_may_be_reset_by(fleet, event):
    assert reset_after(fleet, RESETTING[event]) == ""


@pytest.mark.parametrize("event", RESETTING)
def test_what_is_over_explains_no_reset(fleet, event):
    reset_after(fleet, RESETTING[event])
    fleet.in_step()
    fleet.now_s += 10
    fleet.in_step()
    assert reset_after(fleet, HARMLESS["a restart"]).startswith("a watch was reset")


# --- links and waits ---


def test_only_daemons_that_have_met_should_link(fleet):
    fleet.caught_up("ab")
    assert [fleet.should_link("a", other) for other in "bc"] == [True, False]


@pytest.mark.parametrize(("loss", "should_link"), [("damaged", True), ("lost", False)])
def test_a_daemon_should_be_found_as_long_as_it_keeps_its_identity(fleet, loss, should_link):
    fleet.caught_up("ab")
    getattr(fleet, loss)("a")
    assert fleet.should_link("a", "b") == should_link


@pytest.mark.parametrize(("after_s", "has_state"), [(1, False), (3, True)])
def test_a_kill_may_lose_that_a_daemon_has_just_caught_up(fleet, after_s, has_state):
    fleet.caught_up("ab")
    fleet.now_s += after_s
    fleet.killed("a")
    assert fleet.has_state("a") == has_state


def waiting(fleet, uptime_s, missing="b is down", problems=()):
    return next(fleet.judge_status("a", Status(uptime_s, False, False, missing, problems)), "")


@pytest.mark.parametrize(
    ("has_state", "uptime_s", "may_wait"),
    [(True, 10, True), (True, 15, False), (False, 35, True), (False, 40, False)],
)
def test_a_daemon_is_ready_after_a_bounded_time(fleet, has_state, uptime_s, may_wait):
    if has_state:
        fleet.caught_up("ab")
    assert (waiting(fleet, uptime_s) == "") == may_wait


def test_a_daemon_has_to_say_what_it_waits_for(fleet):
    assert waiting(fleet, 1, missing="").endswith("does not say what it waits for")


@pytest.mark.parametrize("problems", [["no other node is linked"], []])
def test_a_daemon_may_wait_for_its_lost_state_if_it_reports_a_problem(fleet, problems):
    fleet.damaged("a")
    assert (waiting(fleet, 3600, problems=problems) == "") == bool(problems)


def test_a_drop_is_safe_on_a_member_that_has_waited_for_its_writer(fleet):
    fleet.do("b", "set", "one")
    fleet.do("retired", "drop")
    fleet.synced("a", "retired")
    assert fleet.verdict("one").startswith("a deleted value is back")


# --- counters and events ---


@pytest.mark.parametrize(
    ("total", "fault"),
    [
        (21, ""),
        (5, ""),
        (17, "an addition counts 0 times: `add 4` (b, 20.00 s) on a b"),
        (6, "an addition counts 2 times: `add 1` (a, 10.00 s) on a b"),
        (69, "the counter is no sum of additions: 69 on a b"),
    ],
)
def test_a_counter_has_each_safe_addition_once(fleet, total, fault):
    for member, amount in (("a", 1), ("b", 4), ("retired", 16)):
        fleet.do(member, "add", amount)
    assert fleet.verdict(None, total=total) == fault


@pytest.mark.parametrize(("total", "is_right"), [(17, True), (18, False), (21, False)])
def test_an_import_sets_a_counter_back_and_keeps_later_additions(fleet, total, is_right):
    fleet.do("b", "add", 1)
    fleet.do("a", "add", 4)
    fleet.do("a", "correct", -4)
    fleet.do("b", "add", 16)
    assert fleet.accepts(None, total=total) == is_right


@pytest.mark.parametrize(
    ("kept", "heard", "fault"),
    [
        (["e"], ["e"], ""),
        ([], ["e"], "an event is lost: `emit e` (a, 10.00 s) is not kept on a"),
        (["e"], [], "an event is lost: `emit e` (a, 10.00 s) is not run by the listener on b"),
        (["e", "e"], ["e"], "an event is repeated: `emit e` (a, 10.00 s) is kept on a 2 times"),
        (["e"], ["e", "e"], "an event is repeated: `emit e` (a, 10.00 s) is run by the listener"),
        (["e"], ["e", "x"], "an event was never emitted: x is run by the listener on b"),
    ],
)
def test_each_event_is_kept_and_run_once(fleet, kept, heard, fault):
    fleet.do("a", "emit", "e")
    fleet.listens("b").extend(heard)
    verdict = fleet.verdict(None, events=kept)
    assert verdict.startswith(fault) if fault else not verdict


@pytest.mark.parametrize(("kept", "is_right"), [(["saved"], True), ([], False)])
def test_an_import_may_remove_only_events_that_it_lacks(fleet, kept, is_right):
    saved = fleet.do("a", "emit", "saved")
    fleet.do("a", "emit", "mistake")
    fleet.do("a", "clear")
    fleet.told(fleet.imported("a", saved))
    assert fleet.accepts(None, events=kept) == is_right


@pytest.mark.parametrize(("error_s", "is_allowed"), [(3600, True), (3, False), (-3600, False)])
def test_an_npm_peer_may_keep_only_a_value_from_the_future(fleet, error_s, is_allowed):
    fleet.npm_peers.add("b")
    fleet.clock_set("a", error_s)
    fleet.do("a", "set", "one")
    fleet.clock_set("a", 0)
    fleet.do("a", "set", "two")
    assert fleet.accepts("two", "one") == is_allowed


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_key_may_return_from_npm_without_its_ttl_only_if_it_was_lost(fleet, is_lost):
    fleet.npm_peers.add("b")
    fleet.do("a", "set", "one", ttl_s=5)
    if is_lost:
        fleet.lost("a")
    assert fleet.accepts("one") == is_lost


@pytest.mark.parametrize("ttl_s", [5, inf])
def test_an_npm_peer_may_keep_only_keys_with_a_ttl(fleet, ttl_s):
    fleet.npm_peers.add("b")
    fleet.do("a", "set", "one", ttl_s=ttl_s)
    fleet.do("a", "del")
    assert fleet.accepts(None, "one") == (ttl_s < inf)


# --- history ---


@pytest.mark.parametrize(
    ("lines", "fault"),
    [
        ([("1", 10, 20, "set", "2"), ("2", 20, 30, "del", None)], ""),
        ([("1", 10, 20, "set", None), ("2", 20, 30, "del", None)], ""),
        ([("9", 10, 20, "set", "2")], "no such write"),
        ([("1", 15, 20, "set", "2")], "no such write"),
        ([("1", 10, 25, "set", "2")], "no such write"),
        ([("1", 10, 30, "del", None)], "came in between"),
        ([("2", 20, 30, "del", None)], "its history lacks it"),
    ],
)
def test_a_history_has_to_match_the_writes(fleet, lines, fault):
    fleet.do("a", "set", "1")
    fleet.do("a", "set", "2")
    fleet.do("a", "del")
    found = next(fleet.judge_history("a", [Replaced("k", *line) for line in lines], View({})), "")
    assert fault in found
    assert bool(found) == bool(fault)
