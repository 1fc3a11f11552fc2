"""Resolves the names of a session to stored names; see `crescando.catalog.names`."""

from collections.abc import Mapping

from crescando.catalog.constraints import Unique
from crescando.catalog.names import (
    DATABASE_ENTRY,
    SCHEMA,
    SEQUENCE_ENTRY,
    TEMPORARY_MAX,
    TOMBSTONE_ENTRY,
    Namespace,
    marker_of,
    namespace_of,
)
from crescando.catalog.namespaces import new_entry
from crescando.catalog.sequences import sequences_of
from crescando.catalog.source_objects import NameKind, objects_of
from crescando.catalog.sources import database_named, mirror_entries
from crescando.catalog.user_types import TYPE_ENTRY
from crescando.errors import PostgresError, UnknownName
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres.any_case import WORDS, respelled
from crescando.sql.search_path import TEMPORARY, Name, SearchPath


class NoTemporarySchemaError(PostgresError):
    """The session must set `SearchPath.temporary`, and translate the statement again."""


def missing_relation(name: Name) -> PostgresError:
    """Return the error for a name that `Resolver.relation` does not find."""
    return missing_table(str(name), name.position)


def missing_table(name: str, position: int) -> PostgresError:
    """Return the error for a table or view that does not exist."""
    message = f'relation "{name}" does not exist'
    return PostgresError("42P01", message, position=position, unknown=UnknownName(name))


def missing_column(name: str, table: TableSchema, shown: str) -> PostgresError:
    """Return the error for a column that a table lacks. `shown` is the table's name in the message."""
    unknown = UnknownName(table.name, name, table.column_names)
    return PostgresError("42703", f'column "{name}" of relation "{shown}" does not exist', unknown=unknown)


class Resolver:
    """Looks names up in a catalog. `used` records hits and misses, so that shadowing invalidates a plan."""

    def __init__(
        self,
        schemas: Mapping[str, TableSchema],
        used: dict[str, TableSchema | None] | None = None,
        path: SearchPath | None = None,
    ) -> None:
        self.schemas, self.used = schemas, {} if used is None else used
        self.path = path or CLOCK.get().path

    def searched(self, name: Name) -> list[Namespace]:
        """Return the schemas in which to look for a name, in order and without the system's."""
        path, found = self.path, []
        self.check_database(name)
        for each in [path.namespace(name.schema)] if name.schema else path.listed(implicit=True):
            if each.schema in (*SYSTEM_SCHEMAS, TEMPORARY):
                continue
            # The table API can create tables in a dropped public.
            if each.schema == SCHEMA or path.has(each, self.schemas):
                found.append(each)
            elif each.is_temporary and name.schema:
                raise PostgresError("0A000", "cannot access temporary tables of other sessions")
            else:
                self.used[each.entry] = None
        return found

    def require_own_database(self, *, is_used: bool) -> None:
        """Raise if another server has dropped the session's database with FORCE."""
        if (path := self.path).database_id >= 0:
            entry = self.schemas.get(DATABASE_ENTRY + path.database)
            if entry is None or entry.id != path.database_id:
                raise PostgresError("57P01", f'database "{path.database}" was dropped', hint="Connect again.")
            if is_used:
                self.used[entry.name] = entry

    def check_database(self, name: Name) -> None:
        """Raise if a name is qualified with another database."""
        own = self.path.database
        if (
            name.database not in ("", own, self.path.alias)
            and database_named(self.schemas, name.database) != own
        ):
            message = f'cross-database references are not implemented: "{name.database}.{name}"'
            raise PostgresError("0A000", message, position=name.position)

    def entry(self, namespace: Namespace, local: str, *markers: str) -> TableSchema | None:
        """Return an object of one schema that has one of these markers; tables and views have none."""
        for marker in markers:
            key = marker + namespace.prefix + local
            found = self.used[key] = self.schemas.get(key)
            if found and found.namespace == namespace and marker_of(key) == marker:
                return found
        if SEQUENCE_ENTRY in markers:  # The sequence of a column has no entry, so one stands in for it.
            for each in sequences_of(x for x in self.schemas.values() if x.namespace == namespace):
                if each.local_name == local:
                    self.used[each.host.name] = each.host
                    return new_entry(SEQUENCE_ENTRY + each.name, namespace, each.column)
        return None

    def _find(self, name: Name, *markers: str) -> TableSchema | None:
        found = next(filter(None, (self.entry(x, name.local, *markers) for x in self.searched(name))), None)
        if found:
            self.check_lost(name, found.namespace.schema)
        return found

    def check_lost(self, name: Name, schema: str) -> None:
        """Raise if a name reaches a schema only because the session has lost a temporary object."""
        if name.schema or not self.path.temporary:
            return
        own = self.path.namespace(TEMPORARY)
        if schema == own.schema or self.first_listed({own.schema, schema}) != own.schema:
            return
        key = TOMBSTONE_ENTRY + own.prefix + name.local
        self.used[key] = self.schemas.get(key)
        if key in self.schemas:
            raise PostgresError(
                "42P01",
                f'temporary relation "{name}" was lost when the session reconnected to the store',
                hint=f"Create it again, or write {schema}.{name} for the permanent one.",
                position=name.position,
            )

    def relation(self, name: Name) -> TableSchema | None:
        """Return a table, a view or the entry of a sequence."""
        if (found := self._find(name, "", SEQUENCE_ENTRY)) is None and (local := self._respelled(name)):
            name = name._replace(local=local)
            found = self._find(name, "")
        if found and found.options and not self.is_meant("relation", name, found.namespace.schema):
            return None
        return found

    def _respelled(self, name: Name) -> str:
        """Return the first table or view on the path whose name differs only in case, if any."""
        if WORDS.get() is None:
            return ""
        for namespace in self.searched(name):
            own = (
                x.local_name
                for x in self.schemas.values()
                if x.namespace == namespace and not marker_of(x.name)
            )
            if local := respelled(name.local, own, name.position):
                return local
        return ""

    def source_schemas(self, kind: NameKind, local: str) -> set[str]:
        """Return the schemas in which the sources have a name, if they have it in several."""
        mirrors = mirror_entries(self.schemas, self.path.database)
        return {schema for each in mirrors for schema in objects_of(each).schemas_with(kind, local)}

    def first_listed(self, schemas: set[str]) -> str:
        """Return the one of some schemas that the search reaches first, or an empty string."""
        return next((each.schema for each in self.path.listed(implicit=True) if each.schema in schemas), "")

    def is_meant(self, kind: NameKind, name: Name, schema: str) -> bool:
        """Return whether a name means its object in a schema, and not a system one that precedes it.

        Raise if it means an object of the source that has not arrived.
        """
        if name.schema or schema not in (schemas := self.source_schemas(kind, name.local)):
            return True
        if (first := self.first_listed(schemas)) in ("", schema):
            return True
        if first in SYSTEM_SCHEMAS:
            return False
        raise PostgresError(
            "42P01" if kind == "relation" else "42704",
            f'"{name}" means the source\'s {kind} {first}.{name}, which has not arrived',
            hint=f"The view crescando_omissions lists what is missing. Publish it, or write {schema}.{name}.",
            position=name.position,
        )

    def required(self, name: Name) -> TableSchema:
        """Like `relation`, but raise if there is none."""
        if found := self.relation(name):
            return found
        raise missing_relation(name)

    def type(self, name: Name) -> TableSchema | None:
        """Return the entry of an enum or a domain, or else the table whose row type has this name."""
        found = self._find(name, TYPE_ENTRY, "")
        return found if found and self.is_meant("type", name, found.namespace.schema) else None

    def index(self, name: Name) -> TableSchema | None:
        """Return the table that has an index, a primary key or a unique constraint."""
        for namespace in self.searched(name):
            for table in (each for each in self.schemas.values() if each.namespace == namespace):
                keys = (each.name for each in table.constraints if isinstance(each, Unique))
                if name.local in (table.key_name, *keys, *(each.name for each in table.indexes)):
                    self.check_lost(name, namespace.schema)
                    return table
        return None

    def has_skipped_schema(self) -> bool:
        """Return whether another client could shadow a found object, which using it would not reveal.

        ``$user`` does not count, since every statement under the default path skips it.
        """
        listed = [Namespace(self.path.database, each) for each in self.path.items if each != "$user"]
        return any(
            earlier.entry in self.used or earlier.prefix + found.local_name in self.used
            for found in self.used.values()
            if found and found.namespace in listed
            for earlier in listed[: listed.index(found.namespace)]
        )

    def namespace(self, schema: str, position: int = 0) -> Namespace:
        """Return a schema, or raise if there is none."""
        namespace = self.path.namespace(schema)
        for key in (namespace.entry, DATABASE_ENTRY + namespace.database):
            self.used[key] = self.schemas.get(key)
        if not self.path.has(namespace, self.schemas):
            raise PostgresError("3F000", f'schema "{schema}" does not exist', position=position)
        return namespace

    def created(self, name: Name, *, is_temporary: bool = False) -> str:
        """Return the stored name for a new object."""
        self.check_database(name)
        schema = name.schema or (TEMPORARY if is_temporary else self._creation_schema(name))
        if schema == TEMPORARY and not self.path.temporary:
            raise NoTemporarySchemaError("3F000", f'schema "{schema}" does not exist')
        namespace = self.namespace(schema, name.position)
        if is_temporary and not namespace.is_temporary:
            message = "cannot create temporary relation in non-temporary schema"
            raise PostgresError("42P16", message, position=name.position)
        if namespace.is_temporary:
            temporary = [each for name, each in self.schemas.items() if namespace.schema in name]
            own = [each.local_name for each in temporary if each.namespace == namespace]
            if len(own) >= TEMPORARY_MAX and name.local not in own:
                message = f"a session can have at most {TEMPORARY_MAX} temporary objects"
                raise PostgresError("54000", message, hint="Drop some, or use DISCARD TEMP.")
        return self.stored(namespace, name.local)

    def current_schema(self) -> str | None:
        """Return the first schema of the search path that exists."""
        for each in self.path.listed():
            self.used[each.entry] = self.schemas.get(each.entry)
        return next(iter(self.path.current_schemas(self.schemas)), None)

    def _creation_schema(self, name: Name) -> str:
        path = self.path
        for each in path.listed():
            is_usable = each.schema == TEMPORARY or path.has(each, self.schemas)
            if is_usable and each.schema not in SYSTEM_SCHEMAS:
                return each.schema
        raise PostgresError("3F000", "no schema has been selected to create in", position=name.position)

    def stored(self, namespace: Namespace, local: str) -> str:
        """Return the stored name that an object is to get, or raise if it cannot have that name."""
        if namespace.schema in SYSTEM_SCHEMAS:
            raise PostgresError("42501", f'permission denied to create "{namespace.schema}.{local}"')
        name = namespace.prefix + local
        if marker_of(name) or namespace_of(name, self.schemas) != namespace:
            prefix = marker_of(name) or namespace_of(name, self.schemas).prefix
            message = f'the name "{local}" begins with the reserved prefix "{prefix}"'
            raise PostgresError("42939", message, hint="Choose another name.")
        return name
