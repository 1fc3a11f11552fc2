"""Narrows the query of a joined write to the keys that its equijoin allows.

If those are few, the query reads only their rows, so that writers of other rows cause no conflict.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.expressions.binder.template import Params
from crescando.expressions.expression import Call, Expr, InList, Literal
from crescando.query.cut import plan_part
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import evaluated_queries, selecting, with_limit
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.volatility import is_repeatable
from crescando.query.writes.one_position import Plans, on_one_state
from crescando.schema import DataType
from crescando.sql.constant import normalise

KEYS_MAX = write_paths.LISTED_ROWS
"""The number of keys up to which they filter the written table."""


class _JoinKeys(NamedTuple):
    """A column of the target, and the query of the values that it can have."""

    column: Expr
    type: DataType
    query: SqlPlan
    can_change: bool


class Narrowing(NamedTuple):
    """The inner `join` that has all the rows of the target that a query needs, or None if it needs others.

    `with_test` returns the query for those rows of the target that pass a test.
    """

    join: plan.Query | None
    with_test: Callable[[Expr], plan.Query]


class RestrictedQuery:
    """The plan of a write's query. Without a `Narrowing`, that must be an inner join with the target."""

    def __init__(
        self, context: PlanContext, query: plan.Query, target: plan.Scan, narrowing: Narrowing | None = None
    ) -> None:
        self._context, self._narrowing = context, narrowing or Narrowing(query, partial(_filtered, query))
        self.whole, self.is_repeatable = plan_part(context, query), is_repeatable(query)
        join = self._narrowing.join
        self._keys = None if join is None else _join_keys(context, join, target)

    def run(self, run: StatementRun, params: Params) -> Answer:
        """Run the query for the current keys, unless they are many or of another type."""
        answer = self._restricted(self._keys, run, params) if self._keys else None
        return self.whole.run(run, params) if answer is None else answer

    def _restricted(self, keys: _JoinKeys, run: StatementRun, params: Params) -> Answer | None:
        found: Answer = keys.query.run(run, params)
        own, other = keys.type, found.types[0]
        if len(found) > KEYS_MAX or not (own is other or (own.is_integer and other.is_integer)):
            return None
        test = InList(keys.column, tuple(normalise(key) for (key,) in found.rows()) or (None,))
        restricted = plan_part(self._context, self._narrowing.with_test(test))

        def if_complete(plans: Plans) -> Answer | None:
            of_keys, of_rows = plans
            current = of_keys.run(run, params)._columns[0].to_list()
            return of_rows.run(run, params) if set(current) <= set(found._columns[0].to_list()) else None

        # READ COMMITTED may not validate the keys, so they are read again in the state that the query sees.
        dispatcher = run.dispatcher
        if (
            keys.can_change
            and isinstance(dispatcher, TransactionDispatcher)
            and dispatcher.mode.is_read_committed
        ):
            return on_one_state([keys.query, restricted], run, params, if_complete, only_read=False)
        answer: Answer = restricted.run(run, params)
        return answer


def _filtered(query: plan.Query, test: Expr) -> plan.Query:
    return query.with_root(walk.with_row_filter(query, [test]))


def _join_keys(context: PlanContext, query: plan.Query, target: plan.Scan) -> _JoinKeys | None:
    for name, column, keys in _joined_values(query, target):
        limited = with_limit(keys.with_root(plan.Distinct(keys.root)), Literal(KEYS_MAX + 1))
        leaves = (leaf for each in evaluated_queries(limited) for leaf in walk.leaves(each.pipeline.source))
        can_change = any(isinstance(each, plan.Scan) and not each.rows for each in leaves)
        return _JoinKeys(column, target.schema.column(name).type, plan_part(context, limited), can_change)
    return None


def _joined_values(query: plan.Query, target: plan.Scan) -> Iterator[tuple[str, Expr, plan.Query]]:
    """Yield the name and the term of each column that an equijoin restricts, with a query of its values."""
    steps = walk.join_steps(query.pipeline.source) or []
    items = [each.item for each in steps[1:] if not each.is_left]
    return _equated(query, items[0], target) if len(items) == 1 else iter(())


def _equated(
    query: plan.Query, source: plan.Operator, target: plan.Scan
) -> Iterator[tuple[str, Expr, plan.Query]]:
    """Like `_joined_values`, for the columns that a query's filter equates with those of a source."""
    tests, location = walk.tests_of(query.pipeline.row_filter), query.location
    foreign = {*target.fields, *walk.fields(query.outer)}
    rows = walk.filtered(
        source, [each for each in tests if foreign.isdisjoint(walk.fields([each]))], location
    )
    pairs = [each.args for each in tests if isinstance(each, Call) and each.op == "="]
    for column, other in (*pairs, *(pair[::-1] for pair in pairs)):
        field = walk.as_field(column)
        if field is None or field not in target.fields or walk.as_field(other) not in rows.columns():
            continue
        keys = selecting(rows, [other], location)
        used = [*keys.operands, *(x.target for each in walk.children(keys) for x in each.outer)]
        if not foreign.isdisjoint(used) or not is_deterministic(keys):
            return  # The write's own query could find other keys.
        yield field.name, column, keys


def key_values(query: plan.Query, target: plan.Scan) -> tuple[str, plan.Query] | None:
    """Return a column of the primary key that a join, IN or EXISTS restricts, and a query of its values."""
    found = {name: keys for name, _, keys in _joined_values(query, target)}
    for test in walk.tests_of(query.pipeline.row_filter):
        match test:
            case plan.Reference(target=plan.Subquery("IN", keys, [tested])) if not keys.outer:
                if (field := walk.as_field(tested)) and field in target.fields and is_deterministic(keys):
                    found[field.name] = keys
            case plan.Reference(target=plan.Subquery("EXISTS", inner)):
                if inner.pipeline.project and not (inner.pipeline.aggregate or inner.pipeline.with_):
                    found |= {name: keys for name, _, keys in _equated(inner, inner.pipeline.source, target)}
    return next(((x, found[x]) for x in reversed(target.schema.declared_key) if x in found), None)
