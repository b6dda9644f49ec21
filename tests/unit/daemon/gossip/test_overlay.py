"""Choice of neighbours: the rules of one node, and real dials.

The effect of these rules in a cluster is in tests/virtual/test_clusters.py.
"""

import logging
import random
from types import SimpleNamespace

import pytest
from support.scenes import at
from support.sockets import NOWHERE, Impatient, Member, listening, on_sockets
from support.waiting import comes_true

from scuttled.core.membership import membership
from scuttled.core.membership.addresses import Addresses
from scuttled.core.protocol.host import End
from scuttled.core.protocol.messages import NEEDED, WANTED, Code
from scuttled.core.protocol.transfers import TransferTable
from scuttled.core.replica.update import NodeId
from scuttled.daemon.gossip import overlay
from scuttled.daemon.gossip.broken_links import BrokenLinks
from scuttled.daemon.gossip.overlay import Dial, Neighbour, Neighbours, may_be_dialled
from scuttled.daemon.gossip.targets import Peer

pytestmark = on_sockets

LINKS = 5


def node_id(number):
    return NodeId(number.to_bytes(8, "big"))


def numbers(node_ids):
    return sorted(int.from_bytes(each, "big") for each in node_ids)


class Choice(Neighbours):
    """What a node chooses that has made-up members and links. Numbers stand for nodes."""

    def __init__(self, members, *, links=LINKS, metered=False):
        self.now_s = 0.0
        self.is_in_need = False  # peers with enough links can be asked for one
        machine = SimpleNamespace(rng=random.Random(1), now=lambda: at(self.now_s))
        targets = SimpleNamespace(peers=list, peer_of=lambda link: None)
        dialer = SimpleNamespace(targets=targets, redial_full_peers=lambda: self.is_in_need)
        dialer.broken_links = BrokenLinks({})
        known = SimpleNamespace(lapsed=lambda wall_ms: {})
        settings = SimpleNamespace(metered=metered)
        node = SimpleNamespace(
            links={}, members=known, settings=settings, transfers=TransferTable()
        )
        super().__init__(node, machine, dialer, links=links)
        self.dead = {node_id(n): False for n in range(1, members + 1)}
        self.linked = {}
        self.closed = []

    def neighbours(self):
        return list(self.linked.values())

    def dialable_members(self, now):
        return self.dead

    def _close(self, neighbours):
        self.closed += numbers(each.node_id for each in neighbours)

    def link(self, *nodes, at_s=0.0, **facts):
        for n in nodes:
            self.linked[n] = Neighbour(node_id(n), at_s, **facts)
            self.on_link_up(a_link(n))

    def fails(self, number, now_s):
        self.now_s = now_s
        self.dial_failed(node_id(number))

    def loses(self, link, now_s):
        self.now_s = now_s
        self.on_link_down(link)

    def fill(self, now_s):
        """Return the members that are dialled because links are missing."""
        return numbers(each.node_id for each in self.choose(at(now_s)) if not each.is_trial)

    def closes(self, now_s):
        self.closed = []
        self.choose(at(now_s))
        return self.closed


def a_link(number, code=Code.PROTOCOL):
    peer = SimpleNamespace(node_id=node_id(number))
    end = End(code, "", by_peer=True)
    return SimpleNamespace(peer=peer, up=True, trial=False, dialled="", ended=end)


def test_missing_links_are_dialled_all_at_once():
    """Up to one member more than the links wanted, every node is linked with every other one."""
    choice = Choice(100)
    choice.link(1, 2)
    first = choice.fill(1.0)
    assert len(first) == LINKS - 2
    assert not {1, 2} & set(first)
    assert choice.fill(1.0) == [], "they are under way"
    choice.link(*first)
    assert choice.fill(1.0 + overlay.PATIENCE_S) == []
    del choice.linked[first[-1]]
    choice.loses(a_link(first[-1]), 9.0)
    assert len(choice.fill(9.0)) == 1, "a lost link is replaced at once"
    assert Choice(LINKS).fill(0.0) == [1, 2, 3, 4, 5]
    assert Choice(2).fill(0.0) == [1, 2]


def test_with_configured_links_only_no_member_is_dialled_or_closed():
    choice = Choice(100, links=0)
    choice.link(*range(1, 60))
    assert choice.choose(at(10 * overlay.COLD_INTERVAL_S[1])) == choice.closed == []
    assert not choice.is_confined


def test_failed_dials_become_rarer_the_more_links_there_are():
    def waits(linked):
        choice = Choice(300)
        choice.link(*linked)
        now_s = 0.0
        for _ in range(40):
            while not (found := choice.fill(now_s)):
                now_s += 0.1
            for number in found:
                choice.fails(number, now_s)
        return now_s

    assert waits([1, 2, 3, 4]) > 5 * waits([1])


def test_a_member_that_does_not_answer_is_dialled_again_later():
    """Another one is dialled soon."""
    choice = Choice(100)
    choice.link(1, 2, 3, 4)
    assert choice.fill(1.0) != choice.fill(1.0 + overlay.PATIENCE_S) != []
    choice = Choice(1)
    for now_s in range(0, 2000, 100):
        assert choice.fill(now_s) == [1]
        choice.fails(1, now_s)
        assert choice.fill(now_s) == []


async def test_a_member_whose_last_link_was_still_closing_is_dialled_again():
    choice = Choice(1, links=1)
    dials = choice.choose(at(0.0))
    choice._node.links, choice._node.members.known = {node_id(1): a_link(1)}, {}
    await choice._dial(*dials)
    assert choice.choose(at(1.0)) == dials


def test_members_that_seem_dead_are_dialled_last():
    choice = Choice(99)
    choice.dead.update({node_id(n): True for n in range(1, 98)})
    found = choice.fill(0.0)
    assert {98, 99} < set(found)
    assert len(found) == LINKS


def test_a_member_with_enough_links_is_dialled_again_later_or_in_need():
    for now_s, in_need in ((5.0 + overlay.FULL_RETRY_S, False), (6.0, True)):
        choice = Choice(1)
        choice.loses(a_link(1, Code.FULL), 5.0)
        assert choice.fill(6.0) == []
        assert choice.is_confined
        choice.is_in_need = in_need
        choice.choose(at(6.0))
        assert choice.fill(now_s) == [1]


def test_a_node_that_lacks_a_link_and_finds_no_other_member_stays_confined():
    choice = Choice(LINKS)
    choice.link(1, 2, 3, 4)
    now_s = 0.0
    assert choice.fill(now_s) == [5]
    choice.fails(5, now_s)
    while not choice.is_confined:
        now_s += 0.1
        assert choice.fill(now_s) == []
    choice.fails(5, now_s)  # another attempt, after which it pauses
    assert choice.fill(now_s) == []
    assert choice.is_confined


def test_now_and_then_any_member_is_dialled_on_trial():
    """Also one that seems dead, since the network may be partitioned.

    A node that can't reach a member that is alive is confined.
    """
    for seems_dead in (True, False):
        choice = Choice(6)
        choice.link(1, 2, 3, 4, 5)
        choice.dead[node_id(6)] = seems_dead
        found = [dial for tenth_s in range(2000) for dial in choice.choose(at(tenth_s / 10))]
        assert set(found) == {Dial(node_id(6), is_trial=True)}
        assert 1 <= len(found) <= 200 / overlay.COLD_INTERVAL_S[0]
        choice.fails(6, 200.0)
        assert choice.is_confined is not seems_dead
        choice.on_link_up(a_link(6))
        assert not choice.is_confined


def test_links_beyond_twice_the_number_wanted_end_at_once_lazy_ones_first():
    """If there are only a few too many, lazy ones are closed slowly."""
    choice = Choice(100)
    choice.link(*range(1, 11), is_eager=True)
    choice.link(11, 12, is_eager=False)
    assert choice.closes(overlay.SETTLED_S - 0.1) == []
    assert choice.closes(overlay.SETTLED_S) == [11, 12]
    choice = Choice(100)
    choice.link(*range(1, LINKS + overlay.SPARE_LINKS + 1), is_eager=True)
    choice.link(90, is_eager=False)
    choice.link(91, is_eager=False, is_wanted=True)
    assert choice.closes(overlay.TRIM_INTERVAL_S[1]) == [90]
    del choice.linked[90]
    assert choice.closes(10 * overlay.TRIM_INTERVAL_S[1]) == []


@pytest.mark.parametrize(
    "fact", [{"is_configured": True}, {"is_needed": True}, {"is_synced": False}], ids=str
)
def test_links_that_are_configured_needed_or_not_in_step_stay(fact):
    """A peer that is not in step lacks the table of members. Needed links have a limit."""
    choice = Choice(399)
    choice.link(*range(1, 31), **fact)
    assert choice.closes(overlay.SETTLED_S) == []
    choice.link(31, is_eager=True)
    assert choice.closes(overlay.SETTLED_S) == [31]
    choice.link(*range(1, overlay.NEEDED_MAX + 2), is_needed=True)
    assert len(choice.closes(overlay.SETTLED_S)) > overlay.NEEDED_MAX / 2


def test_a_link_on_trial_stays_if_it_brought_news_or_is_missing():
    """Otherwise it is closed or, one time in ten, replaces a lazy link."""
    choice = Choice(100)
    choice.link(1, 2, 3, 4, is_eager=True)
    choice.link(5, is_eager=False)

    def ended(count, *, is_eager):
        choice.link(50, is_eager=is_eager, is_trial=True, at_s=10.0)
        neighbours = choice.neighbours()
        found = [choice.after_trial(neighbours[-1], neighbours, 13.0) for _ in range(count)]
        return [numbers(each.node_id for each in closed) for closed in found]

    assert ended(50, is_eager=True) == [[]] * 50
    useless = ended(1000, is_eager=False)
    assert useless.count([5]) + useless.count([50]) == 1000
    assert 50 < useless.count([5]) < 200
    del choice.linked[5]
    assert ended(50, is_eager=False) == [[]] * 50


# --- real dials ----------------------------------------------------------------------------------


@pytest.mark.parametrize("is_loopback_only", [True, False])
def test_only_addresses_that_lead_to_another_node_are_dialled(is_loopback_only):
    """Loopback addresses are dialled only if this node itself is reached there."""
    good = ["192.0.2.1:7960", "web1.example:7960", *["127.0.0.1:7960"] * is_loopback_only]
    bad = ["127.0.0.1:0", "unix:/run/x.sock", "0.0.0.0:7960", "[fe80::1]:7960", "a:b:c", ""]
    bad += ["127.0.0.1:7960"] * (not is_loopback_only)
    assert [
        each for each in good + bad if may_be_dialled(each, is_loopback_only=is_loopback_only)
    ] == good


def add_member(member, other, *addresses):
    """Add the row of another node to the table of this one."""
    member.node.addresses = Addresses(listen=["127.0.0.1:1"])
    node_id = other.node.author.node_id
    row = membership.Member(node_id, other.node.settings.name, addresses)
    member.node.members.known[node_id] = row


def choose(member, nursery, other, *addresses):
    """Let a node that knows one other member choose its links."""
    add_member(member, other, *addresses)
    nursery.start_soon(member.gossip.neighbours.keep_choosing)
    member.gossip.neighbours.set_links(2)


class Patient(Impatient):
    """Jitter that makes only long pauses wait."""

    def uniform(self, a, b):
        return b if b > 60 else 0.001


def link_of(member):
    (link,) = member.node.links.values()
    return link


async def test_a_member_is_dialled_at_each_of_its_addresses(caplog):
    """Also if its configured address is outdated. Failures are not logged, since the user has not
    configured these addresses."""
    a, b = Member(1), Member(2)
    async with listening(b) as nursery:
        old = Peer(NOWHERE, state="down", node_id=b.node.author.node_id)
        a.dialer.targets.add(NOWHERE).peers[NOWHERE] = old
        choose(a, nursery, b, "127.0.0.1:2", b.address)
        await comes_true(lambda: a.node.links and b.node.links)
        assert WANTED not in link_of(b).peer.features
    assert [r.message for r in caplog.records if r.levelno > logging.INFO] == []


async def test_a_stranger_at_the_address_of_a_member_is_not_linked():
    """It may belong to another cluster of the same name, and the two would merge."""
    a, b, stranger = Member(1), Member(2), Member(3)
    stranger.put("key", b"another's")
    async with listening(stranger) as nursery:
        a.dialer.environment.rng = Patient()
        choose(a, nursery, b, stranger.address)
        chosen = a.dialer.targets._chosen
        await comes_true(lambda: any(peer.reason for peer in chosen.values()))
        (peer,) = chosen.values()
        assert peer.reason == "n3 is not a member of the cluster of n1, which expected one there"
        assert (a.node.links, stranger.node.links) == ({}, {})
        assert stranger.gossip.link_log.refusals.current(a.environment.now().mono_s) == []
        add_member(a, stranger, stranger.address)
        await comes_true(lambda: a.value("key") == b"another's")


async def test_a_configured_peer_with_enough_links_is_full_until_it_is_needed():
    a, b = Member(1), Member(2)
    a.dialer.environment.rng = Patient()
    async with listening(b) as nursery:
        dialled = a.dial(nursery, b.address)
        await comes_true(lambda: b.node.links and dialled.states == ["up"])
        assert WANTED in link_of(b).peer.features
        link_of(b).close_unneeded("n2 has enough links")
        await comes_true(lambda: dialled.states == ["full"])
        assert dialled.reason == "n2 has enough links"
        assert a.dialer.redial_full_peers()
        await comes_true(lambda: b.node.links and dialled.states == ["up"])
        assert NEEDED in link_of(b).peer.features
        assert not a.dialer.redial_full_peers()
