"""SQLAlchemy's generic ``Interval`` on a column that has the store's own interval type.

A model does not show whether its column holds intervals or, as in a table that SQLAlchemy created,
timestamps. A statement is first compiled for timestamps. Each execution then looks its ``Interval`` columns
up, and uses a variant that converts those with the store's type wherever they are read or assigned.
"""
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from sqlalchemy import (
    ARRAY,
    Alias,
    BindParameter,
    ClauseElement,
    ColumnClause,
    Interval,
    TableClause,
    select,
    type_coerce,
)
from sqlalchemy.sql.functions import Function
from sqlalchemy.types import TypeDecorator

from crescando.common.dates import dt
from crescando.datatypes.temporal.units import DAY, MONTH_DAYS
from crescando.dbapi.intervals import IntervalCompiler, _from_micros, _kind


class ModelColumn(NamedTuple):
    """A column of a table, by the names that SQLAlchemy has for it."""

    schema: str | None
    table: str
    name: str


class IntervalColumnCompiler(IntervalCompiler):
    """Records the ``Interval`` columns of a statement, and converts the `native` ones."""

    def __init__(self, *args: Any, native: frozenset[ModelColumn] = frozenset(), **kw: Any) -> None:
        self.interval_columns: set[ModelColumn] = set()
        self._native, self._recompile = native, partial(type(self), *args, **kw)
        self._variants: dict[frozenset[ModelColumn], IntervalColumnCompiler] = {}
        self._assigned_keys: set[str] = set()
        self._has_native_array = False
        super().__init__(*args, **kw)
        if native:
            self._convert_parameters()

    def variant(self, native: frozenset[ModelColumn]) -> IntervalColumnCompiler:
        """Return the statement for tables in which these columns have the store's type."""
        if native and native not in self._variants:
            self._variants[native] = self._recompile(native=native)
        return self._variants.get(native, self)

    def _needs_conversion(self, column: Any) -> bool:
        """Record a column, and return whether it is native. An array only needs other parameters."""
        is_array, table = _is_interval_array(column.type), getattr(column, "table", None)
        while isinstance(table, Alias):
            table = table.element
        if not isinstance(table, TableClause) or not (is_array or _is_interval(column.type)):
            return False
        self.interval_columns.add(named := ModelColumn(table.schema, table.name, column.name))
        self._has_native_array |= is_array and named in self._native
        return named in self._native and not is_array

    # Reads.
    def visit_column(self, column: Any, *args: Any, **kw: Any) -> str:
        sql = super().visit_column(column, *args, **kw)
        is_conflict_target = kw.get("use_schema") is False and kw.get("include_table") is False
        if is_conflict_target or not self._needs_conversion(column):
            return sql
        return _from_micros(f"(months_of({sql}) * {MONTH_DAYS} + days_of({sql})) * {DAY} + micros_of({sql})")

    def _label_select_column(
        self, select: Any, column: Any, populate_result_map: bool, asfrom: bool, *args: Any, **kw: Any
    ) -> Any:
        # Like the column of a subquery, a converted one needs a label to keep its name.
        asfrom = asfrom or (isinstance(column, ColumnClause) and self._needs_conversion(column))
        return super()._label_select_column(select, column, populate_result_map, asfrom, *args, **kw)

    # Assignments.
    def visit_insert(self, insert_stmt: Any, *args: Any, **kw: Any) -> Any:
        table = insert_stmt._annotations.get("_emit_insert_table", insert_stmt.table)
        if targets := self._targets(table):
            insert_stmt = _with_values_converted(insert_stmt, targets)
            insert_stmt._multi_values = tuple(
                [_converted_row(table, row, targets) for row in rows] for rows in insert_stmt._multi_values
            )
            if insert_stmt.select is not None:
                row = dict(zip(insert_stmt._select_names, insert_stmt.select.subquery().c, strict=True))
                insert_stmt.select = select(*_converted_row(table, row, targets).values())
            if assignments := getattr(insert_stmt._post_values_clause, "update_values_to_set", None):
                clause = insert_stmt._post_values_clause = insert_stmt._post_values_clause._clone()
                clause.update_values_to_set = _converted_row(table, dict(assignments), targets)
        return super().visit_insert(insert_stmt, *args, **kw)

    def visit_update(self, update_stmt: Any, *args: Any, **kw: Any) -> Any:
        if targets := self._targets(update_stmt._annotations.get("_emit_update_table", update_stmt.table)):
            update_stmt = _with_values_converted(update_stmt, targets)
        return super().visit_update(update_stmt, *args, **kw)

    def visit_native_interval_func(self, fn: Any, **kw: Any) -> str:
        (value,) = fn.clauses
        if self._needs_conversion(value):  # A plain copy keeps its months.
            return super().visit_column(value, **kw)
        return f"elapsed({self._micros(value, kw)})"

    def _targets(self, table: Any) -> dict[str, Any]:
        """Return the native columns of a write's table, by key."""
        targets = {each.key: each for each in table.c if self._needs_conversion(each)}
        self._assigned_keys.update(targets)
        return targets

    def _convert_parameters(self) -> None:
        """Convert arrays, and the parameters that SQLAlchemy names after the column that they assign."""
        processors: Any = self._bind_processors
        for name, bind in {name: bind for bind, name in self.bind_names.items()}.items():
            is_assigned = bind._is_crud and self._assigned_keys & {name, re.sub(r"_m\d+$", "", name)}
            if is_assigned or (self._has_native_array and _is_interval_array(bind.type)):
                processors[name] = partial(_native_parameter, processors.get(name))


def _is_interval(kind: Any) -> bool:
    while isinstance(kind, TypeDecorator) and not isinstance(kind, Interval):
        kind = kind.impl_instance
    return isinstance(kind, Interval)


def _is_interval_array(kind: Any) -> bool:
    return isinstance(kind, ARRAY) and _is_interval(kind.item_type)


def _native_parameter(process: Callable[[Any], Any] | None, value: Any) -> Any:
    value = process(value) if process else value
    if isinstance(value, list):
        return [_native_parameter(None, each) for each in value]
    return value - Interval.epoch if isinstance(value, dt.datetime) else value


def _with_values_converted(statement: Any, targets: dict[str, Any]) -> Any:
    statement = statement._generate()
    if values := statement._values:
        # Constants become parameters with the names of their columns, which an execution can override.
        computed = {x: y for x, y in values.items() if not (isinstance(y, BindParameter) and y.unique)}
        statement._values = {**values, **_converted_row(statement.table, computed, targets)}
    return statement


def _converted_row(table: Any, row: Any, targets: dict[str, Any]) -> dict[Any, Any]:
    converted = dict(zip(table.c, row, strict=False) if isinstance(row, list | tuple) else row)
    for key, value in converted.items():
        column = targets.get(key if isinstance(key, str) else getattr(key, "key", ""))
        if column is None or value is None:
            continue
        is_untyped = isinstance(value, BindParameter) or not isinstance(value, ClauseElement)
        typed = type_coerce(value, column.type) if is_untyped else value
        if _kind(typed) is Interval:
            converted[key] = Function("native_interval", typed)
    return converted
