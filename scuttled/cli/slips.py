"""Notices command lines that are valid, but probably not what the user meant.

A write reaches all machines in milliseconds. So a person at a terminal is stopped before a likely
slip. A script may rely on what it does, so it goes on and gets a warning.
"""

import re
from collections.abc import Iterable, Sequence

from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.errors import UsageError
from scuttled.util.units import counted, format_names

# Word processors and chat programs turn `--` into an en dash or an em dash, and typeset manuals
# have other hyphens. A pasted word may end in a no-break space, and a line of a script in CR.
_DASHES = r"\-\u2010-\u2014\u2212"
_OPTION = re.compile(rf"[{_DASHES}]{{1,2}}[A-Za-z][A-Za-z0-9_.{_DASHES}]*(=.*|\s*)", re.DOTALL)


def check_arguments(invocation: Invocation, arguments: Iterable[str]) -> None:
    """Check that no argument before a `--` looks like an option.

    Raises UsageError on a terminal, and warns elsewhere. There is no hint: pasted, the command with
    `--` would carry out the slip.
    """
    typed = set(invocation.words_before_dashes)
    for word in arguments:
        if word in typed and _OPTION.fullmatch(word):
            if invocation.can_ask:
                message = f"no such option {word!r:.60}; if it is data, put -- before the arguments"
                raise UsageError(message)
            output.say(
                f"scuttled: {word!r:.60} is no option, and is taken as data; -- confirms that"
            )
            return


def say_created(invocation: Invocation, model: str, verb: str = "created") -> None:
    """Say that a write has created a model, and name a similar one."""
    from difflib import get_close_matches  # slow to import

    models = [row["name"] for row in invocation.request("model_list")["models"]]
    others = {name.lower(): name for name in models if name != model}
    similar = [others[name] for name in get_close_matches(model.lower(), others, 1)]
    remark = f"; a similar one is {similar[0]}" if similar else ""
    invocation.note(f"{verb} model {model}{remark}")


def neighbours(prefixes: Sequence[str], keys: Iterable[str]) -> str:
    """Describe the keys that a prefix takes only because it ends within a word; "" if none.

    `app` takes `app/host` and also `apple`. `app/` and `app-` end at a separator.
    """
    whole = tuple(prefix + "/" if prefix[-1:].isalnum() else prefix for prefix in prefixes)
    taken = [key for key in keys if not key.startswith(whole) and key not in prefixes]
    if not taken:
        return ""
    below = " or ".join(f"{prefix!r:.60}" for prefix in whole[:3])
    names = format_names([f"{key!r:.60}" for key in taken])
    return f"{counted(len(taken))} not below {below}: {names}"
