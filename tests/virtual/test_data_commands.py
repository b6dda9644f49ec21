"""get, set, del, ls, call and model."""

import json
import os

import pytest


def held(daemon, key):
    """(kind, value) of a key."""
    row = daemon.ask("get", model="default", key=key)
    return row["kind"], row["value"]


def test_a_value_comes_back_byte_for_byte(daemon, tmp_path):
    for value in (b"--", b"", b"\none\n\n", "grüße 🎉".encode(), b"\\t\x1b[31m", bytes(range(256))):
        (tmp_path / "value").write_bytes(value)
        daemon.cli("set", "file", "--file", str(tmp_path / "value"))
        daemon.cli("set", "stdin", "-", stdin=value)
        daemon.cli("set", "word", "--", os.fsdecode(value.replace(b"\0", b"")))
        assert daemon.cli("get", "file").stdout == daemon.cli("get", "stdin").stdout == value
        assert daemon.cli("get", "word").stdout == value.replace(b"\0", b"")
        assert held(daemon, "file")[0] == ("bytes" if b"\xff" in value else "text")


def test_a_json_value_stays_as_it_was_written_in_any_common_encoding(daemon):
    text = '{"cpu": 4.0,  "names": ["ü", "\\u00fc", 1.0e5]}'
    for encoding in ("utf-8-sig", "utf-16", "cp1252"):
        daemon.cli("set", "k", "--json-value", "-", stdin=f" {text}\r\n".encode(encoding))
        assert held(daemon, "k") == ("json", text.encode())
    assert daemon.json("get", "k")[0]["value"] == {"cpu": 4.0, "names": ["ü", "ü", 100_000]}
    said = daemon.fails(65, "set", "k", "--json-value", "-", stdin='"ü"'.encode() + b"\xfc")
    assert "line 1: the byte 0xfc is not UTF-8, and the text is not Windows-1252 either" in said


def test_an_argument_of_call_that_is_too_deep_is_not_taken_for_text(daemon):
    said = daemon.fails(65, "call", "set", "k", "[" * 5000 + "]" * 5000)
    assert "nested too deeply (at most 200 levels)" in said


def test_a_value_needs_two_dashes_before_it_only_if_it_is_an_option(daemon):
    for value in ("-5", "--foo", "-5v", "-jx", "--json=1", "", "a b", "*", "-ly"):
        code, out, said = daemon.run("set", "k", value)
        assert (code, out) == (0, "")
        assert bool(said) == (value in ("--foo", "-jx", "--json=1", "-ly")), "a warning"
        assert held(daemon, "k") == ("text", value.encode())
    for value in ("--json", "-m", "--file", "--"):
        daemon.cli("set", "k", "--", value)
        assert held(daemon, "k") == ("text", value.encode())
    args = ["-qm", "tags", "k", "-5", "--ttl", "1m", "--if-absent", "-j"]
    answer = json.loads(daemon.cli("set", *args).stdout)
    (row,) = daemon.json("-m", "tags", "get", "k")
    assert answer == {name: row[name] for name in ("v", "model", "key", "rev", "node")}
    assert (row["value"], row["expires_ms"] - row["time_ms"]) == ("-5", 60_000)
    assert row["rev"] in daemon.fails(1, "set", *args), "--if-absent applies, too"
    daemon.cli("-m", "tags", "set", "k", "6", "--if-rev", row["rev"])
    daemon.fails(1, "-m", "tags", "set", "k", "7", "--if-rev", row["rev"])


def test_get_with_json_or_l_shows_everything_about_a_key(daemon):
    daemon.cli("set", "k", "a\tb", "--ttl", "1h")
    (row,) = daemon.json("get", "k")
    ticks, node, _ = row["rev"].split(".")
    time_ms = int(ticks) >> 12
    assert row == {
        **{"v": 1, "model": "default", "key": "k", "value": "a\tb"},
        **{"rev": row["rev"], "node": node, "name": "a"},
        **{"time": f"2023-11-14T22:13:20.{time_ms % 1000:03}Z", "time_ms": time_ms},
        **{"expires": f"2023-11-14T23:13:20.{time_ms % 1000:03}Z"},
        "expires_ms": time_ms + 3_600_000,
    }
    expected = f"k\ta\\tb\t{row['rev']}\t{node}\t{time_ms}\ttext\t{row['expires_ms']}\n"
    assert daemon.text("get", "-l", "k") == expected
    daemon.cli("set", "bytes", "-", stdin=b"\xff")
    (row,) = daemon.json("get", "bytes")
    assert (row["value_b64"], "value" in row) == ("/w==", False)


def test_a_missing_key_exits_with_1_and_a_pattern_with_2(daemon):
    assert daemon.run("get", "no") == (1, "", "scuttled: no key 'no' in model default\n")
    assert daemon.run("get", "no", "--default", "-7") == (0, "-7", "")
    answer = {"v": 1, "model": "default", "key": "no", "value": "x", "default": True}
    assert daemon.json("get", "no", "--default", "x") == [answer]
    for pattern, hint in (("svc/", "svc/"), ("svc/*", "'svc/*'")):
        said = daemon.fails(2, "get", pattern, "--default", "x")
        assert said.endswith(f"\nhint: scuttled ls -l {hint}\n")
    daemon.cli("set", "http://x/?q=1", "v")
    assert daemon.text("get", "http://x/?q=1") == "v", "a key of that name is there"


def test_a_rejected_set_changes_nothing(daemon):
    daemon.cli("set", "k", "v")
    for args, code, words in (
        (["k"], 2, "missing VALUE"),
        (["k", "v", "extra"], 2, ""),
        (["k", "v", "--file", "f"], 2, ""),
        (["k", "v", "--if-absent", "--if-rev", "1"], 2, ""),
        (["k", "--file", "/no/file"], 66, "cannot read /no/file: No such file or directory\n"),
        (["k", "--json-value", "NaN"], 65, ""),
        (["k", "--json-value", "{} {}"], 65, ""),
        (["k", "-"], 65, "524288"),
        (["x" * 4097, "v"], 65, ""),
    ):
        assert words in daemon.fails(code, "set", *args, stdin=b"x" * (512 * 1024 + 1))
    assert daemon.text("ls", "-l").startswith("k\tv\t")
    daemon.cli("set", "x" * 4096, "-", stdin=b"x" * 512 * 1024)


@pytest.fixture
def keys(daemon):
    found = {"svc/web/port": "80", "svc/web/host": "w", "svc/db/port": "5", "svc": "", "svcs/a": ""}
    daemon.set_many(found)
    return daemon


def test_ls_accepts_a_prefix_a_glob_or_one_key_and_folds_to_a_depth(keys):
    for pattern, found in (
        ("svc/", ["svc/db/port", "svc/web/host", "svc/web/port"]),
        ("svc", ["svc"]),
        ("svc/*/port", ["svc/db/port", "svc/web/port"]),
        ("svc?/*", ["svcs/a"]),
        ("*", ["svc", "svc/db/port", "svc/web/host", "svc/web/port", "svcs/a"]),
        ("nothing/", []),
    ):
        assert keys.text("ls", pattern).splitlines() == found
        assert keys.text("ls", pattern, "--count") == f"{len(found)}\n"
        assert keys.text("ls", pattern, "--limit", "1").splitlines() == found[:1]
    assert keys.json("ls", "svc/", "--count") == [{"v": 1, "model": "default", "count": 3}]
    keys.fails(1, "-m", "none", "ls")
    assert keys.text("ls", "--depth", "1") == "svc\t1\nsvc/\t3\nsvcs/\t1\n"
    assert keys.text("ls", "svc/", "--depth", "1") == "svc/db/\t1\nsvc/web/\t2\n"
    assert keys.text("ls", "--depth", "1", "--count") == "3\n"
    folded = {"v": 1, "model": "default", "key": "svc", "keys": 1}
    assert keys.json("ls", "--depth", "1", "--limit", "1") == [folded]


NFC, NFD = "caf\xe9", "cafe\u0301"


def test_the_hint_for_a_missing_key_names_a_similar_one(keys):
    """With the options of the command."""
    keys.cli("set", NFC, "v")
    for typed, words, meant in (
        ("ls --count svc/db", "1 key below 'svc/db/'", "ls --count svc/db/"),
        ("watch svc/web --for 1ms", "2 keys below 'svc/web/'", "watch svc/web/ --for 1ms"),
        (f"ls {NFD}", "another key looks the same", f"ls '{NFC}'"),
        (f"get {NFD} -l", "another key looks the same", f"get '{NFC}' -l"),
        (f"del {NFD}", "another key looks the same", f"del '{NFC}'"),
        (f"watch {NFD} --for 1ms", "another key looks the same", f"watch '{NFC}' --for 1ms"),
        (f"set {NFD} w", "another key looks the same", f"set '{NFC}' w"),
    ):
        said = keys.run(*typed.split())[2]
        assert words in said
        assert f"\nhint: scuttled {meant}\n" in said
        unlike = typed.replace(NFD, "none").replace("svc", "none")
        assert "hint" not in keys.run(*unlike.split())[2]
    at = ("--socket", keys.socket, "-m", "default")
    for typed, hint in (
        (("get", "a b*"), "-m default ls -l 'a b*'"),
        (("get", "--x;y"), "-m default get -- '--x;y'"),
        (("ls", "--cuont"), "-m default ls --count"),
        (("forget", "nobody"), "members"),
    ):
        said = keys.run(*at, *typed)[2]
        assert said.endswith(f"\nhint: scuttled --socket {keys.socket} {hint}\n"), typed


def test_a_table_shortens_revisions_and_values_unless_wide(daemon):
    daemon.cli("set", "k", "v" * 200)
    rev = daemon.json("get", "k")[0]["rev"]
    ticks, node, _ = rev.split(".")
    _, value, _, short, *_ = daemon.on_terminal("ls", "-l")[1].splitlines()[1].split()
    assert (value[-2:], short) == ("v…", f"…{ticks[-10:]}.{node[:4]}")
    wide = daemon.on_terminal("ls", "-l", "--wide")[1].splitlines()[1].split()
    assert wide[1:4] == ["v" * 200, "text", rev]


def test_del_reports_the_number_of_keys_and_asks_before_it_deletes_by_prefix(keys):
    assert keys.run("del", "svc", "svcs/a", "no") == (0, "", "2 keys deleted from default\n")
    words = "scuttled: nothing deleted: no key 'svc/*' in model default\n"
    assert keys.fails(1, "del", "svc/*") == f"{words}hint: scuttled del --dry-run --prefix svc/\n"
    assert json.loads(keys.run("del", "svc", "-j")[1])["count"] == 0
    assert "--yes" in keys.fails(2, "del", "--prefix", "svc/")
    assert keys.run("del", "--prefix", "svc/", "--dry-run") == (
        *(0, "svc/db/port\nsvc/web/host\nsvc/web/port\n"),
        "would delete 3 keys from default\n",
    )
    for typed, expected in ((b"n\n", 1), (b"\x04", 130)):
        code, screen = keys.on_terminal("del", "--prefix", "svc/", typed=typed)
        assert (code, keys.text("ls", "--count")) == (expected, "3\n")
        assert "delete 3 keys of model default? [y/N]: " in screen
        assert "Traceback" not in screen
    assert keys.on_terminal("del", "--prefix", "svc/", typed=b"y\n")[0] == 0
    assert keys.text("ls") == ""


def test_arguments_of_call_are_json_if_valid_else_text(daemon):
    daemon.cli("model", "create", "log", "--type", "log")
    for text in ("red", "5", "-5", '"5"', '{"a": [1, null]}', "NaN", "-x", "a\tb"):
        daemon.cli("-m", "log", "call", "append", text)
    items = ["red", 5, -5, "5", {"a": [1, None]}, "NaN", "-x", "a\tb"]
    assert json.loads(daemon.text("-m", "log", "get")) == items
    (answer,) = daemon.json("-m", "log", "call", "items")
    assert answer == {"v": 1, "model": "log", "operation": "items", "result": items}
    assert daemon.text("-m", "log", "call", "items").endswith("NaN\n-x\na\\tb\n")
    assert daemon.text("call", "get", "no") == "", "null is nothing"
    assert (daemon.run("call", "frob")[0], daemon.run("call", "set", "k")[0]) == (1, 2)
    assert daemon.text("call", "set", "k", "v").strip() == daemon.json("get", "k")[0]["rev"]


def test_models_are_created_by_a_write_or_a_command_and_can_be_dropped(daemon):
    daemon.fails(1, "model", "info", "tags")
    daemon.cli("-m", "tags", "set", "k", "v")
    (info,) = daemon.json("model", "info", "tags")
    assert (info["name"], info["type"], info["keys"]) == ("tags", "map", 1)
    shown = daemon.text("model", "info", "tags")
    assert f"\nbytes\t{info['bytes']}\n" in shown
    assert "\ncall has key\tReturn whether" in shown
    assert "tags\tmap\t1\t0\t" in daemon.text("model", "ls")
    assert daemon.json("model", "create", "tags")[0]["created"] is False
    assert daemon.run("model", "create", "s", "--type", "set") == (0, "", "set s created\n")
    daemon.fails(2, "model", "drop", "tags")
    assert daemon.on_terminal("model", "drop", "tags", typed=b"n\n")[0] == 1
    assert daemon.on_terminal("model", "drop", "tags", typed=b"y\n")[0] == 0
    for again in (["create", "tags", "--type", "log"], ["drop", "tags", "--yes"]):
        assert "model 'tags' was dropped" in daemon.run("model", *again)[2]
    daemon.fails(1, "-m", "tags", "get", "k")
    dropped = daemon.json("model", "drop", "s", "--yes")
    assert dropped == [{"v": 1, "model": "s", "type": "set", "count": 0}]


GLOBS = ["a*b", "*", "a?b", "dir/", "/", "a\\b", "\\", "a\\*b", "a/b*/"]
ODD = ["-5", "-5v", "-", "-ly", "--", "--json", "--no-such", *GLOBS, "a=b", "a\\=b", "a\nb"]
NEAR = ["aXb", "aXXb", "dir/x", "dir", "a", "b", "/x", "x", "a\\xb", "a\\", "a\\\\", "a/b/", "a b"]


@pytest.fixture
def odd(daemon):
    daemon.set_many({key: key for key in [*ODD, *NEAR]})
    return daemon


def as_pattern(key):
    """As the help says."""
    for special in "\\*?":
        key = key.replace(special, f"\\{special}")
    return f"{key[:-1]}\\/" if key.endswith("/") else key


def test_every_command_can_name_an_odd_key_exactly(odd):
    for key in ODD:
        pattern = as_pattern(key)
        named, matched = (["--", t] if t.startswith("--") else [t] for t in (key, pattern))
        assert odd.text("get", *named) == key
        assert [row["key"] for row in odd.json("ls", *matched)] == [key]
        odd.wait("--key", f"{pattern.replace('=', chr(92) + '=')}={key}")
        watched = "\\" + pattern if pattern.startswith("--") else pattern
        rows = odd.json("watch", watched, "--snapshot", "--for", "200ms")
        assert [row.get("key") for row in rows] == [key, None]
        odd.cli("-m", "other", "set", f"x{key}", "v")
        odd.cli("-m", "other", "set", *named, "v")
        assert odd.json("-m", "other", "del", *named)[0]["count"] == 1
        assert key not in odd.state("other")
        odd.cli("emit", *named, "v")
        assert odd.json("on", "--all", "-n", "1", watched, "--for", "10s")[0]["key"] == key
    assert len(odd.state("other")) == len(ODD)


def test_a_prefix_is_taken_literally(odd):
    for prefix in GLOBS:
        wanted = sorted(key for key in {*ODD, *NEAR} if key.startswith(prefix))
        shown = odd.json("del", "--prefix", prefix, "--dry-run")
        assert [row["key"] for row in shown] == wanted
        lines = odd.json("export", "--prefix", prefix)
        assert [line["key"] for line in lines if "key" in line] == wanted


def test_an_unknown_option_is_not_taken_for_a_key(odd):
    """`del --dryrun --prefix a/ --yes` must not delete."""
    for typed, likely in (
        ("del --dryrun a --yes", "del --dry-run a --yes"),
        ("watch --dryrun a -q", "watch '\\--dryrun' a -q"),
        ("on --dryrun a -q", "on '\\--dryrun' a -q"),
        ("ls --dryrun -q", "ls -q -- --dryrun"),
        ("ls --dryrun a -q", "ls --help"),
    ):
        said = odd.fails(2, *typed.split())
        assert "no such option" in said
        assert f"hint: scuttled {likely}\n" in said


@pytest.mark.parametrize(
    ("data_type", "option", "reach"),
    [("map", "ttl", "keys that are set from now on"), ("events", "keep", "new entries")],
)
def test_model_create_says_which_option_it_has_changed(daemon, data_type, option, reach):
    def create(*args):
        return daemon.run("model", "create", "m", "--type", data_type, *args)[2]

    create()
    assert f"{option} is now 2s (was none): {reach} expire, existing" in create(f"--{option}=2s")
    assert f"{option} is still 2s" in create(f"--{option}=2s")
    assert f"{option} is now 5s (was 2s)" in create(f"--{option}=5s")
    assert create() == f"{data_type} m already exists\n"
