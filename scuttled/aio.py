"""The client for asynchronous programs, with asyncio or trio.

    from scuttled.aio import Client

    async with Client() as client:
        await client.set("svc/web", "10.0.0.1:80")
        async with client.watch("svc/") as changes:
            async for change in changes:
                print(change.op, change.key, change.value)

`api/protocol` implements the protocol, as for the blocking client; this module adds waiting.
Only a mirror starts a task, and only a registration a thread. One of the tasks that wait for a
reply reads the socket for all of them, and passes this duty on when it stops waiting. There is no
`await` between receiving data and assigning it to its requests, so cancelling a task never loses
data of others.
"""

import math
import os
import sys
from collections import deque
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain, islice
from socket import socket
from threading import local
from typing import TYPE_CHECKING, Any, Self, Unpack
from weakref import WeakSet

from scuttled.api.history import Pages, Replacement, ticks
from scuttled.api.protocol import GREETING, Fields, Row
from scuttled.api.rows import StreamPart
from scuttled.api.services import Instance
from scuttled.api.verbs import (
    as_one_change,
    deletions,
    instances,
    listed,
    loads,
    set_fields,
    unpacked,
    written,
)
from scuttled.api.watching import KeyChange, KeyWatch, Reconnection
from scuttled.client.client import TIMEOUT_S, paths_to_try
from scuttled.client.connection import BACKLOG_PAUSE_S, Connection, connect, timed_out, unreachable
from scuttled.client.mirror import CLOSED, Mirror, MirrorFeed
from scuttled.client.registration import Options, Registration
from scuttled.errors import Refused, ScuttledError, Unavailable, UsageError

if TYPE_CHECKING:
    import asyncio

    import trio

Work = Callable[[], Coroutine[Any, Any, None]]

# --- waiting with asyncio or trio; neither is imported unless the program uses it ----------------


class AsyncioWaiting:
    """Events, timeouts and waiting for a socket, implemented with asyncio."""

    def __init__(self) -> None:
        import asyncio

        self.loop = current_loop()
        self.new_event = asyncio.Event
        self.sleep = asyncio.sleep
        self.in_thread = asyncio.to_thread  # a cancellation does not wait for the thread
        self.now_s = asyncio.get_running_loop().time
        self.deadline = asyncio.timeout  # raises TimeoutError; None: never
        self._process = os.getpid()

    async def wait_ready(self, sock: socket, *, to_write: bool) -> None:
        """Wait until `sock` is readable, or writable if `to_write`, or until `wake` is called."""
        import asyncio

        self._is_ready = asyncio.Event()
        loop = asyncio.get_running_loop()
        fd = sock.fileno()
        loop.add_reader(fd, self._is_ready.set)
        if to_write:
            loop.add_writer(fd, self._is_ready.set)
        try:
            await self._is_ready.wait()
        finally:
            if self._process == os.getpid():  # a forked child shares its parent's epoll set
                loop.remove_reader(fd)
                if to_write:
                    loop.remove_writer(fd)

    def wake(self) -> None:
        self._is_ready.set()

    @asynccontextmanager
    async def running(self, work: Work) -> AsyncIterator[None]:
        """Run `work` in a task, which is cancelled at the end of the block."""
        import asyncio

        task = asyncio.create_task(work())
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])
            if not task.cancelled():
                task.result()


class TrioWaiting:
    """The interface of `AsyncioWaiting`, implemented with trio."""

    def __init__(self) -> None:
        import trio

        self.loop = current_loop()
        self.new_event = trio.Event
        self.sleep = trio.sleep
        self.in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)
        self.now_s = trio.current_time

    @asynccontextmanager
    async def deadline(self, seconds: float | None) -> AsyncIterator[None]:
        import trio

        with trio.move_on_after(math.inf if seconds is None else seconds) as scope:
            yield
        if scope.cancelled_caught:
            raise TimeoutError

    async def wait_ready(self, sock: socket, *, to_write: bool) -> None:
        from trio import CancelScope, lowlevel, open_nursery

        async def wake_after(wait: Callable[[int], Awaitable[None]]) -> None:
            await wait(sock.fileno())
            self.wake()

        with CancelScope() as self._scope:
            if not to_write:
                await lowlevel.wait_readable(sock.fileno())
                return
            async with open_nursery() as nursery:
                nursery.start_soon(wake_after, lowlevel.wait_readable)
                nursery.start_soon(wake_after, lowlevel.wait_writable)

    def wake(self) -> None:
        self._scope.cancel()

    @asynccontextmanager
    async def running(self, work: Work) -> AsyncIterator[None]:
        import trio

        raised: BaseException | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            try:
                yield
            except BaseException as error:  # the nursery would put it into an ExceptionGroup
                raised = error
            nursery.cancel_scope.cancel()
        if raised is not None:
            raise raised


def current_loop() -> object:
    """Return the running event loop: asyncio's loop or trio's token, or None outside of both."""
    trio = sys.modules.get("trio")
    if trio is not None:
        try:
            trio.lowlevel.current_task()
            return trio.lowlevel.current_trio_token()
        except RuntimeError:
            pass  # Not in a task of trio, although trio may run as a guest in asyncio's loop.
    asyncio = sys.modules.get("asyncio")
    try:
        return asyncio.get_running_loop() if asyncio is not None else None
    except RuntimeError:
        return None


def current_waiting() -> AsyncioWaiting | TrioWaiting:
    """Return the implementation for the async library that runs the present task."""
    trio = sys.modules.get("trio")
    is_trio = trio is not None and isinstance(current_loop(), trio.lowlevel.TrioToken)
    return TrioWaiting() if is_trio else AsyncioWaiting()


# --- one connection ------------------------------------------------------------------------------

# Operations that wait for nothing but the daemon, unless the request has the field `wait`.
_QUICK_OPS = frozenset(("get", "set", "del", "load", "call", "emit"))


class SharedConnection(Connection):
    """A connection that the tasks of one event loop share."""

    def __init__(self, sock: socket, path: str, waiting: AsyncioWaiting | TrioWaiting) -> None:
        super().__init__(sock, path, {**GREETING, "shared": True})
        self._waiting = waiting
        # An event for each request with waiting tasks, by its number. Several may read one stream.
        # The task that awaits the socket, and receives for all of them, is not included.
        self._waiters: dict[int, asyncio.Event | trio.Event] = {}

    def __del__(self) -> None:
        if hasattr(self, "_inode"):  # false if `__init__` did not get that far
            self._close()

    @property
    def is_ours(self) -> bool:
        """True in the event loop and process in which the connection was created."""
        return self._waiting.loop is current_loop() and super().is_of_this_process

    def is_good(self) -> bool:
        return self.conversation.has_room and super().is_usable()

    def send(self) -> None:
        """Send as much as the socket accepts. The task that awaits the socket sends the rest."""
        super().send()
        if self.conversation.outgoing and self._is_awaited:
            self._waiting.wake()  # that task must also wait until the socket is writable

    def notify(self, numbers: list[int]) -> None:
        for number in numbers:
            if number in self._waiters:
                self._waiters[number].set()

    async def wait_for_message(self, number: int, timeout_s: float | None) -> None:
        """Wait until a message for a request has arrived.

        Raises TimedOut after `timeout_s`, unless the daemon has said meanwhile that it holds a
        request on purpose. Raises the reason if the connection ends.
        """
        while not self.conversation.has_unread(number):
            keep_alives = self.conversation.keep_alives
            try:
                await self._wait_once(number, timeout_s)
            except TimeoutError:
                if self.conversation.keep_alives == keep_alives:
                    raise timed_out(timeout_s) from None

    async def _wait_once(self, number: int, timeout_s: float | None) -> None:
        try:
            async with self._waiting.deadline(timeout_s):
                while not self.conversation.has_unread(number):
                    self.check()
                    if self._is_awaited:
                        event = self._waiters.get(number)
                        if event is None or event.is_set():
                            event = self._waiters[number] = self._waiting.new_event()
                        await event.wait()
                    else:
                        await self._await_socket()
        finally:
            event = self._waiters.pop(number, None)
            if event is not None:
                event.set()  # others that read the same stream wait again, with a new event
            if self._waiters and not self._is_awaited:
                next(iter(self._waiters.values())).set()  # this task awaits the socket from now on

    async def _await_socket(self) -> None:
        """Wait until the socket is ready, and then send and receive what is possible."""
        self._is_awaited = True
        try:
            await self._waiting.wait_ready(self._sock, to_write=bool(self.conversation.outgoing))
        finally:
            self._is_awaited = False
            self.close_if_aborted()
        self.send()
        self.receive()

    async def exchange(self, timeout_s: float) -> None:
        """Send, and receive for at most `timeout_s`. For a task that has the connection to itself.

        Raises the reason why the connection ended.
        """
        self.send()
        self.check()
        try:
            async with self._waiting.deadline(timeout_s):
                await self._await_socket()
        except TimeoutError:
            self.receive()  # the program may have blocked its event loop meanwhile

    def forget(self, number: int) -> None:
        """Close a request whose task no longer waits.

        If it was only partly sent and no other task can send the rest, the connection is closed.
        """
        if self.conversation.outgoing and not (self._waiters or self._is_awaited):
            self.abort(Unavailable("a request was given up before it was sent"))
        if self.abort_reason is None:
            self.conversation.cancel(
                number
            )  # otherwise the daemon continues it; it allows 64 at a time
            self.send()
        self.conversation.forget(number)


# --- the client ----------------------------------------------------------------------------------


class _ThreadState(local):
    """The connection of the present thread, which runs one event loop at a time."""

    connection: SharedConnection | None = None


class Client:
    """A connection to a daemon, for any number of tasks.

    The methods are those of the blocking client, but with `await`. Each event loop has its own
    connection. It is opened on first use or by `async with`, and again if it was lost or has as
    many streams and waiting requests as the daemon allows. A request that is cancelled may
    still have been carried out, unless the daemon held it. Cancelling does not affect other
    requests.
    """

    def __init__(
        self, paths: Sequence[str] | None = None, timeout_s: float | None = TIMEOUT_S
    ) -> None:
        """Create a client, without connecting yet.

        `paths` are possible sockets of the daemon; by default those of this user's daemon.
        `timeout_s` is how long to wait for a reply or the next part of a stream; None: for ever.
        """
        self.timeout_s = timeout_s
        self._paths = list(paths_to_try(paths))
        self._thread = _ThreadState()
        self._connections: WeakSet[SharedConnection] = WeakSet()  # those of all threads
        self.is_closed = False

    async def __aenter__(self) -> Self:
        await self.hello()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. Waiting tasks get Unavailable. May be called more than once."""
        self.is_closed = True
        for connection in list(self._connections):
            connection.abort(Unavailable("this client was closed"))

    async def hello(self) -> Fields:
        """Return the daemon's description of itself: node, name, version, ..."""
        return await self.request("hello", **GREETING)

    async def request(self, op: str, *, wait_s: float | None = -1.0, **fields: object) -> Fields:
        """Send a request and wait for the reply. Returns its `ok` map.

        `wait_s` replaces the client's `timeout_s` for this call; None waits for ever. Raises the
        daemon's error, TimedOut, or Unavailable if the daemon closed the connection.
        """
        timeout_s = self.timeout_s if wait_s == -1.0 else wait_s
        connection = await self._connected()
        owner = None if op in _QUICK_OPS and "wait" not in fields else connection
        number = connection.conversation.ask(op, fields, timeout_s, owner)
        try:
            connection.send()
            await connection.wait_for_message(number, timeout_s)
            answer = connection.conversation.answer(number)
            assert answer is not None
            return answer
        finally:
            connection.forget(number)

    def stream(self, op: str, *, live: bool = False, **fields: object) -> "Stream":
        """Return the rows of an operation, which starts when the first are awaited.

        If `live`, there is no timeout between rows.
        """
        return Stream(self, op, fields, None if live else self.timeout_s)

    # -- simple methods

    async def set(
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
        fields = set_fields(key, value, model, ttl, if_absent, if_rev)
        rev: str = written(await self.request("set", **fields))["rev"]
        return rev

    async def set_many(self, mapping: Mapping[str, object], *, model: str = "default") -> None:
        """Set many keys in batches. After an error, earlier batches remain written."""
        await self._write_many(loads(mapping, model), model)

    async def _write_many(self, requests: Iterator[tuple[str, Fields]], model: str) -> list[Fields]:
        """Carry out writes as one change in the history, and return their answers."""
        first = [*islice(requests, 2)]
        requests = chain(first, requests)
        if len(first) > 1:
            with suppress(Refused, UsageError):  # the daemon keeps no history, or is too old
                present = await self.request("history", model=model, limit=0)
                requests = as_one_change(requests, ticks(present["rev"]))
        return [written(await self.request(op, **fields)) for op, fields in requests]

    async def get(self, key: str, default: Any = None, *, model: str = "default") -> Any:
        """Return the value of a key in its original type, or `default` if it does not exist."""
        try:
            answer = await self.request("get", model=model, key=key)
        except Refused:
            return default
        return unpacked(answer["kind"], answer["value"])

    async def delete(self, *keys: str, model: str = "default") -> int:
        """Delete keys. Returns how many existed. Raises Refused if there is no such model.

        Many keys are deleted in batches. After an error, earlier batches remain deleted.
        """
        answers = await self._write_many(deletions(keys, model), model)
        return sum(answer["count"] for answer in answers)

    async def keys(self, pattern: str = "", *, model: str = "default") -> list[str]:
        """Return the matching keys, sorted. `svc/` is a prefix, `db?/*` a glob, and "" all keys."""
        return [key for key, _ in await self._list(pattern, model, values=False)]

    async def items(self, pattern: str = "", *, model: str = "default") -> list[tuple[str, Any]]:
        """Return the matching keys with their values: `dict(await client.items("svc/"))`."""
        return await self._list(pattern, model, values=True)

    async def history(
        self,
        pattern: str = "",
        *,
        model: str = "default",
        since: float = 0,
        limit: int | None = 100,
    ) -> list[Replacement]:
        """Return the changes that have replaced values of matching keys, newest first.

        `since` is a time in seconds since the epoch. Raises Refused if the node keeps no history.
        """
        pages = Pages(model, pattern, limit, since_ms=int(since * 1000))
        while fields := pages.request():
            pages.add(await self.request("history", **fields))
        return pages.replacements()

    async def _list(self, pattern: str, model: str, *, values: bool) -> list[tuple[str, Any]]:
        stream = self.stream("list", model=model, pattern=pattern, values=values)
        try:
            return listed([rows async for rows in stream])
        finally:
            stream.close()

    def watch(
        self, *patterns: str, model: str = "default", snapshot: bool = False, after: str = ""
    ) -> "ChangeStream":
        """Return an iterator over new changes of keys that match any pattern, or of all keys.

        It starts when it is entered, or when the first change is awaited. With `snapshot`, the
        present keys come first, followed by `live`. With `after`, the iterator continues after the
        change that had this cursor. It uses its own connection, and continues after a restart of
        the daemon.
        """
        watch = KeyWatch(patterns, model, snapshot, after)
        return ChangeStream(type(self)(self._paths, self.timeout_s), watch)

    @asynccontextmanager
    async def mirror(self, prefix: str = "", *, model: str = "default") -> AsyncIterator[Mirror]:
        """Provide a live, read-only mapping of the keys below `prefix`, such as `flags/`.

        It is filled when the `async with` block begins, and its keys lack the prefix. A task with
        its own connection keeps it up to date in the block, also across restarts of the daemon.
        """
        feed = MirrorFeed(prefix, model, self.timeout_s or TIMEOUT_S)
        client = type(self)(self._paths, feed.timeout_s)
        waiting = current_waiting()
        process = os.getpid()

        async def connected() -> SharedConnection:
            connection = await client._connected()
            feed.begin(connection.conversation)
            return connection

        async def follow(connection: SharedConnection | None) -> None:
            try:
                while process == os.getpid():  # a forked child may go on with the event loop
                    try:
                        connection = connection or await connected()
                        await connection.exchange(feed.advance(waiting.now_s()))
                    except ScuttledError as error:
                        if connection is not None:
                            connection.abort(error)
                        connection = None
                        await waiting.sleep(feed.pause_s(error))
            finally:
                feed.problem = CLOSED

        try:
            first = await connected()
            wait_s = feed.advance(waiting.now_s())
            while not feed.is_filled:
                await first.exchange(wait_s)
                wait_s = feed.advance(waiting.now_s())
            async with waiting.running(lambda: follow(first)):
                yield _TaskMirror(feed)
        finally:
            feed.problem = CLOSED
            client.close()

    async def services(self, name: str = "", *, all: bool = False) -> list[Instance]:
        """Return the instances of a service, or of all services, that clients should use now.

        With `all`, also those that are starting, failing, draining or lost. Raises Unavailable
        while the node does not know the services of its cluster yet.
        """
        stream = self.stream("services", name=name)
        try:
            return instances([rows async for rows in stream], only_answers=not all)
        finally:
            stream.close()

    @asynccontextmanager
    async def register(
        self, name: str, port: int, **options: Unpack[Options]
    ) -> AsyncIterator[Registration]:
        """Register an instance of a service, and check it, for the length of the block.

        The options are those of `scuttled register`. A thread with its own connection keeps the
        instance listed, also across restarts of the daemon. At the normal end of the block, it
        drains for `drain` seconds. After an exception or a cancellation it leaves at once.
        """
        registration = Registration(self._paths, self.timeout_s, name, port, **options)
        waiting = current_waiting()
        try:
            await waiting.in_thread(registration.open)
            registration.start()
            yield registration
            await waiting.sleep(registration.drain())
        finally:
            registration.close()

    # -- the connection

    async def _connected(self) -> SharedConnection:
        """Return this thread's connection. Opens a new one if there is none or it is lost."""
        if self.is_closed:
            raise UsageError("this client was closed")
        connection = self._thread.connection
        if connection is None or not connection.is_ours or not connection.is_good():
            new = await self.dial()
            # Another task may have connected meanwhile: then use its connection.
            if self.is_closed or self._thread.connection is not connection:
                new.abort(Unavailable("this client was closed"))
                return await self._connected()
            self._thread.connection = connection = new
            self._connections.add(connection)
        return connection

    async def dial(self) -> SharedConnection:
        """Open a new connection. Subclasses may override this to reach a daemon in another way."""
        waiting = current_waiting()
        tried = []
        for path in self._paths:
            try:
                sock = await self._connect(path, waiting)
            except OSError as error:
                tried.append((path, error))
            else:
                self._paths = [path]  # stay with it: another path may lead to another cluster
                return SharedConnection(sock, path, waiting)
        raise unreachable(tried)

    async def _connect(self, path: str, waiting: AsyncioWaiting | TrioWaiting) -> socket:
        """Return a socket that is connected to `path`. Waits while the daemon's backlog is full."""
        busy = None
        try:
            async with waiting.deadline(self.timeout_s):
                while True:
                    try:
                        return connect(path)
                    except BlockingIOError as error:
                        busy = error
                        await waiting.sleep(BACKLOG_PAUSE_S)
        except TimeoutError:
            assert busy is not None
            raise busy from None


class Stream:
    """The rows of a running operation, in batches. Ends with the operation or with `close`."""

    def __init__(self, client: Client, op: str, fields: Fields, timeout_s: float | None) -> None:
        self.end: Fields | None = None
        """The fields of the daemon's `end`; None before it and after `close`."""
        self._client = client
        self._op = op
        self._fields = fields
        self._timeout_s = timeout_s
        self._connection: SharedConnection | None = None
        self._number = 0
        self._is_awaited = False
        self._is_done = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> list[Row]:
        """Wait for the next rows and return them. There is at least one."""
        while not self._is_done:
            rows = (await self.part()).rows
            if rows:
                return rows
        raise StopAsyncIteration

    async def begin(self) -> None:
        """Start the operation if it has not started yet."""
        if self._connection is None:
            connection = await self._client._connected()
            self._number = connection.conversation.ask(self._op, self._fields, owner=self)
            self._connection = connection
            connection.send()

    async def part(self) -> StreamPart:
        """Wait for the next part and return it. It may have no rows."""
        await self.begin()
        connection = self._connection
        assert connection is not None
        if not connection.is_ours:
            self._is_done = True
            raise Unavailable("this stream was begun in another event loop or process")
        self._is_awaited = True
        try:
            await connection.wait_for_message(self._number, self._timeout_s)
            part = connection.conversation.part(self._number)
        except ScuttledError:
            self._is_done = True
            connection.forget(self._number)
            raise
        finally:
            self._is_awaited = False
        assert part is not None
        if part.end is not None:
            self._is_done = True
            self.end = part.end
        return part

    def close(self) -> None:
        """End the operation early, even while a task waits for its rows.

        The connection can still be used.
        """
        if self._connection is not None and self._connection.is_ours and not self._is_done:
            talk = self._connection.conversation
            if self._is_awaited:  # the waiting task receives the daemon's `end`
                talk.forget(talk.ask("cancel", {"stream": self._number}))
            else:
                talk.cancel(self._number)
            self._connection.send()
        self._is_done = True


class ChangeStream:
    """The changes of a watch, across restarts of its daemon.

    If the daemon is restarted, the watch waits for it, and continues after the last change.
    """

    def __init__(self, client: Client, watch: KeyWatch) -> None:
        """Take over `client`, which is closed with this stream."""
        self._client = client
        self._watch = watch  # its position is after the last of `_changes`
        self._changes: deque[KeyChange] = deque()
        self._reconnection = Reconnection()
        self._has_begun = False
        self._stream: Stream | None = None  # None if the rest has to be requested

    async def __aenter__(self) -> Self:
        await self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the watch, even while a task waits for the next change."""
        self._client.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyChange:
        """Wait for the next change and return it. Waits for the daemon if it is restarted."""
        if not self._has_begun:
            await self._begin()
        while not self._changes:
            try:
                if self._stream is None:
                    await self._request()
                await self._read()
            except ScuttledError as error:
                if self._stream is not None:
                    self._stream.close()
                    self._stream = None
                if self._client.is_closed:
                    raise StopAsyncIteration from None
                await current_waiting().sleep(self._reconnection.pause_s(error))
        return self._changes.popleft()

    async def _begin(self) -> None:
        """Start the watch. When this returns, all later writes will be reported."""
        await self._request()
        while self._watch.is_new:
            await self._read()
        self._has_begun = True

    async def _request(self) -> None:
        """Request all changes after the present position."""
        self._stream = self._client.stream("watch", live=True, **self._watch.fields())
        await self._stream.begin()
        await self._client.hello()  # raises TimedOut if the daemon accepts connections but hangs
        self._reconnection.succeeded()

    async def _read(self) -> None:
        """Read the next part of the stream."""
        assert self._stream is not None
        part = await self._stream.part()
        self._changes += self._watch.take(part)


class _TaskMirror(Mirror):
    """A mirror that a task keeps up to date."""

    def __init__(self, feed: MirrorFeed) -> None:
        super().__init__(feed)
        self._process = os.getpid()

    @property
    def problem(self) -> str:
        if self._process != os.getpid():
            return "the mirror was opened before fork(); its task runs in the parent"
        return super().problem
