"""Parses dates, times and timestamps as PostgreSQL does, and formats instants."""

import re
from collections.abc import Callable
from typing import NamedTuple

from crescando.catalog.datatypes import datetimes
from crescando.catalog.datatypes.registry import POSTGRES, STORED_AS, DataError, StoreLimitError
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    DAY_NAMES,
    HOUR,
    JULIAN_EPOCH,
    MINUTE,
    MONTH_NAMES,
    SECOND,
    civil,
    clock_string,
    day_number,
    month_length,
)
from crescando.catalog.datatypes.temporal.zones import (
    ABBREVIATIONS,
    Zone,
    offset_string,
    posix_zone,
    unknown_zone,
)
from crescando.common.dates import dt

RANGE_HINT = "Dates and timestamps range from year 1 to year 9999; those with a time zone, in UTC."
RELATIVE = {"now": 0, "yesterday": -1, "today": 0, "tomorrow": 1}
"""The words that read the clock, and their days from today."""

ISO = re.compile(
    r"(?a)\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):\d\d(?::[0-5]\d(?:\.\d{1,6})?)?"
    r"(?:Z|[-+](?:0\d|1[0-4])(?::?[0-5]\d)?)?)?"
)
"""The spellings that `datetime.fromisoformat` reads as PostgreSQL does."""

_ORDERS = {
    **dict.fromkeys(("mdy", "us", "noneuro", "noneuropean"), "MDY"),
    **dict.fromkeys(("dmy", "euro", "european"), "DMY"),
    "ymd": "YMD",
}

_LENGTH_MAX = 128
_MONTHS = {x.lower(): n for n, name in enumerate(MONTH_NAMES, 1) for x in (name, name[:3])} | {"sept": 9}
_WEEKDAYS = {x.lower() for name in DAY_NAMES for x in (name, name[:3])} | {"tues", "weds", "thur", "thurs"}
_PREFIXES = ("t", "j", "jd", "julian")
_KEYWORDS = "|".join((*_MONTHS, *_PREFIXES, *RELATIVE, "am", "pm", "ad", "bc"))
_TOKEN = rf"""(?ax)
    (?P<clock>\d+:[\d:.]*)
  | (?P<number>\d++(?![-/.])|\d*\.\d++(?!\.))
  | (?P<word>(?:{_KEYWORDS})(?=[+\d])|[-+]?[a-z]++(?![-/.+\d]))
  | (?P<date>\d+(?P<mark>[-/.])(?:\d+(?:(?P=mark)\d*)*|(?:[a-z\d]|(?P=mark))*)|[a-z][-+/.:\w]*)
  | (?P<offset>[-+]\s*\d[-\d:.]*)
  | (?P<invalid>[-+.]|[^ -~\s])
"""
_DAY_OF_YEAR = r"(?as) *\d{4}\.\d{3} +[\dTt]"
"""A date such as 1999.008 before a time."""
_YMD = ("year", "month", "day")

_END_YEARS = {"date": 5_874_898, "timestamp": 294_277, "timestamptz": 294_277}
"""The first year that PostgreSQL's types lack. They begin with Julian day 0."""

_OTHER_ABBREVIATIONS = """
    acsst act acwst aesst almst almt amst amt anast anat arst art awsst azost azot azst azt bdst bnt bort
    bra btt cadt cast cct chadt chast chut ckt clt cxt davt ddut easst east egst egt fjst fjt fkst fkt fnst
    fnt galt gamt gest get gft gilt gyt iot irkst irkt jayt kdt kgst kgt kost krast krat lhdt lhst ligt lint
    lkt magst magt mart mawt metdst mht mpt must mut mvt nft novst novt nut omsst omst petst pett pgt pkst
    pmdt pmst pont pwt pyst pyt ret sadt sct taht tft tjt tkt tmt tot trut tvt ulast ulat uyst uzst vet
    vlast vlat volt vut wadt wakt wast wdt wft wgst wgt xjt yakst yakt yapt yekst yekt
"""
"""The abbreviations of zones that PostgreSQL has by default, in addition to `ABBREVIATIONS`."""

_POSIX_OFFSET = r"[-+]?0*(?:1[0-5]\d|16[0-7]|\d\d?)(?::\d+){0,2}"
_OTHER_POSIX = rf"[^-+\d]+{_POSIX_OFFSET}(?:[^-+\d]+(?:{_POSIX_OFFSET})?)?"
"""In a POSIX specification, PostgreSQL permits any names and any number of leading zeros."""


class _UnsupportedSpellingError(ValueError):
    """The string is valid in PostgreSQL."""


class _UnsupportedTimeError(OverflowError):
    """The value is within the range of PostgreSQL's type."""


class Host(NamedTuple):
    """What only a client may consult: the clock, and the zones by name."""

    now: Callable[[], int]
    zone: Callable[[str], Zone | None]


def date_order(style: str, current: str) -> str | None:
    """Return the order of fields after a value of ``DateStyle``, or None unless its format is ISO."""
    items = {each.strip().strip('"') for each in style.lower().split(",")}
    orders = {_ORDERS[each] for each in items & _ORDERS.keys()}
    if items - _ORDERS.keys() - {"iso", "default"} or len(orders) > 1:
        return None
    return next(iter(orders), current)


def parse_datetime(string: str, name: str, zone: Zone, host: Host | None = None, order: str = "MDY") -> int:
    """Return the stored form of the type `name`: date, time, timestamp or timestamptz."""
    try:
        if name != "time" and ISO.fullmatch(string):
            stored = _from_iso(string, name, zone)
        else:
            stored = _Reader(string, name, zone, host, order).value()
        if not STORED_AS[name].descriptor.admits(stored):
            raise _UnsupportedTimeError if _is_in_postgres_range(stored, name) else OverflowError
    except DataError:
        raise
    except ValueError as cause:
        title = POSTGRES[name].title if name == "timestamptz" else name
        example = "23:59:59" if name == "time" else "2024-12-31 or 2024-12-31 23:59:59+00"
        message = f"invalid input syntax for type {title}: {_quoted(string)}"
        error = StoreLimitError if isinstance(cause, _UnsupportedSpellingError) else DataError
        raise error("22007", message, hint=f"Write it as in {example}.") from None
    except OverflowError as cause:
        error = StoreLimitError if isinstance(cause, _UnsupportedTimeError) else DataError
        message = f"date/time field value out of range: {_quoted(string)}"
        raise error("22008", message, detail=RANGE_HINT * (name != "time")) from None
    return stored


def _is_in_postgres_range(stored: int, name: str) -> bool:
    day = stored if name == "date" else stored // DAY
    return name != "time" and -JULIAN_EPOCH <= day < day_number(_END_YEARS[name])


def _quoted(string: str) -> str:
    return f'"{string:.100}{"..." * (len(string) > 100)}"'


def _from_iso(string: str, name: str, zone: Zone) -> int:
    try:
        value = dt.datetime.fromisoformat(string)
    except ValueError:
        raise OverflowError from None
    if name == "date":
        return datetimes.days(value)
    stored = datetimes.microseconds(value.replace(tzinfo=None) if name == "timestamp" else value)
    return stored if name == "timestamp" or value.tzinfo else zone.instant(stored)


class _Reader:
    """Assigns tokens to fields. ValueError means bad syntax, and OverflowError a field out of range."""

    def __init__(self, string: str, name: str, zone: Zone, host: Host | None, order: str) -> None:
        self._string, self._name, self._zone, self._host = string, name, zone, host
        self._fields: dict[str, int] = {}
        self._has_month_name = self._has_short_year = self._has_zone_name = False
        self._order, self._prefix = order, ""
        self._is_julian = False
        self._refusal: type[Exception] | None = None

    def value(self) -> int:
        if len("".join(self._string.split())) > 2 * _LENGTH_MAX or not self._string.isascii():
            raise ValueError
        if len(self._string.strip(" ")) > _LENGTH_MAX:
            self._refuse_later()
        tokens = [(each.lastgroup, each[0]) for each in re.finditer(_TOKEN, self._string.lower())]
        kinds, fields = [kind for kind, _ in tokens], self._fields
        for n, (kind, token) in enumerate(tokens):
            prefix, self._prefix = self._prefix, ""
            if kind == "invalid":
                if token == "." or tokens[n + 1 : n + 2] != [("word", "infinity")]:
                    raise ValueError
                self._refuse_later()
            elif prefix.startswith("j") and kind in ("number", "date"):
                self._julian(token)
            elif kind == "clock":
                self._clock(token)
            elif kind == "offset":
                self._offset("".join(token.split()))
            elif kind == "word":
                self._word(token)
            elif self._name == "time" and not n and self._host and re.match(_DAY_OF_YEAR, self._string):
                self._refuse_later()
                self._date(token)
            elif kind == "number":
                self._compact_clock(token) if prefix or self._name == "time" else self._number(token)
            elif self._name == "time":
                is_date = not n and kinds[1:] and (kinds[1] == "clock" or kinds[-1] == "date")
                self._date(token) if is_date else self._after_date(token)
            else:
                self._after_date(token) if prefix or fields.keys() >= {"month", "day"} else self._date(token)
        stored = self._stored()
        if self._refusal:
            raise self._refusal
        return stored

    def _refuse_later(self, error: type[Exception] = _UnsupportedSpellingError) -> None:
        """Note a part that only PostgreSQL reads. The rest of the string decides whether it is valid there.

        A storage process stops at once, because replicas of all releases must report the same error.
        """
        if self._host is None:
            raise error
        self._refusal = error

    def _stored(self) -> int:
        fields = self._fields
        day, clock = self._day(), fields.get("clock", 0)
        if "half" in fields:
            if fields.get("hour", 0) > 12:
                raise OverflowError
            clock += fields["half"] - 12 * HOUR * (fields.get("hour") == 12)
        if self._prefix or ("dst" in fields and ("offset" not in fields or self._has_zone_name)):
            raise ValueError
        if self._name == "time":
            if "clock" not in fields or (day is None and self._has_zone_name and not self._zone.is_fixed):
                raise ValueError
            return clock
        if day is None:
            raise ValueError
        if self._name != "timestamptz":
            return day if self._name == "date" else day * DAY + clock
        if "offset" in fields and not self._has_zone_name:
            return day * DAY + clock - fields["offset"] - fields.get("dst", 0)
        return self._zone.instant(day * DAY + clock)

    def _day(self) -> int | None:
        fields = self._fields
        year, month, day = (fields.get(name, 1) for name in _YMD)
        if self._has_short_year:
            year += 2000 if year < 70 else 1900
        if self._is_julian and (year <= 0 or (fields.get("bc") and self._name != "time")):
            self._refuse_later(_UnsupportedTimeError)
            year = 4  # Any leap year lets the check of the other fields continue.
        year_max = _END_YEARS["date"] if self._host else 10_000  # As in `_refuse_later`.
        if not (0 < year <= year_max and 1 <= month <= 12 and 1 <= day <= 31):
            raise OverflowError
        if not all(name in fields for name in _YMD):
            return None
        year = 1 - year if fields.get("bc") else year
        if day > month_length(year, month):
            raise OverflowError
        return day_number(year, month, fields.get("doy", day))

    def _set(self, **fields: int) -> None:
        if fields.keys() & self._fields.keys():
            raise ValueError
        self._fields |= fields

    def _set_day(self, day: int) -> None:
        self._set(**dict(zip(_YMD, civil(day), strict=True)))

    def _known(self) -> str:
        """Return the initials of the date's fields so far."""
        return "".join(name[0] for name in _YMD if name in self._fields)

    def _word(self, word: str) -> None:
        fields = self._fields
        if word in ABBREVIATIONS:
            self._set(offset=ABBREVIATIONS[word])
        elif word in _MONTHS:
            if not self._has_month_name and "day" not in fields and 1 <= fields.get("month", 0) <= 31:
                fields["day"] = fields.pop("month")
            self._set(month=_MONTHS[word])
            self._has_month_name = True
        elif word in _WEEKDAYS:
            self._set(weekday=0)
        elif word in ("am", "pm"):
            self._set(half=12 * HOUR * (word == "pm"))
        elif word in ("ad", "bc"):
            self._set(bc=word == "bc")
        elif word in _PREFIXES:
            self._prefix = word
        elif word == "dst":
            self._set(dst=HOUR)
        elif word == "allballs":
            self._set(clock=0, offset=0)
        elif word == "epoch":
            self._set(year=1970, month=1, day=1, offset=0)
        elif word.lstrip("-+") == "infinity" and self._name != "time":
            self._refuse_later(_UnsupportedSpellingError if word[0] == "+" else _UnsupportedTimeError)
            self._set(year=1970, month=1, day=1, clock=0, offset=0)
        elif word in RELATIVE:
            now = self._required_host().now()
            day, clock = divmod(local := self._zone.local(now), DAY)
            self._set_day(day + RELATIVE[word])
            if word == "now":
                self._set(clock=clock, offset=local - now)
        elif word not in ("at", "on"):
            self._zone_word(word)

    def _zone_word(self, word: str) -> None:
        if self._host and (zone := self._host.zone(word)):
            self._set_zone(zone)
        elif word in _OTHER_ABBREVIATIONS.split() or self._zone.has_abbreviation(word):
            self._refuse_later()
            self._set(offset=0)
        else:
            raise ValueError

    def _required_host(self) -> Host:
        if self._host is None:
            message = f"{_quoted(self._string)} needs the clock or a named zone; use a literal or a parameter"
            raise DataError("0A000", message)
        return self._host

    def _set_zone(self, zone: Zone) -> None:
        self._set(offset=0)
        self._zone, self._has_zone_name = zone, True

    def _after_date(self, token: str) -> None:
        """Read the name of a zone, or a time with an offset, as in ``040506-08``."""
        if token[0].isdigit():
            self._offset(token[(at := token.index("-")) :])
            self._compact_clock(token[:at])
        elif zone := (not self._host and posix_zone(token)) or self._required_host().zone(token):
            self._set_zone(zone)
        elif re.fullmatch(_OTHER_POSIX, token):
            self._refuse_later()
            self._set(offset=0)
        else:
            raise unknown_zone(token)

    def _julian(self, token: str) -> None:
        number, minus, offset = token.partition("-")
        whole, point, fraction = number.partition(".")
        self._set_day(int(whole) - JULIAN_EPOCH)
        self._is_julian = True
        if point:
            self._set(clock=int(float(f"0.{fraction}") * DAY))
        if minus:
            self._offset(minus + offset)

    def _date(self, token: str) -> None:
        parts = re.findall("[0-9]+|[a-z]+", token)
        for part in sorted(parts, key=str.isdigit):
            if part in _MONTHS:
                self._word(part)
            else:
                self._date_field(part)
        if self._fields.keys() - {"doy", "offset"} != set(_YMD):
            raise ValueError

    def _number(self, token: str) -> None:
        known = self._known()
        if "." in token:
            self._compact_clock(token) if known else self._date(token)
        elif len(token) >= 6 and known != "ymd" and not (known and "clock" in self._fields):
            self._set(year=int(token[:-4]), month=int(token[-4:-2]), day=int(token[-2:]))
            self._has_short_year = len(token) == 6
        else:
            self._date_field(token)

    def _date_field(self, digits: str) -> None:
        known, value, is_long = self._known(), int(digits), len(digits) > 2
        is_first = not known or (known == "m" and self._has_month_name)
        if known == "ymd":
            self._compact_clock(digits)
        elif known == "y" and len(digits) == 3 and 1 <= value <= 366:
            self._set(month=1, day=1, doy=value)
        elif known == "md" or (is_first and (is_long or self._order == "YMD")):
            self._set(year=value)
            self._has_short_year = not is_long
        elif known == "ym" and is_long and self._has_month_name and self._has_short_year:
            self._fields |= {"day": self._fields["year"], "year": value}
            self._has_short_year = False
        elif not known and self._order == "DMY":
            self._set(day=value)
        else:
            self._set(**{"day" if "m" in known else "month": value})

    def _clock(self, token: str) -> None:
        whole, point, fraction = token.partition(".")
        parts = [int(each or 0) for each in whole.split(":")]
        hour, minute, second = parts if parts[2:] else [0, *parts] if point else [*parts, 0]
        clock = hour * HOUR + minute * MINUTE + second * SECOND + round(float(f"0.{fraction}") * SECOND)
        if minute > 59 or second > 60 or clock > DAY:
            raise OverflowError
        self._set(clock=clock, hour=hour)

    def _compact_clock(self, token: str) -> None:
        whole, _, fraction = token.partition(".")
        if len(whole) not in (4, 6) or "clock" in self._fields:
            raise ValueError
        try:
            self._clock(f"{whole[:2]}:{whole[2:4]}:{whole[4:]}.{fraction}")
        except OverflowError:
            if self._name == "time":
                raise
            self._refuse_later(_UnsupportedTimeError)  # After a date, PostgreSQL does not check these fields.
            self._set(clock=0)

    def _offset(self, token: str) -> None:
        if not (found := re.match(r".(\d+)(?::(\d*)(?::(\d*))?)?", token)):
            raise ValueError
        hours, minutes, seconds = (int(each or 0) for each in found.groups())
        if token[1:].isdigit() and len(token) > 3:
            hours, minutes = divmod(hours, 100)
        if hours > 15 or minutes > 59 or seconds > 59:
            raise DataError("22009", f"time zone displacement out of range: {_quoted(self._string)}")
        if found.end() < len(token):
            raise ValueError
        self._set(offset=(hours * HOUR + minutes * MINUTE + seconds * SECOND) * int(f"{token[0]}1"))


def format_instant(stored: int, zone: Zone) -> str:
    """Format a timestamp with the offset that it has in a zone."""
    offset = zone.period(stored).offset
    days, clock = divmod(stored + offset, DAY)
    year, month, day = civil(days)
    rest = f"-{month:02}-{day:02} {clock_string(clock)}{offset_string(offset)}"
    return f"{year:04}{rest}" if year > 0 else f"{1 - year:04}{rest} BC"
