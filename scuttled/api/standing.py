"""The standing of a daemon in its cluster, as its clients read it from `status`. Pure.

The daemon alone judges it: see core/node/catch_up.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import Any, NamedTuple, Self

from scuttled.api.limits import BEHIND_S, REDIAL_S


class Standing(StrEnum):
    """What a node has of its cluster's state."""

    ALONE = "alone"  # it knows of no cluster
    JOINING = "joining"  # it has peers, and has never had their state
    LOST = "lost"  # it has had that state, but its database is gone
    BEHIND = "behind"  # it has that state from an earlier run
    CURRENT = "current"  # it has caught up in this run

    @property
    def has_state(self) -> bool:
        """True if the node holds its cluster's state, although that may be outdated."""
        return self in (Standing.BEHIND, Standing.CURRENT)


class Readiness(NamedTuple):
    """The verdict of a daemon on its own state."""

    standing: Standing
    is_ready: bool  # its state may be used
    missing: str  # what it waits for; "" if it is ALONE or CURRENT
    # True for an earlier release that has been alone for long. It may be its cluster's last member.
    may_be_last: bool = False

    @classmethod
    def of(cls, status: Mapping[str, Any]) -> Self:
        """Read a status. An earlier release gives no verdict, and gets the same time to link."""
        missing = status.get("catch_up", {}).get("missing", "")
        if "standing" in status:
            return cls(Standing(status["standing"]), status["ready"], missing)
        has_members = status.get("members", 1) > 1
        if "catch_up" not in status and (has_members or status.get("peers_configured")):
            if not status["peers_up"]:
                missing = "no other machine is linked"
            elif status["uptime_s"] < BEHIND_S:
                missing = "it has just started"
        if not (missing or has_members):
            return cls(Standing.ALONE, True, "", status.get("uptime_s", 0) >= REDIAL_S)
        if not missing:
            return cls(Standing.CURRENT, True, "")
        if has_members:
            return cls(Standing.BEHIND, status["uptime_s"] >= BEHIND_S, missing)
        return cls(Standing.JOINING, status["uptime_s"] >= REDIAL_S, missing)

    def objection(self, *, had_state: bool) -> str:
        """Return why the daemon's keys must not replace a copy of them, or "".

        `had_state` is True if the copy is from a daemon that held its cluster's state. Its owner
        then knows that a daemon without that state has lost it, even if the daemon does not.
        """
        if self.is_ready and (self.standing.has_state or self.may_be_last or not had_state):
            return ""
        return self.missing or "it has lost its cluster's state, and no machine has dialled it"
