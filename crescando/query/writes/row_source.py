"""Plans the queries of writes and of CREATE TABLE AS, with shared joins and the cut."""

from __future__ import annotations

from typing import Any

from crescando.expressions.binder.template import Params
from crescando.query.cut import CutPlan, plan_select
from crescando.query.execute.joins.plan import SharedJoin
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.locks.query import LockingQuery
from crescando.query.logical.building import standalone
from crescando.query.logical.locks import locking_queries
from crescando.query.logical.plan import Query


def plan_row_source(context: PlanContext, query: Query) -> SqlPlan:
    """Plan an uncorrelated query that may have locking clauses."""
    return LockingQuery(context, query) if locking_queries(query) else plan_without_locks(context, query)


def plan_without_locks(context: PlanContext, query: Query) -> SqlPlan:
    """Like `plan_row_source`, for a caller that takes the locks itself."""
    plan = plan_select(context, standalone(query), is_statement=False)
    return StagedQuery(context, plan) if isinstance(plan, SharedJoin | CutPlan) else plan


class StagedQuery(SqlPlan):
    """A shared join or a cut. It chooses the state that it reads, and cannot send its reads with others."""

    def __init__(self, context: PlanContext, plan: SharedJoin | CutPlan) -> None:
        super().__init__(context)
        self._plan = plan

    def run(self, run: StatementRun, params: Params) -> Any:
        """Pass a join to the scheduler, as the executor does for one that is a whole statement."""
        if isinstance(self._plan, SharedJoin):
            return JoinScheduler.of(run.dispatcher).run(self._plan, run, params)
        return self._plan.run(run, params)

    @property
    def fallback(self) -> SqlPlan:
        """The plan that runs the query on copies of its tables, and sends all its reads at once."""
        return self._plan.uncut

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        return self._plan.explain(run, params)
