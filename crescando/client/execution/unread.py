"""Log failed writes whose results the application never reads.

Invariants:

- A write is logged at most once: when its handle is discarded, or else when its session closes.
- Log records contain no row values. Exception messages may quote some, so only the class is logged.
- `UnreadWrites.discard` runs in a finalizer, at any point of any thread, so it takes no client lock.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from crescando.client.execution.backend import Backend, OperationFuture
from crescando.client.futures.waiting import wait
from crescando.common.logs import get_logger
from crescando.errors import ClosedError
from crescando.protocol.requests import WriteOutcome

POLL_S = 0.05
"""Interval at which discarded writes are checked while any of them is in flight."""

_log = get_logger(__name__)


UnreadWrite = tuple[str, Sequence[OperationFuture]]
"""A table name and the operations of one write."""


class UnreadWrites:
    """The writes of one session whose results have not been read.

    Attributes
    ----------
    held : dict
        Writes whose handles still exist, by ``id(handle)``. A handle removes itself when it is read.
    """

    def __init__(self, backend: Backend) -> None:
        self.held: dict[int, UnreadWrite] = {}
        self._backend = backend
        self._discarded: deque[UnreadWrite] = deque()
        self._is_polling = False

    def discard(self, write: UnreadWrite) -> None:
        """Take over a write whose handle was discarded unread."""
        table, operations = write
        outcomes = [operation.peek() for operation in operations]
        if None in outcomes:
            self._discarded.append(write)
            self._poll_later()
        else:
            _report(table, _rejections(outcomes))

    def in_flight(self) -> list[OperationFuture]:
        """Return the operations that have not completed; called in the store's thread, like `_poll`."""
        writes = [*self.held.copy().values(), *self._discarded.copy()]
        # The writes of a batch that is still open have no number, and may never be sent.
        return [x for _, operations in writes for x in operations if x.number and not x.is_done()]

    def close(self) -> None:
        """Log every remaining failure; called after the session has drained."""
        for key in list(self.held):
            write = self.held.pop(key, None)
            if write is not None:
                self._discarded.append(write)
        with suppress(IndexError):
            while True:
                table, operations = self._discarded.popleft()
                _report(table, describe_failure(operations))

    def _poll_later(self) -> None:
        if not self._is_polling:
            self._is_polling = True
            try:
                with suppress(ClosedError):
                    self._backend.call_later(POLL_S, self._poll)
            except BaseException:
                self._is_polling = False
                raise

    def _poll(self) -> None:
        self._is_polling = False
        with suppress(IndexError):
            for _ in range(len(self._discarded)):
                table, operations = write = self._discarded.popleft()
                # Writes complete roughly in order, so the first one in flight ends the round.
                if not all(operation.is_done() for operation in operations):
                    self._discarded.appendleft(write)
                    self._poll_later()
                    return
                _report(table, describe_failure(operations))


def describe_failure(operations: Sequence[OperationFuture]) -> str:
    """Describe how a completed write failed, without row values; empty if it succeeded."""
    try:
        return _rejections(
            [each.peek() or wait(each.outcome_steps(), 0.0, what="a write") for each in operations]
        )
    except Exception as error:  # noqa: BLE001  # Whatever `result` would raise.
        applied = getattr(error, "applied", "no")
        if applied == "no" and len(operations) > 1:
            applied = "unknown"  # Other parts of a split insert may have succeeded.
        return f"{type(error).__name__} (applied: {applied})"


def _rejections(outcomes: Sequence[WriteOutcome]) -> str:
    counts = [count for outcome in outcomes for count in outcome.counts]
    causes = {count.rejection.cause for count in counts if count.rejection is not None}
    if not causes:
        return ""
    rejected, written = sum(count.rejected for count in counts), sum(count.affected for count in counts)
    return f"{', '.join(sorted(causes))} (rows rejected: {rejected}, written: {written})"


def _report(table: str, problem: str) -> None:
    if problem:
        _log.warning(
            "a write to table %r failed and its result was never read: %s; "
            "call result() on the write's handle, or await it, to handle the error",
            table,
            problem,
        )
