"""What holds for all commands, and takes a scripted daemon or none."""

import errno
import os
import sys
from unittest.mock import Mock

import pytest
from support.programs import run_program
from support.scripted_daemon import ok

from scuttled.cli.context import Invocation, with_program_path


def test_without_a_daemon_the_error_lists_the_sockets_and_a_hint(scuttled, monkeypatch, tmp_path):
    words = "scuttled: daemon not reachable: tried /nowhere/control.sock (absent)"
    assert scuttled("ls") == (69, b"", f"{words}\nhint: scuttled serve\n")
    monkeypatch.delenv("SCUTTLED_SOCKET")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    tmp_path.chmod(0o700)
    absent = Mock(side_effect=FileNotFoundError)  # also if this machine runs the service
    monkeypatch.setattr("scuttled.client.client.dial", absent)
    done = scuttled("ls")
    assert (done.code, done.out) == (69, b"")
    for path in (f"{tmp_path}/scuttled", f"{tmp_path}/.local/state/scuttled/run", "/run/scuttled"):
        assert f"{path}/control.sock" in done.err


def test_the_daemon_may_use_its_own_files_whatever_the_umask_is(scuttled, monkeypatch):
    masks = []
    monkeypatch.setattr("scuttled.system.logs.set_up_logging", lambda *_, **options: None)
    monkeypatch.setattr(
        "scuttled.daemon.daemon.serve", lambda *_, **options: masks.append(os.umask(0))
    )
    before = os.umask(0o727)
    try:
        assert scuttled("serve", "--memory").code == 0
    finally:
        os.umask(before)
    assert masks == [0o027]


@pytest.mark.parametrize(
    ("name", "value"), [("SCUTTLED_TIMEOUT", "soon"), ("SCUTTLED_OUTPUT", "xml")]
)
def test_invalid_environment_variables_are_usage_errors(daemon, scuttled, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    done = scuttled("set", "k", "v")
    assert (done.code, done.out, value in done.err) == (2, b"", True)
    assert not daemon.requests


@pytest.mark.parametrize(
    ("args", "most"),
    [("set k v --wait 1", "7d"), ("wait --synced", "7d"), ("verify", "7d"), ("join db1", "1h")],
)
def test_a_timeout_for_which_no_daemon_waits_is_rejected(daemon, scuttled, args, most):
    message = f"scuttled: timeout 8d is too long here (maximum: {most})\n"
    assert scuttled(*args.split(), "--timeout", "8d") == (2, b"", message)


def test_a_usage_error_has_the_hint_of_its_command(scuttled):
    words = "scuttled: missing argument 'KEY'\nhint: scuttled set --help\n"
    assert scuttled("set") == (2, b"", words)
    assert scuttled("model", "create").err.endswith("hint: scuttled model create --help\n")
    assert scuttled("ls", "--limit").err.endswith("hint: scuttled ls --help\n")


@pytest.mark.parametrize(
    ("command", "extra", "package"),
    [
        ("cert ca", "secure", "cryptography"),
        ("render /dev/null -", "render", "jinja2"),
        ("simulate --paper fig2", "plot", "matplotlib"),
    ],
)
def test_without_its_extra_a_command_says_how_to_install_it(tmp_path, command, extra, package):
    script = f"import sys; sys.modules[{package!r}] = None; import scuttled.__main__ as m; m.main()"
    code, out, err = run_program(sys.executable, "-c", script, *command.split(), cwd=tmp_path)
    assert (code, out, list(tmp_path.iterdir())) == (69, "", [])
    assert f"needs the extra '{extra}', which is not installed" in err
    assert f"'{package}>=" in err.partition(f"\nhint: {sys.executable} -m pip install ")[2]


def test_a_failure_of_the_system_is_no_bug(scuttled, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EROFS, "Read-only file system", "/some/file")

    monkeypatch.setattr("scuttled.__main__._invoke", refuse)
    done = scuttled("version")
    assert (done.code, done.err) == (74, "scuttled: /some/file: Read-only file system\n")


def test_a_bug_exits_with_70_and_a_lack_of_memory_with_69(daemon, scuttled, monkeypatch):
    daemon.answers["get"] = ok(kind="text", rev="no value in this answer")
    done = scuttled("get", "k")
    assert done.code == 70
    assert done.err.startswith("scuttled: a bug: KeyError: 'value'\nhint: ")
    assert "Traceback" in scuttled("-vv", "get", "k").err

    monkeypatch.setattr("scuttled.client.client.Client.connect", Mock(side_effect=MemoryError))
    done = scuttled("get", "k")
    assert done.code == 69
    assert done.err.startswith("scuttled: out of memory\nhint: ")


def test_a_missing_part_of_python_is_named(daemon, scuttled, monkeypatch):
    missing = ImportError("No module named '_ssl'", name="_ssl")
    monkeypatch.setattr("scuttled.client.client.Client.connect", Mock(side_effect=missing))
    done = scuttled("get", "k")
    assert done.code == 69
    assert "was built without a part that scuttled needs: No module named '_ssl'" in done.err


RUN = """
import sys
bare = set(sys.modules)  # some packages have Python import more at each start
from scuttled.__main__ import run
for line in sys.argv[1:]:
    run(line.split())
print("\\nloaded:", *sys.modules.keys() - bare)
"""
OF_A_GET = """
    __main__ errors version util util.length_prefixed util.printable util.variables
    cli cli.commands.get cli.declaration cli.output cli.context
    client client.client client.connection api api.limits api.protocol
"""


def loaded_by(*lines):
    """What a process has imported after these commands."""
    _, out, _ = run_program(sys.executable, "-c", RUN, *lines)
    return set(out.rpartition("loaded:")[2].split())


def test_a_simple_command_imports_nothing_heavy(daemon):
    """Each module costs some time in every `get` of a script."""
    daemon.put("k", b"v")
    loaded = loaded_by("get k")
    usual = loaded_by("get k", "set k v", "get absent")
    assert usual.isdisjoint(("click", "typing", "contextlib", "re"))
    assert "atexit" not in usual, "the process would end 3 ms later, see main()"
    found = {name for name in loaded if name.startswith("scuttled.")}
    assert found - {"scuttled.cli.commands"} == {f"scuttled.{name}" for name in OF_A_GET.split()}
    assert not loaded_by("get k", "set k v", "ls", "del k") & {
        *("click", "trio", "json", "platformdirs", "logging", "dataclasses", "pathlib", "tomllib"),
        *("sqlite3", "subprocess", "shutil", "tempfile", "asyncio", "ssl"),
    }


def test_commands_do_not_import_the_daemon_nor_daemons_unused_http(daemon):
    commands = (
        *("ls -l", "watch --for 1ms", "model info", "call size", "peers", "join unix:/nowhere"),
        *("part unix:/nowhere", "wait --up", "status", "version", "completion bash", "export"),
        *("import --tsv /dev/null", "config show", "--help"),
    )
    loaded = loaded_by(*commands)
    assert sum(name.startswith("scuttled.cli.commands.") for name in loaded) >= 12
    assert not loaded & {
        *("trio", "sqlite3", "asyncio", "scuttled.daemon.daemon", "scuttled.core.node.node"),
        *("scuttled.core.protocol.link", "scuttled.core.replica.scuttlebutt"),
    }
    script = "import sys, scuttled.daemon.daemon; print(*sys.modules)"
    code, out, err = run_program(sys.executable, "-c", script)
    assert (code, {"h11", "prometheus_client"} & set(out.split())) == (0, set()), err


def test_a_command_ends_with_its_code_even_if_nothing_can_be_written(tmp_path):
    for redirection in ("", ">/dev/full 2>/dev/full", ">&- 2>&-"):
        script = f'"$0" -m scuttled get k --socket {tmp_path}/none {redirection}'
        assert run_program("sh", "-c", script, sys.executable)[0] == 69


def test_hints_get_the_options_of_the_user_if_they_are_commands_for_a_daemon():
    settings = Invocation({})
    settings.socket = "/s"
    assert settings.with_options("scuttled ls") == "scuttled --socket /s ls"
    for hint in ("pip install scuttled", "scuttled --version", "scuttled ls --help"):
        assert settings.with_options(hint) == hint
    settings.model = "m"
    for hint, expected in {
        "scuttled verify --repair": "scuttled --socket /s -m m verify --repair",
        "scuttled del -m default --prefix ''": "scuttled --socket /s del -m default --prefix ''",
        "scuttled doctor": "scuttled --socket /s doctor",
        "scuttled -m big ls -l": "scuttled --socket /s -m big ls -l",
        "if it's gone: scuttled forget 'a; b'": "if it's gone: scuttled --socket /s forget 'a; b'",
        "scuttled invite; scuttled join LINE": "scuttled invite; scuttled --socket /s join LINE",
        "scuttled get 'a: scuttled ls'": "scuttled --socket /s -m m get 'a: scuttled ls'",
        "on db1: scuttled status": "on db1: scuttled status",
    }.items():
        assert settings.with_options(hint) == expected


def test_hints_name_the_program_as_it_was_typed_unless_it_is_in_the_path(monkeypatch, tmp_path):
    (tmp_path / "scuttled").touch(0o755)
    for typed, shown in (
        ("/opt/a b/scuttled", "'/opt/a b/scuttled' ls"),
        ("/opt/scuttled/__main__.py", f"{sys.executable} -m scuttled ls"),
        ("/opt/program", "scuttled ls"),
    ):
        monkeypatch.setattr(sys, "argv", [typed])
        monkeypatch.setenv("PATH", "/nowhere")
        assert with_program_path("scuttled ls") == shown
        assert with_program_path("systemctl start scuttled") == "systemctl start scuttled"
        monkeypatch.setenv("PATH", f"/nowhere:{tmp_path}")
        assert with_program_path("scuttled ls") == "scuttled ls"
