"""SQLAlchemy's reflection, answered from the catalog."""
# mypy: allow-untyped-calls

from functools import partial
from typing import Any

from sqlalchemy import exc
from sqlalchemy.dialects.postgresql import ENUM
from sqlalchemy.dialects.postgresql.base import PGDialect
from sqlalchemy.engine import default
from sqlalchemy.engine.reflection import cache

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Index, Unique
from crescando.catalog.names import namespace_of
from crescando.catalog.namespaces import namespaces_of
from crescando.catalog.sequences import bounds_of, sequences_of
from crescando.catalog.user_types import EnumType
from crescando.dbapi import column_types
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.connection import Connection
from crescando.dbapi.errors import translated
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.search_path import TEMPORARY

_ORDERS = {"DESC": "desc", "NULLS FIRST": "nulls_first", "NULLS LAST": "nulls_last"}


class ReflectingDialect(PGDialect):
    """PostgreSQL's dialect without its catalog queries. An `Inspector` fetches the store's catalog once."""

    def _get_default_schema_name(self, connection: Any) -> str:
        return Catalog.cached(driver_of(connection)).namespace(None).schema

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
        return [tables[x] for x in sorted(tables)]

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

    def get_temp_table_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return [] if schema else self.get_table_names(connection, TEMPORARY, **kw)

    def get_temp_view_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return [] if schema else self.get_view_names(connection, TEMPORARY, **kw)

    def get_materialized_view_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return []

    _get_foreign_table_names = get_materialized_view_names

    def get_sequence_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        catalog = self._catalog(connection, kw)
        searched = catalog.searched(schema)
        return [x.local_name for x in sequences_of(catalog.entries.values()) if x.host.namespace in searched]

    def has_sequence(self, connection: Any, sequence_name: str, schema: str | None = None, **kw: Any) -> bool:
        return sequence_name in self.get_sequence_names(connection, schema, **kw)

    def has_schema(self, connection: Any, schema: str, **kw: Any) -> bool:  # type: ignore[override]
        return schema in self.get_schema_names(connection, **kw)

    def has_type(self, connection: Any, type_name: str, schema: str | None = None, **kw: Any) -> bool:
        return any(x.local_name == type_name for x in _types(self._catalog(connection, kw), schema))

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

    def _load_enums(self, connection: Any, schema: str | None = None, **kw: Any) -> Any:
        catalog = self._catalog(connection, kw)
        return [
            {
                "name": entry.local_name,
                "schema": entry.namespace.schema,
                "visible": entry.namespace in catalog.searched(None),
                "labels": list(kind.labels),
            }
            for entry in _types(catalog, schema)
            if isinstance(kind := entry.defined_type, EnumType)
        ]

    def get_table_options(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        self._table(connection, table_name, schema, kw)
        return {}

    def get_table_comment(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        return {"text": _comment(self._table(connection, table_name, schema, kw), "", "")}

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table, catalog = self._table(connection, table_name, schema, kw), self._catalog(connection, kw)
        definitions = self._definitions(connection, kw)
        return [_column(table, each, definitions, catalog) for each in table.columns]

    def get_pk_constraint(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table = self._table(connection, table_name, schema, kw)
        return {
            "name": table.key_name or None,
            "constrained_columns": list(table.declared_key),
            "comment": _comment(table, "constraint", table.key_name),
        }

    def get_foreign_keys(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table, catalog = self._table(connection, table_name, schema, kw), self._catalog(connection, kw)
        return [_named(table, x) | _foreign_key(x, schema, catalog) for x in _constraints(table, ForeignKey)]

    def get_unique_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table = self._table(connection, table_name, schema, kw)
        return [
            _named(table, x) | {"column_names": list(x.columns)} | _dialect_options(_unique_options(x))
            for x in _constraints(table, Unique)
            if not x.is_index
        ]

    def get_check_constraints(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        table, definitions = (
            self._table(connection, table_name, schema, kw),
            self._definitions(connection, kw),
        )
        return [
            _named(table, x)
            | {"sqltext": definitions.expression(table, x.expression, pretty=True)}
            | _enforcement(x)  # SQLAlchemy passes the items of a check to its constructor as they are.
            for x in _constraints(table, Check)
        ]

    def get_indexes(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        table, definitions = (
            self._table(connection, table_name, schema, kw),
            self._definitions(connection, kw),
        )
        found = [
            _index(table, x.index, definitions, _unique_options(x)) | {"unique": True}
            for x in _constraints(table, Unique)
            if x.is_index
        ]
        found += (_index(table, each, definitions, {}) for each in table.indexes)
        return sorted(found, key=lambda each: each["name"])


# PostgreSQL's versions of these query its catalog. The generic ones call the methods above for each table.
for _name, _method in vars(default.DefaultDialect).items():
    if _name.startswith(("get_multi_", "has_multi_")):
        setattr(ReflectingDialect, _name, _method)


def driver_of(connection: Any) -> Connection:
    """Return the driver's connection inside SQLAlchemy's."""
    driver: Connection = connection.connection.dbapi_connection
    return driver


def _types(catalog: Catalog, schema: str | None) -> list[TableSchema]:
    """Return the entries of the enums and domains in a schema, or for ``*`` in all."""
    searched = namespaces_of(catalog.entries) if schema == "*" else catalog.searched(schema)
    found = (x for x in catalog.entries.values() if x.defined_type and x.namespace in searched)
    return sorted(found, key=lambda x: (x.namespace.schema, x.name))


def _comment(table: TableSchema, kind: str, name: str) -> str | None:
    return next((text for *part, text in table.comments if part == [kind, name]), None)


def _column(table: TableSchema, column: ColumnDef, definitions: Definitions, catalog: Catalog) -> Any:
    def enum_type(enum: EnumType) -> ENUM:
        for entry in _types(catalog, "*"):
            if entry.defined_type and entry.defined_type.oid == enum.oid:
                is_visible = entry.namespace in catalog.searched(None)
                schema = None if is_visible else entry.namespace.schema
                return ENUM(*enum.labels, name=entry.local_name, schema=schema)
        return ENUM(*enum.labels, name=enum.name)

    expression = definitions.default(table, column, pretty=True)
    is_serial_key = column.is_serial and column.has_sequence and table.declared_key == (column.name,)
    # Alembic would ask pg_catalog about a default with the cast. SQLAlchemy makes the key SERIAL again.
    value = "" if is_serial_key or column.generated else expression.replace("'::regclass)", "')")
    found: dict[str, Any] = {
        "name": column.name,
        "type": column_types.reflected(column, enum_type),
        "nullable": column.nullable,
        "default": value or None,
        "autoincrement": column.identity is not None,
        "comment": _comment(table, "column", column.name),
    }
    if column.generated:
        found["computed"] = {"sqltext": expression, "persisted": True}
    if (identity := column.identity) and not column.is_serial:
        smallest, largest = bounds_of(identity, column.type)
        found["identity"] = {
            "always": identity.is_always,
            "start": identity.start,
            "increment": identity.step,
            "minvalue": smallest,
            "maxvalue": largest,
            "cycle": identity.cycles,
            "cache": identity.cache,
        }
    return found


def _constraints[T: (Check, ForeignKey, Unique)](table: TableSchema, kind: type[T]) -> list[T]:
    return sorted((each for each in table.constraints if isinstance(each, kind)), key=lambda each: each.name)


def _named(table: TableSchema, constraint: Constraint) -> dict[str, Any]:
    return {"name": constraint.name, "comment": _comment(table, "constraint", constraint.name)}


def _enforcement(constraint: Constraint) -> dict[str, Any]:
    return {} if constraint.is_enforced else {"crescando_enforced": False}


def _dialect_options(options: dict[str, Any]) -> dict[str, Any]:
    return {"dialect_options": options} if options else {}


def _unique_options(unique: Unique) -> dict[str, Any]:
    nulls = {} if unique.are_nulls_distinct else {"postgresql_nulls_not_distinct": True}
    included = {"postgresql_include": list(unique.included)} if unique.included else {}
    return _enforcement(unique) | nulls | included


def _index(table: TableSchema, index: Index, definitions: Definitions, options: Any) -> dict[str, Any]:
    names = [each or None for each in index.key_columns]
    declared = {
        "postgresql_where": index.where and definitions.expression(table, index.where),
        "postgresql_using": index.method if index.method != "btree" else "",
        "postgresql_ops": {name: x for name, x in zip(names, index.classes, strict=False) if name and x},
    }
    found: dict[str, Any] = {"name": index.name, "column_names": names, "unique": False}
    options |= {name: value for name, value in declared.items() if value}
    found["dialect_options"] = options | {"postgresql_include": list(index.included)}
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
    options = _enforcement(key) | {name: x.upper() for name, x in actions.items() if x != "no action"}
    if key.is_deferrable or key.is_deferred:
        options["deferrable"] = True
    if key.is_deferred:
        options["initially"] = "DEFERRED"
    if key.is_match_full:
        options["match"] = "FULL"
    return {
        "constrained_columns": list(key.columns),
        "referred_schema": schema,
        "referred_table": key.table.removeprefix(target.prefix),
        "referred_columns": list(key.references),
        "options": options,
    }
