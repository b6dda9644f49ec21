"""The table of data types.

To add one, write a module NAME.py here with a class `Name`, and add it to:

    api/rows.py               DATA_TYPES
    simulation/workload.py    OPERATIONS: a sample write, which most tests of data types use.
                              Simulated clusters use only DRAWN_TYPES
    scuttled/__init__.py      the imports and `_MODULES`, for programs
    data-types.md             the table and a section; `Name` to the list in library.md

Export and import need no change: they copy its updates. For a state that people can read, see
tools/backup/model_states.py and tools/backup/model_changes.py.

In a slot the latest write wins. If writes must be combined, give each source its own slot, as
`counter` does. A payload comes from a peer and may be anything. Check it as `counter` does, or one
invalid update breaks every program that reads the model (I8).
"""

import json
import re
from importlib import import_module

from scuttled.api.rows import DATA_TYPES
from scuttled.core.models.events import Events
from scuttled.core.models.operations import rename_clashing_operations
from scuttled.core.models.payload import exact
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.errors import ConfigError, DataError

MODELS: dict[str, type[Scuttlebutt]] = {
    name: getattr(import_module(f"scuttled.core.models.{name}"), name.capitalize())
    for name in DATA_TYPES
}

_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,63}")


def add_type(text: str) -> type[Scuttlebutt]:
    """Register a user's data type, named `package.module:Class`.

    Raises ConfigError if it cannot be imported, is not a valid data type, or has a name in use.
    """
    module, _, name = text.partition(":")
    try:
        cls = getattr(import_module(module), name, None)
    except Exception as error:  # the import runs foreign code, which may raise anything
        raise ConfigError(f"data type {text}: {type(error).__name__}: {error}") from error
    if not (isinstance(cls, type) and issubclass(cls, Scuttlebutt)):
        raise ConfigError(f"data type {text}: no subclass of Scuttlebutt has that name")
    data_type = getattr(cls, "data_type", None)
    if not isinstance(data_type, str) or not _NAME.fullmatch(data_type):
        raise ConfigError(f"data type {text}: invalid data_type {data_type!r:.60}: expected a name")
    cls = rename_clashing_operations(cls)
    if MODELS.setdefault(data_type, cls) is not cls:
        raise ConfigError(f"data type {text}: type '{data_type}' already exists")
    return cls


def check_name(name: str) -> None:
    """Raise DataError if `name` is not valid as the name of a model."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise DataError(
            f"invalid model name {name!r:.80} (allowed: 1 to 64 letters, digits, . _ -)"
        )


def make_model(name: str, data_type: str, author: Author) -> Scuttlebutt:
    """Return an empty model. Raises DataError if its name or data type is not valid."""
    check_name(name)
    if data_type not in MODELS:
        raise DataError(f"unknown data type '{data_type:.40}' (allowed: {', '.join(MODELS)})")
    return MODELS[data_type](name, author)


def dump_value(model: Scuttlebutt, *, kinds: bool = False) -> tuple[str, bytes]:
    """Return the whole content of a model as one value: its kind (text, bytes, json) and its bytes.

    With `kinds`, JSON is in the exact form (see `payload`).
    """
    if type(model).whole is not Scuttlebutt.whole:  # the data type has its own form
        return model.whole()
    state = model.to_export() if kinds and isinstance(model, Events) else model.to_json()
    text = json.dumps(exact(state, kinds=kinds), ensure_ascii=False)
    # Half of a surrogate pair has no UTF-8 form, so it is written as its JSON escape.
    return "json", text.encode(errors="backslashreplace")
