"""Queries: questions that travel over all links to every node, and answers that travel back.

    asker  --QUERY-->  a  --QUERY-->  b       each node passes it on, once, to all its other links,
           <-RESPONSE- a  <-RESPONSE- b       and answers where it came from first

Nodes do not publish what they have on disk, or that they are alive: with N members, that would take
N rows for each write, each of them on N nodes. A node that needs to know sends a query. This costs
each node a few small messages, and nothing while there are no queries. There are three kinds:

* *Who has this?* A query with a `cut`: a node answers when its clocks on disk cover it.
* *How far are you?* A query with `digests`: the answer contains the clocks that differ from the
  asker's.
* *Who is there?* A query with neither. When it is repeated, it names the `missing` members, and a
  node that has a working link with one of them vouches for it.

The last kind takes no link that is quiet, where its answers would be stuck. And it takes a metered
link only to look for a member that is not known to be down. Otherwise the neighbour answers for the
node beyond that link.

An answer was true when it was given, and is valid for one life of its node: in a later one, the
node may have lost data. An answer may also be lost with a link, so an Inquiry asks again until the
nodes have answered. (serf has queries of this kind; the way back is that of a convergecast.)
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from math import inf

from scuttled.core.membership.membership import Membership
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import (
    BEATS,
    METERED,
    MISSING_MAX,
    QUERIES,
    Query,
    Reply,
    Response,
    Times,
)
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.update import NodeId
from scuttled.util.backoff import Backoff
from scuttled.util.instant import Instant
from scuttled.util.subscribers import Subscribers

# Queries that are remembered. One that arrives again after it was forgotten is answered again.
ROUTES_MAX = 1024
DEFERRED_MAX = 256  # queries that this node can't answer yet
WAIT_MS_MAX = 60_000  # the longest time for which a query may wait for an answer
CLOCK_TIMES_MAX = 2000  # entries of clocks in one answer
# Time until a node that has not answered is asked again. It doubles, up to RETRY_MAX_S.
RETRY_FIRST_S = 1.0
RETRY_MAX_S = 30.0
ROUND_S = 0.1  # between two queries for waiting writers, while answers to the last one are missing


@dataclass(slots=True)
class Route:
    """The way back to the node that asks."""

    neighbour: NodeId  # the peer that sent the query first, whichever link it has now
    query: Query
    until_s: float


class Queries:
    """The queries that one node sends, answers and passes on."""

    def __init__(
        self,
        author: Author,
        models: Mapping[str, Scuttlebutt],
        links: Mapping[NodeId, Link],
        incarnation: bytes,
        waiters: Subscribers,
        is_down: Callable[[NodeId], bool],
    ) -> None:
        """`waiters` are woken when an answer arrives."""
        self.other_round_s = -inf  # when another node last began to ask who is there
        self._author = author
        self._models = models
        self._links = links
        self._incarnation = incarnation
        self._waiters = waiters
        self._is_down = is_down
        self._count = 0
        # The open inquiries, by the numbers of their queries. Answers to others are ignored.
        self._inquiries: dict[int, Inquiry] = {}
        # Where to send the answers to each query, by the asker's incarnation and its number for the
        # query. Oldest first, at most ROUTES_MAX.
        self._routes: dict[tuple[bytes, int], Route] = {}
        # The routes of queries that can't be answered yet, at most DEFERRED_MAX.
        self._deferred: list[Route] = []

    # --- asking ---

    def ask(
        self, inquiry: "Inquiry", wait_ms: int, now: Instant, missing: tuple[NodeId, ...] = ()
    ) -> None:
        """Send a query to all nodes. Their answers are added to `inquiry`, until `forget`."""
        self._count += 1
        cut, digests = inquiry.cut, inquiry.digests
        query = Query(self._incarnation, self._count, wait_ms, cut, digests, missing)
        self._inquiries[self._count] = inquiry
        self._forward(query, self._links.values(), now)

    def forget(self, inquiry: "Inquiry") -> None:
        """Ignore further answers to an inquiry."""
        self._inquiries = {n: other for n, other in self._inquiries.items() if other is not inquiry}

    @property
    def is_waiting(self) -> bool:
        """Whether this node waits for answers."""
        return bool(self._inquiries)

    def is_already_asked(self, model: str, times: Times, now: Instant) -> bool:
        """Return whether another node is already asking which members have `times` on disk."""
        return any(
            now.mono_s <= route.until_s
            and all(route.query.cut[model].get(source, 0) >= time for source, time in times.items())
            for route in self._routes.values()
            if model in route.query.cut
        )

    def _forward(self, query: Query, links: Iterable[Link], now: Instant) -> list[NodeId]:
        """Send a query over these links. Returns the metered peers that are spared it."""
        is_roll_call = not (query.cut or query.digests)
        spared = []
        for link in links:
            if not link.supports(QUERIES) or (is_roll_call and link.is_quiet(now.mono_s)):
                continue
            if is_roll_call and is_metered_peer(link) and all(map(self._is_down, query.missing)):
                spared.append(link.peer_id)
            elif link.supports(BEATS) or link.supports(METERED):
                link.send(query)
            else:  # an earlier release ignores `missing`, or ends the link because of it
                link.send(query._replace(missing=()))
        return spared

    # --- messages from links ---

    def receive(self, link: Link, message: Query | Response, now: Instant) -> None:
        """Answer a query and pass it on, or take answers to one."""
        if isinstance(message, Query):
            self._receive_query(link, message, now)
        elif message.asker != self._incarnation:
            route = self._routes.get((message.asker, message.number))
            if route is not None and (next_hop := self._links.get(route.neighbour)):
                next_hop.respond(message)
        elif inquiry := self._inquiries.get(message.number):
            inquiry.answers.update(message.answers)
            inquiry.vouched.update(message.vouched)
            inquiry.answered.add(message.number)
            self._waiters.wake()

    def _receive_query(self, link: Link, query: Query, now: Instant) -> None:
        key = (query.asker, query.number)
        if key in self._routes or query.asker == self._incarnation:
            return
        if not (query.cut or query.digests or query.missing):
            self.other_round_s = now.mono_s
        until_s = now.mono_s + min(query.wait_ms, WAIT_MS_MAX) / 1000
        route = self._routes[key] = Route(link.peer_id, query, until_s)
        if len(self._routes) > ROUTES_MAX:
            del self._routes[next(iter(self._routes))]
        others = [other for other in self._links.values() if other is not link]
        if spared := self._forward(query, others, now):
            link.respond(Response(query.asker, query.number, dict.fromkeys(spared, Reply(0, {}))))
        if vouched := tuple(n for n in query.missing if self._is_heard(n, now)):
            link.respond(Response(query.asker, query.number, {}, vouched))
        if not self._answer(route) and len(self._deferred) < DEFERRED_MAX:
            self._deferred.append(route)

    # --- answering ---

    def _is_heard(self, node_id: NodeId, now: Instant) -> bool:
        """Return whether a node that answers queries has just sent something to this one."""
        link = self._links.get(node_id)
        if link is None or link.ended is not None or not link.supports(QUERIES):
            return False
        return now.mono_s - link.received_at.mono_s < link.patience_s

    def clocks_advanced(self) -> None:
        """Answer the deferred queries whose cut is on disk now."""
        if self._deferred:
            self._deferred = [route for route in self._deferred if not self._answer(route)]

    def expire(self, now: Instant) -> None:
        """Drop the queries whose answers are no longer awaited."""
        self._deferred = [route for route in self._deferred if now.mono_s <= route.until_s]

    def _answer(self, route: Route) -> bool:
        """Answer a query.

        Returns False if not everything that it names is on disk here, or if there is no link to the
        neighbour now.
        """
        query = route.query
        if (link := self._links.get(route.neighbour)) is None:
            return False
        for name, wanted in query.cut.items():
            model = self._models.get(name)
            if model is None or not model.durable_clock.covers_all(wanted.items()):
                return False

        # Report the clocks that differ from the asker's, or None for those that do not fit.
        clocks: dict[str, Times | None] = {}
        space_left = CLOCK_TIMES_MAX
        for name, digest in query.digests.items():
            times: Times = {}
            if (model := self._models.get(name)) is not None:
                if model.is_saved and model.clock_hash() == digest:
                    continue
                times = model.durable_clock.copy_times()
            space_left -= len(times)
            clocks[name] = times if space_left >= 0 else None

        answers = {self._author.node_id: Reply(self._author.life, clocks)}
        link.respond(Response(query.asker, query.number, answers))
        return True


def is_metered_peer(link: Link) -> bool:
    """Return whether it is the other end of a link that has a metered line."""
    return link.is_metered and link.supports(METERED)


class Inquiry:
    """A query of this node, repeated until all relevant nodes have answered. Close it after use."""

    def __init__(
        self,
        queries: Queries,
        *,
        cut: dict[str, Times] | None = None,
        digests: dict[str, bytes] | None = None,
    ) -> None:
        self.cut = cut or {}
        self.digests = digests or {}
        self.answers: dict[NodeId, Reply] = {}
        self.vouched: set[NodeId] = set()  # alive according to a neighbour: see RollCall
        self.answered: set[int] = set()  # the numbers of the queries that any node has answered
        self._queries = queries
        self._backoff = Backoff(RETRY_FIRST_S, RETRY_MAX_S)
        self._retry_s = -inf

    def close(self) -> None:
        """Stop waiting for answers. Those that have arrived can still be read."""
        self._queries.forget(self)

    def missing(self, wanted: Iterable[NodeId]) -> list[NodeId]:
        """Return the `wanted` nodes that have not answered."""
        return [node_id for node_id in wanted if node_id not in self.answers]

    def advance(self, now: Instant, wanted: Collection[NodeId]) -> list[NodeId]:
        """Return the `wanted` nodes that have not answered. Ask them again if it is time."""
        missing = self.missing(wanted)
        if missing and now.mono_s >= self._retry_s:
            wait_s = self._backoff.next_s()
            self._queries.ask(self, round(wait_s * 1000), now)
            self._retry_s = now.mono_s + wait_s
        return missing


class RollCall(Inquiry):
    """The question who is there, repeated at a fixed interval with the names of the missing."""

    def advance(self, now: Instant, wanted: Collection[NodeId]) -> list[NodeId]:
        missing = self.missing(wanted)
        if missing and now.mono_s >= self._retry_s:
            # By the first query, which names no member, other nodes know that a round begins.
            named = () if self._retry_s == -inf else tuple(missing[:MISSING_MAX])
            self._queries.ask(self, round(RETRY_FIRST_S * 1000), now, named)
            self._retry_s = now.mono_s + RETRY_FIRST_S
        return missing


class Acknowledgements:
    """Finds out which members without a link have this node's writes on disk.

    Linked peers report this by HAVE messages. Other members are queried, but only while a writer
    waits (`set --wait`). Writers that come before the next query is sent share it, so the number of
    queries does not grow with that of writers.
    """

    def __init__(self, queries: Queries, members: Membership, links: Mapping[NodeId, Link]) -> None:
        self._queries = queries
        self._members = members
        self._links = links
        # The open inquiries by round and model, and the number of writers that wait for each.
        self._inquiries: dict[tuple[int, str], Inquiry] = {}
        self._writers: Counter[Inquiry] = Counter()
        self._round = 0  # the round that collects new inquiries, and is not sent yet
        self._sent_s = -inf  # when the last round was sent

    def want(self, model: str, times: Times) -> Inquiry:
        """Return an inquiry that members answer once their clock of `model` covers `times`.

        Other writers may share it, so call `release` instead of closing it.
        """
        key = (self._round, model)
        inquiry = self._inquiries.get(key)
        if inquiry is None:
            inquiry = self._inquiries[key] = Inquiry(self._queries, cut={model: {}})
        inquiry.cut[model] |= times
        self._writers[inquiry] += 1
        return inquiry

    def release(self, inquiry: Inquiry) -> None:
        """Record that a writer has stopped waiting. The last one closes the inquiry."""
        self._writers[inquiry] -= 1
        if not self._writers[inquiry]:
            del self._writers[inquiry]
            self._inquiries = {key: i for key, i in self._inquiries.items() if i is not inquiry}
            inquiry.close()

    def advance(self, now: Instant) -> None:
        """Query members that are neither linked nor down, for as long as writers wait."""
        if not self._inquiries:
            return
        members = self._members
        others = [
            member.node_id
            for member in members.others(now.wall_ms)
            if member.node_id not in self._links and not members.is_down(member.node_id)
        ]

        # Send the next round once the previous ones are answered, or after ROUND_S.
        inquiries = self._inquiries
        sent = [inquiry for (number, _), inquiry in inquiries.items() if number < self._round]
        is_answered = not any(inquiry.missing(others) for inquiry in sent)
        if len(sent) < len(inquiries) and (is_answered or now.mono_s >= self._sent_s + ROUND_S):
            sent = list(inquiries.values())
            self._round += 1
            self._sent_s = now.mono_s
        for inquiry in sent:
            inquiry.advance(now, others)
