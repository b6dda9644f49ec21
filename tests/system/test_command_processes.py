"""What commands do with pipes, full disks and signals."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import termios

from support.programs import run_program
from support.waiting import PATIENCE_S, until

from scuttled.util.json_depth import DEPTH_MAX


def shell(daemon, script, *args, cwd=None):
    """(exit code, stdout, stderr) of a script that finds `scuttled` on its PATH."""
    return run_program("bash", "-c", script, "bash", *args, env=daemon.env, cwd=cwd)


def test_values_pass_unchanged_through_files_and_pipes(shared, model, tmp_path):
    (tmp_path / "value").write_bytes(bytes(range(256)) * 2048)
    script = """
        export SCUTTLED_MODEL=$1
        scuttled set file --file value && scuttled get file > file && cmp value file &&
        cat value | scuttled set pipe - && scuttled get pipe | cmp value - &&
        mkfifo named && { scuttled export > named & scuttled import -m "$1.copy" named; }
    """
    message = (
        f"scuttled: created model {model}\n"
        f"scuttled: created model {model}.copy; a similar one is {model}\n"
        f"2 keys imported into {model}.copy\n"
    )
    assert shell(shared, script, model, cwd=tmp_path) == (0, "", message)
    copied = {key: row[:2] for key, row in shared.state(f"{model}.copy").items()}
    assert copied == dict.fromkeys(("file", "pipe"), ("bytes", bytes(range(256)) * 2048))


def test_a_closed_pipe_ends_a_command_without_an_error(shared, model):
    shared.set_many({f"key/{number:06}": "x" * 50 for number in range(5000)}, model=model)
    for command in ("ls -l", "export", "watch --snapshot"):
        script = f"scuttled -m {model} {command} | head -1; exit ${{PIPESTATUS[0]}}"
        code, out, err = shell(shared, script)
        assert (command, code, out.count("\n"), err) == (command, 141, 1, "")
    script = f"yes 'ls --count -m {model}' | scuttled batch | head -1"
    assert shell(shared, script) == (0, "5000\n", "")


def test_an_answer_that_cannot_be_written_exits_with_74(shared):
    shared.cli("set", "k", "v")
    for redirection, reason in (
        ("> /dev/full", "No space left on device"),
        (">&-", "standard output is closed"),
    ):
        words = f"cannot write the output: {reason}"
        for command in ("get k", "watch --snapshot", "export", "ls --help", "--version"):
            code, _, err = shell(shared, f"exec scuttled {command} {redirection}")
            assert (command, code, err) == (command, 74, f"scuttled: {words}\n")
        script = f"printf 'ls --count\\nset batch v\\n' | scuttled batch {redirection}"
        code, _, err = shell(shared, script)
        assert (code, reason in err) == (74, True)
    assert "batch" not in shared.state(), "the batch went on"


def test_a_command_waits_for_a_non_blocking_input(shared, model):
    """If the other end of a pipe made it non-blocking, missing data is not the end."""
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with shared.tail("-m", model, "batch", stdin=reader) as batch:
        os.close(reader)
        for number in range(3):
            os.write(writer, b"set k %d\nget k\n" % number)
            assert batch.line() == str(number)
        os.close(writer)
        assert batch.rest() == []
    assert batch.process.returncode == 0
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    with shared.begin("-m", model, "set", "k", "-", stdin=reader) as process:
        os.close(reader)
        os.write(writer, b"first ")
        until(lambda: _unread(writer) == 0, "the first part to be taken")
        os.write(writer, b"second")
        os.close(writer)
        assert process.wait(PATIENCE_S) == 0
    assert shared.text("-m", model, "get", "k") == "first second"


def _unread(pipe):
    """The number of unread bytes in a pipe."""
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, b"\0" * 4), sys.byteorder)


def test_a_signal_ends_a_command_without_a_message(shared):
    for command, number in (
        ("watch", signal.SIGINT),
        ("on", signal.SIGTERM),
        ("wait --key no-such-key", signal.SIGHUP),
    ):
        error = {"v": 1, "code": 128 + number, "message": f"ended by {number.name}", "hint": ""}
        for option, expected in (("-v", []), ("-vj", [error])):
            with shared.begin(*command.split(), option) as process:
                assert process.stderr.readline().startswith(b"scuttled: connected to ")
                process.send_signal(number)
                out, err = process.communicate(timeout=PATIENCE_S)
            assert (process.returncode, out) == (128 + number, b"")
            assert [json.loads(line) for line in err.splitlines()] == expected


def test_a_signal_ends_a_batch_before_an_incomplete_line(shared):
    with shared.begin("batch", stdin=subprocess.PIPE) as process:
        process.stdin.write(b"set k v\nget k\nset cut sho")
        process.stdin.flush()
        assert process.stdout.readline() == b"v\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE_S) == 130
        assert process.stderr.read() == b""
    assert "cut" not in shared.state()


def test_the_deepest_json_is_read_and_restored(shared, model, tmp_path):
    """Earlier releases stored 975 levels. Python 3.11 reads that only near the top of its stack."""
    assert DEPTH_MAX >= 975
    deep = "[" * DEPTH_MAX + "]" * DEPTH_MAX
    script = """
        export SCUTTLED_MODEL=$1
        scuttled set k --json-value "$2" && scuttled export file &&
        scuttled -m "$1-copy" import file && export SCUTTLED_MODEL=$1-copy &&
        scuttled -j get k && scuttled get && scuttled -j ls -l && scuttled export &&
        scuttled -j watch --snapshot | grep -m 1 -e value
    """
    _, out, err = shell(shared, script, model, deep, cwd=tmp_path)
    assert out.count(deep) == 5, err
