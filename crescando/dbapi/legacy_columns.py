"""Models on columns that hold their values in the representation of releases up to 0.8.0.

There are two such *legacy* columns:

- An ``Interval`` is stored as the timestamp ``1970-01-01 + interval``.
- A ``uuid`` is not normalised, and holds the 32 digits that SQLAlchemy has sent. It is read as text, so a
  join with a normalised column is an error instead of finding no row.

A model does not show how its table was created. A statement is therefore first compiled for PostgreSQL's
types. Each execution looks up its ``Interval`` and ``Uuid`` columns, and uses a variant that converts the
legacy ones wherever they are read or assigned. For example, ``SET pause = pause * 2`` becomes
``SET pause = TIMESTAMP '1970-01-01' + CAST((pause - TIMESTAMP '1970-01-01') * 2 AS INTERVAL)``.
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
    Uuid,
    select,
    type_coerce,
)
from sqlalchemy.dialects.postgresql.base import PGCompiler
from sqlalchemy.sql import operators
from sqlalchemy.sql.functions import Function
from sqlalchemy.types import NullType, TypeDecorator

from crescando.common.dates import dt
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import UuidString

_EPOCH = "TIMESTAMP '1970-01-01'"


class ModelColumn(NamedTuple):
    """A column of a table, by the names that SQLAlchemy has for it."""

    schema: str | None
    table: str
    name: str


def is_legacy(column: ColumnDef) -> bool:
    """Return whether the stored column of an ``Interval`` or a ``Uuid`` needs conversion."""
    if column.declared in ("uuid", "uuid[]"):
        return not column.is_normalised
    return (column.type.descriptor.element or column.type) is DataType.TIMESTAMP_NTZ


class LegacyColumnCompiler(PGCompiler):
    """Records the `candidates` among a statement's columns, and converts the `legacy` ones."""

    def __init__(self, *args: Any, legacy: frozenset[ModelColumn] = frozenset(), **kw: Any) -> None:
        self.candidates: set[ModelColumn] = set()
        self._legacy, self._recompile = legacy, partial(type(self), *args, **kw)
        self._variants: dict[frozenset[ModelColumn], LegacyColumnCompiler] = {}
        self._assigned_keys: set[str] = set()
        self._assigned_parameters: set[str] = set()
        self._has_legacy_array = False
        super().__init__(*args, **kw)
        if legacy:
            self._convert_parameters()

    def variant(self, legacy: frozenset[ModelColumn]) -> LegacyColumnCompiler:
        """Return the statement for tables in which these columns are legacy columns."""
        if legacy and legacy not in self._variants:
            self._variants[legacy] = self._recompile(legacy=legacy)
        return self._variants.get(legacy, self)

    def _needs_conversion(self, column: Any) -> bool:
        """Record a candidate, and return whether it is legacy. An interval array needs no other SQL."""
        is_array, table = _is_interval_array(column.type), getattr(column, "table", None)
        while isinstance(table, Alias):
            table = table.element
        is_candidate = is_array or _is_interval(column.type) or self._is_uuid(column.type)
        if not isinstance(table, TableClause) or not is_candidate:
            return False
        self.candidates.add(named := ModelColumn(table.schema, table.name, column.name))
        self._has_legacy_array |= is_array and named in self._legacy
        return named in self._legacy and not is_array

    def _is_uuid(self, kind: Any) -> bool:
        while isinstance(kind, TypeDecorator):
            kind = kind.load_dialect_impl(self.dialect)
        return self._is_uuid(kind.item_type) if isinstance(kind, ARRAY) else isinstance(kind, Uuid)

    # Reads.
    def visit_column(self, column: Any, *args: Any, **kw: Any) -> str:
        sql: str = super().visit_column(column, *args, **kw)
        is_conflict_target = kw.get("use_schema") is False and kw.get("include_table") is False
        if is_conflict_target or not self._needs_conversion(column):
            return sql
        if _is_interval(column.type):
            return f"({sql} - {_EPOCH})"
        # This cast costs nothing, and keeps the lookup by key.
        return f"CAST({sql} AS {'TEXT[]' if column.type._type_affinity is ARRAY else 'TEXT'})"

    def _label_select_column(
        self, select: Any, column: Any, populate_result_map: bool, asfrom: bool, *args: Any, **kw: Any
    ) -> Any:
        # Like the column of a subquery, a converted one needs a label to keep its name.
        asfrom = asfrom or (isinstance(column, ColumnClause) and self._needs_conversion(column))
        return super()._label_select_column(select, column, populate_result_map, asfrom, *args, **kw)

    def _add_to_result_map(self, keyname: str, name: str, objects: Any, type_: Any) -> None:
        # SQLAlchemy takes ``date_trunc(...) + interval`` for an Interval, which would convert the result.
        if type(type_) is Interval and not _may_be_legacy(objects[0]):
            type_ = NullType()
        super()._add_to_result_map(keyname, name, objects, type_)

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

    def visit_legacy_interval_func(self, fn: Any, **kw: Any) -> str:
        (value,) = fn.clauses
        return f"({_EPOCH} + CAST({self.process(value, **kw)} AS INTERVAL))"

    def visit_legacy_uuid_func(self, fn: Any, **kw: Any) -> str:
        (value,) = fn.clauses
        if isinstance(value, ColumnClause) and self._needs_conversion(value):
            return str(super().visit_column(value, **kw))
        if isinstance(parameter := getattr(value, "typed_expression", value), BindParameter):
            self._assigned_parameters.add(self._truncate_bindparam(parameter))
        return self.process(value, **kw)

    def _targets(self, table: Any) -> dict[str, Any]:
        """Return the legacy columns of a write's table, by key."""
        targets = {each.key: each for each in table.c if self._needs_conversion(each)}
        self._assigned_keys.update(targets)
        return targets

    def _convert_parameters(self) -> None:
        """Convert arrays, and the parameters that are assigned. SQLAlchemy names most after their column."""
        processors: Any = self._bind_processors
        for name, bind in {name: bind for bind, name in self.bind_names.items()}.items():
            is_assigned = bind._is_crud and self._assigned_keys & {name, re.sub(r"_m\d+$", "", name)}
            is_array = self._has_legacy_array and _is_interval_array(bind.type)
            if is_assigned or is_array or name in self._assigned_parameters:
                processors[name] = partial(_stored_value, processors.get(name))


def _is_interval(kind: Any) -> bool:
    while isinstance(kind, TypeDecorator) and not isinstance(kind, Interval):
        kind = kind.impl_instance
    return isinstance(kind, Interval)


def _is_interval_array(kind: Any) -> bool:
    return isinstance(kind, ARRAY) and _is_interval(kind.item_type)


def _may_be_legacy(result: Any) -> bool:
    """Return whether a result can be unconverted: a column of a SQL string, or an element of an array."""
    return all(
        isinstance(each, ColumnClause) or getattr(each, "operator", None) is operators.getitem
        for each in getattr(result, "proxy_set", ())
        if not each._proxies
    )


def _stored_value(process: Callable[[Any], Any] | None, value: Any) -> Any:
    value = process(value) if process else value
    if isinstance(value, list):
        return [_stored_value(None, each) for each in value]
    if isinstance(value, str):
        return UuidString(value)  # It already has the type uuid, so it is not parsed.
    return Interval.epoch + value if isinstance(value, dt.timedelta) else value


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
        converted[key] = Function("legacy_interval" if _is_interval(column.type) else "legacy_uuid", typed)
    return converted
