"""What a daemon records of replaced values, and how `history` shows it."""

import shutil
import sqlite3
import stat
from contextlib import closing

import pytest
import trio

from scuttled.core.replica.change import SEAL_BYTES, SIGNED, TEXT, make_change
from scuttled.storage import history_file
from scuttled.storage.errors import Locked
from scuttled.storage.storage import Storage


def changes(daemon, *args):
    """Return the key, change, old value and new value of each line."""
    return [tuple(line.split("\t")[1:5]) for line in daemon.text("history", *args).splitlines()]


def file_of(daemon):
    return daemon.data / "history.db"


def problems(daemon):
    return [p["words"] for p in daemon.ask("status")["diagnoses"] if p["code"] == "history"]


def write(daemon, key, *values):
    for value in values:
        daemon.cli("set", key, value)


def leave_free(monkeypatch, size):
    usage = shutil.disk_usage("/")._replace(total=10**10, free=size)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)


def pipeline(daemon, key, count):
    with daemon.client() as client:
        fields = ({"key": key, "kind": "text", "value": b"%d" % n} for n in range(count))
        list(client.pipeline(("set", each) for each in fields))


# --- the command ---


def test_changes_are_listed_newest_first(daemon):
    write(daemon, "flags/x", "a", "b")
    write(daemon, "flags/y", "on")
    write(daemon, "other", "1", "2")
    daemon.cli("del", "flags/y")
    write(daemon, "flags/x", "c")
    assert changes(daemon, "flags/") == [
        ("flags/x", "set", "b", "c"),
        ("flags/y", "del", "on", "-"),
        ("flags/x", "set", "a", "b"),
    ]
    assert changes(daemon, "-n", "1") == [("flags/x", "set", "b", "c")]
    assert changes(daemon, "*/y", "-n", "1") == [("flags/y", "del", "on", "-")]


def test_since_leaves_out_older_changes(fleet, daemon):
    write(daemon, "k", "a", "b")
    fleet.time.sleep(120)
    write(daemon, "k", "c")
    assert changes(daemon, "--since", "1m") == [("k", "set", "b", "c")]


def test_the_table_names_the_writer_and_a_changed_kind(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "k", "true", "--json-value", "--wait", "all")
    b.cli("set", "k", "true", "--wait", "all")
    header, row, footer = a.on_terminal("history", "--color", "never")[1].splitlines()
    assert header.split() == ["WHEN", "KEY", "CHANGE", "FROM", "TO", "BY"]
    assert row.split()[1:] == ["k", "set", "true", "(json)", "true", "(text)", "b"]
    assert footer.startswith("as seen by a since ")


def test_the_table_has_the_first_write_of_a_key_that_was_not_replaced(fleet, daemon):
    for words in ("f/a 1", "f/once on", "f/a 2", "f/once on", "f/lease v --ttl 1h", "f/last x"):
        fleet.time.sleep(1)
        daemon.cli("set", *words.split())

    def table(*args):
        lines = daemon.on_terminal("history", "f/", "--color", "never", *args)[1].splitlines()
        return [" ".join(line.split()[1:]) for line in lines[1:-1]]

    assert table() == ["f/last set - x a", "f/a set 1 2 a", "f/once set - on a"]
    assert table("-n", "1") == table("--since", "500ms") == ["f/last set - x a"]


def test_a_pipe_has_the_first_write_only_for_a_key_that_is_named(daemon):
    (written,) = daemon.json("set", "f/once", "on")
    assert changes(daemon, "f/") == []
    assert changes(daemon, "f/once") == [("f/once", "set", "-", "on")]
    (change,) = daemon.json("history", "f/once")
    assert (change["rev"], "old" in change) == (written["rev"], False)


def test_json_has_both_values_with_their_kinds_and_revisions(daemon):
    (first,) = daemon.json("set", "k", "1", "--json-value")
    (second,) = daemon.json("set", "k", "two")
    (change,) = daemon.json("history")
    assert (change["op"], change["value"], change["rev"]) == ("set", "two", second["rev"])
    old = change["old"]
    assert (old["kind"], old["value"], old["rev"]) == ("json", 1, first["rev"])


def test_a_long_value_of_one_key_is_a_diff_that_stays_text(daemon):
    write(daemon, "conf", "port 80\nhost a\n", "port 80\nhost \x1b[2Jb\n")
    lines = daemon.on_terminal("history", "conf", "--color", "never")[1].splitlines()
    assert lines[0].endswith("conf  set by a")
    assert lines[2:5] == [" port 80", "-host a", "+host \\x1b[2Jb"]


@pytest.mark.parametrize(
    "values", [("x" * 50, "x" * 50 + "\n"), (b"\xff" * 50 + b"a", b"\xff" * 50 + b"b")]
)
def test_a_diff_shows_a_change_in_the_last_byte(daemon, values):
    for value in values:
        daemon.set_many({"k": value})
    assert "\n+" in daemon.on_terminal("history", "k", "--color", "never")[1]


def test_a_drop_is_one_line_also_beyond_one_answer(daemon):
    daemon.set_many({f"k{n}": "v" for n in range(2500)}, "hosts")
    daemon.cli("-m", "hosts", "set", "k1", "w")
    daemon.cli("model", "drop", "hosts", "--yes")
    drop, overwrite = daemon.json("-m", "hosts", "history", "-n", "2")
    assert (drop["op"], drop["keys"], overwrite["op"]) == ("drop", 2500, "set")
    assert changes(daemon, "-m", "hosts", "k1")[0] == ("k1", "drop", "w", "-")


def test_the_client_returns_values_in_their_types(daemon):
    with daemon.client() as client:
        for value in ({"a": 1}, b"\xff", "text"):
            client.set("k", value)
        client.delete("k")
        found = [(c.op, c.old_value, c.value, c.has_value) for c in client.history("k", limit=2)]
        assert found == [("del", "text", None, False), ("set", b"\xff", "text", True)]
        assert client.history(limit=None)[-1].old_value == {"a": 1}


def test_large_values_come_in_several_answers(daemon):
    with daemon.client() as client:
        for number in range(20):
            client.set("big", bytes([number]) * 500_000)
        assert [change.old_value[0] for change in client.history()] == [*range(19)][::-1]


@pytest.mark.parametrize(
    ("how", "model", "cause"),
    [
        ({"args": ["--memory"]}, "default", "--memory"),
        ({"env": {"SCUTTLED_HISTORY_KEEP": "0"}}, "default", "history.keep"),
        ({}, "events", "only users' maps"),
        ({}, "typo", "no model"),
    ],
)
def test_without_a_history_the_error_names_the_cause(fleet, how, model, cause):
    daemon = fleet.daemon(**how)
    daemon.cli("emit", "start")
    assert cause in daemon.fails(1, "-m", model, "history")


# --- what is recorded ---


def test_adding_a_ttl_to_the_same_value_is_a_change(daemon):
    write(daemon, "k", "a")
    daemon.cli("set", "k", "a", "--ttl", "1h")
    assert changes(daemon) == [("k", "set", "a", "a")]


def test_signed_changes_of_one_value_are_the_same():
    def signed(value, seal):
        change = make_change(b"k", TEXT, value)
        return bytes([change[0] | SIGNED]) + change[1:] + seal * SEAL_BYTES

    assert history_file.is_same_value(signed(b"v", b"1"), signed(b"v", b"2"))
    assert not history_file.is_same_value(signed(b"v", b"1"), signed(b"w", b"1"))


def test_a_lease_is_a_gap(daemon):
    write(daemon, "k", "a")
    daemon.cli("set", "k", "lease", "--ttl", "1h")
    write(daemon, "k", "c", "d")
    assert changes(daemon) == [("k", "set", "c", "d"), ("k", "set", "a", "?")]


def test_a_key_that_is_set_again_after_a_drop_has_ended_at_the_drop(daemon):
    daemon.cli("-m", "m", "set", "k", "old")
    daemon.cli("model", "drop", "m", "--yes")
    daemon.cli("-m", "m", "set", "k", "new")
    assert changes(daemon, "-m", "m", "k") == [("k", "drop", "old", "-")]


@pytest.mark.parametrize("end", ["kill9", "stop"])
@pytest.mark.parametrize("delay_s", [0, 2])
@pytest.mark.parametrize("command", ["-m m del --prefix k --yes", "model drop m --yes"])
def test_deleted_values_are_kept_once_however_the_daemon_ends(fleet, daemon, command, delay_s, end):
    values = {f"k{n}": f"v{n}" for n in range(200)}
    daemon.set_many(values, "m")
    daemon.cli(*command.split())
    fleet.time.sleep(delay_s)
    getattr(daemon, end)()
    daemon.start()
    with daemon.client() as client:
        found = [(change.key, change.old_value) for change in client.history(model="m", limit=None)]
    assert sorted(found) == sorted(values.items())


def test_the_loser_of_a_partition_is_kept_on_its_side(fleet):
    a, b = fleet.chain("a", "b")
    a.pause()
    write(b, "k", "loser")
    b.stop()
    a.resume()
    fleet.time.sleep(1)
    write(a, "k", "winner")
    b.start().wait("--key", "k=winner")
    assert (changes(a), changes(b)) == ([], [("k", "set", "loser", "winner")])


def test_a_forgotten_machine_keeps_the_value_that_it_loses_at_its_return(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "k", "v", "--wait", "all")
    b.stop()
    fleet.time.sleep(5)
    a.cli("forget", "b")
    a.cli("del", "k")
    fleet.time.until(lambda: not a.node.models["default"].tombstones, 600)
    b.start().wait("--synced")
    assert changes(b) == [("k", "merge", "v", "-")]
    b.cli("undo", "k", "--wait", "1")
    assert a.text("get", "k") == "v"


def test_a_peer_records_the_changes_of_a_writer_without_a_disk(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b", peers=["a"], args=["--memory"])
    for value in "xy":
        b.cli("set", "k", value, "--wait", "1")
    assert changes(a) == [("k", "set", "x", "y")]


def test_versions_stay_in_order_if_a_writer_is_45_s_behind(fleet):
    a, b = fleet.chain("a", "b")
    b.clock_ahead_s = -45
    for daemon, value in zip((a, b, a, b), "1234", strict=True):
        daemon.cli("set", "k", value, "--wait", "all")
    assert [line[2:] for line in changes(a)] == [("3", "4"), ("2", "3"), ("1", "2")]


def test_an_idle_daemon_does_not_touch_the_file(fleet, daemon, monkeypatch):
    write(daemon, "k", "a", "b")
    fleet.time.sleep(3)
    opened = []
    monkeypatch.setattr(history_file.HistoryFile, "_open", lambda *args: opened.append(args))
    fleet.time.sleep(120)
    assert opened == []


# --- limits ---


def test_a_busy_key_keeps_100_versions_and_evicts_no_other_key(fleet):
    daemon = fleet.daemon(env={"SCUTTLED_HISTORY_MAX_SIZE": "1MB"})
    write(daemon, "quiet", "a", "b")
    for _ in range(3):
        pipeline(daemon, "busy", 5000)
        fleet.time.sleep(2)
    assert [line[2] for line in changes(daemon, "busy")] == [str(n) for n in range(4998, 4898, -1)]
    assert changes(daemon, "quiet") == [("quiet", "set", "a", "b")]


def test_a_drop_above_the_size_limit_is_kept_in_part_and_undo_says_so(fleet):
    daemon = fleet.daemon(env={"SCUTTLED_HISTORY_MAX_SIZE": "1MB"})
    fleet.time.sleep(2)
    daemon.set_many({f"k{n}": "v" * 1000 for n in range(3000)}, "m")
    fleet.time.sleep(60)
    daemon.cli("model", "drop", "m", "--yes")
    code, out, said = daemon.run("-m", "m", "undo", "--to", "30s", "--yes")
    assert code == 0
    assert 500 < len(out.splitlines()) < 1000
    assert "may lack values" in said
    assert file_of(daemon).stat().st_size <= 1_000_000


def test_old_values_leave_the_file_of_an_idle_daemon(fleet):
    daemon = fleet.daemon(env={"SCUTTLED_HISTORY_KEEP": "100s"})
    write(daemon, "k", "older-value", "later-value")
    fleet.time.sleep(60)
    write(daemon, "k", "c")
    fleet.time.sleep(45)
    assert b"older-value" not in file_of(daemon).read_bytes()
    assert changes(daemon) == [("k", "set", "later-value", "c")]
    assert problems(daemon) == []


def test_what_a_machine_loses_after_a_long_absence_is_kept_from_its_return(fleet):
    a, b = fleet.chain("a", "b", env={"SCUTTLED_HISTORY_KEEP": "30m"})
    a.cli("set", "k", "1", "--wait", "all")
    b.stop()
    write(a, "k", "2")
    fleet.time.sleep(2000)
    b.start().wait("--key", "k=2")
    fleet.time.until(lambda: not b.node.expiry.doubt_ms, 1500)
    fleet.time.sleep(5)
    assert changes(b) == [("k", "set", "1", "2")]


def test_a_clock_that_jumps_ahead_evicts_nothing(fleet):
    a, _ = fleet.chain("a", "b")
    write(a, "k", "a", "b")
    fleet.time.sleep(2)
    a.clock_ahead_s = 400 * 86400
    fleet.time.sleep(10)
    a.clock_ahead_s = 0
    assert changes(a) == [("k", "set", "a", "b")]


def test_a_file_that_a_wrong_clock_has_dated_does_not_begin_in_the_future(fleet):
    daemon = fleet.daemon(start=False)
    daemon.clock_ahead_s = 400 * 86400
    changes(daemon.start())
    daemon.stop()
    daemon.clock_ahead_s = 0
    daemon.start().cli("restamp", "--yes")
    write(daemon, "k", "a", "b")
    since_ms = daemon.ask("history")["since_ms"]
    assert since_ms < daemon.json("history")[0]["time_ms"] + 2000


def test_keep_0_deletes_the_file_at_a_reload(fleet, tmp_path):
    (config := tmp_path / "c.toml").write_text("")
    daemon = fleet.daemon(args=["--config", str(config)])
    write(daemon, "k", "a", "b")
    fleet.time.sleep(2)
    config.write_text('[history]\nkeep = "0"\n')
    daemon.cli("reload")
    write(daemon, "k", "c")
    fleet.time.sleep(2)
    assert not file_of(daemon).exists()
    config.write_text("")
    daemon.cli("reload")
    write(daemon, "k", "d")
    assert changes(daemon) == [("k", "set", "c", "d")]


# --- secrets ---


def test_an_erased_value_is_not_in_the_file_also_after_a_kill(fleet, daemon):
    daemon.set_many({f"k{n}": "a" * 100 for n in range(500)})
    write(daemon, "token", "hunter2-" * 1000, "hunter2", "safe")
    daemon.set_many({f"k{n}": "b" for n in range(500)})
    assert daemon.json("history", "token", "--erase", "--yes")[0]["count"] == 2
    path = file_of(daemon)
    daemon.kill9()
    daemon.start()
    assert (changes(daemon, "token"), len(changes(daemon))) == ([], 500)
    assert not [p for p in path.parent.glob("history*") if b"hunter2" in p.read_bytes()]


def test_erase_fails_while_a_start_would_record_the_value_again(fleet, daemon, monkeypatch):
    def locked(*_):
        raise Locked("can't write", daemon.data, "database is locked")

    fleet.time.sleep(2)
    monkeypatch.setattr(Storage, "write", locked)
    write(daemon, "token", "hunter2", "safe")
    assert "nothing erased" in daemon.fails(75, "history", "token", "--erase", "--yes")


def test_erase_does_not_fill_the_disk(daemon, monkeypatch):
    write(daemon, "k", "a", "b")
    changes(daemon)
    leave_free(monkeypatch, 1000)
    assert "full" in daemon.fails(74, "history", "k", "--erase", "--yes")
    assert len(changes(daemon)) == 1


def test_erase_needs_a_pattern(daemon):
    write(daemon, "k", "a", "b")
    daemon.fails(2, "history", "--erase", "--yes")
    assert len(changes(daemon)) == 1


def test_only_the_owner_can_read_the_file(daemon):
    changes(daemon)
    assert stat.S_IMODE(file_of(daemon).stat().st_mode) == 0o600


# --- a disk that fails ---


def test_on_a_nearly_full_disk_writes_go_on_and_the_gap_is_unknown(fleet, daemon, monkeypatch):
    write(daemon, "k", "a", "b")
    fleet.time.sleep(2)
    with monkeypatch.context() as patch:
        leave_free(patch, 1000)
        write(daemon, "k", "c")
        fleet.time.sleep(2)
        assert "nearly full" in problems(daemon)[0]
    fleet.time.sleep(2)
    assert problems(daemon) == []
    assert "no value known" in daemon.fails(1, "undo", "k")
    assert changes(daemon) == [("k", "set", "a", "?")]


def test_on_a_nearly_full_disk_the_first_deletion_is_announced_as_final(daemon, monkeypatch):
    write(daemon, "k", "a")
    leave_free(monkeypatch, 10**7)
    screen = daemon.on_terminal("del", "--prefix", "k", typed=b"y\n")[1]
    assert "can't be undone" in screen
    assert "to undo" not in screen


def test_a_lost_deletion_is_a_gap_also_after_a_restart(fleet, monkeypatch):
    daemon, _ = fleet.chain("a", "b")
    write(daemon, "k", "a", "b")
    fleet.time.sleep(5)
    before = daemon.ask("history")["rev"]
    with monkeypatch.context() as patch:
        leave_free(patch, 10**7)
        daemon.cli("del", "k")
        fleet.time.until(lambda: not daemon.node.models["default"].tombstones, 600)
        daemon.stop()
    daemon.start()
    assert "may lack values" in daemon.fails(1, "undo", "--to", before, "--yes")
    assert "no earlier value" in daemon.fails(1, "undo", "k")


def test_old_values_leave_a_nearly_full_disk(fleet, monkeypatch):
    daemon = fleet.daemon(env={"SCUTTLED_HISTORY_KEEP": "100s"})
    write(daemon, "k", "older-value", "b")
    fleet.time.sleep(2)
    leave_free(monkeypatch, 10**7)
    write(daemon, "k", "c")
    fleet.time.sleep(105)
    assert b"older-value" not in file_of(daemon).read_bytes()


def test_a_damaged_file_is_set_aside_and_reported_until_it_is_removed(fleet, daemon):
    write(daemon, "k", "a", "b")
    changes(daemon)
    file_of(daemon).write_bytes(b"garbage" * 1000)
    write(daemon, "k", "c")
    assert changes(daemon) == [("k", "set", "b", "c")]
    assert "damaged" in problems(daemon)[0]
    file_of(daemon).with_name("history.db.damaged").unlink()
    fleet.time.sleep(2)
    assert problems(daemon) == []


def test_a_flipped_bit_is_an_error_and_not_another_value(daemon):
    write(daemon, "k", "earlier", "b")
    changes(daemon)
    path = file_of(daemon)
    path.write_bytes(path.read_bytes().replace(b"earlier", b"eaRlier"))
    assert "corrupt" in daemon.fails(74, "undo", "k")
    assert daemon.text("get", "k") == "b"


def test_a_file_of_a_later_release_is_left_alone(fleet, daemon):
    changes(daemon)
    with closing(sqlite3.connect(file_of(daemon))) as db:
        db.execute("PRAGMA user_version = 2")
    before = file_of(daemon).read_bytes()
    write(daemon, "k", "a", "b")
    fleet.time.sleep(2)
    assert "later release" in problems(daemon)[0]
    assert file_of(daemon).read_bytes() == before


def test_replaced_values_do_not_fill_the_memory_while_the_database_hangs(fleet, monkeypatch):
    daemon = fleet.daemon(env={"SCUTTLED_HISTORY_MAX_SIZE": "1MB"})

    async def hang(*_):
        await trio.sleep_forever()

    monkeypatch.setattr(daemon.daemon.environment, "run_blocking", hang)
    fleet.time.sleep(2)
    pipeline(daemon, "k", 10_000)
    fleet.time.sleep(5)
    assert daemon.node.models["default"].log.removed == []
    assert "does not answer" in problems(daemon)[0]
