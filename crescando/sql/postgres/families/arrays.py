"""Binds the operators and functions of arrays."""

from collections.abc import Sequence

from crescando.compute.functions.arrays import OPEN_BOUND
from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, rules
from crescando.sql.postgres.arrays import as_element, as_element_of, is_array, typed, whole
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.rules import Call
from crescando.sql.postgres.types import BOOL, INT4, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import (
    NULL,
    Value,
    assigned,
    cast,
    common_type,
    converted,
    invoked,
    required,
)
from crescando.sql.tree import binary, function, literal

_WITH_FIXED_TYPES: dict[str, tuple[list[Type], Type | None]] = {
    **dict.fromkeys(("cardinality", "array_ndims"), ([], INT4)),
    **dict.fromkeys(("array_length", "array_lower", "array_upper"), ([INT4], INT4)),
    "array_dims": ([], TEXT),
    "array_to_string": ([TEXT, TEXT], TEXT),
    "trim_array": ([INT4], None),
}
"""The types of the arguments after the array, and of the result; None for that of the array."""

_JOINS = {"array_cat": "aa", "array_append": "ae", "array_prepend": "ea"}


def _fixed(arguments: Sequence[Value], kinds: Sequence[Type]) -> list[Value] | None:
    pairs = list(zip(arguments, kinds, strict=False))
    fit = all(
        is_implicit(x.type, y) or (x.type.element.is_integer and y.element.is_integer) for x, y in pairs
    )
    return [typed(converted(*pair)) for pair in pairs] if fit and len(arguments) == len(kinds) else None


def _of_one_type(values: Sequence[Value], roles: str) -> tuple[list[Value], Type] | None:
    """Convert arrays (role "a") and elements ("e") to one type, and return the type of such an array."""
    pairs = list(zip(values, roles, strict=False))
    known = [Value.of(each.type.element) for each in values if each.type != UNKNOWN]
    if len(values) != len(roles) or any(x.type != UNKNOWN and is_array(x) != (y == "a") for x, y in pairs):
        return None
    if len({(each.type.category, each.type.enum) for each in known}) > 1:
        return None
    kind = common_type(known, "array").array
    return [whole(converted(x, kind)) if y == "a" else as_element_of(x, kind) for x, y in pairs], kind


def _index(value: Value) -> Value:
    return typed(value if value.type.is_integer else required(value, INT4, "a subscript"))


@rules.CALLS.on("[]", "[:]")
def _subscript(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if name == "[]" and arguments[0].type == Type("name"):  # Its characters, counted from 0.
        start = binary(_index(arguments[1]).node, "+", literal(1))
        return Value(function("substr", arguments[0].node, start, literal(1)), Type("char"))
    if not is_array(arguments[0]):
        return None
    array, operator = whole(arguments[0]), "array_get" if name == "[]" else "array_slice"
    value = invoked(operator, array, *map(_index, arguments[1:]), result=array.type)
    return arrays.element(value.node, array.type) if name == "[]" else value


@rules.CALLS.on("[]=")
def _assignment(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    """Bind the new value of a column, given its old value, one or two bounds, and what is assigned."""
    array, *bounds, value = arguments
    if not array.type.is_array:
        return None
    kind = array.type.base  # The assignment to the column applies its length or precision.
    if bounds[1:]:
        operator, new = "array_set_slice", assigned(value, kind, array.name)
    else:
        operator, new = "array_set", as_element(assigned(value, arrays.element_type(kind), array.name))
    return invoked(operator, array, *map(_index, bounds), new, result=kind)


@rules.CALLS.on(*_WITH_FIXED_TYPES)
def _of_array(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    kinds, result = _WITH_FIXED_TYPES[name]
    is_printed = name == "array_to_string"
    others = _fixed([*arguments[1:], *[NULL] * (is_printed and len(arguments) == 2)], kinds)
    if arguments and arguments[0].type == UNKNOWN:
        raise PostgresError("42804", "could not determine polymorphic type because input has type unknown")
    if not arguments or others is None or not is_array(arguments[0]):
        return None
    array = (arrays.printable if is_printed else whole)(arguments[0])
    return invoked(name, array, *others, result=result or array.type.base)


@rules.CALLS.on("||", *_JOINS)
def _join(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if name == "||" and not any(map(is_array, arguments)):
        return None
    for each in _JOINS if name == "||" else [name]:
        if found := _of_one_type(arguments, _JOINS[each]):
            return invoked(each, *found[0], result=found[1])
    return None


@rules.CALLS.on("@>", "<@", "&&")
def _containment(symbol: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if not any(map(is_array, arguments)) or not (found := _of_one_type(arguments, "aa")):
        return None
    a, b = (arrays.keys(each, False) or each for each in found[0][:: -1 if symbol == "<@" else 1])
    return invoked("array_overlaps" if symbol == "&&" else "array_contains", a, b, result=BOOL)


@rules.CALLS.on("array_position", "array_positions", "array_remove", "array_replace")
def _search(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    compared = arguments[:2] if name == "array_position" else arguments
    if not (found := _of_one_type(compared, "aee" if name == "array_replace" else "ae")):
        return None
    (array, wanted, *new), kind = found
    if keys := arrays.keys(array, False):
        wanted = as_element(arrays.element_key(arrays.element(wanted.node, kind)))
    if name == "array_position":
        start = _fixed(arguments[2:] or [Value(literal(-OPEN_BOUND - 1), INT4)], [INT4])
        return invoked(name, keys or array, wanted, *start, result=INT4) if start else None
    positions = invoked("array_positions", keys or array, wanted, result=INT4.array)
    if name == "array_positions":
        return positions
    return invoked(f"{name}_at" if keys else name, array, positions if keys else wanted, *new, result=kind)


@rules.CALLS.on("array_fill")
def _fill(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    lowers = arguments[2:] or [cast(literal("{1}"), INT4.array)]
    if not (bounds := _fixed([*arguments[1:2], *lowers], [INT4.array] * 2)):
        return None
    element = as_element(arguments[0])
    count, lower = (invoked("array_dimension", each, result=INT4) for each in bounds)
    return invoked(name, element, count, lower, result=element.type.array)


rules.AGGREGATES["array_agg"] = True


@rules.CALLS.on("array_agg")
def _aggregate(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if len(arguments) != 1:
        return None
    element = as_element(arguments[0])
    return Value(call(name, [element]), element.type.array)
