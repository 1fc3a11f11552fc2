"""UPDATE ... FROM, DELETE ... USING, and writes with correlated subqueries or function plug-ins.

One query selects the target rows and their new values. One ordinary UPDATE or DELETE then finds these rows
again and takes the values from lists, with the operator ``lookup``. Both run in one transaction. A
statement with many rows is a `lookup_join` or is `staged` instead.
"""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import RowEvaluator
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.write_paths import Choice, LargeWriteError, Route, WriteFacts
from crescando.compute.statement.shape import Column, Kind
from crescando.errors import (
    MemoryFullError,
    ReadFailedError,
)
from crescando.expressions.binder.template import Params, ReturnedColumn, Template
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import ColumnName, Expr
from crescando.expressions.plugin_calls import called_plugin
from crescando.expressions.values.columns import null_column, take
from crescando.query.execute.effects import EffectSteps
from crescando.query.execute.plans import ParamValues, PlanContext, RequestBuilder, indented
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.query import LockingClauses
from crescando.query.for_update.rows import rows_to_write
from crescando.query.logical.plan import Invocation, Query, Subquery, operands
from crescando.query.logical.row_keys import keyed_change
from crescando.query.logical.volatility import has_effect, uses_sequence
from crescando.query.logical.writes import Change, Write, is_only_for_queries
from crescando.query.writes.base import WritePlan
from crescando.query.writes.failures import Failure, depends_on_rows, reporting, without_failed
from crescando.query.writes.handles import undone_on_failure
from crescando.query.writes.join_keys import RestrictedQuery
from crescando.query.writes.joined_input import JoinedInput
from crescando.query.writes.listed_rows import ListedRows
from crescando.query.writes.lookup_join import run_lookup_join
from crescando.query.writes.staged import facts_of, matches_many, run_staged
from crescando.query.writes.subqueries import Subqueries, subquery_keys
from crescando.query.writes.table_lock import locked_for_write
from crescando.query.writes.terms import RequestTerms, ReturnedTerms
from crescando.roles.protocol.requests import Request
from crescando.sql.tree import LockStrength


def needs_query(change: Change) -> bool:
    """Return whether storage cannot evaluate a write on each row, even with the results of its subqueries."""
    if change.source is not change.target or any(len(each.columns) > 1 for each in change.assignments):
        return True
    if called_plugin(change.terms()):
        return True
    for each in operands(change.terms()):
        if isinstance(each, Subquery):
            if each.query.outer or is_only_for_queries(each) or any(map(uses_sequence, each.query.operands)):
                return True
        elif uses_sequence(each):
            return True
    return False


def _is_constant(value: Expr | None) -> bool:
    """Return whether storage can compute a value without the query."""
    if value is None:
        return True
    has_inputs = any(not isinstance(x, Invocation) or x.routine for x in operands([value]))
    return not (has_inputs or called_plugin([value]))


class JoinedWrite(WritePlan):
    """An UPDATE or DELETE whose rows or values depend on a join with other rows."""

    is_immediate = False

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, Change)
        self.context, self.change, self._kind, self._target = context, write, write.kind, write.target
        constants = terms.assignments([each for each in write.assignments if _is_constant(each.value)])
        selected = [each for each in write.assignments if not _is_constant(each.value)]
        self.returned_terms = returned = ReturnedTerms(write.returning)
        self.input = JoinedInput(
            write,
            selected,
            list(returned.foreign.values()),
            draws_values=any(map(has_draws, constants.values())),
        )
        self._identity, query = self.input.identity, self.input.query
        # Sequence functions run after the rows are locked.
        self._calls = EffectSteps.of_outputs(query)
        query = self._calls.input if self._calls else query
        self._query, self._clauses = (
            RestrictedQuery(context, query, write.target),
            LockingClauses(context, query),
        )
        if returned.outputs:
            identity = (ReturnedColumn(f"id.{name}", name, True) for name in self._identity)
            self.returning = (*identity, *returned.columns.values())
        # The selected columns are bound as ``c = c``; `_request` substitutes their values.
        unchanged = tuple((x.name, ColumnName(x.name)) for each in selected for x in each.columns)
        self.assignments = unchanged + self.coercing(constants)
        template = Template(self._kind, None, assignments=self.assignments, returning=self.returning)
        self._binding = RequestBuilder(context.dispatcher, template, self.schema)

    def constants_request(self, values: ParamValues) -> Request:
        """Return the write of all rows, with the assignments that need no query."""
        return self._binding.request(values)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run the query and the write in a transaction, or else stage the rows."""
        is_alone = run.dispatcher.home is run.dispatcher

        def execute(plan: JoinedWrite, n_rows_max: int) -> WriteResult:
            return plan._execute(run, params, n_rows_max, has_own_transaction=is_alone)

        def attempt(choice: Choice) -> WriteResult:
            if choice.route is not Route.STAGED:
                return self.run_buffered(run, execute, choice)
            return run_lookup_join(self, run, params) or self._stage(run, params, takes_turn=choice.is_last)

        return write_paths.run_routes(self._facts(run, partial(matches_many, self, run, params)), attempt)

    def _facts(self, run: StatementRun, is_large: Callable[[], bool]) -> WriteFacts:
        # A merge cannot lock the rows of other tables.
        return facts_of(run, self.schema, can_stage=not self._clauses.has_nested, is_large=is_large)

    def keyed(self, run: StatementRun, catalog: Catalog) -> JoinedWrite:
        """Return the write for a version of the catalog, with a query that can read the row key."""
        context, change = self.rebound_write(run, catalog)
        assert isinstance(change, Change)
        return JoinedWrite(context, keyed_change(change))

    def _stage(self, run: StatementRun, params: Any, *, takes_turn: bool) -> WriteResult:
        try:
            return run_staged(self, run, params, takes_turn=takes_turn)
        except ReadFailedError as error:
            current = self.rebound(run, run.dispatcher.catalog())
            if depends_on_rows(error) and current._failed_subqueries(run, params):
                raise UnmergeableError from None
            raise
        except MemoryFullError:
            if self._kind is Kind.DELETE:  # A transaction needs no room for staged rows.
                raise UnmergeableError from None
            raise

    def _select(self, run: StatementRun, params: Params, n_rows_max: int) -> Answer:
        """Run the query and, if the transaction takes locks, lock its rows."""
        strength = LockStrength.UPDATE if self._kind is Kind.DELETE else LockStrength.NO_KEY_UPDATE

        def locked(query: RestrictedQuery) -> Answer:
            read, columns = partial(query.run, run, params), self.input.old_columns
            return rows_to_write(
                run,
                self.schema,
                strength,
                read,
                columns,
                is_repeatable=query.is_repeatable,
                rows_max=n_rows_max,
            )

        if isinstance(run.dispatcher, TransactionDispatcher):
            if not self._clauses.has_nested:
                return locked(self._query)
            if self._clauses.can_lock(run.dispatcher):
                with locked_for_write(run, self.schema):
                    return self._clauses.run_nested(
                        run, params, lambda query: locked(RestrictedQuery(self.context, query, self._target))
                    )
        return self._query.run(run, params)  # The commit validates it.

    def _failed_subqueries(self, run: StatementRun, params: Params) -> dict[Query, Failure]:
        """Find the uncorrelated subqueries that fail, which the query may have run without need."""
        subqueries = Subqueries(self.context, self.change)
        if not subqueries.only_read or has_effect(self.input.query):
            return {}
        results, keys = subqueries.results(run, params), subquery_keys(self.change)
        return {query: x for query, key in keys.items() if isinstance(x := results[key], Failure)}

    def _execute(
        self, run: StatementRun, params: Params, n_rows_max: int, *, has_own_transaction: bool
    ) -> WriteResult:
        dispatcher: Dispatcher = run.dispatcher
        values = self.with_coerced(params)
        try:
            answer = self._select(run, params, n_rows_max)
        except ReadFailedError as error:
            if not (depends_on_rows(error) and (failures := self._failed_subqueries(run, params))):
                raise
            plan = JoinedWrite(self.context, without_failed(self.change, failures))
            with reporting(next(iter(failures.values()))):
                return plan._execute(run, params, n_rows_max, has_own_transaction=has_own_transaction)
        if dispatcher.catalog().get(self.schema.name) != self.schema:
            self.rebind(params, dispatcher.catalog())
        if len(answer) > n_rows_max:
            raise LargeWriteError(
                "this write cannot be merged, and so can "
                f"change at most {n_rows_max:,} rows of table {self.schema.name!r}; change them in parts"
            )
        answer = self._calls.completed(run, values, answer) if self._calls else answer
        identity, new, foreign = self.input.rows(answer)
        rows = ListedRows(dispatcher, self.schema, self._identity, identity, self.input.numbers_rows)
        request = rows.restrict(self.constants_request(values), new)

        def outputs(returned: Answer) -> Answer:
            return self._returned(returned, values, rows, foreign)

        if self.returning:  # Type errors must be reported before the write.
            empty = [null_column(self.schema.column(each.column), 0) for each in self.returning]
            outputs(Answer.of(answer.position, tuple(each.name for each in self.returning), empty))
        run.check()
        with undone_on_failure(dispatcher) if self.returning and not has_own_transaction else nullcontext():
            flight = dispatcher.send_one(request, self, params)
            handle = dispatcher.track(
                WriteHandle(self._home, self.schema, request.shape.returning, (flight,))
            )
            result: WriteResult = run.track(handle).result(run.left_s)
            return result if result.returned is None else replace(result, returned=outputs(result.returned))

    def _returned(
        self,
        returned: Answer,
        values: ParamValues,
        rows: ListedRows,
        foreign: Sequence[Column],
    ) -> Answer:
        """Evaluate RETURNING on the written rows, joined with the query's columns of other tables."""
        names, columns = list(returned.names), list(returned._columns)
        if foreign:
            positions = rows.positions_of(columns[: len(self._identity)])
            names += self.returned_terms.foreign
            columns += (take(column, positions) for column in foreign)
        evaluator = RowEvaluator(names, columns, "RETURNING", values)
        labels, terms = zip(*self.returned_terms.outputs, strict=True)
        return Answer.of(returned.position, labels, list(map(evaluator.compute, terms)))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write and its query."""
        what = f"{self._kind.value.capitalize()} {self.schema.name} by ({', '.join(self._identity)})"
        return [
            f"{what}, in one transaction with its query",
            *indented(self._query.whole.explain(run, params)),
            write_paths.describe(
                self._facts(run, lambda: False), is_transaction=run.dispatcher.is_transaction, may_grow=True
            ),
        ]
