"""A link that ends right after its handshake is dialled again with backoff."""

import pytest
from support.waiting import until

from scuttled.core.protocol.messages import Code


def break_links(daemon, monkeypatch, code):
    """Make a daemon close each link when it is up. Returns a list that gets these links."""
    links = []
    dialer = daemon.daemon.parts.gossip.dialer
    on_link_up = dialer.on_link_up

    def close(link):
        on_link_up(link)
        links.append(link)
        link.close(code, "broken by the test")

    monkeypatch.setattr(dialer, "on_link_up", close)
    daemon.node._close_links("the test begins")
    return links


@pytest.mark.parametrize("code", [Code.PROTOCOL, Code.AFRESH])
@pytest.mark.parametrize("dialling", ["one end", "both ends", "overlay"])
def test_brief_links_are_dialled_with_backoff(fleet, monkeypatch, dialling, code):
    if dialling == "overlay":
        first, a, b = fleet.cluster(3)
        until(lambda: len(a.node.links) == 2, "a link that is not configured")
        first.stop()
    else:
        a, b = fleet.chain("a", "b") if dialling == "one end" else fleet.mesh("a", "b")
    with monkeypatch.context() as patch:
        links = break_links(a, patch, code)
        fleet.time.sleep(120)
    assert 5 < len(links) < 40
    a.cli("set", "k", "v")
    b.wait("--key", "k", timeout_s=31)


def test_a_link_that_has_lasted_is_dialled_again_at_once(fleet, monkeypatch):
    a, b = fleet.chain("a", "b")
    with monkeypatch.context() as patch:
        break_links(a, patch, Code.PROTOCOL)
        fleet.time.sleep(60)
    fleet.time.sleep(40)
    fleet.network.cut_all(a.address)
    a.cli("set", "k", "v")
    b.wait("--key", "k", timeout_s=0.5)
