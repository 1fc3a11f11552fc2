"""Runs a query whose reads skip the log, in a store with one replica; see `Backend.scan_now`.

The replica can decline the reads even after they have started, and they then take the log. No later write of
the session may have overtaken them, so this serves only blocking calls and sessions that run one statement at
a time. The log's path also reports all errors, except for a lack of memory.
"""

from collections.abc import Callable, Sequence
from typing import Any

from crescando.client.data.answer import Answer
from crescando.client.execution.direct import DirectScan
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, _Handle
from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps, block
from crescando.errors import ReadCancelledError
from crescando.query.execute.joins.plan import FALLBACK_ERRORS
from crescando.query.execute.plans import DirectReads, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import ReadOutcome

_CANCELLED = "the statement was cancelled"

DECLINED = (*FALLBACK_ERRORS, RecursionError)
"""Errors after which a query that began without the log starts again in the usual way."""


def begin_directly(plan: SqlPlan, session: Dispatcher, params: Any) -> tuple[DirectReads, DirectScan] | None:
    """Offer a query's reads to the replica, for which `engine.scan.executors` chooses their route."""
    if not (plan.may_scan and session.reads_replica):
        return None
    try:
        direct = plan.direct_reads(session, params)
    except DECLINED:
        return None
    scan = None if direct is None else session.scan_now(direct.reads)
    return None if direct is None or scan is None else (direct, scan)


def wait_for(run: StatementRun, scan: DirectScan) -> Sequence[ReadOutcome] | None:
    """Block until a scan is done, and return its result."""
    if (observed := OBSERVED_READS.get()) is not None:
        observed.append(scan)
    if not scan._is_done and not block(run.track(scan), run.left_s):
        raise run.expired()
    if scan.is_cancelled:
        raise ReadCancelledError(_CANCELLED)
    outcomes: Sequence[ReadOutcome] | None = scan._value
    if outcomes is None:
        scan.check_size()
    return outcomes


class DirectHandle(_Handle[Answer]):
    """A query that waits for its scan. `resume` turns the scan's result into an answer or a handle."""

    __slots__ = ("_dispatcher", "_is_cancelled", "_next", "_resume", "_scan")

    def __init__(
        self, dispatcher: Dispatcher, scan: DirectScan, resume: Callable[[Sequence[ReadOutcome] | None], Any]
    ) -> None:
        self._dispatcher, self._scan, self._resume = dispatcher, scan, resume
        self._next: Any = None
        self._is_cancelled = False

    def cancel(self) -> None:
        """Cancel the query, unless it has completed."""
        self._is_cancelled = True
        self._scan.cancel()
        if isinstance(self._next, _Handle):
            self._next.cancel()  # type: ignore[attr-defined]

    def _abandon(self) -> None:
        self.cancel()

    def done(self) -> bool:
        """Return whether the scan is done; a query that it leaves to the log starts only during a wait."""
        return self._next.done() if isinstance(self._next, _Handle) else self._scan.done()

    def _first_attempt(self) -> Promise[Any]:
        return self._scan

    def _peek(self) -> Any:
        if self._next is None:
            if self._is_cancelled and self._scan._value is None:
                raise ReadCancelledError(_CANCELLED)
            if self._scan._value is None:
                self._scan.check_size()
            self._next = self._resume(self._scan._value)
            if self._is_cancelled:
                self.cancel()
        return self._next if type(self._next) is Answer else PENDING

    def _steps(self) -> Steps[Answer]:
        yield self._scan
        answer: Answer = self._peek()
        return (yield from self._next._steps()) if answer is PENDING else answer

    def _name(self) -> str:
        return "the statement"
