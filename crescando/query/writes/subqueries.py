"""Runs the uncorrelated subqueries of a write, before the write itself."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from functools import cached_property, partial

from crescando.client.data.answer import Answer
from crescando.expressions.binder.template import Params
from crescando.query.execute.plans import PlanContext, SqlPlan, indented
from crescando.query.execute.running import StatementRun
from crescando.query.extras import has_duckdb
from crescando.query.locks.query import plan_locking
from crescando.query.logical import plan
from crescando.query.logical.building import evaluated_queries, used_tables
from crescando.query.logical.locks import locking_queries
from crescando.query.logical.volatility import is_volatile
from crescando.query.logical.writes import Insert, Write
from crescando.query.subplans import first_row_of, materialized
from crescando.query.writes.one_position import at_one_position
from crescando.query.writes.row_source import plan_row_source

ROWS = "\0rows"
"""The parameter that holds the result of the query of an INSERT."""


def subquery_keys(write: Write) -> dict[plan.Query, str]:
    """Return the parameter that holds the result of each subquery in a write's expressions."""
    queries = dict.fromkeys(x.query for x in plan.operands(write.terms()) if isinstance(x, plan.Subquery))
    return {query: f"\0subquery {number}" for number, query in enumerate(queries)}


class Subqueries:
    """The plans of a write's subqueries, and of the query of an INSERT."""

    def __init__(self, context: PlanContext, write: Write) -> None:
        uses = [each for each in plan.operands(write.terms()) if isinstance(each, plan.Subquery)]
        complete = {each.query for each in uses if each.form != "EXISTS"}
        self._context = context
        self._queries = {
            key: query if query in complete else first_row_of(query)
            for query, key in subquery_keys(write).items()
        }
        if isinstance(write, Insert) and write.query:
            self._queries[ROWS] = write.query
        planner = plan_locking if uses else plan_row_source
        self._plans = {key: planner(context, query) for key, query in self._queries.items()}

    @cached_property
    def _shared(self) -> list[plan.Query]:
        """The WITH queries that must run first, so that several subqueries see one result."""
        if len(self._queries) < 2 or not has_duckdb():
            return []
        readers = Counter(x for each in self._queries.values() for x in evaluated_queries(each))
        common = used_tables(list(readers))
        shared = [each for each in readers if each in common and readers[each] > 1 and not each.outer]
        return [each for each in shared if is_volatile(each) or locking_queries(each)]

    @property
    def plans(self) -> Collection[SqlPlan]:
        """See `SqlPlan.subplans`. Those that read the rows of a WITH query are planned by `results`."""
        return () if self._shared else self._plans.values()

    def results(self, run: StatementRun, params: Params) -> dict[int | str, Answer]:
        """Run the subqueries, and return their results by parameter."""
        if not self._shared:
            return _results(self._plans, run, params)
        copier = materialized(self._shared, lambda query: plan_locking(self._context, query).run(run, params))
        plans = {key: plan_locking(self._context, copier.query(x)) for key, x in self._queries.items()}
        return at_one_position(plans.values(), run, params, partial(_results, plans))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the subqueries."""
        lines = []
        for each in self._plans.values():
            lines += ["Subquery, run first", *indented(each.explain(run, params))]
        return indented(lines)


def _results(plans: Mapping[str, SqlPlan], run: StatementRun, params: Params) -> dict[int | str, Answer]:
    return {key: each.run(run, params) for key, each in plans.items()}
