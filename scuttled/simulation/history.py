"""Everything that was ever written in a run, and the invariants that each node must keep."""

from bisect import bisect_left
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from scuttled.models.map import Map
from scuttled.node.node import Node
from scuttled.protocol.link import Link
from scuttled.replica.change import CLEAR, DELETED, parse, slot_of
from scuttled.replica.scuttlebutt import Scuttlebutt
from scuttled.replica.slots import Slots
from scuttled.replica.update import Source, Update, source_text, timestamp_of
from scuttled.trust.invitations import Invitation, read_line
from scuttled.trust.trust import KEYS, Statement, Trust, read_statement, short


class Violation(AssertionError):
    """An invariant was broken."""


class Written(NamedTuple):
    """An update, its slot, and the end of its writer's log just after it."""

    update: Update
    slot: bytes
    end: int  # 0: acknowledged, or survived a kill; it must not be lost any more


class History:
    """All updates of a run, by model and source.

    Those that a kill took before any node saw them are left out.
    """

    def __init__(self) -> None:
        self.models: dict[str, dict[Source, list[Written]]] = {}
        # Returns True if any node holds the update. Set by the simulator.
        self.seen: Callable[[str, Written], bool] = lambda model, written: False
        # Deletions and updates that expire, by model and slot.
        self._graves: dict[tuple[str, bytes], list[Update]] = {}
        self._ever: dict[tuple[str, Source, int], Update] = {}  # includes what a kill took
        self._writers: dict[Source, str] = {}

    def claim(self, source: Source, name: str) -> None:
        """Record that a machine writes as `source`.

        Raises Violation if another machine did so before (I5).
        """
        if self._writers.setdefault(source, name) != name:
            raise Violation(
                f"{name} writes as {source_text(source)}, as {self._writers[source]} did before"
            )

    @property
    def count(self) -> int:
        """Number of updates that were ever written."""
        return len(self._ever)

    def find(self, model: str, source: Source, time: int) -> Update | None:
        """Return the update with that rank, or None if none was written."""
        return self._ever.get((model, source, time))

    def written(self, model: str, source: Source, time: int) -> Written | None:
        """Return the write with that rank, or None if it was lost."""
        known = self.models.get(model, {}).get(source, [])
        at = bisect_left(known, time, key=lambda written: written.update.timestamp)
        return known[at] if at < len(known) and known[at].update.timestamp == time else None

    def holds(self, model: Scuttlebutt, written: Written) -> bool:
        """Return True if the model has the update, or something that outranks it.

        This may also be a deletion that was collected since.
        """
        assert isinstance(model, Slots)
        rank = (written.update.timestamp, written.update.source)
        found = (model.lookup(written.slot), model.lookup(CLEAR))
        if any(slot is not None and (slot.timestamp, slot.source) >= rank for slot in found):
            return True
        graves = self._graves.get((model.name, written.slot), [])
        return any(
            (grave.timestamp, grave.source) >= rank
            # Rows of members that left long ago are removed by age, and do not raise the floor.
            and (model.is_system or model.floor.covers(grave.source, grave.timestamp))
            for grave in graves
        )

    def add(self, model: str, update: Update, slot: bytes, end: int) -> None:
        """Record a write. Raises Violation if it does not rank above those of its source (I1)."""
        known = self.models.setdefault(model, {}).setdefault(update.source, [])
        if not known or known[-1].update.timestamp < update.timestamp:
            known.append(Written(update, slot, end))
            self._ever[model, update.source, update.timestamp] = update
            found = parse(update.record, update.source)
            if found.kind == DELETED or found.expires_ms:
                self._graves.setdefault((model, slot), []).append(update)
            return
        at = bisect_left(known, update.timestamp, key=lambda written: written.update.timestamp)
        # An old update is read again when it expires.
        if known[at].update != update:
            raise Violation(f"{update} in {model} is not later than {known[-1].update}")

    def check_truthful(self, model: Scuttlebutt, checked: dict[Source, int]) -> None:
        """Raise Violation if the clock covers an update that the model does not hold (I3).

        `checked` holds, for each source, how many updates were checked before.
        """
        for source, time in model.clock.items():
            known = self.models.get(model.name, {}).get(source, [])
            at = checked.get(source, 0)
            while at < len(known) and known[at].update.timestamp <= time:
                if not self.holds(model, known[at]):
                    raise Violation(f"{model.name}'s clock covers {known[at]}, which is missing")
                at += 1
            checked[source] = at

    def check_known(self, model: str, record: bytes, source: Source) -> None:
        """Raise Violation if this record was never written."""
        time = timestamp_of(record)
        written = self._ever.get((model, source, time))
        if written is None or written.record != record:
            raise Violation(f"{Update.of(record, source)} in {model} was never written")

    def check_covered(self, model: Scuttlebutt, source: Source) -> None:
        """Raise Violation if the clock lacks an update that `source` wrote and has not lost.

        One case is allowed: a power cut may have taken an update that outranked the last one. The
        clock on disk may lag, and no update is left that would raise it.
        """
        known = self.models.get(model.name, {}).get(source, [])
        if known and not model.clock.covers(source, known[-1].update.timestamp):
            last = known[-1]
            assert isinstance(model, Slots)
            found = model.lookup(last.slot)
            rank = (last.update.timestamp, last.update.source)
            if found is None or (found.timestamp, found.source) <= rank:
                raise Violation(f"{model.name} lacks {last}, although its writer is in the core")

    def note_acknowledged(self, models: dict[str, Scuttlebutt], writer: str) -> None:
        """Before a kill, mark what was durable as acknowledged: it must not be lost."""
        for name, source, known in self._by(writer):
            visible = models[name].log.durable if name in models else 0
            self.models[name][source] = [
                written._replace(end=0) if written.end <= visible else written for written in known
            ]

    def forget_lost(self, models: dict[str, Scuttlebutt], writer: str, now: Source) -> None:
        """After a restart, drop updates that were lost and that no node has seen.

        Raises Violation if an update was lost that must not be (I5). Updates of an earlier life,
        whose source is not `now`, may have been removed by a RESET.
        """
        for name, source, known in self._by(writer):
            kept = []
            for written in known:
                if name in models and self._came_through(models[name], written):
                    kept.append(written._replace(end=0))
                elif self.seen(name, written):
                    if source == now:
                        raise Violation(
                            f"{written} of {name} was sent before it was saved, and then lost"
                        )
                    kept.append(written)
                elif written.end == 0 and source == now:
                    raise Violation(f"{written} of {name} was acknowledged, and then lost")
            self.models[name][source] = kept

    def _came_through(self, model: Scuttlebutt, written: Written) -> bool:
        """Return True if the update has survived a kill.

        If it was not acknowledged, an update that outranks it does not prove that, since a node
        writes rows of its own when it starts. Such a row may even have the rank of one that was
        lost, if the clock on disk is ahead.
        """
        assert isinstance(model, Slots)
        if model.lookup(written.slot) == parse(written.update.record, written.update.source):
            return True
        return written.end == 0 and self.holds(model, written)

    def _by(self, writer: str) -> list[tuple[str, Source, list[Written]]]:
        return [
            (name, source, known)
            for name, sources in self.models.items()
            for source, known in sources.items()
            if self._writers.get(source) == writer
        ]


class Witness:
    """Reads the logs of one node, and adds what the node writes to the history.

    It also checks that updates of others were really written, and that clocks are truthful.
    """

    def __init__(self, history: History, node: Node, name: str) -> None:
        self.history = history
        self.node = node
        self.name = name
        self.sources: set[Source] = {node.author.source}  # under which it has written
        self._read: dict[str, int] = {}
        self._checked: dict[str, dict[Source, int]] = {}
        self._revisions: dict[str, int] = {}
        self._resets = 0

    def look(self) -> None:
        """Read and check. Raises Violation."""
        self.read()
        self.check()

    def read(self) -> None:
        """Read what is new in the logs."""
        self.sources.add(self.node.author.source)
        self.history.claim(self.node.author.source, self.name)
        for name, model in self.node.models.items():
            for place, record, source in model.log.entries(self._read.get(name, 0)):
                if source in self.sources:
                    self.history.add(name, Update.of(record, source), slot_of(record), place + 1)
                else:
                    self.history.check_known(name, record, source)
            self._read[name] = model.log.end

    def check(self) -> None:
        """Check that the clocks that have moved are truthful (I3)."""
        resets = len(self.node.replaced.resets) + len(self.node.replaced.taken_back)
        # A clock went back, so check everything again.
        if self._resets != resets:
            self._resets = resets
            self._checked.clear()
            self._revisions.clear()
        for name, model in self.node.models.items():
            if self._revisions.get(name) != model.clock.revision:
                self._revisions[name] = model.clock.revision
                self.history.check_truthful(model, self._checked.setdefault(name, {}))


# --- who may admit or expel which key ---


@dataclass(slots=True, eq=False)
class IssuedInvitation:
    """An invitation that was issued in the run."""

    text: str
    uses: int
    until_s: float  # end of its validity, by a correct clock
    shown: dict[bytes, float] = field(default_factory=dict)  # by key: when it was last used
    said: Invitation = field(init=False)

    def __post_init__(self) -> None:
        self.said = read_line(self.text)


class Register:
    """All invitations, and all keys that any node was asked to expel."""

    def __init__(self) -> None:
        self.lines: list[IssuedInvitation] = []
        # Keys that a node was asked to expel, whether it has done so or not.
        self.tainted: set[bytes] = set()
        # By key of the expelling node: the keys whose expulsion it confirmed.
        self.expelled: dict[bytes, set[bytes]] = {}
        self.keys: dict[str, bytes] = {}  # of machines, by name
        self.pinned: set[tuple[bytes, bytes]] = set()  # (joining key, inviting key)
        # True if no fault changes clocks. Only then is it known what has expired.
        self.clocks_are_right = True
        # True if faults restore backups or copy machines, which forgets how often an invitation was
        # used.
        self.states_go_back = False

    def of(self, inviter: bytes) -> list[IssuedInvitation]:
        """Return the invitations that a key has issued."""
        return [line for line in self.lines if line.said.key == inviter]

    # --- checks of statements ---

    def check(self, statement: Statement) -> None:
        """Raise Violation if the signer was not asked to make this statement."""
        match statement.kind:
            case "expel":
                is_right = statement.key in self.tainted
            case "join":
                is_right = (statement.signer, statement.key) in self.pinned
            case "admit":
                key = statement.key
                is_right = any(
                    key in o.shown and (o.shown[key] < o.until_s or not self.clocks_are_right)
                    for o in self.of(statement.signer)
                )
        # A machine may have another key now than when it was asked.
        if self.states_go_back:
            is_right = is_right or statement.kind != "expel"
        if not is_right:
            message = f"{short(statement.signer)} signed {statement.kind} {short(statement.key)}"
            raise Violation(f"{message} without a request")

    def check_uses(self, inviter: bytes, admitted: set[bytes]) -> None:
        """Raise Violation if an invitation has admitted more keys than it has uses."""
        lines = self.of(inviter)
        for line in lines:
            only = [
                key for key in line.shown
                if key in admitted and not any(key in o.shown for o in lines if o is not line)
            ]  # fmt: skip
            if len(only) > line.uses and not self.states_go_back:
                raise Violation(f"an invitation for {line.uses} uses admitted {len(only)} keys")

    def check_wire(self, name: str, data: bytes) -> None:
        """Raise Violation if the secret of an invitation is sent to any node but its issuer."""
        key = self.keys.get(name, b"")
        for line in self.lines:
            if line.said.secret in data and line.said.key != key and not self.states_go_back:
                raise Violation(f"{name} received a secret of {short(line.said.key)}")


def members_by(own: bytes, statements: dict[str, Statement]) -> set[bytes]:
    """Return the members as seen from the key `own`.

    This repeats the rules of trust/trust in their simplest form.
    """
    known = {own}
    while True:
        more = {s.key for s in statements.values() if s.kind != "expel" and s.signer in known}
        if more <= known:
            break
        known |= more
    return known - {s.key for s in statements.values() if s.kind == "expel" and s.signer in known}


class Gatekeeper:
    """Checks the keys of one node while it runs."""

    def __init__(self, register: Register, node: Node, trust: Trust, name: str) -> None:
        self.register = register
        self.node = node
        self.trust = trust
        self.name = name
        self._own = trust.key
        self._rows: dict[str, Statement] = {}  # all statements that were ever there
        self._expelled: set[bytes] = set()  # keys that this node knew to be expelled
        # Number of updates that each link had delivered when its peer was found to be expelled.
        self._heard: dict[Link, int] = {}

    def look_at_links(self) -> None:
        """Check that no update came from a peer that is known to be expelled.

        Called whenever the node has accepted updates.
        """
        for link in self.node.links.values():
            key = link.channel.key
            if self.trust.is_expelled(key):
                before = 0 if key in self._expelled and link not in self._heard else link.updates_in
                if link.updates_in > self._heard.setdefault(link, before):
                    raise Violation(
                        f"{self.name} accepts updates of {short(key)}, which is expelled"
                    )

    def look(self) -> None:
        """Check everything. Raises Violation."""
        self.look_at_links()
        trust = self.trust
        if self._own != trust.key:
            # The node takes a new key when another live node has the same one. With the new key it
            # knows of no expulsion yet.
            self._own = trust.key
            self._expelled.clear()
            self._heard.clear()
        self._look_at_rows()
        if trust.members != members_by(self._own, self._rows):
            raise Violation(f"the members of {self.name} do not match its statements")
        if back := self._expelled & trust.members:
            raise Violation(f"{short(min(back))} was expelled, but is a member for {self.name}")
        rows = self._rows.values()
        said = {row.key for row in rows if (row.kind, row.signer) == ("expel", self._own)}
        lost = self.register.expelled.get(self._own, set()) - said
        if lost and not self.register.states_go_back:
            raise Violation(f"{self.name} expelled {short(min(lost))}, but lost the statement")
        self._expelled |= {key for key in trust.known if trust.is_expelled(key)}
        for link in self.node.links.values():
            key = link.channel.key
            if link.ended is None and trust.is_expelled(key):
                raise Violation(f"{self.name} is linked with {short(key)}, which is expelled")

    def _look_at_rows(self) -> None:
        """Check that no statement was lost, and that the new ones were asked for."""
        model = self.node.models[KEYS]
        assert isinstance(model, Map)
        rows = {}
        for slot in model.slot_names():
            row = model.lookup(slot)
            statement = read_statement(row) if row is not None else None
            if statement is None:
                raise Violation(f"{self.name} holds {slot!r:.80}, which is not a statement")
            rows[statement.slot] = statement
        if gone := sorted(self._rows.keys() - rows.keys()):
            raise Violation(f"{self.name} has lost {gone[0]}")
        new = sorted(rows.keys() - self._rows.keys())
        for slot_name in new:
            self.register.check(rows[slot_name])
        if new:
            self._rows = rows
            admitted: dict[bytes, set[bytes]] = {}
            for statement in rows.values():
                if statement.kind == "admit":
                    admitted.setdefault(statement.signer, set()).add(statement.key)
            for signer, keys in admitted.items():
                self.register.check_uses(signer, keys)
