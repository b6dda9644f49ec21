"""`scuttled serve` on real machines: other users, odd descriptors and folders."""

import os
import tempfile
from pathlib import Path

import pytest
from support.commands import SCUTTLED, begin_scuttled, clean_environ, run_scuttled
from support.notify_socket import Systemd
from support.programs import run_program
from support.unprivileged import as_user
from support.waiting import PATIENCE_S, until

STRANGER = 54321  # a user that no file knows


@pytest.fixture
def place():
    """A directory that every user may use; those of pytest belong to its own user."""
    with tempfile.TemporaryDirectory(prefix="scuttled-", dir="/tmp") as name:
        os.chmod(name, 0o777)  # noqa: S103 - its mode is not what is tested
        yield Path(name)


@pytest.fixture
def serve(place):
    """Runs `scuttled serve` and stops it once it is up. Returns its exit code and its messages.

    `line` is a shell's, in which "$@" stands for the daemon. It has a state and a socket of its
    own, unless `args` names others.
    """
    systemd = Systemd(place / "ready")
    os.chmod(systemd.path, 0o777)  # noqa: S103 - strangers write there, too

    def run(line='exec "$@"', *, args=(), prefix=()):
        own = {"--data": f"{place}/own", "--socket": f"{place}/own.sock"}
        where = [word for name, path in own.items() if name not in args for word in (name, path)]
        process = begin_scuttled(
            *("serve", "--listen", "127.0.0.1:0", *where, *args),
            env=clean_environ(place, NOTIFY_SOCKET=systemd.path),
            prefix=["sh", "-c", line, "sh", *prefix],
        )

        def is_settled():
            sent = systemd.pending()
            return process.poll() is not None or any("READY" in fields for fields in sent)

        until(is_settled, "ready, or the end")
        process.terminate()
        _, said = process.communicate(timeout=PATIENCE_S)
        systemd.pending()
        return process.returncode, said.decode()

    with systemd.sock:
        yield run


def test_a_working_directory_that_is_gone_matters_to_relative_paths_only(serve):
    line = 'mkdir "$HOME/gone"; cd "$HOME/gone"; rmdir "$HOME/gone"; exec "$@"'
    assert serve(line)[0] == 0
    code, said = serve(line, args=["--data", "mine"])
    words = "node.data: 'mine' is relative, and the working directory no longer exists"
    assert (code, words in said) == (78, True)


def test_a_client_finds_its_daemon_without_options(tmp_path):
    """Only the port is given, for the usual one may be taken on this machine."""
    (tmp_path / "run").mkdir(mode=0o700)
    for more in ({}, {"XDG_RUNTIME_DIR": f"{tmp_path}/run"}):
        environ = clean_environ(tmp_path, **more)
        with begin_scuttled("serve", "--listen", "127.0.0.1:0", env=environ) as process:
            # Until its socket is there, a client would go on to the service of this machine.
            assert any(line.startswith(b"control ") for line in process.stderr)
            run_scuttled("leave", env=environ)
            assert process.wait(PATIENCE_S) == 0


@pytest.mark.skipif(os.getuid() != 0, reason="needs root to become another user")
def test_a_user_without_a_home_needs_a_place_for_the_state(serve, place):
    stranger = as_user(STRANGER, STRANGER)
    code, log = serve('unset HOME; exec "$@"', prefix=stranger)
    assert (code, "a bug" in log) == (0, False), log

    def run(*args):
        code, out, err = run_program(*stranger, SCUTTLED, *args, env={"PATH": os.environ["PATH"]})
        return code, out + err

    code, text = run("serve", "--socket", f"{place}/c")
    assert code == 78
    assert "no state directory: HOME is not set, and this user has no home directory" in text
    assert f"scuttled --socket {place}/c serve --data DIR, or set HOME\n" in text
    for args, expected in ((["get", "k"], 69), (["config", "paths"], 0)):
        code, text = run(*args)
        assert (code, "~" in text, "/run/scuttled/control.sock" in text) == (expected, False, True)


def test_a_closed_or_full_stderr_does_not_end_the_daemon(serve):
    for line in (
        'exec "$@" 2>/dev/full',
        'exec "$@" <&- >&- 2>&-',
        # as `scuttled serve 2>&1 | head -1`
        'mkfifo "$HOME/f"; exec 4<>"$HOME/f" 5>"$HOME/f" 4<&-; exec "$@" 2>&5 5>&-',
    ):
        assert serve(line) == (0, ""), line


def test_no_state_file_gets_the_descriptor_of_a_closed_standard_stream(fleet):
    a = fleet.daemon("a", prefix=["sh", "-c", 'exec "$@" <&- >&- 2>&-', "sh"])
    assert {os.readlink(f"/proc/{a.pid}/fd/{number}") for number in range(3)} == {"/dev/null"}
    prefix = ["sh", "-c", 'exec "$@" 2>&-', "sh"]
    assert a.run("get", "k", prefix=prefix)[:2] == (1, ""), "messages are no part of the answer"


def test_the_hint_to_listen_for_others_starts_the_same_node(fleet):
    a = fleet.daemon("a")
    port = a.ask("status")["listen"].rpartition(":")[2]
    hint = a.cli("invite").stderr.decode().splitlines()[-1]
    assert hint.count("--listen") == 1
    for option in (f"--listen 0.0.0.0:{port}", f"--data {a.data}", "--name a"):
        assert option in hint
