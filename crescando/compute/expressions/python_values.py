"""Convert stored values (days, microseconds, scaled integers) to Python dates, datetimes and decimals."""

from typing import Any

import numpy as np

from crescando.compute.statement.shape import Column, Scalar
from crescando.schema import DataType


def python_value(kind: DataType, value: Scalar) -> object:
    """Convert a stored value to Python."""
    convert = kind.descriptor.to_python
    return value if value is None or convert is None else convert(value)


def python_values(column: Column) -> list[Any]:
    """Convert a column to Python objects, with None for NULL."""
    convert = column.type.descriptor.to_python
    if convert is None:
        return column.to_list()
    if column.type.is_textual:
        return [None if value is None else convert(value) for value in column.to_list()]
    # Timestamps and prices often repeat, so each distinct value is converted once.
    distinct, inverse = np.unique(column.values, return_inverse=True)
    converted = list(map(convert, distinct.tolist()))
    values: list[Any] = [converted[index] for index in inverse.tolist()]
    if column.valid is not None:
        for row in np.flatnonzero(~column.valid).tolist():
            values[row] = None
    return values
