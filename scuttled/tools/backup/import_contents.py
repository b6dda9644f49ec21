"""What a file to import contains, by model. Pure, except for reading the file.

The file is read once. Its values are passed on as requests, and only its keys are kept.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import chain, islice
from shlex import join
from typing import Any, NamedTuple

from scuttled.api.limits import KEY_BYTES_MAX
from scuttled.api.verbs import Change, Request, batched
from scuttled.errors import DataError, Refused
from scuttled.tools.backup.formats.detect import ImportFile
from scuttled.tools.backup.formats.json import DATA_TYPE, Section
from scuttled.tools.backup.formats.source import Entry


class ImportOptions(NamedTuple):
    """What the user wants of an import."""

    name: str  # of the file, for messages
    mode: str = "merge"  # or "missing", or "replace"
    under: str = ""  # is put before every key
    model: str = ""  # receives a file of keys; of a file of all models, only this one is imported
    dry_run: bool = False
    compares: bool = False  # the user relies on whether anything differs
    with_values: bool = False  # a dry run keeps old and new values

    @property
    def replaces(self) -> bool:
        return self.mode == "replace"


@dataclass(slots=True, eq=False)
class Part:
    """What the file has for one model."""

    model: str
    section: Section | None = None  # None in a file that has only keys
    keys: dict[str, bool] = field(default_factory=dict)  # False for a key that has expired
    repeated: int = 0  # number of lines whose key came before
    first_repeated: str = ""  # the first of these keys and its line, for people
    entries: dict[str, Entry] = field(default_factory=dict)  # by key; empty without `with_values`

    @property
    def data_type(self) -> str:
        return self.section.data_type if self.section else DATA_TYPE

    @property
    def state(self) -> Any:
        return self.section.state if self.section else None


class Contents:
    """One pass over a file. Its parts are complete once `loads` is exhausted."""

    def __init__(self, file: ImportFile, options: ImportOptions, now_ms: int) -> None:
        """Read the beginning, so that a bad small file needs no daemon. Raises DataError."""
        self.file = file
        self.options = options
        self.parts: dict[str, Part] = {}  # by model, in the order of the file
        loads = batched(self._changes(now_ms))
        first = [*islice(loads, 1)]
        self.loads: Iterator[Request] = chain(first, loads)  # these requests set the keys
        if options.replaces and not (first or file.source.header.is_export or file.source.partial):
            # An empty input is more likely a failed program in a pipe than a wish to delete all.
            prefix = f"{options.under}/" if options.under[-1:].isalnum() else options.under
            words = ["--dry-run"] if options.dry_run else []
            words += ["--", prefix] if prefix.startswith("-") else [prefix]
            hint = f"scuttled del --prefix {join(words)}"
            raise DataError(f"{options.name}: no keys found", hint=hint)

    def _changes(self, now_ms: int) -> Iterator[Change]:
        """Yield the keys that are to be imported, and record all keys in `parts`."""
        file, under, wanted = self.file, self.options.under, self.options.model
        with_values = self.options.with_values
        part: Part | None = None
        try:
            for item in file:
                if isinstance(item, Section):
                    part = self.parts[item.model] = Part(item.model, item)
                    continue
                if part is None:
                    part = self._only_part()
                key, kind, value, expires_ms = item
                if under:
                    key = under + key
                    if (length := len(key.encode())) > KEY_BYTES_MAX:
                        message = f"key of {length} bytes with --under (maximum: {KEY_BYTES_MAX})"
                        raise DataError(f"{file.source.place}: {message}: {key[:40]!r}…")
                if key in part.keys:
                    part.repeated += 1
                    if not part.first_repeated:
                        part.first_repeated = f"{key!r:.80} in {file.source.place}"
                part.keys[key] = not expires_ms or expires_ms > now_ms
                if wanted and wanted != part.model:
                    continue
                if with_values:
                    part.entries[key] = item
                yield part.model, key, kind, value, expires_ms
        except DataError as error:
            read_as = f", read as {file.read_as}" if file.read_as else ""
            error.message = f"{self.options.name}{read_as}: {error.message}"
            raise

    def _only_part(self) -> Part:
        """Return the part of a file that has only keys."""
        model = self.options.model or "default"
        return self.parts.setdefault(model, Part(model))

    def chosen_parts(self) -> list[Part]:
        """Return all parts, or that of the model which the user has named.

        Raises Refused if the file lacks that model, and DataError if it can't replace all keys.
        """
        name, wanted, source = self.options.name, self.options.model, self.file.source
        if self.options.replaces and source.partial:
            raise DataError(f"{name}: a partial export can't replace all keys")
        if source.header.models is None:
            return [self._only_part()]
        if not wanted:
            return [*self.parts.values()]
        if wanted not in self.parts:
            available = ", ".join(self.parts) or "no model at all"
            raise Refused(f"no model {wanted!r} in {name}, which has {available}")
        return [self.parts[wanted]]
