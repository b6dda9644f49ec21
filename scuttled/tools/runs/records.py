"""What the records of earlier runs mean for a new one, and for `--show`. Pure.

A payload does not identify a run: `main` is another release each day. So a success counts for
`--resume` only under the id of its run. Each record hands on the ids that still count, and a run
without `--resume` ends those of its payload. A record also hands on the machines that were targets
before, so that none drops out unnoticed.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from scuttled.api import runs
from scuttled.api.runs import Report, Result, Run, State
from scuttled.api.status import MemberRow
from scuttled.util.printable import one_line

RESUMABLE_MAX = 100  # runs that a record hands on


def latest_records(current: Run, replaced: Iterable[Run]) -> list[Run]:
    """Return the records that may be that of the last run.

    An import, a drop or a merge can replace it by an older one. Only clocks tell which is older, so
    both are kept, and the callers assume the worse.
    """
    newest = max([current, *replaced], key=lambda record: record.began_ms)
    records = [current] if newest.run == current.run else [current, newest]
    return [record for record in records if record.run]


def resumable_runs(records: Sequence[Run], unstarted: Run) -> set[str]:
    """Return the runs whose successes count according to all records."""
    sets = [{record.run, *_texts(record.resumable)} for record in records]
    if unstarted.run:
        sets.append({*_texts(unstarted.resumable)})
    return set.intersection(*sets) if records else set()


def earlier_targets(records: Iterable[Run]) -> dict[str, str]:
    """Return the name of each machine that these runs had as a target, or have handed on, by id."""
    names = {}
    for record in records:
        for other in record.others:
            match other:
                case [str(node), str(name)]:
                    names[one_line(node)] = one_line(name)
        names |= {node: result.machine for node, result in runs.targets_of(record).items()}
    return names


def _texts(values: Iterable[object]) -> list[str]:
    return [value for value in values if isinstance(value, str)]


class PastRun(NamedTuple):
    record: Run
    results: list[Result]

    @property
    def signer(self) -> str:
        """The key that listeners have checked, or else the one that the operator has named."""
        if checked := next((result.signer for result in self.results if result.signer), ""):
            return checked
        return f"SHA256:{self.record.signer} (not checked)" if self.record.signer else ""


def past_runs(
    name: str, versions: Iterable[tuple[str, bytes]], members: Sequence[MemberRow]
) -> list[PastRun]:
    """Return the runs of a name, the last one first. `versions` of its keys are in that order."""
    records: dict[str, Run] = {}
    reports: dict[str, dict[str, Report]] = {}  # by run and node id
    latest: dict[str, str] = {}  # by node id, the run of its last report
    for key, value in versions:
        if key == name:
            record = runs.unpack(Run, value)
            records.setdefault(record.run, record)
        elif key.count("/") == 1:
            report, node = runs.unpack(Report, value), key.partition("/")[2]
            if latest.setdefault(node, report.run) != report.run and report.state == State.RUNNING:
                report = report._replace(run="")  # it has ended, and its result is not known here
            for run in (report.run, report.refused_run):
                reports.setdefault(run, {}).setdefault(node, report)
    found = []
    for run, record in records.items():
        results = runs.results_of(name, record, reports.get(run, {}), members)
        if results:
            found.append(PastRun(record, results))
    return found
