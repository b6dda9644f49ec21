"""Files of different databases, or of different times, in one state directory."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.scenes import WALL, default, write
from support.stores import ME, RNG, Store, begun

from scuttled.storage import database
from scuttled.storage.directory import FILE
from scuttled.storage.errors import Damaged

WAL = f"{FILE}-wal"


class Run:
    """One run of a daemon."""

    def __init__(self, directory):
        self.storage = Store(directory)
        self.warnings = " ".join(self.storage.begin(RNG.getrandbits).warnings)
        self.node = begun(self.storage)
        self.file = self.storage.next_file

    def to_journal(self, key):
        write(self.node, key)
        self.storage.append(batch := self.node.durability.for_journal(), self.file)
        self.node.durability.note_in_journal(batch)
        return self

    def to_database(self, key):
        write(self.node, key)
        self.file += 1
        self.storage.save(self.node, self.file)
        return self

    def keys(self):
        return "".join(sorted(default(self.node).to_json()))


def files(directory, pattern="*"):
    return {path.name: path.read_bytes() for path in directory.glob(pattern)}


def put(directory, contents):
    for name, content in contents.items():
        (directory / name).write_bytes(content)


def killed(run, home):
    """End a run without the checkpoint that SQLite makes when it is closed; return the files."""
    left = files(home)
    run.storage.kill()
    put(home, left)
    return left


def stopped(run, home):
    run.storage.save(run.node, run.file + 1)
    run.storage.close()
    return files(home)


def copy_by_sqlite(directory, how):
    copy = directory.with_name("copy")
    if how == "reused":  # SQLite counts on from the header of the target
        shutil.copy(directory / FILE, copy)
    with closing(sqlite3.connect(directory / FILE)) as db:
        if how == "vacuum":
            db.execute("VACUUM INTO ?", (str(copy),))
        else:
            with closing(sqlite3.connect(copy)) as target:
                db.backup(target)
    return {FILE: copy.read_bytes()}


@pytest.mark.parametrize("end", [killed, stopped])
@pytest.mark.parametrize("later", ["journal", "database", "checkpoint"])
@pytest.mark.parametrize("backup", ["close", "kill", "backup", "reused", "vacuum"])
def test_a_backup_over_a_later_state_gives_the_backup(tmp_path, backup, later, end):
    home = tmp_path / "state"
    run = Run(home).to_database("a")
    if backup in ("close", "kill"):
        run.to_journal("b")
        saved = killed(run, home) if backup == "kill" else stopped(run, home)
        run = Run(home)
    else:
        run.to_database("b")
        saved = copy_by_sqlite(home, backup)
    run.to_journal("c")
    if later != "journal":
        run.to_database("d")
    if later == "checkpoint":
        run.storage.empty_log()
        run.to_database("e").to_journal("f")
    replaced = end(run, home)
    put(home, saved)
    run = Run(home)
    assert (run.keys(), run.storage.damage) == ("ab", "")
    run.to_database("g").storage.close()
    kept = files(home, "*.damaged*").values()
    for name, content in replaced.items():
        if name not in saved and name.startswith((WAL, "journal")) and b"default" in content:
            assert content in kept, name


@pytest.mark.parametrize("restore", ["cp", ".restore"])
@pytest.mark.parametrize("later", [Run.to_journal, Run.to_database])
@pytest.mark.parametrize("before", ["log", "empty log", "vacuum"])
@pytest.mark.parametrize("backup", ["backup", "reused", "vacuum"])
def test_the_first_write_after_a_backup_does_not_undo_its_restore(
    tmp_path, backup, before, later, restore
):
    home = tmp_path / "state"
    run = Run(home).to_database("a")
    if before == "vacuum":
        run.storage._database.vacuum()
    if before != "log":
        run.storage.empty_log()
    saved = copy_by_sqlite(home, backup)
    killed(later(run, "b"), home)
    if restore == "cp":
        put(home, saved)
    else:
        with closing(sqlite3.connect(tmp_path / "copy")) as copy:
            with closing(sqlite3.connect(home / FILE)) as db:
                copy.backup(db)
    run = Run(home)
    assert run.keys() == "a"
    assert all(str(path) in run.warnings for path in home.glob("*.damaged*"))
    assert not ("was replaced" in run.warnings and "is missing" in run.warnings)
    killed(run.to_journal("c"), home)
    assert Run(home).keys() == "ac"


@pytest.mark.parametrize("later", [Run.to_journal, Run.to_database])
@pytest.mark.parametrize("by", ["this release", "an earlier release"])
def test_a_database_that_the_daemon_has_shrunk_is_no_copy(tmp_path, monkeypatch, by, later):
    run = Run(tmp_path).to_database("a")
    with monkeypatch.context() as patch:
        if by == "an earlier release":  # it recorded nothing, and kept a higher schema_version
            patch.setattr(database, "ORIGINAL", database.ORIGINAL + 1)
            patch.setattr(database, "_STAMP", "unknown")
        run.storage._database.vacuum()
        run.storage.empty_log()
        killed(later(run, "b"), tmp_path)
    run = Run(tmp_path)
    assert (run.keys(), run.warnings) == ("ab", "")


@pytest.mark.parametrize("content", [b"", bytes(4096)])
def test_an_empty_journal_file_is_reported_but_not_kept(tmp_path, content):
    killed(Run(tmp_path).to_database("a"), tmp_path)
    (path,) = tmp_path.glob("journal.*")
    path.write_bytes(content)
    warning = f"{path} is empty: writes may be missing until peers send them again"
    assert Run(tmp_path).warnings == warning
    assert files(tmp_path, "*.damaged*") == {}


@pytest.mark.parametrize("statement", ["VACUUM", "ANALYZE", "PRAGMA wal_checkpoint(PASSIVE)"])
@pytest.mark.parametrize("is_first", [False, True])
def test_a_log_that_another_program_has_used_is_still_valid(tmp_path, statement, is_first):
    run = Run(tmp_path).to_database("a")
    if is_first:
        run.storage.empty_log()
    with closing(sqlite3.connect(tmp_path / FILE)) as db:
        db.execute(statement)
    killed(run.to_database("b").to_journal("c"), tmp_path)
    run = Run(tmp_path)
    assert (run.keys(), files(tmp_path, "*.damaged*")) == ("abc", {})


def test_a_torn_first_transaction_is_not_taken_for_a_foreign_log(tmp_path):
    run = Run(tmp_path).to_database("a")
    run.storage.empty_log()
    journal = files(run.to_journal("b").storage.directory.path, "journal.*")
    log = bytearray(killed(run.to_database("c"), tmp_path)[WAL])
    log[32 + 24 + 40 : 32 + 24 + 100] = bytes(60)  # in the header of page 1
    put(tmp_path, {**journal, WAL: log})
    assert Run(tmp_path).keys() == "ab"


@pytest.mark.parametrize("origin", ["earlier", "other"])
def test_a_log_of_another_time_or_database_is_set_aside(tmp_path, origin):
    home = tmp_path / "state"
    source = home if origin == "earlier" else tmp_path / "other"
    run = Run(source).to_database("a")
    log = files(source, WAL)
    run.storage.close()
    Run(home).to_database("a").to_database("b").storage.close()
    put(home, log)
    run = Run(home)
    assert run.keys() == "ab"
    assert f"set aside in {next(home.glob('*.damaged*'))}" in run.warnings
    assert list(files(home, "*.damaged*").values()) == [log[WAL]]


@pytest.mark.parametrize("content", [None, b""])
def test_the_log_of_a_lost_database_is_kept(tmp_path, content):
    log = killed(Run(tmp_path).to_database("a"), tmp_path)[WAL]
    (tmp_path / FILE).unlink()
    if content is not None:
        (tmp_path / FILE).write_bytes(content)
    assert Path(Store(tmp_path).damage.partition("set aside as ")[2]).read_bytes() == log
    assert log in files(tmp_path, "*.damaged*").values()


def test_batches_that_follow_a_lost_transaction_are_rejected(tmp_path):
    """The journal never had what only that transaction saved, but its clocks cover it."""
    run = Run(tmp_path).to_database("a").to_journal("b")
    before = files(tmp_path)
    killed(run.to_database("c").to_journal("d"), tmp_path)
    put(tmp_path, before)
    assert Run(tmp_path).keys() == "ab"


@pytest.mark.parametrize("lost", [WAL, "journal.*"])
def test_a_lost_log_or_only_journal_file_is_reported(tmp_path, lost):
    killed(Run(tmp_path).to_database("a"), tmp_path)
    (path,) = tmp_path.glob(lost)
    path.unlink()
    assert "is missing: writes may be missing" in Run(tmp_path).warnings


@pytest.mark.parametrize("transactions", [1, 2, 3])
def test_the_journal_of_another_database_is_kept_but_not_used(tmp_path, transactions):
    """Its number may be lower than that of the own file, equal or higher."""
    home, other = tmp_path / "state", tmp_path / "other"
    Run(home).to_database("a").to_database("a").storage.close()
    run = Run(other)
    for _ in range(transactions):
        run.to_database("x")
    journal = files(run.to_journal("y").storage.directory.path, "journal.*")
    put(home, journal)
    run = Run(home)
    assert run.keys() == "a"
    assert "does not continue the database" in run.warnings
    run.to_database("b")
    assert list(files(home, "*.damaged").values()) == list(journal.values())


def test_the_journal_outlasts_starts_that_never_write_the_database(tmp_path):
    Run(tmp_path).to_database("a").storage.close()
    for key in "bcde":
        killed(Run(tmp_path).to_journal(key), tmp_path)
    run = Run(tmp_path)
    assert (run.keys(), files(tmp_path, "*.damaged*")) == ("abcde", {})


def test_the_journal_is_not_loaded_into_the_replacement_of_a_damaged_database(tmp_path):
    killed(Run(tmp_path).to_database("a").to_journal("b"), tmp_path)
    storage = Store(tmp_path)
    storage.replace_database(Damaged("can't read", tmp_path, "corrupt data"), WALL, ME)
    assert list(storage.load()) == []


def test_the_database_of_a_stopped_daemon_is_complete(tmp_path):
    Run(tmp_path / "state").to_journal("a").to_database("b").storage.close()
    (tmp_path / "new").mkdir()
    shutil.copy(tmp_path / "state" / FILE, tmp_path / "new")
    run = Run(tmp_path / "new")
    assert (run.keys(), "journal" in run.warnings) == ("ab", False)
    assert files(tmp_path / "state", "journal.*") == {}
