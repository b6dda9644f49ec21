"""Ids of npm peers: echoes, late updates, aliases, ties, and what is remembered of a peer.

npm accepts the updates of an id only in the order of their times. So what comes late is sent under
an alias of the id: `P~` for `P`.
"""

import pytest
from support.npm_talk import meet, peer, said, say, updates
from support.scenes import SKEW_MS, WALL, a_node, default, values

from scuttled.core.replica.update import life_of, source_text
from scuttled.daemon.npm.bridge import Bridge
from scuttled.daemon.npm.session import SCAN_ENTRIES_MAX
from scuttled.util.instant import Instant


def news(node):
    return Bridge(node, "events:news")


def test_each_later_strand_of_an_id_is_sent_under_a_further_alias():
    nodes = [a_node(number) for number in (1, 2, 3)]
    for n, node in enumerate(nodes):
        peer(node, "P", [[f"k{n}", n], WALL + n, "P"])
    fourth = a_node(4)
    talk = peer(fourth, "Q")
    for n, alias in ((2, "P"), (1, "P~"), (0, "P~~")):
        meet(nodes[n], fourth)
        update = [[f"k{n}", n], WALL + n, alias]
        assert updates(talk) == [update]
        say(talk, update)  # npm echoes everything
    assert updates(talk) == []
    assert values(default(fourth)) == {"k0": "0", "k1": "1", "k2": "2"}


def test_two_updates_of_one_id_at_one_time_are_sent_under_two_ids():
    """They come from two peers with one id, of which npm accepts only the first."""
    nodes = [a_node(1), a_node(2)]
    for n, node in enumerate(nodes):
        peer(node, "P", [[f"k{n}", n], WALL, "P"])
    meet(*nodes)
    sent = updates(peer(nodes[0], "Q"))
    assert sorted(update[0] for update in sent) == [["k0", 0], ["k1", 1]]
    assert [update[1:] for update in sent] == [[WALL, "P"], [WALL, "P~"]]


def test_an_event_that_two_nodes_received_is_sent_once():
    x, y = a_node(1), a_node(2)
    third = peer(news(y), "Q")
    events = [["msg", 1], WALL, "P"], [["msg", 2], WALL + 1, "P"]
    talks = [peer(news(node), "P", *events) for node in (x, y)]
    assert len(updates(third)) == 2
    meet(x, y, "news")
    assert x.models["news"].count == y.models["news"].count == 2
    assert updates(third) == updates(talks[0]) == updates(talks[1]) == []


def test_updates_of_one_peer_in_the_wrong_order_are_accepted():
    node = a_node()
    third = peer(node, "Q")
    writer = peer(node, "P", [["a", 1], WALL + 5, "P"], [["b", 2], WALL, "P"])
    assert values(default(node)) == {"a": "1", "b": "2"}
    assert sorted(update[2] for update in updates(third)) == ["P", "P~"]
    assert (updates(writer), writer.left_out) == ([], {})


def test_outranked_updates_and_late_echoes_make_no_source():
    node = a_node()
    peer(node, "P", [["a", 1], WALL + 5, "P"], [["a", 2], WALL, "P"])
    assert values(default(node)) == {"a": "1"}
    assert sum(not life_of(source) for source, _ in default(node).clock.items()) == 1
    node = a_node()
    update = default(node).put("k", 1, b"old", WALL)
    default(node).put("k", 1, b"new", WALL)
    default(node).set_options(WALL, keep_deleted=True)
    peer(node, "Q", [["k", "old"], update.timestamp / 4096, source_text(update.source)])
    assert [life_of(source) for source, _ in default(node).clock.items()] == [1]
    assert values(default(node)) == {"k": "new"}


def test_an_id_that_looks_like_an_alias_is_an_id():
    node = a_node()
    peer(node, "me~", [["k", 1], WALL, "me~"])
    assert updates(peer(node, "Q")) == [[["k", 1], WALL, "me~"]]


@pytest.mark.parametrize(("target", "key"), [("default", ["k"]), ("value:motd", [])])
def test_a_tie_of_two_writes_is_settled_by_a_new_write(target, key):
    """npm lets the greater id win, and we the greater source."""
    node = a_node()
    ties = [[[*key, value] if key else value, WALL, value.upper()] for value in ("a", "b")]
    talk = peer(Bridge(node, target), "Q", *ties)
    winner = values(default(node))["k"] if key else node.models["motd"].get()
    [[change, time, author]] = updates(talk)
    assert change == ([*key, winner] if key else winner)
    assert time > WALL
    assert author == source_text(node.author.source)
    say(talk, *ties)
    assert updates(talk) == [], "it settles them once"
    later = [[ties[0][0], WALL + 5, "A"], [ties[0][0], WALL + 6, "B"]]
    assert updates(peer(Bridge(a_node(), target), "Q", *later)) == []


# --- later conversations -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("begins", "then", "again", "expected"),
    [
        (WALL, ["SYNC"], WALL, WALL),
        # A history that was cut: scuttlebucket, for one, does not send by time over all ids.
        (WALL + 1, [], WALL + 1, None),
        # Another peer of that id. If this node claimed what it received, that one would send
        # nothing.
        (WALL, ["SYNC"], WALL - 5, None),
    ],
)
def test_the_header_claims_only_what_the_same_peer_sent_completely(begins, then, again, expected):
    bridge = Bridge(a_node(), "default")
    peer(bridge, "P", [["k", 1], WALL, "P"], *then, P=begins).end()
    assert said(peer(bridge, "P", P=again))[0]["clock"].get("P") == expected


def test_an_update_from_the_future_is_requested_again():
    node = a_node()
    bridge = Bridge(node, "default")
    soon = WALL + SKEW_MS + 1000
    update = [["k", 1], soon, "P"]
    first = peer(bridge, "P", [["now", 0], WALL, "P"], update, "SYNC", P=soon + 5)
    assert first.left_out == {"an update from the future": 1}
    first.end()
    later = Instant(5.0, WALL + 5000)
    again = peer(bridge, "P", now=later, P=soon + 5)
    assert WALL <= said(again, later)[0]["clock"]["P"] < soon
    say(again, update, now=later)
    assert values(default(node), later.wall_ms) == {"now": "0", "k": "1"}


@pytest.mark.parametrize("target", ["bucket:app.{many=map,few=map}", "app.many"])
def test_sync_follows_the_history_of_all_parts(target):
    node = a_node()
    for part, count in (("many", 2 * SCAN_ENTRIES_MAX), ("few", 1)):
        node.create(f"app.{part}", "map")
        for n in range(count):
            node.models[f"app.{part}"].fill(f"k{n}".encode(), 1, b"v", WALL)
    messages = said(peer(Bridge(node, target), "Q"))
    assert messages.index("SYNC") == len(messages) - 1 >= 2 * SCAN_ENTRIES_MAX + 1


@pytest.mark.parametrize("arrived", [True, False])
def test_a_peer_that_was_away_is_sent_late_updates(arrived):
    x, y = a_node(1), a_node(2)
    bridge = news(y)
    peer(news(x), "P", [["msg", 1], WALL, "P"])
    peer(bridge, "P", [["msg", 2], WALL + 5, "P"], [["msg", 3], WALL + 6, "P"])
    first = peer(bridge, "Q")
    sent = updates(first)
    assert [update[0][1] for update in sent] == [2, 3]
    say(first, *sent)
    first.end()
    meet(x, y, "news")
    again = peer(bridge, "Q", P=WALL + 6 if arrived else WALL + 5)
    late = [[["msg", 1], WALL, "P~"]] if arrived else [[["msg", 3], WALL + 6, "P"]]
    assert updates(again) == late
    again.end()
    assert updates(peer(bridge, "Q", P=WALL + 6, **({"P~": WALL} if arrived else {}))) == []


def test_updates_that_a_peer_has_from_elsewhere_are_not_sent_as_late_ones():
    x, y = a_node(1), a_node(2)
    bridge = news(y)
    peer(news(x), "P", [["msg", 1], WALL, "P"])
    peer(bridge, "P", [["msg", 2], WALL + 5, "P"])
    for first in (peer(bridge, "Q", P=WALL - 5), peer(bridge, "R", [["msg", 0], WALL - 5, "P"])):
        say(first, *updates(first))
        first.end()
    meet(x, y, "news")
    for npm in ("Q", "R"):
        again = peer(bridge, npm, P=WALL + 5)
        assert [update[2] for update in updates(again) if update[0][1] == 1] == []


def test_a_peer_whose_clock_was_set_back_can_still_write():
    """npm ignores its own writes if its id has a later time in its clock."""
    bridge = Bridge(a_node(), "default")
    peer(bridge, "P", [["before", 1], WALL - 5, "P"])
    again = peer(bridge, "P", [["after", 2], WALL - 1000, "P"], P=WALL - 1000)
    assert updates(again) == [[["before", 1], WALL - 5, "P~"]]
    empty = peer(bridge, "P")  # this is its own
    assert [update[2] for update in updates(empty)] == ["P~", "P"]
