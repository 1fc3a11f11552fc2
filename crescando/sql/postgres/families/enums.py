"""Binds the casts, the order and the functions of enums. Equality is that of the stored labels."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from crescando.catalog.user_types import EnumType
from crescando.errors import PostgresError
from crescando.sql.postgres import rules
from crescando.sql.postgres.types import INT4, TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, Value, converted, invoked, keyed, unified
from crescando.sql.tree import Node, literal


def _call(operator: str, enum: EnumType, *arguments: Value, result: Type) -> Value:
    return invoked(operator, *arguments, Value(literal(enum.argument), TEXT), result=result)


def _label(enum: EnumType, string: str) -> Node:
    if string not in enum.ranks:
        raise PostgresError("22P02", enum.rejection(string))
    return literal(string)


@dataclass(frozen=True)
class _ParameterCheck:
    enum: EnumType
    index: int

    def __call__(self, parameters: list[Any]) -> None:
        value = parameters[self.index]
        for each in value if isinstance(value, list) else [value]:
            if each is not None:
                _label(self.enum, each)


@rules.CASTS.on("enum", "array")
def _check_parameter(value: Value, kind: Type) -> None:
    if kind.enum and value.parameter and value.type in (UNKNOWN, kind):
        inputs, index = value.parameter
        if (check := _ParameterCheck(kind.enum, index)) not in inputs.checks[-1:]:
            inputs.checks.append(check)


@rules.CASTS.on("enum")
def _cast(value: Value, kind: Type) -> Value | None:
    source, enum = value.type, kind.enum
    if enum is None or kind.is_array:
        return converted(Value(value.node, TEXT), kind) if kind.category == "string" else None
    if source.category == "string":
        return _call("enum_value", enum, value, result=kind)
    if source == UNKNOWN and value.literal:
        label = Value(value.literal.slot(partial(_label, enum)), kind)
        # The call marks a constant that must follow RENAME VALUE.
        return _call("enum_value", enum, label, result=kind) if value.literal.inputs.is_stored else label
    return None


@rules.KEYS.on("enum")
def _key(value: Value, is_ordered: bool) -> Value:
    _check_parameter(value, value.type)  # One that the client has declared is never cast.
    if not (is_ordered and value.type.enum):
        return value
    return _call("enum_rank", value.type.enum, value, result=INT4)


@rules.CALLS.on("min", "max", "least", "greatest")
def _extreme(name: str, arguments: Sequence[Value], call: rules.Call) -> Value | None:
    if not any(each.type.enum for each in arguments) or (name in ("min", "max") and arguments[1:]):
        return None
    values, kind = unified(arguments, name.upper())
    assert kind.enum is not None
    ranks = [keyed(each, is_ordered=True) for each in values]
    return _call("enum_label", kind.enum, Value(call(name, ranks), ranks[0].type), result=kind)


@rules.CALLS.on("enum_first", "enum_last", "enum_range")
def _of_type(name: str, arguments: Sequence[Value], _call_with_clauses: rules.Call) -> Value | None:
    kinds = {each.type for each in arguments} - {UNKNOWN}
    if (
        len(kinds) != 1
        or (kind := kinds.pop()).is_array
        or not kind.enum
        or arguments[1 + (name == "enum_range") :]
    ):
        return None
    if name == "enum_range":
        bounds = [converted(each, kind) for each in (arguments if arguments[1:] else (NULL, NULL))]
        return _call(name, kind.enum, *bounds, result=kind.array)
    if not kind.enum.labels:
        raise PostgresError("55000", f"enum {kind} contains no values")
    return _call(
        "enum_label", kind.enum, Value(literal(0 if name == "enum_first" else -1), INT4), result=kind
    )
