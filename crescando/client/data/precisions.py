"""Rounds the values that are written to a column of a type such as ``timestamp(3)``."""

from __future__ import annotations

import numpy as np

from crescando.datatypes.precisions import PRECISIONS, ROUNDING
from crescando.engine.expressions.values import Value, from_column, to_column
from crescando.engine.functions import FUNCTIONS
from crescando.engine.functions.vectors import on_columns
from crescando.engine.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.schema import ColumnDef, DataType


def precision_of(column: ColumnDef) -> int | None:
    """Return the fractional digits of a second, or None if the column does not round."""
    digits = PRECISIONS.get(column.declared)
    return digits if digits is not None and column.type.value in ROUNDING else None


def rounded_column(column: ColumnDef, values: Column) -> Column:
    """Return values with the precision of their column."""
    if (digits := precision_of(column)) is None:
        return values
    old, kind = from_column(values), column.type
    new = on_columns(FUNCTIONS[ROUNDING[kind.value]], [old, Value(DataType.INT64, np.array([digits]))], kind)
    if new.error is not None and new.error[old.known()].any():
        problem = f"a value is out of range after rounding to {column.declared}"
        raise TypeMismatchError.of_value(column.name, None, problem, "22008")
    return to_column(Value(kind, new.data, old.valid, None, new.dictionary))
