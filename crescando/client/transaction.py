"""Write batches: several writes, on any tables, at one log position.

Each write is validated when it is added, and all are sent as one message when the block ends. Reads are
rejected because that message cannot pause for the client. If a schema has changed in the meantime, nothing is
applied, and the whole write batch is rebound and resent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self, TypeVar

from crescando.client.binder.sizes import checked_size
from crescando.client.execution.backend import Flight
from crescando.client.execution.dispatcher import Catalog, Desk, Source
from crescando.client.execution.handles import WriteBatchHandle, WriteHandle
from crescando.client.execution.inserts import ROWS_MAX
from crescando.client.futures.waiting import Steps
from crescando.client.prepared import BoundOperation, submit_many
from crescando.client.table import Table
from crescando.engine.statement.ranges import merge_neighbours, unite
from crescando.engine.statement.shape import STEPS_MAX, Column, Kind, Row
from crescando.errors import RefusedError, StatementError
from crescando.protocol.requests import Request, Step, WriteOutcome
from crescando.schema import TableSchema

V = TypeVar("V")

_EMPTY = "it contains no writes"

ROWS_TOGETHER = 8 * ROWS_MAX
"""The most rows that a write batch may insert, because each replica executes them all at once."""


class Draft(Desk):
    """A dispatcher that buffers writes until `submit` sends them as one operation through the session's."""

    def __init__(self, home: Desk) -> None:
        super().__init__(home.backend, home.timeout_s)
        self._home = home
        self._requests: list[Request] = []
        self.statements = home.statements
        self._sources: list[Source] = []
        self._inputs: list[Any] = []
        self._handles: list[WriteHandle] = []
        self._flight: Flight | None = None
        self._ended = ""
        """Empty while the block is open; afterwards, the explanation to give if nothing was sent."""

    @property
    def home(self) -> Desk:
        """The session's dispatcher."""
        return self._home

    @property
    def flight(self) -> Flight:
        """The operation that was sent.

        Raises `StatementError` before the block ends, and `RefusedError` if it ended without sending
        anything.
        """
        if self._flight is None:
            if not self._ended:
                raise StatementError(
                    "the write batch is sent when its block ends; read its results after the with block"
                )
            raise RefusedError(f"nothing was sent: {self._ended}")
        return self._flight

    @property
    def number(self) -> int:
        """The operation's sequence number in its session; 0 if it has not been sent."""
        return 0 if self._flight is None else self._flight.number

    @property
    def is_done(self) -> bool:
        """Whether the outcome is known, or nothing was sent and never will be."""
        return bool(self._ended) if self._flight is None else self._flight.is_done()

    def take_handles(self) -> list[WriteHandle]:
        """Return and release the writes' handles, which form a reference cycle that the GC does not track."""
        handles, self._handles = self._handles, []
        self._requests, self._sources, self._inputs = [], [], []
        if self._flight is None:
            for handle in handles:
                handle._mark_read()  # The caller sees the exception that ended the block.
        return handles

    def handle(self, writes: Sequence[WriteHandle]) -> WriteBatchHandle:
        """Return the write batch's handle. Raises like `operation`, unless the batch was empty."""
        if self._ended == _EMPTY:
            return WriteBatchHandle(self._home, None, ())
        return WriteBatchHandle(self._home, self.flight, writes)

    def check_usable(self) -> None:
        """Raise if the session is closed or the block has ended."""
        self._home.check_usable()
        if self._ended:
            raise StatementError("the write batch's block has ended; begin another one")

    def send(
        self, requests: Sequence[Request], sources: Sequence[Source], inputs: Sequence[Any]
    ) -> tuple[StepFlight, ...]:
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
        if n_rows > ROWS_TOGETHER:
            raise StatementError(
                f"a write batch can insert at most {ROWS_TOGETHER} rows, not {n_rows}; "
                "use begin_load() for more"
            )
        self._requests += requests
        self._sources += sources
        self._inputs += inputs
        return tuple(StepFlight(self, first + place) for place in range(len(requests)))

    def send_one(self, request: Request, source: Source, inputs: Any) -> Flight:
        """Buffer one write."""
        return self.send((request,), (source,), (inputs,))[0]

    def hand_out(self, handle: V) -> V:
        """Record the handle of a write."""
        if isinstance(handle, WriteHandle):
            self._handles.append(handle)
        return handle

    def submit(self) -> None:
        """Send the buffered writes, if any, as one operation."""
        self.check_usable()
        self._ended = _EMPTY
        if self._requests:
            self._ended = "submitting the write batch failed"
            whole = checked_size(together(self._requests), self._home.backend.request_bytes_max)
            self._flight = self._home.send_one(whole, _Writes(self._sources), self._inputs)

    def abandon(self, reason: str) -> None:
        """End the write batch without sending it."""
        self._ended = reason


@dataclass(frozen=True, slots=True)
class _Writes:
    """The `Rebindable` of a write batch."""

    sources: Sequence[Source]

    @property
    def schemas(self) -> list[TableSchema]:
        return [schema for source in self.sources for schema in source.schemas]

    def rebind(self, inputs: Any, catalog: Catalog) -> tuple[Request, None]:
        writes = zip(self.sources, inputs, strict=True)
        return together([source.rebind(each, catalog)[0] for source, each in writes]), None


class StepFlight:
    """The `OperationFuture` of one write in a write batch; it waits on the batch's operation."""

    __slots__ = ("_draft", "_step")

    def __init__(self, draft: Draft, step: int) -> None:
        self._draft = draft
        self._step = step

    @property
    def number(self) -> int:
        """The write batch's sequence number; 0 before it is sent."""
        return self._draft.number

    def is_done(self) -> bool:
        """Return whether the outcome is known."""
        return self._draft.is_done

    def taken(self) -> None:
        """Return None: only `outcome_steps` can extract this write's outcome."""

    def outcome_steps(self) -> Steps[Any]:
        """Wait for the write batch and return this write's part of the outcome."""
        whole: WriteOutcome = yield from self._draft.flight.outcome_steps()
        counts = tuple(count for count in whole.counts if count.step == self._step)
        return WriteOutcome(whole.position, counts)

    def stable_steps(self) -> Steps[None]:
        """Wait until every live replica has the write batch."""
        yield from self._draft.flight.stable_steps()


class WriteBatch:
    """Writes that execute at one log position, returned by `Session.write_batch`.

    Use it in a ``with`` block. The writes are sent when the block ends, or discarded if it raises. A
    write batch cannot read; express conditions in the predicates of its writes.

    There is no rollback after sending: a rejected row keeps its values while all other rows are written.
    Call ``batch.handle.result()`` to detect this.

    ``Transaction`` is an alias of this class.
    """

    def __init__(self, desk: Desk, find: Callable[[str], Table]) -> None:
        self._draft = Draft(desk)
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
        self._find(name)
        return Table(self._draft, name)

    def add(self, operation: BoundOperation[WriteHandle]) -> WriteHandle:
        """Add a prepared write and return its handle: ``batch.add(prepared.bind(params))``."""
        return self.extend([operation])[0]

    def extend(self, operations: Sequence[BoundOperation[WriteHandle]]) -> list[WriteHandle]:
        """Add several prepared writes and return their handles."""
        return submit_many(self._draft, operations)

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
        return self._draft.handle(self._writes)

    def __enter__(self) -> Self:
        self._draft.check_usable()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if error is None:
                self._draft.submit()
            else:
                self._draft.abandon(f"its block raised {type(error).__name__}")
        finally:
            self._writes += self._draft.take_handles()

    def __repr__(self) -> str:
        return f"<write batch {self._draft.number or 'not sent'}>"


Transaction = WriteBatch


def together(requests: Sequence[Request]) -> Request:
    """Combine writes into one request that covers all their key ranges."""
    first, *others = requests
    ranges = first.ranges
    for other in others:
        ranges = unite(ranges, other.ranges)
    then = tuple(Step(other.shape, other.parameters, other.schema) for other in others)
    return Request(first.shape, first.parameters, merge_neighbours(ranges), then=then, schema=first.schema)


def rows_of(request: Request) -> int:
    """Return the number of rows that a request supplies."""
    if type(request.parameters) is Row:
        return 1
    brings = request.shape.kind in (Kind.INSERT, Kind.UPSERT)
    return len(request.parameters[0]) if brings and isinstance(request.parameters[0], Column) else 0
