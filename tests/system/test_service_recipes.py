"""The recipes of docs/reference/services.md, as they are written there, with the real programs.

Two machines are network namespaces without a way out. The programs run on `a`.
test_service_discovery.py has nginx and haproxy under steady requests.
"""

import json
import os
import socket
import subprocess
import threading
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection, HTTPException
from socketserver import StreamRequestHandler, ThreadingTCPServer
from textwrap import dedent

import dns.message
import dns.rcode
import pytest
from support.examples import DOCS, fenced, passage
from support.namespaces import machines, switch
from support.programs import require
from support.services import Owner, states
from support.waiting import until

PAGE = DOCS / "reference/services.md"
WEB = "web.scuttled.internal"
A, B = "10.77.0.1", "10.77.0.2"
IN_A_ROW = 12  # the proxies take their servers in turns

# Runs a part of systemd apart from that of this machine: /etc and /run are folders of the test.
# If /sys is read-only, networkd does not wait for udev.
APART = "mount --bind etc /etc; mount --bind run /run; mount -o remount,bind,ro /sys; exec $0"
USERS = "systemd-network:x:990:990::/:\nsystemd-resolve:x:991:991::/:\n"


class Endpoint(StreamRequestHandler):
    """Answers each request with the address and port at which it arrived, as a valid metric."""

    def handle(self):
        while self.rfile.readline().strip():
            pass
        address, port = self.connection.getsockname()
        head = "HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\n\r\n"
        self.wfile.write(f"{head}# {address}:{port}\n".encode())


class Site:
    """Two daemons in one cluster, and other programs beside them. Machines are given by name."""

    def __init__(self, fleet, stack):
        self._stack = stack
        self.folder = fleet.directory
        self.machines = {each.name: each for each in stack.enter_context(machines(*"ab"))}
        self.plug = switch(*self.machines.values())
        args = ["--listen", "0.0.0.0:7960", "--dns", "7953", "--http", "127.0.0.1:7961"]
        a = fleet.daemon("a", args=args, prefix=self.machines["a"].prefix)
        args += ["--join", a.ask("invite")["line"]]
        self.daemons = {"a": a, "b": fleet.daemon("b", args=args, prefix=self.machines["b"].prefix)}
        a.wait("--peers", "1")

    def add_instance(self, name, port=8080):
        """Start a server, and register it as `web`. Returns the owner of the instance."""
        with self.machines[name].entered():
            server = self._stack.enter_context(ThreadingTCPServer(("", port), Endpoint))
        threading.Thread(target=server.serve_forever, args=[0.05]).start()
        self._stack.callback(server.shutdown)
        return self._stack.enter_context(closing(Owner(self.daemons[name], port=port)))

    def start(self, name, *command):
        process = subprocess.Popen([*self.machines[name].prefix, *command], cwd=self.folder)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def start_dnsmasq(self, name, settings):
        self.write(f"dnsmasq-{name}.conf", f"no-resolv\nno-hosts\n{settings}")
        self.start(name, "dnsmasq", "--no-daemon", f"--conf-file=dnsmasq-{name}.conf")

    def write(self, path, text):
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_text(text)

    def get(self, port, path="/"):
        """Return the body of an answer on `a`, or "HTTP 503", or None without an answer."""
        connection = HTTPConnection("127.0.0.1", port, timeout=5)
        with self.machines["a"].entered(), closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", path, headers={"Host": "www.example.com"})
            answer = connection.getresponse()
            return answer.read().decode() if answer.status == 200 else f"HTTP {answer.status}"

    def reached(self, port):
        """Return the endpoints that answer some requests to a proxy, and its errors."""
        return {str(self.get(port)).strip("# \n") for _ in range(IN_A_ROW)}

    def look_up(self, server, name, kind="A"):
        """Ask a name server on `a` until it answers. Returns the code, and then the records."""

        def ask():
            with self.machines["a"].entered():
                client = socket.socket(type=socket.SOCK_DGRAM)
            with client, suppress(OSError):
                client.settimeout(1)
                client.connect((server, 53))
                client.send(dns.message.make_query(name, kind).to_wire())
                return dns.message.from_wire(client.recv(512))

        answer = until(ask, f"{server} to answer for {name}")
        records = sorted(str(record) for group in answer.answer for record in group)
        return [dns.rcode.to_text(answer.rcode()), *records]

    def watch_queries(self):
        """Return a function that returns all names that have been sent to the daemon of `a`."""
        with self.machines["a"].entered():  # this socket gets a copy of each UDP packet
            copies = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_UDP)
        self._stack.enter_context(copies).setblocking(False)
        names = set()

        def asked():
            with suppress(BlockingIOError):
                while packet := copies.recv(1 << 16):
                    if int.from_bytes(packet[22:24]) == 7953:  # after 20 bytes of IP, 8 of UDP
                        question = dns.message.from_wire(packet[28:]).question[0]
                        names.add(question.name.to_text(omit_final_dot=True).lower())
            return names

        return asked


@pytest.fixture
def site(fleet, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin:/lib/systemd")
    with ExitStack() as stack:
        yield Site(fleet, stack)


def becomes(read, expected):
    until(lambda: read() == expected, lambda: f"{expected}, not {read()}", poll_s=0.1)


def test_haproxy_uses_three_ports_of_one_address(site):
    """hashicorp/consul#5968"""
    require("haproxy")
    for port in (8081, 8082, 8083):
        site.add_instance("b", port)
    site.write("haproxy.cfg", dedent(passage(PAGE, "resolvers scuttled")))
    site.start("a", "haproxy", "-db", "-n", "1000", "-f", "haproxy.cfg")
    becomes(lambda: site.reached(8000), {f"{B}:8081", f"{B}:8082", f"{B}:8083"})


def test_prometheus_finds_instances_and_keeps_the_target_of_a_dead_machine(site):
    """prometheus-operator/prometheus-operator#749"""
    require("prometheus")

    def ask(path, field):
        body = site.get(9090, f"/api/v1/{path}") or ""
        return json.loads(body)["data"][field] if body.startswith("{") else []

    def up():
        rows = ask("query?query=up", "result")
        return sorted(
            (r["metric"]["machine"], r["metric"]["instance"], r["value"][1]) for r in rows
        )

    def discovered():
        targets = [each["discoveredLabels"] for each in ask("targets", "activeTargets")]
        return {each["__address__"]: each["__meta_scuttled_state"] for each in targets}

    ending = site.add_instance("a")
    site.add_instance("b")
    site.write(
        "prometheus.yml", "global: {scrape_interval: 1s}\n" + fenced(PAGE, "scrape_configs:")
    )
    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    site.start("a", "prometheus", *options, "--web.listen-address=127.0.0.1:9090")
    becomes(up, [("a", f"{A}:8080", "1"), ("b", f"{B}:8080", "1")])

    ending.close()
    site.add_instance("a", 8081)
    site.daemons["b"].kill9()
    site.plug(site.machines["b"], False)
    becomes(discovered, {f"{A}:8081": "passing", f"{B}:8080": "lost"})
    becomes(up, [("a", f"{A}:8081", "1"), ("b", f"{B}:8080", "0")])


def test_traefik_follows_the_answers_until_the_last_instance_has_ended(site):
    require("traefik")
    first = site.add_instance("a")
    quiet = "global: {checkNewVersion: false}\n"
    site.write("traefik.yml", fenced(PAGE, "# traefik.yml") + quiet)
    site.write("routers.yml", fenced(PAGE, "# routers.yml"))
    site.start("a", "traefik", "--configFile=traefik.yml")
    becomes(lambda: site.reached(80), {f"{A}:8080"})

    second = site.add_instance("b", 8081)
    becomes(lambda: site.reached(80), {f"{A}:8080", f"{B}:8081"})

    # The servers go on answering, so only Traefik's list can keep requests from them.
    first.close()
    second.fail()
    becomes(lambda: site.reached(80), {"HTTP 503"})
    second.report(), second.report()
    becomes(lambda: site.reached(80), {f"{B}:8081"})
    second.close()
    becomes(lambda: site.reached(80), {"HTTP 404"})


def check_forwarder(site, server):
    """Check that a name server on `a` asks the daemon for services, and `b` for other names."""
    asked = site.watch_queries()
    site.start_dnsmasq("b", f"local=/example.com/\nhost-record=www.example.com,{B}\n")
    becomes(lambda: site.look_up(server, "db.scuttled.internal"), ["NXDOMAIN"])
    becomes(lambda: site.look_up(server, "www.example.com"), ["NOERROR", B])
    assert site.look_up(server, "none.example.com") == ["NXDOMAIN"]

    # docker/for-mac#5088: a cached NXDOMAIN for AAAA would also deny the addresses.
    first = site.add_instance("a")
    becomes(lambda: states(site.daemons["a"]), {"a": "passing"})
    assert site.look_up(server, WEB, "AAAA") == ["NOERROR"]
    assert site.look_up(server, WEB) == ["NOERROR", A]

    site.add_instance("b")
    becomes(lambda: site.look_up(server, WEB), ["NOERROR", A, B])
    first.fail()
    becomes(lambda: site.look_up(server, WEB), ["NOERROR", B])
    srv = "1 1 8080 10-77-0-2.addr.scuttled.internal."
    assert site.look_up(server, "_web._tcp.scuttled.internal", "SRV") == ["NOERROR", srv]
    assert asked() == {WEB, "_web._tcp.scuttled.internal", "db.scuttled.internal"}


def test_dnsmasq_forwards_only_the_names_of_services(site):
    require("dnsmasq")
    recipe = dedent(passage(PAGE, "server=/scuttled.internal/"))
    rebinding = "stop-dns-rebind\nrebind-domain-ok=/example.com/\n"
    site.start_dnsmasq("a", f"server={B}\n{rebinding}{recipe}")
    check_forwarder(site, "127.0.0.1")


def test_systemd_resolved_forwards_only_the_names_of_services(site):
    require("dnsmasq")
    require("systemd-networkd")
    require("systemd-resolved")
    for name in ("scuttled.netdev", "scuttled.network", "scuttled-end.network"):
        path = f"etc/systemd/network/{name}"
        site.write(path, fenced(PAGE, f"# /{path}"))
    uplink = f"[Match]\nName=switch\n[Network]\nKeepConfiguration=yes\nDNS={B}\n"
    site.write("etc/systemd/network/uplink.network", uplink)
    site.write("etc/passwd", USERS)
    site.write("etc/machine-id", "1" * 32 + "\n")
    (site.folder / "run/systemd").mkdir(parents=True)
    site.start("a", "unshare", "--mount", "sh", "-ec", APART, "systemd-networkd")
    until((site.folder / "run/systemd/netif/state").exists, "networkd to start")
    site.start("a", "unshare", "--mount", "sh", "-ec", APART, "systemd-resolved")
    check_forwarder(site, "127.0.0.53")
