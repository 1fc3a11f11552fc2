"""Convert user data to a table's typed columns, for inserts, upserts and bulk loads.

The columns never share memory with the input, so the caller may change it once the call returns.
``docs/reference/dataframes.md`` lists the accepted inputs, the conversions and the NULL rules.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.data.arrow import column_from_arrow, column_from_dictionary, is_marked_normal
from crescando.client.data.sources import Ragged, is_generated, normalise_column, split_columns
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError, UnknownColumnError, counted
from crescando.expressions.values.coercion import coerced_column
from crescando.expressions.values.columns import Mask, column_from_array, column_from_list, take
from crescando.expressions.values.fitting import checked_column, fitted_column
from crescando.schema import ColumnDef, TableSchema

_ITERTUPLES = "if the rows come from itertuples(), call it with index=False, name=None"


@dataclass(frozen=True, slots=True)
class TypedRows:
    """Converted rows: the definition and the values of each supplied column, in table order.

    `omitted` marks, by column name, the rows that lack a value; see `execution.defaults.with_defaults`.
    """

    n_rows: int
    definitions: tuple[ColumnDef, ...]
    columns: tuple[Column, ...]
    omitted: Mapping[str, Mask] = field(default_factory=dict)


def _by_stored_names(given: Mapping[str, Any], schema: TableSchema) -> Mapping[str, Any]:
    """Return the columns of an input under the table's names, which may have another case."""
    names = schema.column_names
    if all(name in names for name in given):
        return given
    columns: dict[str, Any] = {}
    for name, values in given.items():
        # itertuples() adds the index, and renames columns that are not identifiers to _1, _2, ...
        if (stored := schema.column_meant_by(name)) not in names:
            hint = _ITERTUPLES if re.fullmatch(r"_[0-9]+|Index", name) else ""
            raise UnknownColumnError(name, schema.name, names, hint)
        if stored in columns:
            raise TypeMismatchError(f"the input spells column {stored!r} in two ways; use one of them")
        columns[stored] = values
    return columns


def convert_rows(
    schema: TableSchema, rows: object, *, fills_missing: bool = True, nan_is_null: bool | None = None
) -> TypedRows:
    """Convert any container that `split_columns` accepts to typed columns of a table.

    Values are normalised, except in a `Column`: a restore or a rewrite must copy stored rows as they are.

    Parameters
    ----------
    fills_missing : bool
        True for an insert: omitted columns become NULL, so all NOT NULL columns are required and dict rows
        may differ in their keys. False for an upsert: omitted columns keep their values, so only key columns
        are required and all rows must name the same columns. A column with a default or an identity is never
        required.
    nan_is_null : bool, optional
        True makes every NaN NULL. By default only pandas' NaN is, except in a NOT NULL float
        column. False keeps the NaN of a float array in every float column.

    Raises
    ------
    UnknownColumnError
        If the table lacks a supplied column.
    TypeMismatchError
        For an unsuitable container or value, a missing column, or columns of unequal length.
    """
    raw = split_columns(rows, schema, fills_missing=fills_missing)
    raw = _by_stored_names(raw, schema)
    required = schema.required_keys
    if fills_missing:
        required |= {column.name for column in schema.columns if not column.nullable}
    missing = [
        x.name for x in schema.columns if x.name in required and not (x.name in raw or is_generated(x))
    ]
    if missing:
        raise TypeMismatchError(
            f"column {missing[0]!r} of table {schema.name!r} is not nullable and is missing from the rows",
            sqlstate="23502",
            column=missing[0],
        )
    definitions = tuple(column for column in schema.columns if column.name in raw)
    if not definitions:
        raise TypeMismatchError("the rows have no columns")
    omitted = {name: x.is_omitted for name, x in raw.items() if type(x) is Ragged and x.is_omitted.any()}

    def convert(column: ColumnDef) -> Column:
        given = raw[column.name]
        values = _convert_column(given, fillable(column, column.name in omitted), nan_is_null)
        is_stored = isinstance(given, Column) and not isinstance(rows, Answer)
        fit = checked_column if is_stored or is_marked_normal(given) else fitted_column
        return fit(schema.name, column, values)

    columns = tuple(map(convert, definitions))
    _check_lengths(definitions, columns)
    _check_partition_key(schema, definitions, columns)
    return TypedRows(len(columns[0]), definitions, columns, omitted)


def fillable(column: ColumnDef, is_omitted: bool) -> ColumnDef:
    """Return a column as nullable if NULL stands for values that are filled in later."""
    is_filled = column.identity or column.generated or (is_omitted and column.default)
    return replace(column, nullable=True) if is_filled else column


def _convert_column(values: object, definition: ColumnDef, nan_is_null: bool | None) -> Column:
    if isinstance(values, Column):  # From a query or a backup. `take` drops unused dictionary entries.
        return coerced_column(take(values, np.arange(len(values))), definition)
    if not isinstance(values, list):
        if (column := column_from_dictionary(values, definition)) is not None:
            return column
        keeps_nan = definition.type.is_float and (nan_is_null is not None or not definition.nullable)
        values = normalise_column(definition.name, values, keeps_nan=keeps_nan)
    if isinstance(values, list):
        return column_from_list(values, definition, nan_is_null=bool(nan_is_null))
    if isinstance(values, np.ndarray):
        return column_from_array(values, definition, nan_is_null=bool(nan_is_null))
    return column_from_arrow(values, definition, nan_is_null=bool(nan_is_null))


def _check_lengths(definitions: tuple[ColumnDef, ...], columns: tuple[Column, ...]) -> None:
    for definition, column in zip(definitions, columns, strict=True):
        if len(column) != len(columns[0]):
            raise TypeMismatchError(
                f"column {definition.name!r} has {counted(len(column), 'value')} and column "
                f"{definitions[0].name!r} has {len(columns[0])}; pass columns of equal length"
            )


def _check_partition_key(
    schema: TableSchema, definitions: tuple[ColumnDef, ...], columns: tuple[Column, ...]
) -> None:
    for definition, column in zip(definitions, columns, strict=True):
        if definition.name == schema.partition_key and definition.type.is_float:
            nans = np.isnan(column.values)
            if column.valid is not None:
                nans &= column.valid
            if nans.any():
                row = int(nans.argmax())
                error = TypeMismatchError(
                    f"column {definition.name!r} is the partition key; row {row} has NaN",
                    sqlstate="22000",
                    column=definition.name,
                    row=row,
                )
                error.problem = "a key cannot be NaN; correct it"
                raise error
