"""NumPy version of the kernel that tests intervals of keys against the zones of a segment.

The *ends* of a zone are its d least and its d greatest keys, in ascending order. All its other keys lie
between the two halves. With a depth d of 1 the ends are plain bounds, which a single stray row widens.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.kernels.base import I64, Mask, kernel


class BlockZones(NamedTuple):
    """For each column of a block, the ends of its segment's first zones, or None."""

    ends: Sequence[I64 | None]
    first_row: int
    zone_rows: int


@kernel
def exclude_zones(ends: I64, low: I64, high: I64, selected: Mask, first: int) -> None:
    """Clear ``selected[i, first + z]`` if zone z can have no key from ``low[i]`` to ``high[i]``."""
    for index, row in enumerate(selected[:, first : first + len(ends)]):
        tested = ends[row]
        n_below = np.count_nonzero(tested < low[index], axis=1)
        n_up_to = np.count_nonzero(tested <= high[index], axis=1)
        row[row.nonzero()[0]] = (n_below < n_up_to) | (2 * n_below == ends.shape[1])
