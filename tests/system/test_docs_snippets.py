"""The snippets of the documentation are run, as its reader would run them.

Commands without programs beside them are in tests/virtual/test_examples.py.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from support.commands import Tail
from support.examples import DOCS, examples_of, fenced
from support.programs import require, run_program
from support.waiting import PATIENCE_S

from scuttled import Map, StateDirectory

README = Path(__file__).parents[2] / "README.md"


# Snippets whose page shows no output. Each has another test; unit/library/test_model_file.py runs
# the one of the data type.
OTHERS = {"README.md 0", "words.py", "hub.py", "shop.py", "blocking.py", "with_asyncio.py"}


def snippets():
    """By name (of the file that the first line names, or page and number): the code, and what it
    prints, if the page says so.
    """
    found = {}
    for page in [*sorted(DOCS.rglob("*.md")), README]:
        text = page.read_text("utf-8")
        blocks = re.finditer(r"```python\n((?s:.*?))```\n(?:\nprints\n\n((?:    .*\n)+))?", text)
        for number, block in enumerate(blocks):
            named = re.match(r"# (\w+\.py)\b", block[1])
            printed = re.sub("(?m)^    ", "", block[2] or "")
            found[named[1] if named else f"{page.name} {number}"] = block[1], printed
    return found


SNIPPETS = snippets()


def test_every_snippet_is_run_by_a_test_and_none_is_hidden():
    assert {name for name, (_, printed) in SNIPPETS.items() if not printed} == OTHERS
    for page in DOCS.rglob("*.md"):
        text = re.sub(r"```python\n.*?```", "", page.read_text("utf-8"), flags=re.DOTALL)
        assert not re.search(r"(?m)^ *(import|from) \w+( import .*)?$", text), page.name


def test_the_page_shows_the_output_of_its_simulated_run():
    """Byte for byte: so each change of what nodes send each other changes the page."""
    page = (DOCS / "internals/simulation.md").read_text("utf-8")
    block = re.search(r"(?m)^    \$ (scuttled simulate .*)\n((?:    .*\n)+)", page)
    assert block is not None
    header, *shown = re.sub("(?m)^    ", "", block[2]).splitlines()
    assert header.split() == ["KIND", "TIMES", "FAULT", "WHAT"]
    command = [sys.executable, "-m", *shlex.split(block[1])]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=True)
    said = done.stdout.decode().splitlines()
    assert [re.split(r"\t+", line) for line in said] == [re.split(" {2,}", line) for line in shown]


def test_the_example_imports_the_packages_of_this_machine(shared):
    """And are found as the page says."""
    if shutil.which("dpkg-query") is None:
        pytest.skip("dpkg-query is missing")
    found, _ = examples_of(DOCS / "reference/backup.md")
    [command] = [each.command for each in found if each.command.startswith("dpkg-query ")]
    subprocess.run(["bash", "-ec", command], env=shared.env, check=True, capture_output=True)
    (package,) = shared.json("-m", "packages", "ls", "-l", "*/dpkg")
    assert package["key"] == f"{socket.gethostname()}/dpkg"


POLKIT = """
const polkit = { Result: { YES: "yes" }, addRule (rule) { this.rule = rule } }
%s
const reload = {
  id: "org.freedesktop.systemd1.manage-units", unit: "haproxy.service", verb: "reload",
  user: "scuttled"
}
for (const other of [{}, { verb: "stop" }, { unit: "ssh.service" }, { user: "ada" }, { id: "x" }]) {
  const asked = { ...reload, ...other }
  console.log(polkit.rule({ id: asked.id, lookup: name => asked[name] }, asked))
}
"""


def test_the_polkit_rule_allows_one_user_one_action():
    require("node")
    script = POLKIT % fenced(DOCS / "reference/render.md", "polkit.addRule")
    assert run_program("node", "-e", script) == (0, "yes\n" + "undefined\n" * 4, "")


@pytest.mark.long
@pytest.mark.parametrize("experiment", ["fig2", "flow"])
def test_the_tables_of_the_paper_page_are_those_of_its_runs(tmp_path, experiment):
    """A cell of a table is `400: 359`, the paper's value and ours, or ours alone."""
    page = (DOCS / "internals/paper.md").read_text("utf-8")
    typed = re.search(rf"(?m)^    \$ (scuttled simulate --paper {experiment} .*)$", page)
    assert typed is not None
    command = [sys.executable, "-m", *shlex.split(typed[1])]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert (tmp_path / command[-1]).exists()
    found = {}
    for line in done.stdout.splitlines():
        point, _, order, nodes, read_off, here, *_ = line.split("\t")
        digits = f"{float(here):.0f}" if float(here) >= 100 else f"{float(here):.3g}"
        found[point, order, nodes] = f"{read_off}: {digits}" if read_off else digits
    shown = {}
    for header, body in re.findall(r"(?m)^(\| \|.*ours \|)\n\|[-|]+\n((?:\|.*\n)+)", page):
        if (experiment == "flow") != ("nodes" in header):
            continue
        for row in body.splitlines():
            name, *cells = (cell.strip() for cell in row.split("|")[1:-1])
            nodes = cells[0] if experiment == "flow" else "128"
            point = re.sub(r" \(/?s\)$", "", name).replace("stale keys", "stale")
            orders = [order.strip() for order in header.split("|")[2:-1]]
            cells = dict(zip(orders, cells, strict=True))
            cells.pop("nodes", None)
            shown |= {(point, order, nodes): cell for order, cell in cells.items()}
    assert shown
    assert {key: found[key] for key in shown} == shown


def test_the_snippets_print_what_their_pages_say(tmp_path, shared):
    """What runs with asyncio runs with trio, too."""
    runs = {name: snippet for name, snippet in SNIPPETS.items() if snippet[1]}
    code, printed = SNIPPETS["jobs.py"]
    code = code.replace("asyncio.run(main())", "trio.run(main)").replace("asyncio\n", "trio\n")
    runs["jobs.py with trio"] = code, printed
    runs["README.md"] = SNIPPETS["README.md 0"][0], "switched off\n"
    environ = {**os.environ, "SCUTTLED_SOCKET": shared.socket}
    for name, (code, printed) in runs.items():
        home = tmp_path / name
        home.mkdir()
        assert run_program(sys.executable, "-c", code, cwd=home, env=environ) == (0, printed, "")


class Program(Tail):
    def __init__(self, home, name, *args):
        (home / name).write_text(SNIPPETS[name][0])
        command = [sys.executable, "-u", name, *map(str, args)]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        super().__init__(subprocess.Popen(command, cwd=home, **pipes))

    def until(self, pattern):
        """The next line that matches."""
        seen = []
        while not seen or not re.fullmatch(pattern, seen[-1]):
            seen.append(self.line())
            assert seen[-1], f"no line {pattern!r} among {seen}"
        return seen[-1]

    def stop(self, number=signal.SIGTERM):
        self.end(number)
        return self.process.returncode


@pytest.fixture
def start(tmp_path):
    """Starts a snippet under its name; what still runs at the end is killed."""
    with ExitStack() as stack:
        yield lambda name, *args: stack.enter_context(Program(tmp_path, name, *args))


def hub(start, port=0):
    program = start("hub.py", port)
    return program, int(program.until(r"port \d+").split()[1])


def test_hub_and_shop_reconnect_and_keep_their_state_over_restarts(tmp_path, start):
    first, port = hub(start)
    apples = start("shop.py", port, "apples", 3)
    first.until("apples = 3")
    assert first.stop() == 0
    apples.until("disconnected: .*")
    pears = start("shop.py", port, "pears", 5)
    pears.until("not connected: .*")
    second, _ = hub(start, port)
    second.until("pears = 5")
    apples.until("pears = 5")
    pears.until("apples = 3")
    assert pears.stop(signal.SIGKILL) == -signal.SIGKILL
    assert [apples.stop(signal.SIGINT), second.stop()] == [0, 0]
    for name, renewed in (("hub", False), ("shop-apples", False), ("shop-pears", True)):
        with StateDirectory(tmp_path / f"{name}-state") as state:
            assert bool(state.renewed) == renewed
            if not renewed:
                assert state.open(Map, "stock") == {"apples": "3", "pears": "5"}


def test_a_program_that_blocks_and_one_with_asyncio_reach_the_hub(start):
    """A stranger does not end it."""
    program, port = hub(start)
    with socket.create_connection(("127.0.0.1", port)) as stranger:
        stranger.sendall(b"GET / HTTP/1.1\r\n\r\n")
        program.until("refused: .*HTTP.*")
    blocking = start("blocking.py", port)
    guest = start("with_asyncio.py", port)
    assert blocking.until(".*") == "7"
    program.until("figs = 7|dates = 2")
    program.until("figs = 7|dates = 2")
    assert guest.until(".*") == "figs 7"
    program.until("kiwis = 4")
    assert [blocking.process.wait(PATIENCE_S), guest.process.wait(PATIENCE_S)] == [0, 0]


USER = """
from scuttled import (GONE, Clock, Counter, Log, Map, Replicated, Scuttlebutt, StateDirectory,
    Update, UpdateEvent, load, new_author, replicate, save, operation)
import trio

stock = Map("stock", new_author())
plain: dict[str, object] = dict(stock)

def show(event: UpdateEvent) -> None:
    print(event.key, event.value is GONE, event.source == stock.id)

stock.on("update", show)

async def main(stream: trio.SocketStream) -> bool:
    result: Replicated = await replicate([stock, Log("log", stock.author)], stream, tail=False)
    return result.synced

class Longest(Scuttlebutt):
    data_type = "longest"
    def history(self, clock: Clock) -> list[Update]:
        return []
    def apply_update(self, update: Update) -> bool:
        return True
    @operation
    def say(self, word: str) -> bool:
        return bool(self.local_update(word))

with StateDirectory("state") as state:
    hits: Counter = state.open(Counter, "hits")
    hits.add(1)
save(stock, "file")
news: int = load(stock, "file")
"""


def test_a_users_program_passes_strict_type_checks(tmp_path):
    (tmp_path / "user.py").write_text(USER)
    for name in (name for name in SNIPPETS if name.endswith(".py")):
        (tmp_path / name).write_text(SNIPPETS[name][0])
    files = sorted(path.name for path in tmp_path.glob("*.py"))
    command = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", os.devnull, *files]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.stdout == f"Success: no issues found in {len(files)} source files\n"
