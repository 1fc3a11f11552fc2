"""Reads 1 and 0 as Booleans, and ``x'00ff'`` as bytes, where PostgreSQL would report a mismatch of types."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.errors import PostgresError
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import BOOL, BYTEA, Type
from crescando.sql.postgres.values import Value, parameter
from crescando.sql.tree import Node, literal

BIT_LITERAL = Type("bit")
"""The type of ``x'00ff'``. Any other bit string has a length."""

BYTES_HINT = "For bytes, cast it to bytea."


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
    if kind != BOOL or not value.type.is_integer:
        return value
    if (written := value.literal) and not written.sign and written.inspected(_is_flag):
        return Value(written.slot(_boolean_literal), BOOL)
    if value.parameter:
        inputs, index = value.parameter
        return parameter(inputs, inputs.derive(partial(_boolean_parameter, index)), BOOL)
    return value


def adapted_operands(values: Sequence[Value], kinds: Sequence[Type] = (BOOL, BYTEA)) -> Sequence[Value]:
    """Adapt the operands of an expression to the first of them that has one of `kinds`."""
    kind = next((each.type for each in values if each.type in kinds), None)
    return [adapted(each, kind) for each in values] if kind else values


def _is_flag(digits: str) -> bool:
    return digits in ("0", "1")


def _boolean_literal(digits: str) -> Node:
    return literal(digits == "1")


def _boolean_parameter(index: int, parameters: list[Any], _session: object) -> bool | None:
    if (integer := parameters[index]) not in (None, 0, 1):
        message = f"parameter ${index + 1} is {integer}, but must be a boolean"
        raise PostgresError("42804", message, hint="Pass true, false, 1 or 0.")
    return None if integer is None else bool(integer)
