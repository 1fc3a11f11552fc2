"""Parses a timestamp by a pattern, as leniently as PostgreSQL's ``to_timestamp``."""

import re
from contextlib import suppress
from itertools import zip_longest
from string import punctuation, whitespace

from crescando.catalog.datatypes.datetimes import microseconds
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.patterns import DIGITS, FRACTIONS, WORDS, Part, parts_of
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    JULIAN_EPOCH,
    MINUTE,
    SECOND,
    civil,
    day_number,
    iso_week,
    month_length,
    out_of_range,
    rounded_timestamp,
)
from crescando.common.dates import dt

_ISO = ("IYYY", "IYY", "IY", "I", "IW", "ID", "IDDD")
_GREGORIAN = ("Y,YYY", "YYYY", "YYY", "YY", "Y", "MM", "MONTH", "MON", "RM", "WW", "W", "DDD", "DD", "D")
_TARGETS = {
    **dict.fromkeys((*_ISO[:4], *_GREGORIAN[:5]), "YYYY"),
    **dict.fromkeys(("MONTH", "MON", "RM"), "MM"),
    **dict.fromkeys(("DAY", "DY", "ID"), "D"),
    **dict.fromkeys(FRACTIONS[1:], "US"),
    "IW": "WW",
    "IDDD": "DDD",
    "HH12": "HH24",
    "A.M.": "AM",
    "A.D.": "AD",
}
"""The keys that set the same field as another."""

_SEPARATORS = punctuation + whitespace

_DATE, _TIME = r"(?a)\d{4}-\d\d-\d\d", r" (?:[01]\d|2[0-3]):\d\d:\d\d"
_STANDARD_FORMS = {
    "YYYY-MM-DD": re.compile(_DATE),
    "YYYY-MM-DD HH24:MI:SS": re.compile(_DATE + _TIME),
    "YYYY-MM-DD HH24:MI:SS.US": re.compile(_DATE + _TIME + r"\.\d{6}"),
}
"""By pattern, the strings that Python's much faster parser reads alike."""


def from_char(string: str, pattern: str) -> tuple[int, int | None]:
    """Return a local time, and its offset if the string has one."""
    if (form := _STANDARD_FORMS.get(pattern)) and form.fullmatch(string):
        with suppress(ValueError):  # The general reader decides on a field that is out of range.
            return microseconds(dt.datetime.fromisoformat(string)), None
    reader = _Reader(string)
    reader.read(parts_of(pattern))
    return rounded_timestamp(reader.day() * DAY + reader.clock(), reader.digits), reader.offset()


class _Reader:
    """Collects fields by key. As in PostgreSQL, a field of 0 counts as absent."""

    def __init__(self, string: str) -> None:
        self._string, self._at, self._fields, self._keys = string, 0, dict[str, int](), set[str]()
        self._zone_sign, self.digits = 0, 6

    def read(self, parts: list[Part]) -> None:
        # `n_skipped` is the excess of separators in the string over those in the pattern.
        is_exact, n_skipped = False, 0
        for n, (part, following) in enumerate(zip_longest(parts, parts[1:])):
            if self._at >= len(self._string):
                return
            is_exact |= part.key == "FX"
            if not is_exact and (part.key or not n):
                n_skipped += self._skip_spaces()
            if part.key == "FX":
                continue
            if part.key:
                self._field(part, following, has_skipped=n_skipped > 0)
                n_skipped = 0 if is_exact else self._skip_spaces()
            elif is_exact:
                self._at += 1
            else:
                is_separator = part.written in _SEPARATORS and not part.is_quoted
                consumes = self._next() in _SEPARATORS if is_separator else n_skipped <= 0
                self._at, n_skipped = self._at + consumes, n_skipped - (not consumes)

    def _next(self, length: int = 1) -> str:
        return self._string[self._at : self._at + length]

    def _take(self, pattern: str) -> str:
        found = re.compile(pattern, re.ASCII | re.IGNORECASE).match(self._string, self._at)
        self._at = found.end() if found else self._at
        return found[0] if found else ""

    def _skip_spaces(self) -> int:
        return len(self._take(r"\s*"))

    def _invalid(self, part: Part) -> DataError:
        return DataError("22007", f'invalid value "{self._string:.100}" for "{part.written}"')

    def _field(self, part: Part, following: Part | None, *, has_skipped: bool) -> None:
        self._keys.add(key := part.key)
        if key in ("TZ", "OF"):
            raise DataError("0A000", f'formatting field "{part.written}" is only supported in to_char')
        if self._keys.intersection(_ISO) and self._keys.intersection(_GREGORIAN):
            raise DataError("22007", "invalid combination of date conventions")
        if key == "TZH":  # Its sign may have been skipped as a separator.
            sign = self._take("[-+ ]") or self._string[self._at - 1] * has_skipped
            self._zone_sign = -1 if sign == "-" else 1
        value = self._word(part) if key in WORDS else self._number(part, following)
        if self._fields.get(target := _TARGETS.get(key, key), 0) not in (0, value):
            raise DataError("22007", f'conflicting values for "{part.written}" field in formatting string')
        self._fields[target] = value

    def _word(self, part: Part) -> int:
        words = [each.upper() for each in WORDS[part.key]]
        if not (found := self._take("|".join(map(re.escape, sorted(words, key=len, reverse=True))))):
            raise self._invalid(part)
        return words.index(found.upper()) + (len(words) > 2)

    def _number(self, part: Part, following: Part | None) -> int:
        key, width = part.key, DIGITS.get(part.key, 2)
        self._skip_spaces()
        is_adjacent = following and (following.key in (*DIGITS, "TZM") or following.written in "0123456789")
        if key == "Y,YYY":
            digits = self._take(r"\d+,\d{3}").replace(",", "")
        elif is_adjacent and not (part.prefix == "FM" or part.ordinal):
            digits = self._take(rf"[-+\d]\d{{{width - 1}}}(?<=\d)")
        else:
            digits = self._take(r"[-+]?\d+")
        if not digits:
            raise self._invalid(part)
        if len(digits) > 100 or abs(value := int(digits)) >= 1 << 31:
            raise out_of_range(f'value for "{part.written}"')
        self._at += len(part.ordinal)
        if key in FRACTIONS:
            self.digits = width if key[0] == "F" else self.digits
            return int(value * 10 ** max(0, (3 if key == "MS" else 6) - len(digits)))
        if _TARGETS.get(key) == "YYYY" and max(width, len(digits)) < 4:  # The year nearest to 2020.
            return value + (1900 if 70 <= value < 100 else 2000 if value < 520 else 1000)
        return (value + 1 if value < 7 else 1) if key == "ID" else value

    def _overflow(self) -> DataError:
        return DataError("22008", f'date/time field value out of range: "{self._string:.100}"')

    def _year(self) -> int:
        year, century = self._fields.get("YYYY", 0), self._fields.get("CC", 0)
        if century and (not year or self._keys & {"YY", "Y", "IY", "I"}):
            year = (century - 1) * 100 + ((year or 1) % 100 or 100)
        return -year if self._fields.get("AD") else year

    def day(self) -> int:
        get, is_iso = self._fields.get, bool(self._keys.intersection(_ISO))
        # PostgreSQL's default is 1 BC, which no column can hold.
        year, month, day = civil(get("J", 0) - JULIAN_EPOCH) if get("J") else (self._year() or 1, 1, 1)
        start, day_of_year = day_number(year), get("DDD", 0)
        if is_iso:
            start += 4 - iso_week(start + 3)[2]
        if week := get("WW"):
            day_of_year = 7 * week - 6 + (((get("D") or 2) - 2) % 7 if is_iso else 0)
        month, day = get("MM") or month, 7 * get("W", 0) - 6 if get("W") else get("DD") or day
        if day_of_year and min(month, day) <= 1:
            if not self._year():
                raise DataError("22007", "cannot calculate day of year without year information")
            if is_iso:
                return start + day_of_year - 1
            found = civil(start + day_of_year - 1)
            if found[0] != year:
                raise self._overflow()
            month, day = found[1] if month <= 1 else month, found[2] if day <= 1 else day
        if not (1 <= month <= 12 and 1 <= day <= month_length(year, month)):
            raise self._overflow()
        return day_number(year, month, day)

    def clock(self) -> int:
        get = self._fields.get
        total, micros = get("SSSS", 0), get("MS", 0) * 1000 + get("US", 0)
        hour, minute, second = (
            get("HH24") or total // 3600,
            get("MI") or total // 60 % 60,
            get("SS") or total % 60,
        )
        if "HH12" in self._keys or "AM" in self._fields:
            if not 1 <= hour <= 12:
                raise DataError("22007", f'hour "{hour}" is invalid for the 12-hour clock')
            hour = hour % 12 + 12 * get("AM", 0)
        if not (0 <= hour < 24 and 0 <= minute < 60 and 0 <= second < 60 and 0 <= micros < SECOND):
            raise self._overflow()
        return hour * HOUR + minute * MINUTE + second * SECOND + micros

    def offset(self) -> int | None:
        hours, minutes = self._fields.get("TZH", 0), self._fields.get("TZM", 0)
        if not (0 <= hours <= 15 and 0 <= minutes < 60):
            raise DataError("22009", f'time zone displacement out of range: "{self._string:.100}"')
        return (
            (self._zone_sign or 1) * (hours * HOUR + minutes * MINUTE)
            if self._keys & {"TZH", "TZM"}
            else None
        )
