"""Aggregate a collector's matches into arrays with a *slot* per read and group, kept for the whole scan.

Counts, exact sums and extremes of numbers become *fields*: integers per row that are summed or minimized
per slot. A field is computed once per row however many reads match it, so that bitmaps can be aggregated
for 64 reads at a time. Other aggregates receive each distinct value of a slot once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import compress
from math import frexp
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, key_floats, order_keys
from crescando.engine.expressions.aggregate import FLOAT_SCALE, Accumulator, accumulator_of
from crescando.engine.expressions.arithmetic import magnitude
from crescando.engine.expressions.grouping import Grouping
from crescando.engine.expressions.unpacked import unpacked
from crescando.engine.expressions.values import Value, concatenate, normalise_zero
from crescando.engine.expressions.wide_sums import digits_of
from crescando.engine.kernels.joining import ADD, ALL_ROWS, MINIMUM, merge_at
from crescando.engine.kernels.query_sets import NARROW_SUM_MAX, NO_MINIMUM, reduce_lanes, reduce_rows
from crescando.engine.scan.match.bitmaps import Bitmaps
from crescando.engine.scan.read.numbering import Numbering
from crescando.engine.statement.functions import SUMS
from crescando.engine.statement.shape import Aggregate, Apply

SLOTS_MAX = 1 << 19
"""The totals are flushed when there are more slots than this; eight distinct values count as one slot."""

CELLS_MAX = 1 << 21
"""The limit on the groups of a block times its bitmaps and fields; above it, the block is added as pairs."""

_FLOAT_LIMBS_MAX = 6
_COUNT_BITS = 21
_ROWS, _NULLS, _MINIMUM = -1, -2, -3

Numbers = NDArray[Any]
"""Signed integers of any width."""

Field = tuple[int, int]
"""An aggregate's index, and `_NULLS`, `_MINIMUM` or a 32-bit *limb* of its sum; ``(0, _ROWS)`` counts rows.

A sum of wide decimals has the places of `wide_sums` as limbs, and the complement of its scale as `_MINIMUM`.
"""

ROW_COUNT: Field = 0, _ROWS


class SlotTotals:
    """The aggregates of `_n_slots` slots. Subclasses decide which slot a row belongs to."""

    def __init__(self, aggregates: Sequence[Aggregate]) -> None:
        self._aggregates = aggregates
        self._takes_distinct = list(map(_takes_distinct, aggregates))
        self._clear()

    def _clear(self) -> None:
        self._n_slots = 0
        self._fields: dict[Field, I64] = {}
        self._distinct: dict[int, Numbering] = {}
        self._accumulators = [accumulator_of(each) for each in self._aggregates]

    @property
    def n_entries(self) -> int:
        """The number of slots and distinct values that are held."""
        return self._n_slots + sum(each.size for each in self._distinct.values())

    def _split(
        self, values: Sequence[Value | None], *, splits_floats: bool
    ) -> tuple[dict[Field, Numbers], dict[int, Value]]:
        """Return the fields of the aggregates' arguments, and the arguments that have none."""
        fields, others = dict[Field, Numbers](), dict[int, Value]()
        for index, (aggregate, value) in enumerate(zip(self._aggregates, values, strict=True)):
            found = {} if value is None else _fields(aggregate.function, value, splits_floats)
            if found is not None:
                fields |= {(index, kind): numbers for kind, numbers in found.items()}
            elif value is not None:
                others[index] = value
        return fields, others

    def _merge(self, field: Field, slots: I64, numbers: Numbers, rows: I64 = ALL_ROWS) -> None:
        """Merge numbers into their slots; see `merge_at`."""
        slots, numbers = np.ascontiguousarray(slots, np.int64), np.ascontiguousarray(numbers, np.int64)
        operator = MINIMUM if field[1] == _MINIMUM else ADD
        kernels.selected(merge_at)(self._field(field), slots, numbers, rows, operator)

    def _field(self, field: Field) -> I64:
        totals = self._fields.get(field)
        if totals is None or len(totals) < self._n_slots:
            grown = self._fields[field] = np.full(
                2 * self._n_slots, NO_MINIMUM if field[1] == _MINIMUM else 0
            )
            if totals is not None:
                grown[: len(totals)] = totals
        return self._fields[field][: self._n_slots]

    def _add_others(self, slots: I64, others: dict[int, Value]) -> None:
        for index, value in others.items():
            if not self._takes_distinct[index]:
                self._accumulators[index].add(slots, self._n_slots, value)
                # The accumulator has counted these rows itself.
                self._field((index, _NULLS))[:] += np.bincount(slots, minlength=self._n_slots)
                continue
            _, firsts = self._distinct.setdefault(index, Numbering()).number(slots, self._n_slots, value)
            self._accumulators[index].add_distinct(slots[firsts], value.take(firsts))

    def _finished(self) -> list[Accumulator]:
        """Move the fields into the accumulators, and return those."""
        for index, accumulator in enumerate(self._accumulators):
            if index not in self._distinct:
                self._finish(index, accumulator)
        return self._accumulators

    def _finish(self, index: int, accumulator: Accumulator) -> None:
        aggregate, counts = self._aggregates[index], self._field((0, _ROWS))
        if (index, _NULLS) in self._fields:
            counts = counts - self._field((index, _NULLS))
        if aggregate.function in ("min", "max"):
            assert aggregate.term is not None
            kind, groups = aggregate.term.type, counts.nonzero()[0]
            keys = self._field((index, _MINIMUM))[groups]
            keys = ~keys if aggregate.function == "max" else keys
            data = (key_floats(keys) if kind.is_float else keys).astype(PHYSICAL[kind])
            accumulator.add(groups, self._n_slots, Value(kind, data))
            return
        accumulator.add_totals(counts, None)
        is_wide = aggregate.term is not None and aggregate.term.type.is_wide_decimal
        add = accumulator.add_decimal_digits if is_wide else accumulator.add_digits
        if (index, _MINIMUM) in self._fields:
            accumulator.add_scales(np.maximum(~self._field((index, _MINIMUM)), 0))
        for owner, limb in list(self._fields):
            if owner == index and limb >= 0:
                add(self._field((owner, limb)), limb)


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
            fields[0, _ROWS] = np.broadcast_to(np.int64(1), 1 if starts is None else len(slots))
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
        if any(not self._takes_distinct[index] for index in others):
            return False
        if not keys and not others:
            slots = self._slots(found.operations, keys, values)
            self._merge((0, _ROWS), slots, found.counts)
            for field, numbers in fields.items():
                is_narrow = _magnitude(numbers) < NARROW_SUM_MAX
                padded = found.padded(numbers, np.int32 if is_narrow else np.int64)
                lanes = kernels.selected(reduce_lanes)(found.words, padded, field[1] == _MINIMUM)
                if is_narrow and field[1] == _MINIMUM:
                    lanes[lanes >= NARROW_SUM_MAX] = NO_MINIMUM
                self._merge(field, slots, _merger(field).reduce(lanes, axis=1))
            return True
        cells, firsts = np.zeros(n_rows, np.int64), np.zeros(1, np.int64)
        for key in (*keys, *others.values()):
            cells, firsts = Numbering().number(cells, len(firsts), key)
        n_cells = len(firsts) * len(found.counts)
        if n_cells * (len(fields) + 1) > CELLS_MAX or 2 * n_cells > found.counts.sum():
            return False
        scales = [x for x in fields if x[1] == _MINIMUM and self._aggregates[x[0]].function in SUMS]
        totals = _reduce(found, cells, len(firsts), {x: fields[x] for x in fields if x not in scales})
        owners, used = totals[0, _ROWS].nonzero()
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


def _takes_distinct(aggregate: Aggregate) -> bool:
    """Whether an argument without fields is reduced to its distinct values, which packs wide decimals."""
    if aggregate.function in ("min", "max"):
        return not (isinstance(aggregate.term, Apply) and aggregate.term.type.is_wide_decimal)
    return aggregate.function == "count_distinct"


def _merger(field: Field) -> np.ufunc:
    return np.minimum if field[1] == _MINIMUM else np.add


def _runs(slots: I64) -> I64 | None:
    """Return where each run of equal slots begins, if the runs are long."""
    changes = slots[1:] != slots[:-1]
    return np.append(0, changes.nonzero()[0] + 1) if 16 * np.count_nonzero(changes) < len(slots) else None


def _fields(function: str, value: Value, splits_floats: bool) -> dict[int, Numbers] | None:
    """Return the fields of an aggregate's argument, or None if it cannot be expressed by a few."""
    if function in SUMS and value.type.is_wide_decimal:
        return _wide_fields(value)
    if function == "count_distinct" or (value.type.is_textual and function != "count"):
        return None
    if function in SUMS and value.type.is_float and not splits_floats:
        return None
    valid = None if value.valid is None or value.valid.all() else value.valid
    fields: dict[int, Numbers] = {} if valid is None else {_NULLS: (~valid).view(np.int8)}
    if function in ("min", "max"):
        keys = value.data if value.data.dtype.kind == "i" else order_keys(value.data)
        keys = ~keys if function == "max" else keys
        if valid is not None:
            # The filler must lose against the values of other blocks too, which may be wider than these.
            widest = PHYSICAL[value.type] if value.data.dtype.kind == "i" else keys.dtype
            keys = np.where(valid, keys, widest.type(np.iinfo(widest).max))
        fields[_MINIMUM] = keys
    elif function != "count" and value.type.is_float:
        floats = (
            value.data.astype(np.float64) if valid is None else np.where(valid, value.data, np.float64(0))
        )
        limbs = dict(_float_limbs(floats))
        if floats.any():
            return None
        fields |= limbs
    elif function != "count":
        numbers = value.data if valid is None else value.data * valid
        fields |= (
            {0: numbers} if _magnitude(numbers) < 1 << 32 else {0: numbers & 0xFFFF_FFFF, 1: numbers >> 32}
        )
    return fields


def _wide_fields(value: Value) -> dict[int, Numbers] | None:
    if (numbers := unpacked(value)) is None:
        return None
    fields: dict[int, Numbers] = digits_of(numbers)
    if not value.type.precision:
        fields[_MINIMUM] = ~np.broadcast_to(numbers.row_scales, numbers.n_rows)
    if value.valid is None or value.valid.all():
        return fields
    return {place: each * value.valid for place, each in fields.items()} | {
        _NULLS: (~value.valid).view(np.int8)
    }


def _float_limbs(rest: NDArray[np.float64]) -> Iterator[tuple[int, I64]]:
    """Yield the leading 32-bit digits of floats by limb, and subtract them from `rest`; both are exact."""
    largest = max(float(rest.max(initial=0)), -float(rest.min(initial=0)))
    if not 2.0**-700 < largest < 2.0**900:
        return
    top = (frexp(largest)[1] + FLOAT_SCALE - 1) // 32
    for limb in range(top, top - _FLOAT_LIMBS_MAX, -1):
        digits = np.trunc(rest * 2.0 ** (FLOAT_SCALE - 32 * limb))
        yield limb, digits.astype(np.int64)
        rest -= np.multiply(digits, 2.0 ** (32 * limb - FLOAT_SCALE), out=digits)
        if not rest.any():
            return


def _magnitude(numbers: Numbers) -> int:
    return 1 << 15 if numbers.itemsize <= 2 else magnitude(numbers)


def _reduce(found: Bitmaps, cells: I64, n_cells: int, fields: dict[Field, Numbers]) -> dict[Field, I64]:
    """Aggregate the fields and count the rows; each result has the shape (bitmaps, cells)."""
    # Carry the count in the low bits of a small sum, which saves a pass.
    bound = (1 << 62 - _COUNT_BITS) // len(cells) if len(cells) < 1 << _COUNT_BITS else 0
    carrier = next(
        (x for x, numbers in fields.items() if x[1] != _MINIMUM and _magnitude(numbers) < bound), None
    )
    if carrier is None:
        fields = {**fields, (0, _ROWS): np.ones(len(cells), np.int64)}
    else:
        fields = {**fields, carrier: np.left_shift(fields[carrier], _COUNT_BITS, dtype=np.int64) + 1}
    inputs = [(np.require(x, np.int64, ("C", "W")), field[1] == _MINIMUM) for field, x in fields.items()]
    totals = dict(
        zip(fields, kernels.selected(reduce_rows)(found.words, cells, n_cells, inputs), strict=True)
    )
    if carrier is not None:
        totals[0, _ROWS] = totals[carrier] & (1 << _COUNT_BITS) - 1
        totals[carrier] >>= _COUNT_BITS
    return totals
