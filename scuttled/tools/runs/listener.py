"""Decides which orders a machine carries out, and what it reports.

A *ticket* is a random number that a listener keeps only in memory, and publishes while it is idle.
An order counts only if it names the current ticket, which it uses up. So an old order never runs
again, whether an import, a merge or a restart brings it back. That needs neither disk nor clock.

The decision trusts nothing that was replicated: keys come from a local file, and name and labels
from the daemon's own configuration. Other members can lose an order, but never make a signed one.

A listener may allow its command to restart it. It then keeps the order that it has taken in a local
file, from which the next listener repeats it. No key can cause such a repeat.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from scuttled.api import runs
from scuttled.api.labels import selects
from scuttled.api.runs import Job, Order, Report, State, digest_of, last_line

REFUSED_MAX = 1000  # runs that are remembered as refused
PUBLISHED_MAX = 50  # fingerprints in a report

# By the name of each key, which ends with its fingerprint,
# a function that checks a signature and the signed bytes.
Signers = Mapping[str, Callable[[bytes, bytes], bool]]


def published(signers: Signers | None) -> str:
    """Return `Report.signers`."""
    if signers is None:
        return runs.ANYONE
    fingerprints = sorted({name[-runs.FINGERPRINT_CHARS :] for name in signers})
    if len(fingerprints) > PUBLISHED_MAX:
        return runs.UNLISTED
    return " ".join(fingerprints) or runs.NOBODY


class Machine(NamedTuple):
    """This machine, according to its own daemon."""

    name: str
    node: str
    labels: Sequence[str]


class Listener:
    """The listener for one name."""

    def __init__(
        self,
        name: str,
        found: Report,
        new_ticket: Callable[[], str],
        *,
        model: str = "",
        shares_output: bool = False,
    ) -> None:
        """`found` is the report of the listener before this one, whose command has ended."""
        self.name = name
        self._new_ticket = new_ticket
        self._model = model
        self._shares_output = shares_output
        self._finished_run = "" if found.state == State.RUNNING else found.run
        self.signer = ""  # of the last order that it has taken or refused, if that key is listed
        if found.state == State.RUNNING:
            reason = "its listener ended first; the command may have finished"
            found = found._replace(state=State.INTERRUPTED, output=reason)
        # The caller writes this whenever the key differs, as after an import or a drop.
        self.report = found._replace(ticket=new_ticket())
        # A refusal leaves the ticket valid, or any member could spoil the orders of others. So
        # these runs are remembered: the operator relies on the refusal, even if its cause ends.
        self._refused: dict[str, str] = {}
        # Describes the last result unless that was `ok`, also while the next command runs.
        self.failure = self._describe_failure()

    def take(self, order: Order, machine: Machine, signers: Signers | None, wall_ms: int) -> bool:
        """Return True if the command is to run for this order. Otherwise the report says why not.

        Without `signers`, orders need no signature.
        """
        if self.report.answers(order):
            return False
        signed = order.signed_bytes(self.name, machine.node)
        keys = (
            key for key, is_valid in (signers or {}).items() if is_valid(order.signature, signed)
        )
        self.signer = signer = next(keys, "")
        if not order.ticket or order.ticket != self.report.ticket:
            refusal = "ticket"
        elif order.run in self._refused:
            refusal = self._refused[order.run]
        elif signers is not None and not signer:
            refusal = "signers" if not signers else "signature" if order.signature else "unsigned"
        elif not selects(order.selector, *machine):
            refusal = "selector"
        elif not runs.is_same_model(order.model, self._model):
            refusal = "model"
        elif wall_ms >= order.deadline_ms:
            refusal = "late"
        else:
            digest = digest_of(order.payload)
            self.report = Report("", order.run, digest, State.RUNNING, signer=signer)
            return True
        if len(self._refused) >= REFUSED_MAX:
            self._renew_ticket()
        self._refused[order.run] = refusal
        self.report = self.report._replace(refused_run=order.run, refusal=refusal)
        return False

    def take_again(self, job: Job, wall_ms: int, within_ms: int, attempts_max: int) -> bool:
        """Return True if the command is to run again for the job of the listener before this one.

        Otherwise the report has its result.
        """
        if job.run == self._finished_run:  # the file is from a restored disk
            return False
        digest = digest_of(job.payload)
        self.report = Report("", job.run, digest, State.RUNNING, ms=job.ms, signer=job.signer)
        if job.attempt >= attempts_max:
            reason = f"its listener ended during each of {job.attempt} attempts"
        elif wall_ms - job.seen_ms > within_ms:
            reason = "its listener came back too late for --restart-within"
        else:
            self.failure = ""
            return True
        self.finish(State.INTERRUPTED, 0, reason)
        return False

    def note_progress(self, ms: int) -> None:
        """Record for how long the command has run."""
        self.report = self.report._replace(ms=ms)

    def finish(self, state: State, code: int, output: str) -> None:
        """Record the end of the command, and accept orders again."""
        output = "" if state is State.OK and not self._shares_output else output
        self.report = self.report._replace(state=state, code=code, output=output)
        self.failure = self._describe_failure()
        self._renew_ticket()

    def _describe_failure(self) -> str:
        report = self.report
        if report.state == State.FAILED:
            return f"run {self.name} failed with {report.code}: {last_line(report.output):.200}"
        return f"run {self.name} was interrupted" if report.state == State.INTERRUPTED else ""

    def _renew_ticket(self) -> None:
        self.report = self.report._replace(ticket=self._new_ticket())
        self._refused.clear()
