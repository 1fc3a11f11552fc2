"""Reads literals as PostgreSQL's input functions do, and returns them as nodes of the store's tree."""

import math
from collections.abc import Callable
from datetime import UTC
from decimal import Decimal
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes import vardecimal
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import INT64_MAX, Numeral
from crescando.sql.lexicon import STRING
from crescando.sql.postgres import oids
from crescando.sql.postgres.types import NUMERIC, Type
from crescando.sql.tree import Node, literal

if TYPE_CHECKING:
    from crescando.sql.postgres import zones
    from crescando.sql.postgres.inputs import parser
    from crescando.sql.postgres.inputs.invalid import out_of_range
    from crescando.sql.postgres.inputs.numbers import parse_numeric
else:
    lazy_import(globals(), "crescando.sql.postgres", "zones")
    lazy_import(globals(), "crescando.sql.postgres.inputs", "parser")
    lazy_import(globals(), "crescando.sql.postgres.inputs.invalid", "out_of_range")
    lazy_import(globals(), "crescando.sql.postgres.inputs.numbers", "parse_numeric")


def unsupported(what: str, hint: str = "", position: int = 0) -> PostgresError:
    """Return the error for something that PostgreSQL has and the store lacks."""
    return PostgresError("0A000", f"{what} is not supported", hint=hint, position=position)


def number_type(text: str) -> str:
    """Return the name of the type of an unsigned number literal."""
    if not text.isdigit() or len(text) > 19:
        return "numeric"
    return "int4" if (value := int(text)) < 1 << 31 else "int8" if value < 1 << 63 else "numeric"


def cast_node(node: Node, kind: DataType) -> Node:
    """Return the store's own cast."""
    return Node("cast", this=node, to=Node("type", -1, kind))


def integer(text: str) -> Node:
    """Return a number literal of an integer type."""
    return literal(int(text))


def rounded(kind: Type, text: str) -> Node:
    """Convert a number literal to an integer type."""
    value, (low, high) = vardecimal.rescaled(parse_numeric(text), 0), oids.INTEGER_RANGES[kind.oid]
    if not low <= value <= high:
        raise out_of_range(kind.oid)
    return literal(int(value))


def _numeric(kind: Type, text: str) -> Node:
    value = parse_numeric(text)
    value = vardecimal.fitted(value, kind.length, kind.scale) if kind.length else value
    vardecimal.pack(value)  # Checks the limits.
    if value.is_nan() or value.copy_abs() > INT64_MAX:  # The store has no such literals.
        return cast_node(literal(f"{value:f}"), vardecimal.VARDECIMAL)
    return literal(Numeral(value) if vardecimal.scale_of(value) else int(value))


def exact(text: str) -> Node:
    """Return a number as a decimal of its own scale; the store reads a bare ``0.1`` as a float."""
    if (node := _numeric(NUMERIC, text)).key == "cast":
        return node
    whole, _, fraction = f"{parse_numeric(text):f}".lstrip("-0").partition(".")
    n_digits = len(whole) + len(fraction) or 1
    return cast_node(
        node, DataType.decimal(n_digits, len(fraction)) if n_digits <= DIGITS_MAX else vardecimal.VARDECIMAL
    )


def _float(kind: Type, text: str) -> Node:
    _decoded(kind, text)  # The cast to real does the rounding.
    if not math.isfinite(value := float(text)):
        return cast_node(literal(str(Decimal(value))), DataType.FLOAT64)
    return literal(value if "e" in repr(value) else Numeral(Decimal(repr(value))))


def _decoded(kind: Type, text: str) -> Any:
    """Read a literal as a parameter of its type is read."""
    return parser(kind.oid)(text)


def fitted(kind: Type, text: str) -> str:
    """Return a string as a column of this type stores it."""
    if kind.length and len(text) > kind.length:
        if text[kind.length :].strip(" "):
            raise PostgresError("22001", f"value too long for type {kind}({kind.length})")
        text = text[: kind.length]
    return text.rstrip(" ") if kind.name == "bpchar" else text


def checked(kind: Type, text: str) -> str:
    """Validate a value, such as a date or a uuid, and return its canonical spelling."""
    return str(_decoded(kind, text))


_READERS: dict[str, Callable[[Type, str], Node]] = {
    **dict.fromkeys(
        ("int2", "int4", "int8", "oid", "bool", "bytea", "char"),
        lambda kind, text: literal(_decoded(kind, text)),
    ),
    **dict.fromkeys(("float4", "float8"), _float),
    **dict.fromkeys(("text", "varchar", "bpchar", "name"), lambda kind, text: literal(fitted(kind, text))),
    "timestamptz": lambda kind, text: literal(str(_decoded(kind, text).astimezone(UTC))),
    "numeric": _numeric,
    **dict.fromkeys(
        ("int2vector", "oidvector"), lambda kind, text: literal(" ".join(map(str, _decoded(kind, text))))
    ),
}


def reader(kind: Type) -> Callable[[Type, str], Node]:
    """Return the function that turns the input of a scalar type into a literal of the store."""
    return _READERS.get(kind.name, _canonical)


def _canonical(kind: Type, text: str) -> Node:
    return literal(checked(kind, text))


def plain_pattern(kind: Type) -> str:
    """Return a pattern for the literals that a column of this type takes without translation."""
    if kind.category == "number":
        return "-?[0-9]{1,18}+" + ("" if kind.is_integer else r"(?:\.[0-9]{1,18}+)?+")
    if kind.category == "string":
        body = f"'(?:[^']|''){{0,{kind.length}}}+'" if kind.length else STRING
        # A national string is a char(n), and loses its trailing spaces.
        return f"[nN]?{body}(?<! ')" if kind.name == "bpchar" else f"{body}|[nN]{body}(?<! ')"
    if kind.category == "time":
        zone = "(?:[-+](?:0[0-9]|1[0-4])(?::[0-5][0-9])?)" if kind.name == "timestamptz" else "(?:)"
        # The store reads an instant without an offset as UTC, and does not round.
        optional = "?" * (kind.name != "timestamptz" or zones.current().is_utc)
        fraction = "" if kind.length == 1 else rf"(?:\.[0-9]{{1,{(kind.length or 7) - 1}}})?"
        clock = rf"(?:[ T](?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9]{fraction}{zone}{optional}){optional}"
        return "'[0-9]{4}-[0-9]{2}-[0-9]{2}" + clock * (kind.name != "date") + "'"
    if kind.name == "uuid":
        return "'[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}'"
    return "(?i:true|false)|'[tf]'|[01]" if kind.name == "bool" else "NULL"
