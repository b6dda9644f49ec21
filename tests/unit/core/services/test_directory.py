"""Which instances count on one node, given the rows and verdicts that it receives."""

import json
from itertools import count
from types import SimpleNamespace

import pytest
from support.scenes import TICKS, a_map, at, node_id, put, receive_row, row_key, source

from scuttled.core.membership.failure_detector import FailureDetector
from scuttled.core.membership.membership import MEMBERS, Membership, NodeSettings, Verdict
from scuttled.core.replica.arrival_log import SEGMENT_ENTRIES
from scuttled.core.replica.update import TICKS_PER_MS
from scuttled.core.services.directory import Directory
from scuttled.core.services.presence import TRANSITIONS, Presence, Sign

HOUR_S = 3600
WEEK_S = 7 * 24 * HOUR_S


class Scene:
    """Node 1, members with an instance of `web`, and `idle` members without one."""

    def __init__(self, *serving, idle=(2,), **settings):
        self.now = at(0)
        self.keys, model = a_map(), a_map(name=MEMBERS)
        model.author.now_ms = lambda: self.now.wall_ms
        self.members = Membership(model, model.author, NodeSettings("1", "", bytes(8), **settings))
        self.detector = FailureDetector(None, self.members, {})
        self.receiver = SimpleNamespace(complete=True, refused=set())
        self.ticks = count()
        self.restart()
        for number in idle:
            self.row(number, services=None)
        for number in serving:
            self.row(number)

    def restart(self):
        """Keep only what a disk has, or what a new machine receives."""
        exchange = SimpleNamespace(sessions={MEMBERS: self})
        link = SimpleNamespace(exchange=exchange, is_quiet=lambda _: False)
        self.directory = Directory(self.members, self.detector, {node_id(2): link}, self.keys)
        self.wait(0)

    def wait(self, seconds):
        self.now = at(self.now.mono_s + seconds)
        self.directory.maintain(self.now)
        self.directory.instances("web")  # a view that is not invalidated would now stay

    def row(self, number, *, state="passing", restored=False, ahead_s=0, **fields):
        entry = {"name": "web", "port": 80, "address": f"10.0.0.{number}", "state": state}
        row = {"name": str(number), "life": 1, "services": [entry | {"restored": restored}]}
        time = TICKS + int((self.now.mono_s + ahead_s) * 1000) * TICKS_PER_MS + next(self.ticks)
        payload = json.dumps(row | fields).encode()
        receive_row(self.members, row_key(number), payload, by=number, time=time)
        self.wait(0)

    def judge(self, numbers, verdict):
        verdicts = self.members.verdicts | dict.fromkeys(map(node_id, numbers), verdict)
        self.members.publish_verdicts({n: v for n, v in verdicts.items() if v}, self.now.wall_ms)
        self.wait(0)

    def down(self, *numbers):
        self.judge(numbers, Verdict(self.now.wall_ms, self.now.wall_ms))

    def up(self, *numbers):
        self.judge(numbers, Verdict(0, self.now.wall_ms))

    def refuse(self, *numbers):
        self.receiver.refused = set(map(source, numbers))
        self.wait(0)

    @property
    def instances(self):
        self.directory.update(self.now)
        return self.directory.instances("web")

    @property
    def states(self):
        return {int(each.machine): each.state for each in self.instances}

    @property
    def answers(self):
        return {int(each.machine) for each in self.instances if each.is_answer}

    def seconds_until(self, states):
        began_s = self.now.mono_s
        while self.states != states:
            assert self.directory.is_in_progress
            self.wait(0.25)
        return self.now.mono_s - began_s


@pytest.mark.parametrize("sign", Sign)
def test_no_sign_leads_in_a_circle(sign):
    states = set(Presence)
    for _ in Presence:
        states = {TRANSITIONS[state, sign][1] for state in states if (state, sign) in TRANSITIONS}
    assert not states


# --- one machine ---


@pytest.mark.parametrize("ahead_s", [0, -20, 45])
def test_a_stopped_daemon_is_lost_after_15_s_whatever_its_clock(ahead_s):
    scene = Scene(3)
    scene.wait(60)
    scene.row(3, stopped=True, ahead_s=ahead_s)
    scene.down(3)
    assert scene.seconds_until({3: "lost"}) == 15
    scene.restart()
    assert [each.why for each in scene.instances] == ["its daemon is stopped"]


@pytest.mark.parametrize(("age_s", "left_s"), [(5, 10), (20, 0), (53, 0), (100, 0)])
def test_a_node_that_was_out_of_touch_dates_a_stop_by_the_wall_clock(age_s, left_s):
    scene = Scene(3)
    scene.receiver.complete = False
    scene.wait(200)
    scene.row(3, stopped=True, ahead_s=-age_s)
    assert scene.seconds_until({3: "lost"}) == left_s


@pytest.mark.parametrize("forget_after_ms", [4000, WEEK_S * 1000])
def test_a_restart_keeps_an_answer_although_the_row_precedes_the_verdict(forget_after_ms):
    scene = Scene(3, forget_after_ms=forget_after_ms)
    for life in (2, 3):
        scene.row(3, life=life - 1, stopped=True)
        scene.down(3)
        scene.wait(12)
        scene.row(3, life=life, restored=True)
        scene.wait(1)
        assert scene.answers == {3}
        scene.up(3)
        assert scene.answers == {3}


def test_a_verdict_that_crosses_a_restart_has_two_seconds_to_be_corrected():
    scene = Scene(3)
    scene.row(3, stopped=True)
    scene.row(3, life=2)
    scene.down(3)
    assert scene.seconds_until({3: "lost"}) == 2


def test_a_death_after_a_restart_counts_at_once():
    scene = Scene(3)
    scene.row(3, stopped=True)
    scene.row(3, life=2)
    scene.wait(2)
    scene.down(3)
    assert scene.answers == set()


@pytest.fixture(params=[(20, False), (HOUR_S, False), (20, True), (WEEK_S, False)], ids=str)
def absent(request):
    """A scene in which machine 3 is down, dead, stopped or forgotten."""
    away_s, is_stopped = request.param
    scene = Scene(3)
    scene.row(3, stopped=is_stopped)
    scene.down(3)
    scene.wait(away_s)
    assert not scene.answers
    assert not scene.directory.is_in_progress
    return scene


def test_a_machine_that_was_away_is_no_answer_until_a_check_passes(absent):
    absent.up(3)
    assert absent.answers == set()
    absent.row(3, life=2, restored=True)
    assert absent.states == {3: "starting"}
    absent.row(3, life=2)
    assert absent.answers == {3}


def test_the_old_row_counts_again_if_a_machine_answers_and_sends_no_other(absent):
    absent.members.note_link_up(node_id(3), "3")
    absent.up(3)
    assert absent.seconds_until({3: "passing"}) == 0.5


def test_a_withdrawn_verdict_waits_for_the_next_round():
    scene = Scene(3)
    scene.down(3)
    scene.judge([3], None)
    assert scene.seconds_until({3: "passing"}) == 5


def test_a_restored_state_of_an_unknown_machine_is_not_trusted():
    scene = Scene()
    scene.row(3, restored=True)
    assert scene.states == {3: "starting"}


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_machine_is_listed_until_it_is_forgotten_by_time(is_stopped):
    scene = Scene(3)
    scene.row(3, stopped=is_stopped)
    scene.down(3)
    scene.wait(WEEK_S - 1)
    assert scene.states == {3: "lost"}
    scene.wait(1)
    assert (scene.states, scene.directory.names()) == ({}, [])
    scene.restart()
    assert scene.directory.names() == []
    scene.members.settings = scene.members.settings._replace(forget_after_ms=2000 * WEEK_S)
    scene.wait(1)
    assert scene.states == {3: "lost"}


def test_a_machine_that_an_operator_forgets_is_not_listed(absent):
    absent.members.forget(node_id(3), absent.now.wall_ms)
    assert absent.states == {}


# --- updates from the future ---


def test_an_outdated_row_is_only_a_last_resort():
    scene = Scene(3, 4)
    scene.refuse(3)
    assert scene.answers == {4}
    scene.row(4, state="failing")
    assert scene.answers == {3}


@pytest.mark.parametrize(("has_new_row", "after_s"), [(True, 0), (False, 10)])
def test_a_row_is_outdated_until_the_restamped_one_can_have_arrived(has_new_row, after_s):
    scene = Scene(3)
    scene.refuse(3)
    scene.wait(60)
    scene.refuse()
    if has_new_row:
        scene.row(3)
    assert scene.seconds_until({3: "passing"}) == after_s


def test_an_outdated_machine_that_dies_is_no_last_resort():
    scene = Scene(3)
    scene.refuse(3)
    scene.down(3)
    assert scene.answers == set()


# --- the majority ---


def test_the_last_resort_outlasts_a_long_isolation_and_a_restart():
    scene = Scene(3, 4)
    scene.row(4, state="failing")
    scene.down(2, 3, 4)
    scene.wait(24 * HOUR_S)
    assert scene.answers == {3}
    scene.restart()
    assert scene.answers == {3}


def test_the_last_resort_lasts_while_a_partition_heals():
    scene = Scene(3)
    scene.down(2, 3)
    scene.wait(HOUR_S)
    scene.up(2)
    scene.wait(4)
    assert scene.answers == {3}
    scene.wait(2)
    assert scene.answers == set()


def test_a_stopped_machine_is_no_last_resort_and_counts_for_neither_side():
    scene = Scene(3, 4, 5)
    for number in (3, 4):
        scene.row(number, stopped=True)
    scene.down(3, 4, 5)
    scene.wait(20)
    assert scene.answers == set()
    scene.down(2)
    assert scene.answers == {5}


def test_a_machine_that_is_down_and_turns_out_to_be_stopped_is_no_last_resort():
    scene = Scene(3, idle=())
    scene.down(3)
    assert scene.answers == {3}
    scene.row(3, stopped=True)
    assert scene.answers == set()


def test_an_earlier_run_of_a_machine_is_no_last_resort():
    scene = Scene(3, idle=())
    scene.down(3)
    scene.row(4, name="3", services=None)
    assert scene.answers == set()


@pytest.mark.parametrize(("between_s", "left"), [(59, {3, 4}), (60, {4})])
def test_a_loss_that_a_majority_outlasted_by_a_minute_is_no_last_resort(between_s, left):
    scene = Scene(3, 4, idle=())
    scene.down(3)
    scene.wait(between_s)
    scene.down(4)
    assert scene.answers == left
    scene.restart()
    assert scene.answers == left


@pytest.mark.parametrize("fields", [{}, {"services": None}], ids=["with instances", "without"])
def test_machines_that_died_long_ago_do_not_cost_the_majority(fields):
    scene = Scene()
    for number in range(3, 9):
        scene.row(number, **fields)
        scene.down(number)
        scene.wait(61)
    scene.row(9)
    scene.down(9)
    assert scene.answers == set()
    scene.restart()
    assert scene.answers == set()


def test_a_majority_that_was_lost_long_ago_makes_no_later_loss_a_last_resort():
    scene = Scene(3, idle=(2, 4, 5, 6))
    scene.down(3, 4, 5, 6)
    scene.wait(HOUR_S)
    scene.row(7)
    scene.down(7)
    assert scene.answers == {3}
    scene.wait(HOUR_S)
    scene.restart()
    assert scene.answers == {3}


def test_a_minority_that_splits_again_has_both_losses_as_a_last_resort():
    scene = Scene(3, 7, idle=(2, 4, 5, 6))
    scene.down(3, 4, 5, 6)
    scene.wait(HOUR_S)
    scene.down(7)
    scene.wait(5)
    scene.down(2)
    assert scene.answers == {3, 7}


def test_only_the_latest_run_of_a_lost_machine_is_a_last_resort_after_a_restart():
    scene = Scene(3, idle=())
    scene.down(3)
    scene.row(4, name="3")
    scene.wait(10)
    scene.down(4)
    scene.restart()
    assert [each.address for each in scene.instances if each.is_answer] == ["10.0.0.4"]


def test_a_loss_stays_settled_when_the_majority_that_saw_it_is_forgotten():
    scene = Scene(3, idle=range(4, 9))
    scene.down(4, 5)
    scene.wait(60)
    for number in (6, 7):
        scene.members.forget(node_id(number), scene.now.wall_ms)
    scene.down(3)
    assert scene.answers == set()


def test_a_worker_that_is_replaced_every_hour_leaves_each_time():
    scene = Scene()
    for number in range(3, 200):
        scene.row(number)
        assert scene.answers == {number}
        scene.wait(HOUR_S)
        scene.down(number)
        if number % 10 == 0:
            scene.restart()
        assert scene.answers == set()
    assert len(scene.states) == WEEK_S / HOUR_S
    scene.row(200)
    scene.wait(HOUR_S)
    scene.down(2, 200)
    assert scene.answers == {200}, "a real partition still has its last resort"


# --- keys ---


def test_a_drained_instance_is_no_last_resort():
    scene = Scene(3, 4)
    put(scene.keys, "svc-drain/3")
    scene.down(3, 4)
    assert scene.answers == {4}


@pytest.mark.parametrize(
    ("value", "endpoints"),
    [
        *[(text, [text]) for text in ("10.0.0.9", "[fd00::1]:80", "db.example:5432")],
        ("10.0.0.9:80\r\n", ["10.0.0.9:80"]),
        *[(text, []) for text in ("on", "4", '{"cpu": 4}', "a b:80", "x;y:80", "0.0.0.0:80")],
    ],
)
def test_only_a_key_with_an_address_is_a_lease(value, endpoints):
    scene = Scene()
    put(scene.keys, "svc/web/x", value)
    assert [instance.endpoint for instance in scene.instances] == endpoints


def fill_segments(scene, number):
    for _ in range(number * SEGMENT_ENTRIES):
        put(scene.keys, str(next(scene.ticks)))


def test_a_long_log_of_keys_is_read_in_steps(monkeypatch):
    monkeypatch.setattr("scuttled.core.services.directory.SEGMENTS_AT_ONCE", 2)
    scene = Scene()
    fill_segments(scene, 3)
    put(scene.keys, "svc/web/x", "10.0.0.9")
    assert not scene.directory.try_update(scene.now)
    assert scene.directory.names() == []
    assert scene.directory.try_update(scene.now)
    assert scene.directory.names() == ["web"]


def test_reading_ahead_does_not_judge_later_keys_by_its_old_time():
    scene = Scene()
    fill_segments(scene, 1)
    put(scene.keys, "last")
    steps = scene.directory.read_ahead(scene.now)
    next(steps)
    put(scene.keys, "svc/web/x", "10.0.0.9")
    list(steps)
    assert scene.directory.names() == []


def test_writers_do_not_prolong_reading_ahead_and_an_update_reads_the_rest():
    scene = Scene()
    fill_segments(scene, 2)
    steps = scene.directory.read_ahead(scene.now)
    next(steps)
    fill_segments(scene, 2)
    put(scene.keys, "svc/web/x", "10.0.0.9")
    assert list(steps) == []
    assert [instance.endpoint for instance in scene.instances] == ["10.0.0.9"]
