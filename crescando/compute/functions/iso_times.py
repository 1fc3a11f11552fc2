"""Reads many dates and timestamps at once, in the ISO 8601 forms that JSON and logs have.

These are ``2024-02-29``, optionally followed by a space or ``T`` and ``01:02:03``, up to six fractional
digits, and ``Z``, ``+05`` or ``+05:30``. Any other string is declined.
"""

from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.units import DAY, HOUR, MINUTE, SECOND
from crescando.catalog.datatypes.temporal.zones import zone_of
from crescando.compute.expressions.local_times import offsets
from crescando.compute.expressions.slices import Incomplete, Slices, distinct_slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions import time_vectors
from crescando.compute.functions.vectors import constant_of, is_small
from crescando.compute.kernels.base import I64, Mask
from crescando.schema import DataType

_DATE_END, _TIME_END = 10, 19
_OFFSET_HOURS_MAX = 15


class _Times(NamedTuple):
    """Local times, and the microseconds east of UTC of those that have an offset."""

    local: I64
    east: I64
    has_offset: Mask
    is_read: Mask


def _digit(strings: Slices, at: I64 | int) -> I64:
    """Return a digit of each string, or a large negative number if it has something else there."""
    digits = strings.bytes_at(at).astype(np.int64) - ord("0")
    return np.where((digits >= 0) & (digits <= 9) & (at < strings.lengths), digits, -(10**6))


def _number(strings: Slices, at: I64 | int, width: int = 2) -> I64:
    number = _digit(strings, at)
    for n in range(1, width):
        number = 10 * number + _digit(strings, at + n)
    return number


def _has(strings: Slices, at: I64 | int, character: str) -> Mask:
    found: Mask = (strings.bytes_at(at) == ord(character)) & (at < strings.lengths)
    return found


def _is_below(numbers: I64, end: int) -> Mask:
    return (numbers >= 0) & (numbers < end)


def _read(strings: Slices) -> _Times:
    year = _number(strings, 0, 4)
    fields = (Value(DataType.INT64, each) for each in (year, _number(strings, 5), _number(strings, 8)))
    days, errors = time_vectors.dates(*fields)
    is_read = _has(strings, 4, "-") & _has(strings, 7, "-") & (year > 1) & (year < 9999)
    if errors is not None:
        is_read &= errors == 0
    has_time = strings.lengths > _DATE_END
    hour, minute, second = (_number(strings, at) for at in (11, 14, 17))
    is_time = (
        (_has(strings, 10, " ") | _has(strings, 10, "T")) & _has(strings, 13, ":") & _has(strings, 16, ":")
    )
    is_time &= _is_below(hour, 24) & _is_below(minute, 60) & _is_below(second, 60)
    fraction, end = _fraction(strings)
    east, is_offset = _offset(strings, end)
    has_offset = strings.lengths > end
    is_read &= ~has_time | (is_time & (is_offset | ~has_offset))
    clock = (hour * HOUR + minute * MINUTE + second * SECOND + fraction) * has_time
    return _Times((days.astype(np.int64) * DAY + clock) * is_read, east, has_offset, is_read)


def _fraction(strings: Slices) -> tuple[I64, I64]:
    """Return the microseconds, and the offset after them."""
    is_digit = _has(strings, _TIME_END, ".") & (_digit(strings, _TIME_END + 1) >= 0)
    micros, end = np.zeros(len(is_digit), np.int64), _TIME_END + is_digit.astype(np.int64)
    for n in range(1, 7):
        digits = _digit(strings, _TIME_END + n)
        is_digit = is_digit & (digits >= 0)
        micros, end = 10 * micros + digits * is_digit, end + is_digit
    return micros, end


def _offset(strings: Slices, at: I64) -> tuple[I64, Mask]:
    """Return the offset with which a string ends, and whether it has one."""
    size, is_west = strings.lengths - at, _has(strings, at, "-")
    hours, minutes = _number(strings, at + 1), np.where(size == 3, 0, _number(strings, at + 4))
    is_numeric = (is_west | _has(strings, at, "+")) & (
        (size == 3) | ((size == 6) & _has(strings, at + 3, ":"))
    )
    is_numeric &= _is_below(hours, _OFFSET_HOURS_MAX + 1) & _is_below(minutes, 60)
    east = np.where(is_west, -1, 1) * (hours * HOUR + minutes * MINUTE) * is_numeric
    return east, is_numeric | ((size == 1) & _has(strings, at, "Z"))


def timestamps(strings: Value) -> Incomplete | None:
    """Compute ``parse_timestamp``, which ignores an offset."""
    if is_small(strings):
        return None
    slices, index = distinct_slices(strings)
    times = _read(slices)
    return Incomplete(Value(DataType.TIMESTAMP_NTZ, times.local[index]), ~times.is_read[index])


def dates(strings: Value) -> Incomplete | None:
    """Compute ``parse_date``, which ignores a time."""
    if (found := timestamps(strings)) is None:
        return None
    return Incomplete(Value(DataType.DATE, (found.value.data // DAY).astype(np.int32)), found.is_declined)


def instants(strings: Value, definition: Value) -> Incomplete | None:
    """Compute ``parse_instant``, given the zone of the times that have no offset."""
    if is_small(strings) or (name := constant_of(definition)) is None:
        return None
    try:
        zone = zone_of(name)
    except DataError:
        return None
    slices, index = distinct_slices(strings)
    local, east, has_offset, is_read = _read(slices)
    found = local - np.where(has_offset, east, offsets(zone, local, is_local=True))
    return Incomplete(Value(DataType.TIMESTAMP, found[index]), ~is_read[index])
