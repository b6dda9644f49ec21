r"""Patterns of keys for `ls`, `watch` and others. Pure.

    svc/      ends in a slash: every key that begins with it
    db?/*     contains * or ?: a glob for the whole key; ? is one byte, * any number
    svc/web   anything else: this key only; "" matches every key

A backslash escapes * ? \ / = and -. For example, `a\*b`, `dir\/` and `\\` each match one key.
Before any other character a backslash is an ordinary character. Older daemons know no escapes, so
there it always is.
"""

import re
from typing import NamedTuple

_TOKEN = re.compile(rb"\\[*?\\/=-]|.", re.DOTALL)


class Pattern(NamedTuple):
    """A parsed pattern: a single key, a prefix, or a regular expression."""

    literal: bytes = b""  # the key, or the prefix
    is_prefix: bool = False
    glob: bytes = b""  # the regular expression; "" if the pattern is not a glob
    size: int = 0  # length of the pattern in bytes, without the backslashes that escape


def parse_pattern(text: bytes) -> Pattern:
    """Parse a pattern."""
    tokens: list[bytes] = _TOKEN.findall(text)
    if b"*" in tokens or b"?" in tokens:
        return Pattern(glob=_glob(tokens), size=len(tokens))
    literal = b"".join(token[-1:] for token in tokens)
    is_prefix = not tokens or tokens[-1] == b"/"
    return Pattern(literal, is_prefix, size=len(tokens))


def _glob(tokens: list[bytes]) -> bytes:
    """Return a glob as a regular expression that does not backtrack.

    The text between two stars is matched at the first place where it occurs (atomic groups). With
    ordinary `.*`, a few stars and a long key would take practically for ever.
    """
    parts: list[bytes] = [b""]
    for previous, token in zip([b"", *tokens], tokens, strict=False):
        if token != b"*":
            parts[-1] += b"." if token == b"?" else re.escape(token[-1:])
        elif previous != b"*":
            parts.append(b"")
    first, *rest = parts
    if not rest:
        return first
    return first + b"".join(b"(?>.*?%b)" % part for part in rest[:-1]) + b".*" + rest[-1]


def is_pattern(text: str) -> bool:
    """Return True if a pattern can match more than one key."""
    parsed = parse_pattern(text.encode("utf-8", "surrogateescape"))
    return bool(parsed.glob) or parsed.is_prefix


def prefix_of(text: str) -> str:
    """Return the prefix that all keys of a pattern have, or "" if it is not a prefix pattern."""
    parsed = parse_pattern(text.encode("utf-8", "surrogateescape"))
    return parsed.literal.decode("utf-8", "surrogateescape") if parsed.is_prefix else ""


def escaped(key: str) -> str:
    """Return the pattern that matches only this key."""
    return re.sub(r"[*?\\]|/\Z", r"\\\g<0>", key)


def below(prefix: str) -> str:
    """Return the pattern of all keys that begin with `prefix`."""
    pattern = re.sub(r"[*?\\]", r"\\\g<0>", prefix)
    return pattern if prefix[-1:] in ("", "/") else f"{pattern}*"


def unescaped(text: str) -> str:
    """Return the key that an escaped text means."""
    return re.sub(r"\\([*?\\/=-])", r"\1", text)


def split_at_equals(text: str) -> tuple[str, str | None]:
    """Split `KEY=VALUE` at the first = that is not escaped. Returns the unescaped key."""
    match = re.match(r"(?:\\[*?\\/=-]|[^=])*", text, re.DOTALL)
    end = match.end() if match else 0
    return unescaped(text[:end]), text[end + 1 :] if end < len(text) else None


def at_least(prefix: str) -> str:
    """Return a pattern that matches at least every key with this prefix, on daemons of any version.

    Old daemons do not treat a backslash as an escape. Therefore `?` is used, which matches in both.
    """
    return prefix.replace("\\", "?") + "*"
