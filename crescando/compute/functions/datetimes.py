"""Date and timestamp functions. A timestamp with a time zone is evaluated in UTC."""

import operator
from calendar import monthrange
from collections.abc import Callable
from datetime import timedelta
from typing import Any

from crescando.common.dates import dt
from crescando.compute.expressions import datetimes
from crescando.compute.expressions.arithmetic import subtract
from crescando.compute.expressions.datetimes import DAY_US
from crescando.compute.functions.registry import Function, Signature, register, takes
from crescando.compute.functions.stored import checked, day_of, in_calendar
from crescando.compute.statement.functions import TEMPORAL, TIMESTAMPS, TRUNC_UNITS, Cause, Types
from crescando.schema import DIGITS_MAX, DataType

DATE, INT64 = DataType.DATE, DataType.INT64

_EPOCH_DAY = dt.date(1970, 1, 1).toordinal()
_UNIT_US = {"day": DAY_US, "hour": 3_600_000_000, "minute": 60_000_000, "second": 1_000_000}
_CLOCK_FIELDS = {"hour": 24, "minute": 60, "second": 60}
_ALIASES = {"day": ("dayofmonth",), "doy": ("dayofyear",)}

_DATE_FIELDS: dict[str, tuple[str, Callable[[dt.date], int]]] = {
    "year": ("1 to 9999.", lambda day: day.year),
    "quarter": ("1 to 4.", lambda day: (day.month + 2) // 3),
    "month": ("1 to 12.", lambda day: day.month),
    "day": ("Day of the month, 1 to 31.", lambda day: day.day),
    "doy": ("Day of the year, 1 to 366.", lambda day: day.timetuple().tm_yday),
    "dow": ("Sunday (0) to Saturday (6).", lambda day: day.isoweekday() % 7),
    "isodow": ("Monday (1) to Sunday (7).", dt.date.isoweekday),
    "week": ("The ISO 8601 week.", lambda day: day.isocalendar().week),
    "isoyear": ("The year that the ISO 8601 week belongs to.", lambda day: day.isocalendar().year),
}

_FIRST_DAY: dict[str, Callable[[dt.date], dt.date]] = {
    "year": lambda day: day.replace(month=1, day=1),
    "quarter": lambda day: day.replace(month=day.month - (day.month - 1) % 3, day=1),
    "month": lambda day: day.replace(day=1),
    "week": lambda day: day - timedelta(days=day.weekday()),
}


def _date(value: int, kind: DataType) -> dt.date:
    return dt.date.fromordinal(day_of(value, kind) + _EPOCH_DAY)


def _stored(day: dt.date, kind: DataType, time_us: int = 0) -> int:
    days = day.toordinal() - _EPOCH_DAY
    return days if kind is DATE else days * DAY_US + time_us


def _in_range(value: int, kind: DataType) -> Any:
    return value if in_calendar(value, kind) else Cause.OUT_OF_RANGE


def _add_months(types: Types, value: int, months: int) -> Any:
    day = _date(value, types[0])
    year, month = divmod(day.year * 12 + day.month - 1 + months, 12)
    if not dt.date.min.year <= year <= dt.date.max.year:
        return Cause.OUT_OF_RANGE
    return _stored(
        dt.date(year, month + 1, min(day.day, monthrange(year, month + 1)[1])), types[0], value % DAY_US
    )


def _extraction(field: str, description: str) -> Function:
    def extract(types: Types, value: int) -> int:
        if field in _DATE_FIELDS:
            return _DATE_FIELDS[field][1](_date(value, types[0]))
        if field in _CLOCK_FIELDS:
            return value // _UNIT_US[field] % _CLOCK_FIELDS[field]
        return day_of(value, types[0]) * DAY_US + (0 if types[0] is DATE else value % DAY_US)

    result = DataType.decimal(DIGITS_MAX, 6) if field == "epoch" else INT64
    return _calendar(
        f"extract_{field}", description, result, extract, names=(field, *_ALIASES.get(field, ())),
        vector=lambda v: (datetimes.extract(field, v.type, v.data), None),
        duckdb=None if field == "epoch" else f"date_part('{field}', {{}})",
    )  # fmt: skip


def _truncation(unit: str) -> Function:
    def truncate(types: Types, value: int) -> int:
        if unit in _FIRST_DAY:
            return _stored(_FIRST_DAY[unit](_date(value, types[0])), types[0])
        return day_of(value, DATE) if types[0] is DATE else value - value % _UNIT_US[unit]

    return _calendar(
        f"trunc_{unit}", f"`date_trunc('{unit}', v)`", None, truncate, names=(),
        vector=lambda v: (datetimes.truncate(unit, v.type, v.data), None),
        duckdb=f"CAST(date_trunc('{unit}', {{}}) AS {{type}})",
    )  # fmt: skip


def _calendar(op: str, description: str, result: DataType | None, scalar: Any, **options: Any) -> Function:
    """Return a function of one date or timestamp; a `result` of None keeps its type."""
    kinds = TIMESTAMPS if op.partition("_")[2] in _CLOCK_FIELDS else TEMPORAL
    signatures = [Signature((kind,), result or kind) for kind in (*TIMESTAMPS, DATE) if kind in kinds]
    return Function(
        op, "v" if DATE in kinds else "ts", description, signatures, scalar, is_generic=True, can_fail=False,
        constant_types=(), expects=" or ".join(kind.value for kind in kinds), **options,
    )  # fmt: skip


# fmt: off
register(
    "datetimes",
    Function(
        "date_add", "d, n", "Adds days, like `d + n`.", takes(DATE, DataType.INT32, returns=DATE),
        lambda d, n: _in_range(d + n, DATE), vector=lambda d, n: datetimes.add_days(d.data, n.data),
    ),
    Function(
        "date_diff", "d, d2", "Days from `d2` to `d`, like `d - d2`. Timestamps are cast to dates.",
        takes(DATE, DATE, returns=INT64), operator.sub, names=("date_diff", "datediff"), can_fail=False,
        vector=lambda d, d2: (datetimes.days_between(d.data, d2.data), None), duckdb="({} - {})",
    ),
    Function(
        "add_months", "v, n", "Adds calendar months. January 31 plus one month is the last day of February.",
        [Signature((kind, INT64), kind) for kind in (*TIMESTAMPS, DATE)], _add_months, is_generic=True,
        constant_types=(None, INT64), expects="date or timestamp or timestamp_ntz, and an integer",
        vector=lambda v, n: datetimes.add_months(v.type, v.data, n.data),
    ),
    Function(
        "add_micros", "ts, n", "Adds microseconds.", [Signature((kind, INT64), kind) for kind in TIMESTAMPS],
        lambda ts, n: _in_range(ts + n, DataType.TIMESTAMP),
        expects="timestamp or timestamp_ntz, and an integer",
        vector=lambda ts, n: datetimes.add_micros(ts.data, n.data),
    ),
    Function(
        "micros_between", "ts, ts2", "Microseconds from `ts2` to `ts`.",
        [Signature((a, b), INT64) for a in TIMESTAMPS for b in TIMESTAMPS], lambda ts, ts2: checked(ts - ts2),
        expects="two timestamps", vector=lambda ts, ts2: subtract(ts.data, ts2.data, False),
    ),
    *map(_truncation, TRUNC_UNITS),
)
# fmt: on
register(
    "fields",
    *(_extraction(field, description) for field, (description, _) in _DATE_FIELDS.items()),
    *(_extraction(field, f"A whole number, 0 to {count - 1}.") for field, count in _CLOCK_FIELDS.items()),
    _extraction("epoch", "Seconds since 1970-01-01 00:00."),
)
