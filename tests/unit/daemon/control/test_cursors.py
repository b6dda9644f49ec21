"""Cursors of watches: they are valid after a restart, and on another node."""

from copy import deepcopy

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.nodes import MemoryDisk
from support.scenes import NOW, WALL, a_node, default, node_id, put, save, values, write
from support.scenes import sync as sync_models

from scuttled.api.watching import WatchPosition, clocks_text, split_cursor
from scuttled.core.replica.change import TEXT
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.storage_cursor import Marks
from scuttled.core.replica.update import source_text, stamp
from scuttled.core.replica.version_vector import Clock
from scuttled.daemon.control.watch import (
    CLOCK_ENTRIES_MAX,
    Watch,
    check_clocks,
    log_of,
    read_cursor,
)
from scuttled.errors import UsageError
from scuttled.util.instant import Instant

LOG = "9f3ac21b44d0e713.1.3610a686"


class Reader:
    """A client that watches: it keeps its position, as the command line does."""

    def __init__(self, node=None):
        self.position = WatchPosition()
        if node is not None:
            assert self.move(node) == [("live",)]

    def watch(self, node):
        """Watch a node from the current position."""
        self.on = Watch(
            node, "", [], snapshot=False, after=self.position.cursor, clock=self.position.clock,
            durable=True, resume_deadline_s=5.0,
        )  # fmt: skip

    def read(self, now=NOW, rows_max=1 << 30):
        """Return rows as `("set", key, value)`, `("del", key)` or `("live",)`, up to `rows_max`."""
        found = []
        while self.on.has_unread(now) and len(found) < rows_max:
            part = self.on.part(now)
            taken = part.rows[: rows_max - len(found)]
            for row in taken:
                found.append(short(row))
                self.position = self.position.after(row)
            if len(taken) == len(part.rows):
                self.position = self.position.covering(part.clock)
        return found

    def move(self, node, now=NOW):
        """Watch another node, and return its first rows."""
        self.watch(node)
        return self.read(now)


def short(row):
    parts = (row.op, row.key, row.value)
    return tuple(part.decode() if isinstance(part, bytes) else part for part in parts if part)


class Stored:
    """A node with a disk, and a reader that watches it from the beginning."""

    def __init__(self):
        self.disk = MemoryDisk(node_id(1))
        self.node = a_node(1, disk=self.disk)
        self.reader = Reader(self.node)

    @property
    def model(self):
        return default(self.node)

    def save(self):
        self.node.accepted(self.model)
        save(self.node, self.disk)

    def write(self, *keys):
        for key in keys:
            write(self.node, key)
        self.save()

    def restart(self):
        """The node starts again with what was saved. The reader does not watch it yet."""
        self.node = a_node(1, disk=self.disk, incarnation=b"restart!")

    def expire(self, ms):
        """Save all expiries until then. Returns that time."""
        self.node.expire(WALL + ms)
        self.save()
        return Instant(0.0, WALL + ms)


def collect(model, **options):
    assert model.collect(lambda source, time: True, WALL + 1, **options)


def sync(one, two):
    """Exchange all updates of two nodes."""
    sync_models(default(one), default(two))
    for node in (one, two):
        node.accepted(default(node))


def receive(node, update):
    """Receive an update of another node, which no commit covers yet."""
    default(node).receive([(update.source, [update.record])], stamp(2**62))
    node.accepted(default(node))


def take_over(node, *updates):
    """Replace the state by another one, as a RESET does."""
    whole = default(node).blank()
    whole.receive([(update.source, [update.record]) for update in updates], stamp(2**62))
    whole.commit([(update.source, update.timestamp) for update in updates])
    default(node).become(whole)
    node.accepted(default(node))


# --- the same node, restarted --------------------------------------------------------------------

FORGOTTEN = ("reset", "model default was reset, or has forgotten deletions")


@pytest.fixture
def stored():
    return Stored()


def test_updates_are_sent_once_saved_and_not_again_after_a_kill(stored):
    """A peer's update wakes watches before it is on disk. Only one that is not durable sends it."""
    hasty = Watch(stored.node, "", [], snapshot=False, after="")
    hasty.part(NOW)
    stored.write("saved")
    update = write(a_node(2), "k")
    receive(stored.node, update)
    assert list(map(short, hasty.part(NOW).rows)) == [("set", "saved", "v"), ("set", "k", "v")]
    assert stored.reader.read() == [("set", "saved", "v")]
    stored.restart()
    assert stored.reader.move(stored.node) == []
    receive(stored.node, update)
    stored.save()
    assert stored.reader.read() == [("set", "k", "v")]


def test_a_place_in_the_log_is_never_used_for_another_update(stored):
    """The last entries were collected, so the others do not show how long the log was."""
    stored.write("kept", "gone")
    stored.model.discard("gone", WALL)
    stored.save()
    assert stored.reader.read() == [("set", "kept", "v"), ("del", "gone")]
    collect(stored.model)
    stored.save()
    stored.restart()
    stored.write("news")
    assert stored.reader.move(stored.node) == [("set", "news", "v")]


@pytest.mark.parametrize("how", ["forgotten", "reset"])
def test_a_loss_of_deletions_before_a_restart_gives_a_reset(stored, how):
    stored.write("gone", "kept")
    stored.reader.read()
    if how == "forgotten":
        stored.model.discard("gone", WALL)
        stored.save()
        collect(stored.model, alone=True)
    else:
        take_over(stored.node, write(a_node(2), "kept"))
        assert stored.reader.read() == []  # not on disk yet
    stored.save()
    stored.restart()
    assert stored.reader.move(stored.node) == [FORGOTTEN, ("set", "kept", "v"), ("live",)]


def test_an_expiry_is_sent_once_before_or_after_a_restart(stored):
    for key, ttl_ms in (("soon", 10), ("late", 1000)):
        stored.model.put(key, TEXT, b"v", WALL, ttl_ms=ttl_ms)
    stored.save()
    stored.reader.read()
    assert stored.reader.read(stored.expire(20)) == [("expire", "soon")]
    stored.restart()
    assert stored.reader.move(stored.node, stored.expire(20)) == []
    assert stored.model.count == 1
    stored.restart()
    later = Instant(0.0, WALL + 2000)
    assert stored.reader.move(stored.node, later) == [], "it is sent once it is on disk"
    assert stored.reader.read(stored.expire(2000)) == [("expire", "late")]


def test_a_state_of_an_older_version_without_marks_is_read(stored):
    stored.write("k")
    stored.disk._tables["default"].marks = Marks()
    stored.restart()
    assert stored.model.log.storage.on_disk.marks == Marks()
    stored.reader.position = WatchPosition(f"{'ab' * 8}:default=1")
    assert [row[0] for row in stored.reader.move(stored.node)] == ["reset", "set", "live"]


def test_after_a_power_cut_the_clock_decides_what_is_sent(stored):
    other = a_node(2)
    sync(stored.node, other)
    stored.save()
    write(stored.node, "k")
    old = deepcopy(stored.disk._tables)
    stored.save()
    assert stored.reader.read() == [("set", "k", "v")]
    sync(stored.node, other)
    stored.disk._tables = old  # the last transaction is lost, as the node suspects
    stored.disk.life += 1
    stored.restart()
    stored.save()
    stored.reader.watch(stored.node)
    sync(stored.node, other)
    stored.save()
    assert stored.reader.read() == []
    stored.write("news")
    assert stored.reader.read() == [("set", "news", "v")]


# --- another node --------------------------------------------------------------------------------


@pytest.fixture
def pair():
    """Two equal nodes, and a reader that has received everything from the first."""
    a, b = a_node(1), a_node(2)
    reader = Reader(a)
    write(a, "a")
    write(b, "b")
    sync(a, b)
    assert sorted(reader.read()) == [("set", "a", "v"), ("set", "b", "v")]
    return a, b, reader


def test_a_node_that_is_behind_the_cursor_is_silent_until_it_is_synced(pair):
    """The reader may have newer values than this node."""
    a, b, reader = pair
    write(b, "a", "outranked")
    write(a, "k")
    write(a, "a", "3")
    assert len(reader.read()) == 2
    reader.watch(b)
    write(b, "news")
    assert reader.read() == []
    other = b.model_to_write("other", "map")
    put(other, "j")
    b.accepted(other)
    assert reader.read() == [("set", "j", "v")], "another model does not wait"
    sync(a, b)
    assert reader.read() == [("set", "news", "v")]
    write(b, "more")
    assert reader.read() == [("set", "more", "v")]
    assert "~" not in reader.position.cursor


def test_an_empty_node_that_is_reset_to_the_state_sends_only_news(pair):
    a, _, reader = pair
    fresh = a_node(4)
    assert reader.move(fresh) == []
    take_over(fresh, *default(a).history(Clock()))
    assert reader.read() == []
    write(fresh, "news")
    assert reader.read() == [("set", "news", "v")]


def test_only_a_forgotten_deletion_that_was_not_sent_gives_a_reset(pair):
    a, b, reader = pair
    default(a).discard("a", WALL)
    sync(a, b)
    informed = Reader()
    informed.position = reader.position
    assert informed.move(a) == [("del", "a")]
    collect(default(b))
    assert informed.move(b) == []
    forgotten = ("reset", "model default has forgotten deletions since")
    assert reader.move(b) == [forgotten, ("set", "b", "v"), ("live",)]


def test_a_position_of_another_node_says_nothing_about_forgotten_deletions(pair):
    a, b, reader = pair
    for _ in range(9):  # so that positions on b are higher than those on a
        write(b, "b")
    default(b).discard("b", WALL)
    sync(a, b)
    assert reader.read() == [("del", "b")]
    collect(default(b))
    assert reader.move(b) == []


def test_a_drop_gives_one_reset_on_another_node(pair):
    a, b, reader = pair
    default(b).drop(WALL)
    write(b, "after")
    assert [row[0] for row in reader.move(b)] == ["reset", "set", "live"]
    sync(a, b)
    assert reader.move(a) == []


def test_an_expiry_is_sent_by_one_of_two_nodes(pair):
    a, b, reader = pair
    default(a).put("k", TEXT, b"v", WALL, ttl_ms=10)
    default(a).put("j", TEXT, b"v", WALL, ttl_ms=1000)
    sync(a, b)
    reader.read()
    late, later = Instant(0.0, WALL + 20), Instant(0.0, WALL + 2000)
    for node, expected in ((b, [("expire", "k")]), (a, [])):
        node.expire(late.wall_ms)
        assert reader.move(node, late) == expected
    a.expire(later.wall_ms)
    assert reader.read(later) == [("expire", "j")]


def test_a_key_that_a_wrong_clock_had_hidden_is_sent_again_by_another_node(pair):
    a, b, reader = pair
    default(a).put("k", TEXT, b"v", WALL, ttl_ms=3_600_000)
    sync(a, b)
    reader.read()
    wrong = Instant(0.0, WALL + 7_200_000)
    a.expire(wrong.wall_ms)
    assert reader.read(wrong) == [("expire", "k")]
    assert [row[:2] for row in reader.move(b)] == [("set", "k")]


def test_a_cursor_without_a_clock_or_of_another_cluster_gives_a_reset(pair):
    _, b, reader = pair
    reader.position = WatchPosition(reader.position.cursor)
    reason = "the cursor belongs to another run of the daemon, or to another node"
    assert reader.move(b)[0] == ("reset", reason)
    other = a_node(5, cluster="other")
    assert reader.move(other) == [("reset", "the cursor belongs to another cluster"), ("live",)]


def test_a_node_that_never_catches_up_gives_a_reset_after_a_while(pair):
    """Its state was wiped: silence would hide a gap."""
    reader = pair[2]
    node = a_node(6)
    write(node, "k")
    reader.watch(node)
    assert reader.read(Instant(4.9, WALL)) == []
    assert reader.on.deadline_s == 5.0
    reason = "this node lacks updates of model default that the cursor covers"
    found = reader.read(Instant(5.0, WALL))
    assert found == [("reset", reason), ("set", "k", "v"), ("live",)]
    assert reader.move(node) == []


@given(st.data())
def test_a_reader_that_moves_between_nodes_ends_with_their_state(data):
    """In the end the last row of each key is what the nodes hold.

    A row is repeated only if a part of a stream was cut short.
    """
    cut = data.draw(st.booleans())
    nodes = [a_node(1), a_node(2), a_node(3)]
    reader, found = Reader(nodes[0]), dict[str, str]()
    received = set()
    at = nodes[0]

    def read(upto):
        for op, *rest in reader.read(rows_max=upto):
            if op == "reset":
                found.clear()
            elif op == "set":
                found[rest[0]] = rest[1]
                assert cut or (op, *rest) not in received, "sent twice"
                received.add((op, *rest))
            elif op == "del":
                found.pop(rest[0], None)

    for number in range(data.draw(st.integers(1, 30))):
        node = data.draw(st.sampled_from(nodes))
        match data.draw(st.sampled_from(["set", "set", "del", "sync", "read", "move"])):
            case "set":
                write(node, f"k{data.draw(st.integers(0, 4))}", str(number))
            case "del":
                default(node).discard(f"k{data.draw(st.integers(0, 4))}", WALL)
            case "sync":
                if node is not nodes[0]:
                    sync(nodes[0], node)
            case "read":
                read(data.draw(st.integers(1, 3)) if cut else 1 << 30)
                if cut:
                    reader.watch(at)
            case _:
                at = node
                reader.watch(at)
    for _ in range(2):
        for node in nodes[1:]:
            sync(nodes[0], node)
    read(1 << 30)
    assert found == values(default(nodes[0]))


# --- clocks, types of users, and the form of cursors ----------------------------------------------


def test_a_clock_is_sent_when_it_rises_after_its_rows():
    node = a_node(1)
    reader = Reader(node)
    update = write(a_node(2), "k")
    source = source_text(update.source)
    receive(node, update)
    assert reader.read() == [("set", "k", "v")]
    assert source not in reader.position.clock.get("default", {})
    default(node).commit([(update.source, update.timestamp)])
    assert reader.read() == []
    assert reader.position.clock["default"][source] == update.timestamp
    assert not reader.on.has_unread(NOW)


def test_a_watch_that_lags_gets_no_clock_ahead_of_its_rows(monkeypatch):
    monkeypatch.setattr("scuttled.daemon.control.watch.ROWS_MAX", 2)
    node = a_node(1)
    reader = Reader(node)
    for n in range(5):
        put(default(node), f"k{n}")
    assert not reader.on.part(NOW).clock
    reader.read()
    own = node.author.source
    assert reader.position.clock["default"] == {source_text(own): default(node).clock[own]}


class Last(Scuttlebutt):
    """A data type of a user, which holds the last word."""

    data_type = "last"

    def history(self, clock):
        return []

    def apply_update(self, update):
        return True

    def told(self, update):
        if update.change == b"bad":
            raise ValueError
        return "last", {"word": update.change.decode()} if update.change != b"gone" else None


def test_a_custom_type_chooses_the_keys_and_values_of_its_rows():
    node = a_node(1)
    node.models["mine"] = model = Last("mine", node.author)
    watch = Watch(node, "mine", ["last"], snapshot=False, after="")
    other = Watch(node, "mine", ["first"], snapshot=False, after="")
    watch.part(NOW)
    other.part(NOW)
    for word in (b"a", b"bad", b"gone"):  # b"bad" raises an error, so it gets another key
        model.write(word, WALL)
    assert [row[:5] for row in watch.part(NOW).rows] == [
        ("set", "mine", "last", "json", b'{"word": "a"}'),
        ("del", "mine", "last", "deleted", b""),
    ]
    assert other.part(NOW).rows == []


def test_a_cursor_with_a_clock_is_parsed_and_invalid_ones_are_refused():
    clocks = {"default": {"9f3ac21b44d0e713.1": 7, "expired": 3}, "a.b-c": {}}
    cursor = f"{LOG}:default=5,a.b-c~=6"
    text = f"{cursor}@{clocks_text(clocks)}"
    assert split_cursor(text) == (cursor, clocks)
    assert read_cursor(cursor)[-2:] == ({"default": 5, "a.b-c": 6}, {"a.b-c"})
    for text in (
        *("", "garbage", "x:a=1", f"{LOG}", f"{LOG}:a", f"{LOG}:a=-1", f"{LOG}:a=1_0", "\0:"),
        *(f"{LOG}:a=\u0661", "x:a=1@", "x:a=1@b", "x:a=1@b:c", "x:a=1@b:c=-1"),
        *("x:a=1@b:c=1;b:c=2", "x@b:c=" + "9" * 30),
    ):
        with pytest.raises(UsageError, match="invalid watch cursor"):
            split_cursor(text) if "@" in text else read_cursor(text)


def test_a_clock_of_a_wrong_form_is_refused():
    for clock in (
        *(1, [], {"m": 1}, {1: {}}, {"m": {1: 1}}),
        *({"m": {"s": time}} for time in ("1", -1, True)),
    ):
        with pytest.raises(UsageError, match="clock"):
            check_clocks("clock", clock)
    with pytest.raises(UsageError, match="at most 60000"):
        check_clocks("clock", {"m": {f"s{n}": 1 for n in range(CLOCK_ENTRIES_MAX + 1)}})
    node = a_node(1)
    after, clock = f"{'ab' * 8}.1.{log_of(node)[-8:]}:default=3", {"default": {"nonsense": 1}}
    with pytest.raises(UsageError, match="invalid source 'nonsense'"):
        Watch(node, "", [], snapshot=False, after=after, clock=clock)
