"""`scuttled install` writes files, and removes exactly what it has written."""

import json
import os
import stat
import sys
from pathlib import Path

import pytest

from scuttled.cli.commands.install import install as installation
from scuttled.cli.commands.install.install import system_layout, user_layout
from scuttled.cli.commands.install.ledger import CHANGED, as_cant_create, sync_files
from scuttled.cli.commands.install.manual_pages import configuration_page
from scuttled.client import last_start
from scuttled.errors import CantCreate

STARTED = Path("/opt/scuttled/bin/scuttled")


def test_files_are_installed_where_systemd_man_and_shells_look(tmp_path, monkeypatch):
    places = {str(path) for path in installation.files(system_layout(None), STARTED)}
    assert places >= {
        "/usr/local/lib/systemd/system/scuttled.service",
        "/usr/local/lib/systemd/system/scuttled@.service",
        "/usr/local/lib/systemd/system/scuttled-dns.socket",
        "/usr/local/lib/systemd/system/scuttled-gossip.socket",
        "/usr/local/lib/sysusers.d/scuttled.conf",
        "/usr/local/share/scuttled/drop-ins/notify-reload.conf",
        "/usr/local/share/man/man1/scuttled.1",
        "/usr/local/share/man/man5/scuttled.toml.5",
        "/usr/local/share/bash-completion/completions/scuttled",
        "/etc/fish/completions/scuttled.fish",  # where fish looks without XDG_DATA_DIRS
        "/etc/scuttled/scuttled.toml",
    }
    assert system_layout(Path("/usr")).fish == Path("/usr/share/fish/vendor_completions.d")
    environ = {"HOME": str(tmp_path), "XDG_CONFIG_HOME": "/xdg", "XDG_DATA_HOME": "relative"}
    places = {str(path) for path in installation.files(user_layout(None, environ), STARTED)}
    assert places >= {
        "/xdg/systemd/user/scuttled.service",
        "/xdg/scuttled/scuttled.toml",
        "/xdg/fish/completions/scuttled.fish",
        f"{tmp_path}/.local/share/man/man1/scuttled.1",
        f"{tmp_path}/.local/share/bash-completion/completions/scuttled",
    }
    assert not any("sysusers" in place or "gossip" in place for place in places)

    top = Path("/build/usr")
    for layout in (system_layout(top), user_layout(top, {"XDG_CONFIG_HOME": "/elsewhere"})):
        paths = installation.files(layout, STARTED)
        assert all(
            path.is_relative_to(top) for path in (*paths, layout.package_data, layout.enabled)
        )
    monkeypatch.setattr(os.path, "expanduser", lambda path: path)
    with pytest.raises(CantCreate, match="HOME"):
        user_layout(None, {})


def test_the_manual_of_the_settings_has_each_under_its_section():
    template = """# All keys are optional.

[node]
# Name of this node.  --name
name = ""

# State directory.
data = "/d"
"""
    shown = r"""
.PP
All keys are optional.
.SH NODE
.TP
\fBname = ""\fR
Name of this node.
.br
\-\-name
.TP
\fBdata = "/d"\fR
State directory.
.SH FILES
"""
    assert shown in configuration_page(template)


def test_a_unit_starts_the_program_that_installed_it():
    layout = system_layout(None)
    for path, written in (
        ("/opt/scuttled/bin/scuttled", "/opt/scuttled/bin/scuttled"),
        ("/opt/50% off/scuttled", '"/opt/50%% off/scuttled"'),
        ('/opt/a"b/scuttled', r'"/opt/a\"b/scuttled"'),
        (r"/opt/a\1b/scuttled", r'"/opt/a\\1b/scuttled"'),
    ):
        texts = installation.files(layout, Path(path))
        assert f"\nExecStart={written} serve\n" in texts[layout.units / "scuttled.service"]
        instance = f"\nExecStart={written} serve --config /etc/scuttled/%i.toml\n"
        assert instance in texts[layout.units / "scuttled@.service"]
        assert not [text for text in texts.values() if "/usr/bin/scuttled" in text]


def test_a_dollar_in_the_program_is_doubled_only_where_systemd_expands_it():
    layout = system_layout(None)
    unit = installation.files(layout, Path("/opt/${x}/scuttled"))[layout.units / "scuttled.service"]
    assert "\nExecStart=/opt/${x}/scuttled serve\n" in unit
    assert " /opt/$${x}/scuttled reload " in unit


def test_units_start_the_program_that_the_user_called(monkeypatch, tmp_path):
    program = tmp_path / "bin" / "scuttled"
    program.parent.mkdir()
    program.touch(0o755)
    link = tmp_path / "scuttled"  # like that of pipx, which outlives an upgrade
    link.symlink_to(program)
    monkeypatch.setenv("PATH", str(program.parent))
    monkeypatch.chdir(tmp_path)
    for called, found in (("scuttled", program), ("bin/scuttled", program), (str(link), link)):
        monkeypatch.setattr(sys, "argv", [called])
        assert installation.called_program() == found
    monkeypatch.setattr(sys, "argv", ["/usr/bin/pytest"])
    with pytest.raises(CantCreate, match="/usr/bin/pytest"):
        installation.called_program()


def test_a_program_that_services_cannot_access_is_rejected(monkeypatch, tmp_path):
    for folder in ("/home", "/root", "/run/user", "/var/tmp"):  # noqa: S108
        with pytest.raises(CantCreate, match=rf"is in {folder}\b") as failure:
            installation.check_accessible(Path(f"{folder}/ada/.local/bin/scuttled"))
        assert (failure.value.code, "--user" in failure.value.hint) == (73, True)
    monkeypatch.setattr(installation, "HIDDEN_FROM_SERVICES", ())
    closed = tmp_path / "closed"
    closed.mkdir(0o750)
    with pytest.raises(CantCreate, match="the user of the service cannot access") as failure:
        installation.check_accessible(closed / "scuttled")
    assert "/opt/scuttled" in failure.value.hint
    monkeypatch.setattr(sys, "prefix", str(closed))  # as after an installation with umask 027
    with pytest.raises(CantCreate) as failure:
        installation.check_accessible(closed / "scuttled")
    assert failure.value.hint == f"chmod -R a+rX {closed}"


def test_the_hint_after_missing_permission_is_not_the_command_that_failed(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    for path, helps in ((Path("/etc/x"), True), (tmp_path / "x", False)):
        with pytest.raises(CantCreate) as failure, as_cant_create(path):
            raise PermissionError(13, "Permission denied")
        assert ("add --user" in failure.value.hint) is helps


def test_a_program_in_the_cache_of_a_tool_is_rejected(tmp_path):
    for environment, marked, tool in (
        ("home/.cache/uv/archive-v0/eRdH", "", "uv tool install"),  # uvx
        ("cache/archive-v0/eRdH", "cache", "uv tool install"),  # UV_CACHE_DIR
        ("home/.cache/pipx/5daa", "home/.cache/pipx", "pipx install"),  # pipx run
        ("home/.local/share/uv/tools/scuttled", "home/.local/share/uv/tools/scuttled", ""),
        ("home/.local/share/pipx/venvs/scuttled", "", ""),
        ("home/.cache/pypoetry/virtualenvs/scuttled-py3.11", "", ""),
    ):
        program = tmp_path / environment / "bin" / "scuttled"
        program.parent.mkdir(parents=True)
        if marked:
            (tmp_path / marked / "CACHEDIR.TAG").touch()
        if not tool:
            installation.check_not_cached(program)
            continue
        with pytest.raises(CantCreate, match="units fail once that is cleaned") as caught:
            installation.check_not_cached(program)
        assert caught.value.hint.startswith(f"{tool} 'scuttled[standard]")


@pytest.fixture
def install(scuttled, monkeypatch, tmp_path):
    monkeypatch.setattr(installation, "called_program", lambda: STARTED)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", f"{tmp_path}/config")
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)  # which leads to the real systemd
    return lambda *args: scuttled("install", *args)


def _tree(top):
    """Every path below a folder, with the bytes of those that are files."""
    return {path: path.read_bytes() if path.is_file() else None for path in top.rglob("*")}


@pytest.mark.parametrize("user", [[], ["--user"]], ids=["system", "user"])
def test_a_removal_restores_the_prefix(install, tmp_path, user):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc" / "motd").write_text("hello")
    before = _tree(tmp_path)
    args = [*user, "--prefix", str(tmp_path), "-j"]
    paths = []
    for state, more in (("created", []), ("kept", []), ("removed", ["--remove"])):
        rows = install(*args, *more).objects
        assert {(*row, row["state"]) for row in rows} == {("v", "state", "path", "reason", state)}
        assert all(Path(row["path"]).is_file() == (state != "removed") for row in rows)
        paths.append([row["path"] for row in rows])
    assert paths[0] == paths[1] == paths[2]
    assert _tree(tmp_path) == before
    again = install(*args, "--remove")
    assert (again.out, "nothing is installed there" in again.err) == (b"", True)


def _enable(top, *links):
    """Enable units below a prefix. Returns a function that lists what is enabled."""
    enabled = top / "etc" / "systemd" / "system"
    for link in links:
        (enabled / link).parent.mkdir(parents=True, exist_ok=True)
        (enabled / link).symlink_to("/gone")
    return lambda: {
        f"{each.name}/{name}" for each in enabled.iterdir() for name in os.listdir(each)
    }


def test_a_removal_disables_all_our_units_and_no_others(install, tmp_path):
    install("--prefix", str(tmp_path))
    foreign = {"multi-user.target.wants/scuttled-backup.service", "a.target.wants/nginx.service"}
    enabled = _enable(
        tmp_path,
        *foreign,
        "multi-user.target.wants/scuttled@b.service",
        "multi-user.target.wants/scuttled-root@web.service",
        "scuttled.service.wants/scuttled-dns.socket",
        "sockets.target.wants/scuttled@b.socket",
        "nginx.service.requires/scuttled.service",
    )
    assert install("--prefix", str(tmp_path), "--remove").code == 0
    assert enabled() == foreign


def test_an_upgrade_takes_the_sockets_of_enabled_services_out_of_their_target(install, tmp_path):
    kept = {
        "multi-user.target.wants/scuttled.service",
        "scuttled.service.wants/scuttled.socket",
        "sockets.target.wants/scuttled@on-demand.socket",
    }
    old = ["sockets.target.wants/scuttled.socket", "sockets.target.wants/scuttled-dns.socket"]
    enabled = _enable(tmp_path, *kept, *old)
    install("--prefix", str(tmp_path))
    assert enabled() == {*kept, "scuttled.service.wants/scuttled-dns.socket"}


def test_an_edited_socket_of_an_earlier_release_gets_a_warning(install, tmp_path):
    assert "warning" not in install("--prefix", str(tmp_path)).err
    (tmp_path / "lib/systemd/system/scuttled-gossip.socket").write_text("[Socket]\n")
    assert "add StopWhenUnneeded=yes" in install("--prefix", str(tmp_path)).err


@pytest.fixture
def calls(install, tmp_path, monkeypatch):
    """Replace the programs of systemd by ones that note each call, and fail if it has $FAILS."""
    (tmp_path / "bin").mkdir()
    log = tmp_path / "bin" / "calls"
    log.touch()
    for name in ("systemctl", "loginctl"):
        fails = 'case "$*" in *"${FAILS:-nothing}"*) exit 1; esac'
        (tmp_path / "bin" / name).write_text(f'#!/bin/sh\necho {name} "$*" >> {log}\n{fails}\n')
        (tmp_path / "bin" / name).chmod(0o755)
    (tmp_path / "run" / "systemd").mkdir(parents=True)
    monkeypatch.setenv("XDG_RUNTIME_DIR", f"{tmp_path}/run")
    monkeypatch.setenv("PATH", f"{tmp_path}/bin")
    monkeypatch.setattr(installation, "LINGERING", tmp_path / "linger")
    return lambda: log.read_text().splitlines()


def test_enabling_for_a_user_starts_the_service_and_turns_on_lingering(install, calls):
    assert install("--user", "--enable").code == 0
    steps = [f"systemctl --user {step}" for step in ("enable scuttled", "restart scuttled")]
    assert calls() == ["systemctl --user daemon-reload", *steps, "loginctl enable-linger"]


def test_a_service_that_does_not_start_fails_the_installation(install, calls, monkeypatch):
    monkeypatch.setenv("FAILS", "restart")
    done = install("--user", "--enable")
    assert done.code == 1
    assert done.err.endswith("hint: journalctl --user -u scuttled -n 20\n")


def test_nothing_is_removed_while_the_service_cannot_be_stopped(install, calls, monkeypatch):
    install("--user")
    monkeypatch.setenv("FAILS", "stop")
    done = install("--user", "--remove")
    assert (done.code, done.out) == (1, b"")
    assert calls() == ["systemctl --user stop scuttled.service"]


def test_a_removal_leaves_no_failed_unit(install, calls):
    install("--user")
    assert install("--user", "--remove").code == 0
    assert calls()[-1] == "systemctl --user reset-failed scuttled.service*"


def test_no_hint_starts_a_unit_that_was_removed(install, tmp_path, monkeypatch):
    socket = f"{tmp_path}/control.sock"
    monkeypatch.setenv("SCUTTLED_SOCKET", socket)
    install("--user")
    last_start.remember(socket, ["systemctl", "--user", "start", "scuttled.service"])
    install("--user", "--remove")
    assert last_start.serve_command([socket]) == "scuttled serve"


def test_systemd_is_left_alone_for_files_below_a_prefix(install, calls, tmp_path):
    args = ["--user", "--prefix", f"{tmp_path}/other"]
    assert install(*args, "--enable").code == 2
    assert [install(*args).code, install(*args, "--remove").code] == [0, 0]
    assert calls() == []


def test_a_terminal_shows_each_path_and_the_next_command(install, tmp_path, monkeypatch):
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    done = install("--user")
    assert f"created   {tmp_path}/config/systemd/user/scuttled.service\n" in done.out.decode()
    start = "systemctl --user daemon-reload && systemctl --user enable --now scuttled"
    assert done.err == f"hint: {start} && loginctl enable-linger\n"


def _put(top, **texts):
    """Install these files, and none besides. Returns what happened to each, by name."""
    files = {top / "etc" / name: text for name, text in texts.items()}
    found = sync_files(files, top / "share" / "own" / "installed.json", [top])
    return {result.path.name: result.reason or result.state for result in found}


def test_only_unchanged_files_of_ours_are_replaced_and_removed(tmp_path):
    etc = tmp_path / "etc"
    assert _put(tmp_path, a="1", b="1") == {"a": "created", "b": "created"}
    assert _put(tmp_path, a="2", b="1") == {"a": "replaced", "b": "kept"}
    assert (etc / "a").read_text() == "2"
    states = _put(tmp_path, b="1", c="1", d="1")
    assert states == {"a": "removed", "b": "kept", "c": "created", "d": "created"}
    (etc / "b").write_text("mine")
    elsewhere = (etc / "c").rename(tmp_path / "elsewhere")
    (etc / "c").symlink_to(elsewhere)
    assert _put(tmp_path, b="2", c="2", d="2") == {"b": CHANGED, "c": CHANGED, "d": "replaced"}
    assert _put(tmp_path) == {"b": CHANGED, "c": CHANGED, "d": "removed"}
    assert ((etc / "b").read_text(), elsewhere.read_text()) == ("mine", "1")
    assert sorted(os.listdir(tmp_path)) == ["elsewhere", "etc"]


def test_a_file_that_existed_before_is_never_removed(tmp_path):
    (tmp_path / "etc").mkdir()
    for text, state in (("1", "kept"), ("mine", CHANGED), ("", CHANGED)):
        (tmp_path / "etc" / "a").write_text(text)
        assert (_put(tmp_path, a="1"), _put(tmp_path)) == ({"a": state}, {})
        assert (tmp_path / "etc" / "a").read_text() == text
        assert os.listdir(tmp_path) == ["etc"]


def test_a_failed_installation_can_be_removed_or_completed(tmp_path):
    etc = tmp_path / "etc"
    etc.mkdir()
    unfinished = etc / ".b.scuttled-new"
    for is_undone in (True, False):
        unfinished.mkdir()
        with pytest.raises(CantCreate) as failure:
            _put(tmp_path, a="1", b="1")
        assert f"can't install or remove {etc}/b: " in failure.value.message
        assert (etc / "a").exists()
        unfinished.rmdir()
        if is_undone:
            unfinished.write_text("half of it, of a run that was killed")
            assert _put(tmp_path) == {"a": "removed"}
            assert (os.listdir(tmp_path), os.listdir(etc)) == (["etc"], [])
    assert _put(tmp_path, a="1", b="1") == {"a": "kept", "b": "created"}


def test_installed_files_are_readable_for_all_users(tmp_path):
    top = tmp_path / "not" / "yet"
    before = os.umask(0o077)
    try:
        _put(top, a="1")
    finally:
        os.umask(before)
    for path in (top, *top.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o755 if path.is_dir() else 0o644)
    assert _put(top) == {"a": "removed"}
    assert list(tmp_path.iterdir()) == [], "not even a folder is left"


def test_a_damaged_or_forged_ledger_removes_nothing(tmp_path):
    _put(tmp_path, a="1")
    ledger = tmp_path / "share" / "own" / "installed.json"
    good = json.loads(ledger.read_text())
    texts = ("", "{", "[]", '{"files": [], "folders": []}', '{"files": {}}')
    bad = dict.fromkeys(texts, "is damaged")
    for name in ("/etc/passwd", f"{tmp_path}/../elsewhere", "relative"):
        files = {**good["files"], name: ["0" * 64]}
        bad[json.dumps({**good, "files": files})] = "which scuttled does not install"
    for text, words in bad.items():
        ledger.write_text(text)
        with pytest.raises(CantCreate, match=words):
            _put(tmp_path)
        assert (tmp_path / "etc" / "a").exists()


def test_units_are_not_installed_for_a_program_in_a_cache(install, tmp_path, monkeypatch):
    program = tmp_path / ".cache" / "uv" / "x" / "bin" / "scuttled"
    monkeypatch.setattr(installation, "called_program", lambda: program)
    done = install("--user")
    assert (done.code, "units fail once that is cleaned" in done.err) == (73, True)
    assert list(tmp_path.iterdir()) == []
