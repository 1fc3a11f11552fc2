"""Chooses the tables and conditions of a SELECT that can move into a subquery, for `splits`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crescando.client.expressions.expression import Expr
from crescando.query.logical import plan, walk


class Division(NamedTuple):
    """FROM and WHERE in two parts. The rows of the lower part are joined and filtered by the upper one."""

    source: plan.Source
    lower_conditions: Sequence[Expr]
    upper_joins: Sequence[plan.Join] = ()
    upper_conditions: Sequence[Expr] = ()

    @property
    def fields(self) -> set[plan.Field]:
        """The columns of the lower part."""
        return {field for item in walk.items(self.source) for field in item.fields}


def divisions(query: plan.Select) -> Iterator[Division]:
    """Yield the divisions of a query, beginning with the largest lower part."""
    if query.source is None:
        return
    conditions = list(map(walk.without_aliases, walk.conditions(query.where)))
    yield Division(query.source, conditions)
    if not all(map(walk.is_scalar, conditions)):
        yield _with_conditions(query.source, (), conditions)
    if isinstance(query.source, plan.Joins) and (division := _tables_first(query, query.source, conditions)):
        yield division


def _with_conditions(
    source: plan.Source, upper_joins: Sequence[plan.Join], conditions: Sequence[Expr]
) -> Division:
    known, lower, upper = Division(source, ()).fields, [], []
    for each in conditions:
        is_correlated = any(isinstance(x, plan.Subquery) and x.query.outer for x in walk.operands([each]))
        if (walk.is_scalar(each) or is_correlated) and walk.fields([each]) <= known:
            lower.append(each)
        else:
            upper.append(each)
    return Division(source, lower, upper_joins, upper)


def _tables_first(query: plan.Select, source: plan.Joins, where: Sequence[Expr]) -> Division | None:
    """Join the stored tables before the subqueries. In a chain, inner and left joins allow that."""
    lower: list[plan.Join] = []
    upper, known, conditions = [], set[plan.Field](), list(where)
    for join in (plan.Join(source.first, "INNER"), *source.joins):
        if join.side in ("RIGHT", "FULL") or isinstance(join.item, plan.Joins):
            return None
        on = walk.conditions(join.on)
        on += (plan.Reference(a, query.node) == plan.Reference(b, query.node) for a, b, _ in join.using)
        is_lower = isinstance(join.item, plan.Table) and join.item.query is None
        if join.side == "LEFT":
            is_lower = is_lower and bool(lower) and walk.fields(on) <= known.union(join.item.fields)
            moved = plan.Join(join.item, "LEFT", walk.conjunction(on))
        else:
            conditions += on
            moved = plan.Join(join.item, "INNER")
        if is_lower:
            lower.append(moved)
            known.update(join.item.fields)
        else:
            upper.append(moved)
    if not (lower and upper):
        return None
    first, *others = lower
    return _with_conditions(plan.Joins(first.item, others) if others else first.item, upper, conditions)
