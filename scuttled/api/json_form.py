"""The JSON form of keys, changes and values, as used by `-j`, by exports and over HTTP. Pure."""

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from scuttled.api.rows import ChangeRow, KeyRow
from scuttled.errors import RemoteProtocolError

if TYPE_CHECKING:
    from scuttled.api.services import Instance

CHANGES = ("set", "del", "expire", "event")  # the other rows describe the state of the stream


def revision(rev: str) -> tuple[str, int]:
    """Return (node id, time in ms since the epoch) of a revision `<timestamp>.<node>.<life>`.

    Raises RemoteProtocolError if it has another form.
    """
    ticks, _, rest = rev.partition(".")
    if not ticks.isdecimal() or not rest:
        raise RemoteProtocolError(
            f"invalid revision {rev!r} from the daemon (expected TIMESTAMP.NODE.LIFE)"
        )
    return rest.partition(".")[0], int(ticks) >> 12


def rfc3339(ms: int) -> str:
    """Return a time as text, like `2026-11-23T02:21:01.123Z`."""
    try:
        when = datetime.fromtimestamp(ms // 1000, UTC)
    except (ValueError, OverflowError, OSError):  # a time far beyond the year 9999
        return f"@{ms}ms"
    return f"{when:%Y-%m-%dT%H:%M:%S}.{ms % 1000:03d}Z"


def update_fields(rev: str, name: str) -> dict[str, Any]:
    """Return the JSON fields that identify an update: its revision, its node and its time."""
    node, ms = revision(rev)
    return {"rev": rev, "node": node, "name": name, "time": rfc3339(ms), "time_ms": ms}


def expiry_fields(expires_ms: int) -> dict[str, Any]:
    """Return the JSON fields for the time at which a key expires, or {} if it never does."""
    return {"expires": rfc3339(expires_ms), "expires_ms": expires_ms} if expires_ms else {}


def instance_fields(instance: "Instance") -> dict[str, Any]:
    """Return the JSON fields of an instance of a service."""
    return {
        "service": instance.name,
        "machine": instance.machine,
        "node": instance.node,
        "address": instance.address,
        "port": instance.port,
        "endpoint": instance.endpoint,
        "state": instance.state,
        "since": rfc3339(instance.since_ms),
        "since_ms": instance.since_ms,
        "answer": instance.is_answer,
        "tags": [*instance.tags],
        "why": instance.why,
        "meta": dict(instance.meta),
    }


def value_fields(kind: str, value: bytes) -> dict[str, Any]:
    """Return the JSON fields of a value: `value`, or `value_b64` for bytes.

    JSON is parsed and marked as such, since a JSON string differs from text. A value that is not
    valid for its kind is returned as bytes.
    """
    if kind == "json":
        parsed = parse_json(value)
        return {"kind": "json", **({"value": parsed[0]} if parsed else _base64(value))}
    if kind == "text":
        try:
            return {"value": value.decode()}
        except UnicodeDecodeError:
            pass
    return _base64(value)


def _base64(value: bytes) -> dict[str, Any]:
    import base64

    return {"value_b64": base64.b64encode(value).decode()}


def parse_json(text: bytes | str) -> tuple[Any] | None:
    """Return (the value,), or None if the text is not JSON or cannot be written again (1e999)."""
    from scuttled.util.strict_json import read_json

    try:
        return (read_json(text),)
    except (ValueError, RecursionError):
        return None


def change_fields(row: ChangeRow, cursor: str) -> dict[str, Any]:
    """Return the JSON object for a change, or for an event of the stream itself."""
    if row.op not in CHANGES:
        extra = {"reason": reason(row)} if row.op == "reset" else {}
        return {"op": row.op, **extra, "cursor": cursor}
    content = {} if row.kind == "deleted" else value_fields(str(row.kind), row.value or b"")
    time_ms = row.time_ms or 0
    metadata = {**update_fields(row.rev, row.name), "time": rfc3339(time_ms), "time_ms": time_ms}
    change = {"op": row.op, "model": row.model, "key": row.key}
    return {**change, **content, **metadata, "cursor": cursor}


def reason(row: ChangeRow) -> str:
    """Return why a stream starts again from the beginning."""
    if isinstance(row.value, bytes):
        return row.value.decode("utf-8", "replace")
    return row.value or ""


def key_fields(row: KeyRow) -> dict[str, Any]:
    """Return the JSON object for a key, without a value if none was requested."""
    content: dict[str, Any] = {}
    if row.kind == "deleted":
        content = {"deleted": True}
    elif row.value is not None:
        content = value_fields(row.kind, row.value)
    metadata = {**update_fields(row.rev, row.name), **expiry_fields(row.expires_ms)}
    return {"key": row.key, **content, **metadata}
