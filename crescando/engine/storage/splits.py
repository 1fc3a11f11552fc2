"""Find the rows of segments in each part of a key range that is split.

That takes a pass over the partition keys, which can run in steps before the split. A row keeps its ring
position, so the split itself then examines only the rows that were appended or have moved since.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import Mask
from crescando.engine.storage.segment import Segment
from crescando.types import KeyRange

_BLOCK_ROWS = 1 << 15
"""The ring positions that are computed at a time, which keeps them in the cache."""


class _Classified(NamedTuple):
    """For each part, one bit for each of a segment's first `n_rows` rows."""

    n_rows: int
    bits: dict[KeyRange, NDArray[np.uint8]]


class Split:
    """The work that has been done ahead of the next split of some segments."""

    def __init__(self) -> None:
        self._by_row_order: dict[object, _Classified] = {}

    def prepare(self, segment: Segment, parts: Sequence[KeyRange]) -> None:
        """Classify the rows that a segment has now."""
        bits = dict(zip(parts, map(np.packbits, self._masks(segment, parts)), strict=True))
        self._by_row_order[segment.zones.row_order] = _Classified(segment.n_rows, bits)

    def live_rows(self, segment: Segment, parts: Sequence[KeyRange]) -> list[Mask]:
        """Return a mask of a segment's live rows in each part."""
        masks = self._masks(segment, parts)
        if segment.alive is not None:
            for mask in masks:
                mask &= segment.live_rows()
        return masks

    def _masks(self, segment: Segment, parts: Sequence[KeyRange]) -> list[Mask]:
        known, n_rows = self._by_row_order.get(segment.zones.row_order), segment.n_rows
        if known is not None and known.bits.keys() >= set(parts):
            masks = [np.unpackbits(known.bits[each], count=n_rows).view(np.bool_) for each in parts]
            first = known.n_rows
        else:
            masks, first = [np.empty(n_rows, np.bool_) for _ in parts], 0
        for start in range(first, n_rows, _BLOCK_ROWS):
            rows = slice(start, min(start + _BLOCK_ROWS, n_rows))
            positions = segment.position[rows]
            for mask, (low, high) in zip(masks, parts, strict=True):
                np.logical_and(positions >= np.uint64(low), positions <= np.uint64(high), out=mask[rows])
        return masks
