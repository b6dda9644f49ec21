"""Operations: the methods of a data type that can be called by name (`scuttled call`)."""

import inspect
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, NamedTuple, TypeVar

from scuttled.errors import Refused, UsageError
from scuttled.util.units import a_model

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")


# Methods of the base class that data types are meant to override.
OVERRIDABLE = {
    *("history", "apply_update", "to_json", "whole", "told"),
    *("label", "value", "is_gone", "find_label", "check_slot"),
}


class Operation(NamedTuple):
    """A method of a data type that can be called by name."""

    name: str
    args: tuple[str, ...]
    args_min: int  # the number of required arguments
    words: str  # the first line of the docstring, which `scuttled model` shows
    writes: bool
    frees: bool


def operation(method: F) -> F:
    """Mark a method as callable by name. Its arguments and its result must be JSON values."""
    method.is_operation = True  # type: ignore[attr-defined]
    return method


def reading(method: F) -> F:
    """Mark an operation that changes nothing. It also works while the disk fails."""
    method.is_reading = True  # type: ignore[attr-defined]
    return operation(method)


def freeing(method: F) -> F:
    """Mark an operation that only deletes. It also works while disk or memory are full."""
    method.is_freeing = True  # type: ignore[attr-defined]
    return operation(method)


def is_operation(member: object) -> bool:
    """Return True if a class member was marked as an operation."""
    return inspect.isfunction(member) and getattr(member, "is_operation", False)


@cache
def rename_clashing_operations(data_type: type[T]) -> type[T]:
    """Return a user's data type, changed so that its operations replace nothing of scuttled.

    For example, an operation `count` would replace the number of slots that the base class has
    under that name. It is renamed to `count_`, and can still be called as `count`. A method that
    data types are meant to override stays if it takes the right number of arguments.
    """
    base = next(cls for cls in data_type.__mro__ if cls.__module__.startswith("scuttled."))
    members: dict[str, object] = {}
    for name, method in inspect.getmembers(data_type, is_operation):
        inherited = inspect.getattr_static(base, name, method)
        is_override = name in OVERRIDABLE and _arity(inherited) == _arity(method)
        if not is_operation(inherited) and not is_override:
            members |= {name: inherited, f"{name}_": method}
    return type(data_type.__name__, (data_type,), members) if members else data_type


def _arity(member: object) -> int:
    """Return the number of parameters of a function, or -1 if `member` is not one."""
    return len(inspect.signature(member).parameters) if inspect.isfunction(member) else -1


@cache
def operations(data_type: type) -> dict[str, Operation]:
    """Return the operations of a data type, sorted by name."""
    by_name = {}
    for name, method in inspect.getmembers(data_type, is_operation):
        parameters = list(inspect.signature(method).parameters.values())[1:]
        args_min = sum(parameter.default is parameter.empty for parameter in parameters)
        summary = (inspect.getdoc(method) or "").partition("\n")[0]
        writes = not getattr(method, "is_reading", False)
        public_name = name.rstrip("_")  # the underscore avoids a name of the base class
        args = tuple(parameter.name for parameter in parameters)
        frees = getattr(method, "is_freeing", False)
        by_name[public_name] = Operation(public_name, args, args_min, summary, writes, frees)
    return by_name


def call(model: Any, name: str, args: Iterable[Any]) -> Any:
    """Call an operation. Raises Refused if it is unknown, and UsageError if arguments are wrong."""
    known = operations(model.__class__)
    if name not in known:
        raise Refused(
            f"no operation '{name}' in {a_model(model.data_type)} "
            f"(allowed: {', '.join(sorted(known))})"
        )
    op = known[name]
    given = list(args)
    if not op.args_min <= len(given) <= len(op.args):
        raise UsageError(
            f"{name} takes {' '.join(op.args) or 'nothing'}, not {len(given)} arguments"
        )
    # Look it up in the class: instances have fields, such as `log`, that hide methods.
    cls = type(model)
    method = getattr(cls, f"{name}_", None) or getattr(cls, name)
    return method(model, *given)
