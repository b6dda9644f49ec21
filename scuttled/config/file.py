"""The configuration file: TOML, with the line of every key for error messages.

tomllib reports lines only for syntax errors. So a valid file is parsed again, one statement at a
time, for the lines of its keys.
"""

import os
import re
import select
import stat
import sys
import tomllib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from scuttled.config.settings import SETTINGS, BadRule
from scuttled.errors import ConfigError, did_you_mean

FILE_NAME = "scuttled.toml"
FILE_BYTES_MAX = 1 << 20
FIFO_WAIT_S = 5  # time for a writer to appear

_PACKAGED = Path(__file__).with_name(FILE_NAME)
_IN_REPOSITORY = Path(__file__).parents[2] / "config" / FILE_NAME

_VALUE_ENDS = ("]", '"""', "'''")  # a value of several lines ends with one of these
_SYNTAX_PLACE = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)")


class FileSetting(NamedTuple):
    """One key of the file: its value, and its place as `path:line`."""

    value: object
    place: str


def template() -> str:
    """Return the annotated default file, from the installed package or from the repository."""
    source = _PACKAGED if _PACKAGED.exists() else _IN_REPOSITORY
    return source.read_text(encoding="utf-8")


def read_file(path: str) -> dict[str, FileSetting]:
    """Return every setting in the file by `section.key`. Values are not checked yet.

    Raises ConfigError if the file can't be read or parsed, or contains unknown sections or keys.
    """
    text = _read_text(path)
    sections = _parse(path, text)
    lines = _line_numbers(text)

    def place(section: str, key: str = "", outer: str = "") -> str:
        """Return `path:line`, or the path alone if the line is unknown.

        A key in an inline table gets the line of its section, or of the `outer` one.
        """
        line = lines.get(f"{section}.{key}") or lines.get(section) or lines.get(outer)
        return f"{path}:{line}" if line else path

    settings = {}
    for section, table in sections.items():
        known = {setting.key: setting for setting in SETTINGS if setting.section == section}
        where = place(section)
        if not known and isinstance(table, dict):
            suggestion = did_you_mean(section, {setting.section for setting in SETTINGS})
            raise ConfigError(f"{where}: unknown section [{section}]{suggestion}")
        if not known:
            message = f"key {section!r} is outside of any section{_suggest_key(section, ())}"
            raise ConfigError(f"{where}: {message}")
        if "" in known:
            # The rules of a [[section]] are checked here, where their lines are known.
            try:
                known[""].kind.read(table)
            except BadRule as error:
                where = place(f"{section}.{error.number}", error.key, section)
                raise ConfigError(f"{where}: {section}: {error}") from error
            except ValueError as error:
                raise ConfigError(f"{where}: {section}: {error}") from error
            settings[section] = FileSetting(table, where)
            continue
        if not isinstance(table, dict):
            raise ConfigError(f"{where}: {section!r} is a section: write [{section}]")
        for key, value in table.items():
            where = place(section, key)
            if key not in known:
                message = f"unknown key {key!r} in [{section}]{_suggest_key(key, known)}"
                raise ConfigError(f"{where}: {message}")
            settings[f"{section}.{key}"] = FileSetting(value, where)
    return settings


def _read_text(path: str) -> str:
    """Return the content of the file. Raises ConfigError."""

    def open_nonblocking(name: str, flags: int) -> int:
        return os.open(name, flags | os.O_NONBLOCK)

    try:
        # A FIFO may have no writer yet. So it is opened without blocking, and read to its end.
        with open(path, "rb", opener=open_nonblocking) as file:
            if stat.S_ISFIFO(os.fstat(file.fileno()).st_mode):
                poll = select.poll()
                poll.register(file, select.POLLIN)
                if not poll.poll(FIFO_WAIT_S * 1000):
                    raise ConfigError(f"{path}: timed out after {FIFO_WAIT_S} s reading the FIFO")
                os.set_blocking(file.fileno(), True)
            raw = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        hint = _foreign_home_hint(path)
        if not hint and isinstance(error, PermissionError):  # created by root with umask 077
            hint = f"sudo chmod a+r {quote(path)}"
        raise ConfigError(f"{path}: {error.strerror}", hint=hint) from error
    if len(raw) > FILE_BYTES_MAX:
        raise ConfigError(f"{path}: file too large (allowed: at most {FILE_BYTES_MAX} bytes)")
    try:
        return raw.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = raw[: error.start].count(b"\n") + 1
        raise ConfigError(f"{path}:{line}: not UTF-8") from error


def _foreign_home_hint(path: str) -> str:
    """Return a hint if HOME belongs to another user, as after `runuser -u`, or ""."""
    home = os.path.expanduser("~")
    try:
        is_foreign = os.stat(home).st_uid != os.geteuid()
    except OSError:
        return ""
    if not is_foreign or not path.startswith(f"{home}/"):
        return ""
    return f"HOME is {home}, which belongs to another user: use sudo -H, or su -"


def _parse(path: str, text: str) -> dict[str, object]:
    """Parse TOML. Raises ConfigError with the line."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        message = str(error)
        place = _SYNTAX_PLACE.search(message)
        line = place[1] if place and place[1] else text.count("\n") + 1
        raise ConfigError(f"{path}:{line}: {_SYNTAX_PLACE.sub('', message)}") from error
    except RecursionError:
        raise ConfigError(f"{path}: a list or table is nested too deeply") from None
    except ValueError:  # Python's limit on digits, for which tomllib reports no place
        limit = sys.get_int_max_str_digits()
        raise ConfigError(f"{path}: a number has more than {limit} digits") from None


def _suggest_key(key: str, known: Iterable[str]) -> str:
    """Return a correction for an unknown key.

    If another section has that key, it is probably misplaced rather than misspelt.
    """
    sections = [setting.section for setting in SETTINGS if setting.key == key]
    return f": it belongs in [{sections[0]}]" if sections else did_you_mean(key, known)


def _line_numbers(text: str) -> dict[str, int]:
    """Return the line on which each `section` and each `section.key` begins in valid TOML.

    For repeated sections, `[[section]]`, the first one is `section.0`. Statements are parsed one by
    one. Each ends with the first line up to which it is valid.
    """
    lines: dict[str, int] = {}
    counts: Counter[str] = Counter()
    section = ""
    statement = ""
    first_line = 1

    def record(name: str, value: object) -> None:
        lines.setdefault(name, first_line)
        for key, inner in value.items() if isinstance(value, dict) else ():
            record(f"{name}.{key}", inner)

    for number, line in enumerate(text.split("\n"), 1):
        if not statement:
            first_line = number
        elif not any(end in line for end in _VALUE_ENDS):
            statement += f"{line}\n"
            continue
        statement += f"{line}\n"
        try:
            parsed = tomllib.loads(statement)
        except tomllib.TOMLDecodeError:
            continue  # its value goes on in the next line
        for key, value in parsed.items():  # one, or none in a comment
            if not statement.lstrip().startswith("["):
                record(f"{section}.{key}".lstrip("."), value)
                continue
            record(section := key, value)
            if isinstance(value, list):
                section = f"{key}.{counts[key]}"
                counts[key] += 1
                record(section, None)
        statement = ""
    return lines
