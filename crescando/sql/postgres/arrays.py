"""Binds the operators and functions of arrays, those that return sets, and those that build or read JSON."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import rules
from crescando.sql.postgres.inputs.arrays import multidimensional
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.scope import Query
from crescando.sql.postgres.types import BPCHAR, INT4, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import (
    Value,
    as_element,
    common_type,
    converted,
    padded,
    required,
    routine,
    scalar,
    unified,
)
from crescando.sql.routines import JSON_LIST
from crescando.sql.tree import Node, function, literal

_ONE = Value(literal(1), INT4)


def _constant(value: object) -> Value:
    return Value(literal(value), TEXT)


def is_array(value: Value) -> bool:
    """Return whether a value is an array or a vector."""
    return value.type.category == "array"


def _element(name: str, arguments: Sequence[Value], kind: Type) -> Value:
    """Call a routine that returns an element in its text form."""
    if kind.is_alias or kind.name in ("numeric", "bytea", "bpchar"):
        return converted(routine(name, *arguments), kind)
    return routine(name, *arguments, result=kind)


def subscript(array: Value, index: Value) -> Value:
    """Bind ``array[index]``."""
    if not is_array(array):
        raise PostgresError("42804", f"cannot subscript type {array.type} because it is not an array")
    value = _element("array subscript", (array, required(index, INT4, "a subscript")), array.type.element)
    return replace(value, name=array.name, is_name_weak=array.is_name_weak)


def unnested(array: Value) -> Value:
    """Return the elements of an array as rows. Several in one select list advance together."""
    value = _element("JSON rows", [routine("array to JSON", array)], array.type.element)
    return replace(value, name=array.name)


def of_items(given: Sequence[Value]) -> Value:
    """Bind ``ARRAY[...]``."""
    items, kind = unified(given, "ARRAY")
    if kind.category == "array":
        raise multidimensional()
    if kind.is_float:
        items = [converted(each, kind) for each in items]
    elif kind == BPCHAR:
        items = [
            replace(x, shown=padded(y).node) if y.type.length else x
            for x, y in zip(items, given, strict=True)
        ]
    return Value.of(kind.array, "array", items)


def of_rows(query: Query) -> Value:
    """Bind ``ARRAY(query)``."""
    if len(query.outputs) != 1:
        raise PostgresError("42601", "subquery must return only one column")
    tree = query.converted(lambda _, value: as_element(value))[0]
    rows = routine("JSON of rows", Value(Node("subquery", this=tree), TEXT))
    return replace(routine("array from JSON", rows, result=scalar(query.outputs[0]).type.array), name="array")


def ordinals(arrays: Sequence[Value]) -> Value:
    """Return the array of the positions in the longest of `arrays`."""
    lengths = [routine("cardinality", each).node for each in arrays]
    return routine("array series", _ONE, Value(function("greatest", literal(0), *lengths), INT4))


@rules.SETS.on("unnest", "generate_subscripts", "generate_series", "_pg_expandarray")
def columns(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    """Bind a function that returns a set, as one array per column. Only some columns have names."""
    if name == "generate_series":
        if any(each.type.category not in ("number", "unknown") for each in arguments):
            return None
        bounds, kind = unified([*arguments, Value.of(INT4)], name)
        is_valid = kind.is_integer and len(arguments) in (2, 3)
        return [routine("array series", *bounds[:-1], result=kind.array)] if is_valid else None
    if not arguments or not all(map(is_array, arguments if name == "unnest" else arguments[:1])):
        return None
    arrays = [replace(scalar(each), name="") for each in arguments if is_array(each)]
    if name == "generate_subscripts" and len(arguments) == 2:
        bounds = [
            routine(end, arrays[0], converted(arguments[1], INT4)) for end in ("array_lower", "array_upper")
        ]
        return [routine("array series", *bounds, result=INT4.array)]
    if name == "_pg_expandarray" and len(arguments) == 1:
        return [replace(arrays[0], name="x"), replace(ordinals(arrays), type=INT4.array, name="n")]
    return arrays if name == "unnest" else None


def _alike(values: Sequence[Value], are_arrays: Sequence[bool], place: str) -> tuple[list[Value], Type]:
    """Convert arrays and elements to one type of element, and return the type of such an array."""
    known = [Value.of(each.type.element) for each in values if each.type != UNKNOWN]
    kind = common_type(known, place).base
    pairs = zip(values, are_arrays, strict=True)
    return [converted(x, kind.array) if y else as_element(converted(x, kind)) for x, y in pairs], kind.array


def _require_exact(kind: Type) -> None:
    """Refuse an array whose elements can be equal although their text forms differ."""
    if kind.name == "bpchar" or (not kind.element.is_integer and kind.element.category in ("number", "json")):
        raise unsupported(f"comparison of {kind} values")


def compared(values: Sequence[Value], symbol: str) -> list[Value]:
    """Return strings that compare as the arrays do."""
    kind = common_type(values, symbol)
    _require_exact(kind)
    arrays = [scalar(converted(each, kind)) for each in values]
    if symbol in ("=", "<>"):
        return arrays
    return [
        routine("array key", x, _constant(kind.element.is_integer and not kind.element.is_alias))
        for x in arrays
    ]


def operation(a: Value, symbol: str, b: Value) -> Value:
    """Bind ``||``, ``@>``, ``<@`` or ``&&``, where at least one operand is an array."""
    if symbol == "||":
        a, b = (x if is_array(x) or x.type == UNKNOWN else Value.of(x.type.array, items=[x]) for x in (a, b))
    arrays, kind = _alike((b, a) if symbol == "<@" else (a, b), (True, True), symbol)
    if symbol == "||":
        return routine("array_cat", *arrays, result=kind)
    _require_exact(kind)
    return routine("operator &&" if symbol == "&&" else "operator @>", *arrays)


@rules.CALLS.on("cardinality", "array_length", "array_lower", "array_upper", "array_to_string")
def _measure(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """Bind a function of an array whose other arguments have fixed types."""
    counts = {"cardinality": (1,), "array_to_string": (2, 3)}.get(name, (2,))
    if len(arguments) not in counts or not is_array(arguments[0]):
        return None
    kind = TEXT if name == "array_to_string" else INT4
    return routine(name, arguments[0], *(required(each, kind, name) for each in arguments[1:]))


@rules.CALLS.on("array_cat", "array_append", "array_prepend", "array_position", "array_remove")
def _edit(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """Bind a function of two arrays, or of an array and an element."""
    are_arrays = (name != "array_prepend", name in ("array_cat", "array_prepend"))
    if len(arguments) != 2 or any(
        x.type != UNKNOWN and is_array(x) != y for x, y in zip(arguments, are_arrays, strict=True)
    ):
        return None
    values, kind = _alike(arguments, are_arrays, name)
    if name in ("array_position", "array_remove"):
        _require_exact(kind)
        return routine(name, *values, result=kind if name == "array_remove" else None)
    arrays = (x if y else routine("array of", x) for x, y in zip(values, are_arrays, strict=True))
    return routine("array_cat", *arrays, result=kind)


rules.AGGREGATES.add("array_agg")


@rules.CALLS.on("array_agg")
def _aggregate(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 1:
        return None
    rows = Value(call(JSON_LIST, [as_element(arguments[0])]), TEXT)
    return routine("array from JSON", rows, result=scalar(arguments[0]).type.array)
