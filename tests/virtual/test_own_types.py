"""Data types of users, held by daemons."""

import json
from unittest import mock

import pytest
from support.own_types import ENV
from support.waiting import until

from scuttled import Scuttlebutt, operation
from scuttled.core.models.registry import MODELS
from scuttled.tools.backup import export


@pytest.fixture(autouse=True)
def known():
    """The types that this process knows; what a test adds goes with it."""
    with mock.patch.dict(MODELS):
        yield MODELS


def filled(daemon):
    """With models of both types and another one; an export of all."""
    daemon.cli("model", "create", "best", "--type", "longest")
    daemon.cli("model", "create", "tags", "--type", "tags")
    daemon.cli("-m", "best", "call", "say", "hello")
    daemon.cli("-m", "best", "call", "say", "longer still")
    for name in ("red", "gone", "blue"):
        daemon.cli("-m", "tags", "call", "tag", name)
    daemon.cli("-m", "tags", "call", "untag", "gone")
    daemon.cli("set", "k", "v")
    return daemon.cli("export", "--all-models").stdout


FILLED = {"best": '"longer still"\n', "tags": '["blue", "red"]\n'}


def own(daemon):
    return {name: daemon.text("-m", name, "get") for name in ("best", "tags")}


def names(daemon):
    return [row["name"] for row in daemon.json("model", "ls")]


def test_a_users_type_is_replicated_saved_and_called(fleet):
    a, b = fleet.chain("a", "b", env=ENV)
    a.cli("model", "create", "best", "--type", "longest")
    assert a.text("-m", "best", "call", "say", "hello") == "true\n"
    until(lambda: "best" in names(b) and b.text("-m", "best", "get") == '"hello"\n', "the word")
    assert b.text("-m", "best", "call", "say", "hi") == "false\n"
    b.cli("-m", "best", "call", "say", "longer still")
    until(lambda: a.text("-m", "best", "get") == '"longer still"\n', "the longest")
    a.kill9()
    a.start()
    assert a.text("-m", "best", "get") == '"longer still"\n'
    a.wait("--peers", "1", "--synced")
    assert "differ" not in a.text("verify")
    for command, words in (
        ("ls", "is a model of type longest, which has no keys"),
        ("set k v", "is a model of type longest, not a map"),
        ("emit e", "is a model of type longest, not a list of events"),
        ("call shout", "shout"),
        ("model drop best --yes", "is a model of type longest, which can't be dropped"),
    ):
        assert words in a.fails(1, "-m", "best", *command.split()), command


def test_an_invalid_type_is_refused_at_the_start(fleet):
    daemon = fleet.daemon("a", start=False)
    for text, words in (
        ("nowhere.at_all:C", "ModuleNotFoundError"),
        ("support.own_types:Missing", "no subclass of Scuttlebutt"),
        ("support.own_types:ENV", "no subclass of Scuttlebutt"),
        ("words", "is not a type: write it like package.module:Class"),
    ):
        daemon.serve_env["SCUTTLED_TYPES"] = text
        assert words in daemon.fails_to_start(78)


def test_a_daemon_without_the_types_of_its_state_does_not_start_and_imports_the_rest(fleet, known):
    a = fleet.daemon("a", env=ENV)
    file = filled(a)
    a.stop()
    del known["longest"], known["tags"]
    a.serve_env.pop("SCUTTLED_TYPES")
    log = a.fails_to_start(65)
    assert "model 'best' on disk has an unknown data type: longest" in log
    assert "serve --types" in log
    b = fleet.daemon("b")
    said = b.fails(1, "import", "-", stdin=file)
    assert "skipped: best: this daemon does not know data type 'longest'" in said
    assert "scuttled: skipped best, tags; the rest of standard input was imported" in said
    assert "daemon with --types" in said
    assert (b.text("get", "k"), names(b)) == ("v", ["default"])
    a.serve_env.update(ENV)
    a.start()
    assert own(a) == FILLED


def test_an_export_restores_users_types_on_all_nodes(fleet):
    a = fleet.daemon("a", env=ENV)
    file = filled(a)
    a.stop()
    b, c = fleet.chain("b", "c", env=ENV)
    dry = b.cli("import", "--dry-run", "-", stdin=file).stderr.decode()
    assert "1 key would be imported into best" in dry
    assert names(b) == ["default"]
    b.cli("import", "-", stdin=file)
    until(lambda: names(c) == names(b) and own(c) == own(b) == FILLED, "the models")
    again = b.cli("import", "-", stdin=file).stderr.decode()
    assert "0 keys imported into best, 1 left alone" in again
    assert "0 keys imported into tags, 2 left alone" in again
    b.cli("-m", "tags", "call", "tag", "later")
    b.cli("import", "--mode", "replace", "--yes", "-", stdin=file)
    assert own(b) == FILLED
    c.cli("-m", "best", "call", "say", "longer than all of that")
    c.cli("import", "-", stdin=file)
    assert own(c)["best"] == '"longer than all of that"\n'


class Notes(Scuttlebutt):
    """A type without slots that keeps every update."""

    data_type = "notes"

    def __init__(self, *args):
        super().__init__(*args)
        self.notes = {}

    def history(self, clock):
        notes = (note for _, note in sorted(self.notes.items()))
        return [note for note in notes if not clock.covers(note.source, note.timestamp)]

    def apply_update(self, update):
        return self.notes.setdefault((update.timestamp, update.source), update) is update

    @operation
    def tag(self, name):
        """Add a note."""
        self.local_update(name)


@pytest.mark.parametrize("data_type", ["notes", "tags"])
def test_a_users_type_that_is_larger_than_a_request_comes_back(fleet, monkeypatch, data_type):
    monkeypatch.setattr(export, "LINE_BYTES", 1 << 20)
    env = {"SCUTTLED_TYPES": f"{__name__}:Notes,support.own_types:Tags"}
    a, b = fleet.daemon("a", env=env), fleet.daemon("b", env=env)
    a.cli("model", "create", "m", "--type", data_type)
    tags = ({"model": "m", "operation": "tag", "args": [f"{n:04000}"]} for n in range(1100))
    with a.client() as client:
        list(client.pipeline(("call", fields) for fields in tags))
    said = b.cli("import", "-", stdin=a.cli("-m", "m", "export").stdout).stderr
    assert said == b"scuttled: created model m\n1,100 keys imported into m\n"
    assert b.node.models["m"].to_json() == a.node.models["m"].to_json()


@pytest.mark.parametrize("model", ["best", "tags"])
def test_an_invalid_update_of_a_users_type_prevents_the_whole_import(fleet, model):
    a, b = fleet.daemon("a", env=ENV), fleet.daemon("b", env=ENV)
    lines = [json.loads(line) for line in filled(a).splitlines()]
    for line in lines:
        if line.get("model") == model:  # of no known kind, and from the future
            line["updates"].append(["HwABeA==", 2**62, line["updates"][0][2]])
    file = "\n".join(map(json.dumps, lines)).encode()
    assert "nothing imported" in b.fails(65, "import", "--no-checksum", "-", stdin=file)
    assert (names(b), b.text("ls")) == (["default"], "")


def test_an_imported_model_keeps_its_clock_when_the_daemon_is_killed(fleet):
    """No peer has updates of those sources, so no peer would send the clock again."""
    a, b = fleet.daemon("a", env=ENV), fleet.daemon("b", env=ENV)
    file = filled(a)
    b.cli("import", "-", stdin=file)
    b.kill9()
    b.start()
    assert own(b) == FILLED
    assert b.clock("best") == a.clock("best")


def test_an_older_export_is_imported_except_for_users_types(fleet):
    a, b = fleet.daemon("a", env=ENV), fleet.daemon("b", env=ENV)
    lines = [json.loads(line) for line in filled(a).splitlines()]
    older = [{k: v for k, v in line.items() if k not in ("updates", "clock")} for line in lines]
    file = "\n".join(map(json.dumps, older)).encode()
    said = b.fails(1, "import", "--no-checksum", "-", stdin=file)
    assert "skipped: best: the file has no updates of data type 'longest'" in said
    assert b.text("get", "k") == "v"
