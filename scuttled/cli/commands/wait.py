"""`scuttled wait`: blocks until the daemon, its peers or a key are in the wanted state."""

import math
import os
import sys
import time
from typing import cast

from scuttled.api.patterns import is_pattern, split_at_equals
from scuttled.api.status import StatusFields
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import command, option
from scuttled.client.client import TIMEOUT_S, Client
from scuttled.errors import TimedOut, UsageError
from scuttled.tools.reconnecting import Attempts
from scuttled.util.backoff import Backoff
from scuttled.util.units import format_duration

_RETRY_S = 0.05  # there is no notification when a socket appears, so it is polled
_PROGRESS_S = 0.5  # between two updates of the progress
_GRACE_S = 1.0  # extra time for the daemon to report a timeout, and what is missing


@command("wait")
def wait(
    invocation: Invocation,
    up: bool = option("--up", "Until the daemon answers."),
    peers: int | None = option("--peers N", "Until N peers are up.", range(1 << 63)),
    synced: bool = option("--synced", "Until all peers and members have the same data."),
    key: str | None = option(
        "--key K[=V]", "Until a key matches K, with value V if given.", complete="conditions"
    ),
) -> None:
    r"""Wait until all given conditions hold.

    K is a key, a prefix (svc/) or a glob ('db?/*'), and ends at the first =. If a key is named
    exactly like K, only that one counts. A backslash makes one of * ? / \ = - literal: --key
    'a\=b=1' is the key a=b with the value 1.

    There is no time limit unless --timeout (or SCUTTLED_TIMEOUT) is given. Here it applies to the
    whole command, and the exit code is 75 when it expires. If the daemon restarts, `wait` waits for
    it. Only with --up may it be missing at the start. On a terminal, --synced shows how far a
    catch-up has come.

    Examples:
        scuttled wait --up --timeout 10s
        scuttled wait --peers 2 --synced --timeout 1m
        scuttled set svc/web ready && scuttled wait --key svc/web=ready
    """
    conditions: dict[str, object] = {}
    if peers:
        conditions["peers"] = peers
    if synced:
        conditions["synced"] = True
    if key is not None:
        name, value = split_at_equals(key)
        conditions |= {"model": invocation.model, "key": name}
        pattern = key if value is None else key.removesuffix(f"={value}")
        if name and is_pattern(pattern):
            conditions["pattern"] = pattern
        if value is not None:
            conditions["value"] = os.fsencode(value)
    if not (up or conditions or peers == 0):
        raise UsageError("missing condition (--up, --peers, --synced or --key)")
    limit_s = (invocation.wait_s(0) or None) if conditions else invocation.timeout_s
    try:
        _wait_with_retries(invocation, conditions, limit_s, awaits_daemon=up)
    except TimedOut as error:
        if limit_s is None:
            raise  # the daemon is there but hangs
        message = f"timed out after {format_duration(limit_s)}: {error.message}"
        raise TimedOut(message, hint=error.hint) from None
    if invocation.json:
        output.emit({"ok": True})


def _wait_with_retries(
    invocation: Invocation,
    conditions: dict[str, object],
    limit_s: float | None,
    *,
    awaits_daemon: bool,
) -> None:
    """Wait for the conditions, on as many connections as it takes.

    A daemon that is missing from the start is an error unless `awaits_daemon`. Raises TimedOut.
    """
    deadline = math.inf if limit_s is None else time.monotonic() + limit_s
    attempts = Attempts(
        invocation,
        None,
        until=deadline,
        reconnect=awaits_daemon,
        is_starting=awaits_daemon,
        pause_max_s=_RETRY_S,
    )
    for attempt in attempts:
        left_s = max(deadline - time.monotonic(), _RETRY_S)  # time for an answer, also at the end
        with attempt:
            try:
                with Client.connect(
                    invocation.paths(), min(left_s, limit_s or TIMEOUT_S)
                ) as client:
                    client.hello()
                    attempt.reconnect = True
                    attempt.has_reached_daemon()
                    _wait_on(invocation, client, conditions, deadline)
            except TimedOut:  # the time is over, or the daemon hangs
                attempt.reconnect = awaits_daemon and limit_s is not None
                raise
    if attempts.error is not None:
        raise TimedOut(attempts.error.message)


def _wait_on(
    invocation: Invocation, client: Client, conditions: dict[str, object], deadline: float
) -> None:
    """Wait for the conditions on one connection. Raises TimedOut, Unavailable."""
    if invocation.verbose:
        output.say(f"scuttled: connected to {client.path}")
    if "synced" in conditions and not invocation.quiet and output.stderr_is_tty():
        _show_transfers(client, deadline)
    if conditions and deadline == math.inf:
        client.request("wait", wait_s=None, **conditions)
    elif conditions:  # after a timeout, the daemon reports what is missing
        left_s = max(deadline - time.monotonic(), 0.001)
        wait_ms = max(round(left_s * 1000), 1)
        client.request("wait", wait_s=left_s + _GRACE_S, wait_ms=wait_ms, **conditions)


def _show_transfers(client: Client, deadline: float) -> None:
    """Keep a line on the terminal up to date, until this node has no catch-up left to show."""
    from scuttled.cli.commands.running_daemon import transfer_line  # slow to import

    shown = ""
    pauses = Backoff(_RETRY_S, _PROGRESS_S)
    try:
        while time.monotonic() < deadline:
            status = cast(StatusFields, client.request("status"))
            line = transfer_line(status)
            if not line and status.get("caught_up", True):
                return
            if line != shown:
                sys.stderr.write(f"\r{line:<{len(shown)}}")
                sys.stderr.flush()
                shown = line
            time.sleep(max(min(pauses.next_s(), deadline - time.monotonic()), 0))
    finally:
        if shown:
            sys.stderr.write(f"\r{'':<{len(shown)}}\r")
            sys.stderr.flush()
