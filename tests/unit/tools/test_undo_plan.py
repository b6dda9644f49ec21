"""What `undo` does to one key. Times are in ms, and the moment is 100."""

import pytest

from scuttled.api.history import ANY_KEY, TICKS_PER_MS, HistoryRow, key_digest
from scuttled.api.rows import KeyRow
from scuttled.tools.history import Marks
from scuttled.tools.undo import Past, Record, decide

TO = 100 * TICKS_PER_MS


def rev(ms, node="me"):
    return f"{ms * TICKS_PER_MS}.{node}.1"


def key(value, ms, node="me", expires_ms=0, kind="text"):
    if value is None:
        return KeyRow("k", "deleted", None, rev(ms, node), node, expires_ms)
    return KeyRow("k", kind, value.encode(), rev(ms, node), node, expires_ms)


def row(old, since_ms, new, ms, old_node="me"):
    change = ("del", "k", None, None) if new is None else ("set", "k", "text", new.encode())
    return HistoryRow(*change, rev(ms), "", "text", old.encode(), rev(since_ms, old_node), "", ms)


def record(since_ms=0, gaps=None, **linked_ms):
    gaps = {digest: ms * TICKS_PER_MS for digest, ms in (gaps or {}).items()}
    return Record("me", since_ms, Marks(TO, gaps, linked_ms))


def outcome(past, to, mode, known):
    """Return the value that is written, or the name of another action."""
    action, earlier = decide(past, to, mode, known)
    return earlier.old_value.decode() if earlier else action.name


A_TO_B = row("a", 50, "b", 150)
AT_A_MOMENT = {  # the past, and the outcome in the modes merge, missing and replace
    "unchanged": (Past(key("a", 100)), "KEEP KEEP KEEP"),
    "overwritten": (Past(key("b", 150), A_TO_B), "a KEEP a"),
    "changed back": (Past(key("a", 160), A_TO_B), "KEEP KEEP KEEP"),
    "another kind": (Past(key("a", 160, kind="json"), A_TO_B), "a KEEP a"),
    "got a TTL": (Past(key("a", 160, expires_ms=900), A_TO_B), "a KEEP a"),
    "deleted": (Past(key(None, 160), A_TO_B), "a a a"),
    "deleted and cleaned up": (Past(None, A_TO_B), "a a a"),
    "deleted before": (Past(key(None, 90)), "KEEP KEEP KEEP"),
    "deleted without a row": (Past(key(None, 150)), "UNKNOWN UNKNOWN UNKNOWN"),
    "new": (Past(key("a", 150)), "NEW KEEP DELETE"),
    "new and changed": (Past(key("b", 150), None, [row("a", 120, "b", 150)]), "NEW KEEP DELETE"),
    "new and gone": (Past(None, None, [row("a", 120, None, 150)]), "KEEP KEEP KEEP"),
    "a lease": (Past(key("a", 150, expires_ms=900)), "UNKNOWN KEEP UNKNOWN"),
    "discarded by a restore": (Past(key("z", 10), row("a", 100, "b", 150)), "a KEEP a"),
}


@pytest.mark.parametrize("name", AT_A_MOMENT)
def test_a_key_at_a_moment(name):
    past, expected = AT_A_MOMENT[name]
    outcomes = [outcome(past, TO, mode, record()) for mode in ("merge", "missing", "replace")]
    assert outcomes == expected.split()


NEW, OF_PEER = Past(key("a", 150)), Past(key("a", 150, "peer"))
BUSY = [row(str(ms), ms, str(ms + 1), ms + 1) for ms in range(299, 199, -1)]
WITHOUT_A_ROW = {
    "the record began later": (NEW, record(since_ms=120), "UNKNOWN"),
    "a later gap": (NEW, record(gaps={key_digest(b"k"): 150}), "UNKNOWN"),
    "a later gap of any key": (NEW, record(gaps={ANY_KEY: 150}), "UNKNOWN"),
    "an earlier gap": (NEW, record(gaps={key_digest(b"k"): 90}), "DELETE"),
    "a gap of another key": (NEW, record(gaps={key_digest(b"x"): 150}), "DELETE"),
    "100 later versions": (Past(key("300", 300), None, BUSY), record(), "UNKNOWN"),
    "99 later versions": (Past(key("300", 300), None, BUSY[:99]), record(), "DELETE"),
    "the writer was linked": (OF_PEER, record(peer=90), "DELETE"),
    "the writer was linked later": (OF_PEER, record(peer=120), "UNKNOWN"),
    "the writer is not linked": (OF_PEER, record(other=0), "UNKNOWN"),
    "the first writer is not linked": (
        Past(key("b", 150), None, [row("a", 120, "b", 150, "peer")]),
        record(),
        "UNKNOWN",
    ),
}


@pytest.mark.parametrize("name", WITHOUT_A_ROW)
def test_a_key_is_deleted_only_if_it_is_known_to_be_new(name):
    past, known, expected = WITHOUT_A_ROW[name]
    assert outcome(past, TO, "replace", known) == expected


REPEAT = row("b", 150, "b", 170)
LAST_CHANGES = {  # the entry, its rows, the start of the record, and the outcome
    "overwritten": (key("b", 150), [A_TO_B], 0, "a"),
    "repeated": (key("b", 170), [REPEAT, A_TO_B], 0, "a"),
    "repeated twice": (key("b", 180), [row("b", 170, "b", 180), REPEAT, A_TO_B], 0, "a"),
    "only repeated": (key("b", 170), [REPEAT], 0, "NEW"),
    "repeated since before the record": (key("b", 170), [REPEAT], 160, "UNKNOWN"),
    "a row before the repeat is lost": (
        key("b", 170),
        [REPEAT, row("x", 5, "a", 50)],
        160,
        "UNKNOWN",
    ),
    "got a TTL": (key("b", 170, expires_ms=900), [REPEAT, A_TO_B], 0, "b"),
    "deleted and cleaned up": (None, [row("a", 50, None, 150)], 160, "a"),
    "its deletion is lost": (None, [A_TO_B], 160, "KEEP"),
    "created again": (key("c", 170), [row("a", 50, None, 150)], 0, "NEW"),
}


@pytest.mark.parametrize("name", LAST_CHANGES)
def test_the_last_change_of_a_key(name):
    entry, rows, since_ms, expected = LAST_CHANGES[name]
    assert outcome(Past(entry, None, rows), None, "merge", record(since_ms)) == expected


@pytest.mark.parametrize(
    ("writer", "linked_ms", "expected"),
    [
        ("me", {}, False),
        ("peer", {}, True),
        ("peer", {"peer": 90}, False),
        ("peer", {"peer": 110, "other": 0}, True),
        ("far", {"peer": 110, "other": 0}, False),
    ],
)
def test_a_node_was_away_if_its_link_is_younger_than_a_change(writer, linked_ms, expected):
    assert record(**linked_ms).was_away(rev(100, writer)) == expected
