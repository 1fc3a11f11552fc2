"""Aggregate a block, or select its first rows, directly on the stored encodings.

A collector uses this for reads that match all or much of a block. It applies only to plain columns, which
cannot fail, and needs no list of matching rows. For other expressions, small blocks, wide group keys or large
limits, `add_block` declines and the collector uses its general path.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.frame_of_reference import FrameOfReference
from crescando.engine.columns.sort_keys import I64, Mask, float_keys
from crescando.engine.expressions.aggregate import Accumulator, accumulator_of
from crescando.engine.expressions.grouping import Grouping
from crescando.engine.expressions.values import Value, both_valid
from crescando.engine.kernels import reducing
from crescando.engine.scan.read.rowset import AllRows, TopRows
from crescando.engine.statement.functions import SUMS
from crescando.engine.statement.shape import Aggregate, ColumnRef, Shape
from crescando.engine.storage.segment import Block
from crescando.schema import DataType

ROWS_MIN = 1_024
"""Fewer rows are cheaper to process as pairs."""

_CELLS_MAX = (1 << 15) - 1
"""A cell number and a NULL flag must fit 16 bits."""

_STRIPES = 1_024
"""The minimum number of interleaved subsets of a block whose minima yield a threshold."""

_TIES_MAX = 64
"""More surplus candidates than this are pruned by the next sort column."""

_CANDIDATES_MAX = 1 << 18
"""Larger results are added as chunks of pairs, so that the size limit is checked as they grow."""


def add_block(
    sink: Grouping | AllRows, shape: Shape, block: Block, operations: I64, visible: Mask | None
) -> bool:
    """Add the visible rows of a block to each of some reads; return False if they must come as pairs."""
    if block.n_rows < ROWS_MIN or len(operations) == 0:
        return False
    if isinstance(sink, Grouping):
        return _aggregate(sink, shape, block, operations, visible)
    if not isinstance(sink, TopRows) or not sink.sort_columns:
        return False
    limit = sink.greatest_limit(operations)
    if limit * len(operations) > _CANDIDATES_MAX:
        return False
    if limit > 0 and len(rows := _first_rows(block, sink.sort_columns, limit, visible)):
        repeated = rows if len(operations) == 1 else np.tile(rows, len(operations))
        sink.add(operations.repeat(len(rows)), [None] * len(shape.projections), block, repeated)
    return True


@dataclass(slots=True)
class _BlockColumn:
    """A column of a block as it is stored; `base` and `scale` are its frame-of-reference encoding."""

    type: DataType
    numbers: NDArray[Any]
    valid: Mask | None
    dictionary: Dictionary | None = None
    base: int = 0
    scale: int = 1

    @property
    def is_narrow(self) -> bool:
        """Whether the numbers are integers of at most 32 bits."""
        return self.numbers.itemsize <= 4 and self.numbers.dtype.kind != "f"

    def ordered(self) -> NDArray[Any]:
        """Return signed integers that sort as the values do."""
        if self.dictionary is None:
            return float_keys(self.numbers) if self.numbers.dtype.kind == "f" else self.numbers
        return kernels.selected(reducing.look_up)(self.dictionary.ranks(), self.numbers, 0)

    def decode(self, numbers: NDArray[Any], valid: Mask | None = None) -> Value:
        """Return the values of some numbers, for a narrow column."""
        data = numbers / -self.scale if self.scale < 0 else numbers * self.scale + self.base
        return Value(self.type, data.astype(PHYSICAL[self.type], copy=False), valid, None, self.dictionary)


def _encoded(block: Block, column: int, subset: I64 | None = None) -> _BlockColumn:
    rows = slice(block.start, block.stop) if subset is None else subset + block.start
    kind = block.types[column]
    lane, bits = block.segment.data[column], block.segment.valid.get(column)
    valid = None if bits is None else bits[rows]
    # Offsets from a base near the end of the type's range may wrap around, and then lose their order.
    if isinstance(lane, FrameOfReference) and (
        abs(lane.base) + (lane.scale << 8 * lane.width - 1) < 1 << 8 * lane.dtype.itemsize - 1
    ):
        numbers = lane.numbers[rows]
        if numbers.ndim == 2:
            numbers = kernels.selected(reducing.unpack_triples)(numbers.reshape(-1))
        return _BlockColumn(kind, numbers, valid, None, lane.base, lane.scale)
    data = lane[rows]
    data = data.view(np.int8) if data.dtype.kind == "b" else data
    return _BlockColumn(kind, data, valid, block.dictionaries.get(column))


def narrow_values(block: Block, column: int) -> Value:
    """Return a column; integers that fit 32 bits keep that width, whatever their type."""
    lane, bits = block.segment.data[column], block.segment.valid.get(column)
    if not isinstance(lane, FrameOfReference) or lane.scale != 1 or lane.width > 2:
        return block.column(column)
    if abs(lane.base) >= 1 << 30 or lane.dtype.itemsize <= 4:
        return block.column(column)
    rows = slice(block.start, block.stop)
    numbers = np.add(lane.numbers[rows], np.int32(lane.base), dtype=np.int32)
    return Value(block.types[column], numbers, None if bits is None else bits[rows])


def _first_rows(block: Block, order: Sequence[tuple[int, bool]], limit: int, tied: Mask | None) -> I64:
    """Return a small superset of the first `limit` rows among `tied` (None for all).

    Each sort column accepts the rows before a threshold, and leaves those on it to the next column.
    """
    found: list[I64] = []
    subset: I64 | None = None

    def rows_of(indices: I64) -> I64:
        return indices if subset is None else subset[indices]

    for column, is_descending in order:
        if tied is not None and 0 < 8 * np.count_nonzero(tied) < len(tied):
            subset, tied = rows_of(tied.nonzero()[0]), None
        encoded = _encoded(block, column, subset)
        if encoded.valid is not None:
            leading = encoded.valid if is_descending else ~encoded.valid
            first = leading if tied is None else leading & tied
            suffices = np.count_nonzero(first) >= limit
            if not suffices:
                found.append(rows_of(first.nonzero()[0]))
                limit -= len(found[-1])
            tied = first if suffices else both_valid(tied, ~leading)
            if suffices != is_descending:
                continue  # Only NULLs remain.
        keys = ~encoded.ordered() if is_descending else encoded.ordered()
        if tied is not None:
            # Sets excluded rows to the maximum, much faster than np.where: maximum + 1 wraps to the minimum.
            keys = np.maximum(keys, tied.view(np.int8) + keys.dtype.type((1 << 8 * keys.itemsize - 1) - 1))
        bound = _threshold(keys, limit)
        within = keys <= bound if tied is None else (keys <= bound) & tied
        if np.count_nonzero(within) <= 2 * limit + _TIES_MAX:
            return np.concatenate([*found, rows_of(within.nonzero()[0])])
        before = (keys < bound).nonzero()[0]
        if len(before) >= limit:
            bound = np.partition(keys[before], limit - 1)[limit - 1]
            before = before[keys[before] < bound]
        found.append(rows_of(before))
        limit -= len(before)
        tied = within & (keys == bound)
    assert tied is not None
    # These rows are equal in every output column.
    return np.concatenate([*found, rows_of(tied.nonzero()[0][:limit])])


def _threshold(keys: NDArray[Any], limit: int) -> int:
    """Return a low key that at least `limit` keys, or all of them, do not exceed."""
    width = min(max(_STRIPES, 4 * limit), len(keys))
    minima = np.minimum.reduce(keys[: len(keys) // width * width].reshape(-1, width))
    rank = min(limit, width) - 1
    return int(np.partition(minima.astype(np.int64), rank)[rank])


def _aggregate(grouping: Grouping, shape: Shape, block: Block, operations: I64, visible: Mask | None) -> bool:
    """Aggregate into an array with one cell for each combination of encoded keys."""
    terms = (*shape.group_by, *(each.term for each in shape.aggregates))
    if not all(term is None or isinstance(term, ColumnRef) for term in terms):
        return False
    if any(each.function == "count_distinct" for each in shape.aggregates):
        return False
    if grouping.counts is not None:
        grouping.counts[operations] += block.n_rows if visible is None else np.count_nonzero(visible)
        return True
    cells, n_cells = np.zeros(block.n_rows, np.uint16), 1
    digits: list[tuple[_BlockColumn, int, int]] = []
    for key in (_encoded(block, term.column) for term in shape.group_by if isinstance(term, ColumnRef)):
        if not key.is_narrow:
            return False
        low = int(key.numbers.min()) - (key.valid is not None)  # Digit 0 is NULL.
        span = int(key.numbers.max()) - low + 1
        if n_cells * span > _CELLS_MAX:
            return False
        digit = key.numbers.astype(np.uint16)
        digit -= low & 0xFFFF
        if key.valid is not None:
            digit *= key.valid.view(np.uint8)
        cells = digit if n_cells == 1 else cells + digit * np.uint16(n_cells)
        n_cells *= span
        digits.append((key, low, span))
    if visible is not None:
        cells = np.maximum(cells, (~visible).view(np.uint8) * np.uint16(n_cells))
    table = _Cells(block, cells, n_cells, shape.aggregates)
    keys, rest = [], table.used
    for key, low, span in digits:
        rest, offset = np.divmod(rest, span)
        if key.valid is None:
            keys.append(key.decode(offset + low))
        else:
            keys.append(key.decode(np.maximum(offset, 1) + low, offset > 0))
    if len(table.used):
        grouping.add_groups(operations, keys, [table.accumulate(each) for each in shape.aggregates])
    return True


class _Cells:
    """The aggregates of one block by cell. Cell `n_cells` collects the invisible rows."""

    def __init__(
        self, block: Block, cells: reducing.Cells, n_cells: int, aggregates: Sequence[Aggregate]
    ) -> None:
        self._block, self._cells, self._n_cells = block, cells, n_cells
        self._reduced: dict[tuple[int, object], tuple[I64, I64]] = {}
        plain = [(each.function, each.term.column) for each in aggregates if isinstance(each.term, ColumnRef)]
        self._columns = {column: _encoded(block, column) for column in dict.fromkeys(c for _, c in plain)}
        summed = [column for function, column in plain if function == "count" or function in SUMS]
        if summed:  # That pass counts the rows too.
            counts = self._reduce(summed[0], reducing.totals)[0]
            counts = counts[::2] + counts[1::2]
        else:
            counts = kernels.selected(reducing.totals)(cells, cells.view(np.int16), n_cells + 1)[0]
        self.used = counts[:n_cells].nonzero()[0]
        self._counts = counts[self.used]

    def _slots(self, column: int) -> reducing.Cells:
        """Return ``2 * cell`` for each row, plus one where a column is NULL."""
        slots, valid = self._cells + self._cells, self._columns[column].valid
        if valid is not None:
            slots += (~valid).view(np.uint8)
        return slots

    def _reduce(self, column: int, kernel: Any) -> tuple[I64, I64]:
        """Run a kernel by slot, once per column."""
        if (column, kernel) not in self._reduced:
            encoded, slots = self._columns[column], self._slots(column)
            numbers = encoded.ordered() if kernel is reducing.extremes else encoded.numbers
            if numbers.itemsize > 4 or numbers.dtype.kind != "i":
                numbers = slots.view(np.int16)  # Only the counts are used.
            self._reduced[column, kernel] = kernels.selected(kernel)(slots, numbers, 2 * self._n_cells + 2)
        return self._reduced[column, kernel]

    def accumulate(self, aggregate: Aggregate) -> Accumulator:
        """Return an aggregate with one group for each used cell."""
        found, function, n_groups = accumulator_of(aggregate), aggregate.function, len(self.used)
        if not isinstance(aggregate.term, ColumnRef):
            found.add_totals(self._counts, None)
            return found
        column, slots = aggregate.term.column, 2 * self.used
        encoded = self._columns[column]
        is_sum, n_slots = function in SUMS, 2 * self._n_cells + 2
        fits = encoded.is_narrow and encoded.scale == 1 and abs(encoded.base) * len(self._cells) < 1 << 62
        if function == "count" or (is_sum and fits and encoded.dictionary is None):
            counts, sums = (each[slots] for each in self._reduce(column, reducing.totals))
            found.add_totals(counts, None if function == "count" else sums + counts * encoded.base)
        elif is_sum and encoded.scale == -1:
            counts, sums = (each[slots] for each in self._reduce(column, reducing.totals))
            found.add_totals(counts, None)
            found.add_integral_floats(sums)
        elif function in ("min", "max") and encoded.is_narrow:
            low, high = (each[slots] for each in self._reduce(column, reducing.extremes))
            groups = (low <= high).nonzero()[0]
            best: NDArray[Any] = (low if function == "min" else high)[groups]
            best = best if encoded.dictionary is None else encoded.dictionary.order()[best]
            found.add(groups, n_groups, encoded.decode(best))
        elif (
            is_sum
            and encoded.type.is_float
            and n_slots * reducing.FLOAT_LIMBS <= 8 * len(self._cells)
            and np.isfinite(data := np.asarray(self._block.column(column).data, np.float64)).all()
        ):
            found.add_totals(self._reduce(column, reducing.totals)[0][slots], None)
            sums = kernels.selected(reducing.float_totals)(self._slots(column), data, n_slots)
            found.add_float_totals(sums.reshape(n_slots, -1)[slots].ravel())
        else:
            numbers = np.zeros(self._n_cells + 1, np.int64)
            numbers[self.used] = np.arange(n_groups)
            value = self._block.column(column)
            if self._counts.sum() < len(self._cells):
                value.valid = both_valid(value.valid, self._cells < self._n_cells)
            found.add(numbers.take(self._cells), n_groups, value)
        return found
