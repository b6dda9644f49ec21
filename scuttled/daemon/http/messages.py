"""HTTP requests and answers as values, without I/O."""

import json
import re
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote_to_bytes

from scuttled import errors
from scuttled.errors import ScuttledError, UsageError
from scuttled.util.units import format_duration, parse_duration

JSON = "application/json"

_LIST_HEADERS = ("if-match", "if-none-match")  # repeated headers of these names are joined

_SWITCHES = {"": True, "1": True, "true": True, "0": False, "false": False}
_STATUS_BY_CODE = {
    errors.NO: 404,
    errors.USAGE: 400,
    errors.DATAERR: 422,
    errors.UNAVAILABLE: 503,
    errors.IOERR: 503,
    errors.TEMPFAIL: 504,
    errors.NOPERM: 403,
}


class Request(NamedTuple):
    """One request. Its path may contain any bytes, as keys do; invalid UTF-8 is escaped."""

    method: str
    path: str
    parameters: list[tuple[str, str]]  # of the query
    headers: Mapping[str, str]  # by lower-case name; the first value, except for _LIST_HEADERS
    body: bytes = b""

    @classmethod
    def of(cls, method: str, target: bytes, headers: Iterable[tuple[bytes, bytes]]) -> "Request":
        """Return a request without its body.

        The target may be a whole URL, as sent to a proxy. The host is then that of the URL, and the
        Host header is ignored (RFC 9112, section 3.2.2).
        """
        by_name: dict[str, str] = {}
        for raw, value in headers:
            name = raw.decode("ascii")
            text = value.decode("latin-1")
            if name not in by_name:
                by_name[name] = text
            elif name in _LIST_HEADERS:
                by_name[name] += f", {text}"
        if url := re.match(rb"(?i)https?://([^/?]*)", target):
            by_name["host"] = url[1].decode("ascii")
            target = target[url.end() :]
        path, _, query = target.partition(b"?")
        return cls(
            method,
            unquote_to_bytes(path or b"/").decode("utf-8", "surrogateescape"),
            parse_qsl(query.decode("ascii"), keep_blank_values=True),
            by_name,
        )

    def query(self, *allowed: str, repeatable: tuple[str, ...] = ()) -> dict[str, str]:
        """Return the parameters of the query, except `repeatable`, which may be repeated.

        Raises UsageError for an unknown parameter, or one that is repeated.
        """
        values: dict[str, str] = {}
        for name, value in self.parameters:
            if name in repeatable:
                continue
            if name not in allowed:
                known = ", ".join([*allowed, *repeatable]) or "none"
                raise UsageError(f"unknown parameter {name!r:.60}, expected {known}")
            if name in values:
                raise UsageError(f"duplicate parameter {name!r}")
            values[name] = value
        return values

    def values(self, name: str) -> list[str]:
        """Return the values of a parameter that may be repeated."""
        return [value for each, value in self.parameters if each == name]

    def pairs(self, parameter: str, separator: str) -> dict[str, str]:
        """Return names and values of a parameter such as `meta=NAME=VALUE`. Raises UsageError."""
        pairs = {}
        for text in self.values(parameter):
            name, found, value = text.partition(separator)
            if not found or name in pairs:
                expected = f"NAME{separator}VALUE, and each name once"
                raise UsageError(f"invalid {parameter} {text!r:.80}: expected {expected}")
            pairs[name] = value
        return pairs


def switch(query: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    """Return a boolean parameter. Raises UsageError."""
    if name not in query:
        return default
    if (value := query[name]) not in _SWITCHES:
        raise UsageError(f"{name}={value:.60}, expected true or false")
    return _SWITCHES[value]


def duration_ms(query: Mapping[str, str], name: str, max_ms: int) -> int:
    """Return a parameter such as `60s` in ms, or 0 if it is not given. Raises UsageError."""
    if name not in query:
        return 0
    milliseconds = round(parse_duration(query[name]) * 1000)
    if not milliseconds:
        raise UsageError(f"{name}={query[name]:.60} is too short (allowed: at least 1ms)")
    if milliseconds > max_ms:
        maximum = format_duration(max_ms / 1000)
        raise UsageError(f"{name}={query[name]:.60} is too long (allowed: at most {maximum})")
    return milliseconds


@dataclass(slots=True)
class Answer:
    """One answer. A generator as its body is read only as fast as the client receives."""

    body: bytes | AsyncGenerator[bytes] = b""
    media_type: str = ""
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)
    close: Callable[[], object] = lambda: None  # ends what `body` reads from
    filler: bytes = b""  # of a body without an end: what clients ignore between its pieces
    is_held: bool = False  # the connection ends as soon as the client closes its sending side


class HttpError(Exception):
    """An error that only exists in HTTP."""

    def __init__(self, status: int, message: str, **headers: str) -> None:
        super().__init__(message)
        self.answer = error_answer(status, message, "GET /openapi.json lists all paths")
        self.answer.headers.update(headers)


def to_json(value: object) -> str:
    """Return one line of ASCII. Invalid bytes and lone surrogates are escaped, too."""
    return json.dumps(value, separators=(",", ":"))


def json_answer(value: Mapping[str, Any], status: int = 200) -> Answer:
    """Return a JSON object as the answer."""
    return Answer(f"{to_json({'v': 1, **value})}\n".encode(), JSON, status)


def text_answer(text: str, status: int = 200) -> Answer:
    return Answer(text.encode(), "text/plain; charset=utf-8", status)


def error_answer(status: int, message: str, hint: str = "", code: int = errors.USAGE) -> Answer:
    """Return an error as the answer. `code` is the exit code that a command would have."""
    return json_answer({"error": {"code": code, "message": message, "hint": hint}}, status)


def answer_to(error: ScuttledError, refused_status: int = 404) -> Answer:
    """Return the answer for an error of the control protocol.

    `refused_status` is the status for Refused, which may mean a missing key or a failed condition.
    """
    status = refused_status if error.code == errors.NO else _STATUS_BY_CODE.get(error.code, 500)
    return error_answer(status, error.message, error.hint, error.code)
