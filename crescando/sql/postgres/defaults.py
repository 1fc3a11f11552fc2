"""Converts a column's default, and recovers its value from the stored one when the type changes.

PostgreSQL converts the default as it was written to each new type. For example, ``DEFAULT 0.99`` yields 1
while its column is an integer, and 0.99 again after a change to numeric.
"""

from contextlib import suppress

from crescando.errors import PostgresError
from crescando.schema import ColumnDef
from crescando.sql import lexer
from crescando.sql.constant import Numeral
from crescando.sql.dialects import EXPRESSION
from crescando.sql.parser.queries import QueryParser
from crescando.sql.postgres import literals
from crescando.sql.postgres.deferral import deferring
from crescando.sql.postgres.scope import stored_sql
from crescando.sql.postgres.types import (
    BOOL,
    DATE,
    FLOAT4,
    FLOAT8,
    INT8,
    NUMERIC,
    TIMESTAMP,
    TIMESTAMPTZ,
    UNKNOWN,
    VARDECIMAL,
    Type,
    type_of,
)
from crescando.sql.postgres.values import (
    Inputs,
    LiteralSlot,
    Value,
    assigned,
    cast,
    converted,
    number,
    scalar,
    string,
)
from crescando.sql.printer import printed
from crescando.sql.tree import Node, function, literal

_ROUNDED = (Type("time"), TIMESTAMP, TIMESTAMPTZ, NUMERIC.array)
"""The types other than numbers whose constants PostgreSQL rounds only when a row uses the default."""

_TYPED = {each.data_type: each for each in (FLOAT4, FLOAT8, DATE, *_ROUNDED)}


@deferring("default")
def default_of(value: Value, kind: Type, column: str) -> Node:
    """Return the default for a column of type `kind`. A number keeps its digits."""
    if value.node.equals(function("now")) and kind.category == "time":
        return value.node  # The store converts the current time itself, and clients expect to see now().
    if _is_nextval(value.node) and kind.category == "number":
        return value.node  # Without a cast, it can be served like an identity.
    written = value.literal
    if written and kind.category == "string" and 0 < kind.length < len(written.pinned().rstrip(" ")):
        kind = kind.base  # The length is checked when a row uses the default.
    stored = scalar(assigned(value, kind, column))
    if written and value.type == UNKNOWN and kind.length and kind.base in _ROUNDED:
        exact = converted(value, kind.base)
        if stored_sql(exact.node) != stored_sql(stored.node):
            return assigned(Value(exact.node, exact.type), kind, column).node
    if written and kind.category == "number" and (value.type != UNKNOWN or kind.name == "numeric"):
        if value.type.is_integer:
            return value.node
        with suppress(PostgresError):  # It may have more digits than a numeric.
            digits = literals.reader(NUMERIC)(NUMERIC, written.sign + written.pinned())
            return function("round", digits) if kind.is_integer and type(digits.value) is Numeral else digits
    if kind == FLOAT4 and written and stored.bare:
        return cast(stored.bare, kind).node
    # Without its cast, a float would pass for a numeric, which rounds ties differently.
    return stored.node if kind == FLOAT8 and not stored.is_null else stored.bare or stored.node


def written_default(column: ColumnDef, inputs: Inputs) -> Value:
    """Return the value from which `default_of` made a column's default, or else the default itself."""
    kind, default = type_of(column), parse_stored(column.default)
    if _is_nextval(default):
        return Value(default, INT8)
    for value in filter(None, (_constant(each, inputs) for each in default.walk())):
        with suppress(PostgresError):
            if stored_sql(default_of(value, kind, column.name).unnest()) == column.default:
                return value
    if default.key == "literal" and isinstance(default.value, str):
        return converted(
            string(LiteralSlot(inputs, default.value)), kind.base if kind.category == "string" else kind
        )
    return cast(Node("stored", -1, column.default), kind)


def _is_nextval(node: Node) -> bool:
    return node.key == "function" and node.this == "nextval"


def parse_stored(sql: str) -> Node:
    """Return the tree of a default or a check of the catalog."""
    return QueryParser.of(sql, EXPRESSION).expression().linked()


def _constant(node: Node, inputs: Inputs) -> Value | None:
    """Return the value of a part of a default, if it can be what the user wrote."""
    if digits := _digits(node):
        return number(LiteralSlot(inputs, digits.lstrip("-"), sign="-" * digits.startswith("-")))
    match node.key:
        case "cast" if node.args["to"].value is VARDECIMAL.data_type and node.this.key == "literal":
            digits = str(node.this.value)  # A number that is too long for a literal.
            return number(LiteralSlot(inputs, digits.lstrip("-"), sign="-" * digits.startswith("-")))
        case "cast" if kind := _TYPED.get(node.args["to"].value):
            if digits := _digits(node.this):
                return cast(literal(lexer.number(digits)), kind)
            return (
                cast(node.this, kind)
                if isinstance(node.this.value, str) and node.this.key == "literal"
                else None
            )
        case "literal" if isinstance(node.value, bool):
            return Value(node, BOOL)
        case "function" if node.name == "now":
            return Value(function("now"), TIMESTAMPTZ)
        case "column" if node.name == "current_date":
            return Value(function("current_date"), DATE)
    return None


def _digits(node: Node) -> str:
    """Return a number that has no exponent, with its sign, or else an empty string."""
    sign, node = ("-", node.this) if node.key == "neg" else ("", node)
    return sign + printed(node) if node.key == "literal" and type(node.value) in (int, Numeral) else ""
