"""Failure detector: finds members that are down, and publishes them as one shared row.

    a link ends and does not come back    ->  QUERY "who is there?"    ->  a row names the silent

A node that loses a link waits briefly for it to return, unless another node asks first, and then
queries every member. Members that do not answer several queries are *down*. One round finds all
failures, however many nodes died, and one row publishes them (`Membership.verdicts`). So a death
costs each node a few small messages, and an idle cluster runs one round every ten minutes.

A live node that finds itself in that row starts another round, and so does a node that links with a
member that is marked as down. A member that came back has a grace period of a minute, so a node
that is slow and not dead flaps at most once a minute. A node that missed its own timers during a
round restarts the round instead of blaming others (Lifeguard, Dadgar et al. 2018). A node without
links can't tell whether the others are gone or it is cut off. So it withdraws the verdicts that it
reached alone as soon as it links with any member.
"""

from collections.abc import Iterable, Mapping
from math import inf

from scuttled.membership.membership import Membership, Verdict
from scuttled.membership.queries import Inquiry, Queries
from scuttled.protocol.host import End
from scuttled.protocol.link import Link
from scuttled.protocol.messages import Code
from scuttled.replica.update import Instant, NodeId

ROUND_EVERY_S = 600.0  # between two rounds in a cluster, even if nothing happens
FIRST_ROUND_S = 5.0  # after the start of a node, for links to come up
# After a link was lost, wait this long for it to come back, or for another node to start a round.
WAIT_S = 0.5
# Each node adds a different part of this time, so that not all start a round at once.
SPREAD_S = 1.0
OTHER_ROUND_S = 4.0  # how long to wait for the result of another node's round
SILENT_S = 3.0  # a member that does not answer for this long is down
# After a longer pause between two calls of `maintain`, this node was stopped, or is overloaded.
STALLED_S = 1.5
GRACE_MS = 60_000  # a node that came back is not marked as down again for this long
# The peer has closed the link on purpose with one of these codes, so it is alive.
ALIVE_CODES = (
    *(Code.DUPLICATE, Code.AFRESH, Code.SELF, Code.TWIN, Code.PROBED, Code.DONE),
    Code.FULL,
)


class FailureDetector:
    """The failure detector of one node."""

    def __init__(self, queries: Queries, members: Membership, links: Mapping[NodeId, Link]) -> None:
        self._queries = queries
        self._members = members
        self._links = links
        # Spreads the rounds of different nodes over time. It differs for each start of each node,
        # so it is fair.
        self._jitter = int.from_bytes(members.settings.incarnation[:2], "big") / 2**16
        # The query of the current round, or None between two rounds.
        self._round: Inquiry | None = None
        self._began_s = 0.0
        # When `maintain` was last called, and when the next round is due.
        self._checked_s = -inf
        self._due_s = inf
        # Nodes whose links ended, with the time in ms at which they last sent something.
        self._lost: dict[NodeId, int] = {}
        # True if this node wrote the latest row while it had no links to members.
        self._was_alone = False

    # --- reasons for a round ---

    def lost(self, node_id: NodeId, end: End | None, last_contact_ms: int) -> None:
        """Record that the link to a node has ended.

        If it is a member, check soon, unless the link was closed on purpose.
        """
        if node_id in self._members.known and (end is None or end.code not in ALIVE_CODES):
            self._lost[node_id] = last_contact_ms
            self._schedule_round()

    def on_connected(self, node_id: NodeId, wall_ms: int) -> None:
        """Record a new link to a node, which may have been marked as down."""
        self._lost.pop(node_id, None)
        if node_id not in self._members.known:
            return  # a program, whose link says nothing about others
        verdicts = dict(self._members.verdicts)
        if self._was_alone:
            self._was_alone = False
            verdicts.clear()
        elif self._members.is_down(node_id):
            verdicts[node_id] = Verdict(0, wall_ms)
        if verdicts != self._members.verdicts:
            self._members.publish_verdicts(verdicts, wall_ms)
            self._schedule_round()  # other nodes may be alive, too

    def _schedule_round(self) -> None:
        if self._round is None:
            self._due_s = min(self._due_s, self._checked_s + WAIT_S + self._jitter * SPREAD_S)

    # --- what is known of a node ---

    def is_silent(self, node_id: NodeId, wall_ms: int) -> bool:
        """Return whether a node is down, or has lost its link during its grace period."""
        is_lost = node_id in self._lost and self._in_grace_period(node_id, wall_ms)
        return self._members.is_down(node_id) or is_lost

    def last_contact_ms(self, node_id: NodeId) -> int | None:
        """Return when a node last sent something, in ms.

        Returns None unless its link has ended and no round has checked it since.
        """
        return self._lost.get(node_id)

    def _in_grace_period(self, node_id: NodeId, wall_ms: int) -> bool:
        """Return whether a node that was down came back less than GRACE_MS ago.

        It is not queried then.
        """
        verdict = self._members.verdicts.get(node_id)
        if verdict is None or verdict.since_ms:
            return False
        return abs(wall_ms - verdict.found_ms) < GRACE_MS

    # --- rounds ---

    @property
    def is_in_progress(self) -> bool:
        """Whether to call `maintain` again soon."""
        return self._round is not None or self._due_s < self._checked_s + STALLED_S

    def maintain(self, now: Instant) -> None:
        """Run a round if one is due, and publish the result."""
        if self._checked_s == -inf:
            self._due_s = now.mono_s + FIRST_ROUND_S + self._jitter * SPREAD_S
        stalled = now.mono_s - self._checked_s > STALLED_S
        self._checked_s = now.mono_s
        members = self._members
        own_id = members.author.node_id
        if members.is_down(own_id):
            self._schedule_round()  # to clear that verdict
        if self._round is None and not self._is_round_due(now):
            return

        # A node that missed its own timers starts the round again instead of blaming others.
        if self._round is None or stalled:
            self._round = Inquiry(self._queries)
            self._began_s = now.mono_s
        # Members with a link are known to be alive.
        wanted = [
            node_id
            for node_id in members.known
            if node_id != own_id and node_id not in self._links
            if not self._in_grace_period(node_id, now.wall_ms)
        ]
        missing = self._round.advance(now, wanted)
        if not missing or now.mono_s - self._began_s >= SILENT_S:
            self._round = None
            self._due_s = now.mono_s + ROUND_EVERY_S * (1 + self._jitter)
            self._update_verdicts(missing, now)

    def _is_round_due(self, now: Instant) -> bool:
        """Return whether to begin a round. If not, determine when to check again."""
        if now.mono_s < self._due_s:
            return False
        other_s = self._queries.other_round_s
        if now.mono_s - other_s < OTHER_ROUND_S:  # the result of that round will be here soon
            self._due_s = other_s + OTHER_ROUND_S + self._jitter * SPREAD_S
            return False
        # Another node may have run a round meanwhile, and found everything that there was to find.
        members = self._members
        self._lost = {
            node_id: last_contact_ms
            for node_id, last_contact_ms in self._lost.items()
            if node_id in members.known and node_id not in self._links
            if not members.is_down(node_id)
        }
        is_marked_down = members.is_down(members.author.node_id)
        if self._lost or is_marked_down or now.mono_s - other_s >= ROUND_EVERY_S:
            return True
        self._due_s = other_s + ROUND_EVERY_S * (1 + self._jitter)
        return False

    def _update_verdicts(self, missing: Iterable[NodeId], now: Instant) -> None:
        """Mark members as down or alive. `missing` are those that did not answer."""
        members = self._members
        previous = members.verdicts
        verdicts: dict[NodeId, Verdict] = {}
        for node_id in missing:
            # A member that was down already keeps its verdict.
            verdict = previous.get(node_id)
            if verdict is None or not verdict.since_ms:
                verdict = Verdict(self._lost.get(node_id, now.wall_ms), now.wall_ms)
            verdicts[node_id] = verdict
        for node_id, verdict in previous.items():
            if node_id not in verdicts and node_id in members.known:
                if verdict.since_ms:  # it has answered, so its grace period begins
                    verdicts[node_id] = Verdict(0, now.wall_ms)
                elif self._in_grace_period(node_id, now.wall_ms):
                    verdicts[node_id] = verdict

        # Lost members in their grace period were not queried. Check them when it is over.
        self._lost = {
            node_id: last_contact_ms
            for node_id, last_contact_ms in self._lost.items()
            if node_id in verdicts and not verdicts[node_id].since_ms
        }
        if self._lost:
            self._due_s = now.mono_s + GRACE_MS / 1000

        if verdicts != previous:
            members.publish_verdicts(verdicts, now.wall_ms)
            self._was_alone = self._links.keys().isdisjoint(members.known)
