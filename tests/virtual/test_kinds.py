"""A write that changes the kind of a value gets a warning, and `ls -l` shows kinds."""

import shlex

import pytest

WAS_JSON = "'new' was JSON and is now text"


@pytest.fixture
def flag(daemon):
    daemon.cli("set", "new", "true", "--json-value")
    return daemon


def hint_of(said):
    """Return the arguments of the command in a hint."""
    return shlex.split(said.partition("\nhint: ")[2])[1:]


@pytest.mark.parametrize("key", ["it's new", "--new"])
def test_the_hint_writes_the_value_as_json_with_the_same_options(daemon, key):
    daemon.cli("-m", "flags", "set", "--json-value", "--", key, "true")
    code, out, said = daemon.run("-m", "flags", "set", "--ttl", "1h", "--", key, "false")
    assert (code, out) == (0, "")
    daemon.cli(*hint_of(said))
    entry = daemon.ask("get", model="flags", key=key)
    assert (entry["kind"], entry["value"]) == ("json", b"false")
    assert entry["expires_ms"] > daemon.node.wall_ms + 3_500_000


def test_the_hint_writes_a_file_as_text_again(daemon, tmp_path):
    (tmp_path / "port").write_text("81")
    daemon.cli("set", "port", "80")
    said = daemon.run("set", "port", "--json-value", "--file", str(tmp_path / "port"))[2]
    daemon.cli(*hint_of(said))
    entry = daemon.ask("get", key="port")
    assert (entry["kind"], entry["value"]) == ("text", b"81")


@pytest.mark.parametrize(
    "args",
    [
        ["set", "new", "off"],
        ["set", "new", "-"],
        ["set", "new", "1", "-q"],
        ["call", "set", "new", "False"],
    ],
    ids=" ".join,
)
def test_without_a_hint_the_warning_still_names_the_command(flag, args):
    (line,) = flag.run(*args, stdin=b"false")[2].splitlines()
    assert WAS_JSON in line
    assert "scuttled set --json-value" in line


def test_a_batch_warns_and_keeps_its_json_output(flag):
    _, out, said = flag.run("batch", "-j", stdin=b"set new false\n")
    assert WAS_JSON in said
    assert "warning" not in out
    assert "old_kind" not in out


def test_of_pipelined_writes_only_those_that_change_the_kind_get_a_warning(flag):
    writes = [("other", b"a"), ("new", b"a"), ("new", b"b"), ("other", b"\xff")]
    requests = [("set", {"key": key, "kind": "text", "value": value}) for key, value in writes]
    with flag.client() as client:
        answers = list(client.pipeline(requests))
    assert [answer.get("old_kind") for answer in answers] == [None, "json", None, "text"]
    assert ["warning" in answer for answer in answers] == [False, True, False, True]


def test_a_key_that_is_gone_has_no_kind(fleet, flag):
    flag.cli("del", "new")
    flag.cli("set", "lease", "1", "--json-value", "--ttl", "1s")
    fleet.time.sleep(2)
    assert flag.run("set", "new", "a") == flag.run("set", "lease", "a") == (0, "", "")


def test_ls_shows_kinds_on_a_terminal_only(flag):
    flag.cli("set", "old", "true")
    rows = [line.split()[:3] for line in flag.on_terminal("ls", "-l")[1].splitlines()[1:]]
    assert rows == [["new", "true", "json"], ["old", "true", "text"]]
    assert "json" not in flag.text("ls", "-l")
