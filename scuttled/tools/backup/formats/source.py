"""What the readers of all import formats share: lines of limited length, errors and notes."""

from collections.abc import Iterator
from typing import NamedTuple, NoReturn, TextIO

from scuttled.api.limits import KEY_BYTES_MAX, VALUE_BYTES_MAX
from scuttled.errors import DataError
from scuttled.util.strict_json import dump_exactly

# A row of a table, or a variable of a .env file. An escape makes one byte of a value four.
ROW_CHARS_MAX = 8 << 20
BOM = "\ufeff"  # files that were joined have a byte order mark in the middle, too
BLANK = f"{BOM} \t\r\n"
EXCERPT_CHARS_MAX = 60  # characters of a line that a message shows


class Entry(NamedTuple):
    """One key to import."""

    key: str
    kind: str
    value: bytes
    expires_ms: int | None  # 0: never expires; None: not in the file


class ExportHeader(NamedTuple):
    """What the first line of an export says. Other files have the defaults."""

    is_export: bool = False
    prefix: str = ""  # only keys with this prefix were exported
    ttl_ms: int | None = None  # of the map in an export of one, if it has a TTL
    models: int | None = None  # number of models in an export of all; else None


class Source:
    """One pass over the text of a file: its position, and what the reader has found out."""

    def __init__(
        self, text: TextIO, *, checksum: bool = True, flatten: bool = False, is_named: bool = False
    ) -> None:
        text.seek(0)
        self.text = text
        self.verifies_checksum = checksum  # False if an export may have been edited
        self.flattens = flatten  # nested objects become keys such as a/b/c
        self.is_named = is_named  # --format has named the format
        self.header = ExportHeader()
        self.format = ""  # for people; "" for an export, JSON lines, and `export --tsv`
        self.is_object = False  # the file is one object, whose names are the keys
        self.partial = ""  # the sign that the file lacks keys of its origin, if it has one
        self.unit = "line"  # "entry" within a JSON array or object
        self.number = 1  # of the line or entry that was read last
        self.current: object = ""  # this line or JSON value, for messages
        self._notes: dict[str, tuple[str, int]] = {}  # by remark: its first message, and a count

    @property
    def place(self) -> str:
        """Position of the item that was read last, for people."""
        return f"{self.unit} {self.number}"

    @property
    def notes(self) -> list[str]:
        """Messages about what was skipped, or may not be what the user meant."""
        return [
            message + (f" (and {count - 1:,} more)" if count > 1 else "")
            for message, count in self._notes.values()
        ]

    def lines(self) -> Iterator[str]:
        """Yield the lines with their ends, and count them. Raises DataError at a long one."""
        number = 0
        while line := self.text.readline(ROW_CHARS_MAX + 1):
            self.number = number = number + 1
            self.current = line
            self.check_length(len(line), ROW_CHARS_MAX, "line")
            yield line

    def rewind(self) -> None:
        """Begin the pass again, without the notes so far."""
        self.text.seek(0)
        self._notes.clear()

    def check_length(self, chars: int, limit: int, what: str) -> None:
        if chars > limit:
            self.fail(f"{what} is longer than the limit of {limit:,} characters")

    def fail(self, problem: str, hint: str = "") -> NoReturn:
        """Raise a DataError about the item read last, with its position and text."""
        text = self.current if isinstance(self.current, str) else dump_exactly(self.current)
        raise DataError(f"{self.place}: {problem}: {_excerpt(text)}", hint=hint)

    def note(self, remark: str, example: str = "", *, has_place: bool = True) -> None:
        """Record a remark about the item read last, or the file. Repeats are counted."""
        message, count = self._notes.get(remark, ("", 0))
        if not message:
            message = f"{self.place}: {remark}" if has_place else remark
            message += f": {_excerpt(example)}" if example else ""
        self._notes[remark] = message, count + 1

    def entry(self, key: object, kind: str, value: bytes, expires_ms: int | None = None) -> Entry:
        """Return the entry. Raises what the daemon would reject, while the line is still known."""
        try:
            if isinstance(key, bytes):
                key = key.decode()
            if not isinstance(key, str):
                self.fail('"key" is missing or not text')
            size = len(key.encode())
        except UnicodeError:
            self.fail("key that is not UTF-8")
        if not 1 <= size <= KEY_BYTES_MAX:
            self.fail(f"invalid key of {size} bytes (allowed: 1 to {KEY_BYTES_MAX})")
        if key[0] == "\0":
            self.fail("key that begins with NUL")
        if len(value) > VALUE_BYTES_MAX:
            self.fail(f"value of {len(value)} bytes, at most {VALUE_BYTES_MAX}")
        return Entry(key, kind, value, expires_ms)


def _excerpt(text: str) -> str:
    text = text[: EXCERPT_CHARS_MAX + 3].rstrip("\r\n")
    return repr(text[:EXCERPT_CHARS_MAX] + "…" if len(text) > EXCERPT_CHARS_MAX else text)
