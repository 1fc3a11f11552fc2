"""Enforces the length and the enum of a column on values that the client holds; the engine checks others."""

from __future__ import annotations

from typing import Any

import numpy as np

from crescando.client.data.columns import column_from_list, string_column
from crescando.client.data.precisions import rounded_column
from crescando.client.data.spellings import canonical_column
from crescando.engine.functions.strings import fit_length
from crescando.engine.statement.row_errors import too_long
from crescando.engine.statement.shape import Column
from crescando.errors import TypeMismatchError, ValueTooLongError
from crescando.schema import ColumnDef
from crescando.sql.constant import Constant


class _UnsentError(ValueTooLongError, TypeMismatchError):
    """The length may come from an outdated catalog, which callers refresh after a `TypeMismatchError`."""

    def __init__(self, *args: Any) -> None:
        self.table, self.columns, self.key, self.cause = args[1], *args[3:]  # The base class formats them.
        super().__init__(*args)


def fitted_value(table: str, column: ColumnDef, value: Constant) -> Constant:
    """Return a value without the spaces that exceed its column's length, or raise if it does not fit."""
    if column.enum and value is not None:
        _check_labels(table, column, column_from_list([value], column).to_list()[0])
    if not isinstance(value, str) or not 0 < column.max_length < len(value):
        return value
    fitted = fit_length(value, column.max_length)
    if not isinstance(fitted, str):
        raise too_long(table, [column], (value,), _UnsentError)
    return fitted


def fitted_column(table: str, column: ColumnDef, values: Column) -> Column:
    """Like `fitted_value`, for all rows."""
    values = rounded_column(column, values)
    if column.is_canonical:
        values = canonical_column(values)
    limit, strings = column.max_length, values.strings
    if column.enum and len(strings):
        # A dictionary can have entries that no row uses.
        codes = values.values if values.valid is None else values.values[values.valid]
        used = np.flatnonzero(np.bincount(codes)).astype(np.int32)
        for value in dict.fromkeys(Column(values.type, used, None, strings).to_list()):
            _check_labels(table, column, value)
    # Counting bytes is cheaper than counting characters, and usually decides.
    if (
        not (limit and len(strings))
        or strings.lengths.max() <= limit
        or strings.char_lengths().max() <= limit
    ):
        return values
    fitted = [fitted_value(table, column, value) for value in values.to_list()]
    return string_column(values.type, fitted, values.valid)


def _check_labels(table: str, column: ColumnDef, stored: Any) -> None:
    assert column.enum is not None
    unpack, ranks = column.type.descriptor.unpack, column.enum.ranks
    for label in unpack(stored) if unpack else (stored,):
        if label is not None and label not in ranks:
            message = f"{column.enum.rejection(label)}, in column {column.name!r} of table {table!r}"
            raise TypeMismatchError(message, sqlstate="22P02")
