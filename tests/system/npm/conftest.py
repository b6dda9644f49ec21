"""The real npm packages: installed once, and run in node by peer.js, which tests control."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.commands import Tail
from support.waiting import until

PACKAGES = ("scuttlebutt@5.6.15", "scuttlebucket", "r-value", "expiry-model", "r-array", "crdt")
INSTALL_S = 180
SCRIPT = Path(__file__).with_name("peer.js")


def _give_up(words):
    if os.environ.get("CI"):
        pytest.fail(words)
    pytest.skip(words)


@pytest.fixture(scope="session")
def npm_modules(tmp_path_factory):
    """Where node finds the packages. Without node or npm a failure in CI, a skip elsewhere."""
    for tool in ("node", "npm"):
        if shutil.which(tool) is None:
            _give_up(f"{tool} is not installed: the npm packages can't be tried")
    home = tmp_path_factory.mktemp("npm")
    # crdt names it-is among what it needs, and never requires it; it-is needs what is gone.
    stub = home / "it-is"
    stub.mkdir()
    (stub / "package.json").write_text(json.dumps({"name": "it-is", "version": "1.0.3"}))
    (stub / "index.js").write_text("")
    package = {"private": True, "dependencies": {"it-is": "file:./it-is"}}
    (home / "package.json").write_text(json.dumps(package))
    command = ["npm", "install", "--no-audit", "--no-fund", "--no-package-lock", *PACKAGES]
    try:
        done = subprocess.run(
            command, cwd=home, capture_output=True, timeout=INSTALL_S, check=False
        )
    except subprocess.TimeoutExpired:
        _give_up(f"npm install took more than {INSTALL_S} s")
    if done.returncode:
        _give_up(f"npm install failed: {done.stderr.decode(errors='replace')[-500:]}")
    return home / "node_modules"


class Peer(Tail):
    """A node process with one replica. It answers each line with one line."""

    def __init__(self, modules, *args, script=SCRIPT):
        command = ["node", str(script), *args]
        environ = {**os.environ, "NODE_PATH": str(modules)}
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        super().__init__(subprocess.Popen(command, env=environ, **pipes))
        assert self.line(), "node did not start"

    def __call__(self, *call):
        """Call an operation of peer.js, and return its result."""
        self.process.stdin.write(json.dumps(call).encode() + b"\n")
        self.process.stdin.flush()
        return json.loads(self.line())["answer"]

    def kill(self):
        self.__exit__()

    def becomes(self, expected, *question):
        """Ask until the answer is the expected one."""
        ask = question or ("state",)
        until(lambda: self(*ask) == expected, f"{ask} to be {expected!r:.200}")


@pytest.fixture
def npm(npm_modules):
    """`npm("model", "id", "connect:7000")`: a process, ended with the test."""
    with ExitStack() as stack:
        yield lambda *args, **how: stack.enter_context(Peer(npm_modules, *args, **how))
