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


def _recall(socket: str) -> list[str]:
    with suppress(OSError), open(os.open(_path(socket), os.O_NONBLOCK), "rb") as file:
        if os.fstat(file.fileno()).st_uid == os.geteuid():  # others must not dictate a command
            return [*map(os.fsdecode, (file.read(BYTES_MAX) or b"").split(b"\0")[:-1])]
    return []


def listen_command(sockets: Iterable[str], listen: str) -> str:
    """Return the `serve` command of the last start, but with this address to listen on."""
    words = next((w for w in map(_recall, sockets) if w and w[0].startswith("-")), [])
    if "--listen" in words:
        at = words.index("--listen")
        del words[at : at + 2]
    return shlex.join(["scuttled", "serve", "--listen", listen, *words])


def serve_command(sockets: Iterable[str]) -> str:
    """Return the command that starts the daemon of one of these sockets as it last ran."""
    for socket in sockets:
        instance = _INSTANCE_SOCKET.fullmatch(os.fspath(socket))
        if instance and os.path.exists(f"/etc/scuttled/{instance[1]}.toml"):
            return f"sudo systemctl start scuttled@{instance[1]}"
        if words := _recall(socket):
            is_whole = not words[0].startswith("-")
            return shlex.join(words if is_whole else ["scuttled", "serve", *words])
    return "scuttled serve"
