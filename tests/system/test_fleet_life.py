"""The life of a fleet on real daemons, judged by the same ledger as `simulate --scenarios`.

The seed decides what the operator does, as far as that does not depend on what the daemons show.
"""

import random

import trio
from support.commands import SCUTTLED
from support.real_site import open_site

from scuttled.simulation.scenarios import Operator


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
    live(tmp_path, 1, "memory npm")
