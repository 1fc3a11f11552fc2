"""Reads literals as PostgreSQL's input functions do, and returns them as nodes of the store's tree."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import UTC
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Any, NoReturn

from crescando.errors import PostgresError
from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import Numeral
from crescando.sql.postgres.inputs import parser
from crescando.sql.postgres.lexer import NUMBER, STRING
from crescando.sql.postgres.types import INTERVAL, NUMERIC, Type
from crescando.sql.tree import Node, literal

DAY_US = 86_400_000_000

_BITS = {"int2": 15, "int4": 31, "int8": 63}
_INTEGER = re.compile(r"\s*[-+]?[0-9]{1,400}\s*", re.ASCII)
_NUMBER = re.compile(rf"\s*[-+]?{NUMBER}\s*", re.ASCII)
_SPECIAL = re.compile(r"\s*(?:nan|[-+]?inf(?:inity)?)\s*", re.ASCII | re.IGNORECASE)
_ELEMENT = re.compile(r'\s*(?:"((?:[^"\\]|\\.)*+)"\s*|([^",{}\\]++))(?:,(?!\s*\Z)|\Z)', re.DOTALL)
_PART = re.compile(r"\s*(?:([-+]?)(\d{1,9}):(\d\d?)(?::(\d\d?\.?\d*))?|([-+]?\d{1,18}\.?\d*)\s*([a-z]*))\s*")
_MONTHS = {"year y yr": 12, "month mon": 1, "decade": 120}
_MICROS = {
    "week w": 7 * DAY_US,
    "day d": DAY_US,
    "hour h hr": 3_600_000_000,
    "minute min m": 60_000_000,
    "second sec s ": 1_000_000,
    "millisecond ms msec": 1000,
    "microsecond us usec": 1,
}
_UNITS = {
    **{name: (n, 0) for names, n in _MONTHS.items() for name in names.split(" ")},
    **{name: (0, n) for names, n in _MICROS.items() for name in names.split(" ")},
}
_WRITTEN_MAX = 1_100
_WIDE = Context(prec=60, rounding=ROUND_HALF_UP)


def unsupported(what: str, hint: str = "", position: int = 0) -> PostgresError:
    """Return the error for something that PostgreSQL has and the store lacks."""
    return PostgresError("0A000", f"{what} is not supported", hint=hint, position=position)


def _invalid(kind: Type, text: str, sqlstate: str = "22P02") -> NoReturn:
    raise PostgresError(sqlstate, f'invalid input syntax for type {kind}: "{text:.200}"')


def number_type(text: str) -> str:
    """Return the name of the type of an unsigned number literal."""
    if not text.isdigit() or len(text) > 19:
        return "numeric"
    return "int4" if (value := int(text)) < 1 << 31 else "int8" if value < 1 << 63 else "numeric"


def cast_node(node: Node, kind: DataType) -> Node:
    """Return the store's own cast."""
    return Node("cast", this=node, to=Node("type", -1, kind))


def _integer(kind: Type, text: str) -> Node:
    if not _INTEGER.fullmatch(text):
        _invalid(kind, text)
    if not -(1 << _BITS[kind.name]) <= int(text) < 1 << _BITS[kind.name]:
        raise PostgresError("22003", f'value "{text:.200}" is out of range for type {kind}')
    return literal(int(text))


def _decimal(text: str) -> Decimal:
    if _SPECIAL.fullmatch(text):
        raise unsupported(f"the numeric value {text.strip()}")
    if not _NUMBER.fullmatch(text):
        _invalid(NUMERIC, text)
    if len(text.lower().partition("e")[2].strip().lstrip("+-0")) > 3:
        raise PostgresError("22003", "value overflows numeric format")
    return Decimal(text)


def rounded(kind: Type, text: str) -> Node:
    """Convert a number literal to an integer type."""
    value = _decimal(text).to_integral_value(ROUND_HALF_UP)
    if not -(1 << _BITS[kind.name]) <= value < 1 << _BITS[kind.name]:
        raise PostgresError("22003", f"{kind} out of range")
    return literal(int(value))


def digits(kind: Type, text: str) -> str:
    """Return a number without an exponent, rounded to the scale of a numeric type."""
    value = _decimal(text)
    if kind.length:
        limit = 10 ** (min(kind.length, DIGITS_MAX) - kind.scale)
        if value.copy_abs() < limit:
            value = _WIDE.quantize(value, Decimal(1).scaleb(-kind.scale))
        if value.copy_abs() >= limit:
            raise PostgresError(
                "22003", "numeric field overflow", detail=f"The value must be less than {limit}."
            )
    return f"{value:f}"


def _numeric(kind: Type, text: str) -> Node:
    value = Decimal(written := digits(kind, text))
    if len(written) > _WRITTEN_MAX:
        raise unsupported(f"a number with more than {_WRITTEN_MAX:,} digits")
    return literal(Numeral(value) if "." in written else int(value))


def exact(text: str) -> Node:
    """Return a number as a decimal of its own scale; the store reads a bare ``0.1`` as a float."""
    text = digits(NUMERIC, text)
    whole, _, fraction = text.lstrip("-0").partition(".")
    if len(whole) + len(fraction) > DIGITS_MAX:
        hint = "Shorten it, or cast it to double precision."
        raise unsupported(f"the numeric value {text:.60}, which has more than {DIGITS_MAX} digits,", hint)
    return cast_node(
        _numeric(NUMERIC, text), DataType.decimal(len(whole) + len(fraction) or 1, len(fraction))
    )


def _float(kind: Type, text: str) -> Node:
    if _SPECIAL.fullmatch(text):
        name = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}[repr(float(text))]
        return cast_node(literal(name), DataType.FLOAT64)
    if not _NUMBER.fullmatch(text):
        _invalid(kind, text)
    if math.isinf(value := float(text)) or (not value and _decimal(text)):
        raise PostgresError("22003", f'"{text:.200}" is out of range for type {kind}')
    return literal(value if "e" in repr(value) else Numeral(Decimal(repr(value))))


def _decoded(kind: Type, text: str) -> Any:
    """Read a literal as a parameter of its type is read."""
    return parser(kind.oid)(text)


def _moment(kind: Type, text: str) -> Node:
    value = _decoded(kind, text)
    return literal(str(value.astimezone(UTC) if kind.name == "timestamptz" else value))


def fitted(kind: Type, text: str) -> str:
    """Return a string as a column of this type stores it."""
    if kind.length and len(text) > kind.length:
        if text[kind.length :].strip(" "):
            raise PostgresError("22001", f"value too long for type {kind}({kind.length})")
        text = text[: kind.length]
    return text.rstrip(" ") if kind.name == "bpchar" else text


def checked(kind: Type, text: str) -> str:
    """Validate a uuid or a JSON document, and return it as it is stored."""
    return str(_decoded(kind, text))


_READERS: dict[str, Callable[[Type, str], Node]] = {
    **dict.fromkeys(_BITS, _integer),
    **dict.fromkeys(("float4", "float8"), _float),
    **dict.fromkeys(("date", "timestamp", "timestamptz"), _moment),
    **dict.fromkeys(("text", "varchar", "bpchar", "name"), lambda kind, text: literal(fitted(kind, text))),
    **dict.fromkeys(("uuid", "json", "jsonb"), lambda kind, text: literal(checked(kind, text))),
    "numeric": _numeric,
    **dict.fromkeys(("bool", "bytea"), lambda kind, text: literal(_decoded(kind, text))),
}


def reader(kind: Type) -> Callable[[Type, str], Node]:
    """Return the function that turns the input of a scalar type into a literal of the store."""
    return _READERS[kind.name]


def plain_pattern(kind: Type) -> str:
    """Return a pattern for the literals that a column of this type takes without translation."""
    if kind.category == "number":
        return "-?[0-9]{1,18}+" + ("" if kind.is_integer else r"(?:\.[0-9]{1,18}+)?+")
    if kind.category == "string":
        body = f"'(?:[^']|''){{0,{kind.length}}}+'" if kind.length else STRING
        # A national string is a char(n), and loses its trailing spaces.
        return f"[nN]?{body}(?<! ')" if kind.name == "bpchar" else f"{body}|[nN]{body}(?<! ')"
    if kind.category == "time":
        zone = "(?:[-+](?:0[0-9]|1[0-4])(?::[0-5][0-9])?)?" * (kind.name == "timestamptz")
        clock = rf"(?:[ T](?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.[0-9]{{1,6}})?{zone})?"
        return "'[0-9]{4}-[0-9]{2}-[0-9]{2}" + clock * (kind.name != "date") + "'"
    if kind.name == "uuid":
        return "'[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}'"
    return "(?i:true|false)|'[tf]'" if kind.name == "bool" else "NULL"


def interval(text: str, unit: str = "") -> tuple[int, int]:
    """Return the months and microseconds of an interval; `unit` applies to a lone number."""
    rest = text.lower().strip().removeprefix("@")
    sign, rest = (-1, rest[:-4]) if rest.endswith(" ago") else (1, rest)
    months = micros = Decimal(0)
    at = 0
    while at < len(rest) or not at:
        found = _PART.match(rest, at) or _invalid(INTERVAL, text, "22007")
        at, name = found.end(), found[6] or unit
        if (unit and not _INTEGER.fullmatch(rest)) or (found[5] and not name and at < len(rest)):
            raise unsupported(f'the interval "{text:.200}"', "Write it as '1 day 2 hours'.")
        if found[2]:
            seconds = int(found[2]) * 3600 + int(found[3]) * 60 + Decimal(found[4] or 0)
            micros += seconds * (-1_000_000 if found[1] == "-" else 1_000_000)
        else:
            sizes = _UNITS.get(name) or _UNITS.get(name[:-1]) or _invalid(INTERVAL, text, "22007")
            months, micros = months + Decimal(found[5]) * sizes[0], micros + Decimal(found[5]) * sizes[1]
    if months != int(months):
        raise unsupported("an interval with a fraction of a month")
    return sign * int(months), sign * round(micros)


def elements(text: str) -> list[str | None]:
    """Return the elements of a one-dimensional array literal."""
    inner, at = text.strip()[1:-1].strip(), 0
    found: list[str | None] = []
    while at < len(inner) and (element := _ELEMENT.match(inner, at)):
        at, plain = element.end(), (element[2] or "").strip()
        value = plain or re.sub(r"(?s)\\(.)", r"\1", element[1] or "")
        found.append(None if plain.lower() == "null" else value)
    if at < len(inner) or not re.fullmatch(r"(?s)\s*\{.*\}\s*", text):
        raise PostgresError("22P02", f'malformed array literal: "{text:.200}"')
    return found
