"""`undo` writes earlier values again, and destructive commands say how to call it."""

import json
import os
import shlex
from datetime import datetime

import pytest

from scuttled.api.history import TICKS_PER_MS, ticks
from scuttled.cli.commands import undo, writing
from scuttled.cli.context import Invocation
from scuttled.client.client import Client
from scuttled.core.models.map import Map


def values(daemon, model="default"):
    return {key: tuple(entry[:2]) for key, entry in daemon.state(model).items()}


def paste(daemon, screen):
    """Run the command that a screen offers, and confirm its question."""
    (line,) = [line for line in screen.splitlines() if line.startswith("to undo: ")]
    words = shlex.split(line.removeprefix("to undo: "))
    code, screen = daemon.on_terminal(*words[1:], typed=b"y\n")
    assert code == 0, screen
    return screen


@pytest.fixture
def app(fleet, daemon):
    """Three keys of three kinds, which are two minutes old."""
    with daemon.client() as client:
        client.set_many({"app/port": 80, "app/db": "10.0.0.2", "apple": b"\xff"})
    fleet.time.sleep(120)
    return daemon


# --- one key ---


def test_the_last_change_is_reverted_with_its_kind_and_can_be_undone_again(app):
    app.cli("set", "app/port", "81")
    assert app.on_terminal("undo", "app/port") == (0, "app/port = 80  (was 81)\n")
    assert values(app)["app/port"] == ("json", b"80")
    assert app.text("undo", "app/port") == "app/port\tset\t81\n"
    assert values(app)["app/port"] == ("text", b"81")


@pytest.mark.parametrize("delay_s", [0, 600])
def test_a_deletion_is_reverted_also_after_it_was_cleaned_up(fleet, app, delay_s):
    app.cli("del", "app/db")
    fleet.time.sleep(delay_s)
    app.cli("undo", "app/db")
    assert app.text("get", "app/db") == "10.0.0.2"


def test_a_ttl_that_was_set_by_mistake_is_reverted_after_the_key_has_expired(fleet, app):
    app.cli("set", "app/db", "10.0.0.2", "--ttl", "1s")
    fleet.time.sleep(5)
    app.cli("undo", "app/db")
    assert app.ask("get", key="app/db")["expires_ms"] == 0


def test_a_key_that_was_created_again_does_not_get_its_value_from_before(app):
    app.cli("del", "app/db")
    app.cli("set", "app/db", "new")
    assert "no value known before the last change" in app.fails(1, "undo", "app/db")
    app.cli("undo", "app/db", "--mode", "replace", "--yes")
    assert "app/db" not in values(app)


def test_an_unknown_key_fails(app):
    assert "no earlier value of 'typo'" in app.fails(1, "undo", "typo")


@pytest.mark.parametrize("args", [[], ["app/"], ["a", "b"], ["", "--to", "1m"], ["--to", "1m"]])
def test_many_keys_need_a_moment_and_a_confirmation(app, args):
    app.fails(2, "undo", *args)


def test_a_late_machine_refuses_and_names_the_writer(fleet, app):
    app.cli("set", "app/port", "81")
    late = fleet.daemon("late", peers=["a"])
    late.wait("--synced")
    assert "try it on a" in late.fails(1, "undo", "app/port")
    assert "try it on a" in late.fails(1, "undo", "app/", "--to", "1m", "--yes")


def test_a_machine_that_was_away_names_the_writer_and_asks(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "k", "1", "--wait", "all")
    b.stop()
    a.cli("set", "k", "2")
    a.cli("set", "k", "3")
    fleet.time.sleep(60)
    b.start().wait("--key", "k=3")
    assert "try it on a" in b.on_terminal("undo", "k", typed=b"n\n")[1]
    assert b.text("get", "k") == "3"
    a.cli("set", "k", "4", "--wait", "all")
    assert b.on_terminal("undo", "k") == (0, "k = 3  (was 4)\n")


def test_a_value_of_a_restored_database_is_recorded_again(fleet, app):
    app.stop()
    backup = (app.data / "scuttled.db").read_bytes()
    (discarded,) = app.start().json("set", "app/db", "b")
    app.cli("set", "app/db", "c")
    app.stop()
    (app.data / "scuttled.db").write_bytes(backup)
    fleet.time.sleep(10)
    back = ("undo", "app/db", "--to", discarded["rev"], "--dry-run")
    assert app.start().text(*back) == "app/db\tset\tb\n"
    paste(app, app.on_terminal("del", "--prefix", "app/", "--yes")[1])
    assert app.text("get", "app/db") == "10.0.0.2"
    assert app.text(*back) == "app/db\tset\tb\n"


@pytest.mark.parametrize("pause_s", [0, 2])
def test_writing_the_same_value_again_is_no_change(fleet, app, pause_s):
    with app.client() as client:
        for _ in range(120):
            client.set("app/db", "bad")
            fleet.time.sleep(pause_s)
    assert len(app.json("history", "app/db")) == 1
    assert app.text("undo", "app/db") == "app/db\tset\t10.0.0.2\n"
    assert [change["old"]["value"] for change in app.json("history")] == ["bad", "10.0.0.2"]


def test_a_key_has_its_value_between_two_repeats(fleet, app):
    for value in ("same", "same", "same", "other"):
        app.cli("set", "k", value)
        fleet.time.sleep(10)
    assert app.text("undo", "k", "--to", "35s", "--dry-run") == "k\tset\tsame\n"


# --- a bulk ---


def moments_of(daemon, *lines):
    """Return TIME_MS and FROM_REV of some lines of the history."""
    rows = [line.split("\t") for line in daemon.text("history", "k/").splitlines()]
    return [rows[line][column] for line in lines for column in (0, 7)]


def load(daemon, tmp_path, count, value):
    (path := tmp_path / "keys.json").write_text(json.dumps({f"k/{n}": value for n in range(count)}))
    daemon.cli("import", "--yes", os.fspath(path))


def planned(daemon, moment):
    return daemon.text("undo", "k/", "--to", moment, "--dry-run").count("\tset\told\n")


@pytest.mark.parametrize("how", ["del", "del in parts", "import", "set_many", "delete"])
def test_a_bulk_is_one_moment_although_other_writes_come_between(
    fleet, daemon, tmp_path, monkeypatch, how
):
    def write_after_another(model, changes, wall_ms, write_all=Map.write_all):
        model.author.hlc.last += 3 * TICKS_PER_MS
        return write_all(model, changes, wall_ms)

    monkeypatch.setattr(Map, "write_all", write_after_another)
    if how == "del in parts":
        monkeypatch.setattr(writing, "_DEL_BYTES", 5000)
    load(daemon, tmp_path, 1200, "old")
    fleet.time.sleep(5)
    if how == "import":
        load(daemon, tmp_path, 1200, "new")
    elif how == "set_many":
        with daemon.client() as client:
            client.set_many(dict.fromkeys(client.keys("k/"), "new"))
    elif how == "delete":
        with daemon.client() as client:
            client.delete(*client.keys("k/"))
    else:
        daemon.cli("del", "--prefix", "k/", "--yes")
    daemon.stop()
    moments = moments_of(daemon.start(), 0, 600, -1)
    assert [planned(daemon, moment) for moment in moments] == [1200] * 6
    assert len(daemon.json("history", "--since", moments[0])) == 1200


def test_a_key_that_is_written_during_a_bulk_keeps_its_own_moments(fleet, daemon):
    with daemon.client() as client:
        client.set_many(dict.fromkeys(("k/1", "k/2", "busy"), "old"))
        began = ticks(client.request("history", limit=0)["rev"]) + 1
        client.request("del", keys=["k/1"], began=began)
        for value in "123":
            fleet.time.sleep(1)
            client.set("busy", value)
        client.request("del", keys=["k/2"], began=began)
        from_2 = client.history("busy")[0]
    daemon.cli("undo", "busy", "--to", str(from_2.time_ms), "--yes")
    assert daemon.text("get", "busy") == "2"


def test_a_deletion_that_takes_two_milliseconds_is_one_moment_on_a_peer(fleet, tmp_path):
    a, b = fleet.chain("a", "b")
    load(a, tmp_path, 4200, "old")
    fleet.time.sleep(5)
    a.cli("del", "--prefix", "k/", "--yes", "--wait", "all")
    newest, _, oldest, _ = moments_of(b, 0, -1)
    assert newest != oldest
    assert planned(b, newest) == 4200


def test_a_deletion_with_one_long_key_is_one_moment_on_a_peer(fleet, tmp_path, monkeypatch):
    def request_later(client, op, request=Client.request, **fields):
        fleet.time.sleep(0.01)
        return request(client, op, **fields)

    monkeypatch.setattr(Client, "request", request_later)
    a, b = fleet.chain("a", "b")
    load(a, tmp_path, 1200, "old")
    a.cli("set", "k/" + "x" * 1000, "old")
    fleet.time.sleep(5)
    a.cli("del", "--prefix", "k/", "--yes", "--wait", "all")
    assert planned(b, moments_of(b, 0)[0]) == 1201


# --- deleting ---


def replace(daemon, to="1m"):
    """Undo another change, too. Returns the keys that are deleted."""
    daemon.cli("set", "app/port", "81")
    plan = daemon.json("undo", "--to", to, "--mode", "replace", "--yes")
    return [step["key"] for step in plan if step["op"] == "del"]


@pytest.mark.parametrize("ttl", [["--ttl", "1h"], []], ids=str)
def test_replace_keeps_a_key_that_was_a_lease(fleet, app, ttl):
    app.cli("set", "lease", "v", "--ttl", "1h")
    fleet.time.sleep(120)
    app.cli("set", "lease", "v", *ttl)
    app.cli("set", "new", "v")
    assert replace(app) == ["new"]


def test_replace_keeps_a_key_whose_values_were_erased(app):
    app.set_many({"app/db": "safe", "new": "v"})
    app.cli("history", "app/db", "--erase", "--yes")
    assert replace(app) == ["new"]


def test_replace_keeps_a_key_whose_early_versions_were_evicted(app):
    with app.client() as client:
        for number in range(110):
            client.set("app/db", number)
    assert replace(app) == []


def test_replace_keeps_a_key_that_has_changed_before_the_record_began(fleet, app):
    app.cli("set", "app/db", "later")
    fleet.time.sleep(5)
    app.stop()
    (app.data / "history.db").unlink()
    assert replace(app.start()) == []


def test_replace_deletes_the_new_keys_of_a_peer_only_if_it_was_linked(fleet, app):
    b = fleet.daemon("b", peers=["a"])
    b.wait("--synced")
    app.stop()
    b.cli("set", "missed", "1")
    fleet.time.sleep(120)
    b.cli("set", "missed", "2")
    app.start().wait("--key", "missed=2")
    fleet.time.sleep(20)
    b.cli("set", "new", "v", "--wait", "all")
    assert replace(app, "10s") == ["new"]
    assert replace(app, "100s") == []


def test_a_key_from_the_first_second_of_a_daemon_is_known_to_be_new(fleet, daemon):
    daemon.cli("set", "k", "v")
    fleet.time.sleep(5)
    assert daemon.text("undo", "k", "--mode", "replace", "--yes") == "k\tdel\n"


# --- a moment ---


@pytest.fixture
def changed(app):
    app.cli("set", "app/port", "81")
    app.cli("set", "app/port", "82")
    app.cli("del", "app/db")
    app.cli("set", "app/new", "x")
    return app


@pytest.mark.parametrize(
    ("mode", "expected"),
    [
        ("merge", {"db": "10.0.0.2", "new": "x", "port": 80}),
        ("missing", {"db": "10.0.0.2", "new": "x", "port": "82"}),
        ("replace", {"db": "10.0.0.2", "port": 80}),
    ],
)
def test_modes(changed, mode, expected):
    changed.cli("undo", "app/", "--to", "1m", "--mode", mode, "--yes")
    with changed.client() as client:
        assert {key[4:]: value for key, value in client.items("app/")} == expected


def test_the_plan_is_shown_before_the_question_and_no_writes_nothing(changed):
    before = values(changed)
    code, screen = changed.on_terminal("undo", "--to", "1m", "--color", "never", typed=b"n\n")
    lines = screen.splitlines()[1:]  # after the echo
    assert [line.split()[:3] for line in lines[:3]] == [
        ["KEY", "NOW", "BECOMES"],
        ["app/db", "-", "10.0.0.2"],
        ["app/port", "82", "80"],
    ]
    assert lines[3].endswith(": 'app/new'")
    assert lines[4].startswith("write 2 keys?")
    assert (code, values(changed)) == (1, before)


def test_a_dry_run_lists_the_plan_and_writes_nothing(changed):
    before = values(changed)
    plan = changed.json("undo", "--to", "1m", "--mode", "replace", "--dry-run")
    assert [(step["key"], step["op"], step.get("value")) for step in plan] == [
        ("app/db", "set", "10.0.0.2"),
        ("app/new", "del", None),
        ("app/port", "set", 80),
    ]
    assert values(changed) == before


def test_nothing_is_written_if_a_key_changes_during_the_question(changed, monkeypatch):
    def write_meanwhile(settings, *_, **__):
        settings.request("set", key="app/port", kind="text", value=b"83")

    monkeypatch.setattr(Invocation, "confirm", write_meanwhile)
    code, screen = changed.on_terminal("undo", "--to", "1m")
    assert (code, "changed meanwhile" in screen) == (1, True)
    assert "app/db" not in values(changed)


def test_missing_keeps_a_key_that_is_set_after_the_plan(changed, monkeypatch):
    def plan_and_write(client, *args, make_plan=undo.make_plan):
        plan = make_plan(client, *args)
        client.set("app/db", "newer")
        return plan

    monkeypatch.setattr(undo, "make_plan", plan_and_write)
    changed.cli("undo", "--to", "1m", "--mode", "missing", "--yes")
    assert changed.text("get", "app/db") == "newer"


@pytest.mark.parametrize(
    ("pattern", "to", "cause"),
    [
        ("app", "1m", "below 'app/'"),
        ("typo/", "1m", "no earlier value"),
        ("app/", "2999-01-01", "in the future"),
    ],
)
def test_a_slip_is_no_success(changed, pattern, to, cause):
    assert cause in changed.fails(1, "undo", pattern, "--to", to, "--yes")


def test_the_time_of_a_writer_that_is_behind_reverts_only_its_change(fleet):
    a, b = fleet.chain("a", "b")
    b.clock_ahead_s = -45
    for daemon, value in ((a, "old"), (a, "good"), (b, "bad")):
        fleet.time.sleep(5)
        daemon.cli("set", "k", value, "--wait", "all")
    when = a.on_terminal("history", "k")[1].splitlines()[1].split()[0]
    assert a.text("undo", "k", "--to", when, "--dry-run") == "k\tset\tgood\n"


def test_an_undo_offers_its_own_undo(changed):
    before = values(changed)
    screen = changed.on_terminal("undo", "--to", "1m", "--mode", "replace", "--yes")[1]
    paste(changed, screen)
    assert values(changed) == before


def test_each_form_of_a_line_of_history_brings_its_old_value_back(fleet, app):
    for value in "abc":
        fleet.time.sleep(0.002)
        app.cli("set", "k", value)
    fields = app.json("history", "k")[1]
    columns = app.text("history", "k").splitlines()[1].split("\t")
    when = app.on_terminal("history", "k")[1].splitlines()[2].split()[0]
    local = datetime.fromtimestamp(fields["time_ms"] / 1000).isoformat(" ", "milliseconds")
    for moment in (when, local, fields["time"], columns[0], columns[7], fields["old"]["rev"]):
        assert app.text("undo", "k", "--to", moment, "--dry-run") == "k\tset\ta\n", moment
    assert app.text("undo", "k", "--to", fields["rev"], "--dry-run") == "k\tset\tb\n"


def test_a_moment_at_which_the_key_was_deleted_has_no_value(fleet, app):
    app.cli("del", "app/db")
    fleet.time.sleep(600)
    app.cli("set", "app/db", "new")
    assert "no value known" in app.fails(1, "undo", "app/db", "--to", "5m", "--yes")


def test_a_restamp_leaves_no_interval_that_covers_later_times(fleet, app):
    app.clock_ahead_s = 86400
    app.cli("set", "app/db", "future")
    fleet.time.sleep(2)
    app.clock_ahead_s = 0
    fleet.time.sleep(5)
    app.cli("restamp", "--yes")
    fleet.time.sleep(200)
    app.cli("del", "app/db")
    fleet.time.sleep(600)
    assert app.text("undo", "app/db", "--to", "1m", "--dry-run") == ""


def test_wait_returns_when_the_others_have_the_values(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "k", "1")
    a.cli("set", "k", "2")
    assert "saved on 1 of 1" in a.run("undo", "k", "--wait", "all")[2]
    assert b.text("get", "k") == "1"


# --- destructive commands ---


@pytest.mark.parametrize("prefixes", [["app"], ["app/", "-x*"], [""]], ids=str)
def test_del_by_prefix_offers_an_undo_that_works(app, prefixes):
    app.cli("set", "--", "-x*1", "just written")
    before = values(app)
    paste(app, app.on_terminal("del", "--prefix", "--yes", "--", *prefixes)[1])
    assert values(app) == before


@pytest.mark.parametrize("prefix", ["a\tb", "a\n/", "\u202e/"], ids=ascii)
def test_the_offer_works_for_a_prefix_that_a_terminal_cannot_show(app, prefix):
    app.set_many({f"{prefix}1": "v"})
    before = values(app)
    paste(app, app.on_terminal("del", "--prefix", prefix, "--yes")[1])
    assert values(app) == before


def test_the_first_offer_of_a_new_history_has_no_warning(fleet, app):
    app.stop()
    (app.data / "history.db").unlink()
    app.start()
    fleet.time.sleep(5)
    assert "may lack" not in paste(app, app.on_terminal("del", "--prefix", "app/", "--yes")[1])


def test_the_drop_of_leases_offers_nothing(daemon):
    daemon.cli("model", "create", "m", "--ttl", "1h")
    daemon.cli("-m", "m", "set", "k", "v")
    assert "to undo" not in daemon.on_terminal("model", "drop", "m", "--yes")[1]


def test_the_offer_works_for_a_value_of_a_writer_whose_clock_is_ahead(fleet):
    a, b = fleet.chain("a", "b")
    b.clock_ahead_s = 45
    b.cli("set", "k/1", "v", "--wait", "all")
    paste(a, a.on_terminal("del", "--prefix", "k/", "--yes")[1])
    assert a.text("get", "k/1") == "v"


@pytest.mark.parametrize("meets_a_peer", [False, True])
def test_a_drop_offers_an_undo_that_works(fleet, daemon, meets_a_peer):
    daemon.set_many({"a": "1", "b": "2"}, "hosts")
    before = values(daemon, "hosts")
    screen = daemon.on_terminal("model", "drop", "hosts", typed=b"y\n")[1]
    if meets_a_peer:  # the drop was private, so the model is gone then
        fleet.daemon("b", peers=["a"]).wait("--synced")
    paste(daemon, screen)
    assert values(daemon, "hosts") == before


def test_an_import_that_replaces_offers_an_undo_that_works(app, tmp_path):
    before = values(app)
    (tmp_path / "keys.json").write_text(json.dumps({"port": 1, "added": 2}))
    args = ("--mode", "replace", "--under", "app/", "--yes", os.fspath(tmp_path / "keys.json"))
    paste(app, app.on_terminal("import", *args)[1])
    assert values(app) == before


def test_a_pipe_gets_no_offer(app):
    assert app.run("del", "--prefix", "app/", "--yes")[2] == "2 keys deleted from default\n"


@pytest.mark.parametrize("command", ["del --prefix k", "model drop m", "import --mode replace"])
@pytest.mark.parametrize("how", [{"args": ["--memory"]}, {"env": {"SCUTTLED_HISTORY_KEEP": "0"}}])
def test_without_a_history_the_question_says_so_first(fleet, how, command, tmp_path):
    daemon = fleet.daemon(**how)
    daemon.cli("-m", "m", "set", "k", "v")
    (tmp_path / "keys.json").write_text('{"other": 1}')
    file = [os.fspath(tmp_path / "keys.json")] * command.startswith("import")
    screen = daemon.on_terminal("-m", "m", *command.split(), *file, typed=b"y\n")[1]
    assert screen.index("can't be undone") < screen.index("[y/N]")
    assert "to undo" not in screen


@pytest.mark.parametrize("options", [["--type", "log"], ["--ttl", "1h"]], ids=str)
def test_the_drop_of_a_model_that_is_not_recorded_says_so(daemon, options):
    daemon.cli("model", "create", "m", *options)
    assert "can't be undone" in daemon.on_terminal("model", "drop", "m", typed=b"n\n")[1]


@pytest.mark.parametrize(
    ("command", "keys"), [("del --prefix a/", "1 key"), ("model drop m", "2 keys")]
)
def test_the_question_says_that_keys_with_a_ttl_do_not_come_back(daemon, command, keys):
    for words in ("a/kept v", "a/lease v --ttl 1h", "b/lease v --ttl 1h"):
        daemon.cli("-m", "m", "set", *words.split())
    screen = daemon.on_terminal("-m", "m", *command.split(), typed=b"n\n")[1]
    assert f"can't be undone for {keys} with a TTL" in screen


def test_a_plan_for_changes_of_others_says_whose_record_it_is(fleet):
    a, b = fleet.chain("a", "b")
    a.cli("set", "k", "1", "--wait", "all")
    b.stop()
    a.cli("set", "k", "2")
    fleet.time.sleep(6)
    a.cli("set", "k", "3")
    b.start().wait("--synced")
    assert "the values that b saw" in b.run("undo", "k", "--to", "4s", "--dry-run")[2]
