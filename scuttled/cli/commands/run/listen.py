"""`scuttled on --orders`: the other end of `scuttled run`."""

import math
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from scuttled.api import runs
from scuttled.cli.context import Invocation
from scuttled.errors import Exit, UsageError
from scuttled.tools.runs.orders import ListenerOptions, OrderFollower
from scuttled.tools.signals import stdout_fd
from scuttled.util.printable import one_line
from scuttled.util.units import format_duration
from scuttled.util.variables import RULE_VARIABLE

RESTART_S_MAX = 86400.0


class OrderOptions(NamedTuple):
    """The options of `on` that need --orders."""

    signers: str | None
    restart_s: float | None
    shares_output: bool


def take_orders(
    invocation: Invocation,
    names: Sequence[str],
    orders: OrderOptions,
    beside: Callable[[str], str | None],
    options: Mapping[str, Any],
) -> None:
    """Listen with the `options` of `on`. `beside` returns a path beside the cursor file."""
    if not (names and invocation.argv):
        raise UsageError("--orders needs a NAME, and -- CMD", hint="scuttled help runs")
    for name in names:
        runs.check_name(name)
    job_path = beside("order")
    if orders.restart_s and job_path is None:
        message = "--restart-within needs a --cursor-file in a folder that outlasts the restart"
        raise UsageError(message, hint="scuttled help reboot")
    if orders.restart_s and orders.restart_s > RESTART_S_MAX:
        maximum = format_duration(RESTART_S_MAX)
        raise UsageError(f"--restart-within is too long (maximum: {maximum})")
    is_rule = bool(invocation.environ.get(RULE_VARIABLE))
    listening = ListenerOptions(
        names=names,
        argv=invocation.argv,
        variables=invocation.variables_for_handler(runs.MODEL, "orders"),
        signers=orders.signers,
        lock_path=beside("run"),
        command_s=options["command_s"],
        count=1 if options["once"] else options["number"] or math.inf,
        for_s=math.inf if options["for_s"] is None else options["for_s"],
        reconnect=not options["no_reconnect"],
        model="" if is_rule else invocation.named_model,
        shares_output=orders.shares_output,
        restart_s=orders.restart_s or 0,
        job_path=job_path,
    )

    def log(message: str) -> None:
        if is_rule:  # the daemon logs standard output, and takes standard error for warnings
            with suppress(OSError):
                os.write(stdout_fd(), f"{one_line(message)}\n".encode(errors="replace"))
        elif emit := invocation.emit_report:
            emit({"run": invocation.argv, "result": "order", "message": message})
        else:
            invocation.note(message)

    code = OrderFollower(invocation, listening, log, invocation.emit_report).follow()
    if options["once"]:
        raise Exit(code)
