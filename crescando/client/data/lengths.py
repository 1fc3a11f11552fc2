"""Enforces `ColumnDef.max_length` on values that the client holds. The engine checks computed ones."""

from __future__ import annotations

from typing import Any

from crescando.client.data.columns import string_column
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
    """Return a value without the spaces that exceed its column's length, or raise `ValueTooLongError`."""
    if not isinstance(value, str) or not 0 < column.max_length < len(value):
        return value
    fitted = fit_length(value, column.max_length)
    if not isinstance(fitted, str):
        raise too_long(table, [column], (value,), _UnsentError)
    return fitted


def fitted_column(table: str, column: ColumnDef, values: Column) -> Column:
    """Like `fitted_value`, for all rows."""
    limit, strings = column.max_length, values.strings
    # Counting bytes is cheaper than counting characters, and usually decides.
    if (
        not (limit and len(strings))
        or strings.lengths.max() <= limit
        or strings.char_lengths().max() <= limit
    ):
        return values
    fitted = [fitted_value(table, column, value) for value in values.to_list()]
    return string_column(values.type, fitted, values.valid)
