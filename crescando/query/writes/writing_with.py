"""Runs a statement with writes in WITH: all its parts in turn, as one statement of a transaction."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import replace
from typing import Any

import msgspec

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.outcome import WriteResult
from crescando.client.futures.waiting import Steps, wait
from crescando.client.transactions.buffer.deferral import UNTIL_STATEMENT_END
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.retry import retrying, statement_mode
from crescando.errors import CrescandoError, TableChangedError
from crescando.expressions.binder.template import Params
from crescando.query.bind.with_parts import Input, Part, parts_of
from crescando.query.bind.with_schedule import Schedule
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan, indented
from crescando.query.execute.running import StatementRun
from crescando.query.writes.base import follow_versions
from crescando.query.writes.validation import validating

_Results = dict[Input, Answer]


class WritingWith(SqlPlan):
    """A query or write whose WITH clause writes. `planner` plans each part."""

    is_write = True

    def __init__(self, context: PlanContext, planner: Callable[[PlanContext], SqlPlan]) -> None:
        super().__init__(context)
        self._context, self._planner = context, planner
        parts = parts_of(context.parsed)
        schedule = Schedule(context.parsed, context.catalog, parts)
        self._main, self._parts, targets = parts[-1], schedule.parts, schedule.targets.values()
        self._defers_keys = len(targets) > 1 and any(each.is_constrained for each in targets)
        self._plans = {each: self._planned(each, self.catalog, {}) for each in self._parts if not each.inputs}
        """The plans of the parts that read no other. The rest contain their inputs, and so run only once."""

    def _planned(self, part: Part, catalog: Catalog, results: _Results) -> SqlPlan:
        parsed = part.parsed(self._context.parsed, results)
        return self._planner(replace(self._context, parsed=parsed, catalog=catalog))

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run all parts or none, and return the result of the main statement."""
        outer, values = run.dispatcher, self.values(params)
        outer.check_writable()
        run.may_stream = False
        if isinstance(outer, TransactionDispatcher):
            with _undone_on_error(outer):
                return self._run_parts(run, outer, values)

        def attempt(transaction: TransactionDispatcher) -> Any:
            was_atomic = run.is_atomic
            run.dispatcher, run.is_atomic = transaction, False
            try:
                result = self._run_parts(run, transaction, values)
            finally:
                run.dispatcher, run.is_atomic = outer, was_atomic
            run.track(transaction)
            return result

        return retrying(outer, attempt, run.left_s, statement_mode(outer))

    def _run_parts(self, run: StatementRun, transaction: TransactionDispatcher, values: ParamValues) -> Any:
        if self._defers_keys:
            _defer_keys(run, transaction, is_deferred=True)
        results: _Results = {}
        outcomes = {}
        for part in self._parts:
            outcome = self._run_part(run, part, results, values)
            if part.n_keys:
                outcome, results[Input(part, is_keys=True)] = _without_keys(outcome, part.n_keys)
            outcomes[part] = outcome
            results[Input(part)] = outcome.returned if part.is_write else outcome
        if self._defers_keys:
            _defer_keys(run, transaction, is_deferred=False)
        run.check()
        return outcomes[self._main]

    def _run_part(self, run: StatementRun, part: Part, results: _Results, values: ParamValues) -> Any:
        while True:
            run.check()
            follow_versions(run, catalog := run.dispatcher.catalog())
            plan = self._plans.get(part) if catalog == self.catalog else None
            plan = plan or self._planned(part, catalog, results)
            try:
                with validating(plan, run.dispatcher):
                    return plan.run(run, ParamValues(values))
            except TableChangedError:
                # The part had no effect. It continues on the fork that an earlier, large part has caused.
                if run.dispatcher.catalog() == catalog:
                    raise

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the parts in their order."""
        lines = []
        for part in self._parts:
            if plan := self._plans.get(part):
                details = plan.explain(run, params)
            else:
                sources = dict.fromkeys(each.part.name for each in part.inputs)
                details = [f"Planned with the rows of {' and '.join(sources)}"]
            lines += [f"Run {part.name}", *indented(details)]
        return ["In one transaction:", *indented(lines)]


@contextmanager
def _undone_on_error(transaction: TransactionDispatcher) -> Iterator[None]:
    roll_back = transaction.statement_savepoint()
    try:
        yield
    except BaseException:
        with suppress(CrescandoError):  # The error has ended the transaction.
            roll_back()
        raise


def _defer_keys(run: StatementRun, transaction: TransactionDispatcher, *, is_deferred: bool) -> None:
    """Postpone the verification of keys, or else verify those that do not wait for the commit."""

    def steps() -> Steps[list[None]]:
        yield from transaction.enforcement.switch([UNTIL_STATEMENT_END], is_deferred)
        return [None]

    flight = run.track(transaction.run_in_order(steps()))
    try:
        wait(flight.outcome_steps(), run.left_s, what="the statement", flush=transaction.backend.flush)
    finally:
        flight.cancel()


def _without_keys(result: WriteResult, n_keys: int) -> tuple[WriteResult, Answer]:
    """Separate the result of a write from the keys at the end of its RETURNING list."""
    rows = result.returned
    assert rows is not None
    names, columns = rows.names[:-n_keys], rows._columns[:-n_keys]
    keys = Answer.of(rows.position, rows.names[-n_keys:], rows._columns[-n_keys:])
    returned = Answer.of(rows.position, names, columns) if names else None
    return msgspec.structs.replace(result, returned=returned), keys
