"""Binds the functions that return random values. Each is computed from ``random`` or ``gen_random_uuid``."""

import math
from collections.abc import Sequence

from crescando.sql.postgres import rules
from crescando.sql.postgres.overloads import bound, is_implicit
from crescando.sql.postgres.types import FLOAT8, INT4, INT8, INTERVAL, TIMESTAMPTZ, UNKNOWN, VARDECIMAL, Type
from crescando.sql.postgres.values import Value, cast, common_type, converted, invoked
from crescando.sql.tree import Node, binary, function, literal

_UUID = Type("uuid")

rules.PARAMETERS.update(
    random=dict.fromkeys(("min", "max")),
    random_normal={"mean": Node("number", -1, "0"), "stddev": Node("number", -1, "1")},
)


def _fraction() -> Value:
    return Value(function("random"), FLOAT8)


def seed() -> Value:
    """Return a new random integer."""
    return Value(function("dtoi8", binary(_fraction().node, "*", literal(1 << 53))), INT8)


@rules.CALLS.on("random")
def _random(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if not arguments:
        return _fraction()
    kinds = [each.type for each in arguments]
    if len(kinds) != 2 or kinds == [UNKNOWN] * 2 or not all(is_implicit(x, VARDECIMAL) for x in kinds):
        return None
    ends = [converted(each, VARDECIMAL) for each in arguments]
    value = invoked("number_between", *ends, seed(), result=VARDECIMAL)
    kind = common_type([*arguments, Value.of(INT4)], "random")
    return converted(value, kind) if kind.is_integer else value


@rules.CALLS.on("random_normal")
def _normal(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    """Apply the Box-Muller transform."""
    if len(arguments) > 2 or not all(is_implicit(each.type, FLOAT8) for each in arguments):
        return None
    logarithm = function("ln", binary(literal(1), "-", _fraction().node))
    radius = function("dsqrt", binary(literal(-2), "*", logarithm))
    angle = binary(cast(literal(math.tau), FLOAT8).node, "*", _fraction().node)
    value = Value(binary(radius, "*", function("cos", angle)), FLOAT8)
    for operator, operand in reversed(list(zip(("float8pl", "float8mul"), arguments, strict=False))):
        value = invoked(operator, value, converted(operand, FLOAT8), result=FLOAT8)
    return value


# TypeORM's generated keys call the function of uuid-ossp even if CREATE EXTENSION has failed.
@rules.CALLS.on("gen_random_uuid", "uuidv4", "uuid_generate_v4")
def _uuid(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    return None if arguments else Value(function("gen_random_uuid"), _UUID)


@rules.CALLS.on("uuidv7")
def _ordered_uuid(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if len(arguments) > 1 or not all(is_implicit(each.type, INTERVAL) for each in arguments):
        return None
    now = Value(function("now"), TIMESTAMPTZ)
    time = bound("+", [now, converted(arguments[0], INTERVAL)]) if arguments else now
    return time and invoked("uuid_at", time, Value(function("gen_random_uuid"), _UUID), result=_UUID)
