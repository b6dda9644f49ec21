"""A script that does not start is reported with the cause."""

import subprocess

import pytest

from scuttled.api.rows import ChangeRow
from scuttled.cli.context import Invocation
from scuttled.cli.output import say
from scuttled.errors import DataError, UsageError
from scuttled.tools.render.rendered_file import RenderedFile
from scuttled.tools.scripts import check_program, line_ends_note
from scuttled.tools.signals import DeferredSignals
from scuttled.tools.watch.handler import Handler


@pytest.fixture
def script(tmp_path):
    def write(content, mode=0o755):
        (path := tmp_path / "x.sh").write_bytes(content)
        path.chmod(mode)
        return str(path)

    return write


@pytest.mark.parametrize(
    ("content", "mode", "words"),
    [
        (b"#!/bin/sh\r\ntrue\r\n", 0o755, "Windows line ends"),
        (b"#!/usr/bin/env sh\r\ntrue\r\n", 0o755, "Windows line ends"),
        (b"\xef\xbb\xbf#!/bin/sh\r\ntrue\r\n", 0o755, "byte order mark"),
        (b"#!/bin/sh\ntrue\n", 0o644, "not executable"),
    ],
)
def test_the_hint_repairs_a_script_that_cannot_start(script, content, mode, words):
    path = script(content, mode)
    with pytest.raises(UsageError, match=words) as caught:
        check_program(path)
    subprocess.run(["/bin/sh", "-c", caught.value.hint], check=True)
    check_program(path)
    subprocess.run([path], check=True)


def test_a_missing_interpreter_is_named(script):
    with pytest.raises(UsageError, match="its interpreter '/no/bash' does not exist"):
        check_program(script(b"#! /no/bash -e\n"))


@pytest.mark.parametrize("words", [["watch"], ["on"], ["render", "t", "out"]])
def test_a_command_is_checked_before_the_first_change(scuttled, script, words):
    done = scuttled(*words, "--", script(b"#!/bin/sh\r\n"))
    assert (done.code, "Windows line ends" in done.err) == (2, True)


def test_a_script_that_is_saved_with_crlf_later_is_named(script):
    with pytest.raises(UsageError, match="Windows line ends"):
        DeferredSignals().run_command([script(b"#!/bin/sh\r\n")], b"", {}, within_s=0)


@pytest.mark.parametrize("before", [[], ["sh"], ["/bin/sh", "-c"]])
def test_a_failed_run_names_the_line_ends(script, capfd, before):
    settings = Invocation({})
    settings.argv = [*before, script(b"#!/bin/sh -e\r\ntrue\r\n")]
    row = ChangeRow("set", "default", "k", "text", b"", "", "", "", 0)
    assert Handler(settings, DeferredSignals(), settings.argv, "watch", None, None).run(row, {})
    assert "x.sh has Windows line ends" in capfd.readouterr().err


def test_a_failed_check_names_the_line_ends(script, tmp_path):
    check = script(b"#!/bin/sh\r\n") + " {}"
    with pytest.raises(DataError, match=r"x\.sh has Windows line ends"):
        RenderedFile(f"{tmp_path}/out", Invocation({}), DeferredSignals(), say, check=check).put(
            b""
        )


def test_other_failures_get_no_note(script):
    for argv in ([script(b"#!/bin/sh\nfalse\r\n")], ["false"], ["sh"], ["sh", "-c", "'"]):
        assert line_ends_note(argv) == ""
