"""A compact encoding for the dictionary codes of a string column whose values are nearly unique.

New strings get consecutive codes as rows arrive, so a row's code is usually its predecessor's plus one. The
column stores one bit per row and a base code per 64 rows, about a fifth of a byte per row
(`engine/kernels/sequential_codes.py`). Rows that repeat a string or were updated are listed as *exceptions*.
With too many of these, the segment falls back to plain codes. NULL rows decode to an arbitrary valid code.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.encoded import Packed
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.kernels.coding import NO_MASK
from crescando.engine.kernels.counting import count_up, find_counted, spread_counted, take_counted

I32 = NDArray[np.int32]

_WORD_ROWS = 64

_FEW = 16
"""At most one row in this many may be an exception."""

_SOME_ROWS = 1_024
"""This many rows from the middle are tried first, to reject unsuitable columns cheaply."""

_NONE: I32 = np.zeros(0, np.int32)


class Counted(Packed):
    """A column of sequential codes. Create it with `of`."""

    __slots__ = ("_bases", "_last", "_odd_codes", "_odd_rows", "_words")

    dtype = np.dtype(np.int32)

    def __init__(self, words: NDArray[np.uint64], bases: I32, last: int, rows: I32, codes: I32) -> None:
        self._words = words
        self._bases = bases
        self._last = last
        """The highest code appended so far."""
        self._odd_rows = rows
        self._odd_codes = codes

    @staticmethod
    def of(codes: NDArray[Any], valid: Mask | None, capacity: int) -> Counted | None:
        """Encode a column's first codes, or return None if there would be too many exceptions."""
        n_words = -(-capacity // _WORD_ROWS)
        empty = Counted(np.empty(n_words, np.uint64), np.empty(n_words, np.int32), 0, _NONE, _NONE)
        start = max(len(codes) - _SOME_ROWS, 0) // 2
        some = slice(start, start + _SOME_ROWS)
        looked_at = empty.appended(0, codes[some], None if valid is None else valid[some])
        return None if looked_at is None else empty.appended(0, codes, valid)

    def appended(self, n_rows: int, codes: NDArray[Any], valid: Mask | None) -> Counted | None:
        """Return the column with `codes` appended after `n_rows` rows, or None for too many exceptions."""
        codes = np.ascontiguousarray(codes, np.int32)
        mask = NO_MASK if valid is None else np.ascontiguousarray(valid)
        last, odd = kernels.selected(count_up)(codes, mask, n_rows, self._last, self._words, self._bases)
        rows = np.append(self._odd_rows, odd.astype(np.int32))
        if _FEW * len(rows) > n_rows + len(codes):
            return None
        return Counted(self._words, self._bases, last, rows, np.append(self._odd_codes, codes[odd - n_rows]))

    def changed(self, rows: I64, codes: NDArray[Any], valid: Mask | None, n_rows: int) -> Counted | None:
        """Return the column with new codes in existing rows, or None if it has too many exceptions."""
        differs = self[rows] != codes
        if valid is not None:
            differs &= valid
        new_rows, first = np.unique(rows[differs].astype(np.int32), return_index=True)
        new_codes = codes[differs][first]
        at = self._odd_rows.searchsorted(new_rows)
        is_new = at == self._odd_rows.searchsorted(new_rows, "right")
        odd_rows = np.insert(self._odd_rows, at[is_new], new_rows[is_new])
        if _FEW * len(odd_rows) > n_rows:
            return None
        odd_codes = np.insert(self._odd_codes, at[is_new], 0)
        odd_codes[odd_rows.searchsorted(new_rows)] = new_codes
        return Counted(self._words, self._bases, self._last, odd_rows, odd_codes)

    def __getitem__(self, rows: NDArray[Any] | slice) -> I32:
        """Return a copy of the given rows' codes."""
        if not isinstance(rows, slice):
            wide = np.ascontiguousarray(rows, np.int64)
            return kernels.selected(take_counted)(
                self._words, self._bases, self._odd_rows, self._odd_codes, wide
            )
        start, stop, _ = rows.indices(len(self._words) * _WORD_ROWS)
        codes: I32 = np.empty(max(stop - start, 0), np.int32)
        kernels.selected(spread_counted)(self._words, self._bases, start, codes)
        first, end = self._odd_rows.searchsorted(np.array((start, start + len(codes)), np.int32)).tolist()
        codes[self._odd_rows[first:end] - start] = self._odd_codes[first:end]
        return codes

    def find(self, keys: I64, start: int, stop: int) -> tuple[I64, I64]:
        """Return the rows in ``start:stop`` whose code is in `keys`, ascending, and each code's index in
        `keys`.

        `keys` must be sorted and distinct. The compiled kernel uses binary search instead of a scan.
        """
        if stop <= start or not len(keys):
            return np.zeros(0, np.int64), np.zeros(0, np.int64)
        rows, places = kernels.selected(find_counted)(self._words, self._bases, start, stop, keys)
        first, end = np.searchsorted(self._odd_rows, (start, stop)).tolist()
        if first == end:
            return rows, places
        odd, codes = self._odd_rows[first:end], self._odd_codes[first:end]
        kept = odd[np.minimum(np.searchsorted(odd, rows), len(odd) - 1)] != rows
        at = np.minimum(np.searchsorted(keys, codes), len(keys) - 1)
        more = (keys[at] == codes).nonzero()[0]
        rows, places = np.append(rows[kept], odd[more]), np.append(places[kept], at[more])
        order = np.argsort(rows)
        return rows[order], places[order]

    def parts(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the underlying arrays and their used sizes."""
        n_words = -(-n_rows // _WORD_ROWS)
        counted = [(array, array.itemsize * n_words) for array in (self._words, self._bases)]
        return [*counted, *((array, array.nbytes) for array in (self._odd_rows, self._odd_codes))]
