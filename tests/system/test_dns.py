"""DNS of real daemons, by UDP and TCP."""

import socket

import dns.query
import pytest
from dns.message import from_wire, make_query
from support.namespaces import cable, machines
from support.waiting import PATIENCE_S

from scuttled.errors import Unavailable

QUERY = make_query("web.scuttled.internal", "A")


@pytest.mark.parametrize("ask", [dns.query.udp, dns.query.tcp])
def test_a_daemon_answers_where_it_says(fleet, ask):
    a = fleet.daemon("a", args=["--dns", "0"])
    a.set_many({"svc/web/1": "10.0.0.1:80"})
    [address] = a.ask("status")["dns"]
    host, port = address.split(":")
    assert host == "127.0.0.1"
    assert f"dns      {address}  zone scuttled.internal" in a.log()
    assert str(ask(QUERY, host, PATIENCE_S, int(port)).answer[0][0]) == "10.0.0.1"


def test_on_a_wildcard_address_the_answer_comes_from_the_address_that_was_asked(fleet):
    a = fleet.daemon("a", args=["--dns", "0.0.0.0:0"])
    asked = ("127.0.0.9", int(a.ask("status")["dns"][0].split(":")[1]))
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(PATIENCE_S)
        client.sendto(QUERY.to_wire(), asked)
        assert client.recvfrom(512)[1] == asked


@pytest.mark.parametrize(
    ("own", "client"),
    [("fe80::1", "fd00::2"), ("fe80::1", "fe80::2"), ("169.254.1.1", "169.254.1.2")],
)
def test_a_link_local_address_answers_on_the_link_of_the_query(fleet, own, client):
    family, kind = (socket.AF_INET6, "AAAA") if ":" in own else (socket.AF_INET, "A")
    with machines("a", "b", "c") as (a, b, c):
        cable(a, "169.254.2.1/16", c, "")  # the routing table prefers this link
        cable(a, "fe80::1/64,fd00::1/64,169.254.1.1/16", b, f"{client}/16")
        for name in ("all", "eth1"):
            a.set_knob(f"net/ipv4/conf/{name}/rp_filter", 0)
        fleet.daemon("a", args=["--dns", "[::]:7953"], prefix=a.prefix)
        with b.entered(), socket.socket(family, socket.SOCK_DGRAM) as sock:
            link = (0, socket.if_nametoindex("eth0")) if ":" in own else ()
            sock.settimeout(PATIENCE_S)
            sock.bind((client, 0, *link))
            sock.connect((own, 7953, *link))
            sock.send(make_query("ns.addr.scuttled.internal", kind).to_wire())
            assert str(from_wire(sock.recv(512)).answer[0][0]) == own


def test_queries_wait_at_the_sockets_of_systemd_while_the_daemon_is_stopped(fleet):
    a = fleet.daemon("a", start=False)
    with (
        socket.create_server(("127.0.0.1", 0)) as tcp,
        socket.socket(type=socket.SOCK_DGRAM) as udp,
        socket.socket(type=socket.SOCK_DGRAM) as client,
    ):
        udp.bind(("127.0.0.1", 0))
        client.settimeout(PATIENCE_S)
        fds = [tcp.fileno(), udp.fileno()]
        moves = f"exec 100<&{fds[0]} 101<&{fds[1]} 3<&100 4<&101"
        script = f'{moves}; LISTEN_PID=$$ LISTEN_FDS=2 LISTEN_FDNAMES=dns:dns exec "$@"'
        a.prefix = ["bash", "-c", script, "--"]
        for _ in range(2):
            client.sendto(QUERY.to_wire(), udp.getsockname())
            a.start(pass_fds=fds)
            assert QUERY.is_response(from_wire(client.recv(512)))
            assert dns.query.tcp(QUERY, "127.0.0.1", PATIENCE_S, tcp.getsockname()[1]).authority
            assert a.stop() == 0


def test_a_changed_zone_needs_a_restart(fleet, tmp_path):
    (config := tmp_path / "scuttled.toml").touch()
    a = fleet.daemon("a", args=["--dns", "0", "--config", str(config)])
    config.write_text('dns.zone = "other.internal"')
    assert "needs restart" in a.cli("reload", check=False).stdout.decode()


def test_without_the_extra_the_error_names_it(fleet, tmp_path):
    (tmp_path / "dns.py").write_text("raise ImportError(name='dns')")
    a = fleet.daemon("a", args=["--dns", "0"], env={"PYTHONPATH": str(tmp_path)}, start=False)
    assert "DNS needs the extra 'dns'" in a.fails_to_start(Unavailable.code)
