"""Runs a query whose reads skip the log, in a store with one replica; see `Backend.scan_now`.

The replica can decline the reads even after they have started, and they then take the log. No later write of
the session may have overtaken them, so this serves only blocking calls and sessions that run one statement at
a time. The log's path also reports all errors, except for a lack of memory.
"""

from collections.abc import Sequence
from typing import Any

from crescando.client.execution.direct import DirectScan
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, _Handle
from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps, block
from crescando.errors import ReadCancelledError
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS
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
    return _result_of(scan)


def _result_of(scan: DirectScan) -> Sequence[ReadOutcome] | None:
    if scan.is_cancelled:
        raise ReadCancelledError(_CANCELLED)
    outcomes: Sequence[ReadOutcome] | None = scan._value
    if outcomes is None:
        scan.check_size()
    return outcomes


class ScanHandle(_Handle[Sequence[ReadOutcome] | None]):
    """Like `wait_for`, for a caller that must not block."""

    __slots__ = ("_dispatcher", "_scan")

    def __init__(self, dispatcher: Dispatcher, scan: DirectScan) -> None:
        self._dispatcher, self._scan = dispatcher, scan

    def cancel(self) -> None:
        """Cancel the scan, unless it has completed."""
        self._scan.cancel()

    def _abandon(self) -> None:
        self._scan.cancel()

    def done(self) -> bool:
        return self._scan.done()

    def _first_attempt(self) -> Promise[Any]:
        return self._scan

    def _peek(self) -> Any:
        return _result_of(self._scan) if self._scan._is_done else PENDING

    def _steps(self) -> Steps[Sequence[ReadOutcome] | None]:
        yield self._scan
        return _result_of(self._scan)
