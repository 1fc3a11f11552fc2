"""A worker's side of a bulk load: check the rows of one partition, and send them to storage in chunks."""

from collections import deque
from collections.abc import Iterator
from itertools import chain
from types import TracebackType
from typing import Self

import numpy as np

from crescando.catalog.hidden import intended_name
from crescando.client.bulk.chunks import BUFFER_BYTES, ChunkBuffer, LoadChunk
from crescando.client.bulk.defaults import completed_rows, supplied_by
from crescando.client.bulk.ended_loads import translate_gone
from crescando.client.bulk.load_plan import NUMBER, RowChecks
from crescando.client.bulk.repeats import (
    NO_ROWS,
    digest_rows,
    total,
)
from crescando.client.bulk.room import BUFFER_BYTES_MIN, allowance, buffer_bytes, claim_buffer
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.tickets import LoadTicket, PartReceipt, plan_of
from crescando.client.data.intake import TypedRows, convert_rows
from crescando.client.execution.claims import furthest_keys
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.outcome import key_of, rank_of
from crescando.client.execution.partitioners import require_unstored
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Deadline, Steps, block_all, checked_timeout, timeout_error, wait
from crescando.compute.statement.load_steps import ATTEMPT_MAX
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.shape import Column, Kind, Shape
from crescando.errors import (
    CrescandoError,
    LoadGoneError,
    MemoryFullError,
    StatementError,
)
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.roles.protocol.requests import (
    Request,
    SchemaChanged,
    StagedChunk,
    WriteOutcome,
    load_digest,
)
from crescando.schema import DataType, TableSchema

IN_FLIGHT_BYTES_MAX = 32 << 20
"""Maximum payload in flight per `StagedPart`, unless memory is short; beyond it, `write` blocks."""

UNCHECKED_BYTES = 1 << 20
"""What a transaction can stage before it asks storage for its room."""

KEEP_ALIVE_S = 1.0
"""Interval at which a wait for a chunk checks whether the lease is due."""


INTERRUPTED = "it was interrupted while sending rows"


class StagedPart:
    """One attempt to stage a partition of a load, returned by `Session.stage`.

    Call `write` any number of times, then `finish`. Leaving a ``with`` block before `finish` abandons the
    attempt, and its rows are never published.
    """

    def __init__(
        self, dispatcher: Dispatcher, ticket: LoadTicket, schema: TableSchema, partition: int, attempt: int
    ) -> None:
        self.ticket = ticket
        self.partition = partition
        self.attempt = attempt
        self._dispatcher = dispatcher
        self._writer = _new_writer_id(dispatcher, attempt)
        self._plan = plan = plan_of(ticket, schema)
        self._buffer = ChunkBuffer(schema, plan.staged, ticket.write, plan.stored)
        is_checked = plan.needs_checks and not ticket.is_committed
        self._checks = RowChecks(schema, plan.worker_checks, plan.replace_where) if is_checked else None
        self._notes: list[bytes] = []
        self._n_checked = 0
        self._unsent: Iterator[LoadChunk] = iter(())
        self._next: LoadChunk | None = None
        """The next chunk to send; `_unsent` yields those after it."""
        self._failure = ""
        """Why the part can no longer be finished, or an empty string."""
        self._in_flight: deque[tuple[int, Request, Pending]] = deque()
        self._is_refused = False
        """Whether the last call reported a chunk that was refused for lack of memory."""
        self._in_flight_bytes, self._in_flight_max = 0, IN_FLIGHT_BYTES_MAX
        self._unmeasured_bytes = 0
        self._allowance: float = UNCHECKED_BYTES
        self._digests: list[bytes] = []
        self._n_rows = 0
        self._row_digest = self._stable_digest = NO_ROWS
        self._position = -1  # The latest log position of a staged chunk.
        self._receipt: PartReceipt | None = None
        self._supplied: dict[int, int] = {}
        """The furthest key in each identity column, by its id."""

    def write(self, rows: object, timeout_s: float | None = None, *, nan_is_null: bool | None = None) -> None:
        """Stage rows, first blocking while too much data is in flight.

        Parameters
        ----------
        rows : object
            Any input that `Table.insert` accepts.
        timeout_s : float, optional
            Seconds to wait. Defaults to the session's timeout.
        nan_is_null : bool, optional
            As for `Table.insert`.

        Raises
        ------
        UnknownColumnError, TypeMismatchError
            If the rows do not match the load's columns. None of them is staged.
        DeadlineError, MemoryFullError
            If earlier rows are not accepted in time, or the store's memory is full. None of these rows is
            staged, so the call can be repeated.
        ConstraintError
            If a row violates a CHECK constraint or ``replace_where``. The part cannot be finished.
        RowsRejectedError
            If storage rejected an earlier row. The part cannot be finished.
        LoadGoneError
            If the load has ended.
        StatementError
            If the part has finished or failed.
        """
        self._send_earlier(timeout_s)
        plan = self._plan
        typed = convert_rows(plan.accepted, rows, fills_missing=plan.is_whole_rows, nan_is_null=nan_is_null)
        self._add(typed, timeout_s)

    def _write_converted(self, typed: TypedRows, timeout_s: float | None) -> None:
        """Like `write`, without a copy, for rows that fit their columns and that will not change."""
        self._send_earlier(timeout_s)
        self._add(typed, timeout_s)

    def _send_earlier(self, timeout_s: float | None) -> None:
        """Send the chunks that earlier calls have left."""
        self._check_open()
        self._keep_alive()
        self._resend_refused()
        self._send_all(timeout_s)

    def _require_room(self, n_bytes: int, timeout_s: float | None) -> None:
        self._allowance -= n_bytes
        if self._allowance >= 0:
            return
        while self._in_flight:
            self._await_oldest(timeout_s)
        table, seconds = self._plan.table, checked_timeout(timeout_s, self._dispatcher.timeout_s)
        name = intended_name(table) or table.name
        steps = allowance(self._dispatcher.backend, name, self._buffer.n_bytes + n_bytes)
        self._allowance = wait(steps, seconds, what=f"the room for {self!r}")

    def _fit_into_process(self, n_bytes: int, timeout_s: float | None) -> None:
        """Shrink the buffers as the free memory does. Refuse more rows only once the others have left."""
        self._unmeasured_bytes += n_bytes
        if self._unmeasured_bytes < BUFFER_BYTES_MIN // 2:
            return
        share = buffer_bytes()
        self._buffer.bytes_max, self._in_flight_max = (
            min(share, BUFFER_BYTES),
            min(share, IN_FLIGHT_BYTES_MAX),
        )
        if share == BUFFER_BYTES_MIN:
            while self._in_flight:
                self._await_oldest(timeout_s)
            name = intended_name(self._plan.table) or self._plan.table.name
            claim_buffer(name, min(n_bytes, BUFFER_BYTES_MIN) + self._buffer.n_bytes, self._keep_alive)
        self._unmeasured_bytes = 0

    def _add(self, typed: TypedRows, timeout_s: float | None) -> None:
        self._fit_into_process(n_bytes := bytes_of_all(typed.columns), timeout_s)
        if self._dispatcher.draft is not None:
            self._require_room(n_bytes, timeout_s)
        borders, digest, stable = (
            self._dispatcher.backend.config.borders(),
            self._row_digest,
            self._stable_digest,
        )
        if self.ticket.fingerprint is not None:
            digest = total((digest, digest_rows(self._plan.table, typed)))
        if self.ticket.varying:
            stable = total((stable, digest_rows(self._plan.table, typed, self.ticket.varying)))
        if self.ticket.is_committed:
            self._n_rows += typed.n_rows
        elif self._checks is None:
            self._unsent = self._buffer.add(typed, borders)
        else:
            columns, notes = self._checked(self._checks, typed, timeout_s)
            self._unsent = self._buffer.append(columns, borders, notes)
            self._failure = ""
        self._row_digest, self._stable_digest = digest, stable
        self._send_nowait()

    def _checked(
        self, checks: RowChecks, typed: TypedRows, timeout_s: float | None
    ) -> tuple[tuple[Column, ...], tuple[Column, ...]]:
        """Fill in the defaults of some rows and check them; return their columns and their notes."""
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        plan = self._plan
        # Generated values also follow the keys of the other parts that this session has staged.
        root, load = self._dispatcher.root, ("supplied keys", self.ticket.load)
        supplied = supplied_by(plan, typed, self._supplied)
        if of_load := furthest_keys(plan.table, supplied, root.statements.get(load, {})):
            root.cache(load, of_load)
        try:
            steps = completed_rows(self._dispatcher, plan, typed, of_load)
            named = wait(steps, seconds, what=f"the defaults of {self!r}")
        except SchemaChanged:
            raise LoadGoneError(f"table {plan.table.name!r} was altered or dropped") from None
        columns = self._buffer.arrange(
            {x: each for x, each in named.items() if x not in plan.marks}, typed.n_rows
        )
        self._failure = INTERRUPTED
        try:
            checks.verify(Rows(dict(zip(plan.staged, columns, strict=True))))
        except CrescandoError as error:
            self._failure = str(error)
            raise
        self._supplied = supplied
        first, self._n_checked = self._n_checked, self._n_checked + typed.n_rows
        if NUMBER in plan.notes:
            named[NUMBER] = Column(DataType.INT64, np.arange(first, self._n_checked))
        return columns, tuple(named[name] for name in plan.notes)

    def finish(self, timeout_s: float | None = None) -> PartReceipt:
        """Flush buffered rows, wait until all are staged, and return the receipt.

        If the call times out or the store's memory is full, it is safe to repeat: each row is staged once.

        Raises
        ------
        RowsRejectedError
            If storage rejected a row. The part cannot be committed.
        LoadGoneError, DeadlineError, MemoryFullError, OperationError
            As for `write`.
        """
        if self._receipt is not None:
            return self._receipt
        self._send_earlier(timeout_s)
        self._unsent = self._buffer.flush(self._dispatcher.backend.config.borders())
        self._send_all(timeout_s)
        while self._in_flight:
            self._await_oldest(timeout_s)
        if rejected := self._buffer.rejected_keys:
            steps = require_unstored(self._dispatcher, self.ticket.table_id, rejected)
            wait(steps, checked_timeout(timeout_s, self._dispatcher.timeout_s), what=f"the keys of {self!r}")
        return self._finished()

    def _stage_all(self, columns: tuple[Column, ...]) -> Steps[PartReceipt]:
        """Stage rows with the columns `LoadPlan.stored` and finish, without blocking the thread."""
        buffer = ChunkBuffer(self._plan.table, self._plan.stored, self.ticket.write)
        borders = self._dispatcher.backend.config.borders()
        self._unsent = chain(buffer.append(columns, borders), buffer.flush(borders))
        while not self._send_nowait() or self._in_flight:
            _, _, oldest = self._in_flight[0]
            yield oldest.outcome
            self._accept_oldest()
        yield from require_unstored(self._dispatcher.unordered, self.ticket.table_id, buffer.rejected_keys)
        return self._finished()

    def _finished(self) -> PartReceipt:
        self._receipt = PartReceipt(
            self.ticket.load,
            self.partition,
            self.attempt,
            self._n_rows,
            tuple(self._digests),
            self._writer,
            self._position,
            None if self._checks is None else tuple(filter(None, self._notes)),
            tuple(self._supplied.items()),
            self._row_digest,
            self._stable_digest if self.ticket.varying else None,
        )
        return self._receipt

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._buffer.clear()
        if self._receipt is None and not self._failure:
            self._failure = "its with block ended before finish()"

    def __repr__(self) -> str:
        state = "finished" if self._receipt is not None else "failed" if self._failure else "open"
        return f"<partition {self.partition} of load {self.ticket.load}, attempt {self.attempt}, {state}>"

    def _check_open(self) -> None:
        self._dispatcher.check_entry()
        if self._receipt is not None:
            raise StatementError(
                f"partition {self.partition} is finished; write before finish(), or stage another attempt"
            )
        if self._failure:
            raise StatementError(
                f"attempt {self.attempt} at partition {self.partition} cannot be finished: {self._failure}; "
                "stage another attempt"
            )

    def _keep_alive(self) -> None:
        """Renew the load's lease if it is due. Called whenever the part makes progress or waits for it."""
        if self.ticket.is_committed:
            return
        if self._dispatcher.renewals.is_due(self.ticket.load, self.ticket.lease_s):
            # The result is ignored: if the load has ended, the next chunk reports it.
            self._dispatcher.backend.loads.renew(self.ticket.load)

    def _send_all(self, timeout_s: float | None) -> None:
        """Send all unsent chunks, blocking while too much is in flight."""
        while not self._send_nowait():
            self._await_oldest(timeout_s)

    def _send_nowait(self) -> bool:
        """Send unsent chunks without blocking, up to the in-flight limit; return whether all were sent."""
        while True:
            if self._next is None:
                self._next = self._next_chunk()
            if self._next is None:
                return True
            if self._in_flight and self._in_flight_bytes + len(self._next.payload) > self._in_flight_max:
                first = self._in_flight[0][2]
                # An error waits for the next call, since `write` has already accepted its rows.
                if not first.outcome.done() or first.exception() is not None:
                    return False
                self._accept_oldest()
            else:
                self._send(self._next)

    def _next_chunk(self) -> LoadChunk | None:
        # Set first, because an interrupt here loses an unknown set of accepted rows.
        self._failure = INTERRUPTED
        try:
            chunk = next(self._unsent, None)
        except CrescandoError as error:
            self._failure = str(error)
            raise
        self._failure = ""
        return chunk

    def _send(self, chunk: LoadChunk) -> None:
        self._failure = INTERRUPTED
        ticket, digest = self.ticket, load_digest(chunk.payload)
        staged = StagedChunk(
            ticket.load,
            self.partition,
            self._writer,
            len(self._digests),
            chunk.n_rows,
            digest,
            chunk.payload,
        )
        shape, pending = Shape(Kind.UPDATE, ticket.table_id, ticket.version), Pending()
        request = Request(shape, (), chunk.ranges, load=staged, schema=self._buffer.schema)
        self._dispatcher.backend.submit_batch((request,), (pending,))
        self._digests.append(digest)
        self._notes.append(chunk.notes)
        self._n_rows += chunk.n_rows
        self._in_flight.append((len(chunk.payload), request, pending))
        self._in_flight_bytes += len(chunk.payload)
        self._next, self._failure = None, ""

    def _resend_refused(self) -> None:
        """Resubmit the chunks that were refused for lack of memory; no replica has staged them."""
        if not self._is_refused:
            return
        for index, (n_bytes, request, pending) in enumerate(tuple(self._in_flight)):
            if pending.outcome.done() and isinstance(pending.exception(), MemoryFullError):
                self._failure, retry = INTERRUPTED, Pending()
                self._dispatcher.backend.submit_batch((request,), (retry,))
                self._in_flight[index], self._failure = (n_bytes, request, retry), ""
        self._is_refused = False

    def _await_oldest(self, timeout_s: float | None) -> None:
        """Wait until the oldest chunk in flight is staged."""
        _, _, pending = self._in_flight[0]
        seconds = checked_timeout(timeout_s, self._dispatcher.timeout_s)
        deadline = Deadline(seconds)
        # On a slow link, one chunk can take longer than the lease.
        while deadline.left_s() > KEEP_ALIVE_S and not block_all((pending.outcome,), KEEP_ALIVE_S):
            self._keep_alive()
        if not block_all((pending.outcome,), deadline.left_s()):
            raise timeout_error(f"a chunk of {self!r}", seconds)
        self._accept_oldest()

    def _accept_oldest(self) -> None:
        """Account for the oldest chunk in flight, which has an outcome, or raise its error."""
        n_bytes, _, pending = self._in_flight[0]
        self._is_refused = isinstance(pending.exception(), MemoryFullError)
        with translate_gone():
            outcome: WriteOutcome = pending.result()
        rejected = [count for count in outcome.counts if count.rejection is not None]
        if rejected:
            first = min((count.rejection for count in rejected if count.rejection), key=rank_of)
            n_rejected = sum(count.rejected for count in rejected)
            key = key_of(self._buffer.schema, first)
            raise rows_rejected(
                self._buffer.schema, None, self._n_rows - n_rejected, n_rejected, key, first.cause
            )
        self._in_flight.popleft()
        self._in_flight_bytes -= n_bytes
        self._position = max(self._position, int(outcome.position))
        self._keep_alive()


def _new_writer_id(dispatcher: Dispatcher, attempt: int) -> int:
    """Return a random id that distinguishes workers, even if they run the same attempt."""
    return int.from_bytes(load_digest(f"{attempt}".encode() + dispatcher.nonce())[:8], "big") & ATTEMPT_MAX
