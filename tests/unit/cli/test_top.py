"""What `scuttled top` makes of the daemon's answers."""

import time
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.last_runs import last_runs
from support.live_view import look
from support.scripted_daemon import NODE, ok

from scuttled.cli import output
from scuttled.cli.commands.top.app import folded, problem_lines, sparkline
from scuttled.cli.commands.top.lists import Keys, Members, Urgency
from scuttled.daemon.control.watch import matcher

NOW_MS = 1_700_000_000_000


@pytest.fixture(autouse=True)
def _now(monkeypatch):
    monkeypatch.setattr(time, "time", lambda: NOW_MS / 1000)


def member(name, state, **more):
    facts = {"node": name * 4, "name": name, "address": f"{name}:7960", "version": "1", "lag": 0}
    return {**facts, "state": state, "seen_ms": NOW_MS, **more}


def peer(name, state, **more):
    return member(name, state, **{"rtt_ms": None, "lag_ms": None, "reason": "", **more})


def test_rows_with_problems_come_first_in_any_order():
    links = [
        peer("a", "self"),
        peer("d", "up", rtt_ms=0.4, lag=9, lag_ms=5000),
        peer("e", "up", rtt_ms=70.0, lag_ms=0),
        {**peer("f", "refused", reason="not invited"), "node": ""},
        {**peer("g", "down", reason="no route"), "node": "", "name": ""},
    ]
    problems = [
        {"code": "skew", "about": "e", "words": "its clock", "hint": "NTP"},
        {"code": "disk", "about": "", "words": "the disk", "hint": ""},
    ]
    shown = Members(
        SimpleNamespace(with_options=str, status={"links": links, "diagnoses": problems})
    )
    shown.members = [
        member("a", "self"),
        member("b", "up", address=""),  # the link is gone since
        member("c", "expelled"),
        member("d", "seen"),  # the link is new
        member("e", "up"),
        member("h", "seen", lag=None),
        member("g", "silent"),  # which was down before this node began
    ]
    shown.update()
    assert [row.cells[0] for row in shown.rows] == ["e", "f", "g", "d", "h", "a", "b", "c"]
    states = "up refused silent up seen self seen expelled"
    assert [row.cells[1] for row in shown.rows] == states.split()
    notes = [row.note for row in shown.rows[:2]]
    assert notes == ["why: its clock  hint: NTP", "why: not invited"]
    assert shown.rows[3].cells[3] == "9 (5s)"
    assert shown.rows[-1].urgency == Urgency.INACTIVE
    shown.column, shown.is_reversed = 2, True
    shown.update()
    assert [row.urgency for row in shown.rows] == sorted(row.urgency for row in shown.rows)
    shown.search = "NTP"
    shown.update()
    assert [row.cells[0] for row in shown.rows] == ["e"]


def test_npm_peers_of_one_name_are_shown_without_ids():
    links = [{**peer("npm", "npm", address=f"db{n}:1"), "node": ""} for n in (1, 2)]
    shown = Members(SimpleNamespace(with_options=str, status={"links": links}))
    shown.update()
    assert [row.cells[0] for row in shown.rows] == ["npm", "npm"]


def test_keys_are_sorted_by_any_column():
    def held(ms, expires_ms):
        about = {"rev": f"{ms << 12}.0a1b.1", "name": "web1", "expires_ms": expires_ms}
        return {"kind": "text", "value": b"v", **about}

    keys = Keys(SimpleNamespace(), "default", "s/")
    keys.values = {"s/old": held(NOW_MS - 9000, 0), "s/new": held(NOW_MS - 1000, NOW_MS + 5000)}
    keys.names = {"s/": 1, "s/dir/": 1200, "s/new": 1, "s/old": 1, "s/unseen": 1}
    found = []
    for column in range(len(keys.header)):
        keys.column = column
        keys.update()
        found.append([row.cells for row in keys.rows])
        assert len(keys.rows) == len(keys.names)
    assert [cells[0] for cells in found[2]][:2] == ["new", "old"]
    assert [cells[4] for cells in found[4]][:2] == ["5s", ""]
    rows = {cells[0]: cells[1] for cells in found[0]}
    assert rows["s/"] == "…", "a key that ends in a slash is no folder in itself"
    assert rows["dir/"] == "1,200 keys"


PATTERNS = st.text("a*?\\/[é", max_size=6)


@given(PATTERNS, PATTERNS, PATTERNS)
def test_a_folder_holds_exactly_the_keys_with_its_prefix(folder, key, rest):
    below = f"{folder}/"
    pattern, depth = Keys(None, "default", below).pattern()
    is_below = matcher(pattern)
    assert depth == 1
    assert is_below((below + rest).encode())
    assert bool(is_below(key.encode())) == key.startswith(below)
    pattern, depth = Keys(None, "default", below, "x").pattern()
    holds_x = matcher(pattern)
    assert depth == below.count("/") + 1
    assert holds_x(f"{below}{rest}x{rest}".encode())
    assert not holds_x(f"{below}{rest}".encode())


@given(
    st.lists(st.sampled_from(["a", " ", "漢", "e\u0301", "\n"]), max_size=90), st.integers(22, 40)
)
def test_details_are_folded_without_losing_a_character(parts, width):
    text = "".join(parts)
    lines = folded([("", text)], width)
    assert all(output.display_width(line) <= width for line in lines)
    assert "".join(line[2:] for line in lines) == text.replace("\n", "")


def test_a_sparkline_is_scaled_to_its_largest_value():
    cases = {"   ": [], " ▁▁": [0.0, 0.0], "▁▂█": [9.0, 0.0, 1.0, 7.0], "  █": [5.0]}
    assert {bars: sparkline(values, 3) for bars, values in cases.items()} == {b: b for b in cases}


def test_the_last_line_says_that_there_are_more_problems():
    problems = [{"words": f"peer {name} is down", "hint": "look"} for name in "abc"]
    status = {"diagnoses": problems, "problems": [], "headline": "peer a is down"}
    feed = SimpleNamespace(with_options=str, status=status)
    lines = ["peer a is down", "hint: look", *(f"peer {name} is down  hint: look" for name in "bc")]
    assert problem_lines(feed, 80, 10, 4) == (lines, problems)
    (*_, last), whole = problem_lines(feed, 80, 10, 3)
    assert last == "peer b is down  hint: look…  (i: all)"
    assert whole == problems[:1]
    assert all(len(line) <= 20 for line in problem_lines(feed, 20, 10, 2)[0])


def test_a_long_headline_continues_below_the_clock():
    status = {"problems": [], "headline": "disk failure: no space is left on the device"}
    lines, _ = problem_lines(SimpleNamespace(status=status), 32, 10, 4)
    assert lines == ["disk failure: no space", "    is left on the device"]


def test_details_break_between_words():
    text = "show another list; Tab: switch between two lists, as the whole help says"
    for width in range(22, 80):
        assert [
            word for line in folded([("", text)], width) for word in line.split()
        ] == text.split()


def test_a_peer_with_enough_links_is_shown_like_any_other_member():
    link = member("seed", "full", reason="seed has enough links", seen_ms=1)
    shown = Members(SimpleNamespace(with_options=str, status={"links": [link]}))
    shown.members = [member("seed", "seen")]
    shown.update()
    assert [(row.cells[4], row.notes) for row in shown.rows] == [("now", ())]


def test_members_are_sorted_naturally():
    shown = Members(SimpleNamespace(with_options=str, status={"links": []}))
    shown.members = [member(name, "seen") for name in ("n10", "N3", "n2")]
    shown.update()
    assert [row.cells[0] for row in shown.rows] == ["n2", "N3", "n10"]


STATUS = {
    **{"node": NODE, "name": "web1", "healthy": True, "problems": [], "links": [], "flow": []},
    **{"peers_up": 0, "peers_configured": 0, "members": 1, "keys": 0, "uptime_s": 5.0},
    **{"rate_in": 0.0, "rate_out": 0.0},
}


@pytest.mark.parametrize("more", ["", ", " + "and a long list " * 3])
def test_the_screen_shows_each_problem_once(daemon, more):
    summary = f"2 of 3 machines up; db1 silent for 9s{more}"
    problems = [
        {
            "code": "peer",
            "words": "peer is down: refused",
            "hint": "",
            "about": "db1:7960",
        },
        {"code": "silent", "words": summary, "hint": "" if more else "forget it", "about": "db1"},
    ]
    fields = {"summary": summary, "members": 3, "members_up": 2, "healthy": False}
    fields |= {"diagnoses": problems, "problems": [problem["words"] for problem in problems]}
    daemon.answers["status"] = ok(
        **STATUS | fields | {"links": [member("db1", "down", reason="refused")]}
    )
    daemon.answers["members"] = ok(members=[member("db1", "silent")])

    async def scene(view):
        text = await view.shows("db1   silent")
        assert [text.count(words) for words in ("silent for", "refused")] == [1, 1]
        assert text.count("forget it") == (not more)

    look(daemon.path, scene)


def test_lists_do_not_change_while_the_screen_is_paused(daemon):
    daemon.answers["status"] = ok(**STATUS)
    daemon.answers["members"] = ok(members=[member("old", "self")])

    async def scene(view):
        await view.shows("web1", "healthy", "old   self")
        await view.press("p")
        await view.shows("PAUSED")
        daemon.answers["members"] = ok(members=[member("new", "self")])
        daemon.answers["status"] = ok(**STATUS | {"keys": 7})
        await view.shows("keys 7")
        assert "new   self" not in view.text()
        await view.press("p")
        assert "PAUSED" not in await view.shows("new   self")

    look(daemon.path, scene)


def test_instances_with_problems_come_first_and_their_text_is_escaped(daemon):
    daemon.answers["status"] = ok(**STATUS)
    daemon.answers["members"] = ok(members=[])
    good = ["db", "m1", "01", "10.0.0.1", 80, "passing", 0, "", [], True]
    bad = ["web", "[red]\x1b[2J", "02", "10.0.0.2", 80, "failing", 0, "HTTP\x1b[2J", [], False]
    rows = [["set", good], ["set", bad], ["live", None]]
    daemon.answers["services"] = lambda request: [{"rows": rows}]

    async def scene(view):
        await view.press("7")
        text = await view.shows("7 services", "[red]\\x1b[2J", "why: HTTP\\x1b[2J", "passing")
        assert text.index("failing") < text.index("passing")

    look(daemon.path, scene)


def test_failed_runs_come_first_with_their_machines_and_their_text_is_escaped(daemon):
    daemon.answers["status"] = ok(**STATUS)
    daemon.answers["members"] = ok(members=[])
    for key, value in last_runs("[red]\x1b[2J").items():
        daemon.node.ok("set", model="scuttled-runs", key=key, kind="bytes", value=value)

    async def scene(view):
        await view.press("8")
        text = await view.shows("1 ok, 1 failed, 1 not started", "failed (3): [red]\\x1b[2J")
        assert text.index("deploy") < text.index("web1: unknown") < text.index("backup")
        await view.press("enter")
        assert "\x1b" not in text + await view.shows("Esc: back", "failed (3)")

    look(daemon.path, scene)
