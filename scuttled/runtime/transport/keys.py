"""Ed25519 keys of nodes (extra `secure`): stored beside the state, used by replica/signatures.

    key    the seed, 64 hexadecimal digits, and its crc32, 8 of them

Any 32 bytes are a valid seed, so without a checksum a flipped bit would give the node another
identity.
"""

import secrets
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any
from zlib import crc32

from scuttled.core.replica.default_author import new_author
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.signatures import Check, Keyring, Signer, Verifier
from scuttled.core.replica.update import NodeId
from scuttled.errors import StorageError, UsageError, not_installed
from scuttled.system.whole_file import read_text, replacing, sync_folder

FILE = "key"
OLD_CHECK_FILE = "key.check"  # where older versions kept the checksum
SEED_BYTES = 32


def _ed25519() -> Any:
    """Return cryptography's ed25519 module. Raises Unavailable if it is not installed."""
    try:
        from cryptography.hazmat.primitives.asymmetric import ed25519
    except ImportError:
        raise not_installed("signing", "secure") from None
    return ed25519


def check_with_ed25519() -> Check:
    """Return a function that checks Ed25519 signatures. Raises Unavailable."""
    public_key = _ed25519().Ed25519PublicKey.from_public_bytes
    from cryptography.exceptions import InvalidSignature

    def check(key: bytes, signature: bytes, message: bytes) -> bool:
        try:
            public_key(key).verify(signature, message)
        except (InvalidSignature, ValueError):
            return False
        return True

    return check


def make_signer(seed: bytes) -> Signer:
    """Return a signer with the key of `seed`. Raises Unavailable."""
    private = _ed25519().Ed25519PrivateKey.from_private_bytes(seed)
    return Signer(private.public_key().public_bytes_raw(), private.sign)


def make_keyring(seed: bytes) -> Keyring:
    """Return a keyring that signs with the key of `seed`, and checks. Raises Unavailable."""
    return Keyring(make_signer(seed), check_with_ed25519())


def read_key(directory: Path) -> bytes | None:
    """Return the seed of the key in `directory`, or None if there is none.

    A key of an older version gets a checksum. Raises StorageError.
    """
    path = directory / FILE
    if (text := read_text(path)) is None:
        return None
    digits, _, checksum = text.strip().partition(" ")
    is_old = not checksum
    if is_old:
        checksum = (read_text(directory / OLD_CHECK_FILE) or "").strip()
    try:
        seed = bytes.fromhex(digits)
    except ValueError:
        seed = b""
    if len(seed) != SEED_BYTES or checksum not in ("", _checksum(seed)):
        raise StorageError(
            f"{path} is damaged: it does not contain a key and its checksum",
            hint="restore it from a backup; or remove it, and join again as another node",
        )
    if is_old:
        with suppress(StorageError):  # the next start tries again
            write_key(directory, seed)
    return seed


def write_key(directory: Path, seed: bytes) -> None:
    """Write the key to `directory`, readable by its owner only. Raises StorageError."""
    path = directory / FILE
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        with replacing(path, directory / f"{FILE}.new", mode=0o600) as file:
            file.write(f"{seed.hex()} {_checksum(seed)}\n".encode())
        # Without this, a power cut could lose the key, and the node would start again as a
        # different one.
        sync_folder(directory)
        (directory / OLD_CHECK_FILE).unlink(missing_ok=True)
    except OSError as error:
        raise StorageError(f"can't write {path}: {error.strerror}") from error


def _checksum(seed: bytes) -> str:
    return f"{crc32(seed):08x}"


# --- authors that sign, for programs ---


def signing_author(seed: bytes | None = None, trust: Collection[str] = ()) -> Author:
    """Create an author that signs with the Ed25519 key of `seed` (32 bytes; random by default).

    It only accepts updates signed by the nodes in `trust`, or signed by any node if `trust` is
    empty. Raises Unavailable without the extra `secure`, and UsageError if the seed or an id is not
    valid.
    """
    seed = secrets.token_bytes(SEED_BYTES) if seed is None else seed
    if len(seed) != SEED_BYTES:
        raise UsageError(f"invalid seed: {len(seed)} bytes, expected {SEED_BYTES}")
    try:
        nodes = frozenset(NodeId(bytes.fromhex(node)) for node in trust)
    except ValueError:
        raise UsageError(
            f"invalid trust {trust!r:.80}: expected node ids of 16 hexadecimal digits"
        ) from None
    return new_author(make_signer(seed), Verifier(check_with_ed25519(), nodes))
