"""Models in files: `save` writes one, and `load` merges it completely or not at all.

    file:  CLOCK | FOLD ... | DELTA ... | DELTA with the commit, and the checksum as its cursor

These are the frames that a peer without any data would receive. The checksum covers all bytes of
the file, with its own field as 0. Files of versions without a checksum have 0 there. So old and new
versions can read each other's files, unless the model has folds.
"""

import os
import secrets
import warnings
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import IO

from scuttled.core.protocol import codec
from scuttled.core.protocol.messages import ClockMessage, Delta, FoldMessage
from scuttled.core.replica.default_author import wall_ms
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.sources import check_together
from scuttled.core.replica.update import TICKS_PER_MS, TIMESTAMP_MAX, Source, Stamp, stamp
from scuttled.core.replica.version_vector import Clock
from scuttled.errors import DataError, RemoteProtocolError, TooManySources, UsageError
from scuttled.system.whole_file import is_stream, open_stream, replacing, sync_folder
from scuttled.util.length_prefixed import HEADER_BYTES, FrameReader
from scuttled.util.units import a_model, counted

MAX_SKEW_MS = 60_000  # how far a timestamp may be ahead of the wall clock (I9)
DUMP_BYTES = 64 << 10  # size of the updates in one frame
READ_BYTES = 256 << 10
CHECKSUM_BIT = 1 << 62  # set in every checksum, so that none is 0


class UncheckedFile(UserWarning):
    """Warns that an old version saved a file without a checksum, so damage is not noticed."""


def dump(model: Scuttlebutt) -> bytes:
    """Return all of a model in the format of a file.

    Raises UsageError if another thread replicates the model, since it could change meanwhile.
    """
    model.observed.check_guards()
    clock = model.clock.copy_times()
    floor = model.floor.copy_times()
    frames = [codec.encode(ClockMessage(model.name, model.data_type, clock, floor, round=1))]
    frames += [codec.encode(FoldMessage(model.name, [fold.packed])) for fold in model.folds.known]
    runs: dict[Source, list[bytes]] = {}
    size = 0
    for update in model.history(Clock()):
        record = update.record
        if runs and size + len(record) > DUMP_BYTES:
            frames.append(codec.encode(Delta(model.name, 1, list(runs.items()), 0, None)))
            runs = {}
            size = 0
        runs.setdefault(update.source, []).append(record)
        size += len(record)
    frames.append(codec.encode(Delta(model.name, 1, list(runs.items()), 0, None)))
    last = Delta(model.name, 1, [], 0, clock)
    checksum = _checksum(blake2b(b"".join(frames)), last)
    frames.append(codec.encode(last._replace(cursor=checksum)))
    return b"".join(frames)


def _checksum(prefix_hash: blake2b, last: Delta) -> int:
    """Return the checksum of a file: of everything before the last frame, and of that frame."""
    file_hash = prefix_hash.copy()
    file_hash.update(codec.encode(last._replace(cursor=0)))
    return int.from_bytes(file_hash.digest()[:8], "big") >> 2 | CHECKSUM_BIT


def save(model: Scuttlebutt, file: str | os.PathLike[str] | IO[bytes]) -> None:
    """Write all of a model to a path or a binary stream.

    A file is replaced as a whole or not at all. It keeps its mode, and is on disk when this
    returns. A pipe, a device or /dev/stdout is written to directly.
    """
    if not isinstance(file, str | os.PathLike):
        file.write(dump(model))
    elif is_stream(file):
        with open_stream(file) as stream:
            stream.write(dump(model))
    else:
        replace_file(Path(file), dump(model), secrets.token_hex(4))
    model.is_private = False  # another replica may load the file


def replace_file(path: Path, data: bytes, suffix: str = "new") -> None:
    """Replace the content of a file. If an error occurs, the old content remains.

    `suffix` ends the name of the temporary file. Concurrent writers need different ones. With a
    fixed one, a writer removes the file that a killed writer has left behind.
    """
    path = path.resolve()  # if it is a symbolic link, replace its target
    with replacing(path, path.with_name(f".{path.name}.{suffix}")) as out:
        out.write(data)
    sync_folder(path.parent)


def load(
    model: Scuttlebutt, file: str | os.PathLike[str] | IO[bytes], *, future: bool = False
) -> int:
    """Merge a file that `save` wrote into a model. Returns the number of updates that were new.

    Warns of UncheckedFile if the file is so old that it has no checksum. Raises DataError, without
    a change to the model, if the file

    * is damaged, incomplete or of another data type
    * has updates without a valid signature, or from the future unless `future` is true
    * has forgotten deletions that the model may not know
    * would give the model too many sources
    """
    if isinstance(file, str | os.PathLike):
        with Path(file).open("rb") as opened:
            return load(model, opened, future=future)
    limit = stamp(TIMESTAMP_MAX if future else latest_time())
    # Read into a scratch model first, so that an invalid file changes nothing.
    scratch = type(model)(model.name, Author(model.author.node_id, now_ms=wall_ms))
    scratch.author.verifier = model.author.verifier
    try:
        _read_into(scratch, file, limit)
    except RemoteProtocolError as error:
        raise DataError(f"not a saved {model.data_type}: {error.message}") from None
    if model.log.live and not model.clock.covers_all(scratch.floor.items()):
        raise DataError(
            "the saved model no longer has all its deletions, which this model may have missed: "
            "load it into an empty one"
        )
    model.observed.check_guards()
    for fold in scratch.folds.known:
        model.learn(fold.packed)
    if len(model.clock):
        # Versions without this limit may have written a file with too many sources. It can still be
        # loaded into an empty model, although that cannot be exchanged with peers.
        try:
            check_together(model.clock, scratch.clock.copy_times(), model.name)
        except TooManySources as error:
            message = f"can't merge the saved model: {error.message}: load it into an empty one"
            raise DataError(message) from None
    old_end = model.log.end
    # A covered update that the model does not hold was deleted. Its tombstone may be gone.
    known = model.clock if len(model.floor) else Clock()
    runs = [(update.source, [update.record]) for update in scratch.history(known)]
    model.floor.merge(scratch.floor.items())
    model.receive(runs, limit)
    model.clock.merge(scratch.clock.items())
    model.commit(())
    return model.log.end - old_end


def _read_into(model: Scuttlebutt, file: IO[bytes], limit: Stamp) -> None:
    """Read a file into an empty model. Raises RemoteProtocolError or DataError if invalid."""
    prefix_hash = blake2b()  # of all frames before the present one
    is_complete = False  # True after the last frame
    for number, body in enumerate(_read_frames(file)):
        frame = len(body).to_bytes(HEADER_BYTES, "big") + body
        message = codec.decode(body)
        if is_complete:
            raise DataError("unexpected data after the end of the saved model")
        if number == 0 and isinstance(message, ClockMessage):
            if message.data_type != model.data_type:
                raise DataError(
                    f"the file contains {a_model(message.data_type)}, "
                    f"not {a_model(model.data_type)}"
                )
            model.floor.merge(message.floor.items())
        elif number and isinstance(message, FoldMessage):
            for packed in message.lists:
                model.learn(packed)
        elif number == 0 or not isinstance(message, Delta):
            raise RemoteProtocolError(f"unexpected message {type(message).__name__}")
        else:
            if message.commit is not None:
                is_complete = True
                _verify_checksum(prefix_hash, frame, message)
            received = model.receive(message.runs, limit)
            if received.refused:
                raise DataError(
                    f"{counted(received.refused, 'update')} stamped in the future",
                    hint="if the clock of this machine is right: load(model, file, future=True)",
                )
            if received.unverified:
                raise DataError(f"rejected updates: {', '.join(received.unverified)}")
            if message.commit is not None:
                model.clock.merge(message.commit.items())
        prefix_hash.update(frame)
    if not is_complete:
        raise DataError("the file ends too early: the saved model is incomplete")


def _verify_checksum(prefix_hash: blake2b, frame: bytes, last: Delta) -> None:
    """Check that the file is as it was saved. Raises DataError, or warns if it has no checksum."""
    if last.cursor == 0:
        warnings.warn(
            "the file has no checksum, so damage can't be detected (an older scuttled saved it): "
            "save it again",
            UncheckedFile,
            stacklevel=2,
        )
    elif last.cursor != _checksum(prefix_hash, last) or frame != codec.encode(last):
        raise DataError("the file is damaged: its checksum does not match")


def _read_frames(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the bodies of all frames. Raises DataError or RemoteProtocolError if one is invalid."""
    reader = FrameReader(codec.FRAME_BYTES_MAX, _oversize)
    is_at_start = True
    while data := file.read(READ_BYTES):
        if not isinstance(data, bytes):
            raise UsageError("the file is open in text mode: use mode 'rb'")
        if is_at_start and data.startswith(b"{"):
            what = "JSON, as written by `scuttled export`: use `scuttled import`"
            raise DataError(f"not a saved model, but {what}")
        if is_at_start and data.startswith(b"SQLite format 3\0"):
            what = "a database, as in the state directory of a daemon"
            raise DataError(f"not a saved model, but {what}")
        is_at_start = False
        yield from reader.feed(data)
    if is_at_start:
        raise DataError("the file is empty or ends too early")
    if reader.buffered_bytes:
        raise DataError(f"the file ends too early, or has {reader.buffered_bytes} extra bytes")


def _oversize(_: bytes, size: int, limit: int) -> RemoteProtocolError:
    return RemoteProtocolError(f"frame of {size} bytes (at most {limit})")


def latest_time() -> int:
    """Return the highest timestamp that may be accepted now (I9)."""
    return (wall_ms() + MAX_SKEW_MS) * TICKS_PER_MS
