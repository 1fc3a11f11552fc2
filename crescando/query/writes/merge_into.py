"""Plans MERGE.

One query selects the changes (`merge_input`). They become one statement of a transaction
(`merge_requests`) or, if they are many, a merge (`staged_merge`).
"""

from functools import partial
from typing import Any

from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.outcome import WriteResult
from crescando.client.transactions import write_paths
from crescando.client.transactions.write_paths import Choice, Route
from crescando.compute.statement.shape import Kind
from crescando.expressions.binder.template import Params
from crescando.query.execute.plans import PlanContext, indented
from crescando.query.execute.running import StatementRun
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.writes import Write
from crescando.query.writes.base import WritePlan
from crescando.query.writes.merge_parts import MergeParts
from crescando.query.writes.merge_requests import MergeRequests
from crescando.query.writes.staged import facts_of
from crescando.query.writes.staged_merge import has_many_changes, run_staged_merge
from crescando.query.writes.terms import RequestTerms


class MergePlan(WritePlan):
    """A MERGE. It changes all its rows or none."""

    is_immediate = False

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, MergeInto)
        self._parts = MergeParts(context, write)
        self._requests = MergeRequests(self._parts)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Run the statement in a transaction, or else as a merge."""

        def execute(plan: MergePlan, n_rows_max: int) -> WriteResult:
            return plan._requests.execute(plan, run, params, n_rows_max)

        def current(catalog: Catalog) -> MergeParts:
            context, write = self.rebound_write(run, catalog)
            assert isinstance(write, MergeInto)
            return MergeParts(context, write)

        def attempt(choice: Choice) -> WriteResult:
            if choice.route is not Route.STAGED:
                return self.run_buffered(run, execute, choice)
            return run_staged_merge(self._parts, current, run, self.values(params), takes_turn=choice.is_last)

        is_large = partial(has_many_changes, self._parts, run, self.values(params))
        return write_paths.run_routes(facts_of(run, self.schema, is_large=is_large), attempt)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write and its query."""
        kinds = filter(self._parts.merge.has, (Kind.DELETE, Kind.UPDATE, Kind.INSERT))
        actions = ", ".join(each.value for each in kinds) or "do nothing"
        facts = facts_of(run, self.schema, is_large=lambda: False)
        return [
            f"Merge into {self.schema.name} ({actions}), in one transaction with its query",
            *indented(self._requests.query.whole.explain(run, params)),
            write_paths.describe(facts, is_transaction=run.dispatcher.is_transaction, may_grow=True),
        ]
