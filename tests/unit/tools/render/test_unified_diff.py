"""The patch of `render --dry-run` gives the new file, is short, and is cheap to find."""

import re
from difflib import SequenceMatcher

from hypothesis import given, settings
from hypothesis import strategies as st

from scuttled.tools.render.unified_diff import unified_diff

TEXTS = st.lists(st.sampled_from([b"\n", b"a\n", b"b\n", b"c", b"d\r", b"\xff\n"]), max_size=200)


def patched(old, patch):
    """Apply a patch, and check its line numbers and its context."""
    lines, result, at = re.findall(rb"[^\n]*\n|[^\n]+", old), [], 0
    parts = re.split(rb"(?m)^@@ -(\d+)(?:,(\d+))? \+(\d+)(?:,(\d+))? @@\n", patch)[1:]
    for index in range(0, len(parts), 5):
        start, count, new_start, new_count = (int(n or 1) for n in parts[index : index + 4])
        rows = re.findall(rb"([-+ ])([^\n]*)\n(\\ No newline at end of file\n)?", parts[index + 4])
        before, after = (
            [text + b"\n" * (not last) for sign, text, last in rows if sign != other]
            for other in (b"+", b"-")
        )
        start -= bool(count)
        result += lines[at:start]
        assert lines[start : start + count] == before
        assert (len(result), len(after)) == (new_start - bool(new_count), new_count)
        result += after
        at = start + count
    return b"".join(result + lines[at:])


@settings(max_examples=200)
@given(TEXTS, TEXTS, TEXTS)
def test_the_patch_gives_the_new_file(first, second, common):
    old, new = b"".join(first + common + second), b"".join(second + common)
    assert patched(old, unified_diff("f", old, new)) == new


def test_equal_files_have_no_patch():
    assert unified_diff("f", b"a\n", b"a\n") == b""


def test_distant_changes_among_equal_lines_are_separate_hunks():
    old, new = (b"%s\n%s%s\n" % (end, b"same\n" * 1000, end) for end in (b"old", b"new"))
    assert unified_diff("f", old, new).decode().splitlines()[2:] == [
        *("@@ -1,4 +1,4 @@", "-old", "+new", " same", " same", " same"),
        *("@@ -999,4 +999,4 @@", " same", " same", " same", "-old", "+new"),
    ]


def test_the_lines_that_difflib_searches_grow_with_the_file(monkeypatch):
    searched = []
    search = SequenceMatcher.find_longest_match

    def counting(self, start, stop, *rest):
        searched.append(stop - start)
        return search(self, start, stop, *rest)

    monkeypatch.setattr(SequenceMatcher, "find_longest_match", counting)
    old, new = (b"".join(b"%d\n" % (n if n % 2 else s * n) for n in range(2000)) for s in (1, -1))
    assert patched(old, unified_diff("f", old, new)) == new
    assert sum(searched) <= 2000
