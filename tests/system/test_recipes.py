"""The recipes of the README on three machines, through a restart, a late join and a death.

The commands are taken from the README. Only the names of machines and the path of nginx's files
are replaced. `emit` and `on` run beside them; test_runs.py has the rolling deployment.
"""

import os
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.examples import examples_of, fenced
from support.hosts import Host
from support.namespaces import cable, machines
from support.programs import require
from support.waiting import until

README = Path(__file__).parents[2] / "README.md"
EXAMPLES, _ = examples_of(README)
NAMES = ("web1", "web2", "db1")

NGINX_CONF = """
daemon off; master_process on; user root; pid nginx.pid; error_log stderr;
events {}
http { access_log off; include conf.d/*.conf; }
"""
# It also records the servers at each reload.
NGINX = """#!/bin/sh
[ "$1" = -s ] && grep -o '10[.0-9]*:' {home}/conf.d/web.conf | xargs >>{home}/reloads
exec {nginx} -e stderr -p {home} -c nginx.conf "$@"
"""
SERVER = f"#!/bin/sh\ntouch healthz\nexec {sys.executable} -m http.server 8080 2>/dev/null\n"
DEPLOY = '#!/bin/sh\necho "$1" >>deployed\n'
ON = """scuttled on deploy --cursor-file deploy.cursor -- sh -c 'deploy "$(cat)"'"""
FLAG_READER = f"""
import math, sys
sys.path.append({str(Path(__file__).parents[1])!r})
from support.waiting import until
from scuttled.client import Client
with Client.connect() as client, client.mirror("flags/") as flags, open("flags", "w") as log:
    while True:
        print(repr(last := flags.get("new")), file=log, flush=True)
        until(lambda: flags.get("new") != last, timeout_s=math.inf)
"""


def example(start):
    """Return the first example of the README that begins like this."""
    return next(each for each in EXAMPLES if each.command.startswith(start))


@pytest.fixture
def add_host(fleet):
    """Starts a machine, which may join another one, with a listener and a reader of flags."""
    with machines("switch", *NAMES) as (switch, *found), ExitStack() as stack:
        switch.ip("link add name switch up type bridge")

        def add(name, inviter=None):
            machine, address = found[NAMES.index(name)], f"10.0.0.{NAMES.index(name) + 1}"
            _, port = cable(machine, f"{address}/24", switch, "")
            switch.ip(f"link set {port} master switch")
            args = ["--join", inviter.run("scuttled invite").decode().strip()] if inviter else []
            host = Host(fleet, machine, address, stack, *args)
            host.install("deploy", DEPLOY)
            host.install("server", SERVER)
            host.begin(ON)
            host.install("reader.py", FLAG_READER)
            host.begin(f"{sys.executable} reader.py")
            return host

        yield add


def test_the_recipes_hold_through_a_restart_a_late_join_and_a_death(add_host, monkeypatch):
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    require("nginx")
    require("dig")
    dig = f"{example('dig').command} +short"
    register = example("scuttled register").command
    emit = "scuttled emit deploy v42"
    set_flag = example("scuttled set flags/new true").command

    # Two machines.
    web1 = add_host("web1")
    web1.shows("flags", "None")
    web1.begin(register)
    web1.run(set_flag)
    db1 = add_host("db1", web1)
    until(lambda: db1.run(dig) == b"10.0.0.1\n", "web1 in DNS")
    assert b"10.0.0.1" in db1.run(example("scuttled services").command)
    db1.install("nginx", NGINX.format(home=db1.home, nginx=shutil.which("nginx")))
    db1.install("nginx.conf", NGINX_CONF)
    db1.install("web.conf.j2", example("cat web.conf.j2").shown)
    db1.begin("exec nginx")
    until(lambda: db1.lines("nginx.pid"), "nginx to start")
    db1.begin(example("scuttled render").command)
    web1.run(emit)
    db1.shows("reloads", "10.0.0.1:")
    db1.shows("flags", "True")
    for host in (web1, db1):
        host.shows("deployed", "v42")
    web1.install("app.py", fenced(README, "import time"))
    web1.begin(f"{sys.executable} app.py >app")

    # A restart, during which a flag changes and an event is sent.
    db1.daemon.stop()
    web1.run(emit.replace("v42", "v43"))
    assert web1.lines("app") == []
    web1.run(example("scuttled set flags/new false").command)
    web1.shows("app", "switched off")
    db1.daemon.start()
    db1.shows("deployed", "v42", "v43")
    db1.shows("flags", "True", "False")
    db1.run(example("scuttled export").command)

    # A late join.
    web2 = add_host("web2", db1)
    web2.begin(register)
    web2.shows("deployed", "v42", "v43")
    web2.shows("flags", "False")
    db1.shows("reloads", "10.0.0.1:", "10.0.0.1: 10.0.0.2:")

    # The first machine loses power: its connections are not closed.
    web1.machine.ip("link set eth0 down")
    web1.power_off()
    web2.run(emit.replace("v42", "v44"))
    web2.run("scuttled del flags/new")
    db1.shows("flags", "True", "False", "None")
    web2.shows("flags", "False", "None")
    db1.shows("reloads", "10.0.0.1:", "10.0.0.1: 10.0.0.2:", "10.0.0.2:")
    assert "2 of 3 machines up; web1 silent" in db1.daemon.fails(1, "status", "--check")

    # The backup restores the flag. It runs no event again, and lists no dead server.
    db1.run(example("scuttled import").command)
    web2.run(emit.replace("v42", "v45"))
    web2.shows("flags", "False", "None", "False")
    for host in (web2, db1):
        host.shows("deployed", "v42", "v43", "v44", "v45")
    assert db1.run(dig) == b"10.0.0.2\n"
    assert len(db1.lines("reloads")) == 3
