"""Casts and arithmetic on single wide decimals, with PostgreSQL's scales. `wide` has the vectorised forms."""

import math
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import numpy as np

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import (
    PLACES_MAX,
    UNROUNDED,
    fitted,
    pack,
    rescaled,
    scale_of,
    unpack,
)
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.functions import Cause, Types
from crescando.schema import DataType

QUOTIENT_DIGITS = 16
"""The minimum number of significant digits of a quotient."""

PART_BIAS = 10**18
"""Is added to each of ``numeric_parts``, so that none is negative."""

KEY_SCALE, KEY_MAX = 6, 10**17
"""``numeric_key`` is twice a number's units at this scale, plus 1 if it has more digits, within this bound.

Conditions on keys share the scan's indexes for integers.
"""


def decimal_of(stored: Any, kind: DataType) -> Decimal:
    """Return a stored number. A float keeps the digits that its type guarantees: 15, or 6 for float32."""
    if kind.is_wide_decimal:
        return unpack(stored)
    if kind.is_float:
        return Decimal(format(stored, ".6g" if kind is DataType.FLOAT32 else ".15g"))
    return Decimal(stored).scaleb(-kind.scale, UNROUNDED)


def cast(source: DataType, target: DataType, stored: Any) -> Any:
    """Cast a number from or to a wide decimal, or return the error's cause."""
    value = decimal_of(stored, source)
    if target.is_float:
        with np.errstate(over="ignore"):
            number = float(PHYSICAL[target].type(float(value)))
        return Cause.OVERFLOW if math.isinf(number) or (value and not number) else number
    try:
        if target.descriptor.pack:
            return target.descriptor.pack(value)
        if value.is_nan():
            return Cause.NAN_NUMERIC
        if target.is_decimal:
            return int(fitted(value, target.precision, target.scale).scaleb(target.scale, UNROUNDED))
    except DataError as error:
        return Cause.OUT_OF_RANGE if error.sqlstate == "22003" else Cause.of(error)
    bounds = np.iinfo(PHYSICAL[target])
    return int(value) if bounds.min <= int(value) <= bounds.max else Cause.OUT_OF_RANGE


def _leading(value: Decimal) -> tuple[int, int]:
    """Return the position and value of the first digit in base 10,000."""
    weight = value.adjusted() // 4 if value else 0
    return weight, abs(int(value.scaleb(-4 * weight, UNROUNDED)))


def quotient_scale(a: Decimal, b: Decimal) -> int:
    """Return the scale of ``a / b``, which PostgreSQL estimates from the operands' first digits."""
    (m, x), (n, y) = _leading(a), _leading(b)
    return min(max(QUOTIENT_DIGITS - 4 * (m - n - (x <= y)), scale_of(a), scale_of(b)), PLACES_MAX)


def divide(a: Decimal, b: Decimal, scale: int | None = None) -> Decimal:
    """Divide finite numbers, and round to `scale` or else to `quotient_scale`. `b` is not zero."""
    scale = quotient_scale(a, b) if scale is None else scale
    truncated = UNROUNDED.divide_int(a.scaleb(scale + 1, UNROUNDED), b)
    return rescaled(truncated.scaleb(-scale - 1, UNROUNDED), scale)


def _floor_divide(a: Decimal, b: Decimal) -> Decimal:
    whole, rest = UNROUNDED.divmod(a, b)
    return UNROUNDED.subtract(whole, 1) if rest and (a < 0) != (b < 0) else whole


_BINARY: dict[str, Callable[[Decimal, Decimal], Decimal]] = {
    "+": UNROUNDED.add,
    "-": UNROUNDED.subtract,
    "*": UNROUNDED.multiply,
    "%": UNROUNDED.remainder,
    "div": divide,
    "truediv": divide,
    "floordiv": _floor_divide,
}


def binary(op: str, kinds: Types, target: DataType, *stored: Any) -> Any:
    """Apply an arithmetic operator to stored values."""
    a, b = map(decimal_of, stored, kinds)
    if a.is_nan() or b.is_nan():
        return pack(Decimal("NaN"))
    if not b and op not in ("+", "-", "*"):
        return Cause.DIVISION_BY_ZERO
    try:
        return (target.descriptor.pack or pack)(_BINARY[op](a, b))
    except DataError:
        return Cause.OVERFLOW


def negate(stored: bytes) -> bytes:
    """Change the sign of a stored value."""
    return pack(unpack(stored).copy_negate())
