"""Render SQLAlchemy's queries and writes in the store's SQL."""
# mypy: allow-untyped-calls

from __future__ import annotations

from typing import Any

from sqlalchemy import ARRAY, JSON, Boolean, Double, String, bindparam, cast, func
from sqlalchemy.dialects.postgresql import CIDR, INET, JSONB
from sqlalchemy.dialects.sqlite.base import SQLiteCompiler
from sqlalchemy.sql import compiler, elements, operators

from crescando.dbapi.ddl import is_generated_key
from crescando.dbapi.interval_columns import IntervalColumnCompiler
from crescando.dbapi.namesakes import NamesakeCompiler
from crescando.sql.parser import quote_name

OMITTED = object()
"""A key that ``executemany`` omits. For None, SQLAlchemy would add a RETURNING clause, which costs time."""

_ARRAY_OPERATORS = {"@>": "array_contains", "<@": "array_contains", "&&": "array_overlaps", "||": "array_cat"}
_JSON_OPERATORS = {"->>": "json_get_text", "#>>": "json_text_at", "?": "jsonb_exists"}
_DOCUMENT_OPERATORS = {"@>": "jsonb_contains", "<@": "jsonb_contained", "||": "jsonb_concat"}
"""These take two documents in the normal form of ``jsonb``."""


class Preparer(compiler.IdentifierPreparer):
    """Quotes identifiers that are crescando keywords, in addition to SQLAlchemy's reserved words."""

    def _requires_quotes(self, value: str) -> bool:
        return quote_name(value) != value or super()._requires_quotes(value)


class StatementCompiler(IntervalColumnCompiler, NamesakeCompiler):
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

    # The ``insert`` constructs of SQLAlchemy's SQLite and PostgreSQL dialects both arrive here.
    visit_on_conflict_do_nothing = SQLiteCompiler.visit_on_conflict_do_nothing
    visit_on_conflict_do_update = SQLiteCompiler.visit_on_conflict_do_update

    def _on_conflict_target(self, clause: Any, **kw: Any) -> Any:
        if (name := getattr(clause, "constraint_target", None)) is not None:
            return f"ON CONSTRAINT {self.preparer.quote(name)}"
        return SQLiteCompiler._on_conflict_target(self, clause, **kw)  # type: ignore[arg-type]

    def update_from_clause(
        self, update_stmt: Any, from_table: Any, extra_froms: Any, *_: Any, **kw: Any
    ) -> str:
        return "FROM " + ", ".join(self.process(each, **kw | {"asfrom": True}) for each in extra_froms)

    def delete_extra_from_clause(
        self, delete_stmt: Any, from_table: Any, extra_froms: Any, *_: Any, **kw: Any
    ) -> str:
        return "USING " + ", ".join(self.process(each, **kw | {"asfrom": True}) for each in extra_froms)

    def limit_clause(self, select: Any, **kw: Any) -> str:
        clauses = ("LIMIT", select._limit_clause), ("OFFSET", select._offset_clause)
        return "".join(f" {word} {self.process(count, **kw)}" for word, count in clauses if count is not None)

    def fetch_clause(self, select: Any, *args: Any, **kw: Any) -> Any:
        if any(select._fetch_clause_options.values()):
            return super().fetch_clause(select, *args, **kw)
        # Unlike FETCH, LIMIT takes any expression.
        return f" LIMIT {self.process(select._fetch_clause, **kw)}{self.limit_clause(select, **kw)}"

    def for_update_clause(self, select: Any, **kw: Any) -> str:
        # No row is ever locked, so the clause's options mean nothing.
        return " FOR UPDATE"

    def visit_truediv_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        # SQLAlchemy's cast to NUMERIC would overflow for large divisors.
        return f"{self.process(binary.left, **kw)} / {self.process(cast(binary.right, Double), **kw)}"

    def visit_aggregate_strings_func(self, fn: Any, **kw: Any) -> str:
        return f"string_agg{self.function_argspec(fn, **kw)}"

    def visit_date_trunc_func(self, fn: Any, **kw: Any) -> str:
        # The unit determines the operator, so the store does not accept it as a parameter.
        arguments = [
            self.process(each, **(kw if index else kw | {"literal_execute": True}))
            for index, each in enumerate(fn.clauses)
        ]
        return f"{fn.name}({', '.join(arguments)})"

    visit_date_part_func = visit_date_trunc_func

    def visit_localtimestamp_func(self, fn: Any, **kw: Any) -> str:
        return "CAST(now() AS TIMESTAMP_NTZ)"

    def visit_localtime_func(self, fn: Any, **kw: Any) -> str:
        return "substr(CAST(CAST(now() AS TIMESTAMP_NTZ) AS TEXT), 12)"

    visit_current_time_func = visit_localtime_func

    def visit_sysdate_func(self, fn: Any, **kw: Any) -> str:
        return "now()"

    def visit_getitem_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        if isinstance(index := binary.right, elements.Slice):
            return self.process(func.array_slice(binary.left, index.start, index.stop), **kw)
        return self.process(func.array_get(binary.left, index), **kw)

    def visit_array(self, array: Any, **kw: Any) -> str:
        items = [cast(each, array.type.item_type) for each in array.clauses]
        return self.process(func.array_of(*items) if items else cast([], array.type), **kw)

    def render_literal_value(self, value: Any, type_: Any) -> Any:
        if value is not None and isinstance(type_, INET | CIDR):
            value, type_ = str(value), String()
        return super().render_literal_value(value, type_)

    def visit_binary(self, binary: Any, *args: Any, **kw: Any) -> Any:
        left, right = binary.left, binary.right
        symbol = (
            getattr(binary.operator, "opstring", None) or compiler.OPERATORS.get(binary.operator, "").strip()
        )
        if (
            getattr(right, "operator", None) is operators.any_op
            and isinstance(right.element.type, ARRAY)
            and symbol == "="
        ):
            return self.process(func.array_has(right.element, cast(left, right.element.type.item_type)), **kw)
        if symbol in _ARRAY_OPERATORS and isinstance(left.type, ARRAY):
            operands = left, cast(right, left.type)
            call = getattr(func, _ARRAY_OPERATORS[symbol])
            return self.process(call(*(operands[::-1] if symbol == "<@" else operands)), **kw)
        if symbol in _JSON_OPERATORS and isinstance(left.type, JSON):
            return self.process(getattr(func, _JSON_OPERATORS[symbol])(left, right), **kw)
        if symbol in _DOCUMENT_OPERATORS and isinstance(left.type, JSONB):
            call = getattr(func, _DOCUMENT_OPERATORS[symbol])
            return self.process(call(func.jsonb_input(left), func.jsonb_input(right)), **kw)
        return super().visit_binary(binary, *args, **kw)

    def visit_json_getitem_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        return self._json_item(binary, func.json_get, func.json_get_text, kw)

    def visit_json_path_getitem_op_binary(self, binary: Any, operator: Any, **kw: Any) -> str:
        return self._json_item(binary, func.json_at, func.json_text_at, kw)

    def _json_item(self, binary: Any, as_document: Any, as_string: Any, kw: dict[str, Any]) -> str:
        if binary.type._type_affinity is JSON:
            return self.process(as_document(binary.left, binary.right), **kw)
        item = as_string(binary.left, binary.right)
        if isinstance(binary.type, Boolean):  # The store does not cast strings to it.
            return f"({self.process(item, **kw)} = 'true')"
        return self.process(cast(item, binary.type), **kw)
