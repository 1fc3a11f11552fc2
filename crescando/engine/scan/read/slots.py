"""The aggregates of groups as arrays with a *slot* per read and group.

Counts, exact sums and extremes of numbers become *fields*: integers per row that are summed or minimized
per slot. A field is computed once per row however many reads match it. Other aggregates receive each
distinct value of a slot once.
"""

from collections.abc import Iterator, Sequence
from math import frexp
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64, key_floats, order_keys
from crescando.compute.expressions.aggregate import (
    FLOAT_SCALE,
    Accumulator,
    accumulator_of,
    is_holistic,
    wide_result,
)
from crescando.compute.expressions.arithmetic import magnitude
from crescando.compute.expressions.string_order import is_coded
from crescando.compute.expressions.unpacked import Unpacked, unpacked
from crescando.compute.expressions.values import Value, normalise_zero
from crescando.compute.expressions.wide_sums import POINT, digits_of
from crescando.compute.kernels.merging import ADD, ALL_ROWS, MINIMUM, merge_at
from crescando.compute.kernels.query_sets import NO_MINIMUM
from crescando.compute.statement.functions import SUMS, aggregate_type
from crescando.compute.statement.shape import Aggregate, Apply
from crescando.engine.scan.read.numbering import Numbering
from crescando.schema import DataType

_FLOAT_LIMBS_MAX = 6
_ROWS, NULLS, LEAST = -1, -2, -3

Numbers = NDArray[Any]
"""Signed integers of any width."""

Field = tuple[int, int]
"""An aggregate's index, and `NULLS`, `LEAST` or a 32-bit *limb* of its sum; `ROW_COUNT` counts rows.

A sum of wide decimals has the places of `wide_sums` as limbs, and the complement of its scale as `LEAST`.
"""

ROW_COUNT: Field = 0, _ROWS

MANY_STRINGS = 1 << 18
"""From this size of a dictionary, ``min`` and ``max`` do not collect all distinct strings of their rows."""


class SlotTotals:
    """The aggregates of `_n_slots` slots. Subclasses decide which slot a row belongs to."""

    def __init__(self, aggregates: Sequence[Aggregate]) -> None:
        self._aggregates = aggregates
        self._takes_distinct = list(map(_takes_distinct, aggregates))
        self._ranked: dict[int, Value] = {}
        """By aggregate, the strings whose ranks stand for them in `LEAST`."""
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
            found = {} if value is None else fields_of(aggregate.function, value, splits_floats)
            if found is not None:
                fields |= {(index, kind): numbers for kind, numbers in found.items()}
            elif value is not None:
                others[index] = value
        return fields, others

    def _merge(self, field: Field, slots: I64, numbers: Numbers, rows: I64 = ALL_ROWS) -> None:
        """Merge numbers into their slots; see `merge_at`."""
        slots, numbers = np.ascontiguousarray(slots, np.int64), np.ascontiguousarray(numbers, np.int64)
        operator = MINIMUM if field[1] == LEAST else ADD
        kernels.selected(merge_at)(self._field(field), slots, numbers, rows, operator)

    def _field(self, field: Field) -> I64:
        totals = self._fields.get(field)
        if totals is None or len(totals) < self._n_slots:
            grown = self._fields[field] = np.full(2 * self._n_slots, NO_MINIMUM if field[1] == LEAST else 0)
            if totals is not None:
                grown[: len(totals)] = totals
        return self._fields[field][: self._n_slots]

    def _add_others(self, slots: I64, others: dict[int, Value]) -> None:
        for index, value in others.items():
            if not self._takes_distinct[index]:
                self._accumulators[index].add(slots, self._n_slots, value)
                if not is_holistic(self._aggregates[index].function):  # It has counted these rows itself.
                    self._field((index, NULLS))[:] += np.bincount(slots, minlength=self._n_slots)
                continue
            if has_many_strings(self._aggregates[index], value):
                self._accumulators[index].add(slots, self._n_slots, value)
                continue
            _, firsts = self._distinct.setdefault(index, Numbering()).number(slots, self._n_slots, value)
            self._accumulators[index].add_distinct(slots[firsts], value.take(firsts))

    def _finished(self) -> list[Accumulator]:
        """Move the fields into the accumulators, and return those."""
        for index, accumulator in enumerate(self._accumulators):
            self._finish(index, accumulator)
        return self._accumulators

    def _result(self, index: int) -> Value:
        """Return the final values of an aggregate, or raise `ReadFailedError`."""
        function, accumulator = self._aggregates[index].function, self._accumulators[index]
        if not accumulator.n_entries:
            if function == "count":
                return Value(DataType.INT64, self._counts(index))
            if function in SUMS and (sums := self._small_sums(index)):
                return sums
        self._finish(index, accumulator)
        return accumulator.result(self._n_slots)

    def _counts(self, index: int) -> I64:
        counts = self._field(ROW_COUNT)
        return counts - self._field((index, NULLS)) if (index, NULLS) in self._fields else counts

    def _small_sums(self, index: int) -> Value | None:
        """Finish an exact sum or mean that has a single field, which needs no partial states."""
        function, term = self._aggregates[index].function, self._aggregates[index].term
        assert term is not None
        limb = POINT - term.type.scale if term.type.is_wide_decimal else 0
        if term.type.is_float or {x for owner, x in self._fields if owner == index} - {NULLS, _ROWS} != {
            limb
        }:
            return None
        kind, sums, counts = (
            aggregate_type(function, term.type),
            self._field((index, limb)),
            self._counts(index),
        )
        if kind.is_wide_decimal:
            return wide_result(function, Unpacked(kind, [sums], term.type.scale), counts)
        if function != "sum" or magnitude(sums) > UNITS_MAX:
            return None
        return Value(kind, sums, None if counts.all() else counts > 0)

    def _finish(self, index: int, accumulator: Accumulator) -> None:
        aggregate = self._aggregates[index]
        if accumulator.keeps_values and (index, LEAST) not in self._fields:
            return
        counts = self._counts(index)
        if accumulator.keeps_values:
            assert aggregate.term is not None
            kind, groups = aggregate.term.type, (counts != 0).nonzero()[0]
            keys = self._field((index, LEAST))[groups]
            keys = ~keys if aggregate.function == "max" else keys
            if index in self._ranked:
                accumulator.set_entries(groups, self._ranked[index].take(keys))
                return
            data = (key_floats(keys) if kind.is_float else keys).astype(PHYSICAL[kind], copy=False)
            accumulator.set_entries(groups, normalise_zero(Value(kind, data)))
            return
        sums = {
            limb: self._field((index, limb))
            for owner, limb in list(self._fields)
            if owner == index and limb >= 0
        }
        scales = np.maximum(~self._field((index, LEAST)), 0) if (index, LEAST) in self._fields else None
        accumulator.add_totals(counts, sums, scales)


def needs_values(function: str) -> bool:
    """Return whether an aggregate keeps many values of each group, and so never has fields."""
    return function == "count_distinct" or is_holistic(function)


def has_many_strings(aggregate: Aggregate, value: Value) -> bool:
    """Return whether the argument of ``min`` or ``max`` has too many strings to list the distinct ones."""
    if aggregate.function not in ("min", "max") or not is_coded(value):
        return False
    n_strings = len(value.get_dictionary())
    return n_strings >= MANY_STRINGS or (
        isinstance(aggregate.term, Apply) and 2 * n_strings > len(value.data)
    )


def _takes_distinct(aggregate: Aggregate) -> bool:
    """Whether an argument without fields is reduced to its distinct values, which packs wide decimals."""
    if aggregate.function in ("min", "max"):
        return not (isinstance(aggregate.term, Apply) and aggregate.term.type.is_wide_decimal)
    return aggregate.function == "count_distinct"


def fields_of(function: str, value: Value, splits_floats: bool) -> dict[int, Numbers] | None:
    """Return the fields of an aggregate's argument, or None if it cannot be expressed by a few."""
    if function in SUMS and value.type.is_wide_decimal:
        return _wide_fields(value)
    if needs_values(function) or (value.type.is_textual and function != "count"):
        return None
    if function in SUMS and value.type.is_float and not splits_floats:
        return None
    valid = None if value.valid is None or value.valid.all() else value.valid
    fields: dict[int, Numbers] = {} if valid is None else {NULLS: (~valid).view(np.int8)}
    if function in ("min", "max"):
        keys = value.data if value.data.dtype.kind == "i" else order_keys(value.data)
        keys = ~keys if function == "max" else keys
        if valid is not None:
            # The filler must lose against the values of other blocks too, which may be wider than these.
            widest = PHYSICAL[value.type] if value.data.dtype.kind == "i" else keys.dtype
            keys = np.where(valid, keys, widest.type(np.iinfo(widest).max))
        fields[LEAST] = keys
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
            {0: numbers} if magnitude_of(numbers) < 1 << 32 else {0: numbers & 0xFFFF_FFFF, 1: numbers >> 32}
        )
    return fields


def _wide_fields(value: Value) -> dict[int, Numbers] | None:
    if (numbers := unpacked(value)) is None:
        return None
    fields: dict[int, Numbers] = digits_of(numbers)
    if not value.type.precision:
        fields[LEAST] = ~np.broadcast_to(numbers.row_scales, numbers.n_rows)
    if value.valid is None or value.valid.all():
        return fields
    return {place: each * value.valid for place, each in fields.items()} | {
        NULLS: (~value.valid).view(np.int8)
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


def magnitude_of(numbers: Numbers) -> int:
    return 1 << 15 if numbers.itemsize <= 2 else magnitude(numbers)
