"""The identity of a node whose state directory was moved, copied, restored or lost (I5)."""

import os
import shutil

import pytest
from support.examples import DOCS, passage, shows
from support.scenes import node_id
from support.stores import ME, RNG, Store, opened

from scuttled.errors import StorageError
from scuttled.replica.update import make_source
from scuttled.storage.directory import FILE, LOCK, Directory, Identity
from scuttled.storage.storage import RANDOM_LIFE, StartResult, another_life


def run(directory, boot="boot", *, stop=Store.close, **more):
    storage = Store(directory, "normal")
    found = storage.begin(boot, RNG.getrandbits, **more)
    stop(storage)
    return found


def is_new_life(after, before):
    """True if the same node continues with a new, random life."""
    assert after.identity.node_id == before.identity.node_id
    return after.identity.life >= RANDOM_LIFE and after.identity.life != before.identity.life


# --- the database, and the file `identity` beside it ---------------------------------------------


def test_a_node_without_its_database_begins_a_new_life_if_it_is_known(tmp_path):
    before = run(tmp_path)
    (tmp_path / FILE).write_bytes(b"")
    after = run(tmp_path)
    assert is_new_life(after, before)
    for suffix in ("", "-wal", "-shm"):
        (tmp_path / f"{FILE}{suffix}").unlink(missing_ok=True)
    last = run(tmp_path)
    assert is_new_life(last, after)
    assert "the database of this node is missing" in last.warnings[0]
    before = run(tmp_path).identity
    (tmp_path / FILE).write_bytes(b"x" * 5000)
    (tmp_path / "identity").unlink()
    after = run(tmp_path).identity
    assert after.node_id != before.node_id
    assert after.life >= RANDOM_LIFE


@pytest.mark.parametrize("left", [b"", b"garbage", b"\xff\xfe", None])
def test_a_lost_identity_file_is_restored_from_the_database(tmp_path, left):
    before = run(tmp_path)
    (tmp_path / "identity").unlink()
    if left is not None:
        (tmp_path / "identity").write_bytes(left)
    assert run(tmp_path) == StartResult(before.identity, [])
    assert before.identity.node_id.hex() in (tmp_path / "identity").read_text()


def test_of_two_identities_the_one_of_this_nodes_key_counts(tmp_path):
    """A power cut may take a new id from the database, and not from the file beside it."""
    other = Identity(node_id(2), 9)
    for key, is_older in ((ME.node_id, False), (other.node_id, True)):
        storage = opened(tmp_path / key.hex())
        storage.begin("boot", RNG.getrandbits, ME.node_id)
        storage.directory.write_identity(other)
        storage.close()
        after = run(tmp_path / key.hex(), node_id=key)
        assert (after.identity.node_id, after.previous_id) == (key, None)
        assert (after.identity.life == 1, after.warnings == []) == (not is_older, not is_older)
    assert after.identity.life >= RANDOM_LIFE, "what it wrote in life 9 may be gone"
    assert "the database is older than the current id" in after.warnings[0]


def test_of_two_lives_the_later_counts_and_each_leaves_room(tmp_path):
    storage = opened(tmp_path)
    storage.directory.write_identity(Identity(ME.node_id, 5))
    assert storage.identity() == Identity(ME.node_id, 5)
    storage._note({"life": 7})
    assert storage.identity() == Identity(ME.node_id, 7)
    draws = iter([5, 5, 7])
    life = another_life(1, lambda bits: next(draws))
    assert life == RANDOM_LIFE + 5
    assert another_life(life, lambda bits: next(draws)) == RANDOM_LIFE + 7
    most = another_life(1, lambda bits: (1 << bits) - 1)
    assert make_source(ME.node_id, most + (1 << 30))


# --- copies --------------------------------------------------------------------------------------


def test_no_new_life_begins_after_a_move_a_restart_or_a_failed_start(tmp_path):
    before = StartResult(run(tmp_path / "state").identity, [])
    assert run(tmp_path / "state", stop=Store.kill) == before
    (tmp_path / "state").rename(tmp_path / "moved")
    assert run(tmp_path / "moved") == before
    before = run(tmp_path)
    Store(tmp_path).kill()
    (tmp_path / "identity.new").mkdir()
    with pytest.raises(StorageError, match="identity"):
        run(tmp_path)
    Store.open[0].close()
    (tmp_path / "identity.new").rmdir()
    assert run(tmp_path) == StartResult(before.identity, [])


def test_each_copy_begins_its_own_life(tmp_path):
    before = run(tmp_path / "state")
    lives = {before.identity.life}
    for name in ("one", "two"):
        shutil.copytree(tmp_path / "state", tmp_path / name)
        copy = run(tmp_path / name)
        assert is_new_life(copy, before)
        (warning,) = copy.warnings
        manual = passage(DOCS / "machines.md", "warning the state directory was copied")
        assert shows(manual, f"warning {warning}")
        lives.add(copy.identity.life)
        assert run(tmp_path / name) == StartResult(copy.identity, [])
    assert len(lives) == 3
    assert run(tmp_path / "state") == StartResult(before.identity, [])


@pytest.mark.parametrize("restored", ["all files in place", "the database"])
def test_a_restored_backup_is_noticed(tmp_path, restored):
    before = run(tmp_path / "state")
    shutil.copytree(tmp_path / "state", tmp_path / "backup")
    run(tmp_path / "state")
    if restored == "the database":
        os.replace(tmp_path / "backup" / FILE, tmp_path / "state" / FILE)
    else:
        shutil.copytree(tmp_path / "backup", tmp_path / "state", dirs_exist_ok=True)
    assert is_new_life(run(tmp_path / "state"), before)


def test_a_cloned_machine_begins_a_new_life(tmp_path):
    """Made from an image on which scuttled ran: every file is in its place."""
    card = "52:54:00:00:00:01"
    image = run(tmp_path, "1", marks=("image", card))
    more_cards = run(tmp_path, "2", marks=("image", card, "52:54:00:00:00:02"))
    assert more_cards == StartResult(image.identity, [])
    renamed = run(tmp_path, "3", marks=("web1", card))
    assert is_new_life(renamed, image)
    assert "may be a clone" in renamed.warnings[0]
    unnamed = run(tmp_path, "3", marks=("localhost", card))
    assert unnamed == StartResult(renamed.identity, []), "it has not been given its name yet"
    other_card = run(tmp_path, "4", marks=("web1", "52:54:00:00:00:03"))
    assert is_new_life(other_card, renamed)
    assert run(tmp_path, "5", marks=("web1",)) == StartResult(other_card.identity, []), (
        "nothing differs"
    )


def test_another_disk_in_the_same_boot_is_a_clone(tmp_path, monkeypatch):
    monkeypatch.setattr(Directory, "device", 6)  # in a container it may be 0, which tells nothing
    before = run(tmp_path)
    monkeypatch.setattr(Directory, "device", 7)
    after = run(tmp_path)
    assert is_new_life(after, before)
    monkeypatch.setattr(Directory, "device", 8)
    rebooted = run(tmp_path, "another boot")
    assert rebooted.identity.life == after.identity.life, "a boot may renumber the disks"


# --- the mark of a run that may forget -----------------------------------------------------------


def test_a_run_that_was_marked_to_its_end_is_followed_by_a_new_life(tmp_path):
    def marked_to_the_end(storage):
        storage.directory.mark()
        storage.close()

    def marked_for_a_while(storage):
        storage.directory.mark()
        storage.unmark()
        storage.close()

    before = run(tmp_path, stop=marked_for_a_while)
    assert run(tmp_path, stop=marked_to_the_end) == StartResult(before.identity, [])
    after = run(tmp_path)
    assert is_new_life(after, before)
    assert "sent updates that it could not save" in after.warnings[0]
    assert run(tmp_path, stop=marked_to_the_end) == StartResult(after.identity, [])
    lock = tmp_path / LOCK
    assert b"!" in lock.read_bytes()
    lock.write_bytes(lock.read_bytes().replace(b"!", b"-"))
    last = run(tmp_path)
    assert is_new_life(last, after), "to lose the mark changes the lock, which the database knows"
    assert run(tmp_path) == StartResult(last.identity, [])
