"""Evaluates bound expressions on columns that the client holds."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.unpacked import value_of
from crescando.compute.expressions.values import Value, from_column
from crescando.compute.statement.shape import Column, Term
from crescando.schema import ColumnDef, DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.expressions.evaluate import evaluate
    from crescando.compute.expressions.frame import RowFrame, RowSource
else:
    lazy_import(globals(), "crescando.compute.expressions.constants", "Constants")
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "evaluate")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")

ROW_NUMBER = ColumnDef("row number", DataType.INT64, False, -100)
"""A further column of every `ColumnRows`."""

_INTERNED_MAX = 256
"""More wide decimals are decoded faster than they are hashed."""


class ColumnRows:
    """A `RowSource` of columns by id or by position."""

    def __init__(self, columns: Mapping[int, Column] | Sequence[Column], n_rows: int) -> None:
        self.columns: Any = columns
        self.n_rows = n_rows
        self._values: dict[int, Value] = {}

    def column(self, column_id: int) -> Value:
        """Return the values of a column."""
        if column_id == ROW_NUMBER.id:
            return Value(DataType.INT64, np.arange(self.n_rows))
        if column_id not in self._values:
            self._values[column_id] = self._value_of(self.columns[column_id])
        return self._values[column_id]

    def _value_of(self, column: Column) -> Value:
        has_many_values = _INTERNED_MAX < len(column.dictionary) <= self.n_rows
        return value_of(column) if has_many_values else from_column(column)

    def evaluated(self, term: Term, parameters: tuple[Any, ...] = ()) -> Value:
        """Return a term's value or error on every row."""
        return _evaluated(self, term, parameters)


class ValueRows(NamedTuple):
    """A `RowSource` of values by position."""

    values: Sequence[Value] | Mapping[int, Value]
    n_rows: int

    def column(self, column_id: int) -> Value:
        """Return the values of a column."""
        return self.values[column_id]

    def evaluated(self, term: Term, parameters: tuple[Any, ...] = ()) -> Value:
        """Return a term's value or error on every row."""
        return _evaluated(self, term, parameters)


def _evaluated(rows: RowSource, term: Term, parameters: tuple[Any, ...]) -> Value:
    with np.errstate(all="ignore"):
        value = evaluate(term, RowFrame(rows, Constants([[parameters]]), None, 0, Evaluator()))
    return value.broadcast(rows.n_rows)
