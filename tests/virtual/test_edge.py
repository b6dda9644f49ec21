"""What the user of a machine behind a slow or metered line sees."""

import random
import re

import pytest
import trio
from support.waiting import until

from scuttled.api.limits import REDIAL_S

PROGRESS = r"([\d,]+) of about ([\d,]+) updates are here"
METERED = {"SCUTTLED_METERED": "true"}


def noise(count):
    rng = random.Random(1)
    return {f"k{n}": rng.randbytes(500).hex() for n in range(count)}


def slow_down(fleet, edge, server):
    for way in fleet.ways(edge, server):
        way.bytes_per_s = 5_000


@pytest.fixture(params=["deltas", "snapshot"])
def pair(request, fleet):
    """A server with 1,000 keys, and a new machine behind a slow line that is not started yet."""
    server = fleet.daemon("server")
    if request.param == "snapshot":
        server.cli("set", "old", "1")
        server.cli("del", "old")
    server.set_many(noise(1000))
    edge = fleet.daemon("edge", peers=["server"], start=False)
    slow_down(fleet, edge, server)
    return server, edge


def test_status_and_wait_show_how_far_a_catch_up_has_come(fleet, pair):
    server, edge = pair
    edge.start()
    fleet.time.sleep(30)
    here, total = re.search(PROGRESS, edge.on_terminal("status")[1].replace("\n", " ")).groups()
    assert 100 < int(here) < 400
    assert 950 <= int(total.replace(",", "")) <= 1050
    assert re.search(r"transfer \d+ updates to send", server.on_terminal("status")[1])
    assert re.search(PROGRESS, edge.fails(75, "wait", "--synced", "--timeout", "1s"))
    code, screen = edge.on_terminal("wait", "--synced", "--timeout", "10m")
    assert code == 0
    assert len(set(re.findall(PROGRESS, screen))) > 10
    assert edge.ask("status")["transfer"] == {"here": 0, "to_receive": 0, "to_send": 0}


def test_a_node_that_lacks_most_is_not_ready_while_data_arrives(fleet, pair):
    server, edge = pair
    server.pause()
    edge.start()
    fleet.time.sleep(REDIAL_S + 5)
    assert edge.ask("status")["ready"], "it has waited for its peer as long as it does"
    server.resume()
    until(lambda: edge.ask("status")["transfer"]["here"], "the first keys", poll_s=1)

    async def cut():
        fleet.network.cut_all(edge.address)

    for _ in range(4):
        fleet.time.sleep(8)
        assert not edge.ask("status")["ready"]
        fleet.time.do(cut)
        assert not edge.ask("status")["ready"]
    server.pause()
    fleet.time.sleep(REDIAL_S + 15)
    assert edge.ask("status")["ready"], "nothing arrives any more"


def test_a_node_is_not_ready_while_a_few_large_values_arrive(fleet):
    server = fleet.daemon("server")
    rng = random.Random(1)
    with server.client() as client:
        for number in range(3):
            client.set(f"k{number}", rng.randbytes(300_000))
    edge = fleet.daemon("edge", peers=["server"], start=False)
    slow_down(fleet, edge, server)
    edge.start()
    until(lambda: edge.ask("status")["ready"], "the values", timeout_s=300, poll_s=5)
    assert edge.ask("status")["keys"] == 3


def test_a_ready_node_is_no_longer_ready_when_its_only_value_begins_to_arrive(fleet):
    server = fleet.daemon("server")
    with server.client() as client:
        client.set("k", random.Random(1).randbytes(300_000))
    edge = fleet.daemon("edge", peers=["server"], start=False)
    slow_down(fleet, edge, server)
    server.pause()
    edge.start()
    fleet.time.sleep(REDIAL_S + 5)
    server.resume()
    fleet.time.sleep(20)
    assert not edge.ask("status")["ready"]


@pytest.fixture
def metered(fleet):
    """Four servers, and a metered machine that has joined at the first."""
    servers = fleet.cluster(4)
    fleet.addresses["edge"] = "10.0.9.1:7960"
    edge = fleet.daemon("edge", peers=["n0"], args=["--insecure"], env=METERED)
    fleet.time.sleep(90)
    return servers, edge


def test_a_metered_machine_keeps_one_link_and_is_almost_silent(fleet, metered):
    servers, edge = metered
    servers[3].kill9()
    fleet.time.sleep(250)
    before = edge.ask("status")
    fleet.time.sleep(500)
    after = edge.ask("status")
    assert after["peers_up"] == 1
    assert sum(after[name] - before[name] for name in ("bytes_in", "bytes_out")) < 2000
    assert not any("edge" in server.missed() for server in servers[:3])


def test_the_silence_of_a_metered_machine_is_noticed_in_the_stated_time(fleet, metered):
    servers, edge = metered
    edge.pause()
    fleet.time.sleep(41)
    assert all(server.missed() == {"edge"} for server in servers)


def test_a_metered_machine_finds_another_link_when_its_peer_falls_silent(fleet, metered):
    servers, edge = metered
    servers[0].pause()
    servers[1].cli("set", "k", "v")
    edge.wait("--key", "k", timeout_s=55)


def test_a_metered_gateway_finds_a_server_soon_after_its_line_is_back(fleet, monkeypatch):
    servers = fleet.cluster(2)
    connect = fleet.network.connect

    async def through_nat(source, target):
        if source == servers[1].address:
            await trio.sleep_forever()
        return await connect(source, target)

    monkeypatch.setattr(fleet.network, "connect", through_nat)
    for number, name in enumerate(("gateway", "inside"), 1):
        fleet.addresses[name] = f"10.0.9.{number}:7960"
    gateway = fleet.daemon("gateway", peers=["n0", "inside"], args=["--insecure"], env=METERED)
    inside = fleet.daemon("inside", args=["--insecure"], start=False)
    for way in fleet.ways(inside, *servers):
        way.block()
    inside.start()
    fleet.time.sleep(20)
    line = fleet.ways(gateway, *servers)
    for way in line:
        way.block()
    servers[0].stop()
    fleet.time.sleep(120)
    for way in line:
        way.heal()
    servers[1].cli("set", "k", "v")
    inside.wait("--key", "k", timeout_s=100)


def test_links_that_drop_during_a_catch_up_of_several_models_are_no_problem(fleet, pair):
    server, edge = pair
    for name in ("second", "third"):
        server.set_many(noise(300), name)
    edge.start()

    async def cut():
        fleet.network.cut_all(edge.address)

    for _ in range(8):
        fleet.time.sleep(5)
        fleet.time.do(cut)
        for daemon in pair:
            assert not any("without progress" in each for each in daemon.ask("status")["problems"])
