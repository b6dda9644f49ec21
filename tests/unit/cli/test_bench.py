"""`scuttled bench`: its figures, what it asks a scripted daemon for, and what it leaves behind."""

import os
import signal

import pytest
from support.scripted_daemon import HANG_UP, NODE, error, ok

from scuttled.cli import output
from scuttled.cli.commands.bench import figures, show_figures
from scuttled.cli.context import Invocation

MODEL = f"bench-{NODE}"
SELF = {"node": NODE, "name": "web1", "state": "self"}
OTHER = {"node": "4f54a32e1398239f", "name": "db1", "state": "up"}
GONE = {"node": "2cc0909d272e8821", "name": "db3", "state": "forgotten"}


@pytest.fixture(autouse=True)
def _alone(daemon):
    """A daemon that is the only member."""
    daemon.answers["members"] = ok(members=[SELF, GONE])


def dropped(daemon):
    return [request["model"] for request in daemon.asked("model_drop")]


def test_writes_are_timed_one_by_one_and_several_in_flight(daemon, scuttled):
    done = scuttled("bench", "set", "-n", "50", "-c", "8", "--size", "10")
    rows = [line.split("\t") for line in done.out.decode().splitlines()]
    assert [row[:2] for row in rows] == [["set", "50"], ["set x8", "50"]]
    assert all(float(column) > 0 for row in rows for column in row[2:])
    asked = daemon.asked("set")
    assert {request["model"] for request in asked} == {MODEL}
    assert {len(request["value"]) for request in asked} == {10}
    assert (len(asked), len({request["key"] for request in asked})) == (100, 50)
    assert max(daemon.writes[-30:]) > 1, "several came with one read"
    assert dropped(daemon) == [MODEL]
    words = "writing 50 keys of 10 bytes, 500 B, twice, to a model that is dropped at the end\n"
    assert done.err == words


def test_for_repeats_the_same_keys(daemon, scuttled):
    done = scuttled("bench", "set", "-n", "2", "--for", "50ms", "-j")
    assert {request["key"] for request in daemon.asked("set")} == {"key/0000000", "key/0000001"}
    assert all(f["seconds"] >= 0.05 for f in done.objects)
    assert sum(f["count"] for f in done.objects) == len(daemon.asked("set"))
    assert scuttled("bench", "set", "--for", "0").code == 2


def test_large_amounts_need_a_confirmation(daemon, scuttled):
    daemon.answers["members"] = ok(members=[SELF, OTHER])
    done = scuttled("bench", "set", "-n", "1000000")
    assert (done.code, daemon.asked("model_create"), daemon.asked("set")) == (2, [], [])
    assert "use --yes to write 1,000,000 keys of 100 bytes, 100.0 MB" in done.err
    assert scuttled("bench", "get", "-n", "70", "--size", "500000", "--yes").code == 0


def test_after_an_error_or_a_signal_the_model_is_dropped_on_another_connection(daemon, scuttled):
    def interrupted(request):
        """Create the model, but interrupt the client before it knows that."""
        assert list(daemon.carry_out(request)) == [{"ok": {"created": True}}]
        os.kill(os.getpid(), signal.SIGINT)
        return []

    daemon.answers["set"] = lambda request: [HANG_UP]
    assert scuttled("bench", "set")[:2] == (69, b"")
    assert (dropped(daemon), len(daemon.asked("hello"))) == ([MODEL], 2)
    daemon.answers["model_create"] = interrupted
    assert scuttled("bench", "set")[:2] == (130, b"")
    assert dropped(daemon) == [MODEL, MODEL]


def test_a_model_that_cannot_be_dropped_is_reported_with_the_command(daemon, scuttled):
    daemon.answers["model_drop"] = lambda request: [error(74, "the disk is full")]
    done = scuttled("bench", "set", "-n", "1")
    assert (done.code, len(done.out.splitlines())) == (74, 2)
    assert f"model {MODEL} was not dropped: scuttled model drop {MODEL} --yes\n" in done.err
    daemon.clear()
    daemon.answers["set"] = lambda request: [error(65, "too bad")]
    done = scuttled("bench", "set", "-n", "1")
    assert (done.code, done.err.count("the disk is full"), done.err.count("too bad")) == (65, 1, 1)
    assert "was not dropped" in done.err


def test_figures_have_the_rate_and_the_percentiles_of_the_latencies():
    assert figures("set", 100, 2.0, [number / 1000 for number in range(100, 0, -1)]) == {
        **{"what": "set", "count": 100, "seconds": 2.0, "per_s": 50.0},
        **{"p50_ms": 50.0, "p95_ms": 95.0, "p99_ms": 99.0, "max_ms": 100.0},
    }
    assert figures("here", 5, 0.0)["per_s"] is None


def test_every_output_format_has_all_columns(capfdbinary):
    rows = [figures("set", 1000, 0.5, [0.25]), figures("here", 7, 1.0)]
    objects = "".join(output.json_line({"size": 9, **row}) for row in rows)
    plain = "set\t1000\t0.5\t2000.0\t250.0\t250.0\t250.0\t250.0\nhere\t7\t1.0\t7.0\t\t\t\t\n"
    table = [
        "WHAT COUNT SECONDS PER S P50 MS P95 MS P99 MS MAX MS",
        "set 1,000 0.500 2,000 250.00 250.00 250.00 250.00",
        "here 7 1.000 7 - - - -",
    ]
    for form, expected in {"json": objects, "plain": plain, "table": table}.items():
        show_figures(Invocation({"SCUTTLED_OUTPUT": form}), 9, *rows)
        shown = capfdbinary.readouterr().out.decode()
        if form == "table":
            shown = [" ".join(line.split()) for line in shown.splitlines()]
        assert shown == expected
