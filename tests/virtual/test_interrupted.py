"""Interrupted exports leave no unfinished file, and interrupted imports write nothing."""

import os
import signal

import pytest
from support.waiting import until

KEYS = 10_000
MANY = "".join(f"key/{number}\tvalue {number}\n" for number in range(KEYS)).encode()
SIGNALS = [signal.SIGTERM, signal.SIGINT]


@pytest.fixture
def daemon(fleet):
    """A daemon with a slow connection, so that a test can interrupt its callers."""
    daemon = fleet.daemon("a")
    for way in fleet.ways(daemon):
        way.bytes_per_s = 500_000
    return daemon


@pytest.mark.parametrize("number", SIGNALS)
def test_an_interrupted_export_leaves_the_old_file(daemon, tmp_path, number):
    daemon.cli("import", "--tsv", "-", stdin=MANY)
    file = tmp_path / "folder" / "backup.ndjson"
    file.parent.mkdir()
    file.write_text("the old one")
    export = daemon.tail("export", "--all-models", str(file))
    until(lambda: len(os.listdir(file.parent)) == 2, "the unfinished file")
    export.process.send_signal(number)
    assert export.process.wait() == 128 + number
    assert export.said() == ""
    assert os.listdir(file.parent) == ["backup.ndjson"]
    assert file.read_text() == "the old one"


def _loads(daemon):
    """Return the number of requests with keys that the daemon has answered."""
    rows = daemon.ask("timings")["timings"]
    return sum(sum(row["counts"]) for row in rows if row["operation"] == "load")


@pytest.mark.parametrize("number", SIGNALS)
def test_an_interrupted_import_has_imported_nothing(daemon, tmp_path, number):
    file = tmp_path / "many.tsv"
    file.write_bytes(MANY)
    import_ = daemon.tail("import", "--tsv", str(file))
    until(lambda: _loads(daemon) > 4, "some of the keys")
    import_.process.send_signal(number)
    assert import_.process.wait() == 128 + number
    assert import_.said() == "scuttled: interrupted: nothing imported\n"
    assert daemon.text("ls", "--count") == "0\n"
    daemon.cli("import", "--tsv", str(file))
    assert daemon.text("ls", "--count") == f"{KEYS}\n"
