"""Narrows the query of a joined write to the keys that its equijoin allows.

If those are few, the query reads only their rows, so that writers of other rows cause no conflict.
"""

from __future__ import annotations

from typing import NamedTuple

from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.expressions.expression import Call, Expr, InList, Literal
from crescando.query.execute.analytic.extracts import KEYS_MAX
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting, with_limit
from crescando.query.logical.volatility import is_repeatable, is_volatile
from crescando.query.subplans import plan_unlocked
from crescando.schema import DataType
from crescando.sql.constant import normalise


class _JoinKeys(NamedTuple):
    """A column of the target, and the query of the values that it can have."""

    column: Expr
    type: DataType
    query: SqlPlan


class NarrowedQuery:
    """The plan of a `JoinedInput`."""

    def __init__(self, context: PlanContext, query: plan.Query, target: plan.Scan) -> None:
        self._context, self._query = context, query
        self.whole, self.is_repeatable = plan_unlocked(context, query), is_repeatable(query)
        self._keys = _join_keys(context, query, target)

    def run(self, run: StatementRun, params: Params) -> Answer:
        """Run the query for the current keys, unless they are many or of another type."""
        chosen = self.whole
        if self._keys:
            keys: Answer = self._keys.query.run(run, params)
            own, other = self._keys.type, keys.types[0]
            if len(keys) <= KEYS_MAX and (own is other or (own.is_integer and other.is_integer)):
                test = InList(self._keys.column, tuple(normalise(key) for (key,) in keys.rows()) or (None,))
                narrowed = self._query.with_root(walk.with_row_filter(self._query, [test]))
                chosen = plan_unlocked(self._context, narrowed)
        answer: Answer = chosen.run(run, params)
        return answer


def _join_keys(context: PlanContext, query: plan.Query, target: plan.Scan) -> _JoinKeys | None:
    steps, location = walk.join_steps(query.pipeline.source) or [], query.location
    items = [each.item for each in steps[1:] if not each.is_left]
    if len(items) != 1:
        return None
    tests, own = walk.tests_of(query.pipeline.row_filter), set(target.fields)
    rows = walk.filtered(items[0], [each for each in tests if own.isdisjoint(walk.fields([each]))], location)
    pairs = [each.args for each in tests if isinstance(each, Call) and each.op == "="]
    for column, other in (*pairs, *(pair[::-1] for pair in pairs)):
        field = walk.as_field(column)
        if field is None or field not in own or walk.as_field(other) not in rows.columns():
            continue
        keys = selecting(rows, [other], location)
        used = [*keys.operands, *(x.target for each in walk.children(keys) for x in each.outer)]
        if not own.isdisjoint(used) or is_volatile(keys):  # The write's own query would find other keys.
            return None
        keys = with_limit(keys.with_root(plan.Distinct(keys.root)), Literal(KEYS_MAX + 1))
        return _JoinKeys(column, target.schema.column(field.name).type, plan_unlocked(context, keys))
    return None
