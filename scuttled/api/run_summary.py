"""The last run of each name, as `top` and the web page show it. Pure."""

from collections.abc import Iterable
from typing import Any, NamedTuple

from scuttled.api.rows import latest
from scuttled.api.runs import BAD, Result, State, is_name, last_run, outcome, tally
from scuttled.api.status import MemberRow


class RunSummary(NamedTuple):
    name: str
    run: str
    payload: str
    by: str
    began_ms: int
    state: str  # ok, failed, or incomplete: it goes on, or was given up
    tally: str
    attention: list[Result]  # the machines that need it, failures first


def summaries(parts: Iterable[list[list[Any]]], members: list[MemberRow]) -> list[RunSummary]:
    """Return the last runs, sorted by name. `parts` are those of a `list` of their model."""
    values = {row.key: row.value or b"" for row in latest(parts)}
    found = []
    for name in filter(is_name, values):
        run, results = last_run(name, values, members)
        if not results:
            continue
        failed = [each for each in results if each.state in BAD]
        missing = [each for each in results if each.state in (State.UNKNOWN, State.SKIPPED)]
        origin = (run.run, run.payload, run.by, run.began_ms)
        found.append(RunSummary(name, *origin, outcome(results), tally(results), failed + missing))
    return found
