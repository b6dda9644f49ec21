"""`scuttled status`, and small commands for the same daemon: `reload`, `leave` and `version`."""

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any, cast

from scuttled.api.limits import SKEW_MS
from scuttled.api.status import PeerRow, ProblemRow, StatusFields
from scuttled.cli import output
from scuttled.cli.commands.cluster import merged, show_peers
from scuttled.cli.context import Invocation, with_program_path
from scuttled.cli.declaration import command, option
from scuttled.errors import Exit, NotPermitted, Refused, TimedOut, Unavailable
from scuttled.util.address import is_loopback
from scuttled.util.strict_json import dump_json
from scuttled.util.units import counted, format_bytes, format_duration
from scuttled.version import __version__

_ABSENT_MAX = 20  # members that are not up, in the table
_HAND_OVER_S = 30.0  # for `leave`, unless --timeout is given
_LEAVE_MARGIN_S = 15.0  # for the daemon to end its rules, and to count what is left


@command("status")
def status(
    invocation: Invocation, check: bool = option("--check", "Exit with 1 if something is wrong.")
) -> None:
    """Show problems, node, links, rates and storage.

    The first line is the most important problem, or else how many machines are up. The table has
    the peers of this node, and the members that are not up. -q shows nothing, for use with --check.
    In a pipe: lines of FIELD VALUE.

    Examples:
        scuttled status
        scuttled status --check -q || echo degraded
        scuttled status -j
    """
    answer = cast(StatusFields, invocation.request("status"))
    if invocation.json:
        output.emit(answer)
    elif invocation.quiet:
        pass
    elif invocation.form == "plain":
        for name, value in answer.items():
            is_json = isinstance(value, dict | list | bool)  # stays JSON
            output.write(output.plain_line([name, dump_json(value) if is_json else value]))
    else:
        output.line(headline(answer))
        _write_rows(problem_rows(answer, invocation.with_options))
        output.line(node_line(answer))
        _write_rows(detail_rows(answer))
        if answer["links"]:
            output.write("\n")
            show_peers(invocation, machine_rows(answer))
        # Older daemons do not list the members that are not up.
        more = answer["members"] - answer["members_up"] - _ABSENT_MAX if "absent" in answer else 0
        if more > 0:
            output.line(f"and {more:,} more that are not up: scuttled members")
    if check and not answer["healthy"]:
        if invocation.quiet:
            raise Exit(Refused.code)
        summary = [answer["summary"]] if "summary" in answer else []  # older daemons have none
        # If a machine is silent, the summary has the same text as that problem.
        problems = "; ".join(dict.fromkeys([*summary, *answer["problems"]]))
        hints = [problem["hint"] for problem in diagnoses(answer) if problem["hint"]]
        message = problems or "the daemon gave no reason"
        raise Refused(f"{_label(answer)} is degraded: {message}", hint=hints[0] if hints else "")


def _write_rows(rows: Iterable[tuple[str, str]]) -> None:
    for label, message in rows:
        output.write(output.hanging(f"{label:<9}", message, 9))


def machine_rows(status: StatusFields) -> list[PeerRow]:
    """Return the rows of `peers`, and of the members that are not up, each machine once."""
    rows = list(status["links"])
    for member in status.get("absent", [])[:_ABSENT_MAX]:  # older daemons do not list them
        # Only the address is known of a peer that has not answered since the daemon started.
        dialled = [
            index
            for index, row in enumerate(rows)
            if row["node"] == member["node"]
            or (not row["node"] and row["address"] in member["addresses"])
        ]
        for index in dialled:
            rows[index] = merged(member, rows[index])
        if not dialled:
            rows.append(merged(member, {"address": next(iter(member["addresses"]), "")}))
    return rows


def _label(status: StatusFields) -> str:
    return status["name"] or status["node"]


def headline(status: StatusFields) -> str:
    """Return the most important problem and its cause, or else how many machines are up."""
    if "headline" in status:
        return status["headline"]
    # Older daemons have none, and the oldest have no summary.
    peers = f"{status['peers_up']} of {status['peers_configured']} peers up"
    return next(iter(status["problems"]), status.get("summary", peers))


def node_line(status: StatusFields) -> str:
    """Return the state of this node, and how many machines are up unless the headline has that."""
    parts = ["healthy" if status["healthy"] else "degraded"]
    if not status.get("caught_up", True):
        parts.append("not caught up")
    if status["problems"]:
        parts.append(counted(len(status["problems"]), "problem"))
    machines = status.get("summary", "").partition(";")[0]
    if not headline(status).startswith(machines):
        parts.append(machines)
    return f"{_label(status)} ({status['node']})  {', '.join(parts)}"


def transfer_line(status: StatusFields) -> str:
    """Return how far the catch-ups of this node and of its peers have come, or "" without any."""
    if (transfer := status.get("transfer")) is None:  # older daemons do not report it
        return ""
    parts = []
    if transfer["to_receive"]:
        total = transfer["here"] + transfer["to_receive"]
        share = f"{transfer['here'] * 100 // total} %"
        parts.append(f"{transfer['here']:,} of about {total:,} updates are here ({share})")
    if transfer["to_send"]:
        parts.append(f"{counted(transfer['to_send'], 'update')} to send")
    return "; ".join(parts)


def facts_line(status: StatusFields) -> str:
    """Return the numbers of members and keys, and the uptime."""
    up = format_duration(status["uptime_s"])
    return f"members {status['members']:,}  keys {status['keys']:,}  up {up}"


def diagnoses(status: StatusFields) -> list[ProblemRow]:
    """Return the problems. Older daemons have only their texts."""
    bare = (ProblemRow(code="", words=text, hint="", about="") for text in status["problems"])
    return status.get("diagnoses") or list(bare)


def problem_rows(
    status: StatusFields, with_options: Callable[[str], str]
) -> Iterator[tuple[str, str]]:
    """Yield the labels and texts that follow the headline: its hint, and the other problems."""
    for number, problem in enumerate(diagnoses(status)):
        if number:
            yield "problem", problem["words"]
        if problem["hint"]:
            yield "  hint", with_program_path(with_options(problem["hint"]))


def detail_rows(status: StatusFields) -> Iterator[tuple[str, str]]:
    """Yield the labels and texts between the line of the node and the table of links."""
    process = f"up {format_duration(status['uptime_s'])}  pid {status['pid']}"
    yield "node", f"{process}  scuttled {status['version']}  cluster {status['cluster']}"
    yield "listen", _listen_text(status)
    if dns := status.get("dns"):
        yield "dns", " ".join(dns)
    yield "control", status["control"]
    counts = f"models {len(status['models'])}  keys {status['keys']:,}"
    memory = "-" if status["rss_bytes"] is None else format_bytes(status["rss_bytes"])
    yield "state", f"{counts}  size {format_bytes(status['bytes'])}  memory {memory}"
    if not status.get("caught_up", True):
        missing = f"not caught up since the start: {status['catch_up']['missing']}"
        yield status.get("standing", "behind"), missing
    elif transfer := transfer_line(status):
        yield "transfer", transfer

    # How many deleted and expired keys are remembered, and for which members.
    deleted = status["deleted"]
    members = f"{status['members']:,}  deletions {deleted['count']:,}"
    if deleted["count"]:
        members += f", oldest {format_duration(deleted['oldest_ms'] / 1000)}"
    if deleted["held_up_by"]:
        members += f", not yet seen by {', '.join(deleted['held_up_by'])}"
    yield "members", members

    if count := status.get("links_in_the_clear", 0):
        links = "1 link is" if count == 1 else f"{count} links are"
        yield "clear", f"{links} not encrypted: anyone on the network can read them"
    yield "gossip", f"in {status['rate_in']:.1f} updates/s  out {status['rate_out']:.1f} updates/s"
    received, sent = format_bytes(status["bytes_in"]), format_bytes(status["bytes_out"])
    updates = f"in {counted(status['updates_in'], 'update')} ({received})"
    yield "total", f"{updates}  out {counted(status['updates_out'], 'update')} ({sent})"

    yield from _flow_rows(status)

    if status["data"]:
        storage = status["storage"]
        message = f"{status['data']}  {format_bytes(storage['bytes'] or 0)}  sync {status['sync']}"
        message += f"  unsaved {storage['unsaved']:,}"
        if fault := storage.get("failing"):
            message += f"  failing: {fault}"
        yield "storage", message
    else:
        yield "storage", "memory only: everything is lost when the daemon stops"
    yield from _incident_rows(status)


def _listen_text(status: StatusFields) -> str:
    listen = status["listen"] or "-"
    if status["advertise"] not in ("", listen):
        listen += f" as {status['advertise']}"
    elif "seen_as" in status and not status["advertise"] and status["peers_up"]:
        # Peers on this machine confirm no address, even those that have dialled it.
        if not status["seen_as"] or not all(map(is_loopback, status["seen_as"])):
            listen += " (no peer is known to reach it)"
    return listen


def _flow_rows(status: StatusFields) -> Iterator[tuple[str, str]]:
    """Yield the limits of flow control and their reasons, or one line if there is no limit."""
    flows = status.get("flow", [])
    limited = [flow for flow in flows if flow["allowed_per_s"] is not None]
    for flow in limited:
        wanted, allowed = f"{flow['wanted_per_s']:,.1f}", f"{flow['allowed_per_s']:,.1f}"
        effect = f"{flow['held']} held back" if flow["enforced"] else "not enforced"
        message = f"{flow['type']}: writers want {wanted} updates/s, allowed {allowed}, {effect}"
        yield "flow", f"{message}: {flow['why']}"
    if flows and not limited:
        total = sum(flow["wanted_per_s"] for flow in flows)
        yield "flow", f"writers want {total:,.1f} updates/s, no limit"


def _incident_rows(status: StatusFields) -> Iterator[tuple[str, str]]:
    """Yield the rows that a daemon has only if something unusual has happened."""
    if abs(status["skew_ms"] or 0) >= SKEW_MS or status["future"]:
        skew = format_duration(abs(status["skew_ms"] or 0) / 1000)
        refused = f"{counted(status['future'], 'update')} from the future rejected"
        yield "clock", f"differs from a peer by {skew}, {refused}"
    if rejected := status.get("doubted"):
        causes = ", ".join(f"{count:,} {cause}" for cause, count in sorted(rejected.items()))
        yield "trust", f"updates rejected: {causes}"
    reload = status.get("reload") or {"refused": "", "waiting": []}
    if reload["refused"]:
        yield "reload", f"rejected: {reload['refused']}"
    changes = [f"{row['setting']} {row['old']} -> {row['new']}" for row in reload["waiting"]]
    if changes:
        yield "reload", f"pending restart: {', '.join(changes)}"
    now_ms = int(time.time() * 1000)
    reports = [("reset", status["resets"]), ("clock", status.get("taken_back", []))]
    for label, events in (*reports, ("check", status.get("differences", []))):
        for event in events:
            age = format_duration(max(now_ms - event["at_ms"], 0) / 1000)
            yield label, f"{age} ago: {event['words']}"


@command("reload")
def reload(invocation: Invocation) -> None:
    """Reload the configuration, and apply what can change.

    Lists each setting that has changed: applied, or needs restart (then the exit code is 1). If the
    file is invalid, nothing changes and the exit code is 78. Options and variables that the daemon
    was started with still override the file. SIGHUP does the same, and logs the result. In a pipe:
    lines of SETTING RESULT OLD NEW.

    Examples:
        scuttled config check && scuttled reload
        scuttled reload || echo 'a restart is needed, or the file is bad'
    """
    changes = invocation.request("reload")["changes"]
    if changes:
        change = {"CHANGE": lambda change: f"{change['old']} -> {change['new']}"}
        invocation.show(
            changes,
            {"SETTING": "setting", "RESULT": "result", **change},
            "setting result old new",
            styles={"applied": "32", "needs restart": "33"},
        )
        output.flush()
    else:
        invocation.done("nothing has changed", result="unchanged")
    pending = [change["setting"] for change in changes if change["result"] == "needs restart"]
    if pending:
        raise Refused(f"not applied until the daemon restarts: {', '.join(pending)}")


@command("leave")
def leave(invocation: Invocation) -> None:
    """Stop this daemon; it stays a member, with its data. Its peers are notified.

    First waits until a linked peer has the writes of this node, at most for --timeout (30s). If
    some are still only here, it warns and stops all the same; -j then has their number, as
    "unshared".

    Examples:
        scuttled leave
    """
    wait_s = invocation.wait_s(_HAND_OVER_S)
    wait_ms = max(round(wait_s * 1000), 1)
    with invocation.connect() as client:
        left = client.request("leave", wait_s=wait_s + _LEAVE_MARGIN_S, wait_ms=wait_ms)
    invocation.done(f"notified {counted(left['peers'], 'peer')}; the daemon is stopping", **left)
    if warning := left.get("warning"):
        output.say(f"scuttled: warning: {warning}")


@command("version")
def version(invocation: Invocation) -> None:
    """Show the version of this program, and of a running daemon.

    Examples:
        scuttled version
        scuttled version -j
    """
    daemon: dict[str, Any] = {}
    reason = ""
    try:
        with invocation.connect() as client:
            daemon = client.hello()
    except (Unavailable, NotPermitted, TimedOut) as error:
        reason = error.message
    daemon_version = daemon.get("version")
    if invocation.json:
        import platform

        names = ("protocol", "node", "name", "cluster")
        details = {name: daemon.get(name) for name in names} if daemon else {"reason": reason}
        python = platform.python_version()
        output.emit({"client": __version__, "python": python, "daemon": daemon_version, **details})
        return
    where = f"on {daemon.get('name') or daemon.get('node')}, cluster {daemon.get('cluster')}"
    invocation.show_one(f"client  {__version__}", ["client", __version__], {})
    message = f"daemon  {daemon_version}  {where}" if daemon else f"daemon  {reason}"
    invocation.show_one(message, ["daemon", daemon_version], {})
