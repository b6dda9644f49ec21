"""Models in files: `save` writes one, and `load` merges it completely or not at all.

    file:  CLOCK | DELTA ... | DELTA with the commit, and the checksum in place of its cursor

These are the frames that a peer without any data would receive. The checksum covers all bytes of
the file, with its own field as 0. Files of versions without a checksum have 0 there. So old and new
versions can read each other's files.
"""

import os
import secrets
import warnings
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import IO

from scuttled.errors import DataError, RemoteProtocolError, TooManySources, UsageError
from scuttled.length_prefixed import HEADER_BYTES, FrameReader
from scuttled.protocol import codec
from scuttled.protocol.messages import ClockMessage, Delta
from scuttled.replica.default_author import wall_ms
from scuttled.replica.hlc import Author
from scuttled.replica.scuttlebutt import Scuttlebutt
from scuttled.replica.sources import check_together
from scuttled.replica.update import TICKS_PER_MS, Source, Stamp, stamp
from scuttled.replica.version_vector import Clock
from scuttled.whole_file import replacing, sync_folder

MAX_SKEW_MS = 60_000  # how far a timestamp may be ahead of this machine's clock (I9)
DUMP_BYTES = 64 << 10  # size of the updates in one frame
READ_BYTES = 256 << 10
CHECK_BIT = 1 << 62  # set in every checksum, so that none is 0


class UncheckedFile(UserWarning):
    """Warns that an old version saved a file without a checksum, so damage is not noticed."""


def dump(model: Scuttlebutt) -> bytes:
    """Return all of a model in the format of a file.

    Raises UsageError if another thread replicates the model, since it could change meanwhile.
    """
    model.observed.admit()
    clock = model.clock.copy_times()
    floor = model.floor.copy_times()
    frames = [codec.encode(ClockMessage(model.name, model.data_type, clock, floor, round=1))]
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
    check = _check(blake2b(b"".join(frames)), last)
    frames.append(codec.encode(last._replace(cursor=check)))
    return b"".join(frames)


def _check(before: blake2b, last: Delta) -> int:
    """Return the checksum of a file: of everything before the last frame, and of that frame."""
    whole = before.copy()
    whole.update(codec.encode(last._replace(cursor=0)))
    return int.from_bytes(whole.digest()[:8], "big") >> 2 | CHECK_BIT


def save(model: Scuttlebutt, file: str | os.PathLike[str] | IO[bytes]) -> None:
    """Write all of a model to a path or a binary stream.

    A file is replaced as a whole or not at all. It keeps its mode, and is on disk when this
    returns.
    """
    if isinstance(file, str | os.PathLike):
        write_whole(Path(file), dump(model), secrets.token_hex(4))
    else:
        file.write(dump(model))


def write_whole(path: Path, data: bytes, mark: str = "new") -> None:
    """Replace the content of a file. If an error occurs, the old content remains.

    Two writers at a time need different `mark`s. With the same one, a writer removes what an
    earlier one has left that was killed.
    """
    path = path.resolve()  # if it is a symbolic link, replace its target
    with replacing(path, path.with_name(f".{path.name}.{mark}")) as out:
        out.write(data)
    sync_folder(path.parent)


def load(model: Scuttlebutt, file: str | os.PathLike[str] | IO[bytes]) -> int:
    """Merge a file that `save` wrote into a model. Returns the number of updates that were new.

    Warns of UncheckedFile if the file is so old that it has no checksum. Raises DataError, without
    a change to the model, if the file

    * is damaged, incomplete or of another data type
    * has updates from the future, or without a valid signature
    * has forgotten deletions that the model may not know
    * would give the model too many sources
    """
    if isinstance(file, str | os.PathLike):
        with Path(file).open("rb") as opened:
            return load(model, opened)
    gathered = type(model)(model.name, Author(model.author.node_id, now_ms=wall_ms))
    gathered.author.verifier = model.author.verifier
    try:
        _gather(gathered, file)
    except RemoteProtocolError as error:
        raise DataError(f"not a saved {model.data_type}: {error.message}") from None
    if model.log.live and not model.clock.covers_all(gathered.floor.items()):
        raise DataError(
            "the saved model no longer has all its deletions, which this model may have missed: "
            "load it into an empty one"
        )
    model.observed.admit()
    if len(model.clock):
        # Versions without this limit may have written a file with too many sources. It can still be
        # loaded into an empty model, although that cannot be exchanged with peers.
        try:
            check_together(model.clock, gathered.clock.copy_times(), model.name)
        except TooManySources as error:
            message = f"can't merge the saved model: {error.message}: load it into an empty one"
            raise DataError(message) from None
    model.floor.merge(gathered.floor.items())
    before = model.log.end
    held = [(update.source, [update.record]) for update in gathered.history(Clock())]
    model.receive(held, _limit())
    model.clock.merge(gathered.clock.items())
    model.commit(())
    return model.log.end - before


def _gather(model: Scuttlebutt, file: IO[bytes]) -> None:
    """Read a file into an empty model. Raises RemoteProtocolError or DataError if invalid."""
    before = blake2b()  # of all frames before the present one
    whole = False  # True after the last frame
    for number, body in enumerate(_frames(file)):
        frame = len(body).to_bytes(HEADER_BYTES, "big") + body
        message = codec.decode(body)
        if whole:
            raise DataError("unexpected data after the end of the saved model")
        if number == 0 and isinstance(message, ClockMessage):
            if message.data_type != model.data_type:
                raise DataError(f"the file contains a {message.data_type}, not a {model.data_type}")
            model.floor.merge(message.floor.items())
        elif number == 0 or not isinstance(message, Delta):
            raise RemoteProtocolError(f"unexpected message {type(message).__name__}")
        else:
            if message.commit is not None:
                whole = True
                _verify(before, frame, message)
            received = model.receive(message.runs, _limit())
            if received.refused:
                raise DataError(f"{received.refused} updates are stamped in the future")
            if received.doubted:
                raise DataError(f"rejected updates: {', '.join(received.doubted)}")
            if message.commit is not None:
                model.clock.merge(message.commit.items())
        before.update(frame)
    if not whole:
        raise DataError("the file ends too early: the saved model is incomplete")


def _verify(before: blake2b, frame: bytes, last: Delta) -> None:
    """Check that the file is as it was saved. Raises DataError, or warns if it has no checksum."""
    if last.cursor == 0:
        warnings.warn(
            "the file has no checksum, so damage can't be detected (an older scuttled saved it): "
            "save it again",
            UncheckedFile,
            stacklevel=2,
        )
    elif last.cursor != _check(before, last) or frame != codec.encode(last):
        raise DataError("the file is damaged: its checksum does not match")


def _frames(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the bodies of all frames. Raises DataError or RemoteProtocolError if one is invalid."""
    frames = FrameReader(codec.FRAME_BYTES_MAX, _oversize)
    is_empty = True
    while data := file.read(READ_BYTES):
        if not isinstance(data, bytes):
            raise UsageError("the file is open in text mode: use mode 'rb'")
        if is_empty and data.startswith(b"{"):
            what = "JSON, as written by `scuttled export`: use `scuttled import`"
            raise DataError(f"not a saved model, but {what}")
        if is_empty and data.startswith(b"SQLite format 3\0"):
            what = "a database, as in the state directory of a daemon"
            raise DataError(f"not a saved model, but {what}")
        is_empty = False
        yield from frames.feed(data)
    if is_empty:
        raise DataError("the file is empty or ends too early")
    if frames.halfway:
        raise DataError(f"the file ends too early, or has {frames.halfway} extra bytes")


def _oversize(_: bytes, size: int, most: int) -> RemoteProtocolError:
    return RemoteProtocolError(f"frame of {size} bytes (at most {most})")


def _limit() -> Stamp:
    """Return the highest stamp that may be accepted now (I9)."""
    return stamp((wall_ms() + MAX_SKEW_MS) * TICKS_PER_MS)
