"""The keys by which `scuttled run` gives orders, and listeners report. Pure.

They are JSON objects in an ordinary map:

    NAME              a `Run`: the targets of the last run, for those who look at it later
    NAME/NODE         a `Report`, written by the listener of that machine
    NAME/NODE/order   an `Order`, written by `run`
    NAME/unstarted    a `Run` that was refused before its first order; the next run deletes it

Any member can write them, so `unpack` checks each field. It ignores unknown ones, so a later
release can add some. tools/runs has the rules of both ends.
"""

import json
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from enum import StrEnum
from hashlib import sha256
from typing import Any, NamedTuple, TypeVar

from scuttled.api.status import MemberRow
from scuttled.errors import UsageError
from scuttled.util.printable import one_line
from scuttled.util.strict_json import read_object

MODEL = "scuttled-runs"
NAMES_MAX = 100  # for which the listeners of one machine take orders
PAYLOAD_BYTES_MAX = 4096
OUTPUT_BYTES_MAX = 1024  # the end of a command's output
ORDER_S = 120.0  # lifetime of an order; twice the difference that clocks may have
PROGRESS_S = 20.0  # interval at which a listener reports that its command still runs
FINGERPRINT_CHARS = 12  # of the SHA-256 of a key, in base64 as ssh-keygen prints it

# What `Report.signers` has in place of fingerprints. A listener of 0.4.0 publishes "".
ANYONE = "anyone"  # orders need no signature
NOBODY = "nobody"  # its file has no usable key
UNLISTED = "unlisted"  # too many keys to publish

_NAME = re.compile(r"\w[\w.:-]{0,63}", re.ASCII)
_COLOR = re.compile(r"\x1b(\[[\d;]*[mK]|\(B)")
_SIGNED_PREFIX = b"scuttled order 1\0"
_NUMBER_MAX = 2**47  # as a time in ms, it still has a date


def is_name(text: str) -> bool:
    return _NAME.fullmatch(text) is not None


def check_name(text: str) -> None:
    """Raise UsageError if a text can't be the name of orders."""
    if not is_name(text):
        allowed = "up to 64 ASCII letters, digits and ._:-"
        raise UsageError(f"invalid name {text!r:.80} for orders (allowed: {allowed})")


def report_key(name: str, node: str) -> str:
    return f"{name}/{node}"


def order_key(name: str, node: str) -> str:
    return f"{name}/{node}/order"


def unstarted_key(name: str) -> str:
    return f"{name}/unstarted"


def is_same_model(one: str, other: str) -> bool:
    """Return False if a run and a listener have each named a model, and not the same one."""
    return not (one and other) or one == other


def digest_of(payload: bytes) -> str:
    return sha256(payload).hexdigest()[:16]


class State(StrEnum):
    """What a run knows about one machine."""

    OK = "ok"
    DONE = "ok before"  # left out by --resume
    FAILED = "failed"
    INTERRUPTED = "interrupted"
    REFUSED = "refused"
    UNKNOWN = "unknown"  # it may have run the command
    RUNNING = "running"
    ORDERED = "ordered"
    WAITING = "waiting"  # for its turn
    READY = "ready"  # in a dry run
    NOT_STARTED = "not started"  # it got no order, and will get none
    SKIPPED = "skipped"  # left out by --skip-down or --except


GOOD = (State.OK, State.DONE, State.SKIPPED)
BAD = (State.FAILED, State.INTERRUPTED, State.REFUSED)
OPEN = (State.UNKNOWN, State.RUNNING, State.ORDERED)  # a result may still come

# Why a listener did not take an order, by code.
REFUSALS = {
    "unsigned": "the order is not signed",
    "signature": "the order is not signed by a key in its file of signers",
    "signers": "its file of signers has no usable key",
    "selector": "its own name and labels do not match --to",
    "model": "its listener has another -m",
    "late": "the order arrived after its deadline; check the clocks",
    "ticket": "its listener has restarted, or has taken another order",
}


# --- the values ---


class Order(NamedTuple):
    """Tells one listener to run its command once."""

    ticket: str = ""  # the listener's, from its report
    run: str = ""  # a random id
    selector: str = ""
    deadline_ms: int = 0
    payload: bytes = b""
    signature: bytes = b""
    model: str = ""  # the -m of the run; not signed, since 0.4.0 has to check the same bytes

    def signed_bytes(self, name: str, node: str) -> bytes:
        """Return what is signed. Each field has its length, so no two orders share these bytes."""
        texts = (name, node, self.ticket, self.run, self.selector, str(self.deadline_ms))
        fields = [*(text.encode() for text in texts), self.payload]
        return _SIGNED_PREFIX + b"".join(len(each).to_bytes(4, "big") + each for each in fields)


class Report(NamedTuple):
    """The state of a listener, and of the last order that it has taken."""

    ticket: str = ""  # "" while it is busy
    run: str = ""
    digest: str = ""  # of the payload
    state: str = ""  # running, ok, failed or interrupted
    code: int = 0  # exit code of the command
    ms: int = 0  # for how long it has run
    output: str = ""  # after a success only if the listener shares that
    signer: str = ""  # the key that signed the order, if the listener checks that
    refused_run: str = ""  # a later run whose order it did not take
    refusal: str = ""  # why, as a key of REFUSALS
    # The options of the listener, as advice for operators. It never decides by these copies.
    signers: str = ""  # fingerprints, separated by spaces
    model: str = ""  # its -m
    restart_ms: int = 0  # for how long it may be away while its command runs

    def answers(self, order: Order) -> bool:
        """Return True if an order was taken or refused by this report, or is none at all."""
        return order.run in ("", self.run, self.refused_run)


class Run(NamedTuple):
    """A run, as its operator saw it at its start, and again at its end."""

    run: str = ""
    payload: str = ""  # its beginning, to be shown
    by: str = ""  # the operator's machine
    began_ms: int = 0
    machines: list[Any] = []  # noqa: RUF012  (node, name and state of each)
    model: str = ""  # its -m
    signer: str = ""  # the fingerprint of the operator's key
    resumable: list[Any] = []  # noqa: RUF012  (earlier runs whose successes --resume may use)
    others: list[Any] = []  # noqa: RUF012  (node and name of earlier targets that it has left out)


class Job(NamedTuple):
    """An order that a listener has taken. It is never replicated, but may be in a local file."""

    name: str = ""
    node: str = ""  # the id under which the operator waits for the result
    run: str = ""
    payload: bytes = b""
    signer: str = ""
    by: str = ""  # the machine that wrote the order
    rev: str = ""
    attempt: int = 0
    ms: int = 0  # for how long it had run
    seen_ms: int = 0  # at this time


V = TypeVar("V", Order, Report, Run, Job)


def pack(value: Order | Report | Run | Job) -> bytes:
    """Return the JSON of a value, without empty fields, and with bytes in hex."""
    fields = {name: field for name, field in value._asdict().items() if field}
    return json.dumps(fields, separators=(",", ":"), default=bytes.hex).encode()


def unpack(kind: type[V], data: bytes | None) -> V:
    """Return the value of a key. One that is missing or invalid has only empty fields."""
    given = read_object(data) if data else {}
    fields = []
    try:
        for name, default in kind._field_defaults.items():
            field = given.get(name, default)
            if isinstance(field, str):
                field.encode()  # raises for half of a surrogate pair
                field = bytes.fromhex(field) if isinstance(default, bytes) else field
            if (
                type(field) is not type(default)
                or (isinstance(field, int) and not 0 <= field < _NUMBER_MAX)
                or (isinstance(field, str | bytes) and len(field) > PAYLOAD_BYTES_MAX)
            ):
                return kind()
            fields.append(field)
    except ValueError:
        return kind()
    return kind._make(fields)


# --- results ---


class Result(NamedTuple):
    """A row in the table of a run."""

    machine: str
    node: str
    state: State
    code: int | None = None
    ms: int | None = None
    output: str = ""  # of the command, or the reason for the state
    signer: str = ""

    def becoming(self, state: State, reason: str = "") -> "Result":
        return self._replace(state=state, output=reason)

    def reported(self, report: Report, run: str) -> "Result | None":
        """Return this row as a report has it, or None if the report is not about `run`."""
        if report.run == run and report.state in (State.OK, State.RUNNING, *BAD):
            state = State(report.state)
            code = report.code if state in (State.OK, State.FAILED) else None
            details = (code, report.ms, report.output, report.signer)
            return Result(self.machine, self.node, state, *details)
        if report.refused_run == run:
            # An earlier listener may have taken the order, on a machine that has lost its state.
            state = State.UNKNOWN if report.refusal == "ticket" else State.REFUSED
            return self.becoming(state, REFUSALS.get(report.refusal, report.refusal))
        return None


def is_up(member: MemberRow) -> bool:
    return member["state"] in ("self", "up", "seen")


def last_run(
    name: str, values: Mapping[str, bytes], members: Iterable[MemberRow]
) -> tuple[Run, list[Result]]:
    """Return the last run of a name and its table, which is empty if there was none.

    `values` has the keys of the model, or those of this name.
    """
    run = unpack(Run, values.get(name))
    reports = {node: unpack(Report, values.get(report_key(name, node))) for node in targets_of(run)}
    return run, results_of(name, run, reports, members)


def targets_of(run: Run) -> dict[str, Result]:
    """Return the table in the record of a run, by node id."""
    results = {}
    for machine in run.machines if run.run else ():
        match machine:
            case [str(node), str(label), str(state)] if state in [*State]:
                results[one_line(node)] = Result(one_line(label), one_line(node), State(state))
    return results


def results_of(
    name: str, run: Run, reports: Mapping[str, Report], members: Iterable[MemberRow]
) -> list[Result]:
    """Return the table of a run, completed by those `reports` that are about it, by node id."""
    results = targets_of(run)
    listening = {each["node"] for each in members if is_up(each) and name in each.get("orders", ())}
    for node, result in results.items():
        result = result.reported(reports.get(node, Report()), run.run) or result
        if result.state is State.WAITING:  # the run goes on, or was killed
            result = result.becoming(State.UNKNOWN, "no report; it may not have had its turn")
        elif result.state is State.RUNNING and node not in listening:
            result = result.becoming(State.UNKNOWN, "it has started, but its listener is gone")
        results[node] = result
    return [*results.values()]


def outcome(results: Iterable[Result]) -> str:
    """Return ok, failed, or incomplete: the run goes on, or was given up."""
    states = {result.state for result in results}
    if states & {*BAD}:
        return "failed"
    return "ok" if states <= {*GOOD} else "incomplete"


def last_line(output: str) -> str:
    """Return the last line that has text, without its colours."""
    return (_COLOR.sub("", output).strip().splitlines() or [""])[-1]


def tally(results: Iterable[Result]) -> str:
    """Return `2 ok, 1 failed, 1 not started`."""
    counts = Counter(result.state for result in results)
    return ", ".join(f"{counts[state]:,} {state}" for state in State if counts[state])
