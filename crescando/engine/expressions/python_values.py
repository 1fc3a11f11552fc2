"""Convert stored values (days, microseconds, scaled integers) to Python dates, datetimes and decimals."""

from __future__ import annotations

import datetime as dt
import decimal
from typing import Any

import numpy as np

from crescando.engine.statement.shape import Column, Scalar
from crescando.schema import DataType

EXACT = decimal.Context(prec=28)
"""A private context, because the application may have changed the thread's decimal precision."""

EPOCH = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)

EPOCH_NTZ = EPOCH.replace(tzinfo=None)


def python_value(kind: DataType, value: Scalar) -> object:
    """Convert a stored value to Python; only dates, timestamps and decimals change."""
    if value is None:
        return None
    if kind is DataType.DATE:
        return EPOCH.date() + dt.timedelta(days=value)  # type: ignore[arg-type]
    if kind.is_timestamp:
        epoch = EPOCH if kind is DataType.TIMESTAMP else EPOCH_NTZ
        return epoch + dt.timedelta(microseconds=value)  # type: ignore[arg-type]
    if kind.is_decimal:
        return decimal.Decimal(value).scaleb(-kind.scale, EXACT)  # type: ignore[arg-type]
    return value


TEMPORAL = (DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)


def python_values(column: Column) -> list[Any]:
    """Convert a column to Python objects: None, bool, int, float, Decimal, str, bytes, date or datetime."""
    if not (column.type.is_decimal or column.type in TEMPORAL):
        return column.to_list()
    # Timestamps and prices often repeat, so each distinct value is converted once.
    distinct, inverse = np.unique(column.values, return_inverse=True)
    converted = [python_value(column.type, value) for value in distinct.tolist()]
    values: list[Any] = [converted[index] for index in inverse.tolist()]
    if column.valid is not None:
        for row in np.flatnonzero(~column.valid).tolist():
            values[row] = None
    return values
