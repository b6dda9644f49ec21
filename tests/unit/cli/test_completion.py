"""What a shell is offered when Tab is pressed. tests/system has bash itself."""

import subprocess

import pytest
from support.scripted_daemon import error, ok

from scuttled.cli import candidates


@pytest.fixture
def tab(scuttled, monkeypatch):
    """Return what a shell is offered for a line: words, after their kind if it is not `plain`."""
    monkeypatch.setattr(candidates, "DEADLINE_S", 60.0)
    monkeypatch.setenv("_SCUTTLED_BREAKS", " :=")

    def complete(line, shell="bash"):
        monkeypatch.setenv("_SCUTTLED_COMPLETE", f"{shell}_complete")
        monkeypatch.setenv("_SCUTTLED_LINE", line)
        done = scuttled()
        assert done.err == ""
        return [word.removeprefix("plain\t") for word in done.out.decode().splitlines()]

    return complete


def fill(daemon, *keys):
    for key in keys:
        daemon.put(key, b"")


def test_commands_options_and_choices_complete(tab):
    for line, words in (
        ("sta", ["status"]),
        ("model dr", ["drop"]),
        ("get --def", ["--default"]),
        ("set k v --wait ", ["all", "majority"]),
        ("model create --type s", ["sequence", "set"]),
        ("import --mode me", ["merge"]),
        ("import x", ["file\tx"]),
        ("logs --level=w", ["warning"]),
        ("set k --file=x", ["file\tx"]),
        ("serve --config x", ["file\tx"]),
    ):
        assert tab(f"scuttled {line}") == words


def test_keys_complete_literally_and_are_escaped_in_patterns(daemon, tab):
    odd = ("my key", "a:b:$c", "x*y", "new\nline", "dir/", "e=f", "e\\f", "bad\x1b[31m")
    fill(daemon, "svc/web", "svc/db", *odd)
    for line, words in (
        ("get sv", ["svc/db", "svc/web"]),
        ("get my", ["my key"]),
        ("get 'my k", ["my key"]),
        ("get a:b", ["b:$c"]),  # bash takes what is before for an earlier word
        ('get "a:b', [r"a:b:\$c"]),
        (r"get a\:'b", ["b:$c"]),
        ("get x", ["x*y"]),
        ("get e", ["e=f", "e\\f"]),
        ("ls x", ["x\\*y"]),
        (r"ls 'x\*", ["x\\*y"]),
        ("watch d", ["dir\\/"]),
        ("wait --key e", ["e\\=f", "e\\\\f"]),
        ("get new", []),
        ("get bad", []),
    ):
        assert (line, tab(f"scuttled {line}")) == (line, words)


def test_models_operations_and_events_complete(daemon, scuttled, tab):
    daemon.node.ok("model_create", model="tags", type="set")
    daemon.node.set("xy", model="other")
    for event in ("deployed", "de/ep", "back\\*"):
        assert scuttled("emit", event, "v1").code == 0
    assert tab("scuttled model info t") == tab("scuttled get -m t") == ["tags"]
    assert tab("scuttled -m other get x") == ["xy"]
    assert tab("scuttled call -m tags a") == ["add"]
    assert tab("scuttled on de") == ["de/ep", "deployed"]
    assert tab("scuttled emit b") == ["back\\*"]
    assert tab("scuttled on b") == ["back\\\\*"]


def test_no_shell_runs_the_text_of_a_key_that_completes_in_quotes(daemon, tab):
    key = """x/$(touch a) `b` "c" 'd' \\ !e"""
    fill(daemon, key)
    for quote in "\"'":
        (answer,) = tab(f"scuttled get {quote}x")
        line = f"printf %s {quote}{answer}{quote}"
        done = subprocess.run(["bash", "-c", line], capture_output=True, text=True, check=True)
        assert done.stdout == key


def test_many_keys_are_folded_at_the_next_slash(daemon, tab):
    fill(daemon, "svc*", *(f"svc/{number % 2}/{number}" for number in range(40)))
    assert tab("scuttled get s") == ["svc*", "fold\tsvc/"]
    assert tab("scuttled get svc/") == ["fold\tsvc/0/", "fold\tsvc/1/"]
    assert tab("scuttled ls s") == ["svc\\*", "fold\tsvc/"], "a fold is a prefix"
    assert tab("scuttled get svc/1/") == sorted(f"svc/1/{n}" for n in range(1, 40, 2))
    fill(daemon, *(f"worse\x1b/{number}" for number in range(40)))
    assert tab("scuttled get w") == []


def test_zsh_and_fish_get_whole_arguments_with_descriptions(daemon, tab):
    fill(daemon, "a,b:c d")
    for shell in ("zsh", "fish"):
        assert tab("scuttled get 'a,b:c", shell) == ["a,b:c d"]
        assert tab("scuttled wait --key=a", shell) == ["--key=a,b:c d"]
        (found,) = tab("scuttled versi", shell)
        assert found.startswith("version\tShow")


def test_members_are_completed_by_id_if_names_are_not_unique(daemon, tab):
    members = [("self", "web1", "a1"), ("up", "db1", "b1"), ("seen", "db2", "b2")]
    members += [("silent", "db2", "b3"), ("silent", "", "c1")]
    rows = [{"state": s, "name": name, "node": n, "address": f"{n}:1"} for s, name, n in members]
    daemon.answers["members"] = ok(members=rows)
    assert tab("scuttled forget ") == ["b2", "b3", "c1", "db1"]
    assert tab("scuttled forget d") == ["db1"]
    assert tab("scuttled expel b") == ["b1", "b2", "b3"]
    assert tab("scuttled join b") == ["b2:1", "b3:1"], "only members without a link"
    rows = [("", "self"), ("db1", "up"), ("", "up"), ("db2:7960", "down")]
    peers = [{"configured": configured, "state": state} for configured, state in rows]
    daemon.answers["peers"] = ok(peers=peers)
    assert tab("scuttled part d") == ["db1", "db2:7960"], "in the words of the configuration"


def test_keys_are_completed_in_any_script_and_with_an_older_daemon(daemon, tab):
    keys = ["kafka", "soft\xadhyphen", "\u0645\u06cc\u200c\u062e"]
    fill(daemon, *keys, "hidden\u202e")
    assert tab("scuttled get ") == keys
    daemon.answers["tally"] = lambda request: [error(2, "unknown operation 'tally'")]
    assert tab("scuttled get ") == keys


# The deadline may pass while Python frees an object, where it drops and reports the exception.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_completion_ends_in_time_if_the_answer_is_endless(daemon, tab, monkeypatch):
    def endless(request):
        while True:
            yield {"rows": [["key", 1]]}

    monkeypatch.setattr(candidates, "DEADLINE_S", 0.2)
    daemon.answers["tally"] = endless
    assert tab("scuttled get k") == []


def test_selectors_complete_also_after_a_comma(daemon, tab):
    daemon.answers["members"] = ok(members=[{"name": "web1", "labels": ["web", "eu"]}])
    assert tab("scuttled members w") == ["web", "web1"]
    assert tab("scuttled members web,e") == ["web,eu"]
