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
"""

import csv
import gzip
import io
import json
import re
import shlex
import zlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain, islice
from typing import IO, Any, NamedTuple, NoReturn, TextIO

from scuttled.cli.files import encoding_of
from scuttled.cli.formatting import from_base64, kind_of, unescape
from scuttled.cli.import_models import WITH_STATE, is_restorable, own_updates, plain_state
from scuttled.client.client import KEY_BYTES_MAX, VALUE_BYTES_MAX
from scuttled.client.json_form import parse_json
from scuttled.errors import DataError
from scuttled.strict_json import dump_exactly, dump_json, read_exactly

FORMAT = 1  # version of the export format, in the first line
DATA_TYPE = "map"  # the data type that has keys and values
MS_MAX = 2**63 - 1
TTL_MS_MAX = 100 * 366 * 86_400_000  # limit of the daemon (docs/control.md)

_PIECE_BYTES = 1 << 20
_SEEN_MAX = 60  # characters of a bad line that an error shows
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


def _is_whole(value: object, most: int = MS_MAX) -> bool:
    return type(value) is int and 0 <= value <= most


# The optional fields of our own lines: what they may be, and whether a value is that. All other
# fields are ignored.
_FIELDS: dict[str, tuple[str, Callable[[Any], bool]]] = {
    "v": (f"{FORMAT}", lambda value: _is_whole(value) and value == FORMAT),
    "scuttled_export": (f"{FORMAT}", lambda value: _is_whole(value) and value == FORMAT),
    "prefix": ("text", lambda value: isinstance(value, str) and not _SURROGATE.search(value)),
    "models": ("their number", _is_whole),
    "exact": ("true, false", lambda value: isinstance(value, bool)),
    "ttl_ms": (f"0 to {TTL_MS_MAX}", lambda value: _is_whole(value, TTL_MS_MAX)),
    "expires_ms": (f"0 to {MS_MAX}", _is_whole),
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
        self.models: int | None = None  # number of models in an export of all; else None
        self._unit = "line"  # "entry" within a JSON array
        self._number = 1  # of the line or entry that was read last
        self._seen: object = ""  # this line or JSON value, for errors
        self._form = ""  # format for people; "" for an export, JSON lines, and what `tsv` announced
        self._file = file
        self._tsv = tsv
        self._encoding = encoding
        self._has_checksum = checksum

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
                yield from self._items(text)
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
            return self._form
        return f"{self._form or ('a table with tabs' if self._tsv else 'JSON')}, in Windows-1252"

    def _items(self, text: TextIO) -> Iterator[Section | Entry]:
        lines = (line.lstrip(_BLANK) for line in text if line.strip(_BLANK))
        top = list(islice(lines, _TITLES_MAX))
        first = next((line for line in chain(top, lines) if not line.startswith("#")), "")
        text.seek(0)
        if self._tsv:
            return self._tab_table(text)
        if not top:
            raise DataError("it is empty")
        if top[0][0] in "{[":
            # It is in lines if the first one is an object by itself, and either more lines follow
            # or it is a line that scuttled writes.
            found = parse_json(top[0])
            if found and isinstance(found[0], dict):
                names = found[0].keys()
                is_ours = "key" in names or "scuttled_export" in names or {"v", "end"} <= names
                if is_ours or len(top) > 1:
                    return self._json_lines(text)
            return self._json_documents(text)
        if "\t" not in first.partition("=")[0] and _ENV_LINE.match(first):
            return self._env(text)
        for line in (first, *top):  # titles contain no delimiters
            if "\t" in line:
                return self._tab_table(text)
            if "," in line or ";" in line:
                return self._table(text, line)
        self._seen = top[0]
        self._wrong("expected JSON, NAME=value or a table (tabs, commas or semicolons)")

    def _wrong(self, what: str) -> NoReturn:
        """Raise a DataError about the item read last, with its position and text."""
        seen = self._seen if isinstance(self._seen, str) else dump_exactly(self._seen)
        seen = seen.rstrip("\r\n")
        seen = seen if len(seen) <= _SEEN_MAX else seen[:_SEEN_MAX] + "…"
        raise DataError(f"{self.place}: {what}: {seen!r}")

    # -- JSON

    def _json_lines(self, text: TextIO) -> Iterator[Section | Entry]:
        """Read JSON objects with "key" and "value" or "value_b64", one per line.

        Of an export, also checks that it is complete: number of keys and models, and checksum.
        """
        digest = sha256()
        last = b""  # the line before, which is not in `digest` yet
        models: set[str] = set()
        keys = 0
        takes_keys = True  # False in an export of all models, until the line of the first
        is_over = False
        for self._number, whole in enumerate(text, 1):
            digest.update(last)
            # The checksum ignores line ends and byte order marks, which editors and mail change.
            line = whole.rstrip("\r\n").removeprefix("\ufeff")
            last = line.encode() + b"\n"
            self._seen = line
            is_text = _TEXT_LINE.fullmatch(line)
            if not is_text and not line.strip():
                continue
            if is_over:
                self._wrong("unexpected text after the last line of an export")
            fields = {} if is_text else self._object(line.strip())
            if is_text or "key" in fields:
                if not takes_keys:
                    self._wrong("a key before the line of its model")
                keys += 1
                never = 0 if self.is_export else None
                if is_text:
                    yield self._checked(is_text[1], "text", is_text[2].encode(), never)
                else:
                    yield self._entry(fields, never)
            elif "scuttled_export" in fields:
                if self._number > 1:
                    self._wrong("unexpected first line of another export")
                self._check(fields, "scuttled_export", "v", "prefix", "models")
                self.is_export = True
                self.prefix, self.models = fields.get("prefix", ""), fields.get("models")
                takes_keys = self.models is None
            elif fields.get("end") is True:
                self._check_end(fields, keys, digest.hexdigest())
                is_over = True
            elif self.models is not None:
                section = self._section(fields)
                if section.model in models:
                    self._wrong(f"duplicate model {section.model}")
                models.add(section.model)
                takes_keys = True
                yield section
            else:
                self._wrong('missing "key"')
        if self.is_export and self._has_checksum:
            if not is_over:
                raise DataError(f"{self.place}: incomplete export, whose last line is missing")
            if self.models not in (None, len(models)):
                message = f"expected {self.models} models, found {len(models)}"
                raise DataError(f"{self.place}: {message}")

    def _object(self, line: str) -> dict[str, Any]:
        try:
            found, end = read_exactly(line)
        except (ValueError, RecursionError) as error:
            self._wrong(f"invalid JSON ({getattr(error, 'msg', error)})")
        if not isinstance(found, dict) or end < len(line):
            self._wrong("expected one JSON object")
        return found

    def _json_documents(self, text: TextIO) -> Iterator[Entry]:
        """Read JSON that is not in lines: arrays and objects in any layout."""
        whole = text.read()
        line, before, end = 1, 0, 0
        while begin := _VISIBLE.search(whole, end):
            at = begin.start()
            line += whole.count("\n", before, at)
            before = at
            self._unit, self._number = "line", line
            self._seen = whole[at : at + _SEEN_MAX + 1]
            try:
                found, end = read_exactly(whole, at)
            except (ValueError, RecursionError) as error:
                if isinstance(error, json.JSONDecodeError):
                    self._number = error.lineno
                    self._seen = whole[error.pos - error.colno + 1 :].partition("\n")[0]
                self._wrong(f"invalid JSON ({getattr(error, 'msg', error)})")
            yield from self._entries(found)

    def _entries(self, found: Any) -> Iterator[Entry]:
        """Yield the keys in one JSON value, in the layouts that other programs write."""
        rows = found if isinstance(found, list) else [found]
        is_consul = is_etcd = False
        if isinstance(found, list):
            is_consul = bool(rows) and all(isinstance(r, dict) and "flags" in r for r in rows)
            self._form = "output of consul kv export" if is_consul else "a JSON array"
        elif isinstance(found, dict) and not isinstance(found.get("key"), str):
            if "scuttled_export" in found:
                self._wrong("export with changed line breaks")
            header = found.get("header")
            is_etcd = isinstance(header, dict) and "revision" in header
            if is_etcd:
                self._form = "output of etcdctl get -w json"
                rows = found.get("kvs") or []
            else:
                self._form = "a JSON object of keys and values"
                rows = [{"key": key, "value": value} for key, value in found.items()]
        self._unit = "entry"
        for self._number, self._seen in enumerate(rows, 1):
            row = self._seen
            if not isinstance(row, dict):
                self._wrong("expected a JSON object")
            if is_consul or is_etcd:  # both encode values in base64, and etcd also the keys
                value = self._base64(row, "value") if row.get("value") else b""
                key = self._base64(row, "key") if is_etcd else row.get("key")
                yield self._checked(key, kind_of(value), value, None)
            else:
                yield self._entry(row, None)

    def _entry(self, fields: dict[str, Any], expires_ms: int | None) -> Entry:
        """Return the key in a JSON object. `expires_ms` is the default for that field."""
        if None in fields.values():  # null means that a field is absent, but a value may be null
            kept = "value" if fields.get("value_b64") is None else ""
            fields = {name: v for name, v in fields.items() if v is not None or name == kept}
        self._check(fields, "v", "expires_ms", "kind")
        expires_ms = fields.get("expires_ms", expires_ms)
        kind = fields.get("kind")
        if ("value" in fields) == ("value_b64" in fields):
            self._wrong('expected either "value" or "value_b64"')
        if "value_b64" in fields:
            data = self._base64(fields, "value_b64")
            is_json = kind == "json" and parse_json(data) is not None
            if kind not in (None, "bytes", kind_of(data)) and not is_json:
                self._wrong(f'"kind" is {kind}, but "value_b64" is not')
            return self._checked(fields.get("key"), kind or "bytes", data, expires_ms)
        value = fields["value"]
        if kind == "json" or (kind is None and type(value) is not str):
            kind = "json"
            value = dump_exactly(value)
            if "raw" in fields:  # exact text of a value that JSON would write in another way
                raw = fields["raw"]
                parsed = parse_json(raw) if isinstance(raw, str) else None
                # Compared as text, since 1 == True in Python.
                if parsed is None or dump_json(parsed[0]) != value:
                    self._wrong('"raw" differs from "value"')
                value = raw
        elif type(value) is not str:
            self._wrong(f'"kind" is {kind}, but "value" is {dump_exactly(value):.40}')
        elif "raw" in fields:
            self._wrong('unexpected "raw" for a "value" that is text')
        try:
            data = value.encode()
        except UnicodeEncodeError:
            self._wrong("half a surrogate pair in the value")
        return self._checked(fields.get("key"), kind or "text", data, expires_ms)

    def _checked(self, key: object, kind: str, value: bytes, expires_ms: int | None) -> Entry:
        """Return the entry. Raises what the daemon would reject, while the line is still known."""
        try:
            if isinstance(key, bytes):
                key = key.decode()
            if not isinstance(key, str):
                self._wrong('"key" is missing or not text')
            size = len(key.encode())
        except UnicodeError:
            self._wrong("key that is not UTF-8")
        if not 1 <= size <= KEY_BYTES_MAX:
            self._wrong(f"invalid key of {size} bytes (allowed: 1 to {KEY_BYTES_MAX})")
        if key[0] == "\0":
            self._wrong("key that begins with NUL")
        if len(value) > VALUE_BYTES_MAX:
            self._wrong(f"value of {len(value)} bytes, at most {VALUE_BYTES_MAX}")
        return Entry(key, kind, value, expires_ms)

    def _base64(self, fields: dict[str, Any], name: str) -> bytes:
        text = fields.get(name)
        if not isinstance(text, str):
            self._wrong(f'"{name}" is {dump_exactly(text):.40}, not text')
        try:
            return from_base64(text)
        except ValueError:
            self._wrong(f'"{name}" is not base64')

    def _check(self, fields: dict[str, Any], *names: str) -> None:
        """Check the values of these fields, as far as they are there."""
        for name in names:
            allowed, is_valid = _FIELDS[name]
            if name in fields and not is_valid(fields[name]):
                seen = dump_exactly(fields[name])
                self._wrong(f'invalid "{name}" {seen:.40} (allowed: {allowed})')

    # -- the lines of an export

    def _check_end(self, fields: dict[str, Any], keys: int, digest: str) -> None:
        """Check the last line: the number of keys and the checksum of all lines before it."""
        self._check(fields, "v")
        is_whole = fields.keys() >= {"keys", "sha256", "v"} and str(self._seen).endswith("}")
        if self.is_export and not is_whole:
            self._wrong("not the last line of an export")
        expected = fields.get("keys", keys)
        changed = ""
        if type(expected) is not int or expected != keys:
            changed = f"expected {expected!r:.40} keys, found {keys}"
        elif fields.get("sha256", digest) != digest:
            changed = "wrong checksum"
        if changed and self._has_checksum:
            message = "the file is damaged, or was edited (then use --no-checksum)"
            raise DataError(f"{self.place}: {changed}: {message}", hint="--no-checksum")

    def _section(self, fields: dict[str, Any]) -> Section:
        self._check(fields, "v", "ttl_ms", "exact")
        model = fields.get("model")
        data_type = fields.get("type")
        if not isinstance(model, str) or not _MODEL_NAME.fullmatch(model):
            self._wrong('expected a "key", or a "model" with a valid name')
        if not isinstance(data_type, str) or not _MODEL_NAME.fullmatch(data_type):
            self._wrong(f'invalid "type" {data_type!r:.40} (expected the name of a data type)')
        if data_type == DATA_TYPE:
            return Section(model, fields.get("ttl_ms", 0))
        if data_type not in WITH_STATE:
            updates = own_updates(fields)
            if updates is None and "updates" in fields:
                self._wrong('invalid "updates" or "clock"')
            return Section(model, 0, data_type, updates)
        state = fields.get("state")
        if not is_restorable(data_type, state):
            self._wrong(f'model of "type" {data_type!r} without a valid "state"')
        if fields.get("exact"):
            state = plain_state(data_type, state)
        return Section(model, 0, data_type, state)

    # -- .env

    def _env(self, text: TextIO) -> Iterator[Entry]:
        """Read NAME=value lines, where a value may be in quotes. Nothing is expanded."""
        self._form = "a .env file"
        lines = enumerate(text, 1)
        for number, line in lines:
            line = line.strip(_BLANK)
            if not line or line.startswith("#"):
                continue
            self._number, self._seen = number, line
            found = _ENV_LINE.match(line)
            if found is None:
                self._wrong("expected NAME=value")
            name, value = found.groups()
            if value.lstrip()[:1] not in ("'", '"'):
                words = [re.split(r"\s+#", value)[0].strip()]
            else:
                while True:  # a value in quotes may have more than one line
                    try:
                        words = shlex.split(value, comments=True)
                        break
                    except ValueError:
                        quotes = {"'", '"'} & {*value}  # one of them is open
                        for _, more in lines:
                            value += "\n" + more.rstrip("\r\n")
                            if quotes & {*more}:
                                break
                        else:
                            self._wrong("unclosed quote")
            if len(words) != 1:
                self._wrong("unexpected text after the quotes")
            yield self._checked(name, "text", words[0].encode(), None)

    # -- tables

    def _tab_table(self, text: TextIO) -> Iterator[Entry]:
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
        is_ours = "open quote" in signs or (self._tsv and not is_sheet)
        is_ours = is_ours and "more or fewer cells" not in signs
        if not self._tsv or not is_ours:
            self._form = "a table with tabs"
        unescapes = "no path" in signs and (self._tsv or "plain backslash" not in signs)
        quoting = csv.QUOTE_NONE if is_ours else csv.QUOTE_MINIMAL
        yield from self._rows(text, unescapes=unescapes, delimiter="\t", quoting=quoting)

    def _table(self, text: TextIO, first: str) -> Iterator[Entry]:
        """Read a table with commas or semicolons. If it has both, use what fits all rows."""
        self._form = "a table"
        fitting = [delimiter for delimiter in ",;" if delimiter in first]
        if len(fitting) > 1:
            fitting = [delimiter for delimiter in fitting if self._fits(text, delimiter)] or fitting
        if len(fitting) > 1:
            self._seen = first
            self._wrong("ambiguous delimiter: commas or semicolons? (add a first line key,value)")
        self._form = f"a table with {'commas' if fitting == [','] else 'semicolons'}"
        is_spaced = f"{fitting[0]} " in first  # as people type it
        yield from self._rows(text, delimiter=fitting[0], skipinitialspace=is_spaced)

    def _fits(self, text: TextIO, delimiter: str) -> bool:
        try:
            return all(self._rows(text, delimiter=delimiter))
        except DataError:
            return False
        finally:
            text.seek(0)

    def _rows(self, text: TextIO, *, unescapes: bool = False, **dialect: Any) -> Iterator[Entry]:
        """Read keys and values from two columns, or from those that a header names.

        Titles above the header are skipped; they have one cell. `unescapes`: backslashes are
        escapes. `dialect` is for `csv.reader`.
        """
        csv.field_size_limit(2**31 - 1)  # values that are too large are reported by `_checked`
        reader = csv.reader(text, strict=True, **dialect)
        quotes = dialect.get("quoting") != csv.QUOTE_NONE
        # Spreadsheets write rows of empty cells, and Excel writes `sep=;` as the first line.
        rows = (
            (reader.line_num, row)
            for row in reader
            if any(row) and not (quotes and (row[0] == "sep=" or not any(map(_has_text, row))))
        )
        try:
            top = []
            for line, row in islice(rows, _TITLES_MAX):
                top.append((line, row))
                if sum(map(_has_text, row)) > 1:
                    break
            names = [cell.strip(_BLANK).lower() for cell in top[-1][1]] if top else []
            below = list(islice(rows, 1))
            width, at_key, at_value = 2, 0, 1
            # In lines of `export --tsv`, the names are a header only as the first of several lines.
            if "key" in names and "value" in names and (quotes or (len(top) == 1 and below)):
                width, at_key, at_value = len(names), names.index("key"), names.index("value")
                self._form = f"{self._form or 'a table with tabs'} and a header"
                top = []
            for line, row in chain(top, below, rows):
                self._number, self._seen = line, dialect["delimiter"].join(row)
                while len(row) > width and not row[-1]:
                    row.pop()  # spreadsheets write empty columns on the right
                if len(row) != width:
                    other = " (or a first line that names key and value)" if width == 2 else ""
                    self._wrong(f"expected {width} columns{other}, found {len(row)}")
                key = row[at_key].removeprefix("\ufeff").encode()
                value = row[at_value].encode()
                if unescapes:
                    try:
                        key, value = unescape(key), unescape(value)
                    except DataError as error:
                        self._wrong(error.message)
                yield self._checked(key, kind_of(value), value, None)
        except csv.Error as error:
            self._number = reader.line_num
            self._wrong(f"{error}")


def _has_text(cell: str) -> bool:
    return cell != "" and not cell.isspace()
