"""Labels of machines, and the selectors that choose machines by them. Pure.

A label is a word such as `web`, or `name=value`. A selector is a list of terms such as `web,eu`.
"""

import re
from collections.abc import Collection, Sequence

from scuttled.api.status import MemberRow
from scuttled.errors import UsageError

LABELS_MAX = 32  # of one machine
LABEL_CHARS_MAX = 128

_LABEL = re.compile(r"\w[\w./-]*(=[\w./:@+-]+)?", re.ASCII)


def is_label(text: str) -> bool:
    return len(text) <= LABEL_CHARS_MAX and _LABEL.fullmatch(text) is not None


def check_label(text: str) -> None:
    """Raise UsageError if a label is invalid."""
    if not is_label(text):
        allowed = f"a word or name=value, of up to {LABEL_CHARS_MAX} ASCII letters, digits and ._/-"
        raise UsageError(f"invalid label {text!r:.80} (allowed: {allowed})")


def selects(selector: str, name: str, node: str, labels: Collection[str]) -> bool:
    """Return True if each term is the machine's name, its id or a label. "" selects all."""
    return not selector or {*selector.split(",")} <= {name, node, *labels}


def select(texts: Sequence[str], members: Sequence[MemberRow]) -> dict[str, list[MemberRow]]:
    """Return the selectors that a user has typed, each with its members. Raises UsageError.

    No machine has two names, so a list of nothing but names stands for each of them.
    """
    names = {member[field] for member in members for field in ("name", "node")}
    names -= {label for member in members for label in member.get("labels", ())}
    selectors = []
    for text in texts:
        terms = [term.strip() for term in text.split(",")]
        if not all(terms):  # without that term, it would select more machines
            raise UsageError(f"empty name or label in {text!r:.80} (unset variable?)")
        selectors += terms if names.issuperset(terms) else [",".join(dict.fromkeys(terms))]
    return {
        each: [m for m in members if selects(each, m["name"], m["node"], m.get("labels", ()))]
        for each in selectors
    }
