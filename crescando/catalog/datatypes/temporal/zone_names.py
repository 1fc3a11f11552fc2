"""Resolves the names of time zones with the package tzdata.

A *setting* is the canonical value of ``TimeZone``, or an empty string for UTC. Hosts may have different
versions of tzdata, so a write never has a name, but its definition (see `zones`).
"""

import re
import struct
from functools import cache, lru_cache
from importlib.resources import files

from crescando.catalog.datatypes.temporal.units import SECOND
from crescando.catalog.datatypes.temporal.zones import (
    ABBREVIATIONS,
    Period,
    Zone,
    definition_of,
    posix_zone,
    unknown_zone,
    zone_of,
)

_HEADER = struct.Struct(">20x6l")


@cache
def names() -> dict[str, str]:
    """Return the names of all zones, by their lower case."""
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
    return "UTC" if not setting else _read(setting) if setting.lower() in names() else setting


@lru_cache(maxsize=1024)
def of_setting(setting: str) -> Zone:
    """Return the zone of a setting."""
    return zone_of(definition(setting))


def canonical(name: str) -> str | None:
    """Return the setting for a name or POSIX specification, if it is valid."""
    return names().get(name.lower()) or (name.upper() if posix_zone(name) else None)


def named(name: str) -> Zone | None:
    """Return the zone with a name or POSIX specification, if there is one."""
    return of_setting(setting) if (setting := canonical(name)) else None


def resolved(name: str) -> str:
    """Return the definition for the operand of AT TIME ZONE, where an abbreviation precedes a name."""
    if name.lower() in ABBREVIATIONS:
        return name.upper()
    if not (setting := canonical(name)):
        raise unknown_zone(name)
    return definition(setting)


def resolved_offset(name: str) -> str:
    """Like `resolved`, but count a bare offset east of UTC, as ``make_timestamptz`` does."""
    if found := re.fullmatch(r"(?a)([-+])(1[0-5]|0?\d)(?::([0-5]?\d)?|([0-5]\d))?", name):
        return f"{'+' if found[1] == '-' else '-'}{found[2]}:{found[3] or found[4] or 0}"
    if re.match(r"[-+\d]", name):
        raise unknown_zone(name)
    return resolved(name)
