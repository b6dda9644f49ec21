"""A daemon under systemd, with systemd-socket-activate and a notify socket in its place."""

import os
import re
import signal
import socket
import time
from pathlib import Path

from support.programs import require
from support.waiting import until

ACTIVATE = "systemd-socket-activate"


def test_systemd_receives_readiness_status_reloads_and_the_end(fleet, systemd, tmp_path):
    config = tmp_path / "scuttled.toml"
    config.touch()
    env = {"NOTIFY_SOCKET": systemd.path}
    a = fleet.daemon("a", peers=["b"], args=["--config", str(config)], env=env, start=False)
    a.start(wait=False)
    first = systemd.next()
    assert (first["READY"], first["STATUS"]) == ("1", "0/1 peers, 0 keys, lag 0")
    a.ask("hello", protocol=[1, 1])  # answered at once

    fleet.daemon("b")
    a.ask("set", model="default", key="k", kind="text", value="v")
    until(lambda: systemd.until("STATUS")["STATUS"] == "1/1 peers, 1 key, lag 0", "the status")

    # systemd (253, notify-reload) ends a daemon whose RELOADING is not dated by this clock.
    for text, is_refused in (('log.level = "debug"', False), ("log.level = 3", True)):
        config.write_text(text)
        before_us = time.monotonic_ns() // 1000
        os.kill(a.pid, signal.SIGHUP)
        begun = systemd.until("RELOADING")
        assert begun.keys() == {"RELOADING", "MONOTONIC_USEC"}
        assert before_us <= int(begun["MONOTONIC_USEC"]) <= time.monotonic_ns() // 1000
        done = systemd.until("READY")
        assert ("; reload failed: " in done["STATUS"]) == is_refused

    assert a.stop() == 0
    # The status is updated each second, also during the stop.
    states = [fields for fields in systemd.pending() if fields.keys() != {"STATUS"}]
    assert states == [{"STOPPING": "1"}]


def test_the_watchdog_gets_signs_of_life_only_while_the_event_loop_runs(fleet, systemd):
    a = fleet.daemon("a", env={"NOTIFY_SOCKET": systemd.path, "WATCHDOG_USEC": "500000"})
    for _ in range(3):
        systemd.until("WATCHDOG")
    a.pause()
    until(lambda: "(stopped)" in Path(f"/proc/{a.pid}/status").read_text(), "it to stop")
    systemd.pending()
    assert systemd.next(1) == {}
    a.resume()
    systemd.until("WATCHDOG")


def _activated(fleet, systemd, names, *listens):
    """A daemon that systemd-socket-activate starts at the first call."""
    require(ACTIVATE)
    where = [word for listen in listens for word in ("-l", str(listen))]
    prefix = [ACTIVATE, *where, f"--fdname={names}", f"-ENOTIFY_SOCKET={systemd.path}"]
    a = fleet.daemon("a", prefix=prefix, start=False).start(wait=False)
    # The file of a socket exists before it listens, and a trial connection would start the daemon.
    until(lambda: a.log().count("Listening on ") == len(listens), "the sockets to listen")
    return a


def test_a_control_socket_of_systemd_is_used_and_stays(fleet, systemd):
    path = fleet.sockets / "a.sock"
    a = _activated(fleet, systemd, "control", path)
    assert systemd.pending() == [], "the socket exists before the first call"
    inode = path.stat().st_ino
    with a.client() as client:
        client.hello()  # waits until the daemon is up
        systemd.until("READY")
        assert a.stop() == 0
    assert path.stat().st_ino == inode
    assert "Traceback" not in a.log()


def test_gossip_ports_of_systemd_replace_the_configured_one(fleet, systemd):
    """Peers that dial before the daemon is up wait for it."""
    given = [fleet.address("given"), fleet.address("given too")]
    a = _activated(fleet, systemd, "gossip:gossip", *given)
    b = fleet.daemon("b", args=["--peers", given[0]])
    c = fleet.daemon("c", args=["--peers", given[1]])
    systemd.until("READY")
    a.wait("--peers", "2")
    b.cli("set", "greeting", "hello")
    c.wait("--key", "greeting=hello")
    host, _, port = a.address.rpartition(":")
    with socket.socket() as caller:
        assert caller.connect_ex((host, int(port))) != 0, "--listen is not in force as well"
    assert f"gossip port from systemd: {' '.join(given)}" in a.log()
    assert a.ask("status")["listen"] == given[0]
    assert a.stop() == 0
    assert "Traceback" not in a.log()


def test_a_gossip_port_that_outlives_the_daemon_is_never_shut_down(fleet):
    """systemd keeps it open, so peers that dial between two runs are linked with the second."""
    a = fleet.daemon("a", start=False)
    host, _, port = fleet.address("kept").rpartition(":")
    with socket.create_server((host, int(port))) as kept:
        fd = kept.fileno()
        script = f'exec 3<&{fd}; LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=gossip exec "$@"'
        a.prefix = ["bash", "-c", script, "--"]
        for _ in range(2):
            a.start(pass_fds=[fd])
            assert a.ask("status")["listen"] == fleet.address("kept")
            assert a.stop() == 0
            with socket.create_connection((host, int(port))):
                pass  # taken by the kernel, for a's next run


def test_a_rule_and_a_check_that_fail_name_the_sandbox(fleet, systemd, tmp_path):
    (tmp_path / "a.toml").write_text(
        '[[on]]\nkeys = ["k"]\nrun = "false"\n[[service]]\nname = "web"\nport = 1\ncheck = "false"'
    )
    env = {"NOTIFY_SOCKET": systemd.path, "INVOCATION_ID": "1"}
    a = fleet.daemon("a", args=["--config", f"{tmp_path}/a.toml"], env=env)
    until(lambda: b"sandbox of" in a.cli("services", "web", check=False).stdout, "the check")
    until(lambda: a.cli("set", "k", "v") and re.search("on k: .*sandbox of", a.log()), "the rule")


def test_the_hint_for_a_stopped_service_starts_its_unit(fleet, systemd):
    a = fleet.daemon("a", env={"NOTIFY_SOCKET": systemd.path, "INVOCATION_ID": "1"})
    a.stop()
    assert re.search(rb"hint: .*systemctl.* start \S+\.service", a.cli("ls", check=False).stderr)
