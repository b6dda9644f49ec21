"""Loading many keys with one request: modes, expiry and what is refused.

tests/virtual/test_backups.py has how an import treats existing keys."""

from contextlib import suppress

import pytest
from support.control_caller import NodeCaller
from support.scenes import WALL, a_node, default, put

from scuttled.api.limits import EXPIRES_MS_MAX
from scuttled.core.models.map import Map
from scuttled.core.replica.change import BYTES, CLEAR, DELETED, OWN, SIGNED, TEXT, make_change
from scuttled.errors import DataError, Refused, StorageError, UsageError
from scuttled.util.units import format_bytes


class Caller(NodeCaller):
    def load(self, *pairs, model="m", kind="text", **fields):
        return self.ok("load", model=model, kind=kind, pairs=list(pairs), **fields)

    def held(self):
        """All keys of all models of users, with their values."""
        models = {model.name: model for model in self.node.user_models()}
        return {name: dict(model) for name, model in models.items() if isinstance(model, Map)}

    def counts(self, *pairs, **fields):
        """Load pairs into the default model. Returns how many were set, left, and expired."""
        return tuple(self.load(*pairs, model="default", **fields).values())


@pytest.fixture
def caller():
    return Caller()


@pytest.fixture
def model(caller):
    return default(caller.node)


def test_missing_sets_only_keys_that_are_absent_and_set_writes_every_key(caller, model):
    put(model, "there")
    put(model, "gone")
    model.discard("gone", WALL)
    model.put("over", TEXT, b"", WALL - 10, ttl_ms=5)
    pairs = ["there", b"x", "gone", b"x", "over", b"x", "new", b"x"]
    assert caller.counts(*pairs, mode="missing") == (3, 1, 0)
    assert model.find("there", WALL).payload == b"v"
    end = model.log.end
    for _ in range(2):  # also if they are the same
        assert caller.counts(*pairs) == (4, 0, 0)
    assert model.log.end == end + 8


def test_merge_compares_value_kind_and_expiry(caller, model):
    for value, kind, expires_ms, counts in (
        (b"1", "text", WALL + 9, (0, 1, 0)),
        (b"2", "text", WALL + 9, (1, 0, 0)),
        (b"1", "json", WALL + 9, (1, 0, 0)),
        (b"1", "text", WALL + 5, (1, 0, 0)),
        (b"1", "text", 0, (1, 0, 0)),
    ):
        model.put("k", TEXT, b"1", WALL, ttl_ms=9)
        assert caller.counts("k", value, mode="merge", kind=kind, expires_ms=[expires_ms]) == counts


def test_a_key_expires_at_its_own_time_never_or_by_the_models_ttl(caller, model):
    model.set_options(WALL, ttl_ms=100)
    pairs = ["at", b"", "never", b"", "model's", b"", "last", b""]
    times = [WALL + 7, 0, None, EXPIRES_MS_MAX]
    assert caller.counts(*pairs, expires_ms=times) == (4, 0, 0)
    slots = [model.find(key, WALL) for key in pairs[::2]]
    assert [slot.expires_ms for slot in slots] == [WALL + 7, 0, WALL + 100, EXPIRES_MS_MAX]


def test_text_that_is_not_utf_8_is_kept_as_bytes(caller, model):
    assert caller.counts("k", b"\xff", mode="merge") == (1, 0, 0)
    assert caller.counts("k", b"\xff", mode="merge", kind="bytes") == (0, 1, 0)
    assert model.find("k", WALL).kind == BYTES


@pytest.mark.parametrize(
    ("fields", "error", "words"),
    [
        ({"pairs": ["k"]}, UsageError, "load needs pairs"),
        ({"pairs": ["j", b"", "", b""]}, DataError, "key of 0 bytes"),
        ({"pairs": ["j", b"", "k", 5]}, UsageError, "value must be bytes, not int"),
        ({"mode": "replace"}, UsageError, "'replace' \\(allowed: set, merge, missing"),
        ({"expires_ms": []}, UsageError, "load of 1 keys needs 1 expires_ms"),
        ({"expires_ms": [-1]}, UsageError, "expires_ms -1 \\(allowed: 0 to"),
        ({"expires_ms": [True]}, UsageError, "expires_ms True"),
        ({"expires_ms": [EXPIRES_MS_MAX + 1]}, UsageError, "allowed: 0 to"),
    ],
)
def test_an_invalid_load_is_refused_and_writes_nothing(caller, fields, error, words):
    with pytest.raises(error, match=words):
        caller.ask("load", **{"kind": "text", "pairs": ["k", b"v"], **fields})
    assert caller.held() == {"default": {}}


# -- bulks


def test_requests_with_more_take_effect_with_the_last_load(caller):
    assert caller.load("a", b"1", "b", b"1", more=True) == {"held": True}
    caller.load("a", b"2", model="n", more=True)
    caller.ask("model_create", model="s", type="set", more=True)
    caller.ask("call", model="s", operation="add", args=["x"], more=True)
    assert caller.held() == {"default": {}}
    one = {"count": 1, "left": 0, "expired": 0}
    done = caller.load("a", b"3", delete=["b", "none"], mode="merge")
    assert done == {"models": {"m": one, "n": one}}
    assert caller.held() == {"default": {}, "m": {"a": "3"}, "n": {"a": "2"}}
    assert caller.node.models["s"].to_json() == ["x"]
    assert caller.load("b", b"1") == one, "the bulk is over"


def test_a_bulk_deletes_existing_keys_except_in_a_dry_run(caller):
    caller.load("a", b"1", "b", b"1")
    for dry_run, left in ((True, {"a": "1", "b": "1"}), (False, {"a": "2"})):
        caller.load("a", b"2", more=True)
        done = caller.load(delete=["b", "none"], mode="merge", dry_run=dry_run)
        assert done["models"] == {"m": {"count": 1, "left": 0, "expired": 0, "deleted": 1}}
        assert caller.held()["m"] == left


@pytest.mark.parametrize("size", [60_000, 200_000])
def test_a_bulk_that_is_too_large_writes_nothing(caller, size):
    """One that can never fit fails before its end."""
    caller.load("old", b"x" * 50_000)
    caller.node.capacity.max_bytes = 100_000
    over = format_bytes(caller.node.capacity.used() + size + 4 * 232 - 100_000)
    for key in "abcd":
        with suppress(StorageError):
            caller.load(key, b"x" * (size // 4), model="new", more=True)
    with pytest.raises(StorageError, match=f"of 100.0 kB .*, {over} too much") as caught:
        caller.load()
    assert "raise storage.max_size" in caught.value.hint
    assert caller.held() == {"default": {}, "m": {"old": "x" * 50_000}}
    caller.load("small", b"")


def test_calls_that_can_never_fit_fail_before_the_end_of_the_bulk(caller):
    caller.node.capacity.max_bytes = 100_000
    call = {"model": "new", "operation": "append", "args": ["x" * 90_000], "more": True}
    for _ in range(2):
        caller.ok("call", **call)
    with pytest.raises(StorageError, match="too much"):
        caller.ok("call", **call)


def test_a_bulk_that_does_not_grow_fits_on_a_full_node(caller):
    """Replaced values and unchanged keys need no further memory."""
    caller.load(*(part for key in "abcd" for part in (key, b"x" * 50_000)))
    caller.node.capacity.max_bytes = 100_000
    with pytest.raises(StorageError):
        caller.load("e", b"")
    caller.load("a", b"x" * 90_000, mode="missing", more=True)
    assert caller.load(mode="missing")["models"]["m"] == {"count": 0, "left": 1, "expired": 0}
    caller.load("e", b"x" * 60_000, more=True)
    caller.load("a", b"y", delete=["b", "c"])
    assert caller.held()["m"].keys() == {"a", "d", "e"}


def test_a_bulk_loads_only_into_maps_of_users(caller):
    caller.ask("model_create", model="s", type="set")
    for model, words in {"s": "is a set, not a map", "_members": "is read-only"}.items():
        with pytest.raises(Refused, match=words):
            caller.load("k", b"v", model=model, more=True)


@pytest.mark.parametrize(
    ("created", "operation", "words"),
    [
        ("l", "nope", "no operation 'nope'"),
        ("other", "append", "needs a model_create"),
        ("default", "append", "is a map, no"),
    ],
)
def test_a_bulk_with_a_request_that_fails_writes_nothing(caller, created, operation, words):
    caller.load("k", b"v", more=True)
    caller.ask("model_create", model=created, type="log", more=True)
    caller.ask("call", model="l", operation=operation, args=[1], more=True)
    with pytest.raises((Refused, UsageError), match=words):
        caller.load()
    assert caller.held() == {"default": {}}
    assert caller.node.models.keys() == {"default", "_members"}


def field(row, value=b"v"):
    return make_change(row + b"\0field", TEXT, value)


@pytest.mark.parametrize(
    ("fields", "error", "words"),
    [
        ({"changes": [make_change(b"no field", TEXT)]}, DataError, "invalid change for a doc"),
        ({"changes": ["text"]}, DataError, "invalid change for a doc"),
        ({"changes": [make_change(CLEAR, OWN)]}, DataError, "drops the model"),
        ({"changes": [make_change(b"r\0f", TEXT | SIGNED, bytes(96))]}, DataError, "is signed"),
        ({"delete": ["k"]}, UsageError, "changes for other types"),
        ({"type": "map", "model": "m", "changes": [field(b"r")]}, UsageError, "for other types"),
        ({"type": "set"}, Refused, "is loaded as a doc, not a set"),
        ({"model": "default"}, Refused, "is a map, not a doc"),
    ],
)
def test_a_bulk_with_invalid_changes_writes_nothing(caller, fields, error, words):
    caller.load(model="d", type="doc", changes=[field(b"good")], more=True)
    with pytest.raises(error, match=words):
        caller.load(**{"model": "d", "type": "doc", **fields})
    assert caller.node.models.keys() == {"default", "_members"}


def test_changes_that_replace_a_model_fit_on_a_full_node(caller):
    caller.load(model="d", type="doc", changes=[field(b"old", b"x" * 90_000)])
    caller.node.capacity.max_bytes = 100_000
    new = field(b"new", b"x" * 90_000)
    with pytest.raises(StorageError):
        caller.load(model="d", type="doc", changes=[new])
    caller.load(model="d", type="doc", changes=[make_change(b"old\0field", DELETED), new])
    assert caller.node.models["d"].rows() == ["new"]


def test_a_bulk_that_would_create_too_many_models_writes_nothing(caller, monkeypatch):
    monkeypatch.setattr("scuttled.core.node.catalog.MODELS_MAX", 3)
    for name in "abc":
        caller.load("k", b"v", model=name, more=True)
    with pytest.raises(Refused, match=r"too many models \(at most 3\)"):
        caller.load()
    assert caller.held() == {"default": {}}


def test_a_bulk_with_a_lost_request_writes_nothing(caller):
    caller.load("a", b"1", more=True)
    for kept in (1, 0):  # the second time on a new connection
        with pytest.raises(Refused, match=f"lost: 2 requests were sent, {kept} arrived"):
            caller.load("c", b"1", held=2)
    assert caller.held() == {"default": {}}
    caller.load("a", b"1", more=True)
    assert caller.load("b", b"1", held=1)["models"]["m"]["count"] == 2
    with pytest.raises(UsageError, match="get can't have more \\(allowed: load, call, "):
        caller.ask("get", model="default", more=True)


def test_a_bulk_is_saved_together():
    caller = Caller(a_node(1, stored=True))
    for model in ("m", "n"):
        for part in range(3):
            pairs = [each for n in range(500) for each in (f"{part}/{n}", b"v")]
            caller.load(*pairs, model=model, more=True)
    caller.load()
    batch = caller.node.durability.for_journal()
    assert [len(part.entries) for part in batch.models if part.name in "mn"] == [1500, 1500]
