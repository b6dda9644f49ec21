"""What crosses a narrow or metered line: one copy, compressed, and no more than it can carry."""

import zlib

import msgpack
import pytest
from support.narrow_line import Site, contents, keys, write_noise
from support.scenes import Line, a_node, at, decoded, default, linked, write

from scuttled.core.protocol import codec
from scuttled.core.protocol.codec import FRAME_BYTES_MAX, Frames
from scuttled.core.protocol.exchange import METERED_LAZY_S
from scuttled.core.protocol.link import METERED_QUIET_S, METERED_SILENCE_S, SILENCE_S
from scuttled.core.protocol.messages import METERED, RESUMES, ZLIB, Beat
from scuttled.core.protocol.progress import FIRST_WINDOW_BYTES, QUEUE_S, WINDOW_BYTES_MIN, Window
from scuttled.core.protocol.receiver import SUPPLY_IDLE_S
from scuttled.errors import RemoteProtocolError


def without(node, *names):
    hello = node.hello
    features = tuple(name for name in hello(at(0)).features if name not in names)
    node.hello = lambda now: hello(now)._replace(features=features)


def dialled(servers=1, **options):
    site = Site(servers, **options)
    site.dial()
    site.run(2)
    site.up = site.down = 0
    return site


# --- the window ---


def test_the_first_round_trip_opens_the_window_of_a_fast_line():
    window = Window(FIRST_WINDOW_BYTES)
    window.measure(FIRST_WINDOW_BYTES, 0.001)
    assert window.is_open
    assert not window.is_slow


def test_a_line_that_is_only_distant_is_not_narrow():
    window = Window(FIRST_WINDOW_BYTES)
    for _ in range(6):
        window.measure(window.bytes, 0.6)
        assert window.is_slow
        assert not window.is_narrow
    assert window.is_open


def test_a_link_begins_with_a_small_window_if_the_last_one_did_not_deliver_its_first():
    window = Window(FIRST_WINDOW_BYTES)
    window.follow(Window(FIRST_WINDOW_BYTES))
    assert (window.bytes, window.is_narrow) == (WINDOW_BYTES_MIN, True)
    window.measure(WINDOW_BYTES_MIN, 0.001)
    assert (window.is_open, window.is_narrow) == (True, False)


def test_a_line_stays_narrow_while_it_is_slow_and_over_a_drop():
    window, following = Window(FIRST_WINDOW_BYTES), Window(FIRST_WINDOW_BYTES)
    for unread_bytes, rtt_s in ((0, 0.6), (FIRST_WINDOW_BYTES, 1.2), (FIRST_WINDOW_BYTES, 0.7)):
        window.measure(unread_bytes, rtt_s)
    following.measure(0, 0.6)
    following.follow(window)
    assert following.is_narrow


def test_a_narrow_line_holds_little_so_a_flag_passes_a_backlog():
    site = dialled()
    write_noise(site.servers[0], keys(1000))
    site.run(10)
    assert len(site.lines[0].in_flight[1]) < 2 * QUEUE_S * site.bytes_per_s
    write(site.servers[0], "flag")
    assert site.run(2, until=lambda: "flag" in contents(site.edge))


# --- one copy ---


@pytest.mark.parametrize("servers", [2, 4])
@pytest.mark.parametrize("direction", ["down", "up"])
def test_an_import_crosses_the_line_once(direction, servers):
    site = dialled(servers)
    write_noise(site.servers[0] if direction == "down" else site.edge, keys(600))
    assert site.run(40, until=site.is_agreed)
    site.run(SUPPLY_IDLE_S + 2)
    assert site.down + site.up < 630_000 + (servers - 1) * 60_000
    assert all(link.exchange.synced for line in site.lines for link in line.links)


def test_another_link_takes_over_when_the_one_that_delivers_ends():
    site = dialled(2)
    write_noise(site.servers[0], keys(400))
    site.run(6)
    (supplier,) = (
        line
        for line in site.lines
        if not line.links[0].exchange.sessions["default"].receiver.put_off
    )
    site.drop(supplier)
    assert site.run(SUPPLY_IDLE_S + 16, until=site.is_agreed)


def test_a_link_that_waits_still_delivers_what_only_it_has():
    site = dialled(2)
    write_noise(site.servers[0], keys(1000))
    site.run(6)
    site.lan.pop().hang_up()
    for number, server in enumerate(site.servers):
        server.author.renew()
        write(server, f"flag{number}")
    assert site.run(3, until=lambda: {"flag0", "flag1"} <= contents(site.edge).keys())


def test_a_fast_link_does_not_wait_for_a_narrow_one():
    site = Site(2)
    write_noise(site.servers[0], keys(1000))
    site.dial(0)
    site.run(5)
    site.lan.append(Line(site.edge, site.servers[1], site.now))
    assert site.run(0.5, until=site.is_agreed)


# --- compression ---


def test_a_model_with_a_backlog_is_not_compared_in_the_background():
    site = dialled()
    write_noise(site.edge, keys(600))
    site.run(5)
    peers = [link.host.self_check._peer(link) for link in site.lines[0].links]
    assert not any(peer.is_settled("default") for peer in peers)
    site.run(30)
    assert all(peer.is_settled("default") for peer in peers)


def carried_of_text(site):
    for key in keys(2000):
        write(site.servers[0], key, "text " * 40)
    assert site.run(30, until=site.is_agreed)
    return site.down


def test_a_slow_line_carries_text_compressed():
    assert carried_of_text(dialled()) < 80_000


def test_a_peer_without_zlib_gets_plain_frames():
    site = Site()
    without(site.edge, ZLIB)
    site.dial()
    assert carried_of_text(site) > 400_000


def test_a_fast_link_does_not_compress():
    line = linked()
    for key in keys(2000):
        write(line.nodes[0], key, "text " * 40)
    line.settle()
    assert default(line.nodes[1]).count == 2000
    assert line.links[1].frames.gained_bytes == 0


def packed(data):
    body = msgpack.packb([codec.PACKED, data])
    return len(body).to_bytes(4, "big") + body


BEATS = codec.encode(Beat()) * 100


def test_packed_frames_are_read_as_they_were():
    assert len(codec.pack(BEATS)) < 50
    assert decoded(codec.pack(BEATS)) == [Beat()] * 100


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (zlib.compress(bytes(FRAME_BYTES_MAX + 1)), "expands to more than 1048576 bytes"),
        (zlib.compress(BEATS[:-1]), "whole frames"),
        (zlib.compress(BEATS)[:-2], "whole frames"),
        (zlib.compress(BEATS) + b"more", "whole frames"),
        (zlib.compress(codec.pack(BEATS)), "unknown message type 20"),
        (b"not zlib", "invalid PACKED frame"),
        ("text", "invalid PACKED frame"),
    ],
    ids=["too large", "half a frame", "cut off", "more follows", "nested", "not zlib", "no bytes"],
)
def test_an_invalid_packed_frame_is_rejected(data, message):
    with pytest.raises(RemoteProtocolError, match=message):
        decoded(packed(data))


def test_nothing_is_expanded_before_hello():
    with pytest.raises(RemoteProtocolError, match="unknown message type 20"):
        list(Frames().feed(codec.pack(BEATS)))


# --- metered lines ---


def metered(servers=1):
    site = dialled(servers, edge=a_node(9, metered=True))
    site.run(15)
    site.up = site.down = 0
    return site


def test_an_idle_metered_link_has_one_ping_in_25_seconds_and_spares_the_roll_calls():
    site = metered(2)
    site.drop(site.lines[1])
    write(site.servers[0], "k")
    site.run(15)
    site.up = site.down = 0
    site.run(250)
    assert site.lines[0].up
    assert site.up + site.down < 10 * 70
    assert not any(node.members.verdicts for node in (*site.servers, site.edge))


def test_a_metered_link_is_quiet_and_closed_later():
    site = metered()
    link = site.lines[0].links[1]
    last_s = link.received_at.mono_s
    assert not link.is_quiet(last_s + METERED_QUIET_S - 1)
    assert link.is_quiet(last_s + METERED_QUIET_S)
    link.tick(at(last_s + METERED_SILENCE_S - 1))
    assert link.ended is None
    link.tick(at(last_s + METERED_SILENCE_S + 0.1))
    assert link.ended is not None


def test_a_metered_node_keeps_the_times_of_an_earlier_release_with_it():
    site = Site(edge=a_node(9, metered=True))
    without(site.servers[0], RESUMES, ZLIB, METERED)
    site.dial()
    site.run(60)
    assert site.lines[0].up
    assert site.lines[0].links[0].silence_s == SILENCE_S


def test_a_metered_node_relays_nothing_that_its_peers_get_elsewhere():
    site = metered(3)
    for n in range(20):
        write_noise(site.servers[n % 3], [f"k{n}"])
        site.run(1)
    site.run(2 * METERED_LAZY_S)
    assert site.is_agreed()
    assert site.up < 8_000
    assert site.down < 28_000


def test_a_metered_node_relays_for_a_peer_that_has_no_other_way():
    site = metered(2)
    site.lan.pop().hang_up()
    write(site.servers[0], "k")
    write(site.servers[1], "j")
    assert site.run(2 * METERED_LAZY_S, until=site.is_agreed)
