"""The control protocol: frames for the daemon and its clients, and the client side, without I/O.

    frame:  | length u32 BE | msgpack map |

`Conversation` is what h11 is to HTTP:

    talk = Conversation()
    number = talk.ask("get", {"model": "default", "key": "greeting"})
    del talk.outgoing[: sock.send(talk.outgoing)]
    while (answer := talk.answer(number)) is None:
        talk.receive(sock.recv(65536))

It handles request numbers, the assignment of replies to requests, and the daemon's errors, for the
blocking client and `scuttled.aio`. These only add a socket and waiting. The greeting is sent in one
write with the first request, so a command takes one round trip.

docs/reference/control.md describes the operations and their fields.
"""

from collections.abc import Callable, Iterator
from weakref import ref

import msgpack

from scuttled import errors
from scuttled.errors import DataError, RemoteProtocolError, ScuttledError, UsageError
from scuttled.util.length_prefixed import HEADER_BYTES, FrameReader
from scuttled.version import __version__

VERSIONS = (1, 1)  # the oldest and newest supported version of the control protocol
FRAME_BYTES_MAX = 4 << 20  # far above the largest value, so that one too large gets an error reply
DEPTH_MAX = 200  # levels of nested lists and maps in a request
TOO_DEEP = f"request is nested too deeply (at most {DEPTH_MAX} levels)"
STREAMS_MAX = 64  # per connection; the same limit applies to waiting requests
KEEP_ALIVE = -1  # the id of an empty frame: see `Conversation.keep_alives`
WAIT_MS_MAX = 7 * 86_400_000  # the longest wait for other nodes that a request may ask for
JOIN_MS_MAX = 3_600_000  # the same for `join`


class LazyModule:
    """A module that is imported on first use, since most commands never need it.

    An import inside a function would cost 3 us at each call.
    """

    def __init__(self, name: str) -> None:
        self._module = name

    def __getattr__(self, name: str) -> "Any":
        value = getattr(__import__(self._module, fromlist=[name]), name)
        setattr(self, name, value)  # so this method is not called for it again
        return value


TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from typing import Any

    from scuttled.api import rows as stream_rows
else:
    stream_rows = LazyModule("scuttled.api.rows")

Message = dict[str, "Any"]
Row = list["Any"]
Fields = dict[str, "Any"]
Times = dict[str, dict[str, int]]  # version vectors: {model: {source: timestamp}}

# --- frames ---


def encode(message: Message) -> bytes:
    """Return one frame. Invalid UTF-8 in text from a command line is kept as it is."""
    body: bytes = msgpack.packb(message, unicode_errors="surrogateescape")
    return len(body).to_bytes(HEADER_BYTES, "big") + body


class FrameEncoder:
    """Encodes many messages in half the time of `encode`, since it keeps its buffer.

    Not thread-safe.
    """

    def __init__(self) -> None:
        self._pack: Callable[[Message], bytes] = msgpack.Packer().pack

    def encode(self, message: Message) -> bytes:
        """Return one frame, like the function `encode`."""
        try:
            body = self._pack(message)
        except UnicodeEncodeError:  # Invalid UTF-8 is rare. Allowing it always would be slower.
            return encode(message)
        return len(body).to_bytes(HEADER_BYTES, "big") + body


class ControlFrames:
    """Splits a stream of bytes into messages.

    Raises RemoteProtocolError if a frame is larger than FRAME_BYTES_MAX or is not a msgpack map.
    The connection must then be closed, since the start of the next frame is unknown.
    """

    def __init__(self) -> None:
        self._reader = FrameReader(FRAME_BYTES_MAX, _oversize)

    def feed(self, data: bytes) -> Iterator[Message]:
        """Return all messages that `data` completes, in order."""
        return map(_decode, self._reader.feed(data))


def _oversize(_: bytes, size: int, limit: int) -> RemoteProtocolError:
    return RemoteProtocolError(f"control frame of {size} bytes, at most {limit}")


def _decode(body: bytes) -> Message:
    try:
        try:
            message = msgpack.unpackb(body)
        except UnicodeDecodeError:
            message = msgpack.unpackb(body, unicode_errors="surrogateescape")
    except msgpack.StackError:  # its own limit, which is above ours
        raise RemoteProtocolError(TOO_DEEP) from None
    except ValueError as error:  # includes the other errors of msgpack
        raise RemoteProtocolError(f"control frame is not msgpack: {error}") from error
    if not isinstance(message, dict):
        raise RemoteProtocolError(f"control frame holds {type(message).__name__}, not a map")
    return message


# --- the client side of a connection ---

GREETING: Fields = {
    "protocol": list(VERSIONS),
    "client": f"scuttled/{__version__}",
    "keep_alive": True,
}

_HELLO = 0  # the number of the greeting, whose reply becomes `daemon`
_WRITES = frozenset(("set", "del", "load", "call", "emit"))  # may be delayed by flow control


class Conversation:
    """The requests of one connection, and their replies.

    If a request failed, `answer` or `part` raises its error, and other requests are not affected.
    If `receive` raises, the connection must be closed.
    """

    def __init__(self, greeting: Fields = GREETING) -> None:
        self.daemon: Fields = {}
        """The daemon's description of itself (node, name, version, ...); {} before it arrives."""
        self.outgoing = bytearray(encode({"id": _HELLO, "op": "hello", **greeting}))
        """Data that is not sent yet. The caller deletes from it what it has sent. It must send all
        of it, or close the connection."""
        self.keep_alives = 0
        """Number of frames by which the daemon has shown that it holds a request on purpose."""
        self._encode = FrameEncoder().encode
        self._frames = ControlFrames()
        self._unread: dict[int, list[Message]] = {}  # messages of each open request
        self._owners: dict[int, ref[object]] = {}  # of streams and waiting requests
        self._last_number = _HELLO

    # -- sending

    def ask(
        self, op: str, fields: Fields, timeout_s: float | None = None, owner: object = None
    ) -> int:
        """Add a request to the outgoing data and return its number.

        `timeout_s` is how long the caller waits. The daemon does not carry out a write that flow
        control would delay for longer. `owner` is the reader of a stream, or the caller of a
        request that may wait. If it no longer exists, the next request cancels that.

        Raises DataError, without adding anything, if the request is too large or the protocol
        cannot express a field.
        """
        dropped = self._dropped()
        for other in dropped:  # all of them first, since `cancel` calls this method
            del self._owners[other]
        for other in dropped:
            self.cancel(other)
        number = self._last_number + 1
        if timeout_s is None or op not in _WRITES:
            message = {"id": number, "op": op, **fields}
        else:
            message = {"id": number, "op": op, "hold_ms": round(timeout_s * 1000), **fields}
        try:
            frame = self._encode(message)
        except OverflowError:
            raise DataError("integer out of range (maximum: 64 bits)") from None
        except UnicodeEncodeError:
            raise DataError("invalid text: half a surrogate pair") from None
        except (TypeError, ValueError, RecursionError) as error:
            from scuttled.util.json_depth import is_deeper  # slow to import

            if is_deeper(message, DEPTH_MAX):
                raise DataError(TOO_DEEP) from None
            raise DataError(f"cannot send this to the daemon: {error}") from None
        size = len(frame) - HEADER_BYTES
        if size > FRAME_BYTES_MAX:  # the daemon would close the connection, also for other requests
            raise DataError(f"request of {size} bytes, at most {FRAME_BYTES_MAX}")
        self._last_number = number
        self._unread[number] = []
        if owner is not None:
            self._owners[number] = ref(owner)
        self.outgoing += frame
        return number

    def _dropped(self) -> list[int]:
        """Return the streams whose owners no longer exist."""
        return [number for number, owner in self._owners.items() if owner() is None]

    def cancel(self, number: int) -> None:
        """Cancel a stream. Does nothing if it has ended."""
        if number in self._unread:
            self.forget(number)
            self.forget(self.ask("cancel", {"stream": number}))

    def forget(self, number: int) -> None:
        """Close a request. Messages that still arrive for it are ignored."""
        self._unread.pop(number, None)
        self._owners.pop(number, None)

    # -- receiving

    def receive(self, data: bytes) -> list[int]:
        """Assign received messages to their requests. Returns the numbers of these requests.

        Raises RemoteProtocolError if the data is not valid, and the daemon's error if it concerns
        the whole connection. The connection must then be closed.
        """
        unread = self._unread
        numbers = []
        for message in self._frames.feed(data):
            number = message.get("id")
            if type(number) is int and (messages := unread.get(number)) is not None:
                messages.append(message)
                numbers.append(number)
            elif number == KEEP_ALIVE:
                self.keep_alives += 1
            elif number is None or number == _HELLO:
                self._handle(message)
        return numbers

    def _handle(self, message: Message) -> None:
        """Handle the reply to the greeting, or an error that belongs to no request."""
        if "error" in message:
            raise _decode_error(message["error"])
        greeting = message.get("ok")
        if not isinstance(greeting, dict) or not greeting:
            raise RemoteProtocolError(f"unexpected greeting from the daemon: {_excerpt(message)}")
        self.daemon = greeting

    @property
    def has_room(self) -> bool:
        """True if the daemon accepts another request with an owner on this connection."""
        return len(self._owners) < STREAMS_MAX

    def is_open(self, number: int) -> bool:
        """Return True if messages may still arrive for a request."""
        return number in self._unread

    def has_unread(self, number: int) -> bool:
        """Return True if a message has arrived for a request and was not read yet."""
        return bool(self._unread.get(number))

    @property
    def is_idle(self) -> bool:
        """True if no request is open, except for streams without an owner."""
        return self._unread.keys() <= set(self._dropped())

    def answer(self, number: int) -> Fields | None:
        """Return the `ok` map of a request and close it, or None if it has not arrived yet.

        Raises the daemon's error.
        """
        messages = self._unread[number]
        if not messages:
            return None
        del self._unread[number]
        message = messages[0]
        answer = message.get("ok")
        if type(answer) is dict:
            return answer
        if "error" in message:
            raise _decode_error(message["error"])
        if "rows" in message or "end" in message:
            raise UsageError("this operation returns rows: use `stream` instead of `request`")
        raise RemoteProtocolError(f"unexpected answer from the daemon: {_excerpt(message)}")

    def part(self, number: int) -> "stream_rows.StreamPart | None":
        """Return the next part of a stream, or None if it has not arrived yet.

        Also returns None if the stream was closed. Raises the error that ended it.
        """
        messages = self._unread.get(number)
        if not messages:
            return None
        message = messages[0]
        if "error" in message:
            self.forget(number)
            raise _decode_error(message["error"])
        if "ok" in message:
            self.forget(number)
            raise UsageError("this operation returns no rows: use `request` instead of `stream`")
        rows = message.get("rows", [])
        clock = message.get("clock") or {}
        end = message["end"] or {} if "end" in message else None
        if not (
            isinstance(rows, list) and isinstance(clock, dict) and isinstance(end, dict | None)
        ):
            self.forget(number)
            raise RemoteProtocolError(
                f"unexpected part of a stream from the daemon: {_excerpt(message)}"
            )
        part = stream_rows.StreamPart(rows, clock, end)
        # This comes last: if a signal handler raises in a call after it, the part would be lost.
        if end is None:
            del messages[0]
        else:
            self._owners.pop(number, None)
            del self._unread[number]
        return part


def _excerpt(message: Message) -> str:
    return f"{message!r:.80}"


def _decode_error(error: object) -> ScuttledError:
    """Return the error that the daemon sent, as an instance of the first class with its code."""
    if not isinstance(error, dict) or not isinstance(error.get("code"), int):
        return RemoteProtocolError(f"unexpected error from the daemon: {error!r}")
    code = error["code"]
    classes = [value for value in vars(errors).values() if isinstance(value, type)]
    matching = (cls for cls in classes if issubclass(cls, ScuttledError) and cls.code == code)
    kind: type[ScuttledError] = next(matching, ScuttledError)
    return kind(str(error.get("message")), code=code, hint=str(error.get("hint") or ""))
