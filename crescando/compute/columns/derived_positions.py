"""A virtual column that computes rows' ring positions from their partition keys instead of storing them.

A key never changes and alone determines the position (`compute/statement/partition.py`), so a segment can
save the memory wherever the computation is cheap.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.encoded import ColumnData, EncodedColumn

U64 = NDArray[np.uint64]


class PositionRule(NamedTuple):
    """A table's partition key column, and the function from its non-NULL values to ring positions."""

    column_id: int
    positions: Callable[[NDArray[Any]], U64]
    of_null: int = 0


class DerivedPositions(EncodedColumn):
    """The ring positions of a segment's rows, computed from the key column on each access."""

    __slots__ = ("_keys", "_rule", "_valid")

    dtype = np.dtype(np.uint64)

    def __init__(self, keys: ColumnData, valid: ColumnData | None, rule: PositionRule) -> None:
        self._keys, self._valid, self._rule = keys, valid, rule

    def __getitem__(self, rows: NDArray[Any] | slice) -> U64:
        """Return the ring positions of the given rows."""
        positions = self._rule.positions(self._keys[rows])
        if self._valid is None:
            return positions
        return np.where(self._valid[rows], positions, np.uint64(self._rule.of_null))

    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return no arrays: this column stores nothing."""
        return []
