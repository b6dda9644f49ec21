"""Fingerprints of a model: hashes that do not depend on the order in which updates arrived.

Only what readers see counts. Tombstones are left out, since one node may have collected them
earlier than another, and so are keys that have expired by a given time. There is one sum for each
of BUCKETS groups of keys, so that two nodes find out where they differ without exchanging all keys.

The hashes are computed one segment of the log at a time. They are kept with the segment until it
loses an entry, so after a few writes only the segments that these touched are hashed again. The
generators yield where other tasks may run. They do not yield between their last `yield` and the
return, so the result is consistent: it describes the model at one instant.
"""

from collections.abc import Generator
from hashlib import blake2b
from zlib import crc32

from scuttled.replica.arrival_log import Segment, SegmentHashes
from scuttled.replica.change import DELETED, EXPIRES, KIND_AT, KIND_BITS, OWN, parse, slot_of
from scuttled.replica.slots import Slots
from scuttled.replica.update import Source

BUCKETS = 256  # groups of keys, by which two models are compared
TOUCHED_MAX = 4  # segments that may be hashed without yielding; each takes about 10 ms
_MASK = 2**64 - 1

Sums = list[int]  # one for each bucket, 64 bits each


def bucket_of(slot: bytes) -> int:
    """Return the bucket of a slot."""
    return crc32(slot) % BUCKETS


def hash_of(record: bytes, source: Source) -> int:
    """Return the 64-bit hash of one update."""
    return int.from_bytes(blake2b(record + source, digest_size=8).digest(), "big")


def fingerprint(model: Slots, at_ms: int) -> Generator[None, None, Sums]:
    """Return the sums of a model, without keys that expire up to `at_ms`."""
    while (stale := _stale_segments(model))[TOUCHED_MAX:]:
        for segment in stale:
            segment.hashes = _hash_segment(segment)
            yield
    for segment in stale:
        segment.hashes = _hash_segment(segment)
    totals = [0] * BUCKETS
    for segment in model.log.segments:
        hashes = segment.hashes if segment is not model.log.tail else _hash_segment(segment)
        assert hashes is not None
        for bucket, total in hashes.sums.items():
            totals[bucket] += total
        for expires_ms, bucket, value in hashes.expiring:
            if expires_ms > at_ms:
                totals[bucket] += value
    return [total & _MASK for total in totals]


def rows(
    model: Slots, buckets: frozenset[int], at_ms: int
) -> Generator[None, None, dict[bytes, int]]:
    """Return the hash of each key in `buckets` that is visible at `at_ms`. Reads the whole log."""
    hashes: dict[bytes, int] = {}
    cursor = 0
    log = model.log
    while cursor < log.end:
        piece = log.piece(cursor, log.end)
        cursor = piece.next
        for record, source in zip(piece.records, piece.sources, strict=True):
            if record is not None and bucket_of(slot := slot_of(record)) in buckets:
                if parse(record, source).shown(at_ms):
                    hashes[slot] = hash_of(record, source)
                else:
                    hashes.pop(slot, None)
        yield
    return hashes


def _stale_segments(model: Slots) -> list[Segment]:
    """Return the full segments that have no hashes, or have lost entries since."""
    return [
        segment
        for segment in model.log.segments[:-1]
        if segment.hashes is None or segment.hashes.live != segment.live
    ]


def _hash_segment(segment: Segment) -> SegmentHashes:
    """Compute the hashes of one segment."""
    sums: dict[int, int] = {}
    expiring: list[tuple[int, int, int]] = []
    for record, source in zip(segment.records, segment.sources, strict=True):
        if record is None or record[KIND_AT] & KIND_BITS in (DELETED, OWN):
            continue
        bucket = bucket_of(slot_of(record))
        value = hash_of(record, source)
        if record[KIND_AT] & EXPIRES:
            expiring.append((parse(record, source).expires_ms, bucket, value))
        else:
            sums[bucket] = sums.get(bucket, 0) + value
    return SegmentHashes(segment.live, sums, expiring)
