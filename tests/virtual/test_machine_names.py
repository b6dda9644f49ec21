"""Machines by name in DNS."""

from dns.message import from_wire, make_query
from dns.rcode import to_text

from scuttled.daemon.dns.zone import Zone


def look_up(daemon, name):
    query = make_query(f"{name}.node.addr.test".lstrip("."), "A").to_wire()
    now = daemon.daemon.environment.now()
    answer = from_wire(Zone("test", daemon.node, list.sort).answer(query, now, True, True, "::1"))
    return [to_text(answer.rcode()), *(str(record) for group in answer.answer for record in group)]


def join(fleet, key, name, host):
    daemon = fleet.daemon(key, peers=["a"], args=["--name", name, "--advertise", host])
    fleet.time.sleep(5)
    return daemon


def test_a_machine_has_the_address_at_which_it_is_dialled(fleet):
    a = fleet.daemon("a")
    b = join(fleet, "b", "Web1.lan", "10.9.0.1")
    join(fleet, "c", "db", "db.example")
    assert look_up(a, "web1.lan") == look_up(b, "web1.lan") == ["NOERROR", "10.9.0.1"]
    assert look_up(a, "db") == ["NOERROR", "db.example."]
    assert look_up(a, "lan") == look_up(a, "") == ["NOERROR"]
    assert look_up(a, "web1") == ["NXDOMAIN"]


def test_a_machine_keeps_its_name_until_another_one_has_it(fleet):
    a = fleet.daemon("a")
    for key, host in (("b", "10.9.0.1"), ("c", "10.9.0.2")):
        daemon = join(fleet, key, "web", host)
        assert look_up(a, "web") == ["NOERROR", host]
        daemon.kill9()
        fleet.time.sleep(30)
        assert look_up(a, "web") == ["NOERROR", host]
