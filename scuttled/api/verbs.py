"""The simple methods of all clients (`set`, `get`, `items` ...), without I/O. Pure.

A `str` is stored as text, `bytes` are stored as bytes, and everything else as JSON. Reading returns
the type that was stored.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from scuttled.api.limits import TTL_MS_MAX
from scuttled.api.protocol import Fields, Row
from scuttled.api.rows import latest
from scuttled.errors import DataError, UsageError

if TYPE_CHECKING:
    from scuttled.api.services import Instance

_TTL_MIN_S = 0.001
_KEYS_PER_REQUEST = 500  # few enough, since the daemon does nothing else during a request
_BYTES_PER_REQUEST = 256 << 10  # of values

Request = tuple[str, Fields]
Change = tuple[str, str, str, str | bytes, int | None]
"""Model, key, kind, value, and when the key expires: 0 for never, None by the model's TTL."""


# --- values --------------------------------------------------------------------------------------


def packed(value: object) -> tuple[str, str | bytes]:
    """Return the kind of a value and its form in requests.

    Raises DataError if it is not JSON-serializable. The daemon checks its size and depth.
    """
    if isinstance(value, str):
        return "text", value
    if isinstance(value, bytes | bytearray | memoryview):
        return "bytes", bytes(value)
    import json  # imported here, since many programs do not store JSON

    try:
        return "json", json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except (TypeError, ValueError, RecursionError) as error:
        from scuttled.util.json_depth import DEPTH_MAX, TOO_DEEP, is_deeper

        if isinstance(error, RecursionError) and is_deeper(value, DEPTH_MAX):
            raise DataError(TOO_DEEP) from None
        raise DataError(f"{type(value).__name__} is not JSON-serializable: {error}") from None


def unpacked(kind: str | None, payload: bytes | None) -> Any:
    """Return a stored value of that kind.

    An invalid value is returned as bytes, so that a faulty writer on another node cannot make this
    program fail.
    """
    if payload is None or kind == "bytes":
        return payload
    try:
        if kind != "json":
            return payload.decode()
        import json

        return json.loads(payload)
    except (ValueError, RecursionError):
        return payload


# --- keys ----------------------------------------------------------------------------------------


def set_fields(
    key: str, value: object, model: str, ttl: float | None, if_absent: bool, if_rev: str
) -> Fields:
    """Return the fields of a `set` request. Raises UsageError if `ttl` is not valid."""
    kind, payload = packed(value)
    fields: Fields = {"model": model, "key": key, "kind": kind, "value": payload}
    if ttl is not None:
        try:
            is_valid = _TTL_MIN_S <= ttl <= TTL_MS_MAX / 1000
        except TypeError:  # not a number
            is_valid = False
        if not is_valid:
            raise UsageError(
                f"invalid ttl {ttl!r:.60} (allowed: seconds, from {_TTL_MIN_S} to a hundred years)"
            )
        fields["ttl_ms"] = int(ttl * 1000)
    if if_absent:
        fields["if_absent"] = True
    if if_rev:
        fields["if_rev"] = if_rev
    return fields


def written(answer: Fields) -> Fields:
    """Return the answer to a write. Log its warning if the daemon has not caught up."""
    if "standing" in answer:
        import logging  # slow to import

        logging.getLogger("scuttled.client").warning("scuttled: %s", answer["warning"])
    return answer


def loads(mapping: Mapping[str, object], model: str) -> Iterator[Request]:
    """Yield `load` requests that set all keys of a mapping."""
    return batched((model, key, *packed(value), None) for key, value in mapping.items())


def batched(changes: Iterable[Change]) -> Iterator[Request]:
    """Yield `load` requests of limited size, each for one model and one kind of value.

    Of several values for a key, the last one counts.
    """
    pending: dict[tuple[str, str], Change] = {}
    size = 0
    for change in changes:
        pending[change[:2]] = change
        size += len(change[3])
        if len(pending) >= _KEYS_PER_REQUEST or size >= _BYTES_PER_REQUEST:
            yield from _requests(pending.values())
            pending = {}
            size = 0
    yield from _requests(pending.values())


def _requests(changes: Iterable[Change]) -> Iterator[Request]:
    batches: dict[tuple[str, str], Fields] = {}
    for model, key, kind, value, expires_ms in changes:
        fields = batches.get((model, kind))
        if fields is None:
            lists: Fields = {"pairs": [], "expires_ms": []}
            fields = batches[model, kind] = {"model": model, "kind": kind, **lists}
        fields["pairs"] += (key, value)
        fields["expires_ms"].append(expires_ms)
    return (("load", fields) for fields in batches.values())


def in_parts(keys: Sequence[str]) -> Iterator[Sequence[str]]:
    """Yield keys in parts of limited size, one for each `del` request. There is at least one."""
    for start in range(0, max(len(keys), 1), _KEYS_PER_REQUEST):
        yield keys[start : start + _KEYS_PER_REQUEST]


def deletions(keys: Sequence[str], model: str) -> Iterator[Request]:
    """Yield `del` requests that delete all keys."""
    return (("del", {"model": model, "keys": part}) for part in in_parts(keys))


def as_one_change(requests: Iterable[Request], after: int) -> Iterator[Request]:
    """Mark `load` or `del` requests as one change that begins after a timestamp."""
    return ((op, {**fields, "began": after + 1}) for op, fields in requests)


def listed(parts: Iterable[list[Row]]) -> list[tuple[str, Any]]:
    """Return keys and values of the stream `list`, sorted by key."""
    return [(row.key, unpacked(row.kind, row.value)) for row in latest(parts)]


# --- services ------------------------------------------------------------------------------------


def instances(parts: Iterable[list[Row]], *, only_answers: bool) -> "list[Instance]":
    """Return the instances of the stream `services`, sorted."""
    from scuttled.api.services import Listing  # slow to import

    listing = Listing()
    for rows in parts:
        listing.add(rows)
    return [instance for instance in listing.instances if instance.is_answer or not only_answers]
