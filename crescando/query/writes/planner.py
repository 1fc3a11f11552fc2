"""Chooses the plan of an INSERT, UPDATE, DELETE or MERGE."""

from crescando.query.bind.write_statements import bind_write
from crescando.query.execute.plans import PlanContext
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.writes import Change as ChangeOperator
from crescando.query.writes.base import WritePlan
from crescando.query.writes.change import UpdateOrDelete
from crescando.query.writes.equal_rows import RandomChange, draws_for_equal_rows
from crescando.query.writes.insert import InsertPlan
from crescando.query.writes.joined import JoinedWrite, needs_query


def plan_write(context: PlanContext) -> WritePlan:
    """Plan a write."""
    write = bind_write(context.parsed, context.catalog)
    if isinstance(write, MergeInto):
        from crescando.query.writes.merge_into import MergePlan

        return MergePlan(context, write)
    if not isinstance(write, ChangeOperator):
        return InsertPlan(context, write)
    if needs_query(write):
        return JoinedWrite(context, write)
    return RandomChange(context, write) if draws_for_equal_rows(write) else UpdateOrDelete(context, write)
