"""Render SQLAlchemy's queries and writes. This has only the differences from its PostgreSQL compiler."""
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import Any

from sqlalchemy import ARRAY, JSON, Cast, String, bindparam, cast
from sqlalchemy.dialects.postgresql import CIDR, INET, JSONB
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.sql import operators

from crescando.dbapi.ddl import is_generated_key
from crescando.dbapi.legacy_columns import LegacyColumnCompiler

OMITTED = object()
"""A key that ``executemany`` omits. For None, SQLAlchemy would add a RETURNING clause, which costs time."""

_JSON_SUBSCRIPTS = (operators.json_getitem_op, operators.json_path_getitem_op)


class StatementCompiler(LegacyColumnCompiler):
    """Compiles queries and writes."""

    key_column: Any = None
    """The autoincrement column of an INSERT."""
    key_parameters: tuple[str, ...] = ()
    """Its parameter in each row of VALUES. At execution, None and `OMITTED` stand for a generated key."""

    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> Any:
        # With joined inheritance, the ORM compiles one statement for each of several tables.
        table = insert_stmt._annotations.get("_emit_insert_table", insert_stmt.table)
        column = table._autoincrement_column
        # A statement that is only printed, as in Alembic's offline mode, leaves its keys to the store.
        is_executed = self.column_keys is not None
        if (
            column is None
            or not is_executed
            or insert_stmt.select is not None
            or not is_generated_key(column)
        ):
            return super().visit_insert(insert_stmt, *args, **kw)

        def with_key(row: Any, name: str) -> Any:
            row = dict(zip(table.c, row, strict=False) if isinstance(row, list | tuple) else row)
            key = next((each for each in row if getattr(each, "key", each) == column.key), column)
            if row.get(key) is None:
                row[key] = bindparam(name, OMITTED if self.for_executemany else None, column.type)
            return row

        statement, names = insert_stmt._generate(), [column.key]
        if rows := [row for group in statement._multi_values for row in group]:
            names = [f"{column.key}_m{index}" for index in range(len(rows))]
            statement._multi_values = (list(map(with_key, rows, names)),)
        else:
            statement._values = with_key(statement._values or {}, column.key)
        text = super().visit_insert(statement, *args, **kw)
        self.key_column, self.key_parameters = column, tuple(name for name in names if name in self.binds)
        return text

    def _on_conflict_target(self, clause: Any, **kw: Any) -> Any:
        # The ``insert`` constructs of SQLAlchemy's SQLite and PostgreSQL dialects both arrive here.
        if (name := getattr(clause, "constraint_target", None)) is not None:
            return f"ON CONSTRAINT {self.preparer.quote(name)}"
        return SQLiteCompiler._on_conflict_target(self, clause, **kw)  # type: ignore[arg-type]

    def visit_date_trunc_func(self, fn: Any, **kw: Any) -> str:
        # With the unit as a parameter, a copy of the call in GROUP BY would be another expression.
        arguments = [
            self.process(each, **(kw if index else kw | {"literal_execute": True}))
            for index, each in enumerate(fn.clauses)
        ]
        return f"{fn.name}({', '.join(arguments)})"

    visit_date_part_func = visit_date_trunc_func

    def visit_current_time_func(self, fn: Any, **kw: Any) -> str:
        return "LOCALTIME"  # The store has no time with a zone.

    def visit_sysdate_func(self, fn: Any, **kw: Any) -> str:
        return "now()"

    def render_literal_value(self, value: Any, type_: Any) -> Any:
        if value is not None and isinstance(type_, ARRAY):
            # SQLAlchemy's own literal has neither a type nor NULL elements.
            items = ", ".join(self.render_literal_value(each, type_.item_type) for each in value)
            return f"CAST(ARRAY[{items}] AS {self.dialect.type_compiler_instance.process(type_)})"
        if value is not None and isinstance(type_, INET | CIDR):
            value, type_ = str(value), String()
        return super().render_literal_value(value, type_)

    def visit_binary(self, binary: Any, *args: Any, **kw: Any) -> Any:
        symbol = getattr(binary.operator, "opstring", None)
        if binary.operator in _JSON_SUBSCRIPTS or symbol in ("->>", "#>>"):
            # A JSON model also works on a text column, which releases up to 0.8.0 created for it.
            kind = binary.left.type._unwrapped_dialect_impl(self.dialect)
            if isinstance(kind, JSON) and not isinstance(kind, JSONB) and not isinstance(binary.left, Cast):
                binary = binary._clone()
                binary.left = cast(binary.left, JSON)
        return super().visit_binary(binary, *args, **kw)
