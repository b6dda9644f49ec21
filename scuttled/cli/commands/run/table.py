"""Shows the results of a run: a live table for people, a line for each change for programs."""

import shutil
from collections import Counter
from collections.abc import Collection
from time import monotonic

from scuttled.api.runs import BAD, Result, State, last_line, tally
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.util.units import counted, format_duration

LISTED_MAX = 20  # with more machines, those that need no attention are only counted

_UNREMARKABLE = (State.OK, State.DONE, State.WAITING, State.NOT_STARTED)
_STYLES = {State.OK: "32", State.UNKNOWN: "33", State.SKIPPED: "33", **dict.fromkeys(BAD, "31")}


class ResultTable:
    """The output of one `scuttled run`."""

    def __init__(self, invocation: Invocation, name: str, run: str) -> None:
        self._invocation = invocation
        self._fields = {"name": name, "run": run}
        self._is_live = output.is_tty() and invocation.environ.get("TERM") != "dumb"
        self._drawn = ""  # the live table that is on the terminal
        self._began_s: dict[str, float] = {}  # when each node was first seen running
        self._written: dict[str, State] = {}  # the state in the last line about each node

    def update(self, results: Collection[Result]) -> None:
        """Show the state of a run that goes on."""
        if self._invocation.form != "table":
            self._write_changes(results)
        elif self._is_live:
            results = [*map(self._with_time_so_far, results)]
            # Lines that have wrapped, or have left the screen, could not be replaced.
            columns, height = shutil.get_terminal_size()
            lines = self._table(results, lists_all=False).splitlines()[: max(height - 2, 0)]
            text = "\n".join([*lines, output.cut(tally(results), columns), ""])
            if text != self._drawn:
                self._replace(text)
        output.flush()

    def _with_time_so_far(self, result: Result) -> Result:
        if result.state is not State.RUNNING:
            return result
        began_s = self._began_s.setdefault(result.node, monotonic())
        return result._replace(ms=int(monotonic() - began_s) * 1000)

    def clear(self) -> None:
        """Remove the live table, so that a message can take its place."""
        self._replace("")
        output.flush()

    def finish(self, results: Collection[Result], verdict: str, *, lists_all: bool = False) -> None:
        """Show the final state, and a line that begins with `verdict`."""
        invocation, summary = self._invocation, f"{verdict}: {tally(results)}"
        if invocation.form != "table":
            self._write_changes(results)
            output.flush()
            if not invocation.json:
                invocation.say(summary)
            return
        self.clear()
        output.write(self._table(results, lists_all=lists_all or invocation.verbose > 0))
        for result in results if invocation.verbose else ():
            for line in result.output.splitlines() if result.state in (State.OK, *BAD) else ():
                output.line(f"{result.machine}: {line.expandtabs()}")
        for signer, count in Counter(each.signer for each in results if each.signer).items():
            sentence = f"signed by {signer}, checked on {counted(count, 'machine')}"
            output.write(output.hanging("", sentence, 0))
        output.write(output.hanging("", summary, 0))
        output.flush()

    def _replace(self, text: str) -> None:
        lines = self._drawn.count("\n")
        output.write(f"\x1b[{lines}F\x1b[J{text}" if lines else text)
        self._drawn = text

    def _write_changes(self, results: Collection[Result]) -> None:
        for result in results:
            if self._written.get(result.node) is not result.state:
                self._written[result.node] = result.state
                if self._invocation.json:
                    output.emit({**self._fields, **result._asdict()})
                else:
                    output.write(output.plain_line(result, "-"))

    def _table(self, results: Collection[Result], *, lists_all: bool) -> str:
        if len(results) > LISTED_MAX and not lists_all:
            results = [each for each in results if each.output or each.state not in _UNREMARKABLE]
            results.sort(key=lambda each: each.state not in BAD)
        rows, styles = [], {}
        for result in results:
            state = f"{result.state} ({result.code})" if result.code else result.state
            time = format_duration(result.ms / 1000) if result.ms else ""
            machine = self._invocation.label(result.machine, result.node)
            rows.append([machine, state, time, last_line(result.output)])
            styles[state] = _STYLES.get(result.state, "")
        if not rows:
            return ""
        header = ("MACHINE", "STATE", "TIME", "OUTPUT")
        colors = styles if self._invocation.colored else None
        return output.table(header, rows, columns=output.width(), styles=colors)
