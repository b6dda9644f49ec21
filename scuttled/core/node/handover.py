"""Hand-over: which writes only this node has when it stops, and whether a peer can take them.

A write is *unshared* unless another member is known to hold it: that member wrote it, or has
acknowledged it on a link of this run, or it was shared when an earlier run stopped. The writes of
programs, npm peers and former members count like this node's own. As for `--wait`, only members
with a disk count, unless no node has one. A member that is off may be retired, too. So it does not
count if this node has had a link to one that runs. The same holds for a member that was stopped,
compared with one that is only down. If all were stopped, the one that is furthest behind counts.

The daemon waits for the linked daemons that are most likely to keep the writes: those with a disk,
and of these the ones that do not stop, too. One without a disk is better than none, as it relays.

The result is in the node's row of `_members`, until the next stop:

    "handover": {"shared": all writes up to this timestamp were shared,
                 "count": the number of unshared writes,
                 "last": [[model, source, timestamp], ...]: the last unshared write of some models}

The row is first written before the wait, since a backlog may keep a later one from arriving. So it
may overstate. A reader compares `last` with its own clocks. If there is no such row, as after a
crash, it only knows what it had not finished receiving.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any

from scuttled.core.membership.membership import Member
from scuttled.core.node.node import Node
from scuttled.core.protocol.link import Link
from scuttled.core.replica.change import EXPIRES, KIND_AT, slot_of
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import TIMESTAMP_MAX, NodeId, Source, node_of, stamp, timestamp_of

MODELS_MAX = 16  # named in the row; those with the most unshared writes


class Handover:
    """The hand-over of one run of a node. Create it before the node has links or writers."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._members = members = node.members
        # What was loaded, below these positions, is shared up to this timestamp.
        self._loaded = {model.name: model.log.end for model in node.user_models()}
        self._shared = _number(members.handover.get("shared"))
        # The peers that `is_pending` last waited for, and by model where its search goes on.
        self._takers: set[NodeId] = set()
        self._cursors: dict[str, int] = {}

    def record(self) -> int:
        """Count the unshared writes, and put the result into the next row. Returns their number.

        A node that belongs to no cluster has nothing to share.
        """
        node = self._node
        if not (self._others() or node.catch_up.is_blank):
            self._members.handover = {}
            return 0
        holders = self._holders()
        shared = max((time for m in node.user_models() for _, time in m.clock.items()), default=0)
        found = []
        for model in node.user_models():
            count, last = 0, (Source(b""), 0)
            for _, entries in self._unshared(model, holders):
                record, source = entries[-1]
                count, last = count + len(entries), (source, timestamp_of(record))
                shared = min(shared, timestamp_of(min(entries)[0]) - 1)
            if count:
                found.append((count, [model.name, last[0].hex(), last[1]]))
        found.sort(reverse=True)
        total = sum(count for count, _ in found)
        fields = {"shared": shared, "count": total, "last": [row for _, row in found[:MODELS_MAX]]}
        self._members.handover = {name: value for name, value in fields.items() if value}
        return total

    def is_pending(self) -> bool:
        """Return whether writes are unshared, and a peer may still take them."""
        node, members = self._node, self._members
        links = self._best_links()
        # A link may break and return. Its peer is awaited until it is known to be off.
        takers = {link.peer_id for link in links} or {
            node_id for node_id in self._takers & members.known.keys() if not self._absence(node_id)
        }
        if takers != self._takers:
            self._takers, self._cursors = takers, {}
        if not takers or node.time.is_held:
            return False
        if node.durability.is_writing:
            return True
        holders = takers | {n for n in self._holders() if not self._absence(n)}
        for model in node.user_models():
            if links and all(model.name in link.exchange.stopped for link in links):
                continue
            first = next(self._unshared(model, holders, self._cursors.get(model.name, 0)), None)
            self._cursors[model.name] = model.log.end if first is None else first[0]
            if first is not None:
                return True
        return False

    def _others(self) -> list[Member]:
        return [m for m in self._members.known.values() if m.node_id != self._node.author.node_id]

    def _absence(self, node_id: NodeId) -> int:
        """Return 0 for a member that runs, 1 if it is down, and 2 if it was stopped."""
        return 2 if node_id in self._members.stopped else int(self._members.is_down(node_id))

    def _holders(self) -> set[NodeId]:
        """Return the members on which a write is safe."""
        others = self._others()
        with_disk = [member for member in others if not member.memory]
        keepers = with_disk if with_disk or self._members.stored else others
        # Of the others, this node can't tell whether they lack anything.
        met = [m for m in keepers if m.acked is not None or m.node_id in self._node.links]
        limit = min((self._absence(member.node_id) for member in met), default=2)
        holders = {member.node_id for member in keepers if self._absence(member.node_id) <= limit}
        if limit == 2:  # any one of them may be the only one that returns
            met.sort(key=lambda member: sum((member.acked or {}).values()))
            holders -= {member.node_id for member in met[1:]}
        return holders

    def _best_links(self) -> list[Link]:
        """Return the links to the daemons that are most likely to keep what they get."""
        members = self._members

        def risk(link: Link) -> tuple[bool, bool]:
            member = members.known.get(link.peer_id)  # its row may not have arrived yet
            return member is None or member.memory, link.peer_id in members.stopped

        links = [
            link
            for link in self._node.links.values()
            if link.sends and not (link.is_program or link.ended or link.peer_id in members.left)
        ]
        lowest = min(map(risk, links), default=None)
        return [link for link in links if risk(link) == lowest]

    def _unshared(
        self, model: Scuttlebutt, holders: Collection[NodeId], start: int = 0
    ) -> Iterator[tuple[int, list[tuple[bytes, Source]]]]:
        """Yield records and sources of the writes that no holder is known to have.

        They come by segments of the log, each with the position at which it begins. There may be
        millions, and the time to stop is short, so an entry costs only one comparison.
        """
        node = self._node
        if node.author.is_reader:  # no peer takes its word
            return
        clocks = []
        for node_id in holders:
            link = node.links.get(node_id)
            session = None if link is None else link.exchange.sessions.get(model.name)
            if link is not None and session is not None:
                clocks.append(session.sender.confirmed)
                if session.open and link.sends:
                    start = max(start, session.acked)
            if member := self._members.known.get(node_id):
                start = max(start, (member.acked or {}).get(model.name, 0))
        # The member that had the writes of earlier runs may be gone, if all others are linked.
        loaded = self._loaded.get(model.name, 0) if len(clocks) < len(holders) else 0

        log = model.log
        while start < log.end:
            is_loaded = start < loaded
            piece = log.piece(start, min(loaded, log.end) if is_loaded else log.end)
            lacks_from = {}
            for source in set(piece.sources):
                times = [self._shared if is_loaded else 0, *(clock[source] for clock in clocks)]
                is_theirs = node_of(source) in holders
                time = TIMESTAMP_MAX if is_theirs else min(max(times) + 1, TIMESTAMP_MAX)
                lacks_from[source] = stamp(time)
            entries = [
                (record, source)
                for record, source in zip(piece.records, piece.sources, strict=True)
                if record is not None and record >= lacks_from[source]
            ]
            if isinstance(model, Slots) and model.tombstones:
                entries = [
                    (record, source)
                    for record, source in entries
                    if not (record[KIND_AT] & EXPIRES and model.has_expired(slot_of(record)))
                ]
            if entries:
                yield start, entries
            start = piece.next


def left_behind(node: Node, member: Member) -> int:
    """Return how many writes were unshared when a member last stopped.

    Returns 0 if this node has received them since.
    """
    last: Any = member.handover.get("last", ())
    with suppress(TypeError, ValueError):  # a peer may have written anything
        for name, source, time in last:
            model = node.catalog.all.get(name)
            if model is None or not model.clock.covers(Source(bytes.fromhex(source)), time):
                return _number(member.handover.get("count"))
    return 0


def was_cut_short(node: Node, member: Member) -> bool:
    """Return whether a member went off without a hand-over, and had more than this node has."""
    if member.handover and member.node_id in node.members.stopped:
        return False
    for model in node.user_models():
        if not model.clock.covers_all(member.unreceived.get(model.name, {}).items()):
            return True
        # A restart forgets that. But updates of the member that no commit has followed remain.
        if any(node_of(source) == member.node_id for *_, source in model.log.missing(model.clock)):
            return True
    return False


def _number(value: object) -> int:
    return value if type(value) is int and 0 < value < 2**64 else 0
