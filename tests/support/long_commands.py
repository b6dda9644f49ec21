"""The commands that go on for as long as their user wants, for tests of the rules for all of them.

`virtual/test_long_commands.py` fails if a declared command is in neither table.
"""

import shlex

# Each needs a daemon with a listener for the order `hold`, whose command does not end.
FOLLOWERS = """
    watch; watch -- true; on; on -- true; on other --orders -- true; render /dev/null {tmp}/out
    logs -f; services -f; top; wait --key missing; run hold v1
"""
# These have no connection to lose, or leave it to the client library.
OTHERS = """
    serve --memory --listen 127.0.0.1:{port} --socket {tmp}/s; demo --keep --keys 1
    register web {port}; register db {port} -- sleep 600; simulate --seeds 100000 --jobs 1; batch
"""
SHORT = """
    status get set del ls history undo members help emit model call export import invite join forget
    expel part peers ping verify restamp leave doctor reload config cert install bench completion
    version
""".split()


def lines(table, **values):
    """Return the words of each command of a table."""
    commands = table.strip().replace("\n", ";").split(";")
    return [[word.format(**values) for word in shlex.split(command)] for command in commands]
