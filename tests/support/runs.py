"""Keys that sign orders."""

from cryptography.hazmat.primitives import serialization as form
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


def ssh_key(path, passphrase=b"", key=None):
    """Write a key as ssh-keygen does, to `path` and `path.pub`. Returns both paths as text."""
    key = key or Ed25519PrivateKey.generate()
    encryption = form.NoEncryption()
    if passphrase:
        encryption = form.PrivateFormat.OpenSSH.encryption_builder().kdf_rounds(1).build(passphrase)
    path.write_bytes(key.private_bytes(form.Encoding.PEM, form.PrivateFormat.OpenSSH, encryption))
    public = key.public_key().public_bytes(form.Encoding.OpenSSH, form.PublicFormat.OpenSSH)
    path.with_suffix(".pub").write_text(f"{public.decode()} {path.name}@ci\n")
    return str(path), str(path.with_suffix(".pub"))
