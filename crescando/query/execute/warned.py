"""A query whose every result has warnings, because its followed tables are behind their source.

A *followed table* is a copy of a table in PostgreSQL, the *source*. If ``orders`` is left behind, for
example, ``SELECT count(*) FROM orders`` succeeds, but its result must report that it is old.
"""

from typing import Any

from crescando.client.data.answer import with_warnings
from crescando.client.execution.answer_stream import AnswerStream
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun


class WarnedQuery(SqlPlan):
    """Wraps the plan of a query. It hides the faster paths, so that none has to look for warnings."""

    def __init__(self, context: PlanContext, query: SqlPlan, warnings: tuple[str, ...]) -> None:
        super().__init__(context)
        self._query, self._warnings, self.is_write = query, warnings, query.is_write
        if query.capped is not None:
            self.capped = WarnedQuery(context, query.capped, warnings)

    def run(self, run: StatementRun, params: Any) -> Any:
        """Execute the query and add the warnings."""
        return with_warnings(self._query.run(run, params), self._warnings)

    def open_stream(self, run: StatementRun, params: Any) -> AnswerStream | None:
        """See `SqlPlan.open_stream`."""
        stream = self._query.open_stream(run, params)
        return stream and stream.mapped(lambda page: with_warnings(page, self._warnings))
