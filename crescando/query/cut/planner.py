"""Rewrites a query, and chooses its path: one read, a cut, or DuckDB over extracts."""

from functools import partial

from crescando.query.execute.effects import plan_effects
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.select import AnalyticPlan, plan_read
from crescando.query.logical import plan
from crescando.query.logical.building import standalone
from crescando.query.logical.copying import copied
from crescando.query.logical.obstacles import obstacle_to_cut, obstacle_to_read
from crescando.query.rewrite.rules import for_any_parameters, normalize_forms
from crescando.query.rewrite.single_evaluation import evaluate_once


def plan_part(context: PlanContext, query: plan.Query) -> SqlPlan:
    """Plan an uncorrelated part of a statement, without its locking clauses."""
    return plan_select(context, standalone(query), is_statement=False)


def plan_select(context: PlanContext, query: plan.Query, *, is_statement: bool) -> SqlPlan:
    """Plan a query.

    A whole statement is rewritten in place, and bound again after DDL. A part of one is copied, and raises
    `TableChangedError` then.
    """
    if with_effects := plan_effects(context, query, partial(plan_select, context, is_statement=False)):
        return with_effects
    if not is_statement:
        query = copied(query)
    evaluate_once(query)
    if context.dispatcher.execution != "auto":
        return AnalyticPlan(context, query, is_statement=is_statement)
    normalize_forms(query)
    rewritten = for_any_parameters(query) if obstacle_to_read(query) else None
    # A part might never run, and must still report its errors.
    read = plan_read(context, query, rewritten.root if rewritten else query, is_lazy=is_statement)
    if isinstance(read, SqlPlan):
        return read
    whole = AnalyticPlan(context, query, is_statement=is_statement)
    whole.reason = None if rewritten else obstacle_to_cut(query)
    from crescando.query.cut.shared_join import as_one_join

    join = whole.reason or as_one_join(query, rewritten)
    chosen: SqlPlan
    from crescando.query.cut.plan import CutPlan
    from crescando.query.cut.shared_join import SharedJoin

    if isinstance(join, str):
        chosen = whole if whole.reason else CutPlan(context, whole, rewritten)
    else:
        chosen = SharedJoin(context, whole, join)
    reasons = {"No single read": read, "No shared join": join, "No cut": whole.reason}
    chosen.declined = tuple(f"{path}: {each}" for path, each in reasons.items() if isinstance(each, str))
    return chosen
