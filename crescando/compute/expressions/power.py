"""``power()`` with the same result on every platform, as ``exp(y * log(x))`` in `kernels.double_double`.

The error is below one unit in the last place, and a result that float64 can represent is exact.
"""

import numpy as np

from crescando.compute.expressions.arithmetic import Array, Checked
from crescando.compute.expressions.elementary import applied
from crescando.compute.expressions.values import errors_where, merge_errors
from crescando.compute.kernels.elementary import positive_power
from crescando.compute.statement.functions import Cause


def power(base: Array, exponent: Array) -> Checked:
    """Return ``base ** exponent`` for float64 arrays, with PostgreSQL's domain errors."""
    x, y = np.broadcast_arrays(base, exponent)
    with np.errstate(all="ignore"):
        size, finite = np.abs(x), np.isfinite(x) & np.isfinite(y)
        # The limits at zero and infinity; all other rows are overwritten.
        result = np.where((size > 1) == (y > 0), np.inf, 0.0)
        general = finite & (x != 0) & (y != 2)
        if general.any():
            result[general] = applied(positive_power, size[general], y[general])
        result = np.where(y == 2, size * size, result)
        result[size == 1] = 1.0
        result = np.where(np.signbit(x) & (np.abs(np.fmod(y, 2)) == 1), -result, result)
        result[np.isnan(x) | np.isnan(y)] = np.nan
        result[(x == 1) | (y == 0)] = 1.0
        invalid = ((x == 0) & (y < 0)) | ((x < 0) & (np.floor(y) < y))
    overflow = finite & np.isinf(result) & ~invalid
    return result, merge_errors(
        errors_where(invalid, Cause.INVALID_ARGUMENT), errors_where(overflow, Cause.OVERFLOW)
    )
