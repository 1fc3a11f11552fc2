"""The plan of a shared join, which runs in another way if storage cannot execute it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from typing import Any, Protocol

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.waiting import wait
from crescando.engine.guard import call_with
from crescando.errors import (
    PluginError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
)
from crescando.expressions.binder.template import Params
from crescando.expressions.display import as_sql
from crescando.expressions.expression import ColumnName, Expr, connect, with_columns
from crescando.expressions.parameters import NOW
from crescando.protocol.requests import Request, SchemaChanged
from crescando.query.bind.binder import bind
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.columns import JoinColumn
from crescando.query.execute.joins.local import run_locally
from crescando.query.execute.joins.query import Body, JoinQuery, UnshareableError
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.joins.rounds import JoinStatistics
from crescando.query.execute.joins.tree import Branch
from crescando.query.execute.plans import (
    EXPLAINING,
    DirectReads,
    ParamValues,
    PlanContext,
    SqlPlan,
    access_paths,
    indented,
    reason_of,
)
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan
from crescando.query.extras import has_duckdb as has_duckdb
from crescando.sql.bound import Source, parsed_from
from crescando.sql.clock import current_time
from crescando.types import FULL_RING

FALLBACK_ERRORS = (
    UnshareableError,
    StatementError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    PluginError,
    SchemaChanged,
    SnapshotExpiredError,
)
"""Errors after which DuckDB runs the query. It reports them in the user's terms, or skips the row."""


class Cut(Protocol):
    """The same query as several reads and a remainder; see `CutPlan`."""

    def divides(self, join: JoinTemplate, params: Params) -> bool: ...

    def run(self, run: StatementRun, params: Params) -> Answer: ...

    def run_without_joins(self, run: StatementRun, params: Params) -> Answer | None: ...


class SharedJoin(SqlPlan):
    """A query that a `JoinScheduler` can execute. Its own `run` is the fallback."""

    may_scan = True
    shared: SharedJoin | None = None
    """The plan that `with_literals` has made this one from."""
    has_recurred = False

    def __init__(
        self,
        context: PlanContext,
        template: JoinTemplate,
        fallback: SqlPlan,
        cut: Cut | None = None,
    ) -> None:
        super().__init__(context)
        self.cut = cut
        self.template, self.query = template, template.query
        self._home, self._source = context.dispatcher, context.parsed.source or context.parsed.text
        self._literals: tuple[Any, ...] | None = None
        self._analytic: SqlPlan | None = fallback
        self._statistics = JoinStatistics.of(context.dispatcher)

    def with_literals(self, source: Source, literals: tuple[Any, ...]) -> SharedJoin:
        """Return the plan of the statement `source`, whose lifted literals are this plan's parameters."""
        plan = copy(self)
        plan._source, plan._literals, plan._analytic = source, literals, None
        plan.shared, plan.has_run = self, True
        return plan

    @property
    def uncut(self) -> SharedJoin:
        """A plan whose `run` sends all its reads at once."""
        plan = copy(self)
        plan.cut = None
        return plan

    def values(self, params: Params | ParamValues) -> ParamValues:
        """See `SqlPlan.values`. Storage and the client must read the same time."""
        if self._literals is not None and params:
            raise UnshareableError
        return ParamValues({NOW.key: current_time(), **super().values(self._literals or params)})

    def direct_reads(self, dispatcher: Dispatcher, params: Params) -> DirectReads | None:
        """See `SqlPlan.direct_reads`."""
        if (sizes := self._statistics.known_sizes(self.template.schemas)) is None:
            return None
        bound, parameters, finish = self.template.bind(values := self.values(params), sizes)
        return DirectReads(((bound.shape, parameters, self.template.first_groups(values)),), (finish,))

    def prefers_cut(self, params: Params) -> bool:
        """Return whether the placement of its tables makes several reads cheaper than this join."""
        if self.cut and self._home.backend.is_partitioned:
            with suppress(*FALLBACK_ERRORS):
                is_costly = self.template.gathers(self.values(params)) or self.template.merges_wide_keys
                return (
                    is_costly and has_duckdb() and self.cut.divides(self.template, self._literals or params)
                )
        return False

    def _as_written(self) -> SqlPlan:
        if self._analytic is None:
            parsed = parsed_from(self._source)
            self._analytic = AnalyticPlan(
                PlanContext(self._home, parsed, self.catalog), bind(parsed, self.catalog), is_statement=True
            )
        return self._analytic

    def run(self, run: StatementRun, params: Params) -> Any:
        """Join the tables in the client: restricted by each other's keys if possible, or else whole."""
        if not has_duckdb():
            with suppress(UnshareableError, SchemaChanged):
                return run_locally(run, self.template, self.values(params))
        elif self.cut and self.prefers_cut(params):
            with suppress(StatementError):  # The error must quote the user's constants.
                return self.cut.run(run, self._literals or params)
        elif self.cut and (self._literals is None or not params):
            answer = self.cut.run_without_joins(run, self._literals or params)
            return self._as_written().run(run, params) if answer is None else answer
        return self._as_written().run(run, params)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the tree that the current table sizes select."""
        lines = self._as_written().explain(run, params)
        with suppress(*FALLBACK_ERRORS):
            own = join_lines(run, self.template, self.values(params))
            return [*own, "Fallback:", *indented(lines), f"executor: {self._executor()}"]
        return lines

    def declined_paths(self, run: StatementRun, params: Params) -> list[str]:
        """Add why the join cannot run with these parameters and the present table sizes."""
        try:
            join_lines(run, self.template, self.values(params))
        except FALLBACK_ERRORS as error:
            return [*self.declined, f"No shared join: {reason_of(error)}"]
        return list(self.declined)

    def _executor(self) -> str:
        copies = ", with copies of tables" if self._statistics.expects_copies else ""
        fallback = "DuckDB" if has_duckdb() else "the client"
        return f"a prepared program{copies}; after a row error or a refusal, {fallback}"


def join_lines(run: StatementRun, template: JoinTemplate, values: ParamValues) -> list[str]:
    """Return the lines of EXPLAIN for a join, or raise one of `FALLBACK_ERRORS`."""
    counting = JoinStatistics().sizes(Reader(run.dispatcher.home.unordered), template.schemas.values())
    # These reads are not part of the execution that ANALYZE reports.
    sizes = call_with(OBSERVED_READS, None, lambda: wait(counting, run.left_s, what="EXPLAIN"))
    bound, parameters, _ = template.bind(values, sizes)
    steps = _describe(template.query, "Aggregate" if bound.plan.shape.is_grouped else "Read", bound.tree, [])
    lines = ["Shared join at one log position (native, shared scan)", *indented(list(steps))]
    if EXPLAINING.get().is_verbose:
        schema = template.schemas[bound.shape.table]
        lines += access_paths(run, Request(bound.shape, parameters, (FULL_RING,), schema=schema))
    return lines


def _describe(query: JoinQuery, verb: str, branch: Branch, on: list[Expr]) -> Iterator[str]:
    source = branch.table.source
    statement, shown = EXPLAINING.get(), ""
    if on:
        # Released programs compare this clause of a plain EXPLAIN in the store's dialect.
        is_sql = statement.source or statement.is_verbose
        shown += f" on {_shown(query, on, as_sql if is_sql else repr)}"
    if branch.filters:
        shown += f" where {_shown(query, branch.filters)}"
    yield f"{verb} {'subquery' if isinstance(source, Body) else source.name}{shown}"
    below = [] if branch.inner is None else list(_describe(query, "Aggregate", branch.inner, []))
    for link in branch.links:
        keys = [probe == key for probe, key in link.keys]
        below += _describe(query, f"{link.kind.capitalize()} join", link.branch, keys + link.conditions)
    yield from indented(below + [f"Filter {_shown(query, [each])}" for each in branch.conditions])


def _shown(query: JoinQuery, conditions: list[Expr], notation: Callable[[Expr], str] = as_sql) -> str:
    def named(column: ColumnName) -> Expr:
        assert isinstance(column, JoinColumn)
        source = query.all_tables[column.table].source
        return ColumnName(f"{'subquery' if isinstance(source, Body) else source.name}.{column.name}")

    return notation(with_columns(connect("and", *conditions), named))
