"""The protocol between systemd and a daemon, and the unit files."""

import os
import re
import socket
from pathlib import Path

import pytest

from scuttled.errors import CONFIG, DATAERR, UNAVAILABLE, USAGE
from scuttled.runtime.systemd import (
    DNS,
    FIRST_FD,
    GOSSIP,
    idle_gossip_units,
    inherited_sockets,
    notify,
    service_of,
    watchdog_interval_s,
)
from scuttled.util.address import DNS_PORT, PORT


@pytest.fixture
def systemd(tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(str(tmp_path / "notify"))
        sock.setblocking(False)  # a datagram is there as soon as it is sent
        yield sock


def test_fields_arrive_in_one_datagram_also_at_an_abstract_socket(systemd):
    assert notify("READY=1\nSTATUS=3 peers", {"NOTIFY_SOCKET": systemd.getsockname()})
    assert systemd.recv(100) == b"READY=1\nSTATUS=3 peers"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind("")  # the kernel picks an abstract name
        assert notify("WATCHDOG=1", {"NOTIFY_SOCKET": f"@{sock.getsockname()[1:].decode()}"})
        assert sock.recv(100) == b"WATCHDOG=1"


@pytest.mark.parametrize("path", [None, "", "relative", "/nowhere/notify", "/" + "x" * 200, "gone"])
def test_a_missing_socket_is_no_error(systemd, path):
    if path == "gone":
        path = systemd.getsockname()
        systemd.close()
    assert not notify("READY=1", {} if path is None else {"NOTIFY_SOCKET": path})


def test_the_watchdog_gets_two_signs_of_life_per_interval():
    for pid, interval_s in (("", 15.0), ("7", 15.0), ("8", None)):
        environ = {"WATCHDOG_USEC": "30000000", "WATCHDOG_PID": pid}
        assert watchdog_interval_s(environ, 7) == interval_s
    for usec in ("", "0", "soon", "9" * 400, "9" * 5000):
        assert watchdog_interval_s({"WATCHDOG_USEC": usec}, 7) is None


def test_inherited_sockets_are_found_by_name_and_kept_from_children(tmp_path, monkeypatch):
    """Without the one that takes datagrams."""
    first = 200  # pytest has other files where systemd puts the sockets
    monkeypatch.setattr("scuttled.runtime.systemd.FIRST_FD", first)
    for at, kind in enumerate([*[socket.SOCK_STREAM] * 4, socket.SOCK_SEQPACKET]):
        with socket.socket(socket.AF_UNIX, kind) as sock:
            sock.bind(str(tmp_path / str(at)))
            sock.listen()
            os.dup2(sock.fileno(), first + at)
    names = "control:peers:control::gossip"
    environ = {"LISTEN_PID": "7", "LISTEN_FDS": "5", "LISTEN_FDNAMES": names}
    found = inherited_sockets(environ, 7)
    assert environ == {}
    os.close(first + 4)
    control, [peers], [unnamed] = found.pop("control"), found.pop("peers"), found.pop("unknown")
    assert found == {}
    for at, sock in enumerate([control[0], peers, control[1], unnamed]):
        with sock:
            assert (sock.fileno(), sock.getsockname()) == (first + at, str(tmp_path / str(at)))
            assert (sock.getblocking(), os.get_inheritable(sock.fileno())) == (False, False)


def test_without_systemd_nothing_is_inherited():
    assert FIRST_FD == 3
    for pid, count in (("", ""), ("7", ""), ("x", "y"), ("7", "-1"), ("7", "9" * 5000), ("1", "5")):
        environ = {"LISTEN_PID": pid, "LISTEN_FDS": count}
        assert inherited_sockets(environ, 7) == environ == {}


NO_RESTART = f"RestartPreventExitStatus={USAGE} {DATAERR} {UNAVAILABLE} {CONFIG}"
UNITS = Path(__file__).parents[3] / "systemd"


def _lines(unit):
    lines = (UNITS / unit).read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and line[0] not in "#["]


@pytest.mark.parametrize(
    ("unit", "line"),
    [
        ("scuttled.service", NO_RESTART),
        ("user/scuttled.service", NO_RESTART),
        ("scuttled.socket", "FileDescriptorName=control"),
        ("scuttled-gossip.socket", f"FileDescriptorName={GOSSIP}"),
        ("scuttled-gossip.socket", f"ListenStream=[::]:{PORT}"),
        ("scuttled-dns.socket", f"FileDescriptorName={DNS}"),
        ("scuttled-dns.socket", f"ListenDatagram=127.0.0.1:{DNS_PORT}"),
        ("scuttled-dns.socket", f"ListenStream=127.0.0.1:{DNS_PORT}"),
    ],
)
def test_units_have_the_names_and_numbers_of_the_daemon(unit, line):
    assert line in _lines(unit)


@pytest.mark.parametrize("unit", sorted(path.name for path in UNITS.glob("*.socket")))
def test_only_its_service_keeps_a_socket_open(unit):
    assert "StopWhenUnneeded=yes" in _lines(unit)
    [wanted] = [line for line in _lines(unit) if line.startswith("WantedBy=")]
    assert re.fullmatch(r"WantedBy=scuttled(@%i)?\.service", wanted)


def test_a_drop_in_adds_to_the_service_what_its_comment_says():
    for drop_in, added in {
        "control-group.conf": ["SystemCallFilter=@chown"],
        "notify-reload.conf": [],
    }.items():
        assert _lines(f"drop-ins/{drop_in}") == added
        text = (UNITS / "drop-ins" / drop_in).read_text(encoding="utf-8")
        assert f"/etc/systemd/system/scuttled.service.d/{drop_in}" in text


def test_an_instance_differs_from_the_service_only_in_its_places():
    for kind in ("service", "socket"):
        instance = [re.sub("(-|@| of | )%i", "", line) for line in _lines(f"scuttled@.{kind}")]
        once, many = (
            [line for line in lines if not line.startswith(("After=", "ExecStart="))]
            for lines in (_lines(f"scuttled.{kind}"), instance)
        )
        assert once == many, "what is changed in one is to be changed in the other"


def test_an_enabled_gossip_socket_is_found_for_its_own_service_only(tmp_path, monkeypatch):
    """A daemon without its sockets listens where its configuration says: often on loopback only."""
    monkeypatch.setattr("scuttled.runtime.systemd.UNIT_FOLDERS", (str(tmp_path),))
    wants = tmp_path / "sockets.target.wants"
    wants.mkdir()
    for name in ("scuttled.socket", "scuttled-gossip.socket"):
        (wants / name).symlink_to(UNITS / name)
    (wants / "gone.socket").symlink_to(tmp_path / "gone")
    user = "user.slice/user-1000.slice"
    system, own = "sudo systemctl", "systemctl --user"
    for group, service, call, found in (
        ("system.slice/scuttled.service\n", "scuttled.service", system, ["scuttled-gossip.socket"]),
        ("system.slice/a/scuttled@b.service\n", "scuttled@b.service", system, []),
        (f"{user}/user@1000.service/app.slice/scuttled.service", "scuttled.service", own, []),
        (f"{user}/session-3.scope", "", own, []),
    ):
        assert service_of(f"1:name=x:/\n0::/{group}") == (service, call)
        assert idle_gossip_units(service, call) == found
