"""Finds the queries that need only the first rows of each partition.

Those have DISTINCT ON, a filtered rank, or a limit or extreme for each outer row. Such a query has the same
result on any part of its input that includes those rows and their ties. A further row may get too low a rank
there, but never one that passes the filter.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crescando.expressions.expression import Call, Expr, Literal, Ordering, call, identity_of
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    DISTINCTS,
    SELECTION,
    WINDOWS,
    Feature,
    has_only,
)
from crescando.query.rewrite.divisions import Division

_LIMITED = SELECTION | {Feature.VOLATILE_CALL, Feature.SORT, Feature.LIMIT, Feature.WITH}
_FIRST_OF_EACH_KEY = _LIMITED | {Feature.DISTINCT_ON}
_TOTAL = SELECTION | {Feature.TOTAL}
_RANKED = _LIMITED | WINDOWS | DISTINCTS

_RANKED_FOR_READER = SELECTION | WINDOWS | {Feature.SORT, Feature.WITH}
"""In a query with only these, no row that its reader rejects can displace another."""

_ALL_ROWS = 1 << 62
"""Stands for LIMIT NULL."""


class RowsWanted(NamedTuple):
    """The first `n_rows`, a constant, of each partition by the first sort key."""

    partition: Sequence[Expr]
    order: Ordering
    n_rows: Expr


def rows_wanted(
    query: plan.Query, division: Division, root: plan.Query, *, has_buckets: bool = False
) -> RowsWanted | None:
    """Return which rows of its lower part a query within `root` needs, unless it needs all.

    Storage applies the bound on the rank, and may return further rows. If it `has_buckets`, the caller adds
    keys to the partition.

    Before: SELECT DISTINCT ON (shop) shop, price FROM sales ORDER BY shop, id DESC
    After:  SELECT DISTINCT ON (shop) shop, price
            FROM (SELECT *, rank() OVER (PARTITION BY shop ORDER BY id DESC) AS place FROM sales) s
            WHERE place <= 1 ORDER BY shop, id DESC
    """
    pipeline = query.pipeline
    if division.upper_joins or (keys := correlated_keys(query, division)) is None:
        return None
    if pipeline.distinct and pipeline.sort and has_only(query, _FIRST_OF_EACH_KEY):
        return _wanted(division, [*keys, *pipeline.distinct.keys], pipeline.sort.keys, Literal(1))
    if (keys or has_buckets) and pipeline.sort and pipeline.limit and has_only(query, _LIMITED):
        n_rows = rows_through(pipeline.limit)
        return None if n_rows is None else _wanted(division, keys, pipeline.sort.keys, n_rows)
    if has_buckets and has_only(query, _TOTAL) and (order := _order_of_extreme(pipeline.calls)):
        return _wanted(division, keys, [order], Literal(1))
    if not has_only(query, _RANKED):
        return None
    if len(set(map(repr, pipeline.calls))) != 1 or not (rank := pipeline.calls[0]).signature.counts_rows:
        return None
    assert rank.window is not None
    for term, bound in _upper_bounds(query, root):
        if (n_rows := _rank_bound(walk.without_aliases(term), bound)) is not None:
            return _wanted(division, [*keys, *rank.window.partition], rank.window.order, n_rows)
    return None


def _order_of_extreme(calls: Sequence[plan.Aggregation]) -> Ordering | None:
    """Return the order whose first row has the result of a query's only aggregate."""
    match calls:
        case [plan.Aggregation(arguments=[value], filter=None, order=[]) as only] if (
            only.signature.is_extreme
        ):
            return Ordering(value, only.signature.method == "max", False)
    return None


def rows_through(limit: plan.Limit) -> Expr | None:
    """Return the number of rows up to the last one that a limit keeps, if that is a constant."""
    if limit.count is None or plan.operands(limit.terms()):
        return None
    count = call("coalesce", limit.count, _ALL_ROWS)
    return count if limit.offset is None else count + call("coalesce", limit.offset, 0)


def correlated_keys(query: plan.Query, division: Division) -> list[Expr] | None:
    """Return the lower expressions that must equal outer ones, unless an upper condition tests more."""
    outer, keys = walk.fields(query.outer), []
    for condition in division.upper_conditions:
        if not walk.is_scalar(condition):
            return None
        if walk.fields([condition]) <= outer:
            continue
        if not (isinstance(condition, Call) and condition.op == "="):
            return None
        own = [each for each in condition.args if not walk.fields([each]) <= outer]
        if len(own) != 1 or not walk.fields(own) <= division.fields:
            return None
        keys += own
    return keys


def _wanted(
    division: Division, partition: Sequence[Expr], order: Sequence[Ordering], n_rows: Expr
) -> RowsWanted | None:
    keys = list(map(walk.without_aliases, partition))
    names = set(map(identity_of, keys))
    first = next(
        (x for x in walk.with_keys(order, walk.without_aliases) if identity_of(x.term) not in names), None
    )
    if first is None or not all(map(walk.is_scalar, [*keys, first.term])):
        return None
    return RowsWanted(keys, first, n_rows) if walk.fields([*keys, first.term]) <= division.fields else None


def _rank_bound(term: Expr, bound: Expr) -> Expr | None:
    """Return the bound on a window function that a bound on an expression implies."""
    match term:
        case plan.Reference(target=plan.Aggregation()):
            return bound
        case Call(op="-", args=(rank, Literal(value=int()) as offset)):
            return _rank_bound(rank, bound + offset)
    return None


def _upper_bounds(query: plan.Query, root: plan.Query) -> Iterator[tuple[Expr, Expr]]:
    """Yield expressions of a query, each with a constant that it does not exceed in any row that is used."""
    pipeline = query.pipeline
    yield from _comparisons(walk.tests_of(pipeline.window_filter))
    readers = [each for each in walk.queries(root) for child in walk.children(each) if child is query]
    if len(readers) != 1 or not has_only(query, _RANKED_FOR_READER):
        return
    reader = readers[0].pipeline
    for step in walk.join_steps(reader.source) or ():
        scan = step.item
        if isinstance(scan, plan.SubqueryScan) and scan.query is query:
            for term, bound in _comparisons([*step.conditions, *walk.tests_of(reader.row_filter)]):
                if (field := walk.as_field(term)) in scan.fields:
                    yield pipeline.outputs[scan.positions[scan.fields.index(field)]].term, bound


def _comparisons(tests: Sequence[Expr]) -> Iterator[tuple[Expr, Expr]]:
    for test in tests:
        if isinstance(test, Call) and test.op in ("<", "<=", "=") and not plan.operands(test.args[1:]):
            yield test.args[0], test.args[1]
        elif isinstance(test, Call) and test.op in (">", ">=", "=") and not plan.operands(test.args[:1]):
            yield test.args[1], test.args[0]
