"""Runs the uncorrelated subqueries of a write, before the write itself."""

from collections import Counter
from collections.abc import Mapping
from contextlib import nullcontext
from functools import cached_property

from crescando.client.data.answer import Answer
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import ReadFailedError
from crescando.expressions.binder.template import Params
from crescando.expressions.expression import Call, conjuncts
from crescando.query.execute.one_state import reading_one_state, stored_tables
from crescando.query.execute.plans import PlanContext, SqlPlan, indented
from crescando.query.execute.running import StatementRun
from crescando.query.execute.steps import stream
from crescando.query.extras import has_duckdb
from crescando.query.for_update.correlated import is_correlated
from crescando.query.for_update.query import LockingQuery, plan_row_source
from crescando.query.for_update.rows import NOW_ROWS_MAX
from crescando.query.logical import plan
from crescando.query.logical.building import evaluated_queries, standalone, used_tables
from crescando.query.logical.determinism import is_deterministic
from crescando.query.logical.given_rows import first_row_of, materialized
from crescando.query.logical.locks import locking_queries
from crescando.query.logical.volatility import has_effect
from crescando.query.logical.writes import Change, Insert, Write
from crescando.query.typer import Typing
from crescando.query.writes.failures import Failure, depends_on_rows
from crescando.query.writes.one_position import Plans, on_one_state
from crescando.schema import DataType, TableSchema

ROWS = "\0rows"
"""The parameter that holds the result of the query of an INSERT: a stream, and then its next rows."""

Results = dict[int | str, Answer | AnswerStream | Failure]


def _uses(write: Write) -> list[plan.Subquery]:
    return [x for x in plan.operands(write.terms()) if isinstance(x, plan.Subquery) and not x.query.outer]


def subquery_keys(write: Write) -> dict[plan.Query, str]:
    """Return the parameter that holds the result of each uncorrelated subquery in a write's expressions."""
    queries = dict.fromkeys(each.query for each in _uses(write))
    return {query: f"\0subquery {number}" for number, query in enumerate(queries)}


def compared_types(write: Change, keys: Mapping[plan.Query, str]) -> dict[str, DataType]:
    """Return the column type for each of `keys`, if all subqueries are conjuncts ``column = (SELECT ...)``.

    Only integers qualify, whose constants need neither a cast nor normalisation.
    """
    found = []
    for each in () if write.condition is None else conjuncts(write.condition):
        match each.children() if isinstance(each, Call) and each.op == "=" else ():
            case [
                plan.Reference(target=plan.Field(name=name)),
                plan.Reference(target=plan.Subquery(form="VALUE", query=query)),
            ] if query in keys:
                found.append((keys[query], write.target.schema.column(name).type))
    are_plain = all(kind.is_integer for _, kind in found)
    return dict(found) if are_plain and len(found) == len(keys) == len(_uses(write)) else {}


class Subqueries:
    """The plans of a write's subqueries, and of the query of an INSERT.

    Attributes
    ----------
    only_read : bool
        Whether they neither take locks nor have effects, and so can run again.
    """

    def __init__(self, context: PlanContext, write: Write) -> None:
        uses, keys = _uses(write), subquery_keys(write)
        complete = {each.query for each in uses if each.form != "EXISTS"}
        self._context, self._scalars = context, {keys[x.query] for x in uses if x.form == "VALUE"}
        self._queries = {
            key: query if query in complete else first_row_of(query) for query, key in keys.items()
        }
        if isinstance(write, Insert) and write.query:
            self._queries[ROWS] = write.query
        self._plans = [plan_row_source(context, query) for query in self._queries.values()]
        self.only_read = not any(has_effect(x) or locking_queries(x) for x in self._queries.values())

    @cached_property
    def tables(self) -> list[TableSchema]:
        """The stored tables that they read."""
        return [table for each in self._queries.values() for table in stored_tables(each)]

    @cached_property
    def _shared(self) -> list[plan.Query]:
        """The WITH queries that must run first, so that several subqueries see one result."""
        if len(self._queries) < 2 or not has_duckdb():
            return []
        readers = Counter(x for each in self._queries.values() for x in evaluated_queries(each))
        common = used_tables(list(readers))
        shared = [each for each in readers if each in common and readers[each] > 1 and not each.outer]
        # One that a recursive step defines has other rows in each iteration.
        shared = [each for each in shared if common[each].is_recursive or not is_correlated(each)]
        return [each for each in shared if locking_queries(each) or not is_deterministic(each)]

    def results(self, run: StatementRun, params: Params) -> Results:
        """Run the subqueries, and return their results by parameter. The caller must close a stream."""
        if self._queries.keys() == {ROWS}:
            return {ROWS: stream(self._plans[0], run, params)}
        if not (self._shared and self.only_read):
            return self._results(run, params)
        with reading_one_state(run, self.tables) if self.tables else nullcontext():
            return self._results(run, params)

    def results_now(
        self, transaction: TransactionDispatcher, params: Params, written: TableSchema
    ) -> Results | None:
        """Like `results`, for the one subquery that locks a few rows. Return None instead of waiting."""
        subquery, key = self._plans[0], next(iter(self._queries))
        if len(self._plans) > 1 or not isinstance(subquery, LockingQuery):
            return None
        if len(self._queries[key].names) > 1:  # A list of rows can become too large a predicate.
            return None
        n_max = 1 if key in self._scalars else NOW_ROWS_MAX
        answer = subquery.lock_now(transaction, params, n_max=n_max, written=written)
        return None if answer is None else {key: answer}

    def _results(self, run: StatementRun, params: Params) -> Results:
        plans, context = self._plans, self._context
        if self._shared:
            copier = materialized(self._shared, lambda x: plan_row_source(context, x).run(run, params))
            plans = [plan_row_source(context, copier.query(each)) for each in self._queries.values()]

        def results(plans: Plans) -> Results:
            return {x: self._result(x, y, run, params) for x, y in zip(self._queries, plans, strict=True)}

        return on_one_state(plans, run, params, results, only_read=self.only_read)

    def _result(
        self, key: str, subquery: SqlPlan, run: StatementRun, params: Params
    ) -> Answer | AnswerStream | Failure:
        if key == ROWS:  # It is read whole, in order to see the same state as the other subqueries.
            return AnswerStream.of(subquery.run(run, params))
        try:
            answer: Answer = subquery.run(run, params)
        except ReadFailedError as error:
            if not depends_on_rows(error):
                raise
            columns = Typing(subquery.values(params)).statement(standalone(self._queries[key]))
            return Failure(error, [each.type for each in columns])
        if len(answer) > 1 and key in self._scalars:
            problem = f"a subquery used as a value returned {len(answer)} rows; use IN or LIMIT 1"
            return Failure(ReadFailedError(problem, sqlstate="21000"), answer.types)
        return answer

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the subqueries."""
        lines = []
        for each in self._plans:
            lines += ["Subquery, run first", *indented(each.explain(run, params))]
        return indented(lines)
