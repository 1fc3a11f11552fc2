"""Choose the rows whose stored ring positions a client compares with those of its partitioner.

A sample has rows from all over a table, and the latest ones. A *thorough* sample is larger, and reads the
whole table to add the rows that chance would miss: those with a rare key, a rare position or an extreme key.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.shape import Column

if TYPE_CHECKING:
    from crescando.engine.row_hashes import HashedColumn, hash_values
else:
    lazy_import(globals(), "crescando.engine.row_hashes", "HashedColumn", "hash_values")

PositionSample = Iterator[tuple[Column, NDArray[np.uint64]]]
"""Partition keys and their positions, in parts. The engine can be used between two parts."""

THOROUGH_ROWS, LIGHT_ROWS = 32_768, 512
"""A table with at most so many rows is sampled completely."""

_LATEST_ROWS = 32
_RING_BITS = 12
_KEY_BUCKETS = 8_191  # A prime, since keys are often multiples of a round number.


class RowChooser:
    """Samples a table of `n_rows` rows, which it receives in parts."""

    def __init__(self, n_rows: int, seed: int, is_thorough: bool) -> None:
        self._share = (THOROUGH_ROWS if is_thorough else LIGHT_ROWS) / max(n_rows, 1)
        self._seed = seed
        self._seen_positions = np.zeros(1 << _RING_BITS, np.bool_)
        self._seen_keys = np.zeros(_KEY_BUCKETS, np.bool_)

    def spread(self, n_rows: int) -> I64:
        """Return pseudorandom rows of a part, and its last ones."""
        if self._share >= 1:
            return np.arange(n_rows)
        latest = np.arange(max(n_rows - _LATEST_ROWS, 0), n_rows)
        n_drawn = int(self._share * n_rows)
        drawn = hash_values([HashedColumn(np.arange(n_drawn), None)], n_drawn, self._seed)
        return np.union1d((drawn % np.uint64(n_rows)).view(np.int64), latest)

    def rare_positions(self, positions: NDArray[np.uint64]) -> I64:
        """Return a row for each small interval of the ring in which no earlier part had one."""
        if self._seen_positions.all():
            return np.zeros(0, np.int64)
        return _one_per_new_bucket(
            (positions >> np.uint64(64 - _RING_BITS)).view(np.int64), self._seen_positions
        )

    def rare_keys(self, keys: NDArray[Any]) -> I64:
        """Return the rows with the extreme keys or dictionary codes, and one for each of a few thousand."""
        extremes = np.array([keys.argmin(), keys.argmax()], np.int64)
        if self._seen_keys.all():
            return extremes
        words = keys.view(f"i{keys.itemsize}").astype(np.int64, copy=False)
        return np.append(extremes, _one_per_new_bucket(words % _KEY_BUCKETS, self._seen_keys))


def _one_per_new_bucket(buckets: I64, seen: Mask) -> I64:
    """Return one index for each bucket that is not yet `seen`, and mark it."""
    candidates = (~seen).take(buckets).nonzero()[0]
    chosen = np.full(len(seen), -1, np.int64)
    chosen[buckets[candidates]] = candidates
    seen |= chosen >= 0
    return chosen[chosen >= 0]
