"""The part of the ledger that judges service discovery.

Each machine runs one server, as an instance of two services: SHARED, and one with the name of the
machine. Only the second shows a wrong last resort, since SHARED always has a passing instance.

A client on each machine follows `services`. Every listing that it gets has to meet these demands:

* a server that runs and can be reached is an answer, also while daemons restart;
* one that has ended, alone or with its machine, is no answer after LEAVE_S;
* one whose machine is forgotten is not listed.

The operator never takes half of the machines away within a minute. So only a machine that is *away*
(cut off, or off for long) may use a last resort, and not one that had ended long before.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from math import inf

from scuttled.api.services import Instance

SHARED = "web"
SPREAD_S = 2.0  # for a change to reach all machines
LEAVE_S = 18.0  # a stopped daemon has 15 s to return
LONG_BEFORE_S = 70.0  # a minute, and the time to find a machine down

ANSWERS = "a healthy instance stays an answer, and a dead one leaves"


@dataclass(slots=True)
class _Server:
    """Times in the life of one server. Infinite ones have not come."""

    began_s: float
    ended_s: float = inf
    forgotten_s: float = inf


class ServiceLedger:
    """The record of which servers run, and the judge of listings."""

    def __init__(self, now: Callable[[], float], forget_after_s: float) -> None:
        self._now = now
        self._forget_after_s = forget_after_s
        self._servers: dict[str, _Server] = {}  # by machine
        self._away_s: dict[str, float] = {}  # since when these machines are away

    def began(self, machine: str) -> None:
        """Record that the server of a machine has passed its first check."""
        self._servers[machine] = _Server(self._now())

    def ended(self, machine: str) -> None:
        """Record that the server of a machine has ended, or the whole machine."""
        server = self._servers[machine]
        server.ended_s = self._now()
        server.forgotten_s = self._now() + self._forget_after_s

    def forgotten(self, machine: str) -> None:
        """Record that `scuttled forget` was run."""
        self._servers[machine].forgotten_s = self._now()

    def away(self, machine: str) -> None:
        """Record that a machine can't reach the others, until `back`."""
        self._away_s[machine] = self._now()

    def back(self, machine: str) -> None:
        del self._away_s[machine]

    def judge(self, member: str, listing: Sequence[Instance]) -> Iterator[str]:
        """Yield what is wrong with the instances that a member lists now."""
        now_s = self._now()
        known_s = self._away_s.get(member, inf) - LONG_BEFORE_S
        for machine, server in self._servers.items():
            listed = [instance for instance in listing if instance.machine == machine]
            answers = {instance.name for instance in listed if instance.is_answer}
            if server.ended_s == inf:
                is_reachable = member == machine or not {member, machine} & self._away_s.keys()
                is_due = is_reachable and now_s > server.began_s + SPREAD_S
                if is_due and answers != {SHARED, machine}:
                    state = listed[0].state if listed else "not listed"
                    yield f"the healthy server of {machine} is no answer on {member}: it is {state}"
            elif answers and server.ended_s < min(now_s - LEAVE_S, known_s):
                ago = f"{now_s - server.ended_s:.0f} s ago"
                yield f"the server of {machine} ended {ago}, but is an answer on {member}"
            elif listed and server.forgotten_s < min(now_s - LEAVE_S, known_s):
                yield f"{machine} is forgotten, but {member} lists its server"
