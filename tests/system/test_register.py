"""`scuttled register` and the clients' registrations, with real daemons, children and signals."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest
from support.event_loops import LOOPS, cancelled_once, in_thread
from support.programs import is_running
from support.scripted_daemon import ScriptedDaemon, error
from support.services import Owner, listed
from support.waiting import PATIENCE_S, until

from scuttled import aio
from scuttled.errors import Refused, UsageError

# A server that prints its process id, and then the name of each signal. SIGTERM ends it with 7.
SERVER = """
import os, signal
numbers = {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1}
numbers |= {signal.SIGQUIT, signal.SIGTTIN, signal.SIGTTOU, signal.SIGALRM, signal.SIGRTMIN}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
print(os.getpid(), flush=True)
while (number := signal.sigwait(numbers)) != signal.SIGTERM:
    print(number.name, flush=True)
raise SystemExit(7)
"""
CHILD = ("--", sys.executable, "-c", SERVER)
SCRIPT = ("--", "sh", "-c", '"$@"; echo', "sh", *CHILD[1:])
PASSING = ("--check", "true", "--interval", "1h", "--drain", "1h")


@pytest.fixture
def register():
    """Starts `scuttled register web 80` at a daemon, with more arguments."""
    with ExitStack() as stack:
        yield lambda daemon, *args: stack.enter_context(daemon.tail("register", "web", "80", *args))


def becomes(daemon, name, *states):
    until(lambda: tuple(each.state for each in listed(daemon, name)) == states, str(states))


def test_sigterm_drains_before_the_child_gets_it(shared, register):
    web = register(shared, *PASSING, *CHILD)
    web.line()
    becomes(shared, "web", "passing")
    web.process.terminate()
    becomes(shared, "web", "draining")
    for number in (signal.SIGHUP, signal.SIGUSR1):  # the child still runs
        web.process.send_signal(number)
        assert web.line() == number.name
    until(lambda: "is draining" in web.said())
    web.process.terminate()  # skips the wait
    assert web.process.wait(PATIENCE_S) == 7
    states = ("starting", "passing", "draining: it is being stopped")
    assert web.said().splitlines() == [f"scuttled: web on port 80 is {each}" for each in states]
    becomes(shared, "web")


def test_ctrl_c_reaches_the_child_without_a_wait(shared, register):
    web = register(shared, *PASSING, *CHILD)
    web.line()
    web.process.send_signal(signal.SIGINT)
    assert web.line() == "SIGINT"
    becomes(shared, "web", "draining")
    web.process.terminate()
    becomes(shared, "web")


def test_without_a_child_it_drains_and_ends(shared, register):
    web = register(shared, "--check", "true", "--drain", "10ms", "--tag", "a", "--tag", "b")
    becomes(shared, "web", "passing")
    assert listed(shared, "web")[0].tags == ("a", "b")
    web.process.terminate()
    assert web.process.wait(PATIENCE_S) == 143
    becomes(shared, "web")


def test_the_death_of_the_child_ends_the_instance_and_a_hanging_check(shared, register, tmp_path):
    file = tmp_path / "pid"
    check = f"echo $$ >{file}~; mv {file}~ {file}; exec sleep 1000"
    web = register(shared, "--check", check, "--interval", "1h", *CHILD)
    until(file.exists)
    os.kill(int(web.line()), signal.SIGKILL)
    assert web.process.wait(PATIENCE_S) == 137
    assert not is_running(int(file.read_text()))
    becomes(shared, "web")


def test_a_killed_register_leaves_neither_its_instance_nor_its_child(shared, register):
    """hashicorp/nomad#15630"""
    web = register(shared, *PASSING, *CHILD)
    pid = int(web.line())
    becomes(shared, "web", "passing")
    web.process.kill()
    becomes(shared, "web")
    until(lambda: not is_running(pid))


def test_any_signal_reaches_the_child(shared, register):
    web = register(shared, *PASSING, *CHILD)
    web.line()
    for number in (signal.SIGTTIN, signal.SIGTTOU, signal.SIGALRM, signal.SIGRTMIN):
        web.process.send_signal(number)
        assert web.line() == number.name
    becomes(shared, "web", "passing")


def test_it_sends_the_stop_signal_and_outlives_a_server_behind_a_script(shared, register):
    web = register(shared, "--check", "true", "--drain", "1ms", "--stop-signal", "usr1", *SCRIPT)
    pid = int(web.line())
    web.process.terminate()
    assert web.line() == "SIGUSR1"
    until(lambda: "waiting for the rest" in web.said())
    assert web.process.poll() is None
    web.process.terminate()
    assert web.process.wait(PATIENCE_S) == 128 + signal.SIGUSR1
    assert not is_running(pid)


def test_a_job_that_ignores_the_stop_signal_is_ended_after_the_server(shared, register):
    job = "(trap '' USR1; sh -c 'echo $PPID'; while sleep 0.05; do :; done)"
    script = ("--", "sh", "-c", f'{job} & "$@" | (trap "" USR1; sed -u s/^/+/)', "sh", *CHILD[1:])
    web = register(shared, "--check", "true", "--drain", "1ms", "--stop-signal", "usr1", *script)
    server, helper = map(int, sorted([web.line(), web.line()]))
    web.process.terminate()
    until(lambda: "waiting for the rest" in web.said())
    assert is_running(helper)
    os.kill(server, signal.SIGTERM)
    web.process.wait(PATIENCE_S)
    assert not is_running(helper)


def test_ctrl_z_suspends_nothing_if_no_shell_could_resume_it(tmp_path):
    keyboard, terminal = os.openpty()
    script = "trap 'exit 7' CONT; echo; while sleep 0.05; do :; done"
    argv = ["env", "--default-signal", "setsid", "--ctty", *without_daemon(tmp_path), "sh", "-c"]
    with subprocess.Popen([*argv, script], stdin=terminal, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            os.write(keyboard, b"\x1a")
            assert process.wait(PATIENCE_S) == 7
        finally:
            process.kill()
            os.close(keyboard)
            os.close(terminal)


def test_a_command_that_ends_by_itself_is_reported_and_leaves_nothing(shared, register):
    web = register(shared, *PASSING, "--", "sh", "-c", "sleep 1000 & echo $!")
    pid = int(web.line())
    assert web.process.wait(PATIENCE_S) == 0
    assert "'sh' has ended with code 0; a server must stay in the foreground" in web.said()
    assert not is_running(pid)


def hanging(file):
    """Return a check that writes the id of its child, once its owner reads its output."""
    return f"seq 100000; sleep 1000 & echo $! >{file}~; mv {file}~ {file}; wait"


def test_a_killed_register_leaves_no_process_of_a_script_or_a_check(shared, register, tmp_path):
    file = tmp_path / "pid"
    web = register(shared, "--check", hanging(file), "--check-timeout", "1h", *SCRIPT)
    until(file.exists)
    pids = int(web.line()), int(file.read_text())
    web.process.kill()
    until(lambda: not any(map(is_running, pids)))


def test_a_killed_daemon_leaves_no_process_of_a_check(fleet, tmp_path):
    file = tmp_path / "pid"
    rules = f'[{{"name": "web", "port": 80, "check": "{hanging(file)}", "check_timeout": "1h"}}]'
    daemon = fleet.daemon(env={"SCUTTLED_SERVICE": rules})
    until(file.exists)
    daemon.kill9()
    until(lambda: not is_running(int(file.read_text())))


@pytest.mark.parametrize("locale", ["LANG=C", "LC_CTYPE=C", "LC_CTYPE=C.UTF-8"])
@pytest.mark.parametrize("command", [["env"], ["grep", "^Sig[BI]", "/proc/self/status"]])
def test_the_child_inherits_what_it_would_without_register(tmp_path, locale, command):
    env = ["env", "-i", "--ignore-signal=HUP,CHLD", "--block-signal=USR1", locale]
    wrapped = subprocess.check_output([*env, *without_daemon(tmp_path), *command])
    assert wrapped == subprocess.check_output([*env, *command])


def test_the_commands_of_a_daemon_get_its_locale(fleet, tmp_path):
    (tmp_path / "template").write_text("text")
    (config := tmp_path / "rules.toml").write_text(f"""
        [[service]]
        name = "web"
        port = 80
        check = "echo $LC_CTYPE >>{tmp_path}/seen"
        interval = "1h"
        [[render]]
        template = "{tmp_path}/template"
        dest = "{tmp_path}/output"
        run = "echo $LC_CTYPE >>{tmp_path}/seen"
    """)
    (seen := tmp_path / "seen").touch()
    fleet.daemon(args=["--config", str(config)], env={"LC_ALL": "", "LC_CTYPE": "C"})
    until(lambda: seen.read_text().count("\n") == 2)
    assert seen.read_text() == "C\nC\n"


def without_daemon(folder):
    return [sys.executable, "-m", "scuttled", "--socket", folder / "no", "register", "a", "1", "--"]


def test_what_systemd_passes_is_for_the_child(tmp_path):
    manager = ["sh", "-c", 'LISTEN_PID=$$ SYSTEMD_EXEC_PID=$$ LISTEN_PIDFDID=7 exec "$@"', "sh"]
    child = ["sh", "-c", "echo $$ $LISTEN_PID $SYSTEMD_EXEC_PID $LISTEN_PIDFDID"]
    pid, *passed = subprocess.check_output([*manager, *without_daemon(tmp_path), *child]).split()
    assert passed == [pid, pid]


def test_a_check_has_its_own_timeout(shared, register):
    limits = ("--interval", "1h", "--check-timeout", "100ms", "--failures", "1")
    web = register(shared, "--check", "sleep 1000", *limits, "--meta", "a=b=c")
    until(lambda: "timed out after 100ms" in web.said())
    until(lambda: [each.meta for each in listed(shared, "web")] == [(("a", "b=c"),)])


def test_a_refusal_comes_before_the_child_starts(shared, tmp_path):
    child = ("--", "touch", str(tmp_path / "started"))
    other = Owner(shared, "taken", 80)
    assert "already registered" in shared.fails(1, "register", "taken", "80", *child)
    other.close()
    assert "invalid service name" in shared.fails(2, "register", "Web", "80", *child)
    assert "invalid HTTP path" in shared.fails(2, "register", "a", "80", "--http", "up", *child)
    with ScriptedDaemon(tmp_path / "old") as old:
        old.answers["register"] = lambda _: [error(2, "unknown operation 'register'")]
        assert "too old" in shared.fails(2, "--socket", old.path, "register", "a", "80", *child)
    assert not (tmp_path / "started").exists()


def test_it_waits_for_the_daemon_and_checks_at_once_after_a_restart(fleet, register, tmp_path):
    daemon, runs = fleet.daemon(start=False), tmp_path / "runs"
    web = register(daemon, "--check", f"echo >>{runs}", "--interval", "1h", *CHILD)
    pid = int(web.line())
    assert "is unregistered: daemon not reachable" in web.said()
    daemon.start()
    becomes(daemon, "web", "passing")
    before = listed(daemon)
    for count, end in enumerate((daemon.stop, daemon.kill9), 2):
        # Only a confirmed state is restored. An acknowledged write brings its row to the disk.
        until(lambda: "restored" not in daemon.text("-m", "_members", "export"))
        daemon.text("set", "key", "value")
        end()
        daemon.start()
        until(lambda count=count: web.said().count("is passing") == len(runs.read_text()) == count)
        until(lambda: listed(daemon) == before)
    assert is_running(pid)


def test_a_frozen_daemon_delays_neither_signals_nor_the_end(daemon, register):
    web = register(daemon, "--check", "true", "--drain", "100ms", *CHILD)
    web.line()
    becomes(daemon, "web", "passing")
    daemon.pause()
    web.process.terminate()
    assert web.process.wait(PATIENCE_S) == 7
    assert daemon.run("--timeout", "100ms", "register", "db", "1", *CHILD[:3], "exit(9)")[0] == 9


def test_a_daemon_checks_the_services_of_its_configuration(fleet):
    with socket.create_server(("127.0.0.1", 0)) as server:
        rules = f'[{{"name": "web", "port": {server.getsockname()[1]}, "interval": "100ms"}}]'
        daemon = fleet.daemon(env={"SCUTTLED_SERVICE": rules})
        becomes(daemon, "web", "passing")
    daemon.wait_for_log("is failing: connection refused at 127.0.0.1")
    assert daemon.stop() == 0


# --- the clients ---


def test_a_program_is_listed_within_its_block(shared):
    with shared.client() as client:
        with client.register("own", 80, check="true", drain=0.01) as registration:
            until(lambda: client.services("own"))
            with pytest.raises(Refused), client.register("own", 80):
                pass
            registration.drain()
            becomes(shared, "own", "draining")
        becomes(shared, "own")
        with pytest.raises(KeyError), client.register("own", 80, check="true", drain=3600):
            raise KeyError
        becomes(shared, "own")


def test_invalid_options_of_a_program_are_rejected(shared):
    with shared.client() as client:
        for options in (
            *({"tags": "eu"}, {"interval": "2s"}, {"drain": -1}, {"address": "web:1"}),
            *({"address": 1}, {"http": True}, {"check": ["true"]}, {"fail_open": "no"}),
        ):
            with pytest.raises(UsageError):
                client.register("own", 80, **options)
        with pytest.raises(TypeError, match="htpp"):
            client.register("own", 80, htpp="/")


@pytest.mark.parametrize("loop", LOOPS)
def test_an_asynchronous_program_drains_at_the_end_of_its_block(shared, loop):
    client = aio.Client([shared.socket])

    async def serve():
        async with client.register(loop, 80, check="true", drain=3600):
            await in_thread(lambda: becomes(shared, loop, "passing"))
            assert [each.port for each in await client.services(loop)] == [80]

    async def main():
        async with client:
            await cancelled_once(serve, lambda: becomes(shared, loop, "draining"))

    LOOPS[loop](main)
    becomes(shared, loop)
