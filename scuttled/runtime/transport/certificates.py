"""X.509 certificates (extra `secure`): reading, checking and issuing them.

All that needs X.509 from the cryptography package is here. Without that package, importing this
module raises Unavailable; so modules that work without TLS import it inside of functions.
"""

import ipaddress
import re
import warnings
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache
from hashlib import blake2b, sha256
from shlex import quote
from typing import Any, NamedTuple, TypeVar

from scuttled.errors import DataError, UsageError, not_installed
from scuttled.util.units import format_duration

try:
    from cryptography import x509
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.serialization import (
        BestAvailableEncryption,
        Encoding,
        NoEncryption,
        PrivateFormat,
        PublicFormat,
        load_pem_private_key,
    )
    from cryptography.utils import CryptographyDeprecationWarning
    from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
except ImportError:
    raise not_installed("TLS", "secure") from None

# Nodes both dial and accept connections, so their certificates are for clients and servers.
NODE_USES = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
}

E = TypeVar("E", bound=x509.ExtensionType)


class Certificate:
    """One X.509 certificate, with the properties that checks and messages need."""

    def __init__(self, parsed: x509.Certificate) -> None:
        """Read everything now, since cryptography parses lazily. Raises one of DAMAGED."""
        self.x509 = parsed
        self.der = parsed.public_bytes(Encoding.DER)
        self.subject = _common_name(parsed.subject)
        self.issuer = _common_name(parsed.issuer)
        self.begins = parsed.not_valid_before_utc
        self.ends = parsed.not_valid_after_utc
        self.key = describe_key(parsed.public_key())  # such as `ECDSA P-256`
        identifier = self._extension(x509.SubjectKeyIdentifier)
        self.key_id = identifier.digest if identifier is not None else None
        # As in OpenSSL, the signature of a root does not matter: old ones use SHA-1 or MD5.
        authority = self._extension(x509.AuthorityKeyIdentifier)
        key_ids = {self.key_id, authority.key_identifier if authority else None} - {None}
        self.is_root = parsed.subject == parsed.issuer and len(key_ids) <= 1
        if constraints := self._extension(x509.BasicConstraints):
            self.is_ca = constraints.ca
        elif usage := self._extension(x509.KeyUsage):  # roots from before basicConstraints
            self.is_ca = self.is_root and usage.key_cert_sign
        else:
            self.is_ca = self.is_root and parsed.version is x509.Version.v1
        # Host names and addresses that it is valid for; its common name if it lists none.
        self.names: tuple[str, ...] = (self.subject,) if self.subject else ()
        if names := self._extension(x509.SubjectAlternativeName):
            addresses = names.get_values_for_type(x509.IPAddress)
            self.names = (*names.get_values_for_type(x509.DNSName), *map(str, addresses))
        # The uses that a node needs and this certificate does not allow. Without the extension,
        # it allows all.
        uses = self._extension(x509.ExtendedKeyUsage) or NODE_USES.values()
        self.uses_missing = [name for name, use in NODE_USES.items() if use not in uses]

    def _extension(self, kind: type[E]) -> E | None:
        try:
            return self.x509.extensions.get_extension_for_class(kind).value
        except x509.ExtensionNotFound:
            return None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Certificate) and self.der == other.der

    def __hash__(self) -> int:
        return hash(self.der)

    @property
    def pem(self) -> bytes:
        return self.x509.public_bytes(Encoding.PEM)

    @property
    def fingerprint(self) -> str:
        """SHA-256 of the whole certificate, in the format of openssl."""
        return sha256(self.der).digest().hex(":").upper()

    @property
    def key_digest(self) -> bytes:
        """SHA-256 of the public key. A renewed certificate may keep its key."""
        key = self.x509.public_key()
        return sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()

    @property
    def last_day(self) -> str:
        """When it expires, for messages."""
        return _format_time(self.ends)

    @property
    def description(self) -> str:
        """Subject and issuer: enough to identify the certificate in a message."""
        return f"'{self.subject}', issued by '{self.issuer}'"

    def is_signed_by(self, other: "Certificate") -> bool:
        try:
            self.x509.verify_directly_issued_by(other.x509)
        except (*DAMAGED, InvalidSignature):
            return False
        return True

    def is_valid_for(self, name: str) -> bool:
        """Return whether the certificate is valid for `name`.

        `*.lan` matches one label below lan. A name without dots also matches the first label of a
        longer name, since machines are often called by their short names.
        """
        wanted = name.lower().rstrip(".")
        patterns = (*self.names, self.subject)
        return any(_name_matches(wanted, pattern.lower().rstrip(".")) for pattern in patterns)


def _common_name(name: x509.Name) -> str:
    """Return the common name, or the whole name if it has none."""
    common = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(common[0].value) if common else name.rfc4514_string()


def describe_key(key: Any) -> str:
    """Describe a public key: `RSA 3072`, `ECDSA P-256`, `Ed25519`."""
    kind = type(key).__name__.removesuffix("PublicKey").removeprefix("_")
    if curve := getattr(key, "curve", None):
        return f"ECDSA {curve.name.replace('secp', 'P-').removesuffix('r1')}"
    size = getattr(key, "key_size", None)
    return f"{kind} {size}" if size else kind


def _name_matches(name: str, pattern: str) -> bool:
    if name == pattern:
        return True
    try:
        return ipaddress.ip_address(name) == ipaddress.ip_address(pattern)
    except ValueError:
        pass
    label, dot, domain = name.partition(".")
    if pattern.startswith("*."):
        return bool(dot) and bool(label) and domain == pattern[2:]
    return not dot and pattern.partition(".")[0] == name


# --- files ---

FILE_BYTES_MAX = 1 << 20
DAMAGED = (
    *(ValueError, TypeError, UnsupportedAlgorithm),
    *(x509.UnsupportedGeneralNameType, x509.InvalidVersion, x509.DuplicateExtension),
)
_CERTIFICATE_MARKER = b"BEGIN CERT"
_PKCS8 = re.compile(rb"(-----BEGIN PRIVATE KEY-----)([^-]+)(-----END PRIVATE KEY-----)")


def parse_certificates(text: bytes, where: str, *, is_der: bool = False) -> tuple[Certificate, ...]:
    """Parse all certificates of a PEM or DER file, in file order.

    `where` names the file in errors. Set `is_der` for a peer's certificate: one of its fields
    could contain another certificate as PEM. Raises DataError.
    """
    if not text.strip():
        raise DataError(f"{where} is empty: expected a certificate, as PEM or DER")
    try:
        # Old roots have the serial number 0, which OpenSSL accepts.
        with warnings.catch_warnings(action="ignore", category=CryptographyDeprecationWarning):
            if not is_der and b"-----BEGIN" in text:
                return tuple(map(Certificate, x509.load_pem_x509_certificates(text)))
            return (Certificate(x509.load_der_x509_certificate(text)),)
    except DAMAGED as error:
        fault = "damaged certificate" if _CERTIFICATE_MARKER in text else "no certificate found"
        if _CERTIFICATE_MARKER not in text and b"PRIVATE KEY" in text:
            fault = "contains a private key, but no certificate"
        reason = re.split(r"\n|, see http|\. See ", str(error))[0]
        raise DataError(f"{where}: {fault} ({reason.rstrip('.'):.200})") from None


def parse_key(text: bytes, where: str) -> Any:
    """Parse the private key of a PEM file. `where` names the file in errors. Raises DataError."""
    try:
        return load_pem_private_key(text, None)
    except TypeError:
        raise DataError(
            f"{where}: the key has a passphrase, but a daemon needs one without",
            hint=f"openssl pkey -in {quote(str(where))} -out PLAIN_KEY; chmod 600 PLAIN_KEY",
        ) from None
    except (ValueError, UnsupportedAlgorithm):
        fault = "contains a certificate, but no private key" if _CERTIFICATE_MARKER in text else ""
        raise DataError(f"{where}: {fault or 'no private key in PEM format found'}") from None


def is_key_of(key: Any, certificate: Certificate) -> bool:
    """Return whether `key`, a private key, belongs to `certificate`."""
    return bool(key.public_key() == certificate.x509.public_key())


def key_to_pem(key: Any) -> bytes:
    """Return a private key as PEM, without a passphrase."""
    pem: bytes = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return pem


def plain_key(text: bytes, key: Any) -> bytes:
    """Return the private `key`, which was parsed from `text`, as PEM for OpenSSL.

    A key in PKCS #8 stays as it is, since cryptography would turn one for RSA-PSS into plain RSA.
    """
    if (found := _PKCS8.search(text)) is None:
        return key_to_pem(key)
    return b"\n".join([found[1], *found[2].split(), found[3], b""])


def encrypt_key(key_pem: bytes, passphrase: bytes) -> bytes:
    """Return a private key as PEM, encrypted with `passphrase`."""
    encryption = BestAvailableEncryption(passphrase)
    key = load_pem_private_key(key_pem, None)
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)


# --- renewed CAs ---


def in_use(certificates: Sequence[Certificate], now: datetime) -> tuple[Certificate, ...]:
    """Return the certificates without those that are invalid now and have a valid namesake.

    Among issuers of one name, OpenSSL prefers one that is valid. But it takes the first if it does
    not check the times, as on links.
    """
    valid = {cert for cert in certificates if cert.begins <= now <= cert.ends}
    names = {cert.x509.subject for cert in valid}
    return tuple(cert for cert in certificates if cert in valid or cert.x509.subject not in names)


def is_replaced(
    ca: Certificate, others: Iterable[Certificate], now: datetime, soon_days: float
) -> bool:
    """Return whether `others` has a CA with the name and key of `ca` that is valid long enough."""
    return any(
        other.x509.subject == ca.x509.subject
        and other.key_digest == ca.key_digest
        and not time_fault(other, now, soon_days)
        for other in others
    )


# --- faults ---
#
# `ssl` only reports that a certificate is bad. People want to know which one, what is wrong with
# it, and what to do. So everything that the certificates alone show is checked here, in one
# sentence that both ends can log. `ssl` checks only signatures and chains.

CHAIN_MAX = 8  # certificates from a leaf to its root


def _format_time(at: datetime) -> str:
    return f"{at:%Y-%m-%d %H:%M} UTC"


def _format_span(span: timedelta) -> str:
    seconds = span.total_seconds()
    return f"{seconds / 86_400:.0f} d" if seconds >= 86_400 else format_duration(max(seconds, 1.0))


def time_fault(certificate: Certificate, now: datetime, soon_days: float = 0) -> str:
    """Describe what is wrong with a certificate's validity period, such as "expired at ...".

    Returns "" if the certificate is valid and does not expire within `soon_days` days.
    """
    begins, ends = certificate.begins, certificate.ends
    if now > ends:
        return f"expired at {_format_time(ends)}, {_format_span(now - ends)} ago"
    if now < begins:
        return f"is not valid before {_format_time(begins)}, {_format_span(begins - now)} from now"
    if ends - now <= timedelta(days=soon_days):
        return f"expires at {_format_time(ends)}, in {_format_span(ends - now)}"
    return ""


def chain_fault(chain: Sequence[Certificate], now: datetime) -> str:
    """Describe what is wrong with the validity periods of a chain that a peer has shown.

    Both ends can log the sentence. Returns "" if all certificates are valid now.
    """
    subject = chain[0].subject
    for certificate in chain:
        if not (fault := time_fault(certificate, now)):
            continue
        what = "the certificate"
        renew = f"scuttled cert issue {quote(subject)} --renew"
        remedy = f"renew it there ({renew}), then scuttled reload"
        if certificate is not chain[0]:
            what = f"in the chain of '{subject}', the CA"
            remedy = "renew that CA and the certificates that it issued"
        if now < certificate.begins:
            remedy = "check the clocks of both nodes and of the CA"
        return f"{what} {certificate.description}, {fault}: {remedy}"
    return ""


def name_fault(leaf: Certificate, name: str) -> str:
    """Describe why the certificate `leaf` does not match `name`. Returns "" if it does."""
    if leaf.is_valid_for(name):
        return ""
    names = ", ".join(leaf.names) or "no name"
    return (
        f"the certificate of '{name}' is for {names}, not for '{name}': "
        f"issue one (scuttled cert issue {quote(name)}), or change the name (node.name, --name)"
    )


def descends_from(
    intermediate: Certificate, others: Iterable[Certificate], ca: Sequence[Certificate]
) -> bool:
    """Return whether signatures lead from an intermediate CA to a root in `ca`, through `others`.

    This says nothing about what it issues: only a handshake does (see `rehearsal`).
    """
    unused = {*(cert for cert in others if not cert.is_root), *ca}
    level = {intermediate}
    for _ in range(CHAIN_MAX):
        level = {issuer for issuer in unused if any(cert.is_signed_by(issuer) for cert in level)}
        if any(cert.is_root for cert in level):
            return True
        unused -= level
    return False


# --- issuing ---


def _issue(
    subject: str,
    key: Any,
    issuer: Certificate | None,
    signer: Any,
    validity: tuple[datetime, datetime],
    *,
    is_ca: bool = False,
    serial: int = 0,
    names: Sequence[x509.GeneralName] = (),
) -> Certificate:
    """Return a certificate for the public key `key`, signed with the private key `signer`.

    Without an `issuer` it is a root. A CA can issue certificates of nodes, but not of other CAs.
    The serial number is random unless it is given.
    """
    subject_name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject)])
    begins, ends = (at.replace(microsecond=0) for at in validity)
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    if issuer is not None and issuer.key_id is not None:  # tools compute it in different ways
        authority = x509.AuthorityKeyIdentifier(issuer.key_id, None, None)
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject_name)
        .issuer_name(issuer.x509.subject if issuer is not None else subject_name)
        .public_key(key)
        .serial_number(serial or x509.random_serial_number())
        .not_valid_before(begins)
        .not_valid_after(ends)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(authority, critical=False)
    )
    if not is_ca:
        builder = builder.add_extension(x509.ExtendedKeyUsage(NODE_USES.values()), critical=False)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    # Ed25519 and Ed448 have a built-in digest and accept no other.
    has_own_digest = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return Certificate(builder.sign(signer, None if has_own_digest else SHA256()))


# --- the CA of `scuttled cert`: ECDSA on P-256, which every TLS library supports ---

# Certificates are valid from a day before they are made, for peers whose clocks are behind.
BACKDATE = timedelta(days=1)
NAME_CHARS_MAX = 64  # limit for common names (X.520)

_HOST = re.compile(r"(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]*)(\.[A-Za-z0-9_][A-Za-z0-9_-]*)*\.?")
_HOST_CHARS_MAX = 253


class Issued(NamedTuple):
    """A certificate, and its private key as PEM."""

    certificate: Certificate
    key_pem: bytes


def make_ca(name: str, days: int, now: datetime) -> Issued:
    """Create a root CA. Raises UsageError."""
    key = ec.generate_private_key(ec.SECP256R1())
    validity = now - BACKDATE, now + timedelta(days=days)
    certificate = _issue(_check_name(name), key.public_key(), None, key, validity, is_ca=True)
    return Issued(certificate, key_to_pem(key))


def issue(
    ca: Issued,
    name: str,
    others: Iterable[str],
    days: int,
    now: datetime,
    *,
    key_pem: bytes = b"",
) -> Issued:
    """Issue a node's certificate for `name` and `others`, with the key `key_pem` or a new one.

    It expires after `days`, or with its CA if that is earlier. Raises UsageError.
    """
    names = [general_name(text) for text in dict.fromkeys((name, *others))]
    key_pem = key_pem or key_to_pem(ec.generate_private_key(ec.SECP256R1()))
    public: Any = load_pem_private_key(key_pem, None).public_key()
    signer = load_pem_private_key(ca.key_pem, None)
    validity = now - BACKDATE, min(now + timedelta(days=days), ca.certificate.ends)
    issued = _issue(_check_name(name), public, ca.certificate, signer, validity, names=names)
    return Issued(issued, key_pem)


def general_name(name: str) -> x509.GeneralName:
    """Return a host name, `*.` and a domain, or an IP address for a certificate.

    Raises UsageError for anything else.
    """
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        if len(name) <= _HOST_CHARS_MAX and _HOST.fullmatch(name):
            return x509.DNSName(name)
    hint = ""
    if not name.isascii():
        hint = "write non-ASCII names as in DNS: xn--..."
    elif name.count(":") == 1:
        hint = f"leave out the port: {name.partition(':')[0]}"
    raise UsageError(f"{name!r} is not a host name or an IP address", hint=hint)


def _check_name(name: str) -> str:
    if not 0 < len(name) <= NAME_CHARS_MAX or not name.isprintable():
        raise UsageError(
            f"invalid name {name!r:.100} for a certificate "
            f"(allowed: 1 to {NAME_CHARS_MAX} printable characters)"
        )
    return name


# --- the certificate of a node's own key, which contains nothing but the key ---
#
# `ssl` can neither ask for nor accept a certificate without an issuer, and nodes that meet for
# the first time have none in common. So all these certificates have one issuer, whose private key
# is below for everybody to read: its signature proves nothing, by design. It can't issue other
# authorities, so it can't be used to imitate a real PKI.
#
# They never expire: a wrong clock has to be reported as such, and not as a failed handshake.

_FOREVER = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
_ISSUER = "scuttled nodes: proves nothing"
_ISSUER_KEY = ed25519.Ed25519PrivateKey.from_private_bytes(
    blake2b(_ISSUER.encode(), digest_size=32).digest()
)


@cache
def common_issuer() -> Certificate:
    """Return the common issuer, which is the same on every machine."""
    key = _ISSUER_KEY
    return _issue(_ISSUER, key.public_key(), None, key, _FOREVER, is_ca=True, serial=1)


def key_of_certificate(der: bytes) -> bytes:
    """Return the node's public key from a certificate that the common issuer has signed.

    Returns b"" for a certificate of any other issuer.
    """
    try:
        certificate = parse_certificates(der, "the certificate", is_der=True)[0]
    except DataError:
        return b""
    if not certificate.is_signed_by(common_issuer()):
        return b""
    key = certificate.x509.public_key()
    return key.public_bytes_raw() if isinstance(key, ed25519.Ed25519PublicKey) else b""


def node_certificate(seed: bytes) -> Issued:
    """Return the certificate of the key of `seed`, with that key."""
    private = ed25519.Ed25519PrivateKey.from_private_bytes(seed)
    public = private.public_key()
    subject = public.public_bytes_raw().hex()
    serial = int.from_bytes(x509.SubjectKeyIdentifier.from_public_key(public).digest[:8], "big") | 1
    certificate = _issue(subject, public, common_issuer(), _ISSUER_KEY, _FOREVER, serial=serial)
    return Issued(certificate, key_to_pem(private))


def stand_in(leaf: Certificate) -> Issued | None:
    """Return a certificate of the common issuer whose key works in TLS if that of `leaf` does.

    Returns None if TLS 1.3 has no signatures with such keys.
    """
    public = leaf.x509.public_key()
    if leaf.key.split()[0] in ("DSA", "X25519", "X448"):
        return None
    key: Any
    if isinstance(public, ec.EllipticCurvePublicKey):
        key = ec.generate_private_key(public.curve)
    elif isinstance(public, ed448.Ed448PublicKey):
        key = ed448.Ed448PrivateKey.generate()
    else:  # RSA and Ed25519 work with every version of OpenSSL
        return node_certificate(bytes(32))
    certificate = _issue("stand-in", key.public_key(), common_issuer(), _ISSUER_KEY, _FOREVER)
    return Issued(certificate, key_to_pem(key))
