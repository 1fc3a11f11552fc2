"""The handles of writes that skip duplicates or compute their RETURNING list.

A *handle* is what a caller waits on, and a *flight* is the future of one operation behind it. Storage reports
only counts and stored columns, so these classes finish a statement in the client. For example::

    INSERT INTO t VALUES (1), (2) ON CONFLICT DO NOTHING RETURNING id + 1

If key 1 exists, storage rejects that row and returns the id 2. `SkippingFlight` removes the rejection, and
`ComputedHandle` turns the 2 into 3.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import msgspec

from crescando.client.data.answer import Answer
from crescando.client.execution.backend import OperationFuture, reported_number
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.outcome import WriteResult, summarise
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.compute.statement.functions import Cause
from crescando.errors import (
    CrescandoError,
    DeadlineError,
    OperationError,
    ReadCancelledError,
    ReadFailedError,
)
from crescando.roles.protocol.requests import WriteOutcome


class SkippingFlight(msgspec.Struct, gc=False):
    """Wraps a pending write so that skipped duplicate keys do not count as rejected rows."""

    flight: OperationFuture
    skips_duplicates: bool

    @property
    def number(self) -> int:
        return reported_number(self.flight)

    @property
    def shape(self) -> Any:
        return getattr(self.flight, "shape", None)

    def peek(self) -> WriteOutcome | None:
        outcome: Any = self.flight.peek()
        return _without_duplicates(outcome) if outcome is not None and self.skips_duplicates else outcome

    def is_done(self) -> bool:
        return self.flight.is_done()

    def stable_steps(self) -> Steps[None]:
        return self.flight.stable_steps()

    def outcome_steps(self) -> Steps[WriteOutcome]:
        outcome: WriteOutcome = yield from self.flight.outcome_steps()
        return _without_duplicates(outcome) if self.skips_duplicates else outcome


def _without_duplicates(outcome: WriteOutcome) -> WriteOutcome:
    counts = tuple(
        msgspec.structs.replace(each, rejected=0, rejection=None)
        if each.rejection and each.rejection.cause == Cause.DUPLICATE_KEY.message
        else each
        for each in outcome.counts
    )
    return WriteOutcome(outcome.position, counts)


class ComputedHandle(WriteHandle, gc=False, eq=False):
    """The handle of a write whose RETURNING list may have expressions."""

    _compute: Callable[[Answer], Answer] | None

    def _summary(self, outcomes: Sequence[WriteOutcome]) -> WriteResult:
        result = summarise(self._schema, outcomes, self._returning)
        return result if self._compute is None else _computed_after_write(result, self._compute)


def with_computed(result: WriteResult, compute: Callable[[Answer], Answer] | None) -> WriteResult:
    """Return a result with the values of its RETURNING list."""
    if compute is None or result.returned is None:
        return result
    return msgspec.structs.replace(result, returned=compute(result.returned))


@contextmanager
def undone_on_failure(dispatcher: Dispatcher) -> Iterator[None]:
    """Undo a write in the caller's transaction if its RETURNING list then fails."""
    if not isinstance(dispatcher, TransactionDispatcher):
        yield
        return
    roll_back = dispatcher.statement_savepoint()
    try:
        yield
    except ReadFailedError, ReadCancelledError, DeadlineError:
        with suppress(CrescandoError):  # The transaction has ended.
            roll_back()
        raise


def _computed_after_write(result: WriteResult, compute: Callable[[Answer], Answer] | None) -> WriteResult:
    try:
        return with_computed(result, compute)
    except ReadFailedError as cause:
        error = OperationError(f"{cause}; the write took effect, so do not retry it", sqlstate=cause.sqlstate)
        error.applied = "partial" if result.rejected else "yes"
        raise error from None
