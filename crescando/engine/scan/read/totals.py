"""Aggregate a collector's pairs, or the bitmaps of up to 64 reads at a time, into `slots`."""

from collections.abc import Sequence
from itertools import compress

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.grouping import Grouping
from crescando.compute.expressions.values import Value, concatenate, normalise_zero
from crescando.compute.kernels.query_sets import NARROW_SUM_MAX, NO_MINIMUM, reduce_lanes, reduce_rows
from crescando.compute.statement.functions import SUMS
from crescando.compute.statement.shape import Aggregate
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.read.numbering import Numbering
from crescando.engine.scan.read.slots import (
    LEAST,
    ROW_COUNT,
    Field,
    Numbers,
    SlotTotals,
    has_many_strings,
    magnitude_of,
)

SLOTS_MAX = 1 << 19
"""The totals are flushed when there are more slots than this; eight distinct values count as one slot."""

CELLS_MAX = 1 << 21
"""The limit on the groups of a block times its bitmaps and fields; above it, the block is added as pairs."""

_COUNT_BITS = 21


class Totals(SlotTotals):
    """A pre-aggregation buffer for a `Grouping`. The grouping is incomplete until `flush`."""

    def __init__(self, grouping: Grouping, aggregates: Sequence[Aggregate], n_operations: int) -> None:
        super().__init__(aggregates)
        self._grouping, self._n_operations = grouping, n_operations
        self._reset()

    def _reset(self) -> None:
        self._dictionaries: list[object] | None = None
        self._numberings: list[Numbering] = []
        self._groups: list[tuple[I64, list[Value]]] = []

    def add(self, operations: I64, keys: Sequence[Value], values: Sequence[Value | None]) -> None:
        """Add pairs; see `Grouping.add`."""
        # With few slots, the kernel for exact float sums is faster than splitting them into fields.
        few_slots = max(self._n_slots, self._n_operations) * 16 <= len(operations)
        fields, others = self._split(values, splits_floats=not few_slots)
        slots = self._slots(operations, keys, values)
        starts = None if keys else _runs(slots)
        if any(each.function != "count_distinct" for each in self._aggregates):
            fields[ROW_COUNT] = np.broadcast_to(np.int64(1), 1 if starts is None else len(slots))
        for field, numbers in fields.items():
            if starts is None:
                self._merge(field, slots, numbers)
            else:
                self._merge(field, slots[starts], _merger(field).reduceat(numbers, starts, dtype=np.int64))
        self._add_others(slots, others)

    def add_bitmaps(
        self, found: Bitmaps, n_rows: int, keys: Sequence[Value], values: Sequence[Value | None]
    ) -> bool:
        """Add the matches in a block, given the values of all its rows; return False if pairs are cheaper."""
        fields, others = self._split(values, splits_floats=True)
        for index, value in others.items():
            if not self._takes_distinct[index] or has_many_strings(self._aggregates[index], value):
                return False
        if not keys and not others:
            slots = self._slots(found.operations, keys, values)
            self._merge(ROW_COUNT, slots, found.counts)
            for field, numbers in fields.items():
                is_narrow = magnitude_of(numbers) < NARROW_SUM_MAX
                padded = found.padded(numbers, np.int32 if is_narrow else np.int64)
                lanes = kernels.selected(reduce_lanes)(found.words, padded, field[1] == LEAST)
                if is_narrow and field[1] == LEAST:
                    lanes[lanes >= NARROW_SUM_MAX] = NO_MINIMUM
                self._merge(field, slots, _merger(field).reduce(lanes, axis=1))
            return True
        cells, firsts = np.zeros(n_rows, np.int64), np.zeros(1, np.int64)
        for key in (*keys, *others.values()):
            cells, firsts = Numbering().number(cells, len(firsts), key)
        n_cells = len(firsts) * len(found.counts)
        if n_cells * (len(fields) + 1) > CELLS_MAX or 2 * n_cells > found.counts.sum():
            return False
        scales = [x for x in fields if x[1] == LEAST and self._aggregates[x[0]].function in SUMS]
        totals = _reduce(found, cells, len(firsts), {x: fields[x] for x in fields if x not in scales})
        owners, used = totals[ROW_COUNT].nonzero()
        rows = firsts[used]
        slots = self._slots(found.operations[owners], [key.take(rows) for key in keys], values)
        for field in scales:
            # After the first block, the slots usually have the largest scale already.
            if self._field(field)[slots].max() > fields[field].min():
                inputs = [(fields[field].astype(np.int64), True)]
                (totals[field],) = kernels.selected(reduce_rows)(found.words, cells, len(firsts), inputs)
        for field, matrix in totals.items():
            self._merge(field, slots, matrix[owners, used])
        self._add_others(slots, {index: value.take(rows) for index, value in others.items()})
        return True

    def _slots(self, operations: I64, keys: Sequence[Value], values: Sequence[Value | None]) -> I64:
        # Computed strings come with a new dictionary each time, and codes of two cannot be compared.
        kept = compress(values, self._takes_distinct)
        dictionaries: list[object] = [each.dictionary for each in (*keys, *kept) if each is not None]
        if (
            dictionaries != self._dictionaries
            or self._n_slots + sum(x.size for x in self._distinct.values()) // 8 > SLOTS_MAX
        ):
            self.flush()
            self._dictionaries, self._numberings = dictionaries, [Numbering() for _ in keys]
        if not keys:
            self._n_slots = self._n_operations
            return operations
        slots, firsts, n_slots = operations, operations, self._n_operations
        for numbering, key in zip(self._numberings, keys, strict=True):
            slots, firsts = numbering.number(slots, n_slots, key)
            n_slots = numbering.size
        if len(firsts):
            self._groups.append((operations[firsts], [normalise_zero(key.take(firsts)) for key in keys]))
            self._n_slots += len(firsts)
        return slots

    def flush(self) -> None:
        """Move everything into the grouping."""
        if self._n_slots:
            owners = [operations for operations, _ in self._groups]
            lengths = list(map(len, owners))
            keys = [concatenate(each, lengths) for each in zip(*(x for _, x in self._groups), strict=True)]
            self._grouping.add_aggregated(np.concatenate(owners) if owners else None, keys, self._finished())
            self._clear()
            self._reset()


def _merger(field: Field) -> np.ufunc:
    return np.minimum if field[1] == LEAST else np.add


def _runs(slots: I64) -> I64 | None:
    """Return where each run of equal slots begins, if the runs are long."""
    changes = slots[1:] != slots[:-1]
    return np.append(0, changes.nonzero()[0] + 1) if 16 * np.count_nonzero(changes) < len(slots) else None


def _reduce(found: Bitmaps, cells: I64, n_cells: int, fields: dict[Field, Numbers]) -> dict[Field, I64]:
    """Aggregate the fields and count the rows; each result has the shape (bitmaps, cells)."""
    # Carry the count in the low bits of a small sum, which saves a pass.
    bound = (1 << 62 - _COUNT_BITS) // len(cells) if len(cells) < 1 << _COUNT_BITS else 0
    carrier = next(
        (x for x, numbers in fields.items() if x[1] != LEAST and magnitude_of(numbers) < bound), None
    )
    if carrier is None:
        fields = {**fields, ROW_COUNT: np.ones(len(cells), np.int64)}
    else:
        fields = {**fields, carrier: np.left_shift(fields[carrier], _COUNT_BITS, dtype=np.int64) + 1}
    inputs = [(np.require(x, np.int64, ("C", "W")), field[1] == LEAST) for field, x in fields.items()]
    totals = dict(
        zip(fields, kernels.selected(reduce_rows)(found.words, cells, n_cells, inputs), strict=True)
    )
    if carrier is not None:
        totals[ROW_COUNT] = totals[carrier] & (1 << _COUNT_BITS) - 1
        totals[carrier] >>= _COUNT_BITS
    return totals
