"""The tables that a connection sees, by the names that SQLAlchemy has for them."""

from collections.abc import Mapping
from typing import NamedTuple

from crescando.catalog.names import PUBLIC, SCHEMA, SCHEMA_ALIAS, Namespace
from crescando.catalog.namespaces import namespaces_of
from crescando.client.execution.handles import ControlHandle
from crescando.dbapi.connection import Connection
from crescando.expressions.expression import ColumnName, Identifier, resolve
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.search_path import TEMPORARY, SearchPath


class Catalog(NamedTuple):
    """The definitions, including those that the open transaction has changed, and the search path."""

    entries: Mapping[str, TableSchema]
    path: SearchPath

    @classmethod
    def cached(cls, connection: Connection) -> Catalog:
        """Return the catalog without waiting. It may lack a change that another client has just made."""
        return cls(connection._core.catalog(), connection._executor.clock.path)

    @classmethod
    def fetch(cls, connection: Connection) -> Catalog:
        """Return the current catalog."""
        dispatcher = connection._session._dispatcher
        dispatcher.check_entry()
        refreshed = connection._core.control.dispatcher.backend.catalog.refresh()
        entries = connection._wait(ControlHandle(dispatcher, refreshed, dict, "reflection"))
        return cls(entries, connection._executor.clock.path)

    def namespace(self, schema: str | None) -> Namespace:
        """Return a schema, or for None the one in which a new table would be created."""
        if not schema:
            return next((each for each in self.path.listed() if each.exists_in(self.entries)), PUBLIC)
        if schema == TEMPORARY:
            return Namespace(schema=self.path.temporary or TEMPORARY)
        if schema.lower() in (SCHEMA, SCHEMA_ALIAS):
            return PUBLIC
        if (exact := Namespace(schema=str(schema))).exists_in(self.entries):
            return exact
        names = tuple(each.schema for each in namespaces_of(self.entries))
        return Namespace(schema=_stored_name(schema, names))

    def searched(self, schema: str | None) -> list[Namespace]:
        """Return the schemas in which a name is looked up."""
        return [self.namespace(schema)] if schema else list(self.path.listed(implicit=True))

    def tables(self, namespace: Namespace) -> dict[str, TableSchema]:
        """Return the tables and views of a schema by their local names."""
        return {x.local_name: x for x in self.entries.values() if x.namespace == namespace and x.is_listed}

    def table(self, schema: str | None, name: str) -> TableSchema | None:
        """Return the table or view that a statement reaches."""
        searched = self.searched(schema)
        for namespace in searched:
            found = self.entries.get(namespace.prefix + name)
            if found and found.is_listed and found.namespace == namespace:
                return found
        for tables in map(self.tables, searched):
            if found := tables.get(_stored_name(name, tuple(tables))):
                return found
        return None

    def column(self, schema: str | None, table: str, name: str) -> ColumnDef | None:
        """Return a column of the `table` that a statement reaches."""
        found = self.table(schema, table)
        if found is None or (stored := _stored_name(name, found.column_names)) not in found.column_names:
            return None
        return found.column(stored)


def _stored_name(name: str, names: tuple[str, ...]) -> str:
    """Return the one of `names` that SQLAlchemy's name selects, or else the name itself.

    A lower-case name is sent unquoted, so it matches in any case.
    """
    is_exact = name != name.lower() or getattr(name, "quote", False)
    return resolve((ColumnName if is_exact else Identifier)(str(name)), names)
