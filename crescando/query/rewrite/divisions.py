"""Chooses the tables and conditions of a query that can move into an uncorrelated subquery, for `splits`."""

from collections.abc import Container, Iterator, Sequence
from typing import NamedTuple

from crescando.expressions.expression import Call, Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.row_order import has_ordered_input, passes_order, sensitive_calls


class Division(NamedTuple):
    """Joins and their filter in two parts. The upper one joins and filters the rows of the lower one."""

    source: plan.Operator
    lower_conditions: Sequence[Expr]
    upper_joins: Sequence[walk.JoinStep] = ()
    upper_conditions: Sequence[Expr] = ()
    is_left_joined: bool = False
    """Whether one of the `upper_joins` joins the lower part. Otherwise that precedes them all."""

    @property
    def fields(self) -> set[plan.Field]:
        """The columns of the lower part."""
        return {field for item in walk.leaves(self.source) for field in item.fields}


def divisions(query: plan.Query, settled: Container[plan.Query]) -> Iterator[Division]:
    """Yield the divisions of a query, beginning with the largest lower part. It has no `settled` query."""
    source = query.pipeline.source
    if isinstance(source, plan.OneRow):
        return
    conditions = list(map(walk.without_aliases, walk.tests_of(query.pipeline.row_filter)))
    if _can_be_lower(source, settled):
        yield from _with_conditions(source, (), conditions)
    steps = walk.join_steps(source) or []
    if len(steps) < 2 or not all(isinstance(each.item, plan.Leaf) for each in steps):
        return
    if has_ordered_input(query) and (passes_order(query) or sensitive_calls(query)):
        return
    written = list(conditions)
    conditions += (condition for each in steps if not each.is_left for condition in each.conditions)
    bare = [each if each.is_left else each._replace(conditions=()) for each in steps]
    for lower in _joined_tables(bare, conditions):
        if upper := [each for each in bare if all(each is not other for other in lower)]:
            yield from _with_conditions(walk.joined(lower[0].item, lower[1:]), upper, conditions)
    for step in steps if query.pipeline.aggregate else ():
        if step.is_left and _can_be_lower(step.item, settled):
            yield _left_joined(steps, step, written)


def _left_joined(
    steps: Sequence[walk.JoinStep], lower: walk.JoinStep, conditions: Sequence[Expr]
) -> Division:
    """Divide a query at the right input of a left join, whose rows can then be grouped first.

    Before: SELECT n, count(price) FROM generate_series(1, 9) n LEFT JOIN sales ON shop = n GROUP BY n
    After:  SELECT n, coalesce(sum(prices), 0) FROM generate_series(1, 9) n
            LEFT JOIN (SELECT shop, count(price) AS prices FROM sales GROUP BY shop) s ON shop = n GROUP BY n
    """
    own = set(lower.item.columns())
    local = [each for each in lower.conditions if walk.is_scalar(each) and walk.fields([each]) <= own]
    others = [each for each in lower.conditions if all(each is not other for other in local)]
    upper = [each._replace(conditions=others) if each is lower else each for each in steps]
    return Division(lower.item, local, upper, conditions, is_left_joined=True)


def _can_be_lower(source: plan.Operator, settled: Container[plan.Query]) -> bool:
    leaves = walk.leaves(source)
    if any(walk.is_dependent(x) or (isinstance(x, plan.SubqueryScan) and x.query in settled) for x in leaves):
        return False
    conditions = (term for each in plan.operators(source) for term in each.terms())
    return walk.fields(conditions).issubset(source.columns())


def _with_conditions(
    source: plan.Operator, upper_joins: Sequence[walk.JoinStep], conditions: Sequence[Expr]
) -> Iterator[Division]:
    """Leave the conditions with other columns above; then also the uncorrelated subqueries, and then all.

    Before: SELECT id FROM sales WHERE kind = 'a' AND price > ALL (SELECT price FROM refunds WHERE price <
                50)
    After:  SELECT id FROM (SELECT id, price FROM sales WHERE kind = 'a') s
            WHERE price > ALL (SELECT price FROM refunds WHERE price < 50)
    """
    known = Division(source, ()).fields
    local = [each for each in conditions if walk.fields([each]) <= known]
    scalar = list(filter(walk.is_scalar, local))
    correlated = [each for each in local if walk.is_scalar(each) or _has_correlated_subquery(each)]
    for lower in {len(each): each for each in (local, correlated, scalar)}.values():
        upper = [each for each in conditions if all(each is not other for other in lower)]
        yield Division(source, lower, upper_joins, upper)


def _has_correlated_subquery(condition: Expr) -> bool:
    return any(isinstance(each, plan.Subquery) and each.query.outer for each in plan.operands([condition]))


def _joined_tables(
    steps: Sequence[walk.JoinStep], conditions: Sequence[Expr]
) -> Iterator[list[walk.JoinStep]]:
    """Yield each largest set of stored tables that equalities connect. In a chain, they can be joined first.

    Before: SELECT region, price FROM (VALUES ('a'), ('b')) v (wanted)
            JOIN sales ON kind = wanted JOIN shops s ON s.id = shop
    After:  SELECT region, price
            FROM (SELECT region, price, kind FROM sales JOIN shops s ON s.id = shop) x
            JOIN (VALUES ('a'), ('b')) v (wanted) ON kind = wanted
    """
    left = [each for each in steps if isinstance(each.item, plan.Scan)]
    while first := next((each for each in left if not each.is_left), None):
        found, known = {first.item}, set(first.item.columns())
        while joined := [x for x in left if x.item not in found and _is_connected(x, known, conditions)]:
            found.update(each.item for each in joined)
            known.update(field for each in joined for field in each.item.columns())
        # A left join needs the inner ones of its condition, which may have been written after it.
        yield sorted((each for each in left if each.item in found), key=lambda each: each.is_left)
        left = [each for each in left if each.item not in found]


def _is_connected(
    step: walk.JoinStep, known: set[plan.Field | plan.Output], conditions: Sequence[Expr]
) -> bool:
    own = set(step.item.columns())
    if step.is_left and not walk.fields(step.conditions) <= known | own:
        return False
    for condition in step.conditions if step.is_left else conditions:
        if isinstance(condition, Call) and condition.op == "=" and walk.is_scalar(condition):
            a, b = (walk.fields([each]) for each in condition.args)
            if a and b and ((a <= own and b <= known) or (b <= own and a <= known)):
                return True
    return False
