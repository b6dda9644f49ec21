"""`scuttled help`: shows the documentation in the package, and the help of commands.

Links to other pages become the command that prints them, since there may be no checkout. Prose and
tables are wrapped at 80 columns; examples are kept as they are.
"""

import os
import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby, zip_longest
from textwrap import wrap

import click

from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import COMMANDS, DECLARED, argument, command
from scuttled.cli.manual import (
    README,
    SHELVES,
    Page,
    Section,
    named,
    read_pages,
    search,
    sections_of,
    topic_of,
)
from scuttled.errors import UsageError, did_you_mean

COLUMNS = 80
_PAGER_OPTIONS = "FRX"  # default options of less: it exits at once if the text fits the screen


def _complete_topic(ctx: click.Context, param: click.Parameter, incomplete: str) -> list[str]:
    if ctx.params.get("topic"):
        return []
    return [name for name in (*read_pages(), *COMMANDS) if name.startswith(incomplete)]


@command("help", no_batch="run it on its own")
def help(
    invocation: Invocation,
    topic: tuple[str, ...] = argument("[TOPIC...]", complete=_complete_topic),
) -> None:
    """Show the documentation on TOPIC, or the help of a command.

    A TOPIC is a page, or the heading or a keyword of a section. Any other words are searched for,
    and the sections that fit best are listed. Fails with 2 if there is none.
    Without TOPIC it lists all topics and commands. On a terminal, long text is shown by $PAGER, or
    less. In a pipe the list is lines of KIND NAME TITLE SHELF.

    Examples:
        scuttled help
        scuttled help operations
        scuttled help config show
        scuttled help how do I rotate a key
        scuttled help security | grep -i key
    """
    pages = read_pages()
    if not topic or " ".join(topic) in SHELVES:
        _show_index(invocation, pages, *topic)
        return
    name = topic_of(topic[0])
    if len(topic) == 1 and name in pages:
        content = render_page(pages[name].text, pages)
    else:
        name = " ".join(topic)
        try:
            content = _command_help(topic, pages)
        except UsageError:  # not a command, so it may be a question
            sections = [*sections_of(pages)]
            if exact := named(name, sections):
                name, content = exact[0].topic, _section_text(exact, pages)
            elif not _is_mistyped_subcommand(topic) and (found := search(name, sections)):
                name, content = found[0][0].topic, _found_text(found)
            else:
                raise
    if invocation.json:
        output.emit({"topic": name, "text": content})
    elif invocation.form == "table":
        _page(content)
    else:
        output.write(content)


def _is_mistyped_subcommand(words: Sequence[str]) -> bool:
    names = [name.split()[1] for name in DECLARED if name.startswith(f"{words[0]} ")]
    return len(words) == 2 and bool(did_you_mean(words[1], names))


def _section_text(sections: list[Section], pages: Container[str]) -> str:
    """Return the first section, and the commands that show its page and the others."""
    first, *others = sections
    text = f"{render_page(first.text, pages).rstrip()}\n\nFrom: scuttled help {first.topic}\n"
    return text + "".join(f"Also: scuttled help {each.name}\n" for each in others)


def _found_text(found: list[tuple[Section, str]]) -> str:
    lines = ["Sections with these words:"]
    for section, passage in found:
        lines += ["", f"{section.heading} ({section.shelf})"]
        lines += _wrap(passage, COLUMNS, initial_indent="    ", subsequent_indent="    ")
        lines.append(f"    $ scuttled help {section.name}")
    return "\n".join(lines) + "\n"


def _show_index(invocation: Invocation, pages: Mapping[str, Page], only: str = "") -> None:
    """List the pages and commands, or `only` one shelf."""
    from scuttled.cli.cli import cli

    titles = {name: page.text.partition("\n")[0].lstrip("# ") for name, page in pages.items()}
    titles[README] = "Overview, installation and recipes"  # its heading is the name of the program
    rows = [("topic", name, titles[name], page.shelf) for name, page in pages.items()]
    for name in COMMANDS:
        subcommand = cli.get_command(click.Context(cli), name)
        summary = subcommand.get_short_help_str(limit=80) if subcommand else ""
        rows.append(("command", name, summary, "commands"))
    rows = [row for row in rows if only in ("", row[3])]
    if invocation.form == "table":
        tables = [
            output.table([shelf.upper(), ""], [row[1:3] for row in group], columns=output.width())
            for shelf, group in groupby(rows, lambda row: row[3])
        ]
        _page("\n".join(["scuttled help TOPIC shows a page; other words are searched.\n", *tables]))
    else:
        records = [dict(zip(("kind", "name", "title", "shelf"), row, strict=True)) for row in rows]
        invocation.show(records, {}, "kind name title shelf")


def _page(text: str) -> None:
    """Write a text, through a pager if stdout is a terminal."""
    if not output.is_tty():
        output.write(text)
        return
    os.environ.setdefault("LESS", _PAGER_OPTIONS)
    click.echo_via_pager(text.removesuffix("\n"))  # it adds a newline


def _command_help(words: tuple[str, ...], pages: Iterable[str]) -> str:
    """Return the help of a command or subcommand.

    Raises UsageError, which names a similar topic or command, if it does not exist.
    """
    from scuttled.cli.cli import cli

    command: click.Command = cli
    ctx = click.Context(cli, info_name="scuttled", **cli.context_settings)
    for word in words:
        names = command.list_commands(ctx) if isinstance(command, click.Group) else []
        subcommand = command.get_command(ctx, word) if isinstance(command, click.Group) else None
        if word not in names or subcommand is None:
            suggestion = did_you_mean(word.lower(), [*names, *(pages if command is cli else ())])
            message = f"no help on {' '.join(words)!r:.200}{suggestion}"
            raise UsageError(message, hint="scuttled help")
        command = subcommand
        ctx = click.Context(command, info_name=word, parent=ctx)
    return command.get_help(ctx) + "\n"


# --- pages ---

_LINK = re.compile(r"(?<!!)\[([^\[\]]+)\]\(([^()\s]+)\)")
_PAGE = re.compile(r"(?:[^:]*/)?([\w-]+)\.md(?:#.*)?")
_HIDDEN = re.compile(r"(?m)^(?:<!--.*-->|<a id=.*\n)\n")  # keywords, and anchors of old headings


def render_page(source: str, known: Container[str]) -> str:
    """Return a page, or a part of it, to be read in a terminal.

    Links to topics in `known` become the commands that show them.
    """

    def replace_link(link: re.Match[str]) -> str:
        label, target = link.groups()
        page = _PAGE.fullmatch(target)
        if target.startswith("#"):  # within the page
            return label
        if page is None or topic_of(page[1]) not in known:
            return link[0]
        return f"{label} (scuttled help {topic_of(page[1])})"

    lines = _LINK.sub(replace_link, _HIDDEN.sub("", source)).splitlines()
    return "".join(f"{line}\n" for line in _wrap_markdown(lines))


_ITEM = re.compile(r" *(?:[*-]|\d+\.) ")
_PARAGRAPH_END = re.compile(r"$|#|\||```| *(?:[*-]|\d+\.) ")
_CELL_END = re.compile(r"(?<!\\)\|")
_GAP = 2  # spaces between columns

_wrap = partial(wrap, break_long_words=False, break_on_hyphens=False)


def _wrap_markdown(lines: Sequence[str]) -> Iterator[str]:
    """Yield the lines of Markdown, wrapped. Examples are kept."""
    index = 0
    while index < len(lines):
        start, line = index, lines[index]
        index += 1
        if line.startswith("```"):
            while index < len(lines) and not lines[index].startswith("```"):
                index += 1
            index += 1
            yield from lines[start:index]
        elif line.startswith("|"):
            while index < len(lines) and lines[index].startswith("|"):
                index += 1
            yield from _wrap_table([_CELL_END.split(row)[1:-1] for row in lines[start:index]])
        elif not line or line.startswith(("#", "    ")):
            yield line
        else:
            while index < len(lines) and not _PARAGRAPH_END.match(lines[index]):
                index += 1
            item = _ITEM.match(line)
            indent = " " * len(item[0]) if item else ""
            paragraph = " ".join(part.strip() for part in lines[start:index])
            margin = line[: len(line) - len(line.lstrip())]
            yield from _wrap(paragraph, COLUMNS, initial_indent=margin, subsequent_indent=indent)


def _wrap_table(rows: list[list[str]]) -> Iterator[str]:
    """Yield a table whose first two rows are the header and the line below it."""
    header, _, *body = [[cell.strip().replace(r"\|", "|") for cell in row] for row in rows]
    columns = [*zip(*([header] if any(header) else []), *body, strict=False)]
    widths = [max(map(len, cells)) for cells in columns]
    min_widths = [
        max(len(word) for cell in cells for word in cell.split() or [""]) for cells in columns
    ]
    # Narrow the widest column until the table fits.
    while sum(widths) > COLUMNS - _GAP * (len(widths) - 1):
        shrinkable = [index for index in range(len(widths)) if widths[index] > min_widths[index]]
        if not shrinkable:
            break  # a long word is not broken
        widths[max(shrinkable, key=widths.__getitem__)] -= 1
    is_first_wrapped = any(len(row[0]) > widths[0] for row in body)
    header_rows = [header, ["-" * width for width in widths]] if any(header) else []
    for number, row in enumerate([*header_rows, *body], -len(header_rows)):
        if number > 0 and is_first_wrapped:
            yield ""  # otherwise one could not see where a row begins
        wrapped = [_wrap(cell, width) for cell, width in zip(row, widths, strict=False)]
        for parts in zip_longest(*wrapped, fillvalue=""):
            padded = (part.ljust(width) for part, width in zip(parts, widths, strict=False))
            yield (" " * _GAP).join(padded).rstrip()
