"""Parses ``numeric``, and recognizes the spellings of numbers that the store does not read."""

import decimal
import re
from decimal import Decimal

from crescando.catalog.datatypes.registry import StoreLimitError
from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import SPACE, bad_syntax

WHOLE_DIGITS_MAX, SCALE_MAX = 131_072, 16_383
"""PostgreSQL's limits on a numeric."""

EXACT = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_UP)
_NUMBER = re.compile(r"[+-]?(\d+(?:\.\d*)?|\.\d+)(?:[eE]([+-]?\d+))?", re.ASCII)
_NOT_FINITE = re.compile(r"[+-]?(?:inf|infinity|nan)", re.ASCII | re.IGNORECASE)

# PostgreSQL 16 added other bases, and underscores between digits.
_DIGITS = r"\d(?:_?\d)*+"
_NEWER_INTEGER = rf"(?ai)[+-]?(?:0x(?:_?[\da-f])++|0o(?:_?[0-7])++|0b(?:_?[01])++|{_DIGITS})"
_NEWER_DECIMAL = rf"(?ai)[+-]?(?:{_DIGITS}(?:\.(?:{_DIGITS})?)?|\.{_DIGITS})(?:e[+-]?{_DIGITS})?"


def unreadable_number(oid: int, string: str) -> PostgresError:
    """Return the error for a string that the store cannot read as an integer or a ``numeric``."""
    error, stripped = bad_syntax(oid, string), string.strip(SPACE)
    if re.fullmatch(_NEWER_INTEGER, stripped) or (
        oid == oids.NUMERIC and re.fullmatch(_NEWER_DECIMAL, stripped)
    ):
        return StoreLimitError(
            error.sqlstate, error.message, hint="Write decimal digits without underscores."
        )
    return error


def parse_numeric(string: str) -> Decimal:
    """Parse a ``numeric``."""
    stripped = string.strip(SPACE)
    found = _NUMBER.fullmatch(stripped)
    if not found:
        if _NOT_FINITE.fullmatch(stripped) and stripped[1:].lower() != "nan":
            return Decimal(stripped)
        raise unreadable_number(oids.NUMERIC, string)
    if found[2] is None and len(stripped) <= SCALE_MAX:
        value = Decimal(stripped)
        return value or value.copy_abs()
    n_exponent_digits = len((found[2] or "").lstrip("+-0"))
    if n_exponent_digits <= 10 and (not (value := Decimal(stripped)) or value.adjusted() < WHOLE_DIGITS_MAX):
        exponent = int(value.as_tuple().exponent)
        if exponent >= -SCALE_MAX and n_exponent_digits <= 9:
            return with_scale(value, max(-exponent, 0))
        # PostgreSQL rounds to the column's scale before it applies its limit.
        raise StoreLimitError("22003", "value overflows numeric format")
    raise PostgresError("22003", "value overflows numeric format")


def with_scale(value: Decimal, scale: int) -> Decimal:
    """Round half away from zero to `scale` fractional digits. A numeric has no negative zero."""
    rounded = value.quantize(Decimal((0, (1,), -scale)), context=EXACT)
    return rounded or rounded.copy_abs()
