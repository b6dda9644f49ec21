"""What is loaded is what was saved: entries, clocks, floors, the hlc and the list of peers."""

import errno
import os
import shutil
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
from support.nodes import MemoryDisk
from support.scenes import TICKS, WALL, a_node, default, entries, put, source, state, write
from support.stores import ME, Store, begun, opened, pieces, started

from scuttled.core.node.catalog import drop_for_clash
from scuttled.core.node.durability import HLC_AHEAD_TICKS
from scuttled.core.replica.change import TEXT
from scuttled.core.replica.checkpoint import Batch, ModelBatch
from scuttled.errors import CantCreate, StorageError
from scuttled.storage import model_tables
from scuttled.storage.directory import FILE, Identity
from scuttled.storage.schema import SCHEMA

# --- whole nodes ---------------------------------------------------------------------------------


def test_saved_models_are_the_same_after_a_restart(tmp_path):
    """Also what was collected, which only the marks know, and what has expired since."""
    storage, node = started(tmp_path)
    for n in range(100):
        write(node, f"k{n}", "x" * n)
    default(node).discard("k5", WALL)
    deletion = default(node).log.end - 1
    default(node).put("ttl", TEXT, b"v", WALL, ttl_ms=10)
    model = node.model_to_write("other", "map")
    put(model, "k", "of another model")
    node.accepted(model)
    for collect in (False, True):
        if collect:
            default(node).collect(lambda source, time: True, WALL + 1, alone=True)
        node.accepted(default(node))
        storage.save(node)
        storage.close()
        storage, again = started(tmp_path)
        assert list(again.models) == list(node.models)
        for model in again.user_models():
            before = node.models[model.name]
            assert state(model) == state(before)
            assert entries(model.log) == entries(before.log)
            assert model.log.end >= before.log.end, "a position never means another update later"
            assert model.is_saved
        assert default(again).count == default(node).count == 100
        node = again
    assert (default(node).log.live, default(node).log.forgotten) == (100, deletion)
    node.expire(WALL + 20)
    node.accepted(default(node))
    storage.save(node)
    storage.close()
    again = default(started(tmp_path)[1])
    assert again.has_expired(b"ttl")
    assert again.expire(WALL + 30) == 0
    assert (again.count, again.tombstones) == (99, 1)


def test_other_users_cannot_read_a_new_database_in_a_public_directory(tmp_path):
    tmp_path.chmod(0o755)
    storage, node = started(tmp_path)
    storage.save(node)
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("scuttled.db*")} == {0o600}


def test_the_hlc_is_on_disk_ahead_of_its_use_and_exact_after_a_clean_stop(tmp_path):
    storage, node = started(tmp_path)
    storage.save(node)
    node.author.hlc.observe(node.author.hlc.last + 2 * HLC_AHEAD_TICKS)
    update = write(node, "k")
    for expected in (update.timestamp + HLC_AHEAD_TICKS, 0):  # about once a second
        batch = node.durability.for_journal()
        assert batch.hlc == expected
        storage.append(batch, 0)
        node.durability.note_in_journal(batch)
        write(node, "k2")
    last = node.author.hlc.last
    storage.kill()
    storage = opened(tmp_path)
    assert storage.identity().last == update.timestamp + HLC_AHEAD_TICKS
    storage.close(last)
    storage = opened(tmp_path)
    assert storage.identity().last >= last
    assert write(begun(storage), "k", wall_ms=WALL - 1000).timestamp > last


def test_the_disk_of_the_simulation_keeps_what_storage_keeps(tmp_path):
    """What is in the journal, too, and after each step."""
    storage, disk = opened(tmp_path / "state"), MemoryDisk(ME.node_id)
    node = begun(storage)
    for n in range(30):
        for key in range(40 * n, 40 * n + 100) if n < 5 else (n % 7,):  # blocks, then rows
            write(node, f"k{key}", str(n))
        batch = disk.take(node, journal=n % 4 > 0)
        disk.write(batch)
        if n % 4:
            storage.append(batch, n // 4)
        else:
            storage.write(batch, n // 4)
        disk.tell(node, batch)
        again = opened(shutil.copytree(tmp_path / "state", tmp_path / f"copy{n}"))
        assert list(again.load()) == list(disk.load()) != []
        assert state(default(a_node(1, disk=disk))) == state(default(node))


# --- batches -------------------------------------------------------------------------------------


def test_a_batch_is_written_whole_or_not_at_all(tmp_path):
    storage = opened(tmp_path)
    good = ModelBatch("a", "map", pieces((0, source(1), b"x" * 9)), [(source(1), 5)], 1, 1, live=1)
    bad = ModelBatch("b", "map", pieces((0, source(2), 2**70)), [(source(2), 5)], 1, 1)
    late = ModelBatch("a", "map", pieces((1, source(3), b"y" * 9)), [(source(3), 2**70)], 2, 1)
    for other in (bad, late, late):
        with pytest.raises((TypeError, OverflowError, StorageError)):
            storage.write(Batch([good, other], 1))
        assert storage._database.db.execute("SELECT * FROM entries").fetchall() == []
    assert storage.identity() == ME
    storage.write(Batch([good], 2))
    (saved,) = storage.load()
    assert (saved.name, saved.records, saved.clock) == ("a", [b"x" * 9], {source(1): 5})
    assert storage.identity() == Identity(ME.node_id, 2)


def test_models_keep_entries_clocks_and_floors_apart(tmp_path):
    storage = opened(tmp_path)
    one, two = source(1), source(2)
    old = pieces(*((at, one, b"old" * 5) for at in range(9)))
    batch = ModelBatch("a", "map", old, [(one, 5)], 9, 1, live=9, floor=[(one, 2)])
    storage.write(Batch([batch, batch._replace(name="b"), batch._replace(name="c")], 1))
    rest = ModelBatch("b", "map", pieces(), [], 9, 0, start=9, freed=range(9), floor=[(one, 4)])
    storage.write(Batch([rest], 1))
    new = pieces((9, two, b"new" * 5))
    replacing = ModelBatch("c", "map", new, [(two, 7)], 10, 2, live=1, floor=[(two, 1)])
    storage.write(Batch([replacing._replace(replace=True, whole_clocks=True)], 1))
    assert {m.name: (m.records, m.clock, m.floor) for m in storage.load()} == {
        "a": ([b"old" * 5] * 9, {one: 5}, {one: 2}),
        "b": ([], {one: 5}, {one: 4}),
        "c": ([b"new" * 5], {two: 7}, {two: 1}),
    }


@pytest.mark.parametrize(("block_min", "expected"), [(64, [3000]), (10_000, [1000, 2000, 3000])])
def test_loading_reports_its_progress(tmp_path, monkeypatch, block_min, expected):
    monkeypatch.setattr(model_tables, "BLOCK_MIN", block_min)
    monkeypatch.setattr(model_tables, "LOAD_ROWS", 1000)
    storage, node = started(tmp_path)
    for n in range(3000):
        write(node, f"k{n}")
    storage.save(node)
    reports = []
    list(storage.load(lambda rows, total: reports.append((rows, total))))
    assert [rows for rows, _ in reports][: len(expected)] == expected
    assert {total for _, total in reports} == {reports[-1][0]}


# --- the directory -------------------------------------------------------------------------------


def test_a_directory_is_created_and_locked_even_if_its_lock_is_removed(tmp_path):
    directory = tmp_path / "new" / "deeper"
    storage = Store(directory)
    assert (storage.identity(), list(storage.load())) == (None, [])
    for _ in range(2):
        with pytest.raises(CantCreate, match=rf"other scuttled \(pid {os.getpid()}\)") as caught:
            Store(directory)
        assert caught.value.hint
        (directory / "lock").unlink(missing_ok=True)
    storage.close()
    opened(directory)
    (tmp_path / "file").write_text("in the way")
    with pytest.raises(CantCreate, match="can't use the state directory"):
        Store(tmp_path / "file")


def test_a_read_only_directory_is_reported_with_the_setting_of_the_unit(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "open", Mock(side_effect=OSError(errno.EROFS, "Read-only file system")))
    with pytest.raises(CantCreate, match="Read-only file system") as caught:
        Store(tmp_path)
    assert f"ReadWritePaths={tmp_path};" in caught.value.hint


def test_a_newer_schema_is_refused_and_left_as_it_is(tmp_path):
    opened(tmp_path).close()
    with closing(sqlite3.connect(tmp_path / FILE)) as db:
        db.execute(f"PRAGMA user_version = {SCHEMA + 1}")
    with pytest.raises(StorageError, match=rf"has schema version {SCHEMA + 1} .*: up to {SCHEMA}"):
        Store(tmp_path)
    with closing(sqlite3.connect(tmp_path / FILE)) as db:
        db.execute(f"PRAGMA user_version = {SCHEMA}")
    assert Store(tmp_path).identity() == ME


@pytest.mark.parametrize("is_link", [False, True])
def test_a_long_write_ahead_log_is_moved_into_the_database(tmp_path, monkeypatch, is_link):
    if is_link:  # the log is then beside its target
        (tmp_path / FILE).symlink_to(tmp_path / "other.db")
    monkeypatch.setattr("scuttled.storage.storage.CHECKPOINT_BYTES", 100_000)
    storage, node = started(tmp_path)
    for n in range(40):
        write(node, f"k{n}", "x" * 10_000)
    storage.save(node)
    assert (tmp_path / FILE).stat().st_size > 400_000
    assert storage.bytes < 900_000
    storage.close()
    assert default(begun(opened(tmp_path))).count == 40


def test_the_journal_of_a_lost_database_is_not_used(tmp_path):
    """Its clocks cover updates that were in the database."""
    storage, node = started(tmp_path)
    write(node, "k")
    storage.save(node)
    write(node, "j")
    storage.append(node.durability.for_journal(), 0)
    storage.kill()
    (tmp_path / FILE).unlink()
    assert list(opened(tmp_path).load()) == []
    assert (tmp_path / "journal.0.damaged").stat().st_size > 0


def test_a_new_life_is_in_the_identity_file_before_it_is_in_the_database(tmp_path):
    storage, node = started(tmp_path)
    storage.save(node)
    node.note_lost_storage(WALL)
    (tmp_path / "identity.new").mkdir()
    batch = node.durability.for_database()
    with pytest.raises(StorageError, match=r"can't write .*identity: Is a directory"):
        storage.write(batch)
    assert storage.identity().life == 1
    (tmp_path / "identity.new").rmdir()
    storage.write(batch)
    assert storage.directory.read_identity().life == 2
    storage.close()
    assert opened(tmp_path).identity().life == 2


def test_a_model_that_is_replaced_by_another_type_leaves_no_folds(tmp_path):
    storage, node = started(tmp_path)
    old = node.model_to_write("m", "map")
    old.commit([(source(9, life), TICKS) for life in range(1, 10)])
    old.fold(old.clock.copy_times())
    drop_for_clash(old, node.wall_ms)
    node.accepted(old)
    storage.save(node)
    node._archive(old)
    node.model_for_peer("m", "counter")
    storage.save(node)
    (saved,) = [each for each in storage.load() if each.name == "m"]
    assert (saved.data_type, saved.folds) == ("counter", [])


def test_folds_are_saved_in_order_and_replace_the_rows_of_their_sources(tmp_path):
    storage, node = started(tmp_path)
    model = default(node)
    for first in (1, 10):
        model.commit([(source(9, life), TICKS) for life in range(first, first + 9)])
        storage.save(node)
        model.fold(model.clock.copy_times())
        storage.save(node)
    (saved,) = [each for each in storage.load() if each.name == "default"]
    assert (saved.clock, len(saved.clock)) == (model.clock.copy_times(), 1)
    assert saved.folds == [fold.packed for fold in model.folds.known]
    storage._database.db.execute("DELETE FROM folds WHERE number = 1")
    with pytest.raises(StorageError, match="corrupt data in the folds of default"):
        list(storage.load())
