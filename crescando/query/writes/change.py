"""An UPDATE or DELETE that storage evaluates on each row, as one request."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any

from crescando.client.data.answer import Answer
from crescando.client.execution.outcome import WriteResult
from crescando.client.futures.waiting import wait
from crescando.engine import preparing
from crescando.errors import (
    MemoryFullError,
    NotSupportedError,
    PredicateError,
    ReadFailedError,
    RowsRejectedError,
    TypeMismatchError,
)
from crescando.expressions.binder.template import Params, Template
from crescando.protocol.requests import Request
from crescando.query.execute.plans import (
    ParamValues,
    PlanContext,
    access_paths,
)
from crescando.query.execute.running import StatementRun
from crescando.query.logical.writes import Change, Write
from crescando.query.writes.base import WritePlan
from crescando.query.writes.joined import JoinedWrite
from crescando.query.writes.staged import needs_own_snapshot, run_staged
from crescando.query.writes.subqueries import Subqueries
from crescando.query.writes.terms import RequestTerms
from crescando.transactions import write_paths
from crescando.transactions.buffer.layout import layout_of
from crescando.transactions.merging.errors import UnmergeableError, confirmed_errors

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
        is_large = any(isinstance(x, Answer) and len(x) >= preparing.LARGE_ROWS for x in values.values())
        if not is_large or needs_own_snapshot(run, self.schema):
            try:
                return super().run_with_results(run, params, values)
            except PredicateError as error:
                if error.sqlstate != _TOO_COMPLEX:
                    raise
                # The rows of a subquery may have become too large a predicate, which a merge does not need.
                with confirmed_errors(), suppress(UnmergeableError):
                    return self._merge(run, params, has_alternative=False)
                raise
        with confirmed_errors():
            if (result := self.merged(run, params, has_alternative=True)) is not None:
                return result
            current = self.rebound(run, run.dispatcher.catalog())
            return WritePlan.run_with_results(current, run, params, values)

    def merged(self, run: StatementRun, params: Any, *, has_alternative: bool) -> WriteResult | None:
        """Run the write as a merge, or return None if it needs a request, which must then be `rebound`."""
        # A request needs no room for staged rows, evaluates subqueries lazily, and can reject single rows.
        with suppress(
            UnmergeableError,
            MemoryFullError,
            NotSupportedError,
            ReadFailedError,
            RowsRejectedError,
            TypeMismatchError,
        ):
            return self._merge(run, params, has_alternative=has_alternative)
        return None

    def _merge(self, run: StatementRun, params: Any, *, has_alternative: bool) -> WriteResult:
        context, write = self.rebound_write(run, run.dispatcher.catalog())
        if not Subqueries(context, write).only_read:  # They would run a second time.
            raise UnmergeableError
        return run_staged(JoinedWrite(context, write), run, params, has_alternative, is_joined=False)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write."""
        below = super().explain(run, params) or access_paths(run, self.request(params))
        is_large = None if self.subqueries else self._is_large(run, self.request(params))
        heading = f"{self._kind.value.capitalize()} {self.schema.name} (native, shared scan)"
        return [heading, *below, write_paths.describe(run.dispatcher, is_large)]

    def _is_large(self, run: StatementRun, write: Request) -> bool | None:
        if wait(write_paths.is_estimated_large(run.dispatcher, write), run.left_s, what="the statement"):
            return True
        is_keyed = layout_of(self._home, self.schema).named_keys(write)[0] is not None
        return None if run.dispatcher.is_transaction and not is_keyed else False
