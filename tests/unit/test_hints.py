"""The check of hints that follows every test (support/hints.py)."""

import logging

import pytest
from support import hints

from scuttled.cli import output
from scuttled.cli.commands.doctor.machine_checks import Symptom
from scuttled.core.notices import Problem
from scuttled.errors import Refused


@pytest.mark.parametrize(
    "hint",
    [
        "scuttled stauts",
        "scuttled ls --bogus",
        "scuttled model",
        "scuttled model drop",
        "scuttled logs --set-level loud",
        "scuttled forget two words",
        "scuttled status shows why",
        "scuttled status; if it is gone: scuttled forget",
        "wait until scuttled reload or a restart",
        "delete data (scuttled model list), or wait",
    ],
)
def test_an_invalid_command_is_found(hint):
    assert len(hints.faults(hint)) == 1


@pytest.mark.parametrize(
    "hint",
    [
        "scuttled set --help",
        "scuttled logs --set-level LEVEL, until a restart",
        "it can't be reached: scuttled forget 'two words; really'",
        "scuttled join db1:7960,db2 && scuttled wait --peers 2 > log",
        "scuttled on deploy -- ./missing",
        "sudo systemctl restart scuttled; journalctl -u scuttled -n 20",
        "this is scuttled 0.3.0",
    ],
)
def test_valid_commands_and_prose_pass(hint):
    assert hints.faults(hint) == []


@pytest.mark.parametrize(
    "provoke",
    [
        lambda hint: Refused("no", hint=hint),
        lambda hint: Problem("disk", "full", hint),
        lambda hint: Symptom("disk", "fail", "full", hint),
        lambda hint: output.say(f"hint: {hint}"),
        lambda hint: logging.getLogger("scuttled").warning("full (hint: %s)", hint),
        lambda hint: hints.note_output(b'{"diagnoses": [{"hint": "%b"}]}\n' % hint.encode()),
    ],
)
def test_a_test_that_provokes_an_invalid_hint_fails(provoke, request):
    assert "valid_hints" in request.fixturenames
    provoke("scuttled ls --bogus")
    with pytest.raises(AssertionError, match="--bogus"):
        hints.check()
