"""Aggregates the partners of each row of a join by ranges, without building the pairs.

In ``SELECT day, sum(price) FROM days LEFT JOIN sales ON sold <= day GROUP BY day``, the partners of a day
are a range of the sorted sales. That is aggregated like the frame of a window. If the groups or the
aggregates need the pairs, these are built from the ranges, provided that they hardly overlap.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions import joining
from crescando.compute.expressions.distinct import stable_order
from crescando.expressions.expression import Call, Expr
from crescando.query.execute.interpreter.aggregates import Ranges, aggregated
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.groups import grouped
from crescando.query.execute.interpreter.joins import partner_runs
from crescando.query.execute.interpreter.vectors import (
    ROWS_MAX,
    VectorRows,
    identities,
    numbered,
    padded,
    spelling_of,
)
from crescando.query.logical import plan, walk
from crescando.query.typer import TypedExpression

_PAIRS_PER_ROW = 2
"""Up to this many pairs for each input row take about as much memory and time as the inputs."""


class GroupJoin(NamedTuple):
    """A join that is grouped by `keys` of one input. Its partners have the arguments of the aggregates.

    It has no `keys` if it needs the pairs.
    """

    join: plan.Join
    are_keys_left: bool
    keys: Sequence[Expr]
    partner_keys: Sequence[Expr]
    groups: plan.GroupBy


def group_join_of(query: plan.Query) -> GroupJoin | None:
    """Recognize a query that groups a join with an inequality."""
    join, groups = query.pipeline.source, query.pipeline.aggregate
    if query.outer or not (groups and groups.keys) or groups.sets:
        return None
    if not isinstance(join, plan.Join) or join.side not in ("INNER", "LEFT", plan.COMMA):
        return None
    if not isinstance(join.right, plan.Leaf) or walk.is_dependent(join.right):
        return None
    tests = [*walk.tests_of(join), *walk.tests_of(query.pipeline.row_filter)]
    if not any(isinstance(each, Call) and each.op in ("<", "<=", ">", ">=") for each in tests):
        return None
    if not all(each.signature.ignores_order and each.signature.method for each in groups.calls):
        return None
    arguments = walk.fields([term for each in groups.calls for term in plan.arguments(each)])
    sides: list[tuple[plan.Operator, plan.Operator]] = [(join.left, join.right)]
    if join.side != "LEFT":
        sides.insert(0, (join.right, join.left))  # A split puts the stored rows first.
    for rows, partners in sides:
        own = set(rows.columns())
        keys = [each for each in groups.terms() if walk.fields([each]) <= own]
        others = [each for each in groups.terms() if not walk.fields([each]) <= own]
        if keys and (arguments | walk.fields(others)).issubset(partners.columns()):
            return GroupJoin(join, rows is join.left, keys, others, groups)
    if any(map(_equates_columns, tests)):
        return None  # DuckDB hashes such a join.
    return GroupJoin(join, join.side == "LEFT", (), (), groups)


def _equates_columns(test: Expr) -> bool:
    return isinstance(test, Call) and test.op == "=" and all(walk.fields([each]) for each in test.args)


def group_joined(
    expressions: Expressions,
    operator: GroupJoin,
    left: VectorRows,
    right: VectorRows,
    conditions: Sequence[TypedExpression],
) -> VectorRows | None:
    """Return the groups, unless the partners of a row are not one range, or it takes too many pairs."""
    rows, partners = (left, right) if operator.are_keys_left else (right, left)
    if (found := partner_runs(expressions, rows, partners, conditions)) is None:
        return None
    order, (starts, sizes) = found
    if operator.join.side == "LEFT" and not sizes.all():  # A row of NULLs stands for a missing partner.
        starts, sizes = np.where(sizes > 0, starts, len(order)), np.maximum(sizes, 1)
        order = np.append(order, -1)
    partners = VectorRows({x: padded(value, order) for x, value in partners.values.items()}, len(order))
    keys = [expressions.value(each, rows) for each in operator.keys]
    if not keys or len(numbered(identities(keys), rows.n_rows)[0]) < rows.n_rows:
        if sizes.sum() > _PAIRS_PER_ROW * (rows.n_rows + partners.n_rows):
            return None
        pairs = rows.take(np.arange(rows.n_rows).repeat(sizes))
        pairs.values.update(partners.take(joining.ranges(starts, sizes)).values)
        return grouped(expressions, operator.groups, pairs, None)
    ranges, n_parts = Ranges(np.arange(len(order)), starts, starts + sizes), 1
    if keys := [expressions.value(each, partners) for each in operator.partner_keys]:
        firsts, ids = numbered(identities(keys), partners.n_rows)
        n_parts = max(len(firsts), 1)
        if rows.n_rows * n_parts > ROWS_MAX or any(map(spelling_of, keys)):
            return None
        ranges = _divided(ranges, ids, n_parts)
    matched = np.flatnonzero(ranges.sizes())
    ranges = Ranges(ranges.order, ranges.starts[matched], ranges.stops[matched])
    groups = rows.take(matched // n_parts)
    for field in walk.fields(operator.partner_keys):
        groups.values[field] = partners.values[field].take(ranges.order[ranges.starts])
    for call in operator.groups.calls:
        groups.values[call] = aggregated(expressions, call, partners, ranges)
    return groups


def _divided(ranges: Ranges, ids: I64, n_ids: int) -> Ranges:
    """Divide each range of consecutive rows into `n_ids` ranges, one for the rows with each id."""
    order, width = stable_order(ids, n_ids), len(ids)
    places, origins = ids[order] * width + order, np.arange(n_ids) * width
    starts, stops = (
        places.searchsorted(np.add.outer(x, origins).ravel()) for x in (ranges.starts, ranges.stops)
    )
    return Ranges(order, starts, stops)
