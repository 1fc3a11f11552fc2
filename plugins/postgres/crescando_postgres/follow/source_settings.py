"""Read what gives the source's statements their meaning: the settings of its database, and its domains."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

import msgspec

from crescando.catalog.sources import DATABASE_SETTING, DOMAINS_SETTING, FORMATS_SETTING
from crescando.datatypes.temporal.datetime_strings import date_order
from crescando.sql.postgres import zones
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.formats import read_formats
from crescando_postgres.follow.mapping import built_in
from crescando_postgres.follow.problems import SourceError, StaleLinkError
from crescando_postgres.follow.publication import read_domains
from crescando_postgres.follow.status import Omission

_LOCALES = ("lc_monetary", "lc_numeric", "lc_time")
_NAMES = ("timezone", "search_path", "datestyle", *_LOCALES)

_OVERRIDES = {
    "user": "the follower's role",
    "database user": "the follower's role",
    "client": "the follower's client",
}

_QUERY = f"""
    SELECT lower(name), reset_val, boot_val, (
        SELECT '=' || substr(assignment, length(name) + 2)
        FROM pg_db_role_setting, unnest(setconfig) assignment
        WHERE setrole = 0 AND starts_with(lower(assignment), lower(name) || '=')
            AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        ORDER BY setdatabase DESC LIMIT 1)
    FROM pg_settings WHERE lower(name) IN {_NAMES}"""

_INSTANTS = range(0, 2**31, 10 * 86_400)
"""Every tenth day from 1970 to 2038, in seconds."""


class SourceSettings(NamedTuple):
    """What the catalog records of the source, and why some of it may be wrong."""

    values: dict[str, str]
    doubts: list[Omission]


def read_settings(link: Link) -> SourceSettings:
    """Return the defaults of the database's sessions, whatever the follower's role and client have set."""
    values, doubts = dict[str, str](), list[Omission]()
    for name, inherited, built, assigned in link.run(_QUERY):
        origin = link.origins.get(name, "")
        if assigned:
            values[name] = assigned[1:]
        elif origin in ("database", "global"):  # The connection began before a RESET.
            raise StaleLinkError
        elif origin not in _OVERRIDES:
            values[name] = inherited
        elif (configured := _configured(link, name)) is not None:
            values[name] = configured
        else:
            # initdb sets both to the same zone.
            values[name] = link.run("SHOW log_timezone")[0][0] if name == "timezone" else built or "C"
            reason = f"{_OVERRIDES[origin]} hides the server's value, so {values[name]} is assumed"
            doubts.append(
                Omission("setting", name, f"{reason}; remove that override, or run ALTER DATABASE ... SET")
            )
    doubts += _make_iso(values)
    domains: dict[str, dict[str, object]] = {}
    for schema, name, base in read_domains(link):
        if (kind := built_in(base)) is not None and base.n_arrays <= 1:
            domains.setdefault(schema, {})[name] = kind.name, kind.length, kind.scale, bool(base.n_arrays)
    values[DOMAINS_SETTING] = msgspec.json.encode(domains).decode()
    values[FORMATS_SETTING] = read_formats(link, {name: values[name] for name in _LOCALES}).encode()
    values[DATABASE_SETTING] = link.run("SELECT current_database()")[0][0]
    return SourceSettings(values, doubts)


def _configured(link: Link, name: str) -> str | None:
    """Return a setting of the configuration files, if the role may read them and they have it."""
    if link.run("SELECT has_table_privilege('pg_file_settings', 'SELECT')") == [["t"]]:
        with suppress(SourceError):
            query = f"SELECT setting FROM pg_file_settings WHERE applied AND lower(name) = {literal(name)}"
            return next((setting for [setting] in link.run(query)), None)
    return None


def _make_iso(values: dict[str, str]) -> list[Omission]:
    """Keep the order of a ``DateStyle``. The store prints dates only in the format ISO."""
    style, items = values["datestyle"], [each.strip().lower() for each in values["datestyle"].split(",")]
    others = [each for each in items if each not in ("german", "sql", "postgres")]
    implied = "DMY" if "german" in items else "MDY"
    values["datestyle"] = f"ISO, {date_order(','.join(['iso', *others]), implied) or implied}"
    reason = f"dates are printed in the format ISO, not as {style}; use to_char for another"
    return [] if others == items else [Omission("setting", "datestyle", reason)]


def zone_doubts(link: Link, name: str) -> list[Omission]:
    """Compare the rules of a time zone with the source's."""
    if (checked := zones.checked(name)) is None:
        return [
            Omission("time zone", name, "it is unknown here, so sessions use UTC; upgrade the package tzdata")
        ]
    zone = zones.of_setting(zones.setting_of(checked))
    rows = link.run(f"""
        SELECT FROM set_config('timezone', {literal(name)}, true);
        SELECT extract(timezone FROM to_timestamp(at))::int, to_timestamp(at)::date
        FROM generate_series(0, {_INSTANTS[-1]}::int8, {_INSTANTS.step}) at ORDER BY at""")
    for at, (offset_s, day) in zip(_INSTANTS, rows, strict=True):
        if zone.period(at * 10**6).offset != int(offset_s) * 10**6:
            reason = f"it has other rules here than on the source, first on {day}"
            return [Omission("time zone", name, f"{reason}; install the same version of tzdata on both")]
    return []
