"""What `scuttled doctor` concludes from the facts that it finds, and its hints."""

import errno
import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from shutil import which
from threading import Event
from time import monotonic
from types import SimpleNamespace
from unittest import mock

import pytest
from support.scripted_daemon import ok

from scuttled.cli.commands.doctor import machine_checks as machine
from scuttled.cli.commands.doctor import network_checks as network
from scuttled.cli.commands.doctor.doctor import in_order
from scuttled.cli.commands.doctor.machine_checks import CheckContext, Symptom, restart_hint
from scuttled.cli.commands.doctor.network_checks import Attempt
from scuttled.cli.context import Invocation
from scuttled.config.settings import Config
from scuttled.errors import NotPermitted, TimedOut, Unavailable

OK = Attempt("ok")


@pytest.fixture(autouse=True)
def _restart(monkeypatch):
    monkeypatch.setattr(machine, "restart_hint", lambda pid: "restart it")


def text(found):
    """A finding as one text: `STATE DESCRIPTIONS -> HINT`."""
    return f"{found.state} {found.words} -> {found.hint}"


def test_failures_come_last_with_their_likeliest_cause_first():
    found = "fail alone, fail peer, fail lag, ok disk, fail dns, warn names, ok daemon"
    symptoms = [Symptom(check, state, "") for state, check in map(str.split, found.split(", "))]
    order = ", ".join(f"{symptom.state} {symptom.check}" for symptom in in_order(symptoms))
    assert order == "ok disk, ok daemon, warn names, fail dns, fail peer, fail lag, fail alone"


def test_calls_run_in_parallel_and_those_without_an_answer_are_left_out(monkeypatch):
    never, answered = Event(), Event()

    def ask(name):
        if name.startswith("dead"):
            never.wait()
        answered.set()
        return name.upper()

    def late():  # the time to answer begins late, so that a busy machine changes nothing
        answered.wait()
        return monotonic()

    monkeypatch.setattr(network, "time", SimpleNamespace(monotonic=late))
    try:
        assert network.in_parallel(ask, ["dead1", "db1", "dead2", "db1"], 0.2) == {"db1": "DB1"}
        assert network.in_parallel(ask, ["a", "b"], 3600.0) == {"a": "A", "b": "B"}
    finally:
        never.set()


# -- the cluster and the daemon


def member(name, version, state="up"):
    return {"name": name, "node": f"{name}-id", "version": version, "state": state, "address": ""}


def test_other_versions_are_named_except_those_of_members_that_are_gone(monkeypatch):
    for program, daemon, members, expected in (
        ("0.9.1", "0.9.1", {"b": "0.9.1"}, "ok 0.9.1 on all nodes -> "),
        ("0.10.0", "0.9.1", {"b": "0.9.1"}, "runs 0.9.1, but 0.10.0 is installed -> restart it"),
        ("0.10.0", "0.10.0", {"b": "0.9.1", "c": "0.10.0"}, "in the cluster: b (0.9.1) -> "),
        ("0.9.1", "0.9.1", {"b": "0.10.0"}, "this node (0.9.1) -> "),
        ("0.9.1", "0.10.0", {}, " -> type -a scuttled"),
    ):
        monkeypatch.setattr(machine, "__version__", program)
        rows = [*(member(*one) for one in members.items()), member("gone", "0.1.0", "silent")]
        status = {"version": daemon, "pid": 1}
        [found] = machine.versions(CheckContext({}, status=status, members=rows))
        assert expected in text(found)
        assert "0.1.0" not in found.words


def test_members_with_the_same_name_are_reported():
    rows = [member("web", "1"), {**member("web", "1"), "node": "77", "address": "db:7960"}]
    rows += [member("web", "1", "silent"), member("db", "1")]
    [found] = machine.names(CheckContext({}, members=rows, namesakes=frozenset(["web"])))
    assert found.words == "2 members have the name web: web-id at an unknown address, 77 at db:7960"


def test_a_changed_file_has_the_command_that_applies_it():
    def found(**compared):
        context = CheckContext({}, status={"pid": 1}, config_diff=compared)
        return [text(symptom) for symptom in machine.configuration(context)]

    peers = {"setting": "cluster.peers", "result": "needs reload", "old": "[]", "new": '["db1"]'}
    listen = {"setting": "gossip.listen", "result": "needs restart", "old": '"a"', "new": '"b"'}
    assert found(refused="", changes=[listen, peers]) == [
        'fail changed since the daemon read it: cluster.peers [] -> ["db1"] -> scuttled reload',
        'fail changed since the daemon read it: gossip.listen "a" -> "b" -> restart it',
    ]
    [refused] = found(path="/my file", refused="line 3", changes=[])
    assert refused.endswith(" -> scuttled config check '/my file'")
    assert found(refused="", changes=[]) == found(settings=[]) == [], "older daemons do not compare"


def test_a_daemon_of_an_earlier_release_cannot_be_checked(daemon, scuttled):
    daemon.answers["status"] = ok(pid=os.getpid(), version="0.1.0")
    done = scuttled("doctor")
    assert done.code == 1
    assert "runs an older release" in done.err
    assert "\nhint: " in done.err


# -- peers and name servers


def test_dialling_distinguishes_open_closed_and_missing_sockets(tmp_path):
    with (
        socket.create_server(("127.0.0.1", 0)) as there,
        socket.socket(socket.AF_UNIX) as local,
        socket.socket() as bound,
    ):
        local.bind(str(tmp_path / "s"))
        local.listen()
        bound.bind(("127.0.0.1", 0))  # reserves the port without listening
        addresses = [f"127.0.0.1:{sock.getsockname()[1]}" for sock in (there, bound)]
        addresses += [f"unix:{tmp_path}/s", f"unix:{tmp_path}/none"]
        came = [network.dial_all(addresses)[address] for address in addresses]
        holder = network.port_owner(there.getsockname()[1])
    assert [attempt.outcome for attempt in came] == ["ok", "refused", "ok", "failed"]
    assert came[3].text == "No such file or directory"
    if which("ss"):
        assert holder == (os.getpid(), Path("/proc/self/comm").read_text().strip())


def test_an_unknown_name_differs_from_a_name_server_that_fails(monkeypatch):
    for number, outcome in ((socket.EAI_NONAME, "unknown"), (socket.EAI_AGAIN, "unnamed")):
        failure = mock.Mock(side_effect=socket.gaierror(number, "why"))
        monkeypatch.setattr(socket, "getaddrinfo", failure)
        assert network.dial_all(["db1"]) == {"db1": Attempt(outcome, "why")}


def test_a_peer_that_is_not_linked_has_a_reason_and_a_hint():
    for outcome, hint in (
        ("refused", "ssh db1 scuttled doctor"),
        ("silent", "ssh db1 uptime"),
        ("unknown", "getent hosts db1 || scuttled config show --origin"),
        ("unreachable", "ip -brief address; ip route; ip -6 route"),
        ("dropped", "ssh db1 'sudo ufw allow 7960/tcp || sudo firewall-cmd --add-port=7960/tcp'"),
    ):
        found = network.diagnose_peer("db1", Attempt(outcome, "why"))
        assert found == ("peer", "fail", "db1: why", hint)
    for state, reason, expected in (
        ("refused", "not invited", "fail db1 answers, but is not linked: not invited -> scuttled"),
        ("connecting", "", "warn db1 answers, but is not linked yet -> scuttled peers"),
        ("never", "", "warn db1 answers, but is not linked yet -> scuttled peers"),
    ):
        row = {"state": state, "reason": reason, "hint": ""}
        assert text(network.diagnose_peer("db1", OK, row)).startswith(expected)


def test_a_dead_name_server_is_one_finding_for_all_names(monkeypatch, tmp_path):
    names = tuple(f"db{number}:7960" for number in range(1, 9))
    config = Config(name="a", data=tmp_path, socket="/s", peers=names)
    monkeypatch.setattr(network, "dial_all", lambda texts: dict.fromkeys(texts, Attempt("unnamed")))
    monkeypatch.setattr(network, "RESOLV_CONF", tmp_path / "resolv.conf")
    for servers, expected in (
        (
            "search lan\nnameserver 10.0.0.53\nnameserver 10.0.0.54\n",
            "fail can't resolve db1, db2, db3, db4, db5 and 3 more: no answer from name server "
            "10.0.0.53, 10.0.0.54; entries in /etc/hosts also work -> ping -c 3 10.0.0.53",
        ),
        ("nameserver 127.0.0.53", " -> resolvectl status"),
        ("# empty\n", f" -> cat {tmp_path}/resolv.conf"),
    ):
        (tmp_path / "resolv.conf").write_text(servers)
        [found] = network.peers(CheckContext({}, config))
        assert text(found).endswith(expected)


def test_invalid_lines_among_the_saved_peers_are_ignored(monkeypatch, tmp_path):
    (tmp_path / "peers").write_text("a..b:1\ndb1\n")
    monkeypatch.setattr(network, "dial_all", lambda texts: dict.fromkeys(texts, OK))
    [found] = network.peers(CheckContext({}, Config(name="a", data=tmp_path, socket="/s")))
    assert text(found) == "ok db1 accepts connections -> "


# -- the port where a node is dialled

OWN = "127.0.0.1:7960"
ANY = "0.0.0.0:7960"


def test_a_node_that_peers_cannot_dial_is_reported(monkeypatch):
    silent, refused = Attempt("silent", "no answer"), Attempt("refused")
    for listen, own, peer, web, reached_at, expected in (
        (ANY, OK, "db1", OK, "", f"ok {ANY} answers, for peers at web"),
        (OWN, OK, "db1", None, "", " -> scuttled serve --listen 0.0.0.0"),
        (OWN, OK, "127.0.0.1:1", None, "", "ok "),
        (ANY, OK, "db1", None, "", "no peer has connected to this node yet"),
        (ANY, OK, "db1", silent, "", "warn peers may dial web, but"),
        (ANY, silent, "db1", None, "", "fail the daemon listens on"),
        (ANY, refused, "db1", None, "", "nsenter -t 77 -n"),
        # Behind NAT, an address is good if peers have reached it.
        (ANY, OK, "db1", refused, "web:7960", "ok "),
        (ANY, OK, "db1", refused, "db:7960", "warn peers may dial web"),
    ):
        status = {"listen": listen, "pid": 77, "control": "/run/c.sock", "reached_at": [reached_at]}
        status["offered"] = [] if web is None else ["web"]
        dialled = {OWN: own, "web": web}
        monkeypatch.setattr(network, "dial_all", lambda texts, found=dialled: found)
        peers = [{"address": peer, "configured": "", "state": "up"}]
        [found] = network.listener(CheckContext({}, status=status, peers=peers))
        assert expected in text(found)


def test_the_reason_why_a_port_is_not_free_is_reported(monkeypatch):
    def findings(listen, error, holder, no_daemon):
        monkeypatch.setattr(network, "_bind", lambda address: error)
        monkeypatch.setattr(network, "port_owner", lambda port: holder)
        config = Config(name="a", data=Path("/s"), socket="/c", listen=listen)
        return [*map(text, network.listener(CheckContext({}, config, no_daemon=no_daemon)))]

    for listen, error, holder, expected in (
        (OWN, 0, None, "ok "),
        (OWN, errno.EADDRINUSE, (77, "nginx"), f"{OWN} is in use by nginx (pid 77)"),
        (OWN, errno.EADDRINUSE, (77, "nginx"), " -> ps -fp 77"),
        (OWN, errno.EADDRINUSE, (0, ""), " -> sudo ss -ltnp 'sport = :7960'"),
        (OWN, errno.EADDRINUSE, (1, "systemd"), "ok "),
        ("10.0.0.1", errno.EADDRNOTAVAIL, None, "10.0.0.1: this machine does not have"),
        ("0.0.0.0:80", errno.EACCES, None, "Permission denied"),
    ):
        # If systemd holds the control socket, clients time out on a daemon that can't start.
        for no_daemon in (Unavailable(""), TimedOut("")):
            [found] = findings(listen, error, holder, no_daemon)
            assert expected in found
    hangs = findings(OWN, errno.EADDRINUSE, (78, "scuttled"), TimedOut(""))
    assert not hangs, "it may be the daemon itself"


# -- this machine


def test_the_hint_of_doctor_is_never_doctor():
    for error in (NotPermitted, TimedOut, Unavailable):
        scene = CheckContext({}, no_daemon=error("", hint="scuttled doctor"), sockets=["/no/such"])
        [found] = machine.daemon(scene)
        assert found.hint.startswith(("scuttled serve", "sudo systemctl restart scuttled"))


def test_each_problem_of_a_disk_has_a_hint(monkeypatch, tmp_path):
    wal = tmp_path / "scuttled.db-wal"
    wal.touch()
    monkeypatch.setattr(machine, "read_proc", lambda path: "pos:\t0\nmnt_id:\t7\n")
    monkeypatch.setattr(machine, "MOUNTS", tmp_path / "mounts")
    for facts, sync, expected in (
        ({}, "full", None),
        ({"f_bavail": 0}, "full", f"fail 0 B free on {tmp_path}, which holds the state"),
        ({"f_favail": 0}, "full", "fail no inodes free on "),
        ({"f_favail": 0, "f_files": 0}, "full", None),  # there is no fixed number
        ({"mount": "ext4 ro,nosuid"}, "full", f"fail {tmp_path} is mounted read-only, perhaps"),
        ({"own": "ro,nosuid"}, "full", None),  # not for the daemon, which is running
        ({"wal": machine.WAL_BYTES_MAX + 1}, "full", f"warn {wal} has"),
        ({"mount": "tmpfs rw"}, "normal", f"warn {tmp_path} is on tmpfs: lost when the machine"),
        ({"mount": "tmpfs rw"}, "off", None),
        ({"mount": "nfs4 rw"}, "normal", f"warn {tmp_path} is on nfs4, a network file system"),
        ({"mount": "ext4 rw,nobarrier"}, "normal", None),
        ({"mount": "ext4 rw,nobarrier"}, "full", f"warn {tmp_path} is mounted without barriers"),
    ):
        os.truncate(wal, facts.get("wal", 0))
        kind, options = facts.get("mount", "ext4 rw").split()
        own = f"7 1 0:1 / {tmp_path} {facts.get('own', 'rw')} shared:1 - {kind} a {options}\n"
        other = f"70 1 0:1 / {tmp_path} ro - tmpfs a ro\n"  # at the same place, but hidden
        (tmp_path / "mounts").write_text(other + own + other)
        room = {"f_bavail": 1 << 30, "f_frsize": 4096, "f_favail": 9, "f_files": 10, **facts}
        monkeypatch.setattr(os, "statvfs", lambda path, room=room: SimpleNamespace(**room))
        status = {"data": tmp_path, "sync": sync}
        found = [each for each in machine.disk(CheckContext({}, status=status)) if each.hint]
        assert [text(each).startswith(expected or "") for each in found] == [True] * bool(expected)


def test_permissions_that_let_other_users_in_are_reported(tmp_path):
    context = CheckContext({}, config=Config(name="a", data=tmp_path, socket="/s"))
    tmp_path.chmod(0o770)
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").chmod(0o640)
    hints = {found.check: found.hint for found in machine.state(context) if found.state == "fail"}
    assert hints == {"state": f"chmod go-w {tmp_path}", "key": f"chmod 0600 {tmp_path}/key"}
    for mode, expected, hint in ((0o660, "ok", ""), (0o666, "warn", f"chmod o-rwx {tmp_path}/key")):
        (tmp_path / "key").chmod(mode)
        [found] = machine.control(CheckContext({}, status={"control": f"{tmp_path}/key"}))
        assert (found.state, found.hint) == (expected, hint)


def test_a_clock_that_was_never_set_or_was_set_back_is_reported(monkeypatch, tmp_path):
    now = 1_797_000_000
    (tmp_path / "scuttled.db").touch()
    for time_s, written_s, skew_ms, state, words in (
        (now, 0, None, "ok", ""),
        (now, now + 1, None, "ok", ""),
        (now, now, -3, "ok", "within 3 ms of all linked peers"),
        (180, 0, None, "fail", "1970-01-01"),
        (now, now + 5 * 3600, None, "fail", "written 5h later"),
    ):
        monkeypatch.setattr(time, "time_ns", lambda ns=time_s * 10**9: ns)
        os.utime(tmp_path / "scuttled.db", (written_s, written_s))
        status = {"data": tmp_path, "skew_ms": skew_ms}
        [found] = machine.clock(CheckContext({}, status=status, peers=[{"state": "up"}]))
        assert (found.state, words in found.words) == (state, True)
        assert found.hint.startswith("sudo timedatectl" if state == "fail" else "")


def test_keys_that_may_use_more_memory_than_there_is_cause_a_warning(monkeypatch):
    context = CheckContext({}, status={"held": {"most": 10**9}, "pid": 1})
    monkeypatch.setattr(machine, "memory_limit", lambda pid: 2 * 10**9)
    assert not [*machine.memory(context)]
    monkeypatch.setattr(machine, "memory_limit", lambda pid: 512 * 10**6)
    [found] = machine.memory(context)
    assert "the kernel kills the daemon at 512.0 MB" in found.words
    assert found.hint.startswith('storage.max_size = "361MB" on all nodes')


def test_links_to_other_machines_need_the_extra_secure(monkeypatch):
    monkeypatch.setattr(machine, "find_spec", lambda name: None)
    for settings, what in (
        ({}, None),
        ({"peers": ("127.0.0.1:7961",)}, None),
        ({"peers": ("db1",)}, "a link beyond this machine (db1)"),
        ({"listen": "0.0.0.0:7960"}, "a link beyond this machine (0.0.0.0:7960)"),
        ({"listen": "0.0.0.0:7960", "insecure": True}, None),
        ({"sign": True}, "signing updates"),
        ({"tls_ca": "/ca.crt"}, "[tls]"),
    ):
        config = Config(name="a", data=Path("/s"), socket="/c", **settings)
        found = [each.words for each in machine.security(CheckContext({}, config))]
        missing = "needs the extra 'secure', which is not installed (cryptography)"
        assert found == ([] if what is None else [f"{what} {missing}"])


# -- commands that start or reach a daemon


def test_the_restart_hint_kills_only_processes_of_scuttled():
    code = "import sys; print(flush=True); sys.stdin.read()"
    for words, kills in ((["/bin/scuttled", "a b"], True), (["/home/scuttled/other"], False)):
        command = [sys.executable, "-c", code, *words]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            process.stdout.readline()
            hint = restart_hint(process.pid)
            process.communicate()
        assert hint.startswith(f"kill {process.pid}; ") == kills
        assert hint.endswith(" /bin/scuttled 'a b'") == kills
    assert machine.command_of(2**22 + 1) == []  # above the highest pid there is
    assert "kill" not in restart_hint(2**22 + 1)


def test_the_hint_for_another_socket_is_taken_from_its_command_line():
    command = ["python3", "scuttled", "serve", "--socket", "/run/my sock", "--memory"]
    assert machine.other_socket_hint(command) == "scuttled doctor --socket '/run/my sock'"
    assert "ss -lxp" in machine.other_socket_hint(["scuttled", "serve"])


def test_a_user_without_a_daemon_checks_the_state_of_the_service(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    service, own = tmp_path / "service", tmp_path / ".local" / "state" / "scuttled"
    service.mkdir()
    monkeypatch.setattr(machine, "_SERVICE_STATE", str(service))
    settings = Invocation({"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)})
    monkeypatch.setattr(settings, "paths", lambda: [f"{tmp_path}/scuttled/control.sock"])
    tmp_path.chmod(0o700)
    assert CheckContext.of(settings, "").config.data == service
    own.mkdir(parents=True)
    assert CheckContext.of(settings, "").config.data == own


def test_the_state_of_another_daemon_is_not_checked(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(machine, "_SERVICE_STATE", str(tmp_path))
    monkeypatch.setattr(machine, "SYSTEM_SOCKET", system := f"{tmp_path}/system")
    (own := tmp_path / ".local" / "state" / "scuttled").mkdir(parents=True)
    (file := tmp_path / "c.toml").write_text(f'node.data = "/d"\ncontrol.socket = "{tmp_path}/s"')
    other = f"{tmp_path}/other"
    tmp_path.chmod(0o700)
    for variables, option, data in (
        ({}, other, ""),
        ({"SCUTTLED_SOCKET": other}, None, ""),
        ({"SCUTTLED_CONFIG": str(file)}, other, ""),
        ({"SCUTTLED_CONFIG": str(file)}, f"{tmp_path}/s", "/d"),
        ({"SCUTTLED_DATA": "/d"}, other, "/d"),
        ({}, f"{tmp_path}/scuttled/control.sock", str(own)),
        ({}, system, str(tmp_path)),
    ):
        settings = Invocation(
            {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path), **variables}
        )
        settings.socket = option
        context = CheckContext.of(settings, "")
        assert context.data == data
        [found] = machine.state(context)
        assert ("not checked" in found.words) == (not data)


@pytest.mark.parametrize(
    ("variables", "name", "expected"),
    [
        ({}, "own", ["127.0.0.1:1", "db1"]),
        ({}, "other", []),
        ({"SCUTTLED_DATA": "/nowhere"}, "other", []),
        ({"SCUTTLED_LISTEN": "127.0.0.1:2"}, "other", ["127.0.0.1:2"]),
        ({"SCUTTLED_PEERS": "db2"}, "other", ["db2"]),
    ],
)
def test_port_and_peers_of_another_daemon_are_not_checked(
    tmp_path, monkeypatch, variables, name, expected
):
    monkeypatch.setattr(network, "_bind", lambda address: 0)
    monkeypatch.setattr(network, "dial_all", lambda texts: dict.fromkeys(texts, OK))
    tmp_path.chmod(0o700)
    (file := tmp_path / "c.toml").write_text(
        f'node.data = "{tmp_path}/d"\ncontrol.socket = "{tmp_path}/own"\n'
        'gossip.listen = "127.0.0.1:1"\ncluster.peers = ["db1"]'
    )
    settings = Invocation({"HOME": str(tmp_path), "SCUTTLED_CONFIG": str(file), **variables})
    settings.socket = f"{tmp_path}/{name}"
    context = CheckContext.of(settings, "")
    found = [*network.listener(context), *network.peers(context)]
    assert [each.words.split()[0] for each in found if each.state == "ok"] == expected
    assert sum(each.words.startswith("not checked") for each in found) == 2 - len(expected)


def test_a_terminal_shows_a_hint_below_each_check_that_has_one(scuttled, monkeypatch):
    found = [Symptom("disk", "ok", "fine"), Symptom("clock", "warn", "late", "date")]
    monkeypatch.setattr(machine, "CHECKS", [lambda context: found])
    monkeypatch.setattr(network, "CHECKS", [])
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    assert scuttled("doctor").out == b"ok   disk: fine\nwarn clock: late\n     hint: date\n"


def test_a_daemon_is_restarted_in_its_own_working_directory(tmp_path):
    command = [sys.executable, "-c", "print(flush=True); input()", "scuttled", "--data", "state"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    (tmp_path / "a b").mkdir()
    with subprocess.Popen(command, cwd=tmp_path / "a b", **pipes) as process:
        process.stdout.readline()
        hint = restart_hint(process.pid)
        process.communicate(b"\n")
    assert f"; cd '{tmp_path}/a b' && " in hint


def test_a_daemon_is_restarted_by_its_unit_whatever_that_is_named():
    status = {"pid": 1, "service": machine.Service("gossip.service", "systemctl")._asdict()}
    assert CheckContext({}, status=status).restart_hint == "systemctl restart gossip.service"
