"""The documentation as `scuttled help` shows it."""

import re
import shlex
from itertools import takewhile

import pytest
from support.examples import DOCS, examples, examples_of
from support.hints import parse

from scuttled.cli import manual
from scuttled.cli.cli import COMMANDS
from scuttled.cli.commands.help import COLUMNS, render_page
from scuttled.cli.manual import README, read_pages, topic_of
from scuttled.errors import StorageError


def test_every_page_is_a_topic_and_links_are_shown_as_commands():
    known = read_pages()
    assert known.keys() == {README, *(topic_of(page.name) for page in DOCS.rglob("*.md"))}
    for page in known.values():
        shown = render_page(page.text, known)
        assert re.match(r"# \w", shown)
        assert not re.search(r"\]\((scuttled/docs/|docs/|\./)?[\w-]+\.md(?<!CHANGELOG\.md)", shown)
        assert known.keys() >= set(re.findall(r"\(scuttled help ([\w-]+)\)", shown))


def test_links_to_other_places_are_kept():
    kept = "[a](https://example.org/page.md) ![b](page.md) [c](CHANGELOG.md)"
    page = f"# A page\n{kept}\n\n[the\npage](docs/page.md#words), [d](#words)"
    assert render_page(page, ["page"]) == f"# A page\n{kept}\n\nthe page (scuttled help page), d\n"


def test_a_page_that_cannot_be_read_is_named(tmp_path, monkeypatch):
    monkeypatch.setattr(manual, "_DOCS", tmp_path)
    (tmp_path / "guide").mkdir()
    (tmp_path / "guide/gone.md").symlink_to(tmp_path / "nowhere.md")
    with pytest.raises(StorageError, match=r"gone\.md: No such file"):
        read_pages()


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
    known = read_pages()
    for name, page in known.items():
        shown = re.sub(r"(?ms)^```.*?^```$|^    .*?$", "", render_page(page.text, known))
        for line in shown.splitlines():
            assert len(line) <= COLUMNS, (name, line)


QUESTIONS = [
    ("which port", "Ports"),
    ("which port must be open?", "Ports"),
    ("firewall", "Ports"),
    ("what after a disk was swapped", "Replace a dead machine"),
    ("how to rotate a key", "Key rotation"),
    ("what does silent mean?", "Members and their states"),
    ("a machine that is gone for good", "Remove a machine"),
    ("restore a backup", "Restore a backup"),
    ("upgrade", "Upgrade"),
    ("run as a service", "Run it as a service"),
    ("why is a value missing", "A value is missing or out of date"),
    ("how to move a node", "Moving or renaming a machine"),
    ("behind a proxy", "Proxies"),
    ("too many keys", "Too many keys"),
    ("clock", "Clocks"),
    ("remove a machine", "Remove a machine"),
    ("Docker", "Run it in Docker"),
    ("who may write", "Access control"),
    ("how do I see who changed a key", "See who changed a key"),
    ("how do I delete a key", "Delete a key"),
    ("how do I limit memory", "Limits"),
    ("backup a cluster", "Make a backup"),
    ("how do I stop the daemon", "Stop the daemon"),
    ("turn on encryption", "Turning on encryption in a running cluster"),
    ("nginx", "nginx"),
    ("daemon not reachable", "The daemon is not reachable"),
    ("web page", "HTTP, metrics and the web page"),
    ("health check", "Health checks"),
    ("liveness probe", "Metrics"),
    ("dns", "DNS"),
    ("register a service", "Service discovery"),
    ("undo a set", "Undo a change or a deletion"),
    ("rollback", "Undo a change or a deletion"),
    ("recover deleted keys", "Undo a change or a deletion"),
    ("revoke an invitation", "Invitations"),
    ("uninstall", "Uninstall"),
    ("tui", "See which machines are up"),
    ("leader election", "The right tool"),
]


@pytest.mark.parametrize(("question", "heading"), QUESTIONS)
def test_a_question_finds_its_section_among_the_first_three(scuttled, question, heading):
    shown = scuttled("help", *question.split()).out.decode()
    listed = re.findall(r"(?m)^(\S.*) \((?:guide|reference|internals)\)$", shown)[:3]
    assert heading in (listed or [shown.partition("\n")[0].lstrip("# ")])


def test_only_a_name_or_keyword_shows_a_section_at_once(scuttled):
    assert scuttled("help", "firewall").out.startswith(b"#")
    assert scuttled("help", "my", "firewall").out.startswith(b"Sections with these words")


def test_each_section_is_shown_by_the_command_that_a_search_prints():
    sections = [*manual.sections_of(read_pages())]
    for section in sections:
        assert " " not in section.name or manual.named(section.name, sections)[0] == section


@pytest.mark.parametrize("question", ["xylophone", "how do I", '"(*^:', "xylophone: OR AND"])
def test_a_question_without_a_known_word_fails(scuttled, question):
    done = scuttled("help", question)
    assert (done.code, done.out) == (2, b"")


def test_keywords_and_anchors_are_not_shown():
    page = '# A page\n<!-- help: word -->\n\ntext\n\n<a id="old"></a>\n\n## New\n'
    assert render_page(page, []) == "# A page\n\ntext\n\n## New\n"


def test_every_link_to_a_section_leads_to_one():
    root = DOCS.parents[1]
    for page in [*root.glob("*.md"), *root.glob(".github/*.md"), *DOCS.rglob("*.md")]:
        for file in re.findall(r"\]\(([\w./-]+\.\w+)\)", page.read_text("utf-8")):
            assert (page.parent / file).exists(), (page.name, file)
        for file, anchor in re.findall(r"\]\(([\w./-]*)#([^)]+)\)", page.read_text("utf-8")):
            text = (page.parent / (file or page.name)).read_text("utf-8")
            headings = re.findall(r"(?m)^#+ (.*)", text.lower())
            anchors = [re.sub(r"[^\w -]", "", heading).replace(" ", "-") for heading in headings]
            assert anchor in anchors or f'<a id="{anchor}">' in text, (page.name, file, anchor)


def test_the_list_of_commands_is_grouped(scuttled):
    out = scuttled("--help").out.decode()
    places = [
        out.index(f"\n{section}:\n") for section in ("Daily", "Data", "Cluster", "Daemon", "Tools")
    ]
    assert places == sorted(places)
    for name in COMMANDS:
        assert f"\n  {name} " in out
    assert out.index("Examples:") > places[-1]


def test_the_reference_lists_the_same_commands(scuttled):
    groups = re.findall(r"(?m)^(\w+):\n((?:  .*\n)+)", scuttled("--help").out.decode())[1:-1]
    rows = re.findall(r"(?m)^\| (\w+) \| (`.*`) \|$", read_pages()["commands"].text)
    assert {group: re.findall(r"\w+", names) for group, names in rows} == {
        group: re.findall(r"(?m)^  (\w+)", lines) for group, lines in groups
    }


@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("containers", "Containers"),
        ("expel a machine", "Expelling a machine"),
        ("kubernetes", "Kubernetes"),
        ("permissions", "Permissions"),
        ("rotate a key", "Key rotation"),
        ("signers", "Signed orders"),
        ("state directory", "State directory"),
    ],
)
def test_the_words_of_a_hint_show_their_section_at_once(scuttled, words, heading):
    assert re.match(f"#+ {heading}\n", scuttled("help", *words.split()).out.decode())


def test_every_help_ends_in_examples_that_parse():
    for path, lines in examples().items():
        assert lines, path
        for line in lines:
            for words in commands_in(line):
                parse(words)


def test_every_command_of_the_manual_parses():
    """Most are run, too: by tests/virtual/test_examples.py."""
    for page in DOCS.rglob("*.md"):
        for example in examples_of(page)[0]:
            for words in filter(None, commands_in(example.command)):
                parse(words)


OPERATORS = ("&&", "||", "|", "<", ">", ">>", "&")


def commands_in(line):
    words = shlex.split(line.replace("$(", " ").replace(")", " "), comments=True)
    for start, word in enumerate(words):
        if word == "scuttled":
            yield [*takewhile(lambda word: word not in OPERATORS, words[start + 1 :])]
