"""SQLAlchemy's reflection, answered from the catalog."""
# mypy: allow-untyped-calls

from __future__ import annotations

from functools import partial
from typing import Any

from sqlalchemy import exc
from sqlalchemy.engine import default
from sqlalchemy.engine.reflection import cache

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Index, Unique
from crescando.catalog.names import namespace_of
from crescando.catalog.namespaces import namespaces_of
from crescando.dbapi import column_types
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.connection import Connection
from crescando.dbapi.errors import translated
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.reflection import Definitions

COUNTER_TABLE = "crescando_sequences"
"""The dialect's own table, which is not listed; see `sequences`."""

_ORDERS = {"DESC": "desc", "NULLS FIRST": "nulls_first", "NULLS LAST": "nulls_last"}


class ReflectingDialect(default.DefaultDialect):
    """The reflection methods of the dialect. An `Inspector` fetches the catalog once."""

    def _get_default_schema_name(self, connection: Any) -> str:
        return "public"

    @cache
    def _fetched(self, connection: Any, **kw: Any) -> Catalog:
        with translated():
            return Catalog.fetch(driver_of(connection))

    def _catalog(self, connection: Any, kw: Any) -> Catalog:
        catalog: Catalog = self._fetched(connection, info_cache=kw.get("info_cache"))
        return catalog

    def _table(self, connection: Any, name: str, schema: str | None, kw: Any) -> TableSchema:
        with translated():
            found = self._catalog(connection, kw).table(schema, name)
        if found is None:
            raise exc.NoSuchTableError(f"{schema}.{name}" if schema else name)
        return found

    def _listed(self, connection: Any, schema: str | None, kw: Any) -> list[TableSchema]:
        catalog = self._catalog(connection, kw)
        tables = catalog.tables(catalog.namespace(schema))
        return [tables[x] for x in sorted(tables) if x != COUNTER_TABLE]

    def _definitions(self, connection: Any, kw: Any) -> Definitions:
        catalog = self._catalog(connection, kw)
        return Definitions(catalog.entries, partial(self._name_in_sql, catalog))

    def _name_in_sql(self, catalog: Catalog, entry: TableSchema) -> str:
        quote = self.identifier_preparer.quote
        if entry.namespace == catalog.namespace(None):
            return quote(entry.local_name)
        return f"{quote(entry.namespace.schema)}.{quote(entry.local_name)}"

    # Names.
    def get_schema_names(self, connection: Any, **kw: Any) -> list[str]:
        namespaces = namespaces_of(self._catalog(connection, kw).entries)
        return [each.schema for each in namespaces if not each.is_temporary]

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
        if (view := self._table(connection, view_name, schema, kw)).view:
            return self._definitions(connection, kw).view(view, pretty=True).removesuffix(";").strip()
        raise exc.NoSuchTableError(view_name)

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table, definitions = (
            self._table(connection, table_name, schema, kw),
            self._definitions(connection, kw),
        )
        return [_column(table, each, definitions) for each in table.columns]

    def get_pk_constraint(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table = self._table(connection, table_name, schema, kw)
        return {"name": table.key_name or None, "constrained_columns": list(table.declared_key)}

    def get_foreign_keys(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        keys = _constraints(self._table(connection, table_name, schema, kw), ForeignKey)
        return [_foreign_key(each, schema, self._catalog(connection, kw)) for each in keys]

    def get_unique_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        uniques = _constraints(self._table(connection, table_name, schema, kw), Unique)
        return [_unique(each) for each in uniques if not each.is_index]

    def get_check_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table, definitions = (
            self._table(connection, table_name, schema, kw),
            self._definitions(connection, kw),
        )
        # SQLAlchemy passes the items of a check to its constructor as they are.
        return [
            {
                "name": x.name,
                "sqltext": definitions.expression(table, x.expression, pretty=True),
                **_options(x),
            }
            for x in _constraints(table, Check)
        ]

    def get_indexes(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table, definitions = (
            self._table(connection, table_name, schema, kw),
            self._definitions(connection, kw),
        )
        uniques = (each for each in _constraints(table, Unique) if each.is_index)
        found = [
            (_unique(x) if x.is_on_columns else _index(table, x.index, definitions, _options(x)))
            | {"unique": True}
            for x in uniques
        ]
        found += (_index(table, each, definitions, {}) for each in table.indexes)
        return sorted(found, key=lambda each: each["name"])


def driver_of(connection: Any) -> Connection:
    """Return the driver's connection inside SQLAlchemy's."""
    driver: Connection = connection.connection.dbapi_connection
    return driver


def _column(table: TableSchema, column: ColumnDef, definitions: Definitions) -> dict[str, Any]:
    expression = definitions.default(table, column, pretty=True)
    found: dict[str, Any] = {
        "name": column.name,
        "type": column_types.reflected(column),
        "nullable": column.nullable,
        "default": (column.default and expression) or None,
    }
    if column.generated:
        found["computed"] = {"sqltext": expression, "persisted": True}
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


def _index(table: TableSchema, index: Index, definitions: Definitions, options: Any) -> dict[str, Any]:
    names = [each or None for each in index.key_columns]
    found = {"name": index.name, "column_names": names, "unique": False, "dialect_options": options}
    # The rest of an element is its sort order.
    orders = [x.removeprefix(key).upper() for x, key in zip(index.elements, index.keys, strict=True)]
    words = [tuple(name for sql, name in _ORDERS.items() if sql in each) for each in orders]
    if sorting := {name: each for name, each in zip(names, words, strict=True) if name and each}:
        found["column_sorting"] = sorting
    if None in names:
        keys = zip(names, definitions.index_keys(table, index, pretty=True), orders, strict=True)
        found["expressions"] = [name or sql + order for name, sql, order in keys]
    return found


def _foreign_key(key: ForeignKey, schema: str | None, catalog: Catalog) -> dict[str, Any]:
    if (target := namespace_of(key.table, catalog.entries)) != catalog.namespace(schema):
        schema = None if target == catalog.namespace(None) else target.schema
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
