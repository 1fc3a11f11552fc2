"""Gives aliases to tables of different schemas that have one name, which the store's dialect requires."""
# mypy: allow-untyped-calls

from __future__ import annotations

from collections import defaultdict
from typing import Any

from sqlalchemy import TableClause
from sqlalchemy.sql import compiler


class NamesakeCompiler(compiler.SQLCompiler):
    """Compiles a statement again if it has such tables. The ORM adds tables during compilation."""

    def __init__(self, *args: Any, **kw: Any) -> None:
        self._schemas_by_table: dict[str, set[str | None]] = defaultdict(set)
        self._written: set[Any] = set()
        self._namesakes: set[str] = set()
        before = dict(vars(self))
        super().__init__(*args, **kw)
        if namesakes := {name for name, schemas in self._schemas_by_table.items() if len(schemas) > 1}:
            vars(self).clear()
            vars(self).update(before, _namesakes=namesakes)
            super().__init__(*args, **kw)

    def _alias_of(self, table: Any) -> str | None:
        if not isinstance(table, TableClause) or table.name not in self._namesakes or table in self._written:
            return None
        return self.preparer.quote(f"{table.schema or ''}.{table.name}")

    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> Any:
        self._written.add(table := insert_stmt.table)
        self._schemas_by_table[table.name].add(table.schema)
        return super().visit_insert(insert_stmt, *args, **kw)

    def visit_table(self, table: Any, *args: Any, **kw: Any) -> Any:
        # SQLAlchemy's own aliases cover only a table without a schema, within one FROM clause.
        kw["ambiguous_table_name_map"] = None
        sql = super().visit_table(table, *args, **kw)
        if not kw.get("asfrom") or getattr(kw.get("enclosing_alias"), "element", None) is table:
            return sql
        self._schemas_by_table[table.name].add(table.schema)
        if kw.get("iscrud"):
            self._written.add(table)
        return f"{sql} AS {alias}" if (alias := self._alias_of(table)) else sql

    def visit_column(self, column: Any, *args: Any, **kw: Any) -> str:
        kw["ambiguous_table_name_map"] = None
        if kw.get("include_table", True) and (alias := self._alias_of(column.table)):
            kw["include_table"] = False
            return f"{alias}.{super().visit_column(column, *args, **kw)}"
        return super().visit_column(column, *args, **kw)
