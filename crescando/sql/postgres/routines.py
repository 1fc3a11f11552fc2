"""The dialect's own routines, which work on the text form of arrays and JSON, and on regular expressions."""

from __future__ import annotations

import json
from decimal import Decimal
from functools import partial
from typing import Any

from crescando.engine.statement.functions import STRING_LENGTH_MAX
from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.floats import float4_text, float8_text
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.inputs.arrays import split_array
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.system import Array, Functions

SERIES_MAX = 100_000
"""The maximum number of values of ``generate_series``, unless it is a plain item of FROM."""


ROUTINES = Functions()
_add, _define = ROUTINES.add, ROUTINES.define

# Conversions


def _alias_in(kind: str, session: Any, name: str) -> Any:
    return session.oid_of(name, kind)


def _alias_out(kind: str, session: Any, oid: int) -> Any:
    return session.name_of(oid, kind)


for _kind in (oids.TYPES[each].name for each in oids.ALIASES):
    _add(f"{_kind} input", f"text -> {_kind}", partial(_alias_in, _kind), takes_session=True)
    _add(f"{_kind} output", "oid -> text", partial(_alias_out, _kind), takes_session=True)
for _kind in ("bool", "uuid", "json", "jsonb"):
    _add(f"{_kind} input", f"{_kind} -> {_kind}", lambda value: value)
_add("float4 output", "float4 -> text", float4_text)
_add("float8 output", "float8 -> text", float8_text)
_add("float4 digits", "float4 -> float8", "{:.6g}".format)


@_define("numeric input", "numeric -> float8")
def _numeric(value: Decimal) -> float:
    if Decimal(repr(float(value))) != value:
        raise unsupported(f"a cast of the string {value!s:.60} to numeric", "Give a precision and scale.")
    return float(value)


# Arrays


@_define("array cast", "_text oid -> _text")
def _cast(array: Array, element: int) -> Array:
    return Array((x if x is None else parser(element)(x) for x in array), array.first)


@_define("array key", "_text bool -> text")
def _sort_key(array: Array, is_integer: bool) -> str:
    keys = ("\3" if x is None else f"\2{int(x) + (1 << 63):020}" if is_integer else f"\2{x}" for x in array)
    return "\1".join(keys)


@_define("array series", "int8 int8 int8? -> _int8")
def _series(first: int, last: int, step: int = 1) -> Array:
    if not step:
        raise PostgresError("22023", "step size cannot equal zero")
    if (last - first) // step >= SERIES_MAX:
        message = f"generate_series can return at most {SERIES_MAX:,} values here"
        raise PostgresError("54000", message, hint="Use it in FROM, without WITH ORDINALITY.")
    return Array(range(first, last + (1 if step > 0 else -1), step))


@_define("array_cat", "_text _text -> _text", is_strict=False)
def _concatenated(a: Array | None, b: Array | None) -> Array | None:
    return Array(a + b, a.first) if a and b else a or (a if b is None else b)


@_define("array_to_string", "_text text text? -> text", is_strict=False)
def _joined(array: Array | None, separator: str | None, null: str | None = None) -> str | None:
    if array is None or separator is None:
        return None
    if len(array) * (len(separator) + len(null or "")) > STRING_LENGTH_MAX:
        raise PostgresError("54000", "the result of array_to_string is too long")
    return separator.join(x for x in (null if x is None else x for x in array) if x is not None)


@_define("string_to_array", "text text -> _text", is_strict=False)
def _split(string: str | None, separator: str | None) -> Array | None:
    if not string or separator is None:
        return None if string is None else Array(string)
    return Array(string.split(separator) if separator else [string])


@_define("array_position", "_text text -> int4", is_strict=False)
def _position(array: Array | None, element: str | None) -> int | None:
    return array.first + array.index(element) if array and element in array else None


@_define("array_remove", "_text text -> _text", is_strict=False)
def _without(array: Array | None, element: str | None) -> Array | None:
    return array and Array((x for x in array if x != element), array.first)


_add("array of", "-> _text", lambda *elements: Array(elements), is_strict=False)
_add("array input", "text -> _text", lambda string: Array(split_array(string)))
_add("array from JSON", "text -> _text", lambda string: Array(json.loads(string)))
_add("array to JSON", "_text -> text", json.dumps)
_add(
    "array subscript",
    "_text int4 -> text",
    lambda a, n: a[n - a.first] if 0 <= n - a.first < len(a) else None,
)
_add("operator @>", "_text _text -> bool", lambda a, b: None not in b and {*b} <= {*a})
_add("operator &&", "_text _text -> bool", lambda a, b: bool({*a} & {*b} - {None}))
_add("cardinality", "_text -> int4", len)
_add("array_length", "_text int4 -> int4", lambda a, n: len(a) if a and n == 1 else None)
_add("array_lower", "_text int4 -> int4", lambda a, n: a.first if a and n == 1 else None)
_add("array_upper", "_text int4 -> int4", lambda a, n: a.first + len(a) - 1 if a and n == 1 else None)
_add("JSON rows", "text -> text", "unnest(CAST(CAST({} AS JSON) AS VARCHAR[]))")
_add("JSON of rows", "text -> text", "to_json(CAST(ARRAY{} AS VARCHAR[]))")
