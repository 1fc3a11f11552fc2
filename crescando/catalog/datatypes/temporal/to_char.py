"""Formats timestamps and intervals by a pattern."""

from typing import NamedTuple

from crescando.catalog.datatypes.formats import PLAIN, Formats
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.fields import clock_field
from crescando.catalog.datatypes.temporal.patterns import DIGITS, FRACTIONS, WORDS, ZONES, Part, parts_of
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    JULIAN_EPOCH,
    MINUTE,
    MONTH_DAYS,
    SECOND,
    Span,
    civil,
    day_number,
    divided,
    iso_week,
    weekday,
)
from crescando.catalog.datatypes.temporal.zones import Period

_STEPS = {
    **dict.fromkeys(("HH24", "HH12", "AM", "A.M."), HOUR),
    "MI": MINUTE,
    "SS": SECOND,
    "SSSS": SECOND,
    **dict.fromkeys(FRACTIONS, 1),
}
_NEED_DATE = frozenset(("MONTH", "MON", "DAY", "DY", "D", "ID", "AD", "A.D.", *ZONES))
_NO_ZONE = Period("", 0)


class _Fields(NamedTuple):
    """A timestamp, or an interval if `period` is None."""

    year: int
    month: int
    day: int
    day_of_year: int
    micros: int
    period: Period | None

    @property
    def day_number(self) -> int:
        return day_number(self.year, self.month, self.day)


def resolution(pattern: str) -> int:
    """Return the microseconds of local time within which a pattern's result is constant, apart from zones."""
    return min((_STEPS.get(each.key, DAY) for each in parts_of(pattern)), default=DAY)


def timestamp_to_char(
    stored: int, pattern: str, period: Period = _NO_ZONE, formats: Formats = PLAIN
) -> str | None:
    """Format a timestamp, or an instant in its period."""
    days, micros = divmod(stored + period.offset, DAY)
    year, month, day = civil(days)
    fields = _Fields(year, month, day, days - day_number(year) + 1, micros, period)
    return _formatted(fields, pattern, formats)


def interval_to_char(span: Span, pattern: str) -> str | None:
    """Format an interval."""
    if any(each.key in _NEED_DATE for each in parts_of(pattern)):
        raise DataError("22007", "invalid format specification for an interval value")
    months, days, micros = span
    return _formatted(_Fields(*divided(months, 12), days, months * MONTH_DAYS + days, micros, None), pattern)


def _formatted(fields: _Fields, pattern: str, formats: Formats = PLAIN) -> str | None:
    if not pattern:
        return None
    return "".join(_field(x, fields, formats) if x.key else x.written for x in parts_of(pattern))


def _field(part: Part, fields: _Fields, formats: Formats) -> str:
    key = part.key
    if key == "FX" or (not fields.month and (key == "Q" or (key == "RM" and not fields.year))):
        return ""
    if key in DIGITS:
        digits = _digits(part, fields)
        suffix = "th" if digits[-2:-1] == "1" else {"1": "st", "2": "nd", "3": "rd"}.get(digits[-1], "th")
        return digits + (part.ordinal and _in_case(suffix, part.ordinal))
    if key in ZONES:
        return _zone(part, fields.period or _NO_ZONE)
    if part.prefix == "TM" and (names := dict(formats.names).get(part.written)):
        return names[_index(key, fields)]
    word = _in_case(WORDS[key][_index(key, fields)], part.written)
    return word if part.prefix else word.ljust(max(map(len, WORDS[key])))


def _in_case(word: str, model: str) -> str:
    return word.upper() if model.isupper() else word.lower() if model.islower() else word


def _index(key: str, fields: _Fields) -> int:
    """Return which of a field's `WORDS` applies."""
    if key in ("DAY", "DY"):
        return weekday(fields.day_number)
    if key in ("AM", "A.M."):
        return divided(fields.micros, DAY)[1] >= 12 * HOUR
    if key in ("AD", "A.D."):
        return fields.year <= 0
    return fields.month - (fields.month > 0 or fields.year > 0)


def _zone(part: Part, period: Period) -> str:
    sign, (hours, minutes) = "-" if period.offset < 0 else "+", divmod(abs(period.offset) // MINUTE, 60)
    if part.key == "OF":
        return f"{sign}{hours:0{1 if part.prefix == 'FM' else 2}}:{minutes:02}".removesuffix(":00")
    if part.key == "TZ":
        return _in_case(period.abbreviation, part.written)
    return f"{sign}{hours:02}" if part.key == "TZH" else f"{minutes:02}"


def _digits(part: Part, fields: _Fields) -> str:
    key, width = part.key, DIGITS[part.key]
    if key in FRACTIONS:
        return f"{divided(divided(fields.micros, SECOND)[1], 10 ** (6 - width))[0]:0{width}}"
    if key == "Y,YYY":
        return "{},{:03}".format(*divided(fields.year, 1000))
    value = _number(key, fields)
    if part.prefix == "FM" or key == "SSSS":
        return str(value)
    is_negative = fields.micros <= -HOUR if key == "HH12" else value < 0
    return f"{value:0{width + (is_negative and key not in ('DD', 'DDD', 'WW'))}}"


def _number(key: str, fields: _Fields) -> int:
    if key in _STEPS:
        hour, minute, micros = (clock_field(unit, fields.micros) for unit in ("hour", "minute", "second"))
        seconds = divided(fields.micros if key == "SSSS" else micros, SECOND)[0]
        return {"HH24": hour, "HH12": divided(hour, 12)[1] or 12, "MI": minute}.get(key, seconds)
    year = fields.year
    if key[0] == "I":
        year, week, day = iso_week(fields.day_number)
        if number := {"IW": week, "ID": day, "IDDD": 7 * (week - 1) + day}.get(key):
            return number
    if key[0] in "YI":
        return year if len(key) == 4 else divided(year, 10 ** len(key))[1]
    match key:
        case "CC":
            return (year + 99) // 100 if fields.period else divided(year, 100)[0]
        case "Q":
            return divided(fields.month - 1, 3)[0] + 1
        case "W" | "WW":
            return divided((fields.day if key == "W" else fields.day_of_year) - 1, 7)[0] + 1
        case "D":
            return weekday(fields.day_number) + 1
        case "J":
            return fields.day_number + JULIAN_EPOCH
    return {"MM": fields.month, "DD": fields.day, "DDD": fields.day_of_year}[key]
