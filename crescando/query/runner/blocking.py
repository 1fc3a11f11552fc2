"""The driver that blocks: it takes the steps of a plan in the application's thread or in a worker."""

from functools import partial
from typing import Any, NoReturn

from crescando.client.execution.direct import DirectScan
from crescando.client.execution.sql_types import JustFetched
from crescando.client.futures.procedures import run_procedure
from crescando.client.futures.waiting import wait
from crescando.client.locks.deadlocks import with_statement
from crescando.client.memory.guard import ClientGuard
from crescando.compute.functions import plugins
from crescando.errors import QueryMemoryError, ReadFailedError, ReadLostError, StatementError
from crescando.expressions.binder.template import Params
from crescando.query.execute.direct import wait_for
from crescando.query.execute.plans import SqlPlan
from crescando.query.execute.running import StatementRun, verified
from crescando.query.execute.steps import Execute, Finish, Step, Stream, pages_of, steps_of, take_all
from crescando.query.runner.plan_cache import LiftedPlan
from crescando.query.runner.queue import Pending


class UnbatchableError(StatementError):
    """The statement cannot take several sets of parameters in one request."""


def execute(reading: Pending, run: StatementRun, params: Params, plan: SqlPlan) -> Any:
    """Run a plan and return its result. A query that skips the log is in `reading` while it waits."""
    if plan.is_write and not run.may_write:
        refuse_non_query()
    first = plan.capped or plan
    if may_skip_log := first.may_scan and first.has_run:
        run.check(is_change=False)
    first.has_run = True
    steps = steps_of(plan, run.dispatcher, params, may_skip_log=may_skip_log, may_cap=True)
    work = partial(ClientGuard(run.check_query).run, take_all, steps, partial(_take, reading, run))
    if plan.is_write and not plan.is_immediate:
        return run_procedure(with_statement(work), run.abandon)
    return work()


def _take(reading: Pending, run: StatementRun, step: Step) -> Any:
    match step:
        case Execute(plan, params):
            return _run_plan(run, params, plan)
        case DirectScan():
            reading[step] = run  # `close` waits for it, as for a read in the log.
            try:
                return wait_for(run, step)
            finally:
                del reading[step]
        case Finish():
            return step.run(run)
        case Stream(plan, params):
            return plan.functions.run(read_large, run, params, plan)


def _run_plan(run: StatementRun, params: Params, plan: SqlPlan) -> Any:
    if plan.is_immediate or plan.is_shared_join:
        return plan.run(run, params)
    from crescando.query.ddl.statements import Definition
    from crescando.query.ddl.waiting import running_ddl
    from crescando.query.writes.validation import validating

    run.is_ddl = plan.is_write and isinstance(plan, Definition)
    if run.is_ddl and run.planned_for:
        is_fetched = isinstance(run.planned_for, JustFetched)
        verified(run.dispatcher.backend.catalog.tables if is_fetched else run.catalog(), run.planned_for)
    if isinstance(plan, Definition):
        if plan.parsed.tree.key == "create table":  # Other DDL would release the snapshot at once.
            _take_snapshot(run)
        with running_ddl(run, plan.parsed), validating(plan, run.dispatcher):
            return plugins.Definitions().run(plan.run, run, params)
    _take_snapshot(run)
    with validating(plan, run.dispatcher):
        if plan.functions:  # It may plan some parts again.
            return plan.functions.run(plan.run, run, params)
        return plan.run(run, params)


def read_large(run: StatementRun, params: Params, plan: SqlPlan) -> Any:
    """Execute a query that has exceeded its cap."""
    if run.may_stream:
        return pages_of(plan, run, params)
    try:
        if (stream := plan.open_stream(run, params)) is not None:
            return stream.read_all()
    except QueryMemoryError:
        raise
    except ReadLostError, ReadFailedError:
        pass  # An ordinary read needs no snapshot, and finds the failing row with the smallest key.
    return plan.run(run, params)


def write_many(run: StatementRun, sets: list[Params], plan: SqlPlan) -> int:
    """Run a write for each set of parameters, and return the number of affected rows."""
    from crescando.query.writes.base import WritePlan
    from crescando.query.writes.equal_rows import RandomChange
    from crescando.query.writes.parameter_sets import write_all

    if isinstance(plan, LiftedPlan):
        plan = plan.as_written(run.dispatcher)
    if isinstance(plan, RandomChange) and not (plan.subqueries or plan.returning):
        return sum(plan.run(run, params).affected for params in sets)
    if not isinstance(plan, WritePlan) or (batch := plan.batch(run, sets)) is None:
        raise UnbatchableError(
            "only an INSERT, UPDATE or DELETE without RETURNING or subqueries can take several sets of "
            "parameters; execute the statement once for each"
        )
    return write_all(run, plan, batch) if sets else 0


def refuse_non_query() -> NoReturn:
    """Refuse a statement for which the caller expects rows, before it has any effect."""
    raise StatementError("only a query can be streamed; run other statements with sql()", sqlstate="42809")


def _take_snapshot(run: StatementRun) -> None:
    """Let a transaction's first statement take its snapshot, even if it reads no stored table."""
    if (begun := run.dispatcher.begin_query()) is not None:
        wait(begun.outcome_steps(), run.left_s, what="the statement", flush=run.dispatcher.backend.flush)
