"""Health checks of a service: a TCP connection, an HTTP or HTTPS request, or a command.

`scuttled register`, the Python clients and the daemon all run them, so they need only the standard
library. A check is a coroutine that leaves all its waits to a `Waiter`. That of the daemon lets the
event loop go on, since a thread costs several times as much as the check itself. That of a client
blocks. Each check has one deadline for all its steps, and can be interrupted.
"""

import errno
import os
import re
import select
import signal
import socket
import struct
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from threading import Thread
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, TypeVar

from scuttled.api.services import option_fields
from scuttled.errors import ConfigError, UsageError
from scuttled.system.children import DEVNULL, PIPE, POLL_S, STDOUT, Child, Guard
from scuttled.util.address import Address, is_ip, parse_address
from scuttled.util.units import format_duration
from scuttled.version import __version__

if TYPE_CHECKING:
    import ssl

T = TypeVar("T")

PATH_CHARS_MAX = 2000
HEADERS_CHARS_MAX = 4000  # names and values of a request
HEAD_BYTES_MAX = 64 << 10  # status line and headers of a response
OUTPUT_BYTES_MAX = 4096  # of a command; only the end of longer output is kept
# How long the body of a response is read. Closing earlier would put errors into the server's log.
LINGER_S = 0.1
KILL_WAIT_S = 1.0  # a process that waits for a dead disk can't be killed
STARTING_PAUSE_MIN_S = 0.1
# The pause between two tests whether a command has ended doubles from the first to the second.
POLL_MIN_S, POLL_MAX_S = 0.001, 0.5

_RECEIVE_BYTES = 64 << 10
_RESPONSE_HEAD = re.compile(rb"HTTP/\d\.\d (\d{3})\b.*?\n\r?\n", re.DOTALL)


class CheckSchedule:
    """When the checks of one instance are due. All times are in seconds of one monotonic clock.

    A starting instance is checked sooner, so that it is listed soon after it is ready. One that
    never gets ready falls back to the interval. A new address is a new start.
    """

    def __init__(self, interval_ms: int, successes: int, address: str, now_s: float) -> None:
        self._interval_s = interval_ms / 1000
        self._successes = successes
        self._address = address
        self._started_s = now_s

    def next_s(self, began_s: float, address: str, *, is_starting: bool, passed: bool) -> float:
        """Return when the next check is due, given the last one and how the instance is listed."""
        if address != self._address:
            self._address, self._started_s, passed = address, began_s, False
        # Several successes show that a server is stable only if time passes between them.
        if not is_starting or (passed and self._successes > 1):
            return began_s + self._interval_s
        pause_s = max(STARTING_PAUSE_MIN_S, (began_s - self._started_s) / 10)
        return began_s + min(self._interval_s, pause_s)


class Waiter(Protocol):
    """How a check waits. An exception that is no OSError interrupts the check."""

    async def is_ready(self, fd: int, events: int, within_s: float) -> bool:
        """Return whether `fd` gets ready in time. `events` is POLLIN or POLLOUT."""

    async def sleep(self, seconds: float, *, shield: bool = False) -> None:
        """Wait. With `shield`, nothing interrupts that."""

    async def start(self, start_child: Callable[[], Child]) -> Child:
        """Call a function that blocks until a program is loaded. The child is never lost."""


class Check(NamedTuple):
    """How an instance is checked. Without a path or a command, it has to accept a connection."""

    http: str = ""  # a path that has to answer with a status from 200 to 299
    command: str = ""  # for /bin/sh; it has to exit with 0
    https: str = ""  # like `http`, over TLS; the certificate is not verified
    headers: tuple[tuple[str, str], ...] = ()  # of the request: names and values
    at: str = ""  # HOST or HOST:PORT to check in place of the listed address, which NAT hides

    @classmethod
    def of(cls, options: Mapping[str, Any]) -> Self:
        """Return the check that some `ServiceOptions` describe, without validating it."""
        names = {"check": "command", "check_at": "at"}
        fields = {names.get(name, name): value for name, value in option_fields(options).items()}
        return cls(**{key: fields[key] for key in fields.keys() & cls._fields})

    def validate(self) -> None:
        """Raise UsageError if this is not a valid check."""
        path = self.http or self.https
        if sum(map(bool, (self.http, self.https, self.command))) > 1:
            raise UsageError("a service has one check: give either http, https or check")
        if path and not re.fullmatch("/[!-~]*", path):
            raise UsageError(
                f"invalid HTTP path {path!r:.80}: write it like /healthz, without a host, "
                "and with %XX for spaces and characters beyond ASCII"
            )
        if len(path) > PATH_CHARS_MAX:
            raise UsageError(f"HTTP path is too long (at most {PATH_CHARS_MAX} characters)")
        if self.headers and not path:
            raise UsageError("headers need a check by http or https")
        for name, value in self.headers:  # no message shows a value, which may be a secret
            if not (isinstance(name, str) and re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", name, re.ASCII)):
                raise UsageError(f"invalid header name {name!r:.40}")
            if not (isinstance(value, str) and re.fullmatch("[\t -~]*", value)):
                raise UsageError(f"invalid value of header {name:.40}: expected one line of ASCII")
        if sum(len(name + value) for name, value in self.headers) > HEADERS_CHARS_MAX:
            raise UsageError(f"headers are too long (at most {HEADERS_CHARS_MAX} characters)")
        self._target(Address("", 1))
        if self.command and (not self.command.strip() or "\0" in self.command):
            raise UsageError(f"invalid check {self.command!r:.80}: expected a shell command")

    def _target(self, listed: Address) -> Address:
        """Return where the instance at an address is checked. Raises UsageError."""
        if not self.at or is_ip(self.at):
            return Address(self.at or listed.host, listed.port)
        with suppress(ConfigError):
            if (target := parse_address(self.at, listed.port)).port:
                return target
        raise UsageError(f"invalid address to check {self.at!r:.80}: expected HOST or HOST:PORT")

    async def run(
        self,
        address: Address,
        timeout_s: float,
        waiter: Waiter,
        environ: Mapping[str, str] = os.environ,
        guard: Guard | None = None,
    ) -> str:
        """Check the instance at an address. Returns "" if it passes, or else the reason.

        `environ` is for a command, none of whose process group outlives this call. With a `guard`,
        that also holds if this process is killed.
        """
        listed, address = address, self._target(address)
        try:
            if self.command:
                return await _run_command(self.command, address, timeout_s, waiter, environ, guard)
            deadline = _Deadline(waiter, timeout_s)
            with await _connect(address, deadline) as sock:
                if not (self.http or self.https):
                    return ""
                host, request = self._request(listed)
                if self.https:
                    return await _get_by_tls(sock, address, request, deadline, host)
                sock.sendall(request)  # fits into an empty buffer
                return await _read_response(partial(deadline.receive, sock), address, deadline)
        except TimeoutError:
            limit = format_duration(timeout_s)
            return f"timed out after {limit}" + ("" if self.command else f" at {address}")
        except OSError as error:
            cause = (error.strerror or str(error)).lower()
            return f"can't run the check: {cause}" if self.command else f"{cause} at {address}"

    def _request(self, address: Address) -> tuple[str, bytes]:
        """Return the value of the header Host, and the whole request."""
        agent = f"scuttled/{__version__}"
        usual = (("Host", str(address)), ("User-Agent", agent), ("Connection", "close"))
        headers = {name.lower(): (name, value) for name, value in (*usual, *self.headers)}
        lines = [f"GET {self.http or self.https} HTTP/1.1", *map(": ".join, headers.values())]
        return headers["host"][1], "\r\n".join([*lines, "", ""]).encode()

    def run_blocking(
        self,
        address: Address,
        timeout_s: float,
        interrupts: Sequence[int] = (),
        guard: Guard | None = None,
    ) -> str | None:
        """Like `run`, but returns None as soon as one of the file descriptors is readable."""
        try:
            self.run(address, timeout_s, _BlockingWaiter(interrupts), guard=guard).send(None)
        except StopIteration as ended:
            return str(ended.value)
        except _Interrupted:
            return None
        raise AssertionError("a check has awaited something other than its waiter")


class _Interrupted(Exception):
    """The caller no longer wants the result of the check."""


class _BlockingWaiter(NamedTuple):
    """A `Waiter` that blocks its thread. It never suspends, so no event loop is needed."""

    interrupts: Sequence[int]

    async def is_ready(self, fd: int, events: int, within_s: float) -> bool:
        return self._poll({fd: events}, within_s)

    async def sleep(self, seconds: float, *, shield: bool = False) -> None:
        if shield:
            time.sleep(seconds)  # noqa: ASYNC251 - it is meant to block
        else:
            self._poll({}, seconds)

    async def start(self, start_child: Callable[[], Child]) -> Child:
        return start_child()

    def _poll(self, wanted: dict[int, int], within_s: float) -> bool:
        poll = select.poll()
        for fd, events in (dict.fromkeys(self.interrupts, select.POLLIN) | wanted).items():
            poll.register(fd, events)
        ready = {fd for fd, _ in poll.poll(within_s * 1000)}
        if ready - wanted.keys():
            raise _Interrupted
        return bool(ready)


class _Deadline:
    """The end of a check, which limits all its waits."""

    def __init__(self, waiter: Waiter, timeout_s: float) -> None:
        self.waiter = waiter
        self._ends_s = time.monotonic() + timeout_s

    def left_s(self) -> float:
        """Return the seconds that are left. Raises TimeoutError if there are none."""
        if (left_s := self._ends_s - time.monotonic()) <= 0:
            raise TimeoutError
        return left_s

    def shorten(self, left_s: float) -> None:
        self._ends_s = min(self._ends_s, time.monotonic() + left_s)

    async def wait_for(self, sock: socket.socket, events: int) -> None:
        if not await self.waiter.is_ready(sock.fileno(), events, self.left_s()):
            raise TimeoutError

    async def receive(self, sock: socket.socket) -> bytes:
        await self.wait_for(sock, select.POLLIN)
        return sock.recv(_RECEIVE_BYTES)


class _LookUp(Thread):
    """Resolves a host name. That can't be interrupted, so it may outlast its check."""

    def __init__(self, host: str) -> None:
        super().__init__(name=host, daemon=True)
        self.result: list[str] | Exception = []

    def run(self) -> None:
        try:
            found = socket.getaddrinfo(self.name, None, type=socket.SOCK_STREAM)
            self.result = list(dict.fromkeys(str(address[0]) for *_, address in found))
        except (OSError, UnicodeError) as error:
            self.result = error
        finally:
            _look_ups.pop(self.name, None)


# Those that are running. Checks share them, so a resolver that hangs holds one thread for a name.
_look_ups: dict[str, _LookUp] = {}


async def _resolve(host: str, deadline: _Deadline) -> list[str]:
    """Return the IP addresses of a host. Raises OSError."""
    if ":" in host or host.replace(".", "").isdecimal():
        return [host]
    if (look_up := _look_ups.get(host)) is None or not look_up.is_alive():
        look_up = _look_ups[host] = _LookUp(host)
        try:
            look_up.start()
        except RuntimeError as error:  # the process may have no more threads
            look_up.result = error
    while not (result := look_up.result):
        await deadline.waiter.sleep(min(POLL_S, deadline.left_s()))
    if isinstance(result, Exception):
        raise OSError(getattr(result, "strerror", None) or str(result))
    return result


async def _connect(address: Address, deadline: _Deadline) -> socket.socket:
    """Connect to the first address of a host that accepts. Each gets a share of the time."""
    *others, last = await _resolve(address.host, deadline)
    for ip in others:
        with suppress(OSError):
            share = _Deadline(deadline.waiter, deadline.left_s() / (len(others) + 1))
            return await _connect(Address(ip, address.port), share)
    family = socket.AF_INET6 if ":" in last else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        await _connect_socket(sock, Address(last, address.port), deadline)
    except BaseException:
        sock.close()
        raise
    return sock


async def _connect_socket(sock: socket.socket, address: Address, deadline: _Deadline) -> None:
    # The kernel may give this socket the very port that a server is about to bind.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    code = sock.connect_ex(address)
    if code == errno.EINPROGRESS:  # within one machine, the result is usually there by now
        code = sock.connect_ex(address)
    if code == errno.EALREADY:
        await deadline.wait_for(sock, select.POLLOUT)
        code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
    if code in (0, errno.EISCONN) and sock.getsockname()[:2] == address:
        # It is connected to itself. A reset frees the port at once.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        code = errno.ECONNREFUSED
    if code not in (0, errno.EISCONN):
        raise OSError(code, os.strerror(code))


@cache
def _tls_context() -> "ssl.SSLContext":
    import ssl  # slow to import

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _get_by_tls(
    plain: socket.socket, address: Address, request: bytes, deadline: _Deadline, host: str
) -> str:
    """Send a request over TLS, with the name in `host` for SNI. Returns as `_read_response`."""
    import ssl

    async def retry(step: Callable[[], T]) -> T:
        while True:
            deadline.left_s()
            try:
                return step()
            except ssl.SSLWantReadError:
                await deadline.wait_for(sock, select.POLLIN)
            except ssl.SSLWantWriteError:
                await deadline.wait_for(sock, select.POLLOUT)

    name = None
    with suppress(ConfigError):
        name = parse_address(host).host.removesuffix(".")
    wrap = _tls_context().wrap_socket
    try:
        with wrap(plain, server_hostname=name, do_handshake_on_connect=False) as sock:
            await retry(sock.do_handshake)
            await retry(partial(sock.sendall, request))  # one record, which is sent whole
            receive = partial(sock.recv, _RECEIVE_BYTES)
            return await _read_response(lambda: retry(receive), address, deadline)
    except (ssl.SSLError, ValueError) as error:
        cause = str(getattr(error, "reason", None) or error).lower().replace("_", " ")
        return f"TLS failed at {address}: {cause}"


async def _read_response(
    receive: Callable[[], Awaitable[bytes]], address: Address, deadline: _Deadline
) -> str:
    """Return why a response is a failure, or "". Redirects are failures."""
    received = b""
    status = 0
    while status < 200:  # a status such as 103 precedes the response
        if head := _RESPONSE_HEAD.match(received):
            status, received = int(head[1]), received[head.end() :]
            continue
        if not b"HTTP/".startswith(received[:5]) or len(received) > HEAD_BYTES_MAX:
            return f"invalid HTTP response from {address}"
        if not (data := await receive()):
            return f"no HTTP response from {address}: it closed the connection"
        received += data
    deadline.shorten(LINGER_S)
    with suppress(OSError):
        while await receive():
            pass
    return "" if status < 300 else f"HTTP {status}"


async def _run_command(
    command: str,
    address: Address,
    timeout_s: float,
    waiter: Waiter,
    environ: Mapping[str, str],
    guard: Guard | None,
) -> str:
    """Run a command, and return its exit code and last line if it fails, or ""."""
    if signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:  # every exit code would read as 0
        return "can't run the check: this process ignores SIGCHLD"
    env = {**environ, "SCUTTLED_CHECK_HOST": address.host, "SCUTTLED_CHECK_PORT": str(address.port)}
    argv = ["/bin/sh", "-c", command]
    child = await waiter.start(
        partial(
            guard.start if guard else Child,
            argv,
            stdin=DEVNULL,
            stdout=PIPE,
            stderr=STDOUT,
            env=env,
        )
    )
    assert child.stdout is not None
    deadline = _Deadline(waiter, timeout_s)  # the command may have waited for others to start
    fd = child.stdout.fileno()
    output, is_open, poll_s = b"", True, POLL_S
    try:
        # The end of the output is not that of the command: a process that it left may hold it open.
        while (code := child.exit_code(0)) is None:
            within_s = min(poll_s, deadline.left_s())
            poll_s = min(2 * poll_s, POLL_MAX_S)
            if not is_open:
                await waiter.sleep(within_s)
            elif await waiter.is_ready(fd, select.POLLIN, within_s):
                data = os.read(fd, _RECEIVE_BYTES)
                output = (output + data)[-OUTPUT_BYTES_MAX:]
                if not data:
                    is_open, poll_s = False, POLL_MIN_S
        os.set_blocking(fd, False)
        with suppress(BlockingIOError):
            output = (output + os.read(fd, _RECEIVE_BYTES))[-OUTPUT_BYTES_MAX:]
    finally:
        child.stdout.close()
        with suppress(PermissionError):  # it runs as another user, by sudo
            child.kill_all()
        if guard is not None:
            guard.release(child)
        given_up_s = time.monotonic() + KILL_WAIT_S
        while child.poll() is None and time.monotonic() < given_up_s:
            await waiter.sleep(POLL_S, shield=True)
    if not code:
        return ""
    lines = output.decode("utf-8", "replace").strip().splitlines()
    return f"exit code {code}" + (f": {lines[-1].strip()}" if lines else "")
