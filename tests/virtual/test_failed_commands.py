"""A command of `on` or `watch` that fails reaches the log and the status of its daemon."""

import os

import pytest
from support.waiting import until

from scuttled.daemon.control.requests import OPERATIONS
from scuttled.daemon.rule_runner import REPORTS_SHOWN_MAX
from scuttled.util.variables import RULE_VARIABLE

EXIT_WITH_VALUE = ("--", "/bin/sh", "-c", 'read code; exit "$code"')


def problems(daemon):
    return daemon.ask("status")["problems"]


@pytest.mark.parametrize(
    ("listen", "write", "op"), [("on", "emit", "event"), ("watch", "set", "set")]
)
def test_a_failure_is_a_problem_until_a_run_succeeds_or_the_listener_ends(
    fleet, daemon, listen, write, op
):
    problem = f"{listen} deploy (pid {os.getpid()}): /bin/sh exited with 37 for {op} 'deploy'"
    with daemon.tail(listen, "deploy", *EXIT_WITH_VALUE) as listener:
        fleet.time.sleep(1)
        daemon.cli(write, "deploy", "37")
        until(lambda: problems(daemon) == [problem], "the problem")
        daemon.cli(write, "deploy", "0")
        until(lambda: not problems(daemon), "a success to end it")
        daemon.cli(write, "deploy", "37")
        until(lambda: listener.said().count("exited with 37") == 2, "the second failure")
        assert daemon.ask("status")["headline"] == problem
    until(lambda: not problems(daemon), "the end of the listener to end it")
    assert daemon.log().count(f"warning {problem}") == 2


def test_a_failure_after_a_restart_of_the_daemon_is_reported(daemon):
    with daemon.tail("on", "--all", *EXIT_WITH_VALUE):
        for code in "12":
            daemon.restart().cli("emit", "deploy", code)
            until(lambda c=code: f"exited with {c}" in str(problems(daemon)), "the problem")


def test_a_rule_reports_under_its_name_and_only_once(daemon):
    daemon.cli("emit", "deploy")
    listen = ["on", "-j", "--all", "--once", "--", "/bin/sh", "-c", "exit 3"]
    assert daemon.fails(3, *listen, env={RULE_VARIABLE: "on deploy"}) == ""
    assert "warning on deploy: /bin/sh exited with 3 for event 'deploy'" in daemon.log()


def test_a_listener_goes_on_with_a_daemon_that_takes_no_reports(daemon, monkeypatch):
    monkeypatch.delitem(OPERATIONS, "report_run")
    daemon.cli("emit", "deploy", "1")
    daemon.cli("emit", "deploy", "2")
    assert daemon.run("on", "--all", "-n", "2", *EXIT_WITH_VALUE)[2].splitlines() == [
        f"scuttled: /bin/sh exited with {code} for event 'deploy'" for code in (1, 2)
    ]


def test_reports_stay_text_and_are_limited(daemon):
    clients = [daemon.client() for _ in range(REPORTS_SHOWN_MAX + 1)]
    long = "\x1b[2J\n" + "😀" * 1000
    for client in clients:
        client.request("report_run", name=long, message=long, hint=long)
    status = daemon.ask("status")
    assert status["headline"].startswith(r"\x1b[2J\x0a😀")
    assert [len(words) for words in status["problems"]] == [702] * REPORTS_SHOWN_MAX
    for client in clients:
        client.close()
