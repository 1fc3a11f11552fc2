"""Chooses the plan of an INSERT, UPDATE or DELETE."""

from __future__ import annotations

from crescando.query.bind.write_binder import bind_write
from crescando.query.execute.plans import PlanContext
from crescando.query.logical.writes import Change as ChangeOperator
from crescando.query.writes.base import WritePlan
from crescando.query.writes.change import UpdateOrDelete
from crescando.query.writes.equal_rows import RandomChange, draws_for_equal_rows
from crescando.query.writes.insert import InsertPlan
from crescando.query.writes.joined import JoinedWrite, needs_query


def plan_write(context: PlanContext) -> WritePlan:
    """Plan an INSERT, UPDATE or DELETE."""
    write = bind_write(context.parsed, context.catalog)
    if not isinstance(write, ChangeOperator):
        return InsertPlan(context, write)
    if needs_query(write):
        return JoinedWrite(context, write)
    return RandomChange(context, write) if draws_for_equal_rows(write) else UpdateOrDelete(context, write)
