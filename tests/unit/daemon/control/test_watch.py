"""Listing keys and watching changes: what a caller is sent, and from where it resumes."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.control_caller import NodeCaller
from support.scenes import NOW, WALL, a_node, at, default, examples, node_id, put, values, write

from scuttled.core.replica.change import TEXT
from scuttled.daemon.control import key_operations as scanning
from scuttled.daemon.control import watch as watching
from scuttled.daemon.control.watch import Watch, any_matcher, matcher
from scuttled.errors import DataError, UsageError
from scuttled.util.instant import Instant

DROPPED = ("reset", "model default was dropped")
FORGOTTEN = ("reset", "model default was reset, or has forgotten deletions")


@pytest.fixture
def node():
    return a_node(1)


@pytest.fixture
def small_parts(monkeypatch):
    """At most 10 rows in one part, 20 entries of the log looked at, and 8 in a segment of it."""
    for module in (scanning, watching):
        monkeypatch.setattr(module, "ROWS_MAX", 10)
        monkeypatch.setattr(module, "SCAN_ENTRIES_MAX", 20)
    monkeypatch.setattr("scuttled.core.replica.arrival_log.SEGMENT_ENTRIES", 8)


def a_watch(node, *patterns, model="", snapshot=False, after=""):
    return Watch(node, model, list(patterns), snapshot=snapshot, after=after)


def seen(watch, now=NOW):
    """Return all rows that are ready."""
    rows = []
    while watch.has_unread(now):
        rows += watch.part(now).rows
    return rows


def sent(watch, now=NOW):
    """The same in short: `("set", key, value)`, `("del", key)`, `("live",)`."""
    rows = [(row.op, row.key, row.value) for row in seen(watch, now)]
    return [tuple(p.decode() if isinstance(p, bytes) else p for p in row if p) for row in rows]


def live(node, *patterns, **options):
    """Return a watch that has sent its first row."""
    watch = a_watch(node, *patterns, **options)
    assert sent(watch) == [("live",)]
    return watch


def scan(node, **fields):
    return NodeCaller(node).ask("list", **fields)


def rest(listing):
    """Return the remaining rows, and the end."""
    rows, end = [], None
    while end is None:
        more, _, end = listing.part(NOW)
        rows += more
    return rows, end


# --- patterns ------------------------------------------------------------------------------------


def test_a_pattern_is_a_key_a_prefix_or_a_glob():
    keys = ["svc", "svc/a", "svc/b/c", "ü"]
    for pattern, expected in {
        "": keys, "svc": ["svc"], "svc/": ["svc/a", "svc/b/c"], "svc/*": ["svc/a", "svc/b/c"],
        "svc/?": ["svc/a"], "*c": ["svc", "svc/b/c"], "[s]vc": [], "s.c": [], "ü": ["ü"],
    }.items():  # fmt: skip
        assert [key for key in keys if matcher(pattern)(key.encode())] == expected, pattern
    # With backtracking, the first of these would run for years.
    assert not matcher("*a" * 50 + "*b")(b"a" * 4096)
    assert matcher("*a" * 50 + "*")(b"a" * 50)
    assert matcher("a**b*?*c")(b"a-b-?-c")
    with pytest.raises(UsageError, match="a pattern of 4097 bytes, at most 4096"):
        matcher("?" * 4097)
    assert any_matcher([])(b"x")
    with pytest.raises(UsageError, match="101 patterns, at most 100"):
        any_matcher(["x"] * 101)


# --- listing -------------------------------------------------------------------------------------


@pytest.mark.usefixtures("small_parts")
def test_a_part_of_a_listing_is_bounded_in_rows_and_bytes(node):
    for n in range(25):
        put(default(node), f"k{n}", "x" * 30_000 * (n > 14))
    listing = scan(node, values=True)
    while (part := listing.part(NOW)).end is None:
        assert len(part.rows) <= watching.ROWS_MAX
        assert sum(len(row[2]) for row in part.rows) <= watching.ROWS_BYTES + 30_000
    assert part.end["count"] == 25


def test_a_part_of_a_watch_is_bounded_although_cursors_grow_with_the_models(node):
    for number in range(500):
        node.create(f"model-{number}", "map")
        write(node, f"key{number}")
    rows = a_watch(node, snapshot=True).part(NOW).rows
    assert 1 < len(rows) < 50


@pytest.mark.usefixtures("small_parts")
def test_a_listing_and_a_watch_from_its_end_miss_nothing(node):
    for n in range(15):
        put(default(node), f"k{n}")
    listing = scan(node, values=True)
    found = {row[0]: row[2] for row in listing.part(NOW).rows}
    write(node, "k0", "new")
    default(node).discard("k1", WALL)
    write(node, "k14", "new")
    rows, end = rest(listing)
    for key, kind, value, *_ in rows:
        found[key] = value
        if kind == "deleted":
            del found[key]
    write(node, "later")
    for row in seen(a_watch(node, model="default", after=end["cursor"])):
        found[row.key] = row.value
    assert {key: value.decode() for key, value in found.items()} == values(default(node))
    in_order = [row[:3] for row in rest(scan(node, deleted=True))[0]]
    assert in_order[-4:-1] == [("k0", "text", None), ("k1", "deleted", None), ("k14", "text", None)]


# --- watching ------------------------------------------------------------------------------------


def test_a_watch_waits_for_a_missing_model_unless_its_name_is_invalid(node):
    watch = live(node, model="later")
    node.create("later", "map")
    put(node.models["later"], "k", "v")
    assert sent(watch)[-1] == ("set", "k", "v")
    with pytest.raises(DataError, match="invalid model name 'svc/'"):
        a_watch(node, model="svc/")


def test_a_watch_sends_what_is_written_from_now_on(node):
    write(node, "before")
    watch = live(node)
    write(node, "k", "1")
    write(node, "k", "2")
    default(node).discard("before", WALL)
    write(node, "short-lived")
    default(node).discard("short-lived", WALL)
    default(node).set_options(WALL, ttl_ms=50)  # a setting is not news
    assert sent(watch) == [("set", "k", "2"), ("del", "before"), ("del", "short-lived")]
    assert not watch.has_unread(NOW)
    members = a_watch(node, model="_members", snapshot=True)  # only by its name
    assert [row.key for row in seen(members)] == [node_id(1).hex(), ""]


@pytest.mark.usefixtures("small_parts")
def test_a_snapshot_ends_with_live_after_what_was_written_meanwhile(node):
    for n in range(25):
        put(default(node), f"k{n}")
    default(node).discard("k0", WALL)
    watch = a_watch(node, snapshot=True)
    first = watch.part(NOW).rows
    write(node, "new")
    default(node).discard("k24", WALL)
    rest = sent(watch)
    assert len(first) < 2 * watching.ROWS_MAX
    assert len(first) + len(rest) == 23 + 1 + 1 + 1
    assert rest[-3:] == [("set", "new", "v"), ("del", "k24"), ("live",)]
    write(node, "b")
    assert sent(watch) == [("set", "b", "v")]


@pytest.mark.usefixtures("small_parts")
def test_one_call_looks_at_a_bounded_part_of_the_log(node):
    for n in range(100):
        put(default(node), f"k{n}")
    watch = a_watch(node, "no such key", snapshot=True)
    calls = 0
    while watch.has_unread(NOW):
        watch.part(NOW)
        calls += 1
    assert calls >= 5


@examples(60)
@given(st.data())
def test_a_watch_agrees_with_a_dict_after_any_writes(data):
    """Also if it is resumed with a cursor."""
    node, wall_ms = a_node(1), WALL
    watch, found = a_watch(node, snapshot=True), dict[str, str]()
    for _ in range(data.draw(st.integers(1, 25))):
        wall_ms += data.draw(st.integers(0, 30))
        key, what = f"k{data.draw(st.integers(0, 4))}", data.draw(st.integers(0, 9))
        if what < 4:
            put(default(node), key, str(what), wall_ms)
        elif what < 6:
            default(node).discard(key, wall_ms)
        elif what < 8:
            default(node).put(key, TEXT, b"ttl", wall_ms, ttl_ms=40)
        elif what < 9:
            default(node).drop(wall_ms)
        if data.draw(st.booleans()):
            default(node).expire(wall_ms)
            cursor = ""
            for row in seen(watch, Instant(0.0, wall_ms)):
                cursor = row.cursor
                if row.op == "reset":
                    found.clear()
                elif row.op == "set":
                    found[row.key] = row.value.decode()
                elif row.op != "live":
                    found.pop(row.key, None)
            assert found == values(default(node), wall_ms)
            if cursor and data.draw(st.booleans()):
                watch = a_watch(node, after=cursor)


def test_an_expiry_is_sent_exactly_once(node):
    """Also when the clock is set back, and by watches that never sent the key."""
    watch, late, fresh = live(node), live(node), a_watch(node, snapshot=True)
    default(node).put("k", TEXT, b"v", WALL, ttl_ms=100)
    assert sent(watch) == [("set", "k", "v")]
    write(node, "other")
    assert sent(watch, at(0.15)) == [("set", "other", "v")]
    node.expire(WALL + 150)
    node.expire(WALL + 160)
    (row,) = seen(watch, at(0.09))
    assert (row.op, row.key, row.kind, row.value) == ("expire", "k", "deleted", b"")
    assert row.time_ms == WALL + 100
    assert seen(watch, at(0.17)) == []
    assert sent(late, at(0.09)) == [("set", "other", "v"), ("expire", "k")]
    assert [row.op for row in seen(fresh, at(0.17))].count("expire") <= 1
    assert sent(a_watch(node, snapshot=True), at(0.17)) == [("set", "other", "v"), ("live",)]


@given(st.text(max_size=30))
def test_any_text_is_a_cursor_or_a_usage_error(cursor):
    node = a_node(1)
    log = watching.log_of(node)
    for after in (cursor, f"{log}:{cursor}"):
        with suppress(UsageError):
            seen(a_watch(node, after=after))
    ahead = a_watch(node, after=f"{log}:default=99")
    assert sent(ahead)[0] == ("reset", "the cursor is ahead of the log")


# --- dropped models, forgotten deletions and a RESET ---------------------------------------------


def collect(node):
    return default(node).collect(lambda source, time: True, WALL + 1)


def reset(node, *keys):
    """Take over a state that holds these."""
    whole = default(node).blank()
    for key in keys:
        put(whole, key)
    default(node).become(whole)


LOSSES = {  # how the deletion of "gone" may be lost, and the row that reports it
    "dropped": (lambda node: (default(node).drop(WALL), write(node, "kept")), DROPPED),
    "forgotten": (lambda node: (default(node).discard("gone", WALL), collect(node)), FORGOTTEN),
    "reset": (lambda node: reset(node, "kept"), FORGOTTEN),
}


@pytest.mark.parametrize(("lose", "reason"), LOSSES.values(), ids=LOSSES)
def test_a_reader_that_may_have_missed_a_deletion_starts_over(node, lose, reason, monkeypatch):
    """Whether it watches, has a cursor, is in a snapshot, or lists and then watches from there."""
    write(node, "gone")
    write(node, "kept")
    watch = live(node)
    cursor = seen(a_watch(node))[-1].cursor
    for module in (scanning, watching):
        monkeypatch.setattr(module, "ROWS_MAX", 1)
    snapshot, listing = a_watch(node, snapshot=True), scan(node)
    assert [row.key for row in snapshot.part(NOW).rows] == ["gone"]
    assert [row[0] for row in listing.part(NOW).rows] == ["gone"]
    lose(node)
    listed = a_watch(node, model="default", after=rest(listing)[1]["cursor"])
    for reader in (watch, a_watch(node, after=cursor), snapshot, listed):
        assert sent(reader) == [reason, ("set", "kept", "v"), ("live",)]
        write(node, "kept")
        assert sent(reader) == [("set", "kept", "v")]
    reset(node)
    assert sent(watch) == [FORGOTTEN, ("live",)], "there is nothing left"


def test_a_reader_that_saw_the_deletion_does_not_start_over(node):
    write(node, "gone")
    watch = live(node)
    default(node).discard("gone", WALL)
    (deleted,) = seen(watch)
    assert deleted.op == "del"
    collect(node)
    assert sent(a_watch(node, after=deleted.cursor)) == []
    write(node, "news")
    assert sent(watch) == [("set", "news", "v")]


def test_deletions_lost_before_a_reader_began_give_no_reset(node):
    default(node).drop(WALL)
    assert sent(a_watch(node, snapshot=True)) == [("live",)]
    write(node, "gone")
    write(node, "kept")
    default(node).discard("gone", WALL)
    snapshot = a_watch(node, snapshot=True)
    collect(node)
    for watch in (snapshot, a_watch(node, snapshot=True)):
        assert sent(watch) == [("set", "kept", "v"), ("live",)]
    live(node)
    assert sent(a_watch(node, after=rest(scan(node))[1]["cursor"])) == []
