"""Operations of the control protocol, called without a socket."""

import math
from functools import partial

import pytest
from support.control_caller import NodeCaller
from support.own_types import Longest
from support.scenes import (
    NOW,
    TICKS,
    WALL,
    Line,
    a_keyed_node,
    a_node,
    at,
    default,
    finished,
    linked,
    node_id,
    put,
    save,
    source,
    values,
    write,
)

from scuttled.api import protocol as rpc
from scuttled.api.limits import VALUE_BYTES_MAX
from scuttled.api.rows import DATA_TYPES
from scuttled.core.models.map import Map
from scuttled.core.models.operations import operation
from scuttled.core.models.registry import MODELS
from scuttled.core.replica.change import TEXT
from scuttled.core.replica.update import source_text
from scuttled.core.replica.version_vector import Clock
from scuttled.daemon.control import key_operations, model_operations
from scuttled.daemon.control.bulk_load import STEP_ENTRIES
from scuttled.daemon.control.cluster_operations import find_named, require_one
from scuttled.daemon.control.operation import NOTHING, Answer, is_saved
from scuttled.daemon.control.requests import OPERATIONS, Request
from scuttled.errors import DataError, Refused, ScuttledError, StorageError, TimedOut, UsageError
from scuttled.version import __version__


@pytest.fixture
def caller():
    return NodeCaller()


def test_hello_agrees_on_the_protocol_and_names_the_node(caller):
    assert caller.ok("hello", protocol=[1, 7], client="test") == {
        "protocol": 1, "node": node_id(1).hex(), "name": "n1", "version": __version__,
        "incarnation": (b"\x01" * 8).hex(), "cluster": "test", "namesakes": [],
        "types": dict.fromkeys(DATA_TYPES, True), "standing": "alone",
    }  # fmt: skip


def test_an_unknown_operation_is_refused_with_the_version(caller):
    for op in (None, "", "unknown", "__class__", "carry_out", 5, ["get"]):
        with pytest.raises(UsageError, match="unknown operation") as caught:
            caller.ask(op)
        assert __version__ in caught.value.hint


# --- keys and values -----------------------------------------------------------------------------


def test_a_conditional_write_is_refused_unless_its_condition_holds(caller):
    first = caller.set("k", b"1", if_absent=True)
    with pytest.raises(Refused, match=f"it exists, at rev {first}"):
        caller.set("k", b"2", if_absent=True)
    second = caller.set("k", b"2", if_rev=first)
    with pytest.raises(Refused, match=f"expected rev {first}, but it is at rev {second}"):
        caller.set("k", b"3", if_rev=first)
    with pytest.raises(Refused, match=f"expected rev {first}, but it does not exist"):
        caller.set("x", b"3", if_rev=first)
    assert values(default(caller.node)) == {"k": "2"}
    assert caller.ok("del", keys=["k", "x"]) == {"count": 1}
    assert values(default(caller.node)) == {}


def test_only_a_write_that_succeeds_creates_its_model(caller):
    caller.set("k", model="new")
    assert caller.ok("get", model="new", key="k")["value"] == b"v"
    for odd, words in (
        ({"key": ""}, "key of 0 bytes"),
        ({"kind": "x"}, "kind"),
        ({"value": 5}, "value"),
        ({"value": bytes(VALUE_BYTES_MAX + 1)}, f"value of {VALUE_BYTES_MAX + 1} bytes"),
        ({"ttl_ms": -1}, "ttl_ms"),
        ({"ttl_ms": 2**64}, "ttl_ms"),
        ({"if_rev": "1.0101010101010101.1"}, "it does not exist"),
    ):
        with pytest.raises(ScuttledError, match=words):
            caller.ask("set", **{"model": "no", "key": "k", "kind": "text", "value": b"", **odd})
    assert caller.ok("load", model="no", kind="text", pairs=["k", b""], dry_run=True)["count"] == 1
    assert "no" not in caller.node.models


def test_the_systems_models_can_be_read_and_not_written(caller):
    assert caller.ok("get", model="_members", key=node_id(1).hex())["kind"] == "json"
    for op, fields in (
        ("set", {"key": "k", "kind": "text", "value": b""}),
        ("del", {"keys": ["k"]}),
        ("load", {"kind": "text", "pairs": []}),
        ("load", {"kind": "text", "pairs": [], "dry_run": True}),
        ("load", {"kind": "text", "pairs": [], "dry_run": True, "model": "_other"}),
        ("call", {"operation": "set", "args": ["k", 1]}),
        ("model_drop", {}),
        ("model_create", {"model": "_own"}),
        ("del", {"keys": [], "model": "none"}),
    ):
        with pytest.raises(Refused):
            caller.ask(op, **{"model": "_members", **fields})


def test_the_hint_to_empty_the_default_model_deletes_from_no_other(caller):
    with pytest.raises(Refused, match="can't be dropped") as caught:
        caller.ask("model_drop", model="default")
    assert caught.value.hint == "scuttled del -m default --prefix ''"


# --- operations of data types --------------------------------------------------------------------


def test_an_operation_is_called_by_name(caller):
    assert caller.ok("call", operation="size") == {"result": 0}
    with pytest.raises(UsageError, match="invalid args 'x': expected a list"):
        caller.ask("call", operation="size", args="x")
    with pytest.raises(Refused, match="no operation 'x'"):
        caller.ask("call", operation="x")
    for payload in (b'"\\ud800"', b"1" + b"0" * 30):  # what msgpack cannot hold
        caller.ok("set", key="k", kind="json", value=payload)
        with pytest.raises(DataError, match="the result can't be sent"):
            caller.ask("call", operation="get", args=["k"])
        assert caller.ok("get", key="k")["value"] == payload


class Halves(Map):
    """A user's own type."""

    @operation
    def both(self):
        """Write one, and fail at the other."""
        self.put("one", TEXT, b"1", self.now_ms())
        raise DataError("the other half")


def test_a_write_before_an_operation_failed_wakes_its_readers(caller):
    caller.node.models["halves"] = model = Halves("halves", caller.node.author)
    woken = []
    caller.node.watchers.add(lambda: woken.append(model.log.end))
    with pytest.raises(DataError, match="the other half"):
        caller.ask("call", model="halves", operation="both")
    assert woken == [1]


def test_a_text_with_one_line_too_large_changes_nothing(caller):
    caller.ask("model_create", model="list", type="sequence")
    caller.ask("call", model="list", operation="text", args=["a\nb\nc\n"])
    end = caller.node.models["list"].log.end
    with pytest.raises(DataError, match="value of"):
        caller.ask("call", model="list", operation="text", args=["x" * 600_000 + "\nb\nnew\n"])
    assert caller.node.models["list"].log.end == end


# --- models --------------------------------------------------------------------------------------


def test_a_dropped_model_comes_back_when_it_is_created_or_written(caller):
    def names():
        return {line["name"]: line["keys"] for line in caller.ok("model_list")["models"]}

    assert caller.ok("model_create", model="m", type="map") == {"created": True}
    assert caller.ok("model_create", model="m", type="map") == {"created": False}
    for bring_back in (
        lambda: caller.ok("model_create", model="m"),
        lambda: caller.set("k", model="m"),
    ):
        caller.set("k", model="m")
        assert names() == {"default": 0, "m": 1}
        assert caller.ok("model_drop", model="m") == {"count": 1}
        assert names() == {"default": 0}
        bring_back()
        assert "m" in names()


def test_the_ttl_of_a_model_applies_to_its_keys(caller):
    """An expired key is hidden even before the node removes it."""
    caller.ok("model_create", model="m", ttl_ms=100)
    caller.set("k", model="m")
    assert caller.ok("get", model="m", key="k")["expires_ms"] == WALL + 100
    with pytest.raises(Refused, match="no key 'k' in model m"):
        caller.ask("get", at(0.1), model="m", key="k")
    caller.ok("model_create", model="m")
    assert caller.ok("model_info", model="m")["ttl_ms"] == 100
    caller.ok("model_create", model="m", ttl_ms=0)
    assert caller.ok("model_info", model="m")["ttl_ms"] == 0


def test_model_info_has_the_log_the_clock_and_the_operations(caller):
    update = write(caller.node, "k")
    info = caller.ok("model_info")
    assert info["name"] == "default"
    assert info["log"] == {"first": 0, "end": 1, "live": 1}
    assert info["clock"] == {f"{'01' * 8}.1": update.timestamp}
    expected = {"delete", "get", "has", "plant", "set", "size", "tree"}
    assert {op["name"] for op in info["operations"]} == expected


def test_a_model_with_too_many_keys_to_get_at_once_is_refused_unread(caller, monkeypatch):
    monkeypatch.setattr(key_operations, "MODEL_BYTES_MAX", 800)
    for n in range(101):
        caller.set(f"k{n}")
    monkeypatch.setattr(Map, "to_json", None)  # the text of a million keys takes ten seconds
    with pytest.raises(DataError, match="too large to get at once \\(at most 800 bytes"):
        caller.ask("get")


def test_all_updates_of_a_model_fit_in_one_answer_or_are_refused(caller, monkeypatch):
    most = 1 << 16
    assert model_operations.UPDATES_BYTES_MAX <= rpc.FRAME_BYTES_MAX // 2
    monkeypatch.setattr(model_operations, "UPDATES_BYTES_MAX", most)
    model = default(caller.node)
    for n in range(most // (model_operations.ROW_BYTES + len(b"...k00000v"))):
        put(model, f"k{n:05}", "v")
    assert len(rpc.encode({"id": 1, "ok": caller.ok("updates", model="default")})) < most
    for n in range(100):
        put(model, f"more{n}", "v")
    too_large = pytest.raises(DataError, match="too large to get at once \\(at most 65,536")
    with too_large:
        caller.ask("updates", model="default")
    for n in range(most // model_operations.ROW_BYTES):
        put(model, f"k{n:05}", "v")
    monkeypatch.setattr(Map, "history", None)  # it takes a second for 200,000 keys
    with too_large:
        caller.ask("updates", model="default")


def test_a_dump_has_the_live_keys_of_one_moment_in_bounded_parts(caller, monkeypatch):
    monkeypatch.setattr(model_operations, "DUMP_STEP_ENTRIES", 2)
    model = default(caller.node)
    for key in ("a", "gone", "b", "c"):
        put(model, key, "v")
    caller.ok("del", keys=["gone"])
    expected = [model.change(key) for key in (b"a", b"b", b"c")]
    stream = caller.ask("dump", model="default")
    parts = [stream.part(NOW)]
    put(model, "c", "later")
    while parts[-1].end is None:
        parts.append(stream.part(NOW))
    assert [row.change for part in parts for row in part.rows] == expected
    assert max(len(part.rows) for part in parts) <= 2


@pytest.mark.parametrize("fields", [{}, {"wait": "all"}])
def test_many_keys_are_deleted_in_steps(caller, fields):
    keys = [f"k{n}" for n in range(2 * STEP_ENTRIES + 1)]
    caller.ok("load", kind="text", pairs=[part for key in keys for part in (key, b"")])
    work = caller.requests.execute(Request({"op": "del", "keys": [*keys, "none"], **fields}), NOW)
    assert [next(work), next(work)] == [None, None]
    assert values(default(caller.node)).keys() == {keys[-1]}
    assert finished(work).ok["count"] == len(keys)
    assert values(default(caller.node)) == {}


# --- waiting -------------------------------------------------------------------------------------

DOWN = {"state": "down", "name": "db1", "address": "db1:7960", "reason": "Connection refused"}


def holds(caller, **fields):
    """True if a wait is answered at once."""
    return isinstance(caller.ask("wait", **fields), Answer)


def missing(caller, **fields):
    """The error of a wait whose time is over."""
    with pytest.raises(TimedOut) as caught:
        caller.ask("wait", wait_ms=1, **fields).send(at(1))
    return caught.value.message


def holds_after_a_round_trip(caller, line, from_s):
    """Whether `wait --synced` ends once the peer has had time to answer."""
    wait = caller.ask("wait", peers=1, synced=True)
    wait.send(NOW)
    line.pass_time(from_s, from_s + 0.5)
    try:
        wait.send(NOW)
    except StopIteration:
        return True
    return False


def test_a_wait_ends_when_peers_are_linked_and_have_all_updates():
    one, two = a_node(1, stored=True), a_node(2, stored=True)
    caller = NodeCaller(one, peers=[{"state": "up"}])
    waits = [caller.ask("wait", peers=1, synced=synced) for synced in (False, True)]
    assert [wait.send(NOW).deadline_s for wait in waits] == [math.inf, math.inf]
    line = linked(one, two)
    waits[1].send(NOW)  # it asks the peer what that has
    line.pass_time(0.0, 0.5)
    for wait in waits:
        with pytest.raises(StopIteration):
            wait.send(NOW)
    write(one, "k")
    assert "not yet on disk here" in missing(caller, peers=1, synced=True)
    save(one)
    assert missing(caller, synced=True, key="j") == (
        "n2 has not acknowledged 1 update of default, n2 has not answered; "
        "there is no key 'j' in model default"
    )
    assert holds_after_a_round_trip(caller, line, 0.5)
    assert not holds(NodeCaller(peers=[DOWN]), synced=True)
    assert holds(NodeCaller(peers=[{"state": "self"}]), synced=True)


def just_linked():
    """A node that has caught up, and its line to a new node whose row has not arrived yet."""
    one = a_node(1)
    assert not one.catch_up.check(NOW)
    line = Line(a_node(2), one)
    line.pass_on(0, 1, 0)
    assert line.up
    assert node_id(2) not in one.members.known
    return NodeCaller(one), line


def test_a_node_is_not_synced_until_a_new_peer_is_a_member():
    caller, line = just_linked()
    for _ in range(5):
        line.pass_on(1)
        line.data_to_send(0)
        while line.deliver(0, most=1):
            assert node_id(2) in caller.node.members.known or not holds(caller, synced=True)
    assert holds_after_a_round_trip(caller, line, 0.0)


@pytest.mark.parametrize("level", ["all", "majority", 1])
def test_a_write_waits_for_a_peer_that_is_about_to_be_a_member(level):
    caller, line = just_linked()
    work = caller.ask("set", key="k", kind="text", value=b"v", wait=level)
    assert not isinstance(work, Answer)
    line.pass_time(0.0, 0.5)
    with pytest.raises(StopIteration) as done:
        work.send(at(0.5))
    assert (done.value.value.ok["held"], done.value.value.ok["members"]) == (1, 2)


def test_a_write_that_times_out_names_the_peer_that_is_not_a_member_yet():
    caller, _ = just_linked()
    write_one = partial(caller.ask, "set", key="k", kind="text", value=b"v", wait_ms=1)
    with pytest.raises(Refused, match="not written"):
        write_one(wait=2)
    with pytest.raises(TimedOut, match="n2 is linked, but not yet known as a member"):
        write_one(wait="all").send(at(1))


def test_a_wait_that_times_out_says_what_is_missing():
    caller = NodeCaller(peers=[DOWN])
    down = "db1 is down (Connection refused)"
    assert missing(caller, peers=2) == f"0 peers up, waited for 2: {down}"
    assert missing(caller, synced=True) == down
    assert missing(caller, key="k") == "there is no key 'k' in model default"
    assert missing(caller, key="k", model="m") == "there is no model 'm'"
    write(caller.node, "k", "1")
    assert missing(caller, key="k", value="2") == "key 'k' is '1'"
    assert caller.ask("wait", key="j", wait_ms=1500).send(NOW).deadline_s == NOW.mono_s + 1.5
    for nothing in ({}, {"peers": 0}, {"key": ""}):
        with pytest.raises(UsageError):
            caller.ask("wait", **nothing)


def test_a_cancelled_comparison_leaves_nothing_behind():
    one, two = a_node(1), a_node(2)
    linked(one, two)
    work = NodeCaller(one).ask("verify")
    assert work.send(NOW).deadline_s == NOW.mono_s + 30
    work.close()
    assert not one.verifier._checks


@pytest.mark.parametrize(
    ("op", "fields"),
    [
        ("members", {}),
        ("forget", {"node": "n3"}),
        ("wait", {"synced": True}),
        ("set", {"key": "k", "kind": "text", "value": b"v", "wait": "all"}),
    ],
)
def test_a_cancelled_request_stops_querying_members(op, fields):
    one, two, three = a_node(1), a_node(2), a_node(3)
    for line in (linked(two, three), linked(one, two)):
        line.settle()
    work = NodeCaller(one).ask(op, **fields)
    one.acknowledgements.advance(NOW)
    assert one.queries.is_waiting
    work.close()
    assert not one.queries.is_waiting


def test_keys_that_expire_soon_are_not_compared():
    """A peer whose clock is ahead may have deleted them."""
    one, two = a_node(1), a_node(2)
    for node in (one, two):
        put(default(node), "stays", "v")
    put(default(one), "lease", "mine", ttl_ms=10_000)
    one.accepted(default(one))
    line = linked(one, two)
    two.expire(WALL + 10_000)
    assert default(two).collect(lambda source, time: True, WALL + 20_000)
    work = NodeCaller(one).ask("verify")
    for _ in range(5):
        line.settle()
        for node in line.nodes:
            while node.verifier.step():
                pass
    with pytest.raises(StopIteration) as done:
        work.send(NOW)
    assert [found["state"] for found in done.value.value.ok["findings"]] == ["same"]


def test_a_restored_model_lacks_the_keys_from_before_its_drop(caller):
    model = Map("m")
    put(model, "before")
    model.drop(WALL)
    put(model, "after")
    held = [[u.change, u.timestamp, source_text(u.source)] for u in model.history(Clock())]
    restore = partial(caller.ok, "merge", model="m", type="map", updates=held, clock={})
    assert restore() == {"count": 1, "left": 0, "deleted": 0}
    restored = caller.node.models["m"]
    assert values(restored) == {"after": "v"}
    put(restored, "mine")
    assert restore() == {"count": 0, "left": 2, "deleted": 0}
    assert restore(replace=True, dry_run=True) == {"count": 1, "left": 0, "deleted": 2}
    assert values(restored) == {"after": "v", "mine": "v"}
    restore(replace=True)
    assert values(restored) == {"after": "v"}


def test_times_of_a_restored_clock_that_lie_too_far_ahead_are_left_out(caller, monkeypatch):
    """As in a commit of a peer: lowered ones would look like writes that their source has lost."""
    monkeypatch.setitem(MODELS, "longest", Longest)
    past, future = (source_text(source(number)) for number in (7, 8))
    clock = {past: TICKS, future: 2**62}
    caller.ok("merge", model="m", type="longest", updates=[], clock=clock)
    assert caller.node.models["m"].clock.copy_times() == {source(7): TICKS}


def test_a_member_is_forgotten_once_it_was_silent_for_a_while_and_that_is_saved():
    one, two = a_node(1, stored=True), a_node(2)
    line = linked(one, two)
    caller = NodeCaller(one)
    with pytest.raises(Refused, match="n2 is not gone: it is linked"):
        caller.ask("forget", node="n2")
    line.hang_up()
    work = caller.ask("forget", node="n2")
    with pytest.raises(StopIteration) as done:
        work.send(at(3))
    assert done.value.value.ok["name"] == "n2"
    assert not is_saved(done.value.value.until)


# --- names of nodes ------------------------------------------------------------------------------

NODES = {"web1": "abcd01", "web2": "abcd02", "abcd": "ef0003", "caf\xe9": "0f01", "a\u0301": "0f02"}


def test_a_full_name_comes_before_the_beginning_of_an_id():
    """In any normal form of Unicode."""
    for asked, names in {
        "web1": ["web1"], "abcd0": ["web1", "web2"], "abcd02": ["web2"], "ef00": ["abcd"],
        "abcd": ["abcd"], "ef0": [], "web": [], "": [],
        "cafe\u0301": ["caf\xe9"], "\xe1": ["a\u0301"],
    }.items():  # fmt: skip
        found = find_named(asked, NODES, names=lambda n: (n, None), ids=lambda n: (NODES[n],))
        assert found == names, asked


def test_an_ambiguous_or_unknown_name_is_refused():
    assert require_one("web1", "peer", {"abcd01": 5}) == 5
    with pytest.raises(Refused, match="'abcd0' matches more than one peer: abcd01, abcd02"):
        require_one("abcd0", "peer", {"abcd01": 1, "abcd02": 2})
    with pytest.raises(Refused, match="no peer 'x'") as caught:
        require_one("x", "peer", {})
    assert caught.value.hint == "scuttled peers"


def test_a_node_cannot_expel_itself():
    caller = NodeCaller(a_keyed_node(1))
    with pytest.raises(Refused, match="this node can't expel itself"):
        caller.ask("expel", node=caller.node.trust.key.hex())


def test_following_events_writes_nothing():
    node = a_node(1)
    node.create("there", "events")
    kinds = [OPERATIONS["on"].writes_to(node, {"model": name}) for name in ("there", "new")]
    assert kinds == [NOTHING, NOTHING]


def test_a_full_node_accepts_only_calls_that_free_something(caller):
    caller.ok("model_create", model="tags", type="set")
    caller.ok("call", model="tags", operation="add", args=["old"])
    caller.node.capacity.max_bytes = 1
    with pytest.raises(StorageError, match="max_size"):
        caller.ok("call", model="tags", operation="add", args=["new"])
    caller.ok("call", model="tags", operation="remove", args=["old"])
    assert caller.node.models["tags"].to_json() == []
