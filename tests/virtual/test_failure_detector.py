"""Which machines whole daemons mark as down, and how soon."""

import random

import pytest
from support.fleet import ONLY_CONFIGURED
from support.virtual_fleet import VirtualFleet
from support.waiting import until

FOUND_S = 7  # for a frozen or unplugged machine


def names(daemons):
    return {daemon.name for daemon in daemons}


def all_miss(daemons, dead, within_s):
    alive = [daemon for daemon in daemons if daemon not in dead]
    until(lambda: all(d.missed() == names(dead) for d in alive), "the verdict", within_s, 0.05)


def ever_missed(fleet, daemons, seconds):
    """Return the names that any of `daemons` marks as down at some time in these seconds."""
    missed = set()
    for _ in range(round(seconds * 20)):
        fleet.time.sleep(0.05)
        missed.update(*(daemon.missed() for daemon in daemons))
    return missed


def line(fleet, *names, memory=()):
    """Return daemons that are linked only with their neighbours in `names`."""
    daemons = [
        fleet.daemon(
            name,
            peers=names[:index][-1:],
            args=[*ONLY_CONFIGURED, *["--memory"] * (name in memory)],
        )
        for index, name in enumerate(names)
    ]
    fleet.wait_for_members(*daemons)
    fleet.time.sleep(10)
    assert [len(daemon.node.links) for daemon in daemons] == [1, *[2] * (len(names) - 2), 1]
    return daemons


def cluster(fleet, count):
    daemons = fleet.cluster(count)
    fleet.time.sleep(10)
    return daemons


def block(fleet, side, others):
    ways = [way for daemon in side for way in fleet.ways(daemon, *others)]
    for way in ways:
        way.block()
    return ways


# --- deaths ---


@pytest.mark.parametrize("count", [2, 8])
def test_an_unplugged_machine_is_found_within_7_s_whenever_it_happens(fleet, count):
    """One member is down for good, so that each periodic round takes its full time."""
    *daemons, gone = cluster(fleet, count + 1)
    gone.kill9()
    for number in range(8):
        fleet.time.sleep(12 + number * 3.13)
        victim = daemons[number % count]
        victim.pause()
        all_miss(daemons, [victim, gone], FOUND_S)
        victim.resume()
        all_miss(daemons, [gone], 15)


def test_half_of_the_machines_are_found_within_7_s_if_they_lose_power_together(fleet):
    daemons = cluster(fleet, 12)
    for daemon in daemons[::2]:
        daemon.pause()
    all_miss(daemons, daemons[::2], FOUND_S)


def test_a_second_death_is_found_as_soon_as_the_first(fleet):
    daemons = line(fleet, "a", "b", "c")
    for _ in range(3):
        daemons[2].kill9()
        all_miss(daemons, daemons[2:], 5)
        daemons[2].start()
        all_miss(daemons, [], 5)
        fleet.time.sleep(5)


def test_a_death_behind_a_node_that_leaves_is_found(fleet):
    a, leaver, c = line(fleet, "a", "leaver", "c", memory=["leaver"])
    c.kill9()
    leaver.stop()
    all_miss([a], [c], 5)


# --- live machines ---


@pytest.mark.parametrize("winner", ["minority", "majority"])
@pytest.mark.parametrize("parted_s", [9, 25])
def test_no_side_of_a_healing_partition_marks_its_own_machines_as_down(fleet, winner, parted_s):
    """The links outlast the shorter partition. The row with the later timestamp wins."""
    daemons = cluster(fleet, 12)
    # Links are chosen at random. The minority has to reach its own machines while it is cut off.
    *others, last = daemons
    few = [last, *[each for each in others if each.node.author.node_id in last.node.links][-2:]]
    sides = {"majority": [each for each in daemons if each not in few], "minority": few}
    ways = block(fleet, *sides.values())
    fleet.time.sleep(parted_s)
    node = sides[winner][0].node
    assert sides[winner][0].missed() == names(daemons) - names(sides[winner])

    async def publish_again():
        node.members.publish_verdicts(node.members.verdicts, node.wall_ms + 1000)

    fleet.time.do(publish_again)
    for way in ways:
        way.unblock()

    def is_healed():
        for side in sides.values():
            assert not names(side) & set().union(*(daemon.missed() for daemon in side))
        return not any(daemon.missed() for daemon in daemons)

    until(is_healed, "all to be up", 60, 0.005)
    assert ever_missed(fleet, daemons, 15) == set()


def test_a_dead_machine_stays_down_when_a_machine_that_was_cut_off_returns(fleet):
    dead, away, *others = cluster(fleet, 5)
    away.pause()
    fleet.time.sleep(20)
    dead.kill9()
    all_miss(others, [dead, away], 5)
    away.resume()

    def is_back():
        assert all(dead.name in daemon.missed() for daemon in others)
        return all(daemon.missed() == {dead.name} for daemon in (away, *others))

    until(is_back, "the machine to be back", 60, 0.005)


def test_a_machine_that_stalls_for_8_s_keeps_its_links_and_is_up_again_at_once(fleet):
    daemons = line(fleet, "a", "b", "c")
    links = dict(daemons[1].node.links)
    daemons[1].pause()
    fleet.time.sleep(8)
    daemons[1].resume()
    all_miss(daemons, [], 2.5)
    assert daemons[1].node.links == links


def test_a_stall_of_4_s_leads_to_no_verdict(fleet):
    daemons = line(fleet, "a", "b")
    for _ in range(12):
        daemons[1].pause()
        missed = ever_missed(fleet, daemons, 4)
        daemons[1].resume()
        assert missed | ever_missed(fleet, daemons, 3.3) == set()


def test_a_catch_up_over_a_thin_line_breaks_no_link_and_leads_to_no_verdict(fleet):
    """Queries wait behind the updates, so the machines beyond the line answer late."""
    daemons = a, b, c, d = line(fleet, "a", "b", "c", "d")
    links = dict(b.node.links)
    for way in fleet.ways(b, c):
        way.bytes_per_s = 8000
    with a.client() as client:
        client.set_many({f"key/{number}": "x" * 20_000 for number in range(50)})
    assert ever_missed(fleet, daemons, 150) == set()
    assert d.state().keys() == a.state().keys()
    assert b.node.links == links


@pytest.mark.parametrize(
    ("count", "seconds", "seed"),
    [
        (2, 300, 1),
        (8, 120, 1),
        *(pytest.param(2, 3600, seed, marks=pytest.mark.long) for seed in (2, 3)),
        *(pytest.param(24, 600, seed, marks=pytest.mark.long) for seed in (2, 3)),
    ],
)
def test_a_loss_of_5_percent_of_the_packets_leads_to_no_verdict(tmp_path, count, seconds, seed):
    with VirtualFleet(tmp_path, seed) as fleet:
        fleet.network.loss = 0.05
        daemons = cluster(fleet, count)
        for second in range(0, seconds, 10):
            daemons[second // 10 % count].cli("set", "k", "x" * 5000)
            fleet.time.sleep(10)
        # Each verdict, however brief, leaves this row behind.
        assert not any(daemon.node.members.model.lookup(b"down") for daemon in daemons)
        daemons[0].pause()
        all_miss(daemons, daemons[:1], FOUND_S + 1)


# --- links that keep breaking ---


def link_problems(daemon):
    return [row for row in daemon.ask("status")["diagnoses"] if row["code"] == "link"]


def test_a_link_that_loses_large_packets_is_a_problem_at_both_ends_until_they_pass(fleet):
    a, b = line(fleet, "a", "b")
    ways = fleet.ways(a, b)
    for way in ways:
        way.bytes_max = 1000
    a.cli("set", "large", "x" * 7000)
    fleet.time.sleep(35)
    for _ in range(30):
        fleet.time.sleep(1)
        (problem,) = link_problems(a)
        assert link_problems(b)
    assert problem["words"].startswith("the link to b broke 6 times without progress: silent for")
    assert problem["hint"].endswith("ping -c 3 -M do -s 1400 127.0.0.1")
    assert b"link\tfail\tthe link to b broke" in a.cli("doctor", check=False).stdout
    for way in ways:
        way.heal()
    b.wait("--key", "large")
    fleet.time.sleep(1)
    assert link_problems(a) == link_problems(b) == []


@pytest.mark.parametrize("end", ["sender", "receiver"])
def test_links_that_are_reset_before_an_update_arrives_do_not_blame_the_mtu(fleet, end):
    a, b = line(fleet, "a", "b")
    fleet.network.route(a.address, b.address).bytes_per_s = 200
    a.set_many({"large": random.Random(1).randbytes(7000)})  # too small to be sent in pieces

    async def cut():
        fleet.network.cut_all(b.address)

    for _ in range(5):
        fleet.time.sleep(11)
        fleet.time.do(cut)
    fleet.time.sleep(0.1)
    (problem,) = link_problems(a if end == "sender" else b)
    assert "MTU" not in problem["hint"]


def test_links_that_break_are_no_problem_while_updates_get_through(fleet):
    a, b = line(fleet, "a", "b")
    for number in range(6):
        a.cli("set", "k", str(number))
        fleet.time.sleep(2)

        async def cut():
            fleet.network.cut_all(b.address)

        fleet.time.do(cut)
        fleet.time.sleep(0.01)
        assert link_problems(a) == link_problems(b) == []
