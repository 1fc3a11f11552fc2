"""Parses ``numeric``."""

from __future__ import annotations

import decimal
import re
from decimal import Decimal

from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import SPACE, bad_syntax

WHOLE_DIGITS_MAX, SCALE_MAX = 131_072, 16_383
"""PostgreSQL's limits on a numeric."""

EXACT = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_UP)
_NUMBER = re.compile(r"[+-]?(\d+(?:\.\d*)?|\.\d+)(?:[eE]([+-]?\d+))?", re.ASCII)
_NOT_FINITE = re.compile(r"[+-]?(?:inf|infinity|nan)", re.ASCII | re.IGNORECASE)


def parse_numeric(string: str) -> Decimal:
    """Parse a ``numeric``."""
    stripped = string.strip(SPACE)
    found = _NUMBER.fullmatch(stripped)
    if not found:
        if _NOT_FINITE.fullmatch(stripped) and stripped[1:].lower() != "nan":
            return Decimal(stripped)
        raise bad_syntax(oids.NUMERIC, string)
    if found[2] is None and len(stripped) <= SCALE_MAX:
        value = Decimal(stripped)
        return value or value.copy_abs()
    if (
        len((found[2] or "").lstrip("+-0")) <= 9
        and len(found[1].lstrip("0")) <= WHOLE_DIGITS_MAX + SCALE_MAX + 1
    ):
        value = Decimal(stripped)
        exponent = int(value.as_tuple().exponent)
        if exponent >= -SCALE_MAX and (not value or value.adjusted() < WHOLE_DIGITS_MAX):
            return with_scale(value, max(-exponent, 0))
    raise PostgresError("22003", "value overflows numeric format")


def with_scale(value: Decimal, scale: int) -> Decimal:
    """Round half away from zero to `scale` fractional digits. A numeric has no negative zero."""
    rounded = value.quantize(Decimal((0, (1,), -scale)), context=EXACT)
    return rounded or rounded.copy_abs()
