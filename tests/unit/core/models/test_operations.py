"""Operations: methods of a data type that are called by name."""

from unittest import mock

import pytest
from support.scenes import WALL, a_map

from scuttled.core.models.map import Map
from scuttled.core.models.operations import call, operation, operations, reading
from scuttled.core.models.registry import MODELS, add_type, make_model
from scuttled.core.replica.default_author import new_author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.errors import ConfigError, Refused, UsageError


class Sample:
    data_type = "sample"

    @operation
    def greet(self, name, mark="!"):
        """Say hello.

        And no more.
        """
        return f"{name}{mark}"

    def secret(self):
        """Not an operation."""


def test_an_operation_has_a_name_arguments_and_a_first_line():
    greet = ("greet", ("name", "mark"), 1, "Say hello.", True, False)
    assert operations(Sample) == {"greet": greet}
    known = operations(Map)
    assert [*known] == ["delete", "get", "has", "plant", "set", "size", "tree"]
    assert all(op.words for op in known.values())


def test_only_arguments_that_have_a_default_may_be_left_out():
    assert call(Sample(), "greet", ["x"]) == "x!"
    assert call(Sample(), "greet", ["x", "?"]) == "x?"
    for args in ([], ["a", "b", "c"]):
        with pytest.raises(UsageError, match=f"greet takes name mark, not {len(args)} arguments"):
            call(Sample(), "greet", args)
    with pytest.raises(
        Refused, match="no operation 'secret' in a model of type sample \\(allowed: greet\\)"
    ):
        call(Sample(), "secret", [])


class Names(Slots):
    """Its operations have names that its base has, too."""

    data_type = "names"

    @operation
    def log(self, name):
        """A field of each model."""
        self.fill(name.encode(), 1, b"", self.now_ms())

    @reading
    def count(self):
        """A property."""
        return "own"

    @reading
    def shown(self):
        """A method that the base calls itself."""
        return "shown"

    @reading
    def to_json(self):
        """An override."""
        return [self.label(slot).decode() for slot in self.shown()]


class Nameless(Scuttlebutt):
    data_type = 5


def test_a_type_without_a_name_is_refused():
    with pytest.raises(ConfigError, match="invalid data_type 5: expected a name"):
        add_type(f"{__name__}:Nameless")


def test_operations_may_have_names_that_the_base_of_their_type_has():
    with mock.patch.dict(MODELS):
        assert add_type(f"{__name__}:Names") is add_type(f"{__name__}:Names")
        model = make_model("m", "names", new_author())
    assert isinstance(model, Names)
    assert [*operations(type(model))] == ["count", "log", "shown", "to_json"]
    call(model, "log", ["a"])
    assert call(model, "count", []) == "own"
    assert call(model, "shown", []) == "shown"
    assert call(model, "to_json", []) == ["a"]
    assert model.count == model.log.end == 1


def test_the_operations_of_a_map_are_called_by_name():
    model = a_map()
    rev = call(model, "set", ["k", {"a": [1, None]}])
    assert model.find("k", WALL).rev == rev
    assert call(model, "get", ["k"]) == {"a": [1, None]}
    assert call(model, "has", ["k"]) is True
    assert call(model, "size", []) == 1
    assert call(model, "delete", ["k"]) is True
    assert call(model, "delete", ["k"]) is False
    assert call(model, "get", ["k"]) is None
    call(model, "set", ["k", "5"])
    before = model.log.end
    assert call(model, "get", ["k"]) == "5", "text stays text"
    for name, args in (("has", ["x"]), ("size", []), ("delete", ["x"])):
        call(model, name, args)
    assert model.log.end == before, "reading writes nothing"
