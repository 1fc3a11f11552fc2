"""Base classes of SQL plans. A plan is a statement resolved for one catalog; `steps` describes its use."""

import copy
from collections.abc import Sequence, Sized
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, ClassVar, NoReturn, Self

import msgspec
import numpy as np
from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import BoundTerms, RowEvaluator
from crescando.client.execution.direct import Reads
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.merge import Finish
from crescando.client.prepared import shared_plan
from crescando.compute.functions import plugins
from crescando.compute.statement.shape import Column
from crescando.errors import StatementError, TableChangedError, counted
from crescando.expressions.binder.normalize import Uncacheable
from crescando.expressions.binder.template import Params, Prepared, Template
from crescando.expressions.expression import Expr, Literal, Placeholder
from crescando.expressions.parameters import NOW, bindings
from crescando.query.execute.query_handle import is_large
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import Explanations, ReadOutcome, Request
from crescando.schema import DataType, TableSchema
from crescando.sql.clock import current_time
from crescando.sql.tree import Parsed

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream

ONE_ROW = (Column(DataType.BOOL, np.ones(1, np.bool_)),)
"""The input of expressions that have no table."""

EXPLAINING: ContextVar[Parsed] = ContextVar("explaining")
"""The EXPLAIN in progress, whose options apply at any depth of its plan."""


class PlanContext(Struct, frozen=True):
    """What a statement is planned with. The plan runs only on these versions of its tables."""

    dispatcher: Dispatcher
    parsed: Parsed
    catalog: Catalog


class ParamValues(dict[int | str, Any]):
    """Checked parameter values by key, and the results of a statement's earlier steps."""


class DirectReads(msgspec.Struct):
    """The reads of one execution that may skip the log (see `direct`), and what builds the result of each."""

    reads: Reads
    finishers: Sequence[Finish[Answer]]
    may_be_lookups: ClassVar[bool] = False
    """Whether the next execution should try `SqlPlan.answer_now`, even if this one runs a program."""

    def answer(self, outcomes: Sequence[ReadOutcome], run: StatementRun | None) -> Answer | None:
        """Return the query's result. Without a `run`, return None instead of taking long."""
        return None if run is None and is_large(outcomes[0]) else self.finishers[0](outcomes[0])


class SqlPlan:
    """A planned statement.

    Attributes
    ----------
    is_immediate : bool
        Whether the statement needs no result before it can be sent, so that `start` usually succeeds.
    is_write : bool
        Whether it changes rows or tables.
    needs_duckdb : bool
        Whether it is a query that only DuckDB can run.
    may_scan : bool
        Whether it is a query that `direct_reads` may accept.
    has_only_fragments : bool
        Whether it is a cut, and an execution has shown that it copies no tables.
    has_run : bool
        Whether it is known to recur. Preparing a shape in the engine does not pay for one execution.
    was_direct : bool
        Whether the latest execution completed at once, so that `answer_now` will probably succeed.
    has_plain_result : bool
        Whether the client only sorts, limits and aggregates the rows, so that a few of them never take long.
    reads_clock : bool
        Whether an execution may depend on the statement's `Clock`, which takes time to set.
    capped : SqlPlan or None
        If its result can be streamed, a twin that raises `LargeResultError` instead of returning more than
        a page; see `streaming`.
    declined : tuple of str
        For EXPLAIN, why the planner has taken none of the paths that precede this one.
    functions : Definitions
        The function plug-ins that the statement calls, shared by all parts of its plan.
    """

    is_cut = is_shared_join = False
    """Whether it is a `CutPlan` or a `SharedJoin`, whose modules a simple query does not import."""

    is_immediate = False
    is_write = False
    needs_duckdb = False
    may_scan = False
    has_only_fragments = False
    has_run = False
    was_direct = False
    has_plain_result = False
    reads_clock = True
    capped: SqlPlan | None = None
    is_capped = False
    declined: tuple[str, ...] = ()

    def __init__(self, context: PlanContext) -> None:
        self.catalog = context.catalog
        self.keys, self.functions = context.parsed.keys, plugins.definitions()

    def start(self, dispatcher: Dispatcher, params: Any, needs_handle: bool) -> Any:
        """Send the statement without blocking and return its handle, or return None if it needs `run`.

        Unless the caller `needs_handle`, a statement that completes at once may return its result.
        """
        return None

    def run(self, run: StatementRun, params: Any) -> Any:
        """Execute the statement and return its result. A plan that is not immediate must override this."""
        run.check(is_change=self.is_write)
        return run.track(self.start(run.dispatcher, params, True)).result(run.left_s)

    def open_stream(self, run: StatementRun, params: Any) -> AnswerStream | None:
        """Read the result from a snapshot in pages, or return None if this execution needs `run`."""
        return None

    def direct_reads(self, dispatcher: Dispatcher, params: Any) -> DirectReads | None:
        """Bind a query without blocking; return None or raise `StatementError` if it needs the log."""
        return None

    def join_statement(self, params: Any) -> Any:
        """Return a `JoinStatement` for the `JoinScheduler` if it is a shared join with valid parameters."""
        return None

    def answer_now(self, session: Dispatcher, params: tuple[Any, ...]) -> Answer | None:
        """Return the result of a query if `Dispatcher.read_now` finds it. This never sends anything."""
        return None

    def _capped_twin(self) -> Self:
        twin = copy.copy(self)
        twin.is_capped = True
        return twin

    @property
    def uncut(self) -> SqlPlan:
        """A plan that sends all its reads at once through its dispatcher, instead of choosing a state."""
        return self

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the execution without starting it."""
        raise NotImplementedError

    def declined_paths(self, run: StatementRun, params: Params) -> list[str]:
        """Return `declined`, with the reasons that depend on an execution."""
        return list(self.declined)

    def values(self, params: Params | ParamValues) -> ParamValues:
        """Check the caller's parameters against the statement's."""
        return params if isinstance(params, ParamValues) else ParamValues(bindings(self.keys, params))

    def timed_values(self, params: Params) -> ParamValues:
        """Like `values`, with the time, since storage and the client must read the same."""
        return ParamValues({NOW.key: current_time(), **self.values(params)})


class RequestPlan(SqlPlan):
    """A plan that ends in one request. It is also the `Rebindable` of that."""

    is_immediate = True
    schema: TableSchema
    _binding: RequestBuilder

    def __init__(self, context: PlanContext) -> None:
        super().__init__(context)
        self._home = context.dispatcher

    @property
    def schemas(self) -> Sequence[TableSchema]:
        """The schema that the plan was made for."""
        return (self.schema,)

    def bound(self, template: Template, *, is_lazy: bool = False) -> RequestBuilder:
        """Return the binding of a template on the plan's table."""
        binding = RequestBuilder(self._home, template, self.schema, is_lazy=is_lazy)
        binding.is_for_one_version = True
        return binding

    def rebind(self, inputs: Any, catalog: Catalog, /) -> NoReturn:
        """Refuse a table that has changed in flight. The executor then translates and plans anew."""
        raise TableChangedError


class RequestBuilder:
    """Makes the requests of a template. Templates that differ only in constants share their plans.

    If it `is_lazy`, the first request reports the template's errors, which saves binding it twice.
    """

    is_for_one_version = False
    """Whether every schema change makes the requests stale, even one that leaves their columns alone."""

    def __init__(
        self, dispatcher: Dispatcher, template: Template, schema: TableSchema, *, is_lazy: bool = False
    ) -> None:
        self.keys = template.keys()
        self._written = template, schema, dispatcher.backend.request_bytes_max
        try:
            self._prepared, self._constants = shared_plan(dispatcher, template, schema)
            if not is_lazy:
                self._prepared.check()
        except StatementError, Uncacheable:
            self._prepared, self._constants = Prepared(*self._written), ()

    def read_now(self, session: Dispatcher, params: Params) -> ReadOutcome | None:
        """Like `Dispatcher.read_now`. A read that is not sent needs no request and no key ranges."""
        found = self._prepared.unrouted(params, self._constants, self.is_for_one_version)
        return None if found is None else session.read_now(*found)

    def request(self, params: Any) -> Request:
        """Return the request for exactly the template's parameters, or `ParamValues` that include them."""
        if type(params) is ParamValues:
            params = {key: params[key] for key in self.keys}
        try:
            request = self._prepared.request(params, self._constants, self.is_for_one_version)
        except StatementError:
            if not self._constants:
                raise
            request = None
        if request is None:
            # Bound as written, the error quotes the user's constants instead of placeholders.
            return Prepared(*self._written).request(params, (), self.is_for_one_version)
        return request


def constant(expression: Expr, values: ParamValues, clause: str, bound: BoundTerms | None = None) -> Any:
    """Evaluate an expression that has no columns."""
    if isinstance(expression, Literal):
        return expression.value
    if isinstance(expression, Placeholder):
        return values[expression.key]
    return RowEvaluator([""], ONE_ROW, clause, values, bound).scalar(expression)


def access_paths(run: StatementRun, request: Request, *, skips_log: bool = False) -> list[str]:
    """Return each storage process's plan for a request, as indented lines."""
    lines: list[str] = []
    for each in run.wait(run.dispatcher.backend.out_of_band.explain(request)):
        plan = each.explained
        if skips_log and plan.program and not plan.is_program:
            executor = "a prepared program; a cycle if it takes the log, as its first execution does"
            plan = msgspec.structs.replace(plan, executor=executor, is_program=True)
        lines += str(msgspec.structs.replace(each, explained=plan)).splitlines()
        if plan.is_program and EXPLAINING.get().is_verbose:
            lines += indented(plan.listing)
    return indented(lines or [str(Explanations())])


def reason_of(error: Exception) -> str:
    """Return the line of EXPLAIN for an error that declines a path."""
    return str(error).partition("\n")[0] or "storage cannot run it"


def measured(result: Sized, seconds: float) -> str:
    """Return the figures of one part in EXPLAIN ANALYZE."""
    return f"{counted(len(result), 'row')} in {seconds * 1e3:,.1f} ms"


def indented(lines: Sequence[str]) -> list[str]:
    """Nest lines of EXPLAIN one level deeper."""
    return [f"  {line}" for line in lines]
