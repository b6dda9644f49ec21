"""HTTP server of a daemon: HTTP/1.1, parsed and framed by h11.

Each HTTP connection is one client of the control server. So its requests are carried out one after
another, flow control delays only the connection that writes, and a slow reader causes no queue
here.
"""

import logging
import socket
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from email.utils import formatdate
from functools import partial
from typing import Any

import h11
import trio

from scuttled.aio import Client, SharedConnection, TrioWaiting
from scuttled.client.client import VALUE_BYTES_MAX
from scuttled.config.address import is_loopback, parse_address
from scuttled.config.settings import Config
from scuttled.environment import Environment
from scuttled.errors import CantCreate, DataError, ScuttledError, TimedOut
from scuttled.runtime.error_text import first_error
from scuttled.runtime.logs import FROM_STRANGERS
from scuttled.transport.streams import UNIX, bound_address, caller_uid, keep_alive, remote_name
from scuttled.web.app import respond
from scuttled.web.guard import (
    CONNECTIONS_MAX,
    METRICS_CONNECTIONS_MAX,
    metrics_rejection,
    read_rules,
    rejection,
)
from scuttled.web.messages import Answer, Request, answer_to, error_answer
from scuttled.web.metrics import Metrics

logger = logging.getLogger(__name__)

HEADERS_BYTES_MAX = 32 << 10  # a key has up to 4,096 bytes, and 3 characters per byte if escaped
RECEIVE_BYTES = 64 << 10
HANDSHAKE_S = 10.0
IDLE_S = 15.0  # between two requests, and until the headers of the first one are complete
BODY_S = 30.0  # time to receive a whole body
STALLED_S = 60.0  # time for the client to read a piece of data; then it has to connect again
LINGER_S = 1.0

# A value is never shown as a page.
DATA_POLICY = "default-src 'none'; frame-ancestors 'none'; sandbox"
HEADERS = {
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-resource-policy": "same-origin",
    "cross-origin-opener-policy": "same-origin",
    "cache-control": "no-store",
    "content-security-policy": DATA_POLICY,
}


class HttpConnection:
    """Receives the requests of one client, and sends the answers."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._http = h11.Connection(h11.SERVER, HEADERS_BYTES_MAX)
        self._has_unread_body = False  # the body of the current request was not read to its end
        self._is_head = False  # the answer to the current request has no body

    async def _next_event(self) -> Any:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(bytes(await self._stream.receive_some(RECEIVE_BYTES)))
        return event

    async def next_request(self) -> Request | None:
        """Return the next request without its body, or None if no further one can come.

        Raises h11.RemoteProtocolError.
        """
        if self._http.our_state is h11.DONE:
            self._http.start_next_cycle()
        elif self._http.our_state is not h11.IDLE:
            return None
        self._is_head = False
        event = None
        with trio.move_on_after(IDLE_S):
            event = await self._next_event()
        if not isinstance(event, h11.Request):
            return None
        if event.http_version not in (b"1.0", b"1.1"):
            message = "unsupported HTTP version: use HTTP/1.1"
            raise h11.RemoteProtocolError(message, error_status_hint=505)
        self._has_unread_body = True
        self._is_head = event.method == b"HEAD"
        method = event.method.decode("ascii").upper()  # `curl -X put` works, too
        return Request.of(method, event.target, event.headers)

    async def read_body(self, bytes_max: int) -> bytes:
        """Return the body of the request.

        Raises DataError if it is longer than `bytes_max`, TimedOut if it does not arrive, and
        h11.RemoteProtocolError.
        """
        if self._http.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        data = bytearray()
        with trio.move_on_after(BODY_S):
            while isinstance(event := await self._next_event(), h11.Data):
                data += event.data
                if len(data) > bytes_max:
                    message = f"request body too large (allowed: at most {bytes_max:,} bytes)"
                    raise DataError(message)
            self._has_unread_body = False
            return bytes(data)
        raise TimedOut(f"timed out after {BODY_S:.0f} s waiting for the request body")

    async def wait_for_end(self) -> None:
        """Return when the client disconnects. Never returns if it sends more data first."""
        if data := await self._stream.receive_some(RECEIVE_BYTES):
            self._http.receive_data(bytes(data))
            await trio.sleep_forever()

    async def send(self, answer: Answer) -> None:
        """Send an answer.

        If its body fails, the final chunk is missing, so the client notices that it is incomplete.
        """
        headers = {**HEADERS, **answer.headers, "date": formatdate(usegmt=True)}
        if answer.media_type:
            headers["content-type"] = answer.media_type
        if isinstance(answer.body, bytes) and answer.status != 304:
            headers["content-length"] = str(len(answer.body))
        if self._has_unread_body:
            headers["connection"] = "close"
        head = h11.Response(status_code=answer.status, headers=list(headers.items()))
        try:
            if self._is_head or not answer.body:
                await self._send(head, h11.EndOfMessage())
            elif isinstance(answer.body, bytes):
                await self._send(head, h11.Data(data=answer.body), h11.EndOfMessage())
            else:
                async with aclosing(answer.body) as pieces:
                    await self._send(head)
                    async for piece in pieces:
                        await self._send(h11.Data(data=piece))
                    await self._send(h11.EndOfMessage())
        finally:
            answer.close()

    async def _send(self, *events: h11.Event) -> None:
        data = b"".join([self._http.send(event) or b"" for event in events])
        with trio.fail_after(STALLED_S):
            await self._stream.send_all(data)

    async def send_error(self, error: h11.RemoteProtocolError) -> None:
        """Answer an invalid request with an error, unless an answer has begun."""
        self._has_unread_body = True
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            await self.send(error_answer(error.error_status_hint, f"invalid request: {error}"))

    async def close(self) -> None:
        """Close the connection, so that the client knows that the last answer is complete.

        The rest of a body is received and dropped for a moment. If the connection was closed at
        once, it would be reset, and the client might lose the answer.
        """
        if self._has_unread_body:
            with trio.move_on_after(LINGER_S):
                if isinstance(self._stream, trio.abc.HalfCloseableStream):  # not with TLS
                    await self._stream.send_eof()
                while await self._stream.receive_some(RECEIVE_BYTES):
                    pass
        with trio.move_on_after(LINGER_S):
            await self._stream.aclose()


# --- the connection to the daemon's own control server ---
#
# HTTP requests become requests of the control protocol. So each operation exists once, with its
# checks, its flow control and its streams without a queue.

ServeCaller = Callable[[trio.abc.Stream], Awaitable[None]]


class InnerClient(Client):
    """Connects to the control server through a socket pair, which is created at the first request.

    The server's end is served in `nursery` until this client is closed.
    """

    def __init__(self, serve_caller: ServeCaller, nursery: trio.Nursery) -> None:
        super().__init__([])
        self._serve_caller = serve_caller
        self._nursery = nursery

    async def dial(self) -> SharedConnection:
        client_end, server_end = socket.socketpair()
        client_end.setblocking(False)
        stream = trio.SocketStream(trio.socket.from_stdlib_socket(server_end))
        self._nursery.start_soon(self._serve_caller, stream)
        return SharedConnection(client_end, "this daemon", TrioWaiting())


# --- the server ---


# A function that serves a connection, and its listeners.
Service = tuple[Callable[[trio.abc.Stream], Awaitable[None]], list[trio.abc.Listener[Any]]]


class HttpServer:
    """The HTTP server of a daemon. Access rules and certificate may change while it runs."""

    def __init__(
        self,
        config: Config,
        environment: Environment,
        serve_caller: ServeCaller,
        may_only_read: Callable[[int | None], bool],
    ) -> None:
        """Prepare the server. Raises ConfigError.

        `serve_caller` serves a connection of the control protocol. `may_only_read` is called with
        the uid of a user, or None if it is unknown.
        """
        self._config = config
        self._environment = environment
        self._serve_caller = serve_caller
        self._may_only_read = may_only_read
        self._rules, self._tls = read_rules(config, environment)
        # Open connections: True counts those to `http.metrics`, False the others.
        self._connection_counts = {False: 0, True: 0}
        self._metrics = Metrics()
        self.measure_pauses = self._metrics.measure_pauses

    async def open(self, stack: AsyncExitStack) -> list[tuple[str, Service]]:
        """Open the listeners of `http.listen` and `http.metrics`. Return each URL and its service.

        `stack` closes them. Raises CantCreate.
        """
        services: list[tuple[str, Service]] = []
        for address in self._config.http:
            is_local = address.startswith(UNIX) or is_loopback(parse_address(address).host)
            scheme = "http" if is_local else "https"
            serve = partial(self._serve, is_encrypted=not is_local)
            for listener in await self._listen(address, "--http ADDR", stack):
                is_unix = address.startswith(UNIX)
                url = address if is_unix else f"{scheme}://{bound_address(listener)}/"
                services.append((url, (serve, [listener])))
        for address in self._config.http_metrics:
            for listener in await self._listen(address, "[http] metrics", stack):
                is_unix = address.startswith(UNIX)
                url = address if is_unix else f"http://{bound_address(listener)}/metrics"
                services.append((url, (partial(self._serve, only_metrics=True), [listener])))
        return services

    async def _listen(self, address: str, setting: str, stack: AsyncExitStack) -> list[Any]:
        """Return the listeners of an address. `stack` closes them. Raises CantCreate."""
        config = self._config
        if address.startswith(UNIX):
            opening = self._environment.open_control(
                address.removeprefix(UNIX), config.socket_mode, config.socket_group
            )
            return [await stack.enter_async_context(opening)]
        try:
            listeners = await self._environment.listen(address)
        except CantCreate as error:
            hint = f"choose another address with {setting}"
            raise CantCreate(f"HTTP: {error.message}", hint=hint) from error
        return [await stack.enter_async_context(listener) for listener in listeners]

    def prepare_reload(self, config: Config) -> Callable[[], None]:
        """Read access rules, token and certificate again, and return a function that applies them.

        The rules apply from the next request on, the certificate from the next connection on. The
        addresses do not change. Raises ConfigError.
        """
        rules, tls = read_rules(replace(config, http=self._config.http), self._environment)

        def apply() -> None:
            self._rules, self._tls = rules, tls

        return apply

    async def _serve(
        self, stream: trio.abc.Stream, *, is_encrypted: bool = False, only_metrics: bool = False
    ) -> None:
        """Serve one connection and close it at the end. Raises nothing except Cancelled."""
        assert isinstance(stream, trio.SocketStream)
        limit = METRICS_CONNECTIONS_MAX if only_metrics else CONNECTIONS_MAX
        if self._connection_counts[only_metrics] >= limit:
            message = "HTTP connection from %s closed: too many are open (%d)"
            logger.warning(message, remote_name(stream), limit, extra=FROM_STRANGERS)
            await trio.aclose_forcefully(stream)
            return
        keep_alive(stream)
        self._connection_counts[only_metrics] += 1
        try:
            secured: trio.abc.Stream = stream
            if is_encrypted and self._tls is not None:
                # Not `https_compatible`: that would close without `close_notify`. Programs such as
                # nginx then take an answer without a length for one that was cut off.
                secured = trio.SSLStream(stream, self._tls, server_side=True)
                with trio.fail_after(HANDSHAKE_S):
                    await secured.do_handshake()
            name = stream.socket.getsockname()
            own_address = name[0] if isinstance(name, tuple) else None
            may_write = not self._may_only_read(caller_uid(stream))

            def guard(request: Request) -> Answer | None:
                if only_metrics:
                    return metrics_rejection(request)
                return rejection(self._rules, request, own_address, may_write=may_write)

            # Metrics need no request body, and their callers are unknown.
            body_max = 0 if only_metrics else VALUE_BYTES_MAX
            await self._serve_requests(HttpConnection(secured), guard, body_max)
        except* ScuttledError as group:
            logger.debug("HTTP response was cut off: %s", first_error(group))
        except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            pass  # the client disconnected, does not read, or can't use TLS
        except* Exception:
            # A bug that a caller can reach must not end the daemon or another caller (I8).
            logger.exception("a bug in the HTTP connection with %s", remote_name(stream))
        finally:
            self._connection_counts[only_metrics] -= 1
            await trio.aclose_forcefully(stream)

    async def _serve_requests(
        self, connection: HttpConnection, guard: Callable[[Request], Answer | None], body_max: int
    ) -> None:
        """Answer the requests of one client until it disconnects. `guard` may reject them."""
        async with trio.open_nursery() as nursery:
            client = InnerClient(self._serve_caller, nursery)

            async def cancel_on_disconnect() -> None:
                await connection.wait_for_end()
                await trio.sleep(IDLE_S)  # it may have closed only its sending side
                nursery.cancel_scope.cancel()

            try:
                while (request := await connection.next_request()) is not None:
                    answer = guard(request)
                    try:
                        body = await connection.read_body(0 if answer else body_max)
                        request = request._replace(body=body)
                    except ScuttledError as error:
                        answer = answer or answer_to(error)
                    async with trio.open_nursery() as answering:
                        answering.start_soon(cancel_on_disconnect)
                        answer = answer or await respond(request, client, self._metrics.answer)
                        answering.cancel_scope.cancel()
                    await connection.send(answer)
            except h11.RemoteProtocolError as error:
                await connection.send_error(error)
            finally:
                client.close()
            await connection.close()
            nursery.cancel_scope.cancel()
