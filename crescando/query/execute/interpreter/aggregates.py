"""Computes aggregates over groups, or over the frames of a window."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute import kernels
from crescando.compute.columns import limbs
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions import joining
from crescando.compute.expressions.float_sums import float_digits, nearest_floats
from crescando.compute.expressions.unpacked import Unpacked
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.kernels.merging import ADD, ALL_ROWS, MINIMUM, merge_at
from crescando.query.execute.interpreter.arguments import Arguments
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.lists import listed
from crescando.query.execute.interpreter.members import GroupingLevel as GroupingLevel
from crescando.query.execute.interpreter.members import Members
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
    applied,
    bounded,
    converted,
    keys_of,
    numbered,
    numbers_of,
    padded,
    spelling_of,
)
from crescando.query.logical import plan
from crescando.schema import DataType
from crescando.sql.aggregates import SIGNATURES

_EXACT_FLOAT_MAX = (1 << 53) - 1

_MEMBERS_PER_ROW = 4
"""This many members of a window's frames cost about as much as a row with several columns."""


class Ranges(NamedTuple):
    """Range n has the rows ``order[starts[n] : stops[n]]``."""

    order: I64
    starts: I64
    stops: I64

    def sums(self, numbers: NDArray[Any]) -> I64:
        """Return the sum of each range."""
        totals = np.zeros(self.order.size + 1, np.int64)
        numbers[self.order].cumsum(out=totals[1:])
        return totals[self.stops] - totals[self.starts]

    def sizes(self) -> I64:
        """Return the number of rows of each range."""
        return self.stops - self.starts

    def maxima(self, numbers: NDArray[Any]) -> I64:
        """Return the greatest of the non-negative numbers of each range, or 0.

        Two overlapping runs cover a range, if their width is the greatest power of two that fits into it.
        """
        sizes, found = self.sizes(), np.zeros(len(self.starts), np.int64)
        of_runs, width, longest = numbers[self.order], 1, sizes.max(initial=0)
        while width <= longest:
            own = np.flatnonzero((sizes >= width) & (sizes < 2 * width))
            found[own] = np.maximum(of_runs[self.starts[own]], of_runs[self.stops[own] - width])
            of_runs, width = np.maximum(of_runs[:-width], of_runs[width:]), 2 * width
        return found

    def members(self) -> Members:
        """Return the rows of each range, in their order."""
        sizes = self.sizes()
        bounded(int(sizes.sum()) // _MEMBERS_PER_ROW)
        rows = self.order[joining.ranges(self.starts, sizes)]
        return Members(rows, np.arange(len(sizes)).repeat(sizes), len(sizes))


class GroupingSetGroups(NamedTuple):
    """The groups of all grouping sets, with the methods of `Ranges`."""

    levels: Sequence[GroupingLevel]

    def sums(self, numbers: NDArray[Any]) -> I64:
        """See `Ranges.sums`."""
        return self._merged(np.require(numbers, np.int64, ("C", "W")), ADD)

    def sizes(self) -> I64:
        """See `Ranges.sizes`."""
        return self.sums(np.ones(len(self.levels[0].ids), np.int64))

    def maxima(self, numbers: NDArray[Any]) -> I64:
        """See `Ranges.maxima`."""
        return -self._merged(np.negative(numbers, dtype=np.int64), MINIMUM)

    def members(self) -> Members:
        """See `Ranges.members`."""
        n_rows, n_groups = len(self.levels[0].ids), 0
        bounded(n_rows * len(self.levels))
        by_row, groups = list[I64](), list[I64]()
        for firsts, ids, finer in self.levels:
            by_row.append(ids if finer is None else ids[by_row[finer]])
            groups.append(by_row[-1] + n_groups)
            n_groups += len(firsts)
        return Members(np.tile(np.arange(n_rows), len(groups)), np.concatenate(groups), n_groups)

    def _merged(self, numbers: I64, operator: int) -> I64:
        totals = [np.zeros(len(each.firsts), np.int64) for each in self.levels]
        for own, (_, ids, finer) in zip(totals, self.levels, strict=True):
            kernels.selected(merge_at)(
                own, ids, numbers if finer is None else totals[finer], ALL_ROWS, operator
            )
        return np.concatenate(totals)


def aggregated(
    expressions: Expressions, call: plan.Aggregation, rows: VectorRows, ranges: Ranges | GroupingSetGroups
) -> Value:
    """Return an aggregate of each range."""
    name, signature = call.name, SIGNATURES[call.name]
    method, arguments = signature.method, Arguments(expressions, call, rows)
    if method == "list":
        return listed(arguments, ranges.members())
    if method in ("mode", "percentile"):
        return _of_sorted_rows(arguments, ranges.members())
    if method is None or signature.needs_window:
        raise UnimplementedError
    if not call.arguments:
        return _counts(arguments.is_kept, ranges)
    value = arguments.summand() if method == "sum" else arguments.value()
    is_counted = both_valid(value.valid, arguments.is_kept)
    if method in ("min", "max"):
        is_counted = np.ones(rows.n_rows, np.bool_) if is_counted is None else is_counted
        return _extremes(value, is_counted, ranges, is_greatest=method == "max")
    if call.is_distinct:
        members = ranges.members().where(is_counted)
        if spelling := spelling_of(value):  # Of equal numbers, the one with the smallest scale counts.
            members = members.sorted(spelling)
        members = members.distinct(value)
        value, is_counted = value.take(members.rows), None
        ranges = GroupingSetGroups([GroupingLevel(np.full(members.n_groups, -1), members.groups, None)])
    counts = _counts(is_counted, ranges)
    if name == "count":
        return counts
    valid = None if counts.data.all() else counts.data > 0
    if value.type.is_float:
        sums = _float_totals(value.data, is_counted, ranges)
        return Value(DataType.FLOAT64, sums if name == "sum" else sums / np.maximum(counts.data, 1), valid)
    totals, kind = _totals(numbers_of(value), is_counted, ranges), arguments.result
    totals.valid = valid
    if name == "avg":
        if kind.is_float:
            return _float_means(totals, counts.data)
        return applied("div", kind, [totals, counts], totals.n_rows)
    if kind.is_wide_decimal and kind.precision and kind.scale == totals.scale and len(totals.units) == 1:
        return Unpacked(kind, totals.units, kind.scale, None, totals.valid)  # Any such type holds one limb.
    return converted(totals, kind, totals.n_rows)


def _counts(is_counted: Mask | None, ranges: Ranges | GroupingSetGroups) -> Value:
    return Value(DataType.INT64, ranges.sizes() if is_counted is None else ranges.sums(is_counted))


def _of_sorted_rows(arguments: Arguments, members: Members) -> Value:
    """Return a mode or a percentile."""
    call, value = arguments.call, arguments.value()
    if call.is_distinct or (call.window and call.within):
        raise UnimplementedError
    order = call.within or call.order
    keys = arguments.sort_keys(order, members)
    if call.signature.method == "percentile":
        if not order:
            raise UnimplementedError
        keys += [~each if order[0].is_descending else each for each in spelling_of(value)]
    members = members.where(both_valid(value.valid, arguments.is_kept)).sorted(keys)
    if call.signature.method == "mode":
        return members.mode(value)
    if not 0 <= (fraction := float(arguments.constant().data[0])) <= 1:
        raise DeclinedError
    return members.percentile(call.name, value, fraction)


def _float_totals(
    floats: NDArray[Any], is_counted: Mask | None, ranges: Ranges | GroupingSetGroups
) -> NDArray[Any]:
    """Sum exactly and round once, as storage does."""
    floats = np.where(True if is_counted is None else is_counted, floats, np.float64(0))
    is_finite = np.isfinite(floats)
    digits, exponent = float_digits(np.where(is_finite, floats, 0))
    sums = nearest_floats(np.array([ranges.sums(each) for each in digits]), exponent)
    if np.isinf(sums).any():
        raise DeclinedError  # An overflow is an error, except in the views of earlier releases.
    if not is_finite.all():
        is_nan = np.isnan(floats)
        has_plus, has_minus = (ranges.sums(is_nan | (floats == each)) > 0 for each in (np.inf, -np.inf))
        sums[has_plus], sums[has_minus], sums[has_plus & has_minus] = np.inf, -np.inf, np.nan
    return sums


def _float_means(totals: Unpacked, counts: I64) -> Value:
    """Divide exact numbers, which is rounded once if floats hold both operands."""
    units, divisors = totals.units[0], np.maximum(counts, 1) * 10.0**totals.scale
    if (
        len(totals.units) > 1
        or (np.abs(units) > _EXACT_FLOAT_MAX).any()
        or (divisors > _EXACT_FLOAT_MAX).any()
    ):
        raise DeclinedError
    return Value(DataType.FLOAT64, units / divisors, totals.valid)


def _totals(numbers: Unpacked, is_counted: Mask | None, ranges: Ranges | GroupingSetGroups) -> Unpacked:
    """Sum the rows that are counted, or all of them."""
    units, scales = numbers.units, numbers.scales
    if len(units) > 1 or np.abs(units[0], dtype=np.float64).sum() > UNITS_MAX / 2:
        units = limbs.spread(units)
    if is_counted is not None:
        units, scales = [each * is_counted for each in units], None if scales is None else scales * is_counted
    sums = limbs.carried(list(map(ranges.sums, units)))
    return Unpacked(VARDECIMAL, sums, numbers.scale, None if scales is None else ranges.maxima(scales))


def _extremes(
    value: Value, is_counted: Mask, ranges: Ranges | GroupingSetGroups, *, is_greatest: bool
) -> Value:
    keys = [each if is_greatest else ~each for each in keys_of(value) + spelling_of(value)]
    counted = is_counted.nonzero()[0]
    firsts, ranks = numbered([each[counted] for each in keys], len(counted))
    scores = np.zeros(len(is_counted), np.int64)
    scores[counted] = ranks + 1
    return padded(value, np.append(-1, counted[firsts])[ranges.maxima(scores)])
