"""Derive intervals of a date or timestamp column from comparisons of an expression that grows with it.

The expression is evaluated at the bounds of the zones, and the nearest bounds that fail the comparisons
delimit the interval. Such an expression can fail only towards the ends of its domain, so it fails on no row
if it succeeds at the least and the greatest.
"""

from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from crescando.catalog.datatypes.temporal.units import DAY
from crescando.common.lazy import lazy_import
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import Value
from crescando.compute.statement.functions import TRUNC_UNITS
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.engine.plan import ComputedPath
from crescando.engine.validate import columns_of
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions.casts import domain_errors
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.expressions.evaluate import evaluate
    from crescando.compute.expressions.frame import RowFrame
    from crescando.engine.scan.match import computed
    from crescando.engine.scan.match.join import bounds_of
else:
    lazy_import(globals(), "crescando.compute.expressions.casts", "domain_errors")
    lazy_import(globals(), "crescando.compute.expressions.evaluate", "evaluate")
    lazy_import(globals(), "crescando.compute.expressions.frame", "RowFrame")
    lazy_import(globals(), "crescando.engine.scan.match", "computed")
    lazy_import(globals(), "crescando.engine.scan.match.join", "bounds_of")

SETBACK_DAYS = {
    **dict.fromkeys(("cast", "extract_epoch", "extract_year", "add_micros", "truncate_timestamp"), 0),
    **{f"trunc_{unit}": 0 for unit in TRUNC_UNITS},
    **dict.fromkeys(("to_local", "from_local", "truncate_instant"), 3),
    **dict.fromkeys(("add_months", "shift_timestamp", "shift_instant"), 7),
}
"""The operators that keep the order of arguments this far apart, despite clock changes and short months."""


class Growing(NamedTuple):
    """The column of an expression, and the distance from which its keys keep their order."""

    column: ColumnRef
    setback: int


class _Keys(NamedTuple):
    """A source of one column."""

    value: Value
    n_rows: int

    def column(self, column_id: int) -> Value:
        return self.value


def growing(term: Term) -> Growing | None:
    """Recognize an expression that grows with a date or timestamp column."""
    n_days = 0
    while isinstance(term, Apply):
        inner = [each for each in term.args if columns_of(each)]
        if term.op not in SETBACK_DAYS or len(inner) != 1:
            return None
        source = inner[0].type
        if term.op == "cast":
            is_ordered = (
                _is_dated(term.type) if _is_dated(source) else source.is_number and term.type.is_number
            )
        else:
            is_ordered = _is_dated(source)
        if not is_ordered:
            return None
        n_days += SETBACK_DAYS[term.op]
        term = inner[0]
    if not (isinstance(term, ColumnRef) and _is_dated(term.type)):
        return None
    return Growing(term, n_days * DAY if term.type.is_timestamp else n_days)


def _is_dated(kind: DataType) -> bool:
    return kind.is_timestamp or kind is DataType.DATE


def implied_intervals(
    path: ComputedPath, found: Growing, constants: Constants, bounds: I64
) -> tuple[I64, I64] | None:
    """Return each operation's interval, given the `bounds` of the column's zones; None if that is unknown."""
    bounds, subsets = (
        bounds[:, bounds[0] <= bounds[1]],
        computed.variants(path.term, constants, np.arange(constants.n)),
    )
    if not bounds.size or len(subsets) > computed.VARIANTS_MAX or path.comparisons[0][0] == "in":
        return None
    least, greatest, kind = (
        bounds[0].min() - found.setback,
        bounds[1].max() + found.setback,
        found.column.type,
    )
    keys = np.concatenate(([least], np.sort(bounds[1]), [greatest]))
    if domain_errors(kind, keys) is not None:
        return None
    source = _Keys(Value(kind, keys.astype(PHYSICAL[kind])), len(keys))
    starts, stops = np.append(KEY_MIN, keys - found.setback), np.append(keys + found.setback, KEY_MAX)
    low, high = np.array(bounds_of(path.comparisons, path.term.type, None, constants)[:2])
    for subset in subsets:
        value = evaluate(path.term, RowFrame(source, constants, None, subset.item(0), Evaluator())).broadcast(
            len(keys)
        )
        if not value.known().all():
            return None
        results = value.keys()
        low[subset] = starts[np.maximum.accumulate(results).searchsorted(low[subset])]
        high[subset] = stops[np.minimum.accumulate(results[::-1])[::-1].searchsorted(high[subset], "right")]
    return low, high
