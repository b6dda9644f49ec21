"""Finds environment variables that look like settings of scuttled, and have no effect."""

import re
from collections.abc import Iterable
from difflib import get_close_matches

from scuttled.config.settings import SETTINGS
from scuttled.util.printable import one_line

PREFIX = "SCUTTLED_"
WARNINGS_MAX = 20
_SIMILARITY_MIN = 0.5

# All names are without the prefix. These are the ones that users can set.
_VALID = {
    *(setting.word.upper() for setting in SETTINGS),
    *("CONFIG", "MODEL", "OUTPUT", "TIMEOUT", "PASSPHRASE"),
}
# Names that users may expect, with the valid name of each: the keys of the file, and other words.
_ALIASES = {
    **{setting.key.upper(): setting.word.upper() for setting in SETTINGS if setting.key},
    **{setting.path.upper().replace(".", "_"): setting.word.upper() for setting in SETTINGS},
    **dict.fromkeys(("INVITATION", "INVITE", "TOKEN"), "JOIN"),
    **{name: name for name in _VALID},
}
# Variables that scuttled sets for the commands that it runs, and those of its tests.
_OWN = {
    *("OP", "KEY", "NODE", "REV", "FILE", "ATTEMPT", "CHECK_HOST", "CHECK_PORT"),
    *("EARLIER", "FUZZ", "FUZZ_SEED", "RUNS"),
}
_SIMILAR_PREFIX = re.compile("scutt?led_(.*)", re.IGNORECASE | re.DOTALL)


def unknown_variables(names: Iterable[str]) -> list[str]:
    """Return a warning for each misspelt variable, with the nearest valid name.

    No warning contains a value, which may be a secret.
    """
    warnings = []
    for name in sorted(names):
        match = _SIMILAR_PREFIX.fullmatch(name)
        if match is None:
            continue
        word = match[1]
        if name.startswith(PREFIX) and word in _VALID | _OWN:
            continue
        warning = f"unknown variable {one_line(name):.80} is ignored"
        if nearest := get_close_matches(word.upper(), _ALIASES, 1, _SIMILARITY_MIN):
            warning += f": did you mean {PREFIX}{_ALIASES[nearest[0]]}?"
        warnings.append(warning)
    return warnings[:WARNINGS_MAX]
