"""What the plans of all writes share: their subqueries, RETURNING, and the sending of the request."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Self

import msgspec

from crescando.client.data.answer import Answer
from crescando.client.execution.clauses import RowEvaluator, bind_outputs
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult, summarise
from crescando.client.transactions.atomic.infallible import is_total
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.retry import retrying, statement_mode
from crescando.client.transactions.versions import has_same_definition
from crescando.client.transactions.write_paths import Choice
from crescando.compute.guard import unguarded
from crescando.errors import (
    ConflictError,
    StatementError,
    TableChangedError,
    TransactionTooLargeError,
)
from crescando.expressions.binder.template import Params, ReturnedColumn
from crescando.expressions.expression import (
    ColumnName,
    Expr,
    Placeholder,
)
from crescando.expressions.values.coercion import coerced
from crescando.expressions.values.columns import null_column
from crescando.query.bind.write_statements import bind_write
from crescando.query.execute.plans import (
    ParamValues,
    PlanContext,
    RequestPlan,
)
from crescando.query.execute.running import StatementRun
from crescando.query.logical.writes import Insert, Write
from crescando.query.writes.failures import reporting
from crescando.query.writes.handles import (
    ComputedHandle,
    SkippingFlight,
    undone_on_failure,
    with_computed,
)
from crescando.query.writes.input_order import PROPOSED, InputOrder
from crescando.query.writes.subqueries import Subqueries
from crescando.query.writes.table_lock import locked_for_write
from crescando.query.writes.terms import RequestTerms, ReturnedTerms
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.clock import CLOCK

_Execution = tuple[Any, Request, Callable[[Answer], Answer] | None]
"""The parameters, the request, and what turns its returned rows into the result."""


def follow_versions(run: StatementRun, catalog: Catalog) -> None:
    """Let a run continue with a catalog, or raise `TableChangedError` if a definition has changed."""
    if run.planned_for:
        current = {name: catalog.get(name) for name in run.planned_for}
        for old, new in zip(run.planned_for.values(), current.values(), strict=True):
            if old != new and not (old and new and has_same_definition(old, new)):
                raise TableChangedError
        run.planned_for = current


class WritePlan(RequestPlan):
    """The base of INSERT, UPDATE and DELETE.

    A write with subqueries is usually planned again at each execution, with their `results` as constants.
    """

    is_write = True
    skips_duplicates = False
    checks_skipped_rows = True
    """Whether a row must satisfy the CHECK constraints even if a conflict keeps it from being inserted."""
    subqueries: Subqueries | None = None
    """Those that have yet to run."""
    _unspecialized: tuple[PlanContext, Write] | None = None
    order: InputOrder | None = None
    """What sorts the returned rows. `request` must then add `PROPOSED` to its `ParamValues`."""

    def __init__(self, context: PlanContext, write: Write, results: ParamValues | None = None) -> None:
        super().__init__(context)
        self.schema, self._results = write.target.schema, results
        # Trees are large and rarely needed again, so a cached plan does not keep its own.
        self._statement: Bound = context.parsed.source
        self.returning: tuple[ReturnedColumn, ...] = ()
        self._computed: list[tuple[str, Expr]] = []
        self._stored: dict[str, tuple[int | str, DataType]] = {}
        self.prepare(context, write, terms := RequestTerms(write, results))
        self._failure = terms.failure

    @property
    def follows_locks(self) -> bool:
        """Whether its requests stay valid after a lock of its table, because it has read nothing before."""
        return self.is_immediate and self._results is None

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """Plan the operator."""
        raise NotImplementedError

    def request(self, params: Any) -> Request:
        """Return the write's request."""
        raise NotImplementedError

    def requests(self, params_list: Sequence[Any]) -> list[Request]:
        """Return the requests for several sets of parameters."""
        return list(map(self.request, params_list))

    def batch(self, run: StatementRun, sets: Sequence[Params]) -> Sequence[Any] | None:
        """Return the argument of `requests`, or None if the write takes only one set of parameters."""
        return sets if self.is_immediate and not self.returning else None

    def prepare_request(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """Plan the subqueries and the RETURNING list of a write that is not joined."""
        if self._results is None and (terms.keys or (isinstance(write, Insert) and write.query)):
            self.subqueries, self.is_immediate = Subqueries(context, write), False
            self._unspecialized = (context, write) if terms.keys else None
        if not write.returning.outputs:
            return
        returned = ReturnedTerms(write.returning)
        plain = [
            (name, returned.columns[x.name]) for name, x in returned.outputs if isinstance(x, ColumnName)
        ]
        if len(plain) == len(returned.outputs):
            self.returning = tuple(ReturnedColumn(name, each.column, each.is_before) for name, each in plain)
        else:
            returned.column(write.target.fields[0])  # Constants need a column for their row count.
            self.returning, self._computed = tuple(returned.columns.values()), returned.outputs
            # The list may be computed for any number of rows, which needs a worker and its guard.
            self.is_immediate &= isinstance(write, Insert)

    def coercing(self, assignments: dict[str, Expr]) -> tuple[tuple[str, Expr], ...]:
        """Return a SET list in which assigned parameters are replaced by those that `with_coerced` adds."""
        for name, term in assignments.items():
            if isinstance(term, Placeholder):
                self._stored[f"\0set {name}"] = term.key, self.schema.column(name).type
        return tuple(
            (name, Placeholder(f"\0set {name}") if isinstance(term, Placeholder) else term)
            for name, term in assignments.items()
        )

    def with_coerced(self, params: Params | ParamValues) -> ParamValues:
        """Return the values for a SET list from `coercing`."""
        values = self.values(params)
        values.update({key: coerced(values[given], kind) for key, (given, kind) in self._stored.items()})
        return values

    def rebound_write(self, run: StatementRun, catalog: Catalog) -> tuple[PlanContext, Write]:
        """Bind the statement again, for versions of its tables that differ only in their locks."""
        follow_versions(run, catalog)
        context = PlanContext(self._home, parsed_from(self._statement), catalog)
        return context, bind_write(context.parsed, catalog)

    def rebound(self, run: StatementRun, catalog: Catalog) -> Self:
        """Return the plan for the result of `rebound_write`, with the same results of its subqueries."""
        return type(self)(*self.rebound_write(run, catalog), self._results)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Lock the table, run the subqueries and then the write."""
        if self.subqueries is None:
            return self.send(run, params)
        with locked_for_write(run, self.schema):
            return self._run_after(self.subqueries, run, params)

    def _run_after(self, subqueries: Subqueries, run: StatementRun, params: Any) -> Any:
        values = self.values(params)
        values.update(subqueries.results(run, params))
        return self.run_with_results(run, params, values)

    def specialized(self, values: ParamValues) -> tuple[Self, ParamValues]:
        """Return the plan for the results of the subqueries in `values`, and its parameters."""
        return type(self)(*self._unspecialized, values) if self._unspecialized else self, values

    def run_with_results(self, run: StatementRun, params: Any, values: ParamValues) -> Any:
        """Write, given the parameters and, in `values`, also the results of the subqueries."""
        plan, values = self.specialized(values)
        if plan._failure is None:
            return plan.send(run, values)
        was_atomic = run.is_atomic
        run.is_atomic = was_atomic or run.dispatcher.home is run.dispatcher
        try:
            with reporting(plan._failure):
                return plan.send(run, values)
        finally:
            run.is_atomic = was_atomic

    def send(self, run: StatementRun, params: Any) -> Any:
        """Write, and wait for the result. `params` includes the results of any subqueries."""
        is_alone = run.dispatcher.home is run.dispatcher
        if run.is_atomic or (is_alone and self.schema.is_constrained):
            return self._send_atomic(run, params)
        if is_alone:  # Once it is sent, only the store can report a failure.
            return unguarded(self._send_plain, run, params)
        if not self._computed:
            return self._send_plain(run, params)
        with undone_on_failure(run.dispatcher):
            return self._attempt(run, self._execution(params), run.dispatcher)

    def _send_plain(self, run: StatementRun, params: Any) -> Any:
        run.check()
        return run.track(self._submit(run.dispatcher, params, is_atomic=False)).result(run.left_s)

    def _send_atomic(self, run: StatementRun, params: Any) -> Any:
        run.check()
        if (handle := self._submit(run.dispatcher, params, is_atomic=True)) is None:
            return self.run_in_transaction(run, params)
        return unguarded(run.track(handle).result, run.left_s)

    def start(self, dispatcher: Dispatcher, params: Any, needs_handle: bool) -> Any:
        """See `SqlPlan.start`. A write in a transaction usually completes at once."""
        if not self.is_immediate:
            return None
        return self._submit(dispatcher, params, dispatcher.atomic_statements, needs_handle)

    def _submit(
        self, dispatcher: Dispatcher, params: Any, is_atomic: bool, needs_handle: bool = True
    ) -> WriteHandle | WriteResult | None:
        """Send the request, or return None if only a transaction can make the write atomic."""
        if is_atomic and self._computed and self._has_fallible_outputs(params):
            return None
        params, request, compute = self._execution(params)
        if is_atomic:
            request = msgspec.structs.replace(request, is_atomic=True)
        flight, returning = dispatcher.send_one(request, self, params), request.shape.returning
        if not (needs_handle or is_atomic or compute) and (outcome := flight.peek()) is not None:
            result = summarise(self.schema, (outcome,), returning)
            if not result.rejected:
                return result
        if compute is None and not self.skips_duplicates:
            handle = WriteHandle(self._home, self.schema, returning, (flight,))
        else:
            flights = (SkippingFlight(flight, self.skips_duplicates),)
            handle = ComputedHandle(self._home, self.schema, returning, flights, compute)
        return handle if is_atomic else dispatcher.track(handle)

    def run_in_transaction(self, run: StatementRun, params: Any) -> WriteResult:
        """Write in a transaction of its own, which a failure of the RETURNING list rolls back."""
        attempt = partial(self._attempt, run, self._execution(params))
        return retrying(run.dispatcher, attempt, run.left_s, statement_mode(run.dispatcher))

    def run_buffered(
        self, run: StatementRun, execute: Callable[[Self, int], WriteResult], choice: Choice
    ) -> WriteResult:
        """Call `execute` with the current plan and a limit, in the caller's transaction or in its own."""

        def limited(plan: Self) -> WriteResult:
            try:
                return execute(plan, choice.rows_max)
            except StatementError as error:
                # Few rows can still exceed a request, and a staged change may yet take them.
                if error.sqlstate == TransactionTooLargeError.sqlstate and not choice.is_last:
                    raise TransactionTooLargeError(str(error)) from None
                raise

        if run.dispatcher.home is run.dispatcher:
            return self._in_own_transaction(run, limited)
        return limited(self.current(run))

    def current(self, run: StatementRun) -> Self:
        """Return the plan for the table's current version, which an attempt to stage can have changed."""
        catalog = run.dispatcher.catalog()
        return self if catalog.get(self.schema.name) == self.schema else self.rebound(run, catalog)

    def _in_own_transaction(self, run: StatementRun, execute: Callable[[Self], WriteResult]) -> WriteResult:
        """Call `execute` with the current plan, while `run` is in a transaction. Retry after a conflict."""
        home, is_outdated = run.dispatcher, False

        def attempt(dispatcher: TransactionDispatcher) -> WriteResult:
            nonlocal is_outdated
            run.dispatcher, before = dispatcher, home.catalog()
            try:
                with dispatcher.writing():
                    result = execute(
                        self.rebound(run, dispatcher.catalog()) if is_outdated else self.current(run)
                    )
            except TableChangedError as error:
                # After mere locks, it is repeated here, where it keeps its turn.
                if is_outdated := bool(run.planned_for) and home.catalog() != before:
                    follow_versions(run, home.catalog())
                    dispatcher.turn.take(run.planned_for or ())  # It may not have reached all of them.
                    dispatcher.abort(ConflictError(str(error)))
                raise
            finally:
                run.dispatcher = home
            run.check()
            run.track(dispatcher)
            return result

        return retrying(home, attempt, run.left_s, statement_mode(home))

    def _attempt(self, run: StatementRun, execution: _Execution, dispatcher: Dispatcher) -> WriteResult:
        """Write in a transaction, and compute the RETURNING list."""
        params, request, compute = execution
        run.check()
        flight = dispatcher.send_one(request, self, params)
        sent = dispatcher.track(WriteHandle(self._home, self.schema, request.shape.returning, (flight,)))
        result = with_computed(run.track(sent).result(run.left_s), compute)
        if dispatcher is not run.dispatcher:  # Its commit follows.
            run.track(dispatcher)
        return result

    def _has_fallible_outputs(self, params: Any) -> bool:
        """Return whether a RETURNING expression can fail, which only a transaction can undo."""
        inputs = [(each.name, self.schema.column(each.column).type) for each in self.returning]
        terms, _ = bind_outputs(inputs, [term for _, term in self._computed], self.values(params))
        return not all(map(is_total, terms))

    def _execution(self, params: Any) -> _Execution:
        if (order := self.order) is None:
            return params, self.request(params), self._computation(params) if self._computed else None
        values = ParamValues(self.values(params))
        request, compute = self.request(values), self._computation(values) if self._computed else None

        def finish(returned: Answer) -> Answer:
            ordered = order.restored(returned, values[PROPOSED])
            return compute(ordered) if compute else ordered

        return values, request, finish

    def _computation(self, params: Params | ParamValues) -> Callable[[Answer], Answer]:
        values, names = self.values(params), [each.name for each in self.returning]
        labels, terms = zip(*self._computed, strict=True)

        def compute(returned: Answer) -> Answer:
            rows = RowEvaluator(names, returned._columns, "RETURNING", values)
            return Answer.of(returned.position, labels, list(map(rows.compute, terms)))

        # Type errors must be reported before the write is sent.
        empty = [null_column(self.schema.column(each.column), 0) for each in self.returning]
        for term in terms:
            RowEvaluator(names, empty, "RETURNING", values).compute(term)
        clocked = partial(CLOCK.get().run, compute)  # The handle may compute it in another thread.
        return self.functions.bound_to(clocked) if self.functions else clocked

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the subqueries."""
        return self.subqueries.explain(run, params) if self.subqueries else []
