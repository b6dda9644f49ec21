"""Rules for all commands that run for long: ignored signals, and what a user's command starts."""

import os
import re
import signal
import subprocess
import termios
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
from support.fleet import free_port
from support.long_commands import FOLLOWERS, OTHERS, lines
from support.programs import is_running
from support.waiting import PATIENCE_S, until

from scuttled.cli import declaration

NOHUP = ("sh", "-c", 'trap "" HUP INT; exec "$@"', "sh")  # as `nohup ... &` in a script


def signals_of(pid, field):
    """Return the signals in a field of a process's status, such as SigIgn."""
    mask = int(re.search(rf"{field}:\s*(\w+)", Path(f"/proc/{pid}/status").read_text())[1], 16)
    return {number for number in signal.valid_signals() if mask >> (number - 1) & 1}


def is_idle(pid):
    """Return True if a command has its first handler, and its main thread waits."""
    state = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0]
    assert state != "Z", "it has ended"
    return signal.SIGTERM in signals_of(pid, "SigCgt") and state == "S"


@pytest.mark.parametrize(
    "words", lines(FOLLOWERS.rstrip() + OTHERS, tmp="{tmp}", port="{port}"), ids=" ".join
)
def test_an_ignored_signal_stays_ignored(shared, tmp_path, words):
    port = free_port()
    name, *args = (word.format(tmp=tmp_path, port=port) for word in words)
    with ExitStack() as stack:
        if name == "run":
            listener = stack.enter_context(
                shared.tail("on", "hold", "--orders", "--", "sleep", "600")
            )
            stack.callback(listener.end, signal.SIGTERM)
            until(lambda: "waiting for orders" in listener.said(), "the listener")
        tail = stack.enter_context(
            shared.tail(name, "-v", *args, prefix=NOHUP, stdin=subprocess.PIPE)
        )
        stack.callback(tail.end, signal.SIGTERM)  # SIGKILL would leave the nodes of a demo
        pid = tail.process.pid
        if name == "batch":
            os.write(tail.process.stdin.fileno(), b"ls\n")
        if name != "simulate":  # which neither waits nor has a daemon
            until(lambda: tail.said() or tail.unread(), "its start")
        until(lambda: signal.SIGTERM in signals_of(pid, "SigCgt"), "its first handler")
        if name != "simulate":
            until(lambda: is_idle(pid), "its wait")
        # `register` passes all signals on to its server, and SIGHUP makes a daemon reload.
        ignored = {signal.SIGINT} if name == "serve" else {signal.SIGINT, signal.SIGHUP}
        if not (name == "register" and "--" in args):
            assert ignored <= signals_of(pid, "SigIgn")
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
            tail.process.send_signal(number)
        assert tail.process.wait(PATIENCE_S) == (0 if name == "serve" else 143)


@contextmanager
def on_terminal(daemon, *args, **options):
    """Run a command in the foreground of a terminal. Yields it and the other end."""
    leader, follower = os.openpty()
    termios.tcsetwinsize(follower, (24, 80))
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), follower)
    prefix = ("setsid", "--ctty", *options.pop("prefix", ()))
    try:
        with daemon.begin(*args, prefix=prefix, **streams, **options) as process:
            yield process, leader
    finally:
        os.close(follower)
        os.close(leader)


def test_the_screen_of_top_leaves_an_ignored_signal_ignored(shared):
    with on_terminal(shared, "top", prefix=NOHUP, env={"TERM": "xterm"}) as (process, terminal):
        screen = b""
        while b"quit" not in screen:
            screen += os.read(terminal, 1 << 16)
        assert {signal.SIGINT, signal.SIGHUP} <= signals_of(process.pid, "SigIgn")
        process.kill()


# --- what a command of the user starts ---

# For each command that runs one: its arguments, the keys of its rule, and what makes it run.
RUNNERS = {
    "watch": ("watch k --snapshot --once", '[[on]]\nkeys = ["k"]', "set k v"),
    "on": ("on e --all --once", '[[on]]\nevents = ["e"]', "emit e v"),
    "on --orders": ("on o --orders --once", '[[on]]\norders = ["o"]', "run o v"),
    "render": (
        "render /dev/null {tmp}/out --once",
        '[[render]]\ntemplate = "/dev/null"\ndest = "{tmp}/out"',
        "status",
    ),
}
# A step in the foreground, without the environment, in a separate group, and an orphan.
STEPS = """
    cd "$(dirname "$0")"
    step='echo $$ >> steps; exec sleep 600'
    setsid sh -c 'echo $$ > detached; exec sleep 600' > /dev/null 2>&1 &
    env -i /bin/sh -c "$step" &
    timeout 600 sh -c "$step" &
    (sh -c "$step" &)
    sh -c "$step"
    echo done
"""


def pids(path):
    return [*map(int, path.read_text().split())] if path.exists() else []


@pytest.fixture
def folder(tmp_path):
    """For a script. The processes that it lists in the files `steps` and `detached` are killed."""
    yield tmp_path
    for pid in filter(is_running, pids(tmp_path / "steps") + pids(tmp_path / "detached")):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def trigger(daemon, runner):
    if runner == "on --orders":
        until(lambda: not daemon.run("run", "o", "v", "--dry-run")[0], "the listener")
    daemon.run(*RUNNERS[runner][2].split())


def test_every_command_with_a_time_limit_is_a_runner():
    parameters = {name: declaration.find(name).parameters.values() for name in declaration.COMMANDS}
    limited = {
        n for n, each in parameters.items() if any("--command-timeout" in p.flags for p in each)
    }
    assert limited == {runner.split()[0] for runner in RUNNERS}


@pytest.mark.parametrize("has_terminal", [False, True])
@pytest.mark.parametrize("runner", RUNNERS)
def test_a_timeout_ends_all_that_is_not_detached(daemon, folder, runner, has_terminal):
    (folder / "script").write_text(STEPS)
    args = RUNNERS[runner][0].format(tmp=folder).split()
    args += ["--command-timeout", "3s", "--", "sh", str(folder / "script")]
    with ExitStack() as stack:
        if has_terminal:
            # The shell outlives the command, so no hangup ends the steps. `sleep` is its neighbour.
            shell = f'sleep 600 & echo $! >> {folder}/neighbour; "$@"; touch {folder}/ended; wait'
            process, _ = stack.enter_context(
                on_terminal(daemon, *args, prefix=("sh", "-c", shell, "sh"))
            )
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
            trigger(daemon, runner)
            until((folder / "ended").exists, "the timeout")
            assert is_running(*pids(folder / "neighbour"))
        else:
            process = stack.enter_context(daemon.begin(*args, start_new_session=True))
            trigger(daemon, runner)
            process.wait(PATIENCE_S)
        assert [is_running(pid) for pid in pids(folder / "steps")] == [False] * 4
        assert is_running(*pids(folder / "detached"))


def test_sigterm_ends_the_step_of_a_command_on_a_terminal(daemon, folder):
    script = f"sh -c 'echo $PPID $$ > {folder}/steps; exec sleep 600'; echo done"
    daemon.cli("set", "k", "v")
    shell = f'"$@" & echo $! > {folder}/watch; wait; touch {folder}/ended; sleep 600'
    args = ("watch", "--snapshot", "--", "sh", "-c", script)
    with on_terminal(daemon, *args, prefix=("sh", "-c", shell, "sh")) as (process, _):
        until(lambda: pids(folder / "steps") and pids(folder / "watch"), "the step")
        os.kill(*pids(folder / "watch"), signal.SIGTERM)
        until((folder / "ended").exists, "the end")
        assert not any(map(is_running, pids(folder / "steps")))
        os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("runner", RUNNERS)
def test_a_detached_server_outlives_its_rule_and_its_daemon(fleet, folder, runner):
    (folder / "server").write_text(f"""
        cd {folder}; echo $$ >> detached
        for step in reloaded stopped; do
            until [ -e $step ]; do sleep 0.05; done
            echo "out $step"; echo "error $step" >&2; sleep 0.2; echo again; touch $step.survived
        done
    """)
    config = folder / "scuttled.toml"
    rule = RUNNERS[runner][1].format(tmp=folder)
    config.write_text(f'{rule}\nrun = "setsid sh {folder}/server &"\n')
    daemon = fleet.daemon("a", args=["--config", str(config)])
    if runner in ("watch", "on"):
        until(lambda: [*daemon.data.glob("on/[!.]*")], "the cursor")
    trigger(daemon, runner)
    until(lambda: pids(folder / "detached"), "the server")

    children = Path(f"/proc/{daemon.pid}/task/{daemon.pid}/children")
    config.write_text("")
    daemon.cli("reload")
    until(lambda: not children.read_text(), "the end of the rule")
    (folder / "reloaded").touch()
    until((folder / "reloaded.survived").exists, "output after the reload")
    daemon.wait_for_log("out reloaded")
    daemon.wait_for_log("error reloaded")

    assert daemon.stop() == 0
    (folder / "stopped").touch()
    until((folder / "stopped.survived").exists, "output after the stop")
