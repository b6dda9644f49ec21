"""Puts a path in place of {} in a command for sh, so that no part of it runs as a command.

No quoting is right everywhere: in `sh -c 'test -s {}'`, a second shell reads the path again. So a
path with special characters is passed in a variable where {} is an argument of the command itself.
Everywhere else, {} becomes a symbolic link whose name needs no quotes.
"""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from tempfile import TemporaryDirectory

PLACEHOLDER = "{}"
PATH_VARIABLE = "SCUTTLED_FILE"
_PLAIN = re.compile(r"[\w@%+=:,./-]*")
_WORD = re.compile(r"""(?:\\.|'[^']*'|"(?:\\.|[^"\\])*"|[^\s'"\\;&|<>()])+""", re.DOTALL)
# A word that is {}, or --file={} or {}.bak. One with more quotes may be a command: 'test -s '{}.
_ARGUMENT = re.compile(rf"""({_PLAIN.pattern})(['"]?)\{{\}}\2({_PLAIN.pattern})""")
_NESTING = re.compile(r"\$[({']|`|<<|#|\beval\b")  # after these, quotes follow other rules


@contextmanager
def with_path(command: str, path: str, plain_folder: Callable[[], str]) -> Iterator[str]:
    """Yield `command` with `path` for each {}. It must run in the block, with PATH_VARIABLE set.

    `plain_folder` returns a writable folder for the link. Raises OSError.
    """
    if _PLAIN.fullmatch(path):
        yield command.replace(PLACEHOLDER, path)
        return
    if not _NESTING.search(command):
        command = _WORD.sub(_with_variable, command)
    if PLACEHOLDER not in command:
        yield command
        return
    with TemporaryDirectory(dir=plain_folder()) as links:
        folder, name = os.path.split(path)
        link = os.path.join(links, "link")
        if _PLAIN.fullmatch(name):  # a link to the folder keeps the files beside it in reach
            os.symlink(folder, link)
            link = os.path.join(link, name)
        else:
            os.symlink(path, link)
        if not _PLAIN.fullmatch(link):
            raise OSError(0, f"the temporary folder {links} has special characters: set TMPDIR")
        yield command.replace(PLACEHOLDER, link)


def _with_variable(word: re.Match[str]) -> str:
    match = _ARGUMENT.fullmatch(word[0])
    return f'{match[1]}"${PATH_VARIABLE}"{match[3]}' if match else word[0]
