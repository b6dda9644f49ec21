"""A batch: its lines and their words, its one connection, and what ends it."""

import io
import os
import random
import subprocess
from contextlib import suppress

import pytest
from support.scripted_daemon import HANG_UP, ScriptedDaemon

from scuttled.cli.commands.batch import LINE_BYTES_MAX, CommandLine, read_lines, words_of
from scuttled.errors import DataError, UsageError


def lines(*pieces):
    """The lines of an input that comes in these pieces."""
    coming = iter(pieces)

    class Pipe(io.BytesIO):
        def read1(self, most=-1):
            return next(coming, b"")

    return [tuple(line) for line in read_lines(Pipe(), "pipe")]


def words(text, number=2):
    return words_of(CommandLine(number, text))


def test_lines_are_joined_from_pieces_up_to_a_maximum_length():
    assert lines(b"a\nb", b"c\n\n", b"d", b"e") == [(1, b"a"), (2, b"bc"), (3, b""), (4, b"de")]
    assert lines() == []
    assert lines(b"\n") == [(1, b"")]
    long = [b"x" * LINE_BYTES_MAX, b"y", b"z" * LINE_BYTES_MAX]
    assert lines(*long, b"\nget k\n") == [(1, None), (2, b"get k")]
    assert lines(*long) == [(1, None)]
    assert lines(b"x" * LINE_BYTES_MAX, b"\n") == [(1, b"x" * LINE_BYTES_MAX)]


def test_a_line_without_an_end_is_refused_at_the_limit():
    source = io.BytesIO(b"x" * 2 * LINE_BYTES_MAX)
    assert next(read_lines(source, "pipe")) == (1, None)
    assert source.tell() < 2 * LINE_BYTES_MAX


def test_a_line_is_returned_before_the_next_one_arrives():
    leader, follower = os.pipe()
    with open(leader, "rb") as reader, open(follower, "wb", buffering=0) as writer:
        found = read_lines(reader, "pipe")
        for number, text in enumerate((b"a", b"b"), 1):
            writer.write(text + b"\n")
            assert next(found) == (number, text)


def test_only_spaces_and_tabs_separate_words():
    assert words("set a\xa0b\u2003c\fd\re x\xa0".encode())[1:] == ["a\xa0b\u2003c\fd\re", "x\xa0"]


def test_a_backslash_before_a_windows_line_end_is_a_trailing_one():
    with pytest.raises(UsageError, match="trailing backslash"):
        words(b"set a \\\r")


def test_a_word_of_many_parts_is_split_in_linear_time():
    """Copying the word for each part would take minutes."""
    assert words((b"x" * 6 + b"\\y") * 500_000) == [("x" * 6 + "y") * 500_000]


def test_deep_json_is_rejected_with_the_limit():
    with pytest.raises(UsageError, match="at most 990 levels"):
        words(b"[" * 1_000_000)


def test_random_lines_are_split_as_sh_splits_them():
    rng = random.Random(7)
    made = ("".join(rng.choices("ab '\"\\#\t \xa0\f", k=rng.randrange(1, 12))) for _ in range(4000))
    ours = {}
    for line in made:
        with suppress(UsageError):
            ours[line] = words(line.encode())
    assert len(ours) > 1000
    script = r"""
        show() { for word; do printf '%s\0' "$word"; done; printf '\n\0'; }
        for line; do eval "show $line"; done
    """
    done = subprocess.run(["sh", "-c", script, "sh", *ours], capture_output=True, check=True)
    assert done.stderr == b""
    theirs = [found.split("\0")[:-1] for found in done.stdout.decode().split("\n\0")[:-1]]
    assert dict(zip(ours, theirs, strict=True)) == ours


def test_a_line_is_split_as_in_sh_or_is_a_json_array():
    for text, found in {
        rb'"\$a\`b\"c" "\a"': ['$a`b"c', r"\a"],
        " set  ключ 'и два' $HOME;|* \r".encode(): ["set", "ключ", "и два", "$HOME;|*"],
        b"set k \xff": ["set", "k", "\udcff"],
        b"scuttled get scuttled": ["get", "scuttled"],
        b'["scuttled", "get"]': ["get"],
        rb' ["set", "k", "two\nlines \"\u00e4"]': ["set", "k", 'two\nlines "ä'],
        b"\xef\xbb\xbfget k": ["\ufeffget", "k"],
    }.items():
        assert words(text) == found
    assert words(b"\xef\xbb\xbfget k", 1) == ["get", "k"], "a byte order mark"


def test_an_invalid_line_is_rejected():
    for text, kind, match in (
        *((text, UsageError, "one line") for text in (b"get 'v", b'get "v', b"get v\\", b'"v\\')),
        *((text, UsageError, "JSON") for text in (b'["get", 1]', b'["get"', b"[]x")),
        *((text, DataError, "NUL") for text in (b'["get", "\\u0000"]', b"get \0")),
        (None, DataError, str(LINE_BYTES_MAX)),
    ):
        with pytest.raises(kind, match=match):
            words(text)


def test_lines_share_connections_and_have_their_own_timeouts(daemon, scuttled, tmp_path):
    """A connection that is lost is opened again."""
    daemon.answers["status"] = lambda request: [HANG_UP]
    with ScriptedDaemon(tmp_path / "other.sock") as other:
        lines = f"set a 1\nget nope\n--socket {other.path} set a 1\nget a\nstatus\n"
        done = scuttled("batch", "-j", stdin=f"{lines}set b 2 --timeout 3s\n".encode())
    assert (done.code, [answer["exit"] for answer in done.objects]) == (69, [0, 1, 0, 0, 69, 0])
    assert (len(daemon.asked("hello")), len(other.asked("hello"))) == (2, 1)
    assert [request["hold_ms"] for request in daemon.asked("set")] == [5000, 3000]


def test_a_bug_ends_the_batch(daemon, scuttled):
    daemon.answers["model_list"] = lambda request: [{"ok": {}}]
    done = scuttled("batch", stdin=b"set a 1\nmodel ls\nset b 2\n")
    assert (done.code, list(daemon.state)) == (70, ["a"])
    assert "a bug" in done.err
