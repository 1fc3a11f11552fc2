"""Import modules before their first use, for a test that replaces a name in all of them."""

from contextlib import suppress
from functools import cache
from importlib import import_module
from pkgutil import walk_packages

from crescando.common.lazy import resolve_all


@cache
def import_all(*prefixes: str) -> None:
    """Import every module of some packages, whose names end with a dot, and what they import lazily."""
    for prefix in prefixes:
        for each in walk_packages(import_module(prefix.rstrip(".")).__path__, prefix):
            with suppress(ImportError):  # It needs an optional library.
                resolve_all(import_module(each.name))
