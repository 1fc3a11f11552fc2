"""Vectorised casts between numeric types, and range checks for stored values.

A cast is exact if the target type can hold the number. Otherwise it rounds once, as `convert` describes, or
reports an error for that row.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.expressions.decimals import from_decimal, to_decimal
from crescando.compute.expressions.values import Errors, Value, errors_where, with_errors
from crescando.compute.statement.functions import Cause
from crescando.schema import DataType


def convert(value: Value, target: DataType) -> Value:
    """Cast numbers to another numeric type; a value that already has the type is returned as is.

    Casts to integers truncate and check the range. Casts to decimals round ties away from zero. Casts to
    floats round to nearest, and a finite number that would become infinite is an error.
    """
    if value.type is target:
        return value
    source = value.data
    error: Errors | None
    if target.is_decimal:
        data, error = to_decimal(value, target)
    elif value.type.is_decimal:
        data, error = from_decimal(value, target)
    elif target.is_float:
        data, error = _to_float(source, target)
    elif value.type.is_float:
        data, error = _truncate(source, target)
    else:
        bounds = np.iinfo(PHYSICAL[target])
        wide = source.astype(np.int64, copy=False)
        error = errors_where((wide < bounds.min) | (wide > bounds.max), Cause.OUT_OF_RANGE)
        data = source.astype(PHYSICAL[target])
    return with_errors(value, target, data, error)


def _to_float(source: NDArray[Any], target: DataType) -> tuple[NDArray[Any], Errors | None]:
    with np.errstate(over="ignore"):
        data = source.astype(PHYSICAL[target])
    if target is not DataType.FLOAT32:
        return data, None
    return data, errors_where(np.isinf(data) & ~np.isinf(source.astype(np.float64)), Cause.OVERFLOW)


def _truncate(source: NDArray[Any], target: DataType) -> tuple[NDArray[Any], Errors | None]:
    bounds = np.iinfo(PHYSICAL[target])
    whole = np.trunc(source.astype(np.float64))
    # The upper bound is exclusive, because 2**63 is a float64 and 2**63 - 1 is not.
    fits = (whole >= float(bounds.min)) & (whole < float(bounds.max // 2 + 1) * 2.0)
    data = np.where(fits, whole, 0.0).astype(PHYSICAL[target])
    return data, errors_where(~fits, Cause.INVALID_CONVERSION)


def domain_errors(kind: DataType, data: NDArray[Any]) -> Errors | None:
    """Return errors for the stored values outside `Descriptor.bounds`."""
    bounds = kind.descriptor.bounds
    return (
        None if bounds is None else errors_where((data < bounds[0]) | (data > bounds[1]), Cause.OUT_OF_RANGE)
    )
