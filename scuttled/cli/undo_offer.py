"""What destructive commands say about `undo`: how to take them back, or that this is impossible."""

import re
from collections.abc import Sequence

from scuttled.cli import output
from scuttled.cli.context import Settings, join, with_program_path
from scuttled.errors import Refused, UsageError


def _present(settings: Settings, model: str) -> tuple[str, str]:
    """Return a revision for `undo --to` that means now, or "" and why nothing is recorded."""
    try:
        answer = settings.request("history", model=model, limit=0)
    except Refused as error:
        return "", error.message
    except UsageError:
        return "", "the daemon runs an older release"
    return ("", answer["failure"]) if answer["failure"] else (answer["rev"], "")


def warn_if_final(settings: Settings, model: str) -> None:
    """Say if `undo` could not bring back the keys of a model. Call this before the question."""
    _, reason = _present(settings, model)
    models = {row["name"] for row in settings.request("model_list")["models"]}
    if not reason and model in models and settings.request("model_info", model=model)["ttl_ms"]:
        reason = f"the keys of {model} have a TTL, and are not recorded"
    if reason:
        output.say(f"scuttled: this can't be undone: {reason}")


def undo_offer(settings: Settings, model: str, patterns: Sequence[str], mode: str) -> str:
    """Return the line to show after the writes that follow, with the command that takes them back.

    It is "" unless a person reads it and the writes are recorded.
    """
    rev = _present(settings, model)[0] if output.stderr_is_tty() else ""
    if not rev:
        return ""
    words = ["scuttled", *(["--socket", settings.socket] if settings.socket else [])]
    words += ["-m", model] if settings.named_model or model != "default" else []
    keys = [re.sub("^-", r"\\-", pattern) for pattern in patterns] if all(patterns) else []
    words += ["undo", *keys, "--to", rev, *(["--mode", mode] if mode != "merge" else [])]
    return f"to undo: {with_program_path(join(words))}"
