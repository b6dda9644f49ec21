"""What requests wait for: the conditions of `wait`, and other members that have a write (`--wait`).

A condition yields everything that is missing, and where, in words; it holds if it yields nothing.
"""

from collections.abc import Callable, Generator, Iterator
from math import inf
from typing import Any

from scuttled.control.member_rows import Survey
from scuttled.control.operation import (
    ALL,
    MAJORITY,
    Answer,
    Context,
    ControlOperation,
    DaemonInterface,
    Work,
    is_saved,
    not_on_disk,
)
from scuttled.errors import Refused, TimedOut
from scuttled.membership.membership import Member
from scuttled.models.map import Map
from scuttled.node.node import Node
from scuttled.node.timekeeping import CLOCK_HINT
from scuttled.protocol.link import Link
from scuttled.protocol.messages import Times
from scuttled.replica.scuttlebutt import Scuttlebutt
from scuttled.replica.update import Instant
from scuttled.units import counted, format_duration, format_names

Condition = Callable[[Instant], Iterator[str]]

# Interval between queries to members that are not linked and reported missing updates.
ASK_AGAIN_S = 0.2
VALUE_CHARS = 60  # characters shown of an unexpected value
STATE_TEXTS = {"never": "not yet reached", "connecting": "being dialled"}


# --- conditions of `wait` ---


def peers_up(node: Node, daemon: DaemonInterface, wanted: int, now: Instant) -> Iterator[str]:
    """At least `wanted` peers are linked."""
    up = len(node.links)
    if up < wanted:
        message = f"{counted(up, 'peer')} up, waited for {wanted}"
        others = format_names(list(_peers_not_up(daemon, now)))
        yield f"{message}: {others}" if others else message


def key_is(node: Node, name: str, key: str, wanted: bytes | None, now: Instant) -> Iterator[str]:
    """A key exists, with the value `wanted` unless that is None."""
    model = node.models.get(name)
    found = model.find(key, now.wall_ms) if isinstance(model, Map) else None
    if model is None:
        yield f"there is no model '{name:.80}'"
    elif not isinstance(model, Map):
        yield f"model '{name}' is a {model.data_type}, not a map"
    elif found is None:
        yield f"there is no key '{key:.200}' in model {name}"
    elif wanted not in (None, found.payload):
        seen = found.payload.decode("utf-8", "backslashreplace")
        yield f"key '{key:.200}' is '{seen:.{VALUE_CHARS}}'"


class Synced:
    """All updates that this node has now are on disk on every node that is up.

    Every configured peer is linked, and each link has all updates of both its ends on disk. Members
    that are up but not linked confirm that they have everything.
    """

    def __init__(self, node: Node, daemon: DaemonInterface) -> None:
        self.node = node
        self.daemon = daemon
        self._aim()

    def _aim(self) -> None:
        """Start with the updates that this node has now, under its current source."""
        self._source = self.node.author.source
        models = list(self.node.user_models())
        self._held = {model.name: list(model.clock.items()) for model in models}
        self._survey = Survey(self.node)
        self._asked_s = -inf
        for model in models:
            self.node.hurry(model)

    def __call__(self, now: Instant) -> Iterator[str]:
        # After a RESET, or when future timestamps were taken back.
        if self._source != self.node.author.source:
            self._aim()
        if why := self.node.time.future:
            yield why
        yield from _peers_not_up(self.daemon, now)
        for model in self.node.user_models():
            if not model.is_saved:
                yield f"model {model.name} is not yet on disk here"
        for link in self.node.links.values():
            yield from _lacking_on(link)
        yield from self._lacking_elsewhere(now)

    def _lacking_elsewhere(self, now: Instant) -> list[str]:
        """Return what is missing at members that are up but not linked. They are queried until they
        have everything."""
        members = self.node.members.known
        silent = self._survey.missing(now)
        lacking = [f"{_name(members[node_id])} has not answered" for node_id in silent]
        for node_id, answer in self._survey.inquiry.answers.items():
            if node_id in members and node_id not in self.node.links:
                lacked = [name for name, times in answer.clocks.items() if self._lacks(name, times)]
                if lacked:
                    lacking.append(f"{_name(members[node_id])} lacks updates of {lacked[0]}")
        if lacking and not silent and now.mono_s >= self._asked_s + ASK_AGAIN_S:
            self._asked_s = now.mono_s
            self._survey = Survey(self.node)
        return lacking

    def _lacks(self, model: str, times: Times | None) -> bool:
        """True if the clock `times` of a member does not cover what this node has of `model`."""
        held = self._held.get(model, [])
        return times is None or any(times.get(source, 0) < time for source, time in held)


def _name(member: Member) -> str:
    return f"{member.name or member.node_id.hex()}, which is not linked with this node,"


def _lacking_on(link: Link) -> Iterator[str]:
    """Yield what is not exchanged yet on a link, in either direction. System models are left out,
    since they change all the time."""
    assert link.peer is not None
    who = link.peer.name
    for name, why in link.exchange.stopped.items():
        yield f"model {name} is not synchronized with {who}: {why}"
    for session in link.exchange.sessions.values():
        name = session.model.name
        if session.model.is_system or session.synced or name in link.exchange.stopped:
            continue
        if session.refused:
            yield f"updates of {name} from {who} are {session.why_refused}"
        elif session.open and session.lag:
            yield f"{who} has not acknowledged {counted(session.lag, 'update')} of {name}"
        else:
            yield f"{name} is being compared with {who}"


def _peers_not_up(daemon: DaemonInterface, now: Instant) -> Iterator[str]:
    """Yield the peers that are not linked, in words. A peer that is full counts as fine: it
    receives everything through others."""
    for peer in daemon.peers(now):
        if peer["state"] not in ("up", "self", "full"):
            state = STATE_TEXTS.get(peer["state"], peer["state"])
            why = f" ({peer['reason']})" if peer["reason"] else ""
            yield f"{peer['name'] or peer['address']} is {state}{why}"


# --- write concern: how many other members have a write on disk ---
#
# A linked member confirms it by HAVE. Any other is queried for as long as a writer waits
# (membership/queries).


class WriteConcern:
    """The confirmations for one write: members that have on disk what this node's model
    contains."""

    def __init__(self, node: Node, model: Scuttlebutt, level: int | str) -> None:
        self.node = node
        self.model = model
        self.level = level
        self._aim()

    def _aim(self) -> None:
        """Wait for everything that the model contains now."""
        self.log = self.model.log
        self.position = self.log.end
        self.source = self.model.author.source
        self.inquiry = self.node.acknowledgements.want(self.model)
        self.node.hurry(self.model)

    def count(self, wall_ms: int) -> int:
        """Return the number of other members that have the write on disk."""
        if self.log is not self.model.log or self.source != self.model.author.source:
            # After a RESET, or in another life of this node, the write is at another position.
            self._aim()
        return sum(self._holds(member) for member in self.node.members.others(wall_ms))

    def _holds(self, member: Member) -> bool:
        """True if the member has the write on disk."""
        link = self.node.links.get(member.node_id)
        session = link.exchange.sessions.get(self.model.name) if link is not None else None
        if session is not None and session.open and session.acked >= self.position:
            return True
        return member.node_id in self.inquiry.answers

    def needed(self, wall_ms: int) -> int:
        """Return the number of other members that have to confirm the write."""
        members = self.node.members.count(wall_ms)
        if self.level == ALL:
            return members - 1
        return members // 2 if self.level == MAJORITY else int(self.level)

    def enough(self, wall_ms: int) -> bool:
        """True if enough members have confirmed the write. Never true while peers reject the
        updates of this node; it does not know all members then."""
        return not self.node.holds_back and self.count(wall_ms) >= self.needed(wall_ms)

    def too_late(self, wall_ms: int) -> TimedOut:
        """Return the error for a write that was not confirmed in time. It names the members that
        are missing."""
        others = list(self.node.members.others(wall_ms))
        missing = [self._why_not(member, wall_ms) for member in others if not self._holds(member)]
        who = format_names(missing) or "the others"
        why = self.node.time.trouble
        goes_on = f"{who} can't receive it yet: {why}" if why else f"{who} will receive it later"
        return TimedOut(
            f"saved here and on {len(others) - len(missing)} of {len(others)} other members "
            f"(wanted {self.needed(wall_ms)}) before the timeout; {goes_on}",
            hint=CLOCK_HINT if why else "",
        )

    def _why_not(self, member: Member, wall_ms: int) -> str:
        """Return the name of a member that has not confirmed, with the reason if it is known."""
        link = self.node.links.get(member.node_id)
        if self.node.members.is_down(member.node_id):
            since_ms = self.node.members.verdicts[member.node_id].since_ms
            why = f"down for {format_duration(round(max(wall_ms - since_ms, 0) / 1000))}"
        elif link is None:
            why = "not linked, has not answered"
        elif stopped := link.exchange.stopped.get(self.model.name):
            why = f"stopped: {stopped}"
        else:
            why = "linked, not acknowledged"
        return f"{member.name or member.node_id.hex()} ({why})"


def write_and_wait(
    operation: ControlOperation,
    context: Context,
    arguments: dict[str, Any],
    level: int | str,
    wait_ms: int,
) -> Work:
    """Carry out a write, and answer once it is on disk here and on `level` other members.

    Raises Refused, before anything is written, if the cluster has fewer members.
    """
    node, _, now = context
    others = node.members.count(now.wall_ms) - 1
    if isinstance(level, int) and level > others and not node.holds_back:
        are = "is" if others == 1 else "are"
        raise Refused(
            f"not written: wait needs {counted(level, 'other member')}, but there {are} "
            f"{counted(others, 'other member')}",
            hint="scuttled members",
        )
    before = node.author.hlc.last
    answer = operation.carry_out(context, **arguments)
    if isinstance(answer, Generator):
        answer = yield from answer
    assert isinstance(answer, Answer)
    if answer.until is None or node.author.hlc.last == before:  # nothing was written
        return answer
    concern = WriteConcern(node, answer.until[0], level)
    deadline_s = now.mono_s + wait_ms / 1000
    while not (is_saved(answer.until) and concern.enough(now.wall_ms)):
        if node.durability.is_stuck and not is_saved(answer.until):
            raise not_on_disk(node.durability.failing)
        if now.mono_s >= deadline_s:
            raise concern.too_late(now.wall_ms)
        now = yield deadline_s
    members = node.members.count(now.wall_ms)
    return Answer({**answer.ok, "held": concern.count(now.wall_ms), "members": members})
