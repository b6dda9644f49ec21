"""Keeps one instance of a service registered: for `scuttled register` and both Python clients.

A thread runs the checks and reports each result on its own connection, with which the instance
ends. Every wait of the thread, also within a check, ends when the daemon closes the connection or
the program calls `drain` or `close`. The program never waits for the thread's requests, so a daemon
that is away or frozen does not delay it.

A forked child has a copy of the connection, which would outlive its parent. So the daemon is asked
to close the connection when this process ends.
"""

import os
import select
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from threading import Thread
from typing import Self, Unpack

from scuttled.api.protocol import Fields
from scuttled.api.services import (
    IN_A_ROW,
    OPTION_KINDS,
    WHY_CHARS_MAX,
    Service,
    ServiceOptions,
    State,
)
from scuttled.client.connection import BlockingConnection, connect, unreachable
from scuttled.errors import ScuttledError, TimedOut, Unavailable, UsageError
from scuttled.system.children import Guard
from scuttled.system.machine import local_addresses, network_id
from scuttled.system.service_checks import KILL_WAIT_S, Check, CheckSchedule
from scuttled.util.address import Address, is_loopback
from scuttled.util.units import SECONDS_MAX

DRAIN_S = 5.0  # by default: the time for all clients to stop using an instance
RECONNECT_S = 0.2  # between attempts to reach a daemon that is away
REFUSED_S = 2.0  # between attempts after a refusal
UNREGISTERED = "unregistered"  # the state while no daemon has the instance


class Options(ServiceOptions, total=False):
    """The options of `scuttled register`, as keywords. Times are in seconds."""

    drain: float


_EXPECTED = {
    str: "a string",
    Mapping: "a dict of strings",
    int: "a whole number",
    bool: "True or False",
}


def _read_options(name: str, port: int, options: Options) -> tuple[Service, Check]:
    """Return what some options describe. Raises UsageError, or TypeError for an unknown one."""
    if unknown := options.keys() - Options.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    for word, value in options.items():
        kind = OPTION_KINDS.get(word, float)
        if kind is float:
            if not (isinstance(value, int | float) and 0 <= value <= SECONDS_MAX):
                raise UsageError(f"invalid {word} {value!r:.40}: expected a number of seconds")
        elif kind is Sequence:
            if isinstance(value, str):
                shown = f"{value!r:.80}"
                raise UsageError(f"invalid {word} {shown}: expected a list, as [{shown}]")
        elif not isinstance(value, kind):
            raise UsageError(f"invalid {word} {value!r:.80}: expected {_EXPECTED[kind]}")
    given = {word: value for word, value in options.items() if word in OPTION_KINDS}
    service, check = Service.of(name, port, given), Check.of(given)
    service.check()
    check.validate()
    return service, check


class Registration:
    """An instance that is registered and checked for the length of a `with` block.

    At the normal end of the block, the instance drains before it leaves. After an exception it
    leaves at once.
    """

    def __init__(
        self,
        paths: Sequence[str],
        timeout_s: float | None,
        name: str,
        port: int,
        **options: Unpack[Options],
    ) -> None:
        """Prepare it for the first daemon of `paths` that answers. Raises UsageError."""
        self._service, self._check = _read_options(name, port, options)
        self._drain_s = options.get("drain", DRAIN_S)

        self.state = UNREGISTERED
        """`starting`, `passing`, `failing` or `draining` by the daemon, or `unregistered`."""
        self.why = ""
        """Why it does not pass, if that is known."""
        self.on_change: Callable[[], object] = lambda: None
        """Called when `state` or `why` has changed, usually in the thread."""
        self._paths = paths
        self._timeout_s = timeout_s
        self._process = os.getpid()  # a forked child leaves the instance to its parent
        self._connection: BlockingConnection | None = None
        self._drained_s: float | None = None  # when draining ends (monotonic); None before it
        self._is_closed = False
        self._guard = Guard()
        self._network: Fields = {}  # the fields that tell the daemon where this process is
        self._thread: Thread | None = None
        # A byte on this pair ends the present wait of the thread. It exists while that runs.
        self._wakeup: tuple[socket.socket, ...] = ()

    @property
    def _is_over(self) -> bool:
        """True in a child, too: with gevent the thread is a greenlet, which a fork does copy."""
        return self._is_closed or self._process != os.getpid()

    def __enter__(self) -> Self:
        try:
            self.open()
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        try:
            if kind is None:
                time.sleep(self.drain())
        finally:
            self.close()

    def open(self) -> None:
        """Register the instance. Raises ScuttledError if the daemon refuses it.

        A daemon that is away, or does not answer in time, is no error: the thread tries again.
        """
        self._process = os.getpid()
        try:
            self._report(None, self._timeout_s)
        except ScuttledError as error:
            self._disconnect(error)
            if not isinstance(error, Unavailable | TimedOut):
                raise
            self._set_state(UNREGISTERED, error.message)

    def start(self) -> None:
        """Begin to check the instance, after `open`."""
        self._wakeup = socket.socketpair()
        for end in self._wakeup:
            end.setblocking(False)
        name = f"scuttled {self._service.name}"
        self._thread = Thread(target=self._keep_registered, name=name, daemon=True)
        self._thread.start()

    def drain(self) -> float:
        """Take the instance out of the answers for good, without waiting.

        Returns the seconds for which it should still serve. Safe in a signal handler.
        """
        if self._is_over:
            return 0.0
        if self._drained_s is None:
            self._drained_s = time.monotonic() + self._drain_s
            self._wake()
        return max(0.0, self._drained_s - time.monotonic())

    def close(self) -> None:
        """End the instance at once, and a check that is running. May be called more than once."""
        if self._process != os.getpid():
            return
        self._is_closed = True
        self._wake()
        if (connection := self._connection) is not None:
            connection.abort(Unavailable("the registration was closed"))
        if self._thread is not None and self._thread.is_alive():
            self._thread.join(2 * KILL_WAIT_S)
        self._guard.close()
        for end in self._wakeup:
            end.close()
        self.state, self.why = UNREGISTERED, ""

    def _wake(self) -> None:
        if self._wakeup:
            with suppress(OSError):  # it is closed
                self._wakeup[1].send(b"!")

    # --- the thread ---

    def _keep_registered(self) -> None:
        while not self._is_over:
            try:
                self._keep_checking()
            except ScuttledError as error:
                self._disconnect(error)
                is_away = isinstance(error, Unavailable | TimedOut)
                self._set_state(UNREGISTERED, error.message)
                self._sleep(RECONNECT_S if is_away else REFUSED_S)

    def _keep_checking(self) -> None:
        """Check and report until the connection ends. Raises the reason, a ScuttledError.

        Reports have no time limit. A new connection would end the instance, though the daemon may
        only be slow.
        """
        service = self._service
        answer = self._report(None)
        schedule = CheckSchedule(
            service.interval_ms, service.successes, answer["address"], time.monotonic()
        )
        is_due = True  # False after an interrupted sleep: the report then deals with the cause
        while True:
            began_s = time.monotonic()
            why = self._run_check(answer) if is_due and self._drained_s is None else None
            answer = self._report(why)
            due_s = schedule.next_s(
                began_s,
                answer["address"],
                is_starting=self.state == State.STARTING,
                passed=why == "",
            )
            is_due = self._sleep(due_s - time.monotonic())

    def _run_check(self, answer: Fields) -> str | None:
        """Check the instance where the daemon has listed it. Returns as `Check.run_blocking`."""
        service, check = self._service, self._check
        address = Address(answer["check_at"], service.port)
        if answer.get("other_network") and is_loopback(address.host):
            if not (service.address or check.at or check.command):
                return "its network namespace has no address that others can reach"
        timeout_s = service.timeout_ms / 1000
        return check.run_blocking(address, timeout_s, self._interrupts(), self._guard)

    def _interrupts(self) -> list[int]:
        """Return the descriptors that end a wait. The daemon sends nothing unasked but its end."""
        files = (self._wakeup[0], self._connection)
        return [fd for file in files if file is not None and (fd := file.fileno()) >= 0]

    def _sleep(self, seconds: float) -> bool:
        """Wait, and return False if that was interrupted."""
        if self._is_over:
            return False
        poll = select.poll()
        for fd in self._interrupts():
            poll.register(fd, select.POLLIN)
        is_interrupted = poll.poll(max(0.0, seconds) * 1000)
        if self._is_over:
            return False
        with suppress(OSError):  # there is no byte
            self._wakeup[0].recv(64)
        return not is_interrupted

    def _report(self, why: str | None, timeout_s: float | None = None) -> Fields:
        """Send the instance and the result of its check, if any. Connects first if necessary."""
        connection = self._connection = self._connection or self._connect()
        if self._is_over:  # perhaps before `close` could see this connection
            raise Unavailable("the registration was closed")
        is_draining = self._drained_s is not None
        fields = {**self._service._asdict(), "draining": is_draining, "with_process": True}
        if why != "":  # while checks pass, the listed address is still there
            self._network = {"network": network_id(), "addresses": local_addresses()}
        fields |= {**self._network, "meta": dict(self._service.meta)}
        if why is not None:
            fields |= {"passed": not why, "why": why[:WHY_CHARS_MAX]}
        try:
            with connection.locked():
                answer = connection.answer(connection.ask("register", fields, timeout_s), timeout_s)
            if "other_network" not in answer and (ignored := _ignored_by_0_3(self._service)):
                raise UsageError(f"it would ignore {ignored}")
        except UsageError as error:  # the fields are valid, so the daemon does not know them
            message = f"the daemon is too old to register this service: {error.message}"
            raise UsageError(message, hint="upgrade scuttled, and restart the daemon") from None
        self._set_state(answer["state"], answer["why"])
        return answer

    def _connect(self) -> BlockingConnection:
        tried = []
        for path in self._paths:
            try:
                sock = connect(path)
            except OSError as error:
                tried.append((path, error))
            else:
                self._paths = [path]  # stay with it: another path may lead to another cluster
                return BlockingConnection(sock, path)
        raise unreachable(tried)

    def _disconnect(self, reason: ScuttledError) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort(reason)

    def _set_state(self, state: str, why: str) -> None:
        if (state, why) != (self.state, self.why) and not self._is_over:
            self.state, self.why = state, why
            self.on_change()


def _ignored_by_0_3(service: Service) -> str:
    """Name the options of a service that a daemon of release 0.3 accepts without effect."""
    used = {
        "the metadata": bool(service.meta),
        "the numbers of results": (service.successes, service.failures) != (0, IN_A_ROW),
        "a check timeout beyond the interval": service.timeout_ms > max(service.interval_ms, 1000),
    }
    return " and ".join(filter(used.get, used))
