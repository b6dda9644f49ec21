"""Operations on the daemon, its log, and the connection itself."""

import os
from collections.abc import Iterable, Sequence
from typing import Annotated, Any

from scuttled.api.protocol import VERSIONS
from scuttled.api.rows import LOG_LEVELS, LogRow
from scuttled.api.runs import NAMES_MAX, check_name
from scuttled.api.status import ModelRow, StatusFields
from scuttled.core.models.registry import MODELS
from scuttled.core.node.catalog import is_dropped
from scuttled.core.node.node import Node
from scuttled.core.notices import Problem
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.daemon.control.operation import (
    DAEMON,
    NOTHING,
    Answer,
    Cancellation,
    Context,
    Event,
    Part,
    Stream,
    WaitMs,
    Work,
    control_operation,
    one_of,
)
from scuttled.errors import NoCommonProtocol, Refused, UsageError
from scuttled.system.histogram import BOUNDS_S
from scuttled.system.logs import KeptLine, LogRing
from scuttled.util.instant import Instant
from scuttled.util.printable import one_line
from scuttled.version import __version__

# --- models as `model_list` and `status` show them ---


def model_row(model: Scuttlebutt) -> ModelRow:
    """Return the row of a model: name, type, and how much it holds."""
    slots = model if isinstance(model, Slots) else None
    return {
        "name": model.name,
        "type": model.data_type,
        "keys": slots.count if slots is not None else model.log.live,
        "tombstones": slots.tombstones if slots is not None else 0,
        "bytes": slots.bytes if slots is not None else 0,
    }


def model_rows(node: Node) -> list[ModelRow]:
    """Return the rows of all models except dropped and system ones."""
    models = (m for m in node.user_models() if not is_dropped(m))
    return [model_row(model) for model in sorted(models, key=lambda model: model.name)]


# --- the daemon ---


@control_operation(writes=NOTHING)
def hello(
    context: Context,
    *,
    protocol: Any,
    client: str = "",
    keep_alive: bool = False,
    shared: bool = False,
) -> Answer:
    """Agree on a version of the protocol. Must be the first request of a connection. `protocol` has
    the oldest and newest version that the client supports. The server reads the flags."""
    if not isinstance(protocol, list) or [type(version) for version in protocol] != [int, int]:
        raise UsageError(f"invalid protocol {protocol!r:.60} in hello: expected [oldest, newest]")
    node = context.node
    oldest, newest = VERSIONS
    client_oldest, client_newest = protocol
    common = min(newest, client_newest)
    if common < max(oldest, client_oldest):
        raise NoCommonProtocol(
            f"the client speaks control protocol {client_oldest} to {client_newest}, "
            f"the daemon {oldest} to {newest}",
            hint="client and daemon have different versions: scuttled version",
        )
    node.catch_up.check(context.now)
    return Answer(
        {
            "protocol": common,
            "node": node.author.node_id.hex(),
            "name": node.settings.name,
            "version": __version__,
            "incarnation": node.settings.incarnation.hex(),
            "cluster": node.settings.cluster,
            "namesakes": sorted(node.members.namesakes()),
            "types": {name: issubclass(cls, Slots) for name, cls in MODELS.items()},
            "standing": node.catch_up.standing.value,
        }
    )


@control_operation(writes=NOTHING)
def status(context: Context) -> Answer:
    """Return the state of the daemon."""
    models = model_rows(context.node)
    fields: StatusFields = {
        **context.daemon.status(context.now),
        "models": models,
        "keys": sum(model["keys"] for model in models),
        "tombstones": sum(model["tombstones"] for model in models),
        "bytes": sum(model["bytes"] for model in models),
        "pid": os.getpid(),
    }
    return Answer({**fields, **context.daemon.service_field})


@control_operation(writes=NOTHING)
def timings(context: Context) -> Answer:
    """Return histograms of how long operations and disk writes take."""
    return Answer({"bounds_s": list(BOUNDS_S), "timings": context.daemon.timings()})


@control_operation(writes=NOTHING)
def config(context: Context, *, compare: bool = False) -> Work:
    """Return the settings in force, with their origins. With `compare`, also return what a reload
    would change."""
    names = ("key", "value", "origin")
    settings = [dict(zip(names, row, strict=True)) for row in context.daemon.settings()]
    compared = (yield from context.daemon.compare()) if compare else {}
    return Answer({"settings": settings, **compared})


@control_operation(writes=DAEMON)
def reload(context: Context) -> Work:
    """Read the configuration again. Return the settings that changed."""
    return Answer({"changes": (yield from context.daemon.reload())})


@control_operation(writes=DAEMON)
def leave(context: Context, *, wait_ms: WaitMs = 0) -> Work:
    """Stop the daemon. With `wait_ms`, answer after a hand-over that takes at most that long."""
    return Answer((yield from context.daemon.leave(wait_ms)))


NAME_CHARS = 200  # of the name of a listener, and of its hint
MESSAGE_CHARS = 500


@control_operation(writes=DAEMON)
def report_run(
    context: Context,
    connection: object,
    *,
    name: str,
    message: str,
    hint: str = "",
    running: bool = False,
) -> Answer:
    """Log a run of a listener's command that has failed, or is still `running` after a long time.
    It is a problem while this connection lasts."""
    name, hint = (one_line(text)[:NAME_CHARS] for text in (name, hint))
    message = f"{name}: {one_line(message)[:MESSAGE_CHARS]}"
    context.daemon.report_run(connection, Problem("rule", message, hint, about=name), running)
    return Answer({})


@control_operation(writes=DAEMON)
def take_orders(
    context: Context, connection: object, *, names: Sequence[str], problem: str = "", hint: str = ""
) -> Answer:
    """Let this connection be the machine's only listener for these names, while it lasts."""
    node, daemon, now = context
    listeners = node.members.listeners
    for name in names:
        check_name(name)
        if listeners.get(name, connection) is not connection:
            raise Refused(f"this machine already has a listener for the orders {name!r}")
    if len({*listeners, *names}) > NAMES_MAX:
        raise Refused(f"too many names of orders on this machine (maximum: {NAMES_MAX})")
    set_listener(node, connection, names, now)
    about = f"on {' '.join(names)}"[:NAME_CHARS]
    failure = Problem(
        "run", one_line(problem)[:MESSAGE_CHARS], one_line(hint)[:NAME_CHARS], about=about
    )
    daemon.report_run(connection, failure if problem else None, False)
    identity = {"node": node.author.node_id.hex(), "name": node.settings.name}
    return Answer({**identity, "labels": [*node.settings.labels]})


def set_listener(node: Node, connection: object, names: Sequence[str], now: Instant) -> None:
    """Publish that a connection takes the orders for exactly these names."""
    old = node.members.listeners
    others = {name: owner for name, owner in old.items() if owner is not connection}
    node.members.listeners = others | dict.fromkeys(names, connection)
    if node.members.listeners != old and not node.members.is_stopping:
        node.announce(now.wall_ms)


@control_operation(writes=NOTHING)
def cancel(context: Context, *, stream: Any = None) -> Cancellation:
    """End a stream, or a request that waits."""
    return Cancellation(stream)


# --- its log: a reader of the last lines with a cursor, and no queue ---
#
# A cursor is `<run of the daemon>.<number of the next line>`. A cursor of another run is answered
# with all lines of this run that are still in memory; `missed` counts the others.

LINES_MAX = 500  # in one part of the stream
ROWS_CHARS = 128 << 10  # of messages in one part of the stream


class LogStream(Stream):
    """New lines of `level` or above, from the cursor `after` on. "" means from now on."""

    events = (Event.LOGGED,)
    is_finished_at_stop = True  # the last lines say why the daemon stops

    def __init__(self, ring: LogRing, run: str, level: str, after: str) -> None:
        """Start after `after`. Raises UsageError if it is not a valid cursor."""
        cursor_run, _, digits = (after or f"{run}.{ring.end}").partition(".")
        if not (digits.isascii() and digits.isdecimal() and len(digits) < 20):
            raise UsageError(f"invalid log cursor {after!r:.60}", hint="scuttled logs --follow")
        self._lines = ring
        self._run = run
        self._levels = _levels_from(level)
        self._next = int(digits) if cursor_run == run else 0
        # Lines that were dropped from the log before this stream read them. The next row reports
        # their number.
        self._missed = 0

    def has_unread(self, now: Instant) -> bool:
        return self._lines.end > self._next

    def part(self, now: Instant) -> Part:
        """Return the next lines. The part is empty if all new lines are below the level."""
        rows: list[LogRow] = []
        chars = 0
        for line in self._lines.since(self._next):
            if len(rows) >= LINES_MAX or chars >= ROWS_CHARS:
                break
            self._missed += line.number - self._next
            self._next = line.number + 1
            if line.level in self._levels:
                rows.append(_log_row(line, self._run, self._missed))
                self._missed = 0
                chars += len(line.message)
        return Part(rows)


def last_rows(ring: LogRing, run: str, level: str, limit: int) -> tuple[list[LogRow], str]:
    """Return the last `limit` lines of `level` or above, and a cursor after the whole log."""
    lines = ring.since(0)
    levels = _levels_from(level)
    rows = [_log_row(line, run, 0) for line in lines if line.level in levels]
    end = lines[-1].number + 1 if lines else 0
    return rows[max(0, len(rows) - limit) :], f"{run}.{end}"


def _levels_from(level: str) -> Iterable[str]:
    """Return `level` and all levels above it."""
    return LOG_LEVELS[LOG_LEVELS.index(level) :]


def _log_row(line: KeptLine, run: str, missed: int) -> LogRow:
    """Return the row of a line. `missed` is the number of dropped lines before it."""
    cursor = f"{run}.{line.number + 1}"
    return LogRow(cursor, line.time_ms, line.level, line.logger, line.message, missed)


DEFAULT_LINES = 100  # of `log_lines`

LogLevel = Annotated[str, one_of(LOG_LEVELS)]  # this level and above


@control_operation(writes=NOTHING)
def log_lines(context: Context, *, level: LogLevel = "debug", last: int = DEFAULT_LINES) -> Answer:
    """Return the last lines of the daemon's log."""
    daemon = context.daemon
    run = context.node.settings.incarnation.hex()
    rows, cursor = last_rows(daemon.log, run, level, last)
    return Answer({"lines": rows, "cursor": cursor, "level": daemon.log_level()})


@control_operation(writes=NOTHING)
def log_follow(context: Context, *, level: LogLevel = "debug", after: str = "") -> LogStream:
    """Stream lines of the daemon's log as they are written."""
    run = context.node.settings.incarnation.hex()
    return LogStream(context.daemon.log, run, level, after)


@control_operation(writes=DAEMON)
def log_level(context: Context, *, level: LogLevel) -> Answer:
    """Set the log level until the next reload. Return the old and the new one."""
    old = context.daemon.log_level()
    context.daemon.set_log_level(level)
    return Answer({"old": old, "new": level})
