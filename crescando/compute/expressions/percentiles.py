"""Computes ``percentile_cont`` and ``percentile_disc`` from weighted values, with PostgreSQL's roundings."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask, key_floats, order_keys
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.ranking import select_ranks
from crescando.compute.statement.functions import Percentile


def is_minus_zero(floats: NDArray[Any]) -> Mask:
    """Return which floats are -0, which a percentile must not turn into 0."""
    found: Mask = (floats == 0) & np.signbit(floats)
    return found


def percentiles(wanted: Percentile, groups: I64, n_groups: int, values: Value, weights: I64) -> Value:
    """Return the percentile of each group, given values without NULLs in the order of their groups."""
    starts = groups.searchsorted(np.arange(n_groups + 1))
    valid = starts[1:] > starts[:-1]
    offsets = np.append(starts[:-1][valid], len(groups))
    counts = np.add.reduceat(weights, offsets[:-1])
    if wanted.is_continuous:
        positions = wanted.fraction * (counts - 1)
    else:
        positions = np.maximum(np.ceil(wanted.fraction * counts) - 1, 0)
    keys, ranks = order_keys(values.data), positions.astype(np.int64)
    if values.type.is_float:
        keys = keys - is_minus_zero(values.data)  # Its own key lies between those of zero and the negatives.
    keys, weights = (
        np.require(x, np.int64, ("C", "A")) for x in (~keys if wanted.is_descending else keys, weights)
    )
    neighbors = np.array(kernels.selected(select_ranks)(keys, weights, offsets, ranks))
    neighbors = ~neighbors if wanted.is_descending else neighbors
    found, following = key_floats(neighbors) if values.type.is_float else neighbors
    if wanted.is_continuous:
        with np.errstate(all="ignore"):
            found = np.where(positions > ranks, found + (positions - ranks) * (following - found), found)
    data = np.zeros(n_groups, PHYSICAL[values.type])
    data[valid] = found
    return Value(values.type, data, None if valid.all() else valid)
