"""Messages between nodes as bytes.

    frame:  | length u32 BE | msgpack [type, field, ...] |

The fields are those of the message's class, in the same order, and are checked as their annotations
say (see `fields`). So other modules handle only messages of the right shape. Fields that a later
version adds at the end are ignored. Records inside a DELTA stay the byte strings they are.

On a slow line, frames that are sent together are compressed into one PACKED frame. Each is
compressed by itself, so a link keeps no state for that.
"""

import zlib
from collections.abc import Iterator
from itertools import chain
from typing import Any

import msgpack

from scuttled.core.protocol.fields import reader_for, unexpected
from scuttled.core.protocol.messages import (
    Ask,
    Beat,
    Bye,
    Chain,
    ClockMessage,
    Delta,
    ErrorMessage,
    FoldMessage,
    Have,
    Hello,
    Join,
    Message,
    PaceMessage,
    Ping,
    Pong,
    Proof,
    Query,
    Reset,
    Response,
    Tell,
    Wait,
)
from scuttled.errors import RemoteProtocolError
from scuttled.util.length_prefixed import HEADER_BYTES, FrameReader

FRAME_BYTES_MAX = 1 << 20
HELLO_BYTES_MAX = 4096  # before the peer's HELLO was accepted
PACK_BYTES_MIN = 256  # less is not worth compressing
PACK_LEVEL = 4  # of zlib; higher ones gain little

HELLO, CLOCK, DELTA, HAVE, PING, PONG, BYE, ERROR, RESET, ASK, TELL, JOIN, PROOF = range(1, 14)
QUERY, RESPONSE, PACE = range(14, 17)
# 17 was DIGEST. It is sent only to peers whose HELLO lists `digests`.
FOLD, BEAT, PACKED, WAIT, CHAIN = range(18, 23)

_MESSAGES: dict[int, type[Message]] = {
    HELLO: Hello, CLOCK: ClockMessage, DELTA: Delta, HAVE: Have, PING: Ping, PONG: Pong, BYE: Bye,
    ERROR: ErrorMessage, RESET: Reset, ASK: Ask, TELL: Tell, JOIN: Join, PROOF: Proof, QUERY: Query,
    RESPONSE: Response, PACE: PaceMessage, FOLD: FoldMessage, BEAT: Beat, WAIT: Wait,
    CHAIN: Chain,
}  # fmt: skip
_TYPES = {message: kind for kind, message in _MESSAGES.items()}
_READERS = {kind: reader_for(message) for kind, message in _MESSAGES.items()}
# The groups of fields at the end that are left out if they are empty, by their sizes, the last one
# first. Older releases do not know them.
_OPTIONAL_FIELDS: dict[type, tuple[int, ...]] = {
    Hello: (1,), ClockMessage: (1, 4), Delta: (1, 2), Reset: (1, 2), Ping: (1,),
    Pong: (1,), Query: (1,), Response: (1,), ErrorMessage: (1,),
}  # fmt: skip

_pack = msgpack.Packer(autoreset=True).pack
_PACKED_START = _pack([PACKED, b""])[:2]
_PACKED_OVERHEAD = HEADER_BYTES + len(_PACKED_START) + 5  # msgpack's header of the bytes


def encode(message: Message) -> bytes:
    """Return `message` as a frame, with its length in front."""
    kind = type(message)
    fields: list[Any] = [_TYPES[kind], *message]
    if kind is Delta or kind is Reset:
        fields[3] = [*chain.from_iterable(fields[3])]  # source, records, source, records ...
    for size in _OPTIONAL_FIELDS.get(kind, ()):
        if any(fields[-size:]):
            break
        del fields[-size:]
    return _frame(fields)


def pack(frames: bytes) -> bytes:
    """Return whole frames as one PACKED frame, or as they are if that would not be shorter."""
    if PACK_BYTES_MIN <= len(frames) <= FRAME_BYTES_MAX:
        packed = zlib.compress(frames, PACK_LEVEL)
        if len(packed) + _PACKED_OVERHEAD < len(frames):
            return _frame([PACKED, packed])
    return frames


def _frame(fields: list[Any]) -> bytes:
    body: bytes = _pack(fields)
    assert len(body) <= FRAME_BYTES_MAX, f"made a frame of {len(body)} bytes"
    return len(body).to_bytes(HEADER_BYTES, "big") + body


def decode(body: bytes) -> Message:
    """Return the message in the body of a frame.

    Raises RemoteProtocolError, which names what was received, if the frame is invalid.
    """
    try:
        fields = msgpack.unpackb(body, strict_map_key=False)
    except (ValueError, TypeError) as error:  # TypeError: a map is used as the key of a map
        raise RemoteProtocolError(f"frame is not msgpack: {error}") from error
    try:
        if not isinstance(fields, list) or not fields or type(fields[0]) is not int:
            raise unexpected(fields, "a message: [type, ...]")
        kind = fields.pop(0)
        if kind not in _READERS:
            raise RemoteProtocolError(f"unknown message type {kind}")
        try:
            message: Message = _READERS[kind](fields)
        except RemoteProtocolError as error:
            name = _MESSAGES[kind].__name__
            raise RemoteProtocolError(f"invalid {name}: {error.message}") from None
    except RecursionError:  # no message is nested that deep, and formatting it would fail
        raise RemoteProtocolError("frame is nested too deeply to be a message") from None
    return message


# --- frames in a stream ---


class Frames:
    """Decodes a stream of bytes into messages.

    Raises RemoteProtocolError at the first invalid frame. The stream must then be closed.
    """

    def __init__(self) -> None:
        self._reader = FrameReader(HELLO_BYTES_MAX, _oversize)
        self.gained_bytes = 0  # by which PACKED frames have expanded so far
        self.largest_bytes = 0  # the most that has arrived of any one frame

    def trust(self) -> None:
        """Allow large and PACKED frames, because the peer's HELLO was accepted."""
        self._reader.bytes_max = FRAME_BYTES_MAX

    def feed(self, data: bytes) -> Iterator[Message]:
        """Yield the messages that `data` completes."""
        reader = self._reader
        for body in reader.feed(data):
            if len(body) > self.largest_bytes:
                self.largest_bytes = len(body)
            if body.startswith(_PACKED_START) and reader.bytes_max == FRAME_BYTES_MAX:
                yield from self._unpack(body)
            else:
                yield decode(body)
        self.largest_bytes = max(self.largest_bytes, reader.buffered_bytes)

    def _unpack(self, body: bytes) -> Iterator[Message]:
        """Yield the messages in a PACKED frame. It may expand to FRAME_BYTES_MAX (I7)."""
        stream = zlib.decompressobj()
        try:
            frames = stream.decompress(msgpack.unpackb(body)[1], FRAME_BYTES_MAX + 1)
        except (ValueError, TypeError, zlib.error) as error:
            raise RemoteProtocolError(f"invalid PACKED frame: {error}") from None
        if len(frames) > FRAME_BYTES_MAX:
            raise RemoteProtocolError(f"PACKED frame expands to more than {FRAME_BYTES_MAX} bytes")
        self.gained_bytes += max(len(frames) - len(body), 0)
        reader = FrameReader(FRAME_BYTES_MAX, _oversize)
        yield from map(decode, reader.feed(frames))
        if reader.buffered_bytes or stream.unused_data or not stream.eof:
            raise RemoteProtocolError("invalid PACKED frame: it does not consist of whole frames")

    def bounds(self) -> dict[str, tuple[int, int]]:
        """Return the current and the maximum size of what is held (I7).

        The limits hold as long as no error was raised.
        """
        reader = self._reader
        return {
            "bytes of half a frame": (reader.buffered_bytes, HEADER_BYTES + reader.bytes_max),
            "bytes of the frame awaited": (reader.expected_bytes, reader.bytes_max),
        }


def _oversize(data: bytes, size: int, limit: int) -> RemoteProtocolError:
    """Return the error for a frame that is too large.

    If another program has dialled the port, the message names its protocol.
    """
    message = f"frame of {size} bytes, at most {limit}"
    if data[:4] in (b"GET ", b"POST", b"HEAD", b"PUT ", b"OPTI"):
        message = f"{message}: this is HTTP, but the port expects scuttled"
    elif data[:2] == b"\x16\x03":
        message = f"{message}: this is TLS, but the port expects unencrypted scuttled"
    return RemoteProtocolError(message)
