"""The examples in the help of each command, and those of the manual, with what they print.

Those in the help that need a shell are in tests/system.
"""

import re
import shlex
import signal
from pathlib import Path
from unittest import mock

import pytest
from support.examples import DOCS, GUIDE, examples, examples_of, is_typed_by_hand, shows, typed
from support.volumes import fail_writes
from support.waiting import until

from scuttled.core.models.registry import MODELS

# Examples that end the daemon, start others, dial a host, or need files made by a shell.
ELSEWHERE = ("serve", "demo", "leave", "join", "part", "doctor", "render", "cert", "install")
ELSEWHERE += ("bench", "simulate", "completion", "register")


def commands_of(line):
    """The commands of `scuttled a && scuttled b || echo no`; None if it takes a shell."""
    line = re.sub(r" \|\| echo .*|  +#.*", "", line)
    if re.search(r"[|<>~$`]", line):
        return None
    return [shlex.split(part)[1:] for part in line.split(" && ")]


def test_the_examples_of_every_help_work(fleet, tmp_path, monkeypatch):
    """They take a daemon with two peers for granted, and a spreadsheet."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sheet.csv").write_text("key,value\nscrews,40\n")
    daemon, *_ = fleet.mesh("one", "two", "three")
    for lines in examples().values():
        for line in lines:
            for args in commands_of(line) or ():
                if args[0] in ELSEWHERE:
                    continue
                if re.match(r"(watch|on|top$|logs .*-f)", " ".join(args)):
                    tail = daemon.tail(*args)
                    fleet.time.sleep(1)
                    tail.process.send_signal(signal.SIGTERM)
                    assert tail.process.wait() in (0, 143), (line, tail.said())
                    continue
                done = daemon.cli(*args, check=False)
                allowed = (0, 1) if "|| echo" in line else (0,)
                assert done.returncode in allowed, (line, done.stderr)


README = Path(__file__).parents[2] / "README.md"
PAGES = ("6-running", "commands", "data-types", "http", "library", "machines", "npm", "operations")
PAGES += ("history", "paper", "security", "troubleshooting")

COLUMNS = 76  # of the terminal: on a page, what it shows is indented by 4

# Commands of other programs, those that look at the real machine, and one that takes 20 s. `Reader`
# does what `rm` and `systemctl` do to a daemon.
OTHER_PROGRAMS = re.compile(
    r"systemd-.*|systemctl (re)?enable .*|(/\S+|\.venv)/bin/pip .*|python3? .*|ln -s .*"
    r"|dpkg-query .*|curl .*|pip .*|dig .*|ssh-keygen .*"
    r"|scuttled (install|doctor|logs|register|simulate --paper).*"
    r"|scuttled (on .*--signers|run .*--key) .*"  # tests/system/test_runs.py types these
)
# What runs a command of scuttled: a container, or a variable for the modules of a program.
WRAPPER = re.compile(r"docker .*? (?=scuttled )|PYTHONPATH=\. ")
ID_CHARS = 8  # that a narrow table shows of an id
ID = re.compile(rf"\b(?=[a-f]*\d)[0-9a-f]{{{ID_CHARS},}}")
GOES_ON = re.compile(r"(watch|on)( .*)?|render (?!.*(--once|--dry-run| -( |$))).*|logs .*-f.*")


class Reader:
    """Types the examples of a page, each on the machine that it names.

    The first machine begins a cluster, and any other one joins it when it is first used, or when
    the page has it join.
    """

    def __init__(self, fleet, home, monkeypatch):
        self.fleet = fleet
        self.home = home
        self.monkeypatch = monkeypatch
        self.line = ""  # the last invitation
        self.ids = {}  # on the page, and here

    def __getitem__(self, name):
        return self.fleet.daemons.get(name) or self.serve(name)

    def invitation(self):
        first, *_ = self.fleet.daemons.values()
        return first.text("invite").splitlines()[0]

    def serve(self, name, *args):
        self.fleet.addresses[name] = f"10.0.0.{len(self.fleet.daemons) + 1}:7960"
        daemon = self.fleet.daemon(name, start=False)
        if len(self.fleet.daemons) > 1 and "--join" not in args:
            args = (*args, "--join", self.invitation())
        daemon.args += args
        daemon.start()
        if len(self.fleet.daemons) > 1:
            daemon.wait("--peers", "1", "--synced")
        return daemon

    def types(self, example):
        """Run a command. Returns what it prints, if that is not what the page shows."""
        command = re.sub(r"while :; do (.*); sleep \d+; done", r"\1", example.command)
        command, _, file = WRAPPER.sub("", command).partition(" < ")
        command = re.sub(r"scuttled-\w+…", lambda _: self.line or self.invitation(), command)
        command = ID.sub(lambda id: self.ids.get(id[0][:ID_CHARS], id[0]), command)
        command = command.replace("simulate --spread", "simulate --spread --nodes 50")  # not 1,000
        program, *words = shlex.split(command.replace("/etc/", f"{self.home}/"), comments=True)
        name = example.machine or "web1"
        if program == "cat":
            (self.home / words[0]).write_text(example.shown)
        elif program == "rm":
            for word in words:
                (self[name].data / Path(word).name).unlink()
        elif program == "systemctl":
            self[name].restart()
        elif program == "scuttled" and words[0] == "serve":
            at = words.index("--listen") + 2 if "--listen" in words else 1
            if name in self.fleet.daemons:  # the page shows another way to start it
                self.fleet.daemons.pop(name).stop()
            self.serve(name, *words[at:])
        elif program == "scuttled" and GOES_ON.fullmatch(" ".join(words)):
            tail = self[name].tail(*words)
            shown = example.shown.strip() or "…"
            until(lambda: shows(shown, self.screen(tail)), lambda: self.screen(tail))
        else:
            assert program == "scuttled", example
            if file:
                screen = "".join(self[name].run(*words, stdin=(self.home / file).read_bytes())[1:])
            else:
                _, screen = self[name].on_terminal(*words, columns=COLUMNS)
            screen = screen.replace(str(self.home), "/etc")
            self.line = re.search(r"scuttled-\S{9,}|$", screen)[0] or self.line
            if not shows(example.shown.strip() or "…", screen):
                return f"{example.command}\n{screen}"
            self.note_ids(example.shown, screen)
        return ""

    def note_ids(self, shown, screen):
        """Learn which node here is which one on the page."""
        there, here = ([id[:ID_CHARS] for id in ID.findall(text)] for text in (shown, screen))
        there = [id for id in there if id not in self.ids]
        here = [id for id in here if id not in self.ids.values()]
        self.ids.update(zip(there, here, strict=False))

    def screen(self, tail):
        return (tail.unread() + tail.said()).replace(str(self.home), "/etc")


def _install_nginx(reader):
    """One that accepts every configuration."""
    (reader.home / "nginx" / "conf.d").mkdir(parents=True, exist_ok=True)
    program = reader.home / "nginx" / "nginx"
    program.write_text("#!/bin/sh\n")
    program.chmod(0o755)
    daemon = reader["web1"]
    daemon.env["PATH"] = f"{program.parent}:{daemon.env['PATH']}"


def _change_flags(reader):
    for value in ("one", "two", "three"):
        reader["web1"].cli("set", "flags/x", value)


# What has happened before a command, by the page and the beginning of the command.
BEFORE = {
    ("README", "scuttled render"): _install_nginx,
    ("history", "scuttled history"): _change_flags,
    ("machines", "scuttled members"): lambda reader: (
        [reader[name] for name in ("web1", "db1", "db2")],
        reader.fleet.time.sleep(60),
        reader["db2"].kill9(),
        reader.fleet.time.sleep(97),
    ),
    ("machines", "scuttled status"): lambda reader: (
        reader["web1"].cli("del", "release"),
        reader.fleet.time.sleep(96),
    ),
    ("commands", "scuttled bench"): lambda reader: reader["db1"],
    ("library", "PYTHONPATH"): lambda reader: reader.monkeypatch.syspath_prepend(reader.home),
    ("operations", "scuttled reload"): lambda reader: (
        Path("scuttled.toml").touch(),
        reader.serve("web1", "--config", "scuttled.toml"),
        Path("scuttled.toml").write_text('cluster.peers = ["db4"]\nstorage.sync = "full"'),
    ),
    ("troubleshooting", "scuttled set k v"): lambda reader: (
        reader["web1"],
        fail_writes(reader.monkeypatch, "/var/lib/scuttled/scuttled.db", "disk I/O error"),
    ),
    ("troubleshooting", "scuttled set x y"): lambda reader: (
        reader.monkeypatch.undo(),
        reader.fleet.time.sleep(2),
        setattr(reader["web1"].node.capacity, "max_bytes", 1),
    ),
    ("troubleshooting", "scuttled verify"): lambda reader: (
        setattr(reader["web1"].node.capacity, "max_bytes", 1 << 30),
        reader["web1"].cli("set", "svc/web", "10.0.0.1:80"),
        reader["db1"].wait("--synced"),
        reader["db1"].damage(b"svc/web"),
    ),
    ("machines", "scuttled invite"): lambda reader: reader["db2"].start().wait("--synced"),
    ("machines", "scuttled set release"): lambda reader: reader["db2"].kill9(),
}


@mock.patch.dict(MODELS)  # to which a page adds a type
@pytest.mark.parametrize("name", ["README", *PAGES])
def test_the_examples_of_a_page_print_what_it_shows(fleet, tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    page = README if name == "README" else next(DOCS.rglob(f"{name}.md"))
    found, files = examples_of(page)
    for file, text in files.items():
        (tmp_path / file).write_text(text)
    reader = Reader(fleet, tmp_path, monkeypatch)
    others = []
    for example in found:
        if OTHER_PROGRAMS.fullmatch(example.command):
            continue
        for (where, command), prepare in BEFORE.items():
            if where == name and f"{example.command} ".startswith(command):
                prepare(reader)
        others.append(reader.types(example))
        fleet.time.sleep(1)  # until the other machines have it
    if any(others):
        pytest.fail("\n".join(["other output than on the page:", *filter(None, others)]))


@pytest.mark.parametrize("page", GUIDE, ids=lambda page: page.stem)
def test_each_command_of_the_guide_is_typed_by_a_test(page):
    """By system/test_guide.py, by system/test_booted.py, or above without its `docker`."""
    text = page.read_text("utf-8")
    booted = (Path(__file__).parents[1] / "system/test_booted.py").read_text("utf-8")
    left = [each.command for each in examples_of(page)[0] if not is_typed_by_hand(each)]
    for heading in re.findall(r'typed\(\w+, "(.*?)"\)', booted):
        if f"# {heading}\n" in text:
            left = [command for command in left if command not in typed(page, heading)]
    if page.stem in PAGES:
        left = [command for command in left if not WRAPPER.match(command)]
    assert left in ([], [".venv/bin/pip wheel . --no-deps -w dist"])  # see its `build_wheel`
    for block in re.findall(r"(?ms)^```\w*\n(.*?)^```$", text):
        assert f', "{block.partition(":")[0]}")' in booted
    assert re.findall(r"\n\n    (?!\w*[$#] ).*", text) == [], "a command without a prompt"


def test_the_example_in_the_readme_of_the_tests_passes(fleet):
    page = Path(__file__).parents[1] / "README.md"
    (code,) = re.findall(r"(?ms)^```python\n(.*?)^```$", page.read_text("utf-8"))
    names = {}
    exec(code, names)  # noqa: S102 - it is our own documentation
    names["test_a_late_node_catches_up"](fleet)
