"""Plans the query of INSERT ... SELECT and CREATE TABLE AS, with shared joins and the cut."""

from __future__ import annotations

from typing import Any

from crescando.expressions.binder.template import Params
from crescando.query.cut.plan import plan_select
from crescando.query.execute.joins.plan import SharedJoin
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.locks.query import LockingQuery
from crescando.query.logical.building import standalone
from crescando.query.logical.locks import locking_queries
from crescando.query.logical.plan import Query


def plan_row_source(context: PlanContext, query: Query) -> SqlPlan:
    """Plan the only query of a write. Its reads cannot share a log position with those of another."""
    if locking_queries(query):
        return LockingQuery(context, query)
    plan = plan_select(context, standalone(query), is_statement=False)
    return _ScheduledJoin(context, plan) if isinstance(plan, SharedJoin) else plan


class _ScheduledJoin(SqlPlan):
    """Passes a join to the scheduler, as the executor does for one that is a whole statement."""

    def __init__(self, context: PlanContext, join: SharedJoin) -> None:
        super().__init__(context)
        self._join = join

    def run(self, run: StatementRun, params: Params) -> Any:
        return JoinScheduler.of(run.dispatcher).run(self._join, run, params)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        return self._join.explain(run, params)
