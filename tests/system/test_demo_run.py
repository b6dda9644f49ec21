"""`scuttled demo`: its nodes converge, and it removes everything at the end."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from support.commands import Tail, begin_scuttled, clean_environ, run_scuttled
from support.waiting import PATIENCE_S, until

STEPS = ["start", "load", "split", "heal", "crash", "done"]


@pytest.fixture
def environ(tmp_path):
    """With another temporary directory, which must be empty and unused at the end."""
    scratch = tempfile.mkdtemp(prefix="scuttled-")  # short: sockets will lie in it
    try:
        yield clean_environ(tmp_path, TMPDIR=scratch)
        assert os.listdir(scratch) == []
        assert running_in(scratch) == []
    finally:
        shutil.rmtree(scratch)


def running_in(directory):
    """The command lines of all processes that name it."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            words = path.read_bytes().decode(errors="replace").split("\0")
            if any(directory in word for word in words):
                found.append(" ".join(words))
    return found


def test_it_prints_its_steps_as_json_and_uses_no_files_of_the_user(environ, tmp_path):
    config = tmp_path / ".config" / "scuttled"
    config.mkdir(parents=True)
    (config / "scuttled.toml").write_text("this is no TOML")
    (tmp_path / "random.py").write_text("raise SystemExit('not the one you know')")
    names = "SCUTTLED_SOCKET SCUTTLED_CONFIG SCUTTLED_DATA STATE_DIRECTORY NOTIFY_SOCKET".split()
    strange = {name: str(tmp_path / name) for name in names} | {"SCUTTLED_MODEL": "demo"}
    before = sorted(tmp_path.rglob("*"))
    done = run_scuttled("demo", "-j", "--keys", "60", env={**environ, **strange}, cwd=tmp_path)
    assert sorted(tmp_path.rglob("*")) == before

    found = [json.loads(line) for line in done.stdout.splitlines()]
    assert [(step["v"], step["step"]) for step in found] == [(1, step) for step in STEPS]
    start, load, split, heal, crash, _ = found
    assert len({node["pid"] for node in start["nodes"]}) == 3
    assert [node["keys"] for node in load["nodes"]] == [60, 60, 60]
    # a wrote 100 and the common one and deleted 10, c wrote 100 and the common one
    assert [node.get("keys") for node in split["nodes"]] == [60 + 101 - 10, None, 60 + 101]
    assert split["differing"] == 100 + 100 + 1 + 10
    assert [node["keys"] for node in heal["nodes"]] == [60 + 201 - 10] * 3
    assert heal["digest"] == crash["digest"] == crash["nodes"][1]["digest"]


def test_a_signal_ends_all_processes(environ):
    for step, number in (("start", signal.SIGINT), ("crash", signal.SIGTERM)):
        with Tail(begin_scuttled("demo", env=environ)) as tail:
            until(lambda: os.listdir(environ["TMPDIR"]), "the nodes' directory")
            tail.lines(STEPS.index(step))
            tail.end(number)
            assert tail.process.returncode == 128 + number
            words = tail.said()
        assert words == "scuttled: stopped: the nodes and their directory are removed\n"


def test_a_closed_pipe_ends_all_processes(environ):
    with begin_scuttled("demo", env=environ) as process:
        process.stdout.readline()
        process.stdout.close()
        assert process.wait(PATIENCE_S) == 141
        assert process.stderr.read() == b""


def test_the_commands_that_keep_prints_work_as_printed(environ):
    with Tail(begin_scuttled("demo", "--keep", "--keys", "1", env=environ)) as tail:
        lines = tail.lines(len(STEPS) - 1)
        assert [line.split(":")[0] for line in lines] == STEPS[:-1]
        assert re.search(r"converged after [0-9.]+ m?s: all three have the same 202 keys", lines[3])
        assert "b (killed: SIGKILL to pid " in lines[2]
        while not lines[-1].endswith(" status"):
            lines.append(tail.line())
        assert "\x1b" not in "".join(lines)
        watch, write, status = (shlex.split(line) for line in lines[-3:])
        subprocess.run(write, env=environ, check=True)
        shown = subprocess.run(status, env=environ, capture_output=True, check=True).stdout
        assert b"name\tb\n" in shown
        command = [*watch, "--snapshot", "greeting"]
        with Tail(subprocess.Popen(command, env=environ, stdout=subprocess.PIPE)) as watching:
            assert watching.line().startswith("set\tgreeting\thello\t")
        tail.end(signal.SIGINT)
        assert tail.process.returncode == 130
