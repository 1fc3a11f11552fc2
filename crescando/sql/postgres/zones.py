"""Resolves the names of time zones with the package tzdata.

A *setting* is the canonical value of ``TimeZone``, or an empty string for UTC. Only clients resolve names;
storage nodes receive definitions (see `catalog.datatypes.temporal.zones`).
"""

import re
import struct
from contextlib import suppress
from functools import cache, lru_cache
from importlib.resources import files
from time import time_ns

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.interval_strings import format_interval, parse_interval
from crescando.catalog.datatypes.temporal.units import HOUR, SECOND, divided
from crescando.catalog.datatypes.temporal.zones import (
    ABBREVIATIONS,
    Period,
    Zone,
    definition_of,
    offset_string,
    posix_zone,
    unknown_zone,
    zone_of,
)
from crescando.sql.clock import CLOCK

_HEADER = struct.Struct(">20x6l")


def current() -> Zone:
    """Return the zone of the current statement."""
    return of_setting(CLOCK.get().zone)


@cache
def _names() -> dict[str, str]:
    return {each.lower(): each for each in files("tzdata").joinpath("zones").read_text().split()}


@cache
def _read(name: str) -> str:
    """Convert a file in the format of RFC 8536, whose second part has 64-bit times."""
    data = files("tzdata").joinpath("zoneinfo", *name.split("/")).read_bytes()
    at = _HEADER.size + sum(
        n * size for n, size in zip(_HEADER.unpack_from(data), (1, 1, 8, 5, 6, 1), strict=True)
    )
    *_, n_changes, n_periods, n_letters = _HEADER.unpack_from(data, at)
    layout = f">{n_changes}q{n_changes}s{6 * n_periods}s{n_letters}s"
    *times, indexes, records, letters = struct.unpack_from(layout, data, at + _HEADER.size)
    periods = [
        Period(letters[start:].partition(b"\0")[0].decode(), offset * SECOND, is_daylight)
        for offset, is_daylight, start in struct.iter_unpack(">l?B", records)
    ]
    history = [(time * SECOND, periods[n]) for time, n in zip(times, indexes, strict=True)]
    return definition_of(name, periods[0], history, data.split(b"\n")[-2].decode())


def definition(setting: str) -> str:
    """Return the definition of a setting."""
    return "UTC" if not setting else _read(setting) if setting.lower() in _names() else setting


@lru_cache(maxsize=1024)
def of_setting(setting: str) -> Zone:
    """Return the zone of a setting."""
    return zone_of(definition(setting))


def _canonical(name: str) -> str | None:
    return _names().get(name.lower()) or (name.upper() if posix_zone(name) else None)


def named(name: str) -> Zone | None:
    """Return the zone with a name or POSIX specification, if there is one."""
    return of_setting(setting) if (setting := _canonical(name)) else None


def resolved(name: str) -> str:
    """Return the definition for the operand of AT TIME ZONE, where an abbreviation precedes a name."""
    if name.lower() in ABBREVIATIONS:
        return name.upper()
    if not (setting := _canonical(name)):
        raise unknown_zone(name)
    return definition(setting)


def resolved_offset(name: str) -> str:
    """Like `resolved`, but count a bare offset east of UTC, as ``make_timestamptz`` does."""
    if found := re.fullmatch(r"(?a)([-+])(1[0-5]|0?\d)(?::([0-5]?\d)?|([0-5]\d))?", name):
        return f"{'+' if found[1] == '-' else '-'}{found[2]}:{found[3] or found[4] or 0}"
    if re.match(r"[-+\d]", name):
        raise unknown_zone(name)
    return resolved(name)


def checked(value: str) -> str | None:
    """Return a value of ``TimeZone`` as SHOW reports it, or None if it is invalid."""
    if re.fullmatch(r"(?i)z|(utc|gmt)?[-+]?0000(00)?", value):
        return "UTC"
    if re.fullmatch(r"(?a)[-+]?(\d{1,3}(\.\d*)?|\.\d+)", value):
        return _fixed(int(float(value) * HOUR))
    if found := re.fullmatch(r"(?i)interval\s*'(.*)'(.*)", value):
        with suppress(DataError):
            months, days, micros = parse_interval(found[1], found[2].strip().lower())
            return None if months or days else _fixed(micros)
    return _canonical(value)


def setting_of(value: str) -> str:
    """Return the setting for a `checked` value."""
    return "" if value in ("UTC", "Etc/UTC") else value


def _fixed(offset: int) -> str | None:
    string = offset_string(divided(offset, SECOND)[0] * SECOND)
    return _canonical(f"<{string}>{'+' if string[0] == '-' else '-'}{string[1:]}")


def catalog_rows() -> list[tuple[str, str, str, bool]]:
    """Return the rows of ``pg_timezone_names``."""
    periods = ((name, of_setting(name).period(time_ns() // 1000)) for name in sorted(_names().values()))
    return [(name, x.abbreviation, format_interval((0, 0, x.offset)), x.is_daylight) for name, x in periods]
