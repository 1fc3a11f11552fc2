"""Binds the functions that return the elements of arrays or a series, and turns any set into rows."""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, overloads, rules
from crescando.sql.postgres.arrays import is_array, typed, whole
from crescando.sql.postgres.types import BOOL, INT4, INT8, RECORD, UNKNOWN, VARDECIMAL
from crescando.sql.postgres.values import Value, common_type, converted, invoked, required
from crescando.sql.tree import Node, function, literal


def unnested(array: Value) -> Value:
    """Return the elements of an array as rows. Several in one select list advance together.

    If `array` is computed and has an item, the elements are converted to the type of that item.
    """
    value = arrays.element(function("unnest", whole(array).node), array.type)
    if array.items and not array.is_listed:
        value = converted(value, array.items[0].type)
    return replace(value, name=array.name)


def as_value(name: str, columns: Sequence[Value]) -> Value:
    """Return the columns of a function as one item of a select list."""
    return Value.of(RECORD, name, columns) if columns[1:] else replace(columns[0], name=name)


def ordinals(columns: Sequence[Value]) -> Value:
    """Return the array of the positions in the longest of several arrays."""
    lengths = [function("cardinality", whole(each).node) for each in columns]
    return Value(function("array_series", literal(1), function("greatest", literal(0), *lengths)), INT8.array)


def _of_integers(series: Value, name: str = "") -> Value:
    return replace(series, name=name, items=[Value.of(INT4)])


@rules.SETS.on("unnest")
def _unnest(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    if any(each.type == UNKNOWN for each in arguments):
        raise PostgresError("42725", f"function {name}(unknown) is not unique", hint="Add a cast.")
    if not arguments or not all(map(is_array, arguments)):
        return None
    return [Value(each.node, each.type) for each in map(whole, arguments)]


@rules.SETS.on("generate_series")
def _series(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    are_exact = all(x.type.category in ("number", "unknown") and not x.type.is_float for x in arguments)
    if len(arguments) not in (2, 3) or not are_exact:
        return None
    kind = common_type([*arguments, Value.of(INT4)], name)
    bounds = [typed(converted(each, kind if kind.is_integer else VARDECIMAL)) for each in arguments]
    if not kind.is_integer:
        return [invoked("array_decimal_series", *bounds, result=kind.array)]
    series = invoked("array_series", *bounds, result=INT8.array)
    return [_of_integers(series) if kind == INT4 else series]


@rules.SETS.on("generate_subscripts")
def _subscripts(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    low, high = (overloads.bound(end, arguments[:2]) for end in ("array_lower", "array_upper"))
    if not (low and high) or arguments[3:]:
        return None
    series = function("array_series", low.node, high.node)
    if arguments[2:]:
        is_reversed = typed(required(arguments[2], BOOL, name)).node
        backward = Node(
            "if", this=is_reversed, true=function("array_series", high.node, low.node, literal(-1))
        )
        series = Node("case", ifs=[backward, Node("if", this=Node("not", this=is_reversed), true=series)])
    return [_of_integers(Value(series, INT8.array))]


@rules.SETS.on("_pg_expandarray")
def _expanded(name: str, arguments: Sequence[Value]) -> list[Value] | None:
    columns = _unnest(name, arguments) if len(arguments) == 1 else None
    return columns and [replace(columns[0], name="x"), _of_integers(ordinals(columns), "n")]


@rules.SETS.on("string_to_table")
def _split(_name: str, arguments: Sequence[Value]) -> list[Value] | None:
    array = overloads.overloaded("string_to_array", arguments)
    return [array] if array else None
