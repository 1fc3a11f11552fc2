"""Parses dates and timestamps."""

from __future__ import annotations

import datetime as dt
import re
import zoneinfo

from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import SPACE, bad_syntax, quoted

_LENGTH_MAX = 128
RANGE_HINT = "Dates and timestamps range from year 1 to year 9999."

_MONTH_NAMES = "january february march april may june july august september october november december"
_MONTHS = {
    spelling: number for number, name in enumerate(_MONTH_NAMES.split(), 1) for spelling in (name, name[:3])
} | {"sept": 9}
_ZONE_HOURS = dict.fromkeys(("z", "zulu", "ut", "utc", "gmt", "wet"), 0)
_ZONE_HOURS |= {"cet": 1, "cest": 2, "eet": 2, "eest": 3, "bst": 1, "jst": 9, "hst": -10}
_ZONE_HOURS |= {"est": -5, "edt": -4, "cst": -6, "cdt": -5, "mst": -7, "mdt": -6, "pst": -8, "pdt": -7}

_FLAGS = re.ASCII | re.IGNORECASE
_DATES = [
    re.compile(pattern + r"(?!\d)", _FLAGS)
    for pattern in (
        r"(?P<year>\d{3,9})(?P<mark>[-/.])(?P<month>\d\d?|[a-z]{3,9})(?P=mark)(?P<day>\d\d?)",
        r"(?P<year>\d{4})(?P<month>\d\d)(?P<day>\d\d)",
        r"(?P<month>\d\d?)(?P<mark>[-/.])(?P<day>\d\d?)(?P=mark)(?P<year>\d{4}|\d\d)",
        r"(?P<month>[a-z]{3,9})[- ](?P<day>\d\d?)(?:-|,? +|,)(?P<year>\d{4}|\d\d)",
        r"(?P<day>\d\d?)[- ](?P<month>[a-z]{3,9})[- ](?P<year>\d{4}|\d\d)",
    )
]
_TIME = re.compile(
    r"""(?:(?:t|\s+)
        (?:(?P<hour>\d\d?):(?P<minute>\d\d?)(?::(?P<second>\d\d?)(?P<fraction>\.\d*)?)?
          |(?P<compact>\d{6})(?P<compact_fraction>\.\d+)?)
        (?:\s*(?P<half>[ap])m\b)?)?
    (?:\s*(?P<sign>[+-])(?P<offset>\d\d?(?::\d\d?){0,2}|\d{3,4})|\s*(?!ad$|bc$)(?P<zone>[a-z][\w/+-]*))?
    (?:\s+(?P<era>ad|bc))?""",
    _FLAGS | re.VERBOSE,
)
_CANONICAL = re.compile(
    r"\d{4}-\d\d-\d\d(?:[ T][0-2]\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|\+00(?::00)?)?)?", re.ASCII
)


def parse_datetime(string: str, oid: int) -> dt.date:
    """Parse a ``date``, a ``timestamp``, which ignores a zone, or a ``timestamptz``."""
    try:
        if _CANONICAL.fullmatch(string) and string[11:13] != "24" and string[17:19] != "60":
            value = dt.datetime.fromisoformat(string)
            if oid == oids.DATE:
                return value.date()
            return value.replace(tzinfo=dt.UTC if oid == oids.TIMESTAMPTZ else None)
        return _parse(string, oid)
    except (ValueError, OverflowError):
        message = f"date/time field value out of range: {quoted(string)}"
        raise PostgresError("22008", message, detail=RANGE_HINT) from None


def _parse(string: str, oid: int) -> dt.date:
    stripped = string.strip(SPACE)
    if stripped.lower() == "epoch":
        stripped = "1970-01-01"
    elif stripped.lower() in ("infinity", "-infinity"):
        raise OverflowError
    date = next(filter(None, (pattern.match(stripped) for pattern in _DATES)), None)
    time = date and len(stripped) <= _LENGTH_MAX and _TIME.fullmatch(stripped, date.end())
    if not date or not time or not (date["month"].isdigit() or date["month"].lower() in _MONTHS):
        raise bad_syntax(oid, string, "22007", "Write it as in 2024-12-31 or 2024-12-31 23:59:59+00.")
    if (time["era"] or "").lower() == "bc":
        raise OverflowError
    elapsed, zone = _time_of_day(time), _zone(time, string, oid)
    year = int(date["year"])
    if len(date["year"]) == 2:
        year += 2000 if year < 70 else 1900
    day = dt.datetime(year, _MONTHS.get(date["month"].lower()) or int(date["month"]), int(date["day"]))
    if oid == oids.DATE:
        return day.date()
    if oid == oids.TIMESTAMP:
        return day + elapsed
    # PostgreSQL reads a skipped or repeated local time as standard time, which has the smaller offset.
    offset = min((day + elapsed).replace(tzinfo=zone, fold=x).utcoffset() or dt.timedelta() for x in (0, 1))
    return (day + (elapsed - offset)).replace(tzinfo=dt.UTC)


def _time_of_day(time: re.Match[str]) -> dt.timedelta:
    compact = time["compact"]
    parts = (compact[:2], compact[2:4], compact[4:]) if compact else time.group("hour", "minute", "second")
    hour, minute, second = (int(part or 0) for part in parts)
    if time["half"]:
        if hour > 12:
            raise ValueError
        hour = hour % 12 + (12 if time["half"] in "pP" else 0)
    micros = round(float("0" + (time["fraction"] or time["compact_fraction"] or "")) * 1e6)
    elapsed = dt.timedelta(hours=hour, minutes=minute, seconds=second, microseconds=micros)
    if minute > 59 or second > 60 or elapsed > dt.timedelta(days=1):
        raise ValueError
    return elapsed


def _zone(time: re.Match[str], string: str, oid: int) -> dt.tzinfo:
    if offset := time["offset"]:
        parts = (offset[:-2], offset[-2:]) if offset.isdigit() and len(offset) > 2 else offset.split(":")
        hours, minutes, seconds = [*map(int, parts), 0, 0][:3]
        if hours > 15 or minutes > 59 or seconds > 59:
            raise PostgresError("22009", f"time zone displacement out of range: {quoted(string)}")
        east = dt.timedelta(hours=hours, minutes=minutes, seconds=seconds)
        return dt.timezone(east if time["sign"] == "+" else -east)
    name = time["zone"] or "utc"
    if name.lower() in _ZONE_HOURS:
        return dt.timezone(dt.timedelta(hours=_ZONE_HOURS[name.lower()]))
    if "/" not in name:
        raise bad_syntax(oid, string, "22007", "Write the time zone as in +02:00 or Europe/Zurich.")
    try:
        return zoneinfo.ZoneInfo(name)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        raise PostgresError("22023", f"time zone {quoted(name)} not recognized") from None
