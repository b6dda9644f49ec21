"""Which answer each DNS query gets."""

import pytest
from dns import flags, opcode, rcode, rrset
from dns.edns import GenericOption
from dns.message import from_wire, make_query
from support.zones import instance, zone_of

ZONE = "scuttled.internal."
V6 = "fd00-0000-0000-0000-0000-0000-0000-0001"
OWN = "10.0.0.53"
SERVICES = {
    "app": (
        instance("10.0.0.1", tags=("v1.2", "EU"), meta=(("a", 'x="é"'), ("b", ""))),
        instance("10.0.0.2", meta=(("b", ""),)),
        instance("10.0.0.3", meta=(("c", "1"),), is_answer=False),
    ),
    "mixed": (instance("db.example"), instance("DB.example"), instance("10.0.0.1")),
    "two": (instance("a.example"), instance("b.example")),
    **{f"to-{name}": (instance(f"{name}.{ZONE}"),) for name in ("web", "to-web", "none")},
    "loop": (instance(f"loop.{ZONE}"),),
    "web": (instance("10.0.0.1", tags=("eu",)), instance("10.0.0.2")),
    "six": (instance("fd00::1"),),
    "ill": (instance("10.0.0.3", tags=("eu",), is_answer=False),),
    "bare": (instance("10.0.0.4", 0),),
    "named": (instance("db.example", 5432), instance(".".join(["a" * 63] * 4))),
    "ports": tuple(instance("10.0.0.1", port) for port in (1, 2, 3)),
    "many": tuple(instance(f"10.0.{n // 200}.{n % 200 + 1}") for n in range(2000)),
    "some": tuple(instance(f"10.0.0.{n}") for n in range(1, 9)),
}


def ask(name, kind="A", zone=None, *, is_udp=True, is_local=True, **options):
    query = make_query(name if name.endswith(".") else f"{name}.{ZONE}", kind, **options)
    wire = (zone or zone_of(SERVICES)).answer(query.to_wire(), None, is_udp, is_local, OWN)
    answer = from_wire(wire)
    assert query.is_response(answer)
    answer.size, answer.query_size = len(wire), len(query.to_wire())
    return answer


def texts(section):
    return sorted(str(record) for records in section for record in records)


@pytest.mark.parametrize(
    ("name", "kind", "records"),
    [
        ("web", "A", ["10.0.0.1", "10.0.0.2"]),
        ("web", "ANY", ["10.0.0.1", "10.0.0.2"]),
        ("eu.web", "A", ["10.0.0.1"]),
        ("six", "AAAA", ["fd00::1"]),
        ("_six._tcp", "SRV", [f"1 1 80 {V6}.addr.{ZONE}"]),
        (f"{V6}.addr", "AAAA", ["fd00::1"]),
        ("10-0-0-1.addr", "A", ["10.0.0.1"]),
        ("bare", "A", ["10.0.0.4"]),
        ("named", "SRV", ["1 1 5432 db.example."]),
        ("named", "A", ["db.example."]),
        ("named", "AAAA", ["db.example."]),
        ("mixed", "A", ["10.0.0.1"]),
        ("mixed", "SRV", [f"1 1 80 10-0-0-1.addr.{ZONE}", "1 1 80 db.example."]),
        ("to-web", "CNAME", [f"web.{ZONE}"]),
        ("_six._udp", "SRV", [f"1 1 80 {V6}.addr.{ZONE}"]),
        ("app", "TXT", [r'"a=x=\"\195\169\""', '"b="']),
        ("eu.app", "A", ["10.0.0.1"]),
        ("ns.addr", "A", [OWN]),
        ("ports", "A", ["10.0.0.1"]),
    ],
)
def test_names_have_their_records(name, kind, records):
    answer = ask(name, kind)
    assert texts(answer.answer) == records
    assert answer.answer[0].ttl == 1


@pytest.mark.parametrize(
    ("code", "question"),
    [
        *((rcode.NOERROR, q) for q in ("ill A", "eu.ill A", "bare SRV", "_udp A", "web TXT")),
        *((rcode.NOERROR, q) for q in (f"{ZONE} A", "addr A", "_tcp A", "_web._tcp A")),
        *((rcode.NXDOMAIN, q) for q in ("db A", "us.web A", "a.eu.web A", "_web._sctp SRV")),
        *((rcode.NXDOMAIN, q) for q in ("10-0-0.addr A", r"10\.0\.0\.1.addr A", r"\255 A")),
        *((rcode.NXDOMAIN, q) for q in ("v1.2.app A", r"v1\.2.app A")),
    ],
)
def test_negative_answers_last_one_second(code, question):
    answer = ask(*question.split())
    assert (answer.rcode(), answer.answer) == (code, [])
    [soa] = answer.authority
    assert (str(soa.name), soa.ttl, soa[0].minimum) == (ZONE, 1, 1)


def test_a_missing_aaaa_record_does_not_deny_the_name():
    """docker/for-mac#5088"""
    zone = zone_of(SERVICES)
    first = ask("web", "AAAA", zone)
    assert (first.rcode(), first.answer) == (rcode.NOERROR, [])
    assert texts(ask("web", "A", zone).answer) == ["10.0.0.1", "10.0.0.2"]


def test_three_ports_of_one_address_are_all_in_srv():
    """hashicorp/consul#5968"""
    answer = ask("_ports._tcp", "SRV")
    assert texts(answer.answer) == [f"1 1 {port} 10-0-0-1.addr.{ZONE}" for port in (1, 2, 3)]
    assert list(map(str, answer.additional)) == [f"10-0-0-1.addr.{ZONE} 1 IN A 10.0.0.1"]


def test_case_is_ignored_and_echoed():
    assert str(ask("wEb.Scuttled.INTERNAL.").answer[0].name) == "wEb.Scuttled.INTERNAL."


def test_answers_follow_a_change():
    zone = zone_of(services := dict(SERVICES))
    ask("web", "A", zone)
    services["web"] = (instance("10.0.0.9"),)
    assert texts(ask("web", "A", zone).answer) == ["10.0.0.9"]
    del services["web"]
    assert ask("web", "A", zone).rcode() == rcode.NXDOMAIN


def test_what_is_not_served_gets_the_matching_error():
    for name in ("example.", "internal.", "web.xscuttled.internal.", "."):
        assert ask(name).rcode() == rcode.REFUSED
    assert ask(ZONE, "AXFR").rcode() == rcode.REFUSED
    assert ask("web", rdclass="CH").rcode() == rcode.REFUSED
    assert ask("web", use_edns=1).rcode() == rcode.BADVERS
    assert ask("web", zone=zone_of({}, knows=False)).rcode() == rcode.SERVFAIL


def test_a_response_gets_no_answer():
    assert zone_of(SERVICES).answer(ask("web").to_wire(), None, True, True, OWN) == b""


def test_additional_records_are_dropped_before_the_answer_is_truncated():
    answer = ask("some", "SRV")
    assert (len(answer.answer[0]), answer.additional, answer.flags & flags.TC) == (8, [], 0)
    assert len(ask("some", "SRV", payload=1232).additional) == 8


@pytest.mark.parametrize(
    ("how", "size"), [({}, 512), ({"payload": 8192}, 8192), ({"is_udp": False}, 65_535)]
)
def test_a_truncated_answer_has_the_records_that_fit(how, size):
    answer = ask("many", "SRV", **how)
    assert answer.flags & flags.TC
    assert size - 60 < answer.size <= size


def test_other_machines_get_large_answers_only_by_tcp():
    answer = ask("many", is_local=False, payload=8192)
    assert answer.flags & flags.TC
    assert answer.size <= 3 * answer.query_size
    assert ask("many", is_local=False, payload=8192, pad=1000).size <= 1232
    assert len(ask("many", is_local=False, is_udp=False).answer[0]) == 2000


def test_the_name_server_is_the_address_that_was_asked():
    answer = ask(ZONE, "NS", is_local=False)
    assert (texts(answer.answer), texts(answer.additional)) == ([f"ns.addr.{ZONE}"], [OWN])
    assert ask(ZONE, "SOA").answer[0][0].mname == answer.additional[0].name


def test_each_answer_has_one_of_several_host_names():
    zone = zone_of(SERVICES)
    found = {tuple(texts(ask("two", "A", zone).answer)) for _ in range(20)}
    assert found == {("a.example.",), ("b.example.",)}


def test_aliases_are_followed_within_the_zone():
    answer = ask("to-to-web")
    assert [each.name[0] for each in answer.answer] == [b"to-to-web", b"to-web", b"web"]
    assert texts(answer.answer[2:]) == ["10.0.0.1", "10.0.0.2"]
    assert str(ask("to-web", "AAAA").authority[0].name) == ZONE
    assert ask("to-none").rcode() == rcode.NXDOMAIN
    assert ask("loop").rcode() == rcode.SERVFAIL


def test_an_answer_for_any_class_is_not_authoritative():
    answer = ask("bare", rdclass="ANY")
    assert (texts(answer.answer), answer.flags & flags.AA) == (["10.0.0.4"], 0)


def as_transfer(query):
    query.question = make_query(ZONE, "IXFR").question
    query.authority.append(rrset.from_text(ZONE, 0, "IN", "SOA", ". . 1 0 0 0 0"))


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (lambda query: query.use_edns(0, 0xFFFF, options=[GenericOption(999, b"")]), rcode.NOERROR),
        (lambda query: query.set_opcode(opcode.NOTIFY), rcode.NOTIMP),
        (lambda query: query.set_opcode(opcode.UPDATE), rcode.NOTIMP),
        (lambda query: query.question.clear(), rcode.FORMERR),
        (lambda query: query.question.append(query.question[0]), rcode.FORMERR),
        (lambda query: query.additional.append(query.opt), rcode.FORMERR),
        (lambda query: query.use_edns(0, flags.DO, options=[GenericOption(8, b"")]), rcode.FORMERR),
        (lambda query: query.use_edns(1, flags.DO, options=[GenericOption(8, b"")]), rcode.BADVERS),
        (as_transfer, rcode.REFUSED),
    ],
)
def test_every_answer_to_edns_has_edns_and_echoes_only_the_do_bit(change, code):
    change(query := make_query(ZONE, "SOA", want_dnssec=True))
    answer = from_wire(zone_of({}).answer(query.to_wire(), None, True, False, OWN))
    assert (answer.rcode(), answer.edns, answer.ednsflags & 0xFFFF) == (code, 0, flags.DO)
    assert not answer.options
    assert answer.question == (query.question if len(query.question) == 1 else [])
