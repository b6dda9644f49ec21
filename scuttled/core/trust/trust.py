"""Trust: which keys belong to nodes of this cluster, according to its members.

Each row of the model `_keys` is a statement that is signed by the key of a member:

    admit/<key>/<signer>    {"name", "at_ms", "signature"}      this key may join
    join/<key>/<signer>     the same                            I have joined by that key
    certify/<key>/<signer>/<digest>   the same      I saw a valid certificate with that key
    expel/<key>/<signer>    the same                            this key is excluded permanently

A key is *known* if a chain of statements other than `expel` leads to it from this node's own key. A
joining node makes a statement about its inviter, so every member finds all others. A key is a
*member's* if a known key has admitted it, and no known key has expelled it. A key that is known
only through certificates can make valid statements, too, but has to present a certificate on each
link. Expelling it normally expels the key of that certificate as well. Otherwise its machine could
come back as a new node.

So the set of members depends only on the statements, and not on their order: it is a two-phase set
(Shapiro et al. 2011). If two nodes expel each other during a partition, both are out when it ends.
A node that one of them had admitted stays, even if that happened on the other side of the
partition: what a member has accepted remains valid.

No statement can be revoked. A row is refused unless it is a statement of the key and the signer in
its name (I4), whichever node wrote it. So no node can overwrite or delete one. A node that was
expelled needs another key.

*Chains.* A node that was away lacks the latest statements, and all members that it knows may have
retired. So a peer with an unknown key may show the `admit` and `join` statements that lead to it
from a member. Such a chain counts for that link alone, and only while none of its signers is known
to be expelled. It is never merged, or an expelled node could admit others by it. The statements
arrive with `_keys`, after the link was screened (see screening).

An expelled node can't be told from a successor without an informed member. So a node that learns
of its expulsion stores that, and says it in its row. It shows no chain, nor do those it admits.
"""

import json
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping
from concurrent.futures import Future
from itertools import takewhile
from typing import Literal, NamedTuple, cast

from scuttled.core.membership.membership import MEMBERS, Membership, describes_member
from scuttled.core.models.map import Map
from scuttled.core.notices import Notices, Problem
from scuttled.core.protocol.handshake import Channel, Refusal, UnknownKey
from scuttled.core.protocol.host import Gate
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import CHAIN_MAX, Admission, Code, Hello, Proof
from scuttled.core.replica.change import JSON, KIND_BITS, SLOT_AT, Slot, parse
from scuttled.core.replica.signatures import KEY_BYTES, Check, Keyring, id_of_key
from scuttled.core.replica.update import TIMESTAMP_MAX, NodeId, Source, node_of
from scuttled.core.trust.invitations import ADMITTED, EXCLUDED_BY, EXPELLED, JOINED, Invitations
from scuttled.errors import Refused, ScuttledError, StorageError
from scuttled.util.instant import Instant
from scuttled.util.printable import one_line
from scuttled.util.strict_json import read_object

KEYS = "_keys"
# With this many statements, nodes make only expulsions: at most one for each known key. This limits
# the memory that they take on each node.
STATEMENTS_MAX = 20_000
STATEMENTS_MANY = 16_000  # from here on, `status` warns
NAME_CHARS_MAX = 255
SHORT_KEY_DIGITS = 16  # of a key, in messages

_STATEMENT_PREFIX = b"scuttled key 1\0"
_SIGNATURE_BYTES = 64
_DIGEST_BYTES = 32
# To prove that a certificate is its own, a node signs this prefix and the certificate's digest.
_PROOF_PREFIX = b"scuttled certificate 1\0"

KINDS = ("admit", "join", "certify", "expel")
ADMITTING_KINDS = ("admit", "join")  # they make a key a member's
READER_KINDS = ("join", "certify")  # a node that is not in `--trust` makes only these

Kind = Literal["admit", "join", "certify", "expel"]
Verify = Callable[[str, Source, bytes], str]


class Statement(NamedTuple):
    """A member's statement about a key."""

    kind: Kind
    key: bytes
    signer: bytes
    name: str  # the signer's name for the node
    at_ms: int  # by the signer's clock, for people
    signature: bytes = b""
    certificate: bytes = b""  # digest of its public key, if the statement is about one

    @property
    def slot(self) -> str:
        slot = f"{self.kind}/{self.key.hex()}/{self.signer.hex()}"
        return f"{slot}/{self.certificate.hex()}" if self.certificate else slot

    @property
    def payload(self) -> bytes:
        signature = self.signature.hex()
        return json.dumps({"name": self.name, "at_ms": self.at_ms, "signature": signature}).encode()

    @property
    def signed(self) -> bytes:
        """The bytes that the signature covers."""
        kind = self.kind.encode()
        at = self.at_ms.to_bytes(8, "big")
        name = self.name.encode()
        return _STATEMENT_PREFIX + kind + self.key + self.signer + at + self.certificate + name


def statement_of(admission: Admission) -> Statement:
    kind, key, signer, name, at_ms, signature = admission
    return Statement(cast(Kind, kind), key, signer, name.decode(errors="replace"), at_ms, signature)


def short_key(key: bytes) -> str:
    """Return the beginning of a key, for messages."""
    return key.hex()[:SHORT_KEY_DIGITS]


def read_statement(row: Slot) -> Statement | None:
    """Return the statement in a row, or None if there is none. The signature is not checked."""
    try:
        kind, key, signer, *certificate = row.slot.decode("ascii").split("/")
        fields = json.loads(row.payload)
        name = fields["name"]
        at_ms = fields["at_ms"]
        statement = Statement(
            cast(Kind, kind),
            bytes.fromhex(key),
            bytes.fromhex(signer),
            name,
            at_ms,
            bytes.fromhex(fields["signature"]),
            bytes.fromhex("/".join(certificate)),
        )
        name.encode()  # a lone surrogate can't be signed
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return None
    sizes = (len(statement.key), len(statement.signer), len(statement.signature))
    is_valid = (
        kind in KINDS
        and row.kind & KIND_BITS == JSON
        and not row.expires_ms
        and sizes == (KEY_BYTES, KEY_BYTES, _SIGNATURE_BYTES)
        and len(statement.certificate) == (_DIGEST_BYTES if kind == "certify" else 0)
        and statement.slot.encode() == row.slot  # only the form that we write
        and len(name) <= NAME_CHARS_MAX
        and type(at_ms) is int
        and 0 <= at_ms <= TIMESTAMP_MAX
    )
    return statement if is_valid else None


def statement_verifier(check: Check, next_check: Verify | None) -> Verify:
    """Return a function that checks rows of `_keys`.

    It returns why a row is invalid, or "" if it is valid. `next_check` is called last.
    """

    def verify(model: str, source: Source, record: bytes) -> str:
        is_complete = len(record) > SLOT_AT
        statement = read_statement(parse(record, source)) if is_complete else None
        if statement is None:
            return "that are not statements about keys"
        if not check(statement.signer, statement.signature, statement.signed):
            return "with a bad signature of a statement"
        return next_check(model, source, record) if next_check is not None else ""

    return verify


def is_row_of_reader(model: str, source: Source, record: bytes) -> bool:
    """Return whether a node needs this update to be a member, even if it is not in `--trust`."""
    row = parse(record, source)
    if model == MEMBERS and (row.slot == node_of(source).hex().encode() or describes_member(row)):
        return "services" not in read_object(row.payload)
    return model == KEYS and row.slot.partition(b"/")[0].decode("latin-1") in READER_KINDS


class Trust(Gate):
    """Access control of one node that has a key.

    `invitations` saves each key to disk before its node is admitted, joined or expelled. So `begin`
    can repeat statements that a crash may have lost.
    """

    def __init__(
        self,
        model: Map,
        keyring: Keyring,
        invitations: Invitations,
        members: Membership,
        links: Mapping[NodeId, Link],
        notices: Notices,
        wrote: Callable[[], None],
    ) -> None:
        """`wrote` is called after `publish` has added a statement. It has to call `read`."""
        self.model = model
        self.keyring = keyring
        self.invitations = invitations
        self._members = members
        self._links = links
        self._notices = notices
        self._on_write = wrote
        self._statements: dict[str, Statement] = {}  # by slot, the oldest first; none is removed
        self._cursor = 0  # position in the log of `_keys` up to which all rows were read
        self._pinned: set[bytes] = set()  # keys of inviters that this node is joining
        members.is_expelled = lambda: bool(self.excluded_by())
        self.on_new_key: Callable[[], None] = lambda: None  # called by `change_key`
        self._recompute()

    def _recompute(self) -> None:
        """Determine the known keys and the members, beginning with the key of this node."""
        # The statements of all known keys, and the same by the key that they are about.
        self.valid: list[Statement] = []
        self._about: defaultdict[bytes, list[Statement]] = defaultdict(list)
        # All other statements, by their signer. They become valid when that key becomes known.
        self._waiting: defaultdict[bytes, list[Statement]] = defaultdict(list)
        # The keys that were ever admitted, including those that were expelled since.
        self.known = {self.key}
        # The keys of all members, including this node unless it was expelled.
        self.members = {self.key}
        # Keys that a known key has expelled, and digests of the keys of expelled certificates.
        self._expelled: set[bytes] = set()
        self._by_node = {id_of_key(self.key): self.key}  # the known keys, by node id
        self._apply_statements(self._statements.values())

    @property
    def key(self) -> bytes:
        """The key of this node."""
        return self.keyring.key

    # --- reading ---

    def begin(self, wall_ms: int) -> None:
        """Read the saved statements, and repeat those that a crash may have lost."""
        self.read()
        lists: list[tuple[Kind, str]] = [("admit", ADMITTED), ("join", JOINED), ("expel", EXPELLED)]
        for kind, name in lists:
            try:
                for key in self.invitations.keys(name):
                    self.publish(kind, key, "", wall_ms)
            except Refused as error:
                self._notices.warn(error.message)

    def recover(self, rows: Iterable[tuple[str, str]], wall_ms: int) -> None:
        """Write the statements again that a database has lost. `rows` has slots and payloads.

        Invalid rows are skipped.
        """
        lost = []
        for slot, payload in rows:
            if slot not in self._statements:
                row = Slot(slot.encode(), JSON, payload.encode(), 0, 0, self.model.author.source)
                statement = read_statement(row)
                if statement is not None and self._is_signed(statement):
                    self._statements[slot] = statement
                    lost.append(statement)
        if lost:
            self._apply_statements(lost)
            self.restore(wall_ms)
            self._on_write()

    def _is_signed(self, statement: Statement) -> bool:
        return self.keyring.check(statement.signer, statement.signature, statement.signed)

    def restore(self, wall_ms: int) -> None:
        """Write the statements again that the model lacks, because its state was replaced.

        They get the current time, since their old timestamps may have been years ahead.
        """
        self.read()
        for statement in self._statements.values():
            may_write = statement.kind in READER_KINDS or not self.model.author.is_reader
            if may_write and self.model.find(statement.slot, wall_ms) is None:
                self._write(statement, wall_ms)

    def change_key(self) -> None:
        """Start with another key of this node, by which no node was admitted yet."""
        self.invitations.change_key(self.key)
        self._recompute()
        self.on_new_key()

    def read(self) -> bool:
        """Read new rows. Returns whether there were new statements."""
        log = self.model.log
        new = []
        start, self._cursor = self._cursor, log.end
        for _, record, source in log.entries(start):
            statement = read_statement(parse(record, source))
            if statement is not None and statement.slot not in self._statements:
                self._statements[statement.slot] = statement
                new.append(statement)
        if not new:
            return False
        self._apply_statements(new)
        self.close_expelled()
        return True

    def _apply_statements(self, new: Iterable[Statement]) -> None:
        """Update the known keys and the members by new statements, in any order."""
        queue = deque(new)
        while queue:
            statement = queue.popleft()
            key = statement.key
            if statement.signer not in self.known:
                self._waiting[statement.signer].append(statement)
                continue
            self.valid.append(statement)
            self._about[key].append(statement)
            if statement.kind == "expel":
                self._expelled.add(key)
                self.members.discard(key)
                continue
            if statement.kind != "certify" and key not in self._expelled:
                self.members.add(key)
            if key not in self.known:
                self.known.add(key)
                self._by_node[id_of_key(key)] = key
                queue += self._waiting.pop(key, ())

    def close_expelled(self) -> None:
        """Close the links of expelled nodes at once: nothing more is accepted from them (I4)."""
        for link in tuple(self._links.values()):
            try:
                self._check_peer(link)
            except Refusal as refusal:
                link.close(refusal.reason, refusal.message)

    def problems(self) -> Iterator[Problem]:
        """Yield a problem if `_keys` will soon be too full to admit a node."""
        if (count := len(self._statements)) >= STATEMENTS_MANY:
            message = f"{KEYS} has {count:,} rows; at {STATEMENTS_MAX:,}, no new node can join"
            yield Problem("keys", message, "each start with --memory adds rows: use --data DIR")

    # --- what is known of keys ---

    @property
    def is_standalone(self) -> bool:
        """Whether this node has neither admitted another node nor joined one."""
        return len(self.known) == 1

    @property
    def statements(self) -> Collection[Statement]:
        """All statements, valid or not, in the order in which this node has learned them."""
        return self._statements.values()

    def key_of(self, node_id: NodeId) -> bytes | None:
        """Return the known key of a node."""
        return self._by_node.get(node_id)

    def is_member(self, node_id: NodeId) -> bool:
        return self._by_node.get(node_id) in self.members

    def is_expelled(self, key: bytes) -> bool:
        return key in self._expelled

    def about(self, key: bytes) -> list[Statement]:
        """Return the statements of known keys about `key`."""
        return self._about.get(key, [])

    def certificates_of(self, key: bytes) -> list[bytes]:
        """Return digests of the keys of all certificates that were seen with this key."""
        return list({s.certificate for s in self.about(key) if s.kind == "certify"})

    def holders_of(self, certificate: bytes) -> set[bytes]:
        """Return the keys that were seen with a certificate, except expelled ones."""
        return {s.key for s in self.valid if s.certificate == certificate} - self._expelled

    def name_of(self, key: bytes) -> str:
        """Return the name under which a member admitted the key, or the beginning of the key."""
        names = [s.name for s in self.about(key) if s.name]
        return one_line(names[0]) if names else short_key(key)

    # --- during the handshake; see Gate ---

    def pin(self, key: bytes) -> None:
        """Accept a key that an operator has named, even before this node has admitted it."""
        self._pinned.add(key)

    @property
    def has_used_invitation(self) -> bool:
        """Whether this node has begun to join a cluster in this run."""
        return bool(self._pinned)

    def check_channel(self, channel: Channel, name: str) -> None:
        self._check_keys(channel, name)
        key = channel.key
        is_known = key in self.members or key in self._pinned
        if not key or channel.certificate is not None or is_known:
            return
        if not channel.chain or channel.chain[-1].key != key:
            raise UnknownKey(
                f"{self._name} does not know the key {short_key(key)} of {name}: "
                "neither node was invited by the other's cluster"
            )
        for admission in self.unconfirmed(channel):
            self._check_signer(admission)

    def unconfirmed(self, channel: Channel) -> list[Admission]:
        """Return the admissions of a peer's chain on which its link still depends."""
        return list(takewhile(lambda each: each.key not in self.members, reversed(channel.chain)))

    def chain_for(self, channel: Channel) -> list[Admission]:
        if channel.key not in self.members or self.excluded_by():
            return []
        # Search backwards from our key. Each key is mapped to its statement on a shortest way here.
        onward: dict[bytes, Statement] = {}
        queue = deque([self.key])
        while queue and channel.key not in onward:
            for statement in self.about(queue.popleft()):
                signer = statement.signer
                if (
                    statement.kind in ADMITTING_KINDS
                    and signer not in onward
                    and signer != self.key
                ):
                    onward[signer] = statement
                    queue.append(signer)
        # The peer knows its inviter, even if its statement about that has never left it.
        inviters = [s.signer for s in self.about(channel.key) if s.kind == "admit"]
        key = next((key for key in (channel.key, *inviters) if key in onward), self.key)
        chain = []
        while key != self.key:
            kind, key, signer, name, at_ms, signature, _ = onward[key]
            chain.append(Admission(kind, key, signer, name.encode(), at_ms, signature))
        for admission in chain:
            # Only the expelled side has such a row without the statement of that expulsion.
            signer_row = self._members.known.get(id_of_key(admission.signer))
            if signer_row and signer_row.expelled and admission.signer not in self._expelled:
                return []
        return chain[-CHAIN_MAX:]  # the peer may know the rest

    def extend_chain(self, channel: Channel, admission: Admission) -> Channel:
        if admission.key in self.members or admission.key in self._expelled:
            return channel._replace(chain=())  # nothing new: the chain has to begin later
        self._check_signer(admission)
        follows = bool(channel.chain) and channel.chain[-1].key == admission.signer
        is_valid = (
            (follows or admission.signer in self.members)
            and admission.kind in ADMITTING_KINDS
            and self._is_signed(statement_of(admission))
        )
        if not is_valid:
            key = short_key(channel.key)
            raise Refusal(Code.KEY, f"{self._name} can't verify the admission of the key {key}")
        return channel._replace(chain=(*channel.chain, admission) if follows else (admission,))

    def _check_signer(self, admission: Admission) -> None:
        if admission.signer in self._expelled:
            name = self.name_of(admission.signer)
            raise Refusal(
                Code.KEY,
                f"the key {short_key(admission.key)} was admitted only by {name}, which was "
                "expelled from this cluster",
            )

    def accepts_updates(self, channel: Channel) -> bool:
        if not self._members.settings.trusted_links:
            return True
        if not channel.key:  # with a certificate, a PROOF follows, and then this is asked again
            return channel.certificate is not None
        return id_of_key(channel.key) in self.model.author.writers

    def check_identity(self, channel: Channel, peer: Hello) -> None:
        if channel.key and id_of_key(channel.key) != peer.node_id:
            raise Refusal(
                Code.KEY,
                f"{peer.name} claims to be node {peer.node_id.hex()}, but its key belongs to "
                f"node {id_of_key(channel.key).hex()}",
            )
        # On a stream without a proven key, there is nothing to check the claim against. But the id
        # of a node that was expelled is refused there, too.
        self._check_not_expelled(self._by_node.get(peer.node_id, b""), peer.name)

    def _check_keys(self, channel: Channel, name: str) -> None:
        """Raise Refusal for a faulty certificate or an expelled key, even with an invitation."""
        certificate = channel.certificate
        if certificate is not None:
            if certificate.fault:
                raise Refusal(Code.CERTIFICATE, certificate.fault)
            self._check_not_expelled(certificate.key_digest, name)
        self._check_not_expelled(channel.key, name)

    def _check_not_expelled(self, key: bytes, name: str) -> None:
        if key in self._expelled:
            expulsion = next(s for s in self.about(key) if s.kind == "expel")
            message = f"{name} was expelled from this cluster by {self.name_of(expulsion.signer)}"
            raise Refusal(Code.EXPELLED, message)

    def prove(self, certificate: bytes) -> Proof:
        return Proof(self.key, self.keyring.signer.sign(_PROOF_PREFIX + certificate))

    def check_proof(self, channel: Channel, proof: Proof) -> None:
        assert channel.certificate is not None
        signed = _PROOF_PREFIX + channel.certificate.digest
        if not self.keyring.check(proof.key, proof.signature, signed):
            raise Refusal(Code.CERTIFICATE, "the peer's certificate is not signed by its node key")

    def handle_invitation(
        self, channel: Channel, peer: Hello, secret: bytes, now: Instant
    ) -> Iterator[Future[None]]:
        key = channel.key
        if not secret:
            if key in self._pinned:  # this node uses an invitation of the peer
                try:
                    yield (saving := self.invitations.note(JOINED, key))
                    saving.result()
                except StorageError as error:
                    raise self._refusal(f"join {peer.name}", error) from None
            return

        # The peer shows an invitation of this node.
        if not key:
            raise Refusal(Code.INVITATION, f"{self._name} does not issue invitations")
        self._check_keys(channel, peer.name)
        # Another member has admitted it. A power cut may lose that statement here, so note the key.
        if self.is_member(peer.node_id):
            self.invitations.note_shown(secret, key, now.wall_ms)
            return
        try:
            yield (saving := self.invitations.redeem(secret, key, now.wall_ms))
            saving.result()
            is_new = self.publish("admit", key, peer.name, now.wall_ms)
        except (StorageError, Refused) as error:
            raise self._refusal("admit nodes", error) from None
        if is_new:
            self._notices.info(f"{peer.name} ({peer.node_id.hex()}) joined by invitation")

    def _refusal(self, action: str, error: ScuttledError) -> Refusal:
        return Refusal(Code.INVITATION, f"{self._name} can't {action}: {error.message}")

    def admit(self, link: Link, wall_ms: int) -> None:
        """Check the peer of a link that is about to come up, and publish what the link shows.

        Raises Refusal.
        """
        self._check_peer(link)  # it may have been expelled since its HELLO
        key = link.channel.key
        if key in self._pinned:
            # This node uses an invitation of the peer. Admit the peer, too, so that each finds the
            # other's cluster. `handle_invitation` has noted the key, unless the invitation came
            # after it.
            self.invitations.note(JOINED, key)
            try:
                self.publish("join", key, link.peer_name, wall_ms)
            except Refused as error:
                raise self._refusal(f"join {link.peer_name}", error) from None
            # Once it has joined, this node accepts the statements of its inviter's cluster,
            # including those that it had read before. One of them may have expelled that very
            # inviter.
            self._check_peer(link)

        certificate = link.channel.certificate
        if certificate is not None and certificate.key_digest not in self.certificates_of(key):
            # The other members then know the key of the certificate, and can expel it.
            digest = certificate.key_digest
            try:
                self.publish("certify", key, link.peer_name, wall_ms, certificate=digest)
            except Refused as error:
                self._notices.warn(error.message)

    # --- when this node is expelled ---

    def note_expelled(self, channel: Channel) -> None:
        """Record that the peer of a link has refused this node as expelled."""
        # A banned certificate can be replaced, and a stranger's word counts for nothing.
        if channel.own_certificate or channel.key not in self.members:
            return
        self.invitations.note(EXCLUDED_BY, channel.key)
        for link in tuple(self._links.values()):
            if link.handshake.has_shown_chain:
                link.close(Code.LEAVING, f"{self._name} was expelled")

    def excluded_by(self) -> list[bytes]:
        """Return the keys that have reported our expulsion, and are not expelled themselves."""
        return [key for key in self.invitations.keys(EXCLUDED_BY) if key not in self._expelled]

    def excluding_members(self) -> list[str]:
        """Return their names, except for those that this node has forgotten to go its own way."""
        members = (self._members.known.get(id_of_key(key)) for key in self.excluded_by())
        return [member.name for member in members if member is not None]

    def _check_peer(self, link: Link) -> None:
        assert link.peer is not None
        self.check_channel(link.channel, link.peer.name)
        self.check_identity(link.channel, link.peer)

    @property
    def _name(self) -> str:
        return self._members.settings.name

    # --- writing ---

    def expel(
        self, key: bytes, name: str, wall_ms: int, spared: Collection[bytes] = ()
    ) -> Generator[Future[None], None, bool]:
        """Expel a key and its certificates from the whole cluster for good, and forget its node.

        The certificates in `spared` stay valid. Yields a change that has to be on disk before the
        next step. Returns False if all were expelled before, or if the key is that of this node.
        Raises Refused, StorageError.
        """
        candidates = (key, *sorted(self.certificates_of(key)))
        keys = [k for k in candidates if k not in spared and not self.is_expelled(k)]
        if not keys or key == self.key:
            return False
        yield (saving := self.invitations.note(EXPELLED, *keys))
        saving.result()
        for expelled in keys:
            self.publish("expel", expelled, name, wall_ms)
        self._members.forget(id_of_key(key), wall_ms)
        return True

    def publish(
        self, kind: Kind, key: bytes, name: str, wall_ms: int, *, certificate: bytes = b""
    ) -> bool:
        """Make a statement about a key, even if other members have made the same one.

        Returns False if this node has made it before, or if the key is its own. Raises Refused.
        """
        name = name[:NAME_CHARS_MAX]
        statement = Statement(kind, key, self.key, name, wall_ms, certificate=certificate)
        if key == self.key or statement.slot in self._statements:
            return False
        if kind not in READER_KINDS:
            self.model.author.check_may_write()
        if kind != "expel" and len(self._statements) >= STATEMENTS_MAX:
            raise Refused(f"too many statements about keys (at most {STATEMENTS_MAX})")
        signature = self.keyring.signer.sign(statement.signed)
        self._write(statement._replace(signature=signature), wall_ms)
        self._on_write()
        return True

    def _write(self, statement: Statement, wall_ms: int) -> None:
        self.model.put(statement.slot, JSON, statement.payload, wall_ms)
