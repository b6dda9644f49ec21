"""What `status`, `peers` and `members` show of a cluster that is not fully linked."""

import re

import pytest
from support.waiting import until

from scuttled.cli import output
from scuttled.cli.commands import running_daemon as status
from scuttled.core.notices import Problem


def table(daemon, command):
    """Return the words of each line of the table that a command shows on a terminal."""
    screen = daemon.on_terminal(command, "--color", "never")[1]
    return [line.split() for line in screen.rpartition("\n\n")[2].splitlines() if line[0] != " "]


def test_a_large_cluster_is_listed_in_natural_order_with_its_dead_machines(fleet, monkeypatch):
    daemons = fleet.cluster(12)
    fleet.time.sleep(30)  # addresses are confirmed, and links chosen
    first = daemons[1]
    names = ["n1", "n0", *(f"n{number}" for number in range(2, 12))]
    assert [row[0] for row in table(first, "members")[1:]] == names
    assert [row["name"] for row in first.json("members")] == names
    dead = daemons[2], daemons[10]
    for daemon in dead:
        daemon.kill9()
    until(lambda: first.missed() == {"n2", "n10"}, "the verdict")

    rows = {row[0]: row[1:3] for row in table(first, "status")[1:]}
    assert [*rows] == [name for name in names if name in rows]
    assert [rows[d.name] for d in dead] == [[d.address, "silent"] for d in dead]
    assert "machines up; n2 silent" in first.ask("status")["summary"]
    monkeypatch.setattr(status, "_ABSENT_MAX", 1)
    assert " ".join(table(first, "status")[-1]) == "and 1 more that are not up: scuttled members"


def test_status_lists_a_dead_peer_once_and_by_name_after_a_restart(fleet):
    a = fleet.daemon("a")
    b = fleet.daemon("b", peers=["a"])
    fleet.wait_for_members(a, b)
    a.kill9()
    b.restart()
    assert [row[:2] for row in table(b, "status")[1:]] == [["b", b.address], ["a", a.address]]


@pytest.mark.parametrize("command", ["members", "peers"])
def test_80_columns_keep_whole_names_and_addresses(fleet, monkeypatch, command):
    names = ["frontend-eu-west-1a-017", "frontend-eu-west-1a-018"]
    fleet.addresses |= {name: f"192.168.100.1{name[-2:]}:7960" for name in names}
    a = fleet.daemon(names[0], args=["--insecure"])
    b = fleet.daemon(names[1], peers=names[:1], args=["--insecure"])
    fleet.wait_for_members(a, b)
    until(lambda: b.of_members("address")[a.name], "a confirmed address")
    monkeypatch.setattr(output, "width", lambda: 80)
    row = table(b, command)[2]
    assert {a.name, a.address} <= set(row)


def test_status_and_top_say_that_a_node_has_not_caught_up(fleet):
    b = fleet.daemon("b", peers=["a"])
    assert ", not caught up, " in b.on_terminal("top", "-n", "1")[1]
    assert b.json("top", "-n", "1")[0]["caught_up"] is False
    fleet.daemon("a")
    b.wait("--synced")
    assert "caught up" not in b.on_terminal("top", "-n", "1")[1]


def screen(daemon, *args):
    return daemon.on_terminal(*args, "--color", "never")[1].splitlines()


def test_the_first_line_names_a_silent_machine_and_the_cause(fleet):
    a, b, c = fleet.chain("a", "b", "c")
    assert screen(b, "status")[0] == "3 of 3 machines up"
    a.kill9()
    until(lambda: b.missed() == c.missed() == {"a"}, "the verdict")
    first, hint, *others = screen(b, "status")
    assert re.fullmatch(r"2 of 3 machines up; a silent for \d+s \(.*refused.*\)", first)
    assert " ".join([hint, *others]).split()[:4] == ["hint", "start", "it", "again"]
    assert first in screen(b, "top", "-n", "1")[0]
    assert "peers up" not in " ".join(others)
    assert f"scuttled --socket {b.socket} forget a" in " ".join(
        " ".join(screen(b, "status", "--socket", b.socket)).split()
    )


def test_a_member_that_returns_with_a_wrong_clock_is_not_offered_to_forget(fleet):
    fleet.addresses.update(a="10.0.0.1:7960", b="10.0.0.2:7960", c="10.0.0.3:7960")
    a = fleet.daemon("a")
    b, c = (fleet.daemon(name, args=["--join", a.text("invite").strip()]) for name in "bc")
    fleet.wait_for_members(a, b, c)
    fleet.time.sleep(10)
    c.kill9()
    c.clock_ahead_s = 3 * 3600
    c.start()
    fleet.time.sleep(180)
    for daemon in (a, b, c):
        answer = daemon.ask("status")
        assert "clock of" in answer["headline"], daemon.name
        assert "NTP" in answer["diagnoses"][0]["hint"]

    # The refusal is not taken for the cause of a later failure.
    c.kill9()
    c.clock_ahead_s = 0
    c.start()
    until(lambda: not a.missed(), "its return")
    c.kill9()
    until(a.missed, "the verdict")
    assert "the clock of" not in a.ask("status")["headline"]


def test_the_first_line_is_the_most_important_problem_while_all_machines_are_up(fleet):
    a, _ = fleet.chain("a", "b")
    problems = [Problem("new", "unranked"), Problem("skew", "2 s off"), Problem("disk", "it fails")]
    a.daemon.parts.status.add_problem_source(lambda: problems)
    *lines, node = screen(a, "status")[:4]
    assert lines == ["it fails", "problem  2 s off", "problem  unranked"]
    assert node.endswith("degraded, 3 problems, 2 of 2 machines up")


def test_a_closed_port_comes_before_the_machines_that_it_cuts_off(fleet):
    a, b = fleet.chain("a", "b")
    b.kill9()
    until(a.missed, "the verdict")
    a.daemon.parts.status.add_problem_source(lambda: [Problem("listen", "on loopback only")])
    assert a.ask("status")["headline"] == "on loopback only"


def test_the_first_line_of_a_lone_node_says_why_its_peer_is_missing(fleet):
    b = fleet.daemon("b", peers=["a"])
    fleet.time.sleep(10)
    assert re.fullmatch(
        "no other node is linked: .*; peer .*refused.*", b.ask("status")["headline"]
    )


@pytest.mark.parametrize("removal", ["forget", "expel", "part"])
def test_no_hint_undoes_a_removal(fleet, removal):
    if removal == "expel":  # only members that were invited can be expelled
        b = fleet.daemon("b")
        a = fleet.daemon("a", args=["--join", b.text("invite").strip()])
        fleet.wait_for_members(a, b)
    else:
        a, b = fleet.chain("a", "b")
    if removal == "forget":
        a.kill9()
    b.cli(removal, a.address if removal == "part" else "a")
    for seconds in (1, 30, 600):
        fleet.time.sleep(seconds)
        hints = " ".join(problem["hint"] for problem in b.ask("status")["diagnoses"])
        assert not re.search("scuttled (join|invite)", hints)
