"""Makes the calls with effects for the rows, and in the order, in which PostgreSQL makes them.

`rewrite.postponement` divides a query into an input and steps, which the client evaluates. A subquery that
needs this below a join or an aggregate runs first, and its rows replace it.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from copy import copy
from functools import cached_property, partial
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import BoundTerms, RowEvaluator
from crescando.common.lazy import lazy_import
from crescando.compute.expressions.python_values import python_values
from crescando.compute.expressions.unpacked import column_of, concatenated, value_of
from crescando.compute.statement.shape import Column
from crescando.expressions.binder.template import Params
from crescando.expressions.expression import ColumnName, Literal
from crescando.expressions.values.columns import column_from_list, take
from crescando.query.execute.bounds import row_bounds
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan, indented
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import count_uses, evaluated_queries, standalone, used_tables
from crescando.query.logical.volatility import has_effect, is_effect, uses_sequence
from crescando.schema import ColumnDef, DataType

if TYPE_CHECKING:
    from crescando.query.execute import one_state
    from crescando.query.logical.determinism import is_deterministic
    from crescando.query.logical.given_rows import first_row_of, materialized
    from crescando.query.rewrite import postponement
    from crescando.query.sequence_functions import Call as SequenceCall
    from crescando.query.sequence_functions import SequenceFunctions
    from crescando.query.typer import Typing
else:
    lazy_import(globals(), "crescando.query.execute", "one_state")
    lazy_import(globals(), "crescando.query.logical.determinism", "is_deterministic")
    lazy_import(globals(), "crescando.query.logical.given_rows", "first_row_of", "materialized")
    lazy_import(globals(), "crescando.query.rewrite", "postponement")
    lazy_import(globals(), "crescando.query.typer", "Typing")

Planner = Callable[[plan.Query], SqlPlan]


def plan_effects(context: PlanContext, query: plan.Query, plan_part: Planner) -> SqlPlan | None:
    """Plan a query whose effects depend on the order of its rows; return None for any other."""
    if not has_effect(query):
        return None
    divided = postponement.postponed(query)
    if divided is None or divided.branches:  # The steps move conditions into any subquery but a union.
        query = postponement.with_filters_below_effects(query)
        divided = divided and postponement.postponed(query)
    if divided:
        return PostponedCalls(context, divided, plan_part)
    early = _early_queries(query)
    return EarlyQueries(context, query, early, plan_part) if early else None


class _Execution:
    """What the steps of one execution share. `read` returns the rows of one of `Postponed.queries`."""

    def __init__(self, run: StatementRun, values: ParamValues, read: Callable[[plan.Query], Answer]) -> None:
        self.run, self.values, self._read = run, values, read
        self.answers: dict[plan.Query, Answer] = {}
        self._typing = Typing(values)

    def answer(self, query: plan.Query) -> Answer:
        """Run a query, unless it has run."""
        if query not in self.answers:
            self.answers[query] = self._read(query)
            self.run.dispatcher.after_reads()
        return self.answers[query]

    def types(self, query: plan.Query) -> list[DataType]:
        return [each.type for each in self._typing.statement(query)]

    @cached_property
    def functions(self) -> SequenceFunctions:
        from crescando.query.sequence_functions import SequenceFunctions

        return SequenceFunctions(
            self.run.dispatcher, self.run.left_s, partial(self.run.check, is_change=False)
        )


class EffectSteps:
    """Applies the steps of a query to the result of its `input`."""

    def __init__(self, divided: postponement.Postponed, n_later_calls: int = 0) -> None:
        self.input, self._steps, self._outputs = divided.input, divided.steps, divided.outputs
        self._bound: BoundTerms = {}
        n_calls = n_later_calls + sum(
            isinstance(each, postponement.RowCalls | postponement.Fetch) for each in self._steps
        )
        # Batches would make the first call of all rows before the second one of any.
        self._is_row_wise = n_calls > 1
        self._branches = [EffectSteps(each, n_calls) for each in divided.branches]

    @classmethod
    def of_outputs(cls, query: plan.Query) -> EffectSteps | None:
        """Return the steps of a select list, for a caller that locks the rows of the input first."""
        divided = postponement.postponed_outputs(query) if has_effect(query) else None
        return divided and cls(divided)

    def completed(self, run: StatementRun, values: ParamValues, answer: Answer) -> Answer:
        """Return the result of steps from `of_outputs`, given that of `input`."""
        return self.result(_Execution(run, values, lambda _: answer))

    def result(self, execution: _Execution) -> Answer:
        """Return the result of the query."""
        columns = list(map(_concatenated, zip(*self._batches(execution, []), strict=True)))
        position = next(iter(execution.answers.values())).position
        return Answer.of(position, tuple(name for name, _ in self._outputs), columns)

    def _batches(self, execution: _Execution, later_pages: Sequence[_Counter]) -> Iterator[list[Column]]:
        """Yield at least one batch of the result, and stop when a page is full."""
        values = execution.values
        pages = [
            _Counter(*row_bounds(each, values)) for each in self._steps if isinstance(each, postponement.Page)
        ]
        inputs = self._branch_batches if self._branches else self._input_batches
        for columns in inputs(execution, [*pages, *later_pages]):
            yield self._applied(_Batch(columns, values, self._bound), iter(pages), execution)

    def _input_batches(self, execution: _Execution, pages: Sequence[_Counter]) -> Iterator[list[Column]]:
        start, answer = 0, execution.answer(self.input)
        while True:
            execution.run.check(is_change=False)
            # Each row of the input adds at most one to a page, so PostgreSQL would reach all of these.
            size = min([len(answer) - start, *(each.n_wanted for each in pages if each.n_wanted is not None)])
            stop = start + (min(size, 1) if self._is_row_wise else size)
            yield [each.slice(start, stop) for each in answer._columns]
            if (start := stop) == len(answer) or any(each.n_wanted == 0 for each in pages):
                return

    def _branch_batches(self, execution: _Execution, pages: Sequence[_Counter]) -> Iterator[list[Column]]:
        kinds = execution.types(self.input)
        for branch in self._branches:
            for columns in branch._batches(execution, pages):
                yield list(map(_converted, columns, kinds))
            if any(each.n_wanted == 0 for each in pages):
                return

    def _applied(self, batch: _Batch, pages: Iterator[_Counter], execution: _Execution) -> list[Column]:
        for step in self._steps:
            match step:
                case postponement.RowCalls():
                    _make_calls(step.calls, batch, execution.functions)
                case postponement.Fetch():
                    batch.add(step.label, _fetched(step, batch, execution))
                case postponement.Compute():
                    batch.add(step.label, batch.rows().compute(step.term))
                case postponement.Test():
                    batch.keep(batch.rows().matching(step.condition))
                case postponement.Page():
                    batch.keep(next(pages).take(batch.n_rows))
        rows = batch.rows()
        return [rows.compute(term) for _, term in self._outputs]


def _nulls(kind: DataType, n_rows: int) -> Column:
    return column_from_list([None] * n_rows, ColumnDef("", kind))


def _converted(column: Column, kind: DataType) -> Column:
    """Cast a column of a branch to the common type of all branches. A bare NULL has an arbitrary type."""
    if column.type is kind:
        return column
    if not len(column) or (column.valid is not None and not column.valid.any()):
        return _nulls(kind, len(column))
    return RowEvaluator(["value"], [column], "SELECT", {}).compute(ColumnName("value").engine_cast(kind))


def _fetched(step: postponement.Fetch, batch: _Batch, execution: _Execution) -> Column:
    """Return the value of a subquery for each row, or NULL if no row needs it."""
    if not (batch.n_rows if step.guard is None else len(batch.rows().matching(step.guard))):
        return _nulls(execution.types(step.query)[0], batch.n_rows)
    return take(execution.answer(step.query)._columns[0], np.zeros(batch.n_rows, np.int64))


class _Counter:
    """The progress of a `Page`. `n_wanted` includes the rows that it has still to skip."""

    def __init__(self, offset: int, count: int | None) -> None:
        self._n_skipped = offset
        self.n_wanted = count and offset + count

    def take(self, n_rows: int) -> np.ndarray:
        """Return the numbers of those of some further rows that belong to the page."""
        first = min(self._n_skipped, n_rows)
        self._n_skipped -= first
        if self.n_wanted is not None:
            self.n_wanted -= n_rows
        return np.arange(first, n_rows)


class _Batch:
    """Consecutive rows of the input, with the columns that the steps have added."""

    def __init__(self, columns: list[Column], values: ParamValues, bound: BoundTerms) -> None:
        self._names = list(map(postponement.input_label, range(len(columns))))
        self._columns, self.values, self._bound = columns, values, bound

    @property
    def n_rows(self) -> int:
        return len(self._columns[0])

    def rows(self, numbers: np.ndarray | None = None) -> RowEvaluator:
        columns = self._columns if numbers is None else [take(each, numbers) for each in self._columns]
        return RowEvaluator(self._names, columns, "SELECT", self.values, self._bound)

    def add(self, name: str, column: Column) -> None:
        self._names.append(name)
        self._columns.append(column)

    def keep(self, numbers: np.ndarray) -> None:
        if len(numbers) < self.n_rows:
            self._columns = [take(each, numbers) for each in self._columns]


def _concatenated(columns: Sequence[Column]) -> Column:
    if len(columns) == 1:
        return columns[0]
    return column_of(concatenated(list(map(value_of, columns)), list(map(len, columns))))


def _requests(call: postponement.EffectCall, batch: _Batch) -> tuple[np.ndarray, list[SequenceCall]]:
    """Return the rows for which a call is made, and its name with the arguments of each."""
    chosen = np.arange(batch.n_rows) if call.guard is None else batch.rows().matching(call.guard)
    rows = batch.rows(None if call.guard is None else chosen)
    columns = [
        [each.value] * rows.n_rows if isinstance(each, Literal) else python_values(rows.compute(each))
        for each in call.arguments
    ]
    arguments = zip(*columns, strict=True) if columns else [()] * rows.n_rows
    return chosen, list(zip(repeat(call.invocation.name), arguments))


def _make_calls(
    calls: Sequence[postponement.EffectCall], batch: _Batch, functions: SequenceFunctions
) -> None:
    """Make calls row by row, and add their results to the batch."""
    chosen, listed = zip(*(_requests(each, batch) for each in calls), strict=True)
    rows, numbers = np.concatenate(chosen), np.repeat(range(len(calls)), list(map(len, chosen)))
    order, requests = np.argsort(rows, kind="stable"), list(chain.from_iterable(listed))
    requests = [requests[at] for at in order.tolist()]
    invocations = [each.invocation for each in calls]
    if all(map(uses_sequence, invocations)):
        results = functions.evaluate(requests)  # They share their round trips.
    else:
        pairs = zip(numbers[order].tolist(), requests, strict=True)
        results = [_result(invocations[n], arguments, functions, batch.values) for n, (_, arguments) in pairs]
    table = np.full((len(calls), batch.n_rows), None, object)
    table[numbers[order], rows[order]] = results
    for call, column in zip(calls, table.tolist(), strict=True):
        assert call.invocation.routine is not None
        batch.add(call.label, column_from_list(column, ColumnDef(call.label, call.invocation.routine.result)))


def _result(
    call: plan.Invocation, arguments: Sequence[Any], functions: SequenceFunctions, values: ParamValues
) -> object:
    """Make one call. A routine receives strings and its result is converted, as in DuckDB."""
    functions.check()
    if call.name != "routine":
        return functions.evaluate([(call.name, arguments)])[0]
    routine, session = call.routine, None if call.session is None else values[call.session]
    assert routine is not None
    assert callable(routine.body)
    if (result := routine.body(session, list(map(_as_string, arguments)))) is None:
        return None
    if routine.result is DataType.STRING:
        return str(result)
    return int(result) if routine.result.is_integer else result


def _as_string(value: object) -> str | None:
    if value is None:
        return None
    return str(value).lower() if isinstance(value, bool) else str(value)


class PostponedCalls(SqlPlan):
    """Runs the steps of a query, and each of `Postponed.queries` when they first need it."""

    def __init__(self, context: PlanContext, divided: postponement.Postponed, plan_part: Planner) -> None:
        super().__init__(context)
        self._steps = EffectSteps(divided)
        self._parts = {each: plan_part(each) for each in dict.fromkeys(divided.queries)}
        readers = list(filter(None, map(one_state.stored_tables, self._parts)))
        self._tables = list(chain.from_iterable(readers)) if len(readers) > 1 else []
        """The tables that need a snapshot, because several parts read them."""

    @property
    def uncut(self) -> SqlPlan:
        """See `SqlPlan.uncut`."""
        other = copy(self)
        other._parts = {query: each.uncut for query, each in self._parts.items()}
        return other

    def run(self, run: StatementRun, params: Params) -> Answer:
        """See `SqlPlan.run`."""
        execution = _Execution(run, self.values(params), lambda query: self._parts[query].run(run, params))
        with one_state.reading_one_state(run, self._tables) if self._tables else nullcontext():
            return self._steps.result(execution)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        lines = [line for each in self._parts.values() for line in each.explain(run, params)]
        return [*lines, "Make the calls with effects in the client, row by row"]


def _tested_queries(queries: Sequence[plan.Query]) -> list[plan.Query]:
    return [each.query for query in queries for each in query.subqueries if each.form == "EXISTS"]


def _early_queries(root: plan.Query) -> list[plan.Query]:
    """Return the subqueries that must run before the rest of a plan, each after those that it reads."""
    queries = evaluated_queries(root)[:-1]
    common, tested = used_tables([root, *queries]), _tested_queries([root, *queries])
    early, absorbed = set[plan.Query](), set[plan.Query]()
    for query in reversed(queries):
        if query in absorbed or not has_effect(query) or not _can_run_alone(query):
            continue
        if query not in common and count_uses(query, root) > 1:
            continue  # Each use of a view makes its own calls.
        has_late_test = any(map(is_effect, plan.operands(walk.tests_of(query.pipeline.row_filter))))
        if query in tested and query.pipeline.project and not has_late_test:
            continue  # EXISTS does not evaluate the select list of a plain query.
        divided = postponement.postponed(first_row_of(query) if query in tested else query)
        if divided and divided.depends_on_order:
            early.add(query)
            absorbed.update(walk.queries(query))  # Its own plan takes care of those.
    if early:  # All readers of a WITH query must see the same rows.
        shared = (each for each in common if count_uses(each, root) > 1 and not is_deterministic(each))
        early.update(filter(_can_run_alone, shared))
    return [each for each in queries if each in early]


def _can_run_alone(query: plan.Query) -> bool:
    """Return whether a query reads neither outer rows nor the working table of a recursive query."""
    tables = used_tables(walk.queries(query)).values()
    is_in_step = any(each.is_recursive and query in walk.queries(each.query) for each in tables)
    return not (query.outer or is_in_step or any(each.query.outer for each in tables))


class EarlyQueries(SqlPlan):
    """Runs the `early` subqueries of a query, and then the rest on their rows."""

    needs_duckdb = True

    def __init__(
        self, context: PlanContext, query: plan.Query, early: Sequence[plan.Query], plan_part: Planner
    ) -> None:
        super().__init__(context)
        self._query, self._early, self._plan_part = query, early, plan_part
        self._tested = _tested_queries(evaluated_queries(query))
        self._tables = one_state.stored_tables(query)

    def run(self, run: StatementRun, params: Params) -> Answer:
        """See `SqlPlan.run`."""

        def execute(query: plan.Query) -> Answer:
            answer: Answer = self._plan_part(standalone(query)).uncut.run(run, params)
            return answer

        with one_state.reading_one_state(run, self._tables) if len(self._tables) > 1 else nullcontext():
            return execute(materialized(self._early, execute, self._tested).query(self._query))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        parts = (self._plan_part(standalone(each)).uncut.explain(run, params) for each in self._early)
        heading = "DuckDB over the rows of subqueries with effects, which run first"
        return [heading, *indented([line for part in parts for line in part])]
