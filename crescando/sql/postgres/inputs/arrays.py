"""Parses one-dimensional arrays."""

from __future__ import annotations

import re

from crescando.errors import PostgresError
from crescando.sql.postgres.inputs.invalid import SPACE, quoted

ELEMENTS_MAX = 1 << 20
"""The maximum number of elements in an array parameter."""

_BOUNDS = re.compile(r"\[(?:([+-]?\d{1,10}):)?([+-]?\d{1,10})\]\s*=\s*", re.ASCII)
_ELEMENT = re.compile(
    r"""\s*+(?:"((?:[^"\\]++|\\.)*+)"|((?:\s*+(?:[^\s"\\{},]++|\\.))++))\s*+(,|\}\Z)""", re.ASCII | re.DOTALL
)
_NESTED = re.compile(r"\{\s*\{|\[[^]]*\]\[", re.ASCII)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)


def too_many() -> PostgresError:
    """Return the error for an array above `ELEMENTS_MAX`."""
    return PostgresError("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")


def multidimensional() -> PostgresError:
    """Return the error for an array of arrays."""
    return PostgresError("0A000", "multidimensional arrays are not supported")


def split_array(string: str) -> list[str | None]:
    """Return the elements of an array literal."""
    rest = string.strip(SPACE)
    bounds = _BOUNDS.match(rest)
    rest = rest[bounds.end() :] if bounds else rest
    if _NESTED.match(rest):
        raise multidimensional()
    if not bounds and rest[:1] == "{" and rest[1:].lstrip(SPACE) == "}":
        return []
    # Counting first refuses a huge array without parsing it; only quotes can hide a comma.
    if '"' not in rest and rest.count(",") >= ELEMENTS_MAX:
        raise too_many()
    elements: list[str | None] = []
    at = 1
    while rest[:1] == "{" and (found := _ELEMENT.match(rest, at)):
        element = found[2] or found[1]
        if found[2] and element.lower() == "null":
            elements.append(None)
        else:
            elements.append(_ESCAPED.sub(r"\1", element) if "\\" in element else element)
        if len(elements) > ELEMENTS_MAX:
            raise too_many()
        if found[3] == "}" and (not bounds or int(bounds[2]) - int(bounds[1] or 1) + 1 == len(elements)):
            return elements
        at = found.end()
    raise PostgresError("22P02", f"malformed array literal: {quoted(string)}")
