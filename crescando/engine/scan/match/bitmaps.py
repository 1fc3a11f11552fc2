"""The matches of some operations on a block, as one bit per operation and row.

The comparison table and the query sets produce bitmaps. Aggregates and limits consume them directly, which
avoids listing every matching row.
"""

from collections.abc import Iterator
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.kernels.base import U64
from crescando.compute.kernels.query_sets import list_rows
from crescando.engine.scan.match.index import chunk_bounds
from crescando.engine.scan.match.matcher import Matched
from crescando.engine.storage.segment import Block

OPERATIONS_MAX = 256
"""The most operations whose bitmaps are held at once."""


class Bitmaps(msgspec.Struct):
    """For each of some operations, the rows on which its predicate is TRUE, and their number."""

    operations: I64
    words: U64
    counts: I64

    def pick(self, chosen: I64) -> Bitmaps:
        """Return the bitmaps at some ascending indices."""
        first, n = int(chosen[0]) if len(chosen) else 0, len(chosen)
        subset = slice(first, first + n) if n and chosen[-1] == first + n - 1 else chosen
        return Bitmaps(self.operations[subset], self.words[subset], self.counts[subset])

    def trimmed(self, block: Block) -> tuple[Block, Bitmaps]:
        """Return the part of a block from the first to the last word with a match, and its bitmaps."""
        is_used = np.logical_or.reduce(self.words != 0).tobytes()
        first, end = is_used.find(1), is_used.rfind(1) + 1
        if first < 0 or end - first == len(is_used):
            return block, self
        start, stop = block.start + 64 * first, min(block.start + 64 * end, block.stop)
        part = Block(block.segment, start, stop, block.types, block.dictionaries)
        return part, Bitmaps(self.operations, np.ascontiguousarray(self.words[:, first:end]), self.counts)

    def split(self, block: Block, n_rows: int) -> Iterator[tuple[Block, Bitmaps]]:
        """Split a block and its bitmaps into sub-blocks of about `n_rows` rows."""
        step = max(n_rows // 64, 1)
        if step >= self.words.shape[1]:
            yield block, self
            return
        for first in range(0, self.words.shape[1], step):
            words, start = self.words[:, first : first + step].copy(), block.start + 64 * first
            sub_block = Block(
                block.segment, start, min(start + 64 * step, block.stop), block.types, block.dictionaries
            )
            yield (
                sub_block,
                Bitmaps(self.operations, words, np.bitwise_count(words).sum(axis=1, dtype=np.int64)),
            )

    def padded(self, numbers: NDArray[Any], dtype: type[np.signedinteger[Any]]) -> NDArray[Any]:
        """Return a number for each row as `reduce_lanes` needs them, aligned to cache lines."""
        buffer = np.empty(64 * self.words.shape[1] + 16, dtype)
        aligned = buffer[-buffer.ctypes.data % 64 // buffer.itemsize :][: len(buffer) - 16]
        aligned[: len(numbers)] = numbers
        return aligned

    def pairs(self) -> Iterator[Matched]:
        """Yield the matches as (row, operation) pairs, in chunks of bounded size."""
        for start, stop in chunk_bounds(self.counts) if self.counts.any() else ():
            counts = self.counts[start:stop]
            rows = kernels.selected(list_rows)(self.words[start:stop], counts)
            yield Matched(rows, self.operations[start:stop].repeat(counts), None)


def packed(mask: Mask) -> U64:
    """Return a mask as a matrix of one bitmap."""
    words = np.zeros((1, -(-len(mask) // 64)), np.uint64)
    words.view(np.uint8)[0, : -(-len(mask) // 8)] = np.packbits(mask, bitorder="little")
    return words


def slices(operations: I64) -> Iterator[I64]:
    """Divide operations so that the memory of their bitmaps is bounded."""
    return (operations[at : at + OPERATIONS_MAX] for at in range(0, len(operations), OPERATIONS_MAX))
