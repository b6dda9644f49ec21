"""Which instances count while services, daemons, machines and networks fail.

Several tests repeat a fault that was reported of another tool, and name that report. Cases that
differ only in what `Directory` decides are in unit/core/services, and run here with `long`.
"""

import shutil

import pytest
from support.fleet import ONLY_CONFIGURED
from support.services import Owner, answers, listed, recording, states
from support.waiting import until

from scuttled.api.services import INSTANCES_MAX, Listing
from scuttled.errors import Refused, Unavailable, UsageError

ALL = {"a", "b", "c"}


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture
def own():
    """Registers an instance until the end of the test."""
    owners = []
    yield lambda *args, **fields: owners.append(Owner(*args, **fields)) or owners[-1]
    for owner in owners:
        owner.close()


def machines(fleet, names):
    """Return daemons with disks and different addresses, which all dial the first one."""
    for number, name in enumerate(names, 1):
        fleet.addresses[name] = f"10.0.0.{number}:7960"
    daemons = [
        fleet.daemon(name, peers=[names[0]] if name != names[0] else [], args=["--insecure"])
        for name in names
    ]
    fleet.wait_for_members(*daemons)
    fleet.time.sleep(15)
    return daemons


@pytest.fixture
def three(fleet, own):
    """Three machines with one passing instance of `web` each, which is their `web`."""
    daemons = machines(fleet, "abc")
    for daemon in daemons:
        daemon.web = own(daemon)
    fleet.time.sleep(5)
    assert [answers(daemon) for daemon in daemons] == [ALL] * 3
    return daemons


def cut(fleet, some, others):
    ways = [way for daemon in some for way in fleet.ways(daemon, *others)]
    for way in ways:
        way.block()
    return lambda: [way.unblock() for way in ways]


def seconds_until(fleet, holds):
    began_s = fleet.time.now_s()
    until(holds, "the answers", poll_s=0.01)
    return fleet.time.now_s() - began_s


def row_writes(daemon):
    return daemon.node.members.model.log.end


# --- one instance ---


def test_an_instance_is_listed_with_the_address_of_its_machine(three):
    assert [each.endpoint for each in listed(three[0])] == [f"10.0.0.{n}:80" for n in (1, 2, 3)]


def test_an_instance_keeps_its_address_when_a_peer_dials_another_one(fleet, three):
    a, *_ = three
    a.node.addresses.confirm("10.9.0.1:7960", "10.9.0.1:7960", fleet.time.now_s())
    fleet.time.sleep(2)
    assert a.node.addresses.best == "10.9.0.1:7960"
    assert [(i.address, i.state) for i in listed(a) if i.machine == "a"] == [
        ("10.0.0.1", "passing")
    ]


def test_an_instance_has_to_pass_again_at_a_new_address(fleet, daemon, own):
    web = own(daemon)
    daemon.node.registrations.find_host = lambda previous: "10.0.0.9"
    fleet.time.sleep(2)
    assert [(i.address, i.state) for i in listed(daemon)] == [("10.0.0.9", "starting")]
    assert web.report()["state"] == "starting", "this check went to the old address"
    assert web.report()["state"] == "passing"


def test_the_instance_of_a_daemon_for_one_machine_is_at_loopback(daemon, own):
    own(daemon)
    assert [each.endpoint for each in listed(daemon)] == ["127.0.0.1:80"]


def test_an_instance_is_absent_until_a_check_passes(fleet, daemon, own):
    web = own(daemon, passed=None, fail_open=True)
    web.fail("connection refused")
    assert [(i.state, i.why, i.is_answer) for i in listed(daemon)] == [
        ("starting", "connection refused", False)
    ]
    web.report()
    assert answers(daemon) == {"a"}


def test_one_failed_check_writes_nothing(daemon, own):
    """hashicorp/consul#1208"""
    web = own(daemon)
    before = row_writes(daemon)
    for passed in (False, True) * 5:
        web.report(passed)
    assert row_writes(daemon) == before


def test_the_output_of_a_failing_check_is_written_once(fleet, three):
    """hashicorp/consul#1069"""
    a, b, _ = three
    before = row_writes(a)
    for second in range(10):
        a.web.report(False, why=f"at {second}")
        fleet.time.sleep(1)
    assert row_writes(a) == before + 1
    assert [(i.state, i.why) for i in listed(b) if i.machine == "a"] == [("failing", "at 1")]


def test_a_failing_instance_needs_two_successes(daemon, own):
    web = own(daemon)
    web.fail()
    assert [web.report()["state"] for _ in range(2)] == ["failing", "passing"]


def test_an_instance_whose_owner_is_frozen_fails_after_three_intervals(fleet, three, own):
    a, b, _ = three
    own(a, "db", interval_ms=2000)
    fleet.time.sleep(5.9)
    assert answers(b, "db") == {"a"}
    fleet.time.sleep(1.2)
    assert states(b, "db") == {"a": "failing"}


def test_an_instance_leaves_with_its_connection_at_once(fleet, three):
    """hashicorp/nomad#15630"""
    a, b, _ = three
    a.web.close()
    assert seconds_until(fleet, lambda: answers(b) == {"b", "c"}) < 0.1
    assert "a" not in states(b)


def test_a_flapping_machine_writes_once_a_second_and_its_last_state_arrives(fleet, three):
    a, b, _ = three
    before = row_writes(a)
    for _ in range(100):
        a.web.report(), a.web.report()
        fleet.time.sleep(0.05)
        a.web.fail()
        fleet.time.sleep(0.05)
    fleet.time.sleep(1.3)
    assert row_writes(a) - before <= 3 + 12
    assert states(b)["a"] == "failing"


@pytest.mark.parametrize(("fail_open", "left"), [(False, set()), (True, {"a", "b"})])
def test_failing_instances_are_answers_only_with_fail_open(fleet, three, own, fail_open, left):
    """hashicorp/consul#4983"""
    a, b, c = three
    first, second = own(a, "db", fail_open=fail_open), own(b, "db", fail_open=fail_open)
    first.fail()
    fleet.time.sleep(2)
    assert answers(c, "db") == {"b"}
    second.fail()
    fleet.time.sleep(2)
    assert answers(c, "db") == left


def test_status_names_a_service_without_an_answer_on_every_machine(fleet, three, own):
    a, _, c = three
    shop = own(c, "shop")
    shop.fail(), c.web.fail()
    fleet.time.sleep(3)
    for daemon in three:
        status = daemon.ask("status")
        assert status["unanswered"] == ["shop"]
        assert status["headline"].endswith("; service shop has no usable instance")
    a.cli("status", "--check")
    shop.report(), shop.report()
    fleet.time.sleep(2)
    assert "shop" not in a.ask("status")["headline"]


def test_the_first_status_finds_a_lease_behind_many_keys(fleet, daemon, monkeypatch):
    monkeypatch.setattr("scuttled.core.services.directory.SEGMENTS_AT_ONCE", 1)
    for first in range(0, 5000, 1000):
        pairs = [each for n in range(first, first + 1000) for each in (str(n), b"v")]
        daemon.ask("load", model="default", kind="text", pairs=pairs)
    daemon.cli("set", "svc/shop/x", "10.0.0.9:80")
    daemon.cli("set", "svc-drain/x", "repairs")
    daemon.restart()
    fleet.time.sleep(2)
    assert daemon.ask("status")["unanswered"] == ["shop"]


def test_a_second_owner_of_an_instance_is_refused(daemon, own):
    own(daemon)
    with daemon.client() as client, pytest.raises(Refused, match="already registered"):
        client.request("register", name="web", port=80)


def test_one_instance_too_many_is_refused(daemon):
    with daemon.client() as client:
        for port in range(1, INSTANCES_MAX + 1):
            client.request("register", name="web", port=port)
        with pytest.raises(Refused, match=r"too many instances on this machine \(at most 100\)"):
            client.request("register", name="web", port=9999)
        assert client.request("deregister", name="web", port=1) == {"removed": True}
        client.request("register", name="web", port=9999)


@pytest.mark.parametrize(
    "fields",
    [
        *({"name": name} for name in ("", "Web", "a.b", "-a", "a" * 64, "addr", "web\n")),
        *({"address": address} for address in ("10.1", "0.0.0.0", "10.0.0.1:80", "fe80::1%eth0")),  # noqa: S104
        *({"port": 0}, {"port": 65536}, {"interval_ms": 1}),
        *({"tags": ["a\nb"]}, {"tags": [f"t{n}" for n in range(9)]}),
    ],
)
def test_an_invalid_registration_is_refused(daemon, fields):
    with daemon.client() as client, pytest.raises(UsageError):
        client.request("register", **{"name": "web", "port": 80, **fields})
    assert listed(daemon) == []


def test_idle_instances_cause_no_writes(fleet, three):
    before = [row_writes(daemon) for daemon in three]
    for _ in range(60):
        for daemon in three:
            daemon.web.report()
        fleet.time.sleep(2)
    assert [row_writes(daemon) for daemon in three] == before


# --- daemons and machines ---


@pytest.mark.parametrize("away_s", [0, 6, 12])
def test_nothing_leaves_while_each_daemon_restarts(fleet, three, away_s):
    """hashicorp/consul#1001"""
    with recording(fleet, three) as seen:
        for daemon in three:
            daemon.stop()
            fleet.time.sleep(away_s)
            daemon.start()
            fleet.time.sleep(0.3)
            daemon.web.reconnect()
            fleet.time.sleep(3)
    assert {found for _, found in seen} == {frozenset(ALL)}


def test_others_keep_the_instances_of_a_daemon_that_is_back_at_once_after_a_crash(fleet, three):
    a, b, c = three
    with recording(fleet, [a, b]) as seen:
        c.kill9()
        c.start()
        c.web.reconnect()
        fleet.time.sleep(20)
    assert {found for _, found in seen} == {frozenset(ALL)}


def test_an_instance_whose_owner_does_not_return_after_a_restart_is_removed(fleet, three):
    a, _, c = three
    c.restart()
    fleet.time.sleep(17)
    assert states(a).keys() == {"a", "b"}


@pytest.mark.parametrize("ahead_s", [long(0), -20, 45])
def test_a_stopped_daemon_is_lost_after_15_s_whatever_its_clock(fleet, three, ahead_s):
    a, _, c = three
    c.clock_ahead_s = ahead_s
    fleet.time.sleep(5)
    c.stop()
    assert (
        14 < seconds_until(fleet, lambda: answers(a) == {"a", "b"}) < 16.25
    )  # a tick to notice it
    a.restart()
    a.web.reconnect()
    fleet.time.sleep(0.1)
    assert answers(a) == {"a", "b"}


@pytest.mark.parametrize(("fault", "within_s"), [("kill9", 4.5), ("pause", 7)])
def test_the_instances_of_a_dead_machine_leave(fleet, three, fault, within_s):
    """hashicorp/consul#1790"""
    a, b, c = three
    getattr(c, fault)()
    assert seconds_until(fleet, lambda: answers(a) == answers(b) == {"a", "b"}) < within_s
    assert states(a)["c"] == "lost"


def test_a_death_soon_after_a_restart_is_found_as_fast(fleet, three):
    a, _, c = three
    c.restart()
    c.web.reconnect()
    fleet.time.sleep(3)
    c.kill9()
    assert seconds_until(fleet, lambda: answers(a) == {"a", "b"}) < 4.5


@pytest.mark.parametrize("end", ["kill9", "stop"])
@pytest.mark.parametrize("reboots", [0, 1])
def test_a_machine_that_was_away_is_absent_until_a_check_passes(fleet, three, end, reboots):
    """hashicorp/consul#18562"""
    a, _, c = three
    getattr(c, end)()
    fleet.time.sleep(30)
    c.boots += reboots
    with recording(fleet, three) as seen:
        c.start()
        fleet.time.sleep(10)
    assert not any("c" in found for _, found in seen)
    c.web.reconnect()
    assert seconds_until(fleet, lambda: answers(a) == answers(c) == ALL) < 1


def test_a_forgotten_machine_is_gone_everywhere(fleet, three):
    """moby/moby#35548"""
    a, b, c = three
    c.kill9()
    fleet.time.sleep(10)
    a.cli("forget", "c")
    fleet.time.sleep(1)
    assert states(a).keys() == states(b).keys() == {"a", "b"}


@pytest.mark.parametrize("away_s", [20, long(53), long(100)])
def test_a_node_that_was_away_does_not_take_an_old_stop_for_a_restart(fleet, three, away_s):
    a, _, c = three
    a.stop()
    fleet.time.sleep(5)
    c.stop()
    fleet.time.sleep(away_s)
    a.start()
    assert seconds_until(fleet, lambda: "c" not in answers(a)) < 1


def test_a_forgotten_machine_that_returns_is_absent_until_a_check_passes(fleet, three):
    a, _, c = three
    c.kill9()
    fleet.time.sleep(10)
    a.cli("forget", "c")
    fleet.time.sleep(10)
    with recording(fleet, three, every_s=0.05) as seen:
        c.start()
        fleet.time.sleep(3)
    assert not any("c" in found for _, found in seen)
    c.web.reconnect()
    assert seconds_until(fleet, lambda: answers(a) == ALL) < 1


def test_nothing_leaves_at_a_restart_if_the_clock_of_a_peer_is_ahead(fleet, three, own):
    a, _, c = three
    a.clock_ahead_s = 40
    own(a, "db")
    fleet.time.sleep(2)
    c.restart()
    fleet.time.sleep(1)
    assert answers(a) == answers(c) == ALL


def test_repeated_restarts_do_not_keep_an_instance_without_an_owner(fleet, three):
    a, _, c = three
    for _ in range(2):
        c.restart()
        fleet.time.sleep(10)
    assert answers(a) == {"a", "b"}


def test_earlier_runs_of_a_daemon_without_a_disk_do_not_cost_the_majority(fleet, own):
    a, b = fleet.cluster(2)
    own(b, "db")
    for _ in range(2):
        fleet.time.sleep(10)
        b.kill9()
        b.start()
    fleet.time.sleep(15)
    assert answers(a, "db") == answers(b, "db") == set()


def test_a_dead_machine_does_not_return_with_the_first_link_of_a_node(fleet, three):
    a, b, c = three
    a.stop()
    fleet.time.sleep(5)
    c.kill9()
    fleet.time.sleep(20)
    with recording(fleet, [b], every_s=0.05) as seen:
        a.start()
        fleet.time.sleep(10)
    assert seen == {("b", frozenset("b"))}


def test_a_daemon_that_dials_nobody_keeps_its_instances_over_a_restart(fleet, own):
    fleet.addresses |= {name: f"10.0.0.{n}:7960" for n, name in enumerate("abc", 1)}
    args = ["--insecure", *ONLY_CONFIGURED]
    b = fleet.daemon("b", args=args)
    a, c = (fleet.daemon(name, peers=["b"], args=args) for name in "ac")
    web = own(b)
    fleet.time.sleep(20)
    with recording(fleet, [a, c], every_s=0.05) as seen:
        b.stop()
        fleet.time.sleep(13)
        b.start()
        web.reconnect()
        fleet.time.sleep(10)
    assert {found for _, found in seen} == {frozenset("b")}


def test_two_machines_with_one_name_are_both_listed(fleet, own):
    """hashicorp/consul#3468"""
    fleet.addresses |= {"a": "10.0.0.1:7960", "b": "10.0.0.2:7960"}
    a = fleet.daemon("a", args=["--insecure"])
    b = fleet.daemon("b", peers=["a"], args=["--insecure", "--name", "a"])
    own(a), own(b)
    fleet.time.sleep(10)
    assert {i.endpoint for i in listed(a) if i.is_answer} == {"10.0.0.1:80", "10.0.0.2:80"}


def test_a_joining_node_does_not_say_that_there_are_no_instances(fleet, three):
    a, *_ = three
    fleet.addresses["d"] = "10.0.0.4:7960"
    d = fleet.daemon("d", peers=["a"], args=["--insecure"], start=False)
    heal = cut(fleet, [d], [a])
    d.start()
    with pytest.raises(Unavailable, match="does not know the services of its cluster yet"):
        listed(d)
    with d.client() as client:
        rows = client.stream("services", follow=True)
        fleet.time.sleep(5)
        heal()
        listing = Listing()
        assert any(map(listing.add, rows))
    assert {instance.machine for instance in listing.instances} == ALL


# --- networks ---


def test_all_instances_return_after_a_cable_was_pulled(fleet, three):
    """moby/moby#53141"""
    a, b, c = three
    heal = cut(fleet, [c], [a, b])
    fleet.time.sleep(30)
    assert (answers(a), answers(c)) == ({"a", "b"}, {"c"})
    heal()
    until(lambda: answers(a) == answers(b) == answers(c) == ALL, "all instances")


def test_an_isolated_node_keeps_the_last_passing_instances_throughout(fleet, three, own):
    a, b, c = three
    own(a, "db"), own(b, "db").fail()
    fleet.time.sleep(3)
    with recording(fleet, [c], "db", every_s=0.05) as seen:
        heal = cut(fleet, [c], [a, b])
        fleet.time.sleep(30)
        assert states(c, "db") == {"a": "lost", "b": "lost"}
        heal()
        until(lambda: states(c, "db")["a"] == "passing", "the return")
    assert seen == {("c", frozenset("a"))}


@pytest.mark.long
def test_the_last_resort_does_not_bring_back_a_machine_that_died_long_before(fleet, three, own):
    a, b, c = three
    own(b, "db"), own(c, "db")
    fleet.time.sleep(2)
    c.kill9()
    fleet.time.sleep(70)
    cut(fleet, [a], [b])
    fleet.time.sleep(15)
    assert (states(a, "db")["b"], answers(a, "db")) == ("lost", {"b"})


@pytest.mark.parametrize("end", ["kill9", "stop"])
def test_a_machine_that_died_long_before_stays_out_after_a_restart(fleet, three, own, end):
    a, b, c = three
    own(c, "db")
    fleet.time.sleep(2)
    c.kill9()
    fleet.time.sleep(70)
    getattr(b, end)()
    fleet.time.sleep(20)
    with recording(fleet, [a], "db", every_s=0.05) as seen:
        a.restart()
        fleet.time.sleep(20)
    assert seen == {("a", frozenset())}


@pytest.mark.parametrize(("before_s", "after_s"), [(70, 15), long(200, 100)])
def test_the_last_resort_outlasts_a_long_isolation_and_a_restart(
    fleet, three, own, before_s, after_s
):
    a, b, c = three
    own(c, "db")
    fleet.time.sleep(2)
    cut(fleet, [a], [b, c])
    fleet.time.sleep(before_s)
    a.restart()
    fleet.time.sleep(after_s)
    assert answers(a, "db") == {"c"}


def test_earlier_installations_of_a_machine_are_no_last_resort(fleet, own):
    a, b = machines(fleet, "ab")
    for _ in range(2):
        own(b, "db")
        fleet.time.sleep(2)
        b.kill9()
        shutil.rmtree(b.data)
        b.start()
        fleet.time.sleep(15)
    own(b, "db").fail()
    fleet.time.sleep(2)
    assert answers(a, "db") == answers(b, "db") == set()


@pytest.mark.parametrize("end", ["kill9", "stop"])
def test_an_earlier_run_of_a_daemon_without_a_disk_is_no_last_resort(fleet, own, end):
    a, b = fleet.cluster(2)
    own(b, "db")
    fleet.time.sleep(10)
    b.kill9()
    b.start()
    fleet.time.sleep(10)
    getattr(b, end)()
    fleet.time.sleep(10)
    assert answers(a, "db") == set()


def test_machines_with_one_name_and_no_disk_have_a_last_resort(fleet, own):
    fleet.addresses |= {name: f"10.0.0.{n}:7960" for n, name in enumerate("abc", 1)}
    args = ["--insecure", "--memory", "--name", "web"]
    a, b, c = (fleet.daemon(name, peers=["a"], args=args) for name in "abc")
    fleet.time.sleep(30)
    own(b, "db")
    fleet.time.sleep(2)
    cut(fleet, [c], [a, b])
    fleet.time.sleep(20)
    assert answers(c, "db") == {"web"}


def test_a_majority_has_no_last_resort(fleet, three, own):
    a, _, c = three
    own(c, "db")
    fleet.time.sleep(2)
    c.kill9()
    fleet.time.sleep(5)
    assert answers(a, "db") == set()


@pytest.mark.parametrize(
    ("major", "minor", "apart_s"), [("abcde", "fg", 15), long("abcdefghi", "jkl", 60)]
)
def test_no_healthy_instance_leaves_while_a_partition_heals(fleet, own, major, minor, apart_s):
    """hashicorp/consul#5928"""
    daemons = machines(fleet, major + minor)
    for daemon in daemons:
        own(daemon)
    most, few = daemons[: len(major)], daemons[len(major) :]
    heal = cut(fleet, few, most)
    fleet.time.sleep(apart_s)
    with recording(fleet, most, every_s=0.05) as seen:
        heal()
        until(lambda: all(answers(d) == set(major + minor) for d in daemons), "all instances")
        fleet.time.sleep(15)
    assert all(found >= set(major) for _, found in seen)


@pytest.mark.parametrize(("size", "dead"), [(5, 2), (5, 4), long(10, 4), long(10, 8)])
def test_all_leave_when_many_machines_die(fleet, own, size, dead):
    """Netflix/eureka#1073"""
    daemons = machines(fleet, "abcdefghij"[:size])
    for daemon in daemons:
        own(daemon)
    fleet.time.sleep(2)
    left = daemons[:-dead]
    for daemon in daemons[-dead:]:
        daemon.kill9()
    names = {daemon.name for daemon in left}
    assert seconds_until(fleet, lambda: all(answers(daemon) == names for daemon in left)) < 15


# --- wall clocks that are set ---


@pytest.mark.parametrize(("wrong", "ahead_s"), [(0, -600), (2, 600)])
def test_instances_are_lost_while_a_step_of_a_clock_keeps_the_link_down(
    fleet, three, wrong, ahead_s
):
    a, _, _ = three
    three[wrong].clock_ahead_s = ahead_s
    assert seconds_until(fleet, lambda: states(a)["c"] == "lost") < 5.5
    three[wrong].clock_ahead_s = 0
    assert seconds_until(fleet, lambda: answers(a) == ALL) < 15


@pytest.mark.parametrize(("wrong", "step_s"), [(0, -50), (2, 50)])
def test_a_state_is_not_trusted_while_a_later_one_is_stamped_too_far_ahead(
    fleet, three, own, wrong, step_s
):
    a, _, c = three
    own(c, "db")
    for _ in range(2):  # small steps leave the links up
        fleet.time.sleep(2)
        three[wrong].clock_ahead_s += step_s
    c.cli("set", "k", "v")
    c.web.fail()
    assert seconds_until(fleet, lambda: "c" not in answers(a)) < 2
    assert answers(a, "db") == {"c"}, "it is the last resort"
    with recording(fleet, [a], every_s=0.05) as seen:
        three[wrong].clock_ahead_s -= step_s
        until(lambda: (states(a)["c"], states(a, "db")["c"]) == ("failing", "passing"), "its row")
    assert not any("c" in found for _, found in seen)


# --- keys ---


@pytest.mark.parametrize(("key", "db"), [("svc-drain/c", set()), ("svc-drain/c/web", {"c"})])
def test_a_drain_key_withdraws_instances_while_it_exists(fleet, three, own, key, db):
    a, b, c = three
    own(c, "db")
    b.cli("set", key, "kernel", "--ttl", "1m")
    fleet.time.sleep(2)
    assert (answers(a), answers(a, "db")) == ({"a", "b"}, db)
    assert [(i.state, i.why) for i in listed(a, "web")][2] == ("draining", "kernel")
    fleet.time.sleep(60)
    assert answers(a) == ALL


def test_a_lease_counts_until_it_expires(fleet, daemon):
    daemon.cli("set", "svc/web/old", "10.0.0.9:80", "--ttl", "30s")
    assert [(i.machine, i.endpoint, i.is_answer) for i in listed(daemon)] == [
        ("old", "10.0.0.9:80", True)
    ]
    fleet.time.sleep(31)
    assert listed(daemon) == []


def test_a_registration_overrides_a_lease_of_its_address(fleet, three):
    a, *_ = three
    a.cli("set", "svc/web/old", "10.0.0.1:80")
    a.web.fail()
    assert states(a) == {"a": "failing", "b": "passing", "c": "passing"}


def test_a_follower_gets_only_changes_and_no_renewals(fleet, daemon, own):
    daemon.cli("set", "svc/web/old", "10.0.0.9:80", "--ttl", "30s")
    with daemon.client() as client:
        rows = client.stream("services", name="web", follow=True)
        assert [op for op, _ in next(rows)] == ["set", "live"]
        fleet.time.sleep(10)
        daemon.cli("set", "svc/web/old", "10.0.0.9:80", "--ttl", "30s")
        own(daemon, "db")
        assert [op for op, _ in next(rows)] == ["del", "live"]


# --- a large cluster ---


@pytest.mark.parametrize("size", [12, long(300)])
def test_a_change_is_everywhere_within_a_second_and_nothing_healthy_leaves(fleet, size):
    daemons = fleet.cluster(size)
    clients = [daemon.client() for daemon in daemons]
    services = [{"name": f"s{n}", "port": 80 + n, "interval_ms": 3_600_000} for n in range(10)]
    for client in clients:
        for service in services:
            client.request("register", **service, passed=True)
    names = {daemon.name for daemon in daemons}
    until(lambda: all(answers(d, "s9") == names for d in daemons), "all instances", poll_s=1)
    fleet.time.sleep(3)

    dead = daemons[-(size // 10) :]
    left = daemons[: -len(dead)]
    with recording(fleet, left, "s0", every_s=0.25) as seen:
        for _ in range(2):
            clients[1].request("register", **services[9], passed=False)
        assert seconds_until(fleet, lambda: all("n1" not in answers(d, "s9") for d in left)) < 1
        for daemon in dead:
            daemon.kill9()
        fleet.time.sleep(15)
    healthy = {daemon.name for daemon in left}
    assert all(found >= healthy for _, found in seen)
    assert all(answers(daemon, "s0") == healthy for daemon in left)
    for client in clients:
        client.close()
