"""A catch-up goes on where the last link has ended, and clocks stay truthful."""

import random
from math import inf

import pytest
from support.narrow_line import Site, contents, keys, write_noise
from support.scenes import NOW, WALL, a_node, at, default, delete, linked, source, write

from scuttled.core.protocol import transfers
from scuttled.core.protocol.codec import encode
from scuttled.core.protocol.messages import RESUMES, Code, Delta, Have, Piece, Resume
from scuttled.core.protocol.sender import Sending
from scuttled.core.protocol.transfers import HOLD_S, LEAD_S, Outgoing
from scuttled.errors import RemoteProtocolError

KINDS = pytest.mark.parametrize("is_snapshot", [False, True], ids=["deltas", "snapshot"])


def collect(node):
    """Collect all tombstones, as if no other member counted."""
    default(node).collect(lambda *_: True, inf)


def filled(node, count=300, size=1000, *, is_snapshot):
    write_noise(node, keys(count), size)
    if is_snapshot:
        write(node, "gone")
        delete(node, "gone")
        collect(node)


def with_floor(site):
    """Let all servers collect a deletion."""
    write(site.servers[0], "gone")
    delete(site.servers[0], "gone")
    site.run(0.5)
    for server in site.servers:
        collect(server)
    return site


def half_done(*, is_snapshot, **settings):
    site = Site(**settings)
    filled(site.servers[0], is_snapshot=is_snapshot)
    site.dial()
    site.run(5)
    site.drop()
    site.down = 0
    return site


@KINDS
@pytest.mark.parametrize("direction", ["down", "up"])
def test_a_catch_up_that_fits_into_no_link_ends_and_is_sent_once(direction, is_snapshot):
    site = Site()
    sender = site.servers[0] if direction == "down" else site.edge
    sender.members.model.was_linked = True
    filled(sender, is_snapshot=is_snapshot)
    assert site.flap(up_s=3, links_max=6) >= 4
    assert getattr(site, direction) < 1.15 * 300_000


@KINDS
@pytest.mark.parametrize("servers", [1, 3])
def test_a_value_that_fits_into_no_link_arrives(servers, is_snapshot):
    site = with_floor(Site(servers)) if is_snapshot else Site(servers)
    write_noise(site.servers[0], keys(2), 400_000)
    links = site.flap(up_s=10, links_max=5)
    assert links >= 3
    assert site.down < 850_000 + links * (servers - 1) * 45_000


def uploading(site):
    site.edge.members.model.was_linked = True
    filled(site.edge, 600, is_snapshot=True)
    site.dial()
    return site


def test_a_snapshot_for_three_neighbours_crosses_the_line_once():
    site = uploading(Site(3))
    assert site.run(30, until=site.is_agreed)
    assert site.up < 1.25 * 600_000


def test_a_snapshot_keeps_its_lead_if_a_drop_takes_its_last_frames():
    site = uploading(Site(2))
    site.run(5)
    senders = [line.links[0].exchange.sessions["default"].sender for line in site.lines]
    assert site.run(30, until=lambda: any(sender.mode is Sending.NOTHING for sender in senders))
    site.drop()
    site.up = 0
    site.dial()
    assert site.run(30, until=site.is_agreed)
    assert site.up < 100_000


def test_a_neighbour_takes_over_a_snapshot_when_the_first_link_ends():
    site = uploading(Site(2))
    site.run(10)
    site.drop(max(site.lines, key=lambda line: line.links[0].bytes_out))
    assert site.run(LEAD_S + 30, until=site.is_agreed)


@pytest.mark.parametrize("end", [0, 1], ids=["is parted", "leaves"])
def test_a_neighbour_takes_over_at_once_from_one_that_is_gone(end):
    site = uploading(Site(2))
    site.run(10)
    max(site.lines, key=lambda line: line.links[0].bytes_out).links[end].close(Code.LEAVING, "bye")
    site.run(2)
    site.up = 0
    site.run(10)
    assert site.up > 100_000


def test_transfers_that_give_way_take_next_to_nothing_of_the_line():
    site = Site(3, 8000)
    site.edge.members.model.was_linked = True
    filled(site.edge, 100, 7000, is_snapshot=True)
    site.dial()
    site.run(25)
    before = sorted(line.links[0].bytes_out for line in site.lines)
    site.run(30)
    after = sorted(line.links[0].bytes_out for line in site.lines)
    assert sum(after[:2]) - sum(before[:2]) < 10_000


def test_a_peer_does_not_lag_because_its_transfer_gives_way():
    site = uploading(Site(2, 8000))
    site.run(50)
    assert max(line.links[0].exchange.lag_s(site.now) for line in site.lines) < 10


def test_a_transfer_no_longer_gives_way_when_its_peer_has_lost_its_neighbours():
    site = uploading(Site(2, 8000))
    site.run(20)
    site.lan.pop().hang_up()
    site.run(15)
    senders = [line.links[0].exchange.sessions["default"].sender for line in site.lines]
    assert not any(sender.gives_way for sender in senders)


def test_receivers_that_are_not_linked_get_a_snapshot_side_by_side():
    site = Site(2)
    site.lan.pop().hang_up()
    uploading(site).run(20)
    assert min(line.links[0].bytes_out for line in site.lines) > 250_000


def test_a_flag_does_not_wait_for_a_large_value():
    site = Site()
    site.dial()
    site.run(1)
    write_noise(site.servers[0], ["large"], 500_000)
    site.run(3)
    write(site.servers[0], "flag")
    assert site.run(2, until=lambda: "flag" in contents(site.edge))
    assert "large" not in contents(site.edge)


def test_the_pieces_of_a_value_that_is_replaced_meanwhile_are_dropped():
    site = Site()
    write_noise(site.servers[0], ["large"], 200_000)
    site.dial()
    site.run(3)
    site.drop()
    write_noise(site.servers[0], ["large"], 200_000)
    site.flap(up_s=3, links_max=6)
    assert site.run(1, until=lambda: site.lines[0].links[1].exchange.lag == 0)


def test_a_value_that_is_rewritten_faster_than_the_line_carries_it_arrives():
    site = Site()
    site.dial()
    site.run(1)
    seen = set()
    for _ in range(15):
        write_noise(site.servers[0], ["large"], 100_000)
        site.run(2)
        seen.add(contents(site.edge).get("large"))
    assert len(seen - {None}) >= 6


def test_a_deletion_is_not_settled_while_pieces_of_its_value_may_follow():
    site = Site()
    site.dial()
    site.run(1)
    write_noise(site.servers[0], ["large"], 200_000)
    site.run(2)
    site.edge.author.hlc.observe(default(site.servers[0]).clock[site.servers[0].author.source])
    write(site.edge, "large")
    delete(site.edge, "large")
    site.run(2.5)
    session = site.lines[0].links[0].exchange.sessions["default"]
    deletion = (site.edge.author.source, default(site.edge).clock[site.edge.author.source])
    assert session.sender.confirmed.covers(*deletion)
    assert not session.settled.covers(*deletion)
    assert site.run(10, until=lambda: session.settled.covers(*deletion))
    assert "large" not in contents(site.edge)


def test_links_that_return_before_the_one_that_has_come_furthest_wait_for_it():
    site = Site(3)
    site.dial()
    site.run(2)
    write_noise(site.servers[0], keys(1000))
    site.run(15)
    leader = max(range(3), key=lambda n: site.lines[n].links[0].bytes_in)
    site.drop()
    site.run(1)
    site.down = 0
    for number in {0, 1, 2} - {leader}:
        site.dial(number)
    site.run(10)
    assert site.down < 100_000
    assert site.run(LEAD_S + 40, until=site.is_agreed)


def test_a_metered_node_lets_the_link_that_has_come_furthest_go_on_at_once():
    site = Site(2, edge=a_node(9, metered=True))
    write_noise(site.servers[0], keys(1000))
    site.dial(0)
    site.run(10)
    site.drop()
    site.dial(1)
    site.run(3)
    site.dial(0)
    site.run(3)
    assert site.lines[1].links[0].bytes_in > 20_000


def test_a_peer_with_a_transfer_that_is_half_done_is_awaited_for_a_bounded_time():
    site = half_done(is_snapshot=False)
    server_id = site.servers[0].author.node_id
    assert site.edge.transfers.is_awaited(server_id)
    site.run(LEAD_S + 1)
    assert not site.edge.transfers.is_awaited(server_id)


def test_clocks_that_differ_during_a_transfer_do_not_start_it_again():
    site = Site()
    filled(site.servers[0], is_snapshot=False)
    site.dial()
    site.run(5)
    receiving, sending = site.lines[0].links
    assert not sending.exchange.hash_clocks()
    receiving.exchange.restart_all()
    assert site.run(20, until=site.is_agreed)
    assert site.down < 1.2 * 300_000


def test_pieces_of_a_value_that_the_peer_gets_elsewhere_are_acknowledged():
    site = Site()
    site.dial()
    site.run(1)
    write_noise(site.servers[0], ["large"], 60_000)
    site.run(0.1)
    exchange = site.lines[0].links[1].exchange
    session = exchange.sessions["default"]
    assert not session.sender.left
    exchange.eager = False
    exchange.receive_have(Have("default", 0, session.model.clock.copy_times(), 0), site.now)
    assert site.run(5, until=lambda: session.lag == 0)


def test_a_snapshot_outlasts_a_brief_outage_even_if_space_is_short():
    site = half_done(is_snapshot=True)
    table = site.servers[0].transfers
    site.run(LEAD_S - 5)
    assert table.needed_from("default", is_urgent=True) < inf
    site.run(10)
    assert table.needed_from("default", is_urgent=True) == inf > table.needed_from("default")


def test_a_piece_that_does_not_follow_the_last_one_ends_the_link():
    piece = Piece(source(1), 5, 100, b"x" * 10)
    with pytest.raises(RemoteProtocolError, match="misplaced"):
        linked().links[1].receive(encode(Delta("default", 1, [], 0, None, False, 1, 0, piece)), NOW)


@KINDS
def test_the_clock_does_not_move_before_the_end(is_snapshot):
    site = half_done(is_snapshot=is_snapshot)
    assert len(default(site.edge).clock) == 0


@KINDS
def test_keys_that_change_between_two_links_end_as_on_the_sender(is_snapshot):
    site = half_done(is_snapshot=is_snapshot)
    delete(site.servers[0], "k0")
    write(site.servers[0], "k1", "new")
    site.flap(up_s=30, links_max=1)
    assert "k0" not in contents(site.edge)
    assert site.down < 200_000


def test_a_snapshot_starts_again_if_a_deletion_that_it_needs_was_collected():
    site = half_done(is_snapshot=True)
    delete(site.servers[0], "k0")
    collect(site.servers[0])
    site.flap(up_s=30, links_max=1)
    assert "k0" not in contents(site.edge)


def test_a_snapshot_resumes_although_the_floor_has_moved():
    site = Site()
    server = site.servers[0]
    filled(server, is_snapshot=True)
    delete(server, "k0")
    site.dial()
    site.run(5)
    site.drop()
    collect(server)
    site.flap(up_s=30, links_max=1)
    assert site.down < 1.15 * 300_000


def test_tombstones_wait_for_a_snapshot_without_a_link_for_a_bounded_time():
    site = half_done(is_snapshot=True, collect_age_ms=1000)
    server = site.servers[0]
    server.members.give_up(site.edge.author.node_id, WALL)
    delete(server, "k0")
    site.run(5)
    assert default(server).tombstones == 1
    site.now_s += HOLD_S
    site.run(5)
    assert default(server).tombstones == 0


@KINDS
def test_a_sender_that_was_restarted_starts_again(is_snapshot):
    """Its new log has other updates at the same positions."""
    site = half_done(is_snapshot=is_snapshot)
    server = site.servers[0] = a_node(1, incarnation=b"restart!")
    server.author.renew()
    server.members.model.was_linked = True
    write_noise(server, keys(300, "other"))
    site.dial()
    assert site.run(30, until=lambda: contents(site.edge).keys() >= set(keys(300, "other")))


def test_a_cursor_that_was_never_sent_is_not_resumed():
    model = default(a_node())
    transfer = Outgoing(7, model, is_snapshot=False)
    transfer.sent_to = 100
    assert transfer.continues(Resume(7, 100), model, is_snapshot=False)
    assert not transfer.continues(Resume(7, 101), model, is_snapshot=False)
    assert not transfer.continues(Resume(8, 100), model, is_snapshot=False)
    assert not transfer.continues(Resume(7, 100), model, is_snapshot=True)


def test_an_update_that_was_refused_is_sent_again():
    site = Site()
    server = site.servers[0]
    write(server, "early", wall_ms=WALL + 65_000)
    server.author.renew()
    server.author.hlc.last = 0
    write_noise(server, keys(200))
    site.flap(up_s=3, links_max=8)
    assert "early" in contents(site.edge)


def test_what_an_earlier_link_has_carried_counts_as_acknowledged_only_from_the_disk():
    site = half_done(is_snapshot=False)
    site.dial()
    (line,) = site.lines
    for _ in range(2):
        line.pass_on(0, 1, now=site.now)
    assert line.links[1].exchange.sessions["default"].sender.cursor > 100
    assert line.links[1].exchange.lag == 300


@KINDS
def test_a_peer_without_the_feature_gets_the_frames_of_earlier_releases(is_snapshot):
    site = Site()
    hello = site.edge.hello(at(0))
    features = tuple(name for name in hello.features if name != RESUMES)
    site.edge.hello = lambda now: hello._replace(features=features)
    filled(site.servers[0], size=30_000, count=5, is_snapshot=is_snapshot)
    site.flap(up_s=30, links_max=1)
    assert site.lines[0].links[0].exchange.sessions["default"].receiver.resume is None


def test_only_the_largest_snapshot_and_the_latest_peers_are_kept(monkeypatch):
    site = with_floor(Site(3))
    write_noise(site.servers[0], keys(300))
    for number, seconds in enumerate([2, 4, 3]):
        site.dial(number)
        site.run(seconds)
        site.drop()
    site.run(2)
    table = site.edge.transfers
    assert [table.unfinished(s.author.node_id) > 0 for s in site.servers] == [False, True, False]
    monkeypatch.setattr(transfers, "PEERS_MAX", 0)
    site.run(2)
    assert table.unfinished(site.servers[1].author.node_id) == 0


@pytest.mark.parametrize("seed", range(8))
def test_all_agree_whatever_is_written_deleted_and_collected_between_drops(seed):
    rng = random.Random(seed)
    site = Site(rng.choice([1, 2, 3]))
    nodes = [*site.servers, site.edge]
    site.flap(up_s=1, links_max=1)
    site.run(1)
    site.drop()
    filled(site.servers[0], count=150, is_snapshot=False)
    expected = contents(site.servers[0])
    for _ in range(8):
        site.dial(*rng.sample(range(len(site.servers)), rng.randint(1, len(site.servers))))
        for _ in range(rng.randint(1, 6)):
            site.run(rng.uniform(0.1, 1))
            node = rng.choice(nodes)
            key = f"e{rng.randrange(9)}" if node is site.edge else f"k{rng.randrange(150)}"
            if node is not site.edge and rng.random() < 0.5:
                delete(node, key)
                expected.pop(key, None)
            else:
                write_noise(node, [key], rng.choice([10, 1000, 40_000]))
                expected[key] = contents(node)[key]
        site.drop()
        site.run(0.2)
        if rng.random() < 0.3:
            for server in site.servers:
                default(server).collect(default(server).clock.covers, inf)
    site.flap(up_s=60, links_max=1)
    assert contents(site.edge) == expected


def apart(*, edge_deletes=True):
    """Return two nodes that had the same 300 values, and have collected deletions since."""
    site = Site()
    filled(site.servers[0], is_snapshot=False)
    site.flap(up_s=30, links_max=1)
    site.run(1)
    site.drop()
    delete(site.servers[0], "k1")
    collect(site.servers[0])
    if edge_deletes:
        delete(site.edge, "k2")
        collect(site.edge)
    site.up = site.down = 0
    return site


def test_a_snapshot_has_stubs_for_the_values_that_the_peer_has():
    site = apart()
    write(site.edge, "k3")
    write(site.servers[0], "k4")
    expected = {**contents(site.edge), "k4": contents(site.servers[0])["k4"]}
    del expected["k1"]
    site.flap(up_s=30, links_max=1)
    assert contents(site.edge) == expected
    assert site.up + site.down < 25_000


def test_stubs_of_a_model_that_was_dropped_here_need_no_values():
    site = apart(edge_deletes=False)
    default(site.edge).drop(WALL + 1000)
    site.flap(up_s=30, links_max=1)
    assert contents(site.edge) == {}
    assert site.down < 25_000


def test_a_stub_of_a_value_that_was_lost_brings_the_state_in_full_over_several_links():
    site = apart(edge_deletes=False)
    default(site.edge).vacate([b"k290"])
    assert site.flap(up_s=3, links_max=8) >= 4
    assert "k290" in contents(site.edge)


@pytest.mark.parametrize("count", [1, 4])
def test_large_values_of_the_edge_cross_the_line_once(count):
    site = Site(3)
    site.flap(up_s=1, links_max=1)
    site.run(1)
    write_noise(site.edge, keys(count), 600_000 // count)
    assert site.run(60, until=site.is_agreed)
    site.run(20)
    assert site.up + site.down < 1.25 * 600_000
