"""The text and binary forms of one-dimensional arrays, given the forms of their elements."""

from __future__ import annotations

import re
import struct
from collections.abc import Sequence

from crescando_postgres.errors import PgError
from crescando_postgres.types import oids
from crescando_postgres.types.invalid import SPACE, bad_binary, quoted

ELEMENTS_MAX = 1 << 20
"""The maximum number of elements in an array parameter."""

_BOUNDS = re.compile(r"\[(?:([+-]?\d{1,10}):)?([+-]?\d{1,10})\]\s*=\s*", re.ASCII)
_ELEMENT = re.compile(
    r"""\s*+(?:"((?:[^"\\]++|\\.)*+)"|((?:\s*+(?:[^\s"\\{},]++|\\.))++))\s*+(,|\}\Z)""", re.ASCII | re.DOTALL
)
_NESTED = re.compile(r"\{\s*\{|\[[^]]*\]\[", re.ASCII)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_NEEDS_QUOTES = re.compile(rb'[\s"\\{},]|\A(?:null)?\Z', re.IGNORECASE)
_INT = struct.Struct(">i")


def _too_many() -> PgError:
    return PgError("54000", f"array size exceeds the maximum allowed ({ELEMENTS_MAX})")


def _multidimensional() -> PgError:
    return PgError("0A000", "multidimensional arrays are not supported")


def split_array(string: str) -> list[str | None]:
    """Return the elements of an array literal."""
    rest = string.strip(SPACE)
    bounds = _BOUNDS.match(rest)
    rest = rest[bounds.end() :] if bounds else rest
    if _NESTED.match(rest):
        raise _multidimensional()
    if not bounds and rest[:1] == "{" and rest[1:].lstrip(SPACE) == "}":
        return []
    # Counting first refuses a huge array without parsing it; only quotes can hide a comma.
    if '"' not in rest and rest.count(",") >= ELEMENTS_MAX:
        raise _too_many()
    elements: list[str | None] = []
    at = 1
    while rest[:1] == "{" and (found := _ELEMENT.match(rest, at)):
        element = found[2] or found[1]
        if found[2] and element.lower() == "null":
            elements.append(None)
        else:
            elements.append(_ESCAPED.sub(r"\1", element) if "\\" in element else element)
        if len(elements) > ELEMENTS_MAX:
            raise _too_many()
        if found[3] == "}" and (not bounds or int(bounds[2]) - int(bounds[1] or 1) + 1 == len(elements)):
            return elements
        at = found.end()
    raise PgError("22P02", f"malformed array literal: {quoted(string)}")


def unpack_array(data: bytes, oid: int, element: int) -> list[bytes | None]:
    """Return the elements in the binary form of an array."""
    elements: list[bytes | None] = []
    try:
        dimensions, flags, sent = struct.unpack_from(">iiI", data)
        if not 0 <= dimensions <= 6 or flags not in (0, 1):
            raise bad_binary(oid)
        if sent != element:
            names = oids.type_name(sent), oids.type_name(element)
            raise PgError("42804", "binary data has array element type {} instead of {}".format(*names))
        if dimensions > 1:
            raise _multidimensional()
        count, at = _INT.unpack_from(data, 12)[0] if dimensions else 0, 12 + 8 * dimensions
        if count > ELEMENTS_MAX:
            raise _too_many()
        for _ in range(count):
            (size,) = _INT.unpack_from(data, at)
            if size < -1:
                raise bad_binary(oid)
            start, at = at + 4, at + 4 + max(size, 0)
            elements.append(None if size < 0 else data[start:at])
    except struct.error:
        raise bad_binary(oid) from None
    if count < 0 or at != len(data):
        raise bad_binary(oid)
    return elements


def array_text(elements: Sequence[bytes | None]) -> bytes:
    """Return the text form of an array."""
    return b"{" + b",".join(map(_element_text, elements)) + b"}"


def _element_text(element: bytes | None) -> bytes:
    if element is None:
        return b"NULL"
    if _NEEDS_QUOTES.search(element):
        return b'"' + element.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'
    return element


def pack_array(elements: Sequence[bytes | None], element: int, first: int = 1) -> bytes:
    """Return the binary form of an array whose subscripts start at `first`."""
    if not elements and first:
        return struct.pack(">iiI", 0, 0, element)
    header = struct.pack(">iiIii", 1, None in elements, element, len(elements), first)
    return header + b"".join(_INT.pack(-1) if x is None else _INT.pack(len(x)) + x for x in elements)
