"""The cursor file is replaced as a whole, and checked when it is read."""

import os

import pytest

from scuttled.errors import DataError
from scuttled.tools.watch.cursor_file import CursorFile


def test_a_cursor_is_synced_before_it_replaces_the_file_and_the_folder_after(tmp_path, monkeypatch):
    file, synced = tmp_path / "cursor", []
    monkeypatch.setattr(os, "fsync", lambda fd: synced.append((os.fstat(fd).st_ino, file.exists())))
    CursorFile(str(file)).save("c1")
    assert synced == [(file.stat().st_ino, False), (tmp_path.stat().st_ino, True)]


def test_a_cursor_file_with_any_bit_flipped_is_refused_and_left_as_it_is(tmp_path):
    """A cursor with another number would silently skip changes."""
    file = tmp_path / "cursor"
    CursorFile(str(file)).save("9f3a.1.36:m=12")
    whole = file.read_bytes()
    for at in range(8 * (len(whole) - 1)):  # except for the newline at the end
        flipped = bytearray(whole)
        flipped[at // 8] ^= 1 << at % 8
        file.write_bytes(flipped)
        with pytest.raises(DataError, match="the file is damaged"):
            CursorFile(str(file)).read()
    assert file.read_bytes() == flipped
    file.write_text("c7\n")
    assert CursorFile(str(file)).read() == "c7", "older versions wrote no checksum"


def test_the_temporary_cursor_file_of_a_killed_run_is_removed(tmp_path):
    running, killed = (f".[a].{pid}.unfinished" for pid in (os.getppid(), (1 << 22) + 1))
    for name in (running, killed):
        (tmp_path / name).touch()
    CursorFile(str(tmp_path / "[a]")).save("c1")
    assert sorted(os.listdir(tmp_path)) == [running, "[a]"]
