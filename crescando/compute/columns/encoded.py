"""The interface of encoded columns, and the bit-packed Boolean column.

A segment stores each column either as a plain NumPy array or as an `EncodedColumn`. Both are indexed by a
slice or an array of rows and return decoded values, so readers need not know the encoding.

A segment snapshot shares its columns with the segment. Appending leaves the existing rows intact, but the
segment must copy a shared column before it overwrites any of them.
"""

from abc import ABC, abstractmethod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.descriptor import Descriptor
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.kernels.packing import take_bits
from crescando.compute.kernels.rows import FLOATING, SIGNED, UNSIGNED


class EncodedColumn(ABC):
    """One column of a segment in a compact encoding; `dtype` is that of the decoded values."""

    __slots__ = ()

    dtype: np.dtype[Any]

    @abstractmethod
    def __getitem__(self, rows: NDArray[Any] | slice) -> NDArray[Any]:
        """Return a decoded copy of the given rows."""

    def item(self, row: int) -> Any:
        """Return the value of one row as a Python number."""
        return self[np.array([row])].item(0)

    def describe(self, descriptor: Descriptor, capacity: int) -> list[int]:
        """Return the column's words of a segment's descriptor, from `kernels.rows.ENCODING` on."""
        raise NotImplementedError(f"no kernel reads a {type(self).__name__}")

    @abstractmethod
    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return each underlying array, with the number of its bytes that the first `n_rows` rows use."""


ColumnData = NDArray[Any] | EncodedColumn
"""The storage of one column: a plain array or an encoded column."""


def column_buffers(column: ColumnData, n_rows: int) -> list[tuple[NDArray[Any], int]]:
    """Return `EncodedColumn.buffers` for either kind of storage."""
    return [(column, column.itemsize * n_rows)] if isinstance(column, np.ndarray) else column.buffers(n_rows)


def describe_column(column: ColumnData, descriptor: Descriptor, capacity: int) -> list[int]:
    """Return `EncodedColumn.describe` for either kind of storage."""
    if isinstance(column, EncodedColumn):
        return column.describe(descriptor, capacity)
    encoding = {"i": SIGNED, "u": UNSIGNED, "b": UNSIGNED, "f": FLOATING}[column.dtype.kind]
    return [encoding, descriptor.hold(column, capacity), column.itemsize, 0, 1, 0, 0]


U8 = NDArray[np.uint8]

DENSE_ROWS_MIN, DENSE_SPAN_MAX = 256, 64
"""So many bits, at most this far apart on average, are written faster by unpacking all between them."""


class BitColumn(EncodedColumn):
    """A Boolean column with one bit per row, least significant bit first. Reads return ordinary masks."""

    __slots__ = ("packed",)

    dtype = np.dtype(np.bool_)

    def __init__(self, packed: U8) -> None:
        self.packed = packed

    @staticmethod
    def of(capacity: int, is_set: bool) -> BitColumn:
        """Return a column whose bits all equal `is_set`."""
        return BitColumn(np.full(-(-capacity // 8), 0xFF if is_set else 0, np.uint8))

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
        """Write the given rows' bits, or set them if `values` is None. All other bits are preserved."""
        if not isinstance(rows, slice):
            current = self[rows]
            if not np.count_nonzero(~current if values is None else current != values):
                return
            if len(rows) >= DENSE_ROWS_MIN:
                span = slice(int(rows.min()), int(rows.max()) + 1)
                if span.stop - span.start <= DENSE_SPAN_MAX * len(rows):
                    bits = self[span]
                    bits[rows - span.start] = True if values is None else values
                    self.put(span, bits)
                    return
            byte_indices, bit = rows >> 3, np.uint8(1) << (rows & 7).astype(np.uint8)
            new_bits = bit if values is None else np.where(values, bit, np.uint8(0))
            np.bitwise_and.at(self.packed, byte_indices, ~bit)
            np.bitwise_or.at(self.packed, byte_indices, new_bits)
            return
        first, stop = rows.start // 8, -(-rows.stop // 8)
        unpacked = np.unpackbits(self.packed[first:stop], bitorder="little")
        unpacked[rows.start - 8 * first : rows.stop - 8 * first] = True if values is None else values
        self.packed[first:stop] = np.packbits(unpacked, bitorder="little")

    def buffers(self, n_rows: int) -> list[tuple[NDArray[Any], int]]:
        """Return the bitmap and its used size."""
        return [(self.packed, -(-n_rows // 8))]
