"""The text forms of floats and the text and binary forms of ``numeric``."""

from __future__ import annotations

import decimal
import math
import re
import struct
from decimal import Decimal

import numpy as np

from crescando_postgres.errors import PgError
from crescando_postgres.types import oids
from crescando_postgres.types.invalid import SPACE, bad_binary, bad_syntax, quoted

WHOLE_DIGITS_MAX, SCALE_MAX = 131_072, 16_383
"""PostgreSQL's limits on a numeric."""

_EXACT = decimal.Context(prec=decimal.MAX_PREC, rounding=decimal.ROUND_HALF_UP)
_NUMBER = re.compile(r"[+-]?(\d+(?:\.\d*)?|\.\d+)(?:[eE]([+-]?\d+))?", re.ASCII)
_NOT_FINITE = re.compile(r"[+-]?(?:inf|infinity|nan)", re.ASCII | re.IGNORECASE)
_NUMERIC_HEADER = struct.Struct(">HhHH")
_NEGATIVE = 0x4000
_SPECIAL_NUMERICS = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}
_SPECIAL_SIGNS = {name: sign for sign, name in _SPECIAL_NUMERICS.items()}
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
        raise PgError("22003", f"{quoted(string)} is out of range for type {oids.type_name(oid)}")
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


def float8_text(value: float) -> str:
    """Return the shortest string that identifies a ``double precision``."""
    if 1e-4 <= abs(value) < 1e15 or value == 0:
        return repr(value).removesuffix(".0")
    return _scientific(np.float64(value))


def float4_text(value: float) -> str:
    """Return the shortest string that identifies a ``real``."""
    single = np.float32(value)
    # The real nearest to 1e-4 is slightly smaller than that.
    if 9.9999997e-5 <= abs(value) < 1e6 or value == 0:
        return np.format_float_positional(single, trim="-")
    return _scientific(single)


def _scientific(value: np.float32 | np.float64) -> str:
    plain = float(value)
    if not math.isfinite(plain):
        return str(Decimal(plain))
    string = np.format_float_scientific(value, trim="-", exp_digits=2)
    if abs(plain) < 1 << 24:
        return string
    # PostgreSQL prints more digits rather than the midpoint between two floats, as for 1e23.
    gap = abs(plain - float(np.nextafter(value, value.dtype.type(0))))
    midpoints = (gap, 2 * gap) if abs(math.frexp(plain)[0]) == 0.5 else (gap, gap)
    exact, digits = Decimal(abs(plain)), len(string.partition("e")[0].lstrip("-").replace(".", ""))
    while _EXACT.multiply(2, _EXACT.subtract(exact, Decimal(string).copy_abs())) in (
        midpoints[0],
        -midpoints[1],
    ):
        string = f"{plain:.{digits}e}"
        digits += 1
    return string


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
    raise PgError("22003", "value overflows numeric format")


def with_scale(value: Decimal, scale: int) -> Decimal:
    """Round half away from zero to `scale` fractional digits. A numeric has no negative zero."""
    rounded = value.quantize(Decimal((0, (1,), -scale)), context=_EXACT)
    return rounded or rounded.copy_abs()


def fit_numeric(value: Decimal, typmod: int) -> Decimal:
    """Round to the scale of a type modifier and check its precision."""
    precision, scale = oids.numeric_digits(typmod)
    if value.is_nan():
        return value
    if value.is_finite():
        value = with_scale(value, scale)
        if not value or value.adjusted() < precision - scale:
            return value
    bound = f"10^{precision - scale}" if precision > scale else "1"
    raise PgError(
        "22003",
        "numeric field overflow",
        detail=f"A field with precision {precision}, scale {scale} must round to an absolute value "
        f"less than {bound}.",
    )


def unpack_numeric(data: bytes) -> Decimal:
    """Decode the binary form of a ``numeric``: digits in base 10,000."""
    if len(data) < _NUMERIC_HEADER.size:
        raise bad_binary(oids.NUMERIC)
    count, weight, sign, scale = _NUMERIC_HEADER.unpack_from(data)
    if len(data) != _NUMERIC_HEADER.size + 2 * count or scale > SCALE_MAX:
        raise bad_binary(oids.NUMERIC)
    if sign in _SPECIAL_NUMERICS:
        return Decimal(_SPECIAL_NUMERICS[sign])
    groups = struct.unpack_from(f">{count}H", data, _NUMERIC_HEADER.size)
    if sign not in (0, _NEGATIVE) or max(groups, default=0) > 9_999:
        raise bad_binary(oids.NUMERIC)
    value = Decimal(f"{'-' if sign else ''}0{'%04d' * count % groups}e{4 * (weight + 1 - count)}")
    value = value.quantize(Decimal((0, (1,), -scale)), decimal.ROUND_DOWN, _EXACT)
    return value or value.copy_abs()


def pack_numeric(string: str) -> bytes:
    """Return the binary form of a ``numeric``, given its text form."""
    if string in _SPECIAL_SIGNS:
        # PostgreSQL sends a bit of its internal header as the scale of an infinity.
        return _NUMERIC_HEADER.pack(0, 0, _SPECIAL_SIGNS[string], 0 if string == "NaN" else 32)
    whole, _, fraction = string.lstrip("-").partition(".")
    digits = "0" * (-len(whole) % 4) + whole + fraction + "0" * (-len(fraction) % 4)
    significant = digits.lstrip("0")
    if not significant:
        return _NUMERIC_HEADER.pack(0, 0, 0, len(fraction))
    first = (len(digits) - len(significant)) // 4
    groups = [int(digits[at : at + 4]) for at in range(4 * first, len(digits.rstrip("0")), 4)]
    weight, sign = (len(whole) + 3) // 4 - 1 - first, _NEGATIVE if string[0] == "-" else 0
    return struct.pack(f">HhHH{len(groups)}H", len(groups), weight, sign, len(fraction), *groups)
