"""Changed DNS queries. Each gets no answer, or a valid one of at most three times its size."""

import random

import pytest
from dns.edns import ECSOption, GenericOption
from dns.message import from_wire, make_query
from support.mutate import flipped
from support.zones import instance, zone_of

OPTIONS = [ECSOption("10.0.0.0", 24), GenericOption(10, b"12345678"), GenericOption(15, b"\0\0x")]
QUERIES = [
    make_query(f"{name}scuttled.internal", kind, id=1, **edns).to_wire()
    for name, kind in (("eu.web.", "A"), ("_web._tcp.", "SRV"), ("10-0-0-1.addr.", "A"), ("", "NS"))
    for edns in ({}, {"payload": 4096, "options": OPTIONS})
]


@pytest.mark.parametrize("number", range(len(QUERIES)))
def test_changed_queries_get_a_small_valid_answer_or_none(number):
    zone = zone_of({"web": tuple(instance(f"10.0.0.{n}", tags=("eu",)) for n in range(1, 50))})
    rng, original = random.Random(number), QUERIES[number]
    queries = [*flipped(original), *(original[:end] for end in range(len(original)))]
    for _ in range(500):
        query = bytearray(original)
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(query))
            pointer = bytes((0xC0, rng.randrange(40)))
            query[at : at + rng.randrange(3)] = rng.choice((rng.randbytes(1), b"\0", pointer))
        queries.append(bytes(query))
    for query in queries:
        answer = zone.answer(query, None, True, False, "10.0.0.53")
        assert bool(answer) == (len(query) >= 12 and query[2] < 0x80), query
        assert len(answer) <= 3 * len(query), query
        if answer:  # without its opcode, since dnspython rejects unknown ones
            parsed = from_wire(answer[:2] + bytes([answer[2] & 0x87]) + answer[3:])
            assert parsed.id == int.from_bytes(query[:2]), query
