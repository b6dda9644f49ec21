"""Checks of `scuttled doctor` that dial: names, peers, and the port where this node listens.

A dead name server makes a look-up hang for as long as the resolver likes, and a firewall a dial.
So all run side by side with one deadline, and no answer in time is a finding.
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

from scuttled.cli.machine_checks import (
    CheckContext,
    Fields,
    Symptom,
    as_root,
    command_of,
    other_socket,
)
from scuttled.config.address import Address, is_loopback, parse_address
from scuttled.errors import ScuttledError, TimedOut, Unavailable
from scuttled.membership.addresses import is_for_others
from scuttled.runtime.children import output_of
from scuttled.storage.directory import read_peers
from scuttled.units import format_names

T = TypeVar("T")
R = TypeVar("R")


def side_by_side(ask: Callable[[T], R], of: Iterable[T], within_s: float) -> dict[T, R]:
    """Call `ask` for each item of `of` in parallel, and return the answers by item.

    Items without an answer after `within_s` seconds are missing. Their threads cannot be stopped,
    as a name lookup cannot be cancelled; they are daemon threads, and end with the process.
    """
    answers: dict[T, R] = {}

    def note(one: T) -> None:
        answers[one] = ask(one)

    threads = [Thread(target=note, args=(one,), daemon=True) for one in dict.fromkeys(of)]
    for thread in threads:
        thread.start()
    deadline_s = time.monotonic() + within_s
    for thread in threads:
        thread.join(max(deadline_s - time.monotonic(), 0))
    return answers.copy()


# --- dialling ---

LOOK_UP_S = 4.0  # for all names together; a resolver tries its second server after 5 s
DIAL_S = 3.0  # for a port to answer
PING_S = 1.0  # for a ping if it does not, to tell a firewall from a machine that is off


class Attempt(NamedTuple):
    """Result of dialling one address.

    The outcome is one of TELLING; or "unnamed" if no name server answered, "unknown" if the name
    does not exist.
    """

    outcome: str
    text: str = ""


# Outcomes by how much they say. If a name has several addresses, the first of these counts: one
# address that answers is enough, and a missing IPv6 route says least. "dropped" means that the port
# is silent, but the machine answers ping.
TELLING = ("ok", "refused", "dropped", "silent", "failed", "unreachable")
SILENT = f"no answer within {DIAL_S:.0f} s"

End = tuple[int, Any]  # address family of a socket, and its address


def dial_all(texts: Iterable[str]) -> dict[str, Attempt]:
    """Dial all addresses in parallel."""
    addresses = {text: parse_address(text) for text in texts}
    known = side_by_side(_look_up, addresses.values(), LOOK_UP_S)
    ends = [end for found in known.values() if isinstance(found, list) for end in found]
    dialled = side_by_side(_dial, ends, DIAL_S + PING_S + 1)
    outcomes = {}
    for text, address in addresses.items():
        found = known.get(address, Attempt("unnamed", f"no answer within {LOOK_UP_S:.0f} s"))
        if isinstance(found, list):
            attempts = [dialled.get(end, Attempt("silent", SILENT)) for end in found]
            found = min(attempts, key=lambda attempt: TELLING.index(attempt.outcome))
        outcomes[text] = found
    return outcomes


def _look_up(address: Address) -> list[End] | Attempt:
    """Resolve a host name to all its addresses, or return why that failed."""
    if address.host.startswith("unix:"):
        return [(socket.AF_UNIX, address.host.removeprefix("unix:"))]
    try:
        found = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        no_answer = error.errno in (socket.EAI_AGAIN, socket.EAI_FAIL)
        return Attempt("unnamed" if no_answer else "unknown", error.strerror or str(error))
    except UnicodeError:
        return Attempt("unknown", "invalid host name")
    return [(family, where) for family, *_, where in found]


def _dial(end: End) -> Attempt:
    """Connect to a socket, and close the connection again."""
    family, where = end
    try:
        with socket.socket(family) as stream:
            stream.settimeout(DIAL_S)
            stream.connect(where)
    except ConnectionRefusedError:
        return Attempt("refused", "connection refused: no program listens on this port")
    except TimeoutError:
        ping = ["ping", "-n", "-c", "1", "-W", f"{PING_S:.0f}", where[0]]
        if output_of(ping, PING_S + 1) is not None:
            message = f"{SILENT}, but the machine answers ping: a firewall blocks the port"
            return Attempt("dropped", message)
        return Attempt("silent", f"{SILENT}: the machine is off, or a firewall blocks the port")
    except OSError as error:
        is_unreachable = error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
        message = error.strerror or str(error)
        return Attempt("unreachable" if is_unreachable else "failed", message)
    return Attempt("ok")


def open_port(port: int) -> str:
    """Return the command that opens a port in the firewall of the machine it runs on."""
    return f"sudo ufw allow {port}/tcp || sudo firewall-cmd --add-port={port}/tcp"


# --- peers ---

UNLINKED = ("connecting", "refused", "down", "never")  # states of configured peers without a link
RESOLV_CONF = Path("/etc/resolv.conf")
PEERS_MAX = 512  # peers that are checked at most


def peers(scene: CheckContext) -> Iterator[Symptom]:
    """Check that each peer is linked, or else that its name resolves and its port answers."""
    rows = [] if scene.asked else scene.peers
    up = [row["name"] or row["address"] for row in rows if row["state"] == "up"]
    if up:
        yield Symptom("peers", "ok", f"linked with {format_names(up)}")
    # A peer that was shut down on purpose is not among the problems of the daemon.
    missed = {found["about"] for found in scene.status.get("diagnoses", ())}
    waiting = {}
    for row in rows:
        address, configured = row["address"], row["configured"]
        # The daemon may use any of these names for a peer in its problems (gossip/targets).
        is_missed = not missed.isdisjoint((address, configured, f"{address} ({configured})"))
        if configured and row["state"] in UNLINKED and is_missed:
            waiting[address or configured] = row
    if scene.asked:
        texts = [scene.asked]
    elif scene.is_up:
        texts = [*waiting]
    else:  # those that a daemon would dial: the configured and the saved ones
        texts = [*scene.config.peers] if scene.config else []
        saved: list[str] = []
        with suppress(ScuttledError):
            saved = read_peers(scene.config.data) if scene.config and scene.data else []
        for text in saved:
            with suppress(ScuttledError):  # people may edit the file; a daemon ignores such lines
                parse_address(text)
                texts.append(text)
    dialled = dial_all(dict.fromkeys(texts[:PEERS_MAX]))
    unnamed = [text for text, found in dialled.items() if found.outcome == "unnamed"]
    if unnamed:
        yield _unnamed(unnamed)
    for text, found in dialled.items():
        if found.outcome != "unnamed":
            yield judge_peer(text, found, waiting.get(text))


def judge_peer(text: str, dialled: Attempt, row: Fields | None = None) -> Symptom:
    """Return the finding for a peer that was dialled.

    `row` is what the daemon reports about a peer that should be linked, and is not.
    """
    host, port = parse_address(text)
    there = "" if is_loopback(host) else f"ssh {quote(host)} "
    who_listens = f"sudo ss -ltnp 'sport = :{port}'"
    if dialled.outcome == "ok":
        if row is None:
            return Symptom("peer", "ok", f"{text} accepts connections")
        if row["reason"] and row["state"] != "connecting":
            message = f"{text} answers, but is not linked: {row['reason']}"
            return Symptom("peer", "fail", message, row["hint"] or "scuttled status")
        return Symptom("peer", "warn", f"{text} answers, but is not linked yet", "scuttled peers")
    hints = {
        "unknown": f"getent hosts {quote(host)} || scuttled config show --origin",
        "unreachable": "ip -brief address; ip route; ip -6 route",
        "dropped": there + quote(open_port(port)) if there else open_port(port),
        "silent": f"{there}uptime" if there else who_listens,
    }
    other = f"{there}scuttled doctor" if there else who_listens
    if host.startswith("unix:"):
        other = f"ls -l {quote(host.removeprefix('unix:'))}"
    return Symptom("peer", "fail", f"{text}: {dialled.text}", hints.get(dialled.outcome, other))


def _unnamed(texts: Iterable[str]) -> Symptom:
    """Return the finding for all names that no name server has answered: the cause is the same."""
    hosts = list(dict.fromkeys(parse_address(text).host for text in texts))
    servers = []
    with suppress(OSError):
        servers = re.findall(
            r"(?m)^\s*nameserver\s+(\S+)", RESOLV_CONF.read_text("utf-8", "replace")
        )
    asked = f"no server in {RESOLV_CONF}"
    hint = f"cat {RESOLV_CONF}"
    if servers:
        asked = f"no answer from name server {', '.join(servers)}"
        # A server on this machine forwards to others, which resolvectl shows.
        is_here = is_loopback(servers[0])
        hint = "resolvectl status" if is_here else f"ping -c 3 {quote(servers[0])}"
    message = f"can't resolve {format_names(hosts)}: {asked}; entries in /etc/hosts also work"
    return Symptom("dns", "fail", message, hint)


# --- the port where this node listens ---

# How this machine reaches a daemon that listens on all addresses.
ANYWHERE = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104


def listener(scene: CheckContext) -> Iterator[Symptom]:
    """Check that the daemon answers at its addresses. Without a daemon, check its port is free."""
    if scene.is_up:
        yield from _listening(scene)
        return
    # Where systemd holds the control socket, a daemon that can't start looks like one that hangs.
    may_hang = isinstance(scene.no_daemon, TimedOut)
    if scene.config is None or not (may_hang or isinstance(scene.no_daemon, Unavailable)):
        return
    listen = scene.config.listen
    address = parse_address(listen)
    if not address.port or address.host.startswith("unix:"):
        return
    number = side_by_side(_bind, [address], LOOK_UP_S).get(address, errno.ETIMEDOUT)
    state = "fail"
    message = f"can't listen on {listen}: {os.strerror(number)}"
    hint = "scuttled config show --origin"
    if not number:
        state, message, hint = "ok", f"{listen} is free", ""
    elif number == errno.EADDRNOTAVAIL:
        message = f"can't listen on {listen}: this machine does not have that address"
        hint = "ip -brief address"
    elif number == errno.EADDRINUSE:
        pid, name = holder_of(address.port)
        if name == "scuttled" and may_hang:
            return  # the port is probably that of the daemon which hangs
        if name == "systemd":
            state, message, hint = "ok", f"systemd holds {listen} for the daemon", ""
        else:
            user = f"{name} (pid {pid})" if pid else "another program"
            message = f"{listen} is in use by {user}, so the daemon can't start"
            hint = f"ps -fp {pid}" if pid else f"sudo ss -ltnp 'sport = :{address.port}'"
            if name == "scuttled":
                hint = other_socket(command_of(pid))
    yield Symptom("listen", state, message, hint)


def _listening(scene: CheckContext) -> Iterator[Symptom]:
    """Dial the running daemon at its own address, and at each one that it offers to others."""
    status = scene.status
    listen = status["listen"]
    host, port = parse_address(listen)
    own = str(Address(ANYWHERE.get(host, host), port))
    offered = status.get("offered", [])
    dialled = dial_all([own, *offered])
    if dialled[own].outcome == "refused":
        message = f"{own} refuses connections, but the daemon listens on {listen}: in a container?"
        hint = as_root(status["control"], f"nsenter -t {status['pid']} -n")
        yield Symptom("listen", "warn", message, hint)
        return
    if dialled[own].outcome != "ok":
        why = dialled[own].text
        message = f"the daemon listens on {listen}, but can't be reached at {own}: {why}"
        yield Symptom("listen", "fail", message, open_port(port))
        return
    # Behind NAT, a machine often can't reach itself at its public address, though others can.
    reached_at = status.get("reached_at", [])
    bad = [
        text
        for text in offered
        if dialled[text].outcome != "ok" and str(parse_address(text)) not in reached_at
    ]
    for text in bad:
        message = f"peers may dial {text}, but from here that fails: {dialled[text].text}"
        yield Symptom("listen", "warn", message, "scuttled config show --origin")
    has_others = any(
        is_for_others(peer["address"] or peer["configured"])
        for peer in scene.peers
        if peer["state"] in ("up", *UNLINKED)
    )
    if has_others and is_loopback(host):
        message = f"{listen} accepts connections from this machine only: peers can't dial this node"
        yield Symptom("listen", "warn", message, "scuttled serve --listen 0.0.0.0")
    elif has_others and not offered:
        message = f"{listen} answers locally, but no peer has connected to this node yet"
        yield Symptom("listen", "warn", message, open_port(port))
    elif not offered or offered[0] not in bad:
        others = f", for peers at {', '.join(offered)}" if offered not in ([], [listen]) else ""
        here = " on this machine only" if is_loopback(host) else ""
        yield Symptom("listen", "ok", f"{listen} answers{here}{others}")


def _bind(address: Address) -> int:
    """Try to listen on an address. Returns 0, or the errno that says why not."""
    try:
        found = socket.getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        for family, kind, proto, _, where in found:
            with socket.socket(family, kind, proto) as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sock.bind(where)
    except socket.gaierror:
        return errno.EADDRNOTAVAIL
    except OSError as error:
        return error.errno or errno.EIO
    return 0


def holder_of(port: int) -> tuple[int, str]:
    """Return the id and name of the process that listens on `port`.

    They are 0 and "" if it is not known, as for processes of other users.
    """
    shown = output_of(["ss", "-Hltnp", f"sport = :{port}"], LOOK_UP_S) or b""
    found = re.search(r'\("(.*?)",pid=(\d+)', shown.decode(errors="replace"))
    return (int(found[2]), found[1]) if found else (0, "")


CHECKS = (listener, peers)
