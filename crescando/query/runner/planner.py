"""Chooses the planner for a parsed statement: that of DDL, of writes or of queries."""

from typing import TYPE_CHECKING

from crescando.catalog.source_refusals import require_faithful
from crescando.catalog.sources import gap_warnings
from crescando.common.lazy import lazy_import
from crescando.compute.functions import plugins
from crescando.query.bind.binder import QueryBinder
from crescando.query.cut import plan_select
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.sql.tree import DEFINITIONS, WRITES
from crescando.sql.writing_with import WRITING_WITH

if TYPE_CHECKING:
    from crescando.query.for_update.query import LockingQuery
else:
    lazy_import(globals(), "crescando.query.for_update.query", "LockingQuery")


def plan_statement(context: PlanContext) -> SqlPlan:
    """Plan any statement but the EXPLAIN before it."""
    return plugins.definitions().run(_plan_by_kind, context)


def _plan_by_kind(context: PlanContext) -> SqlPlan:
    tree = context.parsed.tree
    if tree.key in DEFINITIONS:
        from crescando.query.ddl.statements import plan_ddl

        return plan_ddl(context)
    if tree.key in WRITES:
        from crescando.query.writes.planner import plan_write

        context.parsed.own_tree()
        return plan_write(context)
    if tree.key == WRITING_WITH:
        from crescando.query.writes.writing_with import WritingWith

        return WritingWith(context, plan_statement)
    context.parsed.own_tree()
    binder = QueryBinder(context.parsed, context.catalog)
    query = binder.plan(tree)
    plan = (
        LockingQuery(context, query) if binder.has_locks else plan_select(context, query, is_statement=True)
    )
    # A translation has its own checks and warnings.
    if not binder.may_have_gaps or context.parsed.source is not None or context.parsed.is_explain:
        return plan
    for each in binder.may_have_gaps:
        require_faithful(context.catalog, each)
    warnings = gap_warnings(context.catalog, binder.may_have_gaps)
    from crescando.query.execute.warned import WarnedQuery

    return WarnedQuery(context, plan, warnings) if warnings else plan
