"""Single stored values: decimals as scaled integers, dates as days, timestamps as microseconds."""

import math
from fractions import Fraction
from typing import Any

from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN
from crescando.compute.expressions.datetimes import DAY_US
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

BITS = {DataType.INT8: 8, DataType.INT16: 16, DataType.INT32: 32, DataType.INT64: 64}


def is_nan(value: Any) -> bool:
    """Return whether a value is NaN."""
    return isinstance(value, float) and value != value


def exact_number(value: Any, kind: DataType) -> Any:
    """Return the exact number that a non-NULL stored value represents: a `Fraction` for decimals."""
    return Fraction(value, 10**kind.scale) if kind.is_decimal else value


def fits(value: int, kind: DataType) -> bool:
    """Return whether an integer fits an integer type."""
    half = 1 << (BITS[kind] - 1)
    return -half <= value < half


def checked(value: Any, kind: DataType = DataType.INT64) -> Any:
    """Return a number, or OVERFLOW if it does not fit an integer type."""
    return value if kind not in BITS or fits(value, kind) else Cause.OVERFLOW


def half_away(value: Fraction) -> int:
    """Round to an integer, with ties away from zero."""
    magnitude = math.floor(abs(value) + Fraction(1, 2))
    return -magnitude if value < 0 else magnitude


def in_calendar(value: int, kind: DataType) -> bool:
    """Return whether a date or timestamp is in the years 1 to 9999."""
    return kind.descriptor.admits(value)


def day_of(value: int, kind: DataType) -> int:
    """Return the date of a date or timestamp, clamped to the years 1 to 9999."""
    day = value if kind is DataType.DATE else value // DAY_US
    return max(DATE_MIN, min(DATE_MAX, day))
