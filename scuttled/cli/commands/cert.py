"""`scuttled cert`: a small CA, and checks of any certificate."""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

from scuttled.cli import output
from scuttled.cli.declaration import argument, command, option
from scuttled.cli.files import input_name, read_input, writing
from scuttled.cli.settings import Settings
from scuttled.client.json_form import rfc3339
from scuttled.errors import CantCreate, ConfigError, DataError, NoInput, Refused, UsageError
from scuttled.whole_file import replacing

if TYPE_CHECKING:
    from scuttled.transport.certificates import Certificate, Issued


# --- files: NAME.crt and NAME.key in one folder, and those of the CA in ca.* ---

CA = "ca"


def pair_paths(directory: str, name: str) -> tuple[str, str]:
    """Return the paths of the certificate and the key called `name`."""
    return str(Path(directory, f"{name}.crt")), str(Path(directory, f"{name}.key"))


def format_dir_option(directory: str) -> str:
    """Return the option `--dir` for a hint, or "" for the current directory."""
    return "" if directory == "." else f" --dir {quote(directory)}"


def read_certificates(path: str) -> tuple["Certificate", ...]:
    """Return the certificates in a file, PEM or DER; "-" is standard input.

    Raises NoInput if it cannot be read, DataError if it holds anything else.
    """
    from scuttled.transport.certificates import FILE_BYTES_MAX, parse_certificates

    return parse_certificates(read_input(path, FILE_BYTES_MAX), input_name(path))


def read_issued(directory: str, name: str, *, hint: str) -> "Issued":
    """Return the certificate called `name` with its key.

    Raises NoInput, with `hint`, if one of the files is missing. Raises DataError if the key belongs
    to another certificate.
    """
    from scuttled.transport.certificates import FILE_BYTES_MAX, Issued, is_key_of, parse_key

    crt, key = pair_paths(directory, name)
    for path in (crt, key):
        if not os.path.exists(path):
            raise NoInput(f"{path} does not exist", hint=hint)
    certificate = read_certificates(crt)[0]
    key_pem = read_input(key, FILE_BYTES_MAX)
    if not is_key_of(parse_key(key_pem, key), certificate):
        raise DataError(f"{key} is not the key of {crt} ({certificate.description})")
    return Issued(certificate, key_pem)


def check_absent(*paths: str, hint: str = "") -> None:
    """Raise CantCreate if one of `paths` exists, so that nothing is overwritten."""
    for path in paths:
        if os.path.lexists(path):
            message = f"{path} already exists"
            raise CantCreate(message, hint=hint or "use another directory: --dir DIR")


def write_pair(
    settings: Settings, crt: str, key: str, issued: "Issued", *, is_renewed: bool = False
) -> None:
    """Write a certificate, and its key unless it is renewed, and report their paths.

    After an error neither file is written.
    """
    certificate = issued.certificate
    with writing(crt), ExitStack() as stack:
        if not is_renewed:  # a key is never overwritten, and only its owner may read it
            key_file = stack.enter_context(replacing(key, mode=0o600))
            key_file.write(issued.key_pem)
            key_file.flush()  # a full disk must fail here, before the certificate is in place
        file = stack.enter_context(replacing(crt, mode=0o644))
        os.fchmod(file.fileno(), 0o644)  # the umask may have removed bits
        file.write(certificate.pem)
    message = f"{crt}  {certificate.key}, valid until {certificate.ends:%Y-%m-%d}"
    fields = {"cert": crt, "key_file": key, **_certificate_fields(certificate)}
    settings.show_one(message, [crt, key], fields)
    if settings.form == "table":
        output.line(f"{key}  readable only by its owner")


# --- what `cert check` checks ---

Chain = tuple["Certificate", ...]


def chains_to_check(
    files: Iterable[str], ca: str | None, settings: Settings
) -> Iterator[tuple[str, Chain, Chain]]:
    """Yield each file with its certificates, and those of the CA to check them against.

    The CA is the file `ca`, else the configured CA, else a ca.crt next to the file. Without
    files, yields the certificates of the configuration. Raises UsageError if it names none.
    """
    from scuttled.config.config import load
    from scuttled.transport.pki import read_pki

    if not files:
        loaded = load(settings.environ, flags={})
        config = loaded.config
        pki = read_pki(config.tls_ca, config.tls_cert, config.tls_key, settings.environ)
        if pki is None:
            raise UsageError(
                f"{loaded.path or 'the configuration'} names no certificates ([tls] ca, cert, key)",
                hint="scuttled cert check FILE",
            )
        yield from ((config.tls_ca, (root,), pki.ca) for root in pki.ca)
        yield pki.cert_path, pki.chain, pki.ca
        return
    if ca is None:
        with suppress(ConfigError):
            configured = load(settings.environ, flags={}).config.tls_ca
            ca = configured if os.path.isfile(configured) else None
    for path in files:
        chain = read_certificates(path)
        sibling_ca = str(Path(path).with_name(f"{CA}.crt"))
        ca_path = ca or (sibling_ca if path != "-" and os.path.isfile(sibling_ca) else None)
        if not ca_path and not chain[0].is_root:
            settings.say(f"{path}: not checked against its CA (name its file with --ca)")
        yield path, chain, read_certificates(ca_path) if ca_path else ()


# --- commands ---

_DIRECTORY = option("--dir DIR", "Directory of the files [.].", default=".")
_STYLES = {"good": "32", "soon": "33", "expired": "31", "early": "31", "foreign": "31"}


@command("cert")
def cert() -> None:
    """Create, show and check certificates for nodes.

    A machine whose certificate was issued by the CA in `tls.ca` joins without an invitation.

    Examples:
        scuttled cert ca && scuttled cert issue web1 --san 10.0.0.1
        scuttled cert show ca.crt web1.crt
        scuttled cert check --days 30 web1.crt
        scuttled serve --tls-ca ca.crt --tls-cert web1.crt --tls-key web1.key
    """


@command("cert ca")
def create_ca(
    settings: Settings,
    name: str = option("--name NAME", "Name of the CA [scuttled CA].", default="scuttled CA"),
    days: int = option("--days N", "Days until it expires [3650].", range(1, 36_501), default=3650),
    directory: str = _DIRECTORY,
) -> None:
    """Create a CA: ca.crt for every machine, and a secret ca.key.

    Existing files are never overwritten. Anyone who has ca.key can add nodes to this cluster: keep
    it on a machine that runs no daemon, or offline.

    Examples:
        scuttled cert ca
        scuttled cert ca --dir ~/scuttled-ca --name 'Example fleet' --days 1825
    """
    from scuttled.transport.certificates import make_ca

    crt, key = pair_paths(directory, CA)
    check_absent(crt, key)
    issued = make_ca(name, days, datetime.now(UTC))
    with writing(directory):
        os.makedirs(directory, mode=0o700, exist_ok=True)
    write_pair(settings, crt, key, issued)
    settings.say(f"hint: scuttled cert issue NAME{format_dir_option(directory)}, for each machine")


@command("cert issue")
def issue(
    settings: Settings,
    name: str = argument("NAME"),
    sans: tuple[str, ...] = option("--san ADDR...", "Additional name or address; repeatable."),
    days: int = option("--days N", "Days until it expires [365].", range(1, 36_501), default=365),
    renew: bool = option("--renew", "Replace NAME.crt, but keep its key and names."),
    directory: str = _DIRECTORY,
) -> None:
    """Issue a certificate for the machine NAME.

    Writes NAME.crt and NAME.key, signed by the CA in the same directory. The certificate is valid
    for servers and clients. With --renew the key stays the same, so only NAME.crt has to be copied
    to the machine; then run `scuttled reload` there.

    Examples:
        scuttled cert issue web1
        scuttled cert issue db1 --san db1.example.org --san 10.0.0.2 --days 90
        scuttled cert issue db1 --renew
    """
    from scuttled.transport.certificates import general_name
    from scuttled.transport.certificates import issue as sign

    for san in (name, *sans):
        general_name(san)  # raises UsageError before anything is read
    if name == CA:
        raise UsageError(f"invalid name {name!r}: {name}.crt is the certificate of the CA")
    dir_option = format_dir_option(directory)
    ca = read_issued(directory, CA, hint=f"scuttled cert ca{dir_option}")
    if not ca.certificate.is_ca:
        raise DataError(
            f"{pair_paths(directory, CA)[0]} is not a CA certificate: {ca.certificate.description}"
        )
    crt, key = pair_paths(directory, name)
    now = datetime.now(UTC)
    if now > ca.certificate.ends:
        raise Refused(
            f"the CA '{ca.certificate.subject}' expired on {ca.certificate.ends:%Y-%m-%d}: its "
            "certificates would be invalid",
            hint="scuttled cert ca --dir DIR",
        )
    if renew:
        hint = f"scuttled cert issue {quote(name)}{dir_option}"
        previous = read_issued(directory, name, hint=hint)
        alt_names = sans or [san for san in previous.certificate.names if san != name]
        issued = sign(ca, name, alt_names, days, now, key_pem=previous.key_pem)
    else:
        can_renew = os.path.exists(crt) and os.path.exists(key)
        hint = f"scuttled cert issue {quote(name)} --renew{dir_option}" if can_renew else ""
        check_absent(crt, key, hint=hint)
        issued = sign(ca, name, sans, days, now)
    write_pair(settings, crt, key, issued, is_renewed=renew)
    if issued.certificate.ends == ca.certificate.ends:
        settings.say(f"it expires with its CA, on {issued.certificate.ends:%Y-%m-%d}")


@command("cert show")
def show(settings: Settings, files: tuple[str, ...] = argument("FILE...")) -> None:
    """Show the certificates in each FILE, PEM or DER.

    In a pipe: lines of SUBJECT NAMES ISSUER KEY FROM UNTIL FINGERPRINT FILE.

    Examples:
        scuttled cert show ca.crt web1.crt
        scuttled cert show - < web1.crt
    """
    settings.show(
        [
            {"file": path, **_certificate_fields(cert)}
            for path in files
            for cert in read_certificates(path)
        ],
        {
            "SUBJECT": "subject",
            "NAMES": lambda row: "CA" if row["ca"] else row["names"],
            "ISSUER": "issuer",
            "KEY": "key",
            "FROM": lambda row: row["from"][:10],
            "UNTIL": lambda row: row["until"][:10],
            "FINGERPRINT": "fingerprint",
        },
        "subject names issuer key from until fingerprint file",
        unknown="-",
    )


@command("cert check")
def check(
    settings: Settings,
    files: tuple[str, ...] = argument("[FILE...]"),
    days: int = option("--days N", "Warn this many days ahead [14].", range(36_501), default=14),
    ca: str | None = option("--ca FILE", "File of the CA that issued them."),
) -> None:
    """Check that certificates are valid and do not expire soon.

    Exits with 1 if one expires within --days, has expired, is not valid yet, or was not issued by
    its CA. Without FILE it checks the certificates of the configuration, and that the key belongs
    to the certificate. The CA is --ca, else `tls.ca`, else ca.crt next to FILE.

    Examples:
        scuttled cert check || echo "soon over, or none is configured"
        scuttled cert check --days 30 web1.crt db1.crt
        scuttled cert check --ca ca.crt web1.crt || mail -s renew root
    """
    from scuttled.transport.certificates import path_to_ca, time_fault

    now = datetime.now(UTC)
    rows = []
    for path, chain, roots in chains_to_check(files, ca, settings):
        for index, certificate in enumerate(chain):
            problem = time_fault(certificate, now, days)
            state = "soon" if problem else "good"
            if now > certificate.ends:
                state = "expired"
            elif now < certificate.begins:
                state = "early"
            elif roots and not certificate.is_root and not path_to_ca(chain[index:], roots):
                state = "foreign"
                names = ", ".join(f"'{root.subject}'" for root in roots)
                problem = f"issued by '{certificate.issuer}', not by {names}"
            verdict = {"state": state, "what": problem, "days_left": (certificate.ends - now).days}
            rows.append({"file": path, **_certificate_fields(certificate), **verdict})
    settings.show(
        rows,
        {
            "FILE": "file",
            "SUBJECT": "subject",
            "STATE": "state",
            "UNTIL": lambda row: row["until"][:10],
            "WHAT": "what",
        },
        "file subject state until what",
        styles=_STYLES,
    )
    bad = [row for row in rows if row["state"] != "good"]
    if bad:
        raise Refused(f"{len(bad)} of {len(rows)} certificates have problems")


def _certificate_fields(certificate: "Certificate") -> dict[str, Any]:
    from_ms = int(certificate.begins.timestamp() * 1000)
    until_ms = int(certificate.ends.timestamp() * 1000)
    return {
        "subject": certificate.subject,
        "issuer": certificate.issuer,
        "key": certificate.key,
        "fingerprint": certificate.fingerprint,
        "names": [*certificate.names],
        "ca": certificate.is_ca,
        "from": rfc3339(from_ms),
        "from_ms": from_ms,
        "until": rfc3339(until_ms),
        "until_ms": until_ms,
    }
