"""The handle of a query that is one read. It keeps the work on a large result off an event loop."""

from asyncio import _get_running_loop
from functools import partial
from typing import Any

from crescando.client.data.answer import Answer
from crescando.client.execution.handles import PENDING, ReadHandle
from crescando.client.execution.local_rows import LocalGroups
from crescando.client.futures.waiting import Steps
from crescando.client.futures.workers import WorkerPool
from crescando.client.memory.guard import ClientGuard
from crescando.common.threads import Future
from crescando.engine.budget import INLINE
from crescando.errors import ReadCancelledError
from crescando.roles.protocol.requests import ReadOutcome
from crescando.sql.clock import carried

INLINE_ROWS_MAX = 8_192
"""An event loop merges and sorts up to this many rows or groups itself."""


def is_large(outcome: ReadOutcome) -> bool:
    """Return whether an event loop must leave a result to a worker."""
    return n_rows_of(outcome) > INLINE_ROWS_MAX


def n_rows_of(outcome: ReadOutcome) -> int:
    """Return the number of rows or groups that are still to be merged."""
    n_rows = sum(map(len, outcome.pages))
    for each in outcome.groups:
        if not isinstance(each.block, LocalGroups):
            offsets = each.block.partials.offsets
            n_rows += offsets.item(each.index + 1) - offsets.item(each.index)
    return n_rows


class QueryHandle(ReadHandle[Answer], gc=False, eq=False):
    """A submitted query. Call `result` or await the handle."""

    _finished: Future[Answer] | None = None
    _is_cancelled: bool = False

    def cancel(self) -> None:
        """Cancel the read, or the work on its result."""
        self._is_cancelled = True
        super().cancel()

    def _check(self) -> None:
        if self._is_cancelled:
            raise ReadCancelledError("the statement was cancelled")

    def _peek(self) -> Any:
        outcome = self._operation.peek()
        answer = None if outcome is None or is_large(outcome) else INLINE.attempt(self._finish, outcome)
        return PENDING if answer is None else answer

    def _steps(self) -> Steps[Answer]:
        outcome = yield from self._operation.outcome_steps()
        if _get_running_loop() is None:
            return self._finish(outcome)
        if self._finished is None:
            if not is_large(outcome) and (answer := INLINE.attempt(self._finish, outcome)) is not None:
                return answer
            self._finished = Future()
            finish = carried(partial(self._finish_guarded, outcome))
            WorkerPool(1, "crescando-sql-finish", is_daemon=True).submit(self._finished, finish)
        yield self._finished
        return self._finished.result()

    def _finish_guarded(self, outcome: ReadOutcome) -> Answer:
        return ClientGuard(self._check).run(self._finish, outcome)
