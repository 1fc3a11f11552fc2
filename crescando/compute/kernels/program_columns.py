"""The parts of the kernel of `programs` that read memory by address: zones, tests and loads.

Nothing checks an address or an index. The scan's binding and its table states keep the memory alive.
"""

import ctypes
import sys
from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.base import I64, Mask, kernel
from crescando.compute.kernels.program_format import ROW_BITS, ZONE_ROWS
from crescando.compute.kernels.rows import (
    ALIVE,
    BASE,
    BASES,
    CAPACITY,
    COLUMN_WORDS,
    COLUMNS,
    DATA,
    DIVIDED,
    ENCODING,
    EXCEPTION_CODES,
    EXCEPTION_ROWS,
    FLOATING,
    SCALE,
    SEQUENTIAL,
    SPARE_BITS,
    STATE,
    UNSIGNED,
    VALID,
    WIDTH,
)
from crescando.compute.kernels.sequential_codes import take_sequential

ROW_MASK = (1 << ROW_BITS) - 1

_SAMPLED_ZONES, _SAMPLED_ROWS = 16, 512

_MEMORY: Any = ctypes.c_char * (sys.maxsize // 2 + 1)
"""The memory from some address on. One type serves all arrays, since ctypes is slow to create a type."""


def view(address: int, n: int, dtype: DTypeLike = np.int64) -> NDArray[Any]:
    """Return the array of `n` elements at an address, without copying it."""
    return np.frombuffer(_MEMORY.from_address(address), dtype, n) if n else np.empty(0, dtype)


def gather(address: int, indices: I64, dtype: DTypeLike = np.int64) -> I64:
    """Return some elements of the integer array at an address, whose length is unknown."""
    return np.frombuffer(_MEMORY.from_address(address), dtype)[indices].astype(np.int64, copy=False)


def _values(column: list[int], rows: I64) -> I64:
    """Decode some rows of a column in any encoding."""
    encoding, data, width = column[ENCODING], column[DATA], column[WIDTH]
    if encoding == SEQUENTIAL:
        n_words = (int(rows.max(initial=0)) >> 6) + 1
        bitmap, bases = view(data, n_words, np.uint64), view(column[BASES], n_words, np.int32)
        exceptions = view(column[EXCEPTION_ROWS], column[STATE], np.int32)
        codes = view(column[EXCEPTION_CODES], column[STATE], np.int32)
        return take_sequential(bitmap, bases, exceptions, codes, rows).astype(np.int64)
    if width == 3:
        offsets = 3 * rows
        numbers = gather(data + 2, offsets, np.int8) << 16
        numbers |= gather(data + 1, offsets, np.uint8) << 8 | gather(data, offsets, np.uint8)
    else:
        numbers = gather(data, rows, np.uint8 if encoding == UNSIGNED and width == 1 else f"i{width}")
    if encoding == FLOATING and width == 4:
        return numbers.astype(np.int32).view(np.float32).astype(np.float64).view(np.int64)
    if encoding == DIVIDED:
        return (numbers / -column[SCALE]).view(np.int64)
    if column[BASE] == 0 and column[SCALE] == 1:
        return numbers
    values: I64 = column[BASE] + column[SCALE] * numbers
    return values << column[SPARE_BITS] >> column[SPARE_BITS]


def _validity(column: list[int], rows: I64) -> I64:
    """Return 1 for each row that is not NULL, and 0 for the others."""
    if not column[VALID]:
        return np.ones(len(rows), np.int64)
    return gather(column[VALID], rows >> 3, np.uint8) >> (rows & 7) & 1


def _may_contain(ends: I64, low: int, high: int) -> Mask:
    """Return which zones may have a key in an interval, given a row of `storage.zones` ends for each."""
    depth = ends.shape[1] // 2
    overlaps = (ends[:, 0] <= high) & (low <= ends[:, -1])
    # The ends list all keys outside the core, which lies between the two in the middle.
    outside_core = overlaps & ((high < ends[:, depth - 1]) | (ends[:, depth] < low))
    listed = ends[outside_core]
    overlaps[outside_core] = ((low <= listed) & (listed <= high)).any(axis=1)
    return overlaps


def _required(tests: I64) -> list[list[int]]:
    return [x for x in tests.tolist() if x[ops.COLUMN] != ops.NO_COLUMN and not x[ops.IS_ALTERNATIVE]]


class Layout:
    """The stored columns of a table. The `tests` that its methods take have one row for each test."""

    def __init__(self, address: int) -> None:
        self._address = address
        self.n_segments: int
        self.n_segments, self._segment_words = view(address, ops.LAYOUT_WORDS).tolist()

    def n_rows(self, segment: int) -> int:
        """Return the number of a segment's rows, with its tombstones."""
        return self._words(segment, CAPACITY, 1)[0]

    def values(self, column: int, places: I64) -> I64:
        """Return a column at some places. Floats are the bits of a float64."""
        return self._by_segment(places, lambda segment, rows: _values(self._column(segment, column), rows))

    def validity(self, column: int, places: I64) -> I64:
        """Return 1 for each place at which a column is not NULL, and 0 for the others."""
        return self._by_segment(places, lambda segment, rows: _validity(self._column(segment, column), rows))

    def liveness(self, places: I64) -> I64:
        """Return 1 for each place that has a row that is not deleted, and 0 for the others."""
        return self._by_segment(places, self._liveness)

    def matching_zones(self, tests: I64, segment: int) -> I64:
        """Return the zones of a segment whose bounds allow rows that pass all tests."""
        matches = np.ones(-(-self.n_rows(segment) // ZONE_ROWS), np.bool_)
        for test in _required(tests):
            low, high = test[ops.LOW], test[ops.HIGH]
            if low > high:
                matches[:] = False
            elif test[ops.ZONES]:
                address, n_zones, depth = view(test[ops.ZONES] + 8 * ops.ENDS_WORDS * segment, 3).tolist()
                n_zones = min(n_zones, len(matches))
                ends = view(address, n_zones * 2 * depth).reshape(n_zones, 2 * depth)
                matches[:n_zones] &= _may_contain(ends, low, high)
        return matches.nonzero()[0]

    def passing_rows(self, tests: I64, segment: int, zone: int, n_rows_max: int = ZONE_ROWS) -> I64:
        """Return the live rows among the first of a zone that pass all tests."""
        rows = np.arange(zone * ZONE_ROWS, min(zone * ZONE_ROWS + n_rows_max, self.n_rows(segment)))
        for test in _required(tests):
            column = self._column(segment, test[ops.COLUMN])
            values = _values(column, rows)
            rows = rows.compress((test[ops.LOW] <= values) & (values <= test[ops.HIGH]))
            if column[VALID]:
                rows = rows.compress(_validity(column, rows))
        alive = self._words(segment, ALIVE, 1)[0]
        return rows.compress(gather(alive, rows, np.uint8)) if alive else rows

    def _words(self, segment: int, first: int, n: int) -> list[int]:
        offset = ops.LAYOUT_WORDS + segment * self._segment_words + first
        words: list[int] = view(self._address + 8 * offset, n).tolist()
        return words

    def _column(self, segment: int, column: int) -> list[int]:
        return self._words(segment, COLUMNS + COLUMN_WORDS * column, COLUMN_WORDS)

    def _liveness(self, segment: int, rows: I64) -> I64:
        exists = rows < self.n_rows(segment)
        is_live = exists.astype(np.int64)
        if alive := self._words(segment, ALIVE, 1)[0]:
            is_live[exists] = gather(alive, rows[exists], np.uint8)
        return is_live

    def _by_segment(self, places: I64, read: Callable[[int, I64], I64]) -> I64:
        segments, rows = places >> ROW_BITS, places & ROW_MASK
        if len(places) and segments.min() == segments.max():
            return read(segments.item(0), rows)
        found = np.empty(len(places), np.int64)
        for segment in np.bincount(segments).nonzero()[0].tolist():
            own = (segments == segment).nonzero()[0]
            found[own] = read(segment, rows[own])
        return found


@kernel
def complete_layout(layout: I64) -> int:
    """Replace the address of each count of exceptions by the count, and return the layout's address."""
    n_segments, segment_words = layout[: ops.LAYOUT_WORDS].tolist()
    segments = layout[ops.LAYOUT_WORDS :][: n_segments * segment_words].reshape(n_segments, segment_words)
    is_sequential = segments[:, COLUMNS + ENCODING :: COLUMN_WORDS] == SEQUENTIAL
    states = segments[:, COLUMNS + STATE :: COLUMN_WORDS]
    states[is_sequential] = [view(address, 2)[1] for address in states[is_sequential].tolist()]
    return layout.ctypes.data


@kernel
def estimate(layout: int, tests: I64) -> tuple[int, int]:
    """Return the rows in the zones that some tests select, and about how many of them pass."""
    table, tests = Layout(layout), tests.reshape(-1, ops.TEST_WORDS)
    zones: list[tuple[int, int, int]] = []
    for segment in range(table.n_segments):
        n_stored = table.n_rows(segment)
        for zone in table.matching_zones(tests, segment).tolist():
            zones.append((segment, zone, min(n_stored - zone * ZONE_ROWS, ZONE_ROWS)))
    step, n_sampled, n_passed = max(len(zones) // _SAMPLED_ZONES, 1), 0, 0
    for segment, zone, size in zones[::step]:
        n_taken = min(size, _SAMPLED_ROWS) if step > 1 else size
        n_passed += len(table.passing_rows(tests, segment, zone, n_taken))
        n_sampled += n_taken
    n_rows = sum([size for *_, size in zones])
    return n_rows, n_rows * (2 * n_passed + 1) // (2 * n_sampled + 1)
