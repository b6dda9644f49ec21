"""Chains of admissions at the level of links. Whole daemons are in virtual/test_reunion.py."""

from itertools import pairwise

import pytest
from support.keyed import Keyed
from support.scenes import NOW, WALL, Line, at, finished, put

from scuttled.core.membership.membership import Blank
from scuttled.core.protocol.codec import HELLO_BYTES_MAX, encode
from scuttled.core.protocol.handshake import Channel
from scuttled.core.protocol.host import End
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import CHAIN_MAX, CHAIN_PART_MAX, Admission, Chain, Code
from scuttled.core.trust.screening import SCREENING_S
from scuttled.core.trust.trust import NAME_CHARS_MAX


def link_to(here, there, dialled="there"):
    return Link(here.node, dialled=dialled, now=NOW, channel=Channel(True, key=there.key))


def connect(dialler, listener):
    line = Line(dialler.node, listener.node)
    line.links = (link_to(dialler, listener), link_to(listener, dialler, ""))
    line.settle()
    return line


def joins(new, inviter):
    inviter.invites(new)
    new.hears(inviter)
    inviter.hears(new)


def generations(count):
    """Return a node that was off, its inviter, and successors that each joined the one before."""
    off, *others = map(Keyed, range(1, count + 3))
    joins(off, others[0])
    for inviter, new in pairwise(others):
        joins(new, inviter)
    return off, *others


def expel(member, other):
    finished(member.trust.expel(other.key, other.name, WALL))


def end_screening(keyed, *lines):
    keyed.node.maintain(at(SCREENING_S))
    for line in lines:
        line.settle(at(SCREENING_S))


@pytest.mark.parametrize("count", [1, 2, 7])
@pytest.mark.parametrize("dials", ["off", "successor"])
def test_a_node_that_was_off_accepts_a_successor(count, dials):
    off, *_, last = generations(count)
    put(last.node.models["default"], "later")
    line = connect(off, last) if dials == "off" else connect(last, off)
    assert not off.node.models["default"].keys(), "it waits for other peers first"
    end_screening(off, line)
    assert list(off.node.models["default"].keys()) == ["later"]
    assert off.members() == last.members()


def test_the_chain_begins_at_the_inviter_if_the_join_is_not_known():
    off, first, new = map(Keyed, (1, 2, 3))
    first.invites(off)
    joins(new, first)
    assert connect(new, off).up


@pytest.mark.parametrize("order", [1, -1])
def test_a_stranger_is_refused_and_gets_no_chain(order):
    _, _, member = generations(1)
    stranger = Keyed(9)
    line = connect(*(stranger, member)[::order])
    assert [link.ended.code for link in line.links] == [Code.KEY, Code.KEY]
    assert not any(link.handshake.has_shown_chain for link in line.links)


def test_a_peer_that_closes_the_connection_stays_refused_for_its_key():
    """Earlier releases do that."""
    off, _, new = generations(1)
    link = link_to(off, new)
    link.note_end(End(Code.PROTOCOL, "the connection was closed", by_peer=True))
    assert (link.ended.code, link.ended.by_peer) == (Code.KEY, False)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda chain: [*chain[:-1], chain[-1]._replace(signature=bytes(64))],
        lambda chain: [*chain[:-2], chain[-2]._replace(name=b"\xff"), chain[-1]],
        lambda chain: chain[-1:],
        lambda chain: [*chain[:1] * CHAIN_MAX, *chain],
    ],
    ids=["bad signature", "changed in the middle", "gap", "too long"],
)
def test_an_invalid_chain_is_refused(spoil):
    off, *_, last = generations(2)
    link = link_to(off, last)
    for admission in spoil(last.trust.chain_for(Channel(True, key=off.key))):
        link.receive(encode(Chain((admission,))), NOW)
    assert link.ended.code == Code.KEY


def test_an_expulsion_is_no_admission():
    off, first, other = map(Keyed, (1, 2, 3))
    joins(off, first)
    first.say("expel", other)
    kind, key, signer, name, at_ms, signature, _ = first.trust.about(other.key)[0]
    link = link_to(off, other)
    link.receive(
        encode(Chain((Admission(kind, key, signer, name.encode(), at_ms, signature),))), NOW
    )
    assert link.ended.code == Code.KEY


def test_the_longest_part_of_a_chain_fits_into_a_frame_before_hello():
    name = ("\U0010ffff" * NAME_CHARS_MAX).encode()
    admission = Admission("admit", bytes(32), bytes(32), name, 2**62, bytes(64))
    assert len(encode(Chain((admission,) * CHAIN_PART_MAX))) <= HELLO_BYTES_MAX


@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_chain_through_an_expelled_key_is_refused(count):
    member, first, *later = generations(count)
    expel(member, first)
    assert "which was expelled" in connect(later[-1], member).links[1].ended.text
    assert member.members() == {member.key}


@pytest.mark.parametrize("comes", ["itself", "its guest"])
def test_an_informed_successor_keeps_out_an_expelled_node_that_came_first(comes):
    off, first, expelled, guest, good = map(Keyed, range(1, 6))
    for new in (off, expelled, good):
        joins(new, first)
    expel(good, first)  # that does not count against those that it had admitted
    expel(good, expelled)
    joins(guest, expelled)
    outsider = expelled if comes == "itself" else guest
    put(outsider.node.models["default"], "theirs")
    bad_line, good_line = connect(outsider, off), connect(good, off)
    end_screening(off, bad_line, good_line)
    assert "was expelled" in bad_line.links[1].ended.text
    assert not off.node.models["default"].keys()
    assert off.members() == {off.key, good.key}


def test_a_node_that_has_lost_its_database_waits_for_other_members():
    before, first, expelled = generations(1)
    before.hears(first)
    lost = Keyed(1)
    lost.trust.recover(
        [(each.slot, each.payload.decode()) for each in before.trust.statements], WALL
    )
    lost.node.catch_up.begin(is_recorded=True)
    assert lost.node.members.blank is Blank.SEEKING
    expel(first, expelled)
    put(expelled.node.models["default"], "theirs")
    end_screening(lost, connect(expelled, lost), connect(first, lost))
    assert not lost.node.models["default"].keys()


def test_only_signed_statements_are_recovered():
    _, first, second, third = generations(2)
    lost = Keyed(2)
    rows = [(each.slot, each.payload.decode()) for each in third.trust.statements]
    rows = [(slot, text.replace(f'"{third.name}"', '"x"')) for slot, text in rows]
    lost.trust.recover([("\ufffd", ""), *rows], WALL)
    assert {first.key, second.key} <= lost.members()
    assert third.key not in lost.members()
