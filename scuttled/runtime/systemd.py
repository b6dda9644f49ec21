"""systemd integration: readiness, the watchdog, inherited sockets, hints for a service.

Each function reads the environment variables that systemd sets, and does nothing without them. They
avoid three mistakes that other daemons make: sending READY=1 only when there are peers, so that a
lone node is killed as a failed start; sending WATCHDOG=1 from a timer that still runs when the
event loop is stuck; and ignoring LISTEN_PID, so that a child takes the sockets.
"""

import logging
import os
import re
import socket
import time
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple

from scuttled.config.settings import SETTINGS, toml
from scuttled.system.machine import read_proc
from scuttled.util.units import format_names

logger = logging.getLogger("scuttled.runtime.systemd")

CONTROL = "control"  # the FileDescriptorName of the control socket
GOSSIP = "gossip"  # the name of the sockets that peers dial; there may be several (IPv4, IPv6)
DNS = "dns"  # the name of the UDP and TCP sockets for DNS
FIRST_FD = 3  # SD_LISTEN_FDS_START
LISTEN_FDS_MAX = 1024  # descriptors that are examined; a larger number is a mistake
NUMBER_DIGITS_MAX = 18
# Shortest interval between two WATCHDOG=1. A stuck event loop can't be detected in less time.
WATCHDOG_S_MIN = 0.05
UNIT_FOLDERS = ("/etc/systemd/system", "/run/systemd/system")  # where units are enabled
USER_UNIT_FOLDERS = ("/etc/systemd/user", os.path.expanduser("~/.config/systemd/user"))
USER_SYSTEMCTL = "systemctl --user"
SERVICE = "scuttled.service"
GOSSIP_SOCKET = "scuttled-gossip.socket"
NOTIFY_TIMEOUT_S = 1.0  # systemd reads at once; if it does not, the daemon continues
_ONE_SHOT_FIELDS = ("READY=", "STOPPING=", "RELOADING=")  # sent only once, so worth a wait
_SETTINGS = {setting.flag: setting for setting in SETTINGS}


def listens(environ: Mapping[str, str]) -> bool:
    """Return whether `notify` has a recipient."""
    return environ.get("NOTIFY_SOCKET", "").startswith(("/", "@"))


def notify(fields: str, environ: Mapping[str, str]) -> bool:
    """Send newline-joined `fields` such as "READY=1" in one datagram. Return whether it was sent.

    Never raises, since a missing recipient must not end the daemon.
    """
    if not listens(environ):
        return False
    path = environ["NOTIFY_SOCKET"]
    address = "\0" + path[1:] if path.startswith("@") else path
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.settimeout(NOTIFY_TIMEOUT_S if fields.startswith(_ONE_SHOT_FIELDS) else 0)
            sock.sendto(fields.encode("utf-8", "replace"), os.fsencode(address))
    except OSError:
        return False
    return True


def reloading() -> str:
    """Return the fields that announce the start of a reload.

    They must be in one datagram, and the time must be that of the monotonic clock. Otherwise
    systemd never considers the reload finished.
    """
    return f"RELOADING=1\nMONOTONIC_USEC={time.monotonic_ns() // 1000}"


def watchdog_interval_s(environ: Mapping[str, str], pid: int) -> float | None:
    """Return the seconds between two WATCHDOG=1: half the time that systemd allows.

    Returns None if there is no watchdog for the process `pid`.
    """
    allowed_us = _read_int(environ, "WATCHDOG_USEC")
    is_for_pid = _read_int(environ, "WATCHDOG_PID") in (None, pid)
    return max(allowed_us / 2_000_000, WATCHDOG_S_MIN) if allowed_us and is_for_pid else None


def inherited_sockets(
    environ: MutableMapping[str, str], pid: int
) -> dict[str, list[socket.socket]]:
    """Return the listening sockets that systemd opened for process `pid`, by FileDescriptorName.

    Call this before anything else is opened. Otherwise a descriptor that was closed when the
    process started may belong to something else by then. Descriptors that are not listening sockets
    are left alone, with a warning.

    The sockets are non-blocking, and children do not inherit them. The variables are removed. Never
    unlink the paths of the sockets and never shut them down: systemd keeps listening on them.
    """
    is_for_pid = _read_int(environ, "LISTEN_PID") == pid
    count = _read_int(environ, "LISTEN_FDS") or 0
    names = environ.get("LISTEN_FDNAMES", "").split(":")
    for variable in ("LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"):
        environ.pop(variable, None)
    sockets: dict[str, list[socket.socket]] = {}
    unusable: list[str] = []
    for index in range(min(count, LISTEN_FDS_MAX) if is_for_pid else 0):
        name = names[index] if index < len(names) and names[index] else "unknown"
        try:
            adopted = _adopt(FIRST_FD + index, name)
        except (OSError, ValueError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            unusable.append(f"descriptor {FIRST_FD + index} ({name:.40}): {reason}")
        else:
            sockets.setdefault(name, []).append(adopted)
    if unusable:
        logger.warning("ignoring unusable descriptors in LISTEN_FDS: %s", format_names(unusable))
    return sockets


def service_of(cgroups: str) -> tuple[str, str]:
    """Return the service of a process, or "", and the command that controls it.

    `cgroups` is the content of its /proc/PID/cgroup. A service of the user may have the same name
    as one of the system.
    """
    units = (line.rpartition("/")[2] for line in cgroups.splitlines())
    service = next((unit for unit in units if unit.endswith(".service")), "")
    return service, USER_SYSTEMCTL if "/user.slice" in cgroups else "sudo systemctl"


class Service(NamedTuple):
    """The unit that runs a daemon. `status` and `invite` report these fields."""

    unit: str
    systemctl: str  # the command that controls it
    config: str = ""  # the file that it has read, if any
    has_gossip_socket: bool = False  # the daemon then ignores `gossip.listen`

    @classmethod
    def of(cls, answer: Mapping[str, Any]) -> "Service | None":
        """Return the unit that an answer of a daemon names. Later releases may add fields."""
        fields = answer.get("service")
        return cls(*(fields[name] for name in cls._fields)) if fields else None

    @property
    def restart(self) -> str:
        """The command that restarts the unit."""
        return f"{self.systemctl} restart {quote(self.unit)}"

    def reword(self, hint: str) -> str:
        """Turn a hint `scuttled serve --OPTION VALUE` into the setting and a restart of the unit.

        `serve` would start another node, with the state of the user who types it. Other hints are
        returned as they are.
        """
        match = re.match(r"scuttled serve (--[a-z-]+)(?: '?([^\s,']+))?", hint)
        if match is None or match[1] not in _SETTINGS:
            return hint
        setting = _SETTINGS[match[1]]
        if setting.field == "data":  # the sandbox has to allow the directory, too
            return "scuttled help state directory"
        if setting.field == "listen" and self.has_gossip_socket:
            # A restart would keep the old socket.
            steps = [f"{self.systemctl} {verb} {quote(self.unit)}" for verb in ("stop", "start")]
            edit = f"{self.systemctl} edit {GOSSIP_SOCKET}, to change ListenStream="
            return f"{edit}, then: {' && '.join(steps)}"
        value = toml(match[2] or True)
        file = self.config or "the configuration file"
        if isinstance(setting.default, list):  # its other entries have to stay
            return f"add {value} to the list {setting.path} in {file}, then: {self.restart}"
        return f"set {setting.path} = {value} in {file}, then: {self.restart}"

    def name_settings(self, hint: str) -> str:
        """Reword the hint of a failed start, in which all options are those of `serve`."""

        def setting(flag: re.Match[str]) -> str:
            return _SETTINGS[flag[0]].path if flag[0] in _SETTINGS else flag[0]

        return re.sub(r"(?<![^ (])--[a-z-]+", setting, self.reword(hint))


def own_service(environ: Mapping[str, str]) -> Service | None:
    """Return the unit that runs this process as its daemon, or None if there is none."""
    # A terminal of a desktop has only INVOCATION_ID, and a container only NOTIFY_SOCKET.
    if not (listens(environ) and environ.get("INVOCATION_ID")):
        return None
    unit, systemctl = service_of(read_proc(Path("/proc/self/cgroup")))
    return Service(unit or SERVICE, systemctl)


def idle_gossip_units(service: str, systemctl: str) -> list[str]:
    """Return the enabled socket units that open the gossip port of a service.

    If its process was given no sockets, these units did not start: they were enabled after its
    start, or a port is taken.
    """
    wanted = {f"FileDescriptorName={GOSSIP}", f"Service={service}"}
    units = set()
    for folder in USER_UNIT_FOLDERS if systemctl == USER_SYSTEMCTL else UNIT_FOLDERS:
        for link in Path(folder).glob("*.wants/*.socket"):
            with suppress(OSError):
                if wanted <= set(link.read_text("utf-8", "replace").splitlines()):
                    units.add(link.name)
    return sorted(units)


def _adopt(fd: int, name: str) -> socket.socket:
    """Take over an inherited descriptor.

    Raises OSError or ValueError, and then leaves it as it was.
    """
    sock = socket.socket(fileno=fd)
    try:
        if name == DNS and sock.family not in (socket.AF_INET, socket.AF_INET6):
            raise ValueError("not a UDP or TCP socket")
        takes_queries = name == DNS and sock.type == socket.SOCK_DGRAM
        if not (takes_queries or sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)):
            raise ValueError("not a listening socket")
        is_stream = sock.type == socket.SOCK_STREAM
        if name == CONTROL and not (is_stream and sock.family == socket.AF_UNIX):
            raise ValueError("not a Unix stream socket")
        if name == GOSSIP and not is_stream:
            raise ValueError("not a stream socket")
    except BaseException:
        sock.detach()
        raise
    os.set_inheritable(fd, False)
    sock.setblocking(False)
    return sock


def _read_int(environ: Mapping[str, str], variable: str) -> int | None:
    text = environ.get(variable, "")
    is_valid = text.isascii() and text.isdigit() and len(text) <= NUMBER_DIGITS_MAX
    return int(text) if is_valid else None
