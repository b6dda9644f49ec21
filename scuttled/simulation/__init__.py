"""Simulated clusters: whole daemons in one process and in virtual time, driven by one seed.

    scuttled simulate --seed 7

They test what the project promises, under faults.

*Whole daemons.* Each machine runs the real daemon, unchanged: replicas, node, storage on a real
SQLite file, links, control. Everything that a daemon takes from outside (time, random numbers,
streams, threads) is passed in: see `scuttled.environment`. Its tasks run under trio with a
clock that jumps. The seed decides which of the tasks that are ready runs first. The same seed gives
the same bytes at the same times, in any process.

    world      what can go wrong; virtual time       nemesis    injects faults
    machine    a daemon, its disk and its clock      network    streams that wait, break; keys
    admission  who is invited, expelled, and when    workload   programs that write and watch
    history    all writes and invitations, and their rules
    trial      one run: safety, then liveness; or thousands of them

`tests/support/nodes` runs nodes and links without I/O. That is much faster, so it searches for rare
gaps in the rules of replication.
"""

from scuttled.simulation.history import Violation
from scuttled.simulation.trial import SAFETY_S, Outcome, Plan, Summary, Trial, run_many, run_one
from scuttled.simulation.world import ALL, DESCRIPTIONS, Faults

__all__ = [
    "ALL",
    "DESCRIPTIONS",
    "SAFETY_S",
    "Faults",
    "Outcome",
    "Plan",
    "Summary",
    "Trial",
    "Violation",
    "run_many",
    "run_one",
]
