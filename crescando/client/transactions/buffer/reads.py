"""Execute and record a transaction's reads of stored rows, each with the check that validates it later.

A *check* is an aggregate query that sums a seeded hash over the read's outputs for all matching rows, before
aggregation. If it returns the same digest at another log position, the read's result is the same. For a read
with LIMIT, it covers only the rows up to the last one; see `limits`.

A commit must not depend on a function plug-in, so the check of a read that calls one hashes its inputs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.bulk.snapshot import Snapshot
from crescando.client.execution.local_rows import outcome_of, outputs_of, physical_rows
from crescando.client.execution.together import ATTEMPTS, SCATTERED, are_consecutive
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.buffer.layout import TableLayout, Values
from crescando.client.transactions.buffer.limits import KEYS_MAX, LimitedShape
from crescando.client.transactions.sender import Sender
from crescando.compute.expressions.row_hash import WORD, hash_each, hash_rows
from crescando.compute.expressions.values import Value, from_column
from crescando.compute.functions import plugins
from crescando.compute.statement.row_errors import LargeResultError
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Parameter, Projection, Shape, Term
from crescando.engine.fallible import fallible_parts
from crescando.engine.validate import columns_of, terms_of
from crescando.errors import ConflictError, ReadCancelledError, ReadFailedError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE, digests_of
from crescando.roles.protocol.requests import ReadOutcome, Request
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
    requests: Sequence[Request]
    """What is submitted: the read in some form, and its check if the returned rows do not give the digest."""
    limited: LimitedShape | None = None
    sent: Sequence[Pending] = ()
    digest: int | None = None
    """None for a check that has not run yet, which a snapshot allows until the commit."""
    positions: Sequence[int] = ()
    """The log positions of the submitted requests, between which no other operation lies."""
    is_cached: bool = False
    """Whether the client keeps the rows for later statements."""
    checks_inputs: bool = False
    """Whether the check is an `_input_check`, whose digest does not follow from the returned rows."""

    @property
    def is_lookup(self) -> bool:
        """Whether it reads one row by key, which is cheaper than its check."""
        return len(self.keys) == 1

    @property
    def repeat(self) -> Request:
        """The cheapest request that validates the read in the client."""
        return self.request if self.is_lookup else self.check

    def agrees_with(self, repeated: ReadOutcome) -> bool:
        """Return whether the result of `repeat` shows the read to be unchanged."""
        seed = self.check.parameters[-1]
        return self.digest == (_rows_digest(repeated, seed) if self.is_lookup else digest_of(repeated))


class ReadSet:
    """The read set of one table: the `completed` reads, and the log `position` of the latest."""

    def __init__(self, sender: Sender) -> None:
        self.completed: list[RecordedRead] = []
        self.position = Position(0)
        self.sender = sender

    def seed(self) -> int:
        """Return a new random seed."""
        return self.sender.seed()

    def _new(self, request: Request, keys: Sequence[Values] = (), *, is_cached: bool = False) -> RecordedRead:
        request, shape = _sequential(request), request.shape
        (check, checks_inputs), limited = self._check(request), None
        if shape.limit is not None and request.parameters[shape.limit.index] and not checks_inputs:
            limited = self._limited(request)
        if limited is not None:
            requests = [limited.widened(request)]
        elif (
            shape.projections and shape.limit is None and not checks_inputs
        ) or self.sender.snapshot is not None:
            requests = [request]
        else:
            requests = [request, check]
        return RecordedRead(
            request, check, keys, requests, limited, is_cached=is_cached, checks_inputs=checks_inputs
        )

    def _limited(self, request: Request) -> LimitedShape | None:
        home, key = self.sender.home, ("limited", id(request.shape))
        limited: LimitedShape | None = home.statements.get(key)
        if limited is None:
            assert request.schema is not None
            home.cache(key, limited := LimitedShape(request.shape, request.schema))
        return limited if len(limited.keys) <= KEYS_MAX else None

    def start(self, request: Request, keys: Sequence[Values] = (), *, is_cached: bool = True) -> RecordedRead:
        """Submit a read."""
        read = self._new(request, keys, is_cached=is_cached)
        read.sent = self.sender.send(read.requests)
        return read

    def run(self, request: Request, *, is_cached: bool = False) -> Steps[ReadOutcome]:
        """Execute a read and record it."""
        read = self.start(request, is_cached=is_cached)
        try:
            return (yield from self.finish(read))
        except ReadCancelledError:
            self.sender.cancel(read.sent)
            raise

    @staticmethod
    def run_unrecorded(sender: Sender, requests: Sequence[Request]) -> Steps[list[ReadOutcome]]:
        """Execute reads at consecutive log positions, without recording them for the commit."""
        for _ in range(ATTEMPTS):
            sent = yield from _send_validating(sender, list(map(_sequential, requests)), ())
            outcomes: list[ReadOutcome] = [each.result() for each in sent]
            if not outcomes or are_consecutive([each.position for each in outcomes]):
                return outcomes
        raise ConflictError(SCATTERED)

    @staticmethod
    def run_together(
        sender: Sender, requests: Sequence[tuple[ReadSet, Request]], cached: Sequence[RecordedRead]
    ) -> Steps[list[ReadOutcome]]:
        """Execute and record reads at consecutive log positions; revalidate `cached` in the same batch."""
        for _ in range(ATTEMPTS):
            reads = [owner._new(request) for owner, request in requests]
            rest = iter((yield from _send_validating(sender, [x for y in reads for x in y.requests], cached)))
            for read in reads:
                read.sent = [next(rest) for _ in read.requests]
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
            except LargeResultError:  # The application does not see it, and the stream is recorded.
                self.sender.cancel(read.sent)
                raise
            except ReadFailedError:
                return (yield from self._repeat_failed(read))
            positions = [each.position for each in outcomes]
            if len(outcomes) > 1:
                if are_consecutive(positions):
                    self._record(read, digest_of(outcomes[1]), positions)
                    return outcomes[0]
            elif read.limited is None:
                shape, seed = read.request.shape, read.check.parameters[-1]
                is_complete = shape.projections and shape.limit is None and not read.checks_inputs
                self._record(read, _rows_digest(outcomes[0], seed) if is_complete else None, positions)
                return outcomes[0]
            elif resolved := read.limited.resolve(read.request, outcomes[0]):
                outcome, bounded, rows = resolved
                read.check, _ = self._check(bounded)
                self._record(read, _rows_digest(rows, read.check.parameters[-1]), positions)
                return outcome
            read.sent = self.sender.send([read.request, read.check])
        if read.checks_inputs:
            raise ConflictError(SCATTERED)
        return (yield from self._finish_locally(read.request))

    def start_check(self, snapshot: Snapshot, request: Request) -> RecordedRead:
        """Begin to record a read that the caller runs on a snapshot. `finish_check` must follow.

        The caller may stop before a row that fails, so the check must not fail on any.
        """
        check, checks_inputs = self._check(request)
        if any(any(fallible_parts(each)) for each in terms_of(request.shape)):
            check, checks_inputs = replace(check, shape=_input_check(request, len(request.parameters))), True
        read = RecordedRead(
            request, check, (), (), checks_inputs=checks_inputs, positions=(snapshot.position,)
        )
        if self.sender.snapshot is None:  # Otherwise it is the same state, and the check can be postponed.
            read.sent = (self.sender.send_to(snapshot, check),)
        return read

    def finish_check(self, read: RecordedRead) -> Steps[None]:
        """Wait for the digest of a read from `start_check`, and record it."""
        yield from read.sent
        self._record(read, digest_of(read.sent[0].result()) if read.sent else None, read.positions)

    def record_table(self, layout: TableLayout) -> Steps[None]:
        """Have the commit require that a whole table is unchanged."""
        check, _ = self._check(layout.read(None, ()))
        (outcome,) = yield from self.run_unrecorded(self.sender, [check])
        self._record(RecordedRead(check, check, (), ()), digest_of(outcome), [outcome.position])

    def _record(self, read: RecordedRead, digest: int | None, positions: Sequence[int]) -> None:
        read.digest, read.positions, read.sent = digest, positions, ()
        self.position = Position(positions[-1])
        self.completed.append(read)

    def compute_digests(self) -> Steps[None]:
        """Run the checks that were postponed, on the snapshot that their reads saw."""
        if postponed := [each for each in self.completed if each.digest is None]:
            sent = self.sender.send([each.check for each in postponed])
            yield from sent
            for read, check in zip(postponed, sent, strict=True):
                read.digest = digest_of(check.result())

    def _check(self, request: Request) -> tuple[Request, bool]:
        """Return the check of a read, and `RecordedRead.checks_inputs`."""
        home, key = self.sender.home, ("check", id(request.shape), len(request.parameters))
        cached = home.statements.get(key)
        if cached is None:
            shape, seed_index = request.shape, len(request.parameters)
            if checks_inputs := plugins.has_call(terms_of(shape)):
                check = _input_check(request, seed_index)
            else:
                check = check_shape(shape, shape.where, outputs_of(shape), seed_index)
            # The entry keeps the shape alive, so that its id is not reused.
            cached = shape, check, checks_inputs
            home.cache(key, cached)
        _, check, checks_inputs = cached
        parameters = (*request.parameters, self.sender.seed())
        return Request(check, parameters, request.ranges, schema=request.schema), checks_inputs

    def _repeat_failed(self, read: RecordedRead) -> Steps[ReadOutcome]:
        """Repeat a read that failed on a row, between two checks of the whole table.

        The application can act on the error, so the commit must validate it like a result.
        """
        request = read.request
        shape = check_shape(request.shape, None, _columns(request), 0)
        read.check = check = Request(shape, (self.sender.seed(),), (FULL_RING,), schema=request.schema)
        for _ in range(TRIES):
            first, second, third = self.sender.send([check, request, check])
            yield from (first, second, third)
            after: ReadOutcome = third.result()
            between = second.result().position if second.exception() is None else after.position - 1
            positions = [first.result().position, between, after.position]
            if self.sender.snapshot or positions == [after.position - back for back in (2, 1, 0)]:
                self._record(read, digest_of(after), positions)
                outcome: ReadOutcome = second.result()
                return outcome
        raise ConflictError(CONFLICT_MESSAGE)

    def _finish_locally(self, request: Request) -> Steps[ReadOutcome]:
        """Finish a read in the client, from its input rows; it cannot share a batch with its check."""
        shape = request.shape
        terms = outputs_of(shape) or _columns(request)[:1]
        outputs = shape.projections or tuple(Projection(str(index), term) for index, term in enumerate(terms))
        plain = replace(shape, projections=outputs, aggregates=(), group_by=(), order=(), limit=None)
        if shape.group_filter is not None:
            plain = replace(plain, group_filter=None)
        outcome = yield from self.run(replace(request, shape=plain))
        return outcome if shape.projections else outcome_of(shape, physical_rows(outcome), outcome.position)


def _sequential(request: Request) -> Request:
    return request if request.isolation == "sequential" else replace(request, isolation="sequential")


def _send_validating(
    sender: Sender, requests: list[Request], cached: Sequence[RecordedRead]
) -> Steps[list[Pending]]:
    """Submit reads and wait for them. Raise `ConflictError` if one of `cached` has changed by then."""
    sent = sender.send(requests + [read.check for read in cached])
    try:
        yield from sent
    except ReadCancelledError:
        sender.cancel(sent)
        raise
    for read, check in zip(cached, sent[len(requests) :], strict=True):
        if isinstance(check.exception(), ReadFailedError) or digest_of(check.result()) != read.digest:
            raise ConflictError(CONFLICT_MESSAGE)
    return sent[: len(requests)]


def digest_of(outcome: ReadOutcome) -> int:
    """Return the result of a check."""
    return sum(digests_of(each.block.partials)[each.index] for each in outcome.groups) & WORD


def counting(read: Request) -> Request:
    """Return a request for the number of rows that a read selects; see `count_of`."""
    shape, count = read.shape, Aggregate("count", None, "n")
    counted = Shape(shape.kind, shape.table, shape.schema_version, shape.where, aggregates=(count,), names=-1)
    return replace(read, shape=counted)


def count_of(outcome: ReadOutcome) -> int:
    """Return the result of a `counting` request."""
    return sum(each.block.count(each.index) for each in outcome.groups)


def _columns(request: Request) -> list[Term]:
    assert request.schema is not None
    return [ColumnRef(column.id, column.type) for column in request.schema.columns]


def check_shape(shape: Shape, where: Term | None, outputs: Sequence[Term], seed_index: int) -> Shape:
    """Return the shape that sums a hash of `outputs` over the matching rows."""
    hashed = Apply("hash_row", (Parameter(seed_index, DataType.INT64), *outputs), DataType.INT64)
    digest = Aggregate("sum", hashed, "digest")
    return Shape(shape.kind, shape.table, shape.schema_version, where, aggregates=(digest,), names=-1)


def _input_check(request: Request, seed_index: int) -> Shape:
    """Return a check of all columns that a read uses, in the rows that its infallible conditions select.

    Those exclude the calls of plug-ins, and any condition that such a call might guard against failure.
    """
    shape = request.shape
    used = frozenset[int]().union(*map(columns_of, terms_of(shape)))
    columns = [each for each in _columns(request) if columns_of(each) <= used]
    conditions = _infallible_conditions(shape.where)
    where = Apply("and", conditions, DataType.BOOL) if len(conditions) > 1 else next(iter(conditions), None)
    return check_shape(shape, where, columns, seed_index)


def _infallible_conditions(where: Term | None) -> tuple[Term, ...]:
    if isinstance(where, Apply) and where.op == "and":
        return tuple(part for each in where.args for part in _infallible_conditions(each))
    return () if where is None or any(fallible_parts(where)) else (where,)


def _rows_digest(outcome: ReadOutcome, seed: int) -> int:
    if sum(map(len, outcome.pages)) <= _SCALAR_MAX:
        return sum(hash_each(seed, [*physical_rows(outcome)])) & WORD
    first = Value(DataType.INT64, np.array([seed], np.int64))
    pages: list[Any] = [
        hash_rows([first, *map(from_column, x.columns)]).data for x in outcome.pages if len(x)
    ]
    return sum(int(page.sum()) for page in pages) & WORD
