"""`scuttled bench` in a cluster: its figures, and nothing left behind, whatever ends it."""

import signal

import pytest
from support.waiting import until


@pytest.fixture(autouse=True)
def answers_take_time(fleet):
    """Else no time would pass while a measurement goes on."""
    fleet.local.delay_s = 0.001


def models(daemon):
    names = [model["name"] for model in daemon.ask("model_list")["models"]]
    return [name for name in names if name.startswith("bench-")]


def test_a_cluster_can_be_measured_repeatedly_and_keeps_no_keys(fleet):
    a, b, c = fleet.chain("a", "b", "c")
    a.cli("set", "mine", "v")
    c.wait("--key", "mine=v")
    for what, rows in (
        ("set", ["set", "set x16"]),
        ("get", ["get", "get x16"]),
        ("watch", ["watch"]),
        ("converge", ["converge"]),
        ("catch-up", ["here", "members", "watcher"]),
        ("set", ["set", "set x16"]),
    ):
        found = a.json("bench", what, "-n", "10")
        assert [(row["what"], row["count"]) for row in found] == [(name, 10) for name in rows]
    for daemon in (a, b, c):
        until(lambda daemon=daemon: models(daemon) == [], "the model to go")
        assert daemon.text("ls") == "mine\n"
        left = daemon.ask("model_info", model=f"bench-{a.ask('status')['node']}")
        assert (left["keys"], left["log"]["live"]) == (0, 1), "one mark, and no key"


def test_two_nodes_can_be_measured_at_once_but_not_one_node_twice(fleet):
    a, b = fleet.mesh("a", "b")
    running = a.begin("bench", "watch", "--for", "60s")
    until(lambda: models(a), "the model")
    assert "another bench is running" in a.fails(1, "bench", "get")
    assert b.json("bench", "get", "-n", "5")
    assert len(models(a)) == 1, "that of the other is untouched"
    running.send_signal(signal.SIGHUP)
    assert running.wait() == 129
    assert models(a) == []


def test_members_that_do_not_answer_are_reported_and_the_model_is_dropped(fleet):
    a, b = fleet.mesh("a", "b")
    b.pause()
    said = a.fails(75, "bench", "converge", "-n", "3", "--timeout", "300ms")
    assert "b (linked, not acknowledged) will receive it later" in said
    assert "not acknowledged" in a.fails(75, "bench", "catch-up", "-n", "3", "--timeout", "300ms")
    assert models(a) == []
    b.resume()
    b.kill9()
    until(lambda: "silent" in [member["state"] for member in a.members()], "b to be found down")
    said = a.fails(1, "bench", "converge")
    assert said.startswith("scuttled: writes cannot reach all members: b silent\n")
    assert models(a) == []
