"""Which addresses a node offers to others."""

import pytest
from support.scenes import NOW, WALL, a_node, node_id

from scuttled.core.membership.addresses import (
    CONFIRMED_MAX,
    CONFIRMED_S,
    OFFERED_MAX,
    Addresses,
    is_dialable,
    seen_hosts,
)
from scuttled.core.membership.membership import Member
from scuttled.core.protocol.link import Link
from scuttled.util.instant import Instant

WILDCARD = ("0.0.0.0:7960",)
HERE = "127.0.0.1:7960"
GOOD, NEWER = "192.0.2.1:7960", "192.0.2.2:7960"


def confirmed(*addresses):
    """Return Addresses after peers have dialled these, one each second."""
    found = Addresses("", WILDCARD)
    for second, address in enumerate(addresses):
        found.confirm(address, "", float(second))
    return found


def test_the_advertised_address_is_offered_or_else_the_confirmed_ones():
    assert Addresses("", WILDCARD).offered() == []
    assert Addresses("", (GOOD,)).offered() == []
    assert Addresses().offered() == []
    addresses = confirmed(GOOD, NEWER, GOOD)
    assert addresses.offered() == [NEWER, GOOD]
    addresses.advertise = "db1.example:7960"
    assert addresses.offered() == ["db1.example:7960"]
    addresses.advertise = ""
    assert addresses.offered() == [NEWER, GOOD]


def test_a_wildcard_address_has_a_port_and_can_not_be_dialled():
    assert Addresses("", ("unix:/run/gossip",)).port == 0
    assert Addresses("", ("[::]:7961", "0.0.0.0:7961")).port == 7961
    assert not any(map(is_dialable, ("", "0.0.0.0:7960", "[::]:7960")))
    assert is_dialable(GOOD)


@pytest.mark.parametrize(
    ("address", "for_others"),
    [
        *((address, True) for address in (GOOD, "[2001:db8::1]:7960", "db1.example:1")),
        ("[fd00::1]:2", True),
        *((f"{host}:7960", False) for host in ("0.0.0.0", "[::]", "127.0.0.1", "127.8.8.8")),  # noqa: S104
        *((f"{host}:7960", False) for host in ("[::1]", "localhost", "169.254.3.4", "[fe80::1]")),
        *((f"{host}:7960", False) for host in ("[fe80::1%eth0]", "224.0.0.1")),
        *((address, False) for address in ("192.0.2.1:0", "unix:/run/gossip", "no address", "")),
    ],
)
def test_an_address_that_is_valid_on_one_machine_only_is_never_offered(address, for_others):
    assert confirmed(address).offered() == ([address] if for_others else [])


def test_a_bounded_number_of_addresses_is_kept_while_they_are_confirmed():
    addresses = confirmed(GOOD, NEWER)
    addresses.confirm(GOOD, "", CONFIRMED_S / 2)
    addresses.expire(CONFIRMED_S + 1, lambda host: True)
    assert addresses.offered() == [GOOD]
    addresses = Addresses("", WILDCARD)
    for address, own in ((GOOD, "10.0.0.1"), (NEWER, "10.0.0.2")):  # behind a forwarded port
        addresses.confirm(address, own, 0.0)
    addresses.expire(1.0, lambda host: host == "10.0.0.2")
    assert addresses.offered() == [NEWER]
    addresses.confirm(NEWER, "10.0.0.3", 2.0)
    addresses.expire(3.0, lambda host: host == "10.0.0.3")
    assert addresses.offered() == [NEWER], "it leads to another address of this machine now"
    addresses = confirmed(*(f"192.0.2.{number}:7960" for number in range(3 * CONFIRMED_MAX)))
    offered = addresses.offered()
    assert len(offered) == OFFERED_MAX
    assert offered[0] == f"192.0.2.{3 * CONFIRMED_MAX - 1}:7960"
    assert len(addresses._confirmed) == CONFIRMED_MAX


def test_a_loopback_address_is_offered_only_while_the_cluster_is_on_this_machine():
    addresses = Addresses("", (HERE,))
    assert addresses.is_loopback_only
    assert addresses.offered() == []
    assert Addresses("", (HERE,), lambda: False).offered() == [HERE]
    assert not Addresses("", (HERE, GOOD)).is_loopback_only
    node = a_node(1, listen=(HERE,))
    assert node.addresses.best == HERE
    other = node.members.known[node_id(2)] = Member(node_id(2))
    for theirs, ours in (("127.0.0.1:7961", HERE), (GOOD, ""), ("what is that", "")):
        other.addresses = (theirs,)
        assert node.addresses.best == ours
    node.maintain(Instant(5.0, WALL + 5000))
    assert node.members.known[node_id(1)].addresses == ()


def test_the_address_that_a_peer_sees_may_be_any_text():
    node = a_node(1)
    for number, seen in enumerate(("192.0.2.1:5", "no address", "", "[2001:db8::1]:5")):
        link = Link(node, dialled="", now=NOW)
        link.peer = a_node(2).hello(NOW)._replace(seen=seen)
        node.links[node_id(number)] = link
    assert seen_hosts(node.links.values()) == ["192.0.2.1", "2001:db8::1"]
