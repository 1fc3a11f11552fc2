"""The columns that a segment and its snapshots have in common."""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.derived_positions import DerivedPositions, PositionRule
from crescando.compute.columns.encoded import BitColumn, ColumnData, column_buffers
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.statement.owned_ranges import in_scope
from crescando.types import Scope

U64 = NDArray[np.uint64]


class SegmentData:
    """The columns of a segment or segment snapshot.

    Attributes
    ----------
    data : dict
        Values by column id, each a plain array or an encoded column (`compute.columns`) of the segment's
        capacity. Strings are stored as dictionary codes.
    valid : dict
        Validity bitmaps, only for columns that have held a NULL.
    alive : ndarray of bool, shape (capacity,), or None
        False marks a deleted row (tombstone); None if there are none.
    n_rows, n_dead : int
        Rows in use, and the tombstones among them.
    """

    __slots__ = ("_position_rule", "_positions", "alive", "data", "n_dead", "n_rows", "valid")

    alive: Mask | None
    data: dict[int, ColumnData]
    n_dead: int
    n_rows: int
    valid: dict[int, BitColumn]
    _position_rule: PositionRule | None
    _positions: U64 | None

    @property
    def position(self) -> ColumnData:
        """The ring position of each row, either stored or derived from the partition key on access."""
        if self._positions is not None:
            return self._positions
        return self._derived_positions()

    @property
    def stores_positions(self) -> bool:
        """Whether the ring positions are stored, not derived."""
        return self._positions is not None

    def _derived_positions(self) -> DerivedPositions:
        rule = self._position_rule
        assert rule is not None
        if rule.column_id not in self.data:  # A load has omitted a nullable key.
            constant = rule._replace(positions=lambda rows: np.full(len(rows), rule.of_null, np.uint64))
            return DerivedPositions(next(iter(self.data.values())), None, constant)
        return DerivedPositions(self.data[rule.column_id], self.valid.get(rule.column_id), rule)

    def live_rows(self) -> Mask:
        """Return a mask of the rows that are not deleted; shape (n_rows,)."""
        return np.ones(self.n_rows, np.bool_) if self.alive is None else self.alive[: self.n_rows]

    def live_in_scope(self, scope: Scope | None, start: int, stop: int) -> Mask | None:
        """Return a mask of the live rows in ``start:stop`` that lie in `scope`.

        A `scope` of None is the whole ring. A result of None selects every row.
        """
        alive = None if self.alive is None or not self.n_dead else self.alive[start:stop]
        if scope is None:
            return alive
        inside = in_scope(self.position[start:stop], scope)
        return inside if alive is None else inside & alive

    def count(self, scope: Scope | None) -> int:
        """Count the live rows in `scope` (None for all)."""
        if scope is None:
            return self.n_rows - self.n_dead
        inside = self.live_in_scope(scope, 0, self.n_rows)
        return self.n_rows if inside is None else int(np.count_nonzero(inside))

    def _arrays(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return every underlying array, with the bytes that its first `n_rows` rows occupy."""
        # Copy to a list first: statistics are read from other threads while the columns change.
        columns: list[ColumnData | None] = [
            *self.data.values(),
            *self.valid.values(),
            self._positions,
            self.alive,
        ]
        return [part for column in columns if column is not None for part in column_buffers(column, n_rows)]
