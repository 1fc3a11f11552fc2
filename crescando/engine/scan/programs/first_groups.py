"""Choose the groups that can be among the first of a sorted result, without sorting them."""

from __future__ import annotations

import numpy as np

from crescando.engine.columns.limbs import BASE
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Value
from crescando.engine.kernels.comparing import float_keys


def can_be_first(value: Value, count: int, *, is_descending: bool) -> I64 | None:
    """Return the rows that are NULL, or among the first `count` of the others with all their ties.

    The result is None if that would be all rows, or if integers do not have the order of the values.
    """
    if (keys := _order_keys(value)) is None or value.error is not None:
        return None
    keys = ~keys if is_descending else keys
    known = keys if value.valid is None else keys[value.valid]
    if not 0 < count < len(known):
        return None
    is_kept = keys <= np.partition(known, count - 1)[count - 1]
    return np.flatnonzero(is_kept if value.valid is None else is_kept | ~value.valid)


def _order_keys(value: Value) -> I64 | None:
    """Return integers that never contradict the order of the values, but may tie where those differ."""
    if isinstance(value, Unpacked):
        *lower, top = np.broadcast_arrays(*value.units)
        return top * BASE + lower[-1] if lower and np.abs(top).max(initial=0) < BASE else top
    if value.type.is_textual:
        return None
    return float_keys(value.data) if value.type.is_float else value.data.astype(np.int64, copy=False)
