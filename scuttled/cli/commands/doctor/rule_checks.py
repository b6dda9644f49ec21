"""The check of `scuttled doctor` that lists what other members can start on this machine."""

import json
import re
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from scuttled.api import runs
from scuttled.cli.commands.doctor.machine_checks import CheckContext, Symptom
from scuttled.client.client import TIMEOUT_S, Client
from scuttled.errors import ScuttledError

_STRING_OR_KEY = re.compile(r'"(?:\\.|[^"\\])*"|(\w+) =')


def open_rules(context: CheckContext) -> Iterator[Symptom]:
    """List the rules that any member can trigger. Warn if one could have signers."""
    for rule in _rules(context, "on"):
        if not rule.get("signers"):
            names = " ".join(rule.get("keys") or rule.get("events") or rule.get("orders", ()))
            message = f"any member can trigger [[on]] {names}"
            if rule.get("orders"):
                hint = "scuttled help signers"
                yield Symptom("rules", "warn", f"{message}: it has no signers", hint)
            else:
                yield Symptom("rules", "ok", message)
    for rule in _rules(context, "render"):
        yield Symptom("rules", "ok", f"any member can trigger [[render]] {rule['dest']}")


def open_listeners(context: CheckContext) -> Iterator[Symptom]:
    """Warn of each listener for orders that is no rule, and has no signers."""
    own = next((member for member in context.members if member["state"] == "self"), None)
    if own is None:
        return
    of_rules = {name for rule in _rules(context, "on") for name in rule.get("orders", ())}
    for name in sorted({*own.get("orders", ())} - of_rules):
        try:
            with Client.connect(context.sockets, TIMEOUT_S) as client:
                key = runs.report_key(name, own["node"])
                value = client.request("get", model=runs.MODEL, key=key)["value"]
        except ScuttledError:
            value = None
        signers, hint = runs.unpack(runs.Report, value).signers, "scuttled help signers"
        if signers == runs.ANYONE:
            message = f"any member can trigger the listener for {name}: it has no --signers"
            yield Symptom("rules", "warn", message, hint)
        elif not signers:
            message = f"not checked: the listener for {name} does not say whether it has signers"
            yield Symptom("rules", "warn", message, "if it runs an earlier release, restart it")


def _rules(context: CheckContext, section: str) -> list[dict[str, Any]]:
    """Return the rules in force in the daemon or, if none runs, those of the configuration."""
    if not context.is_up:
        return [asdict(rule) for rule in getattr(context.config, section, ())]
    values = {row["key"]: row["value"] for row in context.config_diff.get("settings", ())}
    # The daemon writes a setting as JSON, except that tables have `key = value`.
    text = _STRING_OR_KEY.sub(lambda m: f'"{m[1]}":' if m[1] else m[0], values.get(section, "[]"))
    return [*json.loads(text)]


CHECKS = (open_rules, open_listeners)
