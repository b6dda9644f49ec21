"""The field `services` in a member's row: one JSON object for each instance on that machine.

    {"name": "web", "port": 8080, "address": "10.0.0.1", "state": "failing",
     "since": 1798259400000, "why": "HTTP 503", "tags": ["eu"], "fail_open": true, "restored": true,
     "meta": {"version": "1.2"}, "own_address": true}

Those after `since` are left out if they are empty or false. Release 0.3 skips host names, metadata
and tags that are no DNS labels. Of several entries with one name and port, it reads the last.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

from scuttled.api.services import (
    INSTANCES_MAX,
    META_MAX,
    TAGS_MAX,
    WHY_CHARS_MAX,
    LocalKey,
    Meta,
    State,
    check_meta,
    is_service_name,
    is_tag,
    normal_host,
)
from scuttled.errors import UsageError
from scuttled.util.printable import one_line

SINCE_MS_MAX = 1 << 45  # later than the year 3000, and still a date


class Entry(NamedTuple):
    """An instance as its machine publishes it."""

    name: str
    port: int
    address: str
    state: State
    since: int  # when the state began, in ms since the epoch
    why: str = ""
    tags: tuple[str, ...] = ()
    fail_open: bool = False
    restored: bool = False  # the state is from before a restart, and no check has confirmed it
    meta: Meta = ()
    own_address: bool = False  # the address does not follow that of the machine

    @property
    def key(self) -> LocalKey:
        return self.name, self.port, self.address

    @property
    def given_key(self) -> LocalKey:
        """Like `key`, with "" for the address of the machine, which may change."""
        return self.name, self.port, self.address if self.own_address else ""

    def to_json(self) -> dict[str, Any]:
        fields = (self._asdict() | {"meta": dict(self.meta)}).items()
        return {name: value for name, value in fields if value or name == "since"}


def write_entries(entries: Iterable[Entry]) -> list[dict[str, Any]]:
    """Return the field of a row. Of each name and port, the best answer comes last."""

    def rank(entry: Entry) -> tuple[object, ...]:
        fails_open = entry.fail_open and entry.state is State.FAILING
        return entry.name, entry.port, entry.state is State.PASSING, fails_open, entry.address

    return [entry.to_json() for entry in sorted(entries, key=rank)]


def read_entries(listed: object) -> list[Entry]:
    """Return the valid entries of a row. A peer may have written anything."""
    entries = {}
    for fields in listed[:INSTANCES_MAX] if isinstance(listed, list) else ():
        if isinstance(fields, dict) and (entry := _read_entry(fields)):
            entries[entry.key] = entry
    return list(entries.values())


def _read_entry(fields: dict[str, Any]) -> Entry | None:
    name, port, address = fields.get("name"), fields.get("port"), fields.get("address")
    since, why, tags = fields.get("since"), fields.get("why"), fields.get("tags")
    if not (is_service_name(name) and type(port) is int and 0 < port < 65536):
        return None
    if not (isinstance(address, str) and (address := normal_host(address))):
        return None
    # A state of a later release is not known to be healthy.
    state = next((state for state in State if state == fields.get("state")), State.STARTING)
    return Entry(
        str(name),
        port,
        address,
        state,
        since if type(since) is int and 0 <= since <= SINCE_MS_MAX else 0,
        reason(why) if isinstance(why, str) else "",
        tuple(filter(is_tag, tags[:TAGS_MAX])) if isinstance(tags, list) else (),
        fields.get("fail_open") is True,
        fields.get("restored") is True,
        _read_meta(fields.get("meta")),
        fields.get("own_address") is True,
    )


def _read_meta(listed: object) -> Meta:
    """Return the valid pairs, or none if these are too large together."""
    pairs = []
    for pair in islice(listed.items(), META_MAX) if isinstance(listed, dict) else ():
        with suppress(UsageError):
            check_meta((pair,))
            pairs.append(pair)
    try:
        check_meta(meta := tuple(sorted(pairs)))
    except UsageError:
        return ()
    return meta


def reason(text: str) -> str:
    """Return any text as a short line that is safe on a terminal."""
    return one_line(text[:WHY_CHARS_MAX].strip())[:WHY_CHARS_MAX]
