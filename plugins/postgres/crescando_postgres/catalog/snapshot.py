"""The objects of one database by name and OID, for one version of a store's catalog."""

import threading
from collections import deque
from collections.abc import Mapping
from functools import cached_property

from crescando.catalog.names import BUILT_IN_DATABASES, DATABASE_ENTRY, SCHEMA, Namespace
from crescando.catalog.namespaces import databases_of, namespaces_of
from crescando.catalog.sources import is_generated_view
from crescando.schema import TableSchema
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.entries import Entry, Part
from crescando_postgres.catalog.relations import RELATIONS, Relation, Row
from crescando_postgres.follow.schema.description import as_described
from crescando_postgres.types import table_oid

_SNAPSHOTS_MAX = 8

_TEMPORARY_OIDS = 1 << 28
"""The OIDs of temporary schemas lie between this and twice this."""

_DATABASE_OIDS = dict(zip(BUILT_IN_DATABASES, (16383, 5), strict=True))


class Directory:
    """The schemas and names of the relations, or of the types. Of two with one name, the first is found."""

    def __init__(self, names: dict[int, tuple[str, str]]) -> None:
        self.names = names
        self.oids = {name: oid for oid, name in reversed(names.items())}


class Snapshot:
    """Builds rows when they are first read, and reuses the unchanged entries of an earlier snapshot.

    Attributes
    ----------
    namespaces : dict
        The OIDs of the schemas by name.
    entries, by_oid : dict
        The tables, views, sequences and types, by their name in the store's catalog and by OID.
    parts : dict
        The parts of all entries by OID.
    """

    def __init__(
        self, schemas: Mapping[str, TableSchema], database: str, earlier: Mapping[str, Entry]
    ) -> None:
        self.schemas, self.database = schemas, database
        self.namespaces = builtin.NAMESPACES | {
            each.schema: namespace_oid(each, schemas) for each in namespaces_of(schemas, database)
        }
        self.entries: dict[str, Entry] = {}
        self.parts: dict[int, Part] = {}
        self._rows: dict[str, list[Row]] = {}
        for table in sorted(schemas.values(), key=lambda each: each.stable_id):
            is_shown = (table.is_listed or table.kind in ("type", "sequence")) and not is_generated_view(
                table
            )
            if table.namespace.database == database and is_shown:
                self._add(as_described(table, schemas) if table.options else table, earlier.get(table.name))
        self.by_oid = {each.oid: each for each in self.entries.values()}

    def _add(self, table: TableSchema, entry: Entry | None) -> None:
        namespace = self.namespaces[table.namespace.schema]
        if (
            entry is None
            or (entry.stored, entry.namespace_oid) != (table, namespace)
            or not self.parts.keys().isdisjoint(entry.parts)
        ):
            entry = Entry(table, namespace, self.parts)
        self.entries[table.name] = entry
        self.parts.update(entry.parts)

    def rows(self, relation: Relation) -> list[Row]:
        """Return the rows that are the same for all sessions."""
        if (rows := self._rows.get(relation.name)) is None:
            rows = relation.rows("snapshot", self)
            for entry in (
                self.entries.values() if {"entry", "typed entry"} & relation.generators.keys() else ()
            ):
                rows += entry.rows(relation, self)
            self._rows[relation.name] = rows
        return rows

    @cached_property
    def databases(self) -> dict[str, int]:
        """The OIDs of all databases by name."""
        return {
            name: _DATABASE_OIDS.get(name) or table_oid(self.schemas[DATABASE_ENTRY + name])
            for name in databases_of(self.schemas)
        }

    @cached_property
    def relations(self) -> Directory:
        """Indexes come last, because one can have the name of a table here."""
        return Directory(
            {x.oid: (x.namespace, x.name) for x in RELATIONS.values()}
            | {x.oid: (x.schema, x.name) for x in self.entries.values() if x.kind != "type"}
            | {
                oid: (x.table.namespace.schema, x.value.local_name)
                for oid, x in self.parts.items()
                if x.kind == "sequence"
            }
            | {
                oid: (x.table.namespace.schema, x.value.name)
                for oid, x in self.parts.items()
                if x.kind == "index"
            }
        )

    @cached_property
    def sequences(self) -> dict[str, int]:
        """The OIDs by stored name."""
        return {part.value.name: oid for oid, part in self.parts.items() if part.kind == "sequence"}

    @cached_property
    def types(self) -> Directory:
        own = [each for each in self.entries.values() if each.kind == "type"]
        return Directory(
            {x.oid: ("pg_catalog", x.name) for x in builtin.TYPES.values()}
            | {x.oid: (x.schema, x.name) for x in own}
            | {x.oid + 1: (x.schema, f"_{x.name}") for x in own}
        )

    @cached_property
    def comments(self) -> dict[tuple[int, int], Row]:
        """The rows of ``pg_description`` by OID and column number."""
        return {(x["objoid"], x["objsubid"]): x for x in self.rows(RELATIONS["pg_description"])}


def namespace_oid(namespace: Namespace, schemas: Mapping[str, TableSchema]) -> int:
    """Return the OID of a schema that is not the system's."""
    if namespace.is_temporary:
        return _TEMPORARY_OIDS + int(namespace.schema.rpartition("_")[2]) % _TEMPORARY_OIDS
    return builtin.PUBLIC_OID if namespace.schema == SCHEMA else table_oid(schemas[namespace.entry])


class Snapshots:
    """The latest snapshots of a server. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recent: deque[Snapshot] = deque(maxlen=_SNAPSHOTS_MAX)

    def of(self, schemas: Mapping[str, TableSchema], database: str) -> Snapshot:
        """Return the snapshot of a database. Building one can be too slow for the event loop."""
        with self._lock:
            own = [each for each in self._recent if each.database == database]
            if found := next((x for x in own if x.schemas is schemas or x.schemas == schemas), None):
                self._recent.remove(found)
            self._recent.appendleft(found or Snapshot(schemas, database, own[0].entries if own else {}))
            return self._recent[0]
