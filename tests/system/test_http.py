"""HTTP of a real daemon, as programs and Prometheus use it."""

import json
import re
import shlex
import socket
import ssl
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families
from support.examples import DOCS, examples_of, shows
from support.fleet import Fleet
from support.pki import certificate, written
from support.programs import require, run_program
from support.waiting import PATIENCE_S, until

from scuttled.daemon.http.guard import CONNECTIONS_MAX


class HttpCaller(HTTPConnection):
    def __enter__(self):
        self.timeout = PATIENCE_S
        return self

    def __exit__(self, *_):
        self.close()

    def begin(self, method, path, body=None, **headers):
        """Return the response without its body. A `_` in the name of a header is a `-`."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self.request(method, path, body, named)
        return self.getresponse()

    def ask(self, *request, **headers):
        answer = self.begin(*request, **headers)
        answer.body = answer.read()
        return answer

    def put(self, path, value, **headers):
        return self.ask("PUT", path, value.encode(), content_type="text/plain", **headers)

    def events(self, path, **headers):
        """(id, data) of server-sent events as they come; until the daemon hangs up."""
        answer = self.begin("GET", path, **headers)
        assert answer.status == 200, answer.read()
        last = ""
        while line := answer.readline():
            name, _, rest = line.decode().rstrip("\n").partition(": ")
            if name == "id":
                last = rest
            elif name == "data":
                yield last, json.loads(rest)


EVERY_CHECK_BUT = "positive_data_acceptance"  # a condition that does not hold is no failure
PROMETHEUS = Path(__file__).parents[2] / "config" / "prometheus"


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    """The HTTP address of a daemon that accepts writes."""
    with Fleet(tmp_path_factory.mktemp("http")) as fleet:
        fleet.daemon("a", args=["--http", fleet.address("http"), "--http-write"])
        yield fleet.address("http")


@pytest.fixture
def http(address):
    with HttpCaller(address) as caller:
        yield caller


def test_text_in_any_charset_is_accepted_and_an_offer_of_http_2_ignored(http, model):
    path = f"/v1/{model}/k"
    latin = {"content_type": "text/plain; charset=latin-1"}
    assert http.ask("PUT", path, "é".encode("latin-1"), **latin).status == 200
    h2c = {"connection": "Upgrade, HTTP2-Settings", "upgrade": "h2c", "http2_settings": "AAMAAABk"}
    for _ in range(2):  # on one connection
        assert http.ask("GET", path, **h2c).body == "é".encode()


def test_history_lists_the_changes_of_a_key_or_a_prefix(http, model):
    def changes(target):
        answer = http.ask("GET", f"/history/{model}{target}")
        assert answer.status == 200, answer.body
        lines = map(json.loads, answer.body.splitlines())
        return [(line["key"], line["old"]["value"], line["value"]) for line in lines]

    for key, value in (("a*", "1"), ("ab", "1"), ("a*", "2"), ("ab", "3")):
        http.put(f"/v1/{model}/{key}", value)
    assert changes("/a*") == changes("?prefix=a*") == [("a*", "1", "2")]
    assert changes("?prefix=a") == [("ab", "1", "3"), ("a*", "1", "2")]
    assert changes("?limit=1") == [("ab", "1", "3")]
    assert http.ask("GET", f"/history/{model}?limit=1001").status == 400
    assert http.ask("DELETE", f"/history/{model}/ab").status == 405
    assert http.ask("GET", f"/history/{model}", origin="http://other.example").status == 403


def test_a_target_that_is_a_whole_url_overrides_the_host_header(http, address, model):
    http.put(f"/v1/{model}/a%2Fb", "v")
    assert http.ask("GET", f"http://{address}/v1/{model}/a%2Fb", host="proxy").body == b"v"
    listed = http.ask("GET", f"HTTP://localhost/v1/{model}?prefix=a")
    assert json.loads(listed.body)["key"] == "a/b"
    assert http.ask("GET", f"http://{address}").status == 200
    assert http.ask("GET", f"http://strange.example/v1/{model}/a%2Fb", host=address).status == 421


def test_a_watch_resumes_after_a_restart_that_a_slow_reader_does_not_delay(fleet):
    address = fleet.address("http")
    daemon = fleet.daemon("a", args=["--http", address])
    daemon.set_many({f"large{number}": "x" * 400_000 for number in range(20)} | {"k": "1"})
    with HttpCaller(address) as http:
        events = http.events("/v1/watch?snapshot=true&pattern=k")
        assert next(events)[1]["value"] == "1"
        last, live = next(events)
        assert live["op"] == "live"
    host, port = address.split(":")
    with socket.create_connection((host, int(port))) as stalled:
        stalled.sendall(b"GET /v1/default HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert stalled.recv(1)
        assert daemon.stop() == 0
    daemon.start()
    daemon.cli("set", "other", "x")
    daemon.cli("set", "k", "2")
    with HttpCaller(address) as http:
        events = http.events("/v1/watch?pattern=k", last_event_id=last)
        assert next(events)[1]["value"] == "2"


def test_closed_connections_do_not_count_towards_the_limit(address):
    for _ in range(CONNECTIONS_MAX + 10):
        with HttpCaller(address) as http:
            assert http.ask("GET", "/v1/default").status == 200


def test_beyond_this_machine_tls_and_a_token_are_required(fleet, tmp_path):
    port = fleet.address("http").partition(":")[2]
    root = certificate("root", ca=True)
    leaf = certificate("a", by=root, names=("localhost",))
    secrets = {"ca": root.pem, "cert": leaf.pem, "key": leaf.key_pem}
    args = ["--http", f"0.0.0.0:{port}", "--http-token", f"{tmp_path}/token"]
    for name, path in written(tmp_path, **secrets).items():
        args += [f"--tls-{name}", path]
    (tmp_path / "token").write_text("correct-horse-battery\n")
    fleet.daemon("a", args=args)
    context = ssl.create_default_context(cafile=str(tmp_path / "ca"))

    def ask(headers):
        with socket.create_connection(("127.0.0.1", int(port))) as plain:
            with context.wrap_socket(plain, server_hostname="localhost") as sock:
                lines = f"GET /v1/default HTTP/1.0\r\nHost: 127.0.0.1\r\n{headers}\r\n"
                sock.sendall(lines.encode())
                return sock.recv(12)

    assert ask("") == b"HTTP/1.1 401"
    assert ask("Authorization: Bearer correct-horse-battery\r\n") == b"HTTP/1.1 200"


def test_a_reload_changes_who_may_write_and_a_unix_socket_is_served_too(fleet, tmp_path):
    address, path = fleet.address("http"), fleet.sockets / "http.sock"
    config = tmp_path / "scuttled.toml"
    listen = f'[http]\nlisten = ["{address}", "unix:{path}"]\n'
    config.write_text(listen)
    daemon = fleet.daemon("a", args=["--config", str(config)])
    (tmp_path / "token").write_text("correct-horse-battery")
    with HttpCaller(address) as http:
        assert http.put("/v1/default/k", "v").status == 403
        config.write_text(f'{listen}write = true\ntoken = "{tmp_path}/token"\n')
        daemon.cli("reload")
        assert http.put("/v1/default/k", "v").status == 401
        token = {"authorization": "Bearer correct-horse-battery"}
        assert http.put("/v1/default/k", "v", **token).status == 200
        config.write_text(f'{listen}write = true\n[control]\nread_only = ["nobody"]\n')
        daemon.cli("reload")
    with HttpCaller(address) as http:  # the user of a TCP connection is unknown
        said = json.loads(http.put("/v1/default/k", "v").body)["error"]["message"]
    assert "read_only is set: the user is unknown" in said
    with socket.socket(socket.AF_UNIX) as sock:
        sock.connect(str(path))
        sock.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
        answer = b"".join(iter(lambda: sock.recv(4096), b""))
    assert answer.endswith(b"\r\n\r\nready\n")


def test_promtool_accepts_the_metrics(http):
    require("promtool")
    scraped = http.ask("GET", "/metrics").body.decode()
    assert run_program("promtool", "check", "metrics", input=scraped) == (0, "", "")


def test_a_node_is_not_ready_until_it_has_caught_up(fleet):
    address = fleet.address("http")
    b = fleet.daemon("b", peers=["a"], args=["--http", address])
    with HttpCaller(address) as http:
        answer = http.ask("GET", "/readyz")
        assert (answer.status, b"not caught up" in answer.body) == (503, True)
        assert b"\nscuttled_caught_up 0.0\n" in http.ask("GET", "/metrics").body
        assert http.ask("GET", "/healthz").status == 200
    fleet.daemon("a")
    b.wait("--synced")
    with HttpCaller(address) as http:
        assert http.ask("GET", "/readyz").status == 200
        assert b"\nscuttled_caught_up 1.0\n" in http.ask("GET", "/metrics").body


def test_an_address_for_metrics_needs_no_secret_and_shows_no_keys(fleet, tmp_path):
    address = fleet.address("metrics")
    (tmp_path / "token").write_text("correct-horse-battery")
    args = ["--http-write", "--http-token", f"{tmp_path}/token"]
    daemon = fleet.daemon("a", args=args, env={"SCUTTLED_HTTP_METRICS": address})
    daemon.cli("set", "private-key", "private-value")
    token = {"authorization": "Bearer correct-horse-battery"}
    with HttpCaller(address) as http:
        scraped = http.ask("GET", "/metrics", host="web1.example:7962")
        assert (scraped.status, b"private" in scraped.body) == (200, False)
        for name in ("alerts.yml", "dashboard.json"):
            assert http.ask("GET", f"/{name}").body == (PROMETHEUS / name).read_bytes()
        for path in ("/", "/v1/default/private-key", "/v1/watch", "/daemon/status", "/runs"):
            assert http.ask("GET", path, **token).status == 403, path
        assert http.ask("GET", "/metrics", origin="http://other.example").status == 403
        assert http.put("/v1/default/private-key", "new", **token).status == 403
    assert daemon.text("get", "private-key") == "private-value"


def test_curl_prints_what_the_page_shows(address, tmp_path):
    require("curl")
    (tmp_path / "cert.pem").write_text("a certificate\n")
    found, _ = examples_of(DOCS / "reference/http.md")
    for example in found[1:]:  # the first one starts the daemon
        command = shlex.split(example.command.replace("127.0.0.1:7961", address), comments=True)
        _, out, err = run_program(*command, cwd=tmp_path)
        assert shows(example.shown, out), (example, out, err)


def test_metrics_are_described_and_those_of_alerts_exist(http, model):
    http.put(f"/v1/{model}/k", "v")
    until(lambda: b'accepted_total{type="map"} 0.0' not in http.ask("GET", "/metrics").body)
    scraped = http.ask("GET", "/metrics").body.decode()
    assert 'scuttled_control_request_seconds_count{operation="set"} ' in scraped
    names = set(re.findall(r"(?m)^# TYPE (\S+)", scraped))
    assert names == set(re.findall(r"(?m)^# HELP (\S+) \S", scraped))
    names |= set(re.findall(r"(?m)^(\w+_bucket)", scraped))
    for file in ("alerts.yml", "dashboard.json"):
        asked = set(re.findall(r"\bscuttled_\w+|\bprocess_\w+", (PROMETHEUS / file).read_text()))
        assert asked
        assert asked - names == set()
    found = 0
    for family in text_string_to_metric_families(scraped):
        counts = {}
        for sample in family.samples if family.type == "histogram" else ():
            if not sample.name.endswith("_sum"):
                counts.setdefault(sample.labels.get("operation", ""), []).append(sample.value)
        for values in counts.values():
            found += 1
            assert values == sorted(values)
            assert values[-1] == values[-2]  # all of them, and those below infinity
    assert found > 3


def test_the_answers_match_the_openapi_document(address, tmp_path):
    """Hundreds of requests of schemathesis, right and wrong ones."""
    command = [
        *(sys.executable, "-m", "schemathesis.cli", "run", f"http://{address}/openapi.json"),
        *("--phases", "coverage", "--generation-deterministic"),
        *("--exclude-path", "/v1/watch", "--exclude-checks", EVERY_CHECK_BUT, "--no-color"),
        # The daemon would check the addresses that it makes up.
        *("--exclude-operation-id", "register"),
    ]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
