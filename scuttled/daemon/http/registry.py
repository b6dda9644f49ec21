"""PUT and DELETE /services/NAME: instances that programs register over HTTP.

The daemon checks them as it checks a `[[service]]`, but never with a command. A *held* instance
ends with its connection. The others last until they are deleted, and are saved in the state
directory, since their programs would not notice a restart. Each line of that file is the target of
a request, and is read in the same way.
"""

import logging
import re
from collections.abc import AsyncGenerator, Iterable
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlencode

import trio

from scuttled.aio import Client
from scuttled.api.services import INTERVAL_MS_MAX, LocalKey
from scuttled.config.settings import ServiceRule
from scuttled.core.node.node import Node
from scuttled.core.services.entries import Entry
from scuttled.daemon.http.client_socket import client_host
from scuttled.daemon.http.messages import (
    Answer,
    Request,
    answer_to,
    duration_ms,
    json_answer,
    switch,
    to_json,
)
from scuttled.errors import Refused, ScuttledError, UsageError
from scuttled.storage.flusher import SmallFiles
from scuttled.system.environment import Environment
from scuttled.system.whole_file import read_text

logger = logging.getLogger("scuttled.web.registry")

FILE = "services"
POLL_S = 1.0  # between two looks at the state of a held instance
REPEAT_S = 15.0  # the state is repeated, since clients and proxies close an idle connection

# The parameters of PUT. There is none for a command.
_DURATIONS = ("interval", "check_timeout")
_TEXTS = ("address", "http", "https", "check_at", *_DURATIONS)
_NUMBERS = ("port", "successes", "failures")
_SWITCHES = ("fail_open", "hold", "unchecked")
_LISTS = ("tag", "meta", "header")


class Runner(Protocol):
    """Checks instances and is their owner, as daemon/service_runner does."""

    def configure(self, rules: Iterable[ServiceRule]) -> None: ...


class _Rule(ServiceRule):
    def __str__(self) -> str:
        return f"service {self.name} of an HTTP client"


class _Registered(NamedTuple):
    rule: ServiceRule
    line: str = ""  # in the file; "" if it is held
    holder: object = None  # the connection with which it ends
    is_checked: bool = True


class Registry:
    """The instances of all HTTP clients. Any of them may replace or delete each one."""

    def __init__(
        self, runner: Runner, node: Node, environment: Environment, files: SmallFiles | None
    ) -> None:
        """Read the saved instances. `files` is None without a disk. Raises StorageError."""
        self._node = node
        self._now = environment.now
        self._files = files
        self._runner = runner
        self._registered: dict[LocalKey, _Registered] = {}
        if files is None or node.author.is_reader:
            return
        path = files.directory.path / FILE
        for number, line in enumerate((read_text(path) or "").splitlines(), 1):
            try:
                registered = _read(Request.of("PUT", line.strip().encode("ascii"), ()), None)
            except (ScuttledError, UnicodeError) as error:
                logger.warning("%s:%d is ignored: %s", path, number, error)
            else:
                self._set(registered.rule.service.key, registered)

    async def answer(self, stream: trio.SocketStream, request: Request, client: Client) -> Answer:
        """Register or delete an instance. Call `release` when `stream` ends."""
        if request.method == "DELETE":
            request.query("port", "address")
        if "address" not in dict(request.parameters) and (host := client_host(stream)):
            request = request._replace(parameters=[*request.parameters, ("address", host)])
        new = _read(request, stream)
        service = new.rule.service
        if request.method == "DELETE":
            if service.key not in self._registered:
                where = f"port {service.port} of {service.address or 'this machine'}"
                raise Refused(f"{service.name} on {where} was not registered over HTTP")
            await self._change(service.key, None)
            return json_answer({"removed": True})

        try:
            entry = self._node.registrations.report(self._runner, service, self._now())
        except Refused as error:
            return answer_to(error, refused_status=409)
        await self._change(service.key, new)
        if new.holder is None:
            return json_answer(_fields(entry))
        headers = {"connection": "close", "x-accel-buffering": "no"}
        return Answer(self._states(new), "application/x-ndjson", headers=headers, is_held=True)

    def release(self, stream: trio.SocketStream) -> None:
        """End the instance that a connection holds. A daemon that stops keeps it for a restart."""
        for key, registered in list(self._registered.items()):
            if registered.holder is stream and not self._node.members.is_stopping:
                self._set(key, None)

    async def _states(self, held: _Registered) -> AsyncGenerator[bytes]:
        """Yield the states of a held instance, until another request replaces or deletes it."""
        service, registrations = held.rule.service, self._node.registrations
        key, sent, sent_s = service.key, None, 0.0
        while self._registered.get(key) is held:
            if not held.is_checked:
                registrations.report(self._runner, service, self._now(), passed=True)
            entry = next((each for each in registrations.entries if each.given_key == key), None)
            if entry and (entry != sent or trio.current_time() >= sent_s + REPEAT_S):
                sent, sent_s = entry, trio.current_time()
                yield f"{to_json({'v': 1, **_fields(entry)})}\n".encode()
            await trio.sleep(POLL_S)

    async def _change(self, key: LocalKey, new: _Registered | None) -> None:
        """Replace an instance, and wait until that is saved. Raises StorageError, and undoes it."""
        old, before = self._registered.get(key), self._text()
        self._set(key, new)
        if self._files is None or self._text() == before:
            return
        saving, done = self._files.save(FILE, self._text), trio.Event()
        saving.add_done_callback(lambda _: done.set())
        await done.wait()
        if saving.exception() and self._registered.get(key) is new:
            self._set(key, old if old and old.line else None)  # a holder may have left by now
        saving.result()

    def _set(self, key: LocalKey, registered: _Registered | None) -> None:
        if registered is None:
            self._registered.pop(key, None)
            self._node.registrations.remove(self._runner, self._now(), key)
        else:
            self._registered[key] = registered
        self._runner.configure(each.rule for each in self._registered.values() if each.is_checked)

    def _text(self) -> str:
        return "".join(each.line for each in self._registered.values())


def _fields(entry: Entry) -> dict[str, str]:
    return {"address": entry.address, "state": entry.state.value, "why": entry.why}


def _read(request: Request, connection: object) -> _Registered:
    """Return the instance that a request describes. Raises UsageError."""
    query = request.query(*_NUMBERS, *_TEXTS, *_SWITCHES, repeatable=_LISTS)
    if request.body or "port" not in query:
        raise UsageError("expected a port in the query, as in /services/web?port=8080, and no body")
    given: dict[str, Any] = {name: query[name] for name in _TEXTS if name in query}
    for name, text in given.items():
        if not text:  # most likely a variable that was not set
            raise UsageError(f"parameter {name!r} is empty")
    for name in _DURATIONS:
        duration_ms(query, name, INTERVAL_MS_MAX)
    for name in query.keys() & _NUMBERS:
        if not re.fullmatch("[1-9][0-9]{0,8}", query[name]):
            raise UsageError(f"invalid {name} {query[name]!r:.40}: expected a positive number")
        given[name] = int(query[name])
    rule = _Rule(
        name=request.path.removeprefix("/services/"),
        tags=tuple(request.values("tag")),
        meta=tuple(request.pairs("meta", "=").items()),
        headers=tuple((name, text.strip()) for name, text in request.pairs("header", ":").items()),
        fail_open=switch(query, "fail_open"),
        **given,
    )
    rule.service.check()
    rule.health_check.validate()
    is_held, is_checked = switch(query, "hold"), not switch(query, "unchecked")
    if not is_checked and (not is_held or any(rule.health_check)):
        raise UsageError("unchecked needs hold, and excludes http, https and check_at")
    if is_held:
        return _Registered(rule, holder=connection, is_checked=is_checked)
    return _Registered(rule, f"{request.path}?{urlencode(request.parameters)}\n")
