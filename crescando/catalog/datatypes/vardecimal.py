"""The wide decimals: ``vardecimal``, whose values keep their own scale, and decimals of 19 to 38 digits.

All have one stored form, of big-endian fields:

- 2 bytes: `POSITIVE` plus the position of the first significant digit; or `ZERO`, or `NAN`.
- 8 bytes per group of 18 significant digits, padded with zeros on the right: twice the group, plus 1 if
  another follows.
- 2 bytes: the scale.

A negative number has the complement of all but the scale. Most values have one group, so NumPy can convert
whole columns (`compute.expressions.unpacked`).
"""

import re
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, ROUND_HALF_UP, Context, Decimal
from functools import partial
from typing import Any

from crescando.catalog.datatypes.numbers import NUMERIC
from crescando.catalog.datatypes.registry import (
    DIGITS_MAX,
    PRECISION_MAX,
    DataError,
    DataType,
    Descriptor,
    StoreLimitError,
    register,
)

PLACES_MAX = 1_000
"""The maximum number of digits of a vardecimal on each side of the point."""

UNROUNDED = Context(MAX_PREC, ROUND_HALF_UP, MIN_EMIN, MAX_EMAX)
"""Adds, subtracts and multiplies exactly. It must not divide."""

ZERO, POSITIVE, NAN = 0x8000, 0xC000, 0xFFFF

_COMPLEMENT = bytes(range(255, -1, -1))
_NUMBER = r"(?ai)[+-]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[+-]?(\d++))?|inf|infinity)|nan"


def _overflow() -> DataError:
    detail = f"A numeric has at most {PLACES_MAX:,} digits on each side of the point."
    return StoreLimitError("22003", "value overflows numeric format", detail=detail)


def scale_of(value: Decimal) -> int:
    """Return the number of fractional digits of a finite value."""
    return max(-int(value.as_tuple().exponent), 0)


def rescaled(value: Decimal, scale: int, rounding: str = ROUND_HALF_UP) -> Decimal:
    """Round to `scale` fractional digits, which may be negative. The result is never a negative zero."""
    rounded = value.quantize(Decimal((0, (1,), -scale)), rounding, UNROUNDED)
    return rounded or rounded.copy_abs()


def pack(value: Decimal) -> bytes:
    """Return the stored form, or raise `DataError` for a value beyond the limits."""
    if not value.is_finite():
        if value.is_nan():
            return NAN.to_bytes(2) + bytes(10)
        raise DataError("0A000", "an infinite numeric is not supported", hint="Use double precision.")
    position = value.adjusted() + 1
    if position < -PLACES_MAX or (position > PLACES_MAX and value):
        raise _overflow()
    whole, _, fraction = f"{value:f}".partition(".")
    if len(fraction) > PLACES_MAX:
        raise _overflow()
    if not value:
        return ZERO.to_bytes(2) + len(fraction).to_bytes(10)
    digits, key = (whole + fraction).strip("-0"), (POSITIVE + position).to_bytes(2)
    while digits:
        group, digits = digits[:DIGITS_MAX], digits[DIGITS_MAX:]
        key += (2 * int(group.ljust(DIGITS_MAX, "0")) + bool(digits)).to_bytes(8)
    return (key.translate(_COMPLEMENT) if value.is_signed() else key) + len(fraction).to_bytes(2)


def _digits(stored: bytes) -> tuple[str, int]:
    """Return the digits of the groups, and how many of them precede the point."""
    key = stored.translate(_COMPLEMENT) if stored < b"\x80" else stored
    digits = str(int.from_bytes(key[2:10]) >> 1)
    for n in range(10, len(key) - 2, 8):
        digits += f"{int.from_bytes(key[n : n + 8]) >> 1:018}"
    return digits, int.from_bytes(key[:2]) - POSITIVE if digits > "1" else 0


def unpack(stored: bytes) -> Decimal:
    """Return a stored value, whose exponent is minus its scale."""
    if stored >= b"\xff":
        return Decimal("NaN")
    (digits, position), scale = _digits(stored), int.from_bytes(stored[-2:])
    units = digits[: position + scale].ljust(position + scale, "0")
    sign = "-" if stored < b"\x80" else ""
    return Decimal(f"{sign}0{units}e-{scale}")


def canonical(stored: bytes) -> bytes:
    """Return the equal value with the smallest scale."""
    digits, position = _digits(stored)
    return stored[:-2] + max(len(digits.rstrip("0")) - position, 0).to_bytes(2)


def parse(string: str) -> Decimal:
    """Read a number as PostgreSQL reads a ``numeric``."""
    found = re.fullmatch(_NUMBER, string.strip(" \t\n\r\v\f"))
    if not found:
        raise DataError("22P02", f'invalid input syntax for type numeric: "{string:.100}"')
    if len((found[1] or "").lstrip("0")) > 6:
        raise _overflow()
    return Decimal(found[0])


def fitted(value: Decimal, precision: int, scale: int) -> Decimal:
    """Round to the scale of ``numeric(precision, scale)``, and check the precision."""
    if value.is_nan():
        return value
    if value.is_finite() and (not value or value.adjusted() < precision - scale):
        value = rescaled(value, scale)
        if not value or value.adjusted() < precision - scale:
            return value
    bound = f"10^{precision - scale}" if precision != scale else "1"
    field = f"A field with precision {precision}, scale {scale}"
    detail = f"{field} must round to an absolute value less than {bound}."
    raise DataError("22003", "numeric field overflow", detail=detail)


def _format(stored: bytes) -> str:
    return f"{unpack(stored):f}"


def _number(value: Any) -> Decimal:
    if isinstance(value, bool) or not isinstance(value, int | float | Decimal):
        raise DataError("42804", f"expected a Decimal, not {type(value).__name__}")
    return Decimal(float.__repr__(value) if isinstance(value, float) else value)


def _pack_sized(precision: int, scale: int, value: Decimal) -> bytes:
    if value.is_nan():
        raise DataError("0A000", "NaN is supported only in a numeric without a precision")
    return pack(fitted(value, precision, scale))


def _pack_unrounded(precision: int, scale: int, value: Any) -> bytes:
    stored = _pack_sized(precision, scale, number := _number(value))
    if rescaled(number, scale) != number:
        raise DataError("22003", f"more than {scale} digits after the point; round it with .quantize()")
    return stored


# fmt: off
def _decimal(precision: int, scale: int) -> Descriptor:
    return Descriptor(
        f"decimal({precision},{scale})", bytes, "int32", Decimal((0, (1,), -scale)), [NUMERIC],
        arrow=lambda pa: pa.decimal128(precision, scale), duckdb=f"DECIMAL({precision},{scale})",
        spark="DecimalType", spellings="decimal numeric dec", family="wide decimal",
        digits=(precision, scale), to_python=unpack, from_python=partial(_pack_unrounded, precision, scale),
        parse=lambda string: _pack_sized(precision, scale, parse(string)), format=_format,
        unpack=unpack, pack=partial(_pack_sized, precision, scale),
    )


register(
    *(_decimal(n, scale) for n in range(DIGITS_MAX + 1, PRECISION_MAX + 1) for scale in range(n + 1)),
    Descriptor(
        "vardecimal", bytes, "int32", Decimal("1.50"), [NUMERIC],
        arrow=lambda pa: pa.string(), duckdb="BLOB", spark="StringType", family="wide decimal",
        to_python=unpack, from_python=lambda value: pack(_number(value)),
        parse=lambda string: pack(parse(string)), format=_format,
        unpack=unpack, pack=pack, canonical=canonical,
    ),
)
# fmt: on

VARDECIMAL = DataType("vardecimal")
