"""Imports into daemons of earlier releases, each recognized by what it lacks.

no "held" in the answer to a staged `load`    it writes each request at once    `Unstaged`
no "types" in its greeting                    its `load` takes only maps        `restore`
no custom type in "types"                     it may know one all the same      `merge_later`
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping

from scuttled.api.verbs import Request
from scuttled.client.client import Client, Fields
from scuttled.tools.backup.import_contents import ImportOptions
from scuttled.tools.backup.import_plan import Step
from scuttled.tools.backup.import_writes import Writes, call_operations, keep_content, read_state
from scuttled.tools.backup.model_states import is_same


class Unstaged:
    """Replaces the transaction for release 0.1.0: keeps all requests until the commit.

    A damaged file still changes nothing, but a commit that fails may have written some keys.
    """

    def __init__(self, client: Client, load_options: Fields) -> None:
        self._client = client
        self._load_options = load_options
        self._requests: list[Request] = []

    def hold(self, requests: Iterable[Request]) -> Iterator[tuple[Fields, Fields]]:
        """Keep the requests. There are no answers."""
        self._requests += requests
        return iter(())

    def commit(self) -> Mapping[str, Mapping[str, int]]:
        """Send the requests, one at a time. Returns the counts of each map."""
        counts: dict[str, Counter[str]] = defaultdict(Counter)
        for op, fields in self._requests:
            model = fields["model"]
            if op == "load":
                keys = fields.pop("delete", [])
                counts[model].update(self._client.request("load", **fields, **self._load_options))
                if keys and not self._load_options["dry_run"]:
                    self._client.request("del", model=model, keys=keys)
                counts[model]["deleted"] += len(keys)
            elif fields.get("operation") == "emit":  # it does not accept the name of the entry
                self._client.request(op, **{**fields, "args": fields["args"][:2]})
            else:
                self._client.request(op, **fields)
        return counts


def restore(client: Client, step: Step) -> Writes:
    """Give a model of a built-in type the content that it has in the file, by its operations."""
    data_type, state = step.part.data_type, step.part.state
    present = read_state(client, step)
    if present and is_same(data_type, present[0], state):
        return keep_content(step)
    if present and data_type == "counter":
        return call_operations(step, state - present[0], drops=False)
    return call_operations(step, state, drops=bool(step.existing_size))


def merge_later(client: Client, step: Step, options: ImportOptions) -> Fields:
    """Merge a model of a custom type in one request, and return the counts.

    Raises Refused, UsageError or DataError if the daemon rejects it.
    """
    fields: Fields = {"model": step.model, "type": step.part.data_type, "dry_run": options.dry_run}
    return client.request("merge", **fields, replace=options.replaces, **step.part.state)
