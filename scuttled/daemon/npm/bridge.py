"""Bridge at one address: the models that it shares, and what each npm peer has sent."""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from shlex import quote
from typing import NamedTuple

from scuttled.core.node.node import Node
from scuttled.core.replica.change import OPTIONS, OWN, make_change
from scuttled.core.replica.signatures import bridged_source
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.update import Source, life_of, make_source, node_of
from scuttled.daemon.npm.translation import (
    DIALECTS,
    INHERITED,
    Origin,
    Untranslatable,
    check_name,
    dialect,
    id_bytes,
)
from scuttled.errors import ConfigError, DataError, Refused, UsageError

BUCKET = "bucket"
# Peers whose last conversation is remembered.
PEERS_MAX = 1000
# Parts that the target of a bucket may name.
PARTS_MAX = 64
KEEP_DELETED = b'{"keep_deleted": true}'


class RetryLater(Untranslatable):
    """A change that cannot be accepted yet. The peer has to send it again later."""


class BridgeTarget(NamedTuple):
    """What a bridge shares: the text after `ADDR=`."""

    kind: str  # one of DIALECTS, BUCKET, or "": the type of the existing model, else a map
    name: str  # of the model; for a bucket, the prefix of its models
    parts: dict[str, str] | None  # type of each part of a bucket, if they were named

    @classmethod
    def read(cls, text: str) -> "BridgeTarget":
        """Parse `NAME`, `TYPE:NAME`, `bucket:PREFIX` or `bucket:PREFIX{PART=TYPE,...}`.

        Raises ConfigError.
        """
        kind, _, name = text.rpartition(":")
        if kind not in ("", BUCKET, *DIALECTS):
            known = ", ".join([BUCKET, *DIALECTS])
            raise ConfigError(f"{text!r}: {kind!r} is not one of {known}")
        prefix, brace, part_list = name.partition("{")
        if kind != BUCKET or not brace:
            return cls(kind, name, None)
        if not part_list.endswith("}"):
            raise ConfigError(f"{text!r}: missing closing brace: write {{PART=TYPE,...}}")
        pairs = [pair.partition("=") for pair in part_list.removesuffix("}").split(",") if pair]
        parts = {part.strip(): data_type.strip() for part, _, data_type in pairs}
        if not 1 <= len(parts) <= PARTS_MAX or len(parts) < len(pairs):
            raise ConfigError(f"{text!r}: expected 1 to {PARTS_MAX} different parts")
        for part, data_type in parts.items():
            if not part or data_type not in DIALECTS:
                known = ", ".join(DIALECTS)
                raise ConfigError(
                    f"{text!r}: invalid type {data_type!r} of part {part!r} (allowed: {known})"
                )
            try:
                check_name("part", part)
            except Untranslatable as error:
                raise ConfigError(f"{text!r}: {error}") from None
        return cls(kind, prefix, parts)


class PeerMemory(NamedTuple):
    """What this node and one npm peer had exchanged when their last conversation ended."""

    received: dict[str, int]  # by npm id: up to which time the peer need not send again
    sent_clocks: dict[str, dict[Source, int]]  # by part: the clock of our sources that was sent
    sent: dict[str, int]  # by npm id or alias: the last timestamp sent
    from_elsewhere: frozenset[str]  # ids whose updates the peer also has from elsewhere


NO_MEMORY = PeerMemory({}, {}, {}, frozenset())


class Bridge:
    """One `ADDR=MODEL` of a node.

    A change of an npm peer becomes an update of a source that only this node writes, one for each
    npm id. Our clocks therefore stay truthful, although npm has no commit: for these sources, this
    node is the authority. The change keeps its npm id and signature, and goes to other npm peers
    with them.
    """

    def __init__(self, node: Node, target: str) -> None:
        self.node = node
        self.target = target
        kind, self.name, self.declared = BridgeTarget.read(target)
        self.bucket = self.name if kind == BUCKET else None
        # By the id of an npm peer, with the starts of the logs to which the memory refers.
        self._memories: OrderedDict[str, tuple[PeerMemory, tuple[int, ...]]] = OrderedDict()
        # Parts to which an npm peer has written.
        self._used: set[str] = set()
        # For each other part, the revision of its clock that was last searched for such a write.
        self._checked_revision: dict[str, int] = {}
        if self.bucket is None:
            existing = node.catalog.all.get(self.name)
            self._open(self.name, kind or (existing.data_type if existing is not None else "map"))
        for part, data_type in (self.declared or {}).items():
            self._open(f"{self.bucket}{part}", data_type)

    def _open(self, name: str, data_type: str) -> Slots:
        """Return the model with this name, created if it does not exist.

        Raises ScuttledError if that is impossible, or if npm has no equivalent of its type.
        """
        if name.startswith("_"):
            raise Refused(f"system model '{name:.80}' is not available to npm peers")
        self.node.create(name, data_type)
        model = self.node.models[name]
        assert isinstance(model, Slots)
        dialect(model)  # raises if npm has no such type
        if model.log.live:
            self.keep_deleted(model)
        return model

    def keep_deleted(self, model: Slots) -> None:
        """Make all nodes keep the deletions of `model` permanently.

        An npm peer is not a member, so one that was away could otherwise bring back deleted keys.
        The model's real options may still be in flight from another node. So if there are none
        here, this option is written with the lowest timestamp, where it can't override them.
        """
        if not model.has_room or model.keeps_deleted or model.author.is_reader:
            return
        if model.lookup(OPTIONS) is None:
            source, life = self.source("")
            change = make_change(OPTIONS, OWN, KEEP_DELETED, 0, Origin("").to_bytes(life))
            with suppress(Refused):
                model.adopt(change, 1, source)
        if not model.keeps_deleted:  # it has other options, or was dropped
            model.set_options(model.now_ms(), keep_deleted=True)
        self.node.accepted(model)

    # --- the parts of a bucket ---

    def parts(self) -> Iterator[tuple[str, Slots]]:
        """Yield the models to share, each with its name as a part of a scuttlebucket.

        The name is "" for a model that is not in a bucket. A bucket crashes at a part that it does
        not have. So these are the parts that were named at the start or, if none were, those that
        an npm peer has used.
        """
        return ((part, model) for part, model in self._all_parts() if self._is_used(part, model))

    def withheld_parts(self) -> list[str]:
        """Return the parts that exist but are not sent, since no npm peer is known to have them."""
        return [part for part, model in self._all_parts() if not self._is_used(part, model)]

    def _all_parts(self) -> Iterator[tuple[str, Slots]]:
        """Yield all models that may be shared, with the names of their parts."""
        if self.bucket is None:
            model = self.node.model(self.name)
            assert isinstance(model, Slots)
            yield "", model
            return
        for name, candidate in tuple(self.node.models.items()):
            part = name.removeprefix(self.bucket)
            if (
                isinstance(candidate, Slots)
                and name.startswith(self.bucket)
                and candidate.data_type in DIALECTS
                and not candidate.is_system
                and part
                and part not in INHERITED
                and (self.declared is None or part in self.declared)
            ):
                yield part, candidate

    def _is_used(self, part: str, model: Slots) -> bool:
        """Return True if npm peers have the part: it was named, or one of them has written to it.

        That may have been at another node.
        """
        if self.bucket is None or self.declared is not None:
            return True
        if part not in self._used and self._checked_revision.get(part) != model.clock.revision:
            self._checked_revision[part] = model.clock.revision
            # The source of an npm id has no life.
            if any(not life_of(source) for source, _ in model.clock.items()):
                self._used.add(part)
        return part in self._used

    def part(self, name: str) -> Slots:
        """Return the model of a part. Raises Untranslatable, or RetryLater if it has no type yet.

        A change does not show the type: ["a", 1] may be a key and its value, an event, or a row.
        """
        check_name("part", name)
        if self.declared is not None and name not in self.declared:
            raise Untranslatable(f"the part {name!r:.80}, which {self.target} does not name")
        model = self.node.catalog.all.get(f"{self.bucket}{name}")
        if model is None:
            target = f"{self.target}{{{name:.80}=TYPE}}"
            wanted = quote(f"{self.bucket}{name:.80}")  # a peer has chosen the name
            words = f"--type TYPE -- {wanted}" if wanted[:1] in "-'" else f"{wanted} --type TYPE"
            command = f"scuttled model create {words}"
            raise RetryLater(
                f"the part {name!r:.80} has no type: name it as ADDR={target}, or {command}"
            )
        try:
            return self._open(model.name, model.data_type)
        except (DataError, Refused, UsageError) as error:
            raise Untranslatable(error.message) from None

    # --- sources ---

    def source(self, npm_id: str, *, expiring: bool = False) -> tuple[Source, int]:
        """Return the source for the updates of an npm id, and the life that their origin names.

        Each life of the node has its own (I5), and so has each id. If ids shared a source, a late
        update would be older than what the clock covers, and other nodes would never get it.

        Two nodes may receive the same update, one of them before it knows the model's TTL. The copy
        that expires has to win the tie. So its source is in the upper half of all sources, and the
        others are in the lower half.
        """
        writer = self.node.author.source
        while True:
            source = bridged_source(writer, id_bytes(npm_id))
            if (source >= b"\x80") == expiring:
                return source, life_of(writer)
            writer = make_source(node_of(writer), int.from_bytes(source[4:8]))

    # --- earlier conversations ---

    def remember(self, peer: str, memory: PeerMemory) -> None:
        """Record what was exchanged with a peer, so that it need not be sent again."""
        self._memories[peer] = (memory, self._log_starts())
        self._memories.move_to_end(peer)
        while len(self._memories) > PEERS_MAX:
            self._memories.popitem(last=False)

    def recall(self, peer: str) -> PeerMemory:
        """Return what was exchanged with a peer, or NO_MEMORY if a RESET has replaced a model."""
        memory, log_starts = self._memories.get(peer, (NO_MEMORY, ()))
        return memory if log_starts == self._log_starts() else NO_MEMORY

    def _log_starts(self) -> tuple[int, ...]:
        """Return where the log of each part begins, which is later after a RESET."""
        return tuple(model.log.origin for _, model in self.parts())
