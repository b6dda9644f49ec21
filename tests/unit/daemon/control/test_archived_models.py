"""Requests for a dropped model that is in the archive."""

import pytest
from support.control_caller import NodeCaller
from support.scenes import NOW

from scuttled.core.node.catalog import REPAIR_MS, drop_for_clash
from scuttled.core.protocol.handshake import Refusal
from scuttled.daemon.control.requests import Request
from scuttled.daemon.control.watch import Watch
from scuttled.errors import NotPermitted, Refused


@pytest.fixture
def caller():
    caller = NodeCaller()
    caller.set("k", model="old")
    caller.ok("model_drop", model="old")
    return caller


def archive(caller, name="old"):
    caller.node._archive(caller.node.model(name))


def as_reader(caller, **fields):
    return caller.requests.execute(Request(fields), NOW, may_only_read=True)


def operations(watch):
    rows = []
    while watch.has_unread(NOW):
        rows += watch.part(NOW).rows
    return [row.op for row in rows]


def archive_for_clash(caller):
    drop_for_clash(caller.node.model("old"), NOW.wall_ms)
    archive(caller)


def test_an_ordinary_drop_keeps_its_type(caller):
    archive(caller)
    with pytest.raises(Refusal, match="is a map"):
        caller.node.model_for_peer("old", "events")


def test_a_drop_does_not_give_way_to_a_later_clash(caller):
    archive_for_clash(caller)
    caller.node.wall_ms += REPAIR_MS
    with pytest.raises(Refusal, match="is a map"):
        caller.node.model_for_peer("old", "events")


def test_a_drop_applies_again_when_its_type_returns(caller):
    archive_for_clash(caller)
    caller.node.model_for_peer("old", "events")
    archive_for_clash(caller)
    assert caller.node.model_for_peer("old", "map").cleared


def test_a_drop_with_another_type_is_refused(caller):
    caller.set("k", model="m")
    with pytest.raises(Refused, match="is a map, not a doc"):
        caller.ok("model_drop", model="m", type="doc")


def test_an_unknown_type_of_a_peer_leaves_the_model_in_the_archive(caller):
    archive_for_clash(caller)
    with pytest.raises(Refusal, match="unknown data type"):
        caller.node.model_for_peer("old", "theirs")
    assert "old" in caller.node.catalog.archived


def test_one_drop_gives_way_only_a_few_times(caller):
    catalog, model = caller.node.catalog, caller.node.model("old")
    assert [catalog.take_turn_to_give_way(model) for _ in range(4)] == [True, True, True, False]


def test_a_user_who_may_only_read_cannot_write_by_a_call(caller):
    archive(caller)
    with pytest.raises(NotPermitted):
        as_reader(caller, op="call", model="old", operation="set", args=["k", "v"])


def test_a_user_who_may_only_read_can_wait_for_events(caller):
    caller.ok("model_create", model="deploys", type="events")
    caller.ok("model_drop", model="deploys")
    archive(caller, "deploys")
    assert as_reader(caller, op="on", model="deploys")


def test_a_slow_watcher_of_all_models_receives_the_last_deletion(caller):
    watch = Watch(caller.node, "", [], snapshot=False, after="")
    caller.set("k", model="old")
    assert operations(watch) == ["live", "set"]
    caller.ok("call", model="old", operation="delete", args=["k"])
    archive(caller)
    assert operations(watch) == ["del"]


def test_a_model_that_is_in_use_again_is_not_the_oldest_drop(caller, monkeypatch):
    monkeypatch.setattr("scuttled.core.node.catalog.DROPS_ACTIVE", 1)
    caller.set("k", model="job")
    caller.ok("model_drop", model="job")
    caller.set("k", model="old")
    caller.ok("call", model="old", operation="delete", args=["k"])
    assert [model.name for model in caller.node.catalog.old_drops()] == ["job"]
