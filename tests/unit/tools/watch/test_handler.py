"""Runs of the command of `on` and `watch`: repeats, reports, and the model of commands in it."""

import json
import os

import pytest
from support.scripted_daemon import MS, rev

from scuttled.cli.context import Invocation
from scuttled.tools.watch import known_keys
from scuttled.tools.watch.known_keys import KnownKeys


def event(number):
    return ["event", "events", "deploy", "text", b"v", rev(number), "web1", f"c{number}", MS]


def test_an_interrupted_command_runs_three_times_at_most_and_knows_it(daemon, scuttled, tmp_path):
    daemon.answers["on"] = lambda request: [{"rows": [event(1)]}]
    (folder := tmp_path / "files").mkdir()
    script = f"echo $SCUTTLED_ATTEMPT >> {folder}/ran; kill $PPID; exec sleep 600"
    on = ["on", "--once", "--cursor-file", str(folder / "cursor"), "--", "sh", "-c", script]
    assert [scuttled(*on).code for _ in range(3)] == [143] * 3
    last = scuttled(*on)
    assert (last.code, "interrupted 3 times for event 'deploy'" in last.err) == (1, True)
    assert (folder / "ran").read_text().split() == ["1", "2", "3"]
    assert sorted(os.listdir(folder)) == ["cursor", "ran"]


def test_a_command_that_cannot_be_started_uses_no_attempt(daemon, scuttled, tmp_path):
    daemon.answers["on"] = lambda request: [{"rows": [event(1)]}]
    program = tmp_path / "program"
    program.write_text("#!/no/shell\n")
    program.chmod(0o755)
    on = ["on", "--once", "--cursor-file", str(tmp_path / "cursor"), "--", str(program)]
    assert scuttled(*on).code == 2
    program.write_text("#!/bin/sh\nexit 1$SCUTTLED_ATTEMPT\n")
    assert scuttled(*on).code == 11


def test_a_failure_and_the_next_success_are_reported_as_json(daemon, scuttled):
    daemon.answers["on"] = lambda request: [{"rows": [event(1), event(2), event(3)]}]
    done = scuttled("on", "-j", "-n", "3", "--", "sh", "-c", f"[ $SCUTTLED_REV != {rev(1)} ]")
    failed, over = map(json.loads, done.err.splitlines())
    assert (failed["result"], over["result"]) == ("failed", "over")
    assert failed["message"] == "sh exited with 1 for event 'deploy'"


@pytest.mark.parametrize(
    ("data_type", "inherited", "as_outside"),
    [
        (
            "events",
            ["emit", "on", "call", "get", "ls", "watch", "export"],
            ["set", "del", "import", "render", "wait"],
        ),
        ("map", ["get k", "get", "set", "del", "ls", "watch"], ["emit", "on"]),
        ("doc", ["get k", "get", "call"], ["set", "emit"]),
        ("value", ["get", "get changed", "call"], ["set", "emit"]),
    ],
)
@pytest.mark.parametrize("outside", ["", "mine"])
def test_a_command_in_a_handler_uses_its_model_if_it_fits(
    data_type, inherited, as_outside, outside
):
    environ = Invocation({"SCUTTLED_MODEL": outside}).variables_for_handler("m", data_type)
    settings = Invocation({**environ, "SCUTTLED_KEY": "changed"})
    for line in (*inherited, *as_outside):
        command, _, key = line.partition(" ")
        settings.choose_model(command, {"key": key or None})
        assert settings.named_model == ("m" if line in inherited else outside), line


def test_a_handler_can_name_another_model():
    environ = Invocation({}).variables_for_handler("events", "events")
    by_variable, by_option = Invocation({**environ, "SCUTTLED_MODEL": "m"}), Invocation(environ)
    by_option.model = "events"
    for settings in (by_variable, by_option):
        settings.choose_model("ls", {})
    assert (by_variable.model, by_option.model) == ("m", "events")


def test_known_keys_are_limited_and_survive_half_a_line(tmp_path, monkeypatch):
    monkeypatch.setattr(known_keys, "KEYS_MAX", 3)
    monkeypatch.setattr(known_keys, "SPARE_LINES", 2)
    file = tmp_path / "keys"
    keys = KnownKeys(str(file))
    keys.begin(("m", key) for key in ("a\n", "\udcff", "c", "too many"))
    assert keys.is_full
    for op in ["del", "set"] * 50 + ["reset", "set"]:
        keys.note(op, "m", "c")
    assert len(file.read_bytes().splitlines()) < 12
    file.write_bytes(file.read_bytes() + b'["set", "m')
    for _ in range(2):
        keys = KnownKeys(str(file))
        assert keys.resume()
        assert keys.in_doubt() == [("m", "a\n"), ("m", "\udcff")]
