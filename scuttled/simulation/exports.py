"""Imports the names of this package on first use: they need trio, and `paper` runs without it."""

from importlib import import_module
from typing import Any

_MODULES = {
    "Violation": "history",
    **dict.fromkeys(("ALL", "DESCRIPTIONS", "Faults"), "world"),
    **dict.fromkeys("SAFETY_S Outcome Plan Summary Trial run_many run_one".split(), "trial"),
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module 'scuttled.simulation' has no attribute {name!r}")
    return getattr(import_module(f"scuttled.simulation.{_MODULES[name]}"), name)
