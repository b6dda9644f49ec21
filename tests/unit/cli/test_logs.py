"""logs, against a scripted daemon: forms of output, what is asked, and what is said beside it."""

import time

import pytest
from support.scripted_daemon import HANG_UP, MS, error, ok

from scuttled.cli import output

UP = ["r.1", MS, "info", "scuttled.gossip", "link to db1 up", 0]
EVIL = ["r.2", MS + 5, "error", "scuttled.gossip", "a\tb\n\x1b[2J\u202e", 0]


@pytest.fixture(autouse=True)
def lines(daemon):
    daemon.answers["log_lines"] = ok(lines=[UP, EVIL], cursor="r.2", level="info")
    daemon.answers["log_level"] = lambda r: [{"ok": {"old": "info", "new": r["level"]}}]


def test_a_pipe_gets_columns_and_json_objects(scuttled):
    assert scuttled("logs").out.decode() == (
        "2026-11-23T02:21:01.123Z\tinfo\tscuttled.gossip\tlink to db1 up\n"
        "2026-11-23T02:21:01.128Z\terror\tscuttled.gossip\ta\\tb\\n\\x1b[2J\\xe2\\x80\\xae\n"
    )
    first, second = scuttled("logs", "-j").objects
    assert first == {
        **{"v": 1, "time": "2026-11-23T02:21:01.123Z", "time_ms": MS},
        **{"level": "info", "logger": "scuttled.gossip", "message": "link to db1 up"},
    }
    assert second["message"] == EVIL[4]
    assert b"\x1b" not in scuttled("logs", "-j").out


def test_a_terminal_gets_dates_of_old_lines_and_no_escapes(daemon, scuttled, monkeypatch):
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    monkeypatch.setattr(output, "width", lambda: 80)
    monkeypatch.setattr(time, "time", lambda: MS / 1000 + 7 * 86_400)
    long = "a peer that says much " * 5
    lines = [EVIL, ["r.3", MS + 7 * 86_400_000, "warning", "scuttled", long, 0]]
    daemon.answers["log_lines"] = ok(lines=lines, cursor="r.2", level="info")
    old, new, below = scuttled("logs", "--color", "always").out.decode().splitlines()
    assert old[:11] == "2026-11-23 "
    assert old[23:] == " \x1b[31merror\x1b[0m   a\\x09b\\x0a\\x1b[2J\\u202e"
    assert new[12:] == f" \x1b[33mwarning\x1b[0m {long[:55]}"
    assert below == " " * 21 + long[56:].rstrip()


def test_level_and_number_are_sent_to_the_daemon(daemon, scuttled):
    scuttled("logs")
    scuttled("logs", "-n", "7", "--level", "warning")
    asked = [(request["level"], request["last"]) for request in daemon.asked("log_lines")]
    assert asked == [("debug", 100), ("warning", 7)]


def test_hints_explain_an_empty_log_and_missing_debug_lines(daemon, scuttled):
    done = scuttled("logs", "--level", "debug")
    assert done.err.endswith("there are no new debug lines: scuttled logs --set-level debug\n")
    daemon.answers["log_lines"] = ok(lines=[UP], cursor="r.2", level="debug")
    assert scuttled("logs", "--level", "debug").err == ""
    daemon.answers["log_lines"] = ok(lines=[], cursor="r.0", level="info")
    hint = "nothing was logged at level error or above\n"
    assert scuttled("logs", "--level", "error") == (0, b"", hint)
    assert scuttled("logs", "-n", "0") == (0, b"", "")


def test_a_new_level_is_reported_with_its_duration(daemon, scuttled):
    words = "scuttled: log level: info -> debug, until a restart or scuttled reload\n"
    assert scuttled("logs", "--set-level", "debug") == (0, b"", words)
    done = scuttled("logs", "--set-level", "info")
    assert done.err == "scuttled: the log level is already info\n"
    change = {"v": 1, "setting": "log.level", "old": "info", "new": "error"}
    assert scuttled("logs", "--set-level", "error", "-j").objects == [change]
    assert daemon.asked("log_lines") == []
    assert scuttled("logs", "--set-level", "debug", "-n", "5", "-j").objects[0]["level"] == "info"


def test_a_followed_log_resumes_after_its_last_line_and_reports_missed_ones(daemon, scuttled):
    rows = [["r.9", MS, "info", "scuttled", "late", 1234]]
    daemon.answers["log_follow"] = lambda request: [{"rows": rows}, HANG_UP]
    done = scuttled("logs", "-f", "-n", "1", "--no-reconnect")
    assert done.code == 69
    assert done.out.endswith(b"\tlate\n")
    warning = "scuttled: missed 1,234 lines, which arrived faster than they were read"
    assert done.err.startswith(warning)
    assert daemon.asked("log_follow")[0]["after"] == "r.2"
    missed = scuttled("logs", "-f", "-q", "-j", "--no-reconnect").objects
    assert [line.get("missed") for line in missed] == [None, None, 1234]
    answers = iter([[{"rows": rows}, HANG_UP], [error(2, "enough")]])
    daemon.answers["log_follow"] = lambda request: next(answers)
    assert scuttled("logs", "-f").code == 2
    assert daemon.asked("log_follow")[-1]["after"] == "r.9"
