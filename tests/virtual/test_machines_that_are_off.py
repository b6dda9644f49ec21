"""A machine that is off holds up the clean-up of the others only until their space is short."""

import random
from contextlib import suppress

import pytest

from scuttled.errors import StorageError

SMALL = {"SCUTTLED_MAX_SIZE": "1MB", "SCUTTLED_KEEP_DELETED": "1s"}
LEFT_OUT = "cleaned up without waiting for b"


def cut_off(fleet, daemon):
    for way in fleet.ways(daemon, *(d for d in fleet.daemons.values() if d is not daemon)):
        way.block()


def write_tokens(fleet, daemon, count=60, models=("default",)):
    """Write keys that last a second, at 50 kB/s. 60 are one and a half times the limit."""
    with daemon.client() as client:
        for number in range(count):
            model = models[number % len(models)]
            client.set(f"token/{number}", "x" * 25_000, ttl=1, model=model)
            fleet.time.sleep(0.5)


def tombstones(daemon, model="default"):
    return daemon.node.models[model].tombstones


@pytest.mark.parametrize("how", ["stopped", "killed", "cut off"])
def test_writes_go_on_and_the_machine_rejoins_with_its_own_writes(fleet, how):
    a, b, c = fleet.mesh("a", "b", "c", env=SMALL)
    for key in ("kept", "deleted", "expired"):
        a.cli("set", key, "old", "--wait", "all")
    cut_off(fleet, b)
    b.cli("set", "unshared", "v")
    {"stopped": b.stop, "killed": b.kill9, "cut off": lambda: None}[how]()
    a.cli("del", "deleted")
    a.cli("set", "expired", "new", "--ttl", "1s")

    write_tokens(fleet, a)
    for daemon in (a, c):
        assert daemon.node.models["default"].lookup(b"deleted") is None
        assert LEFT_OUT in daemon.log()
        assert LEFT_OUT in daemon.fails(1, "status", "--check")
    assert LEFT_OUT in a.run("doctor")[1]
    assert "1 of 2 other members" in a.fails(75, "set", "later", "v", "--wait", "all")

    b.resume()
    if not b.is_running:
        b.start()
    a.cli("set", "last", "v", "--wait", "all", "--timeout", "1m")
    assert "last" in b.state()
    fleet.time.sleep(40)
    for daemon in (a, b, c):
        assert sorted(daemon.state()) == ["kept", "last", "later", "unshared"]
        daemon.cli("status", "--check")
    assert "merged with the whole state" in b.log()


def test_with_enough_space_deletions_wait_for_it(fleet):
    """More than half of the memory is used, but collecting would free little."""
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    a.set_many({f"k{number}": "x" * 10_000 for number in range(65)})
    write_tokens(fleet, a, 4)
    fleet.time.sleep(120)
    assert tombstones(a) == 4
    assert LEFT_OUT not in a.log()
    b.start().wait("--synced")
    assert "merged with the whole state" not in b.log()


def test_deletions_wait_again_once_there_is_space(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    write_tokens(fleet, a, 25)
    fleet.time.sleep(10)
    a.cli("set", "k", "v")
    a.cli("del", "k")
    fleet.time.sleep(120)
    assert a.node.models["default"].lookup(b"k") is not None


def test_the_member_with_the_smallest_limit_gets_its_space_although_another_one_writes(fleet):
    a, b, c = fleet.chain("a", "b", "c", env=SMALL)
    a.serve_env["SCUTTLED_MAX_SIZE"] = "1GB"
    a.args += ["--peers", c.address]
    a.restart().wait("--peers", "1")
    b.stop()
    write_tokens(fleet, a)
    c.cli("set", "k", "v")
    assert tombstones(a) < 40
    assert LEFT_OUT in a.log()


def test_all_models_that_fill_the_memory_are_cleaned_up_and_others_wait(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    a.cli("set", "k", "v")
    a.cli("del", "k")
    write_tokens(fleet, a, models=[f"m{number}" for number in range(20)])
    assert tombstones(a) == 1


def test_many_small_tombstones_are_collected_by_few_cuts(fleet):
    """Cuts are 6 s apart by default, and one examination sees 2,048 tombstones."""
    a, b = fleet.mesh("a", "b", env={"SCUTTLED_MAX_SIZE": "5MB"})
    b.stop()
    a.cli("model", "create", "default", "--ttl", "1s")
    a.set_many({f"k{number}": "" for number in range(19_000)})
    fleet.time.sleep(70)
    assert tombstones(a) < 11_000


def test_writes_go_on_after_a_long_downtime_that_no_member_can_confirm(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    a.cli("set", "lease", "v", "--ttl", "1h")
    b.stop()
    a.stop()
    a.clock_ahead_s = 86_400
    a.start()
    write_tokens(fleet, a)
    a.clock_ahead_s = 0
    fleet.time.sleep(2)
    assert "lease" in a.state(), "only the clock had ended it"


@pytest.mark.parametrize("downtime_s", [0, 600, 86_400])
def test_keys_of_earlier_runs_are_collected_although_no_member_confirms_the_clock(
    fleet, downtime_s
):
    a, b = fleet.mesh("a", "b", env=SMALL)
    a.cli("set", "lease", "v", "--ttl", "1h")
    b.stop()
    for run in range(16):
        a.stop()
        a.clock_ahead_s += downtime_s if run else 86_400
        a.start()
        fleet.time.sleep(4)
        a.cli("model", "create", "default", "--ttl", "1s")
        a.set_many({f"token/{run}/{number}": "x" * 25_000 for number in range(10)})
    assert a.node.models["default"].lookup(b"lease") is not None, "it has had only minutes"


def test_a_start_with_a_wrong_clock_does_not_end_the_leases_of_the_last_run(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    a.stop()
    a.clock_ahead_s = 86_400
    a.start().cli("model", "create", "default", "--ttl", "1h")
    a.set_many({f"k{number}": "x" * 25_000 for number in range(36)})
    a.stop()
    a.clock_ahead_s += 7200
    a.start()
    fleet.time.sleep(60)
    assert "scuttled forget b" in a.ask("status")["diagnoses"][0]["hint"]
    a.clock_ahead_s -= 7200
    fleet.time.sleep(2)
    assert len(a.state()) == 36


def test_a_peer_whose_clock_was_steady_shows_that_leases_have_had_their_time(fleet):
    a, b, c = fleet.mesh("a", "b", "c", env=SMALL)
    b.kill9()
    a.cli("model", "create", "default", "--ttl", "5m")
    a.set_many({f"k{number}": "x" * 25_000 for number in range(30)})
    a.wait("--peers", "1")
    fleet.time.sleep(10)
    c.stop()
    fleet.time.sleep(280)
    c.start()
    fleet.time.sleep(30)
    assert tombstones(c) == 0


def test_peers_that_share_a_wrong_clock_do_not_end_leases(fleet):
    a, b, c = fleet.mesh("a", "b", "c", env=SMALL)
    a.cli("model", "create", "default", "--ttl", "1h")
    a.set_many({f"k{number}": "x" * 25_000 for number in range(30)})
    a.wait("--synced")
    a.clock_ahead_s = c.clock_ahead_s = 86_400
    fleet.time.sleep(300)
    assert (a.missed(), tombstones(a)) == ({"b"}, 30)
    a.clock_ahead_s = c.clock_ahead_s = 0
    fleet.time.sleep(60)
    assert [len(daemon.state()) for daemon in (a, b, c)] == [30, 30, 30]


@pytest.mark.parametrize("steady", [7, [7], [[1]], [["", 0]], [[0, -1]], [[0, None]]])
def test_invalid_periods_in_the_row_of_a_peer_are_ignored(fleet, steady):
    a, b, c = fleet.mesh("a", "b", "c", env=SMALL)
    a.node.members.steady = steady
    b.kill9()
    c.stop()
    fleet.time.sleep(100)
    c.start()
    write_tokens(fleet, c)


@pytest.mark.parametrize("drops", [False, True])
def test_writes_go_on_while_the_machine_rejoins_over_a_slow_line(fleet, drops):
    """A key that the snapshot has already carried is replaced by a lease, and another deleted."""
    a, b = fleet.mesh("a", "b", env=SMALL)
    a.set_many({"leased": "old", "deleted": "old"})
    b.stop()
    rng = random.Random(1)
    a.set_many({f"k{number}": rng.randbytes(5000) for number in range(80)})
    write_tokens(fleet, a, 20)
    for way in fleet.ways(a, b):
        way.bytes_per_s = 15_000
    b.start()
    with a.client() as client:
        for number in range(400):
            client.set(f"token/{number}/new", rng.randbytes(5000), ttl=1)
            if number == 20:
                client.set("leased", "new", ttl=1)
                client.delete("deleted")
            if drops and number % 20 == 19:
                fleet.network.cut_all(b.address)
            fleet.time.sleep(0.5)
            if "merged with the whole state" in b.log():
                break
    assert "merged with the whole state" in b.log()
    fleet.time.sleep(100)
    assert b.state() == a.state()
    assert len(b.state()) == 80


def test_two_sides_that_are_short_of_space_do_not_take_turns_to_rejoin_for_ever(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    rng = random.Random(1)
    a.set_many({f"k{number}": rng.randbytes(5000) for number in range(150)})
    b.wait("--synced")
    for way in fleet.ways(a, b):
        way.bytes_per_s = 40_000
        way.block()
    for number in range(260):
        if number == 60:
            a.resume()
        for daemon in (a, b):
            with suppress(StorageError):
                daemon.ask(
                    "set", key=f"{number}", kind="bytes", value=rng.randbytes(5000), ttl_ms=1
                )
        fleet.time.sleep(0.5)
    assert 2 <= (a.log() + b.log()).count("merged with the whole state") <= 3


def test_a_dry_run_starts_no_clean_up(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    write_tokens(fleet, a, 16)
    fleet.time.sleep(10)
    lines = "".join(f"k{number}={'x' * 10_000}\n" for number in range(70)).encode()
    message = a.fails(74, "import", "--dry-run", "--format", "env", "-", stdin=lines)
    assert "nothing imported" in message
    fleet.time.sleep(10)
    assert tombstones(a) == 16


def test_a_rejected_import_names_the_expired_keys_and_fits_later(fleet):
    a, b = fleet.mesh("a", "b", env=SMALL)
    b.stop()
    write_tokens(fleet, a, 16)
    fleet.time.sleep(10)
    lines = "".join(f"k{number}={'x' * 10_000}\n" for number in range(70)).encode()
    arguments = ("import", "--format", "env", "-")
    assert "are deleted or expired keys" in a.fails(74, *arguments, stdin=lines)
    fleet.time.sleep(10)
    a.cli(*arguments, stdin=lines)


def test_a_disk_that_is_nearly_full_is_short_of_space_too(fleet, monkeypatch):
    monkeypatch.setattr("scuttled.storage.storage.Storage.measure_space", lambda _: 500_000)
    a, b = fleet.mesh("a", "b", env={"SCUTTLED_KEEP_DELETED": "1s"})
    b.stop()
    write_tokens(fleet, a)
    assert tombstones(a) < 40
