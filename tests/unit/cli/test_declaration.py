"""Command lines of the usual form do without click what they do with it."""

import shutil
from unittest import mock

import click
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support.scripted_daemon import MS, error, ok, rev

from scuttled.cli import declaration
from scuttled.cli.cli import cli
from scuttled.cli.declaration import command, option, run_usual_form
from scuttled.cli.settings import Settings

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


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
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
        assert run_usual_form(line.split(), Settings({})) == 0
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
