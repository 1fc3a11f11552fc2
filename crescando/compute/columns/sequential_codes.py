"""A compact encoding for the dictionary codes of a string column whose values are nearly unique.

New strings get consecutive codes as rows arrive, so a row's code is usually its predecessor's plus one. The
column stores one bit per row and a base code per 64 rows, about a fifth of a byte per row
(`compute/kernels/sequential_codes.py`). Rows that repeat a string or were updated are listed as *exceptions*.
With too many of these, the segment falls back to plain codes. NULL rows decode to an arbitrary valid code.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.buffers import IncomingBuffer, OutgoingBuffers, require
from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.encoded import EncodedColumn
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.kernels.rows import SEQUENTIAL
from crescando.compute.kernels.sequential_codes import (
    decode_sequential,
    encode_sequential,
    find_sequential,
    take_sequential,
)
from crescando.compute.kernels.string_codes import NO_MASK

I32 = NDArray[np.int32]

_WORD_ROWS = 64

_ROWS_PER_EXCEPTION = 16
"""At most one row in this many may be an exception."""

_SPARE_EXCEPTIONS = 128

_SAMPLE_ROWS = 1_024
"""This many rows from the middle are tried first, to reject unsuitable columns cheaply."""

_NONE: I32 = np.zeros(0, np.int32)


class SequentialCodes(EncodedColumn):
    """A column of sequential codes. Create it with `of`."""

    __slots__ = ("_bases", "_codes", "_rows", "_state", "_words")

    dtype = np.dtype(np.int32)

    def __init__(
        self, words: NDArray[np.uint64], bases: I32, last: int, rows: I32, codes: I32, n_spare: int = 0
    ) -> None:
        self._words = words
        self._bases = bases
        self._state = np.array((last, len(rows)), np.int64)
        """The highest code appended so far, and the number of exceptions. `rows_compiled` updates both."""
        if n_spare:
            rows, codes = (np.append(each, np.zeros(n_spare, np.int32)) for each in (rows, codes))
        self._rows, self._codes = rows, codes

    @property
    def _exception_rows(self) -> I32:
        return self._rows[: self._state.item(1)]

    @property
    def _exception_codes(self) -> I32:
        return self._codes[: self._state.item(1)]

    @staticmethod
    def of(codes: NDArray[Any], valid: Mask | None, capacity: int) -> SequentialCodes | None:
        """Encode a column's first codes, or return None if there would be too many exceptions."""
        n_words = -(-capacity // _WORD_ROWS)
        empty = SequentialCodes(np.empty(n_words, np.uint64), np.empty(n_words, np.int32), 0, _NONE, _NONE)
        start = max(len(codes) - _SAMPLE_ROWS, 0) // 2
        sample = slice(start, start + _SAMPLE_ROWS)
        trial = empty.appended(0, codes[sample], None if valid is None else valid[sample])
        return None if trial is None else empty.appended(0, codes, valid)

    def appended(self, n_rows: int, codes: NDArray[Any], valid: Mask | None) -> SequentialCodes | None:
        """Return the column with `codes` appended after `n_rows` rows, or None for too many exceptions."""
        codes = np.ascontiguousarray(codes, np.int32)
        mask = NO_MASK if valid is None else np.ascontiguousarray(valid)
        last, exceptions = kernels.selected(encode_sequential)(
            codes, mask, n_rows, self._state.item(0), self._words, self._bases
        )
        rows = np.append(self._exception_rows, exceptions.astype(np.int32))
        if _ROWS_PER_EXCEPTION * len(rows) > n_rows + len(codes):
            return None
        return SequentialCodes(
            self._words, self._bases, last, rows, np.append(self._exception_codes, codes[exceptions - n_rows])
        )

    def updated(
        self, rows: I64, codes: NDArray[Any], valid: Mask | None, n_rows: int
    ) -> SequentialCodes | None:
        """Return the column with new codes in existing rows, or None if it has too many exceptions."""
        differs = self[rows] != codes
        if valid is not None:
            differs &= valid
        new_rows, first = np.unique(rows[differs].astype(np.int32), return_index=True)
        new_codes = codes[differs][first]
        at = self._exception_rows.searchsorted(new_rows)
        is_new = at == self._exception_rows.searchsorted(new_rows, "right")
        exception_rows = np.insert(self._exception_rows, at[is_new], new_rows[is_new])
        if _ROWS_PER_EXCEPTION * len(exception_rows) > n_rows:
            return None
        exception_codes = np.insert(self._exception_codes, at[is_new], 0)
        exception_codes[exception_rows.searchsorted(new_rows)] = new_codes
        # Until a snapshot shares the column, a kernel can add this many exceptions in place.
        n_spare = min(n_rows // _ROWS_PER_EXCEPTION - len(exception_rows), _SPARE_EXCEPTIONS)
        return SequentialCodes(
            self._words, self._bases, self._state.item(0), exception_rows, exception_codes, n_spare
        )

    def __getitem__(self, rows: NDArray[Any] | slice) -> I32:
        """Return a copy of the given rows' codes."""
        if not isinstance(rows, slice):
            wide = np.ascontiguousarray(rows, np.int64)
            return kernels.selected(take_sequential)(
                self._words, self._bases, self._exception_rows, self._exception_codes, wide
            )
        start, stop, _ = rows.indices(len(self._words) * _WORD_ROWS)
        codes: I32 = np.empty(max(stop - start, 0), np.int32)
        kernels.selected(decode_sequential)(self._words, self._bases, start, codes)
        first, end = self._exception_rows.searchsorted(
            np.array((start, start + len(codes)), np.int32)
        ).tolist()
        codes[self._exception_rows[first:end] - start] = self._exception_codes[first:end]
        return codes

    def find(self, keys: I64, start: int, stop: int) -> tuple[I64, I64]:
        """Return the rows in ``start:stop`` with a code in `keys`, ascending, and their indexes into `keys`.

        `keys` must be sorted and distinct. The compiled kernel uses binary search instead of a scan.
        """
        if stop <= start or not len(keys):
            return np.zeros(0, np.int64), np.zeros(0, np.int64)
        rows, key_indices = kernels.selected(find_sequential)(self._words, self._bases, start, stop, keys)
        first, end = np.searchsorted(self._exception_rows, (start, stop)).tolist()
        if first == end:
            return rows, key_indices
        exceptions, codes = self._exception_rows[first:end], self._exception_codes[first:end]
        kept = exceptions[np.minimum(np.searchsorted(exceptions, rows), len(exceptions) - 1)] != rows
        at = np.minimum(np.searchsorted(keys, codes), len(keys) - 1)
        extra = (keys[at] == codes).nonzero()[0]
        rows, key_indices = np.append(rows[kept], exceptions[extra]), np.append(key_indices[kept], at[extra])
        order = np.argsort(rows)
        return rows[order], key_indices[order]

    def describe(self, descriptor: Descriptor, capacity: int) -> list[int]:
        """Return the column's words of a segment's descriptor, from `kernels.rows.ENCODING` on."""
        n_words, n, hold = -(-capacity // _WORD_ROWS), len(self._rows), descriptor.hold
        exceptions = hold(self._rows), hold(self._codes, n), n
        return [
            SEQUENTIAL,
            hold(self._words, n_words),
            hold(self._bases, n_words),
            hold(self._state),
            *exceptions,
        ]

    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the underlying arrays and their used sizes."""
        n_words = -(-n_rows // _WORD_ROWS)
        bitmap = [(array, array.itemsize * n_words) for array in (self._words, self._bases)]
        return [*bitmap, *((array, array.nbytes) for array in (self._rows, self._codes))]

    def write(self, n_rows: int, buffers: OutgoingBuffers) -> tuple[int, ...]:
        """Add the stored form of the first rows to some buffers, and return its indexes."""
        n_words, n_exceptions = -(-n_rows // _WORD_ROWS), self._exception_rows.searchsorted(n_rows)
        bitmap = buffers.add(self._words[:n_words]), buffers.add(self._bases[:n_words])
        return *bitmap, buffers.add(self._rows[:n_exceptions]), buffers.add(self._codes[:n_exceptions])

    @staticmethod
    def read(
        buffers: Sequence[IncomingBuffer], n_rows: int, capacity: int, n_strings: int
    ) -> SequentialCodes:
        """Validate and return a stored column, whose codes must be below `n_strings`."""
        require(n_rows, "sequential codes have no rows")
        n_words, n_words_max = -(-n_rows // _WORD_ROWS), -(-capacity // _WORD_ROWS)
        words = buffers[0].array(np.uint64, n_words, n_words_max)
        bases = buffers[1].array(np.int32, n_words, n_words_max)
        rows = buffers[2].array(np.int32, buffers[2].size // 4)
        codes = buffers[3].array(np.int32, len(rows))
        if n_used := n_rows % _WORD_ROWS:
            words[n_words - 1] &= np.uint64((1 << n_used) - 1)
        highest = bases[:n_words] + np.bitwise_count(words[:n_words]).astype(np.int64)
        require((bases[:n_words] >= np.append(0, highest[:-1])).all(), "sequential codes do not ascend")
        require(
            (np.diff(rows.astype(np.int64), prepend=-1, append=n_rows) > 0).all(), "exceptions do not ascend"
        )
        last = int(highest[-1])
        are_inside = last < n_strings and codes.min(initial=0) >= 0 and codes.max(initial=0) < n_strings
        require(are_inside, "a code lies outside its dictionary")
        return SequentialCodes(words, bases, last, rows, codes)
