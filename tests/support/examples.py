"""The examples in the help of commands, and on the pages of the documentation."""

import re
from pathlib import Path
from typing import NamedTuple

import click

import scuttled
from scuttled.cli.cli import COMMANDS, cli

DOCS = Path(scuttled.__file__).with_name("docs")
GUIDE = sorted(DOCS.glob("guide/*.md"))


def examples():
    """Return the examples of each command, by its path: `config show`."""
    found = {}
    for path, command in commands():
        text = command.get_help(click.Context(command, info_name=path))
        _, _, lines = text.partition("\nExamples:\n")
        found[path] = [line.strip() for line in lines.splitlines()]
    return found


def commands(group=cli, path=()):
    """Yield `cli` and all commands below it, each with its path."""
    yield " ".join(path), group
    if isinstance(group, click.Group):
        names = COMMANDS if group is cli else group.list_commands(click.Context(group))
        for name in names:
            yield from commands(group.get_command(click.Context(group), name), (*path, name))


class Example(NamedTuple):
    """A command on a page, and the output that the page shows."""

    machine: str  # "web1" of `web1$ scuttled ls`; "" if the page names none
    prompt: str  # "#" if it takes root
    command: str
    shown: str


def examples_of(page):
    """Return the indented examples of a page, and the files that it shows.

    A file is a fenced block whose first line names it in a comment: `{# web.conf.j2 #}`.
    """
    text = page.read_text("utf-8")
    files = dict(re.findall(r"(?ms)^```\w*\n(?=\S+ ([\w.]+\.(?:j2|py))\b)(.*?)^```$", text))
    found, in_example = [], False
    for line in re.sub(r"(?ms)^```.*?^```$", "", text).splitlines():
        if prompt := re.match(r"    (\w*)([$#]) +(.*)", line):
            found.append(Example(*prompt.groups(), ""))
            in_example = True
        elif line and not line.startswith("    "):
            in_example = False  # what is shown below prose belongs to no command
        elif in_example and found[-1].command.endswith("\\"):
            found[-1] = found[-1]._replace(command=found[-1].command[:-1] + line.strip())
        elif in_example:
            found[-1] = found[-1]._replace(shown=f"{found[-1].shown}{line[4:]}\n")
    return found, files


def typed(page, heading):
    """Return the commands for root in a section of a page, each as one line."""

    class Section:
        def read_text(self, encoding):
            return re.split(r"\n#+ ", page.read_text(encoding).partition(f"# {heading}\n")[2])[0]

    commands = [each.command for each in examples_of(Section())[0] if each.prompt == "#"]
    assert commands, f"{page.name} has no commands below {heading!r}"
    return commands


def passage(page, beginning):
    """Return an indented passage that belongs to no command, such as a line of the log."""
    text = re.search(rf"(?m)^    {re.escape(beginning)}.*\n(    .*\n)*", page.read_text("utf-8"))
    assert text is not None, f"{page.name} has no passage {beginning!r}"
    return text[0]


def fenced(page, beginning):
    """Return the text of the fenced block that begins with these words."""
    blocks = re.findall(r"(?ms)^```\w*\n(.*?)^```$", page.read_text("utf-8"))
    (found,) = [block for block in blocks if block.startswith(beginning)]
    return found


def shows(shown, screen):
    """Return True if the screen matches, except for numbers, ids and spaces. … matches any text."""
    return re.fullmatch(_pattern(shown), _plain(screen)) is not None


def _pattern(shown):
    return " ?".join(
        ".*" if part == "…" else re.escape(part).replace("…", ".*")
        for part in _plain(shown).split()
    )


def _plain(text):
    text = re.sub(r"\x1b\[\d*m", "", text)
    text = re.sub(r"\bscuttled-[A-Z]\S+", "INVITATION", text)
    text = re.sub(r"\b(?=[a-f]*\d)[0-9a-f]{8,}\b", "ID", text)
    text = re.sub(r"\d+([.,:]\d+)*", "0", text)
    text = re.sub(r"\b0 [kMG]?B\b", "0 B", text)
    return " ".join(text.split())


def is_typed_by_hand(example):
    """Return True if an example of the guide needs neither systemd, Docker nor the repository."""
    return example.prompt == "$" and example.machine not in ("", "host1")
