"""A machine that is off holds up the clean-up of the others only until their space is short."""

import pytest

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
