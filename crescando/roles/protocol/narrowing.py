"""Send a column in the narrowest array type that holds its values exactly.

Checksums, encryption and copies cost much more for each byte than this does.
"""

from typing import Any

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.statement.shape import Column

ROWS_MIN = 1024
"""A shorter column does not repay the calls."""

_INTEGERS = tuple(np.iinfo(each) for each in (np.int8, np.int16, np.int32))


def narrowed(column: Column) -> Column:
    """Return a column that only `widened` may read."""
    return column if len(column) < ROWS_MIN else replace(column, values=_narrowest(column.values))


def widened(column: Column) -> Column:
    """Return a column in the array type of its column type."""
    return replace(column, values=column.values.astype(PHYSICAL[column.type], copy=False))


def widened_bytes(column: Column) -> int:
    """Return the memory of a column once it is widened."""
    n_valid = 0 if column.valid is None else len(column)
    return len(column) * PHYSICAL[column.type].itemsize + n_valid + column.strings.n_bytes


def _narrowest(values: NDArray[Any]) -> NDArray[Any]:
    if values.dtype == np.float64:
        with np.errstate(all="ignore"):
            singles = values.astype(np.float32)
            return singles if (singles == values).all() else values
    if values.dtype.kind == "i":
        low, high = values.min(), values.max()
        for limits in _INTEGERS:
            if limits.min <= low and high <= limits.max:
                return values.astype(limits.dtype, copy=False)
    return values
