"""Databases, schemas, and the stored names by which the flat catalog knows their objects.

A stored name is the `Namespace.prefix` followed by the object's local name: ``orders``, ``sales.orders``,
``shop/public.orders``. A prefix counts only while its schema exists, since any table name may contain dots.
"""

from __future__ import annotations

import re
from collections.abc import Container
from functools import lru_cache
from typing import Literal

from msgspec import Struct

from crescando.constraints import quoted
from crescando.user_types import TYPE_ENTRY

DATABASE, SCHEMA = "crescando", "public"

BUILT_IN_DATABASES = (DATABASE, "postgres")
"""These need no entry. Client programs connect to the second in order to create a database."""

DATABASES_MAX, SCHEMAS_MAX = 100, 1_000
"""How many a store can have, besides the built-in ones."""

TEMPORARY_MAX = 200
"""The maximum number of temporary objects of a session."""

TEMPORARY_NUMBERS = range(10**14, 10**15)
"""A session draws the number of its temporary schema at random, so servers need not agree on it."""

SEQUENCE_ENTRY = "crescando$sequence$"
SCHEMA_ENTRY = "crescando$schema$"
DATABASE_ENTRY = "crescando$database$"
TOMBSTONE_ENTRY = "crescando$dropped$"
"""Records that a database has no schema ``public``, which otherwise exists without an entry."""

ROLES_ENTRY = "crescando$roles$"
"""The one entry with the roles of the PostgreSQL server. It belongs to no database."""

MIRROR_ENTRY = "crescando$mirror$"
"""Begins the name of the table that stores the position of a `mirror.Mirror`."""

FOLLOWED = "followed"
"""Among the `options` of a table that only a mirror can change, with the mirror's name."""

Kind = Literal["table", "view", "mirror", "roles", "type", "sequence", "schema", "database", "tombstone"]

ENTRY_KINDS: dict[str, Kind] = {
    ROLES_ENTRY: "roles",
    TYPE_ENTRY: "type",
    SEQUENCE_ENTRY: "sequence",
    SCHEMA_ENTRY: "schema",
    DATABASE_ENTRY: "database",
    TOMBSTONE_ENTRY: "tombstone",
}
"""The markers that begin the names of catalog entries other than tables and views."""

_PLAIN = re.compile(r'[^./"$]+')
_PART = rf'{_PLAIN.pattern}|"(?:[^"]|"")+"'
_PREFIX = re.compile(rf"(?:({_PART})/)?({_PART})\.")
_TEMPORARY = re.compile(r"pg_temp_[0-9]{15}")


class Namespace(Struct, frozen=True, array_like=True, order=True):
    """A schema of a database."""

    database: str = DATABASE
    schema: str = SCHEMA

    @property
    def prefix(self) -> str:
        """What precedes the local names of its objects; empty for the default schema."""
        return _prefix(self.database, self.schema)

    @property
    def entry(self) -> str:
        """The name of its catalog entry, which is optional for ``public``. A temporary schema has none."""
        return SCHEMA_ENTRY + self.prefix

    @property
    def is_temporary(self) -> bool:
        """Whether it holds the temporary objects of a session."""
        return _TEMPORARY.fullmatch(self.schema) is not None

    def has_prefix_in(self, catalog: Container[str]) -> bool:
        """Return whether the names with its prefix belong to it. Those of a dropped ``public`` still do."""
        is_implicit = self.schema == SCHEMA or self.is_temporary
        return (is_implicit or self.entry in catalog) and has_database(catalog, self.database)

    def exists_in(self, catalog: Container[str]) -> bool:
        """Return whether a catalog has this schema."""
        return self.has_prefix_in(catalog) and TOMBSTONE_ENTRY + self.prefix not in catalog


PUBLIC = Namespace()


@lru_cache(maxsize=4 * SCHEMAS_MAX)
def _prefix(database: str, schema: str) -> str:
    first, second = (each if _PLAIN.fullmatch(each) else quoted(each) for each in (database, schema))
    return f"{first}/{second}." if database != DATABASE else "" if schema == SCHEMA else f"{second}."


def has_database(catalog: Container[str], database: str) -> bool:
    """Return whether a catalog has a database."""
    return database in BUILT_IN_DATABASES or DATABASE_ENTRY + database in catalog


def marker_of(name: str) -> str:
    """Return the one of `ENTRY_KINDS` that begins a name, or an empty string."""
    marker = name[: name.find("$", len("crescando$")) + 1]
    return marker if marker in ENTRY_KINDS else ""


def namespace_of(name: str, catalog: Container[str]) -> Namespace:
    """Return the schema to which a stored name, or that of an entry, belongs. The object need not exist."""
    marker = marker_of(name)
    if marker == DATABASE_ENTRY:
        return Namespace(name.removeprefix(marker))
    if "." not in name or not (found := _PREFIX.match(name, len(marker))):
        return PUBLIC
    namespace = Namespace(*(x[1:-1].replace('""', '"') if x[0] == '"' else x for x in found.groups(DATABASE)))
    return namespace if namespace.prefix == found[0] and namespace.has_prefix_in(catalog) else PUBLIC


def local_name_of(name: str, catalog: Container[str]) -> str:
    """Return a stored name without the prefix of its schema."""
    return name.removeprefix(namespace_of(name, catalog).prefix)
