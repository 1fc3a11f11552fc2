"""Recognizes the queries that can be shared joins, and chooses their fact, the large table, by counting rows.

The fact is the only table above `DIMENSION_ROWS_MAX` rows, if necessary after filters, or else the largest.
If several stay above it, or the large one is not an inner-join table, the query runs in DuckDB.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from copy import copy
from typing import Any

from crescando.client.binder.template import Params
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import count_answer
from crescando.client.expressions.expression import Expr
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps, wait
from crescando.errors import ReadFailedError, ReadLostError, RefusedError, StatementError
from crescando.protocol.requests import Request, SchemaChanged
from crescando.query.joins.layout import DIMENSION_ROWS_MAX, JoinLayout, binding, count_template
from crescando.query.joins.query import JoinQuery, JoinTable, UnshareableError, tables_of
from crescando.query.merging import UnmergeableError, with_anonymous_views
from crescando.query.plans import ParamValues, PlanContext, SqlPlan, indented
from crescando.query.running import StatementRun
from crescando.query.select import AnalyticPlan, plan_query
from crescando.sql.bound import Source, parsed_from

CHOICE_S = 5.0
"""How long the choice of the fact, or of DuckDB, holds before the tables are counted again."""

FALLBACK_ERRORS = (
    UnshareableError,
    StatementError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SchemaChanged,
)
"""Errors after which DuckDB runs the query. It reports them in the user's terms, or skips the row."""

Read = Callable[[Sequence[Request]], Steps[Sequence[Pending]]]
"""Sends reads as one batch and waits for all of them."""


def plan_select(context: PlanContext) -> SqlPlan:
    """Plan a statement that is a query: as a single read, as a shared join, or else for DuckDB."""
    parsed = context.parsed
    plan = plan_query(context, parsed.tree)
    if plan.needs_duckdb:
        with suppress(UnshareableError, UnmergeableError, StatementError):
            query = JoinQuery(context, with_anonymous_views(parsed, context.catalog, parsed.tree))
            return SharedJoin(context, LayoutChooser(context.dispatcher, query), plan)
    return plan


class LayoutChooser:
    """The layout of a query for each possible fact, and the current choice among them."""

    def __init__(self, dispatcher: Dispatcher, query: JoinQuery) -> None:
        self._dispatcher, self._query = dispatcher, query
        self._layouts: dict[JoinTable, JoinLayout] = {}
        for table in query.tables:
            if table.kind == "inner":
                with suppress(UnshareableError):
                    self._layouts[table] = JoinLayout(dispatcher, query, table)
        if not self._layouts:
            raise UnshareableError
        # The layout (None: DuckDB) and when the choice expires.
        self._choice: tuple[JoinLayout | None, float] = None, 0.0

    @property
    def is_declined(self) -> bool:
        """Whether the query is currently left to DuckDB."""
        layout, until_s = self._choice
        return layout is None and time.monotonic() < until_s

    def forget(self) -> None:
        """Count the tables again for the next statement."""
        self._choice = None, 0.0

    def decline(self) -> None:
        """Leave the query to DuckDB for a while."""
        self._choice = None, time.monotonic() + CHOICE_S

    def choose(self, read: Read, values: ParamValues) -> Steps[JoinLayout]:
        """Return the layout whose dimensions are small, or raise `UnshareableError`."""
        layout, until_s = self._choice
        if time.monotonic() >= until_s:
            tables = self._query.tables
            sizes = yield from self._counts(read, values, {each: [] for each in tables})
            large = [each for each in tables if sizes[each] > DIMENSION_ROWS_MAX]
            if len(large) > 1 or (large and large[0] not in self._layouts):
                counts = yield from self._counts(read, values, {each: self._filters(each) for each in large})
                large = [each for each in large if counts[each] > DIMENSION_ROWS_MAX]
            fact = large[0] if large else max(self._layouts, key=sizes.__getitem__)
            layout = self._layouts.get(fact) if len(large) <= 1 else None
            for link in layout.links if layout else ():
                link.is_large = sizes[link.table] > DIMENSION_ROWS_MAX
            self._choice = layout, time.monotonic() + CHOICE_S
        if layout is None:
            raise UnshareableError
        return layout

    def _filters(self, table: JoinTable) -> list[Expr]:
        conditions = self._query.conditions if table.kind == "inner" else table.conditions
        return [each for each in conditions if tables_of(each) == {table.number}]

    def _counts(
        self, read: Read, values: ParamValues, filters: dict[JoinTable, list[Expr]]
    ) -> Steps[dict[JoinTable, int]]:
        bindings = [
            binding(self._dispatcher, count_template(x), table.schema) for table, x in filters.items()
        ]
        sent = yield from read([each.request(values) for each in bindings])
        return {table: count_answer(each.result()) for table, each in zip(filters, sent, strict=True)}


class SharedJoin(SqlPlan):
    """A query that a `JoinScheduler` can execute. Its own `run` is the fallback to DuckDB."""

    def __init__(self, context: PlanContext, layouts: LayoutChooser, fallback: SqlPlan) -> None:
        super().__init__(context)
        self.layouts = layouts
        self._home, self._source = context.dispatcher, context.parsed.source or context.parsed.text
        self._literals: tuple[Any, ...] | None = None
        self._analytic: SqlPlan | None = fallback

    def with_literals(self, source: Source, literals: tuple[Any, ...]) -> SharedJoin:
        """Return the plan of the statement `source`, whose lifted literals are this plan's parameters."""
        plan = copy(self)
        plan._source, plan._literals, plan._analytic = source, literals, None
        return plan

    def values(self, params: Params | ParamValues) -> ParamValues:
        """See `SqlPlan.values`."""
        if self._literals is not None and params:
            raise UnshareableError
        return super().values(self._literals or params)

    def _as_written(self) -> SqlPlan:
        if self._analytic is None:
            parsed = parsed_from(self._source)
            self._analytic = AnalyticPlan(PlanContext(self._home, parsed, self.catalog), parsed.tree)
        return self._analytic

    def run(self, run: StatementRun, params: Params) -> Any:
        """Execute the query in DuckDB."""
        return self._as_written().run(run, params)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the path that the current table sizes select."""

        def read(requests: Sequence[Request]) -> Steps[Sequence[Pending]]:
            sent = [Pending() for _ in requests]
            run.dispatcher.backend.submit_batch(requests, sent)
            yield from sent
            return sent

        lines = self._as_written().explain(run, params)
        if run.dispatcher.home is not run.dispatcher:
            return lines
        try:
            layout = wait(self.layouts.choose(read, self.values(params)), run.left_s, what="EXPLAIN")
        except FALLBACK_ERRORS:
            return lines
        steps = [f"{'Read' if layout.groups is None else 'Aggregate'} {_scan(layout.fact, layout.filters)}"]
        for link in layout.links:
            pushed = f"; its keys can filter {layout.fact.label}" if link.pushable else ""
            steps.append(f"{link.table.kind.capitalize()} join {_scan(link.table, link.filters)}{pushed}")
        return [
            "Shared join at one log position (native, shared scan)",
            *indented(steps),
            "Fallback:",
            *indented(lines),
        ]


def _scan(table: JoinTable, filters: Sequence[Expr]) -> str:
    return table.schema.name + (f" where {count_template(filters).where!r}" if filters else "")
