"""A watch prints every change, in order and at once, and resumes where it was stopped."""

import json
import signal


def watching(daemon, *args):
    """Return a watch that has begun, so it misses nothing from now on."""
    tail = daemon.tail("watch", *args)
    daemon._fleet.time.sleep(0.1)
    return tail


def columns(line, number=None):
    return line.split("\t")[:number]


def test_a_change_on_any_node_is_printed_at_once_with_all_its_fields(fleet):
    a, b = fleet.chain("a", "b")
    tail = watching(b, "-j")
    for daemon, command, *changes in (
        (a, ["set", "text", "grüße\n"], {"op": "set", "value": "grüße\n"}),
        (b, ["set", "json", "5", "--json-value"], {"op": "set", "kind": "json", "value": 5}),
        (a, ["del", "text"], {"op": "del"}),
        (a, ["set", "soon", "", "--ttl", "1s"], {"op": "set", "value": ""}, {"op": "expire"}),
    ):
        daemon.cli(*command)
        rows = list(map(json.loads, tail.lines(len(changes))))
        for row, change in zip(rows, changes, strict=True):
            about = {"v": 1, "model": "default", "key": command[1], "name": daemon.name, **change}
            assert row == row | about
            assert row.keys() - about == {"rev", "node", "time", "time_ms", "cursor"}
            assert row["rev"].split(".")[1] == row["node"] == daemon.ask("status")["node"]
        assert len({row["rev"] for row in rows}) == 1, "an expiry is no update of its own"
    assert tail.end(signal.SIGTERM) == []


def test_models_that_are_created_later_are_watched_too(daemon):
    later, everything = watching(daemon, "-m", "later"), watching(daemon, "--all-models")
    daemon.cli("set", "k", "1")
    daemon.cli("-m", "later", "set", "first", "2")
    assert columns(later.line(), 3) == ["set", "first", "2"]
    one, two = (columns(line) for line in everything.lines(2))
    assert [one[:3], one[6:]] == [["set", "k", "1"], ["default"]]
    assert [two[:3], two[6:]] == [["set", "first", "2"], ["later"]]


def test_a_command_is_run_for_each_change_in_order(daemon, tmp_path):
    node = daemon.ask("status")["node"]
    script = 'echo "$SCUTTLED_OP|$SCUTTLED_MODEL|$SCUTTLED_KEY|$SCUTTLED_NODE|$(cat)" >> "$0"'
    file = str(tmp_path / "changes")
    tail = watching(daemon, "-n", "3", "--", "sh", "-c", script, file)
    daemon.cli("set", "a key", "'its value'\n")
    daemon.cli("set", "-x", "-5")
    daemon.cli("del", "a key")
    assert tail.process.wait() == 0
    assert (tmp_path / "changes").read_text().splitlines() == [
        f"set|default|a key|{node}|'its value'",
        f"set|default|-x|{node}|-5",
        f"del|default|a key|{node}|",
    ]


def test_once_ends_with_the_code_of_its_command(daemon):
    daemon.cli("set", "k", "v")
    for options, command, code in (
        (["--once"], ["sh", "-c", "exit 7"], 7),
        (["-n", "1"], ["sh", "-c", "exit 7"], 0),
        (["--once"], ["sh", "-c", "kill -9 $$"], 137),
        (["--once"], ["true", "-j", "--help"], 0),
    ):
        assert daemon.run("watch", "--snapshot", *options, "--", *command)[0] == code, command


def test_the_cursor_is_saved_after_each_change(daemon, tmp_path):
    """So one that is killed between two changes repeats none."""
    file, copy = tmp_path / "cursor", tmp_path / "copy"
    tail = watching(daemon, "--cursor-file", str(file))
    for number in range(3):
        daemon.cli("set", f"{number}", "v")
        assert columns(tail.line())[1] == f"{number}"
        daemon.cli("get", f"{number}")
        copy.write_bytes(file.read_bytes())
        daemon.cli("set", "next", f"{number}")
        tail.line()
        again = daemon.text("watch", "--once", "--cursor-file", str(copy))
        assert columns(again, 3) == ["set", "next", f"{number}"]


def test_a_first_run_without_a_change_remembers_where_it_began(daemon, tmp_path):
    daemon.cli("set", "before", "v")
    for number, options in enumerate(([], ["--all-models"], ["-m", "later"])):
        file = tmp_path / f"{number}"
        file.touch()  # as mktemp does
        options = ["watch", "--cursor-file", str(file), *options]
        daemon.fails(75, *options, "--for", "50ms")
        daemon.set_many({f"after {number}": "v"}, "later" if "later" in options else "default")
        (line,) = daemon.text(*options, "--once").splitlines()
        assert columns(line)[1] == f"after {number}"
