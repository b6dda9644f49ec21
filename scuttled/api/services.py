"""Services as clients and the daemon share them: what is registered, and what is listed. Pure.

See docs/reference/services.md.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Any, NamedTuple, Self, TypedDict, get_origin

from scuttled.api.rows import unexpected_row
from scuttled.errors import UsageError
from scuttled.util.address import Address, to_ip
from scuttled.util.printable import UNSAFE

INSTANCES_MAX = 100  # on one machine
TAGS_MAX = 8  # of one instance
TAG_BYTES_MAX = 128
META_MAX = 16  # pairs of one instance
PAIR_BYTES_MAX = 255  # of `name=value`, which is one string of a TXT record
META_BYTES_MAX = 1024  # of all pairs of one instance
HOST_CHARS_MAX = 253  # the longest name in DNS
IN_A_ROW = 2  # results that change passing to failing, or back, by default
IN_A_ROW_MAX = 100
WHY_CHARS_MAX = 200  # the rest of a longer reason is cut off
INTERVAL_MS = 2000  # between two checks, by default
INTERVAL_MS_MIN = 100
INTERVAL_MS_MAX = 3_600_000

LEASE_PREFIX = "svc/"  # of keys that count as instances: svc/NAME/INSTANCE
DRAIN_PREFIX = "svc-drain/"  # of keys that withdraw instances: svc-drain/MACHINE[/NAME]
ADDRESS_LABEL = "addr"  # below it, DNS has a name for each address

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_META_NAME = "[A-Za-z][A-Za-z0-9_.-]{0,62}"
# The last label begins with a letter, since resolvers read 10.1 and 0x7f as addresses.
_HOST_NAME = r"([a-z0-9_][a-z0-9_-]{0,62}\.)*[a-z][a-z0-9_-]{0,62}"

Meta = tuple[tuple[str, str], ...]  # names and values; not a dict, so that instances are hashable
LocalKey = tuple[str, int, str]  # name, port and address, which identify an instance on a machine


class State(StrEnum):
    """The state of an instance. Its machine publishes any but `lost`."""

    STARTING = "starting"  # no check has passed yet
    PASSING = "passing"
    FAILING = "failing"
    DRAINING = "draining"  # it is being stopped, or a drain key names it
    LOST = "lost"  # its machine is down


def is_label(text: object) -> bool:
    """Return whether a value is one label of a DNS name, in lower case."""
    return isinstance(text, str) and _LABEL.fullmatch(text) is not None


def _is_short_line(text: str, bytes_max: int) -> bool:
    is_safe = text.isprintable() or not re.search(f"[{UNSAFE}]", text)
    return is_safe and len(text.encode()) <= bytes_max


def is_tag(text: object) -> bool:
    """Return whether a value can be a tag. It is a name in DNS only if it `is_label`."""
    return isinstance(text, str) and bool(text.strip()) and _is_short_line(text, TAG_BYTES_MAX)


def check_meta(meta: Meta) -> None:
    """Raise UsageError unless these pairs can be the metadata of an instance."""
    if len(meta) > META_MAX:
        raise UsageError(f"too much metadata: {len(meta)} names (at most {META_MAX})")
    for name, value in meta:
        if not (isinstance(name, str) and re.fullmatch(_META_NAME, name)):
            raise UsageError(
                f"invalid metadata name {name!r:.80} "
                "(allowed: a letter, and up to 62 of A-Z, a-z, 0-9, _, . and -)"
            )
        if not (isinstance(value, str) and _is_short_line(f"{name}={value}", PAIR_BYTES_MAX)):
            raise UsageError(
                f"invalid metadata {name}={value!r:.80} (allowed: a string without control "
                f"characters, at most {PAIR_BYTES_MAX} bytes with its name)"
            )
    if (size := sum(len("=".join(pair).encode()) for pair in meta)) > META_BYTES_MAX:
        raise UsageError(f"too much metadata: {size:,} bytes (at most {META_BYTES_MAX:,})")


def is_service_name(text: object) -> bool:
    return is_label(text) and text != ADDRESS_LABEL


def check_service_name(name: object, what: str = "service name") -> None:
    """Raise UsageError unless `name` can be that of a service."""
    if name == ADDRESS_LABEL:
        raise UsageError(f"invalid {what} {name!r}: DNS uses it for the addresses of instances")
    if not is_label(name):
        raise UsageError(
            f"invalid {what} {name!r:.80} (allowed: 1 to 63 of a-z, 0-9 and -, with no - at an end)"
        )


@lru_cache(maxsize=1024)
def normal_ip(text: str) -> str:
    """Return an IP address in its usual form, or "" if no client could connect to `text`."""
    try:
        ip = to_ip(text)
    except ValueError:
        return ""
    return "" if ip.is_unspecified or ip.is_multicast or "%" in text else str(ip)


def normal_host(text: str) -> str:
    """Return an IP address or a host name in its usual form, or "" if `text` is neither."""
    name = text.lower().removesuffix(".")
    if len(name) > HOST_CHARS_MAX or not text.isascii():
        return ""
    return normal_ip(text) or (name if re.fullmatch(_HOST_NAME, name) else "")


class ServiceOptions(TypedDict, total=False):
    """The options of an instance, as Python programs give them. A float is a time in seconds.

    The keys of `[[service]]` and the parameters of HTTP are derived from these. Each option sets
    the field of its name, with `_ms` for a time, in `Service`, or else one of `Check`.
    """

    http: str
    check: str
    address: str
    tags: Sequence[str]
    interval: float
    fail_open: bool
    https: str
    headers: Mapping[str, str]
    check_at: str
    check_timeout: float
    successes: int
    failures: int
    meta: Mapping[str, str]


OPTION_KINDS: dict[str, Any] = {
    name: get_origin(kind) or kind for name, kind in ServiceOptions.__annotations__.items()
}


def option_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields that some options set. Their values are hashable."""
    fields = {}
    for name, value in options.items():
        kind = OPTION_KINDS[name]
        if kind is float:
            fields[f"{name}_ms"] = round(value * 1000)
        elif kind is Mapping:
            fields[name] = tuple(dict(value).items())
        else:
            fields[name] = tuple(value) if kind is Sequence else value
    return fields


class Service(NamedTuple):
    """An instance as it is registered."""

    name: str
    port: int
    address: str = ""  # an IP address or a host name; "" for that of the machine
    tags: tuple[str, ...] = ()
    interval_ms: int = INTERVAL_MS
    fail_open: bool = False  # if no instance passes, answers have the failing ones
    meta: Meta = ()
    check_timeout_ms: int = 0  # 0 for the default: see `timeout_ms`
    successes: int = 0  # in a row, to pass; 0 for one at the start, and IN_A_ROW after failing
    failures: int = IN_A_ROW  # in a row, to fail

    @classmethod
    def of(cls, name: str, port: int, options: Mapping[str, Any]) -> Self:
        """Return the instance that some `ServiceOptions` describe, without checking it."""
        fields = option_fields(options)
        return cls(name, port, **{key: fields[key] for key in fields.keys() & cls._fields})

    @property
    def key(self) -> LocalKey:
        """What identifies it among the instances of one owner."""
        return self.name, self.port, normal_host(self.address)

    def check(self) -> None:
        """Raise UsageError if a field is not valid."""
        check_service_name(self.name)
        if type(self.port) is not int or not 0 < self.port < 65536:
            raise UsageError(f"invalid port {self.port!r:.40} (allowed: 1 to 65535)")
        if self.address and not normal_host(self.address):
            raise UsageError(
                f"invalid address {self.address!r:.80}: expected the IP address or host name at "
                "which others reach the service, without a port"
            )
        if len(self.tags) > TAGS_MAX:
            raise UsageError(f"too many tags: {len(self.tags)} (at most {TAGS_MAX})")
        for tag in self.tags:
            if not is_tag(tag):
                raise UsageError(
                    f"invalid tag {tag!r:.80} "
                    f"(allowed: 1 to {TAG_BYTES_MAX} bytes of text without control characters)"
                )
        check_meta(self.meta)
        for word, ms in (("interval", self.interval_ms), ("check timeout", self.timeout_ms)):
            if not INTERVAL_MS_MIN <= ms <= INTERVAL_MS_MAX:
                raise UsageError(
                    f"invalid {word} of {ms:,} ms "
                    f"(allowed: {INTERVAL_MS_MIN} to {INTERVAL_MS_MAX:,})"
                )
        for word, count in (("successes", self.successes or 1), ("failures", self.failures)):
            if type(count) is not int or not 0 < count <= IN_A_ROW_MAX:
                raise UsageError(f"invalid {word} {count!r:.40} (allowed: 1 to {IN_A_ROW_MAX})")

    @property
    def timeout_ms(self) -> int:
        """The time after which a check has failed."""
        return self.check_timeout_ms or max(self.interval_ms, 1000)


class Instance(NamedTuple):
    """An instance as a node sees it."""

    name: str
    machine: str  # the name of its node; of a lease, the last part of its key
    node: str  # the id of its node; "" for a lease
    address: str  # an IP address or a host name
    port: int  # 0 for a lease without one
    state: str  # a value of `State`
    since_ms: int  # when the state began, since the epoch
    why: str  # why it does not pass, if that is known
    tags: tuple[str, ...]
    is_answer: bool  # True if clients should use it now
    meta: Meta = ()  # sorted by name

    @property
    def key(self) -> tuple[str, str, str, int, str]:
        """What identifies the instance in a cluster. Listings are sorted by it."""
        return self.name, self.machine, self.node, self.port, self.address

    @property
    def endpoint(self) -> str:
        """Address and port, such as `10.0.0.1:80` or `[fd00::1]:80`."""
        return str(Address(self.address, self.port)) if self.port else self.address

    @classmethod
    def of(cls, row: Sequence[Any]) -> "Instance":
        """Return an instance from its fields on the wire."""
        instance = cls(*row[: len(cls._fields)])
        meta = tuple((name, value) for name, value in instance.meta)
        return instance._replace(tags=tuple(instance.tags), meta=meta)


class Listing:
    """The instances that the rows of the stream `services` add up to."""

    def __init__(self) -> None:
        self._instances: dict[tuple[str | int, ...], Instance] = {}

    def add(self, rows: Iterable[Sequence[Any]]) -> bool:
        """Apply rows. Returns True if the listing is complete after the last one.

        Raises RemoteProtocolError at an invalid row.
        """
        is_complete = False
        for row in rows:
            try:
                op, fields = row[:2]
                if op in ("set", "del"):
                    instance = Instance.of(fields)
                    # A daemon of 0.3 sends no `meta`, and no `del` when an address changes.
                    has_meta = len(fields) > Instance._fields.index("meta")
                    key = instance.key if has_meta else instance.key[:-1]
                    self._instances[key] = instance
                    if op == "del":
                        del self._instances[key]
            except (TypeError, ValueError):
                raise unexpected_row(row) from None
            is_complete = op == "live"
        return is_complete

    @property
    def instances(self) -> list[Instance]:
        return [self._instances[key] for key in sorted(self._instances)]
