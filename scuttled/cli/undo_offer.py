"""What destructive commands say about `undo`: how to take them back, or that this is impossible."""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress

from scuttled.api.history import ticks
from scuttled.api.patterns import prefix_of
from scuttled.api.rows import KeyRow
from scuttled.cli import output
from scuttled.cli.context import Invocation, join, with_program_path
from scuttled.errors import Refused, UsageError
from scuttled.util.units import counted


def _present(invocation: Invocation, model: str) -> tuple[str, str]:
    """Return a revision for `undo --to` that means now, or "" and why nothing is recorded."""
    try:
        answer = invocation.request("history", model=model, limit=0)
    except Refused as error:
        return "", error.message
    except UsageError:
        return "", "the daemon runs an older release"
    if answer["failure"]:
        return "", answer["failure"]
    with suppress(Refused):  # the model does not exist yet
        if invocation.request("model_info", model=model)["ttl_ms"]:
            return "", f"the keys of {model} have a TTL, and are not recorded"
    return answer["rev"], ""


def next_timestamp(invocation: Invocation, model: str) -> int:
    """Return the lowest timestamp that a later write can get, or 0 if nothing is recorded."""
    rev, _ = _present(invocation, model)
    return ticks(rev) + 1 if rev else 0


def warn_if_final(invocation: Invocation, model: str, keys: Collection[str] | None = None) -> None:
    """Say if `undo` could not bring back these keys, or all. Call this before the question."""
    _, reason = _present(invocation, model)
    if reason:
        output.say(f"scuttled: this can't be undone: {reason}")
        return
    with invocation.connect() as client:
        rows = (KeyRow.of(row) for rows in client.stream("list", model=model) for row in rows)
        leases = {row.key for row in rows if row.expires_ms}
    if count := len(leases if keys is None else leases.intersection(keys)):
        output.say(f"scuttled: this can't be undone for {counted(count)} with a TTL")


def _pasteable(pattern: str) -> str:
    """Return a pattern that is no option, with `?` for each byte that a terminal can't show."""
    if not pattern.isprintable():
        pattern += "*" if prefix_of(pattern) else ""
        pattern = "".join(
            char if char.isprintable() else "?" * len(char.encode("utf-8", "replace"))
            for char in pattern
        )
    return re.sub("^-", r"\\-", pattern)


def undo_offer(invocation: Invocation, model: str, patterns: Sequence[str], mode: str) -> str:
    """Return the line to show after the writes that follow, with the command that takes them back.

    It is "" unless a person reads it and the writes are recorded.
    """
    rev = _present(invocation, model)[0] if output.stderr_is_tty() else ""
    if not rev:
        return ""
    words = ["scuttled", *(["--socket", invocation.socket] if invocation.socket else [])]
    words += ["-m", model] if invocation.named_model or model != "default" else []
    keys = [*map(_pasteable, patterns)] if all(patterns) else []
    words += ["undo", *keys, "--to", rev, *(["--mode", mode] if mode != "merge" else [])]
    return f"to undo: {with_program_path(join(words))}"
