"""Computes the generated columns of rows that the client holds. For updates, see `binder.generated`.

A column that depends on a missing identity value stays NULL, and is computed once that value is known.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import columns_in
from crescando.client.data.column_rows import ColumnRows
from crescando.client.data.intake import TypedRows
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.terms import prepare_assignment
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.partition import position_of, ring_positions, with_positions
from crescando.compute.statement.ranges import ranges_of_positions
from crescando.compute.statement.row_errors import sqlstate_of
from crescando.compute.statement.shape import Apply, Column, Row
from crescando.errors import TypeMismatchError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.parser import parse_where
from crescando.expressions.values.columns import null_column
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema
from crescando.types import KeyRange


class Formula:
    """The bound expression of a generated `column`, on the columns `inputs`."""

    def __init__(self, table: str, column: ColumnDef, inputs: tuple[ColumnDef, ...]) -> None:
        self._table, self.column, self.inputs = table, column, inputs
        binder = Binder(TableSchema(table, inputs, "").with_ids(0), {})
        term = binder.assignment(replace(column, nullable=True), parse_where(column.generated))
        self._term = term if term.type is column.type else Apply("cast", (term,), column.type)
        self._parameters = tuple(slot.stored for slot in binder.slots)
        self._scalar = prepare_assignment(column, term, {at: at for at in range(len(inputs))})

    def of_row(self, values: Mapping[int, Any]) -> Any:
        """Return the value, or a `Cause`, for physical values by column id. An omitted one is NULL."""
        inputs = [values.get(each.id) for each in self.inputs]
        if any(x.identity and not x.nullable and y is None for x, y in zip(self.inputs, inputs, strict=True)):
            return None
        return self._scalar(inputs, self._parameters)

    def of_columns(self, columns: Mapping[str, Column], n_rows: int) -> Column:
        """Return the values for columns by name, or raise the error of a row."""
        inputs = [columns[x.name] if x.name in columns else nulls(x, n_rows) for x in self.inputs]
        pairs = zip(self.inputs, inputs, strict=True)
        if not n_rows or any(x.identity and not x.nullable and _has_null(y) for x, y in pairs):
            return nulls(self.column, n_rows)
        value = ColumnRows(inputs, n_rows).evaluated(self._term, self._parameters)
        if value.error is not None and value.error.any():
            raise self.error(Cause(int(value.error[value.error > 0][0])))
        if _has_null(result := to_column(value)) and not self.column.nullable:
            raise self.error(Cause.NULL_VALUE)
        return result

    def error(self, cause: Cause) -> TypeMismatchError:
        """Return the error for a row on which the expression fails."""
        name = self.column.name
        return TypeMismatchError(
            f"generated column {name!r} of table {self._table!r} cannot be computed: {cause.message}",
            sqlstate=sqlstate_of(cause.message),
            column=name,
        )


_formula = lru_cache(maxsize=4096)(Formula)
_inputs = lru_cache(maxsize=4096)(columns_in)


def formulas_of(schema: TableSchema) -> list[Formula]:
    """Return those of a table's generated columns. Raises `StatementError` if one does not fit its column."""
    generated = (each for each in schema.columns if each.generated)
    return [_formula(schema.name, x, tuple(map(schema.column, _inputs(x.generated)))) for x in generated]


def generated_columns(
    formulas: Iterable[Formula], columns: Mapping[str, Column], n_rows: int
) -> dict[str, Column]:
    """Return the values of some generated columns by name."""
    return {each.column.name: each.of_columns(columns, n_rows) for each in formulas}


def with_generated_rows(schema: TableSchema, rows: TypedRows, *, is_upsert: bool = False) -> TypedRows:
    """Add the generated columns. An upsert omits those that depend on stored values; see `conflicts`."""
    if not schema.has_generated:
        return rows
    pairs = list(zip(rows.definitions, rows.columns, strict=True))
    given, omitted = {x.name: values for x, values in pairs if not x.generated}, dict(rows.omitted)
    for each in formulas_of(schema):
        name, missing = each.column.name, [x.name for x in each.inputs if x.name not in given]
        if not (is_upsert and missing):
            given[name] = each.of_columns(given, rows.n_rows)
        elif name in schema.naming_columns:
            problem = f"key column {name!r} is generated from column {missing[0]!r}; add that to the rows"
            raise TypeMismatchError(problem, sqlstate="23502", column=missing[0])
        if each.column not in rows.definitions:
            omitted[name] = np.ones(rows.n_rows, np.bool_)
    definitions = tuple(each for each in schema.columns if each.name in given)
    return TypedRows(rows.n_rows, definitions, tuple(given[each.name] for each in definitions), omitted)


def with_generated(insert: Request) -> Request:
    """Return an insert or upsert with the generated ones among its columns computed again."""
    schema, ids, ranges = insert.schema, insert.shape.columns, insert.ranges
    assert schema is not None
    formulas = [each for each in formulas_of(schema) if each.column.id in ids]
    key = next((x.column for x in formulas if x.column.name == schema.partition_key), None)
    if type(row := insert.parameters) is Row:
        values = dict(zip(ids, row.values, strict=False))
        for each in formulas:
            values[each.column.id] = value = each.of_row(values)
            if type(value) is Cause:
                raise each.error(value)
        if key:
            ranges = (KeyRange(position := position_of(schema, values[key.id]), position),)
        return replace(
            insert, parameters=Row(row.types, (*values.values(), *row.values[len(ids) :])), ranges=ranges
        )
    names = {each.id: each.name for each in schema.columns}
    columns = dict(zip(map(names.__getitem__, ids), row, strict=False))
    columns |= generated_columns(formulas, columns, len(row[0]))
    if key is None:
        return replace(insert, parameters=(*columns.values(), *row[len(ids) :]))
    positions = ring_positions(schema, columns[key.name])
    parameters = with_positions(schema, tuple(columns.values()), positions)
    return replace(insert, parameters=parameters, ranges=ranges_of_positions(positions))


def nulls(column: ColumnDef, n: int) -> Column:
    """Return `n` NULLs, even if the column is NOT NULL."""
    return null_column(ColumnDef(column.name, column.type), n)


def _has_null(column: Column) -> bool:
    return column.valid is not None and not column.valid.all()
