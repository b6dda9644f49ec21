"""Capacity: writes are rejected before the models use up the memory of all machines."""

from unittest import mock

import pytest
from support.scenes import WALL, a_map, a_node, at, default, put, write

from scuttled.core.node.capacity import Capacity
from scuttled.core.node.catalog import Catalog
from scuttled.errors import StorageError


def test_at_the_limit_writes_are_rejected_and_updates_of_peers_accepted():
    node = a_node(1)
    node.capacity.max_bytes = 100_000
    for n in range(10):
        write(node, f"k{n}", "x" * 10_000)
    with pytest.raises(StorageError, match=r"write rejected: keys use 10\d.\d kB of 100.0 kB"):
        node.model_to_write("default", "map")
    with pytest.raises(StorageError):
        node.model_to_write("new", "map")
    assert "new" not in node.models
    put(default(node), "of a peer", "x" * 10_000)
    node.accepted(default(node), urgent=False)
    assert default(node).count == 11, "else nodes would differ for ever"
    model = node.model_to_write("default", "map", frees=True)
    for n in range(5):
        model.discard(f"k{n}", WALL)
    other = node.model_to_write("other", "map")
    node.model_to_write("default", "map")
    put(other, "from a peer", "x" * 100_000)
    node.maintain(at(2))
    with pytest.raises(StorageError):
        node.model_to_write("default", "map")


def test_a_write_measures_only_its_own_model():
    """All models are measured once a second."""
    catalog = Catalog(a_map().author)
    catalog.active = models = mock.MagicMock(wraps={"m": a_map()})
    capacity = Capacity(catalog, 10**9)
    for _ in range(100):
        capacity.check("m")
    assert models.items.call_count == 1
