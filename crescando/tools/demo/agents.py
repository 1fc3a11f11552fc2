"""Client threads that submit the demo's operations and record their outcomes for `checker`.

An agent submits without waiting until its window is full, then collects outcomes, oldest first, until half of
the window is free.
"""

import threading
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from crescando import Session
from crescando.errors import OperationError, ReadLostError, RowsRejectedError
from crescando.tools.demo.operations import Operation, is_read
from crescando.tools.demo.record import FailedWrite, NoResult, OperationRecord, ReadResult, WriteCounts
from crescando.tools.demo.statements import submit

WINDOW = 128
"""Maximum operations in flight per agent; large enough for a few agents to fill a shared scan."""

ATTEMPTS_MAX = 8
"""Submissions of a read whose replica failed, before it is recorded as `NoResult`."""

OUTCOME_TIMEOUT_S = 30.0


@dataclass(slots=True)
class _PendingOperation:
    sequence: int
    operation: Operation
    handle: Any
    submitted_s: float
    n_attempts: int


class Agent(threading.Thread):
    """A thread that runs a stream of operations on its own session.

    Attributes
    ----------
    records : list of OperationRecord
        One per finished operation; grows while the thread runs.
    error : BaseException or None
        The exception that ended the thread early, for the joining thread to raise.
    """

    def __init__(
        self,
        number: int,
        session: Session,
        table_name: str,
        operations: Iterator[Operation],
        *,
        window: int = WINDOW,
    ) -> None:
        super().__init__(name=f"agent-{number}", daemon=True)
        self.number = number
        self.session = session
        self.records: list[OperationRecord] = []
        self.error: BaseException | None = None
        self._table = session.table(table_name)
        self._operations = operations
        self._window = window
        self._n_submitted = 0
        self._pending: deque[_PendingOperation] = deque()

    def run(self) -> None:
        """Submit all operations and collect their outcomes."""
        try:
            for operation in self._operations:
                self._submit(operation, time.monotonic(), 1)
                if len(self._pending) >= self._window:
                    self._collect_until(self._window // 2)
            self._collect_until(0)
        except BaseException as error:  # noqa: BLE001  # The joining thread raises it.
            self.error = error

    def _submit(self, operation: Operation, submitted_s: float, n_attempts: int) -> None:
        handle = submit(self._table, operation)
        self._pending.append(_PendingOperation(self._n_submitted, operation, handle, submitted_s, n_attempts))
        self._n_submitted += 1

    def _collect_until(self, n_left: int) -> None:
        while len(self._pending) > n_left:
            self._collect(self._pending.popleft())

    def _collect(self, pending: _PendingOperation) -> None:
        outcome: ReadResult | WriteCounts | FailedWrite | NoResult
        try:
            if is_read(pending.operation):
                answer = pending.handle.result(OUTCOME_TIMEOUT_S)
                outcome = ReadResult(answer.position, answer)
            else:
                result = pending.handle.result(OUTCOME_TIMEOUT_S)
                outcome = WriteCounts(result.position, result.affected)
        except RowsRejectedError as error:
            outcome = FailedWrite(error.rejected)
        except ReadLostError:
            if pending.n_attempts < ATTEMPTS_MAX:
                # The read had no result, so resubmit it under a new sequence number.
                self._submit(pending.operation, pending.submitted_s, pending.n_attempts + 1)
                return
            outcome = NoResult(f"the read was lost in all {pending.n_attempts} attempts")
        except OperationError as error:
            outcome = NoResult(f"{type(error).__name__} (applied {error.applied}): {error}")
        latency_s = time.monotonic() - pending.submitted_s
        self.records.append(
            OperationRecord(
                self.number, pending.sequence, pending.operation, outcome, latency_s, pending.n_attempts
            )
        )
