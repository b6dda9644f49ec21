"""Replaces a file completely or not at all.

The new content is written under another name in the same folder, and then renamed. Readers see
either the old content or the new one, also after a power cut. The functions that write raise
OSError; callers add a message.
"""

import errno
import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from scuttled.errors import StorageError


def read_text(path: Path) -> str | None:
    """Return the text of a small file, or None if there is no file. Raises StorageError.

    Bytes that are not UTF-8 are replaced, so that its checksum shows the damage.
    """
    try:
        return path.read_text("utf-8", "replace")
    except FileNotFoundError:
        return None
    except OSError as error:
        raise StorageError(f"can't read {path}: {error.strerror}") from error


def temporary_path(path: str | os.PathLike[str]) -> str:
    """Return the name that the new content of a file has while it is written."""
    folder, name = os.path.split(path)
    return os.path.join(folder, f".{name}.scuttled-new")


@contextmanager
def replacing(
    path: str | os.PathLike[str],
    unfinished: str | os.PathLike[str] = "",
    *,
    mode: int | None = None,
) -> Iterator[BinaryIO]:
    """Yield a file that replaces the one at `path` when the block ends without an error.

    Until then its name is `unfinished`, by default that of `temporary_path`, which only one writer
    may use at a time. After an error that file is removed, and `path` is unchanged. The content is
    on disk before the old file is replaced; see also `sync_folder`. If `path` is a mount, see
    `put_in_place`.

    Without a `mode`, the file keeps the owner, group and mode of the one that it replaces. If there
    is none, only its owner may read it, since most of these files hold keys and values.
    """
    unfinished = unfinished or temporary_path(path)
    with suppress(FileNotFoundError):
        os.unlink(unfinished)  # left by a writer that was killed
    # Create the file within the `try`: a signal may interrupt right after that.
    try:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        with os.fdopen(os.open(unfinished, flags, mode or 0o600), "wb") as file:
            if mode is None:
                copy_permissions(path, file.fileno())
            yield file
            file.flush()
            os.fsync(file.fileno())
        put_in_place(unfinished, path)
    except BaseException:
        with suppress(OSError):  # it could not be created
            os.unlink(unfinished)
        raise


def put_in_place(new: str | os.PathLike[str], path: str | os.PathLike[str]) -> None:
    """Rename the file `new` to `path`.

    A file that is a mount, such as /etc/hosts in a container, can't be replaced, and neither can
    one in a read-only folder. It is overwritten instead and keeps its permissions. Until that is
    done, readers may see half of it.
    """
    try:
        os.replace(new, path)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EXDEV, errno.EACCES):
            raise
        with open(new, "rb") as source, open(path, "r+b") as file:
            old_size = os.fstat(file.fileno()).st_size
            size = os.fstat(source.fileno()).st_size
            try:
                # Reserve the space first, so that a full disk leaves the old content intact.
                os.posix_fallocate(file.fileno(), 0, max(size, 1))
            except OSError:
                file.truncate(old_size)  # part of the space may have been reserved
                raise
            shutil.copyfileobj(source, file)
            file.truncate()
            os.fsync(file.fileno())
        os.unlink(new)


def copy_permissions(path: str | os.PathLike[str], fd: int) -> None:
    """Give the open file `fd` the owner, group and mode of the one at `path`, if there is one."""
    try:
        old = os.stat(path)
    except FileNotFoundError:
        return
    with suppress(PermissionError):  # only root can change the owner
        os.fchown(fd, old.st_uid, old.st_gid)
    os.fchmod(fd, stat.S_IMODE(old.st_mode))  # after fchown, which clears some bits


def sync_folder(path: str | os.PathLike[str]) -> None:
    """Write a folder to disk, so that a power cut does not undo a rename by `replacing`."""
    folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
