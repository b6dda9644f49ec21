"""Real npm `scuttlebutt` 5.6.15 and its family, in node, share every type with real daemons.

What a session makes of each line, and how it names updates that come late or twice, is tested in
tests/unit/daemon/npm.
"""

import json
import signal

from support.npm_door import bridged, holds, npm_rows, values
from support.waiting import until

from scuttled.core.replica.update import TICKS_PER_MS

HOUR_MS = 3_600_000


def two_daemons(fleet, target="default"):
    """Linked with each other, each with a port for npm peers: [(daemon, how to reach it)]."""
    one = bridged(fleet, "a", target=target)
    return [one, bridged(fleet, "b", target=target, peers=["a"])]


def written_by_the_clock(daemon):
    """Write once. Returns whether the timestamp is that of the clock, not just above the last."""
    rev = json.loads(daemon.cli("set", "turn", "first", "-j").stdout)["rev"]
    return int(rev.partition(".")[0]) % TICKS_PER_MS == 0


def test_maps_are_shared_through_two_daemons_and_restarts_on_both_sides(fleet, npm):
    (a, at_a), (b, at_b) = two_daemons(fleet)
    a.cli("set", "ours", "--json-value", '{"deep":[1,{"x":null}]}')
    one, two = npm("model", "ONE", at_a), npm("model", "TWO", at_b)
    theirs = {"a": [1, 2.5, "é→\u2028x", True, None]}
    one("set", "theirs", theirs)
    two("set", "gone", 1)
    expected = {"ours": {"deep": [1, {"x": None}]}, "theirs": theirs, "gone": 1}
    for peer in (one, two):
        peer.becomes(expected)
    assert sorted(map(str, one("history"))) == sorted(map(str, two("history")))
    assert {update[2] for update in two("history")} >= {"ONE", "TWO"}, "ids stay as they are"

    a.kill9()
    one("set", "gone", None)
    one("set", "meanwhile", 2)
    a.start()
    del expected["gone"]
    two.becomes({**expected, "meanwhile": 2})
    b.cli("del", "meanwhile")
    # After a kill, `a` continues up to a second ahead of the time, which npm can't follow.
    until(lambda: written_by_the_clock(a))
    for number in range(3):  # a write replaces what its writer could see, on either side
        two("set", "turn", f"theirs {number}")
        holds(a, {**expected, "turn": f"theirs {number}"})
        a.cli("set", "turn", f"ours {number}")
        two.becomes({**expected, "turn": f"ours {number}"})
    one.kill()
    for peer in (two, npm("model", "THREE", at_a)):
        peer.becomes({**expected, "turn": "ours 2"})


def test_thousands_of_keys_and_concurrent_writes_converge_in_a_ring(fleet, npm):
    """The npm peers are also linked with each other."""
    daemon, port = bridged(fleet)
    pairs = "".join(f"ours{n}\t{n}\n" for n in range(3000))
    daemon.cli("import", "-", "--tsv", stdin=pairs.encode())
    direct = fleet.address("direct").rpartition(":")[2]
    one = npm("model", "ONE", port, f"listen:{direct}")
    two = npm("model", "TWO", port, f"connect:{direct}")
    one("many", "theirs", 3000)
    for number in range(60):
        (one, two)[number % 2]("set", f"same{number % 5}", number)
    daemon.cli("set", "same0", "ours", "--timeout", "1m")  # it is taking in 3,000 keys
    for peer in (one, two):
        peer.becomes(6005, "size")
    until(lambda: one("state") == two("state") == values(daemon), "all three to agree")


def test_an_id_can_be_used_again_and_in_several_places(fleet, npm):
    """npm assumes that an id is used once, in one place."""
    x, at_x = bridged(fleet, "x")
    y, at_y = bridged(fleet, "y")
    first = npm("model", "P", at_x)
    first("set", "early", 1)
    holds(x, {"early": 1})
    first.kill()
    twins = [npm("model", "P", at) for at in (at_x, at_y, at_y)]
    for number, twin in enumerate(twins):
        twin("many", f"twin{number}/", 20)
    x.join(y.address)
    expected = {f"twin{number}/{n}": {"n": n} for number in range(3) for n in range(20)}
    expected["early"] = 1
    for daemon in (x, y):
        holds(daemon, expected)
    for peer in (npm("model", "Q", at_x), npm("model", "R", at_y)):
        peer.becomes(expected)


def test_events_reach_each_peer_once_also_by_two_ways(fleet, npm):
    """Both daemons take in the events of `both`, while they are apart and when they meet."""
    x, at_x = bridged(fleet, "x", target="events:news")
    y, at_y = bridged(fleet, "y", target="events:news")
    both = npm("events", "P", at_x, at_y)
    others = [npm("events", "Q", at_x), npm("events", "R", at_y)]
    until(lambda: len(both("headers")) == 2, "both connections")
    both("emit", "other", "two", "arguments")
    both("emit", "msg")
    for number in range(50):
        both("emit", "msg", {"n": number})
    for peer in others:
        until(lambda peer=peer: len(peer("heard")) == 52, "the events while apart")
    x.join(y.address)
    y.cli("-m", "news", "emit", "msg", "last")
    expected = [["other", "two", "arguments"], ["msg"], ["msg", "last"]]
    expected += [["msg", {"n": number}] for number in range(50)]
    for peer in (both, *others, npm("events", "S", at_x)):
        until(lambda peer=peer: len(peer("heard")) >= len(expected), "all events")
        assert sorted(map(str, peer("heard"))) == sorted(map(str, expected))
    rows = x.json("-m", "news", "on", "other", "--all", "-n", "1", "-j")
    assert [row["value"] for row in rows] == [["two", "arguments"]]


def test_values_written_at_the_same_time_converge(fleet, npm):
    daemon, port = bridged(fleet, target="value:motd")
    peers = [npm("value", f"V{number}", port) for number in range(3)]
    for number, peer in enumerate(peers):
        peer("at", 1_795_401_741_654)
        peer("assign", number)
    until(lambda: len({peer("state") for peer in peers}) == 1, "all peers to agree")
    value = peers[0]("state")
    until(lambda: daemon.text("-m", "motd", "get").strip() == str(value), "the daemon to agree")
    daemon.cli("-m", "motd", "call", "set", "ours")
    peers[0].becomes("ours")


def test_keys_of_an_expiry_model_expire_in_a_model_with_a_ttl(fleet, npm):
    daemon = fleet.daemon("a")
    daemon.cli("model", "create", "cache", "--type", "map", "--ttl", "1h")
    other, port = bridged(fleet, "b", target="cache", peers=["a"])
    until(lambda: other.ask("model_info", model="cache")["ttl_ms"], "the option to arrive")
    peer = npm("expiry", "E1", port)
    peer("clock", -HOUR_MS)
    peer("set", "old", 1)
    peer("clock", HOUR_MS)
    peer("set", "new", {"a": 1})
    for each in (daemon, other):
        holds(each, {"new": {"a": 1}}, "cache")
        assert each.ask("get", model="cache", key="new")["expires_ms"]


def test_types_that_only_npm_has_are_joined_by_a_log(fleet, npm):
    [(a, at_a), (_, at_b)] = two_daemons(fleet, target="log:array")
    one, two = npm("array", "ONE", at_a), npm("array", "TWO", at_b)
    one("push", "a", {"b": 1}, "c")
    one("splice", 0, 1)
    two.becomes([{"b": 1}, "c"])
    a.kill9()
    two("splice", 1, 0, "x")
    a.start()
    for peer in (one, two, npm("array", "THREE", at_a)):
        peer.becomes([{"b": 1}, "x", "c"])

    c, at_c = bridged(fleet, "c", target="log:doc")
    documents = [npm("doc", name, at_c) for name in ("ONE", "TWO")]
    documents[0]("row", "r1", {"type": "todo", "text": "x"})
    documents[1].becomes({"r1": {"id": "r1", "type": "todo", "text": "x"}})
    documents[1]("row", "r1", {"text": "y"})
    c.cli("-m", "doc", "call", "append", '["r2",{"from":"scuttled"}]')
    row = {"id": "r1", "type": "todo", "text": "y"}
    for peer in documents:
        peer.becomes({"r1": row, "r2": {"id": "r2", "from": "scuttled"}})


def test_signed_updates_pass_through_two_daemons_unchanged(fleet, npm):
    (a, at_a), (_, at_b) = two_daemons(fleet)
    one, two = npm("signed", "ONE", at_a), npm("signed", "TWO", at_b)
    one("set", "k", {"z": 1, "a": [1.5, "ü", None]})
    two.becomes({"k": {"z": 1, "a": [1.5, "ü", None]}})
    a.cli("set", "unsigned", "x")
    until(lambda: len(two("unverified")) == 1, "the unsigned one to be refused")
    assert [update[0][0] for update in two("unverified")] == ["unsigned"]


def test_a_bucket_is_shared_and_a_part_without_a_type_waits_for_one(fleet, npm):
    daemon, port = bridged(fleet, target="bucket:app.")
    for model in ("unknown", "constructor", "meta"):
        daemon.cli("-m", f"app.{model}", "set", "title", "T")
    peer = npm("bucket{meta=model,chat=events}", "B1", port)
    peer("put", "lang", "en")
    peer("part", "chat", "emit", "msg", 0)
    holds(daemon, {"title": "T", "lang": "en"}, "app.meta")
    peer.becomes({"title": "T", "lang": "en"})
    until(lambda: npm_rows(daemon)["B1"]["npm"]["left_out"], "the event to be left out")
    words = npm_rows(daemon)["B1"]["reason"]
    assert "1 left out: the part 'chat' has no type" in words
    assert "scuttled model create app.chat --type TYPE" in words
    assert daemon.ask("status")["healthy"] is False
    daemon.cli("model", "create", "app.chat", "--type", "events")
    [row] = daemon.json("-m", "app.chat", "on", "--all", "-n", "1", "-j")
    assert (row["key"], row["value"]) == ("msg", 0)
    newcomer = npm("bucket{meta=model,chat=events}", "B2", port)
    until(lambda: newcomer("heard") == [["msg", 0]], "the event")
    assert peer.process.poll() is None


def test_a_stopped_peer_delays_no_other_peer_and_gets_the_last_value(fleet, npm):
    daemon, port = bridged(fleet)
    stuck, other = npm("model", "STUCK", port), npm("model", "OTHER", port)
    daemon.cli("set", "k", "0")
    for peer in (stuck, other):
        peer.becomes({"k": "0"})
    stuck.process.send_signal(signal.SIGSTOP)
    with daemon.client() as client:
        for _ in range(100):  # 10 MB, more than any buffer between them
            client.request("set", key="k", kind="text", value=b"x" * 100_000)
        client.request("set", key="k", kind="text", value=b"last")
    other.becomes({"k": "last"})
    stuck.process.send_signal(signal.SIGCONT)
    stuck.becomes({"k": "last"})


def test_updates_that_were_left_out_are_in_the_status_and_block_nothing(fleet, npm):
    daemon, port = bridged(fleet)
    peer = npm("model", "N1")
    peer("set", "huge", "x" * (2 << 20))
    peer("set", "small", 1)
    peer("connect", int(port.partition(":")[2]))
    holds(daemon, {"small": 1})
    peer("clock", HOUR_MS)
    peer("set", "soon", 2)
    causes = {"a line of more than 1048576 bytes": 1, "an update from the future": 1}
    until(lambda: npm_rows(daemon)["N1"]["npm"]["left_out"] == causes, "both causes")
    assert "updates of npm peer N1: " in daemon.fails(1, "status", "--check")
    assert "an update was left out: an update from the future" in daemon.log()
    # npm echoes what it receives, so this would come back as a line that is too long for us.
    with daemon.client() as client:
        client.request("set", model="default", key="big", kind="text", value=b"\x01" * (400 << 10))
    daemon.cli("set", "ours", "x")
    until(lambda: peer("state").get("ours") == "x", "our key")
    [why] = npm_rows(daemon)["N1"]["npm"]["not_sent"]
    assert why.startswith("a change of 2457")
    assert len(peer("headers")) == 1, "it never connected again"
