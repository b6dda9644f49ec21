"""A slip on the command line is stopped or pointed out, and scripts keep working."""

import json

import pytest


def keys(daemon, *args):
    return daemon.text(*args, "ls").split()


def events(daemon):
    models = {model["name"]: model["keys"] for model in daemon.ask("model_list")["models"]}
    return models.get("events", 0)


# --- dry runs ---


def test_a_dry_run_of_set_shows_both_values_and_keeps_the_old_one(daemon):
    daemon.cli("set", "flag", "true", "--json-value", "--ttl", "90m")
    code, out, said = daemon.run("set", "flag", "off", "--dry-run")
    assert (code, out) == (0, "")
    assert said.startswith(
        "would set flag in default to off (text); it is true (json, expires in 1h"
    )
    assert daemon.text("get", "flag") == "true"


def test_a_dry_run_of_set_shows_the_ttl_of_the_model(daemon):
    daemon.cli("model", "create", "leases", "--ttl", "1h")
    said = daemon.run("-m", "leases", "set", "a", "b", "--dry-run")[2]
    assert said == "would set a in leases to b (text, expires in 1h); it does not exist\n"


def test_dry_run_in_the_place_of_the_value_is_not_stored(daemon):
    assert daemon.run("set", "flag", "--dry-run")[0] == 2
    assert keys(daemon) == []


def test_a_dry_run_of_emit_emits_nothing(daemon):
    code, out, _ = daemon.run("emit", "deploy", "--dry-run", "-j")
    assert code == 0
    assert json.loads(out) == {"v": 1, "model": "events", "event": "deploy", "dry_run": True}
    assert events(daemon) == 0


@pytest.mark.parametrize("command", ["set", "emit"])
def test_a_dry_run_creates_no_model(daemon, command):
    assert "would create model new" in daemon.run("-m", "new", command, "a", "b", "--dry-run")[2]
    assert "new" not in daemon.text("model", "ls")


@pytest.mark.parametrize(
    "args",
    [
        ["set", "flag", "x", "--if-absent"],
        ["set", "flag", "x", "--if-rev", "1.a"],
        ["set", "other", "x", "--if-rev", "1.a"],
        ["set", "", "x"],
        ["set", "a", "{", "--json-value"],
        ["-m", "events", "set", "a", "b"],
        ["-m", "_members", "set", "a", "b"],
        ["-m", "no/name", "set", "a", "b"],
        ["-m", "default", "emit", "a"],
        ["emit", "x" * 2000],
    ],
    ids=lambda args: " ".join(args)[:40],
)
def test_a_dry_run_fails_like_the_write(daemon, args):
    daemon.cli("set", "flag", "on")
    daemon.cli("emit", "start")
    assert daemon.run(*args, "--dry-run")[0] == daemon.run(*args)[0] != 0


# --- arguments that look like options ---

OPTIONS = ["--force", "--dryrun", "-n", "--tll=5s", "\u2014dry-run", "\u2013force"]
OPTIONS += ["--dry-run\r", "--dry-run\xa0", "\u2212\u2212dry\u2010run", "--log.level=debug"]


@pytest.mark.parametrize("word", OPTIONS)
@pytest.mark.parametrize("command", [["set", "k"], ["emit", "k"], ["call", "set", "k"]], ids=str)
def test_an_unknown_option_is_refused_on_a_terminal(daemon, command, word):
    code, screen = daemon.on_terminal(*command, word)
    assert code == 2
    assert f"no such option {word!r}" in screen
    assert (keys(daemon), events(daemon)) == ([], 0)


def test_an_unknown_option_in_the_place_of_the_name_is_refused_on_a_terminal(daemon):
    assert daemon.on_terminal("emit", "--force", "deploy")[0] == 2


def test_del_with_an_unknown_letter_deletes_nothing_on_a_terminal(daemon):
    daemon.cli("set", "k", "v")
    assert daemon.on_terminal("del", "-n", "k")[0] == 2
    assert keys(daemon) == ["k"]


@pytest.mark.parametrize("word", OPTIONS)
def test_a_script_stores_an_unknown_option_with_a_warning(daemon, word):
    code, out, said = daemon.run("set", "k", word)
    assert (code, out) == (0, "")
    assert f"{word!r} is no option" in said
    assert daemon.text("get", "k") == word


@pytest.mark.parametrize(
    "value", [["-5"], ["---"], ["--a --b"], ["-----BEGIN KEY-----"], ["--", "--dry-run"]], ids=str
)
def test_other_values_with_dashes_are_stored_on_a_terminal(daemon, value):
    assert daemon.on_terminal("set", "k", *value)[0] == 0
    assert daemon.text("get", "k") == value[-1]


@pytest.mark.parametrize("command", ["set", "emit"])
def test_json_in_the_place_of_json_value_gets_a_warning(daemon, command):
    assert "--json-value" in daemon.run(command, "beta", "false", "--json")[2]


@pytest.mark.parametrize("args", [["off", "--json"], ["1", "-j"], ["1", "--json", "--json-value"]])
def test_json_output_alone_gets_no_warning(daemon, args):
    assert daemon.run("set", "beta", *args)[2] == ""


# --- TTLs ---


@pytest.mark.parametrize("command", [["set"], ["call", "set"]], ids=str)
def test_a_write_that_removes_a_ttl_gets_a_warning(daemon, command):
    daemon.cli("set", "lease", "x", "--ttl", "1h")
    (line,) = daemon.run(*command, "lease", "y")[2].splitlines()
    assert "'lease' had a TTL and no longer expires" in line


def test_a_write_that_keeps_or_adds_a_ttl_gets_no_warning(daemon):
    daemon.cli("set", "lease", "x")
    assert daemon.run("set", "lease", "y", "--ttl", "1h")[2] == ""
    assert daemon.run("set", "lease", "z", "--ttl", "1m")[2] == ""


def test_of_pipelined_writes_only_the_first_removes_the_ttl(daemon):
    daemon.cli("set", "lease", "x", "--ttl", "1h")
    with daemon.client() as client:
        request = ("set", {"key": "lease", "kind": "text", "value": b"y"})
        answers = list(client.pipeline([request, request]))
    assert [sorted(answer) for answer in answers] == [["rev", "warning"], ["rev"]]


def test_ls_shows_ttls_on_a_terminal_if_there_are_any(daemon):
    daemon.cli("set", "fixed", "x")
    assert "TTL" not in daemon.on_terminal("ls", "-l")[1]
    daemon.cli("set", "lease", "x", "--ttl", "30.5s")
    rows = daemon.on_terminal("ls", "-l", "--color", "never")[1].splitlines()
    assert [row.split()[-1] for row in rows] == ["TTL", "-", "30s"]


# --- prefixes ---


@pytest.fixture
def fruit(daemon):
    for key in ("app", "app/host", "app-1", "apple"):
        daemon.cli("set", key, "1")
    return daemon


NEIGHBOURS = "this includes 2 keys not below 'app/': 'app-1', 'apple'"


def test_the_neighbours_of_a_prefix_are_named_before_the_question(fruit):
    screen = fruit.on_terminal("del", "--prefix", "app", typed=b"n\n")[1]
    assert screen.index(NEIGHBOURS) < screen.index("delete 4 keys")
    assert len(keys(fruit)) == 4


def test_a_script_deletes_the_neighbours_of_a_prefix_with_a_warning(fruit):
    assert NEIGHBOURS in fruit.run("del", "--prefix", "app", "--yes", "-q")[2]
    assert keys(fruit) == []


@pytest.mark.parametrize("prefix", ["app/", "app-", "apple", ""])
def test_a_prefix_that_ends_at_a_separator_or_is_a_whole_key_has_no_neighbours(fruit, prefix):
    assert fruit.run("del", "--prefix", prefix, "--yes", "-q") == (0, "", "")


# --- models ---


@pytest.mark.parametrize("command", ["set", "emit"])
@pytest.mark.parametrize("model", ["flgas", "FLAGS"])
def test_a_write_that_creates_a_model_names_a_similar_one(daemon, command, model):
    daemon.cli("model", "create", "flags")
    said = daemon.run("-m", model, command, "a", "b")[2]
    assert said == f"scuttled: created model {model}; a similar one is flags\n"
    assert daemon.run("-m", model, command, "a", "b")[2] == ""


def test_a_write_to_a_dropped_model_creates_it_again(daemon):
    daemon.cli("model", "create", "old")
    daemon.cli("model", "drop", "old", "--yes")
    assert daemon.run("-m", "old", "set", "a", "b")[2] == "scuttled: created model old\n"


def test_the_first_event_does_not_mention_the_default_model(daemon):
    assert daemon.run("emit", "start") == (0, "", "")
