"""The page in a real browser, and what pages of other sites can do."""

import json
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from support.browser import Browser, needs_browser
from support.last_runs import last_runs
from support.waiting import until

pytestmark = needs_browser

STRANGER = "stranger.example"
MARKUP = "<img src=x onerror=document.title='ran'><script>document.title='ran'</script>"

MEMBERS = """Object.fromEntries([...document.querySelectorAll('#members tbody tr:not(.why)')]
    .map((row) => [row.cells[0].textContent, row.cells[1].textContent]))"""
KEYS = """[...document.querySelectorAll('#tree button:not([hidden])')]
    .map((button) => button.dataset.name)"""

# What a page of another site might try, with the result of each attempt.
ATTEMPTS = """(async (there) => {
  const tried = (work) => work().catch((error) => error.name);
  const load = (tag, url) => new Promise((done) => {
    const made = Object.assign(document.createElement(tag), { src: url });
    made.onload = () => done("loaded");
    made.onerror = () => done("refused");
    document.body.append(made);
  });
  const put = { method: "PUT", headers: { "Content-Type": "text/plain" }, body: "theirs" };
  const blind = { method: "POST", mode: "no-cors", body: "theirs" };
  return {
    read: await tried(async () => (await fetch(`${there}/v1/default/secret`)).text()),
    write: await tried(async () => (await fetch(`${there}/v1/default/secret`, put)).status),
    blind: await tried(async () => (await fetch(`${there}/v1/default/secret`, blind)).type),
    script: await load("script", `${there}/v1/default/script`),
    image: await load("img", `${there}/assets/icon.svg`),
    events: await new Promise((done) => {
      const source = new EventSource(`${there}/v1/watch?snapshot=true`);
      source.onmessage = (event) => done(event.data);
      source.onerror = () => { source.close(); done("refused"); };
    }),
    ran: window.ran ?? "nothing",
  };
})"""


@pytest.fixture(scope="module")
def browser():
    with Browser(names=[STRANGER]) as browser:
        yield browser


def _agrees(page, daemon, **wanted):
    """Until both say the same of the members, and just this of those that are named."""

    def is_so():
        states = daemon.of_members("state")
        return wanted.items() <= states.items() and page.run(MEMBERS) == states

    until(is_so, lambda: f"{page.run(MEMBERS)} to be {daemon.of_members('state')}, with {wanted}")


def test_the_page_follows_members_and_keys_over_crashes_and_restarts(fleet, browser):
    address = fleet.address("http")
    a = fleet.daemon("a", peers=["b", "c"], args=["--http", address])
    b = fleet.daemon("b", peers=["a"])
    c = fleet.daemon("c", peers=["a"])
    a.wait("--peers", "2")
    page = browser.open(f"http://{address}/")
    _agrees(page, a, b="up", c="up")
    c.kill9()
    _agrees(page, a, c="silent")
    page.until("document.querySelector('#members .why')?.textContent.includes('refused')")
    page.until("document.querySelector('#problems').textContent.includes('scuttled doctor')")
    c.start()
    _agrees(page, a, c="up")
    b.set_many({"svc/web": "10.0.0.9:80"})
    page.until("document.querySelector('#tail tbody').textContent.includes('10.0.0.9:80')")
    assert page.run(KEYS) == ["svc/"]
    a.restart()
    a.set_many({"after": "the restart"})
    page.until("document.querySelector('#tree tbody').textContent.includes('the restart')")
    assert page.complaints() == []


def test_the_page_shows_ttls_and_that_the_node_has_not_caught_up(fleet, browser):
    address = fleet.address("http")
    b = fleet.daemon("b", peers=["a"], args=["--http", address])
    b.cli("set", "lease", "v", "--ttl", "90m")
    page = browser.open(f"http://{address}/")
    health = "document.querySelector('#health').textContent"
    ttl = "document.querySelector('#tree tbody tr')?.cells[3].textContent"
    page.until(f"{health}.includes('not caught up') && {ttl} === '1h'")
    b.cli("set", "lease", "v", "--ttl", "60h")
    page.until(f"{ttl} === '2d'")
    b.cli("set", "lease", "v")
    page.until(f"{ttl} === ''")
    fleet.daemon("a")
    page.until(f"{health} === '2 of 2 machines up'")
    assert page.complaints() == []


def test_the_page_follows_services_and_shows_their_text_as_text(fleet, browser):
    address = fleet.address("http")
    a = fleet.daemon("a", args=["--http", address])
    page = browser.open(f"http://{address}/")
    machine = MARKUP.partition("<script>")[0]
    a.set_many({"svc/web/a": "10.0.0.1:80", f"svc/web/{machine}": "10.0.0.2:80"})
    cells = "[...document.querySelectorAll('#instances td')].map((cell) => cell.textContent)"
    page.until(f"{cells}[3] === 'passing' && !document.querySelector('#services').hidden")
    a.set_many({"svc-drain/a": MARKUP})
    page.until(f"{cells}[3] === 'draining'")
    assert {MARKUP, machine} <= set(page.run(cells))
    a.set_many({f"svc-drain/{machine}": "too"})
    page.until("document.querySelector('#health.bad')?.textContent.includes('service web has no')")
    assert page.complaints() == []


def test_the_page_follows_runs_and_shows_their_text_as_text(fleet, browser):
    address = fleet.address("http")
    a = fleet.daemon("a", args=["--http", address])
    page = browser.open(f"http://{address}/")
    a.set_many(last_runs(MARKUP), "scuttled-runs")
    page.until("!document.querySelector('#runs').hidden")
    cells = "[...document.querySelectorAll('#results td')].map((cell) => cell.textContent)"
    page.until(f"{cells}[1] === '1 ok, 1 failed, 1 not started'")
    assert page.run(cells)[3:6] == [MARKUP, MARKUP, f"web2{MARKUP}: failed (3): {MARKUP}"]
    a.cli("model", "drop", "scuttled-runs", "--yes")
    page.until("document.querySelector('#runs').hidden")
    assert page.complaints() == []


# Draws 24 members, and returns what the picture shows of each.
PICTURE = """(async () => {
  const cluster = await import("./assets/cluster.js");
  const states = { 0: "self", 1: "up", 7: "silent", 9: "stopped" };
  const members = Array.from({ length: 24 }, (_, n) => (
    { name: `n${n}`, node: `${99 - n}`, state: states[n] ?? "seen", lag: 0, behind: {} }));
  cluster.show(cluster.rowsOf(members, []), []);
  const [, dots, names] = document.querySelector("#picture").children;
  const boxes = [...names.children].map((name) => name.getBBox());
  const overlap = (a, b) => a !== b && a.x < b.x + b.width && b.x < a.x + a.width
    && a.y < b.y + b.height && b.y < a.y + a.height;
  const hollow = getComputedStyle(document.querySelector("#cluster")).backgroundColor;
  return {
    names: [...names.children].map((name) => name.textContent),
    overlaps: boxes.some((a) => boxes.some((b) => overlap(a, b))),
    hollow: [...dots.children].filter((dot) => getComputedStyle(dot).fill === hollow)
      .map((dot) => dot.textContent),
  };
})()"""


@pytest.mark.parametrize("width", [1280, 390])
def test_all_of_24_members_are_named_and_only_those_that_are_down_are_hollow(fleet, browser, width):
    address = fleet.address("http")
    fleet.daemon("a", args=["--http", address])
    assert browser.open(f"http://{address}/", width=width).run(PICTURE) == {
        "names": [*(f"n{number}" for number in range(1, 24)), "n0"],
        "overlaps": False,
        "hollow": ["n7: silent", "n9: stopped"],
    }


@contextmanager
def serving(handler):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server
        finally:
            server.shutdown()


class Below(socketserver.StreamRequestHandler):
    """A proxy that has the daemon below a path."""

    def handle(self):
        head = b"".join(iter(self.rfile.readline, b"\r\n"))
        if b" /below/" not in head:
            self.wfile.write(b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\n")
            return
        head = head.replace(b" /below/", b" /", 1)
        with socket.create_connection(self.server.behind) as behind:
            behind.sendall(head.replace(b"keep-alive", b"close") + b"\r\n")
            with suppress(OSError):  # the browser leaves a stream when it closes the page
                while data := behind.recv(65536):
                    self.wfile.write(data)


def test_the_page_works_below_the_path_of_a_proxy_and_shows_markup_as_text(fleet, browser):
    host, _, port = fleet.address("http").partition(":")
    daemon = fleet.daemon("a", args=["--http", f"{host}:{port}"])
    daemon.set_many({MARKUP: MARKUP, "page": MARKUP})
    with serving(Below) as proxy:
        proxy.behind = (host, int(port))
        page = browser.open(f"http://{host}:{proxy.server_address[1]}/below/")
        _agrees(page, daemon, a="self")
        shown = f"textContent.includes({json.dumps(MARKUP)})"
        page.until(f"document.querySelector('#tree tbody').{shown}")
        # Only a write after the snapshot is listed as a change.
        daemon.cli("set", "svc/web", "10.0.0.9:80")
        page.until("document.querySelector('#tail tbody').textContent.includes('10.0.0.9:80')")
        assert page.run("document.querySelectorAll('table img, table script').length") == 0
        assert page.complaints() == []
    page.go(f"http://{host}:{port}/v1/default/page")
    assert page.run("document.body.textContent") == MARKUP
    assert page.run("document.title") != "ran"


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<!doctype html><body>")


def test_a_page_of_another_site_reads_and_changes_nothing(fleet, browser):
    address = fleet.address("http")
    port = address.partition(":")[2]
    daemon = fleet.daemon("a", args=["--http", address, "--http-write"])
    daemon.set_many({"secret": "ours", "script": "window.ran = 'ours'"})
    with serving(EmptyPage) as server:
        page = browser.open(f"http://{STRANGER}:{server.server_address[1]}/")
        expected = dict.fromkeys(("read", "write", "blind"), "TypeError")
        expected |= dict.fromkeys(("script", "image", "events"), "refused") | {"ran": "nothing"}
        # By our address, by a name of this machine, and by their own, which leads here now.
        for host in ("127.0.0.1", "localhost", STRANGER):
            assert page.run(f"{ATTEMPTS}('http://{host}:{port}')") == expected, host
    # DNS rebinding: to the browser it is their own page that asks, of the same origin.
    page = browser.open(f"http://{STRANGER}:{port}/v1/default/secret")
    assert "unknown host name" in page.run("document.body.textContent")
    assert daemon.state()["secret"][1] == b"ours"
