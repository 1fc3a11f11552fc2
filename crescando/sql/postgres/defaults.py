"""Translates a column's default, and recovers its value from the translation when the type changes.

PostgreSQL converts the default as it was written to each new type. For example, ``DEFAULT 0.99`` yields 1
while its column is an integer, and 0.99 again after a change to numeric.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress

from crescando.errors import PostgresError
from crescando.schema import ColumnDef
from crescando.sql.dialects import Level
from crescando.sql.parser import parse
from crescando.sql.postgres import literals
from crescando.sql.postgres.lexer import STRING
from crescando.sql.postgres.scope import stored_sql
from crescando.sql.postgres.types import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    NUMERIC,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    Type,
    type_of,
)
from crescando.sql.postgres.values import (
    Inputs,
    Literal,
    Value,
    assigned,
    cast,
    converted,
    number,
    string,
)
from crescando.sql.tree import Node, function

_NUMBER = r"-?[0-9]+(?:\.[0-9]+)?"
_TYPED = {each.stored: each for each in (FLOAT4, FLOAT8, DATE, TIMESTAMP, TIMESTAMPTZ)}
_WORDS = {"TRUE": BOOL, "FALSE": BOOL, "now()": TIMESTAMPTZ, "current_date": DATE}
_CONSTANT = re.compile(
    rf"CAST\((?:{STRING}|{_NUMBER}) AS (?P<type>{'|'.join(_TYPED)})\)|{STRING}"
    rf"|(?P<word>TRUE|FALSE|now\(\)|current_date)|(?<!\w)(?P<number>{_NUMBER})"
)


def default_sql(value: Value, kind: Type, column: str) -> str:
    """Return the default for a column of type `kind`. A number keeps its digits."""
    if value.node.equals(function("now")) and kind.category == "time":
        return "now()"  # The store converts the current time itself, and clients expect to see now().
    literal = value.literal
    if literal and kind.category == "string" and 0 < kind.length < len(literal.pinned().rstrip(" ")):
        kind = kind.base  # The length is checked when a row uses the default.
    stored = assigned(value, kind, column)
    if literal and kind.category == "number" and (value.type != UNKNOWN or kind.name == "numeric"):
        if value.type.is_integer:
            return stored_sql(value.node)
        with suppress(PostgresError):  # It may have more digits than a numeric.
            digits = literals.digits(NUMERIC, literal.sign + literal.pinned())
            return f"round({digits})" if kind.is_integer and "." in digits else digits
    if kind == FLOAT4 and literal and stored.bare:
        return stored_sql(cast(stored.bare, kind).node)
    # Without its cast, a float would pass for a numeric, which rounds ties differently.
    return stored_sql(
        stored.node if kind == FLOAT8 and not stored.is_null else stored.bare or stored.node, Level.ATOM
    )


def written_default(column: ColumnDef, inputs: Inputs) -> Value:
    """Return the value from which `default_sql` made a column's default, or else the default itself."""
    kind = type_of(column)
    for value in _constants(column.default, inputs):
        with suppress(PostgresError):
            # The store removes the outer parentheses.
            if default_sql(value, kind, column.name) in (
                column.default,
                f"({column.default})",
            ):
                return value
    if re.fullmatch(STRING, column.default):
        return converted(
            string(Literal(inputs, column.default[1:-1].replace("''", "'"))),
            kind.base if kind.category == "string" else kind,
        )
    return cast(_parsed(column.default), kind)


def _parsed(sql: str) -> Node:
    query: Node = parse(f"SELECT {sql}").tree
    return query.expressions[0].copy()


def _constants(sql: str, inputs: Inputs) -> Iterator[Value]:
    for found in _CONSTANT.finditer(sql):
        if found["type"]:
            yield Value(_parsed(found[0]), _TYPED[found["type"]])
        elif found["word"]:
            yield Value(_parsed(found[0]), _WORDS[found[0]])
        elif found["number"]:
            yield number(Literal(inputs, found[0].lstrip("-"), sign="-" * found[0].startswith("-")))
