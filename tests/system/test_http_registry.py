"""Registering and emitting over HTTP. The daemon is in a network namespace without a way out."""

import json
import socket
import ssl
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest
from support.examples import DOCS, fenced
from support.namespaces import machines, switch
from support.programs import require
from support.services import Owner, listed
from support.waiting import PATIENCE_S, until

WEB = "/services/web?port=8080"


class Site:
    """A daemon that accepts writes, on the first of two machines."""

    def __init__(self, fleet, stack):
        self.keep = stack.enter_context
        self.a, self.b = self.keep(machines("a", "b"))
        self.plug = switch(self.a, self.b)
        self.unix = f"{fleet.sockets}/http.sock"
        args = ["--http", "127.0.0.1:7961", "--http", f"unix:{self.unix}", "--http-write"]
        self.daemon = fleet.daemon("a", args=args, prefix=self.a.prefix)

    def ask(self, method, target, body=None, *, unix_from=None, **headers):
        """Return an answer whose body is not read yet."""
        connection = self.keep(closing(HTTPConnection("127.0.0.1", 7961, timeout=PATIENCE_S)))
        with (unix_from or self.a).entered():
            if unix_from:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.connect(self.unix)
            connection.request(method, target, body, headers)
        return self.keep(connection.getresponse())

    def listen(self, machine):
        with machine.entered():
            return self.keep(socket.create_server(("", 8080)))

    def becomes(self, *states):
        until(lambda: tuple(each.state for each in listed(self.daemon)) == states, f"{states}")

    def events(self, **fields):
        """Return the first events, as text."""
        with self.daemon.client() as client:
            return repr(next(filter(None, client.stream("on", after="", **fields))))


@pytest.fixture
def site(fleet):
    with ExitStack() as stack:
        yield Site(fleet, stack)


def test_an_instance_is_checked_until_it_is_deleted_also_after_a_crash(site):
    assert json.load(site.ask("PUT", WEB))["state"] == "starting"
    assert site.ask("PUT", f"{WEB}&interval=100ms&tag=a%26b+%C3%A9&meta=k=v=w").status == 200
    site.daemon.kill9()
    site.daemon.start()
    with site.listen(site.a):
        site.becomes("passing")
    site.becomes("failing")
    [instance] = listed(site.daemon)
    assert (instance.tags, instance.meta) == (("a&b é",), (("k", "v=w"),))
    assert [site.ask("DELETE", WEB).status for _ in range(2)] == [200, 404]
    site.becomes()
    site.daemon.restart()
    assert site.ask("DELETE", WEB).status == 404


@pytest.mark.parametrize("is_unix", [False, True])
def test_a_held_instance_has_the_settings_of_its_latest_request_until_all_end(site, is_unix):
    def hold(tag):
        answer = site.ask("PUT", f"{WEB}&hold&unchecked&tag={tag}", unix_from=is_unix and site.a)
        assert json.loads(answer.readline())["state"] == "passing"
        return answer

    holds = {tag: hold(tag) for tag in "abc"}
    for latest, ending in ("ca", "cc", "bb"):
        until(lambda tag=latest: [each.tags for each in listed(site.daemon)] == [(tag,)], latest)
        holds[ending].close()
    site.becomes()


def test_an_instance_stays_when_an_unchecked_hold_outlasts_a_checked_one(site):
    def passing_since(tag):
        def found():
            return [each for each in listed(site.daemon) if each.tags == (tag,)]

        until(lambda: [each.state for each in found()] == ["passing"], tag)
        return found()[0].since_ms

    site.ask("PUT", f"{WEB}&hold&unchecked&tag=old")
    since_ms = passing_since("old")
    site.listen(site.a)
    with site.ask("PUT", f"{WEB}&hold&tag=new"):
        passing_since("new")
    assert passing_since("old") == since_ms


def test_a_delete_at_the_listed_address_ends_all_holds(site):
    first, second = (site.ask("PUT", f"{WEB}&hold") for _ in range(2))
    address = json.loads(first.readline())["address"]
    assert site.ask("DELETE", f"{WEB}&address={site.b.address}").status == 404
    assert site.ask("DELETE", f"{WEB}&address={address}").status == 200
    first.read()
    second.read()
    site.becomes()


def test_a_client_behind_a_proxy_has_to_name_its_address(site):
    proxy = {"X-Forwarded-For": site.b.address}
    for method in ("PUT", "DELETE"):
        assert "address=IP" in json.load(site.ask(method, WEB, **proxy))["error"]["hint"]
        assert site.ask(method, f"{WEB}&address={site.b.address}", **proxy).status == 200


def test_a_file_of_a_later_format_is_refused_and_kept(site):
    site.ask("PUT", WEB)
    site.daemon.kill9()
    path = Path(site.daemon.data, "services")
    assert path.read_text() == f"format 1\n{WEB}\n"
    path.write_text("format 2\n")
    command = [*site.a.prefix, sys.executable, "-m", "scuttled", *site.daemon.args]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    assert "has format 2 (supported: 1)" in done.stderr
    assert path.read_text() == "format 2\n"


def test_invalid_requests_and_commands_register_nothing(site):
    for more in (
        *("check=true", "command=true", "unchecked", "hold&unchecked&http=/", "address="),
        *("http=x", "http=/&header=A:b%0D%0Ac", "meta=a", "meta=a=1&meta=a=2", "tag=%0A"),
        *("interval=1ms", "interval=x", "failures=0", "port=1", "address=0.0.0.0", "check_at=/"),
    ):
        assert site.ask("PUT", f"{WEB}&{more}").status == 400, more
    for target in ("web", "web?port=65536", "?port=1", "addr?port=1", "%ff%0A?port=1"):
        assert site.ask("PUT", f"/services/{target}").status == 400, target
    assert site.ask("PUT", WEB, '{"check": "true"}').status == 400
    assert listed(site.daemon) == []


def test_an_instance_of_register_is_neither_replaced_nor_deleted(site):
    with closing(Owner(site.daemon, port=8080)):
        assert [site.ask(method, WEB).status for method in ("PUT", "DELETE")] == [409, 404]
        site.becomes("passing")


def test_a_damaged_line_is_skipped_and_a_failed_save_is_undone(site):
    Path(site.daemon.data, "services").write_text(f"é\n{WEB}1&check=true\n{WEB}\n{WEB[:-2]}")
    Path(site.daemon.data, "services.new").mkdir()
    site.daemon.restart()
    assert site.ask("PUT", "/services/db?port=1").status == 503
    assert site.ask("DELETE", WEB).status == 503
    until(lambda: [each.name for each in listed(site.daemon)] == ["web"], "only web")


def test_both_routes_have_the_access_rules_of_writes(site):
    form = {"Origin": "http://other.example"}
    for unix_from in (None, site.a):
        assert site.ask("POST", "/events/e", unix_from=unix_from, **form).status == 403
    site.daemon.args.remove("--http-write")
    site.daemon.restart()
    for request in (("PUT", WEB), ("DELETE", WEB), ("POST", "/events/e")):
        assert site.ask(*request).status == 403
    assert site.ask("GET", "/events/e").status == 405


def test_a_container_on_the_unix_socket_has_to_name_its_address(site):
    assert "address=IP" in json.load(site.ask("PUT", WEB, unix_from=site.b))["error"]["hint"]
    assert site.ask("PUT", f"{WEB}&address={site.b.address}", unix_from=site.b).status == 200


@pytest.mark.parametrize("is_unplugged", [False, True])
def test_a_remote_client_is_listed_at_its_address_until_it_has_gone(site, tmp_path, is_unplugged):
    site.daemon.cli("cert", "ca", cwd=tmp_path)
    site.daemon.cli("cert", "issue", "a", "--san", site.a.address, cwd=tmp_path)
    (tmp_path / "token").write_text(token := "t" * 16)
    files = {"tls-ca": "ca.crt", "tls-cert": "a.crt", "tls-key": "a.key", "http-token": "token"}
    site.daemon.args += [f"--{option}={tmp_path / name}" for option, name in files.items()]
    site.daemon.args += ["--http", f"{site.a.address}:443"]
    site.daemon.restart()
    site.listen(site.b)
    context = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    with site.b.entered(), closing(HTTPSConnection(site.a.address, context=context)) as connection:
        connection.request("PUT", f"{WEB}&hold", headers={"Authorization": f"Bearer {token}"})
        with connection.getresponse() as answer:
            assert json.loads(answer.readline())["address"] == site.b.address
            site.becomes("passing")
            if is_unplugged:
                site.plug(site.b, False)
                site.becomes("failing")
                site.becomes()
    site.becomes()


def test_feeds_have_metadata_and_are_filtered(site):
    site.ask("PUT", f"{WEB}&hold&unchecked&tag=v1.2&tag=a,b&meta=scheme=https&meta=a.b=%22")
    site.ask("PUT", "/services/web?port=81&hold&unchecked&tag=v1.2&meta=scheme=http://x/")
    site.becomes("passing", "passing")
    for query, ports in {"tag=v1.2&tag=a,b": [8080], "tag=a": [], "meta=a.b=%22": [8080]}.items():
        found = json.load(site.ask("GET", f"/services?{query}"))["instances"]
        assert [each["port"] for each in found] == ports
    [target] = json.load(site.ask("GET", "/services?format=prometheus&tag=a,b"))
    assert target["labels"]["__meta_scuttled_meta_a_b"] == '"'
    assert target["labels"]["__meta_scuttled_tags"] == ",v1.2,a%2Cb,"
    web = json.load(site.ask("GET", "/services?format=traefik&tag=v1.2"))["http"]["services"]["web"]
    urls = [each["url"] for each in web["loadBalancer"]["servers"]]
    assert urls == ["http://127.0.0.1:81", "https://127.0.0.1:8080"]


def test_an_event_without_a_body_has_the_payload_null(site):
    assert site.ask("POST", "/events/e?model=m&wait=all").status == 200
    assert "b'null'" in site.events(model="m")
    for name in ("", "%ff", "x" * 5000):
        assert site.ask("POST", f"/events/{name}").status in (400, 422), name


@contextmanager
def example(site, folder, title, command):
    """Run an example of the manual, until it has registered and emitted."""
    (folder / title.split()[1]).write_text(fenced(DOCS / "reference/http.md", title))
    shell = [*site.a.prefix, "env", "no_proxy=*", f"GOCACHE={folder}/cache", "sh", "-ec"]
    *build, run = command
    subprocess.run([*shell, ";".join(build)], cwd=folder, check=True)
    with subprocess.Popen([*shell, f"exec {run}"], cwd=folder) as process:
        try:
            site.becomes("passing")
            assert "b'v1.2'" in site.events(names=["started"])
            yield
        finally:
            process.kill()


def test_the_example_for_curl_registers_and_emits(site, tmp_path):
    require("curl")
    command = ["sh -e register.sh", "python3 -m http.server 8080"]
    with example(site, tmp_path, "# register.sh", command):
        assert listed(site.daemon)[0].tags == ("v1.2",)


@pytest.mark.parametrize(
    "command", [["node register.mjs"], ["go build register.go", "./register"]], ids=["node", "go"]
)
def test_the_examples_that_hold_outlast_a_restart_and_end_with_the_program(site, tmp_path, command):
    program, *_, name = command[0].split()
    require(program)
    with example(site, tmp_path, f"// {name}", command):
        site.daemon.restart()
        until(lambda: site.ask("DELETE", WEB).status == 200, "the program to register again")
        site.becomes("passing")
    site.becomes()
