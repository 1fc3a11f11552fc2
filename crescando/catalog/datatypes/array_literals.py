"""The string form of one-dimensional arrays, such as ``{1,NULL,"a b"}`` or ``[0:1]={1,2}``."""

import re
from collections.abc import Callable, Iterable
from typing import Any

from crescando.catalog.datatypes.registry import DataError, StoreLimitError

ELEMENTS_MAX = 1 << 20
"""The maximum number of elements in an array."""

SPACE = " \t\n\r\v\f"

_BOUNDS = r"(?a)\[(?:([+-]?\d{1,10}):)?([+-]?\d{1,10})\]\s*=\s*"
_ELEMENT = r"""(?as)\s*+(?:"((?:[^"\\]++|\\.)*+)"|((?:\s*+(?:[^\s"\\{},]++|\\.))++))\s*+(,|\}\Z)"""
_NESTED = r"(?a)\{\s*\{|\[[^]]*\]\["
_UNUSUAL_BOUNDS = r"(?a)\[[-+\d:]*(?:\d{11}|\]\s+\[)"
"""PostgreSQL also reads bounds with many leading zeros, and space between dimensions."""
_SPECIAL = frozenset(SPACE + '"\\{},')


class Shifted(list[Any]):
    """An array whose subscripts start at `lower`. Those of a plain list start at 1."""

    lower: int


def lower_bound(array: list[Any]) -> int:
    """Return the first subscript of an array."""
    return array.lower if isinstance(array, Shifted) else 1


def starting_at(lower: int, elements: Iterable[Any]) -> list[Any]:
    """Return an array with a first subscript. An empty one has none."""
    if lower == 1:
        return list(elements)
    array = Shifted(elements)
    array.lower = lower
    return array or []


def mapped(function: Callable[[Any], Any], array: list[Any]) -> list[Any]:
    """Apply a function to the elements that are not NULL."""
    return starting_at(lower_bound(array), [None if each is None else function(each) for each in array])


def too_many() -> DataError:
    """Return the error for an array above `ELEMENTS_MAX`."""
    return DataError("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")


def multidimensional() -> DataError:
    """Return the error for an array of arrays."""
    return DataError("0A000", "multidimensional arrays are not supported")


def split_array(string: str) -> list[Any]:
    """Return the elements of an array literal, as strings or None."""
    rest, lower = string.strip(SPACE), 1
    if bounds := re.match(_BOUNDS, rest):
        rest, lower = rest[bounds.end() :], int(bounds[1] or 1)
        if int(bounds[2]) < lower:
            raise DataError("2202E", "upper bound cannot be less than lower bound")
    if re.match(_NESTED, rest):
        raise multidimensional()
    if not bounds and rest[:1] == "{" and rest[1:].lstrip(SPACE) == "}":
        return []
    # Counting first refuses a huge array without parsing it; only quotes can hide a comma.
    if '"' not in rest and rest.count(",") >= ELEMENTS_MAX:
        raise too_many()
    elements: list[str | None] = []
    at, match = 1, re.compile(_ELEMENT).match
    while rest[:1] == "{" and (found := match(rest, at)):
        element = found[2] or found[1]
        if found[2] and element.lower() == "null":
            elements.append(None)
        else:
            elements.append(re.sub(r"(?s)\\(.)", r"\1", element) if "\\" in element else element)
        if len(elements) > ELEMENTS_MAX:
            raise too_many()
        if found[3] == "}" and (not bounds or int(bounds[2]) - lower + 1 == len(elements)):
            return starting_at(lower, elements)
        at = found.end()
    error = StoreLimitError if re.match(_UNUSUAL_BOUNDS, rest) else DataError
    raise error("22P02", f'malformed array literal: "{string[:100]}{"..." * (len(string) > 100)}"')


def join_array(strings: list[Any]) -> str:
    """Return the literal of an array whose elements are strings or None."""
    lower = lower_bound(strings)
    bounds = "" if lower == 1 else f"[{lower}:{lower + len(strings) - 1}]="
    return f"{bounds}{{{','.join(map(_quoted, strings))}}}"


def _quoted(string: str | None) -> str:
    if string is None:
        return "NULL"
    if string and _SPECIAL.isdisjoint(string) and string.lower() != "null":
        return string
    return '"' + string.replace("\\", "\\\\").replace('"', '\\"') + '"'
