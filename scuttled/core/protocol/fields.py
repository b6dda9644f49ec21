"""Checks of the fields of messages.

A *reader* takes a decoded msgpack value, and returns the field or raises RemoteProtocolError. A
field's reader follows from its annotation in `messages`: see `reader_for`.
"""

from collections.abc import Callable, Iterator
from math import inf
from operator import call
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin, get_type_hints

from scuttled.core.replica.fingerprint import BUCKETS
from scuttled.core.replica.folds import FOLD_SOURCES_MAX, TIME
from scuttled.core.replica.update import (
    NODE_ID_BYTES,
    RECORD_BYTES_MAX,
    STAMP_BYTES,
    TIMESTAMP_MAX,
    NodeId,
    Run,
    Source,
    checked_source,
)
from scuttled.errors import RemoteProtocolError
from scuttled.util.printable import has_control, one_line

META_MAX = 2000  # characters of `meta` in a HELLO
LABEL_MAX = 255  # characters of a name, an address, a version
MESSAGE_CHARS_MAX = 500  # characters of an error message from a peer
SECRET_BYTES_MAX = 64  # secret of an invitation
RATE_MAX = 1e12  # updates per second; more than any machine can do

# --- readers of single fields ---

Reader = Callable[[Any], Any]


def unexpected(value: object, expected: str) -> RemoteProtocolError:
    return RemoteProtocolError(f"{value!r:.60} is not {expected}")


def integer(maximum: int, minimum: int = 0) -> Reader:
    def read(value: object) -> int:
        if type(value) is not int or not minimum <= value <= maximum:
            raise unexpected(value, f"a whole number from {minimum} to {maximum}")
        return value

    return read


def rate(minimum: float) -> Reader:
    def read(value: object) -> float:
        # A NaN fails the comparison.
        if type(value) not in (int, float) or not minimum <= value <= RATE_MAX:  # type: ignore[operator]
            raise unexpected(value, f"a rate from {minimum:g} to {RATE_MAX:g}")
        return float(value)  # type: ignore[arg-type]

    return read


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise unexpected(value, "true or false")
    return value


def label(value: object) -> str:
    if not isinstance(value, str) or len(value) > LABEL_MAX or has_control(value):
        raise unexpected(value, f"text of at most {LABEL_MAX} printable characters")
    return value


def sentence(value: object) -> str:
    """Return a message for people, with characters that cannot be shown escaped.

    It may quote anything. It is never rejected for that, since it says why a link ended.
    """
    if not isinstance(value, str) or len(value) > MESSAGE_CHARS_MAX:
        raise unexpected(value, f"text of at most {MESSAGE_CHARS_MAX} characters")
    return one_line(value)


def sized(*sizes: int) -> Reader:
    def read(value: object) -> bytes:
        if not isinstance(value, bytes) or len(value) not in sizes:
            raise unexpected(value, f"a string of {sizes[-1]} bytes")
        return value

    return read


def secret(value: object) -> bytes:
    if not isinstance(value, bytes) or len(value) > SECRET_BYTES_MAX:
        # The error must not quote the secret.
        raise RemoteProtocolError(f"not a string of up to {SECRET_BYTES_MAX} bytes")
    return value


def _key(value: object) -> bytes:
    if not isinstance(value, bytes):
        raise unexpected(value, "a key")
    return value


def lenient(read: Reader, default: object) -> Reader:
    """Return a reader that returns `default` instead of an invalid value.

    For fields on which nothing depends. Later versions may allow more.
    """

    def read_or_default(value: object) -> object:
        try:
            return read(value)
        except RemoteProtocolError:
            return default

    return read_or_default


def meta(value: object) -> str:
    return value if isinstance(value, str) and len(value) <= META_MAX else ""


# --- readers of lists and maps ---


def _list(read: Reader, limit: float, factory: Callable[[Iterator[Any]], Any]) -> Reader:
    def read_list(value: object) -> Any:
        if not isinstance(value, list) or len(value) > limit:
            raise unexpected(value, f"a list of at most {limit}" if limit < inf else "a list")
        return factory(map(read, value))

    return read_list


def _map(read_key: Reader, read_value: Reader, limit: float) -> Reader:
    def read_map(value: object) -> dict[Any, Any]:
        if not isinstance(value, dict) or len(value) > limit:
            raise unexpected(value, f"a map of at most {limit}" if limit < inf else "a map")
        return dict(zip(map(read_key, value), map(read_value, value.values()), strict=True))

    return read_map


def _fields(factory: Any) -> Reader:
    """Return a reader of a list that has the fields of a named tuple, in the same order."""
    readers = list(map(reader_for, get_type_hints(factory, include_extras=True).values()))

    def read_fields(value: object) -> Any:
        if not isinstance(value, list):
            raise unexpected(value, f"a list of {len(readers)} fields")
        fields: list[Any] = []
        try:
            fields += map(call, readers, value)  # after an error, it has the fields before it
            return factory(*fields)
        except RemoteProtocolError as error:
            raise RemoteProtocolError(f"{factory._fields[len(fields)]}: {error.message}") from None
        except TypeError:  # only fields with a default may be missing
            raise RemoteProtocolError(f"{factory._fields[len(fields)]} is missing") from None

    return read_fields


def runs(value: object) -> list[Run]:
    if not isinstance(value, list) or len(value) % 2:
        raise unexpected(value, "a list of sources, each with its updates")
    return list(zip(map(checked_source, value[::2]), map(records, value[1::2]), strict=True))


def records(value: object) -> list[bytes]:
    if not isinstance(value, list):
        raise unexpected(value, "a list of updates")
    for record in value:
        if type(record) is not bytes or not STAMP_BYTES < len(record) <= RECORD_BYTES_MAX:
            size = f"{STAMP_BYTES + 1} to {RECORD_BYTES_MAX} bytes"
            raise unexpected(record, f"an update of {size}")
        if record[0] > 0x7F:
            raise unexpected(record, "an update: its timestamp is too large")
    return value


def fold(value: object) -> bytes:
    sizes = range(TIME.size, FOLD_SOURCES_MAX * TIME.size + 1, TIME.size)
    if not isinstance(value, bytes) or len(value) not in sizes:
        raise unexpected(value, f"a list of 1 to {FOLD_SOURCES_MAX} sources with their times")
    if not all(0 < time <= TIMESTAMP_MAX for _, time in TIME.iter_unpack(value)):
        raise unexpected(value, "a list of sources with valid times")
    return value


def sums(value: object) -> list[int]:
    numbers: list[int] = _list(hash64, BUCKETS, list)(value)
    if len(numbers) not in (0, BUCKETS):
        raise unexpected(value, f"a list of {BUCKETS} sums")
    return numbers


# --- the reader of an annotation ---

number = integer(TIMESTAMP_MAX)
hash64 = integer(2**64 - 1)
_PLAIN: dict[Any, Reader] = {
    int: number, str: label, bool: _flag, bytes: _key,
    NodeId: sized(NODE_ID_BYTES), Source: checked_source,
}  # fmt: skip


def reader_for(kind: Any, limit: float = inf) -> Reader:
    """Return the reader for the annotation of a field.

    `Annotated[TYPE, READER]` names a reader, and `Annotated[TYPE, NUMBER]` limits the length of a
    list or a map. Without such a limit, the size of a frame is the only one.
    """
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Annotated:
        inner, rule = arguments
        return reader_for(inner, rule) if isinstance(rule, int) else rule
    if origin in (Union, UnionType):  # `TYPE | None`
        read = reader_for(arguments[0])
        return lambda value: None if value is None else read(value)
    if origin in (list, tuple):
        return _list(reader_for(arguments[0]), limit, origin)
    if origin is dict:
        return _map(reader_for(arguments[0]), reader_for(arguments[1]), limit)
    return _PLAIN.get(kind) or _fields(kind)
