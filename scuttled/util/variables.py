"""Reads the values of environment variables as their authors meant them."""

import os
from collections.abc import Mapping

QUOTES = ('"', "'")

# The daemon sets this for the process of an `[[on]]` rule: the name of the rule.
RULE_VARIABLE = "_SCUTTLED_RULE"


def variable(environ: Mapping[str, str], name: str) -> str | None:
    """Return a value without the spaces and the pair of quotes around it; None if it is not set.

    `docker run --env-file` keeps the quotes of NAME="value", while sh, systemd and compose remove
    them. They stay only if a file has this very name: an earlier release may have created it.
    """
    text = environ.get(name)
    if text is None:
        return None
    text = text.strip() or text
    is_quoted = text.startswith(QUOTES) and text.find(text[0], 1) == len(text) - 1
    return text[1:-1] if is_quoted and not os.path.lexists(text) else text
