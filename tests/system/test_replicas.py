"""Real servers in network namespaces of their own, which share the daemon of their machine."""

import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count

import pytest
from support.namespaces import machines, switch
from support.programs import require
from support.services import listed
from support.waiting import PATIENCE_S, until

from scuttled.system.service_checks import Check
from scuttled.util.address import Address

BIG = 32 << 20  # more than the buffers of a connection hold, so the server waits for its reader
APP = f"""
def app(environ, start_response):
    body = bytes({BIG}) if environ["PATH_INFO"] == "/big" else b"ok"
    status = "200 OK" if environ["HTTP_HOST"] == "www.example" else "400 Bad Request"
    start_response(status, [("Content-Length", str(len(body)))])
    return [body]
"""
GUNICORN = f"""
"{sys.executable}" -m gunicorn --bind :8080 --workers 2 --timeout 0 --graceful-timeout 999 app:app
echo stopped
"""
NGINX = """
daemon off; user root; pid nginx.pid; error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp;
    fastcgi_temp_path tmp; scgi_temp_path tmp; uwsgi_temp_path tmp;
    server { listen 8080; root .; send_timeout 999; location = / { return 200 ok; } }
}
"""
SERVERS = {
    "gunicorn": ["--", "sh", "start.sh"],
    "nginx": ["--stop-signal", "QUIT", "--", "nginx", "-p", ".", "-c", "nginx.conf"],
}
# It drains until a second SIGTERM, and a busy machine fails no check.
OPTIONS = ["--http", "/", "--header", "Host: www.example", "--drain", "1h", "--check-timeout", "1h"]


def request(address, path):
    connection = HTTPConnection(address, 8080, timeout=PATIENCE_S)
    connection.request("GET", path, headers={"Host": "www.example"})
    return closing(connection)


def answers(daemon):
    return [each.address for each in listed(daemon, "web") if each.is_answer]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def test_replicas_with_one_port_are_replaced_without_losing_a_request(fleet, stack, tmp_path):
    require("nginx")
    host, *pods = stack.enter_context(machines("host", *"abcd"))
    switch(host, *pods)
    daemon = fleet.daemon(args=["--listen", "0.0.0.0:7960"], prefix=host.prefix)
    stack.enter_context(host.entered())
    served, is_over = [], threading.Event()

    def start(pod, kind):
        (folder := tmp_path / f"pod-{pod.name}").mkdir()
        for name, text in {"app.py": APP, "start.sh": GUNICORN, "nginx.conf": NGINX}.items():
            (folder / name).write_text(text)
        with open(folder / "big", "wb") as file:
            file.truncate(BIG)
        command = [*pod.prefix, "env", f"HOME={folder}", sys.executable, "-m", "scuttled"]
        command += ["--socket", daemon.socket, "register", "web", "8080", *OPTIONS, *SERVERS[kind]]
        process = stack.enter_context(subprocess.Popen(command, cwd=folder))
        stack.callback(process.kill)
        until(lambda: pod.address in answers(daemon))
        return process

    def keep_asking():
        turns = count()
        while not is_over.wait(0.005):
            found = answers(daemon)
            with request(address := found[next(turns) % len(found)], "/") as connection:
                assert connection.getresponse().read() == b"ok"
            served.append(address)

    def serve_some():
        wanted = len(served) + 30
        until(lambda: asking.result() if asking.done() else len(served) >= wanted)

    def replace(old, process, new, kind):
        start(new, kind)
        with request(old.address, "/big") as connection:
            download = connection.getresponse()
            process.terminate()
            until(lambda: old.address not in answers(daemon))
            serve_some()
            process.terminate()
            serve_some()
            assert process.poll() is None, "a runtime would now kill the server"
            assert len(download.read()) == BIG
        process.wait(PATIENCE_S)
        serve_some()

    first = list(map(start, pods, SERVERS))
    asking = stack.enter_context(ThreadPoolExecutor()).submit(keep_asking)
    stack.callback(is_over.set)
    serve_some()
    for step in zip(pods[:2], first, pods[2:], SERVERS, strict=True):
        replace(*step)
    assert set(served) == {pod.address for pod in pods}
    assert answers(daemon) == [pod.address for pod in pods[2:]]


def test_a_server_on_the_loopback_of_another_namespace_does_not_pass(daemon):
    with machines("pod") as (pod,), pod.entered(), socket.create_server(("127.0.0.1", 8080)):
        with daemon.client() as client, client.register("web", 8080, drain=0) as web:
            until(lambda: "namespace has no address" in web.why)


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_check_that_connects_to_itself_fails_and_frees_the_port(host):
    address = Address(host, 50000)
    with machines("a") as (machine,), machine.entered():
        machine.set_knob("net/ipv4/ip_local_port_range", "50000 50000")
        assert Check().run_blocking(address, PATIENCE_S) == f"connection refused at {address}"
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as server:
            server.bind(address)
