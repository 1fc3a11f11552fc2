"""Functions of intervals and times of day."""

import math
import operator
from collections.abc import Callable
from functools import partial, reduce
from typing import Any

import numpy as np

from crescando.catalog.datatypes.intervals import length
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal import fields
from crescando.catalog.datatypes.temporal.interval_strings import parse_interval, read_interval
from crescando.catalog.datatypes.temporal.to_char import interval_to_char
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    MINUTE,
    MONTH_DAYS,
    SECOND,
    Span,
    divided,
    out_of_range,
    rounded,
)
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.joining import run_sums
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.functions import time_vectors as vectors
from crescando.compute.functions.array_packing import unpacked_arrays
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import Computed, aligned
from crescando.compute.statement.functions import Cause

_define = partial(define, "times")
_DAY_S = DAY // SECOND
_EXACT_MAX = 1 << 51

# Parts


@_define(
    "join_interval",
    "_: int8 int8 int8 -> interval",
    vector=lambda *parts: vectors.intervals(*(x.data for x in parts)),
)
def _joined(months: int, days: int, micros: int) -> Span:
    """The interval of months, days and microseconds."""
    return months, days, micros


@_define("elapsed", "_: int8 -> interval", vector=vectors.elapsed, can_fail=False)
def _elapsed(micros: int) -> Span:
    """Microseconds as days and a time, like a difference of timestamps."""
    return 0, *divided(micros, DAY)


def _part(index: int, value: Value) -> Computed:
    return vectors.spans(value)[index], None


for _n, _name in enumerate(("months_of", "days_of", "micros_of")):
    _define(_name, "_: interval -> int8", vector=partial(_part, _n), can_fail=False)(operator.itemgetter(_n))


def _lengths(value: Value) -> Computed | None:
    found = vectors.intervals(*vectors.spans(value))
    return None if found is None else (found.length, None)


@_define("interval_length", "_: interval -> int8", vector=_lengths)
def _length(span: Span) -> int | Cause:
    """The microseconds by which an interval is compared."""
    return total if abs(total := length(span)) < 1 << 63 else Cause.OVERFLOW


def _make_all(*fields: Value) -> Value | None:
    # As floats, the sums cannot wrap around. They are exact unless they are huge.
    years, months, weeks, days, hours, mins, secs = (each.data.astype(np.float64) for each in fields)
    with np.errstate(all="ignore"):
        parts = years * 12 + months, weeks * 7 + days, hours * HOUR + mins * MINUTE + np.rint(secs * SECOND)
        is_exact = all(
            np.abs(x).max(initial=0) < _EXACT_MAX for x in (hours * HOUR, mins * MINUTE, secs * SECOND)
        )
    return vectors.intervals(*parts) if is_exact else None


@_define("make_interval", "make_interval: int4 int4 int4 int4 int4 int4 float8 -> interval", vector=_make_all)
def _make(years: int, months: int, weeks: int, days: int, hours: int, mins: int, secs: float) -> Span:
    """An interval of `years`, `months`, `weeks`, `days`, `hours`, `mins` and `secs`; each defaults to 0."""
    if not math.isfinite(secs * SECOND):
        raise out_of_range("interval")
    return years * 12 + months, weeks * 7 + days, hours * HOUR + mins * MINUTE + round(secs * SECOND)


# Arithmetic


@_define("add_intervals", "+: interval interval -> interval", vector=partial(vectors.combined, operator.add))
def _add(a: Span, b: Span) -> Span:
    """Adds the months, the days and the times."""
    return a[0] + b[0], a[1] + b[1], a[2] + b[2]


@_define(
    "subtract_intervals", "-: interval interval -> interval", vector=partial(vectors.combined, operator.sub)
)
def _subtract(a: Span, b: Span) -> Span:
    """Subtracts the months, the days and the times."""
    return _add(a, _negated(b))


@_define("negate_interval", "-: interval -> interval", vector=partial(vectors.combined, operator.neg))
def _negated(span: Span) -> Span:
    """Negates an interval."""
    return -span[0], -span[1], -span[2]


def _sums(arrays: Value) -> Computed | None:
    listed = unpacked_arrays(*aligned(arrays))
    elements, counts = listed.flattened(), listed.lengths
    parts = [each * elements.known() for each in vectors.spans(elements)]
    if not vectors.are_moderate(*(each * float(counts.max(initial=0)) for each in parts)):
        return None
    found = vectors.intervals(*(run_sums(each, counts) for each in parts))
    if found is not None:
        found.valid = run_sums(elements.known(), counts) > 0
    return found


@_define("sum_intervals", "_: _interval -> interval", vector=_sums)
def _sum(spans: list[Span | None]) -> Span | None:
    """The sum of the elements that are not NULL."""
    return reduce(_add, known) if (known := list(filter(None, spans))) else None


def _scaled_parts(operate: Callable[..., Any], span: Any, factor: Any) -> tuple[Any, Any, Any]:
    """Scale numbers or arrays. Each fraction passes to the next smaller part, rounded to six digits."""
    with np.errstate(all="ignore"):
        months, days, micros = (operate(np.float64(each), factor) for each in span)
        spare_days = np.rint((months - np.trunc(months)) * MONTH_DAYS * 1e6) / 1e6
        seconds = np.rint((days - np.trunc(days) + spare_days - np.trunc(spare_days)) * _DAY_S * 1e6) / 1e6
        carry = np.trunc(seconds / _DAY_S)
        micros = np.rint(micros + (seconds - carry * _DAY_S) * SECOND)
        return np.trunc(months), np.trunc(days) + carry + np.trunc(spare_days), micros


def _scaled(operate: Callable[..., Any], span: Span, factor: float) -> Span:
    if not all(map(math.isfinite, parts := _scaled_parts(operate, span, float(factor)))):
        raise out_of_range("interval")
    return int(parts[0]), int(parts[1]), int(parts[2])


def _scaled_column(operate: Callable[..., Any], value: Value, factor: Value) -> Value | None:
    return vectors.intervals(*_scaled_parts(operate, vectors.spans(value), factor.data))


@_define("repeat_interval", "_: interval int8 -> interval", vector=partial(_scaled_column, operator.mul))
@_define("multiply_interval", "*: interval float8 -> interval", vector=partial(_scaled_column, operator.mul))
def _multiply(span: Span, factor: float) -> Span:
    """Multiplies an interval. A fraction of a month becomes days, at 30 to a month."""
    return _scaled(operator.mul, span, factor)


@_define(
    "divide_interval", "/: interval float8 -> interval", vector=partial(_scaled_column, operator.truediv)
)
def _divide(span: Span, divisor: float) -> Span:
    """Divides an interval."""
    if not divisor:
        raise DataError("22012", "division by zero")
    return _scaled(operator.truediv, span, divisor)


def _interpolated(low: Value, high: Value, fraction: Value, count: Value) -> Computed | None:
    if (
        fraction.valid is not None
        or count.valid is not None
        or not ((fraction.data >= 0) & (fraction.data <= 1)).all()
    ):
        return None
    share = Value(fraction.type, fraction.data * (count.data - 1) % 1)
    distance = vectors.combined(operator.sub, high, low)
    step = None if distance is None else _scaled_column(operator.mul, distance, share)
    found = None if step is None else vectors.combined(operator.add, low, step)
    if found is not None:
        found.valid = both_valid(low.valid, high.valid)
    return found


@_define(
    "interpolate_intervals",
    "_: interval interval float8 int8 -> interval",
    accepts_null=True,
    vector=_interpolated,
)
def _interpolate(
    low: Span | None, high: Span | None, fraction: float | None, count: int | None
) -> Span | None:
    """The continuous percentile of `count` intervals, given the two that it lies between."""
    if fraction is not None and not 0 <= fraction <= 1:
        raise DataError("22003", Cause.OUTSIDE_DOMAIN.message)
    if low is None or high is None or fraction is None or count is None:
        return None
    return _add(low, _multiply(_subtract(high, low), fraction * (count - 1) % 1))


@_define("frame_offset", "_: interval -> interval", accepts_null=True)
def _frame_offset(span: Span | None) -> Span | Cause:
    """Checks that the offset of a window frame is neither NULL nor negative."""
    if span is None:
        return Cause.NULL_ARGUMENT
    months, days, micros = span
    return Cause.NEGATIVE_OFFSET if (months * MONTH_DAYS + days) * DAY + micros < 0 else span


def _justified(value: Value, *, hours: bool, days: bool) -> Value | None:
    n_months, n_days, micros = vectors.spans(value)
    if not vectors.are_moderate(n_months, n_days, micros):
        return None
    if days:
        n_months, n_days = np.zeros_like(n_months), n_months * MONTH_DAYS + n_days
    if hours:
        n_days, micros = _divided(n_days * DAY + micros, DAY)
    if days:
        n_months, n_days = _divided(n_days, MONTH_DAYS)
    return vectors.intervals(n_months, n_days, micros)


def _divided(numbers: I64, size: int) -> tuple[I64, I64]:
    rest = np.fmod(numbers, size)
    return (numbers - rest) // size, rest


@_define(
    "justify_hours", "justify_hours: interval -> interval", vector=partial(_justified, hours=True, days=False)
)
def _justify_hours(span: Span) -> Span:
    """Converts each 24 hours to a day."""
    return span[0], *divided(span[1] * DAY + span[2], DAY)


@_define(
    "justify_days", "justify_days: interval -> interval", vector=partial(_justified, hours=False, days=True)
)
def _justify_days(span: Span) -> Span:
    """Converts each 30 days to a month."""
    return *divided(span[0] * MONTH_DAYS + span[1], MONTH_DAYS), span[2]


@_define(
    "justify_interval",
    "justify_interval: interval -> interval",
    vector=partial(_justified, hours=True, days=True),
)
def _justify(span: Span) -> Span:
    """Converts hours to days and days to months, and gives all one sign."""
    return _justify_days(_justify_hours((0, span[0] * MONTH_DAYS + span[1], span[2])))


@_define("truncate_interval", "date_trunc: text interval -> interval")
def _truncated(unit: str, span: Span) -> Span:
    """Drops the fields that are smaller than a unit."""
    return fields.truncated_interval(fields.precision_named(unit, "interval"), span)


@_define("round_interval", "_: interval int4 -> interval")
def _rounded(span: Span, digits: int) -> Span:
    """Rounds to fractional digits of a second."""
    return span[0], span[1], rounded(span[2], digits)


@_define("read_interval", "cast: text -> interval")
def _read(string: str) -> Span:
    """Reads a string as an interval literal."""
    return read_interval(string)


@_define("parse_interval", "_: text -> interval")
def _parsed(string: str) -> Span:
    """Like `read_interval`, but ignores a unit without a number."""
    return parse_interval(string)


@_define("format_interval", "to_char: interval text -> text")
def _to_char(span: Span, pattern: str) -> str | None:
    """Formats an interval or a time by a pattern."""
    return interval_to_char(span, pattern)


# Times of day


@_define("make_time", "make_time: int4 int4 float8 -> time", vector=vectors.times)
def make_time(hour: int, minute: int, seconds: float) -> int:
    """The time of `hour`, `min` and `sec`."""
    is_valid = hour >= 0 and 0 <= minute < 60 and 0 <= seconds <= 60
    if not is_valid or (time := hour * HOUR + minute * MINUTE + round(seconds * SECOND)) > DAY:
        raise out_of_range("time field value")
    return time


@_define("since_midnight", "_: time -> int8", vector=lambda time: (time.data, None), can_fail=False)
def _since_midnight(time: int) -> int:
    """The microseconds of a time."""
    return time


@_define(
    "time_of_day",
    "_: timestamp -> time",
    "_: int8 -> time",
    can_fail=False,
    constant_types=(),
    vector=lambda value: (value.data.astype(np.int64, copy=False) % DAY, None),
)
def _time_of_day(micros: int) -> int:
    """The time of a timestamp, or of microseconds since any midnight."""
    return micros % DAY


@_define(
    "shift_time",
    "+: time interval -> time",
    can_fail=False,
    vector=lambda time, span: ((time.data + vectors.spans(span)[2] % DAY) % DAY, None),
)
def _shifted(time: int, span: Span) -> int:
    """Adds an interval, modulo 24 hours."""
    return (time + span[2]) % DAY


@_define("round_time", "_: time int4 -> time", can_fail=False)
def _rounded_time(time: int, digits: int) -> int:
    """Rounds to fractional digits of a second."""
    return rounded(time, digits)
