"""Other programs of the machine: shells, Python, curl."""

import os
import shutil
import subprocess

import pytest

from support.commands import CALL_S


def require(program):
    """Skip the test if a program is missing. In CI, fail instead."""
    if shutil.which(program) is None:
        assert not os.environ.get("CI"), f"{program} is missing"
        pytest.skip(f"{program} is missing")


def run_program(*command, **how):
    """Run a program to its end. Returns its exit code, stdout and stderr, as text."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=CALL_S, **how)
    return done.returncode, done.stdout, done.stderr
