"""Execute and record a transaction's reads of stored rows, each with the check that validates it later.

A *check* is an aggregate query that sums a seeded hash over the read's outputs for all matching rows, before
aggregation or LIMIT. If it returns the same digest at another log position, the read's result is the same.
"""

from __future__ import annotations

from asyncio import _get_running_loop
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.together import ATTEMPTS, SCATTERED, are_consecutive
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.serializable.layout import Values
from crescando.client.serializable.results import outcome_of, outputs_of, physical_rows
from crescando.engine.expressions.row_hash import WORD, hash_row, hash_rows
from crescando.engine.expressions.values import Value, from_column
from crescando.engine.statement.shape import Aggregate, Apply, ColumnRef, Parameter, Projection, Shape, Term
from crescando.errors import ConflictError, ReadCancelledError, ReadFailedError
from crescando.protocol.commits import CONFLICT_MESSAGE, digests_of
from crescando.protocol.requests import ReadOutcome, Request
from crescando.schema import DataType
from crescando.types import FULL_RING, Position

TRIES = 3
"""Attempts to place several reads at consecutive log positions."""

_SCALAR_MAX = 32
"""Up to this many rows are hashed without NumPy."""


@dataclass(slots=True, eq=False)
class RecordedRead:
    """A submitted read; `keys` are set if it looks up exactly these rows."""

    request: Request
    check: Request
    keys: Sequence[Values]
    sent: Sequence[Pending] = ()
    digest: int = 0
    position: int = -1
    is_cached: bool = False
    """Whether the client keeps the rows for later statements."""

    @property
    def requests(self) -> list[Request]:
        """The requests to submit: the read, and its check unless the client can hash the returned rows."""
        shape = self.request.shape
        return [self.request] if shape.projections and shape.limit is None else [self.request, self.check]


@dataclass(slots=True)
class Sender:
    """Submits the operations of one transaction. They are never resent, since a schema change aborts it."""

    home: Dispatcher
    _seed: int = 0
    _sent: list[Pending] = field(default_factory=list)

    def seed(self) -> int:
        """Return a new random seed."""
        self._seed = hash_row(self._seed or int.from_bytes(self.home.nonce()[:8], "little"))
        return self._seed

    def send(self, requests: Sequence[Request]) -> list[Pending]:
        """Submit operations in one batch."""
        pendings = [Pending() for _ in requests]
        # In an event loop, a single operation shares a message with those of other tasks.
        may_defer = len(requests) == 1 and _get_running_loop() is not None
        self.home.backend.submit_batch(requests, pendings, may_defer=may_defer)
        if len(self._sent) > 64:
            self._sent = [each for each in self._sent if not each.done()]
        self._sent += pendings
        return pendings

    def cancel(self, sent: Sequence[Pending] | None = None) -> None:
        """Cancel some or all of the reads in flight."""
        if waiting := tuple(each for each in (self._sent if sent is None else sent) if not each.done()):
            self.home.backend.cancel(waiting)


class ReadSet:
    """The read set of one table: the `completed` reads, and the log `position` of the latest."""

    def __init__(self, sender: Sender) -> None:
        self.completed: list[RecordedRead] = []
        self.position = Position(0)
        self._sender = sender

    def seed(self) -> int:
        """Return a new random seed."""
        return self._sender.seed()

    def _new(self, request: Request, keys: Sequence[Values] = (), *, is_cached: bool = False) -> RecordedRead:
        if request.isolation != "sequential":
            request = replace(request, isolation="sequential")
        return RecordedRead(request, self._check(request), keys, is_cached=is_cached)

    def start(self, request: Request, keys: Sequence[Values] = (), *, is_cached: bool = True) -> RecordedRead:
        """Submit a read."""
        read = self._new(request, keys, is_cached=is_cached)
        read.sent = self._sender.send(read.requests)
        return read

    def run(self, request: Request, *, is_cached: bool = False) -> Steps[ReadOutcome]:
        """Execute a read and record it."""
        read = self.start(request, is_cached=is_cached)
        try:
            return (yield from self.finish(read))
        except ReadCancelledError:
            self._sender.cancel(read.sent)
            raise

    @staticmethod
    def run_together(
        sender: Sender, requests: Sequence[tuple[ReadSet, Request]], cached: Sequence[RecordedRead]
    ) -> Steps[list[ReadOutcome]]:
        """Execute and record reads at consecutive log positions; revalidate `cached` in the same batch."""
        for _ in range(ATTEMPTS):
            reads = [owner._new(request) for owner, request in requests]
            sent = sender.send([x for read in reads for x in read.requests] + [read.check for read in cached])
            try:
                yield from sent
            except ReadCancelledError:
                sender.cancel(sent)
                raise
            rest = iter(sent)
            for read in reads:
                read.sent = [next(rest) for _ in read.requests]
            for read, check in zip(cached, rest, strict=True):
                if isinstance(check.exception(), ReadFailedError) or digest_of(check.result()) != read.digest:
                    raise ConflictError(CONFLICT_MESSAGE)
            pairs = [(owner, read) for (owner, _), read in zip(requests, reads, strict=True)]
            if failed := [pair for pair in pairs if any(x.exception() for x in pair[1].sent)]:
                # This records and raises the error, unless its cause has disappeared.
                yield from ReadSet.finish(*failed[0])
            elif not reads or are_consecutive([x.result().position for read in reads for x in read.sent]):
                outcomes = []
                for owner, read in pairs:
                    outcomes.append((yield from owner.finish(read)))
                return outcomes
        raise ConflictError(SCATTERED)

    def finish(self, read: RecordedRead) -> Steps[ReadOutcome]:
        """Wait for a read and record it. Repeat it if its check was not adjacent in the log."""
        for _ in range(TRIES):
            yield from read.sent
            try:
                outcomes: list[ReadOutcome] = [each.result() for each in read.sent]
            except ReadFailedError:
                return (yield from self._repeat_failed(read))
            if len(outcomes) == 1:
                self._record(read, _rows_digest(outcomes[0], read.check.parameters[-1]), outcomes[0].position)
                return outcomes[0]
            if are_consecutive([each.position for each in outcomes]):
                self._record(read, digest_of(outcomes[1]), outcomes[1].position)
                return outcomes[0]
            read.sent = self._sender.send([read.request, read.check])
        return (yield from self._finish_locally(read.request))

    def _record(self, read: RecordedRead, digest: int, position: Position) -> None:
        read.digest, read.position, read.sent = digest, position, ()
        self.position = position
        self.completed.append(read)

    def _check(self, request: Request) -> Request:
        home, key = self._sender.home, ("check", id(request.shape), len(request.parameters))
        cached = home.statements.get(key)
        if cached is None:
            shape = request.shape
            # The entry keeps the shape alive, so that its id is not reused.
            cached = shape, _check_shape(shape, shape.where, outputs_of(shape), len(request.parameters))
            home.cache(key, cached)
        return Request(
            cached[1], (*request.parameters, self._sender.seed()), request.ranges, schema=request.schema
        )

    def _repeat_failed(self, read: RecordedRead) -> Steps[ReadOutcome]:
        """Repeat a read that failed on a row, between two checks of the whole table.

        The application can act on the error, so the commit must validate it like a result.
        """
        request = read.request
        shape = _check_shape(request.shape, None, _columns(request), 0)
        read.check = check = Request(shape, (self._sender.seed(),), (FULL_RING,), schema=request.schema)
        for _ in range(TRIES):
            first, second, third = self._sender.send([check, request, check])
            yield from (first, second, third)
            after: ReadOutcome = third.result()
            is_between = second.exception() is not None or second.result().position == after.position - 1
            if is_between and first.result().position == after.position - 2:
                self._record(read, digest_of(after), after.position)
                outcome: ReadOutcome = second.result()
                return outcome
        raise ConflictError(CONFLICT_MESSAGE)

    def _finish_locally(self, request: Request) -> Steps[ReadOutcome]:
        """Finish a read in the client, from its input rows; it cannot share a batch with its check."""
        shape = request.shape
        terms = outputs_of(shape) or _columns(request)[:1]
        outputs = shape.projections or tuple(Projection(str(index), term) for index, term in enumerate(terms))
        plain = replace(shape, projections=outputs, aggregates=(), group_by=(), order=(), limit=None)
        outcome = yield from self.run(replace(request, shape=plain))
        return outcome if shape.projections else outcome_of(shape, physical_rows(outcome), outcome.position)


def digest_of(outcome: ReadOutcome) -> int:
    """Return the result of a check."""
    return sum(digests_of(each.block.partials)[each.index] for each in outcome.groups) & WORD


def _columns(request: Request) -> list[Term]:
    assert request.schema is not None
    return [ColumnRef(column.id, column.type) for column in request.schema.columns]


def _check_shape(shape: Shape, where: Term | None, outputs: Sequence[Term], seed_index: int) -> Shape:
    hashed = Apply("row_hash", (Parameter(seed_index, DataType.INT64), *outputs), DataType.INT64)
    digest = Aggregate("sum", hashed, "digest")
    return Shape(shape.kind, shape.table, shape.schema_version, where, aggregates=(digest,), names=-1)


def _rows_digest(outcome: ReadOutcome, seed: int) -> int:
    if sum(map(len, outcome.pages)) <= _SCALAR_MAX:
        return sum([hash_row(seed, *row) for row in physical_rows(outcome)]) & WORD
    first = Value(DataType.INT64, np.array([seed], np.int64))
    pages: list[Any] = [
        hash_rows([first, *map(from_column, x.columns)]).data for x in outcome.pages if len(x)
    ]
    return sum(int(page.sum()) for page in pages) & WORD
