"""The node: owns a daemon's models and links. Every accepted update passes through it (I6).

The class is synchronous and does no I/O, so the simulator runs the same code. A local write and an
update of a peer both end in `accepted`, which wakes watchers and storage. When storage has written
the update, the links are woken: nothing is sent that is not on disk (I5). Waking a reader only
notifies it, and does no work.

Each subject has its own component of the node, and callers use that component directly:
`node.members.known`, `node.durability.check_writable()`, `node.trust.expel(...)`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from math import inf
from typing import TypeVar

from scuttled.errors import DataError, Refused
from scuttled.membership.addresses import Addresses, is_remote
from scuttled.membership.cleanup import Cleanup, folded_of
from scuttled.membership.failure_detector import FailureDetector
from scuttled.membership.membership import FORGOTTEN, MEMBERS, Membership, NodeSettings
from scuttled.membership.notices import Notices
from scuttled.membership.queries import Acknowledgements, Queries
from scuttled.models.map import Map
from scuttled.models.registry import MODELS, make_model
from scuttled.node.capacity import Capacity
from scuttled.node.clock_repair import ReplacedStates, take_back
from scuttled.node.consistency import ConsistencyCheck
from scuttled.node.durability import Durability
from scuttled.node.expiry import Expiry
from scuttled.node.rollback_detection import RollbackDetection
from scuttled.node.timekeeping import Timekeeping
from scuttled.protocol.flow_control import RATES, FlowControl
from scuttled.protocol.handshake import Refusal, replacement_reason, replaces_link
from scuttled.protocol.host import Gate, Host
from scuttled.protocol.link import Link
from scuttled.protocol.messages import (
    FOLDED,
    FULL,
    LAZY,
    PROBES,
    PROTOCOL,
    QUERIES,
    TLS,
    Ask,
    Code,
    Delta,
    Hello,
    Query,
    Response,
    Tell,
    Times,
)
from scuttled.replica.checkpoint import SavedModel
from scuttled.replica.hlc import Author
from scuttled.replica.rejoin import Rejoined, rejoin
from scuttled.replica.scuttlebutt import Received, Scuttlebutt
from scuttled.replica.signatures import Keyring
from scuttled.replica.slots import Slots
from scuttled.replica.update import TICKS_PER_MS, Instant, NodeId, Source, source_text
from scuttled.subscribers import Subscribers
from scuttled.trust.invitations import Invitations
from scuttled.trust.trust import KEYS, Trust, statement_verifier
from scuttled.version import __version__

DEFAULT_MODEL = "default"
MODELS_MAX = 1024
CHECK_S = 1.0  # between checks of the members' rows, and of deletions to collect
CHECK_MIN_S = 0.9  # the shortest interval: the previous check may have been late
PRUNE_INTERVAL_MS = 60_000  # between removals of rows that were deleted long ago
SLEPT_S = 60.0  # a machine that was suspended for this long is expected to sleep again
CHECK_SOON_S = 0.25  # while answers of members are awaited

Model = TypeVar("Model", bound=Scuttlebutt)


class Node(Host[Link]):
    """One member of a cluster: its models, its links and its author."""

    def __init__(
        self,
        author: Author,
        settings: NodeSettings,
        *,
        stored: bool,
        keyring: Keyring | None = None,
        invitations: Invitations | None = None,
    ) -> None:
        """Without a `keyring`, nodes are not identified by keys, and links are not encrypted."""
        self.author = author
        self.settings = settings
        self.max_skew_ms = settings.max_skew_ms
        self.models: dict[str, Scuttlebutt] = {}
        self.links: dict[NodeId, Link] = {}  # those that are up, one for each peer
        self.flow_control: FlowControl = FlowControl()
        self.notices = Notices()
        # Readers of updates, which are woken when one was accepted.
        self.watchers = Subscribers()
        # Writers and callers that wait, which are woken when they may be able to go on: something
        # was saved or acknowledged, the disk fails, a link came or went.
        self.waiters = Subscribers()
        # Woken when `maintain` is due at once, instead of at its normal time.
        self.maintenance = Subscribers()
        # Woken when the set of accepted keys has changed.
        self.trust_changed = Subscribers()
        self.durability = Durability(
            self.models, author, self._notify_links, self.waiters, stored=stored
        )
        self.capacity = Capacity(self.models, settings.max_bytes)

        # --- members; every node has these models
        self._add(Map(DEFAULT_MODEL, author))
        rows = self._add(Map(MEMBERS, author))
        self.members = Membership(
            rows, author, settings, stored=stored, wrote=lambda: self.accepted(rows, urgent=False)
        )
        self.addresses = Addresses(settings.address, settings.listen, self._has_remote_members)
        self.queries = Queries(author, self.models, self.links, settings.incarnation, self.waiters)
        self.acknowledgements = Acknowledgements(self.queries, self.members, self.links)
        self.failure_detector = FailureDetector(self.queries, self.members, self.links)
        self.cleanup = Cleanup(self.queries, self.members)
        self.verifier = ConsistencyCheck(self.models, self.links, self.waiters)

        self.trust: Trust | None = None  # None if nodes have no keys
        if keyring is not None:
            author.verifiers = {KEYS: statement_verifier(keyring.check, author.verifier)}
            keys = self._add(Map(KEYS, author))
            self.trust = Trust(
                keys, keyring, invitations or Invitations(), self.members, self.links, self.notices,
                wrote=lambda: self.accepted(keys),
            )  # fmt: skip
        self.gate = self.trust or Gate()

        # --- clocks, and states that were lost or replaced
        self.time = Timekeeping(settings.max_skew_ms)
        self.expiry = Expiry(self._slot_models, self.members, self.accepted)
        self.replaced = ReplacedStates()
        self._rollbacks = RollbackDetection(self.models, author)
        # Describes the older node that has our id, or "" if there is none. The owner of the node
        # then takes another id and calls `change_id`.
        self.duplicate_id = ""
        # True until this state has met another node. From then on, deletions that are collected
        # have to raise the floor.
        self.alone = True
        # Number of updates refused so far because they were stamped in the future.
        self.future_count = 0
        # Number of updates refused so far because they could not be verified, by cause.
        self.unverified_counts: Counter[str] = Counter()
        # The wall clock at the last call of `maintain`, in ms.
        self.wall_ms = 0
        # When `maintain` last checked the members, and when it last removed old rows.
        self._checked_s = -inf
        self._pruned_ms = 0
        # Steady clock minus monotonic clock at the last check. It grows while the machine sleeps.
        self._asleep_s = inf

    def begin(self, saved: Iterable[SavedModel], wall_ms: int) -> None:
        """Load the models that storage has saved, and announce this node.

        Raises DataError for a model of an unknown type, and for a system model that a peer with an
        old version had created as another type.
        """
        for model in saved:
            self.alone = False  # a saved state may have met others
            if model.data_type not in MODELS:
                raise DataError(
                    f"model '{model.name}' on disk has an unknown data type: {model.data_type:.40}",
                    hint="scuttled serve --types PACKAGE.MODULE:CLASS",
                )
            loaded = self.models.get(model.name)
            if loaded is None:
                loaded = self._open(model.name, model.data_type)
            elif loaded.data_type != model.data_type:
                raise DataError(f"model '{model.name}' on disk is a {model.data_type}, not a map")
            loaded.restore(
                model.positions,
                model.records,
                model.sources,
                model.clock,
                model.floor,
                model.marks,
                model.in_database,
            )
        self._rollbacks.begin(wall_ms)
        hlc_ms = self.author.hlc.last // TICKS_PER_MS
        self.members.begin(hlc_ms, wall_ms)
        self.expiry.begin(wall_ms)
        self.wall_ms = wall_ms
        self.time.measure(hlc_ms, wall_ms)
        self._announce(wall_ms)
        if self.trust is not None:
            self.trust.begin(wall_ms)

    # --- models ---

    def _add(self, model: Model) -> Model:
        self.models[model.name] = model
        self.durability.adopt(model)
        return model

    def _open(self, name: str, data_type: str) -> Scuttlebutt:
        if len(self.models) >= MODELS_MAX:
            raise Refused(f"too many models (at most {MODELS_MAX})")
        return self._add(make_model(name, data_type, self.author))

    def model(self, name: str) -> Scuttlebutt:
        """Return an existing model. Raises Refused if there is none of that name."""
        model = self.models.get(name)
        if model is None:
            raise Refused(f"no model '{name:.80}'")
        return model

    def create(self, name: str, data_type: str) -> bool:
        """Create a model. Returns False if it exists. Raises Refused if it has another type."""
        known = self.models.get(name)
        if known is None:
            if name.startswith("_"):
                raise Refused(
                    f"invalid model name '{name:.80}': names that begin with _ are reserved"
                )
            self.accepted(self._open(name, data_type))
            return True
        if known.data_type != data_type:
            if isinstance(known, Slots) and known.cleared:
                raise Refused(
                    f"model '{name}' was dropped, and its name is reserved for a "
                    f"{known.data_type}: choose another name for a {data_type}"
                )
            raise Refused(f"model '{name}' is a {known.data_type}, not a {data_type}")
        return False

    def model_to_write(
        self, name: str, data_type: str, *, size: int = 1, frees: bool = False
    ) -> Scuttlebutt:
        """Return the model for a user's write of `size` bytes, and create it if it is new.

        A write that `frees` something is allowed where there is no room for others. Raises Refused,
        DataError, StorageError.
        """
        if name.startswith("_"):
            raise Refused(f"system model '{name:.80}' is read-only")
        self.durability.check_writable(frees=frees)
        if not frees:
            self.capacity.check(name, size)
        model = self.models.get(name)
        if model is None or model.data_type != data_type:
            self.create(name, data_type)
        return self.models[name]

    def user_models(self) -> Iterator[Scuttlebutt]:
        return (model for model in self.models.values() if not model.is_system)

    def _slot_models(self) -> Iterator[Slots]:
        return (model for model in self.models.values() if isinstance(model, Slots))

    # --- accepted updates ---

    def accepted(self, model: Scuttlebutt, *, urgent: bool = True) -> None:
        """Wake the readers of a model that has new updates.

        `urgent` is True if a writer waits until they are saved, and False for updates of peers.
        """
        self.watchers.wake()
        if model is self.members.model:
            self.members.read()
            if self.members.forgot_me:
                self.maintenance.wake()
        elif self.trust is not None and model is self.trust.model:
            if self.trust.read():
                self.trust_changed.wake()
        self.durability.accepted(model, urgent=urgent)

    def _notify_links(self, model: Scuttlebutt) -> None:
        for link in self.links.values():
            link.exchange.model_changed(model)
        self.queries.clocks_rose()
        self.waiters.wake()

    def replicate_now(self, model: Scuttlebutt) -> None:
        """Speed up the model's replication: a writer waits until other members have it on disk."""
        model.hurry()
        self.maintenance.wake()

    # --- as time passes ---

    def expire(self, wall_ms: int) -> None:
        """Remove the keys whose time is over."""
        if self.expiry.expire(wall_ms):
            self.watchers.wake()
            self.waiters.wake()

    def next_expiry_ms(self) -> int | None:
        return min(
            (due for model in self._slot_models() if (due := model.next_expiry_ms())), default=None
        )

    def maintain(self, now: Instant) -> None:
        """Do the periodic work: our row in `_members`, clocks, deletions to collect, and queries.

        `maintain_in_s` returns when it is due next.
        """
        self.wall_ms = now.wall_ms
        links = self.links.values()
        self.time.measure(self.author.hlc.last // TICKS_PER_MS, now.wall_ms)
        peers = [link for link in links if self._has_own_clock(link)]
        self.time.note_links(peers, now)
        agrees = self.time.agrees
        self.expiry.compare(now, [*map(agrees, peers)], has_witness=any(map(agrees, links)))
        self.cleanup.doubt_ms = max(self.expiry.doubt_ms, 0)
        is_ready = self.durability.is_settled and not self.duplicate_id
        if is_ready and self.time.may_take_back(peers, now):
            self._take_back(now)
        for model in self.replaced.regain_clocks():
            self.accepted(model, urgent=False)
            if len(model.floor):  # a linked peer may lie below it
                for link in links:
                    link.exchange.restart(model)
        self.notices.report_taken()
        self.queries.expire(now)
        self.acknowledgements.advance(now)
        members = self.members
        if now.mono_s - self._checked_s >= CHECK_MIN_S or members.forgot_me:
            self._checked_s = now.mono_s
            if members.forgot_me:
                self.notices.warn(FORGOTTEN)
            self._announce(now.wall_ms)
            members.forget_diskless(now.wall_ms)
            # The difference is negative if the clock was ahead.
            if abs(now.wall_ms - self._pruned_ms) >= PRUNE_INTERVAL_MS:
                self._pruned_ms = now.wall_ms
                members.remove_old(now.wall_ms - self.cleanup.doubt_ms)
            for name in members.new_namesakes():
                self.notices.warn(f"more than one member is named {name} (hint: scuttled members)")
            self.capacity.is_stale = True
        self.failure_detector.maintain(now)
        slots = [model for model in self._slot_models() if not model.is_system]
        for model in self.cleanup.maintain(slots, links, now, alone=self.alone):
            self.accepted(model, urgent=False)
        if self.queries.is_waiting:
            self.waiters.wake()  # callers may have to repeat their queries

    def maintain_in_s(self) -> float:
        """Return the seconds until `maintain` is due, unless it is woken earlier."""
        is_soon = (
            self.queries.is_waiting
            or self.failure_detector.is_in_progress
            or self.cleanup.is_in_progress
        )
        return CHECK_SOON_S if is_soon else CHECK_S

    def reconfigure(self, settings: NodeSettings) -> None:
        """Apply new settings, also to existing links."""
        self.settings = self.members.settings = settings
        self.max_skew_ms = self.time.max_skew_ms = settings.max_skew_ms
        self.addresses.advertise = settings.address
        self.capacity.max_bytes = settings.max_bytes
        for link in self.links.values():
            link.exchange.allow_skew(settings.max_skew_ms)

    # --- the wall clock ---

    @property
    def holds_back(self) -> bool:
        return self.time.ahead_ms > 0

    def check_clock(self, now: Instant, steady_s: float) -> None:
        """Check whether the wall clock was set, and adjust to it.

        Call this often, and before expired keys are removed.
        """
        asleep_s = steady_s - now.mono_s  # the monotonic clock stops while a machine sleeps
        if asleep_s - self._asleep_s >= SLEPT_S:
            self.members.slept_ms = now.wall_ms
        self._asleep_s = asleep_s
        jump_ms = self.time.detect_jump(now, steady_s)
        self.members.note_clock_jump(jump_ms)
        self.expiry.follow_clock(now.wall_ms, jump_ms, is_linked=bool(self.links))
        if not jump_ms:
            return
        # The machine may have been reset to a snapshot while it ran.
        self._rollbacks.begin(now.wall_ms)
        self._announce(now.wall_ms)  # with the trusted time, before anything is hidden

    def _has_own_clock(self, link: Link) -> bool:
        """Return False for a peer on this machine if there are others: its clock proves nothing."""
        return not (link.channel.local and self._has_remote_members())

    def note_clock(self, peer: Hello | str, now: Instant) -> None:
        if isinstance(peer, str):  # an older version, which does not send its time
            self.time.note_clock(peer, peer, inf, now.mono_s)
        elif peer.node_id != self.author.node_id:
            self.time.note_clock(peer.node_id, peer.name, peer.wall_ms - now.wall_ms, now.mono_s)

    # --- new lives: this node goes on under another source ---

    def _take_back(self, now: Instant) -> None:
        """Write updates again, in a new life, if their timestamps are too far ahead for peers."""
        limit = (now.wall_ms + self.max_skew_ms) * TICKS_PER_MS
        models = list(self.models.values())
        report, changed, discarded, given_up = take_back(
            models, self.author, now.wall_ms, limit, self.expiry.right_after
        )
        self.expiry.note_restamped(limit)
        self._rollbacks.begin(now.wall_ms)
        self.replaced.note_taken_back(changed, discarded, given_up)
        self.replaced.taken_back.append(report)
        self.durability.note_hlc_lowered()
        self.notices.warn(report.summary)
        if self.trust is not None:
            self.trust.restore(now.wall_ms)
        self.time.measure(self.author.hlc.last // TICKS_PER_MS, now.wall_ms)
        for model in changed:
            self.accepted(model)
        self._announce(now.wall_ms)
        self._close_links(f"{self.settings.name} corrected its timestamps")

    def note_lost_storage(self, life: int, wall_ms: int) -> None:
        """Continue as another life and save everything again, because storage has lost its data."""
        self.durability.forget_saved()
        self.author.begin_life(life)
        self._rollbacks.begin(wall_ms)
        self._announce(wall_ms)

    def change_id(self, node_id: NodeId, wall_ms: int) -> None:
        """Continue under another id, because a live node has this one. All links start again."""
        self.notices.warn(f"{self.duplicate_id}: continuing as {node_id.hex()}")
        self.duplicate_id = ""
        self.author.node_id = node_id
        self.author.begin_life(1)
        self._rollbacks.begin(wall_ms)
        if self.trust is not None:
            self.trust.change_key()
        self._announce(wall_ms)
        self._close_links(f"{self.settings.name} changed its id")

    def note_duplicate_id(self, node_id: NodeId, message: str) -> None:
        if node_id == self.author.node_id:  # not an id that we have given up since
            self.duplicate_id = message
            self.durability.storage.wake()
            self.maintenance.wake()

    def peer_clock(self, model: Scuttlebutt, times: Mapping[Source, int], now: Instant) -> None:
        own_source = self.author.source
        if not self._rollbacks.is_forgotten(model, times.get(own_source, 0)):
            return
        # The peer's times are not trusted beyond the allowed skew (I9).
        max_time = (now.wall_ms + self.max_skew_ms) * TICKS_PER_MS
        lowered_models = self._rollbacks.give_up(times, now.wall_ms, max_time)
        for lowered in lowered_models:
            self.accepted(lowered, urgent=False)
        self.notices.warn(
            f"a peer has newer updates of {source_text(own_source)} than this node "
            f"(state restored or lost?): continuing as {source_text(self.author.source)}"
        )
        self._announce(now.wall_ms)
        # The links stay open: a peer's message ends no other link (I8).
        for link in tuple(self.links.values()):
            for lowered in lowered_models:
                link.exchange.restart(lowered)

    # --- members ---

    def _announce(self, wall_ms: int) -> None:
        """Write this node's row of `_members` if it is no longer true."""
        self.members.announce(self.addresses.offered(), wall_ms)

    def _has_remote_members(self) -> bool:
        """Return whether parts of the cluster are on other machines, as far as this node knows."""
        members = self.members.known.values()
        return any(not link.channel.local for link in self.links.values()) or any(
            is_remote(member.address) for member in members
        )

    def stop(self, wall_ms: int) -> None:
        """Publish that this node is being shut down, so that others do not report it missing."""
        self.members.stop(wall_ms)
        self._announce(wall_ms)

    # --- requests of links; see Host ---

    def hello(self, now: Instant) -> Hello:
        settings = self.settings
        node_id = self.author.node_id
        features = (RATES, PROBES, QUERIES, FULL, LAZY, FOLDED, *((TLS,) if self.trust else ()))
        return Hello(
            *PROTOCOL, settings.cluster, node_id, settings.incarnation, settings.name,
            self.addresses.best, __version__, now.wall_ms, features, settings.began_ms,
            port=self.addresses.port,
        )  # fmt: skip

    def on_connected(self, link: Link, now: Instant) -> None:
        assert link.peer is not None
        if not link.dialled and link.peer.dialled:
            self.addresses.confirm(link.peer.dialled, link.ends.local, now.mono_s)

    def establish(self, link: Link, now: Instant) -> None:
        assert link.peer is not None
        peer = link.peer
        if self.trust is not None:
            self.trust.admit(link, now.wall_ms)
        # Of two links between the same nodes, one stays.
        other = self.links.get(peer.node_id)
        if other is not None and other.peer and other is not link and other.ended is None:
            restarted = peer.incarnation != other.peer.incarnation
            smaller = self.author.node_id < peer.node_id
            if not replaces_link(link.dialled, other.dialled, restarted=restarted, smaller=smaller):
                raise Refusal(Code.DUPLICATE, f"{peer.name} is already linked")
            other.close(*replacement_reason(other.peer, peer))
        if self._has_own_clock(link):  # its HELLO has confirmed our time
            self.expiry.move_ends(now.wall_ms)
        self.expiry.note_link()
        self.links[peer.node_id] = link
        self.alone = False
        self.members.names.setdefault(peer.node_id, peer.name)
        # If it was shut down, its new row may never arrive.
        self.members.stopped.pop(peer.node_id, None)
        self.failure_detector.on_connected(peer.node_id, now.wall_ms)
        self.waiters.wake()

    def other_links(self, link: Link) -> list[Link]:
        return [other for other in self.links.values() if other is not link and not other.ended]

    def on_link_down(self, link: Link) -> None:
        """Record that a link has ended."""
        if link.peer is not None and self.links.get(link.peer.node_id) is link:
            del self.links[link.peer.node_id]
            self.expiry.note_link()
            if link.exchange.eager and link.supports(LAZY):  # a program's link lacks LAZY
                # It may have been the only link that sent updates at once. Let all others do so
                # until it is clear again which one is the fastest.
                for other in self.links.values():
                    other.exchange.make_eager()
            if member := self.members.known.get(link.peer.node_id):
                member.acked = {name: s.acked for name, s in link.exchange.sessions.items()}
            self.failure_detector.lost(link.peer.node_id, link.ended, link.received_at.wall_ms)
        self.waiters.wake()

    def _close_links(self, message: str) -> None:
        """Close all links, because what was sent on them is no longer true.

        Peers are dialled again.
        """
        for link in tuple(self.links.values()):
            link.close(Code.AFRESH, message)

    def peers_have_all_of(self, model: str) -> bool:
        """Return whether each peer that shares a model has all of it."""
        exchanges = [link.exchange for link in self.links.values() if link.exchange.shares(model)]
        sessions = [exchange.sessions.get(model) for exchange in exchanges]
        return all(session is not None and session.lag == 0 for session in sessions)

    def models_to_share(self) -> Iterable[Scuttlebutt]:
        """Return all models: `_members` first, then by size, the smallest first."""
        return sorted(self.models.values(), key=lambda m: (m.name != MEMBERS, m.log.live))

    def model_for_peer(self, name: str, data_type: str) -> Scuttlebutt:
        model = self.models.get(name)
        if model is None:
            try:
                model = self._open(name, data_type)
            except (DataError, Refused) as error:
                code = Code.MODELS if isinstance(error, Refused) else Code.TYPE
                raise Refusal(code, error.message) from None
            self.accepted(model)
        elif model.data_type != data_type:
            raise Refusal(
                Code.TYPE,
                f"model '{name}' is a {model.data_type} on {self.settings.name}, "
                f"but a {data_type:.40} on the other node",
            )
        return model

    def cluster_size(self, model: Scuttlebutt) -> int:
        """Return the number of members whose clocks cover `model.floor`.

        They were counted when the floor last rose. When two clusters meet, each node soon knows all
        members of both, so the current number would include some that are below the floor.
        """
        return model.sharers if len(model.floor) else self.members.count(self.wall_ms)

    def folded(self, model: Scuttlebutt) -> Times:
        return folded_of(model, self.members.folds.get(model.name))

    def delta_merged(
        self, link: Link, model: Scuttlebutt, delta: Delta, received: Received
    ) -> None:
        if received.refused or received.doubted:
            assert link.peer is not None
            self.future_count += received.refused
            self.unverified_counts.update(received.doubted)
            name_of = self.members.name_of
            self.notices.rejected(
                link.peer.name, model, received, name_of, self.max_skew_ms, link.received_at
            )
        if not model.is_system:
            self.flow_control.count(model.data_type, received.end - received.start)
        # This comes before links learn of the update: peers that have it from elsewhere wait, too.
        if delta.hurry:
            self.replicate_now(model)
        if received.end > received.start or delta.commit:
            self.accepted(model, urgent=False)

    def receive_message(
        self, link: Link, message: Ask | Tell | Query | Response, now: Instant
    ) -> None:
        if isinstance(message, Ask | Tell):
            self.verifier.receive(link, message)
        else:
            self.queries.receive(link, message, now)

    def reset(self, link: Link, model: Scuttlebutt, snapshot: Scuttlebutt, now: Instant) -> None:
        """Replace a model by a peer's whole state. All sessions then start again, on new links.

        If the model was empty, nothing that was sent about it is wrong now. Then only the sessions
        of this model start again.
        """
        assert isinstance(model, Slots) and isinstance(snapshot, Slots) and link.peer  # noqa: PT018
        is_replacing = model.log.storage.replaced
        was_empty = not (len(model.clock) or len(model.floor) or model.log.live or is_replacing)
        # If the previous RESET is not on disk yet, this one is dropped and repeated later.
        if not is_replacing:
            report = Rejoined(model.name, link.peer.name, now.wall_ms)
            discarded = rejoin(model, snapshot, self.author, self.settings.rejoin, report)
            self.replaced.discarded.append(discarded)
            self.flow_control.count(model.data_type, report.taken)
            if was_empty:
                self.notices.took_over(report.peer, model.name, report.taken)
            else:
                self.replaced.resets.append(report)
                self.replaced.resets_count += 1
                note = self.notices.info if report.lost_nothing else self.notices.warn
                note(report.summary)
            if report.life:
                self._rollbacks.begin(now.wall_ms)
            if self.trust is not None and model is self.trust.model:
                self.trust.restore(now.wall_ms)  # a RESET removes no statement
            self._announce(now.wall_ms)
            self.accepted(model)
        if was_empty:
            for other in tuple(self.links.values()):
                other.exchange.restart(model)
        else:
            self._close_links(f"{self.settings.name} was reset and synchronizes again")
