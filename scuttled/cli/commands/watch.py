"""`scuttled watch` and `scuttled on`: write a line, or run a command, for each change or event."""

import time
from contextlib import suppress
from functools import partial
from typing import Any

from scuttled.api.json_form import CHANGES, change_fields, reason, revision
from scuttled.api.patterns import is_pattern, unescaped
from scuttled.api.rows import ChangeRow
from scuttled.api.watching import WatchPosition
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import NO_RECONNECT, POSITIVE, argument, command, option, seconds
from scuttled.errors import Refused, ScuttledError, UsageError
from scuttled.tools.model_keys import find_similar
from scuttled.tools.watch.cursor_file import CursorFile, CursorText
from scuttled.tools.watch.follower import Follower, Limits, UserCommand
from scuttled.util.formatting import clock_time, escape

_SUGGESTIONS_MAX = 10  # keys that are checked for typos; each missing one costs a scan of the model


def _stream_options(noun: str, cursor_file_help: str) -> dict[str, Any]:
    """Return the options of a command that follows a stream.

    `noun` is what their help texts call an item of the stream.
    """
    return {
        "number": option("-n N", f"Exit after N {noun}s.", POSITIVE),
        "once": option("--once", f"Exit after one {noun}, with the exit code of CMD."),
        "for_s": option("--for D", f"Exit after this time; with 75 if no {noun} came.", seconds),
        "after": option("--after CURSOR", "Resume after this cursor, as printed by -j."),
        "cursor_file": option("--cursor-file F", cursor_file_help, complete="files"),
        "command_s": option(
            "--command-timeout D", "Time limit for each run of CMD; 0 is none [1d].", seconds
        ),
        "no_reconnect": NO_RECONNECT,
    }


@command(
    "watch",
    dashes=1,
    runs_command=True,
    no_batch="it runs until it is stopped",
    options=_stream_options("change", "Resume where the last run ended, as saved in F."),
)
def watch(
    invocation: Invocation,
    patterns: tuple[str, ...] = argument("[PATTERN...]", blank=True, complete="patterns"),
    snapshot: bool = option("--snapshot", "Start with the current keys and a line `live`."),
    from_now: bool = option("--from-now", "Skip older changes that arrive from other nodes."),
    all_models: bool = option("--all-models", "Watch all models except system models."),
    **options: Any,
) -> None:
    r"""Print changes on all nodes as they happen.

    Shows all keys, or those that match a PATTERN. A PATTERN that ends in / is a prefix, one with *
    or ? is a glob (quote it), and any other is a single key. A backslash makes one of * ? / \ = -
    literal: 'a\*b' and 'dir\/' are single keys.

    In a pipe: lines of OP KEY VALUE REV NODE TIME_MS (with --all-models also MODEL), separated by
    tabs. A watch that cannot resume from its cursor prints `reset`, the current keys, and then
    `live`, so gaps never go unnoticed.

    If the daemon stops, the watch waits for it and resumes where it was. A cursor stays valid
    across restarts and on other nodes of the cluster, but values that were overwritten meanwhile
    may be skipped. On the node that issued it, no change is repeated.

    With -- CMD it runs CMD for each change, one at a time, with the value on standard input and
    SCUTTLED_OP, _KEY, _NODE, _REV, _MODEL and _ATTEMPT in the environment. After a `reset`, CMD
    gets a `del` for each key that is gone. If CMD fails, the change counts as handled. The daemon
    logs the failure, and `status` shows it until a run succeeds or the watch ends. With
    --cursor-file, a command that was interrupted runs again at the next start, after its first run
    has ended: 3 times in all at most, counted in SCUTTLED_ATTEMPT.

    Examples:
        scuttled watch
        scuttled watch svc/ 'db/*'
        scuttled watch --snapshot -j
        scuttled watch svc/web --once --for 30s
        scuttled watch --cursor-file ~/seen.cursor >> changes.tsv
        scuttled watch svc/ -- sh -c 'echo "$SCUTTLED_OP $SCUTTLED_KEY: $(cat)"'
    """
    if snapshot and from_now:
        raise UsageError("--snapshot and --from-now cannot be used together")
    keys = [] if all_models else [each for each in patterns if each and not is_pattern(each)]
    follower = _follower(invocation, " ".join(["watch", *patterns]), options, all_models)
    follower.follow_changes(
        "" if all_models else invocation.model,
        patterns,
        after=options["after"],
        snapshot=snapshot,
        from_now=from_now,
        on_start=partial(_suggest_similar_keys, invocation, keys) if keys else None,
    )


def _suggest_similar_keys(invocation: Invocation, keys: list[str]) -> None:
    """Suggest an alternative for each pattern that is a single key and does not exist."""
    # On a separate connection, so that an error here does not end the stream.
    with suppress(ScuttledError), invocation.connect() as client:
        for key in keys[:_SUGGESTIONS_MAX]:
            try:
                client.request("get", model=invocation.model, key=unescaped(key))
            except Refused:
                message, suggestion = find_similar(client, invocation.model, key)
                if message:
                    message = f"no key {key!r} in model {invocation.model} yet, but {message}"
                    invocation.advise(message, invocation.command_replacing(key, suggestion))


@command(
    "on",
    dashes=1,
    runs_command=True,
    no_batch="it runs until it is stopped",
    options=_stream_options("event", "Receive every event once; the position is saved in F."),
)
def on(
    invocation: Invocation,
    names: tuple[str, ...] = argument("[NAME...]", complete="event_patterns"),
    everything: bool = option("--all", "Start with all past events."),
    from_now: bool = option("--from-now", "Skip past events if the cursor file is new."),
    orders: bool = option("--orders", "Run CMD for orders of `scuttled run`, not for events."),
    signers: str | None = option("--signers FILE", "Take only orders signed by these SSH keys."),
    restart_s: float | None = option(
        "--restart-within D", "The CMD of an order may restart its listener or machine.", seconds
    ),
    shares_output: bool = option(
        "--share-output", "Also publish the output of orders that are ok."
    ),
    **options: Any,
) -> None:
    r"""Print new events with these NAMEs, or all.

    A NAME is a single event, never a pattern. A backslash before * ? / \ = or - is removed: '\--x'
    is the event --x.

    With --cursor-file it receives each event once, even if it was emitted while `on` was not
    running, or before its first run. The file may be moved to another node, or to a cluster that
    was restored from an export. In a pipe: lines of `event` NAME PAYLOAD REV NODE TIME_MS,
    separated by tabs. If the daemon restarts, `on` waits for it, and no event is lost or repeated.
    With -- CMD it runs CMD for each event, one at a time, with the payload on standard input and
    the name in SCUTTLED_KEY.

    A command that fails is not repeated. The daemon logs the failure, and `status` shows it until a
    run succeeds or `on` ends. With --cursor-file, a command that was interrupted runs again at the
    next start, after its first run has ended: 3 times in all at most, counted in SCUTTLED_ATTEMPT.

    With --from-now, or without --cursor-file on a node that is new to its cluster, it skips older
    events even if the node receives them later. If the cursor file is empty, --from-now skips the
    events that are older than the file.

    With --orders, CMD runs once for each order of `scuttled run NAME`, which gets its result. The
    cursor file makes a new listener wait for an interrupted CMD. Only with --restart-within, a
    listener that is back within D then runs CMD again.

    Examples:
        scuttled on deployed
        scuttled on deployed backup -j
        scuttled on --all
        scuttled on backup --once --for 1h
        scuttled on deployed --cursor-file ~/on.cursor -- sh -c 'restart-web "$(cat)"'
    """
    after, path = options["after"], options["cursor_file"]
    if orders:
        if everything or from_now or after is not None:
            raise UsageError("--orders cannot be used with --all, --after or --from-now")
        from scuttled.cli.commands.run.listen import OrderOptions, take_orders  # slow to import

        of_orders = OrderOptions(signers, restart_s, shares_output)
        take_orders(invocation, names, of_orders, CursorFile(path).beside, options)
        return
    if signers is not None:
        raise UsageError("--signers needs --orders: events are not signed")
    if restart_s is not None or shares_output:
        raise UsageError("--restart-within and --share-output need --orders")
    if sum([everything, after is not None, path is not None]) > 1:
        raise UsageError("--all, --after and --cursor-file cannot be used together")
    _follower(invocation, " ".join(["on", *names]), options).follow_events(
        invocation.events_model,
        [unescaped(name) for name in names],
        after="" if everything else after,
        from_now=from_now,
    )


def _follower(
    invocation: Invocation, name: str, options: dict[str, Any], shows_model: bool = False
) -> Follower:
    """Return the follower for the values of `_stream_options`. `status` calls it `name`."""
    limits = Limits(
        count=options["number"],
        once=options["once"],
        for_s=options["for_s"],
        reconnect=not options["no_reconnect"],
    )
    cursor_file = CursorFile(options["cursor_file"])
    if not invocation.argv:
        return Follower(invocation, _Lines(invocation, shows_model).format, limits, cursor_file)
    user_command = UserCommand(
        argv=invocation.argv,
        name=name,
        limit_s=options["command_s"],
        variables=invocation.variables_for_handler,
        emit=invocation.emit_report,
    )
    return Follower(invocation, user_command, limits, cursor_file)


# --- lines ---

# SGR parameters of the colour of each operation.
_STYLES = {"set": "32", "del": "31", "expire": "33", "event": "36", "reset": "35", "live": "2"}

# A JSON line omits a longer clock (about 180 sources). A cursor file always has the clock.
_CLOCK_CHARS_MAX = 8192
_VALUE_WIDTH_MIN = 20  # in columns, however long the key is


class _Lines:
    """Formats the rows of a stream. With `shows_model`, lines name the model of a change."""

    def __init__(self, invocation: Invocation, shows_model: bool) -> None:
        self._invocation = invocation
        self._form = invocation.form
        self._shows_model = shows_model
        self._cursor_text = CursorText(_CLOCK_CHARS_MAX)

    def format(self, row: ChangeRow, position: WatchPosition) -> str:
        if self._form == "json":
            return output.json_line(change_fields(row, self._cursor_text.of(position)))
        if self._form == "table":
            return self._format_for_terminal(row)
        if row.op in CHANGES:
            node, _ = revision(row.rev)
            columns = [row.op, row.key, row.value, row.rev, node, row.time_ms]
        else:
            columns = [row.op, None, reason(row) if row.op == "reset" else None, None, None, None]
        return output.plain_line([*columns, row.model] if self._shows_model else columns)

    def _format_for_terminal(self, row: ChangeRow) -> str:
        """Return the line for people: `10:02:11.120 set svc/web = 10.0.0.9:80  web1`.

        The value is cut so that the line fits the terminal.
        """
        op = row.op
        painted_op = self._invocation.paint(op, _STYLES.get(op, ""))
        if op not in CHANGES:
            detail = f": {escape(reason(row))}" if op == "reset" else ""
            return f"{clock_time(int(time.time() * 1000))} {painted_op}{detail}\n"
        prefix = f"{clock_time(row.time_ms or 0)} {op} {escape(row.key)}"
        node, _ = revision(row.rev)
        suffix = f"  {escape(self._invocation.label(row.name, node))}"
        if self._shows_model:
            suffix += f"  {escape(row.model)}"
        if row.kind != "deleted":
            used = output.display_width(prefix + suffix) + len(" = ")
            width = max((output.width() or 1 << 30) - used, _VALUE_WIDTH_MIN)
            # Only what can fit is escaped: a character has at most 4 bytes.
            prefix += " = " + output.cut(escape((row.value or b"")[: 4 * width]), width)
        return prefix.replace(f" {op} ", f" {painted_op} ", 1) + suffix + "\n"
