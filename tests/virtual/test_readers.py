"""`--sign --trust`: a node that is not in the list is a member that only reads."""

import pytest
from support.waiting import until

from scuttled.core.replica.change import DELETED, JSON
from scuttled.errors import Refused


def cluster(fleet, *args, names="ab", writers="a"):
    """Return daemons that have joined at the first, and were then restarted with a list."""
    daemons = [fleet.daemon(name, args=["--sign"]) for name in names]
    ids = ",".join(d.node.author.node_id.hex() for d in daemons if d.name in writers)
    for daemon in daemons:
        daemon.stop()
        daemon.args += ["--trust", ids, *args]
        daemon.start()
    daemons[0].cli("set", "k", "v")
    for daemon in daemons[1:]:
        daemon.cli("join", daemons[0].text("invite").strip())
        daemon.wait("--synced", "--key", "k")
    return daemons


def problems(*daemons):
    return [problem for daemon in daemons for problem in daemon.ask("status")["problems"]]


@pytest.mark.parametrize(
    "command",
    [
        "set k other",
        "set new v -m new",
        "del k",
        "emit deploy",
        "model create new",
        "model drop hits --yes",
        "call -m hits add 1",
        "import -",
        "invite",
        "expel a",
        "forget a",
    ],
)
def test_a_reader_refuses_a_write(fleet, command):
    a, b = cluster(fleet)
    a.cli("model", "create", "hits", "--type", "counter")
    until(lambda: "hits" in b.node.models, "the counter")
    before = {name: model.log.end for name, model in b.node.models.items()}
    assert "not in its --trust" in b.fails(1, *command.split(), stdin=b'{"x": "1"}')
    assert {name: model.log.end for name, model in b.node.models.items()} == before


def test_a_reader_registers_no_service(fleet):
    _, b = cluster(fleet)
    with pytest.raises(Refused, match="not in its --trust"):
        b.ask("register", name="web", port=80)


def test_a_writer_that_a_peer_does_not_trust_is_not_synced(fleet):
    a, b = cluster(fleet, "--trusted-links")
    b.args += ["--trust", ",".join(d.node.author.node_id.hex() for d in (a, b))]
    b.restart()
    b.cli("set", "k", "other")
    assert "a accepts no updates" in b.run("wait", "--synced", "--timeout", "10s")[2]


def test_a_reader_warns_at_its_start(fleet):
    _, b = cluster(fleet)
    assert "warning this node is read-only" in b.log()


@pytest.mark.parametrize("args", [[], ["--trusted-links"]])
def test_a_reader_degrades_no_node(fleet, args):
    a, b, c = cluster(fleet, *args, names="abc", writers="ac")
    b.restart()
    a.cli("del", "k", "--wait", "all")
    fleet.time.sleep(100)
    assert problems(a, b, c) == []
    for daemon in (a, b, c):
        daemon.wait("--synced")
        daemon.cli("verify")
        assert daemon.node.models["default"].tombstones == 0
    a.cli("verify", "--repair")


def test_a_reader_finds_a_member_down_without_publishing_it(fleet):
    a, b = cluster(fleet)
    a.kill9()
    until(lambda: b.missed() == {"a"}, "the verdict")
    a.start()
    until(lambda: not problems(a, b), "health")
    fleet.time.sleep(10)
    assert problems(a, b) == []


@pytest.mark.parametrize("what", ["service", "verdict", "forget", "expel"])
def test_other_rows_of_a_reader_are_rejected(fleet, what):
    a, b = cluster(fleet)
    node, wall_ms = b.node, b.node.wall_ms
    node.author.writers = frozenset()  # it no longer holds itself back
    rows = node.members.model
    if what == "service":
        rows.put(node.author.node_id.hex(), JSON, b'{"\\u0073ervices": []}', wall_ms)
    elif what == "verdict":
        node.members.publish_verdicts({}, wall_ms)
    elif what == "forget":
        rows.fill(a.node.author.node_id.hex().encode(), DELETED, b"", wall_ms)
    else:
        node.trust.publish("expel", b"k" * 32, "other", wall_ms)
    node.accepted(rows)
    until(lambda: a.node.unverified_counts["of a node that is not trusted"], "the rejection")


def claim(reader, writer, *, floor):
    """Make a reader say that it has had all keys of a writer, and perhaps has deleted them."""
    model = reader.node.models["default"]
    model.vacate(list(model._slots))
    times = writer.node.models["default"].clock.items()
    model.commit(times)
    if floor:
        mark = [(model.author.source, model.author.hlc.next(model.now_ms()))]
        model.commit(mark)
        model.floor.merge(mark)
    model.log.storage.require_database()
    reader.node._restart_sessions(model)


@pytest.mark.parametrize("args", [[], ["--trusted-links"]])
def test_only_trusted_links_keep_a_reader_from_erasing_keys(fleet, args):
    a, b = cluster(fleet, *args)
    claim(b, a, floor=True)
    fleet.time.sleep(5)
    assert ("k" in a.state()) == bool(args)


def test_with_trusted_links_a_reader_that_ignores_the_direction_changes_nothing(fleet):
    a, b = cluster(fleet, "--trusted-links")
    before = a.state(), a.clock()
    (link,) = b.node.links.values()
    link.sends = link.exchange.sessions["default"]._may_send = True
    claim(b, a, floor=True)
    fleet.time.sleep(5)
    assert (a.state(), a.clock()) == before


@pytest.mark.parametrize("args", [[], ["--trusted-links"]])
def test_a_reader_relays_only_without_trusted_links(fleet, args):
    a, b, c = cluster(fleet, *args, names="abc", writers="ac")
    c.cli("join", b.address)
    for way in fleet.ways(a, c):
        way.block()
    a.cli("set", "later", "v")
    fleet.time.sleep(20)
    assert ("later" in c.state()) != bool(args)


@pytest.mark.parametrize(
    "args", [["--sign"], ["--trust", "0" * 16], ["--sign", "--trust", "0" * 16, "--insecure"]]
)
def test_trusted_links_need_tls_and_a_list(fleet, args):
    daemon = fleet.daemon("a", args=["--trusted-links", *args], start=False)
    assert "needs TLS and a list of trusted nodes" in daemon.fails_to_start(78)
