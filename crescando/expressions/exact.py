"""The binder's rules for when a literal or float is treated as an exact decimal.

A float stands for its shortest decimal form, and a `Numeral` (an SQL literal with a point) for its digits.
Decimals have 18 digits, so an operand that would leave too few for the result stays a float.
"""

import decimal
import math
from decimal import Decimal

from crescando.schema import DIGITS_MAX, DataType
from crescando.sql.constant import Constant, Numeral, as_written, scale_of, units_of

SCALE_MAX = 6
"""A float operand does not widen a decimal result beyond this scale."""

_FLOAT_INTEGER_MAX = 1 << 53
_LOSSLESS = decimal.Context(prec=DIGITS_MAX, traps=[decimal.Inexact, decimal.InvalidOperation])
_ROUNDING = decimal.Context(prec=2 * DIGITS_MAX + 1, rounding=decimal.ROUND_HALF_UP)
_FOLDED = {
    "+": _LOSSLESS.add,
    "-": _LOSSLESS.subtract,
    "*": _LOSSLESS.multiply,
    "div": _LOSSLESS.divide,
    "%": _LOSSLESS.remainder,
}


def fold(op: str, left: Constant, right: Constant) -> Numeral | None:
    """Compute arithmetic on decimal literals; None unless the result is exact in 18 digits."""
    operands = [each.exact if isinstance(each, Numeral) else each for each in (left, right)]
    numbers = [Decimal(each) for each in operands if isinstance(each, Decimal) or type(each) is int]
    if op not in _FOLDED or len(numbers) < 2 or Numeral not in (type(left), type(right)):
        return None
    try:
        result = _FOLDED[op](*numbers)
    except decimal.DecimalException:
        return None
    return Numeral(result) if result.is_finite() and _fits(result) else None


def _fits(value: Decimal) -> bool:
    return scale_of(value) <= DIGITS_MAX and units_of(value, scale_of(value)) is not None


def compared(kind: DataType, value: Constant) -> Constant:
    """Return what a constant means when it is compared with a term of type `kind`."""
    if type(value) is int:
        return bool(value) if kind is DataType.BOOL and value in (0, 1) else value
    if isinstance(value, float) and (kind.is_decimal or kind.is_wide_decimal) and math.isfinite(value):
        return as_written(value)
    if isinstance(value, Decimal) and kind.is_float and math.isfinite(float(value)):
        return float(value)
    if isinstance(value, Numeral) and kind.is_integer and value.is_integer():
        value = value.exact  # The float may have lost the last digits.
    if isinstance(value, Decimal) and kind.is_integer and value == value.to_integral_value():
        return int(value)
    return value


def operand(scale: int, digits: int, value: Constant) -> Constant:
    """Return a float as a decimal if it has at most `digits` digits before the point and `scale` after."""
    if isinstance(value, float) and abs(value) < 10**digits:
        written = as_written(value)
        if scale_of(written) <= scale and _fits(written):
            return written
    return value


def cast_operand(target: DataType, value: Constant) -> Constant:
    """Return a number in the form that a cast to `target` should start from."""
    if isinstance(value, float) and abs(value) < 10**DIGITS_MAX:
        written = as_written(value)
        if target.is_decimal or _fits(written):
            value = written
    is_long = isinstance(value, Decimal) and not _fits(value) and value.adjusted() < DIGITS_MAX
    if isinstance(value, Decimal) and is_long and target.is_decimal:
        return value.quantize(Decimal(1).scaleb(-target.scale), context=_ROUNDING)
    return value


def ratio_part(index: int, value: Constant) -> float:
    """Return a literal's numerator (0) or denominator (1); itself over 1 if floats cannot hold them."""
    assert isinstance(value, Numeral)
    ratio = value.exact.as_integer_ratio()
    is_exact = ratio[0] != 0 and max(map(abs, ratio)) < _FLOAT_INTEGER_MAX
    return float(ratio[index] if is_exact else (value, 1)[index])
