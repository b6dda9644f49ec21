"""Signatures: which bytes are signed, which key may sign for a source, and which updates are valid.

    sealed record:  | timestamp | kind, with SIGNED | ... | public key 32 | signature 64 |
    signed:         | "scuttled 1" | length u16 BE | model name | source | record up to the key |

The signature is part of the record, so a node can verify an update whichever peer sent it. A node's
id is the hash of its public key, so no list of keys is needed. The signature algorithm is not part
of this package: callers pass functions.    [npm signs [change, timestamp, source], not the model]

On one core, signing makes a write take 24 µs instead of 3, and accepting an update 65 µs instead of
0.3. So a full frame of 64 KiB takes 36 ms.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from hashlib import blake2b

from scuttled.core.replica.change import KIND_AT, SEAL_BYTES, SIGNED, parse
from scuttled.core.replica.update import (
    NODE_ID_BYTES,
    NodeId,
    Run,
    Source,
    make_source,
    node_of,
)

KEY_BYTES = 32
BRIDGED = b"\0\0\0\0"  # the life of a source under which a node writes for a bridged client

Sign = Callable[[bytes], bytes]
Check = Callable[[bytes, bytes, bytes], bool]  # public key, signature, signed bytes


def id_of_key(key: bytes) -> NodeId:
    """Return the id of the node that has this public key."""
    return NodeId(blake2b(key, digest_size=NODE_ID_BYTES).digest())


def bridged_source(node: Source, outer: bytes) -> Source:
    """Return the source under which a node writes for a client that cannot gossip.

    `node` is the node's own source. `outer` is the client's id in its own protocol.
    """
    return Source(blake2b(node + outer, digest_size=NODE_ID_BYTES).digest() + BRIDGED)


def signed_bytes(model: str, source: Source, record: bytes) -> bytes:
    """Return the bytes that a signature of `record` covers. The record has no signature yet."""
    name = model.encode()
    return b"scuttled 1" + len(name).to_bytes(2, "big") + name + source + record


@dataclass(frozen=True, slots=True)
class Signer:
    """Signs the updates of this node."""

    key: bytes  # the public key
    sign: Sign

    def __call__(self, model: str, source: Source, record: bytes) -> bytes:
        """Return the record with public key and signature."""
        bits = record[KIND_AT] | SIGNED
        record = record[:KIND_AT] + bytes((bits,)) + record[KIND_AT + 1 :]
        return record + self.key + self.sign(signed_bytes(model, source, record))


@dataclass(slots=True)
class Keyring:
    """The key with which a node signs, and the function with which it verifies."""

    signer: Signer  # another one if another live node has the same key
    check: Check

    @property
    def key(self) -> bytes:
        """The public key."""
        return self.signer.key


@dataclass(frozen=True, slots=True)
class Verifier:
    """Verifies updates. Called with one, it returns why the update is not valid, or ""."""

    check: Check
    nodes: Collection[NodeId] = ()  # the trusted nodes; if empty, every node is trusted
    # Returns whether a record of a model is accepted even from a node that is not trusted.
    is_exempt: Callable[[str, Source, bytes], bool] = lambda model, source, record: False

    def __call__(self, model: str, source: Source, record: bytes) -> str:
        if len(record) < KIND_AT + 1 + SEAL_BYTES or not record[KIND_AT] & SIGNED:
            return "not signed"
        seal = record[-SEAL_BYTES:]
        key = seal[:KEY_BYTES]
        node = id_of_key(seal[:KEY_BYTES])
        if not (node == node_of(source) or self._bridges(node, source, record)):
            return "signed with the key of another node"
        if self.nodes and node not in self.nodes and not self.is_exempt(model, source, record):
            return "of a node that is not trusted"
        message = signed_bytes(model, source, record[:-SEAL_BYTES])
        return "" if self.check(key, seal[KEY_BYTES:], message) else "with a bad signature"

    def _bridges(self, node: NodeId, source: Source, record: bytes) -> bool:
        """Return True if `node` may write under `source` for a bridged client.

        The origin of the record begins with the life of the node, and the client's id. Their hash
        must be the source.
        """
        origin = parse(record, source).origin
        life = int.from_bytes(origin[:4], "big")
        size = int.from_bytes(origin[4:6], "big")
        return bridged_source(make_source(node, life), origin[6 : 6 + size]) == source


def verify(
    verifier: Callable[[str, Source, bytes], str], model: str, runs: Iterable[Run]
) -> tuple[list[Run], Counter[str], list[Source]]:
    """Split off updates that are not valid, for which `verifier` returns a reason.

    Returns the valid runs, the number of other updates by reason, and the sources of those.
    """
    kept_runs: list[Run] = []
    reasons: Counter[str] = Counter()
    sources: list[Source] = []
    for source, records in runs:
        kept = []
        for record in records:
            if reason := verifier(model, source, record):
                reasons[reason] += 1
            else:
                kept.append(record)
        if len(kept) < len(records):
            sources.append(source)
        kept_runs.append((source, kept))
    return kept_runs, reasons, sources


def change_of(record: bytes) -> bytes:
    """Return the change in a record without its signature, so that it can be written again."""
    bits = record[KIND_AT]
    if not bits & SIGNED:
        return record[KIND_AT:]
    return bytes((bits & ~SIGNED,)) + record[KIND_AT + 1 : -SEAL_BYTES]
