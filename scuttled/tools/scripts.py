"""Explains why a script of the user does not start.

The errors of the kernel mislead: "No such file or directory" is about the interpreter in the first
line, whose name may end in an invisible carriage return.
"""

import os
import re
import shlex
from codecs import BOM_UTF8
from collections.abc import Sequence
from contextlib import suppress
from shutil import which

from scuttled.errors import UsageError

_LINE_BYTES_MAX = 256  # Linux reads no more of the first line
_SHELLS = ("sh", "bash", "dash", "zsh")


def check_program(name: str) -> None:
    """Raise UsageError if it is certain that the program can't be started."""
    path = which(name)
    if path is None:
        problem = "it is not executable" if os.path.isfile(name) and "/" in name else ""
        hint = f"chmod +x {shlex.quote(name)}" if problem else ""
        raise UsageError(f"cannot run {name!r}: {problem or 'no such program'}", hint=hint)
    line = _first_line(path)
    if line.startswith(BOM_UTF8 + b"#!"):
        problem, edit = "it has a byte order mark before #!", r"1s/^\xef\xbb\xbf//; s/\r$//"
    elif (match := re.match(rb"#![ \t]*([^ \t\n\0]+)", line)) is None:
        return
    elif re.fullmatch(rb"#![ \t]*(\S*/env[ \t]+)?\S+\r\n", line):
        problem, edit = "it has Windows line ends (CRLF)", r"s/\r$//"
    elif not os.path.exists(match[1]):
        problem, edit = f"its interpreter {os.fsdecode(match[1])!r} does not exist", ""
    else:
        return
    hint = shlex.join(["sed", "-i", edit, path]) if edit else ""
    raise UsageError(f"cannot run {name!r}: {problem}", hint=hint)


def line_ends_note(argv: Sequence[str]) -> str:
    """Return an addition to the report of a failed command if its script has CRLF, else "".

    The script is the program, or what a shell runs first: `sh FILE`, `sh -c 'FILE ...'`.
    """
    path = which(argv[0])
    if os.path.basename(argv[0]) in _SHELLS and len(argv) > 1:
        if argv[1] == "-c" and len(argv) > 2:
            with suppress(ValueError):  # a quote is not closed
                words = shlex.split(argv[2])
                return line_ends_note(words) if words else ""
        path = argv[1]
    elif path is None or not _first_line(path).removeprefix(BOM_UTF8).startswith(b"#!"):
        return ""
    has_crlf = _first_line(path).endswith(b"\r\n")
    return f" ({path} has Windows line ends, CRLF)" if has_crlf else ""


def _first_line(path: str) -> bytes:
    """Return the first line of a regular file; b"" if it can't be read."""
    with suppress(OSError):
        if os.path.isfile(path):
            with open(path, "rb") as file:
                return file.readline(_LINE_BYTES_MAX)
    return b""
