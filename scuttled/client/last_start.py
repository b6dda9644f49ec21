"""The options with which a daemon was last started, for the hint that starts it again.

A plain `scuttled serve` may listen elsewhere or use another state, and so split the cluster. The
options are in a hidden file beside the control socket, each followed by a NUL. For a daemon that a
unit runs, that file has the whole `systemctl` command instead.
"""

import os
import re
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress

BYTES_MAX = 64 << 10
_INSTANCE_SOCKET = re.compile(r"(?:/var)?/run/scuttled-([\w.-]+)/control\.sock")  # scuttled@.socket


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
        instance = _INSTANCE_SOCKET.fullmatch(os.fspath(socket))
        if instance and os.path.exists(f"/etc/scuttled/{instance[1]}.toml"):
            return f"sudo systemctl start scuttled@{instance[1]}"
        with suppress(OSError), open(os.open(_path(socket), os.O_NONBLOCK), "rb") as file:
            if os.fstat(file.fileno()).st_uid == os.geteuid():  # others must not dictate a command
                words = [*map(os.fsdecode, (file.read(BYTES_MAX) or b"").split(b"\0")[:-1])]
                is_whole = words and not words[0].startswith("-")
                return shlex.join(words if is_whole else ["scuttled", "serve", *words])
    return "scuttled serve"
