"""What holds for all commands: forms of output, options, errors, and waiting for a daemon."""

import json
import re
import shlex
import sys

from scuttled.cli import declaration
from scuttled.version import __version__


def split(text):
    """The words of each command in a text, where semicolons and lines are between them."""
    return [shlex.split(command) for command in re.split("[;\n]", text.strip())]


# Every command that answers, in an order in which each finds what it needs.
COMMANDS = split("""
    set svc/web 10.0.0.9:80; set red '\x1b[31mred\x1b[0m'; get red; get -l svc/web
    get nope --default v; ls; ls -l; ls -l --deleted; ls --depth 1; ls --count
    watch --snapshot -n 2; get; emit deployed v1; on --all -n 1; render /dev/null -
    del red --dry-run; call get svc/web; model ls; model create tags; model info default
    model drop tags --yes; export; import --tsv /dev/null; peers; invite; invite --list
    join 127.0.0.1:1; part 127.0.0.1:1; wait --up; status; top -n 1
    logs --set-level info; reload; config check; config show --origin; config init; config paths
    set svc/db/a 10.0.0.8:5432; services; services db
    help; help config show; completion bash; completion zsh; completion fish; version
    bench set -n 5; bench get -n 5; bench watch -n 5; bench catch-up -n 5 -q; del svc/web
    history; undo svc/web; del svc/web
""")
# Commands with tests of their own: they end a daemon, start some, or need more of them.
ELSEWHERE = {
    *("serve", "leave", "demo", "forget", "members", "verify", "batch", "expel", "restamp"),
    *("install", "doctor", "cert", "ping", "simulate", "register", "run"),
}
SILENT = {
    *("set", "emit", "render", "model create", "model drop", "import", "wait"),
    *("logs", "reload", "config check", "del"),
}
TABLES = {
    "ls": "KEY",
    "ls -l": "KEY VALUE KIND REV NODE AGE",
    "ls --depth 1": "KEY KEYS",
    "model ls": "NAME TYPE KEYS TOMBSTONES SIZE",
    "history": "WHEN KEY CHANGE FROM TO BY",
    "peers": "NODE ADDRESS STATE RTT LAG SEEN VERSION",
    "invite --list": "ID STATE USED EXPIRES USED BY",
    "config show --origin": "KEY VALUE ORIGIN",
    "join 127.0.0.1:1": "ADDRESS JOIN STATE NODE",
    "bench catch-up -n 5 -q": "WHAT COUNT SECONDS PER S P50 MS P95 MS P99 MS MAX MS",
}


def test_every_command_has_a_test():
    missing = declaration.COMMANDS.keys() - {command[0] for command in COMMANDS} - ELSEWHERE
    assert not missing, f"add {sorted(missing)} to COMMANDS, so that all forms of output are tried"


def test_a_pipe_receives_neither_headers_nor_colours_nor_messages(daemon):
    headers = set(" ".join(TABLES.values()).split())
    for command in COMMANDS:
        out = daemon.text(*command, "--color", "always", check=command[0] != "join")
        assert "\x1b" not in out or command == ["get", "red"], command
        assert not headers.intersection(out.partition("\n")[0].split()), command
        is_silent = not SILENT.isdisjoint([command[0], " ".join(command[:2])])
        assert bool(out) != (is_silent and "--dry-run" not in command), command


def test_json_output_is_one_object_per_line_with_a_version(daemon):
    for command in COMMANDS:
        lines = daemon.cli("-j", *command, check=command[0] != "join").stdout.splitlines()
        assert lines, command
        assert all(json.loads(line)["v"] == 1 for line in lines), command


def test_a_terminal_gets_a_table_with_a_header(daemon):
    daemon.cli("set", "svc/web", "10.0.0.8:80" * 20)
    daemon.cli("set", "svc/web", "10.0.0.9:80" * 20)
    daemon.cli("invite")
    for command, header in TABLES.items():
        code, screen = daemon.on_terminal(*command.split())
        assert code == int(command.startswith("join"))
        assert screen.startswith("\x1b[1m"), command
        lines = re.sub(r"\x1b\[\d*m", "", screen).splitlines()
        assert lines[0].split() == header.split()
        assert len(lines) > 1, command
        assert all(len(line) <= 100 for line in lines), command


def test_colour_can_be_turned_off(daemon):
    for option, env, is_coloured in (
        ([], {"NO_COLOR": ""}, True),
        (["--color", "never"], {}, False),
        ([], {"NO_COLOR": "1"}, False),
        ([], {"TERM": "dumb"}, False),
        (["--color", "always"], {"NO_COLOR": "1"}, True),
    ):
        assert ("\x1b" in daemon.on_terminal("ls", *option, env=env)[1]) == is_coloured


def test_top_without_its_extra_says_what_to_install_and_still_writes_lines(daemon, monkeypatch):
    for module in [*sys.modules]:  # other tests may have imported them
        if module.startswith(("textual.", "scuttled.cli.commands.top.app")):
            monkeypatch.delitem(sys.modules, module)
    monkeypatch.setitem(sys.modules, "textual", None)
    code, screen = daemon.on_terminal("top")
    assert (code, "the extra 'tui'" in screen, "pip install" in screen) == (69, True, True)
    code, screen = daemon.on_terminal("top", "-n", "1", env={"TERM": "dumb"})
    assert (code, "a (" in screen, "healthy" in screen, "\x1b" in screen) == (0, True, True, False)


def test_control_sequences_in_values_are_escaped_on_a_terminal(daemon):
    daemon.cli("set", "evil", "-", stdin=b"\x1b]0;owned\x07\ttab\nline\xff")
    assert daemon.on_terminal("get", "evil") == (0, "\\x1b]0;owned\\x07\ttab\nline\\xff\n")


def test_set_and_watch_describe_a_write_on_a_terminal(daemon):
    rev = r"\d+\.[0-9a-f]{16}\.\d+"
    assert re.fullmatch(rf"k = v  \(rev {rev}\)\n", daemon.on_terminal("set", "k", "v")[1])
    shown = daemon.on_terminal("set", "new", "v", "--if-absent")[1]
    assert shown.endswith(", checked on this node only)\n")
    assert daemon.on_terminal("set", "-q", "k", "v") == (0, "")
    _, screen = daemon.on_terminal("watch", "--snapshot", "k", "-n", "1", "--color", "never")
    assert re.fullmatch(r"22:13:\d\d\.\d{3} set k = v  a\n", screen)


def test_global_options_may_come_before_or_after_the_command(daemon):
    for model in ("one", "two"):
        daemon.cli("-m", model, "set", "k", model)
    for args, env, expected in (
        ("-m one get k", {}, "one"),
        ("get k --model=one", {}, "one"),
        ("get -m one k", {}, "one"),
        ("get k", {"SCUTTLED_MODEL": "one"}, "one"),
        ("get k -m two", {"SCUTTLED_MODEL": "one"}, "two"),
        ("-m one get k -m two", {}, "two"),
    ):
        assert daemon.text(*args.split(), env=env) == expected, args
    for args, env in ((["-jm", "one"], {}), (["-m", "one"], {"SCUTTLED_OUTPUT": "json"})):
        assert json.loads(daemon.cli("get", *args, "k", env=env).stdout)["value"] == "one"
    elsewhere = {"SCUTTLED_SOCKET": "/nowhere.sock"}
    daemon.fails(69, "ls", env=elsewhere)
    daemon.cli("ls", "--socket", daemon.socket, env=elsewhere)


def test_quiet_leaves_only_answers_and_errors_and_verbose_names_the_daemon(daemon):
    daemon.cli("set", "a", "v")
    assert daemon.cli("del", "-q", "a").stderr == b""
    assert daemon.fails(1, "del", "-q", "a").startswith("scuttled: ")
    assert daemon.cli("-v", "ls").stderr.decode() == f"scuttled: connected to {daemon.socket}\n"


# By exit code. Their input has no tab.
ERRORS = {
    1: """
        get no-such-key; forget nobody; call no-such-operation; bench converge
        invite --withdraw abcd
    """,
    2: """
        frob; set; set k; get -l; get k --frob; get a*; get k --timeout soon; get k --timeout 0
        --timeout 0 get k; set k v --ttl 0; peers extra; wait; wait --peers many
        ls --limit 0; ls --limit x; ls --depth 1 -l; watch --; watch --once -- /no/such/program
        completion tcsh; join nonsense:xx:1; join ,; help securty; help config shew
        invite --list --uses 2; import --mode no x; export --tsv --all-models
        set k v --wait=some; del k --wait=0; call set k v --wait=-1
    """,
    65: "model create 'a b'; import --tsv -",
    66: "import /no/such/file",
    69: f"--socket /no/such get k; --socket /{'x' * 200} get k",
    73: "export /no/such/directory/file; watch --once --cursor-file /no/such/cursor",
    75: """
        wait --key no-such-key --timeout 10ms; wait --peers 1 --timeout 100ms; watch --for 10ms
    """,
    78: "serve --config /no/such",
}


def test_an_error_is_one_line_with_a_hint_or_one_json_object(daemon):
    for args, code in ((args, code) for code, text in ERRORS.items() for args in split(text)):
        *outcome, words = daemon.run(*args, stdin=b"no tab here\n")
        *json_outcome, line = daemon.run("-j", *args, stdin=b"no tab here\n")
        assert outcome == json_outcome == [code, ""], args
        assert re.fullmatch(r"scuttled: .+\n(hint: .+\n)?", words), args
        error = json.loads(line)
        assert (error["v"], error["code"]) == (1, code)
        hint = f"hint: {error['hint']}\n" if error["hint"] else ""
        hint = hint.replace("scuttled -j ", "scuttled ")  # it may be the command itself, mended
        assert f"scuttled: {error['message']}\n{hint}" == words
    assert daemon.fails(2, "get", "--frob", "-qj").startswith('{"v":1,')
    assert daemon.fails(1, "get", "--", "-j") == "scuttled: no key '-j' in model default\n"
    for group in ([], ["model"]):
        assert "Examples:" in daemon.fails(2, *group), "its help"


def test_a_command_exits_with_75_if_the_daemon_does_not_answer_in_time(daemon):
    daemon.pause()
    for command in (["get", "k"], ["set", "k", "v"], ["status"], ["watch", "--no-reconnect"]):
        said = daemon.fails(75, *command, "--timeout", "200ms")
        words = "scuttled: daemon does not answer: no data in 0.2 s"
        assert re.fullmatch(rf"{words}\nhint: scuttled .*doctor\n", said)
    assert daemon.text("version", "-q", "--timeout", "200ms").startswith("client\t")


def test_wait_up_waits_for_a_daemon_that_has_not_started(fleet):
    a = fleet.daemon("a", start=False)
    waiting = a.begin("wait", "--up")
    a.fails(69, "wait", "--key", "k")
    a.fails(75, "wait", "--up", "--timeout", "30ms")
    a.start()
    assert waiting.wait() == 0
    waiting = a.begin("wait", "--key", "k=v=2")
    a.cli("set", "k", "v=1")
    a.cli("wait", "--key", "k")
    assert waiting.poll() is None
    a.cli("set", "k", "v=2")
    assert waiting.wait() == 0


def test_version_names_the_daemon_if_there_is_one(daemon):
    assert daemon.text("version") == f"client\t{__version__}\ndaemon\t{__version__}\n"
    (row,) = daemon.json("version")
    assert (row["protocol"], row["node"]) == (1, daemon.ask("status")["node"])
    daemon.stop()
    assert daemon.text("version") == f"client\t{__version__}\ndaemon\t\n"
    assert daemon.json("version")[0]["daemon"] is None
