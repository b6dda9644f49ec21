"""A live, read-only copy of the keys below a prefix. Pure.

Programs read a `Mirror`. Its `MirrorFeed` keeps it up to date, for both clients. These only move
bytes and sleep, in a thread (`mirror_thread`) or a task (`scuttled.aio`):

    while True:
        try:
            feed.begin(conversation)          # of a new connection
            while True:
                wait_s = feed.advance(now_s)
                ...                           # send, and receive for at most `wait_s`
        except ScuttledError as error:
            sleep(feed.pause_s(error))

The feed asks for the daemon's status regularly. The answer decides how it treats the keys:

    the daemon (api/standing)                   the mirror
    is ready                                    loads all keys, and follows them
    is not, and the mirror is new               waits for PATIENCE_S, then does the same
    is not after a restart, or has lost         keeps its keys; after PATIENCE_S it shows later
    its cluster's state                         writes, too

The keys are loaded again once the daemon has caught up. A watch that was running by then might not
have sent all of them yet.
"""

from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from scuttled.api.json_form import revision
from scuttled.api.patterns import at_least, prefix_of
from scuttled.api.protocol import Conversation, Fields, Row
from scuttled.api.rows import ChangeRow
from scuttled.api.standing import Readiness
from scuttled.api.verbs import unpacked
from scuttled.api.watching import StreamEnded
from scuttled.errors import ScuttledError, TimedOut, UsageError
from scuttled.util.backoff import Backoff

if TYPE_CHECKING:
    from mmap import mmap

PATIENCE_S = 5.0  # for a daemon to catch up, before the mirror uses it as it is

# Pauses between two requests for the status, which take the daemon about a millisecond each.
WAITING_POLL_S = 0.1
BEHIND_POLL_S = 1.0
CURRENT_POLL_S = 5.0

LOADING = "the keys are being loaded"
CLOSED = "the mirror was closed"


class _ListedKey(str):
    """A key from an iteration, with the value that it had.

    `dict(mirror)` and `for key in mirror: mirror[key]` first list a key and then look it up. They
    would fail if another thread deleted it in between.
    """

    __slots__ = ("feed", "value")
    feed: "MirrorFeed"
    value: Any

    def __reduce__(self) -> tuple[Callable[[str], str], tuple[str]]:
        """Make pickles and copies plain strings."""
        return str, (str(self),)


class Mirror(Mapping[str, Any]):
    """The keys below a prefix, without that prefix, and their values. Any thread may read it.

    Iteration uses the keys that exist when it begins. Lists and objects among the values are shared
    by all readers, which must not change them.
    """

    def __init__(self, feed: "MirrorFeed") -> None:
        self._feed = feed
        # Every read calls `_prepare` while this byte is 0. Testing it costs less than a call.
        self._is_prepared: bytearray | mmap = bytearray([1])

    def _prepare(self) -> None:
        """Make the mirror ready to be read in this process."""

    @property
    def problem(self) -> str:
        """Why the mirror may be outdated, as a text for users; "" if it is current."""
        if not self._is_prepared[0]:
            self._prepare()
        return self._feed.problem

    @property
    def is_current(self) -> bool:
        """True while the mirror follows a daemon that has caught up and reaches its cluster."""
        return not self.problem

    def __getitem__(self, key: str) -> Any:
        if not self._is_prepared[0]:
            self._prepare()
        try:
            return self._feed.values[key]
        except KeyError:
            if isinstance(key, _ListedKey) and key.feed is self._feed:
                return key.value
            raise

    def get(self, key: str, default: Any = None) -> Any:
        if not self._is_prepared[0]:
            self._prepare()
        return self._feed.values.get(key, default)

    def __contains__(self, key: object) -> bool:
        if not self._is_prepared[0]:
            self._prepare()
        return key in self._feed.values

    def __len__(self) -> int:
        if not self._is_prepared[0]:
            self._prepare()
        return len(self._feed.values)

    def __iter__(self) -> Iterator[str]:
        for name, value in self.items():
            key = _ListedKey(name)
            key.feed, key.value = self._feed, value
            yield key

    def copy(self) -> dict[str, Any]:
        """Return the keys and values of this moment."""
        if not self._is_prepared[0]:
            self._prepare()
        return self._feed.values.copy()

    def items(self) -> ItemsView[str, Any]:
        """Return the keys and values of this moment."""
        return self.copy().items()

    def values(self) -> ValuesView[Any]:
        """Return the values of this moment."""
        return self.copy().values()

    def __repr__(self) -> str:
        return f"<Mirror of {self._feed.prefix!r}, {self.problem or 'current'}: {self.copy()!r}>"


def _is_cut_off(status: Fields) -> bool:
    """Return True if a daemon reaches no other member, although some may be running."""
    up = status.get("members_up", 1 + status["peers_up"])  # the first release has neither field
    return bool(up == 1 and status.get("members_silent", status["members"] - 1))


class _Mode(Enum):
    """What the watch of a connection is used for."""

    WAITING = auto()  # there is none yet
    KEEPING = auto()  # it adds later writes to the keys of an earlier run
    BEHIND = auto()  # it replaces the keys, but began before the daemon had caught up
    CAUGHT_UP = auto()  # it replaces the keys


class MirrorFeed:
    """Keeps the keys of one mirror up to date, over one connection after another.

    One thread or task calls the methods. Others read `values` and `problem` at any time.
    """

    def __init__(self, prefix: str, model: str, timeout_s: float) -> None:
        """`timeout_s` is how long the daemon may be silent. Raises UsageError for the prefix."""
        self.prefix = prefix_of(prefix) if isinstance(prefix, str) else ""
        if prefix != "" and not self.prefix:
            expected = "expected one that ends in / and has no wildcard, as 'flags/', or ''"
            raise UsageError(f"invalid prefix {prefix!r:.80}: {expected}")
        self.timeout_s = timeout_s
        # Always a complete state. A change is one operation on it, and a snapshot replaces it.
        self.values: dict[str, Any] = {}
        self.problem = LOADING
        self._model = model
        self._backoff = Backoff(0.05, 1.0)
        # Node and life of the daemon that `values` was loaded from; None before the first load.
        self._loaded_from: tuple[str, int] | None = None
        # The time of the latest write that the mirror has seen. It is frozen while KEEPING.
        self._latest_ms = 0
        self._had_state = False  # a daemon has held its cluster's state while this ran
        self.begin(Conversation())

    @property
    def is_filled(self) -> bool:
        """True once the keys were loaded for the first time."""
        return self._loaded_from is not None

    @property
    def is_loaded(self) -> bool:
        """True once the present connection has sent all keys."""
        return self._is_loaded

    def begin(self, conversation: Conversation) -> None:
        """Start again with a new connection."""
        self._talk = conversation
        self._missing = ""  # why the daemon has not caught up, according to the last status
        self._mode = _Mode.WAITING
        self._status: Fields = {}  # the last one
        self._first_uptime_s: float | None = None  # of the first one
        self._question: int | None = None  # the number of the open `status`
        # While a question is open, the end of the time for an answer. Else when the next is due.
        self._due_s = float("-inf")
        self._watch: int | None = None  # its number; None while WAITING
        self._loading: dict[str, Any] | None = None  # the snapshot so far; None once it is shown
        self._is_loaded = False  # the snapshot is complete

    def pause_s(self, error: ScuttledError) -> float:
        """Record that the connection has failed, and return how long to wait before the next one.

        No error is final: no caller could catch it, and the next daemon may not have its cause.
        """
        self.problem = error.message
        return self._backoff.next_s()

    def advance(self, now_s: float) -> float:
        """Handle what has arrived, and add the requests that are due. Raises ScuttledError.

        Returns the seconds after which it has to be called again, even if nothing arrives.
        """
        while self._watch is not None and (part := self._talk.part(self._watch)):
            if part.end is not None:
                raise StreamEnded("daemon ended the watch")
            for row in part.rows:
                self._apply(ChangeRow.of(row))
            if self._question is not None:  # the answer may be behind many rows
                self._due_s = now_s + self.timeout_s
            elif not self._had_state and any(map(self._is_from_peer, part.rows)):
                self._due_s = min(self._due_s, now_s + WAITING_POLL_S)  # it may have a cluster now
        if self._question is None:
            if now_s >= self._due_s:
                self._question = self._talk.ask("status", {})
                self._due_s = now_s + self.timeout_s
        elif self._talk.has_unread(self._question):
            self._take_status(self._talk.answer(self._question) or {}, now_s)
        elif now_s >= self._due_s:
            message = f"daemon does not answer: no data in {self.timeout_s:g} s"
            raise TimedOut(message, hint="scuttled doctor")
        if self._status:
            self.problem = self._find_problem()
        return self._due_s - now_s

    def _is_from_peer(self, row: Row) -> bool:
        return not ChangeRow.of(row).rev.partition(".")[2].startswith(self._status["node"])

    def _find_problem(self) -> str:
        if self._missing:
            return f"the daemon has not caught up: {self._missing}"
        if self._mode is not _Mode.CAUGHT_UP or self._loading is not None:
            return LOADING
        return "the daemon reaches no other machine" if _is_cut_off(self._status) else ""

    # --- the status ---

    def _take_status(self, status: Fields, now_s: float) -> None:
        self._question, self._status = None, status
        readiness = Readiness.of(status)
        objection = readiness.objection(had_state=self._had_state)
        self._missing = objection or readiness.missing
        self._had_state |= readiness.standing.has_state

        if not self._missing:
            mode = _Mode.CAUGHT_UP
        elif objection and self._has_restarted:
            mode = _Mode.KEEPING  # at once, since only a running watch reports deletions
        elif objection and self._mode is _Mode.WAITING and self._is_patient():
            mode = _Mode.WAITING
        else:
            mode = _Mode.BEHIND
        if mode is not self._mode:
            self._begin_watch(mode)
        is_withheld = mode is _Mode.KEEPING and self._is_patient()
        if self._is_loaded and not is_withheld:
            self._end_loading()
        if mode is _Mode.WAITING or is_withheld:
            self._due_s = now_s + WAITING_POLL_S
        elif self._missing or _is_cut_off(status):
            self._due_s = now_s + BEHIND_POLL_S
        else:
            self._due_s = now_s + CURRENT_POLL_S

    @property
    def _run(self) -> tuple[str, int]:
        return self._status["node"], self._status["life"]

    @property
    def _has_restarted(self) -> bool:
        """True if the keys are from another run of the daemon."""
        is_following = self._mode in (_Mode.BEHIND, _Mode.CAUGHT_UP)  # a life may end in a run, too
        return not is_following and self._loaded_from not in (None, self._run)

    def _is_patient(self) -> bool:
        """Return True while the daemon may still be about to catch up."""
        uptime_s = self._status["uptime_s"]
        if self._first_uptime_s is None:
            self._first_uptime_s = uptime_s
        # A daemon that has been without a link since long ago is not worth waiting for.
        since_s = self._first_uptime_s if self._status["peers_up"] else 0.0
        return bool(uptime_s < since_s + PATIENCE_S)

    # --- the keys ---

    def _begin_watch(self, mode: _Mode) -> None:
        if self._watch is not None:
            self._talk.cancel(self._watch)
        fields = {"model": self._model, "patterns": [at_least(self.prefix)], "snapshot": True}
        self._watch = self._talk.ask("watch", fields)
        self._mode = mode
        self._begin_loading()

    def _begin_loading(self) -> None:
        self._loading = self.values.copy() if self._mode is _Mode.KEEPING else {}
        self._is_loaded = False

    def _end_loading(self) -> None:
        if self._loading is not None:
            self.values, self._loading = self._loading, None

    def _apply(self, row: ChangeRow) -> None:
        """Apply a row of the watch."""
        is_keeping = self._mode is _Mode.KEEPING
        if row.op == "reset":
            self._begin_loading()
        elif row.op == "live" and self._loading is not None:
            self._is_loaded = True
            self._backoff.reset()
            if not is_keeping:  # else the next status decides
                self._end_loading()
                self._loaded_from = self._run
        elif row.op in ("set", "del", "expire") and row.key.startswith(self.prefix):
            _, written_ms = revision(row.rev)
            if not is_keeping:
                self._latest_ms = max(self._latest_ms, written_ms)
            elif written_ms <= self._latest_ms:
                return  # the mirror may have seen it replaced, or its lease renewed elsewhere
            values = self.values if self._loading is None else self._loading
            key = row.key[len(self.prefix) :]
            if row.op == "set":
                values[key] = unpacked(row.kind, row.value)
            else:
                values.pop(key, None)
