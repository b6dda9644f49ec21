"""Updates that are saved together share a row, a block. What is read is the log all the same."""

import random
from contextlib import suppress

import pytest
from support.scenes import WALL, default, entries, source, state, write
from support.stores import RNG, FailingDisk, begun, opened, started

from scuttled.errors import StorageError
from scuttled.replica.checkpoint import Updates
from scuttled.storage import log_tables
from scuttled.storage.log_tables import BLOCK_BYTES_MAX, pack, split_by_size, unpack

ONE, TWO = source(1), source(2)
MORE = [pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 40)]


def count(storage):
    """Rows, blocks and holes."""
    db = storage._database.db
    tables = ("entries", "blocks", "holes")
    return tuple(db.execute(f"SELECT count(*) FROM {t}").fetchone()[0] for t in tables)  # noqa: S608


def burst(node, names, value="v"):
    for n in names:
        write(node, f"k{n}", value)


def restarted(storage, directory):
    """After a clean stop, which notes how many rows there are."""
    storage.close()
    again = opened(directory)
    again.begin("boot", RNG.getrandbits)
    return again, begun(again)


@pytest.mark.parametrize("seed", [*range(4), *MORE])
def test_random_changes_on_a_failing_disk_are_read_as_the_log(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(log_tables, "BLOCK_MIN", 4)
    monkeypatch.setattr(log_tables, "BLOCK_BYTES_MAX", 2000)
    monkeypatch.setattr(log_tables, "THINNED_MAX", 1)
    rng = random.Random(seed)

    def chance():
        return rng.choice(("before", "after")) if rng.random() < 0.3 else ""

    storage, node = restarted(opened(tmp_path), tmp_path)
    storage.save(node)
    for _ in range(6):
        database = storage._database
        database.db = FailingDisk(database.db, chance)
        look = database._measure_files

        def look_at_failing_disk(look=look):
            if rng.random() < 0.1:
                raise PermissionError("permission denied")
            return look()

        monkeypatch.setattr(database, "_measure_files", look_at_failing_disk)
        for _ in range(20):
            first = rng.randrange(60)
            burst(node, range(first, first + rng.choice((1, 2, 5, 30))), "v" * rng.randrange(90))
            for n in range(rng.randrange(6)):
                default(node).discard(f"k{n}", WALL)
            default(node).collect(lambda *_: rng.random() < 0.5, WALL + 1)
            node.accepted(default(node))
            if (batch := node.durability.for_database()) is not None:
                with suppress(StorageError):
                    storage.write(batch)
                    node.durability.note_in_database(batch)
        database.db = database.db._db
        monkeypatch.setattr(database, "_measure_files", look)
        storage.save(node)
        before = default(node)
        storage, node = restarted(storage, tmp_path)
        assert entries(default(node).log) == entries(before.log)
        assert state(default(node)) == state(before)


def test_a_block_is_rewritten_at_half_its_size_and_deleted_empty(tmp_path):
    storage, node = started(tmp_path)
    storage.save(node)
    rows = count(storage)[0]
    burst(node, range(200))
    storage.save(node)
    assert count(storage) == (rows, 1, 0)
    for n in range(99):  # each saved by itself has a row
        burst(node, [n], "new")
        storage.save(node)
    assert count(storage) == (rows + 99, 1, 99)
    burst(node, [99], "new")
    storage.save(node)
    assert count(storage) == (rows + 100, 1, 0)
    storage, node = restarted(storage, tmp_path)
    burst(node, range(100, 200), "new")
    storage.save(node)
    assert count(storage)[1:] == (1, 0), "the block of the new ones"
    assert default(node).count == 200


def test_large_values_have_rows_of_their_own():
    large = [b"x" * BLOCK_BYTES_MAX] * 100
    parts = list(split_by_size(Updates(range(100), [ONE] * 100, large)))
    assert all(len(part.records) < log_tables.BLOCK_MIN for part in parts)
    assert [at for part in parts for at in part.positions] == list(range(100))


@pytest.mark.parametrize("positions", [range(5, 8), [5, 9, 70]])
@pytest.mark.parametrize("sources", [[ONE] * 3, [ONE, TWO, ONE]])
def test_a_block_is_read_as_it_was_written(positions, sources):
    updates = Updates(positions, sources, [b"x", b"", b"z"])
    assert unpack(pack(updates), 5) == updates
