"""Empty names: as an option or argument they are refused, as a variable not set."""

import os
import re

import click
import pytest
from support.examples import commands

from scuttled.cli.context import Invocation
from scuttled.client.client import socket_paths
from scuttled.config.config import find_file, load
from scuttled.config.settings import SETTINGS
from scuttled.errors import UsageError

TEXT = {"default"}  # of `get`: what to give instead, and nothing is something
BLANK = ("", " ", "\t\n")
UNSET = "(unset variable?)"
EMPTY = "^empty value .* for {} " + re.escape(UNSET)
# Enough arguments, so that nothing else is missing.
ARGUMENTS = {
    **{"set": ["k", "v"], "get": ["k"], "del": ["k"], "call": ["size"], "emit": ["e"]},
    **{"create": ["m"], "drop": ["m"], "part": ["a"]},
}


def options():
    """(words of a command, option) of every option that takes text."""
    for path, command in commands():
        for param in command.get_params(click.Context(command)):
            is_text = isinstance(param, click.Option) and not (param.is_flag or param.count)
            is_setting = path == "serve" and param.name in {setting.word for setting in SETTINGS}
            if is_setting and param.name not in ("data", "socket"):
                continue
            if is_text and param.name not in TEXT and not isinstance(command, click.Group):
                yield path.split(), param.opts[-1]


def refusal(scuttled, *args):
    code, out, said = scuttled(*args)
    assert (args, code, out) == (args, 2, b"")
    return said


def test_empty_values_of_options_are_rejected(scuttled):
    found = list(options())
    assert len(found) > 100
    for at, (words, option) in enumerate(found):
        value = BLANK[at % len(BLANK)]
        said = refusal(scuttled, *words, *ARGUMENTS.get(words[-1], []), option, value)
        assert f"empty value {value!r} for {option} {UNSET}" in said
    for option in ("-m", "--socket", "--timeout"):
        assert "empty value '' for --" in refusal(scuttled, option, "", "ls")


def test_empty_arguments_are_rejected(scuttled):
    for command in (
        *("export", "import", "join", "join db1", "forget", "model info", "model drop --yes"),
        *("model create", "config check", "config init", "emit", "on", "call"),
    ):
        for value in BLANK:
            assert UNSET in refusal(scuttled, *command.split(), value)


@pytest.mark.parametrize("value", BLANK)
def test_an_empty_variable_is_ignored(value):
    names = ("MODEL", "OUTPUT", "TIMEOUT", "CONFIG")
    settings = Invocation({f"SCUTTLED_{name}": value for name in names})
    assert (settings.model, settings.output, settings.timeout_s) == ("default", "auto", None)
    assert find_file({"SCUTTLED_CONFIG": value}, None) == find_file({}, None)


def test_empty_settings_are_ignored_except_data_and_socket(scuttled, monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    default = load({}).config
    for setting in SETTINGS:
        for value in BLANK:
            if setting.field not in ("data", "socket"):
                assert load({setting.variable: value}).config == default
                assert load({}, flags={setting.word: value}).config == default
                continue
            with pytest.raises(UsageError, match=EMPTY.format(setting.variable)):
                load({setting.variable: value})
            with pytest.raises(UsageError, match=EMPTY.format(setting.flag)):
                load({}, flags={setting.word: value})
    for text in (",", ", ,", ("", "")):
        assert load({}, flags={"peers": text}).config.peers == ()
    for text in (",db1, db2,", "db1,,db2", ("db1", "", "db2")):
        assert load({}, flags={"peers": text}).config.peers == ("db1", "db2")
    with pytest.raises(UsageError, match="empty name '' of the configuration file"):
        load({}, file="")
    refusal(scuttled, "serve", "--data", "")
    assert os.listdir(tmp_path) == [], "nothing was made"
    for explicit, environ in (("", {}), (None, {"SCUTTLED_SOCKET": ""})):
        with pytest.raises(UsageError, match="empty path '' of the control socket"):
            socket_paths(explicit, environ)
