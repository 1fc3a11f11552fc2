"""`inspect.signature` evaluates annotations, so those of public names must not need the type checker."""

import inspect
import re
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest


def functions_of(value):
    members = [each for name, each in inspect.getmembers_static(value) if not name.startswith("_")]
    candidates = [value.__init__, *members] if inspect.isclass(value) else [value]
    unwrapped = (getattr(each, "fget", getattr(each, "__func__", each)) for each in candidates)
    return [each for each in unwrapped if inspect.isfunction(each)]


def is_readable(function):
    try:
        inspect.signature(function)
    except NameError:
        return False
    return True


@pytest.mark.parametrize("name", ["crescando", "crescando.dbapi", "crescando.spark"])
def test_every_public_signature_can_be_inspected(name):
    module = import_module(name)
    functions = [each for public in module.__all__ for each in functions_of(getattr(module, public))]

    assert functions
    assert [each.__qualname__ for each in functions if not is_readable(each)] == []


def test_every_signature_in_the_manual_can_be_inspected():
    pages = (each.read_text() for each in (Path(__file__).parents[1] / "docs").rglob("*.md"))
    names = {
        x for page in pages for x in re.findall(r"\.\. auto(?:class|function):: (crescando\.[\w.]+)", page)
    }
    functions = [each for name in sorted(names) for each in functions_of(resolve_name(name))]

    assert functions
    assert [each.__qualname__ for each in functions if not is_readable(each)] == []
