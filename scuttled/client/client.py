"""The blocking client of a daemon. It loads fast enough for use in a shell loop.

    from scuttled.client.client import Client

    with Client.connect() as client:
        client.set("svc/web", "10.0.0.1:80")
        print(client.get("svc/web"))
        for change in client.watch("svc/"):
            print(change.op, change.key, change.value)

Besides simple methods like these there are `request`, and `stream` for operations that return rows.
They give access to everything in control.md. All errors are subclasses of ScuttledError. The
class is the kind of error; `message` and `hint` are texts for users.

A signal handler may raise an exception during any call here without losing data: rows and changes
are removed from their queues last, directly before they are returned. See also `connection`.
"""

import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from weakref import WeakSet

from scuttled.api.limits import SOCKET_PATH_BYTES_MAX as SOCKET_PATH_BYTES_MAX
from scuttled.api.limits import SYSTEM_SOCKET
from scuttled.api.protocol import Fields as Fields
from scuttled.api.protocol import LazyModule
from scuttled.api.protocol import Row as Row
from scuttled.client.connection import BlockingConnection, dial, unreachable
from scuttled.errors import Refused, ScuttledError, Unavailable, UsageError
from scuttled.util.variables import variable

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from socket import socket
    from typing import Any, Self, Unpack

    from scuttled.api import verbs, watching
    from scuttled.api.history import Replacement
    from scuttled.api.rows import StreamPart
    from scuttled.api.services import Instance
    from scuttled.api.watching import KeyChange, KeyWatch
    from scuttled.client.mirror_thread import ThreadedMirror
    from scuttled.client.registration import Options, Registration
else:
    verbs = LazyModule("scuttled.api.verbs")
    watching = LazyModule("scuttled.api.watching")

TIMEOUT_S = 5.0  # idle time: how long no byte may be received or sent, not the length of a call

_WINDOW = 256  # requests in flight in a pipeline; the daemon processes them together
BATCHES = 8  # requests in flight if each has many keys; an interruption leaves them in doubt
_BURST_BYTES = 64 << 10  # maximum size of a write in a pipeline
_SLOW_S = 0.001  # if an iterable takes longer to yield a request, earlier ones are sent meanwhile
# How long a request waits for another thread's, before it opens a new connection.
_LOCK_WAIT_S = 0.05


def socket_paths(explicit: str | None, environ: Mapping[str, str]) -> list[str]:
    """Return the paths where a daemon's socket may be, in the order in which to try them.

    If a path is given explicitly (`--socket`, then `$SCUTTLED_SOCKET`), it is the only one. Raises
    UsageError if it is empty.
    """
    given = variable(environ, "SCUTTLED_SOCKET") if explicit is None else explicit
    if given is not None:
        if not given.strip():  # probably a variable that is not set: do not use another daemon
            message = f"empty path {given!r} of the control socket (unset variable?)"
            raise UsageError(message, hint="unset SCUTTLED_SOCKET")
        return [given]
    paths = []
    runtime = environ.get("XDG_RUNTIME_DIR")
    if runtime:
        paths.append(f"{runtime}/scuttled/control.sock")
    state = environ.get("XDG_STATE_HOME", "")
    if not state.startswith("/"):  # the XDG specification says to ignore relative paths
        home = environ.get("HOME") or os.path.expanduser("~")
        state = f"{home}/.local/state" if home.startswith("/") else ""  # the user has no home
    if state:
        paths.append(f"{state}/scuttled/run/control.sock")
    return [*paths, SYSTEM_SOCKET]


def paths_to_try(paths: Sequence[str] | None) -> Sequence[str]:
    """Return the paths that a program has given, or those of `socket_paths` if it has given None.

    Raises UsageError for a single path: its characters would be tried as paths.
    """
    if isinstance(paths, str):
        raise UsageError(f"invalid paths {paths!r:.120}: expected a list, as [{paths!r:.120}]")
    return paths if paths is not None else socket_paths(None, os.environ)


class Client:
    """A connection to a daemon, for blocking programs.

    Threads may share a client. If the connection is in use, a request waits a moment, and then
    opens another one. Streams, pipelines and `begin` are only for clients that no other thread uses
    at the same time.

    The next request connects again after a restart of the daemon, after a timeout, after a fork,
    and after a signal handler has raised an exception during a request.
    """

    def __init__(self, sock: "socket", path: str, timeout_s: float | None) -> None:
        """Take over a connected socket. Use `connect` to create a client."""
        self.path = path
        self.timeout_s = timeout_s
        self.is_closed = False
        self._connection = BlockingConnection(sock, path)
        self._connections = WeakSet([self._connection])  # all that are open, old ones included

    @classmethod
    def connect(
        cls, paths: Sequence[str] | None = None, timeout_s: float | None = TIMEOUT_S
    ) -> "Self":
        """Connect to the first of `paths` that answers, or to this user's daemon without `paths`.

        `timeout_s` is the idle time for this and all later calls; None waits for ever. Raises
        Unavailable if there is no daemon, and NotPermitted if this user may not use its socket.
        """
        tried: list[tuple[str, OSError]] = []
        for path in paths_to_try(paths):
            try:
                return cls(dial(path, timeout_s), path, timeout_s)
            except OSError as error:
                tried.append((path, error))
        raise unreachable(tried)

    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection, which ends its streams. May be called more than once."""
        self.is_closed = True
        self.interrupt()

    def interrupt(self) -> None:
        """Close all connections. Threads that wait for a reply get Unavailable."""
        for connection in list(self._connections):
            connection.abort(Unavailable(f"this program has closed its connection to {self.path}"))

    def fileno(self) -> int:
        """Return a file descriptor for `poll`. It is readable when a stream may have new rows."""
        return self._connection.fileno()

    def is_idle(self) -> bool:
        """Return True if no request is open and the daemon accepts new ones."""
        return self._connection.conversation.is_idle and self._connection.is_usable()

    @property
    def daemon(self) -> Fields:
        """The daemon's description of itself (node, name, version, ...); {} before it replies."""
        return self._connection.conversation.daemon

    def hello(self) -> Fields:
        """Return the daemon's description of itself. Requests it if there was no reply yet."""
        if not self.daemon:
            with self._locked_connection() as connection:
                connection.transmit(self.timeout_s)
                while not connection.conversation.daemon:
                    connection.fetch(self.timeout_s)
        return self.daemon

    @property
    def namesakes(self) -> frozenset[str]:
        """Names that more than one member of the cluster has, according to the first reply."""
        names = self.daemon.get("namesakes")
        return frozenset(names) if isinstance(names, list) else frozenset()

    def request(self, op: str, *, wait_s: float | None = -1.0, **fields: object) -> Fields:
        """Send a request and wait for the reply. Returns its `ok` map.

        `wait_s` replaces the client's idle time for this call; None waits for ever. Raises the
        daemon's error, TimedOut, or Unavailable if the daemon closed the connection.
        """
        timeout_s = self.timeout_s if wait_s == -1.0 else wait_s
        with self._locked_connection() as connection:
            return connection.answer(connection.ask(op, fields, timeout_s), timeout_s)

    def begin(self, op: str, **fields: object) -> Callable[[], Fields]:
        """Send a request without waiting. Returns a function that waits for the reply.

        That function returns and raises the same as `request`. Replies may be awaited in any order.
        """
        with self._locked_connection() as connection:
            number = connection.ask(op, fields, self.timeout_s)

        def answer() -> Fields:
            with connection.locked():
                return connection.answer(number, self.timeout_s)

        return answer

    def stream(self, op: str, *, live: bool = False, **fields: object) -> "Stream":
        """Start an operation that returns rows. If `live`, there is no timeout between rows."""
        with self._locked_connection() as connection:
            return Stream(connection, op, fields, self.timeout_s, live=live)

    def pipeline(
        self, requests: Iterable[tuple[str, Fields]], *, window: int = _WINDOW
    ) -> Iterator[Fields]:
        """Carry out many requests, up to `window` at a time. Yields their `ok` maps in order.

        At least half a window is sent at once. An iterable that blocks for long therefore also
        delays the requests before it. The first error ends the pipeline. Later requests that were
        already sent may have been carried out.
        """
        connection = self._connection
        waiting: deque[int] = deque()

        def send() -> None:
            try:
                with connection.locked():
                    connection.transmit(self.timeout_s)
            except Unavailable:
                pass  # raised again when the replies are read

        def answers(max_pending: int) -> Iterator[Fields]:
            """Send what was asked, and wait for replies until only `max_pending` are missing."""
            send()
            while len(waiting) > max_pending:
                with connection.locked():
                    answer = connection.answer(waiting[0], self.timeout_s)
                waiting.popleft()
                yield answer

        asked_s = time.monotonic()
        try:
            for op, fields in requests:
                is_slow = time.monotonic() - asked_s > _SLOW_S
                if not waiting:
                    connection = self._locked_connection()
                    connection.lock.release()
                with connection.locked():
                    waiting.append(connection.conversation.ask(op, fields, self.timeout_s))
                if len(waiting) >= window:
                    yield from answers(window // 2)
                elif is_slow or len(connection.conversation.outgoing) >= _BURST_BYTES:
                    send()
                asked_s = time.monotonic()
            yield from answers(0)
        finally:
            # Requests before one that failed are still carried out.
            if connection.conversation.outgoing:
                send()
            for number in waiting:
                connection.conversation.forget(number)

    # -- simple methods

    def set(
        self,
        key: str,
        value: object,
        *,
        model: str = "default",
        ttl: float | None = None,
        if_absent: bool = False,
        if_rev: str = "",
    ) -> str:
        """Set a key. Returns the revision. `ttl` is the time in seconds until the key expires.

        A `str` is stored as text, `bytes` as they are, and everything else as JSON. Raises Refused
        if `if_absent` or `if_rev` do not hold. These conditions are checked on this node only.
        """
        fields = verbs.set_fields(key, value, model, ttl, if_absent, if_rev)
        rev: str = verbs.written(self.request("set", **fields))["rev"]
        return rev

    def set_many(self, mapping: Mapping[str, object], *, model: str = "default") -> None:
        """Set many keys, for less than a tenth of the cost of `set`.

        They are written in batches of some hundred. After an error, earlier batches remain written.
        """
        self._write_many(verbs.loads(mapping, model), model)

    def _write_many(self, requests: Iterator[tuple[str, Fields]], model: str) -> list[Fields]:
        """Carry out writes as one change in the history, and return their answers."""
        first = [*islice(requests, 2)]
        requests = chain(first, requests)
        with self._locked_connection():
            if len(first) > 1:
                try:
                    present = self.request("history", model=model, limit=0)
                except (Refused, UsageError):  # the daemon keeps no history, or is too old
                    pass
                else:
                    from scuttled.api.history import ticks  # slow to import

                    requests = verbs.as_one_change(requests, ticks(present["rev"]))
            return [*map(verbs.written, self.pipeline(requests, window=BATCHES))]

    def get(self, key: str, default: "Any" = None, *, model: str = "default") -> "Any":
        """Return the value of a key in its original type, or `default` if it does not exist."""
        try:
            reply = self.request("get", model=model, key=key)
        except Refused:
            return default
        return verbs.unpacked(reply["kind"], reply["value"])

    def delete(self, *keys: str, model: str = "default") -> int:
        """Delete keys. Returns how many existed. Raises Refused if there is no such model.

        Many keys are deleted in batches. After an error, earlier batches remain deleted.
        """
        answers = self._write_many(verbs.deletions(keys, model), model)
        return sum(answer["count"] for answer in answers)

    def keys(self, pattern: str = "", *, model: str = "default") -> list[str]:
        """Return the matching keys, sorted. `svc/` is a prefix, `db?/*` a glob, and "" all keys."""
        return [key for key, _ in self._list(pattern, model, values=False)]

    def items(self, pattern: str = "", *, model: str = "default") -> list[tuple[str, "Any"]]:
        """Return the matching keys with their values: `dict(client.items("svc/"))`."""
        return self._list(pattern, model, values=True)

    def history(
        self,
        pattern: str = "",
        *,
        model: str = "default",
        since: float = 0,
        limit: int | None = 100,
    ) -> "list[Replacement]":
        """Return the changes that have replaced values of matching keys, newest first.

        `since` is a time in seconds since the epoch. Raises Refused if the node keeps no history.
        """
        from scuttled.api.history import Pages  # slow to import

        pages = Pages(model, pattern, limit, since_ms=int(since * 1000))
        while fields := pages.request():
            pages.add(self.request("history", **fields))
        return pages.replacements()

    def _list(self, pattern: str, model: str, *, values: bool) -> "list[tuple[str, Any]]":
        fields = {"model": model, "pattern": pattern, "values": values}
        with self._locked_connection() as connection:
            stream = Stream(connection, "list", fields, self.timeout_s)
            try:
                return verbs.listed(stream)
            finally:
                stream.forget()

    def watch(
        self, *patterns: str, model: str = "default", snapshot: bool = False, after: str = ""
    ) -> "ChangeStream":
        """Return an iterator over new changes of keys that match any pattern, or of all keys.

        With `snapshot`, the present keys come first, followed by `live`. With `after`, the iterator
        continues after the change that had this cursor. It uses its own connection, and continues
        after a restart of the daemon.
        """
        watch = watching.KeyWatch(patterns, model, snapshot, after)
        return ChangeStream(Client.connect([self.path], self.timeout_s), watch)

    def mirror(self, prefix: str = "", *, model: str = "default") -> "ThreadedMirror":
        """Return a live, read-only mapping of the keys below `prefix`, such as `flags/`.

        It is filled when this returns, and its keys lack the prefix. A thread with its own
        connection keeps it up to date until it is closed, also across restarts of the daemon.
        """
        from scuttled.client.mirror_thread import ThreadedMirror  # slow to import

        return ThreadedMirror(self.path, prefix, model, self.timeout_s or TIMEOUT_S)

    def services(self, name: str = "", *, all: bool = False) -> "list[Instance]":
        """Return the instances of a service, or of all services, that clients should use now.

        With `all`, also those that are starting, failing, draining or lost. Raises Unavailable
        while the node does not know the services of its cluster yet.
        """
        with self._locked_connection() as connection:
            stream = Stream(connection, "services", {"name": name}, self.timeout_s)
            try:
                return verbs.instances(stream, only_answers=not all)
            finally:
                stream.forget()

    def register(self, name: str, port: int, **options: "Unpack[Options]") -> "Registration":
        """Register an instance of a service, and check it, for the length of a `with` block.

        The options are those of `scuttled register`. A thread with its own connection keeps the
        instance listed, also across restarts of the daemon. At the normal end of the block, it
        drains for `drain` seconds. After an exception it leaves at once.
        """
        from scuttled.client.registration import Registration  # slow to import

        return Registration([self.path], self.timeout_s, name, port, **options)

    def _locked_connection(self) -> BlockingConnection:
        """Return a locked connection for the next request: `with self._locked_connection()`.

        This is a new one if the last one was lost, or if it stays in use by another thread or by
        code that a signal handler has interrupted. Open requests on the old one continue.
        """
        if self.is_closed:
            raise UsageError("this client was closed")
        connection = None
        while self._connection is not connection:  # another thread may open a new one meanwhile
            connection = self._connection
            if connection.is_of_this_process and connection.lock.acquire(timeout=_LOCK_WAIT_S):
                if connection.is_usable():
                    return connection
                connection.release()
        try:
            sock = dial(self.path, self.timeout_s)
        except OSError as error:
            failure = unreachable([(self.path, error)])
            message = f"daemon closed the connection; {failure.message}"
            raise type(failure)(message, hint=failure.hint) from None
        connection = BlockingConnection(sock, self.path)
        self._connections.add(connection)
        previous = self._connection  # may be a new one of another thread by now
        self._connection = connection
        previous.retire()
        if self.is_closed:  # by another thread, before it could see this connection
            self.interrupt()
        return connection.locked()


class Stream:
    """The rows of a running operation, in batches, until the daemon ends it or `close` is called.

    A stream that is no longer referenced, for example after `break`, is cancelled by the next
    request.
    """

    def __init__(
        self,
        connection: BlockingConnection,
        op: str,
        fields: Fields,
        timeout_s: float | None,
        *,
        live: bool = False,
    ) -> None:
        """Start the operation. The caller must hold the lock of the connection."""
        self.end: Fields | None = None
        """The fields of the daemon's `end`; None before it and after `close`."""
        self._connection = connection
        self._conversation = connection.conversation
        self._timeout_s = timeout_s
        self._is_live = live
        self._is_closed = False
        self._number = connection.ask(op, fields, timeout_s, self)

    def __iter__(self) -> "Stream":
        return self

    def __next__(self) -> list[Row]:
        """Wait for the next rows and return them. There is at least one."""
        while self.running():
            part = self.part()
            if part is not None and part.rows:
                return part.rows
        raise StopIteration

    def part(self, *, waits: bool = True) -> "StreamPart | None":
        """Return the next part, which may have no rows.

        Returns None if the stream was closed. Without `waits`, also returns None if no part has
        arrived yet.
        """
        conversation = self._conversation
        try:
            while self.running() and not self.buffered():
                with self._connection.locked() as connection:
                    if self.buffered():  # another thread has received it
                        break
                    # A live stream may be silent for long, but the greeting must come in time.
                    may_idle = self._is_live and conversation.daemon
                    timeout_s = None if may_idle else self._timeout_s
                    if not connection.fetch(timeout_s, waits=waits) and not waits:
                        return None
            part = conversation.part(self._number)
        except ScuttledError:
            self.forget()
            if self._is_closed:
                return None
            raise
        # No call follows, since an exception in one would lose the part.
        if part is not None and part.end is not None:
            self.end = part.end
        return part

    def poll(self) -> list[Row]:
        """Return the rows that have arrived, or []. `running` tells whether more may come."""
        part = self.part(waits=False) if self.running() else None
        return part.rows if part is not None else []

    def running(self) -> bool:
        """Return True while rows may still come."""
        return self._conversation.is_open(self._number)

    def buffered(self) -> bool:
        """Return True if `poll` can return rows without reading from the socket."""
        return self._conversation.has_unread(self._number)

    def close(self) -> None:
        """End the operation early. The connection can still be used.

        If another thread, or code that a signal handler has interrupted, is waiting on the
        connection, that is closed instead, and the wait ends.
        """
        self._is_closed = True
        connection = self._connection
        if not self.running():
            return
        try:
            if connection.is_of_this_process and connection.lock.acquire(timeout=_LOCK_WAIT_S):
                with connection:
                    connection.check()
                    self._conversation.cancel(self._number)
                    connection.transmit(self._timeout_s)
                    return
        except Unavailable:
            pass
        self.forget()
        connection.abort(Unavailable("the stream was closed"))

    def forget(self) -> None:
        """Ignore everything that still arrives for this stream."""
        self._conversation.forget(self._number)


class ChangeStream:
    """The changes of a watch, across restarts of its daemon: `for change in client.watch(): ...`

    After a restart of the daemon, and after any exception, it continues after the last change that
    it returned. `close` ends it, from any thread.
    """

    def __init__(self, client: Client, watch: "KeyWatch") -> None:
        """Take over `client`, which is closed with this stream."""
        self._client = client
        self._watch = watch  # its position is after the last of `_changes`
        self._changes: list[KeyChange] = []
        self._reconnection = watching.Reconnection()
        # None if an exception has interrupted the handling of a part: it is then requested again.
        self._stream: Stream | None = None
        try:
            self._request()
            while watch.is_new:  # when this returns, all later writes will be reported
                self._read()
        except BaseException:
            client.close()
            raise

    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the watch, even while a thread waits for the next change."""
        self._client.close()

    def __iter__(self) -> "Self":
        return self

    def __next__(self) -> "KeyChange":
        """Wait for the next change and return it. Waits for the daemon if it is restarted."""
        while not self._client.is_closed:
            if self._changes:
                change = self._changes[0]
                del self._changes[0]  # comes last, as in `Stream.part`
                return change
            try:
                if self._stream is None or not self._stream.running():
                    self._client.interrupt()  # ends the old stream in the daemon, if it still runs
                    self._request()
                self._read()
            except ScuttledError as error:
                if not self._client.is_closed:
                    time.sleep(self._reconnection.pause_s(error))
        raise StopIteration

    def _request(self) -> None:
        """Request all changes after the present position."""
        stream = self._client.stream("watch", live=True, **self._watch.fields())
        self._client.hello()  # raises TimedOut if the daemon accepts connections but hangs
        self._reconnection.succeeded()
        self._stream = stream

    def _read(self) -> None:
        """Read the next part of the stream."""
        stream = self._stream
        assert stream is not None
        part = stream.part()
        self._stream = None
        if part is not None:
            self._changes = self._watch.take(part)
        self._stream = stream
