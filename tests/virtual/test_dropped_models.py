"""Jobs may create and drop models for ever: old drops are archived, and still take effect."""

import gc
import shlex

import pytest
from support.waiting import until

JOBS = 12


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr("scuttled.core.node.catalog.MODELS_MAX", 5)
    monkeypatch.setattr("scuttled.core.node.catalog.ACTIVE_MAX", 10)
    monkeypatch.setattr("scuttled.core.node.catalog.DROPS_ACTIVE", 2)


def run_jobs(fleet, daemon, count=JOBS):
    for job in range(count):
        daemon.ask("set", model=f"job{job}", key="k", kind="text", value=b"v")
        daemon.ask("model_drop", model=f"job{job}")
        fleet.time.sleep(1)
    fleet.time.sleep(5)


def listed(daemon):
    return sorted(row["name"] for row in daemon.ask("model_list")["models"])


@pytest.mark.parametrize("args", [(), ("--memory",)])
def test_dropped_models_do_not_count_against_the_limit_on_any_node(fleet, args):
    a = fleet.daemon("a", args=args)
    b = fleet.daemon("b", peers=["a"])
    b.wait("--synced")
    run_jobs(fleet, a)
    a.cli("-m", "fresh", "set", "k", "v", "--wait", "all")
    assert b.state("fresh") == a.state("fresh")
    assert listed(a) == listed(b) == ["default", "fresh"]


def test_models_in_use_are_limited(daemon):
    for number in range(4):
        daemon.cli("model", "create", f"m{number}")
    code, _, said = daemon.run("model", "create", "more")
    assert code == 1
    assert "too many models (at most 5)" in said
    daemon.cli("model", "drop", "m0", "--yes")
    daemon.cli("model", "create", "more")


def test_a_restart_and_a_late_member_need_only_the_latest_drops(fleet):
    a, b = fleet.chain("a", "b")
    run_jobs(fleet, a)
    a.restart()
    c = fleet.daemon("c", peers=["a"])
    for daemon in (a, b, c):
        daemon.wait("--synced")
    assert {model.name for model in c.node.user_models()} == {"default", "job10", "job11"}
    c.cli("verify")


@pytest.mark.parametrize("through", ["a", "late"])
def test_a_machine_that_returns_with_old_keys_receives_an_archived_drop(fleet, through):
    a = fleet.daemon("a")
    away = fleet.daemon("away", peers=["a"])
    away.wait("--synced")
    a.cli("-m", "job0", "set", "old", "v", "--wait", "all")
    away.stop()
    run_jobs(fleet, a)
    a.restart()
    late = fleet.daemon("late", peers=["a"])
    until(lambda: "job11" in late.node.models, "the latest drop")
    if through == "late":
        for way in fleet.ways(away, a):
            way.block()
    away.start()
    fleet.time.sleep(60)
    assert listed(a) == listed(away) == listed(late) == ["default"]


@pytest.mark.parametrize("restart", [False, True])
def test_an_archived_model_can_be_written_again(fleet, restart):
    a, b = fleet.chain("a", "b")
    run_jobs(fleet, a)
    if restart:
        a.restart()
    watch = b.tail("-m", "job0", "watch")
    fleet.time.sleep(3)
    a.cli("-m", "job0", "set", "new", "v", "--wait", "all")
    assert "new" in watch.line()
    b.kill9()
    a.stop()
    b.start()
    assert list(b.state("job0")) == ["new"]


@pytest.mark.parametrize("restart", [False, True])
def test_the_archived_drops_of_a_node_that_was_alone_delete_nothing_in_a_cluster(fleet, restart):
    a, _ = fleet.chain("a", "b")
    a.cli("-m", "job0", "set", "theirs", "v")
    lone = fleet.daemon("lone")
    run_jobs(fleet, lone)
    if restart:
        lone.restart()
    lone.cli("join", fleet.address("a"))
    fleet.time.sleep(10)
    lone.wait("--synced")
    assert list(a.state("job0")) == list(lone.state("job0")) == ["theirs"]


def test_a_drop_after_the_first_link_counts_even_if_an_earlier_one_was_archived(fleet):
    lone = fleet.daemon("lone")
    run_jobs(fleet, lone)
    b = fleet.daemon("b", peers=["lone"])
    b.wait("--synced")
    lone.cli("-m", "job0", "set", "k", "v", "--wait", "all")
    b.stop()
    run_jobs(fleet, lone, 5)
    lone.restart()
    b.start()
    fleet.time.sleep(10)
    assert lone.state("job0") == b.state("job0") == {}


@pytest.mark.parametrize("jobs", [1, JOBS])
def test_the_name_of_a_dropped_model_keeps_its_type_and_the_hint_works(fleet, daemon, jobs):
    run_jobs(fleet, daemon, jobs)
    code, _, said = daemon.run("model", "create", "job0", "--type", "set")
    assert code == 1
    assert "was dropped, and its name stays reserved for a map" in said
    daemon.cli(*shlex.split(said.partition("\nhint: ")[2])[1:])
    assert listed(daemon) == ["default", "job0-2"]


def test_verify_of_an_archived_model_names_the_drop(fleet):
    a, _ = fleet.chain("a", "b")
    run_jobs(fleet, a)
    assert "model job0 was dropped" in a.run("-m", "job0", "verify")[2]


@pytest.mark.parametrize(("keys", "counted"), [("a", "1 key"), ("ab", "2 keys")])
def test_a_drop_says_how_many_keys_the_model_had(daemon, keys, counted):
    daemon.set_many(dict.fromkeys(keys, "v"), "m")
    done = daemon.cli("model", "drop", "m", "--yes")
    assert done.stderr == f"dropped model m with {counted}; it was a map\n".encode()


def test_a_last_member_names_its_drops_before_it_joins_another_cluster(fleet):
    a = fleet.daemon("a")
    last, other = fleet.daemon("last"), fleet.daemon("other", peers=["last"], args=["--memory"])
    other.wait("--synced")
    run_jobs(fleet, last)
    other.stop()
    [effect] = last.ask("join_effects", addresses=[a.address])["effects"]
    assert "deletes older keys there, too" in effect


def test_the_notes_of_a_merge_count_archived_drops(fleet):
    a, _ = fleet.chain("a", "b")
    run_jobs(fleet, a)
    assert any(f"and {JOBS - 5} more deletes older keys" in note for note in a.node.merge_notes())


def test_the_notes_of_a_first_join_mention_the_drops_of_the_cluster(daemon):
    daemon.cli("set", "k", "v")
    assert "a model that was dropped there loses its older keys here" in daemon.node.merge_notes()


@pytest.mark.parametrize("args", [(), ("--memory",)])
def test_drops_do_not_return_as_empty_models_when_the_only_peer_restarts(fleet, args):
    a = fleet.daemon("a", args=args)
    b = fleet.daemon("b", peers=["a"], args=["--memory"])
    b.wait("--synced")
    run_jobs(fleet, a)
    b.restart()
    b.wait("--peers", "1", "--synced")
    a.cli("-m", "fresh", "set", "k", "v", "--wait", "all")
    assert listed(a) == listed(b) == ["default", "fresh"]


def test_drops_stay_private_after_a_kill_right_after_a_join(fleet):
    a, last = fleet.daemon("a"), fleet.daemon("last")
    run_jobs(fleet, last)
    last.cli("join", a.address)
    last.wait("--peers", "1", "--synced")
    last.kill9()
    late = fleet.daemon("late")
    late.clock_ahead_s = -50  # its write is older than the drop
    late.cli("-m", "job0", "set", "precious", "v")
    late.cli("join", a.address)
    last.start()
    for daemon in (a, late, last):
        daemon.wait("--peers", "1", "--synced")
    assert list(last.state("job0")) == list(late.state("job0")) == ["precious"]


@pytest.mark.parametrize("jobs", [1, JOBS])
def test_a_name_that_was_dropped_before_the_first_link_may_get_another_type(fleet, jobs):
    a, lone = fleet.daemon("a"), fleet.daemon("lone")
    a.cli("model", "create", "job0", "--type", "counter")
    a.cli("-m", "job0", "call", "add", "5")
    run_jobs(fleet, lone, jobs)
    lone.cli("join", a.address)
    lone.wait("--synced")
    a.stop()
    lone.kill9()
    assert lone.start().text("-m", "job0", "get") == "5\n"


def test_the_drop_of_a_newcomer_makes_no_member_rejoin(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("-m", "job0", "set", "theirs", "v", "--wait", "all")
    lone = fleet.daemon("lone")
    run_jobs(fleet, lone, 1)
    lone.cli("join", a.address)
    lone.wait("--synced")
    assert [daemon.ask("status")["resets_count"] for daemon in (a, b)] == [0, 0]


def test_archived_models_count_against_the_size_and_keep_no_objects(fleet):
    a, b = fleet.chain("a", "b")
    run_jobs(fleet, a, 40)
    gc.collect()
    for node in (a.node, b.node):
        archive = node.catalog.archived
        assert len(archive) == 38
        assert not archive._in_use
        active = sum(model.memory_bytes for model in node.models.values())
        assert 100 * 38 < node.capacity.used() - active < 400 * 38


def test_a_peer_that_keeps_its_sessions_stays_in_step_and_can_write_again(fleet):
    """Earlier releases close no session."""
    a, b = fleet.chain("a", "b")
    b.node._archive_old_drops = lambda: None
    [link] = a.node.links.values()
    run_jobs(fleet, a, 5)
    fleet.time.sleep(60)
    assert "job0" not in link.exchange.sessions
    assert link.exchange.hash_clocks() == b.node.links[a.node.author.node_id].exchange.hash_clocks()
    b.cli("-m", "job0", "set", "new", "v", "--wait", "all")
    assert list(a.state("job0")) == ["new"]
    assert link.ended is None
