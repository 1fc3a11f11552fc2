"""Builds the DataFrame of `Answer.to_pandas`. pandas is optional and imported on first use."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.datatypes import BY_CLASS
from crescando.engine.expressions.python_values import python_values
from crescando.engine.statement.shape import Column
from crescando.schema import DataType


def frame(names: Sequence[str], columns: Sequence[Column]) -> Any:
    """Return columns as a DataFrame; see `Answer.to_pandas` for the dtypes."""
    import pandas as pd

    series = [pd.Series(_array(pd, column), copy=False) for column in columns]
    # Named afterwards, because names can repeat.
    built = pd.concat(series, axis=1) if series else pd.DataFrame()
    built.columns = pd.Index(list(names))
    return built


def converted_values(column: Column) -> NDArray[Any]:
    """Return a column whose stored form NumPy cannot use: as durations if possible, or else as objects."""
    if column.type is BY_CLASS[timedelta]:
        from crescando.client.data.arrow_results import durations

        if (lengths := durations(column)) is not None:
            return np.asarray(lengths)
    # np.array would turn lists of equal length into a second dimension.
    return np.fromiter(python_values(column), object, len(column))


def _array(pd: Any, column: Column) -> Any:
    has_null = column.valid is not None and not column.valid.all()
    missing = ~column.valid if column.valid is not None and has_null else None
    if column.type is DataType.STRING:
        strings, kind = np.array(column.to_list(), object), pd.api.types.pandas_dtype("str")
        # Before pandas 3, "str" is NumPy's dtype, which would turn None into a string.
        return strings if isinstance(kind, np.dtype) else pd.array(strings, dtype=kind)
    if column.type.is_timestamp:
        instants = column.values.astype("datetime64[us]")
        if missing is not None:
            instants[missing] = np.datetime64("NaT")
        return pd.DatetimeIndex(instants).tz_localize("UTC" if column.type is DataType.TIMESTAMP else None)
    if column.type.is_textual or column.type.descriptor.to_python:
        values = converted_values(column)
        # pandas would infer durations from objects, and drop the months of intervals.
        return pd.Series(values, dtype=values.dtype, copy=False) if column.type.is_packed else values
    if missing is None:
        return column.values.copy()
    kinds = {"b": pd.arrays.BooleanArray, "i": pd.arrays.IntegerArray, "f": pd.arrays.FloatingArray}
    return kinds[column.values.dtype.kind](column.values.copy(), missing)
