"""Watches that are interrupted or killed while they write, or lose their reader."""

import os
import random
import signal

from support.waiting import PATIENCE_S, until


def write(daemon, model, numbers):
    daemon.set_many({f"{number:05}": "x" * 50 for number in numbers}, model=model)


def keys_of(lines):
    return [line.split("\t")[1] for line in lines]


def test_a_signal_while_the_pipe_is_full_loses_and_repeats_nothing(shared, model, tmp_path):
    write(shared, model, range(5000))
    options = ["-m", model, "--snapshot", "--cursor-file", str(tmp_path / "cursor")]
    with shared.tail("watch", *options) as tail:
        first = tail.lines(1)  # so it is writing, and the pipe is too small for all
        written = first + tail.end(signal.SIGTERM)
        assert tail.process.returncode == 143
    assert 1 < len(written) < 5000
    rest = shared.text("watch", *options, "-n", f"{5000 - len(written)}").splitlines()
    assert keys_of(written + rest) == [f"{number:05}" for number in range(5000)]


def test_a_watch_that_is_killed_repeats_its_last_lines_at_most(shared, model, tmp_path):
    rng = random.Random(9)
    file = tmp_path / "cursor"
    options = ["-m", model, "--cursor-file", str(file)]
    with shared.tail("watch", *options) as tail:
        until(file.exists, "the first cursor")
    seen = []
    for start in range(0, 2000, 400):
        write(shared, model, range(start, start + 400))
        with shared.tail("watch", *options) as tail:
            piece = keys_of(tail.lines(rng.randrange(1, 400)) + tail.end(signal.SIGKILL))
        place = seen.index(piece[0]) if piece[0] in seen else len(seen)
        repeated = seen[place : place + len(piece)]
        assert piece[: len(repeated)] == repeated
        seen += piece[len(repeated) :]
    with shared.tail("watch", *options) as tail:
        while seen[-1] != "01999":
            seen += [key for key in keys_of(tail.lines(1)) if key not in seen]
    assert seen == [f"{number:05}" for number in range(2000)]


def test_a_closed_pipe_ends_a_watch_without_another_change(shared, model, tmp_path):
    write(shared, model, [1])
    options = ["-m", model, "--cursor-file", str(tmp_path / "cursor")]
    with shared.tail("watch", "--snapshot", *options) as tail:
        assert keys_of(tail.lines(1)) == ["00001"]
        tail.line()
        tail.process.stdout.close()
        assert tail.process.wait(PATIENCE_S) == 141
        assert tail.said() == ""
    write(shared, model, [2])
    assert keys_of(shared.text("watch", "--once", *options).splitlines()) == ["00002"]


def test_a_command_that_a_signal_cut_short_is_run_again_next_time(shared, model, tmp_path):
    write(shared, model, [1, 2])
    options = ["-m", model, "--snapshot", "--cursor-file", str(tmp_path / "cursor")]
    script = '[ "$SCUTTLED_KEY" = 00001 ] || { echo running; exec sleep 600; }'
    with shared.tail("watch", *options, "--", "sh", "-c", script) as tail:
        assert tail.line() == "running"
        assert tail.end(signal.SIGTERM) == []
        assert tail.process.returncode == 143
    assert keys_of(shared.text("watch", *options, "--once").splitlines()) == ["00002"]


def test_a_repeat_waits_for_the_run_that_outlived_its_listener(shared, model, tmp_path):
    shared.cli("-m", model, "emit", "deploy", "v1")
    os.mkfifo(gate := tmp_path / "gate")
    script = f"""echo begin $SCUTTLED_ATTEMPT >> {tmp_path}/ran
        [ $SCUTTLED_ATTEMPT = 2 ] || {{ kill -9 $PPID; read line < {gate}; }}
        echo end >> {tmp_path}/ran"""
    on = ["-m", model, "on", "--once", "--cursor-file", str(tmp_path / "cursor")]
    with shared.tail(*on, "--", "sh", "-c", script) as first:
        assert first.process.wait(PATIENCE_S) == -signal.SIGKILL
        with shared.tail(*on, "--", "sh", "-c", script) as second:
            try:
                until(lambda: "waiting for an interrupted run" in second.said(), "the wait")
            finally:
                gate.write_text("go\n")
            assert second.process.wait(PATIENCE_S) == 0
    assert (tmp_path / "ran").read_text().splitlines() == ["begin 1", "end", "begin 2", "end"]
