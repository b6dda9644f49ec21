"""Members by their rows in `_members`: which rows are valid, who counts, and what is written."""

import json

import pytest
from support.scenes import (
    TICKS,
    WALL,
    a_map,
    a_node,
    at,
    linked,
    mark_down,
    node_id,
    receive_row,
    row_key,
    write,
)

from scuttled.core.membership.membership import (
    CUT,
    DOWN,
    MEMBERS,
    MEMORY_DOWN_MS,
    Membership,
    NodeSettings,
)
from scuttled.core.replica.change import DELETED
from scuttled.version import __version__

ME = NodeSettings("me", "test", bytes(8))


def some_members(number=1):
    model = a_map(number, MEMBERS)
    return Membership(model, model.author, ME)


def facts(name="", *, memory=False, address=""):
    row = {"name": name, "address": address, "version": "", "life": 1}
    return json.dumps(row | ({"memory": True} if memory else {})).encode()


def test_a_row_is_valid_only_if_its_own_node_wrote_it_in_any_life():
    members = some_members()
    receive_row(members, row_key(), b'{"name": "forged"}', by=3)
    assert members.known == members.names == {}
    row = {"name": "n2", "address": "there:1", "others": ["a:1"], "version": "0.9", "life": 3}
    receive_row(members, row_key(), json.dumps(row).encode(), time=TICKS + 1, life=7)
    member = members.known[node_id(2)]
    assert (member.name, member.addresses) == ("n2", ("there:1", "a:1"))
    assert (member.version, member.life) == ("0.9", 3)
    assert members.count(WALL) == 2
    receive_row(members, row_key(), by=3, time=TICKS + 9, kind=DELETED)
    assert list(members.others(WALL)) == [], "a deletion is believed from any node"
    assert members.names[node_id(2)] == "n2", "and the name survives it"


@pytest.mark.parametrize(
    "payload",
    [
        *[b"", b"[]", b"5", b"\xff", b"[" * 99_999, b'{"name": 5, "life": "x"}'],
        *[b'{"life": %b}' % odd for odd in (b"1e999", b"true", b"-1", b"4294967296", b"1.0")],
    ],
)
def test_invalid_facts_in_a_row_are_ignored(payload):
    members = some_members()
    receive_row(members, row_key(), payload)
    assert (members.known[node_id(2)].name, members.known[node_id(2)].life) == ("", 0)
    assert members.count(WALL) == 2


def test_text_in_a_row_is_escaped_and_truncated():
    members = some_members()
    row = {"name": "web1\x1b[2J\n\u202e", "address": "a\u2028", "version": "\ud800"}
    receive_row(members, row_key(), json.dumps(row).encode())
    known = members.known[node_id(2)]
    assert known.name == "web1\\x1b[2J\\x0a\\u202e"
    assert (known.address, known.version) == ("a\\u2028", "\\ud800")
    receive_row(members, row_key(3), facts("x" * 5000), by=3)
    assert members.names[node_id(3)] == "x" * 255


@pytest.mark.parametrize(
    ("key", "payload"),
    [
        *((key, b"{}") for key in ("x", "/", "02", "02" * 9, "zz" * 8, "/default", "ü", " " * 16)),
        *((key, b"{}") for key in ("02 " * 8, "AB" * 8)),
        *(
            (key, payload)
            for key in (DOWN, f"{CUT}default")
            for payload in (b"", b"x", b"\xff" * 23, b"\x00" * 24, b"\xff" * 999)
        ),
    ],
)
def test_rows_of_no_node_and_invalid_shared_ones_are_ignored(key, payload):
    members = some_members()
    receive_row(members, row_key())
    receive_row(members, key, payload)
    assert list(members.known) == [node_id(2)]
    assert len(members.verdicts) <= len(payload) // 24
    assert members.count(WALL) == 2
    assert all(len(cut.times) <= len(payload) // 20 for cut in members.cuts.values())


def test_a_name_that_two_members_share_is_reported_once():
    members = some_members()
    members.announce((), WALL)
    receive_row(members, row_key(2), facts("web", address="a:1"))
    assert members.namesakes() == set()
    receive_row(members, row_key(3), facts("web", address="b:1"), by=3)
    receive_row(members, row_key(4), facts("me", address="c:1"), by=4)
    assert members.namesakes() == {"web", "me"}
    mark_down(members, 3)
    assert members.namesakes() == {"me"}
    for number in (5, 6):  # a node without disk that was started again
        receive_row(members, row_key(number), facts("job", memory=True, address="a:1"), by=number)
    assert members.namesakes() == {"me"}
    node = a_node(1)
    receive_row(node.members, row_key(2), facts(node.settings.name, address="b:1"))
    for second in range(3):
        node.maintain(at(second * 2))
    assert [w for w in node.notices.warnings if "more than one member" in w] == [
        f"more than one member is named {node.settings.name} (hint: scuttled members)"
    ]


def test_the_own_row_is_written_only_when_a_fact_changes():
    members = some_members()

    def is_written(wall_ms, *addresses):
        before = members.model.log.end
        members.announce(addresses, wall_ms)
        return members.model.log.end > before

    assert is_written(WALL)
    row = json.loads(members.model.find(row_key(1), WALL).payload)
    assert row == {"name": "me", "address": "", "version": __version__, "life": 1, "folds": True}
    assert not is_written(WALL + 7 * 86_400_000)
    members.author.begin_life(2)
    assert is_written(WALL)
    assert is_written(WALL + 1, "new:1", "other:1")
    (known,) = members.known.values()
    assert (known.address, known.addresses) == ("new:1", ("new:1", "other:1"))
    for stored, memory in ((False, True), (True, None)):
        node = a_node(1, stored=stored)
        row = node.members.model.find(row_key(1), WALL)
        assert json.loads(row.payload).get("memory") is memory, "only a node without disk has that"


def test_a_forgotten_node_that_returns_writes_its_row_again_and_reports_it():
    one, two = a_node(1), a_node(2)
    write(one, "k")
    line = linked(one, two)
    one.maintain(at(1))
    line.settle()
    line.hang_up()
    two.members.forget(node_id(1), WALL)
    two.accepted(two.members.model)
    assert two.members.count(WALL) == 1
    called = []
    one.maintenance.add(lambda: called.append("tend"))
    line = linked(one, two)
    assert called
    one.maintain(at(1.001))
    line.settle()
    assert any("other nodes had forgotten this node" in text for text in one.notices.warnings)
    assert two.members.count(WALL) == 2
    one.notices.clear()
    one.maintain(at(2))
    assert not one.notices


def test_a_member_that_is_forgotten_or_down_for_long_does_not_count():
    members = some_members()
    members.settings = ME._replace(forget_after_ms=1000)
    for number in (2, 3):
        receive_row(members, row_key(number), by=number)
    members.forget(node_id(3), WALL + 1)
    members.forget(node_id(0), WALL + 1)
    assert members.count(WALL + 10**9) == 2, "it may be up"
    mark_down(members, 2)
    assert [member.node_id for member in members.others(WALL + 999)] == [node_id(2)]
    assert members.count(WALL + 1000) == 1
    members.publish_verdicts({}, WALL)
    assert members.count(WALL + 1000) == 2
    mark_down(members, 2)
    members.note_time_jump(10_000)  # our clock jumps: that is no time in which it was down
    assert [members.count(WALL + ms) for ms in (10_000, 11_000)] == [2, 1]
    members.note_time_jump(-10_000)
    assert members.count(WALL + 1000) == 1
    members.begin(WALL, WALL + 2000)  # nor is the time in which we were away
    assert members.count(WALL + 2000) == 2


def test_a_killed_node_without_disk_soon_loses_its_row():
    """Each of its starts is another member. Its data is gone, so no deletion waits for it."""
    members = some_members()
    receive_row(members, row_key(2), facts("job", memory=True))
    receive_row(members, row_key(3), facts("db"), by=3)
    mark_down(members, 2, 3)
    late = WALL + MEMORY_DOWN_MS + ME.max_skew_ms
    assert len(list(members.others(late - 1))) == 2
    members.forget_diskless(late - 1)
    assert len(members.known) == 2
    assert [member.name for member in members.others(late)] == ["db"]
    members.forget_diskless(late)
    assert [member.name for member in members.known.values()] == ["db"]


def test_nodes_that_count_the_same_members_and_lives_have_equal_rosters():
    rosters = []
    for number, other in ((1, 2), (2, 1)):
        members = some_members(number)
        receive_row(members, row_key(other), b'{"life": 1}', by=other)
        receive_row(members, row_key(3), b'{"life": 7}', by=3)
        rosters.append(members.roster(WALL))
    assert rosters[0] == rosters[1]
    receive_row(members, row_key(3), b'{"life": 8}', by=3, time=TICKS + 1)
    assert members.roster(WALL) != rosters[0]
    mark_down(members, 3, since_ms=WALL - ME.forget_after_ms)
    assert members.roster(WALL) not in rosters


@pytest.mark.parametrize(
    ("words", "kept"),
    [
        ("web", ()),
        ({"web": 1}, ()),
        ([1, None, ["a"], "", "a,b", "a\n", "\x1b[2J", "\ud800", "x" * 129, "web"], ("web",)),
    ],
)
def test_invalid_labels_and_orders_of_a_peer_are_left_out(words, kept):
    members = some_members()
    row = json.loads(facts("n2")) | {"labels": words, "orders": words}
    receive_row(members, row_key(), json.dumps(row).encode())
    member = members.known[node_id(2)]
    assert member.labels == member.orders == kept
