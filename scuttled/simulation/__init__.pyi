# The names that `exports` imports on first use, for static tools.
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
