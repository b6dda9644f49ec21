"""Invitations: which let a node in, what both sides report if one does not, and moving to TLS.

`unit/core/trust/test_trust.py` has the rules.
"""

import pytest
from support.waiting import until

from scuttled.core.trust.invitations import read_line

_ADDRESSES = {name: f"10.77.0.{n}:7960" for n, name in enumerate("abc", 1)}


def _invite(daemon, *args):
    return daemon.text("invite", *args).strip()


def _altered(line, **fields):
    return read_line(line)._replace(**fields).line


def _refused(inviter, joiner, line, reason):
    """The command fails, both logs say why, and the joiner goes on as if nothing had happened."""
    before = len(inviter.log()), len(joiner.log())
    error = joiner.fails(1, "join", line)
    assert reason in error
    assert "keeps trying" not in error
    assert "hint: run scuttled invite (on that machine), then scuttled join LINE" in error
    inviter.wait_for_log(reason, before[0])
    joiner.wait_for_log(reason, before[1])
    assert joiner.peers().keys() == {joiner.name}


@pytest.mark.parametrize(
    "way", ["wrapped", "in short pieces", "standard input", "file", "serve", "serve, stdin"]
)
def test_an_invitation_is_accepted_in_each_way(fleet, tmp_path, way):
    a, b = fleet.daemon("a"), fleet.daemon("b", start=False)
    line = _invite(a)
    if way == "serve":
        b.args += ["--join", line]
    elif way == "serve, stdin":
        b.serve_stdin = f"{line}\n".encode()
        b.args += ["--join", "-"]
    b.start()
    if way == "wrapped":  # as a mail program does
        b.cli("join", line[:60], line[60:])
    elif way == "in short pieces":  # and at its first dash
        b.cli("join", line[:9], *(line[at : at + 20] for at in range(9, len(line), 20)))
    elif way == "standard input":
        b.cli("join", "-", stdin=f"{line}\n".encode())
    elif way == "file":
        (tmp_path / "line").write_text(f"{line}\n")
        b.cli("join", "--file", str(tmp_path / "line"))
    b.wait("--peers", "1")
    assert "joined the cluster of a" in b.log()
    a.wait_for_log("joined by invitation")


def test_an_address_that_leads_to_the_joining_node_itself_is_skipped(fleet):
    """Docker gives 172.17.0.1 to each of its hosts."""
    a, b = fleet.daemon("a"), fleet.daemon("b")
    line = _invite(a)
    done = b.fails(1, "join", _altered(line, addresses=(b.address,)))
    assert f"leads to {b.address}, which is this node" in done
    assert "hint: restart the issuer with gossip.advertise" in done
    rows = b.json("join", _altered(line, addresses=(b.address, a.address)))
    assert [row["link"] for row in rows if row["name"] == "a"] == ["up"]
    b.cli("status", "--check")


def test_two_clusters_are_merged_only_on_request(fleet):
    """The line of a test cluster may be pasted on a production machine."""
    a, b, x = (fleet.daemon(name) for name in "abx")
    b.cli("join", _invite(a))
    a.cli("set", "db", "real")
    fleet.time.sleep(1)
    x.cli("set", "db", "test")
    line = _invite(x)
    done = b.fails(1, "join", line)
    assert "b is already in a cluster with a: the invitation would merge both" in done
    assert "scuttled join --merge LINE" in done
    b.args += ["--join", line]
    b.restart()
    assert "not joined: b is already in a cluster with a" in b.log()
    b.wait("--peers", "1", "--synced")
    assert (b.text("get", "db"), x.text("get", "db")) == ("real", "test")
    b.cli("join", "--merge", line)
    until(lambda: a.text("get", "db") == "test", "the later write to be everywhere")


def test_an_invalid_invitation_is_rejected_and_both_sides_log_the_reason(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    line = _invite(a)
    _refused(a, b, _altered(line, secret=bytes(16)), "this node did not issue that invitation")
    line = _invite(a, "--for", "1s")
    fleet.time.sleep(1)
    _refused(a, b, line, "that invitation expired")
    said = a.fails(2, "join", _invite(a))
    assert "this node issued that invitation: use it on another machine" in said
    other = fleet.daemon("other", args=["--cluster", "other"])
    said = other.fails(1, "join", _invite(a))
    reason = "'other' and 'default' are different clusters"
    assert reason in said
    assert "hint: start both with the same --cluster NAME" in said
    a.wait_for_log(reason)
    assert other.ask("status")["peers_up"] == 0


def test_a_mistyped_invitation_is_neither_looked_up_nor_shown(fleet, monkeypatch):
    """Taken for a name, a part of the secret would be sent to name servers."""
    a, b = fleet.daemon("a"), fleet.daemon("b")
    line = _invite(a)
    monkeypatch.setattr(fleet, "look_up", lambda address: pytest.fail(f"looked up {address}"))
    for wrong in (line[:-1], line.lower(), line.removeprefix("scuttled-")):
        assert wrong[30:] not in b.fails(65, "join", wrong)
    assert b.peers().keys() == {"b"}
    assert "no invitation in standard input" in b.fails(65, "join", "-", stdin=b"\n")
    c = fleet.daemon("c", args=["--join", line[:-3]], start=False)
    assert "mistyped or cut off" in c.fails_to_start(65)


def test_a_cluster_in_the_clear_moves_to_tls_without_losing_a_write(fleet):
    """By invitations, then by a restart of each node without --insecure."""
    fleet.addresses.update(_ADDRESSES)
    daemons = a, b, c = [fleet.daemon(n, peers=["a", "b", "c"], args=["--insecure"]) for n in "abc"]
    written = set()

    def write():
        for daemon in daemons:
            key = f"{daemon.name}/{len(written)}"
            daemon.ask("set", key=key, kind="text", value="v")
            written.add(key)

    for daemon in daemons:
        daemon.wait("--peers", "2")
        assert daemon.ask("status")["links_in_the_clear"] == 2
    assert "2 links are not encrypted: anyone on the network" in a.on_terminal("status")[1]
    line = _invite(a, "--uses", "2")
    for daemon in (b, c):
        write()
        daemon.cli("join", "-", stdin=line.encode())
    for daemon in daemons:
        write()
        until(lambda d=daemon: not d.ask("status")["links_in_the_clear"], "encrypted links")
        daemon.wait("--peers", "2")
    assert "not encrypted" not in a.on_terminal("status")[1]
    for daemon in daemons:
        daemon.args.remove("--insecure")
        daemon.restart()
        daemon.wait("--peers", "2")
        write()
    for daemon in daemons:
        until(lambda d=daemon: d.state().keys() == written, "all writes")
        assert daemon.ask("status")["links_in_the_clear"] == 0
        until(lambda d=daemon: d.of_members("address") == fleet.addresses, "dials back by TLS")


def test_a_joining_node_sends_its_secret_to_the_inviter_only(fleet):
    """The address in the invitation leads to another node, which has another key."""
    fleet.addresses.update(_ADDRESSES)  # on one machine, nodes need no invitation
    a, b, impostor = [fleet.daemon(name) for name in "abc"]
    sent = bytearray()
    fleet.network.on_data = lambda way, data: sent.extend(data)  # virtual TLS encrypts nothing
    line = _invite(a)
    astray = _altered(line, addresses=(impostor.address,))
    assert b.cli("join", astray, "--timeout", "5s", check=False).returncode != 0
    assert sent
    assert read_line(line).secret not in sent
    assert b.ask("status")["peers_up"] == 0
    b.cli("join", line)
    assert read_line(line).secret in sent
    assert b.ask("status")["peers_up"] == 1


def test_an_invitation_stays_valid_when_its_issuer_restarts(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    line = _invite(a)
    a.restart()
    b.cli("join", line)
    b.wait("--peers", "1")


def test_status_warns_before_nodes_without_a_disk_have_filled_the_keys(fleet, monkeypatch):
    monkeypatch.setattr("scuttled.core.trust.trust.STATEMENTS_MANY", 4)
    a = fleet.daemon("a")
    b = fleet.daemon("b", args=["--memory", "--join", a.text("invite", "--uses", "2").strip()])
    b.wait("--synced")
    a.cli("status", "--check")
    b.restart()
    b.wait("--synced")
    until(lambda: "keys" in [row["code"] for row in a.ask("status")["diagnoses"]], "the warning")
