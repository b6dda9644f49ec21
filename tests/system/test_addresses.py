"""Addresses, interfaces and packets of the kernel: each machine is a network namespace.

How nodes learn where they can be dialled is shown by virtual/test_peers.py.
"""

import pytest
from support.fleet import ONLY_CONFIGURED
from support.namespaces import cable, machines
from support.waiting import until

PORT = 7960


@pytest.fixture
def two():
    with machines("a", "b") as found:
        yield found


def serve(fleet, machine, *args, listen="0.0.0.0", peers=""):  # noqa: S104
    options = ["--listen", f"{listen}:{PORT}", "--insecure", *args]
    options += ["--peers", peers] if peers else []
    return fleet.daemon(machine.name, args=options, prefix=machine.prefix)


def know(daemons, a, b):
    expected = {"a": a and f"{a}:{PORT}", "b": b and f"{b}:{PORT}"}
    for daemon in daemons:
        until(lambda d=daemon: d.of_members("address") == expected, f"{expected} at {daemon.name}")


def test_a_node_is_dialled_by_ipv4_by_ipv6_and_by_its_link_local_address(fleet, two):
    """`[::]` accepts IPv4, too. An address with a zone is never offered."""
    here, there = "10.77.0.1/24,fd77::1/64,fe80::77:1/64", "10.77.0.2/24,fd77::2/64,fe80::77:2/64"
    _, interface = cable(two[0], here, two[1], there)
    a, b = daemons = [serve(fleet, machine, *ONLY_CONFIGURED, listen="[::]") for machine in two]
    assert a.json("invite")[0]["addresses"] == [f"10.77.0.1:{PORT}", f"[fd77::1]:{PORT}"]
    link_local = f"[fe80::77:1%{interface}]"
    b.join(link_local)
    know(daemons, "", "")
    assert a.json("status")[0]["seen_as"] == ["fe80::77:1"], "the zone of b means nothing to a"
    b.cli("part", link_local)
    b.join("[fd77::1]")
    know(daemons, "[fd77::1]", "[fd77::2]")
    b.cli("part", "[fd77::1]")
    b.join("10.77.0.1")
    know(daemons, "10.77.0.1", "10.77.0.2")
    assert b.json("status")[0]["offered"] == [f"10.77.0.2:{PORT}", f"[fd77::2]:{PORT}"]


def test_the_hints_of_invite_link_machines_that_only_have_ipv6(fleet, two):
    cable(two[0], "fd77::1/64", two[1], "fd77::2/64")
    a, b = serve(fleet, two[0]), serve(fleet, two[1], listen="[::]")
    assert a.run("invite")[2].endswith(
        "\nhint: scuttled serve --listen '[::]', with its other options\n"
    )
    _, line, advice = b.run("invite")
    assert f"scuttled serve --listen '[::]' --join {line.strip()}\n" in advice
    a.join(line.strip())
    a.wait("--peers", "1")


def test_interfaces_that_come_change_and_go_are_noticed(fleet, two):
    a = serve(fleet, two[0])
    b = serve(fleet, two[1], peers="10.77.0.1")
    assert a.of_members("address") == {"a": ""}
    eth, other = cable(two[0], "10.77.0.1/24", two[1], "10.77.0.2/24")
    know([a, b], "10.77.0.1", "10.77.0.2")
    two[1].ip(f"addr add 10.77.0.3/24 dev {other}")
    two[1].ip(f"addr del 10.77.0.2/24 dev {other}")  # takes the others of its network along...
    two[1].ip(f"addr replace 10.77.0.3/24 dev {other}")  # ...unless the kernel promotes them
    know([a, b], "10.77.0.1", "10.77.0.3")
    two[0].ip(f"link del {eth}")
    until(lambda: a.of_members("address")["a"] == "", "a to offer nothing without an interface")


def test_large_values_arrive_where_large_packets_are_dropped(fleet, two):
    """As in a tunnel behind a firewall that drops ICMP: both ends assume packets of 1500 bytes."""
    ends = cable(two[0], "10.77.0.1/24", two[1], "10.77.0.2/24")
    for machine, name in zip(two, ends, strict=True):
        machine.ip(f"link set {name} gso_max_segs 1")  # one packet is one packet
        machine.ip(f"route replace 10.77.0.0/24 dev {name} advmss 1460")
    two[1].ip(f"link set {ends[1]} mtu 1300")  # what comes there and is larger is dropped
    two[1].ip(f"route replace 10.77.0.0/24 dev {ends[1]} advmss 1460")
    a = serve(fleet, two[0])
    b = serve(fleet, two[1], peers="10.77.0.1")
    b.wait("--peers", "1")
    a.cli("set", "large", "x" * 100_000)
    until(lambda: b.json("ls"), "the large value to arrive")
    assert [d.log().count("link to") for d in (a, b)] == [1, 1]
