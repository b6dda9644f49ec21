"""Facts about this machine: boot, name, network cards, addresses and memory."""

import ipaddress
import os
import socket
from pathlib import Path
from unittest.mock import Mock

import pytest

from scuttled.environment import Environment
from scuttled.runtime import machine
from scuttled.runtime.machine import local_addresses, machine_marks, memory_limit
from scuttled.transport.streams import has_address

MIB = 1 << 20


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


@pytest.mark.parametrize("found", [PermissionError, ["", ""]])
def test_a_boot_id_that_can_not_be_read_counts_as_another_boot(monkeypatch, found):
    assert Environment().boot_id() == Environment().boot_id()
    monkeypatch.setattr(Path, "read_text", Mock(side_effect=found))
    first, second = Environment().boot_id(), Environment().boot_id()
    assert first != second
    assert " " not in first, "storage splits what it notes at the first space"


def test_a_machine_is_known_by_its_name_and_network_cards(tmp_path, monkeypatch):
    for name, address, is_real in (
        ("lo", "00:00:00:00:00:00", False),
        ("docker0", "02:42:11:22:33:44", False),
        ("eth0", "52:54:00:00:00:01", True),
        ("ib0", "00:00:00:00:00:00", True),
    ):
        write(tmp_path / name / "address", f"{address}\n")
        if is_real:
            (tmp_path / name / "device").mkdir()
    name = socket.gethostname().partition(".")[0]
    monkeypatch.setattr(machine, "NETWORK", tmp_path)
    assert machine_marks() == [name, "52:54:00:00:00:01"]
    monkeypatch.setattr(machine, "NETWORK", tmp_path / "none")
    assert machine_marks() == [name], "as in a container"


def test_own_addresses_can_be_dialled_by_other_machines():
    assert "127.0.0.1" in list(machine._ipv4())
    assert not has_address("192.0.2.7")  # of no machine at all
    for host in local_addresses():
        assert has_address(host)
        assert not ipaddress.ip_address(host).is_loopback
        assert not ipaddress.ip_address(host).is_link_local


# address, interface, prefix, scope, flags, name: as /proc has them
IF_INET6 = """\
20010db8000000000000000000000099 02 40 00 01 eth0
20010db8000000000000000000000001 02 40 00 80 eth0
20010db8000000000000000000000002 02 40 00 20 eth0
20010db8000000000000000000000003 02 40 00 40 eth0
20010db8000000000000000000000004 02 40 00 c8 eth0
fe800000000000000000000000000001 02 40 20 80 eth0
00000000000000000000000000000001 01 80 10 80 lo
"""


def test_permanent_ipv6_addresses_come_first_and_unusable_ones_are_left_out(tmp_path, monkeypatch):
    """Left out: deprecated, tentative, found to be another machine's; link-local, and loopback."""
    monkeypatch.setattr(machine, "_IF_INET6", tmp_path / "if_inet6")
    assert list(machine._ipv6()) == [], "a machine without IPv6 has no such file"
    write(tmp_path / "if_inet6", IF_INET6)
    found = [host for host in local_addresses() if ":" in host]
    assert found == ["2001:db8::1", "2001:db8::99"]


def limited(place, group):
    write(place / "proc/meminfo", "MemTotal:        1048576 kB\nMemFree:  12 kB\n")
    write(place / "proc/7/cgroup", group)
    return place / "proc", place / "groups"


def test_the_least_memory_of_the_machine_and_all_groups_counts(tmp_path):
    assert memory_limit(7, tmp_path, tmp_path) is None
    proc, groups = limited(tmp_path, "0::/system.slice/scuttled.service\n")
    assert memory_limit(7, proc, groups) == 1024 * MIB
    write(groups / "system.slice/scuttled.service/memory.max", "max\n")
    assert memory_limit(7, proc, groups) == 1024 * MIB
    write(groups / "system.slice/memory.max", f"{256 * MIB}\n")
    assert memory_limit(7, proc, groups) == 256 * MIB
    assert (memory_limit(os.getpid()) or 2 * MIB) > MIB
    proc, groups = limited(tmp_path, "5:cpu,cpuacct:/a\n4:memory:/a/b\n0::/\n")
    write(groups / "memory/a/memory.limit_in_bytes", f"{128 * MIB}\n")
    write(groups / "memory/a/b/memory.limit_in_bytes", "9223372036854771712\n")
    assert memory_limit(7, proc, groups) == 128 * MIB
