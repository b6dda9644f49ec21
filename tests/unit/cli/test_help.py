"""The documentation as `scuttled help` shows it."""

import re
import shlex
from itertools import takewhile

import click
import pytest
from support.examples import DOCS, examples, examples_of

from scuttled.cli.cli import COMMANDS, cli
from scuttled.cli.commands import help
from scuttled.cli.commands.help import COLUMNS, README, render_page, topics
from scuttled.errors import StorageError


def test_every_page_is_a_topic_and_links_are_shown_as_commands():
    known = topics()
    assert known.keys() == {README, *(page.stem for page in DOCS.glob("*.md"))}
    for page in known.values():
        shown = render_page(page, known)
        assert re.match(r"# \w", shown)
        assert not re.search(r"\]\((scuttled/docs/|docs/|\./)?[\w-]+\.md(?<!CHANGELOG\.md)", shown)
        assert known.keys() >= set(re.findall(r"\(scuttled help ([\w-]+)\)", shown))


def test_links_to_other_places_are_kept():
    kept = "[a](https://example.org/page.md) ![b](page.md) [c](CHANGELOG.md)"
    page = f"# A page\n{kept}\n\n[the\npage](docs/page.md#words), [d](#words)"
    assert render_page(page, ["page"]) == f"# A page\n{kept}\n\nthe page (scuttled help page), d\n"


def test_a_page_that_cannot_be_read_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(help, "_DOCS", tmp_path)
    (tmp_path / "gone.md").symlink_to(tmp_path / "nowhere.md")
    with pytest.raises(StorageError, match=r"gone\.md: No such file"):
        topics()


PAGE = r"""# A page

1. A long item that goes on and on until it does not fit into one line any more,
so it continues.
   * `one`

| state | meaning |
|---|---|
| `up` | linked with this node, or with some other node of the cluster that is linked with it |
| `a\|b` | either |

    $ an example that is as long as it is, and is never broken into two lines by anybody
"""

SHOWN = r"""# A page

1. A long item that goes on and on until it does not fit into one line any more,
   so it continues.
   * `one`

state  meaning
-----  -------------------------------------------------------------------------
`up`   linked with this node, or with some other node of the cluster that is
       linked with it
`a|b`  either

    $ an example that is as long as it is, and is never broken into two lines by anybody
"""


def test_prose_and_tables_fit_a_terminal_and_examples_are_kept():
    assert render_page(PAGE, []) == SHOWN


def test_prose_and_tables_of_all_pages_fit_a_terminal():
    known = topics()
    for name, page in known.items():
        shown = re.sub(r"(?ms)^```.*?^```$|^    .*?$", "", render_page(page, known))
        for line in shown.splitlines():
            assert len(line) <= COLUMNS, (name, line)


def test_a_question_is_answered_by_the_section_about_it(scuttled):
    for question, heading in (
        ("which port", "## Ports"),
        ("which port must be open?", "## Ports"),
        ("firewall", "## Ports"),
        ("what after a disk was swapped", "## A disk was swapped or a machine reinstalled"),
        ("how to rotate a key", "## Rotate a key"),
        ("what does silent mean?", "## Who is there"),
        ("a machine that is gone for good", "## Remove a machine"),
        ("restore a backup", "## Restore"),
        ("upgrade", "## Upgrades"),
        ("run as a service", "## Run it as a service"),
        ("why is a value missing", "## A value is missing"),
        ("how to move a node", "## Move or rename a machine"),
        ("behind a proxy", "### Behind a proxy"),
        ("too many keys", "## Too many keys"),
        ("clock", "## Clocks"),
        ("remove a machine", "## Remove a machine"),
        ("Docker", "## Containers"),
        ("who may write", "## Who may read and write"),
        ("how do I see who changed a key", "## Set, delete and expire keys"),
        ("how do I delete a key", "## Set, delete and expire keys"),
        ("how do I limit memory", "## Limits"),
        ("backup a cluster", "## Backup"),
        ("how do I stop the daemon", "## Stop the daemon"),
        ("turn on encryption", "## Turn on encryption in a running cluster"),
        ("nginx", "## nginx"),
        ("daemon not reachable", "# Troubleshooting"),
        ("web page", "# HTTP, metrics and the web page"),
    ):
        done = scuttled("help", *question.split())
        assert done.out.decode().startswith(f"{heading}\n")
        assert "\nFrom: scuttled help " in done.out.decode()


def test_the_list_of_commands_is_grouped(scuttled):
    out = scuttled("--help").out.decode()
    places = [out.index(f"\n{section}:\n") for section in ("Data", "Cluster", "Daemon", "Tools")]
    assert places == sorted(places)
    for name in COMMANDS:
        assert f"\n  {name} " in out
    assert out.index("Examples:") > places[-1]


def test_every_help_ends_in_examples_that_parse():
    for path, lines in examples().items():
        assert lines, path
        for line in lines:
            for words in commands_in(line):
                parse(cli, words)


def test_every_command_of_the_manual_parses(monkeypatch):
    """Most are run, too: by tests/virtual/test_examples.py."""
    monkeypatch.setattr("shutil.which", lambda program: program)  # nginx need not be there
    for page in DOCS.glob("*.md"):
        for example in examples_of(page)[0]:
            for words in filter(None, commands_in(example.command)):
                parse(cli, words)


def parse(command, words, parent=None):
    """Raises click's UsageError if it is not understood; runs nothing."""
    ctx = command.make_context("scuttled", words, parent)
    if isinstance(command, click.Group):
        first = getattr(ctx, "_protected_args", None) or ctx.protected_args  # click 8.1
        name, child, rest = command.resolve_command(ctx, [*first, *ctx.args])
        assert child is not None, name
        parse(child, rest, ctx)


OPERATORS = ("&&", "||", "|", "<", ">", ">>", "&")


def commands_in(line):
    words = shlex.split(line.replace("$(", " ").replace(")", " "), comments=True)
    for start, word in enumerate(words):
        if word == "scuttled":
            yield [*takewhile(lambda word: word not in OPERATORS, words[start + 1 :])]
