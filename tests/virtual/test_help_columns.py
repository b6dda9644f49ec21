"""The columns that a help text names are those that its command prints."""

import re

from support.examples import commands

HELP = {path: " ".join((command.help or "").split()) for path, command in commands()}
COLUMNS = re.compile(r"(?:lines of|with -l) ((?:(?:[A-Z][A-Z_0-9]+|`\w+`) ?){2,})")
LINES = {
    "get": "get -l k",
    "ls": "ls -l",
    "watch": "watch --snapshot -n 1",
    "on": "on --all -n 1",
    "model ls": "model ls",
    "services": "services",
    "peers": "peers",
    "members": "members",
    "invite": "invite --list",
    "ping": "ping a -n 1",
    "verify": "verify",
    "status": "status",
    "top": "top -n 1",
    "config paths": "config paths",
    "help": "help",
}


def test_the_help_names_each_column_in_a_pipe(fleet):
    _, daemon = fleet.chain("a", "b")
    for line in ("set k v", "emit deploy v1", "invite"):
        daemon.cli(*line.split())
    with daemon.client() as client:
        client.request("register", name="web", port=80, passed=True)
        printed = {
            path: {row.count("\t") + 1 for row in daemon.text(*line.split()).splitlines()}
            for path, line in LINES.items()
        }
    assert printed == {path: {len(COLUMNS.search(HELP[path])[1].split())} for path in LINES}
