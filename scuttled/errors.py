"""All errors of scuttled, in one family.

Every error has the exit code of the command that fails with it, a message, and, where something
helps, a hint that can be pasted into a shell. The control protocol sends these three, so they are
the same everywhere. Codes are those of sysexits.h; 1 means "no", and 2 a usage error.
"""

import os
import sys
from collections.abc import Iterable

NO = 1
USAGE = 2
DATAERR = 65
NOINPUT = 66
UNAVAILABLE = 69
SOFTWARE = 70
CANTCREAT = 73
IOERR = 74
TEMPFAIL = 75
PROTOCOL = 76
NOPERM = 77
CONFIG = 78
INTERRUPTED = 130
SIGNALLED = 128  # plus the number of the signal, as in shells


class ScuttledError(Exception):
    """An error for the user. Nothing has changed, unless a subclass says otherwise."""

    code: int = SOFTWARE

    def __init__(self, message: str, *, code: int | None = None, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        if code is not None:
            self.code = code
        if hint:
            self.add_note(f"hint: {hint}")  # for tracebacks of other people's programs

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the error, for programs that pass it between processes.

        The default would call `__init__`, whose parameters differ in subclasses.
        """
        from copyreg import __newobj__  # type: ignore[attr-defined]

        return __newobj__, (type(self), *self.args), self.__dict__

    @property
    def fields(self) -> dict[str, int | str]:
        """Code, message and hint, for JSON output and the control protocol."""
        return {"code": self.code, "message": self.message, "hint": self.hint}


class Refused(ScuttledError):
    """The answer is no: there is no such key, model or peer, or a condition does not hold."""

    code = NO


class UsageError(ScuttledError):
    """The request or command line is invalid."""

    code = USAGE


class DataError(ScuttledError):
    """A key, value or file is too large, damaged or in the wrong format."""

    code = DATAERR


class NoInput(ScuttledError):
    """An input file does not exist or can't be read."""

    code = NOINPUT


class Unavailable(ScuttledError):
    """The daemon is not reachable, or an extra is not installed."""

    code = UNAVAILABLE


class CantCreate(ScuttledError):
    """A file, socket or address can't be created."""

    code = CANTCREAT


class StorageError(ScuttledError):
    """Reading or writing a file failed. Earlier acknowledged writes are not affected."""

    code = IOERR


class TimedOut(ScuttledError):
    """The caller's time limit has expired. The operation may still complete."""

    code = TEMPFAIL


class NoCommonProtocol(ScuttledError):
    """Client and daemon share no version of the control protocol."""

    code = PROTOCOL


class NotPermitted(ScuttledError):
    """The kernel or the daemon does not allow this user to do that."""

    code = NOPERM


class ConfigError(ScuttledError):
    """A setting is unknown, invalid or unsafe."""

    code = CONFIG


class RemoteProtocolError(ScuttledError):
    """The other end violated the protocol. Its connection is closed, and the invalid message is
    dropped."""

    code = PROTOCOL


class TooManySources(RemoteProtocolError):
    """A version vector exceeds its limit. The model stops on that link; the link stays up."""

    def __init__(self, model: str, message: str) -> None:
        super().__init__(message)
        self.model = model


class Exit(Exception):
    """Ends a command with an exit code, and without a message."""

    def __init__(self, exit_code: int) -> None:
        super().__init__(exit_code)
        self.exit_code = exit_code


class Stopped(BaseException):
    """A signal asked the command to end. Not an Exception, so that only the entry point handles
    it."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.code = SIGNALLED + number


def not_ignored(numbers: Iterable[int]) -> list[int]:
    """Return those of these signals that may end a command. It catches no others for that purpose.

    A signal that is ignored, as by nohup, stays ignored, also in the programs that a command runs.
    """
    import signal

    return [number for number in numbers if signal.getsignal(number) is not signal.SIG_IGN]


def did_you_mean(word: object, known: Iterable[str]) -> str:
    """Return `: did you mean 'x'?` if a known word is similar, or ""."""
    from difflib import get_close_matches

    matches = get_close_matches(str(word), known, 1)
    return f": did you mean {matches[0]!r}?" if matches else ""


def not_installed(what: str, extra: str, *, lacking: str = "") -> Unavailable:
    """Return the error for a feature that needs an extra. `lacking` is the missing module.

    `pip install 'scuttled[secure]'` would be the usual hint, but it needs scuttled itself in a
    package index. So the hint names the packages that the extra requires, and the Python
    environment to install them into.
    """
    # Imported here, since most commands end without an error.
    from importlib.metadata import PackageNotFoundError, requires
    from importlib.util import find_spec
    from shlex import join

    module = f" ({lacking})" if lacking else ""
    message = f"{what} needs the extra '{extra}', which is not installed{module}"
    try:
        requirements = requires("scuttled") or []
    except PackageNotFoundError:  # scuttled runs without being installed
        return Unavailable(message)
    packages = []
    for requirement in requirements:  # such as `jinja2>=3; extra == "render"`
        package, _, marker = requirement.replace('"', "'").partition(";")
        if f"extra == '{extra}'" in marker:
            packages.append(package.strip())
    python = sys.executable or "python3"
    installer = [python, "-m", "pip", "install"]
    if os.path.exists(os.path.join(sys.prefix, "pipx_metadata.json")):
        installer = ["pipx", "inject", os.path.basename(sys.prefix)]
    elif find_spec("pip") is None:  # installed by `uv tool install`, for example
        installer = ["uv", "pip", "install", "--python", python]
    return Unavailable(message, hint=join([*installer, *packages]))
