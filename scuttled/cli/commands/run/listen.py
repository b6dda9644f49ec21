"""`scuttled on --orders`: the other end of `scuttled run`."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from scuttled.api import runs
from scuttled.cli.context import Invocation
from scuttled.errors import Exit, UsageError
from scuttled.tools.runs.orders import ListenerOptions, OrderFollower


def take_orders(
    invocation: Invocation,
    names: Sequence[str],
    signers: str | None,
    beside: Callable[[str], str | None],
    options: Mapping[str, Any],
) -> None:
    """Listen with the `options` of `on`. `beside` returns a path beside the cursor file."""
    if not (names and invocation.argv):
        raise UsageError("--orders needs a NAME, and -- CMD", hint="scuttled help runs")
    for name in names:
        runs.check_name(name)
    listening = ListenerOptions(
        names=names,
        argv=invocation.argv,
        variables=invocation.variables_for_handler(runs.MODEL, "orders"),
        signers=signers,
        lock_path=beside("run"),
        command_s=options["command_s"],
        count=1 if options["once"] else options["number"] or math.inf,
        for_s=math.inf if options["for_s"] is None else options["for_s"],
        reconnect=not options["no_reconnect"],
    )

    def log(message: str) -> None:
        if not invocation.json:  # the daemon would log that of a rule as a warning
            invocation.note(message)

    code = OrderFollower(invocation, listening, log, invocation.emit_report).follow()
    if options["once"]:
        raise Exit(code)
