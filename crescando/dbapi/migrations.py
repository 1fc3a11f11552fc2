"""Alembic's operations for the dialect. Importing this module registers them."""
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from typing import Any

from alembic.autogenerate import render
from alembic.ddl import base
from alembic.ddl.impl import ComparisonResult, DefaultImpl
from sqlalchemy import Identity, exc, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.type_api import to_instance

from crescando.dbapi import column_types

_LIMITED_STRING = re.compile(r"N?(?:VAR)?CHAR\b")
_CAST = re.compile(r"::(?:double precision|character varying|\w+)(?: with(?:out)? time zone)?(?:\[\])?")
"""Reflection spells out the implicit casts of an expression."""


class CrescandoImpl(DefaultImpl):
    """Runs migrations, and compares models with tables."""

    __dialect__ = "crescando"
    transactional_ddl = True
    type_synonyms = (
        *DefaultImpl.type_synonyms,
        {"VARCHAR", "NVARCHAR"},
        {"CHAR", "NCHAR"},
        {"TEXT", "CLOB"},
        {"BLOB", "BINARY", "VARBINARY", "BYTEA"},
    )

    def alter_column(self, table_name: str, column_name: str, **kw: Any) -> None:
        # Autogenerate passes these for every key column, and only MySQL uses them.
        kw["autoincrement"] = kw["existing_autoincrement"] = None
        kw["comment"] = False  # The store keeps no comments.
        using = kw.pop("crescando_using", None) or kw.pop("postgresql_using", None)
        default = kw.get("server_default", False)
        if (default is None or isinstance(default, Identity)) and not kw.get("existing_server_default"):
            # Autogenerate does not write the identity that an operation changes or removes.
            kw["existing_server_default"] = self._stored_identity(table_name, column_name, kw.get("schema"))
        if (kind := kw.pop("type_", None)) is not None:
            # The old default need not fit the new type, nor the new default the old type.
            names = table_name, column_name
            if default is not False and not isinstance(default, Identity):
                self._exec(base.ColumnDefault(*names, None, schema=kw.get("schema")))
            self._exec(_ColumnType(*names, kind, using, kw.get("schema")))
        super().alter_column(table_name, column_name, **kw)

    def _stored_identity(self, table: str, column: str, namespace: str | None) -> Identity | None:
        columns = [] if self.as_sql else self.dialect.get_columns(self.connection, table, namespace)  # type: ignore[arg-type]
        return next((Identity() for each in columns if each["name"] == column and "identity" in each), None)

    # Autogenerate.
    def compare_type(self, inspector_column: Any, metadata_column: Any) -> bool:
        # Releases up to 0.8.0 created other columns for these types, on which the models still work.
        stored, declared = inspector_column.type, metadata_column.type._unwrapped_dialect_impl(self.dialect)
        if isinstance(stored, types.ARRAY) and isinstance(declared, types.ARRAY):
            stored, declared = stored.item_type, declared.item_type._unwrapped_dialect_impl(self.dialect)
        if isinstance(stored, types.TEXT) and isinstance(declared, types.Time | types.JSON | types.Uuid):
            return False
        if isinstance(stored, types.TIMESTAMP) and isinstance(declared, postgresql.INTERVAL):
            return False
        return super().compare_type(inspector_column, metadata_column)

    def compare_server_default(
        self,
        inspector_column: Any,
        metadata_column: Any,
        rendered_metadata_default: Any,
        rendered_inspector_default: Any,
    ) -> bool:
        declared = self.dialect.ddl_compiler(self.dialect, None).get_column_default_string(metadata_column)  # type: ignore[arg-type]
        if declared == rendered_inspector_default:
            return False
        # The store normalizes the spelling. The current time has one value throughout a statement.
        kind = self.dialect.type_compiler_instance.process(inspector_column.type)
        kind = "JSONB" if kind == "JSON" else kind  # Only jsonb has equality.
        first, second = (f"CAST({x or 'NULL'} AS {kind})" for x in (declared, rendered_inspector_default))
        assert self.connection is not None
        try:
            return bool(self.connection.exec_driver_sql(f"SELECT {first} IS DISTINCT FROM {second}").scalar())
        except exc.DataError, exc.ProgrammingError, exc.NotSupportedError:
            return True

    def _compare_identity_default(self, metadata_identity: Any, inspector_identity: Any) -> Any:
        # An autoincrement key is stored with the default identity, which its model need not declare.
        if metadata_identity is None and _options(inspector_identity) == _options(Identity()):
            return set(), set(), False
        if metadata_identity is None or inspector_identity is None:
            return {"identity"}, set(), True
        is_different = _options(metadata_identity) != _options(inspector_identity)
        return {"options"} if is_different else set(), set(), is_different

    def compare_indexes(self, metadata_index: Any, reflected_index: Any) -> ComparisonResult:
        # Alembic's own comparison cannot handle expressions.
        declared, stored = map(self._signature, (metadata_index, reflected_index))
        return (
            ComparisonResult.Equal()
            if declared == stored
            else ComparisonResult.Different(f"{stored} to {declared}")
        )

    def _signature(self, index: Any) -> tuple[bool, list[str]]:
        keys = (_CAST.sub("", self.render_ddl_sql_expr(each).lower()) for each in index.expressions)
        # A unique index is a constraint, which records no sort order.
        ignored = r' (asc|desc|nulls first|nulls last)\b|[\s"()]' if index.unique else r' asc\b|[\s"()]'
        return bool(index.unique), [re.sub(ignored, "", each) for each in keys]

    def render_type(self, type_obj: Any, autogen_context: Any) -> Any:
        if isinstance(type_obj, postgresql.ARRAY):  # Alembic would omit the module of the element type.
            autogen_context.imports.add("from sqlalchemy.dialects import postgresql")
            return f"postgresql.ARRAY({render._repr_type(type_obj.item_type, autogen_context)})"
        if type(type_obj) not in (column_types.NativeTime, *column_types.OWN_TYPES.values()):
            return False
        autogen_context.imports.add(f"from {column_types.__name__} import {type(type_obj).__name__}")
        return repr(type_obj)


class _ColumnType(base.AlterColumn):
    def __init__(self, table: str, column: str, kind: Any, using: str | None, schema: str | None) -> None:
        super().__init__(table, column, schema=schema)
        self.kind, self.using = to_instance(kind), using


def _alter_column(element: Any, compiler: Any) -> str:
    table = base.alter_table(compiler, element.table_name, element.schema)
    return f"{table} {base.alter_column(compiler, element.column_name)}"


@compiles(_ColumnType, "crescando")
def _visit_type(element: _ColumnType, compiler: Any, **kw: Any) -> str:
    kind, using = base.format_type(compiler, element.kind), element.using
    # Without USING, few types convert. A string needs none, and its cast would truncate long values.
    if not using and not _LIMITED_STRING.match(kind):
        using = f"CAST({base.format_column_name(compiler, element.column_name)} AS {kind})"
    return f"{_alter_column(element, compiler)} TYPE {kind}" + (f" USING {using}" if using else "")


@compiles(base.RenameTable, "crescando")
def _visit_rename(element: Any, compiler: Any, **kw: Any) -> str:
    table = base.alter_table(compiler, element.table_name, element.schema)
    return f"{table} RENAME TO {base.format_table_name(compiler, element.new_table_name, None)}"


@compiles(base.IdentityColumnDefault, "crescando")
def _visit_identity(element: Any, compiler: Any, **kw: Any) -> str:
    prefix = _alter_column(element, compiler)
    if element.default is None:
        return f"{prefix} DROP IDENTITY"
    if not element.existing_server_default:
        return f"{prefix} ADD {compiler.process(element.default)}"
    is_always, start, step = _options(element.default)
    kind = "ALWAYS" if is_always else "BY DEFAULT"
    column = base.alter_column(compiler, element.column_name)
    return f"{prefix} SET GENERATED {kind}, {column} SET START WITH {start}, {column} SET INCREMENT BY {step}"


def _options(identity: Any) -> tuple[bool, int, int]:
    """Return the options of an identity that the store records."""
    step = identity.increment or 1
    return bool(identity.always), (1 if step > 0 else -1) if identity.start is None else identity.start, step
