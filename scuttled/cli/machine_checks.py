"""Checks of `scuttled doctor` on this machine: its clock, state directory, disk, and daemon.

A check is a function of a `CheckContext` that yields `Symptom`s. It changes nothing, and has a
deadline for everything that may hang. `network_checks` has those that dial.
"""

import grp
import os
import pwd
import re
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path
from shlex import join, quote
from typing import Any, NamedTuple

from scuttled.cli.settings import Settings
from scuttled.client.connection import is_service
from scuttled.client.json_form import rfc3339
from scuttled.config.address import is_loopback, parse_address
from scuttled.config.config import load
from scuttled.config.settings import CREDENTIAL, Config
from scuttled.errors import (
    ConfigError,
    NotPermitted,
    Refused,
    ScuttledError,
    UsageError,
    not_installed,
)
from scuttled.node.timekeeping import PLAUSIBLE_MS
from scuttled.runtime.machine import account, memory_limit, read_clocks, read_proc
from scuttled.runtime.systemd import service_of
from scuttled.storage.directory import FILE, LOCK, of_others
from scuttled.storage.storage import CHECKPOINT_BYTES
from scuttled.transport.keys import FILE as KEY
from scuttled.units import format_bytes, format_duration, format_names
from scuttled.version import __version__

Fields = dict[str, Any]

_SERVICE_STATE = "/var/lib/scuttled"  # StateDirectory= of the unit


class Symptom(NamedTuple):
    """One finding. A failure has a hint: a command that fixes it or shows more."""

    check: str
    state: str  # ok, warn, fail
    words: str
    hint: str = ""


@dataclass(slots=True)
class CheckContext:
    """What is known before the checks run, from the configuration and from the daemon."""

    environ: Mapping[str, str]
    config: Config | None = None  # None if the configuration is invalid
    bad_config: ScuttledError | None = None  # why it is invalid
    no_daemon: ScuttledError | None = None  # why no daemon answered
    sockets: Sequence[str] = ()  # the control sockets that were tried
    # Answers of the daemon. They are empty if none answers.
    status: Fields = field(default_factory=dict)
    peers: list[Fields] = field(default_factory=list)
    members: list[Fields] = field(default_factory=list)
    compared: Fields = field(default_factory=dict)  # its configuration compared with the file
    namesakes: frozenset[str] = frozenset()  # names that several members have
    asked: str = ""  # the only address to check, if the user has named one

    @classmethod
    def of(cls, settings: Settings, asked: str) -> "CheckContext":
        """Collect the configuration and the daemon's answers, as far as they are available.

        `asked` is the only peer to check, or "" for all.
        """
        try:
            parse_address(asked or "localhost")
        except ConfigError as error:
            raise UsageError(error.message) from None
        known = cls(settings.environ, asked=asked, sockets=settings.paths())
        try:
            found = load(settings.environ)
            is_unused = found.origins["data"] == "default" and not found.config.data.exists()
            if is_unused and os.path.isdir(_SERVICE_STATE):
                # This user never had a daemon, so look at the state of the system service, whose
                # configuration uses this variable of systemd.
                found = load({"STATE_DIRECTORY": _SERVICE_STATE, **settings.environ})
            known.config = found.config
        except (ConfigError, UsageError) as error:
            known.bad_config = error
        try:
            with settings.connect() as client:
                known.status = client.request("status")
                known.peers = client.request("peers")["peers"]
                known.members = client.request("members")["members"]
                known.compared = client.request("config", compare=True)
                known.namesakes = client.namesakes
        except ScuttledError as error:
            known.no_daemon = error
        if known.status and "diagnoses" not in known.status:
            message = "the daemon runs an older release, which cannot be checked: restart it"
            raise Refused(message, hint=restart_hint(known.status["pid"]))
        return known

    @property
    def is_up(self) -> bool:
        """True if a daemon answers."""
        return bool(self.status)

    @property
    def problems(self) -> dict[str, Fields]:
        """The problems that the daemon itself reports, by their codes."""
        return {found["code"]: found for found in self.status.get("diagnoses", ())}

    @property
    def data(self) -> str:
        """The state directory; "" if the state is in memory only, or its place is unknown."""
        if self.is_up:
            return str(self.status["data"])
        return "" if self.config is None or self.config.memory else str(self.config.data)


# --- commands for hints ---


def restart_hint(pid: int) -> str:
    """Return the command that restarts the daemon `pid` as it was started."""
    command = command_of(pid)
    if "scuttled" not in [Path(word).name for word in command]:
        # A daemon in a container has a process id that belongs to another process here.
        return "scuttled leave, and start it again as it was"
    service, call = service_of(read_proc(Path(f"/proc/{pid}/cgroup")))
    if service.startswith("scuttled"):
        return f"{call} restart {service}"
    return f"kill {pid}; tail --pid={pid} -f /dev/null; {join(command)}"


def command_of(pid: int) -> list[str]:
    """Return the command line of a process; [] if it is gone or not readable."""
    try:
        raw = Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return []
    return os.fsdecode(raw).rstrip("\0").split("\0") if raw else []


def other_socket(command: list[str]) -> str:
    """Return the command that reaches a daemon which was started by `command`."""
    if "--socket" in command[:-1]:
        return f"scuttled doctor --socket {quote(command[command.index('--socket') + 1])}"
    return "sudo ss -lxp | grep control.sock"


def as_root(path: str, by: str = "") -> str:
    """Return the command that runs `doctor` as root for the daemon at the socket `path`.

    `by` is a program that starts it, such as nsenter. The path of scuttled is looked up in the
    shell of the user, since root may have another PATH.
    """
    return " ".join(["sudo", *by.split(), f"$(command -v scuttled) doctor --socket {quote(path)}"])


# --- clock and memory ---

APART_MS = 60_000  # the state may be newer than the clock by this much
CLOCK_HINT = "sudo timedatectl set-ntp true; timedatectl"
CLOCK_CODES = ("clock", "ahead", "skew")  # codes of the daemon's problems with clocks
PROCESS_BYTES = 60_000_000  # memory that a daemon needs besides its keys


def clock(scene: CheckContext) -> Iterator[Symptom]:
    """Check that the clock has a plausible time. The daemon itself compares it with its peers."""
    if not scene.problems.keys().isdisjoint(CLOCK_CODES):
        return
    now_ms = time.time_ns() // 1_000_000
    reads = f"this machine's time is {rfc3339(now_ms)[:16]}Z"
    files = [_stat(Path(scene.data, name)) for name in (FILE, f"{FILE}-wal")]
    written_ms = max(file.st_mtime_ns // 1_000_000 if file else 0 for file in files)
    if now_ms < PLAUSIBLE_MS:
        message = f"{reads}, which is too early: peers reject the writes of this node"
        yield Symptom("clock", "fail", message, CLOCK_HINT)
    elif written_ms > now_ms + APART_MS:
        apart = format_duration((written_ms - now_ms) / 1000)
        message = f"{reads}, but the state was written {apart} later: the clock was set back"
        yield Symptom("clock", "fail", message, CLOCK_HINT)
    else:
        is_linked = any(peer["state"] == "up" for peer in scene.peers)
        skew_ms = scene.status["skew_ms"] if is_linked else None
        peers = "" if skew_ms is None else f", within {max(abs(skew_ms), 1)} ms of all linked peers"
        yield Symptom("clock", "ok", reads + peers)


def _stat(path: Path) -> os.stat_result | None:
    """Return the facts about a file; None if it does not exist, or this user may not see it."""
    try:
        return path.stat()
    except OSError:
        return None


def memory(scene: CheckContext) -> Iterator[Symptom]:
    """Check that the machine has as much memory as keys may use.

    Otherwise the kernel kills the daemon before it starts to reject writes.
    """
    held = scene.status.get("held")  # older daemons do not report it
    limit = memory_limit(scene.status["pid"]) if held else None
    if held and limit and held["most"] + PROCESS_BYTES > limit:
        better = max(int((limit - PROCESS_BYTES) * 0.8) // 1_000_000, 1)
        yield Symptom(
            "memory",
            "warn",
            f"keys may use {format_bytes(held['most'])} of memory, but the kernel kills the daemon "
            f"at {format_bytes(limit)}, before it rejects writes: all nodes may fail at once",
            f'storage.max_size = "{better}MB" on all nodes, then: scuttled reload',
        )


# --- what the configuration needs, while no daemon runs that would report it ---


def security(scene: CheckContext) -> Iterator[Symptom]:
    """Check the extra that the configuration needs, and the certificates of `[tls]`."""
    config = scene.config
    if scene.is_up or config is None:
        return
    files = (config.tls_ca, config.tls_cert, config.tls_key)
    if find_spec("cryptography") is None:
        addresses = () if config.insecure else (config.listen, *config.peers)
        beyond = [text for text in addresses if not is_loopback(parse_address(text).host)]
        what = f"a link beyond this machine ({beyond[0]})" if beyond else ""
        what = "[tls]" if config.tls_ca or config.tls_cert else what
        what = "signing updates" if config.sign else what
        if what:
            missing = not_installed(what, "secure", lacking="cryptography")
            # There is no hint if scuttled itself was not installed.
            hint = missing.hint or "python3 -m pip install cryptography"
            yield Symptom("extras", "fail", missing.message, hint)
        return
    if not config.tls_ca or any(file.startswith(CREDENTIAL) for file in files):
        return  # only the service itself receives credentials of systemd
    if closed := [file for file in files if os.path.exists(file) and not os.access(file, os.R_OK)]:
        message = f"not checked, because this user can't read {', '.join(closed)}"
        yield Symptom("certificate", "warn", message, as_root(scene.sockets[0]))
        return
    from scuttled.transport.pki import read_pki

    try:
        pki = read_pki(*files, scene.environ)
    except ScuttledError as error:
        hint = error.hint or "scuttled config show --origin"
        yield Symptom("certificate", "fail", error.message, hint)
        return
    assert pki is not None, "tls.ca is named"
    warnings = pki.warnings(read_clocks().wall_ms)
    for message in warnings:
        yield Symptom("certificate", "fail", message, pki.renewal)
    if not warnings and pki.leaf is not None:
        yield Symptom("certificate", "ok", f"valid until {pki.leaf.last_day}")


# --- the state directory: its owner, who can read it, and the disk below it ---

MOUNTS = Path("/proc/mounts")
FREE_BYTES_MIN = 64 << 20
WAL_BYTES_MAX = 6 * CHECKPOINT_BYTES

GONE_AT_BOOT = {"tmpfs", "ramfs"}
OVER_THE_NETWORK = {"nfs", "nfs4", "cifs", "smb3", "9p", "fuse.sshfs", "ceph", "fuse.glusterfs"}
NO_BARRIERS = {"nobarrier", "barrier=0"}


def state(scene: CheckContext) -> Iterator[Symptom]:
    """Check that only its owner can write to the state directory, and read the node's key."""
    if not scene.data:
        if scene.is_up or (scene.config is not None and scene.config.memory):
            yield Symptom("state", "ok", "in memory only: lost when the daemon stops")
        return
    data = Path(scene.data)
    name = quote(scene.data)
    try:
        found = data.stat()
    except FileNotFoundError:
        yield Symptom("state", "ok", f"{data} does not exist yet; the first start creates it")
        return
    except OSError as error:
        yield Symptom("state", "warn", f"{data}: {error.strerror}", f"sudo ls -ld {name}")
        return
    faults = []
    mode = found.st_mode & 0o777
    if mode & 0o022:
        message = f"other users can write to {data} (mode {mode:04o})"
        faults.append(Symptom("state", "fail", message, f"chmod go-w {name}"))
    key = data / KEY
    key_found = _stat(key)
    if key_found and key_found.st_mode & 0o077:
        message = (
            f"other users can read this node's key {key} (mode {key_found.st_mode & 0o777:04o})"
        )
        faults.append(Symptom("key", "fail", message, f"chmod 0600 {quote(str(key))}"))
    # Files of another user than the directory are left by a daemon that once ran as root.
    if odd := [] if scene.is_up else of_others(data, found.st_uid):
        user = account(found.st_uid)
        message = f"{data} belongs to {user}, but some of its files do not: {', '.join(odd)}"
        faults.append(Symptom("state", "fail", message, f"sudo chown -R {user}: {name}"))
    yield from faults or [Symptom("state", "ok", f"{data}, mode {mode:04o}")]


def disk(scene: CheckContext) -> Iterator[Symptom]:
    """Check free space, and whether the file system keeps what the sync level promises."""
    data = Path(scene.data)
    if not scene.data or _stat(data) is None:
        return
    sync = scene.status.get("sync") or (scene.config.sync if scene.config else "normal")
    mount = data.resolve()
    while not os.path.ismount(mount):
        mount = mount.parent
    kind, options = "", ""
    with suppress(OSError):
        for line in MOUNTS.read_text("utf-8", "surrogateescape").splitlines():
            _, place, *found = line.split(" ")
            if place.replace(r"\040", " ") == str(mount):  # of several, the last one counts
                kind, options = found[:2]

    volume = os.statvfs(data)
    free_bytes = volume.f_bavail * volume.f_frsize
    has_inodes = volume.f_favail > 0 or not volume.f_files  # some have no fixed number
    where = quote(str(mount))
    if "ro" in options.split(","):
        message = f"{mount} is mounted read-only, perhaps after a disk error"
        yield Symptom(
            "disk", "fail", message, f"sudo dmesg | tail; sudo mount -o remount,rw {where}"
        )
    elif free_bytes < FREE_BYTES_MIN or not has_inodes:
        left = format_bytes(free_bytes) if has_inodes else "no inodes"
        message = f"{left} free on {mount}, which holds the state ({data})"
        yield Symptom("disk", "fail", message, f"sudo du -xhd2 {where} | sort -h | tail")
    else:
        yield Symptom("disk", "ok", f"{format_bytes(free_bytes)} free, sync {sync}")

    database = f"{data}/{FILE}"
    wal = _stat(Path(f"{database}-wal"))
    if wal and wal.st_size > WAL_BYTES_MAX:
        size = format_bytes(wal.st_size)
        message = f"{database}-wal has {size}: another program reads the database"
        hint = f"sudo fuser -v {quote(database)}"
        yield Symptom("disk", "warn", f"{message} and blocks checkpoints", hint)

    fault = ""
    if kind in GONE_AT_BOOT:
        fault = f"is on {kind}: lost when the machine restarts, whatever the sync level"
    elif kind in OVER_THE_NETWORK:
        fault = f"is on {kind}, a network file system, where locks and fsync may be unreliable"
    elif sync == "full" and NO_BARRIERS.intersection(options.split(",")):
        fault = "is mounted without barriers: a power failure can lose synced data"
    if fault and sync != "off":
        hint = "scuttled serve --data DIR, on a disk of this machine"
        yield Symptom("disk", "warn", f"{data} {fault}", hint)


# --- the daemon: its configuration, the problems that it reports, and its socket ---

OWN_CHECKS = {"peer", "silent"}  # problems that `machines` and `peers` examine in detail
# Commands that replace the hint of the daemon, which is written for readers on any machine.
HINTS = {**dict.fromkeys(CLOCK_CODES, CLOCK_HINT), "disk": "df -h; sudo dmesg | tail"}


def configuration(scene: CheckContext) -> Iterator[Symptom]:
    """Check that the configuration is valid, and that the daemon uses its current content."""
    if scene.bad_config is not None and not scene.is_up:
        error = scene.bad_config
        yield Symptom("config", "fail", error.message, error.hint or "scuttled config check")
    if refused := scene.compared.get("refused"):
        message = f"the file is invalid, so the daemon keeps its old configuration: {refused}"
        check = ["scuttled", "config", "check", *filter(None, [scene.compared["path"]])]
        yield Symptom("config", "fail", message, join(check))
    for result in ("needs reload", "needs restart"):
        found = [
            f"{row['setting']} {row['old']} -> {row['new']}"
            for row in scene.compared.get("changes", ())  # older daemons do not compare
            if row["result"] == result
        ]
        if found:
            message = f"changed since the daemon read it: {', '.join(found)}"
            is_reload = result == "needs reload"
            hint = "scuttled reload" if is_reload else restart_hint(scene.status["pid"])
            yield Symptom("config", "fail", message, hint)


def daemon(scene: CheckContext) -> Iterator[Symptom]:
    """Check that the daemon answers, and report the problems that it has found itself."""
    status, error = scene.status, scene.no_daemon
    if error is None:
        message = f"version {status['version']} is running (pid {status['pid']})"
        yield Symptom("daemon", "ok", message)
        for found in status["diagnoses"]:
            if found["code"] not in OWN_CHECKS:
                hint = HINTS.get(found["code"]) or found["hint"] or "scuttled status"
                yield Symptom(found["code"], "fail", found["words"], hint)
        files = status.get("descriptors", {"most": 0})  # older daemons do not report them
        if files["most"] and "descriptors" not in scene.problems:
            message = f"{files['used']:,} of {files['most']:,} in use"
            yield Symptom("descriptors", "ok", message)
        return

    message, hint = error.message, error.hint
    path = next(filter(os.path.exists, scene.sockets), "")
    if isinstance(error, NotPermitted) and (path or hint != "scuttled doctor"):
        hint = (not path and hint) or as_root(path or scene.sockets[0])
        if path:
            socket = os.stat(path)
            message = f"no permission for {_rights(path, socket)}"
            if socket.st_gid and socket.st_mode & 0o060 == 0o060:
                with suppress(KeyError):
                    group = grp.getgrgid(socket.st_gid)
                    user = pwd.getpwuid(os.getuid()).pw_name
                    # One who was added to a group after the login is no member in this session yet.
                    is_member = user in group.gr_mem
                    add = "" if is_member else f"sudo usermod -aG {group.gr_name} {user}; "
                    hint = f"{add}newgrp {group.gr_name}"
        yield Symptom("daemon", "fail", message, hint)
        return
    if hint in ("", "scuttled serve", "scuttled doctor"):
        restart = "sudo systemctl restart scuttled; journalctl -u scuttled -n 20"
        hint = restart if is_service() else "scuttled serve"
    with suppress(OSError, ValueError, IndexError):
        pid = int(Path(scene.data, LOCK).read_bytes().split()[0]) if scene.data else 0
        command = command_of(pid) if pid else []
        if any("scuttled" in word for word in command):
            message = f"a daemon is running (pid {pid}), but not on: {', '.join(scene.sockets)}"
            hint = other_socket(command)
    yield Symptom("daemon", "fail", message, hint)


def control(scene: CheckContext) -> Iterator[Symptom]:
    """Check that only the intended users can write to the control socket of a running daemon."""
    path = scene.status.get("control", "")
    # The socket is hidden from this user if its folder is closed, or in another namespace.
    if found := _stat(Path(path)) if path else None:
        if found.st_mode & 0o002:
            message = f"every user of this machine can write to the cluster: {_rights(path, found)}"
            yield Symptom("control", "warn", message, f"chmod o-rwx {quote(path)}")
        else:
            yield Symptom("control", "ok", _rights(path, found))


def _rights(path: str, found: os.stat_result) -> str:
    """Describe who may use a file: `PATH, USER:GROUP, mode 0660`."""
    group = str(found.st_gid)
    with suppress(KeyError):
        group = grp.getgrgid(found.st_gid).gr_name
    return f"{path}, {account(found.st_uid)}:{group}, mode {stat.S_IMODE(found.st_mode):04o}"


# --- the members of its cluster ---

THERE = ("up", "seen")  # states of other members that are running


def machines(scene: CheckContext) -> Iterator[Symptom]:
    """Check that all members are up, except for those that were shut down on purpose."""
    if summary := scene.status.get("summary"):
        silent = scene.problems.get("silent")
        yield Symptom(
            "machines", "fail" if silent else "ok", summary, silent["hint"] if silent else ""
        )


def versions(scene: CheckContext) -> Iterator[Symptom]:
    """Check that program, daemon and members have the same version.

    An older one may lack what the others ask for.
    """
    if not scene.is_up:
        return
    program, daemon = __version__, scene.status["version"]
    if _order(daemon) < _order(program):
        message = f"the daemon still runs {daemon}, but {program} is installed"
        yield Symptom("versions", "fail", message, restart_hint(scene.status["pid"]))
    elif _order(program) < _order(daemon):
        message = f"this program is version {program}, but the daemon runs {daemon}"
        yield Symptom("versions", "warn", message, "type -a scuttled")
    there = [("this node", daemon)] if _order(daemon) >= _order(program) else []
    there += [
        (row["name"] or row["node"], row["version"])
        for row in scene.members
        if row["version"] and row["state"] in THERE
    ]
    newest = max([daemon, *(version for _, version in there)], key=_order)
    old = [f"{who} ({version})" for who, version in there if _order(version) < _order(newest)]
    if old:
        message = f"older than {newest}, the newest version in the cluster: {format_names(old)}"
        yield Symptom("versions", "warn", message, "scuttled peers")
    elif _order(program) == _order(daemon):
        yield Symptom("versions", "ok", f"{daemon} on all nodes")


def _order(version: str) -> tuple[int, ...]:
    """Return a sort key for a version, so that 0.10 comes after 0.9."""
    return tuple(map(int, re.findall(r"\d+", version)[:3]))


def names(scene: CheckContext) -> Iterator[Symptom]:
    """Check that no two members have the same name, since commands could then mean either."""
    for name in sorted(scene.namesakes):
        found = [
            f"{row['node']} at {row['address'] or 'an unknown address'}"
            for row in scene.members
            if row["name"] == name and row["state"] in ("self", *THERE)
        ]
        message = f"{len(found)} members have the name {name}: {format_names(found)}"
        yield Symptom("names", "warn", message, "scuttled serve --name OTHER, on one of them")


CHECKS = (
    *(configuration, security, clock, memory, state, disk, daemon, control),
    *(machines, versions, names),
)
