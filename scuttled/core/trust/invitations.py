"""Invitations: the line that admits another machine, and the record of those issued by this node.

    line:  scuttled-<base64url>
    | version u8 | key 32 bytes | secret 16 bytes | expires u40 seconds since 1970
    | addresses, with commas between them | crc32 of all that |

The line contains the key of the inviting node, so its user can't be led to any other node, and a
secret that only the inviter knows. The secret is sent over the link after the inviter has proven
its key. The inviter then admits the key that the other end has proven (trust.py). Only the inviter
counts the uses, so a single node decides whether an invitation is used up. It stores hashes of the
secrets, and never the secrets. The beginning of such a hash is the *id* of the invitation, by which
people list and withdraw it.
"""

import json
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from hashlib import blake2b
from typing import Any, NamedTuple
from unicodedata import category
from zlib import crc32

from scuttled.core.protocol.handshake import Refusal
from scuttled.core.protocol.messages import Code
from scuttled.core.replica.signatures import KEY_BYTES
from scuttled.errors import DataError, Refused
from scuttled.util.units import format_duration

PREFIX = "scuttled-"
SECRET_BYTES = 16
ID_CHARS = 12
ADDRESSES_MAX = 8
LINE_CHARS_MAX = 4096
TEXT_CHARS_MAX = 4 * LINE_CHARS_MAX  # including the text around it that was pasted, too
OPEN_MAX = 1000  # invitations that are remembered; the oldest invalid ones are dropped first
REMEMBERED_MS = 7 * 86_400_000  # an expired invitation is kept this long, to explain a refusal
USES_MAX = 10_000
FOR_MS_MAX = 30 * 86_400_000

REMEMBERED_MAX = 512  # keys of each kind
OPEN = "open"  # the state of an invitation that is still valid

_VERSION = 1
# The file is a JSON object. Besides the hashes of the secrets, it has these entries: the key of
# this node, and four lists of keys of other nodes.
_KEY = "key"
ADMITTED = "came"  # used an invitation that was dropped since, or presented one as a member
JOINED = "joined"  # has issued an invitation that this node has used
EXPELLED = "expelled"  # was expelled by this node
EXCLUDED_BY = "excluded_by"  # has refused this node as expelled

# Offsets in a decoded line.
_EXPIRES_AT = 1 + KEY_BYTES + SECRET_BYTES
_ADDRESSES_AT = _EXPIRES_AT + 5

# Characters that may surround a piece of a pasted line: quotes, or the "> " of a reply.
_PUNCTUATION = re.compile(r"^[^A-Za-z0-9_-]+|[^A-Za-z0-9_-]+$")


class Invitation(NamedTuple):
    """The contents of a line."""

    addresses: tuple[str, ...]
    key: bytes  # of the inviting node
    secret: bytes
    expires_ms: int

    @property
    def id(self) -> str:
        return _digest(self.secret)[:ID_CHARS]

    @property
    def line(self) -> str:
        body = (
            bytes((_VERSION,))
            + self.key
            + self.secret
            + (self.expires_ms // 1000).to_bytes(5, "big")
            + ",".join(self.addresses).encode()
        )
        data = body + crc32(body).to_bytes(4, "big")
        return PREFIX + _encode(data)


def _encode(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")


def read_line(text: str) -> Invitation:
    """Find the invitation in text that a user has pasted.

    The text may be wrapped by a mail program, quoted, contain invisible characters, or include the
    command around the line. Raises DataError, which never contains the secret.
    """
    visible = "".join(char for char in text[:TEXT_CHARS_MAX] if category(char) != "Cf")
    _, *candidates = visible.split(PREFIX)
    if not candidates:
        raise DataError(f"no invitation found in {len(text)} characters (it begins with {PREFIX})")
    damaged = DataError(
        "the invitation is mistyped or cut off: checksum mismatch",
        hint="copy the whole line again, or issue a new one: scuttled invite",
    )
    data = next(filter(None, map(_decode, candidates)), None)
    if data is None:
        raise damaged
    body = data[:-4]
    if body[0] != _VERSION:
        raise DataError(
            f"unsupported invitation version {body[0]} (supported: {_VERSION})",
            hint="update scuttled on this machine",
        )
    try:
        return Invitation(
            tuple(filter(None, body[_ADDRESSES_AT:].decode().split(","))),
            body[1 : 1 + KEY_BYTES],
            body[1 + KEY_BYTES : _EXPIRES_AT],
            int.from_bytes(body[_EXPIRES_AT:_ADDRESSES_AT], "big") * 1000,
        )
    except UnicodeDecodeError:
        raise damaged from None


def _decode(text: str) -> bytes | None:
    """Return body and checksum of the invitation at the start of `text`.

    Returns None if it is incomplete. Raises DataError if it is too long.
    """
    # The line may be wrapped, and followed by other text. So add words until the checksum matches.
    encoded = ""
    for word in text.split():
        encoded += _PUNCTUATION.sub("", word)
        if len(PREFIX) + len(encoded) > LINE_CHARS_MAX:
            raise DataError(
                f"invitation too long: {len(encoded)} characters (at most {LINE_CHARS_MAX})"
            )
        try:
            data = urlsafe_b64decode(encoded + "=" * (-len(encoded) % 4))
        except ValueError:
            continue
        if _encode(data) != encoded:  # the decoder ignores foreign characters, and some bits
            continue
        if len(data) >= _ADDRESSES_AT + 4 and crc32(data[:-4]).to_bytes(4, "big") == data[-4:]:
            return data
    return None


def _digest(secret: bytes) -> str:
    """Return the hash by which an invitation is stored and found. It does not reveal the secret."""
    return blake2b(secret, digest_size=16).hexdigest()


@dataclass(slots=True)
class IssuedInvitation:
    """An invitation that this node has issued."""

    uses: int
    expires_ms: int
    redeemed: list[str] = field(default_factory=list)  # keys of the nodes that used it
    withdrawn: bool = False

    @property
    def is_used_up(self) -> bool:
        return len(self.redeemed) >= self.uses

    def state(self, wall_ms: int) -> str:
        """Return OPEN if it admits another machine, or else why it does not."""
        if self.withdrawn:
            return "withdrawn"
        if self.is_used_up:
            return "used"
        return OPEN if wall_ms < self.expires_ms else "expired"


ON_DISK: Future[None] = Future()
ON_DISK.set_result(None)

# Saves the text that its argument returns. The Future completes when the text is on disk.
SaveFile = Callable[[Callable[[], str]], Future[None]]


class Invitations:
    """The invitations that this node has issued, and the keys that it has admitted or expelled.

    Each method that changes them returns a `Future`, which completes when the change is on disk. If
    it fails with a StorageError, the change was undone. Callers must confirm nothing before that.
    """

    def __init__(self, save: SaveFile | None = None, saved: str = "", key: bytes = b"") -> None:
        """`saved` is the text of an earlier run, and `key` this node's key.

        If the text belongs to another key, it is ignored. Without `save`, nothing is saved.
        """
        self._save_file = save
        self._saving = ON_DISK  # the latest change that may not be on disk yet
        self._key = key.hex()
        self._issued: dict[str, IssuedInvitation] = {}  # by the hash of the secret
        self._keys: dict[str, list[str]] = {
            kind: [] for kind in (ADMITTED, JOINED, EXPELLED, EXCLUDED_BY)
        }
        try:
            rows: Any = json.loads(saved or "{}")
        except (ValueError, RecursionError):
            return
        # Damaged records are left out, so no node can join by them.
        if not isinstance(rows, dict) or rows.get(_KEY, "") != self._key:
            return
        for name, row in rows.items():
            if name in self._keys and isinstance(row, list):
                self._keys[name] = list(filter(_is_key, row))[-REMEMBERED_MAX:]
            elif isinstance(row, dict):
                with suppress(TypeError, KeyError, ValueError, OverflowError):
                    keys = list(filter(_is_key, row["redeemed"]))
                    self._issued[name] = IssuedInvitation(
                        int(row["uses"]), int(row["expires_ms"]), keys, bool(row.get("withdrawn"))
                    )

    def change_key(self, key: bytes) -> None:
        """Start with another key of this node. All records belong to the previous one."""
        self._key = key.hex()
        self._issued = {}
        self._keys = {kind: [] for kind in self._keys}

    def _save(self, undo: Callable[[], object]) -> Future[None]:
        """Save a change, and `undo` it if that fails."""
        if self._save_file is None:
            return ON_DISK

        def finish(saving: Future[None]) -> None:
            if saving.exception() is not None:
                undo()
            if self._saving is saving:
                self._saving = ON_DISK

        saving = self._saving = self._save_file(self._to_json)
        saving.add_done_callback(finish)
        return saving

    def _to_json(self) -> str:
        rows: dict[str, object] = {digest: asdict(row) for digest, row in self._issued.items()}
        return json.dumps({**rows, _KEY: self._key, **self._keys}, indent=0)

    def issue(self, secret: bytes, uses: int, expires_ms: int, wall_ms: int) -> Future[None]:
        """Record a new invitation. Raises Refused if there are too many."""
        for digest, row in list(self._issued.items()):
            if wall_ms - row.expires_ms > REMEMBERED_MS:
                self._drop(digest)
        rows = self._issued.items()
        invalid = [digest for digest, row in rows if row.state(wall_ms) != OPEN]
        for digest in invalid[: max(0, len(self._issued) + 1 - OPEN_MAX)]:
            self._drop(digest)
        if len(self._issued) >= OPEN_MAX:
            raise Refused(f"too many open invitations (at most {OPEN_MAX})")
        self._issued[_digest(secret)] = IssuedInvitation(uses, expires_ms)
        return self._save(lambda: self._issued.pop(_digest(secret), None))

    def issued(self) -> list[tuple[str, IssuedInvitation]]:
        """Return the invitations that are remembered with their ids, the oldest first."""
        return [(digest[:ID_CHARS], row) for digest, row in self._issued.items()]

    def withdraw(self, invitation: IssuedInvitation, wall_ms: int) -> Future[None]:
        """Admit no further machines by an invitation. Those that have used it stay."""
        if invitation.withdrawn:
            return self._saving
        expires_ms = invitation.expires_ms

        def undo() -> None:
            invitation.withdrawn = False
            invitation.expires_ms = expires_ms

        invitation.withdrawn = True
        invitation.expires_ms = min(expires_ms, wall_ms)  # earlier releases read only this
        return self._save(undo)

    def _drop(self, digest: str) -> None:
        """Drop an invitation, but remember the keys that used it.

        It may only seem to have expired long ago, because the clock is wrong.
        """
        self._keys[ADMITTED] = [*self._keys[ADMITTED], *self._issued.pop(digest).redeemed][
            -REMEMBERED_MAX:
        ]

    def redeem(self, secret: bytes, key: bytes, wall_ms: int) -> Future[None]:
        """Use the invitation with this secret for a key.

        Using it again with the same key does not count, because the first answer may have been
        lost. Raises Refusal if the invitation is unknown, withdrawn, used up or expired.
        """
        invitation = self._issued.get(_digest(secret))
        if invitation is None:
            raise Refusal(Code.INVITATION, "this node did not issue that invitation")
        if key.hex() in invitation.redeemed:
            return self._saving
        if invitation.withdrawn:
            raise Refusal(Code.INVITATION, "that invitation was withdrawn")
        if invitation.is_used_up:
            times = "once" if invitation.uses == 1 else f"{invitation.uses} times"
            raise Refusal(Code.INVITATION, f"that invitation is used up: it was valid {times}")
        if wall_ms >= invitation.expires_ms:
            ago = format_duration((wall_ms - invitation.expires_ms) / 1000)
            raise Refusal(Code.INVITATION, f"that invitation expired {ago} ago")
        invitation.redeemed.append(key.hex())
        return self._save(lambda: invitation.redeemed.remove(key.hex()))

    def note_shown(self, secret: bytes, key: bytes, wall_ms: int) -> None:
        """Remember a member that has shown a valid invitation, without counting a use."""
        invitation = self._issued.get(_digest(secret))
        if invitation is not None and invitation.state(wall_ms) == OPEN:
            self.note(ADMITTED, key)

    def note(self, kind: str, *keys: bytes) -> Future[None]:
        """Remember keys in the list `kind`: ADMITTED, JOINED, EXPELLED or EXCLUDED_BY."""
        known = self._keys[kind]
        new = [key.hex() for key in keys if key.hex() not in known]
        if not new:
            return self._saving
        self._keys[kind] = [*known, *new][-REMEMBERED_MAX:]

        def undo() -> None:
            self._keys[kind] = [key for key in self._keys[kind] if key not in new]

        return self._save(undo)

    def keys(self, kind: str) -> list[bytes]:
        """Return the remembered keys. ADMITTED includes all that used a valid invitation."""
        keys = list(self._keys[kind])
        if kind == ADMITTED:
            keys += [key for row in self._issued.values() for key in row.redeemed]
        return [bytes.fromhex(key) for key in keys]

    def count(self, wall_ms: int) -> int:
        """Return how many invitations are still valid."""
        return sum(row.state(wall_ms) == OPEN for row in self._issued.values())


def _is_key(text: object) -> bool:
    try:
        return isinstance(text, str) and len(bytes.fromhex(text)) == KEY_BYTES
    except ValueError:
        return False
