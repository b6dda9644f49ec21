"""The table of control operations, against its documentation and what the operations do."""

import inspect
import re
from pathlib import Path
from types import ModuleType

import scuttled
from scuttled.api.rows import ChangeRow, CountRow, KeyRow, LogRow
from scuttled.daemon.control import requests
from scuttled.daemon.control.operation import DAEMON, NOTHING, ControlOperation
from scuttled.daemon.control.requests import OPERATIONS

CONTROL_MD = Path(scuttled.__file__).parent / "docs" / "reference/control.md"
MODULES = [found for found in vars(requests).values() if isinstance(found, ModuleType)]


def documented():
    """Fields and answer of each operation in the table under "Operations"."""
    table = CONTROL_MD.read_text("utf-8").partition("## Operations\n")[2].partition("\n## ")[0]
    rows = re.findall(r"(?m)^\| `(\w+)` \| (.*?) ?\| (.*) \|$", table)
    return {op: (set(re.findall(r"`([a-z_]+)", fields)), ok) for op, fields, ok in rows}


def test_every_operation_is_documented_with_the_fields_it_reads():
    table = documented()
    assert {op: fields for op, (fields, _) in table.items()} == {
        op: set(found.checks) for op, found in OPERATIONS.items()
    }
    rows = {"watch": ChangeRow, "list": KeyRow, "tally": CountRow, "log_follow": LogRow}
    for op, row in rows.items():
        assert f"`[{', '.join(row._fields)}]`" in table[op][1], op


def test_operations_have_different_names():
    values = [value for module in MODULES for value in vars(module).values()]
    names = [value.name for value in values if isinstance(value, ControlOperation)]
    assert sorted(names) == sorted(OPERATIONS)


def names_used(function):
    """All names in a function, and in those of its module that it uses."""
    ahead, found = [function.__code__], set()
    while ahead:
        code = ahead.pop()
        ahead += [inner for inner in code.co_consts if inspect.iscode(inner)]
        for name in set(code.co_names) - found:
            found.add(name)
            used = function.__globals__.get(name)
            if inspect.isfunction(used) and used.__module__ == function.__module__:
                ahead.append(used.__code__)
    return found


def test_every_operation_that_writes_declares_its_data_type():
    """Otherwise flow control would never delay it. Each write reaches the node through one of
    these methods."""
    for op, found in OPERATIONS.items():
        used = names_used(found.run)
        if used & {"accepted", "give_up", "restamp", "expel", "steps"}:
            assert found.writes != NOTHING, f"{op} writes: name its data type in writes=..."
        elif op == "verify":  # one of its fields makes it write
            assert callable(found.writes), op
        else:
            assert found.writes in (NOTHING, DAEMON), f"{op} writes nothing: writes=NOTHING"
    of_daemon = {op for op, found in OPERATIONS.items() if found.writes == DAEMON}
    assert of_daemon == {
        *("invite", "join", "leave", "log_level", "part", "reload", "withdraw"),
        *("register", "deregister", "report_run", "take_orders", "history_erase"),
    }
