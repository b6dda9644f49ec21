"""Errors of the disk: it fails, or its content is not what was written.

A disk that fails (full, read-only, no permission, I/O error) may recover, and its content is
intact. A damaged database is never written to again: it is renamed, and a new one is created.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from errno import EDQUOT, ENOSPC
from pathlib import Path
from shlex import quote

from scuttled.errors import StorageError

_DISK_FAILS = {
    sqlite3.SQLITE_PERM,
    sqlite3.SQLITE_LOCKED,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_INTERRUPT,
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_NOLFS,
    sqlite3.SQLITE_AUTH,
}
_BUGS = (sqlite3.ProgrammingError, sqlite3.InterfaceError)


class DiskError(StorageError):
    """What was attempted on a path of the state directory, and why it failed."""

    def __init__(self, attempt: str, path: Path, reason: str, hint: str = "") -> None:
        super().__init__(f"{attempt} {path}: {reason}", hint=hint)
        self.fault = f"{path}: {reason}"


class Damaged(DiskError):
    """The database does not contain what was written to it, so it can't be relied upon."""


class Locked(DiskError):
    """Another program has locked the database, to read it or to change it by hand."""


class Full(DiskError):
    """The disk is full."""

    def __init__(self, path: Path, attempt: str = "can't write") -> None:
        """Use the message of SQLite, whichever file the error is about."""
        hint = f"free disk space there, or raise the quota: df -h {quote(str(path.parent))}"
        super().__init__(attempt, path, "database or disk is full", hint)


def check_intact(holds: bool, path: Path, what: str) -> None:
    """Raise Damaged unless `holds` is True. `what` says what is wrong."""
    if not holds:
        raise Damaged("can't read", path, f"corrupt data in {what}")


@contextmanager
def corrupt_rows(path: Path) -> Iterator[None]:
    """Raise Damaged for values of a type that is never saved, and for a missing source."""
    try:
        yield
    except (TypeError, KeyError, ValueError, AttributeError, OverflowError) as error:
        raise Damaged("can't read", path, "corrupt data in a row") from error


def disk_error(path: Path, attempt: str, error: OSError) -> DiskError:
    """Return the DiskError for an error of a system call."""
    if error.errno in (ENOSPC, EDQUOT):
        return Full(path, attempt)
    return DiskError(attempt, path, error.strerror or str(error))


@contextmanager
def disk_errors(path: Path, attempt: str) -> Iterator[None]:
    """Convert errors of the disk to DiskError, and keep their message."""
    try:
        yield
    except OSError as error:
        raise disk_error(path, attempt, error) from error
    except UnicodeDecodeError as error:  # SQLite's message contains a damaged name
        raise Damaged(attempt, path, "corrupt data in a table") from error
    except sqlite3.Error as error:
        # An error without a code is about text that is not UTF-8.
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT) & 0xFF
        if code == sqlite3.SQLITE_FULL:
            raise Full(path, attempt) from error
        if code == sqlite3.SQLITE_BUSY:
            hint = f"end the program that has locked it: sudo fuser -v {quote(str(path))}"
            raise Locked(attempt, path, str(error), hint) from error
        is_intact = code in _DISK_FAILS or isinstance(error, _BUGS)
        raise (DiskError if is_intact else Damaged)(attempt, path, str(error)) from error
