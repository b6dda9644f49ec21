"""Writes that wait until others have them on disk (`--wait`), and how far behind each member is."""

import pytest
from support.volumes import fail_writes
from support.waiting import until


@pytest.mark.parametrize("write", [("set", "k", "new"), ("del", "k")], ids=" ".join)
def test_a_write_that_waited_for_all_is_on_every_disk(fleet, write):
    """a learns through b that c has it."""
    daemons = a, b, c = fleet.chain("a", "b", "c")
    a.cli("set", "k", "old")
    fleet.wait_for_members(*daemons)
    a.cli(*write, "--wait", "all")
    for daemon in daemons:
        daemon.kill9()
    for daemon in (c, b):  # each alone
        daemon.start()
        values = [value for _, value, _ in daemon.state().values()]
        assert values == ([b"new"] if write[0] == "set" else [])
        daemon.kill9()


def test_the_answer_counts_the_members_that_have_it(fleet):
    a, _, _ = fleet.chain("a", "b", "c")
    for command in (["set", "k", "v"], ["call", "set", "n", "1"], ["del", "k"]):
        (answer,) = a.json(*command, "--wait", "all")
        assert (answer["v"], answer["held"], answer["members"]) == (1, 2, 3)
    done = a.cli("del", "n", "--wait", "2")
    assert done.stderr == b"1 key deleted from default, saved on 2 of 2 other members\n"
    assert "held" not in a.json("set", "k", "v")[0]
    code, screen = a.on_terminal("set", "k", "v", "--wait", "all")
    assert (code, ", saved on 2 of 2 other members)" in screen) == (0, True)


def test_waiting_for_more_members_than_there_are_is_refused_at_once(fleet):
    a = fleet.daemon("a")
    for level in ("all", "majority"):
        (answer,) = a.json("set", level, "v", "--wait", level)
        assert (answer["held"], answer["members"]) == (0, 1)
    for command in (["set", "k", "v"], ["del", "all"], ["call", "set", "k", "v"]):
        said = a.fails(1, *command, "--wait", "1")
        assert "not written: wait needs 1 other member, but there are 0" in said
    assert set(a.state()) == {"all", "majority"}


def test_while_one_member_hangs_all_times_out_and_majority_is_reached(fleet):
    a, b, c = fleet.mesh("a", "b", "c")
    c.pause()
    said = a.fails(75, "set", "all", "v", "--wait", "all", "--timeout", "1s")
    assert "saved here and on 1 of 2 other members (wanted 2)" in said
    assert "timeout; c (linked, not acknowledged) will receive it later" in said
    assert a.text("get", "all") == b.text("get", "all") == "v"
    (answer,) = a.json("set", "majority", "v", "--wait", "majority")
    assert (answer["held"], answer["members"]) == (1, 3)
    for command in (["del", "majority"], ["call", "set", "called", "v"]):
        assert "saved here and on " in a.fails(75, *command, "--wait", "all", "--timeout", "200ms")
    said = a.fails(1, "del", "nothing", "--wait", "all")
    assert "no key 'nothing'" in said, "nothing to wait for"
    with a.begin("set", "patient", "v", "--wait", "all", "--timeout", "30s") as patient:
        b.wait("--key", "patient")
        assert patient.poll() is None
        c.resume()
        assert patient.wait() == 0
    assert set(c.state()) == {"all", "called", "patient"}


def test_a_waiting_write_that_the_disk_refuses_fails_with_74_and_not_75(fleet, monkeypatch):
    a, _ = fleet.chain("a", "b")
    fail_writes(monkeypatch)
    for words in ("not on disk: ", "can't write: "):
        assert words in a.fails(74, "set", "k", "v", "--wait", "all")
    monkeypatch.undo()


def test_the_lag_of_a_member_is_what_it_has_not_acknowledged(fleet):
    _, b, a, d = fleet.chain("c", "b", "a", "d")
    until(lambda: a.peers()["b"]["lag"] == 0, "b to have acknowledged all")
    b.pause()  # which leaves c without news, too
    for number in range(7):
        a.cli("set", f"a/{number}", "v")
        a.cli("-m", "m", "set", f"a/{number % 2}", "v")
    for number in range(5):
        d.cli("set", f"d/{number}", "v")
    a.wait("--key", "d/4")
    row = until(lambda: (row := a.peers()["b"])["lag_ms"] > 600 and row, "the lag to grow")
    members = {row["name"]: row for row in a.json("members")}
    assert members["b"]["behind"] == {"default": 12, "m": 2}, "what was overwritten is not sent"
    assert row["lag"] == members["b"]["lag"] == 14
    assert (members["c"]["lag"], members["c"]["seen_ms"]) == (None, None), "a can't know"
    assert [line.split("\t")[3] for line in a.text("members").splitlines()] == ["0", "14", "-", "0"]
    until(lambda: a.peers()["b"]["lag_ms"] > row["lag_ms"] + 500, "the lag to grow on")
    assert (a.peers()["d"]["lag"], a.peers()["d"]["lag_ms"]) == (0, 0)
    code, screen = a.on_terminal("peers", "--color", "never")
    assert code == 0
    assert any(" 14 (" in line for line in screen.splitlines() if line.startswith("b "))
    b.resume()
    until(lambda: {row["lag"] for row in a.members()} == {0}, "no lag in members")
    assert a.peers()["b"]["lag_ms"] == 0


def test_wait_synced_includes_members_that_are_not_linked(fleet):
    a, b, c = fleet.chain("a", "b", "c")
    c.pause()
    a.cli("set", "k", "v")
    said = a.fails(75, "wait", "--synced", "--timeout", "500ms")
    assert "timed out after 500ms: c, which is not linked" in said
    with a.begin("wait", "--synced") as waiting:
        b.wait("--key", "k")
        assert waiting.poll() is None
        c.resume()
        assert waiting.wait() == 0
    c.kill9()
    c.start()
    assert c.text("get", "k") == "v"
