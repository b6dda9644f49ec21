"""The entry point: runs a command, and turns every error into a message and an exit code.

A traceback is shown only with -vv. Imports wait until `main` runs, so that Ctrl-C works from the
first moment. SIGTERM and SIGHUP end a command like Ctrl-C does, with all cleanup.
"""

import os
import sys
import time
from collections.abc import Sequence

TYPE_CHECKING = False  # as in `typing`, which is slow to import
if TYPE_CHECKING:
    from typing import NoReturn, TextIO

    from scuttled.cli.context import Invocation
    from scuttled.errors import ScuttledError

_STOP_SIGNALS = (1, 15)  # SIGHUP, SIGTERM
_INTERRUPTED = 128 + 2  # SIGINT, as in shells
_PIPE_CLOSED = 128 + 13  # SIGPIPE
RECURSION_LIMIT = 1200  # Python 3.11 counts the levels of JSON, too (util/json_depth)


def main() -> "NoReturn":
    """Run the command line of this process."""
    import gc

    gc.set_threshold(20_000, 20, 50)  # neither imports nor models leave much garbage in cycles
    sys.setrecursionlimit(RECURSION_LIMIT)
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if stream is None:  # closed: the next open file would get its number, and its output
            os.open(os.devnull, os.O_RDWR)  # returns the lowest free descriptor
    try:
        _handle_signals()
        code = run(sys.argv[1:])
    except KeyboardInterrupt:
        code = _INTERRUPTED
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):  # `run` has reported the error
            _discard(stream)
    # Skip the shutdown of the interpreter, which takes 3 ms. That is safe unless a module has work
    # to do at exit, as `logging` has, and such a module has imported `atexit`.
    if "atexit" not in sys.modules:
        os._exit(code)
    gc.freeze()  # otherwise the last garbage collection visits every key of a daemon
    sys.exit(code)


def _handle_signals() -> None:
    """Raise Stopped at the first SIGTERM or SIGHUP.

    Later signals are ignored, so that they do not interrupt the cleanup.
    """
    import signal

    from scuttled.errors import Stopped, not_ignored

    def stop(number: int, frame: object) -> None:
        for ignored in _STOP_SIGNALS:
            signal.signal(ignored, signal.SIG_IGN)
        raise Stopped(number)

    for number in not_ignored(_STOP_SIGNALS):
        signal.signal(number, stop)


def run(args: Sequence[str]) -> int:
    """Run one command and return its exit code. Writes to stdout and stderr, and never raises."""
    from scuttled.errors import ScuttledError, Stopped

    settings = None
    try:
        from scuttled.cli import output
        from scuttled.cli.context import Invocation

        settings = Invocation()
        settings.words = list(args)
        code = _INTERRUPTED
        failure: Exception | None = None
        try:
            code = _invoke(list(args), settings)
        except KeyboardInterrupt:
            pass
        except BrokenPipeError:
            raise
        except Exception as error:
            failure = error
        try:
            output.flush()  # results found before an error are part of the answer
        except ScuttledError as error:
            failure = failure or error
            _discard(sys.stdout)
        if failure is None:
            settings.report_end(code)
            return code
        if settings.verbose > 1:
            import traceback

            traceback.print_exception(failure)
        reported = _to_scuttled_error(failure)
        settings.report(reported)
        return reported.code
    except KeyboardInterrupt:
        return _INTERRUPTED
    except BrokenPipeError:  # `ls | head -1`: the reader has enough
        _discard(sys.stdout)
        return _PIPE_CLOSED
    except Stopped as stop:
        _discard(sys.stdout)  # the rest of the output could block for ever
        if settings is not None:
            settings.report_end(stop.code)
        return stop.code


def _invoke(args: list[str], settings: "Invocation") -> int:
    """Run the command, or answer a request of the shell for completions."""
    from scuttled.cli.declaration import run_usual_form

    completion = os.environ.get("_SCUTTLED_COMPLETE")
    code = None if completion else run_usual_form(args, settings)
    if code is not None:
        return code
    from scuttled.cli.cli import cli, invoke

    if completion:
        from scuttled.cli.commands.completion import complete

        return complete(cli, completion, settings)
    return invoke(cli, args, settings)


def _to_scuttled_error(error: Exception) -> "ScuttledError":
    """Return the error to report for any exception. An unexpected one is a bug."""
    from errno import EBADF, EFAULT, EINVAL

    from scuttled.errors import SOFTWARE, TEMPFAIL, ScuttledError, StorageError, Unavailable

    if isinstance(error, ScuttledError):
        return error
    # Some causes pass, and the units do not restart a daemon that exits with 69.
    passing = TEMPFAIL if "serve" in sys.argv and os.environ.get("NOTIFY_SOCKET") else None
    if isinstance(error, MemoryError):
        hint = "free -h; ulimit -v; for a daemon also scuttled doctor, and storage.max_size"
        return Unavailable("out of memory", code=passing, hint=hint)
    # The system has refused a valid call: a full or read-only disk, a limit, a missing permission.
    if isinstance(error, OSError) and error.errno not in (None, EBADF, EFAULT, EINVAL):
        place = "" if error.filename is None else f"{error.filename}: "
        return StorageError(f"{place}{error.strerror}")
    if isinstance(error, ImportError) and error.name in sys.stdlib_module_names:
        message = f"this Python ({sys.executable}) was built without a part that scuttled needs"
        hint = "install scuttled with another Python, such as that of your distribution"
        return Unavailable(f"{message}: {error}", hint=hint)
    try:
        time.time()
    except OverflowError:  # Python counts nanoseconds in 63 bits: not even its logging works then
        message = "the clock of this machine is set beyond the year 2262"
        return Unavailable(message, code=passing, hint="timedatectl set-ntp true")
    message = f"a bug: {type(error).__name__}: {error}"
    return ScuttledError(message, code=SOFTWARE, hint="run it again with -vv and report the output")


def _discard(stream: "TextIO | None") -> None:
    """Redirect `stream` to /dev/null, so that flushing it can neither fail nor block."""
    try:
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, stream.fileno())  # type: ignore[union-attr]
        os.close(devnull)
    except (OSError, ValueError, AttributeError):
        pass


if __name__ == "__main__":
    main()
