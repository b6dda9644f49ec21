"""Breaks a rule of the product on purpose, to show that a checker notices."""

import inspect
import textwrap


def edit(monkeypatch, function, old, new):
    """Replace a text that occurs once in the source of a function."""
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(old) == 1
    names = {}
    exec(source.replace(old, new), function.__globals__, names)  # noqa: S102
    monkeypatch.setattr(function, "__code__", names[function.__name__].__code__)
