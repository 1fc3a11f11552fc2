"""Databases, schemas, and the stored names by which the flat catalog knows their objects.

A stored name is the `Namespace.prefix` followed by the object's local name: ``orders``, ``sales.orders``,
``shop/public.orders``. A prefix counts only while its schema exists, since any table name may contain dots.
`resolve_name` maps a name that an application passes as a string to its stored name.
"""

import re
from collections.abc import Collection, Container
from functools import lru_cache
from typing import Literal

from msgspec import Struct

from crescando.catalog.constraints import quoted
from crescando.catalog.user_types import TYPE_ENTRY
from crescando.errors import StatementError

DATABASE, SCHEMA = "crescando", "public"

SCHEMA_ALIAS = "main"
"""The name of the default schema in SQLite and DuckDB."""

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
"""Records that a database has no schema ``public``, which otherwise exists without an entry.

In a client's cached catalog, it also precedes the name of a lost temporary object.
"""

ROLES_ENTRY = "crescando$roles$"
"""The one entry with the roles of the PostgreSQL server. It belongs to no database."""

MIRROR_ENTRY = "crescando$mirror$"
"""Begins the name of the table that stores the position of a follower's mirror."""

FOLLOWED = "followed"
"""Among the `options` of a table that only a mirror can change, with the mirror's name."""

COLLATION = "source collation"
"""Among the `options` of a followed table, with the default collation of its source."""

EXTENDED_KEY = "extended key"
"""Among the `options` of a followed table whose primary key is that of its source, and its partition key."""

STALLED = "stalled"
"""Among the `options` of a followed table that is left behind, with the source position of its rows."""

SUSPENDED = "suspended"
"""Among the `options` of a view or table that would not return its source's answers, with the reason."""

GAP = "source gap"
"""Among the `options` of a view or table whose answers lack rows of its source; see `sources.Gap`."""

FORMER_SOURCES = "former sources"
"""Among the `options` of a local view that has followed a source's rename.

See `crescando_postgres.mirror.successors`.
"""

SOURCE_VIEW, SOURCE_VERSION = "source view", "source version"
"""Among the `options` of a view that a mirror keeps like its source's: the mirror's name, and a digest."""

SOURCE_KEY = "source key"
"""Among the `options` of a view that stands for a source's table, with the positions of its key's columns."""

SOURCE_DESCRIPTION = "source description"
"""Among the `options` of a mirror's table or view, with what only the catalog shows, such as its comments."""

SOURCE_FUNCTIONS = "source functions"
"""Among the `options` of a mirror's entry; see `source_functions`."""

SOURCE_OBJECTS, SOURCE_CAVEATS = "source objects", "source caveats"
"""Among the `options` of a mirror's entry, and of its views; see `source_objects`."""

ROW_SECURITY, SECURED, OWNER_RESTRICTED = "row security", "enabled", "restricts owner"
"""Among the `options` of a table or view that its source's policies affect, with one of two values.

A `SECURED` relation needs a grant of its own. An `OWNER_RESTRICTED` view would show every reader the rows
that the source hides from its owner, so it is refused.
"""

INVOKER = "security_invoker", "true"
"""Among the `options` of a view whose tables are read with the privileges of the current role."""

READ_AS_OWNER = "read as owner"
"""Among the `options` of an `INVOKER` view, with a JSON list of the relations that are exempt from that."""

CALLED_PLUGINS = "called plug-ins"
"""Among the `options` of a view that calls function plug-ins, with a JSON object of their signatures."""

FRAME_TYPES = "frame types"
"""Among the `options` of a view, with the types of its columns in data frames; see `frame_types`."""

RESTORED = "restored"
"""Among the `options` of a table that was followed when its backup was taken, with the mirror's name."""

GENERATED_VIEW = "$generated"
"""Follows a table's name in that of the view that adds the generated columns which its source omits."""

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
_QUOTED = re.compile(r'"(?:[^"]|"")+"')
_QUALIFIER = rf'[^./"]+|{_QUOTED.pattern}'
_QUALIFIED_FORMS = (
    re.compile(rf"(?:({_QUALIFIER})/)?({_QUALIFIER})\.(.+)", re.DOTALL),
    re.compile(rf"({_QUALIFIER})\.({_QUALIFIER})\.(.+)", re.DOTALL),
)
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

LOST = Namespace(schema=f"pg_temp_{0:015}")
"""The schema of the tombstones of lost temporary objects. It belongs to no session, so no DDL reaches it."""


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
    namespace = _namespace_at(name, len(marker)) if "." in name else None
    return namespace if namespace and namespace.has_prefix_in(catalog) else PUBLIC


@lru_cache(maxsize=4096)
def _namespace_at(name: str, start: int) -> Namespace | None:
    """Parse the prefix of a name. Each change of the catalog does so for all entries."""
    if not (found := _PREFIX.match(name, start)):
        return None
    namespace = Namespace(*map(_unquoted, found.groups(DATABASE)))
    return namespace if namespace.prefix == found[0] else None


def local_name_of(name: str, catalog: Container[str]) -> str:
    """Return a stored name without the prefix of its schema."""
    return name.removeprefix(namespace_of(name, catalog).prefix)


def resolve_name(name: str, catalog: Collection[str], *, ignores_case: bool = False) -> str:
    """Return the stored name of the table or view that `name` refers to. It need not exist.

    An existing stored name takes precedence, so a table that is called ``"public.t"`` stays reachable.
    Otherwise a schema, or a database and a schema, may qualify the name as in SQL. If there is no such
    schema, the dots are part of the name.

    With `ignores_case`, an unquoted table name also matches in another case. Raises `StatementError` if
    several do.
    """
    if not isinstance(name, str) or name in catalog:
        return name  # The caller reports an invalid name.
    stored, is_quoted = name, False
    if qualified := _split(name, catalog):
        namespace, written = qualified
        local = _unquoted(written)
        stored, is_quoted = namespace.prefix + local, local != written
        # A new name must resolve to itself, which the remainder of ``public.public.t`` does not.
        is_stable = stored in catalog or _split(stored, catalog) in (None, (namespace, local))
        if not is_stable or namespace_of(stored, catalog) != namespace:
            stored = name
    if not ignores_case or is_quoted or stored in catalog:
        return stored
    for candidate in (name, stored):
        similar = sorted(each for each in catalog if each.lower() == candidate.lower())
        if len(similar) > 1:
            message = f"table name {name!r} can be {similar[0]!r} or {similar[1]!r}; use the exact case"
            raise StatementError(message, sqlstate="42P09")
        if similar:
            return similar[0]
    return stored


def _split(name: str, catalog: Collection[str]) -> tuple[Namespace, str] | None:
    """Return the existing schema that qualifies a name, and the rest of the name."""
    for form in _QUALIFIED_FORMS:
        if found := form.fullmatch(name):
            database, schema, local = found.groups(DATABASE)
            if namespace := _find_schema(_unquoted(database), schema, catalog):
                return namespace, local
    return None


def _find_schema(database: str, written: str, catalog: Collection[str]) -> Namespace | None:
    """Return the schema with exactly this name or, if it is unquoted, the only one that differs in case."""
    exact = Namespace(database, _unquoted(written))
    if exact.has_prefix_in(catalog):
        return exact
    known = (namespace_of(each, catalog) for each in catalog if each.startswith(SCHEMA_ENTRY))
    similar = [x for x in known if x.database == database and x.schema.lower() == written.lower()]
    if len(similar) == 1:
        return similar[0]
    is_default = written.lower() in (SCHEMA, SCHEMA_ALIAS) and has_database(catalog, database)
    return Namespace(database) if is_default else None


def _unquoted(part: str) -> str:
    return part[1:-1].replace('""', '"') if _QUOTED.fullmatch(part) else part
