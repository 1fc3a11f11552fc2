"""Finds the rows whose order a further sort key decides, so that a costly key is computed only for those."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.distinct import factorise, leading_rows

COSTLY_KEYS = ("collation_key", "collation_class")
"""The functions of a string and a collation that call the host's library for each string.

They fail on no string, and are NULL only for NULL.
"""


class Ties(NamedTuple):
    """The `rows` that need a further key, and each row's place among them, which is 0 for the others."""

    rows: I64
    places: I64


def ties_of(keys: Sequence[I64], n_rows: int, n_wanted: int | None = None) -> Ties:
    """Return the rows that equal another in one or more keys, and can be among the first `n_wanted`."""
    rows = leading_rows(keys, n_rows, n_wanted) if n_wanted else np.arange(n_rows)
    _, ranks = factorise([each[rows] for each in keys])
    sizes = np.bincount(ranks)
    is_undecided = (sizes > 1) & (sizes.cumsum() - sizes < (n_wanted or n_rows))
    rows, places = rows[is_undecided[ranks]], np.zeros(n_rows, np.int64)
    places[rows] = np.arange(len(rows))
    return Ties(rows, places)
