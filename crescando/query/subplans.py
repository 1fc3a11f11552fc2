"""Plans the queries inside a lock."""

from __future__ import annotations

from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.select import plan_query
from crescando.query.logical import plan
from crescando.query.logical.building import standalone


def plan_unlocked(context: PlanContext, query: plan.Query) -> SqlPlan:
    """Plan an uncorrelated query, without its locking clauses."""
    return plan_query(context, standalone(query), is_statement=False)
