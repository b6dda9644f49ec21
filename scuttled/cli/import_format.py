"""Reads the keys and models in a file to import. Pure, except for reading the file.

The format is recognized by the first line that is not empty:

    { or [          JSON: an export, lines, an array, one object of keys and values,
                    `consul kv export`, `etcdctl get -w json`
    NAME=           a .env file
    anything else   a table of keys and values, separated by tabs, commas or semicolons

Every error is a DataError that names the line and shows it. Whether a file is valid is known only
at its end: the checksum of an export is in its last line.

    an export:             {"v":1,"scuttled_export":1,"model":"tags",...}    and the keys, or
                           {"v":1,"scuttled_export":1,"models":2,...}        and for each model
        its line           {"v":1,"model":"tags","type":"map","ttl_ms":0}    and its keys, or
                           {"v":1,"model":"seen","type":"set","state":[1]}   all of it
        a key              {"v":1,"key":"k","value":"text"}
        the last line      {"v":1,"end":true,"keys":1,"sha256":"..."}

A large model that is not a map has several lines. They have "v":2, and all but the last have
"continues":true. Their lists and rows are joined. Earlier releases reject such a line.
"""

import csv
import gzip
import io
import json
import re
import shlex
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain, islice
from typing import IO, Any, NamedTuple, NoReturn, TextIO

from scuttled.cli.files import encoding_of
from scuttled.cli.formatting import from_base64, kind_of, unescape
from scuttled.cli.import_models import (
    WITH_KEEP,
    WITH_STATE,
    is_restorable,
    parse_updates,
    plain_state,
)
from scuttled.client.client import KEY_BYTES_MAX, VALUE_BYTES_MAX
from scuttled.client.json_form import parse_json
from scuttled.errors import DataError, UsageError
from scuttled.strict_json import dump_exactly, dump_json, read_exactly

FORMAT = 1  # version of the export format, in the first line
SPLIT_FORMAT = 2  # "v" in the lines of a model that has several
SPLIT_FIELDS = ("state", "entries", "updates")  # each of these lines has a part of them
DATA_TYPE = "map"  # the data type that has keys and values
MS_MAX = 2**63 - 1
TTL_MS_MAX = 100 * 366 * 86_400_000  # limit of the daemon (docs/control.md)

_PIECE_BYTES = 1 << 20
_EXCERPT_CHARS_MAX = 60  # characters of a bad line that an error shows
_BLANK = "\ufeff \t\r\n"  # files that were joined have a byte order mark in the middle, too
_VISIBLE = re.compile(f"[^{_BLANK}]")
_MODEL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_TITLES_MAX = 20  # lines of titles that a table may have above its header
# Most lines of an export: a key and a text without escapes. This is faster than parsing JSON.
_TEXT_LINE = re.compile(r'\{"v":1,"key":"([^"\\\0-\x1f]*)","value":"([^"\\\0-\x1f]*)"\}')
_ENV_LINE = re.compile(r"(?!sep=[,;]\s*$)(?:export\s+)?([\w./-]+)\s*=(.*)", re.DOTALL)
_SURROGATE = re.compile("[\ud800-\udfff]")
_QUOTED = re.compile(r'"(?:[^"]|"")*"')
_ESCAPED = re.compile(r"(?:[^\\]|\\(?:[tnr\\]|x[0-9A-Fa-f]{2}))*", re.DOTALL)
_PATH = re.compile(r'"?(?:[A-Za-z]:|\\\\[\w.$-]+)\\[^\\]')  # a Windows path
# A drive letter before \t, \n or \r may be a path, or an escape that `export --tsv` wrote.
_ESCAPED_PATH = re.compile(r'"?[A-Za-z]:\\[tnr]\w')


def _is_natural(value: object, maximum: int = MS_MAX) -> bool:
    return type(value) is int and 0 <= value <= maximum


# The optional fields of our own lines: the allowed values in words, and a test for them. All other
# fields are ignored.
_FIELDS: dict[str, tuple[str, Callable[[Any], bool]]] = {
    "v": (f"{FORMAT}", lambda value: _is_natural(value) and value == FORMAT),
    "scuttled_export": (f"{FORMAT}", lambda value: _is_natural(value) and value == FORMAT),
    "prefix": ("text", lambda value: isinstance(value, str) and not _SURROGATE.search(value)),
    "models": ("their number", _is_natural),
    "exact": ("true, false", lambda value: isinstance(value, bool)),
    "ttl_ms": (f"0 to {TTL_MS_MAX}", lambda value: _is_natural(value, TTL_MS_MAX)),
    "keep_ms": (f"0 to {TTL_MS_MAX}", lambda value: _is_natural(value, TTL_MS_MAX)),
    "expires_ms": (f"0 to {MS_MAX}", _is_natural),
    "kind": ("text, bytes, json", lambda value: value in ("text", "bytes", "json")),
}


class Section(NamedTuple):
    """The line of one model in an export of all models. The keys after it belong to it."""

    model: str
    ttl_ms: int
    data_type: str = DATA_TYPE
    # What a model that is not a map holds. For a data type from `serve --types` these are its
    # updates, or None if the file lacks them, as exports of the first releases do.
    state: Any = None
    keep_ms: int | None = None  # of a log or events; None in exports of earlier releases
    entries: list[bytes] | None = None  # their changes, if the file has the lifetime of each
    earlier: Sequence[Any] = ()  # the former values of a `value`, oldest first


class Entry(NamedTuple):
    """One key to import."""

    key: str
    kind: str
    value: bytes
    expires_ms: int | None  # 0: never expires; None: not in the file


class ImportFile:
    """A file to import, to be iterated once. Its format is known when the first item is read."""

    def __init__(
        self, file: IO[bytes], *, tsv: bool = False, encoding: str = "", checksum: bool = True
    ) -> None:
        """Read `file`, which must be seekable.

        `tsv`: `export --tsv` wrote it. `encoding`: "" detects it. Without `checksum`, an export may
        have been edited.
        """
        self.is_export = False
        self.prefix = ""  # only keys with this prefix were exported
        self.ttl_ms: int | None = None  # of the map in an export of one, if it has a TTL
        self.models: int | None = None  # number of models in an export of all; else None
        self._unit = "line"  # "entry" within a JSON array
        self._number = 1  # of the line or entry that was read last
        self._current: object = ""  # this line or JSON value, for errors
        self._format = ""  # the format, for messages; "" for an export, JSON lines, and `tsv`
        self._file = file
        self._tsv = tsv
        self._encoding = encoding
        self._verifies_checksum = checksum

    def __iter__(self) -> Iterator[Section | Entry]:
        magic = self._file.read(4)
        self._file.seek(0)
        if magic == b"PK\x03\x04":
            raise DataError("unsupported ZIP archive, such as .xlsx (save the sheet as CSV)")
        source: Any = self._file
        if magic.startswith(b"\x1f\x8b"):
            source = gzip.GzipFile(fileobj=self._file, mode="rb")
        try:
            if not self._encoding:
                self._encoding = encoding_of(iter(partial(source.read, _PIECE_BYTES), b""))
                source.seek(0)
            # Line ends are kept, since those within a cell are part of its value.
            text = io.TextIOWrapper(source, self._encoding, newline="")
            try:
                yield from self._detect_format(text)
            finally:
                with suppress(ValueError):  # the file is already closed
                    text.detach()  # otherwise the wrapper would close it
        except UnicodeDecodeError as error:
            raise DataError(f"{self.place}: invalid {error.encoding}: {error.reason}") from None
        except UnicodeError as error:
            raise DataError(f"{error} (choose another encoding with --encoding)") from None
        except (EOFError, zlib.error, gzip.BadGzipFile) as error:
            raise DataError(f"damaged gzip file: {error}") from None

    @property
    def place(self) -> str:
        """Position of the item that was read last, for people."""
        return f"{self._unit} {self._number}"

    @property
    def read_as(self) -> str:
        """The format for people, if it is not the expected one; else ""."""
        if self._encoding != "Windows-1252":
            return self._format
        return f"{self._format or ('a table with tabs' if self._tsv else 'JSON')}, in Windows-1252"

    def _detect_format(self, text: TextIO) -> Iterator[Section | Entry]:
        """Recognize the format by the first lines, and return its reader."""
        lines = (line.lstrip(_BLANK) for line in text if line.strip(_BLANK))
        head = list(islice(lines, _TITLES_MAX))
        first = next((line for line in chain(head, lines) if not line.startswith("#")), "")
        text.seek(0)
        if self._tsv:
            return self._read_tsv(text)
        if not head:
            raise DataError("it is empty")
        if head[0][0] in "{[":
            # The file has JSON lines if its first line is a complete object, and either more lines
            # follow or it is a line that scuttled writes.
            parsed = parse_json(head[0])
            if parsed and isinstance(parsed[0], dict):
                names = parsed[0].keys()
                is_our_line = "key" in names or "scuttled_export" in names or {"v", "end"} <= names
                if is_our_line or len(head) > 1:
                    return self._read_json_lines(text)
            return self._read_json_documents(text)
        if "\t" not in first.partition("=")[0] and _ENV_LINE.match(first):
            return self._read_env(text)
        for line in (first, *head):  # titles contain no delimiters
            if "\t" in line:
                return self._read_tsv(text)
            if "," in line or ";" in line:
                return self._read_csv(text, line)
        self._current = head[0]
        self._fail("expected JSON, NAME=value or a table (tabs, commas or semicolons)")

    def _fail(self, problem: str) -> NoReturn:
        """Raise a DataError about the item read last, with its position and text."""
        excerpt = self._current if isinstance(self._current, str) else dump_exactly(self._current)
        excerpt = excerpt.rstrip("\r\n")
        if len(excerpt) > _EXCERPT_CHARS_MAX:
            excerpt = excerpt[:_EXCERPT_CHARS_MAX] + "…"
        raise DataError(f"{self.place}: {problem}: {excerpt!r}")

    # -- JSON

    def _read_json_lines(self, text: TextIO) -> Iterator[Section | Entry]:
        """Read JSON objects with "key" and "value" or "value_b64", one per line.

        Also checks that an export is complete: number of keys and models, and checksum.
        """
        digest = sha256()
        previous = b""  # the line before, which is not in `digest` yet
        models: set[str] = set()
        keys = 0
        takes_keys = True  # False in an export of all models, until the line of the first
        has_ended = False
        begun: dict[str, Any] = {}  # the fields so far of a model with several lines
        for self._number, raw_line in enumerate(text, 1):
            digest.update(previous)
            # The checksum ignores line ends and byte order marks, which editors and mail change.
            line = raw_line.rstrip("\r\n").removeprefix("\ufeff")
            previous = line.encode() + b"\n"
            self._current = line
            text_match = _TEXT_LINE.fullmatch(line)
            if not text_match and not line.strip():
                continue
            if has_ended:
                self._fail("unexpected text after the last line of an export")
            fields = {} if text_match else self._parse_object(line.strip())
            if begun or (self.models is not None and fields.get("v") == SPLIT_FORMAT):
                begun = self._join_lines(begun, fields)
                if fields.get("continues") is True:
                    continue
                fields, begun = {**begun, "v": FORMAT}, {}
            if text_match or "key" in fields:
                if not takes_keys:
                    self._fail("a key before the line of its model")
                keys += 1
                default_expiry = 0 if self.is_export else None
                if text_match:
                    key, value = text_match.groups()
                    yield self._checked_entry(key, "text", value.encode(), default_expiry)
                else:
                    yield self._parse_entry(fields, default_expiry)
            elif "scuttled_export" in fields:
                if self._number > 1:
                    self._fail("unexpected first line of another export")
                self._check_fields(fields, "scuttled_export", "v", "prefix", "models", "ttl_ms")
                self.is_export = True
                self.prefix, self.models = fields.get("prefix", ""), fields.get("models")
                self.ttl_ms = fields.get("ttl_ms")
                takes_keys = self.models is None
            elif fields.get("end") is True:
                self._check_end(fields, keys, digest.hexdigest())
                has_ended = True
            elif self.models is not None:
                section = self._parse_section(fields)
                if section.model in models:
                    self._fail(f"duplicate model {section.model}")
                models.add(section.model)
                takes_keys = True
                yield section
            else:
                self._fail('missing "key"')
        if begun:
            raise DataError(f"{self.place}: incomplete export, which ends within a model")
        if self.is_export and self._verifies_checksum:
            if not has_ended:
                raise DataError(f"{self.place}: incomplete export, whose last line is missing")
            if self.models not in (None, len(models)):
                message = f"expected {self.models} models, found {len(models)}"
                raise DataError(f"{self.place}: {message}")

    def _parse_object(self, line: str) -> dict[str, Any]:
        try:
            value, end = read_exactly(line)
        except (ValueError, RecursionError) as error:
            self._fail(f"invalid JSON ({getattr(error, 'msg', error)})")
        if not isinstance(value, dict) or end < len(line):
            self._fail("expected one JSON object")
        return value

    def _read_json_documents(self, text: TextIO) -> Iterator[Entry]:
        """Read JSON that is not in lines: arrays and objects in any layout."""
        content = text.read()
        line, previous_start, end = 1, 0, 0
        while match := _VISIBLE.search(content, end):
            start = match.start()
            line += content.count("\n", previous_start, start)
            previous_start = start
            self._unit, self._number = "line", line
            self._current = content[start : start + _EXCERPT_CHARS_MAX + 1]
            try:
                document, end = read_exactly(content, start)
            except (ValueError, RecursionError) as error:
                if isinstance(error, json.JSONDecodeError):
                    self._number = error.lineno
                    self._current = content[error.pos - error.colno + 1 :].partition("\n")[0]
                self._fail(f"invalid JSON ({getattr(error, 'msg', error)})")
            yield from self._entries_in(document)

    def _entries_in(self, document: Any) -> Iterator[Entry]:
        """Yield the keys in one JSON value, in the layouts that other programs write."""
        rows = document if isinstance(document, list) else [document]
        is_consul = is_etcd = False
        if isinstance(document, list):
            is_consul = bool(rows) and all(isinstance(r, dict) and "flags" in r for r in rows)
            self._format = "output of consul kv export" if is_consul else "a JSON array"
        elif isinstance(document, dict) and not isinstance(document.get("key"), str):
            if "scuttled_export" in document:
                self._fail("export with changed line breaks")
            header = document.get("header")
            is_etcd = isinstance(header, dict) and "revision" in header
            if is_etcd:
                self._format = "output of etcdctl get -w json"
                rows = document.get("kvs") or []
            else:
                self._format = "a JSON object of keys and values"
                rows = [{"key": key, "value": value} for key, value in document.items()]
        self._unit = "entry"
        for self._number, self._current in enumerate(rows, 1):
            row = self._current
            if not isinstance(row, dict):
                self._fail("expected a JSON object")
            if is_consul or is_etcd:  # both encode values in base64, and etcd also the keys
                value = self._decode_base64(row, "value") if row.get("value") else b""
                key = self._decode_base64(row, "key") if is_etcd else row.get("key")
                yield self._checked_entry(key, kind_of(value), value, None)
            else:
                yield self._parse_entry(row, None)

    def _parse_entry(self, fields: dict[str, Any], expires_ms: int | None) -> Entry:
        """Return the key in a JSON object. `expires_ms` is the default for that field."""
        if None in fields.values():  # null means that a field is absent, but a value may be null
            kept = "value" if fields.get("value_b64") is None else ""
            fields = {name: v for name, v in fields.items() if v is not None or name == kept}
        self._check_fields(fields, "v", "expires_ms", "kind")
        expires_ms = fields.get("expires_ms", expires_ms)
        kind = fields.get("kind")
        if ("value" in fields) == ("value_b64" in fields):
            self._fail('expected either "value" or "value_b64"')
        if "value_b64" in fields:
            data = self._decode_base64(fields, "value_b64")
            is_json = kind == "json" and parse_json(data) is not None
            if kind not in (None, "bytes", kind_of(data)) and not is_json:
                self._fail(f'"kind" is {kind}, but "value_b64" is not')
            return self._checked_entry(fields.get("key"), kind or "bytes", data, expires_ms)
        value = fields["value"]
        if kind == "json" or (kind is None and type(value) is not str):
            kind = "json"
            value = dump_exactly(value)
            if "raw" in fields:  # exact text of a value that JSON would write in another way
                raw = fields["raw"]
                parsed = parse_json(raw) if isinstance(raw, str) else None
                # Compared as text, since 1 == True in Python.
                if parsed is None or dump_json(parsed[0]) != value:
                    self._fail('"raw" differs from "value"')
                value = raw
        elif type(value) is not str:
            self._fail(f'"kind" is {kind}, but "value" is {dump_exactly(value):.40}')
        elif "raw" in fields:
            self._fail('unexpected "raw" for a "value" that is text')
        try:
            data = value.encode()
        except UnicodeEncodeError:
            self._fail("half a surrogate pair in the value")
        return self._checked_entry(fields.get("key"), kind or "text", data, expires_ms)

    def _checked_entry(self, key: object, kind: str, value: bytes, expires_ms: int | None) -> Entry:
        """Return the entry. Raises what the daemon would reject, while the line is still known."""
        try:
            if isinstance(key, bytes):
                key = key.decode()
            if not isinstance(key, str):
                self._fail('"key" is missing or not text')
            size = len(key.encode())
        except UnicodeError:
            self._fail("key that is not UTF-8")
        if not 1 <= size <= KEY_BYTES_MAX:
            self._fail(f"invalid key of {size} bytes (allowed: 1 to {KEY_BYTES_MAX})")
        if key[0] == "\0":
            self._fail("key that begins with NUL")
        if len(value) > VALUE_BYTES_MAX:
            self._fail(f"value of {len(value)} bytes, at most {VALUE_BYTES_MAX}")
        return Entry(key, kind, value, expires_ms)

    def _decode_base64(self, fields: dict[str, Any], name: str) -> bytes:
        text = fields.get(name)
        if not isinstance(text, str):
            self._fail(f'"{name}" is {dump_exactly(text):.40}, not text')
        try:
            return from_base64(text)
        except ValueError:
            self._fail(f'"{name}" is not base64')

    def _check_fields(self, fields: dict[str, Any], *names: str) -> None:
        """Check the values of those named fields that are present."""
        for name in names:
            allowed, is_valid = _FIELDS[name]
            if name in fields and not is_valid(fields[name]):
                text = dump_exactly(fields[name])
                self._fail(f'invalid "{name}" {text:.40} (allowed: {allowed})')

    # -- the lines of an export

    def _check_end(self, fields: dict[str, Any], keys: int, digest: str) -> None:
        """Check the last line: the number of keys and the checksum of all lines before it."""
        self._check_fields(fields, "v")
        is_complete = fields.keys() >= {"keys", "sha256", "v"} and str(self._current).endswith("}")
        if self.is_export and not is_complete:
            self._fail("not the last line of an export")
        expected = fields.get("keys", keys)
        mismatch = ""
        if type(expected) is not int or expected != keys:
            mismatch = f"expected {expected!r:.40} keys, found {keys}"
        elif fields.get("sha256", digest) != digest:
            mismatch = "wrong checksum"
        if mismatch and self._verifies_checksum:
            message = "the file is damaged, or was edited (then use --no-checksum)"
            raise DataError(f"{self.place}: {mismatch}: {message}", hint="--no-checksum")

    def _join_lines(self, begun: dict[str, Any], fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a model's lines so far, `begun`, extended by those of the next."""
        if "model" not in fields or fields["model"] != begun.get("model", fields["model"]):
            self._fail("expected a further line of the model before it")
        for name in SPLIT_FIELDS:
            match begun.get(name), fields.get(name):
                case list(items), list(more):
                    items += more
                case dict(rows), dict(more):
                    rows.update(more)
                case before, more if begun and (before, more) != (None, None):
                    self._fail(f'"{name}" does not continue the line before it')
        return begun or fields

    def _parse_section(self, fields: dict[str, Any]) -> Section:
        self._check_fields(fields, "v", "ttl_ms", "keep_ms", "exact")
        model = fields.get("model")
        data_type = fields.get("type")
        if not isinstance(model, str) or not _MODEL_NAME.fullmatch(model):
            self._fail('expected a "key", or a "model" with a valid name')
        if not isinstance(data_type, str) or not _MODEL_NAME.fullmatch(data_type):
            self._fail(f'invalid "type" {data_type!r:.40} (expected the name of a data type)')
        if data_type == DATA_TYPE:
            return Section(model, fields.get("ttl_ms", 0))
        if data_type not in WITH_STATE:
            updates = parse_updates(fields)
            if updates is None and "updates" in fields:
                self._fail('invalid "updates" or "clock"')
            return Section(model, 0, data_type, updates)
        state = fields.get("state")
        if "state" not in fields or not is_restorable(data_type, state):
            self._fail(f'model of "type" {data_type!r} without a valid "state"')
        earlier = fields.get("earlier", [])
        if not isinstance(earlier, list):
            self._fail('invalid "earlier" (expected a list)')
        if fields.get("exact"):
            state = plain_state(data_type, state)
        if data_type not in WITH_KEEP:
            return Section(model, 0, data_type, state, earlier=plain_state("log", earlier))
        entries = None
        if "entries" in fields or fields.get("lifetimes"):
            from scuttled.cli import model_changes  # slow to import

            try:
                entries = model_changes.entry_changes(data_type, state, fields.get("entries"))
            except (DataError, UsageError) as error:
                self._fail(error.message)
        return Section(model, 0, data_type, state, fields.get("keep_ms"), entries)

    # -- .env

    def _read_env(self, text: TextIO) -> Iterator[Entry]:
        """Read NAME=value lines, where a value may be in quotes. Nothing is expanded."""
        self._format = "a .env file"
        lines = enumerate(text, 1)
        for number, line in lines:
            line = line.strip(_BLANK)
            if not line or line.startswith("#"):
                continue
            self._number, self._current = number, line
            match = _ENV_LINE.match(line)
            if match is None:
                self._fail("expected NAME=value")
            name, value = match.groups()
            if value.lstrip()[:1] not in ("'", '"'):
                words = [re.split(r"\s+#", value)[0].strip()]
            else:
                while True:  # a value in quotes may have more than one line
                    try:
                        words = shlex.split(value, comments=True)
                        break
                    except ValueError:
                        quotes = {"'", '"'} & {*value}  # one of them is open
                        for _, next_line in lines:
                            value += "\n" + next_line.rstrip("\r\n")
                            if quotes & {*next_line}:
                                break
                        else:
                            self._fail("unclosed quote")
            if len(words) != 1:
                self._fail("unexpected text after the quotes")
            yield self._checked_entry(name, "text", words[0].encode(), None)

    # -- tables

    def _read_tsv(self, text: TextIO) -> Iterator[Entry]:
        """Read a table with tabs, which two programs write in different ways.

        `export --tsv` escapes with backslashes. Each line is a key and a value, and quotes are part
        of them. A spreadsheet puts cells in quotes instead. A first pass looks for signs of each.
        """
        signs: set[str] = set()
        for line in text:
            cells = line.rstrip("\r\n").split("\t")
            if not line.strip(_BLANK):
                continue
            if len(cells) != 2:
                signs.add("more or fewer cells")
            if cells[0].lower() not in ("key", "value"):  # it is no header
                is_quoted = cells[0] != '""' and _QUOTED.fullmatch(cells[0])
                signs.add("quoted key" if is_quoted else "plain key")
            for cell in cells if '"' in line or "\\" in line else ():
                if cell[:1] == '"' and not _QUOTED.fullmatch(cell):
                    signs.add("open quote")  # a spreadsheet closes them all
                elif cell[:1] == '"' and '""' in cell[1:-1]:
                    signs.add("doubled quote")  # only a spreadsheet writes them
                if "\\" in cell:
                    is_escaped = _ESCAPED.fullmatch(cell)
                    if not is_escaped:
                        signs.add("plain backslash")
                    if not (_ESCAPED_PATH if is_escaped else _PATH).match(cell):
                        signs.add("no path")
        text.seek(0)

        # No export has all keys in quotes.
        is_sheet = "doubled quote" in signs or signs & {"quoted key", "plain key"} == {"quoted key"}
        is_export = "open quote" in signs or (self._tsv and not is_sheet)
        is_export = is_export and "more or fewer cells" not in signs
        if not self._tsv or not is_export:
            self._format = "a table with tabs"
        unescapes = "no path" in signs and (self._tsv or "plain backslash" not in signs)
        quoting = csv.QUOTE_NONE if is_export else csv.QUOTE_MINIMAL
        yield from self._read_rows(text, unescapes=unescapes, delimiter="\t", quoting=quoting)

    def _read_csv(self, text: TextIO, first: str) -> Iterator[Entry]:
        """Read a table with commas or semicolons. If it has both, use whichever fits all rows."""
        self._format = "a table"
        delimiters = [delimiter for delimiter in ",;" if delimiter in first]
        if len(delimiters) > 1:
            fitting = [delimiter for delimiter in delimiters if self._fits(text, delimiter)]
            delimiters = fitting or delimiters
        if len(delimiters) > 1:
            self._current = first
            self._fail("ambiguous delimiter: commas or semicolons? (add a first line key,value)")
        self._format = f"a table with {'commas' if delimiters == [','] else 'semicolons'}"
        is_spaced = f"{delimiters[0]} " in first  # as people type it
        yield from self._read_rows(text, delimiter=delimiters[0], skipinitialspace=is_spaced)

    def _fits(self, text: TextIO, delimiter: str) -> bool:
        """Return True if all rows are valid with this delimiter. Rewinds `text`."""
        try:
            return all(self._read_rows(text, delimiter=delimiter))
        except DataError:
            return False
        finally:
            text.seek(0)

    def _read_rows(
        self, text: TextIO, *, unescapes: bool = False, **dialect: Any
    ) -> Iterator[Entry]:
        """Read keys and values from two columns, or from those that a header names.

        Titles above the header are skipped; they have one cell. `unescapes`: backslashes are
        escapes. `dialect` is for `csv.reader`.
        """
        csv.field_size_limit(2**31 - 1)  # `_checked_entry` reports values that are too large
        reader = csv.reader(text, strict=True, **dialect)
        quotes = dialect.get("quoting") != csv.QUOTE_NONE
        # Spreadsheets write rows of empty cells, and Excel writes `sep=;` as the first line.
        rows = (
            (reader.line_num, row)
            for row in reader
            if any(row) and not (quotes and (row[0] == "sep=" or not any(map(_has_text, row))))
        )
        try:
            head = []
            for line, row in islice(rows, _TITLES_MAX):
                head.append((line, row))
                if sum(map(_has_text, row)) > 1:
                    break
            names = [cell.strip(_BLANK).lower() for cell in head[-1][1]] if head else []
            next_row = list(islice(rows, 1))
            width, key_column, value_column = 2, 0, 1
            # In lines of `export --tsv`, the names are a header only as the first of several lines.
            if "key" in names and "value" in names and (quotes or (len(head) == 1 and next_row)):
                width = len(names)
                key_column, value_column = names.index("key"), names.index("value")
                self._format = f"{self._format or 'a table with tabs'} and a header"
                head = []
            for line, row in chain(head, next_row, rows):
                self._number, self._current = line, dialect["delimiter"].join(row)
                while len(row) > width and not row[-1]:
                    row.pop()  # spreadsheets write empty columns on the right
                if len(row) != width:
                    advice = " (or a first line that names key and value)" if width == 2 else ""
                    self._fail(f"expected {width} columns{advice}, found {len(row)}")
                key = row[key_column].removeprefix("\ufeff").encode()
                value = row[value_column].encode()
                if unescapes:
                    try:
                        key, value = unescape(key), unescape(value)
                    except DataError as error:
                        self._fail(error.message)
                yield self._checked_entry(key, kind_of(value), value, None)
        except csv.Error as error:
            self._number = reader.line_num
            self._fail(f"{error}")


def _has_text(cell: str) -> bool:
    return cell != "" and not cell.isspace()
