"""Messages between nodes as bytes. Random and damaged messages are in tests/fuzz."""

import msgpack
import pytest
from support.scenes import record, source

from scuttled.core.protocol import codec
from scuttled.core.protocol.codec import Frames
from scuttled.core.protocol.messages import (
    Ask,
    Beat,
    Bottleneck,
    Bye,
    ClockMessage,
    Delta,
    ErrorMessage,
    FlowReport,
    FoldMessage,
    Have,
    Hello,
    Join,
    PaceMessage,
    Piece,
    Ping,
    Pong,
    Proof,
    Query,
    Reply,
    Reset,
    Response,
    Resume,
    Tell,
    Wait,
)
from scuttled.core.replica.update import RECORD_BYTES_MAX, TIMESTAMP_MAX, NodeId
from scuttled.errors import RemoteProtocolError

S, ID = source(1), NodeId(b"12345678")
RUNS = [(S, [record("k"), record("j")]), (source(2), [])]
FLOWS = {
    "map": FlowReport(0.5, None, (Bottleneck(ID, 5, 1e12),), 1 << 16),
    "log": FlowReport(0.0, -1e12),
}
MESSAGES = [
    Hello(
        0, TIMESTAMP_MAX, "ä€ 9", ID, b"\xff" * 8, "x" * 255, "a:1", "0.1", 300, ("a", ""), 1,
        "{}", "b:2", "c:3", 65_535,
    ),
    ClockMessage("m", "map", {S: 1}, {S: TIMESTAMP_MAX}, 1, 2, 3, True, False, folded={S: 4}),
    ClockMessage("m", "map", {}, {}, 1),
    Delta("m", 1, RUNS, 2, {S: 1}, True),
    Delta("m", 1, [], 2, None),
    Reset("m", 1, RUNS, 2, ({S: 1}, {S: 2})),
    Reset("m", 1, RUNS, 2, None),
    Ask(1, "m", 2, [0, 255]),
    Tell(1, "m", ID, [], [2**64 - 1] * 256, {}),
    Tell(1, "m", ID, [3], [], {b"": 0, b"key": 2**64 - 1}),
    Have("m", 1, {S: 1}, 2),
    PaceMessage(True),
    Ping(1, 2, b""),
    Ping(1, 2, ID, FLOWS),
    Pong(1, 2, FLOWS),
    Beat(),
    Query(ID, 1, 2, {}, {}, (ID,)),
    Response(ID, 1, {}, (ID,)),
    Bye(9, "words"),
    ErrorMessage(9, "words", "m"),
    Query(ID, 1, 2, {"m": {S: 1}}, {"m": b"\xff" * 8}),
    Response(ID, 1, {ID: Reply(1, {"m": {S: 1}, "long": None})}),
    ClockMessage("m", "map", {}, {}, 1, resume=Resume(7, 8, 9)),
    Delta("m", 1, RUNS, 2, None, False, 7, 0),
    Delta("m", 1, [], 2, None, False, 7, 8, Piece(S, 0, RECORD_BYTES_MAX, b"data")),
    Reset("m", 1, [], 2, None, 7, 8, Piece(S, 1, 5, b"data")),
    Wait("m", 1, (S,)),
    FoldMessage("m", [S + b"\1" * 8]),
    Join(b"secret"),
    Proof(b"k" * 32, b"s" * 64),
]  # fmt: skip


def frame(fields):
    return bytes(msgpack.packb(fields))


def fields_of(message):
    return msgpack.unpackb(codec.encode(message)[4:], strict_map_key=False)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_a_message_is_read_as_it_was_sent_and_later_fields_are_ignored(message):
    frames = Frames()
    frames.trust()
    assert list(frames.feed(codec.encode(message))) == [message]
    assert frames.bounds()["bytes of half a frame"][0] == 0
    if len(fields_of(message)) > len(message):  # otherwise its last fields were left out
        assert codec.decode(frame([*fields_of(message), "new", {"and": "more"}])) == message


def test_records_are_the_same_bytes_on_the_wire_as_at_rest():
    encoded = codec.encode(Delta("m", 1, RUNS, 2, None))
    assert record("k") in encoded
    assert record("j") in encoded


def test_fields_that_older_releases_do_not_know_are_only_sent_with_a_value():
    sizes = [len(fields_of(m)) for m in (Ping(1, 2, b""), Pong(1, 2), MESSAGES[2], MESSAGES[1])]
    assert sizes == [4, 3, 10, 14]


# --- invalid messages ----------------------------------------------------------------------------


def bad(message, at, value):
    """Return the fields of a message with another value at one place; 0 is its type."""
    return [*fields_of(message)[:at], value, *fields_of(message)[at + 1 :]]


def flow(*fields):
    return [codec.PONG, 1, 2, {"log": list(fields)}]


HELLO, CLOCK, DELTA = MESSAGES[0], MESSAGES[1], MESSAGES[3]


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        *((odd, r"not a message: \[type, ...\]") for odd in (None, [], {}, ["1"], [True])),
        ([0], "unknown message type 0"),
        ([codec.PING], "invalid Ping: sent_ms is missing"),
        (fields_of(HELLO)[:9], "invalid Hello: wall_ms is missing"),
        ([codec.PING, 1, 2, b"", 4], "4 is not a map"),
        ([codec.PING, 1, 2, b"", {str(n): [1, 1, [], 1] for n in range(33)}], "at most 32"),
        (flow(1), "invalid Pong: flows: allowed is missing"),
        (flow(1, 1, [], 0), "0 is not a whole number from 1 to 65536"),
        (flow(1, 1, [], 65537), "65537 is not"),
        (flow(-1, 1, []), "-1 is not a rate from 0 to 1e"),
        *((flow(odd, 1, []), "is not a rate") for odd in (float("inf"), float("nan"), True, "1")),
        (flow(1, 1, [[ID, 1, 1]] * 17), "a list of at most 16"),
        (flow(1, 1, [[ID, 1]]), "flows: bottlenecks: per_s is missing"),
        (flow(1, 1, [b"x"]), "a list of 3 fields"),
        (bad(HELLO, 1, -1), "-1 is not a whole number from 0"),
        (bad(HELLO, 1, True), "True is not a whole number"),
        (bad(HELLO, 3, b"c"), "text of at most 255 printable characters"),
        (bad(HELLO, 3, "c" * 256), "text of at most 255"),
        (bad(HELLO, 3, "a\x1b[2J"), "text of at most 255"),
        (bad(HELLO, 4, b"short"), "Hello: node_id: b'short' is not a string of 8 bytes"),
        (bad(HELLO, 9, 2**63), "9223372036854775808 is not"),
        (bad(HELLO, 10, "x"), "'x' is not a list of at most 64"),
        (bad(CLOCK, 3, []), "not a map"),
        (bad(CLOCK, 3, {b"short": 1}), "source b'short': expected 12 bytes"),
        (bad(CLOCK, 8, None), "ClockMessage: again: None is not true or false"),
        *((bad(DELTA, 3, odd), "list of sources, each with its updates") for odd in (None, [S])),
        (bad(DELTA, 3, [S, b"x"]), "a list of updates"),
        (bad(DELTA, 3, [S, [b"x" * 9, "y"]]), "'y' is not an update of 9 to 786432 bytes"),
        (bad(DELTA, 3, [S, [b"x" * 8]]), "not an update of 9 to"),
        (bad(DELTA, 3, [S, [b"x" * (RECORD_BYTES_MAX + 1)]]), "not an update of 9 to"),
        (bad(DELTA, 3, [S, [b"\x80" + b"x" * 9]]), "its timestamp is too large"),
        (bad(MESSAGES[5], 5, [{}]), "end: floor is missing"),
        (bad(Bye(1, ""), 2, "x" * 501), "text of at most 500"),
        (bad(Join(b""), 1, b"secret" * 11), "invalid Join: secret: not a string of up to 64"),
        (bad(MESSAGES[7], 4, [256]), "256 is not a whole number from 0 to 255"),
        (bad(MESSAGES[8], 5, [1]), "a list of 256 sums"),
        (bad(MESSAGES[9], 6, {b"k": "h"}), "'h' is not a whole number"),
        (bad(MESSAGES[9], 6, {"k": 1}), "'k' is not a key"),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_an_invalid_message_is_rejected_with_what_is_wrong(fields, error):
    with pytest.raises(RemoteProtocolError, match=error):
        codec.decode(frame(fields))


# msgpack accepts 1,024 levels, but Python 3.11 can't format a value that is nested so deep.
DEEP = b"\x91" * 1015 + b"\xc0"


@pytest.mark.parametrize(
    "body",
    [
        b"", b"\xc1", b"\x91" * 100_000, b"\xdd\xff\xff\xff\xff", b"\x93\x05\x01", b"\x81\x80\x01",
        frame([7, 9, "words"]).replace(b"words", b"w\xffrds"),
        DEEP, b"\x94\x05" + DEEP + b"\x01\xc4\x00", b"\x93\x07\x01" + DEEP,
    ],
    ids="empty reserved deep long cut map-as-key no-utf-8 nested ping bye".split(),
)  # fmt: skip
def test_bytes_that_are_not_msgpack_or_nested_too_deep_are_rejected(body):
    error = r"nested too deep|\[{20}" if DEEP in body else "not msgpack"
    with pytest.raises(RemoteProtocolError, match=error) as caught:
        codec.decode(body)
    assert len(caught.value.message) < 200


def test_invalid_addresses_in_a_hello_are_ignored():
    """Nothing depends on them, and later versions may send other forms."""
    for odd in (7, None, ["a"], "a\x1b[2J", "a" * 300):
        message = codec.decode(frame([*fields_of(HELLO)[:12], odd, odd, odd, odd]))
        wanted = ("", "", 7 if odd == 7 else 0)
        assert (message.seen, message.dialled, message.port) == wanted


# --- frames --------------------------------------------------------------------------------------


def test_a_frame_over_the_maximum_is_rejected_before_its_body_arrives():
    frames = Frames()
    frames.trust()
    stream = frames.feed(codec.encode(Pong(1, 2)) + (codec.FRAME_BYTES_MAX + 1).to_bytes(4, "big"))
    assert next(stream) == Pong(1, 2)
    with pytest.raises(RemoteProtocolError, match="frame of 1048577 bytes, at most 1048576"):
        next(stream)


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (b"GET / HTTP/1.1\r\n", "this is HTTP"),
        (b"POST / HTTP/1.1\r\n", "this is HTTP"),
        (b"\x16\x03\x01\x02\x00\x01\x00", "this is TLS"),
    ],
)
def test_other_protocols_are_recognised(data, error):
    with pytest.raises(RemoteProtocolError, match=error):
        list(Frames().feed(data))


def test_large_frames_are_accepted_from_the_first_frame_after_trust():
    frames = Frames()
    large = Delta("m", 1, [(S, [record("k", value=b"x" * 9000)])], 1, None)
    stream = frames.feed(codec.encode(Pong(1, 2)) + codec.encode(large))
    assert next(stream) == Pong(1, 2)
    frames.trust()
    assert next(stream) == large
