"""Addresses to listen on and addresses of peers, as users write them.

Only the syntax is checked here. Names are resolved again at every attempt to connect.
"""

import ipaddress
import re
from typing import NamedTuple

from scuttled.errors import ConfigError

PORT = 7960
HTTP_PORT = 7961
METRICS_PORT = 7962
DNS_PORT = 7953
ADDRESS_CHARS_MAX = 255  # the limit in a HELLO, and the longest name that DNS allows

INVITATION = "scuttled-A"  # every invitation starts with this
# A later piece of an invitation that a line break has split: 32 characters or more.
_INVITATION_PIECE = re.compile(r"(?=.*[a-z])(?=.*[A-Z])[\w-]{32,}|[\w-]{64,}")

_HOST_AND_PORT = re.compile(
    r"(?:\[(?P<v6>[^\[\]%]+(?:%[\w.-]+)?)\]|(?P<host>[\w.-]+))(?::(?P<port>[0-9]{1,5}))?"
)

# A valid host name. The resolver raises unusual errors for others.
_HOST_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*\.?")
_NUMBERS = re.compile(r"[0-9.]+")  # not a name: resolvers read 010.0.0.1 as 8.0.0.1


class Address(NamedTuple):
    """One end of a connection: a host and a port, or `unix:/path` and 0."""

    host: str
    port: int

    def __str__(self) -> str:
        if self.host.startswith("unix:"):
            return self.host
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def for_all_machines(listen: str, host: str = "0.0.0.0") -> str:  # noqa: S104 - for a hint
    """Return the address to listen on instead of `listen`: `host`, with the same port."""
    port = parse_address(listen).port
    return host if port in (0, PORT) else f"{host}:{port}"


def looks_like_invitation(*words: str) -> bool:
    """True if some of `words` are an invitation, or pieces of one that a mail program has split.

    An invitation is a secret. Used as a host name, it would be sent to name servers and written to
    logs.
    """
    hosts = [word.strip() for word in words if not word.startswith("unix:")]
    joined = "".join(hosts)
    if INVITATION in joined or joined.endswith(INVITATION[:-1]):
        return True
    return any(_INVITATION_PIECE.fullmatch(host) for host in hosts)


def check_no_invitation(*words: str) -> None:
    """Raise ConfigError if `words`, which should be addresses, are an invitation."""
    if looks_like_invitation(*words):
        raise ConfigError(
            "expected an address, not an invitation or a piece of one",
            hint="scuttled join 'INVITATION'; write host names in lower case",
        )


def parse_address(text: str, default_port: int = PORT) -> Address:
    """Parse `host[:port]`, `[IPv6][:port]` or `unix:/path`. Raises ConfigError.

    Port 0 means any free port, and is for listening only.
    """
    check_no_invitation(text)
    if len(text) > ADDRESS_CHARS_MAX:
        raise ConfigError(
            f"address {text[:60]!r}… has {len(text)} characters (at most {ADDRESS_CHARS_MAX})"
        )
    if text.startswith("unix:/"):
        if not _is_valid_path(text):
            raise ConfigError(f"{text[:300]!r} is not an address: invalid path")
        return Address(text, 0)
    match = _HOST_AND_PORT.fullmatch(text)
    if match is None or (match["v6"] and not is_ip(match["v6"], 6)):
        # An IPv6 address needs brackets. Its last number may have been meant as the port.
        host, _, end = text.rpartition(":")
        with_port = [f"[{host}]:{end}"] if is_ip(host, 6) and re.fullmatch("[0-9]+", end) else []
        without_port = [f"[{text}]"] if is_ip(text, 6) else []
        suggestion = " or ".join([*with_port, *without_port]) or "host, host:port or [IPv6]:port"
        raise ConfigError(f"{text!r} is not an address: write {suggestion}")
    if match["host"] and not _HOST_NAME.fullmatch(match["host"]):
        message = "each part of a host name has 1 to 63 characters"
        raise ConfigError(f"{text[:300]!r} is not an address: {message}")
    if match["host"] and _NUMBERS.fullmatch(match["host"]) and not is_ip(match["host"], 4):
        message = "IPv4 needs four numbers from 0 to 255, without leading zeros"
        raise ConfigError(f"{text[:300]!r} is not an address: {message}")
    port = int(match["port"] or default_port)
    if port > 65535:
        raise ConfigError(f"invalid port {port} in {text!r} (allowed: 0 to 65535)")
    return Address(match["v6"] or match["host"], port)


def parse_peer(text: str) -> Address:
    """Parse an address that can be dialled. Raises ConfigError."""
    address = parse_address(text)
    if address.port == 0 and not text.startswith("unix:"):
        raise ConfigError(f"invalid port 0 in {text!r} (allowed: 1 to 65535)")
    return address


def _is_valid_path(text: str) -> bool:
    """True if a file can have this name, and messages can contain it."""
    try:
        return b"\0" not in text.encode()
    except UnicodeEncodeError:
        return False


def is_loopback(host: str) -> bool:
    """True if only this machine can use `host`. No name is resolved, except `localhost`."""
    try:
        return to_ip(host).is_loopback
    except ValueError:
        return host == "localhost" or host.startswith("unix:")


def to_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Return an IP address without its zone, which has a meaning only on this machine.

    A socket for both families shows IPv4 addresses as IPv6; they are converted back. Raises
    ValueError.
    """
    address = ipaddress.ip_address(host.partition("%")[0])
    return getattr(address, "ipv4_mapped", None) or address


def is_ip(text: str, *versions: int) -> bool:
    """Return whether `text` is an IP address, of one of `versions` if there are any."""
    try:
        return ipaddress.ip_address(text).version in (versions or (4, 6))
    except ValueError:
        return False
