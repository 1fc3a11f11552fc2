"""Time zones that are defined entirely by a string, so that every replica computes the same local times.

A *definition* is an abbreviation, a POSIX specification such as ``CET-1CEST,M3.5.0,M10.5.0/3``, or the four
fields ``name;periods;changes;specification``:

- A period is ``abbreviation,seconds east of UTC,is daylight``. The first one precedes all changes.
- A change is the hexadecimal number of seconds since the previous one, or since 1970, and a letter from G
  that selects its period.
- The specification applies after the last change.

Definitions are stored in the log and the catalog, so their meaning is permanent.
"""

import re
from bisect import bisect_right
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate, pairwise
from typing import NamedTuple

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.units import (
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    civil,
    day_number,
    month_length,
    weekday,
)

# fmt: off
_BY_HOURS = {
    -10: "hst", -9: "akst", -8: "akdt pst", -7: "mst pdt", -6: "cst mdt", -5: "cdt cot est pet",
    -4: "ast bot edt", -3.5: "nst", -3: "adt brt clst uyt", -2.5: "ndt", -2: "brst",
    0: "gmt uct ut utc wet z zulu", 1: "bst cet met mez wat wetdst", 2: "cest cetdst eet ist mest mesz sast",
    3: "eat eest eetdst fet idt msk", 3.5: "irt", 4: "msd", 4.5: "aft", 5: "pkt uzt", 5.75: "npt", 6: "bdt",
    6.5: "mmt", 7: "ict", 8: "awst hkt myt pht sgt", 9: "jst kst", 9.5: "acst", 10: "aest", 10.5: "acdt",
    11: "aedt", 12: "nzst nzt", 13: "nzdt",
}
# fmt: on
ABBREVIATIONS = {name: int(hours * HOUR) for hours, names in _BY_HOURS.items() for name in names.split()}

_LETTERS = "GHIJKLMNOPQRSTUVWXYZ"
_LENGTH_MAX = 16_384
_NAME, _CLOCK = r"<[^<>;]{0,64}>|[A-Za-z/_ ]{1,64}", r"[-+]?\d{1,3}(?::[0-5]?\d){0,2}"
_WHEN = rf"(?:M(?:1[0-2]|[1-9])\.[1-5]\.[0-6]|J?\d{{1,3}})(?:/{_CLOCK})?"
_POSIX = rf"(?a)({_NAME}|)({_CLOCK})(?:({_NAME})({_CLOCK})?(?:,({_WHEN}),({_WHEN}))?)?"
_HISTORY = r"(?a)[^;]*;((?:[-+\w]{1,9},-?\d{1,5},[01] ?)++);((?:-?[\da-f]{1,9}[G-Z])*+);(.*)"
_OFFSET_LIMIT = 7 * DAY


class Period(NamedTuple):
    """The time between two changes. `offset` is in microseconds east of UTC."""

    abbreviation: str
    offset: int
    is_daylight: bool = False


Change = tuple[int, Period]
"""An instant, and the period that it starts."""


class Changes(NamedTuple):
    """Consecutive periods, and the start of each but the first, as an instant and as a local time."""

    periods: list[Period]
    instants: list[int]
    local_times: list[int]


class Zone:
    """A time zone. `yearly` has the periods that alternate after `history`, and their starts."""

    def __init__(
        self, first: Period, history: Sequence[Change] = (), yearly: Sequence[tuple[str, Period]] = ()
    ) -> None:
        self.first, self.history, self.yearly = first, history, yearly
        self.is_fixed = not (history or yearly)
        self.is_utc = self.is_fixed and not first.offset

    def has_abbreviation(self, word: str) -> bool:
        """Return whether any of the zone's periods has this abbreviation."""
        periods = (self.first, *(period for _, period in (*self.history, *self.yearly)))
        return any(each.abbreviation.lower() == word.lower() for each in periods)

    def changes(self, low: int, high: int) -> Changes:
        """Return the periods that cover a range of instants or local times."""
        return _changes(self, low >> _BLOCK_BITS, high >> _BLOCK_BITS)

    def period(self, instant: int) -> Period:
        """Return the period of an instant."""
        if self.is_fixed:
            return self.first
        found = self.changes(instant, instant)
        return found.periods[bisect_right(found.instants, instant)]

    def local(self, instant: int) -> int:
        """Return the local time of an instant."""
        return instant + self.period(instant).offset

    def instant(self, local: int) -> int:
        """Convert a local time. A skipped one has the earlier offset, and a repeated one the later."""
        if self.is_fixed:
            return local - self.first.offset
        found = self.changes(local, local)
        return local - found.periods[bisect_right(found.local_times, local)].offset


UTC = Zone(Period("UTC", 0))

_BLOCK_BITS = 44
"""Changes are cached by blocks of about 200 days."""


@lru_cache(maxsize=512)
def _changes(zone: Zone, first_block: int, last_block: int) -> Changes:
    low, high = (first_block << _BLOCK_BITS) - _OFFSET_LIMIT, (last_block + 1 << _BLOCK_BITS) + _OFFSET_LIMIT
    later = [
        (_start(when, year) - before.offset, period)
        for year in range(civil(low // DAY)[0] - 2, civil(high // DAY)[0] + 2)
        for (when, period), (_, before) in zip(zone.yearly, reversed(zone.yearly), strict=True)
    ]
    later = [each for each in later if not zone.history or each[0] > zone.history[-1][0]]
    changes = sorted([*zone.history, *later], key=lambda each: each[0])
    first = next((period for at, period in reversed(changes) if at < low), zone.first)
    changes = [each for each in changes if low <= each[0] <= high]
    local_times = list(accumulate((at + period.offset for at, period in changes), max))
    return Changes([first, *(period for _, period in changes)], [at for at, _ in changes], local_times)


def _start(when: str, year: int) -> int:
    """Return the local time of a yearly change."""
    day, _, clock = when.partition("/")
    if day[0] == "M":
        month, week, wanted = map(int, day[1:].split("."))
        n = (wanted - weekday(day_number(year, month))) % 7 + 7 * week - 6
        number = day_number(year, month, n - 7 * (n > month_length(year, month)))
    elif day[0] == "J":  # It does not count February 29.
        number = day_number(year, 1, n) if (n := int(day[1:])) < 60 else day_number(year, 3, n - 59)
    else:
        number = day_number(year) + int(day)
    return number * DAY + _duration(clock or "2")


def _duration(clock: str) -> int:
    total = sum(abs(int(x)) * size for x, size in zip(clock.split(":"), (HOUR, MINUTE, SECOND), strict=False))
    return -total if clock[0] == "-" else total


def posix_zone(specification: str) -> Zone | None:
    """Read a POSIX specification, whose offsets are west of UTC; return None if it is invalid."""
    if not (found := re.fullmatch(_POSIX, specification.upper()) if specification.isascii() else None):
        return None
    standard = Period(found[1].strip("<>"), -_duration(found[2]))
    offset = -_duration(found[4]) if found[4] else standard.offset + HOUR * bool(found[3])
    if max(abs(standard.offset), abs(offset)) >= _OFFSET_LIMIT:
        return None
    if not found[3]:
        return Zone(standard)
    daylight = Period(found[3].strip("<>"), offset, True)
    return Zone(standard, (), [(found[5] or "M3.2.0", daylight), (found[6] or "M11.1.0", standard)])


def definition_of(name: str, first: Period, history: Sequence[Change], specification: str) -> str:
    """Return the definition of a zone with a history."""
    periods = list(dict.fromkeys([first, *(period for _, period in history)]))
    listed = " ".join(f"{x.abbreviation},{x.offset // SECOND},{x.is_daylight:d}" for x in periods)
    changes = "".join(
        f"{(at - before) // SECOND:x}{_LETTERS[periods.index(period)]}"
        for (before, _), (at, period) in pairwise([(0, first), *history])
    )
    return f"{name};{listed};{changes};{specification}"


@lru_cache(maxsize=1024)
def zone_of(definition: str) -> Zone:
    """Return the zone of a definition."""
    if definition.isascii() and (offset := ABBREVIATIONS.get(definition.lower())) is not None:
        return Zone(Period(definition.upper(), offset))
    found = re.fullmatch(_HISTORY, definition) if len(definition) <= _LENGTH_MAX else None
    if (final := posix_zone(found[3] if found else definition)) is None:
        raise unknown_zone(definition)
    if not found:
        return final
    listed = re.findall(r"([^ ,]+),([^,]+),(.)", found[1])
    periods = [Period(name, int(seconds) * SECOND, flag == "1") for name, seconds, flag in listed]
    history, at = [], 0
    for seconds, letter in re.findall("([^G-Z]+)(.)", found[2]):
        if (index := _LETTERS.index(letter)) >= len(periods):
            raise unknown_zone(definition)
        history.append((at := at + int(seconds, 16) * SECOND, periods[index]))
    return Zone(periods[0], history, final.yearly)


def unknown_zone(name: str) -> DataError:
    """Return the error for a string that is no time zone."""
    return DataError("22023", f'time zone "{name:.100}" not recognized')


def offset_string(offset: int) -> str:
    """Format an offset as in ``-05`` or ``+05:30``."""
    seconds = abs(offset) // SECOND
    string = f"{'-' if offset < 0 else '+'}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return string.removesuffix(":00").removesuffix(":00")
