"""Read what gives the source's statements their meaning: the settings of its database, and its domains."""

import re
from contextlib import suppress
from typing import NamedTuple

import msgspec

from crescando.catalog.sources import (
    DATABASE_SETTING,
    DEFAULTS_SETTING,
    DOMAINS_SETTING,
    FORMATS_SETTING,
    SessionDefaults,
)
from crescando.sql.postgres import zones
from crescando.sql.postgres.source_settings import ASSUMED, LOCALES
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.formats import read_formats
from crescando_postgres.follow.definitions.publication import read_domains
from crescando_postgres.follow.problems import SourceError, StaleLinkError
from crescando_postgres.follow.progress.gate import ignored_settings, iso_style
from crescando_postgres.follow.schema.mapping import built_in
from crescando_postgres.follow.status import Omission

_OF_DEFAULTS = ("bytea_output", *ASSUMED)
"""The built-in settings that only `SessionDefaults` has."""

_NAMES = ("timezone", "search_path", "datestyle", *LOCALES, *_OF_DEFAULTS)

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

# Later rows take precedence.
_ASSIGNED = """
    SELECT coalesce(rolname, ''), unnest(setconfig)
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    ORDER BY setdatabase"""

# The columns of pg_database vary between versions.
_DATABASE = """
    SELECT json_build_object(
            'datcollate', datcollate, 'datctype', datctype, 'datcollversion', j ->> 'datcollversion',
            'datlocprovider', coalesce(j ->> 'datlocprovider', 'c'), 'daticurules', j ->> 'daticurules',
            'datlocale', locale, 'daticulocale', CASE j ->> 'datlocprovider' WHEN 'i' THEN locale END),
        to_json(ARRAY(SELECT lower(name) FROM pg_settings WHERE name LIKE '%.%')),
        has_table_privilege('pg_file_settings', 'SELECT')
            AND has_function_privilege('pg_show_all_file_settings()', 'EXECUTE'),
        has_function_privilege('pg_read_file(text)', 'EXECUTE')
    FROM pg_database d, to_jsonb(d) j, coalesce(j ->> 'datlocale', j ->> 'daticulocale') locale
    WHERE datname = current_database()"""

_CUSTOM_OPTION = re.compile(r' "(?:-c ?|--)?([\w$]+(?:\.[\w$]+)+)=(.*?)"(?= "|$)')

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
            usual = ASSUMED.get(name) or built or "C"
            values[name] = link.run("SHOW log_timezone")[0][0] if name == "timezone" else usual
            reason = f"{_OVERRIDES[origin]} hides the server's value, so {values[name]} is assumed"
            doubts.append(
                Omission("setting", name, f"{reason}; remove that override, or run ALTER DATABASE ... SET")
            )
    built_ins = {name: values.pop(name) for name in _OF_DEFAULTS} | {"datestyle": values["datestyle"]}
    defaults = _read_defaults(link, built_ins)
    values[DEFAULTS_SETTING] = msgspec.json.encode(defaults, order="deterministic").decode()
    values["datestyle"] = iso_style(values["datestyle"])
    doubts += (_omission(*each) for each in ignored_settings(values, "").items())
    domains: dict[str, dict[str, object]] = {}
    for schema, name, base in read_domains(link):
        if (kind := built_in(base)) is not None and base.n_arrays <= 1:
            domains.setdefault(schema, {})[name] = kind.name, kind.length, kind.scale, bool(base.n_arrays)
    values[DOMAINS_SETTING] = msgspec.json.encode(domains).decode()
    values[FORMATS_SETTING] = read_formats(link, {name: values[name] for name in LOCALES}).encode()
    values[DATABASE_SETTING] = link.run("SELECT current_database()")[0][0]
    return SourceSettings(values, doubts)


def _configured(link: Link, name: str) -> str | None:
    """Return a setting of the configuration files, if the role may read them and they have it."""
    if link.run("SELECT has_table_privilege('pg_file_settings', 'SELECT')") == [["t"]]:
        with suppress(SourceError):
            query = f"SELECT setting FROM pg_file_settings WHERE applied AND lower(name) = {literal(name)}"
            return next((setting for [setting] in link.run(query)), None)
    return None


def _read_defaults(link: Link, built_ins: dict[str, str]) -> SessionDefaults:
    """Add the custom settings, which ``pg_settings`` omits, and the settings of roles."""
    [[locale, declared, can_read_files, can_read_options]] = link.run(_DATABASE)
    # An extension can reserve its settings for superusers, so they do not arrive.
    of_extensions = set(msgspec.json.decode(declared))

    def is_custom(name: str) -> bool:
        return "." in name and name not in of_extensions and not name.startswith("crescando.")

    configured, is_complete = dict[str, str](), False
    with suppress(SourceError):
        if can_read_files == "t":
            query = "SELECT lower(name), setting FROM pg_file_settings WHERE name LIKE '%.%' ORDER BY seqno"
            configured |= {name: value for [name, value] in link.run(query)}
        if can_read_options == "t":
            [[command]] = link.run("SELECT pg_read_file('postmaster.opts')")
            configured |= {name.lower(): value for name, value in _CUSTOM_OPTION.findall(command)}
            is_complete = can_read_files == "t"
    values = dict(built_ins)
    for name in filter(is_custom, configured):
        # A file can have changed since the server has loaded it.
        if link.run(f"SELECT current_setting({literal(name)}, true)") == [[configured[name]]]:
            values[name] = configured[name]
    of_roles: dict[str, dict[str, str]] = {}
    for role, assignment in link.run(_ASSIGNED):
        name, _, value = assignment.partition("=")
        if is_custom(name := name.lower()) or (role and name in _NAMES):
            (of_roles.setdefault(role, {}) if role else values)[name] = value
    unread = tuple(sorted(of_extensions | (configured.keys() - values.keys())))
    return SessionDefaults(values, of_roles, unread, is_complete, msgspec.json.decode(locale))


def _omission(name: str, value: str) -> Omission:
    if name == "datestyle":
        reason = f"dates are printed in the format ISO, not as {value}; use to_char for another"
    else:
        reason = f"it is {ASSUMED[name]} here, not {value}; a statement that depends on it fails"
    return Omission("setting", name, reason)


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
