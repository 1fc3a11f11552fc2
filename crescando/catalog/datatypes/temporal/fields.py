"""Extraction and truncation by the name of a unit. Timestamps are local times."""

from collections.abc import Callable

from crescando.catalog.datatypes.registry import POSTGRES, DataError
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    JULIAN_EPOCH,
    MICROS,
    MINUTE,
    MONTH_DAYS,
    MONTHS,
    SECOND,
    Span,
    civil,
    day_number,
    divided,
    iso_week,
    unit_named,
    weekday,
)

YEAR = 365 * DAY + DAY // 4
"""The length of a year in the epoch of an interval."""

DATE_FIELDS: dict[str, Callable[[int], int]] = {
    "millennium": lambda day: (civil(day)[0] + 999) // 1000,
    "century": lambda day: (civil(day)[0] + 99) // 100,
    "decade": lambda day: civil(day)[0] // 10,
    "year": lambda day: civil(day)[0],
    "quarter": lambda day: (civil(day)[1] + 2) // 3,
    "month": lambda day: civil(day)[1],
    "day": lambda day: civil(day)[2],
    "doy": lambda day: day - day_number(civil(day)[0]) + 1,
    "dow": weekday,
    "isoyear": lambda day: iso_week(day)[0],
    "week": lambda day: iso_week(day)[1],
    "isodow": lambda day: iso_week(day)[2],
    "julian": lambda day: day + JULIAN_EPOCH,
}
ZONE_FIELDS: dict[str, Callable[[int], int]] = {
    "timezone": lambda offset: offset // SECOND,
    "timezone_hour": lambda offset: clock_field("hour", offset),
    "timezone_minute": lambda offset: clock_field("minute", offset),
}
_FIELDS = {
    "date": {*DATE_FIELDS},
    "time": {*MICROS},
    "timestamp": {*DATE_FIELDS, *MICROS},
    "timestamptz": {*DATE_FIELDS, *MICROS, *ZONE_FIELDS},
    "interval": {*MONTHS, "day", *MICROS},
}
_TRUNCATED = {*MONTHS, "week", "day", *MICROS}


def _refusal(word: str, kind: str, *, is_known: bool) -> DataError:
    sqlstate, problem = ("0A000", "supported") if is_known else ("22023", "recognized")
    return DataError(sqlstate, f'unit "{word:.60}" not {problem} for type {POSTGRES[kind].title}')


def field_named(word: str, kind: str) -> str:
    """Return the field that ``extract`` reads from the type with the name `kind`."""
    if (unit := unit_named(word)) != "epoch" and unit not in _FIELDS[kind]:
        raise _refusal(word, kind, is_known=bool(unit))
    return unit


def precision_named(word: str, kind: str) -> str:
    """Like `field_named`, for ``date_trunc``."""
    if (unit := unit_named(word)) not in _TRUNCATED or (unit, kind) == ("week", "interval"):
        raise _refusal(word, kind, is_known=unit == "week" or unit in ZONE_FIELDS)
    return unit


def clock_field(unit: str, micros: int) -> int:
    """Return the hours or minutes of a duration; for a smaller unit, the microseconds after the minutes."""
    hours, rest = divided(micros, HOUR)
    return hours if unit == "hour" else divided(rest, MINUTE)[unit != "minute"]


def interval_field(unit: str, span: Span) -> int:
    """Like `clock_field`, for any field of an interval. The epoch is in microseconds."""
    years, months = divided(span[0], 12)
    if unit in MICROS:
        return clock_field(unit, span[2])
    if unit == "epoch":
        return years * YEAR + (months * MONTH_DAYS + span[1]) * DAY + span[2]
    small = {"day": span[1], "month": months, "quarter": divided(months, 3)[0] + 1}
    return small[unit] if unit in small else divided(span[0], MONTHS[unit])[0]


def truncated(unit: str, local: int) -> int:
    """Return the start of the unit that contains a timestamp."""
    if unit not in MONTHS:
        return local - (local + 3 * DAY) % (7 * DAY if unit == "week" else MICROS.get(unit, DAY))
    year, month, _ = civil(local // DAY)
    # Centuries and millennia count from the year 1, and decades from the year 0.
    first = int(unit != "decade")
    return day_number(first, ((year - first) * 12 + month - 1) // MONTHS[unit] * MONTHS[unit] + 1) * DAY


def truncated_interval(unit: str, span: Span) -> Span:
    """Drop what is smaller than a unit."""
    months, days, micros = span
    if unit in MONTHS:
        return months - divided(months, MONTHS[unit])[1], 0, 0
    return months, days, 0 if unit == "day" else micros - divided(micros, MICROS[unit])[1]
