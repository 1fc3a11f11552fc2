"""What the catalog records about the databases that mirrors follow."""

import json
from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.constraints import Unique
from crescando.catalog.names import (
    BUILT_IN_DATABASES,
    DATABASE,
    GAP,
    GENERATED_VIEW,
    MIRROR_ENTRY,
    SOURCE_DESCRIPTION,
    SOURCE_KEY,
    SOURCE_VIEW,
    SUSPENDED,
    has_database,
)
from crescando.errors import StatementError
from crescando.schema import TableSchema, sources_of

SETTING = "source."
"""Begins each of the `options` of a mirror's entry that is a setting of its source."""

DATABASE_SETTING, FORMATS_SETTING, DOMAINS_SETTING = OWN_SETTINGS = "database", "formats", "domains"
"""The settings that are not those of a session: the source's name, its `Formats`, and its domains' types."""

DEFAULTS_SETTING = "crescando.source_defaults"
"""Holds the `SessionDefaults`. A server that does not know it accepts it as a custom setting."""

AS_TEXT = " (as text)"
"""Ends the source type of a column that the user has asked for as text. Only the source's views heed it."""

COMPOSITE, NO_FIELDS, INEXACT = " (composite)", " (without fields)", " (inexact)"
"""Can follow the name of a source type. Equal values of an `INEXACT` one can have different strings."""

READERS_ZONE = "<READER>0<READER>0,J1,J2"
"""In a stored view or default, this time zone stands for that of the session that evaluates it.

The yearly changes keep the binder from taking it for UTC, whose conversions it omits.
"""

COPYING = "first copy", "incomplete"
"""Among the `options` of a mirror's entry until all tables of its first copy have arrived."""


def is_copying(catalog: Mapping[str, TableSchema]) -> bool:
    """Return whether some mirror has yet to publish its first copy."""
    return any(COPYING in each.options for each in mirror_entries(catalog, DATABASE))


def settings_of(entry: TableSchema) -> dict[str, str]:
    """Return the settings of one mirror's source."""
    return {name.removeprefix(SETTING): value for name, value in entry.options if name.startswith(SETTING)}


def source_settings(catalog: Mapping[str, TableSchema], database: str) -> dict[str, str]:
    """Return the settings of the source with this name, or else of the first mirror's, if there is one."""
    mirrors = sorted([name for name in catalog if name.startswith(MIRROR_ENTRY)])
    found = [settings_of(catalog[name]) for name in mirrors]
    named = [each for each in found if each.get(DATABASE_SETTING) == database]
    return next(iter(named or found), {})


def mirror_entries(catalog: Mapping[str, TableSchema], database: str) -> list[TableSchema]:
    """Return the entries of the mirrors whose sources give the statements of a database their meaning."""
    if database != DATABASE or MIRROR_ENTRY not in "".join(catalog):
        return []
    end = len(MIRROR_ENTRY)
    return [catalog[name] for name in sorted([name for name in catalog if name[:end] == MIRROR_ENTRY])]


class SessionDefaults(Struct, frozen=True, omit_defaults=True):
    """The settings with which the source's sessions begin, in addition to those of `settings_of`.

    Attributes
    ----------
    values : dict
        Those of its database and its server.
    of_roles : dict
        By the name of a role, those that take precedence for it.
    unread : tuple of str
        The other settings with a prefix that it has, such as those of extensions.
    is_complete : bool
        Whether the follower can read the server's configuration, which can have further custom settings.
    locale : dict
        The columns of ``pg_database`` that describe its collation.
    """

    values: dict[str, str] = {}
    of_roles: dict[str, dict[str, str]] = {}
    unread: tuple[str, ...] = ()
    is_complete: bool = False
    locale: dict[str, str | None] = {}

    @staticmethod
    def of(settings: Mapping[str, str]) -> SessionDefaults:
        """Return those among the settings of a source."""
        return msgspec.json.decode(settings.get(DEFAULTS_SETTING, "{}"), type=SessionDefaults)


def database_named(catalog: Mapping[str, TableSchema], name: str) -> str:
    """Return the database for a name. That of a source means the followed tables, unless it is taken."""
    if name == DATABASE or source_settings(catalog, name).get(DATABASE_SETTING) != name:
        return name
    if name in BUILT_IN_DATABASES:
        is_taken = any(x.namespace.database == name and x.kind != "database" for x in catalog.values())
    else:
        is_taken = has_database(catalog, name)
    return name if is_taken else DATABASE


def unmarked(source_type: str) -> str:
    """Return a source type without the marks that describe its fields."""
    return source_type.replace(COMPOSITE, "").replace(NO_FIELDS, "").replace(INEXACT, "")


def source_key(relation: TableSchema) -> tuple[str, ...]:
    """Return the primary key that a relation has on its source, or else its own.

    A followed table is stored by its replica identity, and a view can stand for a table.
    """
    options = dict(relation.options)
    if relation.constraints and SOURCE_DESCRIPTION in options:
        name = json.loads(options[SOURCE_DESCRIPTION]).get("primary_key")
        for each in relation.constraints:
            if isinstance(each, Unique) and each.name == name and not each.is_deferrable:
                return each.columns
    positions = options.get(SOURCE_KEY, "").split()
    return relation.unique_key or tuple(relation.columns[int(each)].name for each in positions)


def is_partitioned(relation: TableSchema) -> bool:
    """Return whether a relation is a partitioned table on its source."""
    return bool(json.loads(dict(relation.options).get(SOURCE_DESCRIPTION, "{}")).get("is_partitioned"))


def generated_view(catalog: Mapping[str, TableSchema], table: TableSchema) -> TableSchema | None:
    """Return the view that adds a followed table's generated columns, if it has a usable one."""
    view = catalog.get(table.name + GENERATED_VIEW)
    return view if view and is_generated_view(view) and SUSPENDED not in dict(view.options) else None


def is_generated_view(entry: TableSchema) -> bool:
    """Return whether a view stands in for the table whose name begins its own."""
    return entry.name.endswith(GENERATED_VIEW) and SOURCE_VIEW in dict(entry.options)


class Gap(NamedTuple):
    """Why an entry's answers lack rows, as a predicate of its name, and the Unix time since when.

    The time is 0 if they always will. That is no lag, so the entry is refused; see `source_refusals`.
    """

    reason: str
    since: float


def gap_of(entry: TableSchema) -> Gap | None:
    """Return the gap that an entry is marked with."""
    since, _, reason = dict(entry.options).get(GAP, "").partition(" ")
    return Gap(reason, float(since)) if reason else None


def gap_warnings(catalog: Mapping[str, TableSchema], entries: Iterable[TableSchema]) -> tuple[str, ...]:
    """Return a warning for each of some entries, and of those that they read, that is behind its source."""
    read = {each.name: each for each in entries}
    read |= {name: catalog[name] for name in sources_of(catalog, read.values())}
    warnings = []
    for name, entry in read.items():
        if entry.stalled_at:
            warnings.append(f'{entry.kind} "{name}" is behind its source')
        elif (gap := gap_of(entry)) and gap.since:
            warnings.append(f'{entry.kind} "{name}" {gap.reason}')
    return tuple(warnings)


def with_gap(entry: TableSchema, gap: Gap | None) -> TableSchema:
    """Invert `gap_of`."""
    return with_option(entry, GAP, gap and f"{gap.since} {gap.reason}")


def with_option(entry: TableSchema, name: str, value: str | None) -> TableSchema:
    """Set or remove one of the `options`."""
    others = tuple(each for each in entry.options if each[0] != name)
    return replace(entry, options=others if value is None else (*others, (name, value)))


def require_current(relation: TableSchema) -> None:
    """Refuse a view whose definition could not be followed, or a table whose rows have been freed."""
    if reason := dict(relation.options).get(SUSPENDED):
        message = f"{relation.kind} {relation.name!r} is behind its source: {reason}"
        raise StatementError(message, sqlstate="55000")


def require_one_state(tables: Iterable[TableSchema]) -> None:
    """Refuse a statement that would combine a stalled table with a later state of its source."""
    first: dict[str, TableSchema] = {}
    for table in tables:
        if not table.followed:
            continue
        other = first.setdefault(table.followed, table)
        if other.stalled_at != table.stalled_at:
            older, newer = sorted((table, other), key=lambda each: (not each.stalled_at, each.stalled_at))
            raise StatementError(
                f"table {older.name!r} is behind its source, and cannot be combined with {newer.name!r}; "
                "read it alone, or fix the problem that the follower reports",
                sqlstate="55000",
            )
