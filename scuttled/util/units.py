"""Durations, sizes and lists of names: parses what users write, and formats it for them.

The configuration, the command line and the daemon share this module, so that a unit means the same
everywhere. It imports very little, because every command loads it.
"""

import math
import re
from collections.abc import Sequence

from scuttled.errors import UsageError

_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
SECONDS_MAX = 100 * 366 * 86400.0  # a hundred years; anything longer is a mistake
NAMED_MAX = 5  # names in one sentence; the others are counted
_DURATION_PART = (
    r"([0-9]+(?:\.[0-9]+)?)\s*"
    r"(ms|s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:(?:ou)?rs?)?|d(?:ays?)?)(?![a-z])\s*"
)


def parse_duration(text: str) -> float:
    """Return a duration in seconds, from `500ms`, `5s`, `2 min`, `7 days`, or a sum such as
    `1h 30m`. `0` needs no unit.

    Any other number without a unit is rejected, since similar programs disagree whether `5` means
    5 s or 5 ms. Raises UsageError.
    """
    stripped = text.strip()
    if stripped == "0":
        return 0.0
    if not re.fullmatch(f"(?:{_DURATION_PART})+", stripped):
        raise UsageError(f"{text!r} is not a duration: write it like 500ms, 5s, 2m, 1h or 7d")
    parts = re.findall(_DURATION_PART, stripped)
    seconds = sum(
        float(number) * _SECONDS[unit if unit == "ms" else unit[0]] for number, unit in parts
    )
    if seconds > SECONDS_MAX:
        limit = format_duration(SECONDS_MAX)
        raise UsageError(f"duration {text:.40} is too long (maximum: {limit}, a hundred years)")
    return seconds


def parse_size(text: str) -> int:
    """Return a size in bytes, from `500MB` or `1.5GB`; `64MiB` uses powers of 1024. Raises
    UsageError."""
    match = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]{1,9})?) ?([kmgt]?)(i?)b", text.strip().lower())
    if not match or (match[3] and not match[2]):
        raise UsageError(f"{text!r} is not a size: write it like 500MB or 2GB")
    number, unit, binary = match.groups()
    base = 1024 if binary else 1000
    return round(float(number) * math.pow(base, " kmgt".index(unit or " ")))


def format_duration(seconds: float) -> str:
    """Return a duration for people: the largest unit and, from minutes on, the next smaller one:
    `3h 12m`."""
    if seconds < 0.9995:
        return f"{seconds * 1000:.0f}ms"
    total_s = max(int(seconds), 1)
    if total_s < 60:
        return f"{total_s}s"
    for unit_s, unit, small_unit_s, small_unit in (
        (86400, "d", 3600, "h"),
        (3600, "h", 60, "m"),
        (60, "m", 1, "s"),
    ):
        if total_s >= unit_s:
            remainder = total_s % unit_s // small_unit_s
            text = f"{total_s // unit_s}{unit}"
            return f"{text} {remainder}{small_unit}" if remainder else text
    raise AssertionError(total_s)


def format_bytes(count: float) -> str:
    """Return a size for people, in powers of 1000 as for disks and networks: `812 B`, `3.1 MB`."""
    if count < 1000:
        return f"{count:.0f} B"
    for size, unit in ((1e3, "kB"), (1e6, "MB")):
        if count < 999.95 * size:
            return f"{count / size:.1f} {unit}"
    return f"{count / 1e9:.1f} GB"


def counted(count: int, noun: str = "key") -> str:
    """Return `1 key` or `60,000 keys`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def a_model(data_type: str) -> str:
    """Return `a map`, for use in a sentence. The name of a custom type may be any kind of word."""
    if data_type in ("counter", "doc", "log", "map", "sequence", "set", "value"):
        return f"a {data_type}"
    return "a list of events" if data_type == "events" else f"a model of type {data_type:.40}"


def natural_key(name: str) -> tuple[list[tuple[str, int, str]], str]:
    """Return a sort key that orders names as people do: n2 before n10, and in any case."""
    parts = re.findall(r"([^0-9]*)0*([0-9]*)", name.casefold())
    return [(text, len(digits), digits) for text, digits in parts], name


def format_names(names: Sequence[str]) -> str:
    """Return `a, b, c`, or for many names `a, b, c, d, e and 7 more`."""
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    return f"{', '.join(names[:NAMED_MAX])}{more}"
