"""The life of a fleet on real daemons, judged by the same ledger as `simulate --scenarios`.

The seed decides what the operator does, as far as that does not depend on what the daemons show.
SCUTTLED_EARLIER may name the executables of earlier releases, separated by colons. Otherwise they
are taken from the history of the repository.
"""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest
import trio
from support.commands import SCUTTLED
from support.real_site import open_site

from scuttled.simulation.scenarios import Operator

ROOT = Path(__file__).parents[2]
RELEASES = ("619e3e36", "ba39e773", "2936c790", "89d92e9")


def live(directory, seed, scenarios, executable=lambda name: SCUTTLED):
    """Run a fleet. Raises Violation in an exception group, and prints what the operator did."""

    async def main():
        async with open_site(directory, executable) as site:
            operator = Operator(site, random.Random(seed), scenarios.split())
            try:
                await operator.run()
            finally:
                print(operator.ledger.story())

    trio.run(main)


def test_a_fleet_loses_nothing_in_its_life(tmp_path):
    live(tmp_path, 1, "newcomer retire apart snapshot database step deleting ttl")


@pytest.mark.long
@pytest.mark.parametrize(
    "incident", ["outage", "past", "future", "replacement", "diskless", "damage"]
)
def test_a_fleet_survives_an_incident(tmp_path, incident):
    live(tmp_path, 1, f"{incident} deleting watching")


# --- together with earlier releases ---


@pytest.fixture(
    scope="module", params=os.environ.get("SCUTTLED_EARLIER", ":".join(RELEASES)).split(":")
)
def earlier(request, tmp_path_factory):
    """The executable of an earlier release."""
    if request.param not in RELEASES:
        return request.param
    folder = tmp_path_factory.mktemp(request.param)
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", ROOT]
    archive = subprocess.run([*git, "archive", request.param, "scuttled"], capture_output=True)
    if archive.returncode:
        pytest.skip(f"this checkout does not have commit {request.param}")
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    # It runs with the packages of this environment, so nothing is downloaded.
    script = folder / "run"
    script.write_text(f"#!{sys.executable}\nfrom scuttled.__main__ import main\nmain()\n")
    script.chmod(0o755)
    return str(script)


# The founders of a cluster are n0 and n1, or also n2.
MIXES = {
    "newcomer": ("newcomer retire", lambda name: name not in ("n0", "n1", "n2")),
    "all but the newcomer": ("newcomer", lambda name: name in ("n0", "n1")),
    "one": ("apart deleting", lambda name: name == "n0"),
    "all but one": ("apart deleting", lambda name: name != "n0"),
}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("old", MIXES)
def test_a_fleet_with_an_earlier_release_loses_nothing(tmp_path, earlier, old, seed):
    scenarios, is_old = MIXES[old]
    live(tmp_path, seed, scenarios, lambda name: earlier if is_old(name) else SCUTTLED)
