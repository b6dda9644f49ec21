"""`export` and `import` between daemons, in each mode. unit/cli/test_import.py has the formats."""

import json

import pytest

from scuttled.core.replica.change import CLEAR
from scuttled.daemon.control import bulk_load, key_operations
from scuttled.daemon.control.requests import OPERATIONS
from scuttled.tools.backup import export

FAR_MS = 4_000_000_000_000  # in the year 2096
STRAY = b"\x90".decode("utf-8", "surrogateescape")

# Operations by data type, with bytes that are not UTF-8, and texts that look like escapes.
MADE = {
    "set": [("add", "red"), ("add", {"value_b64": "kA=="}), ("add", "gone"), ("remove", "gone")],
    "counter": [("add", 7), ("add", -2)],
    "log": [("append", STRAY), ("append", "\\x90"), ("append", {"value_b64": "kA=="})],
    "doc": [("put", "row", {"a": STRAY, "b": "\\x90"}), ("put", "other", {"f": None})],
    "sequence": [("insert", 0, [1, "two", {"three": 3}]), ("unshift", "zero"), ("push", STRAY)],
    "value": [("set", STRAY), ("set", None), ("set", {"kind": "json", "value": 1})],
    "events": [("emit", "e", STRAY), ("emit", "e", "2")],
}


VALUES = {
    "empty": b"",
    "negative": b"-5",
    "newline": b"one\ntwo\n",
    "tabs\tand \\ more": b"a\tb\\n",
    "unicode/grüße": "🎉".encode(),
    "large": b"x" * (512 << 10),
}
JSON_TEXT = b'{"n": 1.0e5,  "u": "\\u00fc", "l": [null, true]}'


def fill(daemon, model):
    """Write values of every kind, one that expires, and one that is deleted."""
    values = {key: ("text", value) for key, value in VALUES.items()}
    values |= {"bytes": ("bytes", bytes(range(256))), "json": ("json", JSON_TEXT)}
    for key, (kind, value) in values.items():
        daemon.ask("set", model=model, key=key, kind=kind, value=value)
    daemon.cli("-m", model, "set", "later", "v", "--ttl", "1h")
    daemon.cli("-m", model, "set", "gone", "v")
    daemon.cli("-m", model, "del", "gone")


def held(daemon, model):
    """Return all properties of the keys, except when and by which node they were written."""
    own = ("rev", "node", "name", "time", "time_ms", "model")
    rows = daemon.json("-m", model, "ls")
    return {row["key"]: {n: v for n, v in row.items() if n not in own} for row in rows}


def fill_all(daemon):
    """Models of every type; in `sorts` values of every kind, in `default` many keys."""
    for data_type, calls in MADE.items():
        daemon.ask("model_create", model=f"a-{data_type}", type=data_type)
        for operation, *args in calls:
            daemon.ask("call", model=f"a-{data_type}", operation=operation, args=args)
    fill(daemon, "sorts")
    daemon.cli("model", "create", "brief", "--ttl", "1h")
    daemon.cli("-m", "brief", "set", "lease", "mine")
    daemon.cli("model", "create", "dropped")
    daemon.cli("model", "drop", "dropped", "--yes")
    daemon.set_many({f"key/{n:04}": f"value of {n}" for n in range(1200)})


def clocks(daemon):
    """Return the clock of each model. Every write changes one."""
    return {row["name"]: daemon.clock(row["name"]) for row in daemon.json("model", "ls")}


def lines_of(daemon):
    """Return an export without its first and last line."""
    return daemon.text("export", "--all-models").splitlines()[1:-1]


def imported(daemon, *args, stdin=b""):
    """Return the messages of a successful import."""
    return daemon.cli("import", *args, stdin=stdin).stderr.decode()


def test_an_export_of_all_models_restores_another_node_once(fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    fill_all(one)
    file = one.cli("export", "--all-models").stdout
    assert "1,200 keys imported into default\n" in imported(other, "-", stdin=file)
    assert lines_of(other) == lines_of(one)
    for model in ("sorts", "brief", "default"):
        assert held(other, model) == held(one, model)
    header, *lines = map(json.loads, file.splitlines())
    assert header["models"] == len(clocks(one)) == 10
    assert {"v": 1, "model": "brief", "type": "map", "ttl_ms": 3_600_000} in lines
    assert {"v": 1, "model": "a-counter", "type": "counter", "state": 5} in lines
    before = clocks(other)
    said = imported(other, "-", stdin=file)
    assert "0 keys imported into default, 1,200 left alone\n" in said
    assert "0 keys imported into a-counter, 1 left alone\n" in said
    assert clocks(other) == before
    other.cli("model", "drop", "a-set", "--yes")
    imported(other, "-", stdin=one.cli("-m", "a-set", "export").stdout)
    assert lines_of(other) == lines_of(one)


def test_replace_makes_models_of_every_type_equal_to_the_file(daemon):
    fill_all(daemon)
    file = daemon.cli("export", "--all-models").stdout
    before, state = clocks(daemon), lines_of(daemon)
    replace = ["import", "--mode", "replace", "--yes", "-"]
    daemon.cli(*replace, stdin=file)
    assert clocks(daemon) == before, "nothing had to change"
    daemon.ask("call", model="a-set", operation="add", args=["later"])
    daemon.ask("call", model="a-log", operation="append", args=["later"])
    daemon.cli("model", "drop", "a-doc", "--yes")
    daemon.cli("model", "create", "brief", "--ttl", "2h")
    daemon.cli("set", "later", "v")
    done = daemon.cli("-j", *replace, "--dry-run", stdin=file)
    rows = {row["model"]: row for row in map(json.loads, done.stdout.splitlines())}
    assert (rows["a-set"]["count"], rows["a-set"]["deleted"]) == (2, 3), "it is replaced as a whole"
    daemon.cli(*replace, stdin=file)
    assert lines_of(daemon) == state


def test_one_model_of_an_export_of_all_can_be_imported(fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    one.cli("set", "k", "v")
    one.cli("model", "create", "tags", "--type", "set")
    one.cli("-m", "other", "set", "k", "v")
    file = one.cli("export", "--all-models").stdout
    said = imported(other, "-", "-m", "other", stdin=file)
    assert (
        said == "scuttled: created model other\n"
        "1 key imported into other\n2 of the 3 models in standard input skipped\n"
    )
    assert (other.text("ls"), other.text("-m", "other", "ls")) == ("", "k\n")
    words = "nothing imported: no model 'nope' in standard input, which has default, other, tags"
    assert other.fails(1, "-m", "nope", "import", "-", stdin=file) == f"scuttled: {words}\n"
    other.cli("-m", "tags", "set", "k", "v")
    words = "nothing imported: model 'tags' is a map, not a set"
    assert other.fails(1, "import", "-", stdin=file) == f"scuttled: {words}\n"
    assert other.text("ls") == "", "nothing is written before that"
    words = "--prefix requires a map, but model 'tags' is a set"
    assert one.fails(1, "-m", "tags", "export", "--prefix", "a") == f"scuttled: {words}\n"
    header = one.json("export", "--all-models", "--prefix", "a")[0]
    assert header["models"] == 2, "a prefix leaves out the set"


def test_only_an_unused_or_replaced_model_gets_the_ttl_of_the_file(fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    for name in ("default", "tags"):
        one.cli("model", "create", name, "--ttl", "1h")
    file = one.cli("export", "--all-models").stdout

    def ttls():
        return [other.ask("model_info", model=name)["ttl_ms"] for name in ("default", "tags")]

    other.cli("set", "k", "v")
    imported(other, "-", stdin=file)
    assert ttls() == [0, 3_600_000]
    other.cli("model", "create", "tags", "--ttl", "2h")
    imported(other, "-", stdin=file)
    assert ttls() == [0, 7_200_000]
    imported(other, "--mode", "replace", "--yes", "-", stdin=file)
    assert ttls() == [3_600_000, 3_600_000]


@pytest.fixture
def older(monkeypatch):
    """Daemons greet as those of release 2936c790 do, and have no `dump`."""
    hello = OPERATIONS["hello"]

    def greet(*args, **fields):
        answer = hello.run(*args, **fields)
        del answer.ok["types"]
        return answer

    monkeypatch.setitem(OPERATIONS, "hello", hello._replace(run=greet))
    monkeypatch.delitem(OPERATIONS, "dump")


def test_an_older_daemon_is_backed_up_and_restored(older, fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    fill_all(one)
    one.cli("model", "create", "a-log", "--type", "log", "--keep", "1h")
    file = one.cli("export", "--all-models").stdout
    imported(other, "-", stdin=file)
    assert lines_of(other) == lines_of(one)
    assert other.ask("model_info", model="a-log")["keep_ms"] == 3_600_000
    call(other, "a-counter", "add", 1000)
    imported(other, "--mode", "replace", "--yes", "-", stdin=file)
    assert lines_of(other) == lines_of(one)


def test_a_model_that_is_too_large_for_an_older_daemon_is_skipped(older, daemon, tmp_path):
    daemon.cli("set", "k", "v")
    daemon.cli("model", "create", "log", "--type", "log")
    for _ in range(3):
        daemon.ask("call", model="log", operation="append", args=["x" * 400_000])
    said = daemon.fails(1, "export", "--all-models", str(tmp_path / "all"))
    assert "scuttled: skipped log: the export is incomplete\n" in said
    assert json.loads((tmp_path / "all").read_text().partition("\n")[0])["models"] == 1
    daemon.fails(65, "-m", "log", "export")


def call(daemon, model, operation, *args):
    return daemon.ask("call", model=model, operation=operation, args=list(args))["result"]


@pytest.mark.parametrize("line_bytes", [export.LINE_BYTES, 5000])
@pytest.mark.parametrize("data_type", ["log", "events", "set", "doc", "sequence"])
def test_a_model_comes_back_whatever_its_size(fleet, monkeypatch, data_type, line_bytes):
    """It is larger than one answer, and has more entries than a bulk has calls."""
    monkeypatch.setattr(export, "LINE_BYTES", line_bytes)
    monkeypatch.setattr(key_operations, "MODEL_BYTES_MAX", 1000)
    monkeypatch.setattr(bulk_load, "NON_LOADS_MAX", 2)
    one, other = fleet.daemon("one"), fleet.daemon("other")
    operation, args = {
        "log": ("append", lambda n: [n]),
        "events": ("emit", lambda n: ["e", n]),
        "set": ("add", lambda n: [n]),
        "doc": ("put", lambda n: [f"row/{n}", {"a/b": n}]),
        "sequence": ("unshift", lambda n: [n]),
    }[data_type]
    one.ask("model_create", model="m", type=data_type)
    calls = [("call", {"model": "m", "operation": operation, "args": args(n)}) for n in range(1100)]
    with one.client() as client:
        list(client.pipeline(calls))
    file = one.cli("-m", "m", "export").stdout
    versions = {json.loads(line)["v"] for line in file.splitlines()[1:-1]}
    assert versions == {2 if line_bytes == 5000 else 1}
    said = imported(other, "-", stdin=file)
    assert said == "scuttled: created model m\n1,100 keys imported into m\n"
    assert other.node.models["m"].to_json() == one.node.models["m"].to_json()


@pytest.mark.parametrize("data_type", ["log", "events"])
def test_entries_keep_their_names_their_lifetimes_and_the_option_keep(fleet, data_type):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    for keep_ms in (0, 60_000, 3_600_000):
        one.ask("model_create", model="m", type=data_type, keep_ms=keep_ms)
        call(one, "m", "append" if data_type == "log" else "emit", f"for-{keep_ms}")
    file = one.cli("-m", "m", "export").stdout
    fleet.time.sleep(61)
    said = imported(other, "-", stdin=file)
    assert said == "scuttled: created model m\n2 keys imported into m, 1 expired\n"
    assert held(other, "m") == held(one, "m")
    assert other.ask("model_info", model="m")["keep_ms"] == 3_600_000
    other.ask("model_create", model="m", type=data_type, keep_ms=5)
    imported(other, "--mode", "replace", "--yes", "-", stdin=file)
    assert other.ask("model_info", model="m")["keep_ms"] == 3_600_000


def test_an_export_of_one_map_has_its_ttl(daemon):
    daemon.cli("model", "create", "brief", "--ttl", "1h")
    file = daemon.cli("-m", "brief", "export").stdout
    imported(daemon, "-m", "copy", "-", stdin=file)
    imported(daemon, "-m", "part", "--under", "old/", "-", stdin=file)
    ttls = [daemon.ask("model_info", model=name)["ttl_ms"] for name in ("copy", "part")]
    assert ttls == [3_600_000, 0]


def test_a_value_keeps_its_history(fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    one.ask("model_create", model="m", type="value")
    for value in (STRAY, {"kind": "json", "value": 1}, None):
        call(one, "m", "set", value)
    imported(other, "-", stdin=one.cli("-m", "m", "export").stdout)
    assert call(other, "m", "history") == call(one, "m", "history")


def events_of(daemon, cursor_file):
    """Return the payloads that a listener with this cursor file receives."""
    done = daemon.cli("on", "--cursor-file", str(cursor_file), "--for", "1s", check=False)
    assert done.returncode == (0 if done.stdout else 75), done
    return [line.split("\t")[2] for line in done.stdout.decode().splitlines()]


def test_events_come_back_with_the_kind_and_the_bytes_of_their_payload(fleet):
    one, other = fleet.daemon("one"), fleet.daemon("other")
    large = b"[%b0]" % (b"0," * 250_000)  # with spaces, it would be too large
    payloads = [("json", JSON_TEXT), ("json", large), ("json", b'"x"'), ("bytes", b"text")]
    for kind, value in payloads:
        one.ask("emit", name="e", kind=kind, value=value)
    imported(other, "-", stdin=one.cli("export", "--all-models").stdout)
    events = other.node.models["events"]
    assert [events.value(slot) for slot in events.shown()] == payloads


@pytest.mark.parametrize("mode", ["merge", "missing", "replace"])
@pytest.mark.parametrize("omitted", [(), ("lifetimes",), ("lifetimes", "entry")])
def test_restored_events_run_once_however_often_and_wherever(fleet, tmp_path, mode, omitted):
    """Exports of earlier releases lack the `omitted` fields."""
    old = fleet.daemon("old")
    for payload in ("1", "2"):
        old.cli("emit", "e", payload)
    text = old.text("-m", "events", "export")
    for name in omitted:
        text = text.replace(f'"{name}"', '"unknown"')
    args = ("--mode", mode, "--yes", "--no-checksum", "-")
    a, b = fleet.chain("a", "b")
    imported(a, *args, stdin=text.encode())
    assert events_of(a, tmp_path / "cursor") == ["1", "2"]
    for daemon in (b, a, a):
        daemon.wait("--synced")
        daemon.cli("model", "drop", "events", "--yes")
        imported(daemon, *args, stdin=text.encode())
        daemon.wait("--synced")
        assert [call(each, "events", "size") for each in (a, b)] == [2, 2]
        assert events_of(a, tmp_path / "cursor") == events_of(b, tmp_path / "cursor") == []
    b.cli("emit", "e", "new")
    assert events_of(a, tmp_path / "cursor") == ["new"]


def test_replace_writes_only_the_events_that_differ(daemon, tmp_path):
    entries = [call_emit(daemon, payload) for payload in (b"kept", b"removed")]
    file = daemon.cli("-m", "events", "export").stdout
    call_emit(daemon, b"later")
    assert events_of(daemon, tmp_path / "cursor") == ["kept", "removed", "later"]
    call(daemon, "events", "remove", entries[1])
    said = imported(daemon, "--mode", "replace", "--yes", "-", stdin=file)
    assert said == "1 key imported into events, 1 left alone, 1 deleted\n"
    assert events_of(daemon, tmp_path / "cursor") == []
    assert events_of(daemon, tmp_path / "new cursor") == ["kept", "removed"]


def call_emit(daemon, payload):
    return daemon.ask("emit", name="e", kind="text", value=payload)["entry"]


def test_nodes_that_import_the_same_file_before_they_meet_have_everything_once(fleet):
    old, a, b = (fleet.daemon(name) for name in ("old", "a", "b"))
    fill_all(old)
    file = old.cli("export", "--all-models").stdout
    for daemon in (a, b):
        imported(daemon, "-", stdin=file)
    b.ask("join", addresses=[fleet.address("a")])
    b.wait("--peers", "1", "--synced")
    for data_type in MADE:
        assert b.text("-m", f"a-{data_type}", "get") == old.text("-m", f"a-{data_type}", "get")


def test_a_replaced_counter_counts_the_next_addition_of_an_absent_node_once(fleet):
    a, b = fleet.chain("a", "b")
    b.ask("model_create", model="hits", type="counter")
    call(b, "hits", "add", 100)
    b.wait("--synced")
    file = a.cli("-m", "hits", "export").stdout
    call(a, "hits", "add", 5000)
    b.stop()
    imported(a, "--mode", "replace", "--yes", "-", stdin=file)
    assert call(a, "hits", "get") == 100
    assert not a.node.models["hits"].lookup(CLEAR), "the sum of b would outrank a drop"
    a.stop()
    b.start()
    call(b, "hits", "add", 1)
    a.start()
    b.wait("--peers", "1", "--synced")
    assert [call(daemon, "hits", "get") for daemon in (a, b)] == [101, 101]


def test_an_export_to_a_file_has_a_header_sorted_keys_and_a_trailer(daemon, tmp_path):
    fill(daemon, "sorts")
    file = tmp_path / "backup"
    file.write_text("older")
    daemon.fails(1, "-m", "none", "export", str(file))
    assert file.read_text() == "older"
    done = daemon.cli("-m", "sorts", "export", str(file))
    first, *lines, last = map(json.loads, file.read_text().splitlines())
    assert done.stderr.decode().startswith(f"{len(lines)} keys, ")
    assert (first["v"], first["scuttled_export"], first["model"]) == (1, 1, "sorts")
    assert (last["end"], last["keys"]) == (True, len(lines))
    keys = [line["key"] for line in lines]
    assert keys == sorted(keys)
    daemon.fails(73, "-m", "sorts", "export", str(tmp_path))
    daemon.fails(74, "-m", "sorts", "export", "/dev/full")


def test_a_failed_import_in_a_batch_does_not_affect_the_next_line(daemon, tmp_path):
    (tmp_path / "bad").write_bytes(b"".join(b"key/%d\t1\n" % n for n in range(3000)) + b"bad\n")
    (tmp_path / "good").write_bytes(b"a\t1\n")
    lines = f"import --tsv {tmp_path}/bad\nimport --tsv {tmp_path}/good\n"
    done = daemon.cli("batch", stdin=lines.encode(), check=False)
    assert (done.returncode, values(daemon)) == (65, {"a": "1"})


def lines(*keys, expires_ms=0):
    more = {"expires_ms": expires_ms} if expires_ms else {}
    return b"".join(json.dumps({"key": k, "value": v, **more}).encode() + b"\n" for k, v in keys)


FILE = lines(("same", "1"), ("other", "2"), ("new", "2"))


def values(daemon):
    return {key: value.decode() for key, (_, value, _) in daemon.state().items()}


@pytest.fixture
def there(daemon):
    """A daemon with `same`, `other` and `mine`."""
    daemon.set_many({"same": "1", "other": "1", "mine": "1"})
    return daemon


@pytest.mark.parametrize(
    ("mode", "said", "held"),
    [
        ("merge", "2 keys imported, 1 left alone", {"new": "2", "other": "2", "mine": "1"}),
        ("missing", "1 key imported, 2 left alone", {"new": "2", "other": "1", "mine": "1"}),
        ("replace", "2 keys imported, 1 left alone, 1 deleted", {"new": "2", "other": "2"}),
    ],
)
def test_each_mode_treats_existing_keys_as_documented(there, mode, said, held):
    before = there.state()
    said = said.replace("imported", "imported into default")
    would = said.replace("imported", "would be imported")
    args = ["--mode", mode, "--yes"]
    named = "would add new in default\nwould change other in default\n" * (mode == "replace")
    assert imported(there, *args, "--dry-run", "-", stdin=FILE) == f"{named}{would}\n"
    assert there.state() == before
    assert imported(there, *args, "-", stdin=FILE) == f"{said}\n"
    assert values(there) == {"same": "1", **held}
    assert there.state()["same"] == before["same"], "an equal value is not written again"


def test_a_dry_run_names_the_keys_that_it_would_set(there, tmp_path):
    file = tmp_path / "file"
    file.write_bytes(FILE + lines(("past", "1"), expires_ms=1))
    command = ["import", "--dry-run", str(file)]
    assert there.cli(*command).stdout == b"new\tdefault\tadd\nother\tdefault\tchange\n"
    assert there.cli(*command, "--mode", "missing").stdout == b"new\tdefault\tadd\n"
    screen = there.on_terminal(*command, "--mode", "replace")[1]
    assert [line.split() for line in screen.splitlines()[1:4]] == [
        ["add", "default", "new", "-", "2"],
        ["change", "default", "other", "1", "2"],
        ["del", "default", "mine", "1", "-"],
    ]


def test_a_dry_run_judges_a_repeated_key_by_its_last_value(there):
    between = [(f"k{number}", "v") for number in range(1200)]  # more than one request
    file = lines(("same", "2"), ("other", "1"), *between, ("same", "1"), ("other", "2"))
    found = json.loads(there.cli("-j", "import", "--dry-run", "-", stdin=file).stdout)
    assert (found["changed"], len(found["added"]), found["count"]) == (["other"], 1200, 1201)


def test_replace_shows_what_it_would_delete_and_asks_before_it_does(there, tmp_path):
    file = tmp_path / "file"
    file.write_bytes(FILE)
    command = ["import", "--mode", "replace", str(file)]
    assert there.cli(*command, "--dry-run").stdout == b"mine\tdefault\n"
    counts = {"count": 2, "left": 1, "expired": 0, "deleted": 1}
    counts |= {"added": ["new"], "changed": ["other"]}
    assert there.json(*command, "--dry-run") == [
        {"v": 1, "model": "default", "key": "mine", "op": "del", "dry_run": True},
        {"v": 1, "model": "default", **counts, "dry_run": True},
    ]
    question = f"delete 1 key of model default not in {file}"
    words = f"scuttled: no terminal to ask for confirmation: use --yes to {question}\n"
    assert there.fails(2, *command) == words
    code, screen = there.on_terminal(*command, typed=b"n\n")
    assert (code, f"{question}? [y/N]: " in screen, len(values(there))) == (1, True, 3)
    assert there.on_terminal(*command, typed=b"y\n")[0] == 0
    assert "mine" not in values(there)
    assert there.cli(*command).stderr.endswith(b", 3 left alone\n"), "nothing to confirm"


def test_replace_deletes_only_keys_with_the_prefix_of_the_file(there):
    there.set_many(dict.fromkeys(("svc/a", "svc/b", "old/x", "old/svc/x"), "1"))
    part = there.cli("export", "--prefix", "svc/").stdout
    there.cli("del", "svc/b")
    there.cli("set", "svc/c", "1")
    replace = ["--mode", "replace", "--yes", "-"]
    said = imported(there, *replace, stdin=part)
    assert said == "1 key imported into default, 1 left alone, 1 deleted\n"
    imported(there, *replace, "--under", "old/", stdin=part)
    keys = {"mine", "other", "same", "svc/a", "svc/b", "old/x", "old/svc/a", "old/svc/b"}
    assert values(there).keys() == keys
    imported(there, *replace, "--under", "old/", stdin=lines(("only", "1")))
    assert {key for key in values(there) if key.startswith("old/")} == {"old/only"}


def test_expired_keys_are_skipped_and_the_last_line_of_a_repeated_key_wins(there):
    content = lines(("mine", "2"), ("new", "2"), expires_ms=5)
    content += lines(("other", "1"), expires_ms=FAR_MS)
    assert imported(there, "-", stdin=content) == "1 key imported into default, 2 expired\n"
    assert values(there) == {"mine": "1", "other": "1", "same": "1"}
    assert there.ask("get", model="default", key="other")["expires_ms"] == FAR_MS
    assert imported(there, "--tsv", "-", stdin=b"a\t1\nb\t2\na\t3\nb\t4\na\t5\n") == (
        "scuttled: standard input: 3 lines with a repeated key, whose last value is used:"
        " 'a' in line 3\n2 keys imported into default\n"
    )
    assert values(there) == {"mine": "1", "other": "1", "same": "1", "a": "5", "b": "4"}
    kinds = lines(("b", "x"), ("a", 1), ("a", "s"))
    imported(there, "-", stdin=kinds)
    assert values(there)["a"] == "s", "also if the kind of its value changes"
