"""`scuttled doctor` on real daemons, files, ports and networks.

tests/unit/cli/test_doctor.py has a test for each finding.
"""

import json
import socket

from support.namespaces import cable, machines


def findings(daemon, *args, **how):
    """Its findings by check; the exit code says whether something fails."""
    done = daemon.cli("doctor", "-j", *args, check=False, **how)
    rows = [json.loads(line) for line in done.stdout.splitlines()]
    failed = [row for row in rows if row["state"] == "fail"]
    assert done.returncode == (1 if failed else 0), done.stderr
    assert all(row["hint"] for row in failed), failed
    return {row["check"]: row for row in rows}


def failures(daemon, *args, **how):
    rows = findings(daemon, *args, **how)
    return {check: row for check, row in rows.items() if row["state"] == "fail"}


def test_problems_are_found_with_and_without_a_running_daemon(fleet, tmp_path):
    file = tmp_path / "f.toml"
    file.write_text('[log]\nlevel = "info"\n')
    a = fleet.daemon("a", args=["--config", str(file)])
    fleet.daemon("b", peers=["a"]).wait("--peers", "1", "--synced")
    assert not failures(a)
    assert findings(a)["peers"]["words"] == "linked with b"

    a.data.chmod(0o777)
    file.write_text('[log]\nlevel = "debug"\n')
    found = failures(a, "--peer", fleet.address("nobody"))
    assert found.keys() == {"state", "config", "peer"}
    assert 'log.level "info" -> "debug"' in found["config"]["words"]
    assert "no program listens" in found["peer"]["words"]

    elsewhere = {"SCUTTLED_DATA": str(a.data), "SCUTTLED_SOCKET": str(fleet.sockets / "none")}
    hint = failures(a, env=elsewhere)["daemon"]["hint"]
    assert hint == f"scuttled doctor --socket {a.socket}"
    a.stop()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        listen = f"127.0.0.1:{taken.getsockname()[1]}"
        found = failures(a, env={"SCUTTLED_DATA": str(a.data), "SCUTTLED_LISTEN": listen})
    assert f"{listen} is in use by" in found["listen"]["words"]
    assert [*found][:3] == ["state", "listen", "daemon"], "the cause comes first"
    file.write_text("[cluster]\npears = []\n")
    found = failures(a, env={"SCUTTLED_CONFIG": str(file)})
    assert f"{file}:2: unknown key 'pears'" in found["config"]["words"]


def test_doctor_and_status_report_a_certificate_that_expires_soon(office):
    office.cert("issue", "a", "--days", "5")
    daemon = office.daemon("a")
    found = failures(daemon)["certificate"]
    assert "expires at" in found["words"]
    assert found["hint"] == "scuttled cert issue a --renew && scuttled reload"
    assert "expires at" in daemon.fails(1, "status", "--check")
    office.cert("issue", "a", "--renew")
    daemon.cli("reload")
    assert not failures(daemon)


def test_a_dead_name_server_and_a_firewall_are_found_without_waiting_for_each_name(fleet, tmp_path):
    """On a machine whose packets to 10.77.0.66 and beyond are lost."""
    with machines("a", "b") as (a, b):
        port, others = cable(a, "10.77.0.1/24", b, "10.77.0.2/24")
        b.firewall(others, 7960)
        a.ip(f"neigh add 10.77.0.66 lladdr 02:00:00:00:00:66 dev {port}")
        a.ip("route add default via 10.77.0.66")
        resolv = tmp_path / "resolv.conf"
        resolv.write_text("nameserver 10.77.0.66\n")
        mount = f"mount --bind {resolv} /etc/resolv.conf"
        prefix = [*a.prefix, "unshare", "-m", "sh", "-c", f'{mount} && exec "$@"', "sh"]
        names = ",".join(f"db{number}.example" for number in range(40))
        env = {"SCUTTLED_PEERS": f"{names},10.77.0.2"}
        rows = findings(fleet.daemon("a", start=False), prefix=prefix, env=env)
    words = "can't resolve db0.example, "
    assert rows["dns"]["words"].startswith(words)
    assert ": no answer from name server 10.77.0.66;" in rows["dns"]["words"]
    assert "10.77.0.2: no answer within 3 s" in rows["peer"]["words"]
