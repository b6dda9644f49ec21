"""A peer whose names are full of commands for terminals, before every command that shows them."""

import json

from support.hostile_peer import EVIL, hostile_peer, unsafe

SHOWN = [
    ["ls", "-l"],
    ["get", "-l", f"k{EVIL}"],
    ["get", f"k{EVIL}"],
    ["get"],
    ["peers"],
    ["members"],
    ["status"],
    ["top", "-n", "1"],
    ["verify", "--timeout", "1s"],
    ["watch", "--snapshot", "-n", "1"],
    ["del", "no\x1b[2Jkey\n\u202e"],
    ["export"],
    ["model", "info"],
]


def test_no_command_sends_a_peers_text_to_a_terminal_as_it_is(daemon):
    with hostile_peer(daemon):
        for command in SHOWN:
            _, screen = daemon.on_terminal(*command, env={"NO_COLOR": "1"})
            assert screen.strip(), command
            assert not unsafe.search(screen), (command, screen)
            if command[0] in ("peers", "members", "ls"):
                assert screen.count("\n") <= 3, f"{command}: a row of its own in {screen!r}"
            _, out, err = daemon.run("-j", *command)
            lines = out.splitlines(keepends=True) or [err]
            assert all(json.loads(line)["v"] == 1 for line in lines if line.startswith("{"))
            assert not unsafe.search("".join(lines)), command


def test_a_pipe_gets_a_value_as_it_is_and_lines_that_can_be_read_back(daemon):
    with hostile_peer(daemon):
        assert daemon.cli("get", f"k{EVIL}").stdout == EVIL.encode()
        lines = daemon.text("export", "--tsv")
        assert (lines.count("\n"), unsafe.search(lines)) == (1, None)
        daemon.cli("-m", "copy", "import", "--tsv", "-", stdin=lines.encode())
        assert daemon.cli("-m", "copy", "get", f"k{EVIL}").stdout == EVIL.encode()
