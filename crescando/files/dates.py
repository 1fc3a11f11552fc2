"""Recognize dates and timestamps for `fields`: ISO 8601 with Arrow, other spellings one at a time."""

import re
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.common.dates import dt
from crescando.files.base import Indices, Mask, as_numpy, matches

KINDS = ("date", "naive", "zoned")
"""Every recognized value has one of these forms.

A numeric date that ends with the year also has a form for its order: ``dmy`` or ``mdy`` if only one is
valid, and otherwise ``either``, or ``dotted`` for the conventionally day-first 03.04.2024.
"""

NANOSECONDS = (
    r"(?:\d{4}[-/.]\d\d?[-/.]\d\d?|[\w ,./-]{4,30}\d{4})(?:T|,? +)\d\d?:\d\d:\d\d[.,]\d{6}0*[1-9]\d*"
    r"(?: ?[AP]M)? ?(?:Z|UTC|GMT|[-+][\d:]{2,5})?"
)
"""A timestamp that would lose digits in microseconds."""

TOO_PRECISE = "is more precise than a timestamp, which stores microseconds (6 fractional digits)"

_DAY = r"[1-8]\d{3}-\d\d-\d\d"
_CLOCK = r"[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?"
_OFFSET = r"[-+](?:0\d|1[0-5])(?::?[0-5]\d)?"
"""No zone has ever been 16 hours from UTC."""

_ISO = {
    "date": (_DAY, None),
    "naive": (_DAY + _CLOCK, None),
    "zoned": (_DAY + _CLOCK + f"(?:Z|{_OFFSET})", "UTC"),
}
_TIME = (
    r"(?:(?:T|,? +)(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,](?P<fraction>\d{1,6})0*)?)?"
    rf"(?:[ \u202f]?(?P<half>[AP]M))? ?(?P<zone>Z|UTC|GMT|{_OFFSET})?)?"
)
_WEEKDAY = r"(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?"
_SPELLINGS = [
    re.compile(day + _TIME, re.ASCII | re.IGNORECASE)
    for day in (
        r"(?P<year>\d{4})([-/.])(?P<month>\d\d?)\2(?P<day>\d\d?)",
        r"(?P<day>\d\d?)(?P<separator>[-/.])(?P<month>\d\d?)\2(?P<year>[12]\d{3}|9999|0001)",
        _WEEKDAY + r"(?P<day>\d\d?)(?:\.? |[-/])(?P<month>[a-z]{3,9})[.,]?[-/ ](?P<year>\d{4})",
        _WEEKDAY + r"(?P<month>[a-z]{3,9})\.? (?P<day>\d\d?)(?:st|nd|rd|th)?,? (?P<year>\d{4})",
    )
]
_NAMES = "january february march april may june july august september october november december"
_MONTHS = {name[:n]: month for month, name in enumerate(_NAMES.split(), 1) for n in (3, 9)} | {"sept": 9}
_YEAR_CODES = frozenset("YyGcx")
_EPOCH, _MICROSECOND = dt.datetime(1970, 1, 1, tzinfo=UTC), timedelta(microseconds=1)
_FAILURES_MAX = 100  # After this many unrecognized values, the rest of a batch is not examined.


def recognize(strings: Any, pattern: str | None) -> tuple[dict[str, Indices], Indices]:
    """Return the indices of each form, and the values in microseconds: day first, then month first.

    `pattern` is a ``strptime`` format that replaces the built-in spellings.
    """
    forms: dict[str, list[int]] = defaultdict(list)
    micros, rest = np.zeros((2, len(strings)), np.int64), np.ones(len(strings), np.bool_)
    for kind, (spelling, zone) in ({} if pattern else _ISO).items():
        if rest.any() and len(found := np.flatnonzero(matches(strings, spelling))):
            with suppress(pa.ArrowInvalid):
                micros[:, found] = as_numpy(strings.take(found).cast(pa.timestamp("us", zone)).cast("int64"))
                forms[kind], rest[found] = found.tolist(), False
    n_failed = 0
    for index in np.flatnonzero(rest).tolist():
        string = strings[index].as_py()
        try:
            names, moments = _parse_as(string, pattern) if pattern else _parse(string)
            micros[:, index] = [_micros(moment) for moment in moments]
        except ValueError, OverflowError:
            # One failure decides the column's type; a few more show whether it is an outlier.
            if (n_failed := n_failed + 1) > _FAILURES_MAX:
                break
            continue
        for name in names:
            forms[name].append(index)
    return {name: np.array(indices) for name, indices in forms.items()}, micros


def offset_shapes(strings: Any) -> dict[str, Mask]:
    """Classify zoned values by whether their offset can also be the end of a range, as in 09:00-10:00."""
    found = pc.extract_regex(strings, r"[ T](?P<start>\d\d?:\d\d)(?: ?[AaPp][Mm])? ?-(?P<end>\d\d:\d\d)$")
    start, end = (pc.utf8_lpad(each.fill_null(""), 5, "0") for each in found.flatten())
    is_range, ascends = as_numpy(found.is_valid()), as_numpy(pc.less(start, end))
    # With the T of ISO 8601, or an end before the start, an offset is the more likely reading.
    is_likely = ~ascends | matches(strings, r".*\dT\d.*")
    return {"offset": ~is_range, "time range": is_range & ascends, "likely offset": is_range & is_likely}


def parse_with_format(string: str, pattern: str) -> dt.datetime:
    """Apply ``strptime``, with the year 1900 if the format has none. Python 3.13 deprecates that default."""
    if _YEAR_CODES.isdisjoint(re.findall("%(.)", pattern)):
        string, pattern = f"1900|{string}", f"%Y|{pattern}"
    return dt.datetime.strptime(string, pattern)


def format_doubt(pattern: str, timezone: str | None) -> str:
    """Return how ``strptime`` would silently misread values with a format, or an empty string."""
    codes, literal = set(re.findall("%(.)", pattern)), re.sub("%.", " ", pattern)
    if codes and codes.isdisjoint(_YEAR_CODES):
        return "has no year, so the year is 1900; add %Y, or omit the option"
    if ("I" in codes) != ("p" in codes):
        return "distinguishes morning and afternoon only with both %I and %p; use them, or %H"
    if timezone not in (None, "UTC") and codes.isdisjoint("zZ") and re.search(r"\b(Z|UTC|GMT)\b", literal):
        return f"spells out UTC, but the values were read in {timezone}; use %Z"
    return ""


def localize(micros: Indices, zone: str | None) -> Indices:
    """Convert local times to UTC. Raises ValueError for a time that a clock change skips or repeats."""
    if zone in (None, "UTC"):
        return micros
    # zoneinfo applies a zone's recurring rule after its last listed transition.
    epoch, offsets = _EPOCH.replace(tzinfo=ZoneInfo(str(zone))), []
    for value in micros.tolist():
        moment = epoch + value * _MICROSECOND
        if moment.utcoffset() != moment.replace(fold=1).utcoffset():
            raise ValueError
        offsets.append(moment.utcoffset() // _MICROSECOND)
    return micros - np.array(offsets, np.int64)


def _micros(moment: dt.datetime) -> int:
    return (
        (moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)) - _EPOCH
    ) // _MICROSECOND


def _parse_as(string: str, pattern: str) -> tuple[list[str], list[dt.datetime]]:
    if "Z" in (codes := re.findall("%(.)", pattern)):
        # strptime discards the name. Names other than UTC's are ambiguous without an offset.
        names = re.findall("[A-Z]+", string) if "z" in codes else ["UTC", "GMT", "Z"]
        for name in names:
            with suppress(ValueError):
                named = "".join(name if x == "%Z" else x for x in re.split("(%.)", pattern))
                moment = parse_with_format(string, named)
                return ["zoned"], [moment if moment.tzinfo else moment.replace(tzinfo=UTC)]
        raise ValueError
    moment = parse_with_format(string, pattern)
    return ["zoned" if moment.tzinfo else "naive" if re.search("%[HIMSfXc]", pattern) else "date"], [moment]


def _parse(string: str) -> tuple[list[str], list[dt.datetime]]:
    found = next(filter(None, (spelling.fullmatch(string) for spelling in _SPELLINGS)), None)
    if found is None:
        raise ValueError
    day, month = int(found["day"]), _MONTHS.get(found["month"].lower()) or int(found["month"])
    hour, zone = int(found["hour"] or 0), found["zone"] or ""
    if hour == 24:  # Python accepts 24:00 since 3.14.
        raise ValueError
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError
        hour = hour % 12 + 12 * (found["half"].upper() == "PM")
    names, orders = ["zoned" if zone else "naive" if found["hour"] else "date"], [(month, day)]
    if "separator" in found.re.groupindex and day != month:
        orders = [order for order in ((month, day), (day, month)) if order[0] <= 12] or orders
        undecided = "dotted" if found["separator"] == "." else "either"
        names.append("dmy" if day > 12 else "mdy" if month > 12 else undecided)
    time = f"{hour:02}:{found['minute'] or '00'}:{found['second'] or '00'}.{found['fraction'] or 0}"
    time += "Z" if zone.isalpha() else zone
    return names, [dt.datetime.fromisoformat(f"{found['year']}-{m:02}-{d:02}T{time}") for m, d in orders]
