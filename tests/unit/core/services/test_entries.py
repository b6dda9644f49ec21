"""A member's row may hold anything under `services`."""

import json

from hypothesis import given
from hypothesis import strategies as st

from scuttled.api.services import INSTANCES_MAX, Service, State
from scuttled.core.services.entries import Entry, read_entries, write_entries

VALID = Entry("web", 80, "fd00::1", State.FAILING, 5, "HTTP 503", ("eu",), fail_open=True)
anything = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(), st.lists, max_leaves=4
)


def test_an_entry_is_read_as_it_was_written():
    assert read_entries(json.loads(json.dumps([VALID.to_json()]))) == [VALID]


@given(st.sampled_from(Entry._fields), anything)
def test_whatever_a_peer_writes_is_left_out_or_valid(field, value):
    for entry in read_entries([{**VALID.to_json(), field: value}, value]):
        Service(entry.name, entry.port, entry.address, entry.tags, meta=entry.meta).check()
        assert not any(char in entry.why for char in "\n\r\x1b")


def test_a_state_of_a_later_release_does_not_pass():
    (entry,) = read_entries([{**VALID.to_json(), "state": "warning"}])
    assert entry.state is State.STARTING


def test_a_row_with_too_many_instances_is_cut_off():
    listed = [VALID._replace(port=port).to_json() for port in range(1, 1000)]
    assert len(read_entries(listed)) == INSTANCES_MAX


def test_metadata_free_tags_and_a_host_name_are_read_as_written():
    entry = VALID._replace(address="db.example", tags=("v1.2 <ü>",), meta=(("a.b", 'x="y"'),))
    assert read_entries(json.loads(json.dumps(write_entries([entry])))) == [entry]


def test_invalid_tags_and_metadata_are_left_out_but_their_instance_is_not():
    texts = ["\x1b[2J", "\ud800", "\u202e", "é" * 200, 7, "good"]
    meta = {"a b": "c", **dict(zip("abcdef", texts, strict=True))}
    (entry,) = read_entries([{**VALID.to_json(), "tags": texts, "meta": meta}])
    assert (entry.tags, entry.meta) == (("good",), (("f", "good"),))


def test_of_one_name_and_port_a_passing_instance_is_written_last():
    passing = VALID._replace(address="10.0.0.1", state=State.PASSING)
    assert write_entries([passing, VALID])[-1] == passing.to_json()
