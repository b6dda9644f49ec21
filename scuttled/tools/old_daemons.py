"""Explains what a daemon of an earlier release rejects."""

from collections.abc import Iterator
from contextlib import contextmanager

from scuttled.errors import UsageError


@contextmanager
def explaining_old_daemon() -> Iterator[None]:
    """Explain why a daemon rejects the operation `services` with a valid name."""
    try:
        yield
    except UsageError as error:
        message = f"the daemon is too old for services; upgrade and restart it ({error.message})"
        raise UsageError(message, hint="scuttled version") from None
