"""Members find each other again: after their inviter has retired, and after a restamp."""

import pytest
from support.waiting import until


def machine(fleet, name, inviter=None):
    """Return a daemon on a machine of its own, which has joined its inviter."""
    fleet.addresses[name] = f"10.77.0.{len(fleet.addresses) + 1}:7960"
    daemon = fleet.daemon(name)
    if inviter is not None:
        daemon.join(inviter.text("invite").strip())
        daemon.wait("--synced")
        until(lambda: inviter.of_members("address").get(name), f"the address of {name}")
    return daemon


def retire(daemon, successor):
    daemon.stop()
    until(lambda: successor.of_members("state")[daemon.name] != "up", "the end of the link")
    successor.cli("forget", daemon.name)


def lose_database(daemon):
    daemon.stop()
    (daemon.data / "scuttled.db").write_bytes(b"x" * 4096)


def test_a_member_that_was_off_is_found_by_the_second_successor_of_its_inviter(fleet):
    a = machine(fleet, "a")
    b = machine(fleet, "b", a)
    b.stop()
    c = machine(fleet, "c", a)
    retire(a, c)
    d = machine(fleet, "d", c)
    retire(c, d)
    d.cli("set", "later", "v")
    b.start().wait("--key", "later")


@pytest.mark.parametrize("has_copy", [True, False])
def test_a_member_with_a_damaged_database_accepts_those_it_has_not_joined(fleet, has_copy):
    a = machine(fleet, "a")
    b, c = machine(fleet, "b", a), machine(fleet, "c", a)
    b.cli("set", "k", "v", "--wait", "all")
    retire(a, b)
    lose_database(c)
    if not has_copy:  # as after an upgrade
        (c.data / "statements").unlink()
    c.start().wait("--key", "k")


def test_a_member_with_a_damaged_database_still_refuses_its_expelled_inviter(fleet):
    x = machine(fleet, "x")
    c = machine(fleet, "c", x)
    c.cli("expel", "x")
    x.cli("set", "theirs", "v")
    lose_database(c)
    c.start()
    fleet.time.sleep(20)
    assert c.node.links == {}
    assert "was expelled" in c.peers()[x.address]["reason"]


@pytest.mark.parametrize("comes", ["itself", "its guest"])
def test_an_expelled_machine_stays_out_of_a_member_that_has_never_known_it(fleet, comes):
    a = machine(fleet, "a")
    b = machine(fleet, "b", a)
    b.stop()
    x = machine(fleet, "x", a)
    a.cli("expel", "x")
    a.stop()
    x.restart()
    outsider = x if comes == "itself" else machine(fleet, "y", x)
    b.start()
    outsider.run("join", b.address)
    fleet.time.sleep(20)
    assert b.of_members("state").keys() == {"a", "b"}


@pytest.mark.parametrize("is_restarted", [False, True])
def test_an_expelled_machine_says_so_in_the_first_line(fleet, is_restarted):
    a = machine(fleet, "a")
    x = machine(fleet, "x", a)
    a.cli("expel", "x")
    if is_restarted:
        a.stop()
        x.restart()
    fleet.time.sleep(10)
    assert "was expelled" in x.ask("status")["headline"]
    assert "was expelled" in x.text("status").splitlines()[0]


def test_a_node_is_not_healthy_while_a_member_refuses_it(fleet, monkeypatch):
    a = machine(fleet, "a")
    b = machine(fleet, "b", a)
    b.stop()
    c = machine(fleet, "c", a)
    retire(a, c)
    with monkeypatch.context() as patch:
        patch.setattr(c.node.trust, "chain_for", lambda channel: [])
        b.start()
        until(lambda: not c.ask("status")["healthy"], "c to be refused")
        assert c.ask("status")["headline"].startswith("this node is refused by b: ")
    until(lambda: c.ask("status")["healthy"], "c to be accepted")


def test_members_still_count_after_a_restamp_and_a_restart(fleet):
    b, c = fleet.daemon("b", start=False), fleet.daemon("c", start=False)
    b.clock_ahead_s = c.clock_ahead_s = 86_400
    b.start()
    c.start().join(b.address)
    c.cli("set", "k", "old", "--wait", "all")
    until(lambda: all(b.of_members("address").values()), "the addresses of both")
    b.clock_ahead_s = c.clock_ahead_s = 0
    fleet.time.sleep(3)
    for daemon in (c, b):
        daemon.cli("restamp", "--yes")
        daemon.stop()
    b.start()
    assert b.run("set", "later", "v", "--wait", "all", "--timeout", "15s")[0] != 0
    c.start().wait("--key", "later")
