"""Orders the joins that the client computes, so that none is a product while a condition could avoid that."""

from collections.abc import Sequence, Set

from crescando.expressions.expression import Expr
from crescando.query.logical import plan, walk
from crescando.query.logical.features import (
    ORDINARY_SELECT,
    has_only,
)
from crescando.query.logical.regularity import is_regular
from crescando.query.logical.row_order import has_ordered_input

_Columns = Set[plan.Field | plan.Output]


def avoid_products(query: plan.Query) -> None:
    """Postpone each input that no condition connects with the earlier ones.

    Before: SELECT a.id, b.price FROM sales a, refunds b, shops s
            WHERE a.shop = s.id AND b.shop = s.id
    After:  SELECT a.id, b.price FROM sales a JOIN shops s ON true JOIN refunds b ON true
            WHERE a.shop = s.id AND b.shop = s.id
    """
    pipeline = query.pipeline
    steps = walk.join_steps(pipeline.source) or []
    if len(steps) < 3 or not all(isinstance(each.item, plan.Leaf) for each in steps):
        return
    conditions = [condition for each in steps if not each.is_left for condition in each.conditions]
    conditions += walk.tests_of(pipeline.row_filter)
    order = _connected_order(steps, list(map(walk.without_aliases, conditions)))
    if order == sorted(order) or has_ordered_input(query):
        return
    if not (has_only(query, ORDINARY_SELECT) and is_regular(query)):
        return
    first, *others = (steps[n] if steps[n].is_left else steps[n]._replace(conditions=()) for n in order)
    rows = walk.filtered(walk.joined(first.item, others), conditions, query.location)
    query.rewrite(walk.replaced(query.root, pipeline.row_filter or pipeline.source, rows))


def _connected_order(steps: Sequence[walk.JoinStep], conditions: Sequence[Expr]) -> list[int]:
    columns = [set(each.item.columns()) for each in steps]
    local = set[plan.Field | plan.Output]().union(*columns)
    compared = [walk.fields([each]) & local for each in conditions]
    order, known, remaining = [0], set(columns[0]), list(range(1, len(steps)))

    def is_connected(at: int) -> bool:
        step, own = steps[at], columns[at]
        needed = (_lateral_columns(step) | (walk.fields(step.conditions) if step.is_left else set())) & local
        if needed - own or step.is_left:
            return needed - own <= known
        return any(each & own and each & known and each - own <= known for each in compared)

    while remaining:
        chosen = next(filter(is_connected, remaining), remaining[0])
        remaining.remove(chosen)
        order.append(chosen)
        known |= columns[chosen]
    return order


def _lateral_columns(step: walk.JoinStep) -> _Columns:
    item = step.item
    return walk.fields(item.query.outer if isinstance(item, plan.SubqueryScan) else item.terms())
