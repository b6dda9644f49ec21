"""A state on a volume that is full, by what the node holds or by other files."""

import errno
import os
import sqlite3
from contextlib import closing
from unittest.mock import Mock

import pytest
from support.scenes import WALL, default, node_id, put
from support.stores import RNG, begun, opened, started
from support.volumes import fill, volume

from scuttled.storage.directory import FILE, Directory
from scuttled.storage.errors import Full

MIB = 1 << 20


@pytest.fixture
def small(tmp_path):
    with volume(tmp_path, 3 * MIB):
        yield tmp_path


def save(node, storage):
    """Save like the flusher. Returns False if the disk is full."""
    node.accepted(default(node))
    try:
        storage.save(node)
    except Full:
        return False
    return True


def add_until_full(node, storage, size, together):
    """Save values of `size` bytes, `together` in each transaction. Returns their number."""
    count = 0
    while storage.measure_space() > size * together:
        for _ in range(together):
            put(default(node), f"{count}", "x" * size)
            count += 1
        assert save(node, storage)
    return count


@pytest.mark.parametrize(("size", "together"), [(20_000, 1), (100, 500), (100, 4000), (2_000, 200)])
def test_deletions_make_room_on_a_volume_that_is_full_of_keys(small, size, together):
    storage, node = started(small)
    count = add_until_full(node, storage, size, together)
    assert count * size > MIB / 2
    default(node).discard("0", WALL)
    assert save(node, storage)
    default(node).discard_all([str(number) for number in range(count)], WALL)
    assert save(node, storage)
    assert add_until_full(node, storage, size, together) * size > MIB / 2
    storage.close()
    storage, node = started(small)
    assert default(node).lookup(b"1").payload == b"x" * size


def test_a_volume_that_other_files_fill_takes_deletions_and_starts(small):
    storage, node = started(small)
    for number in range(100):
        put(default(node), str(number), "x" * 1000)
    assert save(node, storage)
    storage.empty_log()
    filler = fill(small)
    assert not storage.measure_space()
    default(node).discard("1", WALL)
    assert save(node, storage)
    put(default(node), "large", "x" * 200_000)
    assert not save(node, storage)
    default(node).discard("2", WALL)
    default(node).discard("large", WALL)
    assert save(node, storage), "what is deleted needs no room any more"
    storage.close()

    fill(small)
    storage, node = started(small)
    with closing(sqlite3.connect(small / FILE, timeout=0)) as reader:  # such as a backup
        assert reader.execute("SELECT count(*) FROM models").fetchone() > (0,)
    assert default(node).count == 98
    default(node).discard("3", WALL)
    assert save(node, storage)
    filler.unlink()
    assert storage.measure_space()
    put(default(node), "large", "x" * 200_000)
    assert save(node, storage)


def test_a_new_identity_on_a_full_volume_is_saved_once_there_is_room(small):
    storage, node = started(small)
    assert save(node, storage)
    storage.kill()
    (small / "reserve").unlink()
    filler = fill(small)
    storage = opened(small)
    begun_as = storage.begin(RNG.getrandbits, node_id(7)).identity
    assert begun_as.node_id == node_id(7)
    node = begun(storage)
    node.author.node_id = begun_as.node_id
    node.author.begin_life(begun_as.life)
    put(default(node), "k")
    assert not save(node, storage)
    filler.unlink()
    assert save(node, storage)
    storage.close()
    again = opened(small)
    assert (again.identity().node_id, again.identity().life) == (node_id(7), begun_as.life)
    assert again.begin(RNG.getrandbits, node_id(7)).warnings == []


def test_no_file_is_mapped_on_btrfs(tmp_path, monkeypatch):
    """A full disk or quota would end the process as soon as it changes one."""
    monkeypatch.setattr(os, "statvfs", lambda path: Mock(f_files=0))
    storage, node = started(tmp_path)
    for key in "ab":
        put(default(node), key)
        assert save(node, storage)
        assert not (tmp_path / f"{FILE}-shm").exists()
    storage.close()
    storage, node = started(tmp_path)
    assert default(node).count == 2


def test_a_folder_that_takes_no_more_files_has_no_reserve(tmp_path, monkeypatch):
    directory = Directory(tmp_path)
    monkeypatch.setattr(os, "open", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    assert not directory.reserve()
    directory.close()
