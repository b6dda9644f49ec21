"""The configured PKI (extra `secure`): reads its files and checks that they fit together.

    [tls] ca      the CAs whose certificates are accepted: one root or more
          cert    this node's certificate, followed by the intermediate ones up to a root
          key     the private key of that certificate

Each is a path, or `credential:NAME` for a credential that systemd passes to the service
($CREDENTIALS_DIRECTORY).
"""

import os
import stat
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, TypeVar

from scuttled.config.settings import CREDENTIAL
from scuttled.errors import ConfigError, DataError
from scuttled.runtime.machine import user_name

if TYPE_CHECKING:
    from scuttled.transport.certificates import Certificate

CREDENTIALS_DIRECTORY = "CREDENTIALS_DIRECTORY"
SOON_DAYS = 14  # a certificate should be renewed this long before it expires

T = TypeVar("T")


@dataclass(frozen=True)
class Pki:
    """The files named by `[tls]`. Without `chain`, the node shows certificates of its own key."""

    ca: tuple["Certificate", ...]
    chain: tuple["Certificate", ...] = ()  # the node's own certificate first
    key_pem: bytes = b""
    cert_path: str = ""
    verify_names: bool = False

    @property
    def leaf(self) -> "Certificate | None":
        return self.chain[0] if self.chain else None

    @property
    def chain_pem(self) -> bytes:
        """The node's private key and its certificates, or b"" without any."""
        return self.key_pem + b"".join(cert.pem for cert in self.chain)

    @property
    def renewal(self) -> str:
        """Shell command that renews the certificate and has the daemon show the new one.

        It is to be run in the folder of the CA.
        """
        name = quote(self.leaf.subject) if self.leaf is not None else "NAME"
        return f"scuttled cert issue {name} --renew && scuttled reload"

    def warnings(self, wall_ms: int) -> list[str]:
        """Describe why peers reject these certificates at that time, or will do so soon.

        The daemon runs anyway, since they can be replaced by a reload.
        """
        from scuttled.transport.certificates import path_to_ca, time_fault

        now = datetime.fromtimestamp(wall_ms / 1000, UTC)
        warnings = [
            f"the CA {ca.description}: {fault}"
            for ca in self.ca
            if (fault := time_fault(ca, now, SOON_DAYS))
        ]
        if self.leaf is not None:
            about = f"{self.cert_path}: the certificate {self.leaf.description}"
            if fault := time_fault(self.leaf, now, SOON_DAYS):
                warnings.append(f"{about} {fault}")
            if not path_to_ca(self.chain, self.ca):
                roots = ", ".join(f"'{ca.subject}'" for ca in self.ca)
                warnings.append(
                    f"{about}, has no chain to a CA in tls.ca ({roots}): append the intermediate "
                    "certificates to that file"
                )
        return warnings


def read_pki(
    ca: str, cert: str, key: str, environ: Mapping[str, str], *, verify_names: bool = False
) -> Pki | None:
    """Read the files that the settings name, and check them. Returns None if they name none.

    Raises ConfigError, Unavailable.
    """
    if bool(cert) != bool(key):
        given, missing = ("cert", "key") if cert else ("key", "cert")
        raise ConfigError(
            f"tls.{given} is set, but tls.{missing} is not: a certificate needs its key",
            hint=f"set tls.{missing} too, or neither",
        )
    if not ca:
        for setting, is_set in (("cert", cert), ("verify_names", verify_names)):
            if is_set:
                raise ConfigError(
                    f"tls.{setting} is set, but tls.ca is not: it is needed to check the "
                    "certificates of peers",
                    hint="set tls.ca to the certificate of the CA",
                )
        return None

    from scuttled.transport import certificates

    path = resolve_path(ca, "tls.ca", environ)
    roots = _read("ca", path, certificates.parse_certificates)
    for root in roots:
        if not root.is_ca:
            raise ConfigError(
                f"tls.ca: the certificate in {path} is not that of a CA: {root.description}",
                hint="set tls.ca to the certificate of the CA: scuttled cert show FILE",
            )
    if not any(root.is_root for root in roots):
        raise ConfigError(
            f"tls.ca: no root certificate in {path}, only {roots[0].description}",
            hint="add the root certificate to that file",
        )
    if not cert:
        return Pki(roots, verify_names=verify_names)

    path = resolve_path(cert, "tls.cert", environ)
    chain = _read("cert", path, certificates.parse_certificates)
    leaf = chain[0]
    if leaf.is_ca:
        raise ConfigError(
            f"tls.cert: the first certificate in {path} is that of a CA ({leaf.description})",
            hint="put the certificate of the node first, then the intermediate ones",
        )
    if leaf.uses_missing:
        raise ConfigError(
            f"tls.cert: the certificate in {path} ({leaf.description}) is not for "
            f"{' and '.join(leaf.uses_missing)}; nodes need it for both serverAuth and clientAuth",
            hint="scuttled cert issue NAME, which allows both",
        )

    key_path = resolve_path(key, "tls.key", environ)
    private = _read("key", key_path, certificates.parse_key)
    if not certificates.is_key_of(private, leaf):
        kind = certificates.describe_key(private.public_key())
        raise ConfigError(
            f"tls.key: the {kind} key in {key_path} does not belong to the certificate in {path} "
            f"({leaf.description}, {leaf.key})",
            hint="set tls.key to the key of that certificate; in the file of tls.cert, the node's "
            "certificate comes first",
        )
    return Pki(roots, chain, certificates.key_to_pem(private), path, verify_names)


def resolve_path(value: str, setting: str, environ: Mapping[str, str]) -> str:
    """Return the path of a setting, which may be `credential:NAME`. Raises ConfigError."""
    if not value.startswith(CREDENTIAL):
        return value
    name = value.removeprefix(CREDENTIAL)
    directory = environ.get(CREDENTIALS_DIRECTORY)
    if not directory:
        raise ConfigError(
            f"{setting}: can't read {value}: systemd passed no credentials "
            f"(${CREDENTIALS_DIRECTORY} is not set)",
            hint=f"set LoadCredential={name}:/PATH/TO/FILE in the unit, or use a path instead",
        )
    return str(Path(directory, name))


def _read(setting: str, path: str, parse: Callable[[bytes, str], T]) -> T:
    """Return the parsed content of the file that `tls.SETTING` names. Raises ConfigError."""
    from scuttled.transport.certificates import FILE_BYTES_MAX

    try:
        with open(path, "rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            text = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        hint = ""
        if isinstance(error, FileNotFoundError):
            hint = "scuttled cert issue NAME, to create one with your own CA"
        elif isinstance(error, PermissionError):
            hint = f"sudo chown {user_name(os.geteuid())} {quote(path)}"
        message = f"tls.{setting}: can't read {path}: {error.strerror}"
        raise ConfigError(message, hint=hint) from error
    if len(text) > FILE_BYTES_MAX:
        raise ConfigError(f"tls.{setting}: {path} is larger than {FILE_BYTES_MAX >> 20} MiB")
    if setting == "key" and mode & stat.S_IROTH:
        raise ConfigError(
            f"tls.key: every user of this machine can read {path} (mode {mode:04o})",
            hint=f"chmod 600 {quote(path)}; if others may have read it, replace it",
        )
    try:
        return parse(text, path)
    except DataError as error:
        raise ConfigError(f"tls.{setting}: {error.message}", hint=error.hint) from None
