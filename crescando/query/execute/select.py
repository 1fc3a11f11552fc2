"""The plans of queries without a cut. A SELECT on one table becomes one read, as in the table API.

Storage processes filter, project, group and aggregate. HAVING, expressions over aggregates and the final
order are evaluated in the client, where the groups are complete, as is a SELECT without FROM.
"""

from collections.abc import Sequence
from copy import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
from msgspec import structs

from crescando.catalog.sources import require_one_state
from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import RowEvaluator, sort_and_slice
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import StepsHandle
from crescando.client.execution.merge import Finish, count_row_answer, rows_answer
from crescando.client.futures.waiting import Steps
from crescando.common.clock import perf_counter
from crescando.common.lazy import lazy_import
from crescando.common.threads import Future
from crescando.compute.statement.shape import Column, Kind, Shape, with_options
from crescando.errors import StatementError, TableChangedError
from crescando.expressions.binder.template import PLANS_MAX, AggregateCall, Params, Template
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Placeholder,
    call,
    conjuncts,
)
from crescando.expressions.parameters import placeholders
from crescando.query.bind.binder import bind
from crescando.query.execute.bounds import row_bounds
from crescando.query.execute.groups import GroupClauses
from crescando.query.execute.merging import (
    Select,
)
from crescando.query.execute.plans import (
    ONE_ROW,
    DirectReads,
    ParamValues,
    PlanContext,
    RequestPlan,
    SqlPlan,
    access_paths,
)
from crescando.query.execute.query_handle import QueryHandle
from crescando.query.execute.running import StatementHandle, StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import relation_names
from crescando.query.logical.obstacles import obstacle_to_read, obstacle_to_storage
from crescando.query.logical.plan import Query
from crescando.query.rewrite.single_evaluation import evaluate_once
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType
from crescando.sql.constant import INT64_MAX
from crescando.sql.information_schema import is_system_table
from crescando.types import Position

if TYPE_CHECKING:
    from crescando.client.execution import timings
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.query.execute.late_outputs import LateOutputs
    from crescando.query.execute.late_sort_keys import LateSortKeys
else:
    lazy_import(globals(), "crescando.client.execution", "timings")
    lazy_import(globals(), "crescando.query.execute.late_outputs", "LateOutputs")
    lazy_import(globals(), "crescando.query.execute.late_sort_keys", "LateSortKeys")

_LIMIT = Placeholder("\0limit")


def plan_read(context: PlanContext, written: Query, query: Query, *, is_lazy: bool) -> SqlPlan | str:
    """Plan a query as one read, or return why it is none. It may have been `written` with subqueries."""
    if reason := obstacle_to_read(query) or (query is not written and _needs_fallback(written)):
        return reason
    select = Select(query)
    if not select.has_tables:
        return _ConstantQuery(context, select)
    if not is_system_table(select.schema):
        return TableQuery(context, select, is_lazy=is_lazy)
    groups = GroupClauses(select) if select.is_grouped or select.is_distinct else None
    if groups and (groups.keys or any(x.term is not None for x in groups.aggregates.values())):
        return "it aggregates a system table"
    return _SystemQuery(context, select, groups)


def _needs_fallback(written: Query) -> str | None:
    """A read reports row errors and large results, which suits only a table below plain subqueries."""
    for each in walk.queries(written):
        if each.subqueries or isinstance(each.pipeline.source, plan.Join):
            return obstacle_to_read(each)
    return obstacle_to_storage(written)


class AnalyticPlan(SqlPlan):
    """A query that DuckDB executes. A whole statement is bound again after DDL."""

    needs_duckdb = True
    reason: str | None = None
    """Why it cannot be cut, for the warning about a large copy."""

    def __init__(self, context: PlanContext, logical: Query, *, is_statement: bool) -> None:
        from crescando.query.execute.analytic.query import AnalyticQuery

        super().__init__(context)
        functions = self.functions

        def rebind(catalog: Catalog) -> Query:
            if is_statement:
                evaluate_once(query := functions.run(bind, context.parsed, catalog))
                return query
            if any(catalog.get(name) != context.catalog.get(name) for name in relation_names(logical)):
                raise TableChangedError
            return logical

        require_one_state(each.schema for each in walk.scans(logical))
        self.logical = logical
        self._query = AnalyticQuery(logical, context.catalog, self.keys, rebind)

    def run(self, run: StatementRun, params: Params, reason: str | None = None) -> Answer:
        from crescando.query.execute.analytic.cancellation import Cancellation

        cancellation, reason = run.track(Cancellation()), reason or self.reason
        began_s = perf_counter()
        answer = self._query.run(
            run.dispatcher, params, run.left_s, cancellation, run.planned_for, run.duckdb_workers, reason
        )
        timings.DUCKDB.add(1, perf_counter() - began_s)
        return answer

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        return self._query.explain(run.dispatcher, params)


class TableQuery(RequestPlan):
    """A SELECT on one table."""

    def __init__(self, context: PlanContext, select: Select, *, is_lazy: bool) -> None:
        super().__init__(context)
        self.schema, self._bounds = select.schema, select.bounds
        self.may_scan = not _names_keys(select)
        self._groups = groups = GroupClauses(select) if select.is_grouped or select.is_distinct else None
        is_fixed = all(isinstance(term, Literal) for term in select.bounds)
        offset, limit = row_bounds(select.bounds, ParamValues()) if is_fixed else (0, None)
        self._late = late = LateOutputs(select.items) if groups is None and select.has_late_outputs else None
        if groups is None:
            template = self._rows_template(select, late.inputs if late else select.items)
            if select.has_limit:
                wanted = Literal(rows_needed(offset, limit)) if is_fixed else _LIMIT
                template = replace(template, order=self._order, limit=wanted)
            is_fixed = is_fixed and not (late and placeholders(list(late.terms.values())))
        else:
            template = Template(
                Kind.READ,
                select.where,
                aggregates=tuple((f"a{n}", each) for n, each in enumerate(groups.aggregates.values())),
                group_by=tuple((f"k{n}", each) for n, each in enumerate(groups.keys.values())),
                wanted=groups.wanted(Literal(rows_needed(offset, limit)) if is_fixed else _LIMIT),
            )
            is_fixed = is_fixed and not placeholders(groups.terms())
        self._binding = self.bound(template, is_lazy=is_lazy)
        # Usually all parameters belong to the request, and one function builds every result.
        is_fixed = is_fixed and set(self._binding.keys) == set(self.keys)
        self._finish = self._finisher(ParamValues(), offset, limit) if is_fixed else None
        self.has_plain_result = groups.is_plain if groups else not (late or self._late_keys.terms)
        may_need_passes = template.wanted is not None and self._home.home.backend.is_partitioned
        if self.may_scan and (may_need_passes or (groups is None and not select.has_limit)):
            self._needs_all_rows = bool(select.order_by) or select.has_offset or late is not None
            self._capped_shapes: dict[int, tuple[Shape, Shape]] = {}
            self.capped = self._capped_twin()

    def _rows_template(self, select: Select, items: Sequence[tuple[str, Expr]]) -> Template:
        from crescando.expressions.binder.arguments import with_sort_keys

        self._n_outputs = len(items)
        self._order: tuple[tuple[int, bool], ...] = ()
        # Output names are hidden from the sort keys, which are already resolved.
        template = Template(Kind.READ, select.where, tuple(("", term) for _, term in items))
        if select.order_by:
            template, self._order = with_sort_keys(template, select.order_by, select.schema)
        outputs = (*items, *template.outputs[self._n_outputs :])
        self._late_keys = LateSortKeys(outputs, () if select.has_limit else self._order, self._n_outputs)
        return replace(template, outputs=tuple(self._late_keys.outputs))

    def _finisher(self, values: ParamValues, offset: int, limit: int | None) -> Finish[Answer]:
        if self._groups is None:
            finish = rows_answer(self._n_outputs, self._order, offset, limit)
            if self._late_keys.terms:
                finish = partial(self._late_keys.finish, offset)
            if self._late:
                finish = partial(self._late.finish, finish, values)
        elif self._groups.is_count and not offset and limit != 0:
            finish = partial(count_row_answer, self._groups.names)
        else:
            finish = partial(self._groups.finish, values, offset, limit)
        return self.functions.bound_to(finish) if self.functions else finish

    def bind(self, params: Params | ParamValues) -> tuple[Request, Finish[Answer]]:
        """Return the request, and the function that builds its result."""
        if (finish := self._finish) is not None:
            request = self._binding.request(params)
        else:
            values = self.values(params)
            offset, limit = row_bounds(self._bounds, values)
            values[_LIMIT.key] = rows_needed(offset, limit)
            request, finish = self._binding.request(values), self._finisher(values, offset, limit)
        return self._with_cap(request) if self.is_capped else request, finish

    def _with_cap(self, request: Request) -> Request:
        """Shapes are cached by their identity, so each is capped only once."""
        shapes, shape = self._capped_shapes, request.shape
        if (found := shapes.get(id(shape))) is None:
            if len(shapes) >= PLANS_MAX:
                shapes.clear()
            found = shapes[id(shape)] = shape, with_options(shape, is_capped=True)
        return structs.replace(request, shape=found[1])

    def open_stream(self, run: StatementRun, params: Params) -> AnswerStream | None:
        from crescando.query.execute.streaming import finished, open_stream, stream_groups

        request, finish = self.bind(params)
        if self._groups is not None:
            return stream_groups(run, self.schemas, request, finish)
        needs_all = self._needs_all_rows
        stream = open_stream(
            run, self.catalog, self.schemas, lambda _: request, lambda: [request], needs_all=needs_all
        )
        return finished(stream, finish, needs_all=needs_all)

    def direct_reads(self, dispatcher: Dispatcher, params: Params) -> DirectReads:
        request, finish = self.bind(params)
        return DirectReads(((request.shape, request.parameters),), (finish,))

    def answer_now(self, session: Dispatcher, params: tuple[Any, ...]) -> Answer | None:
        if (finish := self._finish) is not None:
            outcome = self._binding.read_now(session, params)
        else:
            try:
                request, finish = self.bind(params)
            except StatementError:
                return None  # The steps report it.
            outcome = session.read_now(request.shape, request.parameters)
        return None if outcome is None else finish(outcome)

    def start(self, dispatcher: Dispatcher, params: Params, needs_handle: bool) -> Answer | QueryHandle:
        request, finish = self.bind(params)
        flight: Any = dispatcher.send_one(request, self, params)
        outcome = flight.peek()
        self.was_direct = outcome is not None and self._finish is not None
        if outcome is None or needs_handle:
            return dispatcher.track(QueryHandle(self._home, finish, flight))
        return finish(outcome)

    def run(self, run: StatementRun, params: Params) -> Answer:
        run.check(is_change=False)
        started = self.start(run.dispatcher, params, needs_handle=False)
        return started if isinstance(started, Answer) else run.track(started).result(run.left_s)

    def explain(self, run: StatementRun, params: Params | ParamValues) -> list[str]:
        what = "Read" if self._groups is None else "Aggregate"
        skips_log = self.may_scan and run.dispatcher.reads_replica
        paths = access_paths(run, self.bind(params)[0], skips_log=skips_log)
        return [f"{what} {self.schema.name} (native, shared scan)", *paths]


def _names_keys(select: Select) -> bool:
    """Return whether a query lists the primary keys of its rows, so that it needs no scan."""
    named: set[str] = set()
    for each in () if select.where is None else conjuncts(select.where):
        if isinstance(each, InList) or (isinstance(each, Call) and each.op == "="):
            columns = [x.name for x in each.children() if isinstance(x, ColumnName)]
            named.update(columns if len(columns) == 1 else ())
    return bool(select.schema.primary_key) and named.issuperset(select.schema.primary_key)


def rows_needed(offset: int, limit: int | None) -> int:
    """Return the limit of a read whose first `offset` rows the client skips."""
    return INT64_MAX if limit is None else min(offset + limit, INT64_MAX)


class _SystemQuery(SqlPlan):
    """A SELECT on one table of ``information_schema``, evaluated in the client on a fresh catalog."""

    def __init__(self, context: PlanContext, select: Select, groups: GroupClauses | None) -> None:
        super().__init__(context)
        self._select, self._groups = select, groups

    def run(self, run: StatementRun, params: Params) -> Answer:
        from crescando.query.execute.analytic.extracts import system_columns

        select, values = self._select, self.values(params)
        offset, limit = row_bounds(select.bounds, values)
        names = select.schema.column_names  # All of them, so that their positions are their ids.
        inputs = system_columns(select.schema, names, run.catalog())
        rows = RowEvaluator(names, inputs, "SELECT", values).where(select.where)
        if self._groups is None:
            order = [key for each in select.order_by for key in each.sort_keys(each.term)]
            keys = [(rows.compute(term), is_descending) for term, is_descending in order]
            columns: Sequence[Column] = sort_and_slice(
                [rows.compute(x) for _, x in select.items], keys, limit, offset
            )
        else:
            count = Column(DataType.INT64, np.array([rows.n_rows], np.int64))
            columns = self._groups.apply(values, offset, limit, [count] * len(self._groups.aggregates))
        return Answer.of(Position(0), tuple(name for name, _ in select.items), columns)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        return [f"Evaluate {self._select.schema.name} in the client"]


class _ConstantQuery(SqlPlan):
    """A SELECT without FROM, evaluated on one row in the client."""

    is_immediate = True

    def __init__(self, context: PlanContext, select: Select) -> None:
        super().__init__(context)
        self._bounds, self._groups = select.bounds, GroupClauses(select)
        where = Literal(True) if select.where is None else select.where
        # An aggregate without GROUP BY returns a row even if WHERE is false.
        self._where = None if select.is_grouped and not select.group_by else select.where
        self._aggregates = [_of_one_row(each, where) for each in self._groups.aggregates.values()]

    def start(self, dispatcher: Dispatcher, params: Params, needs_handle: bool) -> StatementHandle:
        dispatcher.check_usable()
        values, done = self.values(params), Future[Any]()
        row = RowEvaluator([""], ONE_ROW, "SELECT", values).where(self._where)
        columns = self._groups.apply(
            values, *row_bounds(self._bounds, values), [*map(row.compute, self._aggregates)]
        )
        answer = Answer.of(Position(0), self._groups.names, columns)
        flight = dispatcher.begin_query()

        def steps() -> Steps[Answer]:
            yield from flight.outcome_steps() if flight else ()
            return answer

        done.set_result(StepsHandle(dispatcher.home, steps, "the statement") if flight else answer)
        return StatementHandle(StatementRun(dispatcher, 0.0), done)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        return ["Evaluate in the client"]


def _of_one_row(aggregate: AggregateCall, where: Expr) -> Expr:
    value = call("case", where, 1 if aggregate.term is None else aggregate.term, None)
    if aggregate.function.startswith("count"):
        return call("case", value.is_null(), 0, 1)
    if aggregate.function.startswith("wide"):
        value = call("widen", value)
    return (
        value / 1
        if aggregate.function.endswith("avg")
        else value + 0
        if aggregate.function == "sum"
        else value
    )
