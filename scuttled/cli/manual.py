"""The manual in the package: its pages, their sections, and a full-text search.

A line `<!-- help: firewall, open port -->` below a heading gives that section keywords. They
name it as its heading does, and count in a search.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from scuttled.errors import StorageError, Unavailable

README = "readme"
# The folders of the manual in their order, each with the factor for its scores in a search.
SHELVES = {"guide": 1.5, "reference": 1.0, "internals": 0.5}
FOUND_MAX = 5

_DOCS = Path(__file__).parents[1] / "docs"
_README_IN_REPOSITORY = Path(__file__).parents[2] / "README.md"
_KEYWORDS = re.compile(r"(?m)^<!-- help:(.*)-->\n")
_MARKUP = re.compile(r"\]\([^()\s]*\)|<a id=.*|```\w*|\|[-|]+\||\*\*|[\[`|]")
# Words of questions. They are rare in a manual, so the ranking would take them for important.
_STOP_WORDS = frozenset(
    "a about am an and are at be by can could did do does for has have how i if in is it its me my"
    " need of on or our s scuttled should so t that the there this to want was we what when where"
    " which why will with you".split()
)


class Page(NamedTuple):
    shelf: str
    text: str  # Markdown


class Section(NamedTuple):
    """A heading and the text up to the next one."""

    shelf: str
    topic: str
    heading: str
    keywords: list[str]
    text: str  # with the heading

    @property
    def name(self) -> str:
        """The words after `scuttled help` that show it."""
        is_top = self.text.startswith("# ")
        return self.topic if is_top else f"{self.topic} {'-'.join(_words(self.heading))}"


def read_pages() -> dict[str, Page]:
    """Return the pages by topic: the README, and then each shelf. Raises StorageError."""
    readme = next(filter(Path.is_file, (_DOCS / f"{README}.md", _README_IN_REPOSITORY)), None)
    paths = [("guide", readme)] if readme else []
    paths += [(shelf, path) for shelf in SHELVES for path in sorted(_DOCS.glob(f"{shelf}/*.md"))]
    try:
        return {  # a number before the name of a file only gives the order
            topic_of(path.name): Page(shelf, path.read_text("utf-8")) for shelf, path in paths
        }
    except OSError as error:
        raise StorageError(f"cannot read {error.filename}: {error.strerror}") from error


def topic_of(path: str) -> str:
    """Return `first-cluster` for `guide/1-first-cluster.md`."""
    return re.sub(r"^\d+-|\.md$", "", path.lower().rpartition("/")[2])


def sections_of(pages: dict[str, Page]) -> Iterator[Section]:
    for topic, page in pages.items():
        for text in re.split(r"(?m)^(?=##+ )", page.text):
            keywords = ",".join(_KEYWORDS.findall(text)).split(",")
            yield Section(page.shelf, topic, text.partition("\n")[0].lstrip("# "), keywords, text)


def _words(text: str) -> list[str]:
    return re.findall(r"[^\W_]+", text.lower())


def named(question: str, sections: Iterable[Section]) -> list[Section]:
    """Return the sections whose name, heading or keyword is exactly the question."""
    asked = _words(question)
    return [
        each
        for each in sections
        if asked and asked in map(_words, (each.name, each.heading, *each.keywords))
    ]


def search(question: str, sections: Sequence[Section]) -> list[tuple[Section, str]]:
    """Return the sections that fit best, each with a passage. Raises Unavailable."""
    import sqlite3  # slow to import, and each list of commands imports this module

    terms = [f'"{word}"' for word in dict.fromkeys(_words(question)) if word not in _STOP_WORDS]
    if not terms:
        return []
    rows = []
    for number, each in enumerate(sections):
        body = _MARKUP.sub("", _KEYWORDS.sub("", each.text).partition("\n")[2])
        title = " ".join([each.heading, *each.keywords])
        weight = SHELVES["reference" if each.topic == README else each.shelf]
        rows.append((number, title, each.topic, " ".join(body.split()), weight))
    with closing(sqlite3.connect(":memory:")) as db:
        try:
            columns = "title, topic, body, weight UNINDEXED"
            db.execute(f"CREATE VIRTUAL TABLE manual USING fts5({columns}, tokenize=porter)")
        except sqlite3.OperationalError:
            raise Unavailable("searching needs a SQLite with FTS5", hint="scuttled help") from None
        db.executemany(
            "INSERT INTO manual(rowid, title, topic, body, weight) VALUES (?,?,?,?,?)", rows
        )
        found = db.execute(
            "SELECT rowid, snippet(manual, 2, '', '', '…', 20) FROM manual(?)"
            " ORDER BY bm25(manual, 10, 2, 1) * weight LIMIT ?",
            (" OR ".join(terms), FOUND_MAX),
        )
        return [(sections[number], passage) for number, passage in found]
