"""Select the first rows of a block directly on the stored encodings.

A collector uses this for reads that match all or much of a block. It applies only to plain columns, which
cannot fail, and needs no list of matching rows. For other expressions, small blocks or large limits,
`add_block` declines and the collector uses its general path.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.frame_of_reference import FrameOfReference
from crescando.engine.columns.sort_keys import I64, Mask, float_keys
from crescando.engine.expressions.values import both_valid
from crescando.engine.kernels import reducing
from crescando.engine.scan.read.rowset import TopRows
from crescando.engine.statement.shape import Shape
from crescando.engine.storage.segment import Block

ROWS_MIN = 1_024
"""Fewer rows are cheaper to process as pairs."""

_STRIPES = 1_024
"""The minimum number of interleaved subsets of a block whose minima yield a threshold."""

_TIES_MAX = 64
"""More surplus candidates than this are pruned by the next sort column."""

_CANDIDATES_MAX = 1 << 18
"""Larger results are added as chunks of pairs, so that the size limit is checked as they grow."""


def add_block(sink: TopRows, shape: Shape, block: Block, operations: I64, visible: Mask | None) -> bool:
    """Add the visible rows of a block to each of some reads; return False if they must come as pairs."""
    if block.n_rows < ROWS_MIN or len(operations) == 0 or not sink.sort_columns:
        return False
    limit = sink.greatest_limit(operations)
    if limit * len(operations) > _CANDIDATES_MAX:
        return False
    if limit > 0 and len(rows := _first_rows(block, sink.sort_columns, limit, visible)):
        repeated = rows if len(operations) == 1 else np.tile(rows, len(operations))
        sink.add(operations.repeat(len(rows)), [None] * len(shape.projections), block, repeated)
    return True


@dataclass(slots=True)
class _BlockColumn:
    """A column of a block as it is stored."""

    numbers: NDArray[Any]
    valid: Mask | None
    dictionary: Dictionary | None = None

    def ordered(self) -> NDArray[Any]:
        """Return signed integers that sort as the values do."""
        if self.dictionary is None:
            return float_keys(self.numbers) if self.numbers.dtype.kind == "f" else self.numbers
        return kernels.selected(reducing.look_up)(self.dictionary.ranks(), self.numbers, 0)


def _encoded(block: Block, column: int, subset: I64 | None = None) -> _BlockColumn:
    rows = slice(block.start, block.stop) if subset is None else subset + block.start
    lane, bits = block.segment.data[column], block.segment.valid.get(column)
    valid = None if bits is None else bits[rows]
    # Offsets from a base near the end of the type's range may wrap around, and then lose their order.
    if isinstance(lane, FrameOfReference) and (
        abs(lane.base) + (lane.scale << 8 * lane.width - 1) < 1 << 8 * lane.dtype.itemsize - 1
    ):
        numbers = lane.numbers[rows]
        if numbers.ndim == 2:
            numbers = kernels.selected(reducing.unpack_triples)(numbers.reshape(-1))
        return _BlockColumn(numbers, valid)
    data = lane[rows]
    data = data.view(np.int8) if data.dtype.kind == "b" else data
    return _BlockColumn(data, valid, block.dictionaries.get(column))


def _first_rows(block: Block, order: Sequence[tuple[int, bool]], limit: int, tied: Mask | None) -> I64:
    """Return a small superset of the first `limit` rows among `tied` (None for all).

    Each sort column accepts the rows before a threshold, and leaves those on it to the next column.
    """
    found: list[I64] = []
    subset: I64 | None = None

    def rows_of(indices: I64) -> I64:
        return indices if subset is None else subset[indices]

    for column, is_descending in order:
        if tied is not None and 0 < 8 * np.count_nonzero(tied) < len(tied):
            subset, tied = rows_of(tied.nonzero()[0]), None
        encoded = _encoded(block, column, subset)
        if encoded.valid is not None:
            leading = encoded.valid if is_descending else ~encoded.valid
            first = leading if tied is None else leading & tied
            suffices = np.count_nonzero(first) >= limit
            if not suffices:
                found.append(rows_of(first.nonzero()[0]))
                limit -= len(found[-1])
            tied = first if suffices else both_valid(tied, ~leading)
            if suffices != is_descending:
                continue  # Only NULLs remain.
        keys = ~encoded.ordered() if is_descending else encoded.ordered()
        if tied is not None:
            # Sets excluded rows to the maximum, much faster than np.where: maximum + 1 wraps to the minimum.
            keys = np.maximum(keys, tied.view(np.int8) + keys.dtype.type((1 << 8 * keys.itemsize - 1) - 1))
        bound = _threshold(keys, limit)
        within = keys <= bound if tied is None else (keys <= bound) & tied
        if np.count_nonzero(within) <= 2 * limit + _TIES_MAX:
            return np.concatenate([*found, rows_of(within.nonzero()[0])])
        before = (keys < bound).nonzero()[0]
        if len(before) >= limit:
            bound = np.partition(keys[before], limit - 1)[limit - 1]
            before = before[keys[before] < bound]
        found.append(rows_of(before))
        limit -= len(before)
        tied = within & (keys == bound)
    assert tied is not None
    # These rows are equal in every output column.
    return np.concatenate([*found, rows_of(tied.nonzero()[0][:limit])])


def _threshold(keys: NDArray[Any], limit: int) -> int:
    """Return a low key that at least `limit` keys, or all of them, do not exceed."""
    width = min(max(_STRIPES, 4 * limit), len(keys))
    minima = np.minimum.reduce(keys[: len(keys) // width * width].reshape(-1, width))
    rank = min(limit, width) - 1
    return int(np.partition(minima.astype(np.int64), rank)[rank])
