"""`scuttled top`: its screen over real daemons, its line in a pipe, and its end."""

import json
import os
import signal
import termios

from support.hostile_peer import EVIL, hostile_peer, unsafe
from support.live_view import look
from support.waiting import PATIENCE_S

from scuttled.cli.commands.top.lists import NAMES_MAX


def test_the_screen_outlives_its_daemon_and_shows_peers_that_died_first(fleet):
    b = fleet.daemon("b")
    a = fleet.daemon("a", peers=["b"])

    async def scene(view):
        text = await view.shows("2 of 2 machines up", "healthy", "b     up")
        assert text.index("a     self") < text.index("b     up")
        b.kill9()
        text = await view.shows("degraded", "is down", "b     silent")
        rows = text.partition("NAME")[2]
        assert rows.index("\nb ") < rows.index("\na ")
        assert "why: " not in rows, "the header has the reason"
        b.start()
        await view.shows("2 of 2 machines up", "healthy", "b     up")
        await view.press("5")
        await view.shows("info   ", "link to b is up")
        await view.press("4")
        await view.shows("live")
        a.cli("set", "color", "green")
        await view.shows("color  green", "healthy")
        a.kill9()
        await view.shows("no answer for", "not reachable", "color  green")
        a.start()
        a.cli("set", "color", "blue")
        assert "color  green" in await view.shows("color  blue")

    # The header needs room for a third problem, which appears 5 s after the start of `a`.
    look(a.socket, scene, size=(200, 40))


def test_keys_are_found_by_folders_with_their_values(daemon):
    daemon.cli("set", "svc/web/port", "80")
    daemon.cli("set", "svc/[red]", '{"a":1}', "--json-value")
    daemon.cli("set", "svc/logo", "--file", "-", stdin=b"\x89PNG")
    daemon.cli("set", "lease", "mine", "--ttl", "1h")

    async def scene(view):
        await view.press("2")
        await view.shows("default  map")
        await view.press("enter")
        await view.shows("lease  mine", "59m", "svc/   3 keys")
        await view.press("down", "enter")
        await view.shows('[red]  {"a":1}', "logo   89 50 4e 47", "web/   1 key")
        await view.press("slash", *"port")
        text = await view.shows("default svc/  /port", "web/  1 key")
        assert "logo" not in text
        await view.press("enter", "escape")
        await view.shows("logo")
        await view.press("enter")
        await view.shows("value    {", '"a": 1', "expires  never")
        await view.press("escape", "backspace")
        await view.shows("lease  mine")
        await view.press("enter")  # the cursor is where it was left
        await view.shows("logo")

    look(daemon.socket, scene)


def test_the_layout_follows_the_size_and_long_lists_are_searched(daemon):
    async def scene(view):
        await view.press("2")
        await view.shows("default")
        assert "OP " not in view.text()
        await view.resize(120, 40)
        await view.shows("OP ", "live")
        daemon.cli("-m", "later", "set", "k", "v")
        await view.shows("later    map")
        await view.resize(9, 3)
        await view.resize(80, 24)
        await view.shows("later    map")
        daemon.set_many({f"key-{number:06}": "v" for number in range(NAMES_MAX + 2000)})
        await view.press("3")
        await view.shows("key-000000  v", f"1 of {NAMES_MAX:,} and more")
        await view.press("slash", *f"{NAMES_MAX + 1999}", "enter")
        await view.shows(f"key-00{NAMES_MAX + 1999}  v", "1 of 1")

    look(daemon.socket, scene)


def test_the_terminal_is_restored_however_it_ends(shared):
    """None: the terminal is closed."""
    for end, code in ((b"q", 0), (b"\x03", 130), (signal.SIGTERM, 143), (None, 129)):
        leader, follower = os.openpty()
        termios.tcsetwinsize(follower, (24, 80))
        before = termios.tcgetattr(follower)
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), follower)
        process = shared.begin("top", env={"TERM": "xterm-256color"}, **streams)
        read_until(leader, b"quit")  # the last words of the screen
        if end is not None:
            os.write(leader, end) if isinstance(end, bytes) else process.send_signal(end)
            read_until(leader, b"\x1b[?1049l")  # the screen of before
            assert process.wait(PATIENCE_S) == code
            assert termios.tcgetattr(follower) == before
        os.close(follower)
        os.close(leader)
        assert process.wait(PATIENCE_S) == code


def read_until(terminal, words):
    screen = b""
    while words not in screen:
        screen += os.read(terminal, 1 << 16)


def test_a_pipe_gets_a_line_for_each_interval_also_after_a_restart(fleet):
    a = fleet.daemon("a")
    with a.tail("top", "-j", "--interval", "100ms") as tail:
        assert json.loads(tail.line())["healthy"]
        a.kill9()
        a.start()
        a.cli("set", "k", "v")
        while json.loads(tail.line())["keys"] != 1:
            pass
        tail.end(signal.SIGINT)
        assert tail.process.returncode == 130
        said = tail.said()
    assert said.count("\n") in (1, 3)  # it may have been back before it was missed
    columns = a.text("top", "-n", "1").rstrip("\n").split("\t")
    assert columns[1:8] == ["a", a.ask("status")["node"], "true", "0", "0", "1", "1"]


def test_a_peers_text_is_escaped_in_each_list(shared):
    """The peer is named by commands for terminals."""
    screens = []

    async def scene(view):
        for number, words in enumerate(("owned", "default", "k\\x1b[2J", "live"), 1):
            await view.press(str(number))
            screens.append(await view.shows(words))
        shared.cli("set", f"new{EVIL}", EVIL)
        screens.append(await view.shows("new\\x1b[2J"))
        await view.press("enter")
        screens.append(await view.shows("expires", "owned"))

    with hostile_peer(shared):
        look(shared.socket, scene, size=(200, 40))
    for screen in screens:
        assert not unsafe.search(screen), screen
