"""Parses floats and ``numeric``."""

from __future__ import annotations

import decimal
import math
import re
import struct
from decimal import Decimal

from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import SPACE, bad_syntax, quoted

WHOLE_DIGITS_MAX, SCALE_MAX = 131_072, 16_383
"""PostgreSQL's limits on a numeric."""

EXACT = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_UP)
_NUMBER = re.compile(r"[+-]?(\d+(?:\.\d*)?|\.\d+)(?:[eE]([+-]?\d+))?", re.ASCII)
_NOT_FINITE = re.compile(r"[+-]?(?:inf|infinity|nan)", re.ASCII | re.IGNORECASE)
_FLOAT4 = struct.Struct(">f")


def to_float4(value: float) -> float:
    """Round to the nearest ``real``, or raise `OverflowError`."""
    rounded: float = _FLOAT4.unpack(_FLOAT4.pack(value))[0]
    return rounded


def parse_float(string: str, oid: int) -> float:
    """Parse a ``real`` or a ``double precision``."""
    stripped = string.strip(SPACE)
    found = _NUMBER.fullmatch(stripped)
    if not found:
        if _NOT_FINITE.fullmatch(stripped):
            return float(stripped)
        raise bad_syntax(oid, string)
    value = float(stripped)
    if oid == oids.FLOAT4 and value and math.isfinite(value):
        value = _nearest_float4(value, stripped)
    if math.isinf(value) or (value == 0 and found[1].strip("0.")):
        raise PostgresError("22003", f"{quoted(string)} is out of range for type {oids.type_name(oid)}")
    return value


def _nearest_float4(value: float, string: str) -> float:
    try:
        below, above = (to_float4(math.nextafter(value, end)) for end in (-math.inf, math.inf))
    except OverflowError:
        return math.inf
    if below == above:
        return below
    # Near the midpoint of two reals, rounding twice could pick the wrong one.
    exact, middle = Decimal(string), Decimal((below + above) / 2)
    return to_float4(value) if exact == middle else above if exact > middle else below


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
