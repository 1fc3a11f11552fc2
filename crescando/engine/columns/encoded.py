"""The interface of encoded columns, and the bit-packed Boolean column.

A segment stores each column either as a plain NumPy array or as an `EncodedColumn`. Both are indexed by a
slice
or an array of rows and return decoded values, so readers need not know the encoding.

A segment snapshot shares its columns with the segment. Appending leaves the existing rows intact, but the
segment must copy a shared column before it overwrites any of them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.kernels.packing import take_bits


class Packed(ABC):
    """One column of a segment in a compact encoding; `dtype` is that of the decoded values."""

    __slots__ = ()

    dtype: np.dtype[Any]

    @abstractmethod
    def __getitem__(self, rows: NDArray[Any] | slice) -> NDArray[Any]:
        """Return a decoded copy of the given rows."""

    def item(self, row: int) -> Any:
        """Return the value of one row as a Python number."""
        return self[np.array([row])].item(0)

    @abstractmethod
    def parts(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return each underlying array, with the number of its bytes that the first `n_rows` rows use."""


Lane = NDArray[Any] | Packed
"""The storage of one column: a plain array or an encoded column."""


def lane_parts(lane: Lane, n_rows: int) -> list[tuple[NDArray[Any], int]]:
    """Return `EncodedColumn.buffers` for either kind of storage."""
    return [(lane, lane.itemsize * n_rows)] if isinstance(lane, np.ndarray) else lane.parts(n_rows)


U8 = NDArray[np.uint8]


class Bits(Packed):
    """A Boolean column with one bit per row, least significant bit first. Reads return ordinary masks."""

    __slots__ = ("packed",)

    dtype = np.dtype(np.bool_)

    def __init__(self, packed: U8) -> None:
        self.packed = packed

    @staticmethod
    def of(capacity: int, is_set: bool) -> Bits:
        """Return a column whose bits all equal `is_set`."""
        return Bits(np.full(-(-capacity // 8), 0xFF if is_set else 0, np.uint8))

    def __getitem__(self, rows: NDArray[Any] | slice) -> Mask:
        """Return the bits of the given rows."""
        if not isinstance(rows, slice):
            return kernels.selected(take_bits)(self.packed, np.ascontiguousarray(rows, np.int64))
        start, stop, _ = rows.indices(8 * len(self.packed))
        first = start // 8
        unpacked = np.unpackbits(self.packed[first : -(-stop // 8)], bitorder="little")
        return unpacked[start - 8 * first : max(stop, start) - 8 * first].view(np.bool_)

    def item(self, row: int) -> bool:
        """Return the bit of one row."""
        return bool(self.packed.item(row >> 3) >> (row & 7) & 1)

    def put(self, rows: I64 | slice, values: Mask | None) -> None:
        """Write the given rows' bits, or set them if `values` is None. Other bits of their bytes are
        preserved.
        """
        if not isinstance(rows, slice):
            held = self[rows]
            if not np.count_nonzero(~held if values is None else held != values):
                return
            places, bit = rows >> 3, np.uint8(1) << (rows & 7).astype(np.uint8)
            kept = bit if values is None else np.where(values, bit, np.uint8(0))
            np.bitwise_and.at(self.packed, places, ~bit)
            np.bitwise_or.at(self.packed, places, kept)
            return
        first, stop = rows.start // 8, -(-rows.stop // 8)
        whole = np.unpackbits(self.packed[first:stop], bitorder="little")
        whole[rows.start - 8 * first : rows.stop - 8 * first] = True if values is None else values
        self.packed[first:stop] = np.packbits(whole, bitorder="little")

    def parts(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the bitmap and its used size."""
        return [(self.packed, -(-n_rows // 8))]
