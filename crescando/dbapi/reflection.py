"""SQLAlchemy's reflection, answered from the catalog."""
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from sqlalchemy import exc
from sqlalchemy.engine import default
from sqlalchemy.engine.reflection import cache

from crescando.catalog.constraints import _QUOTED, Check, Constraint, ForeignKey, Index, Unique, quoted
from crescando.catalog.names import PUBLIC, SCHEMA, SCHEMA_ALIAS, Namespace, namespace_of
from crescando.catalog.namespaces import namespaces_of
from crescando.dbapi import column_types
from crescando.dbapi.connection import Connection
from crescando.dbapi.errors import translated
from crescando.expressions.expression import ColumnName, Identifier, resolve
from crescando.schema import ColumnDef, TableSchema

COUNTER_TABLE = "crescando_sequences"
"""The dialect's own table, which is not listed; see `sequences`."""

_INDEX_KEY = re.compile(r'"((?:[^"]|"")*)"( ASC| DESC)?( NULLS FIRST| NULLS LAST)?', re.IGNORECASE)


class ReflectingDialect(default.DefaultDialect):
    """The reflection methods of the dialect. An `Inspector` fetches the catalog once."""

    def _get_default_schema_name(self, connection: Any) -> str:
        return "public"

    @cache
    def _entries(self, connection: Any, **kw: Any) -> Mapping[str, TableSchema]:
        with translated():
            return current_catalog(driver_of(connection))

    @cache
    def _catalog(self, connection: Any, schema: str | None, **kw: Any) -> Mapping[str, TableSchema]:
        """Return the tables and views of a schema by their local names."""
        entries = self._entries(connection, **kw)
        namespace = _namespace(schema, entries)
        return {x.local_name: x for x in entries.values() if x.namespace == namespace and x.is_listed}

    def _table(self, connection: Any, name: str, schema: str | None, kw: Any) -> TableSchema:
        entries = self._entries(connection, info_cache=kw.get("info_cache"))
        with translated():
            found = find_table(entries, schema, name)
        if found is None:
            raise exc.NoSuchTableError(f"{schema}.{name}" if schema else name)
        return found

    def _listed(self, connection: Any, schema: str | None, kw: Any) -> list[TableSchema]:
        catalog = self._catalog(connection, schema, info_cache=kw.get("info_cache"))
        return [catalog[x] for x in sorted(catalog) if x != COUNTER_TABLE]

    # Names.
    def get_schema_names(self, connection: Any, **kw: Any) -> list[str]:
        entries = self._entries(connection, info_cache=kw.get("info_cache"))
        return [each.schema for each in namespaces_of(entries) if not each.is_temporary]

    def get_table_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return [each.local_name for each in self._listed(connection, schema, kw) if not each.view]

    def get_view_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return [each.local_name for each in self._listed(connection, schema, kw) if each.view]

    def get_sequence_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return []

    get_materialized_view_names = get_temp_table_names = get_temp_view_names = get_sequence_names

    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> bool:
        self._ensure_has_table_connection(connection)
        try:
            self._table(connection, table_name, schema, kw)
        except exc.NoSuchTableError:
            return False
        return True

    # Definitions.
    def get_view_definition(
        self, connection: Any, view_name: str, schema: str | None = None, **kw: Any
    ) -> str:
        if query := self._table(connection, view_name, schema, kw).view:
            return query
        raise exc.NoSuchTableError(view_name)

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        return list(map(_column, self._table(connection, table_name, schema, kw).columns))

    def get_pk_constraint(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table = self._table(connection, table_name, schema, kw)
        return {"name": table.key_name or None, "constrained_columns": list(table.declared_key)}

    def get_foreign_keys(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        keys = _constraints(self._table(connection, table_name, schema, kw), ForeignKey)
        entries = self._entries(connection, info_cache=kw.get("info_cache"))
        return [_foreign_key(each, schema, entries) for each in keys]

    def get_unique_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        uniques = _constraints(self._table(connection, table_name, schema, kw), Unique)
        return [_unique(each) for each in uniques if not each.is_index]

    def get_check_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        checks = _constraints(self._table(connection, table_name, schema, kw), Check)
        # SQLAlchemy passes the items of a check to its constructor as they are.
        return [{"name": x.name, "sqltext": self._readable(x.expression), **_options(x)} for x in checks]

    def get_indexes(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table = self._table(connection, table_name, schema, kw)
        uniques = (each for each in _constraints(table, Unique) if each.is_index)
        found = [
            (_unique(x) if x.is_on_columns else self._index(x.index) | {"dialect_options": _options(x)})
            | {"unique": True}
            for x in uniques
        ]
        return sorted((*found, *map(self._index, table.indexes)), key=lambda each: each["name"])

    def _index(self, index: Index) -> dict[str, Any]:
        keys = [_INDEX_KEY.fullmatch(each) for each in index.elements]
        names = [key[1].replace('""', '"') if key else None for key in keys]
        found = {"name": index.name, "column_names": names, "unique": False, "dialect_options": {}}
        orders = {name: _orders(key) for name, key in zip(names, keys, strict=True) if key}
        if sorting := {name: each for name, each in orders.items() if each}:
            found["column_sorting"] = sorting
        if None in names:
            elements = zip(names, index.elements, strict=True)
            found["expressions"] = [name or self._readable(sql) for name, sql in elements]
        return found

    def _readable(self, sql: str) -> str:
        """Remove the quotes that the catalog puts around every column name, where they are not needed."""
        names = {quoted(name): self.identifier_preparer.quote(name) for name in Check(sql).columns}
        return _QUOTED.sub(lambda found: names.get(found[0], found[0]), sql)


def driver_of(connection: Any) -> Connection:
    """Return the driver's connection inside SQLAlchemy's."""
    driver: Connection = connection.connection.dbapi_connection
    return driver


def current_catalog(driver: Connection) -> Mapping[str, TableSchema]:
    """Fetch the tables and views, including those that other clients have just changed."""
    catalog: Mapping[str, TableSchema] = driver.store._fetch_catalog(dict, "reflection").result(
        driver.timeout_s
    )
    return catalog


def find_table(catalog: Mapping[str, TableSchema], schema: str | None, name: str) -> TableSchema | None:
    """Return the table or view that a statement reaches with SQLAlchemy's names for it."""
    namespace = _namespace(schema, catalog)
    if (found := catalog.get(namespace.prefix + name)) is None:
        local = {
            each.local_name: each
            for each in catalog.values()
            if each.namespace == namespace and each.is_listed
        }
        found = local.get(stored_name(name, tuple(local)))
    # Without a schema, the name can be a stored one such as "sales.orders".
    return found if found and found.is_listed and (not schema or found.namespace == namespace) else None


def stored_name(name: str, names: tuple[str, ...]) -> str:
    """Return the one of `names` that SQLAlchemy's name selects, or else the name itself.

    A lower-case name is sent unquoted, so it matches in any case.
    """
    is_exact = name != name.lower() or getattr(name, "quote", False)
    return resolve((ColumnName if is_exact else Identifier)(str(name)), names)


def _column(column: ColumnDef) -> dict[str, Any]:
    found: dict[str, Any] = {
        "name": column.name,
        "type": column_types.reflected(column),
        "nullable": column.nullable,
        "default": column.default or None,
    }
    if column.generated:
        found["computed"] = {"sqltext": column.generated, "persisted": True}
    if identity := column.identity:
        found["autoincrement"] = True
        found["identity"] = {
            "always": identity.is_always,
            "start": identity.start,
            "increment": identity.step,
        }
    return found


def _constraints[T: (Check, ForeignKey, Unique)](table: TableSchema, kind: type[T]) -> list[T]:
    return sorted((each for each in table.constraints if isinstance(each, kind)), key=lambda each: each.name)


def _options(constraint: Constraint) -> dict[str, object]:
    return {} if constraint.is_enforced else {"crescando_enforced": False}


def _unique(unique: Unique) -> dict[str, Any]:
    found: dict[str, Any] = {"name": unique.name, "column_names": list(unique.columns)}
    return found if unique.is_enforced else found | {"dialect_options": _options(unique)}


def _namespace(schema: str | None, catalog: Mapping[str, TableSchema]) -> Namespace:
    if not schema or schema.lower() in (SCHEMA, SCHEMA_ALIAS):
        return PUBLIC
    if (exact := Namespace(schema=str(schema))).exists_in(catalog):
        return exact
    return Namespace(schema=stored_name(schema, tuple(each.schema for each in namespaces_of(catalog))))


def _foreign_key(key: ForeignKey, schema: str | None, entries: Mapping[str, TableSchema]) -> dict[str, Any]:
    if (target := namespace_of(key.table, entries)) != _namespace(schema, entries):
        schema = None if target == PUBLIC else target.schema
    actions = {"ondelete": key.on_delete, "onupdate": key.on_update}
    options = _options(key) | {name: x.upper() for name, x in actions.items() if x != "no action"}
    if key.is_deferred:
        options |= {"deferrable": True, "initially": "DEFERRED"}
    return {
        "name": key.name,
        "constrained_columns": list(key.columns),
        "referred_schema": schema,
        "referred_table": key.table.removeprefix(target.prefix),
        "referred_columns": list(key.references),
        "options": options,
    }


def _orders(key: re.Match[str]) -> tuple[str, ...]:
    orders = (each.strip().lower().replace(" ", "_") for each in key.groups()[1:] if each)
    return tuple(each for each in orders if each != "asc")
