"""The binary format of a change that fills a slot.

    change:  | kind u8 | slot length u16 BE | slot | expires_ms u64 BE | length u16 BE | origin |
                                                     only if kind & EXPIRES   only if kind & ORIGIN
             | payload | public key 32 bytes | signature 64 bytes |
                         only if kind & SIGNED

The origin describes who made a change that came in through a bridge. Its content is defined by the
bridge.

A record is a change with its timestamp in front. The length of its slot is always in bytes 9 and 10
(counted from 0) and the slot follows, so it is found without decoding the rest. Slots whose name
begins with NUL belong to the model itself: see `slots`.
"""

from typing import NamedTuple

from scuttled.api.limits import KEY_BYTES_MAX
from scuttled.core.replica.update import STAMP_BYTES, Source, rev_text
from scuttled.errors import RemoteProtocolError

DELETED = 0
TEXT = 1
BYTES = 2
JSON = 3
OWN = 4  # a slot that belongs to the model itself, such as CLEAR and OPTIONS
STUB = 5  # stands for a record that the peer has: see `rejoin`. No model holds one
EXPIRES = 0x80  # flags that are added to the kind: see the format above
ORIGIN = 0x40
SIGNED = 0x20
KIND_BITS = 0x1F  # the bits of the first byte that hold the kind
KINDS = {TEXT: "text", BYTES: "bytes", JSON: "json"}
KIND_NUMBERS = {name: number for number, name in KINDS.items()}

CLEAR = b"\x00clear"
OPTIONS = b"\x00options"

SLOT_BYTES_MAX = KEY_BYTES_MAX

KIND_AT = STAMP_BYTES
LENGTH_AT = KIND_AT + 1
SLOT_AT = LENGTH_AT + 2
EXPIRY_BYTES = 8
SEAL_BYTES = 32 + 64


class Slot(NamedTuple):
    """A decoded record: a slot, what fills it, and who wrote that when."""

    slot: bytes
    kind: int  # DELETED, TEXT, BYTES, JSON or OWN
    payload: bytes
    expires_ms: int  # since the epoch; 0: never
    timestamp: int  # ticks of 1/4096 ms since the epoch
    source: Source
    origin: bytes = b""  # set by a bridge

    @property
    def rev(self) -> str:
        """The name of the update that fills the slot: see `rev_text`."""
        return rev_text(self.timestamp, self.source)

    def ending(self, expires_ms: int) -> bytes:
        """Return a change to the same value, which expires at another time."""
        return make_change(self.slot, self.kind, self.payload, expires_ms, self.origin)

    def shown(self, wall_ms: int) -> bool:
        """Return True if a reader sees the slot: it is not deleted, expired or internal."""
        return self.kind not in (DELETED, OWN) and not 0 < self.expires_ms <= wall_ms


def check_parts(record: bytes, end: int) -> None:
    """Check that a record has all parts that its flags announce, behind its slot's `end`.

    Raises RemoteProtocolError if one is missing.
    """
    bits = record[KIND_AT]
    if bits & EXPIRES:
        end += EXPIRY_BYTES
        if len(record) < end:
            raise RemoteProtocolError("update expires but has no expiry time")
    if bits & ORIGIN:
        end += 2 + int.from_bytes(record[end : end + 2], "big")
    if bits & SIGNED:
        end += SEAL_BYTES
    if len(record) < end:
        raise RemoteProtocolError(f"an update of {len(record)} bytes that has parts up to {end}")


def slot_of(record: bytes) -> bytes:
    """Return the name of the slot that a record fills."""
    return record[SLOT_AT : SLOT_AT + (record[LENGTH_AT] << 8 | record[LENGTH_AT + 1])]


def parse(record: bytes, source: Source) -> Slot:
    """Decode a record that was accepted before."""
    kind = record[KIND_AT]
    end = SLOT_AT + (record[LENGTH_AT] << 8 | record[LENGTH_AT + 1])
    expires = 0
    origin = b""
    payload = end
    stop = None
    if kind > KIND_BITS:
        if kind & EXPIRES:
            payload = end + EXPIRY_BYTES
            expires = int.from_bytes(record[end:payload], "big")
        if kind & ORIGIN:
            begin = payload + 2
            payload = begin + int.from_bytes(record[payload:begin], "big")
            origin = record[begin:payload]
        if kind & SIGNED:
            stop = -SEAL_BYTES
        kind &= KIND_BITS
    timestamp = int.from_bytes(record[:STAMP_BYTES], "big")
    return Slot(record[SLOT_AT:end], kind, record[payload:stop], expires, timestamp, source, origin)


def make_change(
    slot: bytes, kind: int, payload: bytes = b"", expires_ms: int = 0, origin: bytes = b""
) -> bytes:
    """Return the bytes of a change. Callers have checked the lengths of slot and origin."""
    head = len(slot).to_bytes(2, "big") + slot
    if expires_ms:
        kind |= EXPIRES
        head += expires_ms.to_bytes(EXPIRY_BYTES, "big")
    if origin:
        kind |= ORIGIN
        head += len(origin).to_bytes(2, "big") + origin
    return bytes((kind,)) + head + payload
