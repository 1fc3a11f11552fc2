"""Applies the functions of `kernels.elementary` to columns."""

from collections.abc import Callable
from typing import Any

import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels.elementary import COMPILED, PERIODIC, REDUCED_MAX

_CHUNK_ROWS = 8_192
"""Keeps the hundreds of temporary arrays of a function in the processor's cache."""


def applied(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call one of `COMPILED` on NumPy floats or arrays. The caller suppresses NumPy's warnings."""
    shape = np.broadcast(*arguments).shape
    columns = [np.ascontiguousarray(np.broadcast_to(each, shape), np.float64) for each in arguments]
    if not (compiled := kernels.compiled("elementary")):
        return _in_numpy(function, columns).reshape(shape)[()]
    results = compiled.applied(COMPILED.index(function), columns[0], columns[-1])
    if function in PERIODIC and (is_far := abs(columns[0]) > REDUCED_MAX).any():
        results[is_far] = _in_numpy(function, [columns[0][is_far]])
    return results.reshape(shape)[()]


def _in_numpy(function: Callable[..., Any], columns: list[Any]) -> Any:
    results = np.empty(len(columns[0]))
    for start in range(0, len(results), _CHUNK_ROWS):
        # NumPy's scalars are faster than arrays of one value.
        rows = slice(start, start + _CHUNK_ROWS) if len(results) > 1 else 0
        results[rows] = function(*(each[rows] for each in columns))
    return results
