"""nginx and haproxy follow the services of three machines by DNS, under steady requests.

Each machine is a network namespace with a daemon and an instance of `web`. The proxies run on `a`.
Each step waits until they have followed it. tests/bench/services.py measures how long that takes.
"""

import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, suppress
from textwrap import dedent

import pytest
from support.examples import DOCS
from support.hosts import Requests
from support.namespaces import machines, switch
from support.programs import require
from support.services import states
from support.waiting import PATIENCE_S, until

# The recipes of docs/reference/services.md.


def recipe(name):
    """Return the indented block below a heading of the manual."""
    section = (DOCS / "reference/services.md").read_text("utf-8").partition(f"\n### {name}\n\n")[2]
    return dedent(section.partition("\n\n")[0]) + "\n"


NGINX, HAPROXY = recipe("nginx"), recipe("haproxy")

# nginx tries another instance after a failure. The header reveals that, so it counts as an error.
NGINX_MAIN = """\
daemon off; master_process off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    add_header Tried $upstream_addr;
    %s
}
"""
# Prints its process id, and answers each request with its argument. SIGTERM ends it at once.
SERVER = """
import os, socketserver, sys
name = sys.argv[1]
class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        while self.rfile.readline().strip():
            pass
        self.wfile.write(f"HTTP/1.0 200 OK\\r\\nContent-Length: 1\\r\\n\\r\\n{name}".encode())
class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address, request_queue_size = True, 1000
print(os.getpid(), flush=True)
Server(("", 8080), Handler).serve_forever()
"""

LASTING = 200  # these requests take over 2 s, so each proxy asks DNS again meanwhile


class Site:
    """The daemons, instances and proxies. Machines are given by name."""

    def __init__(self, fleet, stack):
        self._stack = stack
        self.machines = {each.name: each for each in stack.enter_context(machines(*"abc"))}
        a, b, c = self.machines.values()
        self.plug = switch(b, a, c)
        self.daemons = {
            name: fleet.daemon(
                name, args=["--listen", "0.0.0.0:7960"], prefix=machine.prefix, start=False
            )
            for name, machine in self.machines.items()
        }
        self.registers, self.server_pids, self.proxies = {}, {}, []

        # As scuttled-dns.socket does, keep the port open while the daemon restarts.
        with a.entered():
            self._dns = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        self._dns.bind(("127.0.0.1", 7953))
        script = (
            f'exec 3<&{self._dns.fileno()}; LISTEN_PID=$$ LISTEN_FDS=1 LISTEN_FDNAMES=dns exec "$@"'
        )
        self.daemons["a"].prefix += ["bash", "-c", script, "--"]

    def start_daemon(self, name):
        self.daemons[name].start(pass_fds=[self._dns.fileno()] if name == "a" else [])

    def start_service(self, name):
        """It drains until a second SIGTERM, and late checks never leave an empty answer."""
        args = ["web", "8080", "--http", "/healthz", "--drain", "1h", "--fail-open"]
        args += ["--", sys.executable, "-c", SERVER, name]
        register = self.daemons[name].tail("register", *args, prefix=self.machines[name].prefix)
        self.registers[name] = self._stack.enter_context(register)
        self.server_pids[name] = int(register.line())

    def start_proxies(self, folder):
        (folder / "nginx.conf").write_text(NGINX_MAIN % NGINX)
        (folder / "haproxy.cfg").write_text(HAPROXY)
        for port, *command in (
            (80, "nginx", "-e", "stderr", "-p", folder, "-c", "nginx.conf"),
            (8000, "haproxy", "-db", "-n", "1000", "-f", folder / "haproxy.cfg"),
        ):
            with self.machines["a"].entered():
                process = self._stack.enter_context(subprocess.Popen(command))
                self._stack.callback(process.kill)
                self.proxies.append(self._stack.enter_context(closing(Requests(command[0], port))))

    def kill_service(self, name):
        os.kill(self.server_pids.pop(name), signal.SIGKILL)

    def close(self):
        """Kill the servers, since a frozen one would outlive its `register`."""
        for pid in self.server_pids.values():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def uses(self, names):
        """Wait until the daemon and both proxies of `a` use exactly these machines."""

        def passing():
            return {name for name, state in states(self.daemons["a"]).items() if state == "passing"}

        until(lambda: passing() == set(names), lambda: f"{names} to pass, not {passing()}")
        for proxy, since in [(proxy, len(proxy.results)) for proxy in self.proxies]:
            proxy.reach(names, since)
        self.has_no_errors()

    def has_no_errors(self, more=0):
        """Check all requests since the end of the last fault, and `more` further ones."""
        for proxy, end in [(proxy, len(proxy.results) + more) for proxy in self.proxies]:
            proxy.check(end)

    def expect_errors(self):
        """Allow errors until the next call of `uses` has seen them end."""
        self.has_no_errors()
        for proxy in self.proxies:
            proxy.good_from = None


@pytest.fixture
def site(fleet, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    require("nginx")
    require("haproxy")
    with ExitStack() as stack, closing(Site(fleet, stack)) as site:
        for name in "abc":
            site.start_daemon(name)
            site.start_service(name)
        for name in "bc":
            site.daemons[name].join(site.daemons["a"].text("invite").strip())
        for daemon in site.daemons.values():
            daemon.wait("--peers", "2")
        site.start_proxies(tmp_path)
        site.uses("abc")
        yield site


def test_restarts_lose_no_request_and_errors_end_after_each_fault(site):
    # A rolling restart of the services.
    for name in "abc":
        register = site.registers[name].process
        register.terminate()
        site.uses(set("abc") - {name})
        register.terminate()
        assert register.wait(PATIENCE_S) == 128 + signal.SIGTERM
        site.start_service(name)
        site.uses("abc")

    # A rolling restart of the daemons.
    for name, daemon in site.daemons.items():
        assert daemon.stop() == 0
        site.start_daemon(name)
        daemon.wait("--peers", "2")
        site.uses("abc")
    site.has_no_errors(LASTING)

    # A killed service.
    site.expect_errors()
    site.kill_service("b")
    site.uses("ac")
    site.has_no_errors(LASTING)
    site.start_service("b")
    site.uses("abc")

    # A frozen service.
    site.expect_errors()
    os.kill(site.server_pids["c"], signal.SIGSTOP)
    site.uses("ab")
    site.has_no_errors(LASTING)
    os.kill(site.server_pids["c"], signal.SIGCONT)
    site.uses("abc")

    # A partition, with the proxies in the minority.
    site.expect_errors()
    site.plug(site.machines["a"], False)
    site.uses("a")
    site.has_no_errors(LASTING)
    site.plug(site.machines["a"], True)
    site.uses("abc")

    # A dead machine.
    site.expect_errors()
    site.plug(site.machines["c"], False)
    site.daemons["c"].kill9()
    site.kill_service("c")
    site.uses("ab")
    site.has_no_errors(LASTING)
