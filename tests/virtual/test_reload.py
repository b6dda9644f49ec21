"""A configuration that is read again: what is applied, what is named, and what is refused."""

import signal
from unittest.mock import Mock

import pytest
from support.fleet import ONLY_CONFIGURED
from support.waiting import until

from scuttled.daemon import start_up
from scuttled.errors import ConfigError


@pytest.fixture
def file(tmp_path):
    (tmp_path / "scuttled.toml").touch()
    return tmp_path / "scuttled.toml"


@pytest.fixture
def daemon(fleet, file):
    return fleet.daemon("a", args=["--config", str(file)])


@pytest.fixture
def reload(daemon, file):
    """Replaces the file; returns the table of `scuttled reload`, or its error for code 78."""

    def reload(text, *, code=0):
        file.write_text(text)
        done = daemon.cli("reload", check=False)
        assert done.returncode == code, done.stderr
        return (done.stderr if code == 78 else done.stdout).decode()

    return reload


def test_new_peers_are_dialled_removed_ones_dropped_and_joined_ones_kept(fleet, daemon, reload):
    b, c, d = (fleet.daemon(name, args=ONLY_CONFIGURED) for name in "bcd")
    daemon.cli("join", d.address)
    only = 'gossip.links = "configured"'
    assert reload(f'cluster.peers = ["{b.address}"]\n{only}').count("\tapplied\t") == 2
    daemon.wait("--peers", "2")
    reload(f'cluster.peers = ["{c.address}"]\n{only}')
    until(lambda: daemon.peers().keys() == {"a", "c", "d"})
    daemon.wait("--peers", "2")
    assert daemon.peers()["c"]["state"] == daemon.peers()["d"]["state"] == "up"


def test_applied_settings_are_listed_and_shown_with_their_line(daemon, file, reload):
    text = '[log]\nlevel = "debug"\nformat = "json"\n'
    rows = reload(text).splitlines()
    assert rows == ['log.level\tapplied\t"info"\t"debug"', 'log.format\tapplied\t"auto"\t"json"']
    assert reload(f"\n\n{text}") == "", "only lines have moved"
    assert f'log.level\t"debug"\tfile {file}:4' in daemon.text("config", "show", "--origin")


def test_a_log_level_set_by_command_lasts_until_a_reload_or_a_restart(daemon, reload):
    shown = ("config", "show", "--origin")
    daemon.cli("logs", "--set-level", "debug")
    assert 'log.level\t"debug"\tscuttled logs --set-level' in daemon.text(*shown)
    assert reload("") == 'log.level\tapplied\t"debug"\t"info"\n'
    daemon.cli("logs", "--set-level", "debug")
    daemon.restart()
    assert 'log.level\t"info"\tdefault' in daemon.text(*shown)


def test_a_reload_sets_and_lifts_read_only(daemon, file, reload):
    assert reload('control.read_only = ["games"]\n').count("applied") == 1
    daemon.fails(77, "set", "k", "v")  # its user is not known here
    file.write_text("")
    daemon.send_signal(signal.SIGHUP)
    until(lambda: "control.read_only\t[]" in daemon.text("config", "show"))
    daemon.cli("set", "k", "v")


def test_status_shows_what_was_refused_and_what_waits_for_a_restart(daemon, file, reload):
    rows = reload('storage.sync = "full"\nnode.name = "z"\nlog.level = "warning"', code=1)
    assert rows.splitlines() == [
        'storage.sync\tneeds restart\t"normal"\t"full"',
        'log.level\tapplied\t"info"\t"warning"',
    ], "the name is set by a flag, which overrides the file"
    waiting = 'storage.sync\t"normal"\tdefault; "full" after a restart'
    assert waiting in daemon.text("config", "show", "--origin")
    table = daemon.text("status", env={"SCUTTLED_OUTPUT": "table"})
    assert 'pending restart: storage.sync "normal" -> "full"' in table

    reload("[stroage]", code=78)
    found = daemon.ask("status")["reload"]
    assert f"{file}:1: unknown section [stroage]" in found["refused"]
    assert [row["setting"] for row in found["waiting"]] == ["storage.sync"]
    reload("")
    assert daemon.ask("status")["reload"] == {"refused": "", "waiting": []}


def test_a_bad_file_changes_nothing(daemon, file, reload):
    before = daemon.text("config", "show", "--origin")
    for text, words in (
        ("cluster.pers = []", ":2: unknown key 'pers' in [cluster]: did you mean 'peers'?"),
        ('control.read_only = ["no-such-user"]', ":2: [control] read_only: there is no user"),
    ):
        assert f"{file}{words}" in reload(f'log.level = "debug"\n{text}', code=78)
    assert daemon.text("config", "show", "--origin") == before
    daemon.send_signal(signal.SIGHUP)
    daemon.wait_for_log("reload failed, nothing was changed: ")
    file.unlink()
    assert str(file) in daemon.fails(78, "reload")


def test_a_reload_changes_nothing_if_users_cannot_be_looked_up(daemon, reload, monkeypatch):
    fail = Mock(side_effect=ConfigError("the directory of users does not answer"))
    before = daemon.text("peers")
    monkeypatch.setattr(start_up, "uid_of", fail)
    reload('cluster.peers = ["127.0.0.1:1"]\ncontrol.read_only = ["games"]', code=78)
    assert daemon.text("peers") == before


def test_every_signal_is_a_reload_also_while_the_daemon_starts_and_stops(daemon, file):
    levels = ["debug", "info", "warning", "error"]
    for level in levels * 2:
        file.write_text(f'log.level = "{level}"')
        daemon.send_signal(signal.SIGHUP)
    until(lambda: '"error"' in daemon.text("config", "show"))

    daemon.args += ["--npm", "127.0.0.1:0=default"]  # which makes the start longer
    daemon.restart(wait=False)
    file.write_text('log.level = "debug"')
    daemon.send_signal(signal.SIGHUP)
    daemon.wait("--up")
    until(lambda: 'log.level\t"debug"' in daemon.text("config", "show"))

    daemon.send_signal(signal.SIGHUP)
    assert daemon.stop() == 0
