"""Rules of a daemon start commands that follow its state."""

import os
import shlex

from support.waiting import until

from scuttled.system.children import scuttled_command


def has(path, text):
    return path.exists() and path.read_text() == text


def test_the_daemon_follows_its_rules_and_a_reload_changes_them(fleet, tmp_path):
    (tmp_path / "t.j2").write_text("{{ keys() | length }}")
    config = tmp_path / "scuttled.toml"
    render = f"""
[[render]]
template = "{tmp_path}/t.j2"
dest = "{tmp_path}/out"
"""
    on = f"""
[[on]]
events = ["deployed"]
run = 'cat >> {tmp_path}/events; echo >> {tmp_path}/events'
[[on]]
keys = ["svc/"]
run = 'echo "$SCUTTLED_OP $SCUTTLED_KEY $(cat)" >> {tmp_path}/changes'
"""
    config.write_text(render + on)
    daemon = fleet.daemon("a", args=["--config", str(config)])
    until(lambda: has(tmp_path / "out", "0"), "the first text")
    daemon.cli("set", "svc/web/a", "1")
    until(lambda: has(tmp_path / "out", "1"), "a change")
    places = daemon.data / "on"
    until(lambda: places.exists() and len([*places.glob("[!.]*")]) == 2, "the places to go on from")
    daemon.cli("emit", "deployed", "v1")
    until(lambda: has(tmp_path / "events", "v1\n"), "an event")
    daemon.cli("del", "svc/web/a")
    changes = tmp_path / "changes"
    until(lambda: changes.exists() and "del svc/web/a \n" in changes.read_text(), "a change")

    (tmp_path / "t.j2").write_text("{{ nope }}")
    until(lambda: not daemon.ask("status")["healthy"], "a problem")
    problem = f"render {tmp_path}/out: {tmp_path}/t.j2:1: 'nope' is undefined"
    assert daemon.ask("status")["problems"] == [problem]
    assert f"warning {problem}" in daemon.log()

    daemon.kill9()  # its commands end with it, and later resume at their cursors
    daemon.start()
    daemon.cli("emit", "deployed", "v2")
    until(lambda: has(tmp_path / "events", "v1\nv2\n"), "an event behind a restart")

    config.write_text(on)
    assert daemon.json("reload")[0]["result"] == "applied"
    until(lambda: daemon.ask("status")["healthy"], "a rule that is gone to be no problem")
    assert daemon.stop() == 0


def test_the_command_of_a_rule_uses_its_daemon_and_outlives_it_without_a_repeat(fleet, tmp_path):
    os.mkfifo(gate := tmp_path / "gate")
    script, ran = tmp_path / "deploy", tmp_path / "ran"
    script.write_text(f"""
        [ -z "${{_SCUTTLED_RULE+set}}" ] || exit 9
        version=$(cat); echo $version >> {ran}
        [ $version != slow ] || exec cat {gate} > /dev/null
        {shlex.join(scuttled_command())} get $version
    """)
    config = tmp_path / "scuttled.toml"
    config.write_text(f'[[on]]\nevents = ["deploy"]\nrun = "sh {script}"\n')
    daemon = fleet.daemon("a", args=["--config", str(config)])
    until(lambda: [*daemon.data.glob("on/[!.]*")], "the cursor")
    daemon.cli("emit", "deploy", "missing")
    until(lambda: daemon.ask("status")["problems"], "a problem")
    problem = "on deploy: /bin/sh exited with 1 for event 'deploy'"
    assert daemon.ask("status")["problems"] == [problem]
    daemon.cli("set", "present", "without a newline")
    daemon.cli("emit", "deploy", "present")
    until(lambda: daemon.ask("status")["healthy"], "a run that succeeds")

    daemon.cli("emit", "deploy", "slow")
    with gate.open("w"):  # the command runs until this is closed
        daemon.kill9()
        daemon.start().cli("emit", "deploy", "present")
        until(lambda: "waiting for another process" in daemon.log(), "the wait")
    until(lambda: has(ran, "missing\npresent\nslow\npresent\n"), "the next event")
