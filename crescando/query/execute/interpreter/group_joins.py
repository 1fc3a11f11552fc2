"""Aggregates the partners of each row of a join by ranges, without building the pairs.

In ``SELECT day, sum(price) FROM days LEFT JOIN sales ON sold <= day GROUP BY day``, the partners of a day
are a range of the sorted sales. That is aggregated like the frame of a window.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.distinct import stable_order
from crescando.expressions.expression import Call, Expr
from crescando.query.execute.interpreter.aggregates import Ranges, aggregated
from crescando.query.execute.interpreter.expressions import Expressions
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
from crescando.query.typer.expressions import TypedExpression


class GroupJoin(NamedTuple):
    """A join that is grouped by `keys` of one input. Its partners have the arguments of `calls`."""

    join: plan.Join
    are_keys_left: bool
    keys: Sequence[Expr]
    partner_keys: Sequence[Expr]
    calls: Sequence[plan.Aggregation]


def group_join_of(query: plan.Query) -> GroupJoin | None:
    """Recognize a query that groups a join with an inequality by the columns of one input."""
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
            return GroupJoin(join, rows is join.left, keys, others, groups.calls)
    return None


def group_joined(
    expressions: Expressions,
    operator: GroupJoin,
    left: VectorRows,
    right: VectorRows,
    conditions: Sequence[TypedExpression],
) -> VectorRows | None:
    """Return the groups, unless rows have equal keys or the partners of a row are not one range."""
    rows, partners = (left, right) if operator.are_keys_left else (right, left)
    keys = [expressions.value(each, rows) for each in operator.keys]
    if len(numbered(identities(keys), rows.n_rows)[0]) < rows.n_rows:
        return None
    if (found := partner_runs(expressions, rows, partners, conditions)) is None:
        return None
    order, (starts, sizes) = found
    if operator.join.side == "LEFT" and not sizes.all():  # A row of NULLs stands for a missing partner.
        starts, sizes = np.where(sizes > 0, starts, len(order)), np.maximum(sizes, 1)
        order = np.append(order, -1)
    partners = VectorRows({x: padded(value, order) for x, value in partners.values.items()}, len(order))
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
    for call in operator.calls:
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
