"""The one place that answers: may a command use the keys of this node?

The daemon judges its own standing (api/standing). A node that is joining or lost is *blank*: all
keys of its cluster look absent. But a joining node may also be the first of its cluster, which has
to keep working. So a blank state is used with a warning, unless that would destroy something.
"""

import time
from collections.abc import Callable
from enum import Enum, auto

from scuttled.api.limits import READY_WAIT_S
from scuttled.api.standing import Readiness, Standing
from scuttled.client.client import Client
from scuttled.errors import TimedOut
from scuttled.tools.caller import Caller

RETRY_S = 0.25  # between two questions to a daemon that is not ready


class Need(Enum):
    """What a command needs of the state."""

    ANY = auto()  # it shows what is there, at once
    READY = auto()  # it waits until the daemon is ready, which a joining one is after a while
    CLUSTER = auto()  # the same, and then it fails if the node is blank
    WRITE = auto()  # the state decides a write, so it waits as the daemon holds such writes


def require_state(
    client: Client,
    caller: Caller,
    need: Need,
    *,
    undone: str = "nothing was done",
    wait_s: float | None = None,
    would_lose: Callable[[Readiness], bool] = lambda readiness: False,
) -> None:
    """Return when the state may be used, after a warning if it is not that of the cluster.

    `would_lose` is asked only about a node without its cluster's state. It returns True if a file
    that the command replaces has data that this node never had.

    Raises TimedOut with a message that begins with `undone`, at the latest after `wait_s`.
    """
    if need is Need.WRITE:
        limit = {"ready_ms": round(wait_s * 1000)} if wait_s else {}
        if warning := client.request("model_list", for_write=True, **limit).get("warning"):
            caller.warn(warning)
        return

    def is_at_risk() -> bool:
        return not readiness.standing.has_state and would_lose(readiness)

    readiness = read_readiness(client)
    if need is not Need.ANY or is_at_risk():
        deadline_s = time.monotonic() + (wait_s or READY_WAIT_S)
        while not readiness.is_ready and time.monotonic() < deadline_s:
            time.sleep(RETRY_S)
            readiness = read_readiness(client)
        is_blank = readiness.standing in (Standing.JOINING, Standing.LOST)
        hint = "scuttled status"
        if not readiness.is_ready:
            raise TimedOut(
                f"{undone}: the daemon has not caught up: {readiness.missing}", hint=hint
            )
        if need is Need.CLUSTER and is_blank:
            message = f"{undone}: this node does not know its cluster: {readiness.missing}"
            raise TimedOut(message, hint=hint)
        if is_at_risk():
            why = readiness.missing or "it knows of no cluster"
            message = f"{undone}: it has data that this node never had: {why}"
            raise TimedOut(message, hint="to use the state of this node, move the file away")
    if need is not Need.ANY or not readiness.standing.has_state:
        report_missing(caller, readiness)


def read_readiness(client: Client) -> Readiness:
    """Return the verdict of the daemon on its own state."""
    return Readiness.of(client.request("status"))


def report_missing(caller: Caller, readiness: Readiness) -> None:
    """Say that the state is used although the node has not caught up, if that is so."""
    if readiness.missing:
        say = caller.warn if readiness.standing is Standing.LOST else caller.note
        message = "continuing with the state of this node, which has not caught up"
        say(f"{message}: {readiness.missing}")
