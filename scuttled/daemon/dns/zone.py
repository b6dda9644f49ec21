"""The DNS zone of services: the bytes of a query in, those of its answer out. Pure.

    web, TAG.web            A, AAAA, SRV and TXT of the instances that are answers, or a CNAME
    _web._tcp, _web._udp    SRV and TXT
    10-0-0-1.addr           the address that the name spells; SRV records point to these
    MACHINE.node.addr       the addresses of a machine; no service can be named `addr`
    ns.addr                 the address at which the query arrived; NS and SOA point to it

A name that exists gets NODATA if it lacks the requested type, since resolvers take NXDOMAIN to deny
every type. dnspython parses queries. Records are packed here, once per change of a service, which
makes large answers about a hundred times cheaper.
"""

import struct
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from math import inf
from typing import NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.wire
from dns.rcode import Rcode
from dns.rdataclass import RdataClass
from dns.rdatatype import RdataType

from scuttled.api.services import ADDRESS_LABEL, Instance, is_label, normal_ip
from scuttled.core.node.node import Node
from scuttled.errors import ConfigError
from scuttled.util.address import is_ip, parse_address
from scuttled.util.instant import Instant

TTL_S = 1  # of all records, and of negative answers
PLAIN_BYTES = 512  # what a client without EDNS accepts by UDP
UDP_BYTES_MAX = 65_507
TCP_BYTES_MAX = 65_535
# The sender of a datagram may be forged. So a UDP answer to another machine is at most this many
# times as large as its query, as in QUIC (RFC 9000, 8.1), and is never fragmented.
AMPLIFICATION_MAX = 3
REMOTE_BYTES_MAX = 1232
NAMES_MAX = 4096  # whose packed records are kept
ALIASES_MAX = 8  # that are followed within the zone; more are taken for a loop
RECORDS_MAX = 16  # of a query that are searched for EDNS; a valid one has no other

_HEADER = struct.Struct("!6H")  # id, flags, and the number of records in each section
_RESPONSE, _OPCODE, _AUTHORITATIVE, _TRUNCATED = 0x8000, 0x7800, 0x0400, 0x0200
_ECHOED = _OPCODE | 0x0110  # with "recursion desired" and "checking disabled"
_DNSSEC_OK = 0x8000  # the only flag of EDNS that is echoed (RFC 3225, 3)
_QUESTION = b"\xc0\x0c"  # a pointer to the name in the question
_ADDR = ADDRESS_LABEL.encode()
_SERVER = (b"ns", _ADDR)

Labels = tuple[bytes, ...]


class _Query(NamedTuple):
    """What a query asks for, as far as it can be read."""

    error: Rcode = Rcode.FORMERR  # NOERROR if the name is to be looked up
    question: bytes = b""  # as it was sent
    labels: Labels = ()  # in lower case
    kind: int = 0
    is_any_class: bool = False
    edns: int | None = None  # the TTL field of its OPT record, with version and flags
    payload: int = 0  # the size of the largest answer that the client accepts by UDP


class _Reply(NamedTuple):
    """An answer before it is cut to size."""

    code: Rcode
    answers: Sequence[bytes] = ()
    authority: bytes = b""  # at most one record
    additional: Sequence[bytes] = ()
    chain: Sequence[bytes] = ()  # the CNAME records that lead to the answers, in order


class _Name(NamedTuple):
    """The replies for one name within the zone."""

    by_type: dict[int, _Reply]
    otherwise: _Reply  # NODATA, or NXDOMAIN
    aliases: Sequence[bytes] = ()  # packed host names; other types get a CNAME to one of them
    service: str = ""
    source: tuple[Instance, ...] = ()  # the instances of that service when they were packed


class Zone:
    """Answers queries from what one node knows. It never asks another server."""

    def __init__(self, name: str, node: Node, shuffle: Callable[[list[bytes]], None]) -> None:
        """`name` is in lower case, without a dot at its end."""
        self._labels = (*name.encode().split(b"."), b"")
        self._node = node
        self._shuffle = shuffle
        self._packed: dict[Labels, _Name] = {}

    def answer(
        self, query: bytes, now: Instant, is_udp: bool, is_local: bool, own_ip: str
    ) -> bytes:
        """Return the answer to any bytes, or b"" if they get none. Never raises (I8).

        `is_local` means that the query came from a loopback address. It was sent to `own_ip`.
        """
        if len(query) < _HEADER.size:
            return b""
        query_id, flags, *_ = _HEADER.unpack_from(query)
        if flags & _RESPONSE:
            return b""  # two servers could answer each other for ever
        flags = flags & _ECHOED | _RESPONSE
        asked = _parse(query[2:])
        reply = _Reply(asked.error) if asked.error else self._look_up(asked, now, own_ip)
        # No server is an authority for all classes.
        if (reply.answers or reply.authority or reply.chain) and not asked.is_any_class:
            flags |= _AUTHORITATIVE

        room = min(max(asked.payload, PLAIN_BYTES), UDP_BYTES_MAX) if is_udp else TCP_BYTES_MAX
        if is_udp and not is_local:
            room = min(room, AMPLIFICATION_MAX * len(query), REMOTE_BYTES_MAX)
        edns = b""
        if asked.edns is not None:
            fields = (REMOTE_BYTES_MAX, reply.code >> 4, asked.edns & _DNSSEC_OK)
            edns = struct.pack("!xHHBxH2x", RdataType.OPT, *fields)
        room -= _HEADER.size + len(asked.question) + len(edns)

        # Additional records are dropped first. A truncated answer keeps the records that fit, for
        # clients that do not retry by TCP.
        answers = list(reply.answers)
        self._shuffle(answers)
        answers[:0] = reply.chain
        authority, additional = reply.authority, reply.additional
        size = sum(map(len, answers))
        if additional and size + sum(map(len, additional)) > room:
            additional = ()
        if size + len(authority) > room:
            flags |= _TRUNCATED
            authority = b""
            while size > room:  # an answer without records always fits
                size -= len(answers.pop())
        counts = (bool(asked.question), len(answers), bool(authority), len(additional) + bool(edns))
        header = _HEADER.pack(query_id, flags | reply.code & 0xF, *counts)
        return b"".join((header, asked.question, *answers, authority, *additional, edns))

    def _look_up(self, asked: _Query, now: Instant, own_ip: str) -> _Reply:
        labels = asked.labels
        if labels[-len(self._labels) :] != self._labels:
            return _Reply(Rcode.REFUSED)
        services = self._node.services
        services.update(now)
        name = self._packed.get(labels)
        if name is None or name.source is not services.instances(name.service):
            self._packed.pop(labels, None)
            name = self._find(labels, asked, now, own_ip)
            if name.source:
                if len(self._packed) >= NAMES_MAX:
                    self._packed.clear()
                self._packed[labels] = name
        if not self._node.knows_services(now, name.service):
            return _Reply(Rcode.SERVFAIL)
        if name.aliases and asked.kind not in name.by_type:
            return self._follow(name, asked, now, own_ip)
        return name.by_type.get(asked.kind, name.otherwise)

    def _follow(self, name: _Name, asked: _Query, now: Instant, own_ip: str) -> _Reply:
        """Return the CNAME of an alias, and what the zone has for its target (RFC 1034, 4.3.2)."""
        owner, chain = _QUESTION, []
        for _ in range(ALIASES_MAX):
            targets = list(name.aliases)
            self._shuffle(targets)
            chain.append(_record(owner, RdataType.CNAME, targets[0]))
            owner = targets[0]
            labels = dns.name.from_wire(owner, 0)[0].labels
            is_outside = labels[-len(self._labels) :] != self._labels
            if is_outside or asked.kind in (RdataType.CNAME, RdataType.ANY):
                return _Reply(Rcode.NOERROR, chain=chain)
            name = self._find(labels, asked, now, own_ip)
            if not name.aliases or asked.kind in name.by_type:
                reply = name.by_type.get(asked.kind, name.otherwise)
                answers = [owner + record[len(_QUESTION) :] for record in reply.answers]
                return reply._replace(answers=answers, chain=chain)
        return _Reply(Rcode.SERVFAIL)

    def _find(self, labels: Labels, asked: _Query, now: Instant, own_ip: str) -> _Name:
        """Return the replies for a name within the zone."""
        below = slice(-len(self._labels))
        # A pointer to the name of the zone, within the question.
        zone = struct.pack("!H", 0xC000 | _HEADER.size + len(_pack_name(asked.labels[below])))
        unknown = _Name({}, _Reply(Rcode.NXDOMAIN, authority=_soa(zone)))
        tag, has_hosts = "", True
        match [each.decode("latin-1") for each in labels[below]]:
            case []:
                server = _pack_name(_SERVER) + zone
                records = [_soa(zone), _record(zone, RdataType.NS, server)]
                return _name_with(zone, records, targets=[_address_record(server, own_ip)])
            case ["addr" | "_tcp" | "_udp"]:
                return _name_with(zone)
            case ["ns", "addr"]:
                return _name_with(zone, hosts=[own_ip])
            case [*machine, "node", "addr"]:
                hosts = self._hosts_of_machine(machine, now, own_ip)
                return unknown if hosts is None else _name_with(zone, hosts=hosts)
            case [label, "addr"]:
                ip = normal_ip(label.replace("-", ".")) or normal_ip(label.replace("-", ":"))
                is_spelled = ip and _address_label(ip) == labels[0]
                return _name_with(zone, hosts=[ip]) if is_spelled else unknown
            case [label, "_tcp" | "_udp"] if label.startswith("_"):
                service, has_hosts = label[1:], False
            case [service]:
                pass
            case [tag, service] if is_label(tag):
                pass
            case _:
                return unknown

        instances = self._node.services.instances(service)
        named = [each for each in instances if not tag or tag in map(_lower, each.tags)]
        if not named:
            return unknown._replace(service=service)
        name = self._pack([each for each in named if each.is_answer], zone, has_hosts=has_hosts)
        return name._replace(service=service, source=instances)

    def _hosts_of_machine(self, labels: list[str], now: Instant, own_ip: str) -> list[str] | None:
        """Return the hosts at which a machine is dialled, or None if the name does not exist."""
        members = self._node.members
        own_id = members.author.node_id
        exists = not labels
        # A machine that was reinstalled is several members. Those that were up last count.
        by_end_ms: dict[float, list[str]] = {}
        for member in filter(None, [members.known.get(own_id), *members.others(now.wall_ms)]):
            name = _lower(member.name).split(".")
            exists |= name[-len(labels) :] == labels  # `lan` exists if `web1.lan` does
            if name == labels:
                node_id = member.node_id
                down_ms = members.verdicts[node_id].since_ms if members.is_down(node_id) else inf
                hosts = by_end_ms.setdefault(members.stopped.get(node_id, down_ms), [])
                for address in member.addresses:
                    with suppress(ConfigError):  # a peer may send anything
                        host, port = parse_address(address)
                        hosts += [host] if port else []
                if node_id == own_id and not hosts:  # no peer has dialled it yet
                    hosts.append(own_ip)
        return by_end_ms.get(max(by_end_ms, default=0), []) if exists else None

    def _pack(self, instances: list[Instance], zone: bytes, *, has_hosts: bool) -> _Name:
        """Return the replies for instances."""
        records, targets = [], []
        for instance in instances:
            if not instance.port:
                continue
            if normal_ip(host := instance.address):
                labels = (_address_label(host), _ADDR)
                target = _pack_name(labels + self._labels)  # RFC 2782 forbids a pointer here
                targets.append(_address_record(_pack_name(labels) + zone, host))
            elif not (target := _pack_host(host)):
                continue
            # The weight is 1, since haproxy sends nothing to a server of weight 0.
            data = struct.pack("!3H", 1, 1, instance.port) + target
            records.append(_record(_QUESTION, RdataType.SRV, data))
        # Each pair is a record, since many clients join the strings of one without a separator.
        for pair in dict.fromkeys(pair for each in instances for pair in each.meta):
            records.append(_record(_QUESTION, RdataType.TXT, _pack_name(["=".join(pair).encode()])))
        hosts = [each.address for each in instances if has_hosts]
        return _name_with(zone, records, hosts, targets)


def _name_with(
    zone: bytes,
    records: Sequence[bytes] = (),
    hosts: Sequence[str] = (),
    targets: Sequence[bytes] = (),
) -> _Name:
    """Return a name that has `records`, whose owner is a pointer, and the addresses among `hosts`.

    `targets` are the addresses for its SRV or NS records. If all `hosts` are names, it is an alias.
    Against RFC 2181, 10.1, an alias keeps its `records`: clients of 0.3 ask it for SRV.
    """
    addresses = [_address_record(_QUESTION, ip) for host in hosts if (ip := normal_ip(host))]
    aliases = [] if addresses else [*filter(None, map(_pack_host, hosts))]
    sets: dict[int, list[bytes]] = {}
    for record in dict.fromkeys([*addresses, *records]):
        sets.setdefault(int.from_bytes(record[2:4]), []).append(record)
    by_type = {}
    for kind, answers in sets.items():
        additional = [*dict.fromkeys(targets)] if kind in (RdataType.SRV, RdataType.NS) else ()
        by_type[kind] = _Reply(Rcode.NOERROR, answers, additional=additional)
        by_type.setdefault(RdataType.ANY, by_type[kind])  # one type is enough (RFC 8482)
    return _Name(by_type, _Reply(Rcode.NOERROR, authority=_soa(zone)), aliases)


@lru_cache(maxsize=1024)
def _parse(without_id: bytes) -> _Query:
    """Return a query. An invalid one keeps its question and EDNS, for the error (RFC 6891, 7).

    Parsing is most of the cost of an answer, and clients repeat their queries with another id.
    """
    wire = bytes(2) + without_id
    _, flags, questions, *counts = _HEADER.unpack_from(wire)
    asked, rdclass = _Query(), 0
    parser = dns.wire.Parser(wire, _HEADER.size)
    with suppress(dns.exception.DNSException):
        for _ in range(min(questions, RECORDS_MAX)):
            labels = dns.name.from_wire_parser(parser).labels
            kind, rdclass = parser.get_struct("!HH")
            question = wire[_HEADER.size : parser.current]
            # The records of an answer could not point into a name that is compressed.
            if questions == 1 and question[:-4] == _pack_name(labels):
                lower = tuple(label.lower() for label in labels)
                asked = _Query(Rcode.FORMERR, question, lower, kind, rdclass == RdataClass.ANY)
        for _ in range(min(sum(counts), RECORDS_MAX)):
            dns.name.from_wire_parser(parser)
            kind, payload, ttl, size = parser.get_struct("!HHIH")
            if kind == RdataType.OPT:
                asked = asked._replace(edns=ttl, payload=payload)
            parser.get_bytes(size)

    if asked.edns is not None and asked.edns >> 16 & 0xFF:
        return asked._replace(error=Rcode.BADVERS)
    if flags & _OPCODE:
        return asked._replace(error=Rcode.NOTIMP)
    if not asked.question:
        return asked
    is_transfer = asked.kind in (RdataType.AXFR, RdataType.IXFR)
    if is_transfer or rdclass not in (RdataClass.IN, RdataClass.ANY):
        return asked._replace(error=Rcode.REFUSED)
    if counts not in ([0, 0, 0], [0, 0, 1]) or parser.remaining():
        return asked
    try:
        if any(counts):
            dns.message.from_wire(wire)  # checks the options of EDNS
    except dns.exception.DNSException:
        return asked
    return asked._replace(error=Rcode.NOERROR)


def _lower(text: str) -> str:
    """Return a tag or a machine's name as DNS compares it, or "" if it is not ASCII."""
    return text.lower() if text.isascii() else ""


def _pack_host(host: str) -> bytes:
    """Return a host name in lower case, or b"" if DNS can't express it."""
    try:
        return b"" if is_ip(host) else _pack_name(dns.name.from_text(host.lower()).labels)
    except dns.exception.DNSException:
        return b""


def _pack_name(labels: Iterable[bytes]) -> bytes:
    return b"".join([b"%c%b" % (len(label), label) for label in labels])


def _record(owner: bytes, kind: RdataType, data: bytes) -> bytes:
    return owner + struct.pack("!HHIH", kind, RdataClass.IN, TTL_S, len(data)) + data


def _soa(zone: bytes) -> bytes:
    """Return the SOA record. Only its last number has an effect: the TTL of negative answers."""
    numbers = struct.pack("!5I", 1, 3600, 600, 86_400, TTL_S)
    return _record(zone, RdataType.SOA, _pack_name(_SERVER) + zone + zone + numbers)


def _address_label(ip: str) -> bytes:
    """Return an address as a label. IPv6 is written in full, so that no `-` is at an end."""
    return ip_address(ip).exploded.replace(".", "-").replace(":", "-").encode()


def _address_record(owner: bytes, ip: str) -> bytes:
    kind = RdataType.AAAA if ":" in ip else RdataType.A
    return _record(owner, kind, ip_address(ip).packed)
