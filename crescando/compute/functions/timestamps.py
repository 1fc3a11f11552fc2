"""PostgreSQL's functions of dates and timestamps. The argument `zone` is the definition of a time zone."""

import math
from collections.abc import Callable
from functools import partial

from crescando.catalog.datatypes import intervals
from crescando.catalog.datatypes.array_literals import ELEMENTS_MAX
from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.formats import PLAIN, Formats
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal import fields, zone_names
from crescando.catalog.datatypes.temporal.datetime_strings import format_instant, parse_datetime
from crescando.catalog.datatypes.temporal.from_char import from_char
from crescando.catalog.datatypes.temporal.to_char import timestamp_to_char
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    MICROS,
    MONTH_DAYS,
    POSTGRES_EPOCH,
    SECOND,
    Span,
    civil,
    day_number,
    month_length,
    out_of_range,
    rounded_timestamp,
)
from crescando.catalog.datatypes.temporal.zones import offset_string, zone_of
from crescando.compute.functions import iso_times, series
from crescando.compute.functions import time_vectors as vectors
from crescando.compute.functions.intervals import make_time
from crescando.compute.functions.registry import SeriesSize, define
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType

_define = partial(define, "times")


def _checked(stored: int) -> int:
    if not TIMESTAMP_MIN <= stored <= TIMESTAMP_MAX:
        raise out_of_range("timestamp")
    return stored


# Zones


@_define("to_local", "_: timestamptz text -> timestamp", vector=vectors.to_local)
def _to_local(instant: int, zone: str) -> int:
    """The local time of an instant."""
    return _checked(zone_of(zone).local(instant))


@_define("from_local", "_: timestamp text -> timestamptz", vector=vectors.from_local)
def _from_local(local: int, zone: str) -> int:
    """The instant of a local time."""
    return _checked(zone_of(zone).instant(local))


@_define("fixed_zone", "_: interval -> text", can_fail=False)
def _fixed_zone(east: Span) -> str:
    """The definition of the zone with an offset; an invalid one if that has months or days."""
    return "" if east[0] or east[1] else offset_string(-east[2])


def _definition(resolve: Callable[[str], str], name: str) -> str | Cause:
    try:
        return resolve(name)
    except DataError:
        return Cause.UNKNOWN_ZONE


# Only a read may resolve the names in a column. Clients resolve constant ones.
for _op, _resolve in (
    ("zone_named", zone_names.resolved),
    ("zone_or_offset_named", zone_names.resolved_offset),
):
    _define(_op, "_: text -> text", is_read_only=True)(partial(_definition, _resolve))


# Construction


@_define("make_date", "make_date: int4 int4 int4 -> date", vector=vectors.dates)
def _make_date(year: int, month: int, day: int) -> int:
    """The date of `year`, `month` and `day`."""
    if not (1 <= year <= 9999 and 1 <= month <= 12 and 1 <= day <= month_length(year, month)):
        raise out_of_range("date field value")
    return day_number(year, month, day)


@_define(
    "make_timestamp",
    "make_timestamp: int4 int4 int4 int4 int4 float8 -> timestamp",
    vector=vectors.timestamps,
)
def _make_timestamp(year: int, month: int, day: int, hour: int, minute: int, seconds: float) -> int:
    """From `year`, `month`, `mday`, `hour`, `min` and `sec`. `make_timestamptz` also takes `timezone`."""
    return _checked(_make_date(year, month, day) * DAY + make_time(hour, minute, seconds))


@_define("from_epoch", "to_timestamp: float8 -> timestamptz", vector=vectors.from_epoch)
def _from_epoch(seconds: float) -> int:
    """The instant of seconds since 1970."""
    if not math.isfinite(micros := (seconds - POSTGRES_EPOCH // SECOND) * SECOND):
        raise out_of_range("timestamp")
    return _checked(round(micros) + POSTGRES_EPOCH)


# Arithmetic


def _add_months(local: int, months: int) -> int:
    year, month, day = civil(local // DAY)
    return day_number(year, month + months, min(day, month_length(year, month + months))) * DAY + local % DAY


@_define("shift_timestamp", "+: timestamp interval -> timestamp", vector=vectors.shifted)
@_define("shift_instant", "+: timestamptz interval zone -> timestamptz", vector=vectors.shifted)
def _shifted(stored: int, span: Span, zone: str = "UTC") -> int:
    """Adds the months and then the days in local time, and then the elapsed time."""
    (months, days, micros), rules = span, zone_of(zone)
    if months:
        stored = rules.instant(_checked(_add_months(_checked(rules.local(stored)), months)))
    if days:
        stored = rules.instant(_checked(_checked(rules.local(stored)) + days * DAY))
    return _checked(stored + micros)


@_define("shift_length", "_: timestamptz interval zone -> int8", vector=vectors.shift_length)
def _shift_length(stored: int, span: Span, zone: str) -> int:
    """The microseconds that an interval adds to an instant, or that lead past all instants."""
    try:
        return _shifted(stored, span, zone) - stored
    except DataError:
        months, days, micros = span
        is_later = (months * MONTH_DAYS + days) * DAY + micros > 0
        return (TIMESTAMP_MAX + 1 if is_later else TIMESTAMP_MIN - 1) - stored


@_define("age", "age: timestamp timestamp -> interval", vector=vectors.age)
def _age(a: int, b: int) -> Span:
    """The difference in years, months, days and time. With one argument, it is from today's midnight."""
    early, late = sorted((a, b))
    start, end, sign = civil(early // DAY), civil(late // DAY), -1 if a < b else 1
    days, micros = divmod((end[2] - start[2]) * DAY + late % DAY - early % DAY, DAY)
    borrowed, days = divmod(days, month_length(*start[:2])) if days < 0 else (0, days)
    return sign * ((end[0] - start[0]) * 12 + end[1] - start[1] + borrowed), sign * days, sign * micros


@_define("truncate_timestamp", "date_trunc: text timestamp -> timestamp", vector=vectors.truncated)
@_define("truncate_instant", "date_trunc: text timestamptz zone -> timestamptz", vector=vectors.truncated)
def _truncated(word: str, stored: int, zone: str = "UTC") -> int:
    """The start of a unit in local time. A third argument names the zone."""
    unit, local = fields.precision_named(word, "timestamp"), _to_local(stored, zone)
    start = fields.truncated(unit, local)
    # Small units keep their offset, so that a repeated hour remains two hours.
    return _checked(stored + start - local) if unit in MICROS else _from_local(start, zone)


@_define("bin_timestamp", "date_bin: interval timestamp timestamp -> timestamp", vector=vectors.binned)
@_define("bin_instant", "date_bin: interval timestamptz timestamptz -> timestamptz", vector=vectors.binned)
def _binned(stride: Span, stored: int, origin: int) -> int:
    """Rounds down to a whole number of strides from an origin."""
    if stride[0]:
        raise DataError("0A000", "timestamps cannot be binned into intervals containing months or years")
    if not 0 < (size := intervals.length(stride)) < 1 << 63:
        raise out_of_range("stride")
    return _checked(stored - (stored - origin) % size)


@_define("round_timestamp", "_: timestamp int4 -> timestamp", vector=vectors.rounded)
@_define("round_instant", "_: timestamptz int4 -> timestamptz", vector=vectors.rounded)
def _rounded(stored: int, digits: int) -> int:
    """Rounds to fractional digits of a second."""
    return _checked(rounded_timestamp(stored, digits))


_SERIES_SIZE = SeriesSize(series.time_lengths, element_bytes=9)


@_define(
    "timestamp_series",
    "_: timestamp timestamp interval -> _timestamp",
    size=_SERIES_SIZE,
    vector=partial(series.times, DataType.TIMESTAMP_NTZ),
)
@_define(
    "instant_series",
    "_: timestamptz timestamptz interval zone -> _timestamptz",
    size=_SERIES_SIZE,
    vector=partial(series.times, DataType.TIMESTAMP),
)
def _series(start: int, stop: int, step: Span, zone: str = "UTC") -> list[int]:
    """The values of `generate_series`."""
    if not (size := intervals.length(step)):
        raise DataError("22023", "step size cannot equal zero")
    too_long = DataError("54000", f"a series of timestamps can have at most {ELEMENTS_MAX:,} values")
    if (count := (stop - start) // size + 1) > ELEMENTS_MAX:
        raise too_long
    if not step[0] and (not step[1] or zone_of(zone).is_fixed):
        return [start + n * size for n in range(count)]
    found: list[int] = []
    while (stop - start) * size >= 0:
        found.append(start)
        # A step with mixed signs can stall or go back.
        if ((start := _shifted(start, step, zone)) - found[-1]) * size <= 0 or len(found) > ELEMENTS_MAX:
            raise too_long
    return found


@_define(
    "periods_overlap",
    *(f"overlaps: {x} {x} {x} {x} -> bool" for x in ("timestamp", "timestamptz", "time")),
    accepts_null=True,
    can_fail=False,
    vector=vectors.overlapping,
)
def _overlaps(*ends: int | None) -> bool | None:
    """Whether two half-open periods intersect. An interval can replace each end."""
    early, late = sorted(sorted(x for x in pair if x is not None) for pair in (ends[:2], ends[2:]))
    if len(early) == 2 and early[0] < late[0] < early[1]:
        return True
    return None if None in ends else early[0] == late[0]


# Strings


def _parse(name: str, string: str, zone: str = "UTC") -> int:
    return parse_datetime(string, name, zone_of(zone))


_define("parse_date", "cast: text -> date", vector=iso_times.dates)(partial(_parse, "date"))
_define("parse_time", "cast: text -> time")(partial(_parse, "time"))
_define("parse_timestamp", "cast: text -> timestamp", vector=iso_times.timestamps)(
    partial(_parse, "timestamp")
)
_define("parse_instant", "cast: text zone -> timestamptz", vector=iso_times.instants)(
    partial(_parse, "timestamptz")
)


def _parse_in_order(name: str, string: str, zone: str, order: str) -> int:
    return parse_datetime(string, name, zone_of(zone), None, order)


for _name in ("date", "timestamp", "timestamptz"):
    _define(f"ordered_{_name}", f"_: text text text -> {_name}")(partial(_parse_in_order, _name))


@_define("local_string", "_: timestamptz zone -> text", vector=vectors.local_strings)
def _local_string(instant: int, zone: str) -> str:
    """An instant as a local time with its offset."""
    return format_instant(instant, zone_of(zone))


@_define("format_timestamp", "to_char: timestamp text -> text", vector=vectors.to_char)
@_define("format_instant", "to_char: timestamptz text zone -> text", vector=vectors.to_char)
def _to_char(stored: int, pattern: str, zone: str = "<>0", *, formats: Formats = PLAIN) -> str | None:
    """Formats a timestamp by a pattern, such as `FMMonth DD, YYYY HH24:MI`."""
    return timestamp_to_char(stored, pattern, zone_of(zone).period(stored), formats)


@_define("to_timestamp", "to_timestamp: text text zone -> timestamptz")
def _to_timestamp(string: str, pattern: str, zone: str) -> int:
    """Reads a timestamp by a pattern of `to_char`."""
    local, offset = from_char(string, pattern)
    return _from_local(_checked(local), zone) if offset is None else _checked(local - offset)


@_define("to_date", "to_date: text text -> date")
def _to_date(string: str, pattern: str) -> int:
    """Reads a date by a pattern of `to_char`."""
    return _checked(from_char(string, pattern)[0]) // DAY
