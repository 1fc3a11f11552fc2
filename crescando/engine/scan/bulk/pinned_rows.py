"""Keep the row numbers that a pinned read has matched, and choose those of each page."""

from collections import deque

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.engine.storage.segment import Segment
from crescando.types import KeyRange

Chosen = list[tuple[Segment, I64]]
"""Some rows, by segment. No list is empty."""

Place = tuple[int, int]
"""A sub-range, and a number of rows within it."""


class RowsInOrder:
    """The matches of a read with one sub-range, in their stored order. It holds those from `first` on."""

    def __init__(self) -> None:
        self._chunks: deque[tuple[Segment, I64]] = deque()
        self.first = self.n_matched = self.n_given = 0
        self._is_finished = False

    @property
    def n_bytes(self) -> int:
        """The memory of the row numbers."""
        return sum(rows.nbytes for _, rows in self._chunks)

    def add(self, segment: Segment, rows: I64) -> None:
        """Add the next matches."""
        n_skipped = max(self.first - self.n_matched, 0)
        self.n_matched += len(rows)
        if n_skipped < len(rows):
            self._chunks.append((segment, rows[n_skipped:]))

    def finish(self) -> None:
        """Record that all rows are matched."""
        self._is_finished = True

    def skip_to(self, offset: int) -> None:
        """Drop the matches before an offset, including those that are still to come."""
        n_skipped, self.first = offset - self.first, offset
        while self._chunks and n_skipped:
            segment, rows = self._chunks.popleft()
            if n_skipped < len(rows):
                self._chunks.appendleft((segment, rows[n_skipped:]))
            n_skipped = max(n_skipped - len(rows), 0)

    def page(self, subrange: int, offset: int, n_rows_max: int) -> tuple[Chosen, Place]:
        """Return the rows of a page, and the place that follows it."""
        if subrange:
            return [], (1, 0)
        chosen: Chosen = []
        for segment, rows in _sliced(list(self._chunks), offset - self.first, n_rows_max):
            if chosen and chosen[-1][0] is segment:
                chosen[-1] = segment, np.concatenate((chosen[-1][1], rows))
            else:
                chosen.append((segment, rows))
        self.n_given = end = offset + sum(len(rows) for _, rows in chosen)
        return chosen, (1, 0) if self._is_finished and end >= self.n_matched else (0, end)


class RowsByStrip:
    """The matches of a read with several sub-ranges, which it sorts by them."""

    def __init__(self, key_range: KeyRange, n_subranges: int) -> None:
        self._low, self._n_subranges = key_range.low, n_subranges
        self._width = -(-(key_range.high - key_range.low + 1) // n_subranges)
        self._unsorted: dict[Segment, list[tuple[I64, I64]]] = {}
        """Rows, with the sub-range of each."""
        self._sorted: list[tuple[Segment, I64, I64]] = []
        """Rows in the order of their sub-ranges, with the offsets at which those begin and the last ends."""
        self.n_matched = 0

    @property
    def n_bytes(self) -> int:
        """The memory of the row numbers."""
        unsorted = sum(2 * rows.nbytes for chunks in self._unsorted.values() for rows, _ in chunks)
        return unsorted + sum(rows.nbytes + ends.nbytes for _, rows, ends in self._sorted)

    def add(self, segment: Segment, rows: I64) -> None:
        """Add the next matches."""
        subranges = (segment.position[rows] - np.uint64(self._low)) // np.uint64(self._width)
        self._unsorted.setdefault(segment, []).append((rows, subranges.astype(np.int64)))
        self.n_matched += len(rows)

    def finish(self) -> None:
        """Sort the rows by sub-range, once all are matched."""
        unsorted, self._unsorted = self._unsorted, {}
        # Radix sort needs fewer passes for 16-bit keys.
        kind = np.uint16 if self._n_subranges <= 1 << 16 else np.int64
        for segment, chunks in unsorted.items():
            rows, subranges = map(np.concatenate, zip(*chunks, strict=True))
            ends = np.append(0, np.cumsum(np.bincount(subranges, minlength=self._n_subranges)))
            self._sorted.append((segment, rows[np.argsort(subranges.astype(kind), kind="stable")], ends))

    def page(self, subrange: int, offset: int, n_rows_max: int) -> tuple[Chosen, Place]:
        """Return the rows of a page, and the place that follows it.

        A page holds whole sub-ranges, or part of one that is too large or already begun.
        """
        ends = sum((each for _, _, each in self._sorted), np.zeros(self._n_subranges + 1, np.int64))
        last = int(np.searchsorted(ends, int(ends[subrange]) + n_rows_max, "right")) - 1
        if not offset and last > subrange:
            return _sliced(self._between(subrange, last), 0, n_rows_max), (last, 0)
        if subrange == self._n_subranges:
            return [], (subrange, 0)
        end = offset + n_rows_max
        after = (subrange, end) if end < int(ends[subrange + 1] - ends[subrange]) else (subrange + 1, 0)
        return _sliced(self._between(subrange, subrange + 1), offset, n_rows_max), after

    def _between(self, first: int, last: int) -> Chosen:
        return [(segment, rows[ends[first] : ends[last]]) for segment, rows, ends in self._sorted]


def _sliced(chunks: Chosen, offset: int, limit: int) -> Chosen:
    """Return up to `limit` rows, after skipping `offset`."""
    chosen: Chosen = []
    for segment, rows in chunks:
        subset = rows[offset : offset + limit]
        offset, limit = max(offset - len(rows), 0), limit - len(subset)
        if len(subset):
            chosen.append((segment, subset))
    return chosen
