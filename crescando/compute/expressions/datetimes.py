"""Vectorised truncation, field extraction and arithmetic for dates and timestamps.

Dates are days and timestamps microseconds since 1970-01-01, in UTC and the proleptic Gregorian calendar.
Results outside the years 1 to 9999 are row errors. NULL and failed rows may hold any data, so no input may
raise.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.arithmetic import add
from crescando.compute.expressions.values import Errors, errors_where
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

DAY_US = 86_400_000_000
_UNIT_US = {"day": DAY_US, "hour": 3_600_000_000, "minute": 60_000_000, "second": 1_000_000}
_UNIT_MONTHS = {"year": 12, "quarter": 3, "month": 1}
_TABLE_ROWS_MIN = 256

_ERA_DAYS, _ERA_MONTHS = 146_097, 4_800
"""The calendar repeats after an *era* of 400 years. Era 0 begins in 1970."""

_MONTH_STARTS = np.arange(_ERA_MONTHS + 1).astype("datetime64[M]").astype("datetime64[D]").astype(np.int64)
_MONTH_OF_DAY = np.arange(_ERA_MONTHS, dtype=np.int16).repeat(np.diff(_MONTH_STARTS))

Array = NDArray[Any]
Checked = tuple[Array, Errors | None]


def civil(days: I64) -> tuple[I64, I64, I64]:
    """Return the year, month (1-12) and day of month of dates."""
    eras, months = _months(days)
    years = months // 12
    return eras * 400 + years + 1970, months - years * 12 + 1, days - _first_of(eras, months) + 1


def _months(days: I64) -> tuple[I64, I64]:
    """Return the era of dates, and their month within it."""
    eras = days // _ERA_DAYS
    return eras, _MONTH_OF_DAY.take(days - eras * _ERA_DAYS).astype(np.int64)


def _first_of(eras: I64, months: I64) -> I64:
    return eras * _ERA_DAYS + _MONTH_STARTS.take(months)


def month_start(year: I64, month: I64) -> I64:
    """Return the date of the first day of each month."""
    months = (year - 1970) * 12 + (month - 1)
    eras = months // _ERA_MONTHS
    return _first_of(eras, months - eras * _ERA_MONTHS)


def _days(kind: DataType, data: Array) -> I64:
    """Return days since 1970-01-01, clamped to the calendar because NULL rows may hold any data."""
    wide = data.astype(np.int64, copy=False)
    days = wide // DAY_US if kind.is_timestamp else wide
    inside: I64 = np.clip(days, DATE_MIN, DATE_MAX)
    return inside


def truncate(unit: str, kind: DataType, data: Array) -> Array:
    """Return the start of a unit of `TRUNC_UNITS`; weeks start on Monday."""
    if unit in _UNIT_US and kind.is_timestamp:
        wide: I64 = data.astype(np.int64, copy=False)
        return wide // _UNIT_US[unit] * _UNIT_US[unit]
    days = _days(kind, data)
    if unit == "week":
        days = _monday(days)
    elif unit != "day":
        days = _by_day(partial(_first_day, _UNIT_MONTHS[unit]), days)
    if kind is DataType.DATE:
        return days.astype(np.int32)
    return days * DAY_US


def _by_day(function: Callable[[I64], I64], days: I64) -> I64:
    """Apply a function once per day of the range, if that has far fewer days than there are rows."""
    if len(days) >= _TABLE_ROWS_MIN and 4 * ((last := int(days.max())) - (first := int(days.min()))) < len(
        days
    ):
        return function(np.arange(first, last + 1)).take(days - first)
    return function(days)


def _first_day(n_months: int, days: I64) -> I64:
    eras, months = _months(days)
    return _first_of(eras, months // n_months * n_months)


def _monday(days: I64) -> I64:
    return (days + 3) // 7 * 7 - 3


def _day_of_year(days: I64) -> I64:
    year = civil(days)[0]
    return days - month_start(year, np.ones_like(year)) + 1


_DATE_FIELDS: dict[str, Callable[[I64], I64]] = {
    "year": lambda days: civil(days)[0],
    "quarter": lambda days: (civil(days)[1] + 2) // 3,
    "month": lambda days: civil(days)[1],
    "day": lambda days: civil(days)[2],
    "dow": lambda days: (days + 4) % 7,
    "isodow": lambda days: (days + 3) % 7 + 1,
    "doy": _day_of_year,
    # An ISO week belongs to the year of its Thursday.
    "week": lambda days: (_day_of_year(_monday(days) + 3) + 6) // 7,
    "isoyear": lambda days: civil(_monday(days) + 3)[0],
}


def extract(part: str, kind: DataType, data: Array) -> I64:
    """Return a field of dates or timestamps. ``dow`` counts from Sunday = 0; ``epoch`` is in microseconds."""
    if part in _DATE_FIELDS:
        return _by_day(_DATE_FIELDS[part], _days(kind, data))
    wide: I64 = data.astype(np.int64, copy=False)
    if part == "epoch":
        return (
            np.clip(wide, TIMESTAMP_MIN, TIMESTAMP_MAX) if kind.is_timestamp else _days(kind, data) * DAY_US
        )
    return _modulo(wide // _UNIT_US[part], 24 if part == "hour" else 60)


def _modulo(numbers: I64, divisor: int) -> I64:
    return numbers - numbers // divisor * divisor  # Unlike %, division by a scalar uses SIMD.


def add_days(dates: Array, days: Array) -> Checked:
    """Add days to dates."""
    limit = 2 * (DATE_MAX - DATE_MIN)
    shifted = dates.astype(np.int64) + np.clip(days.astype(np.int64), -limit, limit)
    outside = (shifted < DATE_MIN) | (shifted > DATE_MAX)
    return np.where(outside, 0, shifted).astype(np.int32), errors_where(outside, Cause.OUT_OF_RANGE)


def _time_of_day(kind: DataType, data: Array) -> I64:
    return _modulo(data.astype(np.int64, copy=False), DAY_US) if kind.is_timestamp else np.zeros(1, np.int64)


def add_months(kind: DataType, data: Array, months: Array) -> Checked:
    """Add calendar months; a day that the target month lacks becomes its last day."""
    year, month, day = civil(_days(kind, data))
    target = year * 12 + month - 1 + np.clip(months.astype(np.int64), -120_000, 120_000)
    first, following = (month_start(each // 12, each % 12 + 1) for each in (target, target + 1))
    days = np.minimum(first + day, following) - 1
    shifted = days * DAY_US + _time_of_day(kind, data) if kind.is_timestamp else days.astype(np.int32)
    return shifted, errors_where((days < DATE_MIN) | (days > DATE_MAX), Cause.OUT_OF_RANGE)


def add_micros(timestamps: Array, micros: Array) -> Checked:
    """Add microseconds to timestamps."""
    shifted, overflow = add(timestamps, micros, False)
    outside = (shifted < TIMESTAMP_MIN) | (shifted > TIMESTAMP_MAX)
    return shifted, errors_where(
        outside if overflow is None else outside | (overflow != 0), Cause.OUT_OF_RANGE
    )


def days_between(later: Array, earlier: Array) -> Array:
    """Return the number of days from `earlier` to `later`."""
    return later.astype(np.int64) - earlier.astype(np.int64)


def to_timestamp(dates: Array) -> Checked:
    """Return the midnight at which each date starts."""
    wide = np.clip(dates.astype(np.int64), DATE_MIN - 1, DATE_MAX + 1) * DAY_US
    return wide, errors_where((wide < TIMESTAMP_MIN) | (wide > TIMESTAMP_MAX), Cause.OUT_OF_RANGE)


def to_date(timestamps: Array) -> Array:
    """Return the UTC date of each timestamp."""
    return _days(DataType.TIMESTAMP, timestamps).astype(np.int32)
