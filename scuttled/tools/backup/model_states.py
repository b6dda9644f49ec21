"""Models in an export that are not maps: what their line holds, and how they are restored.

A model of a type in WITH_STATE is exported as its state, as `get` with `exact` returns it. It is
restored only if it is empty or replaced: merging a log or a counter into itself would count
everything twice. Earlier releases read only the state, and ignore the other fields.

    {"v":1,"model":"seen","type":"set","state":["a"]}
    {"v":1,"model":"audit","type":"log","keep_ms":4000,"state":["a"],
     "entries":[{"entry":"1a20...","expires_ms":1795400000000}]}

A model of any other type, as one from `serve --types`, is exported by its updates, since only a
daemon that has the type knows what they mean.

    {"v":1,"model":"best","type":"longest","updates":[["aGVsbG8=",7353964380160001,"0a1b.1"]],
     "clock":{"0a1b.1":7353964380160001}}

A new or replaced model gets the options of the file. If the file or the daemon is from an earlier
release, entries get the whole `--keep` again. `--dry-run` counts updates, which may be more than
the elements that change.
"""

from collections.abc import Iterator
from hashlib import sha256
from typing import Any

from scuttled.api.json_form import parse_json, value_fields
from scuttled.util.formatting import from_base64
from scuttled.util.strict_json import dump_json, is_same_json

TIME_MAX = 2**63 - 1
WITH_STATE = ("value", "log", "events", "set", "counter", "doc", "sequence")
WITH_KEEP = ("log", "events")

_INSERT_BATCH = 200  # values that one call inserts into a sequence

Fields = dict[str, Any]


# --- types with a state ---


def is_restorable(data_type: str, state: Any) -> bool:
    """Return True if `state` is a valid state of a model of that type."""
    match data_type, state:
        case "value", _:
            return True
        case "log" | "set" | "sequence", list():
            return True
        case "counter", int():
            return type(state) is int  # to Python, True is an int, too
        case "events", list():
            events = [event for event in state if isinstance(event, dict) and "payload" in event]
            named = [event for event in events if isinstance(event.get("name"), str)]
            return len(named) == len(state)
        case "doc", dict():
            return all(isinstance(fields, dict) for fields in state.values())
    return False


def restore_calls(data_type: str, state: Any) -> Iterator[tuple[str, list[Any]]]:
    """Yield the operations, with their arguments, that give an empty model this state."""
    match data_type:
        case "value" if state is not None:
            yield "set", [state]
        case "counter" if state:
            yield "add", [state]
        case "log":
            yield from (("append", [entry]) for entry in state)
        case "set":
            yield from (("add", [element]) for element in state)
        case "doc":
            yield from (("put", [row, fields]) for row, fields in state.items())
        case "sequence":
            for start in range(0, len(state), _INSERT_BATCH):
                yield "insert", [start, state[start : start + _INSERT_BATCH]]
        case "events":
            # Events keep the name of their entry, so that listeners skip those they have processed.
            # An export of the first release has no names: make up the same ones at each import.
            for number, event in enumerate(state, 1):
                args = [event["name"], event["payload"]]
                author = sha256(dump_json(args).encode()).hexdigest()[:24]
                yield "emit", [*args, event.get("entry") or f"{number:016x}{author}"]


def state_of(data_type: str, kind: str, value: bytes) -> Any:
    """Return the state in the form of an export, from what `get` returned (models/payload.py)."""
    parsed = parse_json(value) if kind == "json" else None
    if data_type != "value" and parsed is not None:
        return parsed[0]
    if parsed is not None and not isinstance(parsed[0], str) and not _is_wrapped(parsed[0]):
        return parsed[0]
    wrapped = value_fields(kind, value)
    return wrapped["value"] if set(wrapped) == {"value"} else wrapped


def plain_state(data_type: str, state: Any) -> Any:
    """Return a state with values as operations take them: bytes as text with surrogate escapes."""
    match data_type:
        case "value":
            return _unwrap(state)
        case "log" | "sequence":
            return [_unwrap(value) for value in state]
        case "events":
            return [{**event, "payload": _unwrap(event["payload"])} for event in state]
        case "doc":
            return {
                row: {field: _unwrap(value) for field, value in fields.items()}
                for row, fields in state.items()
            }
    return state  # sets and counters hold their elements without a wrapper


def _is_wrapped(value: object) -> bool:
    """Return True if `value` has the form of the wrapper that `value_fields` creates."""
    return isinstance(value, dict) and ("value_b64" in value or {"kind", "value"} <= value.keys())


def _unwrap(value: Any) -> Any:
    """Return the value inside a wrapper; any other value unchanged."""
    if not _is_wrapped(value):
        return value
    if "value" in value:
        # Any other kind is a value itself: an older `export` got it from a newer daemon.
        return value["value"] if value.get("kind") == "json" else value
    try:
        data = from_base64(value["value_b64"])
    except (ValueError, TypeError):
        return value  # no export contains this, so it is kept as it is
    return data.decode("utf-8", "surrogateescape")


def is_same(data_type: str, first: Any, second: Any) -> bool:
    """Return True if both states are equal, whatever the order of names in their objects.

    Entries of events are not compared, since exports of earlier releases have no names for them.
    """
    if data_type == "events":
        first, second = ([[e["name"], e["payload"]] for e in state] for state in (first, second))
    return is_same_json(first, second)


# --- other types ---


def parse_updates(fields: Fields) -> Fields | None:
    """Return updates and clock from the line of a model, as `merge` takes them; None if invalid."""
    updates = fields.get("updates")
    clock = fields.get("clock")
    if not isinstance(updates, list) or not isinstance(clock, dict):
        return None
    decoded = []
    for update in updates:
        match update:
            case [str(change), int(time), str(source)] if is_time(time):
                try:
                    decoded.append([from_base64(change), time, source])
                except ValueError:
                    return None
            case _:
                return None
    return {"updates": decoded, "clock": clock} if all(map(is_time, clock.values())) else None


def is_time(value: object) -> bool:
    return type(value) is int and 0 <= value <= TIME_MAX
