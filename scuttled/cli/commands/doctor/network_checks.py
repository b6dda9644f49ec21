"""Checks of `scuttled doctor` that dial: names, peers, and the port where this node listens.

A look-up hangs if the name server is dead, and a dial hangs if a firewall drops it. So they run in
parallel with one deadline, and a timeout is reported as a finding.
"""

import errno
import os
import re
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from shlex import quote
from threading import Thread
from typing import Any, NamedTuple, TypeVar

from scuttled.api.status import PeerRow, PeerState
from scuttled.cli.commands.doctor.machine_checks import (
    CheckContext,
    Symptom,
    as_root,
    command_of,
    other_socket_hint,
)
from scuttled.client.last_start import listen_command
from scuttled.core.membership.addresses import is_for_others
from scuttled.errors import ScuttledError, TimedOut, Unavailable
from scuttled.storage.directory import read_peers
from scuttled.system.children import output_of
from scuttled.util.address import Address, for_all_machines, is_loopback, parse_address
from scuttled.util.units import format_names, natural_key

T = TypeVar("T")
R = TypeVar("R")


def in_parallel(function: Callable[[T], R], items: Iterable[T], within_s: float) -> dict[T, R]:
    """Call `function` for each item of `items` in parallel, and return the answers by item.

    Items without an answer after `within_s` seconds are missing. Their threads cannot be stopped,
    as a name lookup cannot be cancelled; they are daemon threads, and end with the process.
    """
    results: dict[T, R] = {}

    def run(item: T) -> None:
        results[item] = function(item)

    threads = [Thread(target=run, args=(item,), daemon=True) for item in dict.fromkeys(items)]
    for thread in threads:
        thread.start()
    deadline_s = time.monotonic() + within_s
    for thread in threads:
        thread.join(max(deadline_s - time.monotonic(), 0))
    return results.copy()


# --- dialling ---

LOOK_UP_S = 4.0  # for all names together; a resolver tries its second server after 5 s
DIAL_S = 3.0  # for a port to answer
PING_S = 1.0  # for a ping after that, which tells a firewall from a machine that is off


class Attempt(NamedTuple):
    """Result of dialling one address.

    The outcome is one of OUTCOMES; or "unnamed" if no name server answered, "unknown" if the name
    does not exist.
    """

    outcome: str
    text: str = ""


# The most informative outcome comes first, and is reported for a name with several addresses: one
# address that answers is enough, and a missing IPv6 route says least. "dropped" means that the port
# is silent, but the machine answers ping.
OUTCOMES = ("ok", "refused", "dropped", "silent", "failed", "unreachable")
SILENT = f"no answer within {DIAL_S:.0f} s"

Endpoint = tuple[int, Any]  # address family of a socket, and its address


def dial_all(texts: Iterable[str]) -> dict[str, Attempt]:
    """Dial all addresses in parallel."""
    addresses = {text: parse_address(text) for text in texts}
    resolved = in_parallel(_look_up, addresses.values(), LOOK_UP_S)
    endpoints = [end for result in resolved.values() if isinstance(result, list) for end in result]
    dialled = in_parallel(_dial, endpoints, DIAL_S + PING_S + 1)
    outcomes = {}
    for text, address in addresses.items():
        result = resolved.get(address, Attempt("unnamed", f"no answer within {LOOK_UP_S:.0f} s"))
        if isinstance(result, list):
            attempts = [dialled.get(end, Attempt("silent", SILENT)) for end in result]
            result = min(attempts, key=lambda attempt: OUTCOMES.index(attempt.outcome))
        outcomes[text] = result
    return outcomes


def _look_up(address: Address) -> list[Endpoint] | Attempt:
    """Resolve a host name to all its addresses, or return why that failed."""
    if address.host.startswith("unix:"):
        return [(socket.AF_UNIX, address.host.removeprefix("unix:"))]
    try:
        infos = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        no_answer = error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL)
        return Attempt("unnamed" if no_answer else "unknown", error.strerror or str(error))
    except UnicodeError:
        return Attempt("unknown", "invalid host name")
    return [(family, sockaddr) for family, *_, sockaddr in infos]


def _dial(endpoint: Endpoint) -> Attempt:
    """Connect to a socket, and close the connection again."""
    family, sockaddr = endpoint
    try:
        with socket.socket(family) as stream:
            stream.settimeout(DIAL_S)
            stream.connect(sockaddr)
    except ConnectionRefusedError:
        return Attempt("refused", "connection refused: no program listens on this port")
    except TimeoutError:
        ping = ["ping", "-n", "-c", "1", "-W", f"{PING_S:.0f}", sockaddr[0]]
        if output_of(ping, PING_S + 1) is not None:
            message = f"{SILENT}, but the machine answers ping: a firewall blocks the port"
            return Attempt("dropped", message)
        return Attempt("silent", f"{SILENT}: the machine is off, or a firewall blocks the port")
    except OSError as error:
        is_unreachable = error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
        message = error.strerror or str(error)
        return Attempt("unreachable" if is_unreachable else "failed", message)
    return Attempt("ok")


def open_port_hint(port: int) -> str:
    """Return the command that opens a port in the firewall of the machine it runs on."""
    return f"sudo ufw allow {port}/tcp || sudo firewall-cmd --add-port={port}/tcp"


# --- peers ---

UNLINKED = (PeerState.CONNECTING, PeerState.REFUSED, PeerState.DOWN, PeerState.NEVER)
RESOLV_CONF = Path("/etc/resolv.conf")
PEERS_MAX = 512  # further peers are not checked


def peers(context: CheckContext) -> Iterator[Symptom]:
    """Check that each peer is linked, or else that its name resolves and its port answers."""
    rows = [] if context.only_peer else context.peers
    up = [row["name"] or row["address"] for row in rows if row["state"] == PeerState.UP]
    if up:
        yield Symptom("peers", "ok", f"linked with {format_names(sorted(up, key=natural_key))}")

    # Find the configured peers that should be linked. One that was shut down on purpose is not
    # among the problems of the daemon.
    troubled = {problem["about"] for problem in context.status.get("diagnoses", ())}
    unlinked = {}
    for row in rows:
        address, configured = row["address"], row["configured"]
        # The daemon may use any of these names for a peer in its problems (gossip/targets).
        has_problem = not troubled.isdisjoint((address, configured, f"{address} ({configured})"))
        if configured and row["state"] in UNLINKED and has_problem:
            unlinked[address or configured] = row

    if context.only_peer:
        texts = [context.only_peer]
    elif context.is_up:
        texts = [*unlinked]
    else:  # those that a daemon would dial: the configured and the saved ones
        texts = [*context.config.peers] if context.config else []
        if "peers" in context.unknown:
            texts = []
            yield context.not_checked("peers", "the list of peers", "SCUTTLED_PEERS=HOST")
        texts += _saved_peers(context)

    dialled = dial_all(dict.fromkeys(texts[:PEERS_MAX]))
    unresolved = [text for text, attempt in dialled.items() if attempt.outcome == "unnamed"]
    if unresolved:
        yield _diagnose_dns(unresolved)
    for text, attempt in dialled.items():
        if attempt.outcome != "unnamed":
            yield diagnose_peer(text, attempt, unlinked.get(text))


def _saved_peers(context: CheckContext) -> list[str]:
    texts = []
    saved: list[str] = []
    with suppress(ScuttledError):
        saved = read_peers(context.config.data) if context.config and context.data else []
    for text in saved:
        with suppress(ScuttledError):  # people may edit the file; a daemon ignores such lines
            parse_address(text)
            texts.append(text)

    return texts


def diagnose_peer(text: str, attempt: Attempt, row: PeerRow | None = None) -> Symptom:
    """Return the finding for a peer that was dialled.

    `row` is what the daemon reports about a peer that should be linked, and is not.
    """
    host, port = parse_address(text)
    ssh = "" if is_loopback(host) else f"ssh {quote(host)} "
    who_listens = f"sudo ss -ltnp 'sport = :{port}'"
    if attempt.outcome == "ok":
        if row is None:
            return Symptom("peer", "ok", f"{text} accepts connections")
        if row["reason"] and row["state"] != PeerState.CONNECTING:
            message = f"{text} answers, but is not linked: {row['reason']}"
            return Symptom("peer", "fail", message, row["hint"] or "scuttled status")
        return Symptom("peer", "warn", f"{text} answers, but is not linked yet", "scuttled peers")
    hints = {
        "unknown": f"getent hosts {quote(host)} || scuttled config show --origin",
        "unreachable": "ip -brief address; ip route; ip -6 route",
        "dropped": ssh + quote(open_port_hint(port)) if ssh else open_port_hint(port),
        "silent": f"{ssh}uptime" if ssh else who_listens,
    }
    default_hint = f"{ssh}scuttled doctor" if ssh else who_listens
    if host.startswith("unix:"):
        default_hint = f"ls -l {quote(host.removeprefix('unix:'))}"
    hint = hints.get(attempt.outcome, default_hint)
    return Symptom("peer", "fail", f"{text}: {attempt.text}", hint)


def _diagnose_dns(texts: Iterable[str]) -> Symptom:
    """Return one finding for all names that no name server answered, since the cause is shared."""
    hosts = list(dict.fromkeys(parse_address(text).host for text in texts))
    servers = []
    with suppress(OSError):
        servers = re.findall(
            r"(?m)^\s*nameserver\s+(\S+)", RESOLV_CONF.read_text("utf-8", "replace")
        )
    reason = f"no server in {RESOLV_CONF}"
    hint = f"cat {RESOLV_CONF}"
    if servers:
        reason = f"no answer from name server {', '.join(servers)}"
        # A server on this machine forwards to others, which resolvectl shows.
        is_local = is_loopback(servers[0])
        hint = "resolvectl status" if is_local else f"ping -c 3 {quote(servers[0])}"
    message = f"can't resolve {format_names(hosts)}: {reason}; entries in /etc/hosts also work"
    return Symptom("dns", "fail", message, hint)


# --- the port where this node listens ---

# How this machine reaches a daemon that listens on all addresses.
LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104


def listener(context: CheckContext) -> Iterator[Symptom]:
    """Check that the daemon answers at its addresses. Without a daemon, check its port is free."""
    if context.is_up:
        yield from _check_listening(context)
        return
    # Where systemd holds the control socket, a daemon that can't start looks like one that hangs.
    may_hang = isinstance(context.no_daemon, TimedOut)
    if context.config is None or not (may_hang or isinstance(context.no_daemon, Unavailable)):
        return
    if "listen" in context.unknown:
        yield context.not_checked("listen", "the gossip address", "SCUTTLED_LISTEN=ADDR")
        return
    listen = context.config.listen
    address = parse_address(listen)
    if not address.port or address.host.startswith("unix:"):
        return
    error_number = in_parallel(_bind, [address], LOOK_UP_S).get(address, errno.ETIMEDOUT)
    state = "fail"
    message = f"can't listen on {listen}: {os.strerror(error_number)}"
    hint = "scuttled config show --origin"
    if not error_number:
        state, message, hint = "ok", f"{listen} is free", ""
    elif error_number == errno.EADDRNOTAVAIL:
        message = f"can't listen on {listen}: this machine does not have that address"
        hint = "ip -brief address"
    elif error_number == errno.EADDRINUSE:
        pid, name = port_owner(address.port)
        if name == "scuttled" and may_hang:
            return  # the port is probably that of the daemon which hangs
        if name == "systemd":
            state, message, hint = "ok", f"systemd holds {listen} for the daemon", ""
        else:
            user = f"{name} (pid {pid})" if pid else "another program"
            message = f"{listen} is in use by {user}, so the daemon can't start"
            hint = f"ps -fp {pid}" if pid else f"sudo ss -ltnp 'sport = :{address.port}'"
            if name == "scuttled":
                hint = other_socket_hint(command_of(pid))
    yield Symptom("listen", state, message, hint)


def _check_listening(context: CheckContext) -> Iterator[Symptom]:
    """Dial the running daemon at its own address, and at each one that it offers to others."""
    status = context.status
    listen = status["listen"]
    host, port = parse_address(listen)
    local = str(Address(LOOPBACK_OF_WILDCARD.get(host, host), port))
    offered = status.get("offered", [])
    dialled = dial_all([local, *offered])
    if dialled[local].outcome == "refused":
        message = (
            f"{local} refuses connections, but the daemon listens on {listen}: in a container?"
        )
        hint = as_root(status["control"], f"nsenter -t {status['pid']} -n")
        yield Symptom("listen", "warn", message, hint)
        return
    if dialled[local].outcome != "ok":
        reason = dialled[local].text
        message = f"the daemon listens on {listen}, but can't be reached at {local}: {reason}"
        yield Symptom("listen", "fail", message, open_port_hint(port))
        return
    # Behind NAT, a machine often can't reach itself at its public address, though others can.
    reached_at = status.get("reached_at", [])
    failing = [
        text
        for text in offered
        if dialled[text].outcome != "ok" and str(parse_address(text)) not in reached_at
    ]
    for text in failing:
        message = f"peers may dial {text}, but from here that fails: {dialled[text].text}"
        yield Symptom("listen", "warn", message, "scuttled config show --origin")
    has_remote_peers = any(
        is_for_others(peer["address"] or peer["configured"])
        for peer in context.peers
        if peer["state"] in (PeerState.UP, *UNLINKED)
    )
    if has_remote_peers and is_loopback(host):
        message = f"{listen} accepts connections from this machine only: peers can't dial this node"
        hint = listen_command(context.sockets, for_all_machines(listen))
        yield Symptom("listen", "warn", message, hint)
    elif has_remote_peers and not offered:
        message = f"{listen} answers locally, but no peer has connected to this node yet"
        yield Symptom("listen", "warn", message, open_port_hint(port))
    elif not offered or offered[0] not in failing:
        for_peers = f", for peers at {', '.join(offered)}" if offered not in ([], [listen]) else ""
        scope = " on this machine only" if is_loopback(host) else ""
        yield Symptom("listen", "ok", f"{listen} answers{scope}{for_peers}")


def _bind(address: Address) -> int:
    """Try to listen on an address. Returns 0, or the errno that says why not."""
    try:
        infos = socket.getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, kind, proto, _, sockaddr in infos:
            with socket.socket(family, kind, proto) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.bind(sockaddr)
    except socket.gaierror:
        return errno.EADDRNOTAVAIL
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def port_owner(port: int) -> tuple[int, str]:
    """Return the id and name of the process that listens on `port`.

    They are 0 and "" if it is not known, as for processes of other users.
    """
    output = output_of(["ss", "-Hltnp", f"sport = :{port}"], LOOK_UP_S) or b""
    match = re.search(r'\("(.*?)",pid=(\d+)', output.decode(errors="replace"))
    return (int(match[2]), match[1]) if match else (0, "")


CHECKS = (listener, peers)
