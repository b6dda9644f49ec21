"""Round trips over a link, and why there are none."""


def test_a_linked_peer_is_pinged_by_name_id_and_address(fleet):
    a, b = fleet.chain("a", "b")
    node = b.peers()["a"]["node"]
    for peer in ("a", node, node[:6], a.address):
        done = b.cli("ping", peer, "-n", "3", "-i", "10ms")
        lines = [line.split("\t") for line in done.stdout.decode().splitlines()]
        assert [(name, where) for name, where, _ in lines] == [("a", node)] * 3
        assert all(0 < float(rtt_ms) < 5000 for _, _, rtt_ms in lines)
        assert b"3 round trips: min " in done.stderr
    (row,) = b.json("ping", "a", "-n", "1")
    assert (row["v"], row["name"]) == (1, "a")


def test_ping_reports_why_there_is_no_answer(fleet):
    a, b = fleet.chain("a", "b")
    nobody = fleet.address("nobody")
    b.cli("join", nobody, check=False)
    said = b.fails(1, "ping", nobody)
    assert "Connection refused" in said
    assert "\nhint: " in said
    b.fails(1, "ping", "nobody")
    a.pause()
    b.fails(75, "ping", "a", "-n", "1")
