"""Command lines of the usual form do without click what they do with it."""

import json
import shutil
from contextlib import suppress
from itertools import chain
from unittest import mock

import click
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st
from support.scripted_daemon import MS, error, ok, rev

from scuttled.cli import declaration
from scuttled.cli.cli import cli, click_command, invoke
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import command, option, run_usual_form
from scuttled.errors import UsageError

COMMANDS = "get set del ls watch emit on call".split()
DESCRIPTIONS = "svc/web svc/ none 5 2s all - -5 -- -jq --js --default=5".split()
CHANGE = ["set", "default", "svc/web", "text", b"up", rev(1), "web1", "c.1:default=1", MS]


def options_of(name):
    command = cli.get_command(click.Context(cli), name)
    params = command.get_params(click.Context(command))
    return [name for param in params if isinstance(param, click.Option) for name in param.opts]


LINES = st.sampled_from(COMMANDS).flatmap(
    lambda name: st.tuples(
        st.sampled_from([(), ("-m", "default"), ("-jq",), ("-j", "-m", "default"), ("-l",)]),
        st.just(name),
        st.lists(st.sampled_from(["svc/web", "none"]), max_size=2),
        st.lists(st.sampled_from(["", *DESCRIPTIONS, *options_of(name)]), max_size=4),
    )
)


@pytest.fixture
def outcome(daemon, scuttled, monkeypatch, tmp_path):
    """Return what a command line does: its output, exit code, and requests."""

    def follow(request):
        return [{"rows": [CHANGE]}, {"end": {}}]

    daemon.answers |= {"watch": follow, "on": follow}
    daemon.answers |= {"emit": ok(entry="e1"), "call": ok(result=["svc/web", 5])}
    daemon.answers["verify"] = lambda request: [error(75, "no peer answers")]

    def run(*words):
        shutil.rmtree(tmp_path / "work", ignore_errors=True)  # some options write files
        (tmp_path / "work").mkdir()
        monkeypatch.chdir(tmp_path / "work")
        daemon.clear()
        daemon.requests.clear()
        daemon.put("svc/web", b"10.0.0.1:80")
        done = scuttled(*words)
        # `watch` also asks whether the key exists, but does not wait long for the answer.
        is_watch = "watch" in words
        return done, [each for each in daemon.requests if each["op"] == "watch" or not is_watch]

    return run


@settings(
    max_examples=max(settings().max_examples, 100),
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(line=LINES)
def test_both_ways_send_and_print_the_same(outcome, line):
    before, name, arguments, more = line
    words = (*before, name, *arguments, *more)
    usual = outcome(*words)
    with mock.patch.object(declaration, "run_usual_form", return_value=None):
        assert outcome(*words) == usual


@pytest.mark.parametrize(
    "line",
    [
        *("peers", "members -j", "forget db1", "expel db1 -q", "part db1 db2", "leave", "reload"),
        *("status --check", "version", "join db1 --save --timeout 1s", "ping db1 -n 2 -i 0"),
        *("invite --uses 3 --for 1d", "logs -n 3 --level info", "completion bash", "top -n 1"),
        *("model ls", "model create tags --type set --ttl 1h", "model info", "model drop a --yes"),
        *("config paths", "config check none", "config init none", "config show --origin"),
        *("export none --tsv --prefix svc/", "import none --mode missing", "cert show none"),
        *("serve none", "verify --repair", "render none out --once --mode 600"),
    ],
)
def test_other_commands_do_the_same_without_click(outcome, line):
    with mock.patch("scuttled.cli.cli.invoke", side_effect=AssertionError):
        usual = outcome(*line.split())
    with mock.patch.object(declaration, "run_usual_form", return_value=None):
        assert outcome(*line.split()) == usual


@pytest.fixture
def parse(monkeypatch):
    """Return what a parser passes to a command; None if it does not run one."""
    calls = []

    def record(self, run_settings, /, **values):
        given = {name: values.get(name) or p.default or None for name, p in self.parameters.items()}
        shared = {name: getattr(run_settings, name) for name in declaration.GLOBALS}
        calls.append((self.name, given, shared))

    def run(words, *, usual):
        with suppress(UsageError):
            if usual:
                run_usual_form(words, Invocation({}))
            else:
                invoke(cli, list(words), Invocation({}))
        return calls.pop() if calls else None

    monkeypatch.setattr(declaration.Command, "run", record)
    click_command.cache_clear()  # its commands hold that method
    yield run
    click_command.cache_clear()


@st.composite
def lines_of_any_command(draw):
    for name in declaration.COMMANDS:
        declaration.find(name)
    name = draw(st.sampled_from(sorted(filter(None, declaration.DECLARED))))
    parameters = [*declaration.DECLARED[name].parameters.values(), *declaration.GLOBALS.values()]
    value = st.sampled_from(["5", "5", "2s", "a", "a b", "600", "never", "set", "-", "-5", "-j"])
    words = draw(st.sampled_from([name.split(), name.split(), [name], [f"{name} "]]))
    words = [*draw(st.sampled_from([[], ["-j"], ["-m", "a"]])), *words]
    pieces = [[draw(value)] for parameter in parameters if parameter.is_required]
    for parameter in draw(st.lists(st.sampled_from(parameters), max_size=4)):
        flag = [draw(st.sampled_from(parameter.flags))] if parameter.flags else []
        pieces.append(flag if parameter.is_flag else [*flag, draw(value)])
    return [*words, *chain.from_iterable(draw(st.permutations(pieces)))]


@settings(
    max_examples=max(settings().max_examples, 500),
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(words=lines_of_any_command())
@example(words=["model ls"])
@example(words=["-j", "model create", "tags", "--type", "set"])
def test_click_reads_every_line_of_the_usual_form_alike(parse, words):
    if (usual := parse(words, usual=True)) is not None:
        assert parse(words, usual=False) == usual


def test_a_command_and_its_subcommand_may_be_one_word(daemon, scuttled):
    assert scuttled("model ls").code == 0
    assert scuttled("model ls", "--color=never") == scuttled("model", "ls")
    assert scuttled("model nope").code == 2


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("watch --count 1", "watch -n 1"),
        ("-m x on a --count=2 -- true", "-m x on a -n 2 -- true"),
        ("logs --lines 5", "logs -n 5"),
        ("ls --max 5", "ls --limit 5"),
    ],
)
def test_another_name_for_a_count_suggests_the_option(scuttled, typed, meant):
    [error] = map(json.loads, scuttled("-j", *typed.split()).err.splitlines())
    assert (error["code"], error["hint"]) == (2, f"scuttled -j {meant}")


def test_only_command_lines_that_are_not_certain_are_left_to_click(daemon, scuttled):
    usual = (
        *("get svc/web -j --default none", "-m notes -j get svc/web"),
        *("set svc/web", "set -m notes svc/web -", "set svc/web up --ttl 30s"),
        *("del svc/web svc/db --yes", "ls --count svc/", "ls --limit 5"),
        "-j model create tags --type set",
    )
    uncertain = (
        *("get --help", "get -- svc/web", "get -jl svc/web", "set", "set svc/web up --ttl 30"),
        *("ls --limit 0", "ls --limit", "ls --cou"),
        *("model", "model create", "completion tcsh", "status -v"),
    )
    with mock.patch("scuttled.cli.cli.invoke", return_value=99):
        left = [line for line in (*usual, *uncertain) if scuttled(*line.split()).code == 99]
    assert left == [*uncertain]


def test_a_group_is_a_function_without_parameters_and_a_command_may_have_more_options(monkeypatch):
    monkeypatch.setattr(declaration, "DECLARED", {})
    calls = []

    @command("tool")
    def tool():
        pass

    @command("tool now")
    def now(settings):
        calls.append("now")

    @command("tool run", options={"at": option("--at T")})
    def run(settings, **options):
        calls.append(options)

    for line in ("tool now", "tool run --at 5"):
        assert run_usual_form(line.split(), Invocation({})) == 0
    assert calls == ["now", {"at": "5"}]


def test_the_usage_shows_parameters_as_they_are_declared(scuttled):
    for name, arguments in (
        ("get", " [KEY]"),
        ("set", " KEY [VALUE]"),
        ("del", " KEY..."),
        ("serve", ""),  # it takes words only for an invitation with line breaks
    ):
        usage = f"Usage: scuttled {name} [OPTIONS]{arguments}\n"
        assert scuttled(name, "--help").out.decode().startswith(usage)
    assert b"\n  --peers A,B  " in scuttled("serve", "--help").out


@pytest.mark.parametrize(
    "line", ["get --js --js", "get k --js --default", "ls --max x", "watch --onc --for x"]
)
def test_a_correction_is_no_hint_if_another_fault_remains(scuttled, line):
    assert f"scuttled {line.split()[0]} --help" in scuttled(*line.split()).err


def test_an_unknown_option_gets_no_hint_that_deletes_other_keys(scuttled):
    assert "scuttled del --help" in scuttled("del", "k", "--preview").err
