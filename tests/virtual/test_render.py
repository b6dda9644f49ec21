"""`scuttled render` keeps a file up to date, also over restarts of its daemon."""

import signal

import pytest
from support.waiting import until

SERVERS = """\
{% for key, address in items("svc/web/") %}
{{ key | basename }} {{ address }}
{% endfor %}
"""


@pytest.fixture
def home(tmp_path):
    (tmp_path / "etc").mkdir()
    return tmp_path / "etc"


def render(daemon, home, source=SERVERS):
    (home / "t.j2").write_text(source)
    return daemon.tail("render", f"{home}/t.j2", f"{home}/out")


def becomes(path, text):
    until(lambda: path.exists() and path.read_text() == text, f"{path.name} to be {text!r}")


def test_a_file_follows_the_state_and_its_template_over_restarts_of_the_daemon(daemon, home):
    """It is started before its daemon."""
    daemon.stop()
    with render(daemon, home) as tail:
        daemon.start()
        becomes(home / "out", "")
        daemon.cli("set", "svc/web/a", "1")
        becomes(home / "out", "a 1\n")

        (home / "t.j2").write_text(SERVERS + "{{ nope }}")
        daemon.cli("set", "svc/web/a", "2")
        (home / "t.j2").write_text(SERVERS + "# end\n")
        becomes(home / "out", "a 2\n# end\n")

        daemon.kill9()
        daemon.start()
        daemon.cli("set", "svc/web/b", "3")
        becomes(home / "out", "a 2\nb 3\n# end\n")
        assert tail.end(signal.SIGINT) == []
        assert tail.process.returncode == 130
        assert "waiting for it to come back" in tail.said()
    assert sorted(path.name for path in home.iterdir()) == ["out", "t.j2"]


def test_render_waits_for_a_missing_key_and_follows_keys_that_are_read_later(daemon, home):
    daemon.cli("model", "create", "tags", "--type", "set")
    source = '{% if get("on") == "2" %}{{ get(model="tags") | join(" ") }}{% endif %}.'
    with render(daemon, home, source) as tail:
        until(lambda: "t.j2:1: no key 'on' in model default" in tail.said(), "the complaint")
        assert not (home / "out").exists()
        daemon.cli("set", "on", "1")
        becomes(home / "out", ".")
        daemon.cli("set", "on", "2")
        becomes(home / "out", ".")
        daemon.cli("-m", "tags", "call", "add", "red")
        becomes(home / "out", "red.")


def test_a_daemon_that_returns_without_data_does_not_empty_the_file(fleet, home):
    """The file is written once the daemon has received the state from its peer."""
    a = fleet.daemon("a")
    b = fleet.daemon("b", peers=["a"], args=["--memory"])
    a.cli("set", "svc/web/a", "1")
    b.wait("--key", "svc/web/a")
    with render(b, home) as tail:
        becomes(home / "out", "a 1\n")
        b.kill9()
        for way in fleet.ways(a, b):
            way.delay_s = 1
        b.start()
        b.wait("--peers", "1", "--synced")
        a.cli("set", "svc/web/a", "2")
        becomes(home / "out", "a 2\n")
        tail.end(signal.SIGTERM)
        assert tail.said().count("out written") == 2


def test_a_file_that_was_removed_is_written_again(daemon, home):
    daemon.cli("set", "svc/web/a", "1")
    with render(daemon, home) as tail:
        becomes(home / "out", "a 1\n")
        (home / "out").unlink()
        becomes(home / "out", "a 1\n")
        assert "was removed" in tail.said()


def test_render_notices_an_empty_model_that_is_created_later(daemon, home):
    with render(daemon, home, '{{ keys(model="later") }}') as tail:
        until(lambda: "later" in tail.said(), "the complaint")
        daemon.cli("model", "create", "later")
        becomes(home / "out", "[]")
