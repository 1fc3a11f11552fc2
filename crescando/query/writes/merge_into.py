"""Plans MERGE.

One query selects the changes (`merge_input`). They become one statement of a transaction
(`merge_requests`) or, if they are many and there is no transaction, a merge (`merge_staging`).
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any, NoReturn

from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.outcome import WriteResult
from crescando.engine.statement.shape import Kind
from crescando.errors import TableChangedError, TransactionTooLargeError
from crescando.expressions.binder.template import Params
from crescando.query.execute.plans import PlanContext, indented
from crescando.query.execute.running import StatementRun
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.writes import Write
from crescando.query.writes.base import WritePlan
from crescando.query.writes.merge_parts import MergeParts
from crescando.query.writes.merge_requests import MergeRequests
from crescando.query.writes.merge_staging import has_many_changes, run_staged
from crescando.query.writes.merged import merged_or
from crescando.query.writes.terms import RequestTerms
from crescando.transactions.merging import merge as merging
from crescando.transactions.merging.errors import confirmed_errors
from crescando.transactions.overlay import CHANGED_MAX


class MergePlan(WritePlan):
    """A MERGE. It changes all its rows or none."""

    is_immediate = False

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, MergeInto)
        self._parts = MergeParts(context, write)
        self._requests = MergeRequests(self._parts)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run the statement in the caller's transaction, or else in its own or as a merge."""
        if run.dispatcher.home is not run.dispatcher:
            return self._requests.execute(self, run, params, CHANGED_MAX)
        small = partial(self._run_in_transaction, run, params)
        if not has_many_changes(self._parts, run, self.values(params)):
            with suppress(TransactionTooLargeError):
                return small(merging.LARGE_ROWS)

        def current(catalog: Catalog) -> MergeParts:
            context, write = self.rebound_write(run, catalog)
            assert isinstance(write, MergeInto)
            return MergeParts(context, write)

        staged = partial(run_staged, self._parts, current, run, self.values(params))
        with confirmed_errors():
            return merged_or(staged, partial(small, CHANGED_MAX))

    def _run_in_transaction(self, run: StatementRun, params: Any, n_rows_max: int) -> WriteResult:
        def execute(plan: MergePlan) -> WriteResult:
            return plan._requests.execute(plan, run, params, n_rows_max)

        return self.in_own_transaction(run, execute, may_give_up=n_rows_max < CHANGED_MAX)

    def rebind(self, inputs: Any, catalog: Catalog, /) -> NoReturn:
        """Refuse, since the query must run again too; the executor then plans the statement anew."""
        raise TableChangedError

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write and its query."""
        kinds = filter(self._parts.merge.has, (Kind.DELETE, Kind.UPDATE, Kind.INSERT))
        actions = ", ".join(each.value for each in kinds) or "do nothing"
        return [
            f"Merge into {self.schema.name} ({actions}), in one transaction with its query",
            *indented(self._requests.query.explain(run, params)),
        ]
