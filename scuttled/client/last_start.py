"""The options with which a daemon was last started, for the hint that starts it again.

A plain `scuttled serve` may listen elsewhere or use another state, and so split the cluster. The
options are in a hidden file beside the control socket, each followed by a NUL.
"""

import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress

BYTES_MAX = 64 << 10


def _path(socket: str) -> str:
    folder, name = os.path.split(socket)
    return os.path.join(folder, f".{name}.serve")


def remember(socket: str, options: Sequence[str]) -> None:
    """Keep the options of the daemon at `socket`. An error costs only a hint, and is ignored."""
    path = _path(socket)
    with suppress(OSError):
        os.unlink(path)
    if options:
        with suppress(OSError):
            os.makedirs(os.path.dirname(path) or ".", 0o700, exist_ok=True)
            with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
                file.writelines(os.fsencode(word) + b"\0" for word in options)


def serve_command(sockets: Iterable[str]) -> str:
    """Return the command that starts the daemon of one of these sockets as it last ran."""
    for socket in sockets:
        with suppress(OSError), open(os.open(_path(socket), os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid == os.geteuid():  # others must not dictate a command
                options = (file.read(BYTES_MAX) or b"").split(b"\0")[:-1]
                return shlex.join(["scuttled", "serve", *map(os.fsdecode, options)])
    return "scuttled serve"
