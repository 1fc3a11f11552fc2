"""A query whose every result has warnings, because its followed tables differ from their source.

A *followed table* is a copy of a table in PostgreSQL, the *source*. If the copy of ``orders`` is incomplete,
for example, ``SELECT count(*) FROM orders`` succeeds, but its result must report that rows are missing.
"""

from __future__ import annotations

from typing import Any, Self

from crescando.client.data.answer import with_warnings
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun


class WarnedQuery(SqlPlan):
    """Wraps the plan of a query. It offers only `run`, so that no faster path has to look for warnings."""

    def __init__(self, context: PlanContext, query: SqlPlan, warnings: tuple[str, ...]) -> None:
        super().__init__(context)
        self._query, self._warnings, self.is_write = query, warnings, query.is_write

    def run(self, run: StatementRun, params: Any) -> Any:
        """Execute the query and add the warnings."""
        return with_warnings(self._query.run(run, params), self._warnings)

    def guard_names(self) -> Self:
        """See `SqlPlan.guard_names`."""
        self._query = self._query.guard_names()
        return self
