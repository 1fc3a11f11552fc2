"""Make the subqueries of a write see one database state. The write has a later log position.

Subqueries do not depend on each other. Each is first started only to collect its reads, which are then sent
together, and get consecutive log positions. When the subqueries run, they receive these outcomes instead of
reading again. If the joint read fails, they read separately and may see different states.

A shared join or a cut needs several rounds of reads, so the subqueries then read a snapshot. In a
transaction, or if there is no snapshot, DuckDB runs it on copies of its tables.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.execution.dispatcher import Dispatcher, Rebindable, SentOperation
from crescando.client.execution.handles import read_together
from crescando.client.futures.waiting import wait
from crescando.errors import ReadFailedError, ReadLostError, TableChangedError
from crescando.expressions.binder.template import Params
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS, UnshareableError
from crescando.query.execute.plans import SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.query import LockingQuery
from crescando.roles.protocol.requests import ReadOutcome, Request

Plans = Sequence[SqlPlan]


def on_one_state[T](
    subqueries: Plans, run: StatementRun, params: Params, action: Callable[[Plans], T], *, only_read: bool
) -> T:
    """Call `action` with plans of the subqueries, which it must run in order.

    If they `only_read`, neither taking locks nor having effects, `action` may be called twice.
    """
    if len(subqueries) < 2 or any(isinstance(each, LockingQuery) for each in subqueries):
        return action(subqueries)
    plans = [each.uncut for each in subqueries]
    if plans != list(subqueries) and only_read and run.dispatcher.home is run.dispatcher:
        with suppress(*FALLBACK_ERRORS), _on_snapshot(run):
            return action(subqueries)
    with _read_together(plans, run, params):
        return action(plans)


@contextmanager
def _on_snapshot(run: StatementRun) -> Iterator[None]:
    dispatcher = run.dispatcher
    if (snapshot := wait(take_snapshot(dispatcher), run.left_s, what="the statement")) is None:
        raise UnshareableError
    try:
        run.dispatcher = PinnedDispatcher(dispatcher, snapshot)
        yield
    finally:
        run.dispatcher = dispatcher
        snapshot.release()


@contextmanager
def _read_together(subqueries: Plans, run: StatementRun, params: Params) -> Iterator[None]:
    dispatcher = run.dispatcher
    try:
        run.dispatcher = collector = _ReadCollector(dispatcher)
        for each in subqueries:
            with suppress(_Collected, ReadFailedError):  # A query without tables fails again when it runs.
                each.run(run, params)
        run.dispatcher, requests = dispatcher, collector.requests
        if len(requests) > 1:
            # The fallback lets each subquery report its own error, or read an oversized table in pages.
            with suppress(ReadFailedError, ReadLostError):
                outcomes = run.track(read_together(dispatcher, requests)).result(run.left_s)
                run.dispatcher = _Replayer(run, requests, outcomes)
        yield
    finally:
        run.dispatcher = dispatcher


class _Collected(Exception):  # noqa: N818  # A signal, not an error.
    """Ends a subquery whose reads are known."""


class _ReadInterceptor(Dispatcher):
    """A dispatcher that passes all reads to `outcomes` instead of sending them."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__(dispatcher.backend, dispatcher.timeout_s)
        self._dispatcher = dispatcher

    @property
    def home(self) -> Dispatcher:
        return self._dispatcher.home

    def check_usable(self) -> None:
        self._dispatcher.check_usable()

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        raise NotImplementedError

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> SentOperation:
        sent = SentOperation(None, None, self.home)
        sent.fulfil(self.outcomes([request])[0])
        return sent

    def fetch_tables(self, fetch: Any) -> Any:
        return fetch.pages(self.outcomes(fetch.requests(self.home)))


class _ReadCollector(_ReadInterceptor):
    """Records a subquery's reads, then ends it with `_Collected`."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__(dispatcher)
        self.requests: list[Request] = []

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        self.requests += requests
        raise _Collected

    def after_reads(self) -> None:
        raise _Collected


class _Replayer(_ReadInterceptor):
    """Returns the collected reads' outcomes in order, then restores the real dispatcher for the write."""

    def __init__(
        self, run: StatementRun, requests: Sequence[Request], outcomes: Sequence[ReadOutcome]
    ) -> None:
        super().__init__(run.dispatcher)
        self._run, self._remaining = run, deque(zip(requests, outcomes, strict=True))

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        found = []
        for request in requests:
            if not self._remaining or self._remaining[0][0].shape != request.shape:
                raise TableChangedError
            found.append(self._remaining.popleft()[1])
        if not self._remaining:
            self._run.dispatcher = self._dispatcher
        return found
