"""Turns the plan for one model into requests.

A model that is not a map gets only the changes that it lacks, so its content is read here.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

from scuttled.api.verbs import Request, in_parts
from scuttled.client.client import Client
from scuttled.core.replica.change import DELETED
from scuttled.errors import DataError
from scuttled.tools.backup.import_plan import Step
from scuttled.tools.backup.model_states import WITH_STATE, is_same, plain_state, restore_calls

REQUEST_ITEMS = 500  # changes or updates in one request
_REQUEST_BYTES = 256 << 10

T = TypeVar("T")


class Writes(NamedTuple):
    """The requests for one model."""

    requests: list[Request]
    counts: Mapping[str, int] = {}  # what the daemon's answer to them will not count


def finish_map(step: Step) -> Writes:
    """Delete the surplus keys of a map, create it if it is missing, and set its TTL."""
    fields = {"model": step.model, "pairs": []}
    deletions = [("load", {**fields, "delete": keys}) for keys in in_parts(step.surplus)]
    return Writes([*deletions, _creation(step)] if step.lifetime else [*deletions])


def merge_updates(step: Step) -> Writes:
    """Pass its updates to a model of a custom type without slots."""
    state = step.part.state
    fields = {"model": step.model, "type": step.part.data_type, "updates": [], "clock": {}}
    batches = _in_requests(state["updates"], lambda update: len(update[0]))
    requests = [("merge", {**fields, "updates": batch}) for batch in batches]
    # The clock comes last, since it covers the updates.
    return Writes([*requests, ("merge", {**fields, "clock": state["clock"]})])


def restore(client: Client, step: Step) -> Writes:
    """Give a model that is not a map the content that it has in the file."""
    from scuttled.tools.backup import model_changes

    def present_updates() -> model_changes.Rows:
        return model_changes.read_updates(client, step.model)[0] if step.existing_size else ()

    section = step.part.section
    assert section is not None
    data_type, state = section.data_type, section.state
    if data_type not in WITH_STATE:
        changes = [change for change, *_ in state["updates"]]
        needed = model_changes.replacing(changes, present_updates(), is_ordered=True)
        return Writes(_loads(step, needed))
    if section.entries is not None:
        changes = section.entries
    elif (present := read_state(client, step)) and is_same(data_type, present[0], state):
        return keep_content(step)
    elif data_type == "counter":
        needed = model_changes.counter_changes(state, present_updates())
        return Writes([*_loads(step, needed), _creation(step)])
    elif data_type in ("set", "doc", "sequence"):
        changes = model_changes.state_changes(data_type, state)
    else:  # it is small: a value, or a log or events that an earlier release has exported
        return call_operations(step, state, drops=bool(step.existing_size))
    needed = model_changes.replacing(changes, present_updates(), is_ordered=False)
    left = len(changes) - sum(change[0] != DELETED for change in needed)
    return Writes([*_loads(step, needed), _creation(step)], {"left": left})


def read_state(client: Client, step: Step) -> tuple[Any] | None:
    """Return the state of a model in a tuple, or None if it is empty or can't be read."""
    from scuttled.tools.backup import model_changes

    data_type = step.part.data_type
    if step.existing_size:
        with suppress(DataError):  # too large for a daemon of an earlier release
            line, _ = model_changes.read_line(client, step.model, data_type)
            return (plain_state(data_type, line["state"]),)
    return None


def keep_content(step: Step) -> Writes:
    """Set only the options of a model whose content equals that of the file."""
    return Writes([_creation(step)], {"left": step.existing_size or 0})


def call_operations(step: Step, state: Any, *, drops: bool) -> Writes:
    """Add `state` to a model by the operations of its type. With `drops`, drop the model first."""
    section = step.part.section
    assert section is not None
    calls = [*restore_calls(section.data_type, state)]
    if section.data_type == "value" and section.earlier:
        calls = [("set", [value]) for value in (*section.earlier, state)]
    requests: list[Request] = [("model_drop", {"model": step.model})] if drops else []
    requests.append(_creation(step))
    requests += [("call", {"model": step.model, "operation": op, "args": a}) for op, a in calls]
    deleted = (step.existing_size or 0) if drops else 0
    return Writes(requests, {"count": len(calls), "deleted": deleted})


def _creation(step: Step) -> Request:
    """Return the request that creates a model if it is missing, and sets its lifetime."""
    lifetime = {step.lifetime.option: step.lifetime.ms} if step.lifetime else {}
    return "model_create", {"model": step.model, "type": step.part.data_type, **lifetime}


def _loads(step: Step, changes: list[bytes]) -> list[Request]:
    """Return the requests that write changes to a model that is not a map."""
    fields = {"model": step.model, "type": step.part.data_type, "pairs": []}
    return [("load", {**fields, "changes": batch}) for batch in _in_requests(changes, len)]


def _in_requests(items: Iterable[T], size: Callable[[T], int]) -> Iterator[list[T]]:
    """Yield `items` in lists that fit into one request. There is at least one."""
    batch: list[T] = []
    total = 0
    for item in items:
        if len(batch) >= REQUEST_ITEMS or total >= _REQUEST_BYTES:
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += size(item)
    yield batch
