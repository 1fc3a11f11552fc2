"""Adapts constants where PostgreSQL would report a mismatch of types.

1 and 0 become Booleans, ``x'00ff'`` becomes bytes, and a ``uuid`` parameter becomes a string or 16 bytes.
"""

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.catalog.datatypes.array_literals import mapped
from crescando.errors import PostgresError
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import BOOL, BYTEA, TEXT, Type
from crescando.sql.postgres.values import Value, parameter
from crescando.sql.tree import Node, literal

BIT_LITERAL = Type("bit")
"""The type of ``x'00ff'``. Any other bit string has a length."""

BYTES_HINT = "For bytes, cast it to bytea."

_UUID_HOLDERS = ("text", "varchar", "bytea")


def hexadecimal(digits: str) -> Value:
    """Bind ``x'00ff'``. It is a bit string, as in PostgreSQL, until `adapted` makes it bytes."""
    if other := re.search("[^0-9A-Fa-f]", digits):
        raise PostgresError("22P02", f'"{other[0]}" is not a valid hexadecimal digit')
    if len(digits) % 2:
        raise unsupported("a bit string with an odd number of hexadecimal digits", "Add a leading zero.")
    return Value(literal(bytes.fromhex(digits)), BIT_LITERAL)


def adapted(value: Value, kind: Type) -> Value:
    """Return a literal or parameter as a value of `kind` if it can stand for one, and otherwise unchanged."""
    if (value.type, kind) == (BIT_LITERAL, BYTEA):
        return Value(value.node, BYTEA)
    if value.parameter and value.type.name == "uuid" and kind.name in _UUID_HOLDERS:
        return _from_uuid(value, kind)
    if kind != BOOL or not value.type.is_integer:
        return value
    if (written := value.literal) and not written.sign and written.inspected(_is_flag):
        return Value(written.slot(_boolean_literal), BOOL)
    if value.parameter:
        inputs, index = value.parameter
        return parameter(inputs, inputs.derive(partial(_boolean_parameter, index)), BOOL)
    return value


def adapted_operands(values: Sequence[Value], kinds: Sequence[Type] = (BOOL, BYTEA)) -> Sequence[Value]:
    """Adapt the operands of an expression to the first of them that has one of `kinds`, or holds UUIDs."""
    kind = next((each.type for each in values if each.type in kinds), None)
    if not kind and any(each.parameter and each.type.name == "uuid" for each in values):
        kind = next((each.type for each in values if each.type.name in _UUID_HOLDERS), None)
    return [adapted(each, kind) for each in values] if kind else values


def _from_uuid(value: Value, kind: Type) -> Value:
    assert value.parameter
    if value.type.is_array != kind.is_array:
        return value
    (inputs, index), element = value.parameter, BYTEA if kind.name == "bytea" else TEXT
    derived = inputs.derive(partial(_uuid_parameter, index, element))
    return parameter(inputs, derived, element.array if kind.is_array else element)


def _uuid_parameter(index: int, element: Type, parameters: list[Any], _session: object) -> Any:
    def converted(uuid: str | None) -> str | bytes | None:
        return bytes.fromhex(uuid.replace("-", "")) if uuid and element == BYTEA else uuid

    value = parameters[index]
    return mapped(converted, value) if isinstance(value, list) else converted(value)


def _is_flag(digits: str) -> bool:
    return digits in ("0", "1")


def _boolean_literal(digits: str) -> Node:
    return literal(digits == "1")


def _boolean_parameter(index: int, parameters: list[Any], _session: object) -> bool | None:
    if (integer := parameters[index]) not in (None, 0, 1):
        message = f"parameter ${index + 1} is {integer}, but must be a boolean"
        raise PostgresError("42804", message, hint="Pass true, false, 1 or 0.")
    return None if integer is None else bool(integer)
