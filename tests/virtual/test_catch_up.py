"""A node that has not caught up with its cluster confirms nothing, and replaces no file."""

import shutil
import signal

import pytest
from support.waiting import until

from scuttled.daemon.npm.bridge import Bridge
from scuttled.daemon.npm.server import NpmPeer
from scuttled.daemon.npm.session import NpmConversation
from scuttled.util.instant import Instant

MEMORY = ["--memory"]
SERVERS = 'servers:{% for _, address in items("svc/") %} {{ address }}{% endfor %}'


def is_caught_up(daemon):
    return daemon.ask("status")["caught_up"]


def pair(fleet, args=()):
    """Return a node with a disk and a key, and one that dials it."""
    a = fleet.daemon("a")
    a.cli("set", "svc/a", "1")
    b = fleet.daemon("b", peers=["a"], args=args)
    fleet.wait_for_members(a, b)
    return a, b


@pytest.mark.parametrize("args", [[], MEMORY])
def test_a_node_that_is_alone_by_design_has_caught_up_at_once(fleet, args):
    a = fleet.daemon("a", args=args)
    assert is_caught_up(a)
    a.cli("set", "k", "v", "--wait", "all", "--timeout", "100ms")
    a.cli("status", "--check")


def test_a_node_whose_only_peer_is_itself_has_caught_up(fleet):
    fleet.daemon("a", peers=["a"]).wait("--synced", timeout_s=1)


@pytest.mark.parametrize("level", ["all", "majority", "1"])
def test_a_node_without_disk_confirms_no_write_before_its_first_link(fleet, level):
    a, m = pair(fleet, MEMORY)
    a.pause()
    m.restart()
    said = m.fails(75, "set", "k", "v", "--wait", level, "--timeout", "1s")
    assert "has not caught up with its cluster" in said
    a.resume()
    m.cli("set", "k", "v", "--wait", level, "--timeout", "40s")
    assert a.text("get", "k") == "v"


def test_a_node_that_was_away_does_not_vouch_for_its_old_state(fleet):
    """It dials no peer, and has last seen the other one shut down."""
    a, b = pair(fleet)
    b.stop()
    a.stop()
    b.start().cli("set", "svc/a", "2")
    b.pause()
    a.start()
    assert "has not caught up" in a.fails(75, "wait", "--synced", "--timeout", "2s")
    a.wait("--key", "svc/a=1", timeout_s=1)  # a read, which uses what the node has


def test_a_node_that_reaches_nobody_says_so_and_serves_reads(fleet):
    a, b = pair(fleet)
    b.kill9()
    a.restart()
    assert "has not caught up with its cluster: no other machine" in a.fails(1, "status", "--check")
    assert a.text("get", "svc/a") == "1"
    a.wait("--key", "svc/a=1", timeout_s=7)
    assert "not caught up since the start" in a.on_terminal("status")[1]


def test_a_node_that_has_lost_all_links_is_not_synced(fleet):
    a, b = pair(fleet)
    b.kill9()
    until(a.missed, "b to be found down")
    assert "no other machine is linked" in a.fails(75, "wait", "--synced", "--timeout", "1s")


def test_nodes_without_disk_learn_nothing_from_each_other(fleet):
    a, m = pair(fleet, MEMORY)
    a.stop()
    m.restart()
    n = fleet.daemon("n", peers=[m.name], args=MEMORY)
    fleet.time.sleep(10)
    assert not is_caught_up(m)
    assert "b is new, too" in n.ask("status")["catch_up"]["missing"]
    a.start()
    until(lambda: is_caught_up(n), "n to catch up")
    assert n.text("get", "svc/a") == "1"


def test_a_new_cluster_has_caught_up_once_all_peers_are_linked(fleet):
    daemons = [fleet.daemon(name, peers=["a", "b", "c"], args=MEMORY) for name in "abc"]
    for daemon in daemons:
        daemon.ask("wait", caught_up=True, wait_ms=4000)


def test_one_running_member_is_enough_although_another_peer_is_down(fleet):
    a, b, c = fleet.mesh("a", "b", "c")
    c.kill9()
    m = fleet.daemon("m", peers=["a", "b", "c"], args=MEMORY)
    m.ask("wait", caught_up=True, wait_ms=1000)
    a.restart()
    a.cli("set", "k", "v", "--wait", "majority", "--timeout", "2s")
    assert b.text("get", "k") == "v"


def test_a_join_makes_a_lone_node_wait_for_its_new_cluster(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    a.pause()
    b.ask("join", addresses=[a.address])
    assert not is_caught_up(b)
    a.resume()
    until(lambda: is_caught_up(b), "b to catch up")
    assert is_caught_up(a)


def test_a_reachable_node_without_disk_waits_for_machines_that_dial_it(fleet):
    fleet.addresses["hub"] = "10.0.0.1:7960"
    hub = fleet.daemon("hub", args=[*MEMORY, "--insecure"])
    assert not is_caught_up(hub)
    hub.wait("--synced", timeout_s=40)


def test_the_last_member_has_caught_up_although_its_inviter_is_gone(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    b.cli("join", a.text("invite").strip())
    fleet.wait_for_members(a, b)
    a.stop()
    fleet.time.sleep(1)
    b.cli("forget", "a")
    assert is_caught_up(b.restart())
    fleet.time.sleep(10)
    b.cli("status", "--check")
    b.wait("--synced", timeout_s=1)


# --- which confirmations count ---


@pytest.mark.parametrize("level", ["1", "majority"])
def test_a_member_without_disk_does_not_count(fleet, level):
    a, b = pair(fleet)
    m = fleet.daemon("m", peers=["a"], args=MEMORY)
    fleet.wait_for_members(a, b, m)
    b.pause()
    said = a.fails(75, "set", "k", "v", "--wait", level, "--timeout", "1s")
    assert "on 0 of 1 other members with a disk (wanted 1)" in said


def test_a_writer_without_disk_is_no_part_of_a_majority(fleet):
    a, b = pair(fleet)
    m = fleet.daemon("m", peers=["a"], args=MEMORY)
    fleet.wait_for_members(a, b, m)
    b.pause()
    assert "(wanted 2)" in m.fails(75, "set", "k", "v", "--wait", "majority", "--timeout", "1s")


def test_in_a_cluster_without_disks_all_members_count(fleet):
    first, _ = fleet.cluster(2)
    assert first.json("set", "k", "v", "--wait", "1")[0]["held"] == 1


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(
    "write", [["del", "k"], ["del", "--prefix", "k", "--yes"], ["-m", "tags", "call", "add", "x"]]
)
def test_a_repeated_write_waits_for_the_first_one(fleet, write, restart):
    a, _, c = daemons = fleet.chain("a", "b", "c")
    a.cli("set", "k", "v")
    a.cli("model", "create", "tags", "--type", "set")
    fleet.wait_for_members(*daemons)
    c.pause()
    a.fails(75, *write, "--wait", "all", "--timeout", "500ms")
    if restart:
        a.restart()
    a.fails(75, *write, "--wait", "all", "--timeout", "2s")


# --- render ---


@pytest.fixture
def out(tmp_path):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "t.j2").write_text(SERVERS)
    return tmp_path / "etc" / "out"


def render_args(out):
    return "render", str(out.with_name("t.j2")), str(out)


def becomes(path, text):
    until(lambda: path.exists() and path.read_text() == text, f"{path.name} to be {text!r}")


def test_render_keeps_its_file_while_a_node_without_disk_reaches_nobody(fleet, out):
    a, m = pair(fleet, MEMORY)
    with m.tail(*render_args(out)) as tail:
        becomes(out, "servers: 1")
        a.stop()
        m.restart().cli("set", "svc/m", "2")
        fleet.time.sleep(60)
        assert out.read_text() == "servers: 1"
        assert "is kept until the daemon has caught up" in tail.said()
        a.start()
        becomes(out, "servers: 1 2")


def test_render_keeps_its_file_until_others_dial_a_restarted_hub(fleet, out):
    hub = fleet.daemon("hub", args=MEMORY)
    b = fleet.daemon("b", peers=["hub"])
    b.cli("set", "svc/b", "1", "--wait", "all")
    with hub.tail(*render_args(out)):
        becomes(out, "servers: 1")
        b.pause()
        hub.restart().cli("set", "other", "v")
        fleet.time.sleep(60)
        assert out.read_text() == "servers: 1"
        b.resume()
        b.cli("set", "svc/b", "2")
        becomes(out, "servers: 2")


def test_render_once_keeps_its_file_on_a_node_that_has_lost_its_database(fleet, out):
    a, b = pair(fleet)
    out.write_text("servers: 1")
    b.stop()
    a.stop()
    (a.data / "scuttled.db").write_bytes(b"x" * 4096)
    assert "was not changed" in a.start().fails(75, *render_args(out), "--once")
    assert out.read_text() == "servers: 1"


def test_render_on_an_isolated_node_follows_it_once_it_is_ready(fleet, out):
    a, b = pair(fleet)
    b.cli("set", "svc/b", "2", "--ttl", "30s", "--wait", "all")
    with a.tail(*render_args(out)):
        becomes(out, "servers: 1 2")
        b.kill9()
        a.stop()
        fleet.time.sleep(40)
        a.start()
        fleet.time.sleep(8)
        assert out.read_text() == "servers: 1 2"
        becomes(out, "servers: 1")


def test_render_writes_a_missing_file_although_the_node_reaches_nobody(fleet, out):
    a = fleet.daemon("a", peers=["b"])
    a.cli("set", "svc/a", "1")
    assert "continuing with the state" in a.run(*render_args(out), "--once")[2]
    assert out.read_text() == "servers: 1"


def test_an_npm_peer_that_is_down_blocks_no_wait(fleet):
    a = fleet.daemon("a")
    bridge = Bridge(a.node, "default")
    talk = NpmConversation(bridge, Instant(0.0, a.node.wall_ms))
    a.daemon.parts.status.npm_peers.dialled.append(NpmPeer("127.0.0.1:9", talk, dialled=True))
    a.wait("--synced", timeout_s=1)


def new_pair_without_its_seed(fleet):
    b, c = (fleet.daemon(name, peers=["seed", "b", "c"]) for name in "bc")
    until(lambda: len(b.members()) == 2, "b to know c")
    return b, c


def test_a_new_node_learns_nothing_by_a_restart(fleet):
    b, c = new_pair_without_its_seed(fleet)
    b.restart()
    fleet.time.sleep(10)
    assert (is_caught_up(b), is_caught_up(c)) == (False, False)


def test_a_watch_goes_on_after_a_drop_although_its_node_has_not_caught_up(fleet):
    b, _ = new_pair_without_its_seed(fleet)
    b.cli("-m", "m", "set", "old", "v")
    with b.tail("-m", "m", "watch") as tail:
        fleet.time.sleep(1)
        b.cli("model", "drop", "m", "--yes")
        b.cli("-m", "m", "set", "new", "v")
        fleet.time.sleep(1)
        assert any("new" in line for line in tail.end(signal.SIGTERM))


def test_render_follows_a_key_that_was_written_between_the_two_starts(fleet, out):
    a, b = pair(fleet)
    out.write_text("servers: 1")
    b.stop()
    fleet.time.sleep(2)
    a.restart().cli("set", "svc/a", "2")
    with a.tail(*render_args(out)):
        becomes(out, "servers: 2")


def test_render_keeps_its_file_when_the_first_machine_returns_with_an_empty_disk(fleet, out):
    a, b = pair(fleet)
    with a.tail(*render_args(out)):
        becomes(out, "servers: 1")
        b.pause()
        a.stop()
        shutil.rmtree(a.data)
        a.start()
        fleet.time.sleep(20)
        assert out.read_text() == "servers: 1"
