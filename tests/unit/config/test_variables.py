"""Warnings about variables that look like settings."""

import re
from pathlib import Path

import pytest

from scuttled.config.settings import SETTINGS
from scuttled.config.variables import WARNINGS_MAX, unknown_variables

ROOT = Path(__file__).parents[3]


@pytest.mark.parametrize(
    ("name", "nearest"),
    [
        ("SCUTTLED_PEER", "PEERS"),
        ("SCUTTLED_JION", "JOIN"),
        ("SCUTTLED_INVITATION", "JOIN"),
        ("SCUTTLED_CLUSTER_PEERS", "PEERS"),
        ("SCUTTLED_LOGLEVEL", "LOG_LEVEL"),
        ("SCUTTLED_TIMOUT", "TIMEOUT"),
        ("scuttled_listen", "LISTEN"),
        ("SCUTLED_DATA", "DATA"),
    ],
)
def test_a_warning_names_the_nearest_valid_variable(name, nearest):
    expected = f"unknown variable {name} is ignored: did you mean SCUTTLED_{nearest}?"
    assert unknown_variables([name, "PATH"]) == [expected]


def test_warnings_are_printable_and_limited():
    assert unknown_variables(["SCUTTLED_\x1b"]) == ["unknown variable SCUTTLED_\\x1b is ignored"]
    assert len(unknown_variables(f"SCUTTLED_{n}" for n in range(100))) == WARNINGS_MAX


def test_no_variable_of_the_manual_the_commands_or_the_tests_gets_a_warning():
    files = [*ROOT.glob("scuttled/**/*.py"), *ROOT.glob("scuttled/docs/**/*.md")]
    files += [ROOT / "README.md", ROOT / "tests" / "README.md", *ROOT.glob("tests/support/*.py")]
    text = "".join(file.read_text("utf-8") for file in files)
    names = {*re.findall(r"\bSCUTTLED_[A-Z_]+", text), *(setting.variable for setting in SETTINGS)}
    assert unknown_variables(names) == []
