"""`import` and `export` report what they drop or create, and stay within their prefix."""

import shlex

import pytest


@pytest.fixture
def file(tmp_path):
    def write(text, name="keys.json"):
        (tmp_path / name).write_text(text)
        return str(tmp_path / name)

    return write


def fill(daemon, *keys):
    for key in keys:
        daemon.cli("set", key, "1")


def keys_of(daemon):
    return daemon.text("ls").split()


def said_by(daemon, *args):
    return daemon.cli(*args).stderr.decode()


def hint_of(said):
    return shlex.split(said.partition("hint: ")[2])[1:]


REPLACE = ("import", "--mode", "replace", "--yes")


def test_a_round_trip_by_tsv_reports_lost_kinds_and_ttls(daemon, file):
    daemon.cli("set", "flag", "false", "--json-value")
    daemon.cli("set", "lease", "x", "--ttl", "1h")
    path = file("", "keys.tsv")
    said = said_by(daemon, "export", "--tsv", path)
    assert "leaves out the kind json of 1 key and the TTL of 1 key" in said
    assert "drop" not in said_by(daemon, "import", "--mode", "missing", path)
    assert "would drop the TTL" in said_by(daemon, "import", "--dry-run", path)
    said = said_by(daemon, "import", path)
    assert "dropped the kind json or bytes of 1 key in default: 'flag'" in said
    assert "dropped the TTL of 1 key in default: 'lease'" in said
    assert "drop" not in said_by(daemon, "import", path)


def test_tsv_of_a_model_without_keys_is_reported(daemon):
    daemon.cli("model", "create", "hits", "--type", "counter")
    assert "leaves out the content of a counter" in said_by(daemon, "-m", "hits", "export", "--tsv")


def test_under_without_its_slash_deletes_nothing(daemon, file):
    fill(daemon, "app/old", "apple")
    said = daemon.fails(2, *REPLACE, "--under", "app", file('{"host":"2"}'))
    assert keys_of(daemon) == ["app/old", "apple"]
    daemon.cli(*hint_of(said))
    assert keys_of(daemon) == ["app/host", "apple"]


def test_under_without_its_slash_is_reported_in_a_merge(daemon, file):
    assert "such as 'apphost'" in said_by(daemon, "import", "--under", "app", file('{"host":1}'))


@pytest.mark.parametrize(("under", "key"), [("app_", "host"), ("app.", "host"), ("app", "/host")])
def test_any_separator_ends_a_prefix(daemon, file, under, key):
    fill(daemon, f"{under}{key}2", "apple")
    daemon.cli(*REPLACE, "--under", under, file(f'{{"{key}":1}}'))
    assert keys_of(daemon) == [under + key, "apple"]


def test_an_export_of_a_prefix_does_not_delete_new_neighbours(daemon, file):
    path = file("")
    fill(daemon, "app/host")
    daemon.cli("export", "--prefix", "app", path)
    fill(daemon, "app/new", "apple")
    assert "kept 1 key beside 'app': 'apple'" in said_by(daemon, *REPLACE, path)
    assert keys_of(daemon) == ["app/host", "apple"]
    assert "also takes keys such as 'apple'" in said_by(daemon, "export", "--prefix", "app")


@pytest.mark.parametrize("under", ["app/", "app", "--my app/"])
def test_the_hint_for_an_empty_file_deletes_only_its_prefix(daemon, file, under):
    daemon.cli("-m", "m", "import", file('{"app/x":1,"--my app/x":1,"apple":1}'))
    said = daemon.fails(65, "-m", "m", *REPLACE, f"--under={under}", file("{}"))
    *options, prefix = hint_of(said)
    daemon.cli(*(word for word in options if word != "--"), "--yes", "--", prefix)
    left = daemon.text("-m", "m", "ls").splitlines()
    assert {*left} == {"app/x", "--my app/x", "apple"} - {f"{under.rstrip('/')}/x"}


def test_the_hint_of_a_dry_run_is_a_dry_run(daemon, file):
    assert "--dry-run" in hint_of(daemon.fails(65, *REPLACE, "--dry-run", file("{}")))


def test_a_partial_export_replaces_nothing(daemon, file):
    fill(daemon, "b")
    text = '{"header":{"revision":3},"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true}'
    assert "partial export" in daemon.fails(65, *REPLACE, file(text))
    assert keys_of(daemon) == ["b"]


def test_a_new_model_is_reported_with_a_similar_one(daemon, file):
    path = file('{"a":1}')
    assert "created model flags\n" in said_by(daemon, "-m", "flags", "import", path)
    assert "created" not in said_by(daemon, "-m", "flags", "import", path)
    said = said_by(daemon, "-m", "flag", "import", "--dry-run", path)
    assert "would create model flag; a similar one is flags" in said


def test_a_dry_run_shows_old_and_new_values_to_people(daemon, file):
    fill(daemon, "gone", "kind", "same")
    daemon.cli("set", "long", "x" * 200 + "a")
    path = file('{"kind":1,"same":"1","new":"\\u001b[2J","long":"%sb"}' % ("x" * 200))
    shown = daemon.text(*REPLACE, "--dry-run", path, env={"SCUTTLED_OUTPUT": "table"})
    assert [line.split() for line in shown.splitlines()] == [
        ["OP", "MODEL", "KEY", "OLD", "NEW"],
        ["add", "default", "new", "-", "\\x1b[2J"],
        ["change", "default", "kind", "1", "(text)", "1", "(json)"],
        ["change", "default", "long", f"…{'x' * 30}a", f"…{'x' * 30}b"],
        ["del", "default", "gone", "1", "-"],
    ]


def test_a_dry_run_shows_that_a_key_keeps_the_ttl_of_its_model(daemon, file):
    daemon.cli("model", "create", "leases", "--ttl", "1h")
    daemon.cli("-m", "leases", "set", "a", "1")
    command = ("-m", "leases", "import", "--dry-run", file('{"a":"2"}'))
    shown = daemon.text(*command, env={"SCUTTLED_OUTPUT": "table"})
    assert shown.split()[-4:] == ["1", "(TTL)", "2", "(TTL)"]


def test_the_exit_code_tells_whether_anything_differs(daemon, file):
    check = ("--dry-run", "--exit-code", file('{"a":"1"}'))
    daemon.fails(1, "import", *check)
    fill(daemon, "a", "b")
    daemon.cli("import", *check)
    daemon.fails(1, *REPLACE, *check)
    daemon.fails(2, "import", *check[1:])
