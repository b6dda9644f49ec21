"""How nodes find each other: peers that are configured, joined, named, or chosen by the nodes."""

import re

from support.fleet import ONLY_CONFIGURED
from support.waiting import until

from scuttled.api.status import MemberRow, PeerRow, StatusFields

PROBED_S = 10  # by then a peer that has dialled was dialled back


def _linked(daemon):
    return {name for name, row in daemon.peers().items() if row["state"] == "up"}


def _states(daemon):
    """The state of each peer by its address."""
    rows = daemon.ask("peers")["peers"]
    return {row["address"]: row["state"] for row in rows if row["state"] != "self"}


def test_joined_peers_last_until_a_restart_and_saved_ones_until_part(fleet):
    a, b, c = (fleet.daemon(name, args=ONLY_CONFIGURED) for name in "abc")
    assert a.text("join", b.address) == f"{b.address}\tadded\tup\tb\t{b.address}\t\n"
    assert a.text("join", b.address) == f"{b.address}\tknown\tup\tb\t{b.address}\t\n"
    a.cli("join", "--save", c.address)
    a.cli("set", "k", "v")
    b.wait("--key", "k=v")
    c.wait("--key", "k=v")
    a.stop()
    assert c.address in a.text("config", "show", "--origin", env={"SCUTTLED_DATA": str(a.data)})
    a.start()
    a.wait("--peers", "1")
    assert a.peers().keys() == {"a", "c"}
    a.cli("part", c.address)
    until(lambda: not _linked(a), "the link to end")
    a.restart()
    assert a.peers().keys() == {"a"}


def test_join_reports_an_unreachable_peer_and_part_removes_it(fleet):
    a = fleet.daemon("a")
    for address, reason in ((a.address, "is this node"), ("127.0.0.1:1", "Connection refused")):
        said = a.fails(1, "join", address)
        assert reason in said
        assert "\nhint: " in said
        assert a.text("part", address) == f"{address}\tparted\n"
    a.cli("status", "--check")


def test_a_node_that_lists_itself_and_a_peer_twice_has_one_link_and_no_problem(fleet):
    b = fleet.daemon("b", peers=["a"])
    again = f"localhost:{b.address.rpartition(':')[2]}"
    peers = f"{fleet.address('a')},{b.address},{again}"
    a = fleet.daemon("a", args=["--peers", peers])
    a.wait("--peers", "1", "--synced")
    until(lambda: a.ask("status")["healthy"], "both addresses to be up")
    assert (a.ask("status")["peers_up"], fleet.connections()) == (1, 1)
    assert a.address not in re.sub("gossip .*", "", a.log())


def test_nodes_behind_one_name_find_each_other_again_after_restarts(fleet):
    """Each also reaches itself by that name."""
    fleet.names["all.test"] = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    fleet.addresses.update(a="127.0.0.1:7960", b="127.0.0.2:7960", c="127.0.0.3:7960")
    a, b, c = daemons = [fleet.daemon(name, args=["--peers", "all.test"]) for name in "abc"]
    for daemon in (a, *daemons):
        for each in daemons:
            each.wait("--peers", "2")
        daemon.cli("status", "--check")
        daemon.restart()
    b.kill9()
    until(lambda: _states(a).get("127.0.0.2:7960") == "down", "b to be missed")
    assert {row["configured"] for row in a.json("peers")} == {"", "all.test"}
    c.stop()
    warning = "no other node is linked: writes are not replicated"
    a.wait_for_log(warning)
    fleet.time.sleep(30)
    assert a.log().count(warning) == 1
    assert "alone" in [problem["code"] for problem in a.ask("status")["diagnoses"]]


def test_a_configured_peer_that_dials_first_is_no_problem(fleet):
    """It was down when this node began, which dials it again only after a while."""
    a, b = fleet.mesh("a", "b")
    b.kill9()
    a.restart()
    fleet.time.sleep(20)
    b.start()
    b.wait("--peers", "1")
    until(lambda: "b" in a.peers(), "the link")
    a.cli("status", "--check")


def test_a_dead_configured_peer_is_a_problem_until_it_is_forgotten(fleet):
    """Also one without disk, whose row in `members` is deleted minutes after it died."""
    a, b = fleet.mesh("a", "b")
    job = fleet.daemon("job", args=["--memory"])
    a.cli("join", job.address)
    fleet.wait_for_members(a, b, job)
    b_id = b.ask("status")["node"]
    for daemon in (b, job):
        daemon.kill9()
    fleet.time.sleep(600)
    assert [row["name"] for row in a.json("members")] == ["a", "b"]
    [gone] = a.json("forget", "b")
    assert gone == {"v": 1, "node": b_id, "name": "b"}
    found = [each for each in a.ask("status")["diagnoses"] if each["code"] == "peer"]
    assert [each["about"] for each in found] == [job.address]


def test_with_links_configured_no_other_peer_is_dialled_until_a_reload(fleet, tmp_path):
    file = tmp_path / "scuttled.toml"
    file.write_text('[gossip]\nlinks = "configured"\n')
    args = ["--config", str(file)]
    centre = fleet.daemon("centre", args=args)
    a, b = (fleet.daemon(name, peers=["centre"], args=args) for name in "ab")
    fleet.wait_for_members(centre, a, b)
    centre.kill9()
    a.cli("set", "k", "v")
    fleet.time.sleep(30)
    assert _linked(a) == _linked(b) == set()
    assert "k" not in b.state()
    file.write_text("[gossip]\nlinks = 2\n")
    (row,) = a.json("reload")
    assert (row["setting"], row["result"]) == ("gossip.links", "applied")
    b.wait("--key", "k=v")


def _far_apart(fleet):
    """a, and b on another machine, which dials it."""
    fleet.addresses.update(a="10.77.0.1:7960", b="10.77.0.2:7960")
    a = fleet.daemon("a", args=["--insecure"])
    return a, fleet.daemon("b", peers=["a"], args=["--insecure"])


def test_answers_have_the_declared_fields_and_no_others(fleet):
    a, b = _far_apart(fleet)
    a.wait("--peers", "1")
    status = a.ask("status")
    assert status.keys() == StatusFields.__annotations__.keys() - {"service"}  # under systemd
    assert status["links"][1].keys() == PeerRow.__annotations__.keys() - {"npm"}
    until(lambda: len(b.ask("members")["members"]) == 2)
    assert b.ask("members")["members"][1].keys() == MemberRow.__annotations__.keys()


def test_both_ends_of_a_link_learn_where_they_can_be_dialled(fleet):
    a, b = _far_apart(fleet)
    for daemon in (a, b):
        until(lambda d=daemon: d.of_members("address") == {"a": a.address, "b": b.address})
    assert all(row["reachable"] is True for row in a.json("members"))
    (status,) = b.json("status")
    assert (status["offered"], status["seen_as"]) == ([b.address], ["10.77.0.2"])
    assert _states(a) == {b.address: "up"}, "a probe is no peer"
    assert [d.log().count("link to") for d in (a, b)] == [1, 1], "a probe disturbs no link"
    assert "warning" not in a.log() + b.log()


def _dialled_on_loopback(fleet):
    """a, which listens on all addresses and so publishes none, and b, which dials it locally."""
    fleet.addresses.update(a="0.0.0.0:7960")
    a = fleet.daemon("a", args=["--insecure", *ONLY_CONFIGURED])
    fleet.network.listeners["127.0.0.1:7960"] = fleet.network.listeners[a.address]
    return a, fleet.daemon("b", args=["--peers", "127.0.0.1:7960", *ONLY_CONFIGURED])


def test_a_member_that_was_dialled_on_loopback_has_that_address(fleet):
    _, b = _dialled_on_loopback(fleet)
    fleet.time.sleep(PROBED_S)
    assert b.of_members("address")["a"] == "127.0.0.1:7960"
    assert b.of_members("reachable")["a"] is True


def test_no_node_of_a_cluster_on_one_machine_is_said_to_dial_out_only(fleet):
    a, b = _dialled_on_loopback(fleet)
    c = fleet.daemon("c", peers=["b"], args=ONLY_CONFIGURED)
    d = fleet.daemon("d", args=ONLY_CONFIGURED)
    a.cli("join", d.address)
    fleet.time.sleep(PROBED_S)
    assert c.of_members("reachable")["a"] is None
    for daemon in (b, c, d):
        for table in ("members", "peers"):
            assert "dials out only" not in daemon.on_terminal(table)[1]


def test_status_does_not_doubt_the_address_of_a_node_with_local_peers_only(fleet):
    a, _ = _dialled_on_loopback(fleet)
    a.wait("--peers", "1")
    assert "no peer is known to reach it" not in a.on_terminal("status")[1]


def test_a_node_behind_a_firewall_offers_no_address_and_reports_that(fleet):
    a, b = _far_apart(fleet)
    del fleet.network.listeners[b.address]
    fleet.time.sleep(PROBED_S)
    for daemon in (a, b):
        until(lambda d=daemon: d.of_members("address") == {"a": a.address, "b": ""})
    for table in ("members", "peers"):
        assert {row["name"]: row["reachable"] for row in a.json(table)} == {"a": True, "b": False}
        assert "- (dials out only)" in a.on_terminal(table)[1]
    assert "no peer is known to reach it" in b.on_terminal("status")[1]
    assert b.json("status")[0]["healthy"] is True
