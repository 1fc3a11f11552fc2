"""Aggregate functions as mergeable partial states, whose results do not depend on row order.

Each storage process builds `States` for its scope with an `Accumulator`. The client merges them in any order
and calls `finish`. A state consists of a few *entries* per group, held in arrays that all groups share, so no
Python object represents a row or a group. NULLs are ignored.

Sums are exact big integers in base 2**32: an entry adds ``digit * 2**(32 * limb)`` to its group. Integers and
decimals are summed in their stored units, and floats in units of ``2**-FLOAT_SCALE``. Only `finish` checks
integer and decimal sums for overflow, and rounds float sums, once, so that they equal ``math.fsum``.
Wide decimals are summed in base 10**9 instead, in units of ``10**-wide_sums.POINT``.
"""

from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL, scale_of, unpack
from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns import limbs as decimal_limbs
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64
from crescando.compute.columns.string_heap import StringArray, shrink_offsets
from crescando.compute.expressions import wide_sums
from crescando.compute.expressions.arithmetic import magnitude
from crescando.compute.expressions.distinct import (
    equality_keys,
    extreme_rows,
    factorise,
    repeated_numbers,
    stable_order,
)
from crescando.compute.expressions.states import Limbs, States
from crescando.compute.expressions.string_order import extreme_strings, is_coded, shrunk
from crescando.compute.expressions.unpacked import (
    BRIEF_ROWS_MAX,
    PLACES_MAX,
    Unpacked,
    column_of,
    concatenated,
    unpacked,
    value_of,
)
from crescando.compute.expressions.values import (
    Value,
    empty,
    from_column,
    normalise_zero,
    to_column,
)
from crescando.compute.kernels.merging import ADD, ALL_ROWS, MINIMUM, OR, merge_at
from crescando.compute.kernels.ranking import merge_entries
from crescando.compute.kernels.reducing import FLOAT_LIMBS, float_digits, float_totals
from crescando.compute.statement.functions import AGGREGATES, DISTINCT_SUMS, SUMS, Percentile, aggregate_type
from crescando.compute.statement.shape import Aggregate, Column
from crescando.errors import ReadFailedError
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import wide
    from crescando.compute.expressions.decimals import format_decimal
    from crescando.compute.expressions.float_sums import nearest_floats
    from crescando.compute.expressions.percentiles import percentiles
else:
    lazy_import(globals(), "crescando.compute.expressions", "wide")
    lazy_import(globals(), "crescando.compute.expressions.decimals", "format_decimal")
    lazy_import(globals(), "crescando.compute.expressions.float_sums", "nearest_floats")
    lazy_import(globals(), "crescando.compute.expressions.percentiles", "percentiles")

_LIMB = 32
_MASK = (1 << _LIMB) - 1

FLOAT_SCALE = 1_074 + 53
"""Float sums are integer multiples of 2**-FLOAT_SCALE, which is below the last bit of every subnormal."""

_COUNT, _NAN, _POS_INF, _NEG_INF = 252, 253, 254, 255
"""Reserved limb numbers, whose entries count the values, NaNs, +inf and -inf."""

_SCALE = 251
"""The first reserved limb number. It holds the largest scale of vardecimals, and merges by maximum."""

_CARRY_MIN = 1 << 40
"""Digits of this magnitude are carried, so that a million of them can still be added in int64."""

_ROWS_EXACT = 1 << 20
"""This many 32-bit digits can be summed in a float64 without rounding."""

_FEW_GROUPS = 32
"""Up to this many sums are finished faster with Python's integers."""

_FLOAT_SPAN_MAX = 12
"""Float sums whose limbs are further apart would need too large a table of groups by limbs."""

_NO_LIMBS: Limbs = np.zeros(0, np.uint8)
_NO_DIGITS: I64 = np.zeros(0, np.int64)

_PENDING_MIN = 1 << 16

_DISTINCT_SUM_ROWS = 1 << 20
"""The values of a distinct sum rarely repeat, so this many are collected before any are merged."""

_INT64_MIN, _INT64_MAX = -(1 << 63), (1 << 63) - 1

_result_type = lru_cache(maxsize=1_024)(aggregate_type)


_SUM_LIMBS = np.array((0, 1, _COUNT), np.uint8)


def integer_sum(numbers: Sequence[int]) -> States:
    """Return the state of one group's sum of a few int64 values."""
    total = sum(numbers)
    digits = np.array((total & _MASK, total >> _LIMB, len(numbers)), np.int64)
    present = digits.nonzero()[0]
    return States(
        "sum", DataType.INT64, np.zeros(present.size, np.int64), _SUM_LIMBS[present], digits[present]
    )


class Accumulator:
    """Computes one aggregate for many groups, from rows or from partial states.

    `kind` is the argument's type, or INT64 for count(*). New entries are appended, and merged once they are
    many.
    """

    def __init__(self, function: str, kind: DataType) -> None:
        self._function = function
        self._kind = kind
        self.keeps_values = function != "count" and function not in SUMS
        """Whether entries hold values instead of digits."""
        self._percentile = Percentile.named(function) if self.keeps_values else None
        self._has_masks = function == "count_distinct" and kind.is_integer
        self._groups: list[I64] = []
        self._limbs: list[Limbs] = []
        self._digits: list[I64] = []
        self._values: list[Value] = []
        self._n_pending = 0  # Entries appended since `_reduce`, which left `_n_reduced`.
        self._n_reduced = 0
        self._n_distinct = 0  # Entries after the last `_drop_repeats`.
        self._may_repeat = False
        """Whether a group may have two equal values."""

    @property
    def n_entries(self) -> int:
        """The number of entries, merged or not."""
        return self._n_pending + self._n_reduced

    def add(self, groups: I64, n_groups: int, value: Value | None, first: int = 0) -> None:
        """Add rows, given each row's group in ``range(n_groups)``; group 0 has the number `first` here.

        `value` is the aggregate's argument, which must have no errors, or None for count(*).
        """
        if value is not None and value.valid is not None:
            groups, value = groups[value.valid], value.masked(None, None).take(value.valid)
        if len(groups) == 0:
            return
        if self.keeps_values:
            assert value is not None
            self._add_values(groups, n_groups, value, first)
        else:
            self._emit(np.bincount(groups, minlength=n_groups), _COUNT, first)
            if value is not None and self._function != "count":
                for start in range(0, len(groups), _ROWS_EXACT):
                    chunk = slice(start, start + _ROWS_EXACT)
                    if value.type.is_float:
                        self._add_floats(groups[chunk], n_groups, value.data[chunk].astype(np.float64), first)
                    elif value.type.is_wide_decimal:
                        self._add_wide(groups[chunk], n_groups, value.slice(start, chunk.stop), first)
                    else:
                        self._add_integers(groups[chunk], n_groups, value.data[chunk].astype(np.int64), first)
        self._maybe_reduce()

    def add_distinct(self, groups: I64, value: Value) -> None:
        """Add values that are distinct within each group, also across calls. Requires `keeps_values`."""
        may_repeat = self._may_repeat
        if value.valid is not None:
            groups, value = groups[value.valid], value.take(value.valid)
            value.valid = None
        self._append(groups, _NO_LIMBS, _NO_DIGITS, normalise_zero(value))
        self._may_repeat = may_repeat

    def set_entries(self, groups: I64, value: Value, weights: I64 = _NO_DIGITS) -> None:
        """Fill an empty accumulator that `keeps_values` with entries that are merged; see `States`."""
        self._append(groups, _NO_LIMBS, weights, value)
        self._n_pending, self._n_reduced, self._may_repeat = 0, len(groups), False

    def add_totals(self, counts: I64, sums: Mapping[int, I64], scales: I64 | None) -> None:
        """Add each group's number of values, its sums by limb or decimal place, and its largest scale."""
        columns = self._columns(sums) | {_COUNT: counts}
        if scales is not None:
            columns[_SCALE] = scales
        is_first, limbs = not self._groups, sorted(columns)
        digits = np.stack([columns[each] for each in limbs], axis=1).ravel()
        places = np.frombuffer(bytearray(limbs) * len(counts), np.uint8)
        self._append(np.arange(len(counts)).repeat(len(limbs)), places, digits, None)
        if is_first:
            self._n_pending, self._n_reduced = 0, len(digits)

    def _columns(self, sums: Mapping[int, I64]) -> dict[int, I64]:
        """Split sums into digits by limb."""
        columns: dict[int, I64] = {}
        for place, each in sums.items():
            if self._kind.is_wide_decimal:
                lowest, shift = divmod(place, decimal_limbs.DIGITS)
                parts = decimal_limbs.spread(decimal_limbs.shifted([each], shift))
            else:
                lowest, parts = place, [each] if magnitude(each) <= _MASK else [each & _MASK, each >> _LIMB]
            for limb, digits in enumerate(parts, lowest):
                columns[limb] = columns[limb] + digits if limb in columns else digits
        return columns

    def add_float_totals(self, sums: I64, first: int = 0) -> None:
        """Add the result of `float_totals`, whose group 0 has the number `first` here."""
        cells = sums.nonzero()[0]
        group, limbs = np.divmod(cells, FLOAT_LIMBS)
        self._append(group + first, limbs.astype(np.uint8), sums[cells], None)

    def add_states(self, states: States, first: int) -> None:
        """Add partial states, whose group 0 has the number `first` here.

        Raises
        ------
        ValueError
            If they are of another aggregate.
        """
        if (states.function, states.type) != (self._function, self._kind):
            raise ValueError("cannot merge partial states of different aggregates")
        values = None if states.values is None else _entry_values(states)
        self._append(states.group + first, states.limb, states.digit, values)

    def join(self, other: Accumulator, first: int) -> None:
        """Add the entries of another accumulator, whose group 0 has the number `first` here."""
        self._may_repeat |= other._may_repeat or bool(self.n_entries and other.n_entries)
        had_chunks = bool(self._groups)
        self._groups.extend(groups + first if first else groups for groups in other._groups)
        self._limbs.extend(other._limbs)
        self._digits.extend(other._digits)
        self._values.extend(other._values)
        if had_chunks:
            self._n_pending += other.n_entries
            self._maybe_reduce()
        else:
            self._n_pending, self._n_reduced = other._n_pending, other._n_reduced

    def renumber(self, numbers: I64, *, merges: bool = True) -> None:
        """Renumber group i to ``numbers[i]``, or drop it if that is negative. `merges` allows repeats."""
        drops = np.count_nonzero(numbers < 0)
        self._may_repeat |= merges
        for index, chunk in enumerate(self._groups):
            group = numbers[chunk]
            self._groups[index] = group
            if drops:
                kept = (group >= 0).nonzero()[0]
                self._groups[index] = group[kept]
                if self.keeps_values:
                    self._values[index] = self._values[index].take(kept)
                else:
                    self._limbs[index] = self._limbs[index][kept]
                if self._digits:
                    self._digits[index] = self._digits[index][kept]
        self._n_pending, self._n_reduced = sum(map(len, self._groups)), 0
        self._maybe_reduce()

    def groups(self) -> I64:
        """Return the group of each entry, ascending."""
        self._reduce()
        return self._groups[0] if self._groups else np.zeros(0, np.int64)

    def states(self) -> States:
        """Return the partial states of all groups."""
        group = self.groups()
        limb = self._limbs[0] if self._limbs else _NO_LIMBS
        digit = self._digits[0] if self._digits else _NO_DIGITS
        values = to_column(self._values[0]) if self._values else None
        return States(self._function, self._kind, group, limb, digit, values)

    def result(self, n_groups: int) -> Value:
        """Return what `finish_value` makes of the states."""
        if not is_holistic(self._function):
            return finish_value(self.states(), n_groups)
        if self._percentile:
            groups, values = self.groups(), self._values[0] if self._values else empty(self._kind)
            weights = self._digits[0] if self._digits else _NO_DIGITS
            return percentiles(self._percentile, groups, n_groups, values, weights)
        sums = Accumulator(DISTINCT_SUMS[self._function], self._kind)
        self._drop_repeats()
        for groups, values in zip(self._groups, self._values, strict=True):
            sums.add(groups, n_groups, values)
        return sums.result(n_groups)

    def completed(self, n_groups: int) -> Accumulator:
        """Return an accumulator with the same results and small states, which must not be merged further."""
        if not is_holistic(self._function):
            return self
        result = self.result(n_groups)
        single, groups = Accumulator("min", result.type), result.known().nonzero()[0]
        single.set_entries(groups, result.take(groups))
        return single

    def _append(self, group: I64, limb: Limbs, digit: I64, value: Value | None) -> None:
        if len(group) == 0:
            return
        self._groups.append(group)
        if value is None:
            self._limbs.append(limb)
        else:
            if self._has_masks and not len(digit):
                digit = np.left_shift(1, value.data & 63, dtype=np.int64)
                value = Value(value.type, value.data >> 6 << 6)
            elif self._percentile and not len(digit):
                digit = np.ones(len(group), np.int64)
            self._values.append(value)
            self._may_repeat = True
        if len(digit):
            self._digits.append(digit)
        self._n_pending += len(group)

    def _emit(self, digits: NDArray[Any], limb: int, first: int) -> None:
        """Append one entry for each group whose digit is nonzero."""
        if digits.all():
            group = np.arange(first, first + len(digits))
        else:
            kept = (digits != 0).nonzero()[0]
            group, digits = kept + first, digits[kept]
        self._append(group, np.full(len(group), limb, np.uint8), digits.astype(np.int64), None)

    def _add_integers(self, groups: I64, n_groups: int, numbers: I64, first: int) -> None:
        largest = max(int(numbers.max()), -int(numbers.min()))
        if largest * len(numbers) < _CARRY_MIN:
            self._emit(np.bincount(groups, numbers, n_groups), 0, first)
            return
        if largest * len(numbers) < 1 << 53:
            # Still split into digits, because a thousand such sums could overflow int64.
            numbers = np.bincount(groups, numbers, n_groups).astype(np.int64)
            groups = np.arange(n_groups)
        self._emit(np.bincount(groups, numbers & np.int64(_MASK), n_groups), 0, first)
        self._emit(np.bincount(groups, numbers >> np.int64(_LIMB), n_groups), 1, first)

    def _add_wide(self, groups: I64, n_groups: int, value: Value, first: int) -> None:
        if numbers := unpacked(value):
            places, scales = iter(wide_sums.digits_of(numbers).items()), numbers.row_scales
        else:
            places, scales, is_nan = wide_sums.irregular_digits(value)
            self._emit(np.bincount(groups[is_nan], minlength=n_groups), _NAN, first)
        for place, digits in places:
            for limb, sums in self._columns({place: _merged(groups, n_groups, digits, ADD)}).items():
                self._emit(sums, limb, first)
        if value.type is VARDECIMAL:
            self._emit(-_merged(groups, n_groups, -scales, MINIMUM), _SCALE, first)

    def _add_floats(self, groups: I64, n_groups: int, numbers: NDArray[np.float64], first: int) -> None:
        """Add each finite float as three digits, and count the others."""
        finite = np.isfinite(numbers)
        if not finite.all():
            for limb, mask in (
                (_NAN, np.isnan(numbers)),
                (_POS_INF, numbers == np.inf),
                (_NEG_INF, numbers == -np.inf),
            ):
                self._emit(np.bincount(groups[mask], minlength=n_groups), limb, first)
            groups, numbers = groups[finite], numbers[finite]
            if len(groups) == 0:
                return
        if n_groups * FLOAT_LIMBS <= 8 * len(numbers):
            sums = kernels.selected(float_totals)(np.require(groups, np.int64, ("C", "W")), numbers, n_groups)
            self.add_float_totals(sums, first)
            return
        limbs, digits = float_digits(numbers)
        rows, cells = factorise([groups * FLOAT_LIMBS + limbs])
        for index, digit in enumerate(digits):
            sums = np.bincount(cells, digit).astype(np.int64)
            self._append(groups[rows] + first, (limbs[rows] + index).astype(np.uint8), sums, None)

    def _add_values(self, groups: I64, n_groups: int, value: Value, first: int) -> None:
        if is_holistic(self._function):
            self._append(groups + first, _NO_LIMBS, _NO_DIGITS, value)
            return
        # Only the candidates for an extreme are packed.
        if self._function != "count_distinct" and (keys := value.rough_keys()) is not None:
            keys = ~keys if self._function == "max" else keys
            np.minimum.at(least := np.full(n_groups, _INT64_MAX), groups, keys)
            rows = (keys == least[groups]).nonzero()[0]
            groups, value = groups[rows], value.take(rows)
        value = normalise_zero(value)  # The result must not depend on which zero came first.
        if self._function != "count_distinct" and is_coded(value):
            # Among more groups than rows, few would be dropped, and the work grows with the groups.
            rows = self._rows_to_keep(groups, n_groups, value) if n_groups <= len(groups) else slice(None)
            kept = Value(value.type, value.data[rows], dictionary=value.dictionary)
            self._append(groups[rows] + first, _NO_LIMBS, _NO_DIGITS, shrunk(kept))
            return
        rows = self._rows_to_keep(groups, n_groups, value)
        self._append(groups[rows] + first, _NO_LIMBS, _NO_DIGITS, value.take(rows))

    def _rows_to_keep(self, groups: I64, n_groups: int, value: Value) -> I64:
        """Return the row of each group's extreme, or of each of its distinct values, ordered by group."""
        if self._function == "count_distinct":
            return factorise([groups, *equality_keys(value)])[0]
        if is_coded(value):
            return extreme_strings(groups, n_groups, value, greatest=self._function == "max")
        return extreme_rows(groups, n_groups, value.local_keys(), greatest=self._function == "max")

    def _maybe_reduce(self) -> None:
        if self._function in DISTINCT_SUMS:
            if self.n_entries > max(_DISTINCT_SUM_ROWS, 3 * self._n_distinct):
                self._drop_repeats()
        elif self._n_pending > max(_PENDING_MIN, 2 * self._n_reduced) and not self._percentile:
            self._reduce()

    def _reduce(self) -> None:
        """Merge all entries into one chunk, sorted by group and without redundant entries."""
        if self._n_pending:
            if self.keeps_values:
                self._reduce_values()
            else:
                self._reduce_digits()
            self._n_pending, self._n_reduced, self._may_repeat = 0, len(self._groups[0]), False

    def _drop_repeats(self) -> None:
        """Leave one entry of a distinct sum for each number in a group, without concatenating the chunks."""
        if not (self._may_repeat and self.n_entries):
            return
        for index, rows in enumerate(repeated_numbers(self._groups, _as_numbers(self._values))):
            if len(rows):
                is_kept = np.ones(len(self._groups[index]), np.bool_)
                is_kept[rows] = False
                self._groups[index] = self._groups[index][is_kept]
                self._values[index] = self._values[index].take(is_kept)
        self._n_pending = self._n_distinct = sum(map(len, self._groups))
        self._n_reduced, self._may_repeat = 0, False

    def _reduce_values(self) -> None:
        if self._function in DISTINCT_SUMS:
            self._drop_repeats()
        groups, values = (
            np.concatenate(self._groups),
            concatenated(self._values, list(map(len, self._groups))),
        )
        n_groups, weights = int(groups.max()) + 1, np.concatenate([_NO_DIGITS, *self._digits])
        if is_holistic(self._function) or (self._function == "count_distinct" and not self._may_repeat):
            rows = stable_order(groups, n_groups)
            self._digits = [weights[rows]] if self._digits else []
        elif self._has_masks:
            rows, ids = factorise([groups, values.data])
            self._digits = [_merged(ids, len(rows), weights, OR)]
        else:
            rows = self._rows_to_keep(groups, n_groups, values)
        self._groups, self._values = [groups[rows]], [values.take(rows)]

    def _reduce_digits(self) -> None:
        merged = kernels.selected(merge_entries)
        groups, limbs, digits = merged(
            np.concatenate(self._groups), np.concatenate(self._limbs), np.concatenate(self._digits), _SCALE
        )
        if magnitude(digits) >= _CARRY_MIN:
            at = ((limbs < _COUNT) & (np.abs(digits) >= _CARRY_MIN)).nonzero()[0]
            base = decimal_limbs.BASE if self._kind.is_wide_decimal else 1 << _LIMB
            carried, digits[at] = np.divmod(digits[at], base)
            higher = np.append(limbs, limbs[at] + np.uint8(1))
            groups, limbs, digits = merged(
                np.append(groups, groups[at]), higher, np.append(digits, carried), _SCALE
            )
        self._groups, self._limbs, self._digits = [groups], [limbs], [digits]


def _merged(groups: I64, n_groups: int, numbers: NDArray[Any], operator: int) -> I64:
    totals = np.zeros(n_groups, np.int64)
    groups, numbers = (np.require(each, np.int64, ("C", "W")) for each in (groups, numbers))
    kernels.selected(merge_at)(totals, groups, numbers, ALL_ROWS, operator)
    return totals


def is_holistic(function: str) -> bool:
    """Return whether an aggregate is a distinct sum or a percentile, whose states list its input."""
    return function not in AGGREGATES


def _as_numbers(chunks: Sequence[Value]) -> list[Unpacked]:
    """Return numbers that are equal where the values of some chunks are."""
    if chunks[0].type.is_float:
        return [Unpacked(each.type, [each.keys()], 0) for each in chunks]
    found = [numbers for each in chunks if (numbers := unpacked(each))]
    if len(found) == len(chunks):
        return found
    found, ids = [], dict[Decimal | None, int]()
    for each in chunks:
        decimals = [None if x.is_nan() else x for x in map(unpack, each.get_dictionary().decode(each.data))]
        units = np.array([ids.setdefault(x, len(ids)) for x in decimals], np.int64)
        scales = np.array([0 if x is None else scale_of(x) for x in decimals], np.int64)
        found.append(Unpacked(each.type, [units], 0, scales))
    return found


def _entry_values(states: States) -> Value:
    assert states.values is not None
    return value_of(states.values) if states.function in DISTINCT_SUMS else from_column(states.values)


def count_states(counts: I64, kind: DataType = DataType.INT64) -> States:
    """Return the states of count(*), or of the count of an argument of some type, given each group's."""
    group = counts.nonzero()[0]
    return States("count", kind, group, np.full(len(group), _COUNT, np.uint8), counts[group])


def accumulator_of(aggregate: Aggregate) -> Accumulator:
    """Return an empty accumulator for an aggregate."""
    return Accumulator(aggregate.function, DataType.INT64 if aggregate.term is None else aggregate.term.type)


def merge_states(states: Sequence[States], numbers: Sequence[I64]) -> States:
    """Merge partial states of one aggregate; group g of ``states[i]`` becomes group ``numbers[i][g]``.

    Raise `ValueError` if there are no states, or if they belong to different aggregates.
    """
    if not states:
        raise ValueError("merging requires at least one partial state")
    function, kind = states[0].function, states[0].type
    accumulator = Accumulator(function, kind)
    if any(each.function != function or each.type is not kind for each in states):
        raise ValueError("cannot merge partial states of different aggregates")
    parts = [
        States(function, kind, number[each.group], each.limb, each.digit, each.values)
        for each, number in zip(states, numbers, strict=True)
    ]
    values = [each.values for each in parts if each.values is not None]
    if kind.is_textual and values[1:] and not is_holistic(function):  # Their strings are hashed only once.
        groups = np.concatenate([each.group for each in parts])
        parts = [States(function, kind, groups, _NO_LIMBS, _NO_DIGITS, Column.join(values))]
    for each in parts:
        accumulator.add_states(each, 0)
    return accumulator.states()


def finish(states: States, n_groups: int) -> Column:
    """Return the final value of each group from merged states; NULL for an empty group, except for counts.

    Raise `ReadFailedError` if an integer sum exceeds int64, or a decimal sum 18 digits.
    """
    kind = _result_type(states.function, states.type)
    if states.function == "sum_remainder":
        return _remainders(states, n_groups)
    is_summed = states.function == "count" or states.function in SUMS
    if is_summed and (compiled := kernels.compiled("sums")):
        finished = _packed_sums if kind.is_wide_decimal else _number_sums
        if (column := finished(compiled, states, n_groups, kind)) is not None:
            return column
    if states.function == "count_distinct":
        weights = np.bitwise_count(states.digit.view(np.uint64)) if len(states.digit) else None
        return Column(kind, np.bincount(states.group, weights, n_groups).astype(np.int64))
    if is_holistic(states.function):
        accumulator = Accumulator(states.function, states.type)
        accumulator.add_states(states, 0)
        return column_of(accumulator.result(n_groups))
    if states.function in ("min", "max"):
        return _extremes(states, n_groups, kind)
    count = _counter(states, _COUNT, n_groups)
    if states.function == "count":
        return Column(kind, count)
    if kind.is_wide_decimal:
        found = _many_wide_results(states, n_groups, kind)
        return column_of(found) if found else _wide_results(states, count, kind)
    valid = count > 0
    if not states.type.is_float and (sums := _small_totals(states, n_groups)) is not None:
        if states.function == "sum":
            return Column(kind, sums, None if valid.all() else valid)
        # With exact operands, the quotient is rounded once.
        if max(int(np.abs(sums).max(initial=0)), int(count.max(initial=1)) * 10**states.type.scale) < 1 << 53:
            means = sums / (np.maximum(count, 1) * 10**states.type.scale)
            return Column(kind, means, None if valid.all() else valid)
    if states.type.is_float:
        numbers = _float_totals(states, n_groups)
        if states.function.endswith("avg"):
            numbers /= np.maximum(count, 1)
    else:
        totals = _integer_totals(states, n_groups)
        if states.function == "sum":
            return Column(kind, _check_sums(totals, kind), None if valid.all() else valid)
        divisors = [n * 10**states.type.scale for n in np.maximum(count, 1).tolist()]
        numbers = np.array([total / n for total, n in zip(totals, divisors, strict=True)], np.float64)
    return Column(kind, numbers, None if valid.all() else valid)


def _remainders(states: States, n_groups: int) -> Column:
    """Return what rounding takes from each sum of floats."""
    states = msgspec.structs.replace(states, function="sum")
    rounded, difference = finish(states, n_groups), Accumulator("sum", states.type)
    difference.add_states(states, 0)
    difference.add(np.arange(n_groups), n_groups, Value(rounded.type, -rounded.values, rounded.valid))
    return finish(difference.states(), n_groups)


def _number_sums(compiled: Any, states: States, n_groups: int, kind: DataType) -> Column | None:
    """Finish counts, or sums or means that are not wide, in a kernel; return None if they are irregular."""
    entries, is_brief = (states.group, states.limb, states.digit, n_groups), n_groups <= BRIEF_ROWS_MAX
    is_mean = states.function.endswith("avg")
    if states.type.is_float and states.function != "count":
        kernel = compiled.brief_float_sums if is_brief else compiled.float_sums
        numbers, counts, least_count, is_regular = kernel(*entries)
        if is_mean:
            numbers /= np.maximum(counts, 1)
    else:
        kernel = compiled.brief_integer_sums if is_brief else compiled.integer_sums
        numbers, counts, largest, least_count, is_regular = kernel(*entries)
        if states.function == "count":
            return Column(kind, counts) if is_regular else None
        if is_mean:
            # With exact operands, the quotient is rounded once.
            unit = 10**states.type.scale
            if max(largest, int(counts.max(initial=1)) * unit) >= 1 << 53:
                return None
            numbers = numbers / (np.maximum(counts, 1) * unit)
        elif kind.is_decimal and largest > UNITS_MAX:
            return None
    return Column(kind, numbers, None if least_count else counts > 0) if is_regular else None


def _packed_sums(compiled: Any, states: States, n_groups: int, kind: DataType) -> Column | None:
    """Like `_number_sums`, for results that are wide decimals."""
    kernel = compiled.brief_wide_sums if n_groups <= BRIEF_ROWS_MAX else compiled.wide_sums
    heap, offsets, counts, least_count, is_regular = kernel(
        states.group,
        states.limb,
        states.digit,
        n_groups,
        wide_sums.POINT // decimal_limbs.DIGITS if states.type.is_wide_decimal else 0,
        states.type.scale,
        kind.precision or _INT64_MAX,
        states.function.endswith("avg"),
    )
    if not is_regular:
        return None
    stored = StringArray(heap, shrink_offsets(offsets), True)
    return Column(kind, np.arange(n_groups, dtype=np.int32), None if least_count else counts > 0, stored)


def finish_value(states: States, n_groups: int) -> Value:
    """Like `finish`, for further evaluation."""
    kind = aggregate_type(states.function, states.type)
    found = (
        _many_wide_results(states, n_groups, kind)
        if kind.is_wide_decimal and states.function in SUMS
        else None
    )
    return found or from_column(finish(states, n_groups))


def _many_wide_results(states: States, n_groups: int, kind: DataType) -> Value | None:
    """Finish wide sums or means with NumPy; return None if they are few or irregular."""
    if n_groups <= _FEW_GROUPS:
        return None
    if states.type.is_wide_decimal:
        used, point = states.limb[states.limb < _SCALE], wide_sums.POINT // decimal_limbs.DIGITS
        low, high = int(used.min(initial=point)), int(used.max(initial=point))
        if (high - low) * decimal_limbs.DIGITS > 2 * PLACES_MAX or (states.limb == _NAN).any():
            return None
        scales = None if states.type.precision else _counter(states, _SCALE, n_groups)
        scale = states.type.scale if scales is None else int(scales.max())
        units = decimal_limbs.carried([_counter(states, n, n_groups) for n in range(low, high + 1)])
        units = decimal_limbs.shifted(units, scale - (point - low) * decimal_limbs.DIGITS)
        totals = Unpacked(kind, units, scale, scales)
    elif (sums := _small_totals(states, n_groups)) is not None:
        totals = Unpacked(kind, [sums], states.type.scale)
    else:
        return None
    return wide_result(states.function, totals, _counter(states, _COUNT, n_groups))


def wide_result(function: str, totals: Unpacked, count: I64) -> Value | None:
    """Return sums or means in the type of `totals`, or None if one does not fit it."""
    kind = totals.type
    if function.endswith("avg"):
        found = wide.applied("div", kind, [totals, Value(DataType.INT64, np.maximum(count, 1))])
    else:
        found = wide.applied("cast", kind, [totals])
    if found is None or found.error is not None:
        return None
    found.valid = None if count.all() else count > 0
    return found


def _wide_results(states: States, count: I64, kind: DataType) -> Column:
    totals, scales = [Decimal(0)] * len(count), [states.type.scale] * len(count)
    for group, limb, digit in zip(
        states.group.tolist(), states.limb.tolist(), states.digit.tolist(), strict=True
    ):
        if limb == _SCALE:
            scales[group] = digit
        elif limb == _NAN:
            totals[group] = Decimal("NaN")
        elif limb < _SCALE:
            if states.type.is_wide_decimal:
                term = UNROUNDED.scaleb(digit, decimal_limbs.DIGITS * limb - wide_sums.POINT)
            else:
                term = UNROUNDED.scaleb(digit << _LIMB * limb, -states.type.scale)
            totals[group] = UNROUNDED.add(totals[group], term)
    return wide_sums.finished(kind, totals, scales, count, is_mean=states.function.endswith("avg"))


def _counter(states: States, limb: int, n_groups: int) -> I64:
    step, rest = divmod(len(states.limb), max(n_groups, 1))
    if not rest and n_groups > _FEW_GROUPS:  # Often all groups have the same limbs.
        first = states.limb[:step].tobytes().find(limb)
        if first >= 0 and (states.limb[first::step] == limb).all():
            return states.digit[first::step].copy()
    found = np.zeros(n_groups, np.int64)
    at = (states.limb == limb).nonzero()[0]
    found[states.group[at]] = states.digit[at]
    return found


def _extremes(states: States, n_groups: int, kind: DataType) -> Column:
    """Return the min or max of each group, or NULL where it has none."""
    if states.values is None:
        return Column(kind, np.zeros(n_groups, PHYSICAL[kind]), np.zeros(n_groups, np.bool_))
    data = np.zeros(n_groups, states.values.values.dtype)
    data[states.group] = states.values.values
    valid = np.zeros(n_groups, np.bool_)
    valid[states.group] = True
    return Column(kind, data, None if valid.all() else valid, states.values.dictionary)


def _small_totals(states: States, n_groups: int) -> I64 | None:
    """Return the exact sums of many groups, if all are certain to have at most 18 digits."""
    if n_groups <= _FEW_GROUPS or np.count_nonzero((states.limb > 1) & (states.limb < _COUNT)):
        return None
    low = _counter(states, 0, n_groups)
    if not (states.limb == 1).any():
        return low if magnitude(low) <= UNITS_MAX else None
    high = _counter(states, 1, n_groups)
    return low + (high << _LIMB) if magnitude(low) + (magnitude(high) << _LIMB) <= UNITS_MAX else None


def _integer_totals(states: States, n_groups: int) -> list[int]:
    """Return each group's exact sum as a Python integer."""
    totals = [0] * n_groups
    rows = (states.limb < _COUNT).nonzero()[0]
    columns = states.group[rows].tolist(), states.limb[rows].tolist(), states.digit[rows].tolist()
    for group, limb, digit in zip(*columns, strict=True):
        totals[group] += digit << (_LIMB * limb)
    return totals


def _check_sums(totals: list[int], kind: DataType) -> I64:
    low, high = (-UNITS_MAX, UNITS_MAX) if kind.is_decimal else (_INT64_MIN, _INT64_MAX)
    for total in totals:
        if not low <= total <= high:
            shown = format_decimal(total, kind.scale) if kind.is_decimal else total
            raise ReadFailedError(f"sum overflow: {shown} does not fit {kind.value}", sqlstate="22003")
    return np.array(totals, np.int64)


def _float_totals(states: States, n_groups: int) -> NDArray[np.float64]:
    numbers = _finite_totals(states, n_groups)
    nan, plus, minus = (_counter(states, limb, n_groups) > 0 for limb in (_NAN, _POS_INF, _NEG_INF))
    if states.function.startswith("checked") and (np.isinf(numbers) & ~(nan | plus | minus)).any():
        raise ReadFailedError("sum overflow: the result does not fit float64", sqlstate="22003")
    numbers[plus] = np.inf
    numbers[minus] = -np.inf
    numbers[nan | (plus & minus)] = np.nan
    return numbers


def _finite_totals(states: States, n_groups: int) -> NDArray[np.float64]:
    rows = (states.limb < _COUNT).nonzero()[0]
    limbs = states.limb[rows]
    high = int(limbs.max(initial=0))
    low = int(limbs.min(initial=high))
    if n_groups <= _FEW_GROUPS or high - low > _FLOAT_SPAN_MAX:
        return np.array([_to_float(total) for total in _integer_totals(states, n_groups)], np.float64)
    digits = np.zeros((high - low + 1, n_groups), np.int64)
    digits[limbs - low, states.group[rows]] = states.digit[rows]
    return nearest_floats(digits, _LIMB * low - FLOAT_SCALE)


def _to_float(total: int) -> float:
    try:
        return total / (1 << FLOAT_SCALE)
    except OverflowError:
        return float("inf") if total > 0 else float("-inf")
