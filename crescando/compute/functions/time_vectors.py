"""Implements the frequent functions of times on whole columns.

A function returns None, for the scalar implementation, unless its unit, pattern and zone are valid constants.
"""

from collections.abc import Callable
from functools import reduce
from typing import Any

import numpy as np

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.patterns import ZONES, parts_of
from crescando.catalog.datatypes.temporal.to_char import resolution, timestamp_to_char
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    MICROS,
    MINUTE,
    POSTGRES_EPOCH,
    SECOND,
    unit_named,
)
from crescando.catalog.datatypes.temporal.zones import UTC, Zone, zone_of
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions import datetimes, time_strings
from crescando.compute.expressions.arithmetic import Checked
from crescando.compute.expressions.intervals import are_moderate as are_moderate
from crescando.compute.expressions.intervals import canonical_intervals as canonical_intervals
from crescando.compute.expressions.intervals import elapsed as elapsed
from crescando.compute.expressions.intervals import intervals as intervals
from crescando.compute.expressions.intervals import spans as spans
from crescando.compute.expressions.local_times import offsets
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value, distinct_codes, errors_where, merge_errors
from crescando.compute.functions.vectors import Computed, map_distinct
from crescando.compute.statement.functions import TRUNC_UNITS, Cause
from crescando.schema import DataType

_TIMESTAMP = DataType.TIMESTAMP
_MEAN_MONTH = 146_097 * DAY // (400 * 12)


def _constant[T](value: Value, read: Callable[[Any], T]) -> T | None:
    data = value.data
    if not len(data) or (len(data) > 1 and (data != data[0]).any()):
        return None
    try:
        return read(value.get_dictionary().decode(data[:1])[0])
    except DataError:
        return None


def _zone(value: Value | None) -> Zone | None:
    return UTC if value is None else _constant(value, zone_of)


def _is_outside(data: I64) -> Mask:
    return (data < TIMESTAMP_MIN) | (data > TIMESTAMP_MAX)


def _timestamps(data: I64, has_failed: Mask | None = None) -> Computed:
    failed = _is_outside(data) if has_failed is None else _is_outside(data) | has_failed
    return data, errors_where(failed, Cause.DATETIME_OVERFLOW)


def _instants(zone: Zone, local: I64) -> I64:
    return local - offsets(zone, local, is_local=True)


def age(a: Value, b: Value) -> Computed | None:
    """Subtract timestamps field by field. A borrowed month has the length of the earlier one's month."""
    early, late = np.minimum(a.data, b.data), np.maximum(a.data, b.data)
    early_month, late_month = (datetimes.truncate("month", _TIMESTAMP, each) for each in (early, late))
    # No run of months differs from the same number of mean months by as much as half a month.
    months = (late_month - early_month + _MEAN_MONTH // 2) // _MEAN_MONTH
    rest = (late - late_month) - (early - early_month)
    borrows = rest < 0
    rest += borrows * (datetimes.truncate("month", _TIMESTAMP, early_month + 31 * DAY) - early_month)
    days, sign = rest // DAY, np.where(a.data < b.data, -1, 1)
    return intervals(sign * (months - borrows), sign * days, sign * (rest - days * DAY))


def combined(operate: Callable[..., I64], *values: Value) -> Value | None:
    """Add, subtract or negate intervals."""
    operands = list(map(spans, values))
    return intervals(*map(operate, *operands)) if all(are_moderate(*x) for x in operands) else None


def to_local(instants: Value, definition: Value) -> Computed | None:
    """Convert instants to local times."""
    zone = _zone(definition)
    return None if zone is None else _timestamps(instants.data + offsets(zone, instants.data))


def from_local(local: Value, definition: Value) -> Computed | None:
    """Convert local times to instants."""
    zone = _zone(definition)
    return None if zone is None else _timestamps(_instants(zone, local.data))


def from_epoch(seconds: Value) -> Computed:
    """Convert seconds since 1970, which PostgreSQL rounds relative to the year 2000."""
    origin = POSTGRES_EPOCH // SECOND
    bounded = np.clip(np.nan_to_num(seconds.data, nan=1e12), -1e12, 1e12)
    return _timestamps(np.rint((bounded - origin) * SECOND).astype(np.int64) + POSTGRES_EPOCH)


def shifted(start: Value, amount: Value, definition: Value | None = None) -> Computed | None:
    """Add intervals to timestamps."""
    months, days, micros = spans(amount)
    if (zone := _zone(definition)) is None or not are_moderate(months, days, micros):
        return None
    data, failed = start.data, np.zeros(1, np.bool_)
    for counts in filter(np.any, (months, days)):
        local = data + offsets(zone, data)
        moved = local + days * DAY if counts is days else datetimes.add_months(_TIMESTAMP, local, months)[0]
        failed = failed | (counts != 0) & (_is_outside(local) | _is_outside(moved))
        data = np.where(counts != 0, _instants(zone, moved), data)
    return _timestamps(data + micros, failed)


def shift_length(start: Value, amount: Value, definition: Value) -> Computed | None:
    """Return the microseconds that intervals add, unless a result is out of range."""
    match shifted(start, amount, definition):
        case (data, None):
            return data - start.data, None
    return None


def truncated(word: Value, value: Value, definition: Value | None = None) -> Computed | None:
    """Truncate timestamps in local time."""
    unit, zone = _constant(word, unit_named), _zone(definition)
    if zone is None or unit is None or not (unit in MICROS or unit in TRUNC_UNITS):
        return None
    local = value.data + (offset := offsets(zone, value.data))
    if unit in MICROS:
        return _timestamps(local // MICROS[unit] * MICROS[unit] - offset, _is_outside(local))
    return _timestamps(_instants(zone, datetimes.truncate(unit, _TIMESTAMP, local)), _is_outside(local))


def binned(stride: Value, value: Value, origin: Value) -> Computed | None:
    """Round timestamps down to multiples of a stride."""
    months, days, micros = spans(stride)
    size = days * DAY + micros
    if months.any() or (size <= 0).any() or not are_moderate(months, days, micros):
        return None
    return _timestamps((value.data - origin.data) // size * size + origin.data)


def rounded(value: Value, digits: Value) -> Computed:
    """Round timestamps to fractional digits of a second."""
    size, since = 10 ** (6 - np.clip(digits.data.astype(np.int64), 0, 6)), value.data - POSTGRES_EPOCH
    return _timestamps((np.abs(since) + size // 2) // size * size * np.sign(since) + POSTGRES_EPOCH)


def to_char(value: Value, written: Value, definition: Value | None = None) -> Computed | None:
    """Format each day, hour, minute or second once, according to the smallest field of the pattern."""
    size, pattern, zone = _constant(written, resolution), _constant(written, str), _zone(definition)
    if not (size and pattern and zone and len(value.data)) or any(x.key in ZONES for x in parts_of(pattern)):
        return None
    data = np.clip(value.data, TIMESTAMP_MIN, TIMESTAMP_MAX)
    first = int((steps := (data + offsets(zone, data)) // size).min())
    used, index = distinct_codes(steps - first, int(steps.max()) - first + 1)
    local = (used.astype(np.int64) + first) * size
    found = time_strings.formatted(local, pattern) if len(local) >= time_strings.ROWS_MIN else None
    if found is None:
        found = map_distinct(
            lambda x: timestamp_to_char(x, pattern), [Value(_TIMESTAMP, local)], DataType.STRING
        )
    return found.take(index)


def local_strings(instants: Value, definition: Value) -> Computed | None:
    """Print instants as local times with their offsets."""
    if (zone := _zone(definition)) is None or len(instants.data) < time_strings.ROWS_MIN:
        return None
    local = instants.data + (east := offsets(zone, instants.data))
    strings = time_strings.of_instants(local.clip(TIMESTAMP_MIN, TIMESTAMP_MAX), east)
    return Incomplete(strings, _is_outside(local))


def dates(*fields: Value) -> Checked:
    """Make dates of years, months and days."""
    year, month, day = (np.clip(each.data.astype(np.int64), 0, 10_000) for each in fields)
    first, following = (datetimes.month_start(year + n // 12, n % 12 + 1) for n in (month - 1, month))
    is_valid = (year % 10_000 > 0) & (month > 0) & (month <= 12) & (day > 0) & (first + day <= following)
    return (first + day - 1).astype(np.int32), errors_where(~is_valid, Cause.DATETIME_OVERFLOW)


def times(*fields: Value) -> Checked:
    """Make times of hours, minutes and seconds."""
    hour, minute = (np.clip(each.data.astype(np.int64), -1, 60) for each in fields[:2])
    has_seconds = (fields[2].data >= 0) & (fields[2].data <= 60)
    micros = np.rint(np.where(has_seconds, fields[2].data, 0) * SECOND).astype(np.int64)
    time = hour * HOUR + minute * MINUTE + micros
    is_valid = has_seconds & (hour >= 0) & (minute >= 0) & (minute < 60) & (time <= DAY)
    return time, errors_where(~is_valid, Cause.DATETIME_OVERFLOW)


def timestamps(*fields: Value) -> Computed:
    """Make timestamps of the fields of `dates` and of `times`."""
    (day, day_errors), (time, time_errors) = dates(*fields[:3]), times(*fields[3:])
    errors = merge_errors(day_errors, time_errors)
    return _timestamps(day.astype(np.int64) * DAY + time, None if errors is None else errors > 0)


def overlapping(*ends: Value) -> Incomplete:
    """Return whether pairs of periods intersect. The rows with a NULL are declined."""
    first, second = (np.minimum(a.data, b.data) for a, b in (ends[:2], ends[2:]))
    first_end, second_end = (np.maximum(a.data, b.data) for a, b in (ends[:2], ends[2:]))
    found = (first == second) | np.where(first < second, second < first_end, first < second_end)
    is_known = reduce(np.logical_and, [each.known() for each in ends])
    found, is_known = np.broadcast_arrays(found, is_known)
    return Incomplete(Value(DataType.BOOL, found.copy()), ~is_known)
