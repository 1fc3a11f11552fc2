"""Assign dense group numbers for GROUP BY and DISTINCT, in order of first occurrence.

`totals` chains one `Numbering` per key column: the numbers of one column are the *parents* of the next.
"""

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, order_keys
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.base import I32
from crescando.compute.kernels.query_sets import factorize_direct, factorize_hashed

CELLS_MAX = 1 << 23
"""The most cells, in all and (`CELLS_PER_ROW`) per row; a wider range uses the hash table instead."""

CELLS_PER_ROW = 32

_NULL = 1 << 30
"""Marks the parent of a NULL in the hash table."""


class Numbering:
    """Numbers the distinct (parent, value) pairs, by a direct-address array of *cells* or a hash table."""

    def __init__(self) -> None:
        self.size = self._n_rows = 0
        self._known: list[tuple[I64, I64]] = []
        """The parents and keys by number, from which either table is rebuilt."""
        self._cells: I32 = np.zeros(0, np.int32)
        self._low, self._high, self._n_parents = 0, -1, 0
        self._table: I64 | None = None

    def number(self, parents: I64, n_parents: int, value: Value) -> tuple[I64, I64]:
        """Return the number of each row, and the rows at which new numbers first occur."""
        data = value.data if value.data.dtype.kind in "iu" else order_keys(value.data)
        parents, self._n_rows = np.require(parents, np.int64, ("C", "W")), self._n_rows + len(data)
        nulls = None if value.valid is None or value.valid.all() else (~value.valid).nonzero()[0]
        keys = np.require(data, np.int64, ("C", "W")) if nulls is None else data.astype(np.int64)
        if len(keys):
            self._cover(n_parents, int(data.min()), int(data.max()))
        if self._table is None:
            if nulls is not None:
                keys[nulls] = self._low - 1
            numbers, firsts = self._look_up(parents, keys)
        else:
            numbers, firsts = self._hash(*_marked(parents, keys, nulls))
        if len(firsts):
            new_nulls = None if value.valid is None else (~value.valid[firsts]).nonzero()[0]
            self._known.append(_marked(parents[firsts], keys[firsts], new_nulls))
        return numbers, firsts

    def _cover(self, n_parents: int, low: int, high: int) -> None:
        """Make the cells cover some more parents and keys if they can; otherwise use a hash table."""
        if not self._n_parents:
            self._low, self._high, self._n_parents = low, high, n_parents
        elif n_parents > self._n_parents or low < self._low or high > self._high:
            # Leave room, so that few extensions are needed.
            slack = (self._high - self._low) // 4
            self._low = self._low if low >= self._low else low - slack
            self._high = self._high if high <= self._high else high + slack
            self._n_parents = self._n_parents if n_parents <= self._n_parents else n_parents + n_parents // 2
        elif self._table is None:
            return
        n_cells, low = self._n_parents * (self._high - self._low + 2), self._low
        if n_cells > min(CELLS_MAX, CELLS_PER_ROW * self._n_rows) or max(self._high, -low) >= 1 << 62:
            if self._table is None:
                self._cells = np.zeros(0, np.int32)
                self._rehash(max(1 << 10, 1 << (8 * self.size).bit_length()))
            return
        self._table = None
        self._cells, self.size = np.full(n_cells, -1, np.int32), 0
        for parents, keys in self._known:
            self._look_up(parents & ~_NULL, np.where(parents & _NULL, low - 1, keys))

    def _look_up(self, parents: I64, keys: I64) -> tuple[I64, I64]:
        numbers, firsts = np.empty(len(keys), np.int64), np.empty(min(len(keys), len(self._cells)), np.int64)
        span, low = self._high - self._low + 2, self._low - 1
        n_new = kernels.selected(factorize_direct)(
            self._cells, self.size, span, low, parents, keys, numbers, firsts
        )
        self.size += n_new
        return numbers, firsts[:n_new].copy()

    def _hash(self, parents: I64, keys: I64) -> tuple[I64, I64]:
        numbers, found, start = np.empty(len(keys), np.int64), list[I64](), 0
        while self._table is not None:
            # Few collisions mean few mispredicted branches, which matters while the table fits the cache.
            size = len(self._table)
            firsts = np.empty(size // (8 if size < 1 << 15 else 2) - self.size, np.int64)
            n_done, n_new = kernels.selected(factorize_hashed)(
                self._table, self.size, parents[start:], keys[start:], numbers[start:], firsts
            )
            found.append(firsts[:n_new] + start)
            self.size, start = self.size + n_new, start + n_done
            if start == len(keys):
                break
            self._rehash(4 * size, [(parents[each], keys[each]) for each in found])
        return numbers, np.concatenate(found)

    def _rehash(self, size: int, recent: list[tuple[I64, I64]] | None = None) -> None:
        self._table, self.size = np.full((size, 2), -1), 0
        for parents, keys in (*self._known, *(recent or ())):
            self._hash(parents, keys)


def _marked(parents: I64, keys: I64, nulls: I64 | None) -> tuple[I64, I64]:
    """Normalize the NULLs of each parent; `keys` is changed."""
    if nulls is not None:
        parents = parents.copy()
        parents[nulls] |= _NULL
        keys[nulls] = 0
    return parents, keys
