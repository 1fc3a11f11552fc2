"""Chooses the tables and conditions of a query that can move into a subquery, for `splits`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk


class Division(NamedTuple):
    """Joins and their filter in two parts. The upper one joins and filters the rows of the lower one."""

    source: plan.Operator
    lower_conditions: Sequence[Expr]
    upper_joins: Sequence[walk.JoinStep] = ()
    upper_conditions: Sequence[Expr] = ()

    @property
    def fields(self) -> set[plan.Field]:
        """The columns of the lower part."""
        return {field for item in walk.leaves(self.source) for field in item.fields}


def divisions(query: plan.Query) -> Iterator[Division]:
    """Yield the divisions of a query, beginning with the largest lower part."""
    source = query.pipeline.source
    if isinstance(source, plan.OneRow):
        return
    conditions = list(map(walk.without_aliases, walk.tests_of(query.pipeline.row_filter)))
    yield Division(source, conditions)
    if not all(map(walk.is_scalar, conditions)):
        yield _with_conditions(source, (), conditions)
    if division := _tables_first(walk.join_steps(source) or (), conditions):
        yield division


def _with_conditions(
    source: plan.Operator, upper_joins: Sequence[walk.JoinStep], conditions: Sequence[Expr]
) -> Division:
    """Leave the conditions with uncorrelated subqueries, or with columns of the upper joins, above.

    Before: SELECT id FROM sales WHERE kind = 'a' AND price > ALL (SELECT price FROM refunds WHERE price <
                50)
    After:  SELECT id FROM (SELECT id, price FROM sales WHERE kind = 'a') s
            WHERE price > ALL (SELECT price FROM refunds WHERE price < 50)
    """
    known, lower, upper = Division(source, ()).fields, [], []
    for each in conditions:
        is_correlated = any(isinstance(x, plan.Subquery) and x.query.outer for x in plan.operands([each]))
        if (walk.is_scalar(each) or is_correlated) and walk.fields([each]) <= known:
            lower.append(each)
        else:
            upper.append(each)
    return Division(source, lower, upper_joins, upper)


def _tables_first(steps: Sequence[walk.JoinStep], where: Sequence[Expr]) -> Division | None:
    """Join the stored tables before the subqueries. In a chain, inner and left joins allow that.

    Before: SELECT region, price FROM (VALUES ('a'), ('b')) v (wanted)
            JOIN sales ON kind = wanted JOIN shops s ON s.id = shop
    After:  SELECT region, price
            FROM (SELECT region, price, kind FROM sales JOIN shops s ON s.id = shop) x
            JOIN (VALUES ('a'), ('b')) v (wanted) ON kind = wanted
    """
    lower: list[walk.JoinStep] = []
    upper, known, conditions = [], set[plan.Field](), list(where)
    for step in steps:
        if not isinstance(item := step.item, plan.Leaf):
            return None
        is_lower = isinstance(item, plan.Scan)
        if step.is_left:
            is_lower = is_lower and bool(lower) and walk.fields(step.conditions) <= known.union(item.fields)
        else:
            conditions += step.conditions
            step = step._replace(conditions=())
        if is_lower:
            lower.append(step)
            known.update(item.fields)
        else:
            upper.append(step)
    if not (lower and upper):
        return None
    return _with_conditions(walk.joined(lower[0].item, lower[1:]), upper, conditions)
