"""Trust: which nodes are members, according to the statements in `_keys`.

tests/property/test_trust.py has the rules for any statements in any order.
"""

from functools import partial
from itertools import permutations

import pytest
from support.keyed import Keyed
from support.scenes import NOW, WALL, Line, finished
from support.stores import Files

from scuttled.core.membership.membership import NodeSettings
from scuttled.core.node.node import Node
from scuttled.core.protocol.codec import encode
from scuttled.core.protocol.handshake import Channel, PeerCertificate, Refusal
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import PROBE, Code, Join, Proof
from scuttled.core.replica.change import BYTES, DELETED, JSON, make_change
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.signatures import id_of_key
from scuttled.core.replica.update import TICKS_PER_MS, Update, make_source
from scuttled.core.trust import trust
from scuttled.core.trust.invitations import ADMITTED, EXPELLED, JOINED, Invitations
from scuttled.core.trust.trust import Statement
from scuttled.errors import Refused, RemoteProtocolError, StorageError
from scuttled.simulation.network import KeyIssuer

SECRET = b"s" * 16
DIGEST = b"k" * 32


def keyed(count):
    """Return nodes whose signatures take no time."""
    locksmith = KeyIssuer()
    return [Keyed(number, locksmith.make_keyring) for number in range(1, count + 1)]


def share_all(*nodes):
    for _ in nodes:
        for here, there in permutations(nodes, 2):
            here.hears(there)


def keys(*nodes):
    return {node.key for node in nodes}


def hello(node):
    return node.node.hello(NOW)


def channel_of(node):
    """Return the channel of a node that has proved its key."""
    return Channel(encrypted=True, key=node.key)


def expel(node, other):
    return finished(node.trust.expel(other.key, other.name, WALL))


def test_invited_nodes_are_members_for_all_until_they_are_expelled():
    a, b, c, d = keyed(4)
    assert a.members() == keys(a)
    assert a.trust.is_standalone
    assert f"n1 does not know the key {b.key.hex()[:16]} of n2" in a.why_not(b)
    a.invites(b)
    share_all(a, b)
    b.invites(c)
    c.invites(d)
    share_all(a, b, c, d)
    for node in (a, b, c, d):
        assert node.members() == keys(a, b, c, d)
        assert all(node.why_not(other) == "" for other in (a, b, c, d))
    assert expel(a, b)
    share_all(a, b, c, d)
    for node in (a, b, c, d):
        assert node.members() == keys(a, c, d), "those that it invited stay"
    assert c.why_not(b) == "n2 was expelled from this cluster by n1"
    assert not expel(a, b), "it is expelled already"
    assert c.say("admit", b)
    share_all(a, b, c, d)
    assert a.members() == keys(a, c, d), "no statement takes that back"


def test_old_statements_are_not_examined_again_for_each_new_one(monkeypatch):
    a, *others, last = keyed(6)
    for other in others:
        a.invites(other)
    share_all(a, *others)
    examined = []
    monkeypatch.setattr(trust, "id_of_key", lambda key: examined.append(key) or id_of_key(key))
    others[0].say("admit", last)
    examined.clear()
    a.hears(others[0])
    assert examined == [last.key]


def statement(signer, kind, about, at_ms=WALL, **changes):
    said = Statement(kind, about.key, signer.key, about.name, at_ms, **changes)
    return said._replace(signature=signer.keyring.signer.sign(said.signed))


def row(slot, payload, *, kind=JSON, expires_ms=0):
    source = make_source(id_of_key(b"w" * 32), 1)
    change = make_change(slot.encode(), kind, payload, expires_ms)
    return source, Update(change, (WALL + 1000) << 12, source).record


def test_forged_and_altered_statements_are_rejected():
    a, b, c = keyed(3)
    a.invites(b)
    good = statement(b, "expel", a)
    other = statement(b, "admit", c)
    certificates = {
        f"{kind} with a certificate of {size} bytes": statement(b, kind, a, certificate=b"k" * size)
        for kind, size in [("admit", 32), *(("certify", size) for size in (0, 1, 31, 33))]
    }
    rows = {
        **{what: row(said.slot, said.payload) for what, said in certificates.items()},
        "a signature of something else": row(good.slot, other.payload),
        "another name": row(good.slot, good._replace(name="x").payload),
        "a time that is no integer": row(good.slot, good._replace(at_ms=float(WALL)).payload),
        "by another signer": row(good._replace(signer=c.key).slot, good.payload),
        "an unknown kind": row(f"drop/{a.key.hex()}/{b.key.hex()}", good.payload),
        "no kind": row("x", good.payload),
        "capital digits": row(good.slot.upper(), good.payload),
        "text": row(good.slot, good.payload, kind=BYTES),
        "deleted": row(other.slot, b"", kind=DELETED),
        "expiring": row(good.slot, good.payload, expires_ms=WALL + 1),
        "no JSON": row(good.slot, b"{"),
        "JSON of another form": row(good.slot, b"[]"),
        "nothing": row(good.slot, b""),
    }
    for what, forged in rows.items():
        assert a.take([forged]) == 1, what
        assert a.members() == keys(a, b), what
    certified = statement(b, "certify", a, certificate=DIGEST)
    for said in (good, certified):
        assert a.take([row(said.slot, said.payload)]) == 0, "any node may write the row"
    assert a.members() == keys(b)


def refusal(code, words, check, *args):
    with pytest.raises(Refusal, match=words) as caught:
        check(*args)
    assert caught.value.reason == code


def test_the_id_of_a_node_has_to_match_its_key():
    a, b, c = keyed(3)
    a.invites(b)
    a.invites(c)
    refusal(Code.KEY, "but its key belongs to", a.node.gate.check_identity, channel_of(c), hello(b))
    for channel in (channel_of(b), Channel()):
        a.node.gate.check_identity(channel, hello(b))
    expel(a, b)
    refusal(Code.EXPELLED, "was expelled", a.node.gate.check_identity, Channel(), hello(b))
    a.trust.pin(b.key)
    assert "expelled" in a.why_not(b)


def test_a_pinned_inviter_may_come_in_unless_its_cluster_expelled_it():
    """The joiner had read that statement before it knew the signer."""
    a, b, c = keyed(3)
    assert a.why_not(b)
    a.trust.pin(b.key)
    assert a.why_not(b) == ""
    assert a.members() == keys(a)
    b.invites(c)
    c.say("expel", b)
    for other in (b, c):
        a.hears(other)
    link = Link(a.node, dialled="b", now=NOW, channel=channel_of(b), secret=bytes(16))
    link.receive(encode(hello(b)), NOW)
    assert link.ended.code == Code.EXPELLED
    assert not a.node.links


def certified(node, **changes):
    """Return the channel of a node that has shown a certificate, and signed it."""
    shown = PeerCertificate(b"d" * 32, DIGEST)._replace(**changes)
    return Channel(encrypted=True, key=node.key, certificate=shown)


def test_a_node_with_a_certificate_is_admitted_until_it_is_expelled():
    a, b, c, again = keyed(4)
    a.node.gate.check_channel(certified(b), b.name)
    assert a.trust.publish("certify", b.key, b.name, WALL, certificate=DIGEST)
    a.node.accepted(a.rows)
    assert a.members() == keys(a)
    assert a.why_not(b), "without one it is a stranger"
    b.invites(c)
    a.hears(b)
    assert a.why_not(c) == "", "its statements count"
    words = "it expired"
    refusal(Code.CERTIFICATE, words, a.node.gate.check_channel, certified(b, fault=words), b.name)
    a.invites(c)
    assert expel(a, b)
    c.hears(a)
    words = "was expelled from this cluster"
    for node in (a, c):
        for channel in (certified(b), certified(again), certified(again, digest=b"renewed" * 4)):
            refusal(Code.EXPELLED, words, node.node.gate.check_channel, channel, "n2")
    a.node.gate.check_channel(certified(again, key_digest=b"x" * 32), "n2")  # another one


def test_an_invalid_certificate_or_one_without_a_proof_ends_the_link():
    a, b = keyed(2)
    for changes, words in (
        ({"fault": "it expired"}, "it expired"),
        ({"misnamed": lambda name: f"it is not for {name}"}, "it is not for n2"),
        ({}, "n2 shows a certificate but does not prove its node key"),
    ):
        channel = certified(b, **changes)._replace(key=b"")
        link = Link(a.node, dialled="", now=NOW, channel=channel)
        link.receive(encode(hello(b)), NOW)
        assert (link.ended.code, link.ended.text) == (Code.CERTIFICATE, words)


def test_a_node_proves_by_its_key_that_a_certificate_is_its_own():
    a, b, c = keyed(3)
    proof = b.node.gate.prove(b"d" * 32)
    a.node.gate.check_proof(certified(b), proof)
    for channel, shown in (
        (certified(b, digest=b"e" * 32), proof),  # of another certificate
        (certified(b), Proof(c.key, proof.signature)),
        (certified(b), Proof(b.key, bytes(64))),
    ):
        with pytest.raises(Refusal, match="is not signed by its node key"):
            a.node.gate.check_proof(channel, shown)


def test_a_probe_of_a_node_with_a_certificate_finds_out_who_it_is():
    a, b = keyed(2)
    digests = (b"a" * 32, b"b" * 32)
    line = Line(a.node, b.node)
    line.links = tuple(
        Link(
            here.node,
            dialled=dialled,
            now=NOW,
            channel=Channel(True, certificate=PeerCertificate(there, there), own_certificate=own),
            purpose=PROBE if dialled else "",
        )
        for here, dialled, own, there in ((a, "b", *digests), (b, "", *digests[::-1]))
    )
    line.settle()
    assert [link.ended.code for link in line.links] == [Code.PROBED] * 2
    assert [link.peer.name for link in line.links] == ["n2", "n1"]


def reborn(was, kept):
    """Return the Trust of a node that was started again with only its key and its invitations."""
    author = Author(id_of_key(was.key))
    settings = NodeSettings(was.name, "test", b"r" * 8)
    invitations = Invitations(None, kept, was.key)
    node = Node(author, settings, stored=False, keyring=was.keyring, invitations=invitations)
    node.begin((), WALL)
    return node.trust


def inviting(node, files):
    """Issue an invitation for one use."""
    invitations = node.node.trust.invitations = Invitations(key=node.key)
    invitations.issue(SECRET, 1, WALL + 1000, WALL)
    invitations._save_file = partial(files.save, "invitations")
    return invitations


def let_in(node, other):
    finished(node.node.gate.handle_invitation(channel_of(other), hello(other), SECRET, NOW))


def test_admissions_and_expulsions_survive_a_power_cut():
    """Also those of a member that another node had invited, and of a node that this one joined."""
    a, b, c = keyed(3)
    files = Files()
    invitations = inviting(b, files)
    invitations.redeem(SECRET, c.key, WALL)
    invitations.note(JOINED, a.key)
    again = reborn(b, files.written[-1])
    assert again.members == keys(a, b, c)
    assert {(said.kind, said.key) for said in again.valid} == {("admit", c.key), ("join", a.key)}
    a.invites(b)
    invitations = inviting(a, files)
    let_in(a, b)
    assert invitations.count(WALL) == 1, "the invitation is good for another one"
    assert reborn(a, files.written[-1]).members == keys(a, b)
    assert expel(a, b)
    assert reborn(a, files.written[-1]).is_expelled(b.key)


def test_a_full_disk_admits_and_expels_no_node_but_lets_members_in():
    a, b, c = keyed(3)
    a.invites(b)
    inviting(a, Files(error=StorageError("the disk is full")))
    let_in(a, b)
    refusal(Code.INVITATION, "n1 can't admit nodes: the disk is full", let_in, a, c)
    with pytest.raises(StorageError):
        expel(a, b)
    assert a.members() == keys(a, b)


def test_a_node_with_an_unusable_certificate_uses_up_no_invitation():
    a, b = keyed(2)
    invitations = inviting(a, Files())
    a.trust.publish("expel", DIGEST, "n2", WALL)
    for changes, code, words in (
        ({"fault": "it expired"}, Code.CERTIFICATE, "it expired"),
        ({}, Code.EXPELLED, "n2 was expelled"),
    ):
        letting = a.node.gate.handle_invitation(certified(b, **changes), hello(b), SECRET, NOW)
        refusal(code, words, finished, letting)
    assert (a.members(), invitations.count(WALL)) == (keys(a), 1)


def test_an_invited_node_gets_no_answer_before_its_admission_is_on_disk():
    a, b = keyed(2)
    files = Files(later=True)
    inviting(a, files)
    link = Link(a.node, dialled="", now=NOW, channel=channel_of(b))
    link.receive(encode(Join(SECRET)) + encode(hello(b)), NOW)
    assert (link.data_to_send(NOW), a.members()) == (b"", keys(a))
    hasty = Link(a.node, dialled="", now=NOW, channel=link.channel)
    with pytest.raises(RemoteProtocolError, match="Hello before the answer"):
        hasty.receive(encode(Join(SECRET)) + 2 * encode(hello(b)), NOW)
    files.write()
    assert link.awaits.done()
    link.receive(b"", NOW)
    assert link.data_to_send(NOW)
    assert a.members() == keys(a, b)


def test_a_statement_that_is_years_ahead_is_written_again_as_of_now():
    """Otherwise, it would be in the future again, and be taken back for ever."""
    a, b = keyed(2)
    said = statement(a, "admit", b, WALL + 3 * 366 * 86_400_000)
    a.rows.put(said.slot, JSON, said.payload, WALL)
    a.node.accepted(a.rows)
    a.rows.become(a.rows.blank())
    a.trust.restore(WALL)
    row = a.rows.find(f"admit/{b.key.hex()}/{a.key.hex()}", WALL)
    assert row.timestamp < (WALL + 1000) * TICKS_PER_MS
    assert a.members() == keys(a, b)


# --- when `_keys` is full ---


@pytest.fixture
def full(monkeypatch):
    """Three members that know each other, and whose `_keys` is full."""
    a, b, c = map(Keyed, (1, 2, 3))
    a.invites(b)
    a.invites(c)
    for here, there in permutations((a, b, c), 2):
        here.hears(there)
    monkeypatch.setattr(trust, "STATEMENTS_MAX", a.rows.count)
    return a, b, c


def test_no_node_is_admitted_without_room(full):
    with pytest.raises(Refused, match="too many statements"):
        full[0].say("admit", Keyed(4))


def test_an_expulsion_needs_no_room_on_any_node(full):
    a, b, c = full
    a.say("expel", c)
    b.hears(a)
    assert "expelled" in b.why_not(c)


def test_a_lost_expulsion_is_repeated_although_an_admission_has_no_room(full):
    a, _, c = full
    a.trust.invitations.note(ADMITTED, Keyed(4).key)
    a.trust.invitations.note(EXPELLED, c.key)
    a.trust.begin(WALL)
    assert "expelled" in a.why_not(c)
