"""Computes aggregates over groups, or over the frames of a window."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.datatypes.vardecimal import VARDECIMAL
from crescando.engine import kernels
from crescando.engine.columns import limbs
from crescando.engine.columns.scaled import UNITS_MAX
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Value, both_valid
from crescando.engine.kernels.merging import ADD, ALL_ROWS, MINIMUM, merge_at
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    Rows,
    UnimplementedError,
    applied,
    converted,
    keys_of,
    numbered,
    numbers_of,
    padded,
    spelling_of,
)
from crescando.query.logical import plan
from crescando.schema import DataType

_NAMES = "count", "sum", "avg", "min", "max"

_VISITS_MAX = 1 << 24
"""The total size of the ranges of a maximum, which visits all their rows."""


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
        """Return the greatest of the non-negative numbers of each range, or 0."""
        sizes = self.sizes()
        if sizes.sum() > _VISITS_MAX:
            raise DeclinedError
        bounds = np.stack([self.starts, self.stops], axis=1).ravel()
        return np.where(sizes > 0, np.maximum.reduceat(np.append(numbers[self.order], 0), bounds)[::2], 0)


class Level(NamedTuple):
    """The groups of one grouping set. `ids` assigns the rows to them, or the groups of a `finer` level."""

    firsts: I64
    ids: I64
    finer: int | None


class Groups(NamedTuple):
    """The groups of all grouping sets, with the methods of `Ranges`."""

    levels: Sequence[Level]

    def sums(self, numbers: NDArray[Any]) -> I64:
        """See `Ranges.sums`."""
        return self._merged(np.require(numbers, np.int64, ("C", "W")), ADD)

    def sizes(self) -> I64:
        """See `Ranges.sizes`."""
        return self.sums(np.ones(len(self.levels[0].ids), np.int64))

    def maxima(self, numbers: NDArray[Any]) -> I64:
        """See `Ranges.maxima`."""
        return -self._merged(np.negative(numbers, dtype=np.int64), MINIMUM)

    def _merged(self, numbers: I64, operator: int) -> I64:
        totals = [np.zeros(len(each.firsts), np.int64) for each in self.levels]
        for own, (_, ids, finer) in zip(totals, self.levels, strict=True):
            kernels.selected(merge_at)(
                own, ids, numbers if finer is None else totals[finer], ALL_ROWS, operator
            )
        return np.concatenate(totals)


def aggregated(
    expressions: Expressions, call: plan.Aggregation, rows: Rows, ranges: Ranges | Groups
) -> Value:
    """Return an aggregate of each range."""
    if call.name not in _NAMES or call.is_distinct or call.order or call.within or call.ignores_nulls:
        raise UnimplementedError
    typed = expressions.typing.call(call)
    evaluate = expressions.summand if call.name in ("sum", "avg") else expressions.typed
    arguments = [evaluate(each, rows) for each in typed.arguments]
    is_counted = arguments[0].valid if arguments else None
    if call.filter is not None:
        holds = expressions.holds(expressions.typing.expression(call.filter, DataType.BOOL), rows)
        is_counted = both_valid(is_counted, holds)
    if call.name in ("min", "max"):
        is_counted = np.ones(rows.n_rows, np.bool_) if is_counted is None else is_counted
        return _extremes(arguments[0], is_counted, ranges, is_greatest=call.name == "max")
    counts = Value(DataType.INT64, ranges.sizes() if is_counted is None else ranges.sums(is_counted))
    if call.name == "count":
        return counts
    if typed.result.is_float:
        raise UnimplementedError
    totals = _totals(numbers_of(arguments[0]), is_counted, ranges)
    if not counts.data.all():
        totals.valid = counts.data > 0
    if call.name == "avg":
        return applied("div", typed.result, [totals, counts], totals.n_rows)
    kind = typed.result
    if kind.is_wide_decimal and kind.precision and kind.scale == totals.scale and len(totals.units) == 1:
        return Unpacked(kind, totals.units, kind.scale, None, totals.valid)  # Any such type holds one limb.
    return converted(totals, kind, totals.n_rows)


def _totals(numbers: Unpacked, is_counted: Mask | None, ranges: Ranges | Groups) -> Unpacked:
    """Sum the rows that are counted, or all of them."""
    units, scales = numbers.units, numbers.scales
    if len(units) > 1 or np.abs(units[0], dtype=np.float64).sum() > UNITS_MAX / 2:
        units = limbs.spread(units)
    if is_counted is not None:
        units, scales = [each * is_counted for each in units], None if scales is None else scales * is_counted
    sums = limbs.carried(list(map(ranges.sums, units)))
    return Unpacked(VARDECIMAL, sums, numbers.scale, None if scales is None else ranges.maxima(scales))


def _extremes(value: Value, is_counted: Mask, ranges: Ranges | Groups, *, is_greatest: bool) -> Value:
    keys = [each if is_greatest else ~each for each in keys_of(value) + spelling_of(value)]
    counted = is_counted.nonzero()[0]
    firsts, ranks = numbered([each[counted] for each in keys], len(counted))
    scores = np.zeros(len(is_counted), np.int64)
    scores[counted] = ranks + 1
    return padded(value, np.append(-1, counted[firsts])[ranges.maxima(scores)])
