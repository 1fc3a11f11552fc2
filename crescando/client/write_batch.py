"""Write batches: several writes, on any tables, at one log position.

Each write is validated when it is added, and all are sent as one message when the block ends. Reads are
rejected because that message cannot pause for the client. If a schema has changed in the meantime, nothing is
applied, and the whole write batch is rebound and resent.
"""

from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Any, Self

from crescando.client.execution.backend import OperationFuture, reported_number
from crescando.client.execution.batches import combine_writes, rows_of
from crescando.client.execution.dispatcher import Catalog, Dispatcher, Rebindable
from crescando.client.execution.handles import WriteBatchHandle, WriteHandle
from crescando.client.execution.inserts import ROWS_MAX
from crescando.client.futures.waiting import Steps
from crescando.client.prepared import BoundOperation, submit_many
from crescando.client.table import Table
from crescando.compute.statement.shape import STEPS_MAX, Kind
from crescando.errors import RefusedError, StatementError
from crescando.expressions.binder.sizes import checked_size
from crescando.roles.protocol.requests import Request, WriteOutcome

_EMPTY = "it contains no writes"

BATCH_ROWS_MAX = 8 * ROWS_MAX
"""The most rows that a write batch may insert, because each replica executes them all at once."""


class BatchDispatcher(Dispatcher):
    """A dispatcher that buffers writes until `submit` sends them as one operation through the session's."""

    def __init__(self, home: Dispatcher) -> None:
        super().__init__(home.backend, home.timeout_s)
        self._home = home
        self._requests: list[Request] = []
        self.statements = home.statements
        self._sources: list[Rebindable] = []
        self._inputs: list[Any] = []
        self._handles: list[WriteHandle] = []
        self._operation: OperationFuture | None = None
        self._end_reason = ""
        """Empty while the block is open; afterwards, the explanation to give if nothing was sent."""
        self.is_entered = False

    @property
    def home(self) -> Dispatcher:
        """The session's dispatcher."""
        return self._home

    def catalog(self) -> Catalog:
        """Return the tables that the caller sees, also after BEGIN."""
        return self._home.joined().catalog()

    @property
    def operation(self) -> OperationFuture:
        """The sent operation. Raises `StatementError` within the block, `RefusedError` if none was sent."""
        if self._operation is None:
            if not self._end_reason:
                raise StatementError(
                    "the write batch is sent when its block ends; read its results after the with block"
                )
            raise RefusedError(f"nothing was sent: {self._end_reason}")
        return self._operation

    @property
    def number(self) -> int:
        """The operation's sequence number in its session; 0 if it has not been sent."""
        return 0 if self._operation is None else reported_number(self._operation)

    @property
    def is_sent(self) -> bool:
        """Whether the writes have been submitted."""
        return self._operation is not None

    @property
    def is_done(self) -> bool:
        """Whether the outcome is known, or nothing was sent and never will be."""
        return bool(self._end_reason) if self._operation is None else self._operation.is_done()

    def take_handles(self) -> list[WriteHandle]:
        """Return and release the writes' handles, which form a reference cycle that the GC does not track."""
        handles, self._handles = self._handles, []
        self._requests, self._sources, self._inputs = [], [], []
        if self._operation is None:
            for handle in handles:
                handle._mark_read()  # The caller sees the exception that ended the block.
        return handles

    def handle(self, writes: Sequence[WriteHandle]) -> WriteBatchHandle:
        """Return the write batch's handle. Raises like `operation`, unless the batch was empty."""
        if self._end_reason == _EMPTY:
            return WriteBatchHandle(self._home, None, ())
        return WriteBatchHandle(self._home, self.operation, writes)

    def check_usable(self) -> None:
        """Raise if the session is closed or the block has ended."""
        self._home.check_usable()
        if self._end_reason:
            raise StatementError("the write batch's block has ended; begin another one")

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> tuple[BatchedWrite, ...]:
        """Buffer writes. For a read or an exceeded limit, raise `StatementError` and buffer none of them."""
        self.check_usable()
        if any(request.shape.kind is Kind.READ for request in requests):
            raise StatementError(
                "write_batch() can contain writes only; use run_transaction() to read and write"
            )
        first = len(self._requests)
        if first + len(requests) > STEPS_MAX:
            raise StatementError(f"a write batch can contain at most {STEPS_MAX} writes")
        n_rows = sum(map(rows_of, [*self._requests, *requests]))
        if n_rows > BATCH_ROWS_MAX:
            raise StatementError(
                f"a write batch can insert at most {BATCH_ROWS_MAX} rows, not {n_rows}; "
                "use begin_load() for more"
            )
        self._requests += requests
        self._sources += sources
        self._inputs += inputs
        return tuple(BatchedWrite(self, first + index) for index in range(len(requests)))

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """Buffer one write."""
        return self.send((request,), (source,), (inputs,))[0]

    def track[V](self, handle: V) -> V:
        """Record the handle of a write."""
        if isinstance(handle, WriteHandle):
            self._handles.append(handle)
        return handle

    def submit(self) -> None:
        """Send the buffered writes, if any, as one operation."""
        self.check_entry()
        self._end_reason = _EMPTY
        if self._requests:
            self._end_reason = "submitting the write batch failed"
            combined = checked_size(combine_writes(self._requests), self._home.backend.request_bytes_max)
            self._operation = self._home.joined().send_batch(combined, self._sources, self._inputs)

    def abandon(self, reason: str) -> None:
        """End the write batch without sending it."""
        self._end_reason = reason


class BatchedWrite:
    """The `OperationFuture` of one write in a write batch; it waits on the batch's operation."""

    __slots__ = ("_batch", "_step")

    def __init__(self, batch: BatchDispatcher, step: int) -> None:
        self._batch = batch
        self._step = step

    @property
    def number(self) -> int:
        """The write batch's sequence number; 0 before it is sent."""
        return self._batch.number

    def is_done(self) -> bool:
        """Return whether the outcome is known."""
        return self._batch.is_done

    @property
    def is_withdrawn(self) -> bool:
        """Whether its block has not sent it, which the application learns from an exception."""
        return self._batch.is_entered and not self._batch.is_sent

    def peek(self) -> None:
        """Return None: only `outcome_steps` can extract this write's outcome."""

    def outcome_steps(self) -> Steps[Any]:
        """Wait for the write batch and return this write's part of the outcome."""
        combined: WriteOutcome = yield from self._batch.operation.outcome_steps()
        counts = tuple(count for count in combined.counts if count.step == self._step)
        return WriteOutcome(combined.position, counts)

    def stable_steps(self) -> Steps[None]:
        """Wait until every live replica has the write batch."""
        yield from self._batch.operation.stable_steps()


class WriteBatch:
    """Writes that execute at one log position, returned by `Session.write_batch`.

    Use it in a ``with`` or ``async with`` block. If the block raises, the writes are discarded. Otherwise
    they are sent when it ends, which waits for them and raises their error. A write batch cannot read;
    express conditions in the predicates of its writes.
    """

    def __init__(self, dispatcher: Dispatcher, find: Callable[[str], Table]) -> None:
        self._batch = BatchDispatcher(dispatcher)
        self._find = find
        self._writes: list[WriteHandle] = []

    def table(self, name: str) -> Table:
        """Return a table whose writes belong to this write batch.

        The results of those writes are available only after the block ends.

        Raises
        ------
        UnknownTableError
            If the table does not exist.
        """
        return Table(self._batch, self._find(name).name)

    def add(self, operation: BoundOperation[WriteHandle]) -> WriteHandle:
        """Add a prepared write and return its handle: ``batch.add(prepared.bind(params))``."""
        return self.extend([operation])[0]

    def extend(self, operations: Sequence[BoundOperation[WriteHandle]]) -> list[WriteHandle]:
        """Add several prepared writes and return their handles."""
        return submit_many(self._batch, operations)

    @property
    def handle(self) -> WriteBatchHandle:
        """The handle of the submitted write batch, which yields one result per write.

        Raises
        ------
        StatementError
            If the block has not ended.
        RefusedError
            If the block raised an exception, so that nothing was sent.
        """
        return self._batch.handle(self._writes)

    def __enter__(self) -> Self:
        self._batch.check_usable()
        self._batch.is_entered = True
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end(error)
        if error is None:
            self.handle.result()

    async def __aenter__(self) -> Self:
        return self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end(error)
        if error is None:
            await self.handle

    def _submit(self, operations: Sequence[BoundOperation[WriteHandle]]) -> WriteBatchHandle:
        """Instead of a block, send some prepared writes without waiting; see `Session.submit_write_batch`."""
        self._batch.is_entered = True
        try:
            self.extend(operations)
        except BaseException as error:
            self._end(error)
            raise
        self._end(None)
        return self.handle

    def _end(self, error: BaseException | None) -> None:
        try:
            if error is None:
                self._batch.submit()
            else:
                self._batch.abandon(f"its block raised {type(error).__name__}")
        finally:
            self._writes += self._batch.take_handles()

    def __repr__(self) -> str:
        return f"<write batch {self._batch.number or 'not sent'}>"
