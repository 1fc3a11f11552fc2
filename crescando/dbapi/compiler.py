"""Render SQLAlchemy's queries and writes. This has only the differences from its PostgreSQL compiler."""
# mypy: allow-untyped-calls

from typing import Any

from sqlalchemy import ARRAY, String
from sqlalchemy.dialects import sqlite
from sqlalchemy.dialects.postgresql import CIDR, INET
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler

from crescando.dbapi.legacy_columns import ColumnRecorder


class StatementCompiler(ColumnRecorder):
    """Compiles queries and writes."""

    def _on_conflict_target(self, clause: Any, **kw: Any) -> Any:
        if isinstance(clause, sqlite.dml.OnConflictClause):
            return SQLiteCompiler._on_conflict_target(self, clause, **kw)  # type: ignore[arg-type]
        return super()._on_conflict_target(clause, **kw)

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
