"""Writes and removes the files that `install` manages.

A ledger records which files scuttled installed. For each path it holds the checksums of all
versions ever written there. It is saved before the files are written, so an interrupted run can
be completed or removed later. A file whose checksum is not in the ledger was edited or belongs
to another program, and is left alone.
"""

import hashlib
import json
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from shlex import quote
from typing import NamedTuple

from scuttled.errors import CantCreate
from scuttled.system.whole_file import replacing, temporary_path

LEDGER = "installed.json"
FILE_MODE = 0o644  # regardless of the umask, since systemd, man and other users' shells read them
FOLDER_MODE = 0o755
CHANGED = "changed, or not installed by scuttled"


class FileResult(NamedTuple):
    """What happened to one file. `reason` says why it was not replaced or removed."""

    state: str  # created, replaced, kept, removed
    path: Path
    reason: str = ""


def sync_files(
    files: Mapping[Path, str], ledger: Path, roots: Sequence[Path]
) -> Iterator[FileResult]:
    """Install `files`, and remove all other files that earlier runs have installed.

    Yields what happened to each file. Changed files are kept, and belong to the user from then on.
    Without `files`, the ledger is removed, too, and the folders that were created. Raises
    CantCreate at the first file that fails; what was done before stays.
    """
    written, folders = _read_ledger(ledger, roots)

    def save_ledger() -> None:
        known = {name: sorted(sums) for name, sums in written.items()}
        text = json.dumps({"v": 1, "files": known, "folders": folders}, indent=1)
        with as_cant_create(ledger):
            _write(ledger, f"{text}\n")

    obsolete = sorted(written.keys() - set(map(str, files)))

    # Record in the ledger what is about to be written.
    if files:
        for path, text in files.items():
            with as_cant_create(path):
                checksum = _file_checksum(path)
            if checksum is None or checksum in written.get(str(path), ()):
                written.setdefault(str(path), set()).add(_checksum(text.encode()))
        for path in (ledger, *files):
            folders += [folder for folder in _missing_folders(path.parent) if folder not in folders]
        save_ledger()

    # Write the files that are missing or outdated.
    for path, text in files.items():
        with as_cant_create(path):
            checksum = _file_checksum(path)
            if checksum == _checksum(text.encode()):
                result = FileResult("kept", path)
            elif checksum is None or checksum in written.get(str(path), ()):
                _write(path, text)
                result = FileResult("replaced" if checksum else "created", path)
            else:
                result = FileResult("kept", path, CHANGED)
        yield result

    # Remove the files that are no longer wanted, unless they were edited.
    for name in obsolete:
        path = Path(name)
        known_checksums = written.pop(name)
        with as_cant_create(path):
            with suppress(FileNotFoundError, NotADirectoryError):
                os.unlink(temporary_path(path))
            checksum = _file_checksum(path)
            if checksum in known_checksums:
                path.unlink()
        if checksum in known_checksums:
            yield FileResult("removed", path)
        elif checksum is not None:
            yield FileResult("kept", path, CHANGED)
    if files:
        save_ledger()
        return

    # Nothing is installed any more.
    with as_cant_create(ledger):
        ledger.unlink(missing_ok=True)
    for folder in sorted(folders, key=len, reverse=True):
        with suppress(OSError):  # it has other files, or is gone
            os.rmdir(folder)


def installed_paths(ledger: Path, roots: Sequence[Path]) -> list[Path]:
    """Return the files that earlier runs have installed. Raises CantCreate."""
    return [*map(Path, _read_ledger(ledger, roots)[0])]


def _read_ledger(ledger: Path, roots: Sequence[Path]) -> tuple[dict[str, set[str]], list[str]]:
    """Return the checksums of all installed versions of each path, and the created folders.

    Raises CantCreate if the ledger is damaged, since it is then unknown which files are ours, and
    if it lists a path outside `roots`: it may be forged.
    """
    with as_cant_create(ledger):
        try:
            data = ledger.read_bytes()
        except FileNotFoundError:
            return {}, []
    try:
        content = json.loads(data)
        written = {str(name): set(map(str, sums)) for name, sums in content["files"].items()}
        folders = [str(folder) for folder in content["folders"]]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise CantCreate(
            f"{ledger} is damaged: the list of installed files is lost",
            hint=f"check its content, then: rm {quote(str(ledger))}",
        ) from None
    for path in written:
        inside = any(Path(path).is_relative_to(root) for root in roots)
        if not inside or path != os.path.normpath(path):
            raise CantCreate(f"{ledger} lists {path!r:.200}, which scuttled does not install")
    return written, folders


def _write(path: Path, text: str) -> None:
    for folder in reversed(list(_missing_folders(path.parent))):
        os.mkdir(folder)
        os.chmod(folder, FOLDER_MODE)
    with replacing(path) as file:
        file.write(text.encode())
        os.fchmod(file.fileno(), FILE_MODE)


def _file_checksum(path: Path) -> str | None:
    """Return the checksum of a file; None if it does not exist, "" if it is not a regular file."""
    try:
        is_file = stat.S_ISREG(path.lstat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return _checksum(path.read_bytes()) if is_file else ""


def _checksum(text: bytes) -> str:
    return hashlib.sha256(text).hexdigest()


def _missing_folders(folder: Path) -> Iterator[str]:
    """Yield `folder` and its parents, up to the first that exists."""
    while not os.path.lexists(folder):
        yield str(folder)
        folder = folder.parent


@contextmanager
def as_cant_create(path: Path) -> Iterator[None]:
    """Turn an OSError in the block into a CantCreate that says what failed at `path`, and why."""
    try:
        yield
    except OSError as error:
        at = f" ({error.filename})" if error.filename not in (None, str(path)) else ""
        hint = "fix this, then run the command again: it continues where it stopped"
        if isinstance(error, PermissionError) and not path.is_relative_to(os.path.expanduser("~")):
            hint = "run it as root (sudo), or add --user for the files of this user only"
        message = f"can't install or remove {path}: {error.strerror or error}{at}"
        raise CantCreate(message, hint=hint) from error
