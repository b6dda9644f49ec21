"""Saved models: a file is believed only as a whole, and older files are read."""

import io
import os
import re
import warnings
from pathlib import Path

import pytest
from support.mutate import flipped
from support.scenes import TICKS, record, source, state
from support.streams import comes_to, joined

import scuttled
from scuttled import Author, Map, Set, load, new_author, save, signing_author
from scuttled.core.replica import sources
from scuttled.core.replica.update import TIMESTAMP_MAX, NodeId, stamp
from scuttled.errors import DataError, Refused, UsageError
from scuttled.library.model_file import UncheckedFile

DOCS = Path(scuttled.__file__).with_name("docs") / "reference/library.md"

# What was saved before files had a check: {"price": 100, "name": "apple"}, and a deletion.
OLD = bytes.fromhex(
    "000000269a02a16da36d617081c40c111111111111111100000001cf0018bcfe5680000380010100c2c2"
    "000000549703a16d0192c40c11111111111111110000000193c4130018bcfe56800000030005707269636531"
    "3030c4140018bcfe568000010100046e616d656170706c65c40f0018bcfe56800003000004676f6e6500c0c2"
    "000000209703a16d01900081c40c111111111111111100000001cf0018bcfe56800003c2"
)


async def test_the_data_type_of_the_documentation_is_short_and_is_replicated():
    blocks = re.findall(r"```python\n(.*?)```", DOCS.read_text("utf-8"), re.DOTALL)
    (code,) = [block for block in blocks if "class Longest" in block]
    assert len(code.splitlines()) < 30
    names = {}
    exec(code, names)  # noqa: S102 - it is our own documentation
    words, other = names["words"], names["Longest"]()
    other.local_update("hi")
    async with joined(words, other) as streams:
        await streams.synced.wait()
        assert other.best == words.best
        words.local_update("longer still")
        await comes_to(other, lambda: other.best == words.best)


def a_map():
    model = Map("m", Author(NodeId(b"\x11" * 8), now_ms=lambda: 1_700_000_000_000))
    model.set("price", 100)
    model.set("name", "apple")
    model.set("gone", 1)
    model.delete("gone")
    return model


def saved(model):
    file = io.BytesIO()
    save(model, file)
    return file.getvalue()


def refused(data):
    """The error that a load of `data` raises, after which the model is as it was."""
    model = Map("m")
    model.set("own", 1)
    before = state(model), model.floor.copy_times()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", UncheckedFile)
        with pytest.raises(DataError) as caught:
            load(model, io.BytesIO(data))
    assert (state(model), model.floor.copy_times()) == before
    return caught.value.message


def test_a_saved_model_is_merged_and_its_file_keeps_mode_and_link(tmp_path):
    one, two = a_map(), Map("m")
    save(one, tmp_path / "state")
    assert load(two, tmp_path / "state") == 3
    assert load(two, tmp_path / "state") == 0
    assert two.to_json() == {"price": 100, "name": "apple"}
    assert two.clock == one.clock
    for n in range(3000):  # saved in parts
        two.set(f"k{n}", "x" * 100)
    load(one, io.BytesIO(saved(two)))
    assert one.to_json() == two.to_json()
    file, link = tmp_path / "state", tmp_path / "link"
    save(Set(), file)
    file.chmod(0o640)
    link.symlink_to(file)
    save(a_map(), link)
    assert link.is_symlink()
    assert file.stat().st_mode & 0o777 == 0o640
    assert load(Map("m"), file) == 3
    assert sorted(path.name for path in tmp_path.iterdir()) == ["link", "state"]


def test_flipped_bits_cuts_and_added_bytes_are_noticed():
    for data in (saved(a_map()), saved(Map("empty"))):
        for bad in flipped(data):
            refused(bad)
        for end in range(1, len(data)):
            assert "too early" in refused(data[:end])
        for junk in (b"\0", b"\n", b"abc", b"\0\0\0\0", b"\xff" * 5, b"\0\0\0\1\x90"):
            refused(data + junk)
            refused(junk + data)


def test_a_file_of_another_kind_is_refused_and_its_kind_is_named():
    for data, words in (
        (b"", "is empty"),
        (b'{"v":1,"format":"scuttled"}\n', "scuttled import"),
        (b"SQLite format 3\0" + bytes(100), "a database"),
        (b"\x89PNG\r\n\x1a\n" + bytes(50), "not a saved map: frame of"),
        (b"key = value\n", "not a saved map: frame of"),
        (b"\x00\x00\x00\x02\x91\x07", "not a saved map"),
        (bytes(4096), "not a saved map"),
        (saved(Set()), "contains a set, not a map"),
        (saved(a_map()) * 2, "after the end"),
        (saved(a_map()).replace(b"apple", b"paple"), "damaged"),
    ):
        assert words in refused(data)


def test_loading_verifies_signatures_and_calls_callbacks():
    """A forged update in it must not silence its source (I4)."""
    author = signing_author(b"s" * 32)
    assert author.node_id == signing_author(b"s" * 32).node_id != signing_author().node_id
    assert author.life != signing_author(b"s" * 32).life  # a program that starts again (I5)
    one, two, seen = Map("m", author), Map("m", signing_author()), []
    two.on("update", seen.append)
    forger = Map("m", new_author())
    forger.set("k", "forged")
    with pytest.raises(DataError, match="not signed"):
        load(two, io.BytesIO(saved(forger)))
    assert len(two.clock) == 0
    one.update(j=1, k="v")
    assert load(two, io.BytesIO(saved(one))) == len(seen) == 2
    assert state(two) == state(one)
    update = seen[0].update
    assert author.verifier("m", update.source, update.record) == ""
    assert author.verifier("m", update.source, update.record[:-1] + b"x") == "with a bad signature"


def test_a_file_opened_as_text_is_refused(tmp_path):
    (tmp_path / "f").write_text("x")
    with (tmp_path / "f").open() as file, pytest.raises(UsageError, match="mode 'rb'"):
        load(Map(), file)


def test_an_old_file_is_loaded_and_differs_only_in_the_checksum():
    model = Map("m")
    with pytest.warns(UncheckedFile, match="no checksum.*save it again"):
        assert load(model, io.BytesIO(OLD)) == 3
    assert model.to_json() == {"price": 100, "name": "apple"}
    again = Map("m")
    load(again, io.BytesIO(saved(model)))  # without a warning
    assert again.to_json() == model.to_json()
    data = saved(a_map())
    at = OLD.rindex(b"\x90\x00\x81") + 1
    assert data[at : at + 1] == b"\xcf"
    length_at = OLD.rindex(b"\x00\x00\x00\x20") + 3
    head = OLD[:length_at] + bytes((OLD[length_at] + 8,))
    assert data[: len(head)] == head
    assert data[len(head) : at] + b"\x00" + data[at + 9 :] == OLD[len(head) :]


@pytest.fixture
def few_sources(monkeypatch):
    monkeypatch.setattr(sources, "SOURCES_MAX", 20)
    monkeypatch.setattr(sources, "GUEST_SOURCES_MAX", 10)


def written_by(count):
    model = Map()
    for n in range(count):
        model.receive([(source(n), [record(f"k{n}")])], stamp(TIMESTAMP_MAX))
        model.clock.advance(source(n), TICKS)
    return model


@pytest.mark.usefixtures("few_sources")
def test_a_program_with_a_new_author_at_each_start_is_refused_in_time():
    held = saved(Map())
    for start in range(11):
        model = Map()
        load(model, io.BytesIO(held))
        if start < 10:
            model.set(f"start{start}", 1)
            held = saved(model)
    with pytest.raises(Refused, match="'default' has the maximum of 10 sources") as no:
        model.set("start10", 1)
    assert "keep one author across restarts" in no.value.hint
    assert (model.size(), len(model.clock)) == (10, 10)


@pytest.mark.usefixtures("few_sources")
def test_a_file_with_too_many_sources_is_loaded_into_an_empty_model_only():
    """Such files were saved before there was a limit."""
    model = Map()
    model.set("mine", 1)
    before = state(model)
    words = "can't merge the saved model: too many sources in model 'default': 21"
    with pytest.raises(DataError, match=words):
        load(model, io.BytesIO(saved(written_by(20))))
    assert state(model) == before
    assert load(model, io.BytesIO(saved(written_by(19)))) == 19
    empty = Map()
    assert load(empty, io.BytesIO(saved(written_by(25)))) == 25
    with pytest.raises(Refused, match="has the maximum of 10 sources"):
        empty.set("more", 1)


def test_a_model_is_saved_into_a_named_pipe_which_stays(tmp_path):
    os.mkfifo(fifo := tmp_path / "fifo")
    save(model := Map(), expected := io.BytesIO())
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb") as pipe:
        save(model, fifo)
        assert pipe.read() == expected.getvalue()
    assert fifo.is_fifo()
