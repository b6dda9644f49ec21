"""What a watch makes of resets and of a daemon that came back, and how it uses its cursor file."""

import os
import signal
import threading

import pytest
from support.scripted_daemon import HANG_UP, MS, NODE, error, rev

from scuttled.tools.watch.cursor_file import CursorFile


def row(number):
    """The `number`-th change, with a value and a cursor of that number."""
    value = b"v%d" % number
    return ["set", "default", "k", "text", value, rev(number), "web1", f"c{number}", MS + number]


def line(number):
    return f"set\tk\tv{number}\t{rev(number)}\t{NODE}\t{MS + number}\n"


LIVE = ["live", None, None, None, None, None, None, "c5", None]
RESET = ["reset", "", "", "", "cursor of an earlier run", "", "", "c0", None]
LIVE_LINE = "live\t\t\t\t\t\n"
CLOCKS = {"default": {"9f3ac21b44d0e713.1": 5}}


def test_a_reset_and_the_end_of_a_snapshot_are_printed(daemon, scuttled):
    daemon.answers["watch"] = lambda request: [{"rows": [RESET, row(1), LIVE]}, {"end": {}}]
    done = scuttled("watch", "--snapshot", "--after", "old")
    assert done.code == 69, "only the client may end a watch"
    reset = "reset\t\tcursor of an earlier run\t\t\t\n"
    assert done.out.decode() == reset + line(1) + LIVE_LINE
    (asked,) = daemon.asked("watch")
    assert (asked["after"], asked["snapshot"]) == ("old", False)
    rows = scuttled("watch", "-j", "--after", "old").objects
    assert [found["op"] for found in rows] == ["reset", "set", "live"]
    assert rows[0] == {"v": 1, "op": "reset", "reason": RESET[4], "cursor": "c0"}
    done = scuttled("watch", "--once", "--", "true")
    assert (done.code, done.err) == (0, f"scuttled: starting over: {RESET[4]}\n")


def test_a_terminal_shows_the_name_of_the_node_or_its_id(daemon, scuttled, monkeypatch):
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    deleted = ["del", "default", "k", "deleted", b"", rev(2), "", "c2", MS + 2]
    daemon.answers["watch"] = lambda request: [{"rows": [row(1), deleted]}]
    one, two = scuttled("watch", "-n", "2").out.decode().splitlines()
    assert (one[8:], two[8:]) == (".124 set k = v1  web1", f".125 del k  {NODE}")


def test_a_snapshot_that_was_interrupted_still_ends_with_live(daemon, scuttled):
    parts = iter([[{"rows": [row(1)]}, HANG_UP], [{"rows": [row(2), LIVE, row(3)]}]])
    daemon.answers["watch"] = lambda request: next(parts)
    done = scuttled("watch", "--snapshot", "-n", "3")
    assert done.out.decode() == line(1) + line(2) + LIVE_LINE + line(3)
    first, second = daemon.asked("watch")
    assert (first["snapshot"], second["snapshot"], second["after"]) == (True, True, "c1")


def test_a_signal_ends_the_search_for_a_similar_key(daemon, scuttled):
    """A daemon that hangs would otherwise delay Ctrl-C."""

    def interrupt(request):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        return [error(1, "no key")]

    daemon.answers["get"] = interrupt
    assert scuttled("watch", "key").code == 130
    assert (len(daemon.asked("get")), daemon.asked("tally")) == (1, [])


def test_a_resumed_watch_sends_its_cursor_and_clock(daemon, scuttled, tmp_path):
    """Its last clock belongs to the cursor, also in the file."""
    file = tmp_path / "cursor"
    begun = {"rows": [LIVE, row(1)], "clock": CLOCKS}
    parts = iter([[begun, HANG_UP], [HANG_UP], [{"rows": [row(2), row(3)]}]])
    daemon.answers["watch"] = lambda request: next(parts)
    done = scuttled("watch", "-n", "3", "--cursor-file", str(file))
    assert (done.code, done.out.decode()) == (0, line(1) + line(2) + line(3))
    first, second, third = daemon.asked("watch")
    assert (first["after"], "clock" in first, first["durable"]) == ("", False, True)
    assert (second["after"], second["clock"]) == (third["after"], third["clock"]) == ("c1", CLOCKS)
    assert CursorFile(str(file)).read() == "c3@default:9f3ac21b44d0e713.1=5"
    daemon.answers["watch"] = lambda request: [{"rows": [RESET, row(1)]}]
    scuttled("watch", "-n", "1", "--cursor-file", str(file))
    assert daemon.asked("watch")[-1]["clock"] == CLOCKS
    assert CursorFile(str(file)).read() == "c1", "after a reset the clock begins again"


def test_a_new_cursor_file_has_a_cursor_as_soon_as_it_exists(
    daemon, scuttled, tmp_path, monkeypatch
):
    """After a kill, an empty file would mean "from now on", and changes would be skipped."""
    saved = []
    monkeypatch.setattr(CursorFile, "write", lambda _, cursor: saved.append(cursor))
    daemon.answers["watch"] = lambda request: [{"rows": [LIVE, row(1)]}]
    scuttled("watch", "-n", "1", "--cursor-file", str(tmp_path / "cursor"))
    assert saved == ["c5", "c1"]


@pytest.mark.parametrize(("options", "expected"), [(["--from-now"], "c3"), ([], "c2")])
def test_from_now_skips_events_that_are_older_than_an_empty_cursor_file(
    daemon, scuttled, tmp_path, options, expected
):
    """An old event that arrives after a new one is late, and is handled."""
    file = tmp_path / "cursor"
    file.touch()
    os.utime(file, (2, 2))
    times = enumerate([1999, 2000, 1000], 1)
    rows = [["event", *row(number)[1:-1], time_ms] for number, time_ms in times]
    daemon.answers["on"] = lambda request: [{"rows": rows}]
    scuttled("on", "-n", "2", "--cursor-file", str(file), *options)
    assert CursorFile(str(file)).read() == expected


def test_only_the_last_json_cursor_of_a_frame_has_the_clock(daemon, scuttled):
    daemon.answers["watch"] = lambda request: [{"rows": [row(1), row(2)], "clock": CLOCKS}]
    one, two = scuttled("watch", "-j", "-n", "2").objects
    assert (one["cursor"], two["cursor"]) == ("c1", "c2@default:9f3ac21b44d0e713.1=5")


def test_no_command_runs_before_its_position_can_be_saved(daemon, scuttled, tmp_path):
    """Otherwise a service that is restarted runs it for the same event each time."""
    daemon.answers["on"] = lambda request: [{"rows": [["event", *row(1)[1:]]]}]
    daemon.answers["watch"] = lambda request: [{"rows": [row(1)]}]
    trace, file = tmp_path / "trace", tmp_path / "no" / "cursor"
    for command in ("on", "watch"):
        done = scuttled(command, "--cursor-file", str(file), "--", "touch", str(trace))
        assert (done.code, trace.exists()) == (73, False)
        assert f"cannot write {file}" in done.err


def test_the_hint_about_an_invalid_cursor_file_puts_it_aside(scuttled, tmp_path):
    file = tmp_path / "my cursor"
    file.write_text("c1@no clock\n")
    done = scuttled("watch", "--cursor-file", str(file))
    assert (done.code, str(file) in done.err) == (2, True)
    assert done.err.endswith(f"\nhint: mv '{file}' '{file}.old'\n")
