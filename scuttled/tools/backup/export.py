"""Writes models to a file of JSON lines that shows whether it is complete.

The first line identifies the export. The last has the number of keys and the SHA-256 of all lines
before it. `formats/json` shows examples.

Exports of the same state differ only in those two lines. A replaced file keeps its owner and mode.
`export` and `import` hold whole models in memory, and the daemon keeps answering meanwhile.

A daemon of an earlier release can't send a model that is not a map if it exceeds 768 KiB (custom
types: 2 MiB). `export` then names and skips the model, and exits with 1.
"""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import chain, islice
from typing import Any

from scuttled.api.json_form import parse_json, value_fields
from scuttled.api.patterns import at_least, escaped
from scuttled.api.rows import KeyRow, latest
from scuttled.api.standing import Readiness
from scuttled.client.client import Client
from scuttled.errors import DataError, Refused, UsageError
from scuttled.system.whole_file import is_stream
from scuttled.tools import state
from scuttled.tools.backup.formats.json import DATA_TYPE, FORMAT, SPLIT_FIELDS, SPLIT_FORMAT
from scuttled.tools.backup.formats.text import tsv_line
from scuttled.tools.backup.model_states import WITH_STATE
from scuttled.tools.caller import Caller
from scuttled.tools.files import open_atomically
from scuttled.tools.model_keys import tally
from scuttled.util.formatting import json_safe, kind_of
from scuttled.util.strict_json import dump_json
from scuttled.util.units import a_model

Fields = dict[str, Any]

_SURELY_FITS_BYTES = 100 << 10  # a model of this size fits into one answer, even if all is escaped
LINE_BYTES = 16 << 20  # a larger model has several lines, which limits the memory for one
_UPDATE_BYTES = 32  # of an update in a line, besides its change
_HEAD_BYTES = 64 << 10  # of an earlier export, which are read to see whose data it has
_SAMPLE_KEYS = 100  # of these, which are looked up on the node


class Export:
    """An export of one model, or of all if `model` is None, to `path` or to "-"."""

    def __init__(
        self,
        client: Client,
        caller: Caller,
        path: str,
        model: str | None,
        prefix: str,
        *,
        wait_s: float | None,
    ) -> None:
        """Choose the models. Raises Refused, or TimedOut if the file at `path` has to stay."""
        self._client = client
        self._path = path
        self._model = model
        self._prefix = prefix
        self._is_file = path != "-" and not is_stream(path)
        self._readiness = state.require_state(
            client,
            caller,
            state.Need.ANY,
            undone=f"{path} was not changed",
            wait_s=wait_s,
            would_lose=self._would_lose,
        )
        self.models: list[Fields] = []
        self.skipped: list[str] = []  # models that are too large for a daemon of an earlier release
        if model is not None:
            self.models = [client.request("model_info", model=model)]
        else:
            for row in sorted(client.request("model_list")["models"], key=lambda row: row["name"]):
                if prefix and row["type"] != DATA_TYPE:
                    continue
                if obstacle := _obstacle(client, row):
                    caller.warn(f"skipped: {obstacle}")
                    self.skipped.append(row["name"])
                else:
                    self.models.append(row)
        # An export of one map names it in the header, and has no line for it.
        self.is_one_map = model is not None and self.models[0]["type"] == DATA_TYPE
        if prefix and not (model is None or self.is_one_map):
            message = f"model '{model}' is {a_model(self.models[0]['type'])}"
            raise Refused(f"--prefix requires a map, but {message}")

    def _would_lose(self, readiness: Readiness) -> bool:
        if not self._is_file:
            return False
        origin = _origin(self._path, self._client)
        models = self._client.request("model_list")["models"]
        has_data = any(map(self._has_data, models))
        if has_data and origin is state.Origin.ELSEWHERE:
            # Programs go on writing after a loss of the disk. That does not restore a backup.
            has_data = not _lacks_most(self._client, _first_keys(self._path))
        return state.is_precious(origin, readiness, has_data=has_data)

    def _has_data(self, model: Fields) -> bool:
        """Return True if a model has keys for this export, or has deleted some."""
        if self._model not in (None, model["name"]) or not (model["keys"] or model["tombstones"]):
            return False
        if not self._prefix:
            return True
        pattern = at_least(self._prefix)
        is_map = model["type"] == DATA_TYPE
        return is_map and tally(self._client, model["name"], pattern, deleted=True)[1] > 0

    def lines(self, advance: Callable[[int], None], *, tsv: bool) -> "ExportLines":
        """Return the lines, which are read as they are used. `advance` gets numbers of keys."""
        models, prefix = self.models, self._prefix
        ttl_ms = models[0]["ttl_ms"] if self.is_one_map and not prefix else 0
        header = {
            "scuttled_export": FORMAT,
            **({"model": models[0]["name"]} if self.is_one_map else {"models": len(models)}),
            "node": self._client.daemon.get("node"),
            "time_ms": int(time.time() * 1000),
            **({"prefix": prefix} if prefix else {}),
            **({"ttl_ms": ttl_ms} if ttl_ms else {}),
        }
        items = chain.from_iterable(
            _model_items(self._client, model, prefix, advance, with_model_line=not self.is_one_map)
            for model in models
        )
        return ExportLines(header, items, tsv=tsv)

    def save(self, lines: "ExportLines") -> None:
        """Replace the file, or write to the stream. Raises what `open_atomically` raises."""
        with open_atomically(self._path) as out:
            out.writelines(lines)
        if self._is_file:
            state.record_origin(self._path, self._client, self._readiness)


def _first_lines(path: str) -> list[Any]:
    """Return the first lines of a file, with None for one that is not JSON. Raises OSError."""
    with open(path, "rb") as file:
        return [(parse_json(line) or [None])[0] for line in file.read(_HEAD_BYTES).splitlines()]


def _first_keys(path: str) -> list[tuple[str, str]]:
    """Return the model and the name of the first keys without a TTL in an export."""
    keys, model = [], ""
    with suppress(OSError):
        for line in _first_lines(path):
            if isinstance(line, dict):
                model = str(line.get("model", model))
                if "key" in line and "expires_ms" not in line:
                    keys.append((model, str(line["key"])))
    return keys[:_SAMPLE_KEYS]


def _lacks_most(client: Client, keys: list[tuple[str, str]]) -> bool:
    """Return True if the node neither holds most of these keys, nor remembers their deletion."""
    known = 0
    for model, key in keys:
        with suppress(Refused, UsageError):  # there is no such map, or the key is not valid
            known += bool(tally(client, model, escaped(key), deleted=True)[1])
    return 2 * known < len(keys)


def _origin(path: str, client: Client) -> state.Origin:
    """Return whose data a file has. An export names its node, even if it was copied."""
    try:
        lines = _first_lines(path)
    except OSError as error:
        is_unreadable = isinstance(error, PermissionError) and os.path.isfile(path)
        return state.Origin.UNKNOWN if is_unreadable else state.Origin.NOTHING
    if all(map(_is_without_data, lines)):
        return state.Origin.NOTHING
    origin = state.read_origin(path, client)
    if isinstance(lines[0], dict) and "scuttled_export" in lines[0]:
        if lines[0].get("node") != client.hello()["node"]:
            return state.Origin.ELSEWHERE
    elif origin is state.Origin.UNKNOWN:
        return origin
    # A node keeps its id when it loses its database. But then no model has seen a write.
    names = [model["name"] for model in client.request("model_list")["models"]]
    was_written = any(client.request("model_info", model=name)["clock"] for name in names)
    return origin if was_written else state.Origin.ELSEWHERE


def _is_without_data(line: object) -> bool:
    """Return True for the first and the last line of an export, and for that of a map."""
    if not isinstance(line, dict) or "key" in line:
        return False
    return "scuttled_export" in line or "end" in line or line.get("type") == DATA_TYPE


# --- the models of the daemon ---


def _obstacle(client: Client, model: Fields) -> str:
    """Return why the daemon can't send a model, or "". An earlier one needs a single answer."""
    if "types" in client.daemon:
        return ""
    has_state = model["type"] in WITH_STATE
    if model["type"] == DATA_TYPE or (model["bytes"] <= _SURELY_FITS_BYTES and has_state):
        return ""
    try:
        client.request("get" if has_state else "updates", model=model["name"], exact=True)
    except (DataError, UsageError) as error:  # UsageError: the daemon is older
        return error.message
    return ""


def _model_items(
    client: Client,
    model: Fields,
    prefix: str,
    advance: Callable[[int], None],
    *,
    with_model_line: bool,
) -> Iterator[Fields | KeyRow]:
    """Yield the line of a model, followed by its keys if it is a map.

    The model is read lazily, so that only one at a time is in memory.
    """
    name, data_type = model["name"], model["type"]
    line: Fields = {"model": name, "type": data_type}
    if data_type == DATA_TYPE:
        if with_model_line:
            yield {**line, "ttl_ms": client.request("model_info", model=name)["ttl_ms"]}
        pattern = at_least(prefix) if prefix else ""
        rows = client.stream("list", model=name, pattern=pattern, values=True)

        def counted_rows() -> Iterator[Any]:
            for batch in rows:
                yield batch
                advance(len(batch))

        for row in latest(counted_rows()):
            if row.key.startswith(prefix):
                yield row
    else:
        from scuttled.tools.backup import model_changes

        fields, size = model_changes.read_line(client, name, data_type, advance)
        count = (size + _UPDATE_BYTES * model["keys"]) // LINE_BYTES + 1
        yield from _split({**line, **fields}, count)


def _split(line: Fields, count: int) -> Iterator[Fields]:
    """Yield the line of a model as `count` lines, each with a part of its lists or rows."""
    if count == 1 or line["type"] in ("counter", "value"):
        yield line
        return
    items = {
        name: iter(whole.items() if isinstance(whole, dict) else whole)
        for name, whole in line.items()
        if name in SPLIT_FIELDS
    }
    for number in range(1, count + 1):
        parts = {n: type(line[n])(islice(items[n], len(line[n]) // count + 1)) for n in items}
        yield {
            "v": SPLIT_FORMAT,
            **line,
            **parts,
            **({"continues": True} if number < count else {}),
        }


# --- the lines of an export ---
#
# Keys are sorted, so that exports can be compared: two of the same state differ only in their
# first and last lines. Where JSON would be read back as other bytes (`1.0e5`), the line also has
# its text as "raw", so that an import restores exactly the same bytes.


class ExportLines:
    """The lines of an export, to be iterated once: a header, models and keys, and a checksum.

    With `tsv` there is one tab-separated line for each key, and nothing else. Spreadsheets read
    these lines, too. Text that they or `import` could misread is written with \\xNN escapes, which
    earlier releases also read.

    `size` (bytes), `keys`, `sha256`, `lost` and `examples` are complete after the last line.
    """

    def __init__(
        self, header: Fields, items: Iterable[Fields | KeyRow], *, tsv: bool = False
    ) -> None:
        """Each of `items` is either the fields of a model's line, or the row of a key."""
        self.header = header
        self.size = 0
        self.keys = 0
        self.sha256 = ""  # stays "" with `tsv`, which has no checksum
        self.lost = Counter[str]()  # what `tsv` leaves out, and of how many keys
        self.examples: dict[str, str] = {}  # a key for each character that follows the prefix
        self._items = items
        self._is_tsv = tsv

    def __iter__(self) -> Iterator[bytes]:
        digest = sha256()
        prefix = self.header.get("prefix", "")
        for item in chain([self.header], self._items):
            if isinstance(item, KeyRow):
                self.keys += 1
                if prefix[-1:].isalnum() and item.key != prefix:
                    self.examples.setdefault(item.key[len(prefix)], item.key)
                text = self._tsv_line(item) if self._is_tsv else _json_line(_key_fields(item))
            elif self._is_tsv:
                continue
            else:
                text = _json_line(item)
            line = text.encode("utf-8", "surrogateescape")
            digest.update(line)
            self.size += len(line)
            yield line
        if not self._is_tsv:
            self.sha256 = digest.hexdigest()
            end = {"end": True, "keys": self.keys, "sha256": self.sha256}
            line = _json_line(end).encode()
            self.size += len(line)
            yield line

    def _tsv_line(self, row: KeyRow) -> str:
        value = row.value or b""
        if row.kind != kind_of(value):
            self.lost[f"the kind {row.kind}"] += 1
        if row.expires_ms:
            self.lost["the TTL"] += 1
        return tsv_line(row.key, value)


def _json_line(fields: Fields) -> str:
    return json_safe(dump_json({"v": 1, **fields})) + "\n"


def _key_fields(row: KeyRow) -> Fields:
    """Return the fields of the line of one key."""
    value = row.value or b""
    fields = value_fields(row.kind, value)
    if row.kind == "json":
        if "value_b64" in fields:  # a peer stored it as JSON, but it is not: export it as bytes
            del fields["kind"]
        elif dump_json(fields["value"]).encode() != value:
            fields["raw"] = value.decode()
    expiry = {"expires_ms": row.expires_ms} if row.expires_ms else {}
    return {"key": row.key, **fields, **expiry}
