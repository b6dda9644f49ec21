"""Rules for all commands that run for long. `system/test_long_commands.py` has that for signals."""

import signal

import pytest
from support.long_commands import FOLLOWERS, OTHERS, SHORT, lines
from support.virtual_children import Process, virtual_children

from scuttled.cli import declaration


def names(table):
    return {words[0] for words in lines(table, tmp="", port=0)}


def test_every_command_is_known_to_be_long_or_short():
    assert sorted([*names(FOLLOWERS), *names(OTHERS), *SHORT]) == sorted(declaration.COMMANDS)


def test_a_command_that_is_declared_to_go_on_is_not_taken_for_short():
    for name in declaration.COMMANDS:
        command = declaration.find(name)
        flags = {flag for parameter in command.parameters.values() for flag in parameter.flags}
        if flags & {"--follow", "--no-reconnect"}:
            assert name in names(FOLLOWERS)
        if command.runs_command or "until it is stopped" in command.no_batch:
            assert name not in SHORT


@pytest.mark.parametrize("words", lines(FOLLOWERS, tmp="{tmp}"), ids=" ".join)
def test_a_follower_reports_a_restart_of_its_daemon_and_goes_on(fleet, daemon, tmp_path, words):
    with virtual_children(1, lambda child: (3600, 0)):
        Process(fleet, daemon, ["on", "hold", "--orders", "--", "true"])
        fleet.time.sleep(2)
        tail = daemon.tail(*(word.format(tmp=tmp_path) for word in words))
        fleet.time.sleep(2)
        daemon.stop()
        fleet.time.sleep(5)
        daemon.start()
        fleet.time.sleep(5)
        said = tail.said()
        tail.end(signal.SIGTERM)
    assert said.count(": waiting for it to come back\n") == 1
    assert said.count("scuttled: the daemon is back\n") == 1
    assert tail.process.returncode == 143
