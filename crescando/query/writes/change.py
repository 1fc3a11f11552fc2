"""An UPDATE or DELETE that storage evaluates on each row, as one request."""

from contextlib import nullcontext
from functools import partial
from typing import Any, Self

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.outcome import WriteResult
from crescando.client.futures.waiting import wait
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.layout import layout_of
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.errors import UnmergeableError, declining
from crescando.client.transactions.write_paths import Choice, Form, Route, WriteFacts
from crescando.errors import (
    PredicateError,
    TransactionTooLargeError,
    TypeMismatchError,
)
from crescando.expressions.binder.template import Params, Template
from crescando.query.execute.plans import (
    ParamValues,
    PlanContext,
    access_paths,
)
from crescando.query.execute.running import StatementRun
from crescando.query.logical.writes import Change, Write
from crescando.query.writes.base import WritePlan
from crescando.query.writes.joined import JoinedWrite
from crescando.query.writes.staged import AVOIDED_BY_REQUESTS, needs_own_snapshot, run_staged
from crescando.query.writes.subqueries import Subqueries, compared_types
from crescando.query.writes.terms import RequestTerms
from crescando.roles.protocol.requests import Request

_TOO_COMPLEX = "54001"


class UpdateOrDelete(WritePlan):
    """An UPDATE or DELETE."""

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, Change)
        self.prepare_request(context, write, terms)
        self._kind, assignments = write.kind, terms.assignments(write.assignments)
        template = partial(Template, self._kind, terms.condition(write.condition), returning=self.returning)
        self._binding = self.bound(template(assignments=tuple(assignments.items())))
        self._is_direct = set(self._binding.keys) == set(self.keys)
        self._coercing = template(assignments=self.coercing(assignments))
        self._compared = (
            compared_types(write, terms.keys) if self.subqueries and self.schema.declared_key else {}
        )

    def specialized(self, values: ParamValues) -> tuple[Self, ParamValues]:
        """See `WritePlan.specialized`. A value of its column's type is a parameter of the same plan."""
        bound = ParamValues(values)
        for key, kind in self._compared.items():
            if not isinstance(answer := values[key], Answer) or answer.types[0] is not kind:
                return super().specialized(values)
            bound[key] = answer.rows()[0][0] if len(answer) else None
        return (self, bound) if self._compared else super().specialized(values)

    def start(self, dispatcher: Dispatcher, params: Any, needs_handle: bool) -> Any:
        """See `SqlPlan.start`. A write that claims a few rows with a locking subquery may need no worker."""
        if self.subqueries is None:
            return super().start(dispatcher, params, needs_handle)
        is_simple = self.schema.declared_key and not (self._computed or self.functions)
        if not (is_simple and isinstance(dispatcher, TransactionDispatcher)):
            return None
        if (results := self.subqueries.results_now(dispatcher, params, self.schema)) is None:
            return None
        plan, values = self.specialized(ParamValues({**self.values(params), **results}))
        return plan._submit(dispatcher, values, dispatcher.atomic_statements, needs_handle)

    def request(self, params: Any) -> Request:
        """Return the write's request."""
        try:
            return self._binding.request(params if self._is_direct else self.values(params))
        except TypeMismatchError:
            if not self._stored:
                raise
        return self.bound(self._coercing).request(self.with_coerced(params))

    def run_with_results(self, run: StatementRun, params: Any, values: ParamValues) -> Any:
        """See `WritePlan.run_with_results`. A list of very many constants is slower than a merge."""
        lengths = [len(each) for each in values.values() if isinstance(each, Answer)]
        facts = WriteFacts(
            Form.LISTED,
            run.dispatcher.is_transaction,
            max(lengths, default=None),
            can_stage=not needs_own_snapshot(run, self.schema),
            is_table_busy=write_paths.is_busy(run.dispatcher.catalog(), self.schema),
        )
        has_staged = is_too_complex = False

        def attempt(choice: Choice) -> Any:
            nonlocal has_staged, is_too_complex
            if choice.route is Route.STAGED:
                has_staged = True
                with nullcontext() if is_too_complex else declining(*AVOIDED_BY_REQUESTS):
                    return self.stage(run, params, takes_turn=choice.is_last)
            try:
                return WritePlan.run_with_results(
                    self.current(run) if has_staged else self, run, params, values
                )
            except PredicateError as error:
                if error.sqlstate != _TOO_COMPLEX or choice.is_last:
                    raise
                # The rows of a subquery have become too large a predicate, which a merge does not need.
                is_too_complex = True
                raise TransactionTooLargeError(str(error)) from None

        return write_paths.run_routes(facts, attempt)

    def stage(self, run: StatementRun, params: Any, *, takes_turn: bool) -> WriteResult:
        """Run the write as a merge, or raise `UnmergeableError` if it needs a request."""
        context, write = self.rebound_write(run, run.dispatcher.catalog())
        if not Subqueries(context, write).only_read:  # They would run a second time.
            raise UnmergeableError
        return run_staged(JoinedWrite(context, write), run, params, takes_turn=takes_turn, is_joined=False)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write."""
        below = super().explain(run, params) or access_paths(run, self.request(params))
        heading = f"{self._kind.value.capitalize()} {self.schema.name} (native, shared scan)"
        return [heading, *below, self._describe_route(run, params)]

    def _describe_route(self, run: StatementRun, params: Params) -> str:
        is_transaction, n_rows, may_grow = run.dispatcher.is_transaction, None, True
        if not self.subqueries:
            write = self.request(params)
            n_rows = wait(write_paths.estimated_rows(run.dispatcher, write), run.left_s, what="the statement")
            may_grow = is_transaction and layout_of(self._home, self.schema).named_keys(write)[0] is None
        is_busy = is_transaction and write_paths.is_busy(run.dispatcher.catalog(), self.schema)
        facts = WriteFacts(Form.MATCHED, is_transaction, n_rows, is_table_busy=is_busy)
        return write_paths.describe(facts, is_transaction=is_transaction, may_grow=may_grow)
