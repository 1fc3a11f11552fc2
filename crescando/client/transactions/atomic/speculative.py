"""Speculative commits: writes that storage applies only if none of them rejects a row.

Such a commit needs no guard, and its failure is final. So it shares its scan with other writes, and the
session's later operations need not wait for it. `roles.storage.speculation` decides it.

An update carries the CHECK constraints that it affects in an assignment, which fails on a row that violates
one. Storage returns the values of the rejected row, from which the client names the constraint.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from crescando.client.execution.batches import writes_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.futures.pending import Pending
from crescando.client.transactions.buffer.conflicts import depends_on_rows
from crescando.common.clock import time
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.shape import Shape
from crescando.engine.atomic_writes import checked_columns
from crescando.engine.write_results import Count
from crescando.errors import ClosedError, ConflictError, ConstraintError, CountUnknownError, OperationError
from crescando.roles.protocol.commits import CommitCertificate, encode_certificate, needs_commit, unwritable
from crescando.roles.protocol.requests import BatchStep, Request, WriteOutcome


class _Form(NamedTuple):
    """The shape that is sent for a write, and the parameters that follow the write's own."""

    shape: Shape
    parameters: tuple[Any, ...] = ()


def speculative_commit(dispatcher: Dispatcher, request: Request, source: object) -> Request | None:
    """Return the commit for the writes of a request; None if their rules need guards or a transaction."""
    if not dispatcher.backend.can_speculate or getattr(source, "skips_duplicates", False):
        return None
    steps = []
    for write in writes_of(request):
        key = "speculative", id(write.shape), id(write.schema), write.shape.columns or len(write.parameters)
        if (found := dispatcher.statements.get(key)) is None:
            dispatcher.cache(key, found := (_form_of(dispatcher, write), write.shape, write.schema))
        if (form := found[0]) is None or depends_on_rows(write):
            return None
        parameters = (*write.parameters, *form.parameters) if form.parameters else write.parameters
        steps.append(BatchStep(form.shape, parameters, write.schema))
    certificate = CommitCertificate(0, (request.ranges,), is_speculative=True)
    return Request(
        request.shape, (), request.ranges, steps=tuple(steps), entry=encode_certificate(certificate)
    )


def _form_of(dispatcher: Dispatcher, write: Request) -> _Form | None:
    shape, schema = write.shape, write.schema
    assert schema is not None
    if unwritable(schema) or schema.fence is not None or schema.pending is not None:
        return None
    if not needs_commit(shape, schema):
        return _Form(shape)
    from crescando.client.transactions.atomic.update_guards import with_checks
    from crescando.client.transactions.buffer.layout import layout_of

    layout = layout_of(dispatcher, schema)
    if not shape.assignments or layout.changes_keys(shape):
        return None
    return _Form(*with_checks(layout, shape, len(write.parameters)))


class Speculation:
    """Sends the `speculative_commit` of a request, and completes `pending` with its outcome.

    `dispatcher` must bypass the session's order.
    """

    __slots__ = ("_commit", "_dispatcher", "_end_s", "pending", "request")

    def __init__(self, dispatcher: Dispatcher, request: Request, commit: Request, pending: Pending) -> None:
        self._dispatcher, self._commit, self._end_s = dispatcher, commit, 0.0
        self.request, self.pending = request, pending

    def send(self) -> None:
        """Submit an attempt."""
        sent = Pending(sessions=self._dispatcher.sessions, source=self.pending.source)
        sent.add_done_callback(self._on_done)
        self._dispatcher.backend.submit_batch((self._commit,), (sent,), may_defer=True)
        self.pending.held_number = self.pending.held_number or sent.number
        self.pending.number = sent.number

    def _on_done(self, sent: Pending) -> None:
        error = sent.exception()
        if error is None and (error := self._rejection(sent.result())) is None:
            Pending.notify_all(Pending.fulfil_all([self.pending], [sent.result()]))
            return
        if isinstance(error, ConflictError) and self._may_repeat(sent):
            try:
                self.send()
                return
            except ClosedError as closed:
                error = ConflictError(str(closed))
        self.pending.set_exception(self._reported(error))

    def _may_repeat(self, sent: Pending) -> bool:
        """Return whether a commit that has timed out in storage can still take its place in the order."""
        now_s, pending, dispatcher = time.monotonic(), self.pending, self._dispatcher
        self._end_s = self._end_s or now_s + dispatcher.timeout_s
        is_awaited = dispatcher.party is not None or getattr(pending, "is_blocking", False)
        is_last = is_awaited or dispatcher.backend.last_number == sent.number
        return is_last and now_s < self._end_s and not getattr(pending, "is_withdrawn", False)

    def _reported(self, error: Exception) -> Exception:
        if isinstance(error, CountUnknownError):
            # An ordinary write has taken effect once it is in the log, but this one may have failed.
            return OperationError(f"it is unknown whether the statement took effect: {error}")
        if isinstance(error, ConflictError):
            assert self.request.schema is not None
            return ConflictError(
                f"the write to table {self.request.schema.name!r} had no effect, because a storage node did "
                "not respond in time; run it again"
            )
        return error

    def _rejection(self, outcome: WriteOutcome) -> Exception | None:
        """Return the error of the first write that has rejected rows, if any."""
        if not (rejecting := [each for each in outcome.counts if each.rejection]):
            return None
        step = min(each.step for each in rejecting)
        return self._error_of(step, [each for each in rejecting if each.step == step])

    def _error_of(self, step: int, counts: Sequence[Count]) -> Exception:
        write, sent = writes_of(self.request)[step], self._commit.steps[step].shape
        assert write.schema is not None
        smallest = min((each.rejection for each in counts if each.rejection), key=rank_of)
        if smallest.row and sent is not write.shape:
            from crescando.client.transactions.atomic.update_guards import verify_checks
            from crescando.client.transactions.buffer.layout import layout_of

            layout = layout_of(self._dispatcher, write.schema)
            known = dict(zip(checked_columns(sent), smallest.row, strict=True))
            try:
                verify_checks(layout, write, tuple(map(known.get, layout.ids)))
            except ConstraintError as error:
                return error.with_traceback(None)
        n_rejected, key = sum(each.rejected for each in counts), key_of(write.schema, smallest)
        return rows_rejected(write.schema, write.shape, 0, n_rejected, key, smallest.cause)
