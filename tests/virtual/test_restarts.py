"""Commands that follow a daemon go on when it restarts.

`unit/control/test_cursors.py` has the rules of cursors.
"""

import json

from support.waiting import until


def _connected(fleet, daemon, *command):
    tail = daemon.tail("-v", *command)
    until(lambda: "connected to" in tail.said(), "the connection")
    fleet.time.sleep(1)
    return tail


def test_every_change_is_reported_once_though_its_daemon_restarts(fleet, tmp_path):
    """Half of the ends are crashes. Another node writes meanwhile, too."""
    a, b = fleet.chain("a", "b")
    watch = a.tail("watch", "--cursor-file", str(tmp_path / "watch"))
    until((tmp_path / "watch").exists, "the first cursor")
    events = a.tail("on", "--cursor-file", str(tmp_path / "on"))
    a.cli("emit", "first")
    assert events.line().startswith("event\tfirst\t")
    wanted = []

    def write(daemon):
        name = f"{daemon.name}-{len(wanted)}"
        daemon.cli("set", name, "v")
        daemon.cli("emit", name)
        wanted.append(name)

    for number in range(6):
        write(a)
        write(b)
        if number % 3:
            fleet.time.sleep(0.1 * number)
        if number % 2:
            a.kill9()
        else:
            a.stop()
        write(b)
        a.start()
    a.wait("--synced")
    for tail in (watch, events):
        names = [line.split("\t")[1] for line in tail.lines(len(wanted))]
        assert sorted(names) == sorted(wanted)


def test_events_are_reported_that_were_emitted_while_the_daemon_was_down(fleet):
    """They were emitted at a peer, and there is no cursor file."""
    a, b = fleet.chain("a", "b")
    a.cli("emit", "old")
    tail = _connected(fleet, a, "on", "-n", "2")
    a.stop()
    b.cli("emit", "new", "1")
    a.start()
    assert tail.line().startswith("event\tnew\t1\t")
    b.cli("emit", "new", "2")
    assert tail.line().startswith("event\tnew\t2\t")
    assert tail.process.wait() == 0


def test_wait_outlives_a_restart_and_no_reconnect_does_not(fleet):
    a = fleet.daemon("a")
    waiting = _connected(fleet, a, "wait", "--key", "k=v")
    listening = _connected(fleet, a, "on", "--no-reconnect")
    a.kill9()
    assert listening.process.wait() == 69
    a.start()
    a.cli("set", "k", "v")
    assert waiting.process.wait() == 0


def test_a_restored_export_does_not_run_the_handlers_of_old_events_again(fleet, tmp_path):
    """The new cluster has other nodes; those who listen bring their cursor files along."""
    old, new = fleet.daemon("old"), fleet.daemon("new")
    on = ("on", "--cursor-file", str(tmp_path / "cursor"), "--for", "10s")
    old.cli("emit", "deployed", "1")
    assert [row["value"] for row in old.json(*on)] == ["1"]
    old.cli("emit", "deployed", "2")  # while no program listens
    export = old.cli("export", "--all-models", "-").stdout
    begun = ("on", "--from-now", "--cursor-file", str(tmp_path / "begun"), "--for", "10s")
    new.fails(75, *begun)
    with new.tail("on", "-j") as live:
        fleet.time.sleep(1)
        new.cli("import", "-", stdin=export)
        new.cli("emit", "deployed", "3")
        assert json.loads(live.line())["value"] == "3", "it listens from now on"
    assert [row["value"] for row in new.json(*on)] == ["2", "3"], "2 was not handled before"
    assert [row["value"] for row in new.json(*begun)] == ["3"]
