"""Nodes of a PKI: real daemons with certificates of `scuttled cert`. What is wrong with a
certificate, and how both ends report it, is tested in tests/unit/runtime/transport/test_tls.py.

On one machine links are in the clear, except those of a node that has a certificate to show: so
whatever is refused here is refused for its certificate.
"""

from datetime import UTC, datetime, timedelta

from support.pki import certificate, made_ca, written
from support.waiting import until


def test_nodes_of_one_ca_need_no_invitation_until_they_are_expelled(office):
    a = office.daemon("a")
    b = office.daemon("b", "a")
    b.wait("--peers", "1")
    b.cli("set", "greeting", "hello")
    a.wait("--key", "greeting=hello")
    assert a.of_members("invited_by")["b"] == "its certificate"

    a.cli("expel", "b")
    b.wait_for_log("expelled from this cluster by a")
    b.stop()
    for path in b.data.iterdir():  # it looks like a new machine
        path.unlink()
    seen = len(b.log())
    b.start()
    b.wait_for_log("was expelled from this cluster", seen)
    b.cli("set", "crossed", "yes")
    assert "crossed" not in a.state()


def test_nodes_with_and_without_certificates_are_in_one_cluster(office):
    """c and d have no PKI; c was invited by a, and d by c. k takes certificates and has none."""
    a = office.daemon("a")
    c, d = office.fleet.daemon("c"), office.fleet.daemon("d")
    k = office.fleet.daemon("k", args=["--tls-ca", str(office.folder / "ca.crt")])
    c.join(a.text("invite").strip())
    d.join(c.text("invite").strip())
    k.join(a.text("invite").strip())
    b = office.daemon("b", "a", "k")
    b.wait("--peers", "2")
    d.cli("set", "greeting", "hello")
    b.wait("--key", "greeting=hello")
    a.join(c.address)  # c takes no certificate, so a is known there by its key
    until(lambda: a.peers().get("c", {}).get("state") == "up", "a to be linked with c")
    a.stop()
    b.cli("set", "answer", "hello")
    k.wait("--key", "answer=hello")


def test_an_expired_certificate_is_refused_until_it_is_renewed_and_reloaded(office):
    ends = datetime.now(UTC) - timedelta(hours=1)
    old = certificate("b", by=made_ca(office.folder), names=("b",), ends=ends)
    written(office.folder, b_crt=old.pem, b_key=old.key_pem)
    a = office.daemon("a")
    b = office.daemon("b", "a")
    for each in (a, b):
        each.wait_for_log("the certificate 'b', issued by 'Fleet', expired at")
    b.cli("set", "crossed", "yes")
    assert b.peers()[a.address]["state"] in ("refused", "never", "down")
    assert "crossed" not in a.state()
    office.cert("issue", "b", "--renew")
    b.cli("reload")
    a.wait("--key", "crossed")


def test_a_certificate_is_replaced_on_reload_and_links_stay(office):
    a = office.daemon("a")
    b = office.daemon("b", "a")
    b.wait("--peers", "1")
    for daemon in (a, b):
        office.cert("issue", daemon.name, "--renew", "--days", "90")
        daemon.cli("reload")
    assert "new certificate in use: 'a', issued by 'Fleet', valid until" in a.log()
    b.cli("set", "k", "v")
    a.wait("--key", "k")
    assert "closed after" not in a.log() + b.log(), "no link was dropped"

    (office.folder / "b.crt").write_text("nothing")
    assert "b.crt: no certificate found" in b.fails(78, "reload")
    a.restart()
    b.wait("--peers", "1")  # by the one that it had


def is_refused(daemon):
    seen = len(daemon.log())
    daemon.restart()
    until(
        lambda: "was expelled" in daemon.log()[seen:] or "is up" in daemon.log()[seen:],
        "the result of its dial",
    )
    return "was expelled" in daemon.log()[seen:]


def test_a_rotated_key_is_expelled_without_the_certificate_that_is_still_in_use(office):
    a = office.daemon("a")
    b = office.daemon("b", "a")
    b.wait("--synced")
    old = b.ask("status")["node"]
    b.stop()
    (b.data / "key").unlink()
    b.start().wait("--synced")
    assert "its certificate stays valid, for b" in a.run("expel", old)[2]
    assert not is_refused(b)
    assert a.json("expel", "b")[0]["certificate"] == "banned"
    assert is_refused(b)
