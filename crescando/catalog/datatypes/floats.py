"""PostgreSQL's input and output of floats."""

import math
import re
import struct
from decimal import Decimal

import numpy as np

from crescando.catalog.datatypes.registry import DataError, StoreLimitError
from crescando.catalog.datatypes.vardecimal import UNROUNDED

_NUMBER = re.compile(r"(?ai)\s*+([+-]?(?:(\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf|infinity|nan))\s*+")
_ONLY_IN_C = r"(?ai)\s*[+-]?(?:0x(?:[\da-f]++\.?[\da-f]*+|\.[\da-f]++)(?:p[+-]?\d++)?|nan\(\w*\))\s*"
"""The other spellings that PostgreSQL reads with ``strtod``."""
_FLOAT4 = struct.Struct(">f")
_FLOAT4_MIDPOINT_MAX = float.fromhex("0x1.ffffffp127")
"""Numbers below it round to a finite ``real``."""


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
    while UNROUNDED.multiply(2, UNROUNDED.subtract(exact, Decimal(string).copy_abs())) in (
        midpoints[0],
        -midpoints[1],
    ):
        string = f"{plain:.{digits}e}"
        digits += 1
    return string


def to_float4(value: float) -> float:
    """Round to the nearest ``real``, or raise `OverflowError`."""
    rounded: float = _FLOAT4.unpack(_FLOAT4.pack(value))[0]
    return rounded


def parse_float(string: str, *, is_real: bool) -> float:
    """Parse a ``real`` or a ``double precision``."""
    name = "real" if is_real else "double precision"
    if not (found := _NUMBER.fullmatch(string)):
        error = StoreLimitError if re.fullmatch(_ONLY_IN_C, string) else DataError
        raise error("22P02", f'invalid input syntax for type {name}: "{string:.100}"')
    value = float(found[1])
    if is_real and value and math.isfinite(value):
        value = _nearest_float4(value, found[1])
    if found[2] and (math.isinf(value) or (value == 0 and found[2].strip("0."))):
        # Rounding in two steps overflows just below the midpoint.
        error = StoreLimitError if 1 < abs(float(found[1])) <= _FLOAT4_MIDPOINT_MAX else DataError
        raise error("22003", f'"{string:.100}" is out of range for type {name}')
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
