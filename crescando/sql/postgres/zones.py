"""The values of the setting ``TimeZone``, and the zone of the current statement."""

import re
from contextlib import suppress
from time import time_ns

from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.temporal.interval_strings import format_interval, parse_interval
from crescando.catalog.datatypes.temporal.units import HOUR, SECOND, divided
from crescando.catalog.datatypes.temporal.zone_names import canonical, names
from crescando.catalog.datatypes.temporal.zone_names import definition as definition
from crescando.catalog.datatypes.temporal.zone_names import named as named
from crescando.catalog.datatypes.temporal.zone_names import of_setting as of_setting
from crescando.catalog.datatypes.temporal.zones import (
    Zone,
    offset_string,
)
from crescando.sql.clock import CLOCK


def current() -> Zone:
    """Return the zone of the current statement."""
    return of_setting(CLOCK.get().zone)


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
    return canonical(value)


def setting_of(value: str) -> str:
    """Return the setting for a `checked` value."""
    return "" if value in ("UTC", "Etc/UTC") else value


def _fixed(offset: int) -> str | None:
    string = offset_string(divided(offset, SECOND)[0] * SECOND)
    return canonical(f"<{string}>{'+' if string[0] == '-' else '-'}{string[1:]}")


def catalog_rows() -> list[tuple[str, str, str, bool]]:
    """Return the rows of ``pg_timezone_names``."""
    periods = ((name, of_setting(name).period(time_ns() // 1000)) for name in sorted(names().values()))
    return [(name, x.abbreviation, format_interval((0, 0, x.offset)), x.is_daylight) for name, x in periods]
