"""Binds the arithmetic and casts of floats, and the mathematical functions that have no plain signature."""

import math
from collections.abc import Sequence
from functools import reduce
from typing import TYPE_CHECKING

from crescando.common.lazy import lazy_import
from crescando.sql.postgres.rules import CALLS, CASTS, Call
from crescando.sql.postgres.types import FLOAT4, FLOAT8, INT4, INT8, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, Value, cast, converted, invoked, scalar
from crescando.sql.tree import Node, binary, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import overloads
else:
    lazy_import(globals(), "crescando.sql.postgres", "overloads")

_CHECKED = {"+": "float8pl", "-": "float8mi", "*": "float8mul", "/": "float8div"}


def _are_numbers(values: Sequence[Value], count: int) -> bool:
    return len(values) == count and all(each.type.category in ("number", "unknown") for each in values)


def _double(value: Value) -> Value:
    """Convert an operand, unless the store and DuckDB widen it alike."""
    is_plain = (value.type.is_float or value.type.is_integer) and not (value.literal or value.parameter)
    return value if is_plain else converted(value, FLOAT8)


@CALLS.on(*_CHECKED)
def _arithmetic(symbol: str, operands: Sequence[Value], _call: Call) -> Value | None:
    if not (any(each.type.is_float for each in operands) and _are_numbers(operands, 2)):
        return None
    kind = FLOAT4 if all(each.type in (FLOAT4, UNKNOWN) for each in operands) else FLOAT8
    a, b = (converted(x, kind) if x.type == UNKNOWN else x for x in operands)
    # A sum overflows only if both operands exceed 1e291, and a product of reals or integers is in range.
    n_small = sum(x.type == FLOAT4 or x.type.is_integer for x in (a, b))
    if symbol != "/" and n_small > (symbol == "*"):
        return converted(Value(binary(_double(a).node, symbol, _double(b).node), FLOAT8), kind)
    return converted(invoked(_CHECKED[symbol], _double(a), _double(b), result=FLOAT8), kind)


@CALLS.on("sum", "avg")
def _checked_sum(name: str, arguments: Sequence[Value], call: Call) -> Value | None:
    if [each.type for each in arguments] != [FLOAT8]:
        return None
    (x,) = arguments
    is_marked = x.node.key == "function" and x.node.this == "float8up"  # As in the definition of a view.
    return Value(call(name, [x if is_marked else invoked("float8up", x, result=FLOAT8)]), FLOAT8)


@CASTS.on("number")
def _to_integer(value: Value, kind: Type) -> Value | None:
    if not (value.type.is_float and kind.is_integer):
        return None
    return converted(invoked("dtoi8", value, result=INT8), kind)


@CALLS.on("round", "sign")
def _whole(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    is_float = _are_numbers(arguments, 1) and arguments[0].type.name != "numeric"
    return overloads.overloaded(f"d{name}", arguments) if is_float else None


@CALLS.on("@")
def _absolute(_symbol: str, operands: Sequence[Value], call: Call) -> Value | None:
    if not _are_numbers(operands, 1):
        return None
    x = converted(operands[0], FLOAT8) if operands[0].type == UNKNOWN else operands[0]
    return Value(call("abs", [x]), x.type.base, is_wide=x.is_wide)


@CALLS.on("pi")
def _pi(_name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    return None if arguments else cast(literal(math.pi), FLOAT8)


@CALLS.on("num_nulls", "num_nonnulls")
def _count_nulls(name: str, arguments: Sequence[Value], _call: Call) -> Value | None:
    if not arguments:
        return None
    flags = (cast(Node("is", this=scalar(x).node, expression=NULL.node), INT4).node for x in arguments)
    total = reduce(lambda a, b: binary(a, "+", b), flags)
    return Value(total if name == "num_nulls" else binary(literal(len(arguments)), "-", total), INT4)
