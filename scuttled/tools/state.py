"""The one place that answers: may a command use the keys of this node?

The daemon judges its own standing (api/standing). A node that is joining or lost is *blank*: all
keys of its cluster look absent. But a joining node may also be the first of its cluster, which has
to keep working. So a blank state is used with a warning, unless that would destroy something.

It would if a file has data that this node never had. So each file records whose state it was made
from, in the extended attribute `user.scuttled.origin`: "1 cluster", or "1 " and the id of a node
without a cluster's state. The 1 is the format. A file without it, such as that of a package, is
replaced only if the node has something to put in its place.
"""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from typing import Any

from scuttled.api.limits import READY_WAIT_S
from scuttled.api.standing import Readiness, Standing
from scuttled.client.client import Client
from scuttled.errors import TimedOut
from scuttled.tools.caller import Caller

NEVER_HAD = "it has data that this node never had"
_RETRY_S = 0.25  # between two questions to a daemon that is not ready
_ORIGIN_ATTRIBUTE = "user.scuttled.origin"
_OF_CLUSTER = b"1 cluster"


class Need(Enum):
    """What a command needs of the state."""

    ANY = auto()  # it takes what is there, at once
    READY = auto()  # it waits until the daemon is ready, which a joining one is after a while
    CLUSTER = auto()  # the same, and then it fails if the node is blank


def require_state(
    client: Client,
    caller: Caller,
    need: Need,
    *,
    undone: str = "nothing was done",
    wait_s: float | None = None,
    would_lose: Callable[[Readiness], bool] = lambda readiness: False,
) -> Readiness:
    """Return when the state may be used, after a warning if it is not that of the cluster.

    `would_lose` is asked only about a node without its cluster's state. It returns True if a file
    that the command replaces has data that this node never had. Then even ANY waits, and may fail.

    Raises TimedOut with a message that begins with `undone`, at the latest after `wait_s`.
    """

    def is_at_risk() -> bool:
        return not readiness.standing.has_state and would_lose(readiness)

    readiness = read_readiness(client)
    if need is not Need.ANY or is_at_risk():
        deadline_s = time.monotonic() + (wait_s or READY_WAIT_S)
        while not readiness.is_ready and time.monotonic() < deadline_s:
            time.sleep(_RETRY_S)
            readiness = read_readiness(client)
        why = readiness.missing or "it knows of no cluster"
        if not readiness.is_ready:
            raise TimedOut(f"{undone}: the daemon has not caught up: {why}", hint="scuttled status")
        if need is Need.CLUSTER and readiness.standing in (Standing.JOINING, Standing.LOST):
            message = f"{undone}: this node does not know its cluster: {why}"
            raise TimedOut(message, hint="scuttled status")
        if is_at_risk():
            hint = "to use the state of this node, move the file away"
            raise TimedOut(f"{undone}: {NEVER_HAD} ({why})", hint=hint)
    if need is not Need.ANY or not readiness.standing.has_state:
        report_missing(caller, readiness)
    return readiness


def await_write(client: Client, caller: Caller, wait_s: float | None) -> None:
    """Wait until the state may decide a write. Raises TimedOut, or may warn.

    The daemon holds this request as it holds the writes themselves (daemon/control/readiness).
    """
    answer = client.request("model_list", for_write=True, **ready_fields(wait_s))
    if warning := answer.get("warning"):
        caller.warn(warning)


def ready_fields(wait_s: float | None) -> dict[str, Any]:
    """Return the fields that limit how long the daemon holds a write."""
    return {"ready_ms": round(wait_s * 1000)} if wait_s else {}


def read_readiness(client: Client) -> Readiness:
    """Return the verdict of the daemon on its own state."""
    return Readiness.of(client.request("status"))


def report_missing(caller: Caller, readiness: Readiness) -> None:
    """Say that the state is used although the node has not caught up, if that is so."""
    if readiness.missing:
        say = caller.warn if readiness.standing is Standing.LOST else caller.note
        message = "continuing with the state of this node, which has not caught up"
        say(f"{message}: {readiness.missing}")


# --- files that were made from a state ---


class Origin(Enum):
    """Where the data of a file is from, for a node that lacks its cluster's state."""

    NOTHING = auto()  # there is no file, or it has nothing that its replacement lacks
    THIS_NODE = auto()
    ELSEWHERE = auto()  # a state that this node does not hold
    UNKNOWN = auto()


def is_precious(origin: Origin, readiness: Readiness, *, has_data: bool) -> bool:
    """Return True if a node without its cluster's state must not replace a file.

    `has_data` is True if the node holds, or has deleted, any of what the file is made from.
    """
    if origin is Origin.NOTHING or readiness.may_be_last:
        return False
    if readiness.standing is Standing.LOST:
        return True
    if readiness.standing is Standing.ALONE:  # it may be a first machine with a new disk
        return origin is Origin.ELSEWHERE and not has_data
    return origin is Origin.ELSEWHERE or (origin is Origin.UNKNOWN and not has_data)


def read_origin(path: str, client: Client) -> Origin:
    """Return the origin that a file has recorded."""
    value = _read_attribute(path)
    if value == _of_node(client):
        return Origin.THIS_NODE
    if not value.startswith(b"1 "):
        return Origin.UNKNOWN
    # A node without a disk gets a new id at each start, so another id may have been its own.
    if value != _OF_CLUSTER and not client.request("status")["data"]:
        return Origin.UNKNOWN
    return Origin.ELSEWHERE


def record_origin(path: str, client: Client, readiness: Readiness) -> None:
    """Record that a file was made from the daemon's state, if its file system allows that."""
    value = _OF_CLUSTER if readiness.standing.has_state else _of_node(client)
    if os.path.isfile(path) and _read_attribute(path) != value:
        with suppress(OSError, AttributeError):  # AttributeError: it is not Linux
            os.setxattr(path, _ORIGIN_ATTRIBUTE, value)


def _of_node(client: Client) -> bytes:
    return f"1 {client.hello()['node']}".encode()


def _read_attribute(path: str) -> bytes:
    with suppress(OSError, AttributeError):
        return os.getxattr(path, _ORIGIN_ATTRIBUTE)
    return b""
