"""Text forms of values, revisions and times, for people and for programs. Pure.

Table cells and tab-separated output share one escape: `\\t \\n \\r \\\\`, and `\\xNN` for each byte
that a terminal would interpret (printable.py) or that is not UTF-8. So a value never breaks a line
or controls a terminal, and `import --tsv` reads exactly what was written. Cells of tables also
show invisible characters. `output` escapes tables and lines when it builds them.
"""

from datetime import datetime

from scuttled.errors import DataError
from scuttled.util.printable import UNSAFE, escape_misleading

# Characters of a revision that a table shows: the end of its time, the beginning of its source.
_REV_TICKS = 10
_REV_SOURCE = 4

# Patterns are strings, as in `printable`: most commands escape nothing, and never import `re`.
_UNSAFE = f"[{UNSAFE}\\\\]"
_NAMED_ESCAPES = {"\t": "\\t", "\n": "\\n", "\r": "\\r", "\\": "\\\\"}
_ESCAPE = rb"(?s)\\(x[0-9A-Fa-f]{2}|.|$)"
_BYTE_OF = {b"t": b"\t", b"n": b"\n", b"r": b"\r", b"\\": b"\\"}


def field(value: bytes | str) -> str:
    """Return a value escaped as one field of a tab-separated line for programs."""
    text = _as_text(value)
    if text.isprintable() and "\\" not in text:
        return text
    import re

    return re.sub(_UNSAFE, lambda match: _escape_char(match[0]), text)


def escape(value: bytes | str) -> str:
    """Return a value escaped as one cell of a table, or as part of a sentence."""
    text = _as_text(value)
    if text.isprintable() and "\\" not in text and text[:1].isascii():
        return text
    from unicodedata import category

    text = escape_misleading(text.replace("\\", "\\\\"), _escape_char)
    if category(text[0])[0] == "M":  # a terminal would draw it over the edge of the cell
        return _hex_escape(text[0]) + text[1:]
    return text


def printable(value: bytes | str) -> str:
    """Return a whole value for a terminal: lines and tabs are kept, control sequences escaped."""
    return escape_misleading(_as_text(value), lambda c: c if c in "\t\n" else _hex_escape(c))


def json_safe(text: str) -> str:
    """Escape what a terminal would interpret in JSON, where it occurs in strings only."""
    return escape_misleading(text, lambda c: c if c in "\t\n" else _json_escape(c))


def _json_escape(char: str) -> str:
    units = char.encode("utf-16-be", "surrogatepass").hex()
    return "".join(f"\\u{units[at : at + 4]}" for at in range(0, len(units), 4))


def unescape(field: bytes) -> bytes:
    """Undo `field` and `escape`. Raises DataError at an escape that they do not write."""
    if b"\\" not in field:
        return field
    import re

    def replace(match: re.Match[bytes]) -> bytes:
        code = match[1]
        if code[:1] == b"x" and len(code) == 3:
            return bytes([int(code[1:], 16)])
        if code not in _BYTE_OF:
            text = match[0].decode("utf-8", "backslashreplace")
            raise DataError(f"invalid escape {text!r} (write a backslash as \\\\)")
        return _BYTE_OF[code]

    return re.sub(_ESCAPE, replace, field)


def _as_text(value: bytes | str) -> str:
    return value if isinstance(value, str) else value.decode("utf-8", "surrogateescape")


def _escape_char(char: str) -> str:
    return _NAMED_ESCAPES.get(char) or _hex_escape(char)


def _hex_escape(char: str) -> str:
    """Return the bytes of `char` as escapes.

    A stray byte (not UTF-8) stays that byte. Half of a surrogate pair is written as if UTF-8 had a
    form for it.
    """
    is_stray = "\udc80" <= char <= "\udcff"
    raw = char.encode("utf-8", "surrogateescape" if is_stray else "surrogatepass")
    return "".join(f"\\x{byte:02x}" for byte in raw)


def short_revision(rev: str) -> str:
    """Return a revision for a table, long enough to tell two revisions of a key apart."""
    ticks, _, source = rev.partition(".")
    return f"…{ticks[-_REV_TICKS:]}.{source[:_REV_SOURCE]}"


def clock_time(ms: int, now_ms: int | None = None) -> str:
    """Return `10:02:11.120`, in the local time zone, or `@...ms` for a time that has no date.

    If `now_ms` is given and not of that day, the date comes first: `2026-11-22 10:02:11.120`.
    """
    try:
        when = datetime.fromtimestamp(ms // 1000)
    except (ValueError, OverflowError, OSError):
        return f"@{ms}ms"
    is_today = now_ms is None or when.date() == datetime.fromtimestamp(now_ms // 1000).date()
    return f"{when:{'' if is_today else '%Y-%m-%d '}%H:%M:%S}.{ms % 1000:03d}"


def from_base64(text: str) -> bytes:
    """Decode base64 strictly: no blanks, and only the canonical form. Raises ValueError."""
    import base64

    value = base64.b64decode(text, validate=True)
    if base64.b64encode(value).decode() != text:
        raise ValueError(f"{text!r:.40} is not how these bytes are written")
    return value


def kind_of(value: bytes) -> str:
    """Return "text" if the bytes are UTF-8, else "bytes"."""
    try:
        value.decode()
    except UnicodeDecodeError:
        return "bytes"
    return "text"
