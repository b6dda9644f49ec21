"""`scuttled run --show`: the results of one run, or a list of runs."""

import time

from scuttled.api import runs
from scuttled.cli.commands.run.table import ResultTable
from scuttled.cli.context import Invocation
from scuttled.errors import Exit, Refused
from scuttled.tools.runs.records import PastRun
from scuttled.tools.runs.rollout import exit_code
from scuttled.tools.runs.runner import has_refusal, read_past_runs
from scuttled.util.formatting import clock_time

_ID_CHARS = 8  # of a run, in the table


def show_runs(invocation: Invocation, name: str, run_id: str | None, *, earlier: bool) -> None:
    """Show the last run with this id and model, and raise Exit with its code; or list all."""

    def fits(past: PastRun) -> bool:
        if run_id is not None:
            return past.record.run.startswith(run_id)
        return runs.is_same_model(invocation.named_model, past.record.model)

    with invocation.connect() as client:
        found = [*filter(fits, read_past_runs(client, invocation, name, earlier=earlier))]
        if not (found or earlier) and (run_id or invocation.named_model):
            found = [*filter(fits, read_past_runs(client, invocation, name, earlier=True))]
        if found and not (run_id or earlier) and has_refusal(client, name, invocation.named_model):
            invocation.warn("the last try was refused and started nothing; this is an earlier run")
    if not found:
        which = f" with -m {invocation.named_model}" if invocation.named_model else ""
        which = f" with the id {run_id!r:.40}" if run_id else which
        raise Refused(f"this machine knows no run of {name!r}{which}")
    if earlier:
        _list(invocation, name, found)
        return
    record, results = found[0]
    if run_id and len(found) > 1:
        message = f"several runs have an id that begins with {run_id!r}"
        raise Refused(message, hint=f"scuttled run {name} --show --earlier")
    what = f"{name} {record.payload}".strip() + (f" (-m {record.model})" if record.model else "")
    verdict = f"{what}, begun {_time(record.began_ms)} on {record.by}"
    ResultTable(invocation, name, record.run).finish(results, verdict)
    raise Exit(exit_code(results))


def _list(invocation: Invocation, name: str, found: list[PastRun]) -> None:
    rows = [
        {
            "name": name,
            "run": past.record.run,
            "began_ms": past.record.began_ms,
            "by": past.record.by,
            "payload": past.record.payload,
            "signer": past.signer,
            "state": runs.outcome(past.results),
            "tally": runs.tally(past.results),
            "model": past.record.model,
        }
        for past in found
    ]
    invocation.show(
        rows,
        {
            "ID": lambda row: row["run"][:_ID_CHARS],
            "BEGUN": lambda row: _time(row["began_ms"]),
            "ON": "by",
            "PAYLOAD": "payload",
            "OUTCOME": "tally",
            "SIGNER": "signer",
        },
        "run began_ms by payload signer state tally model",
        unknown="-",
    )


def _time(ms: int) -> str:
    return clock_time(ms, int(time.time() * 1000)).partition(".")[0]
