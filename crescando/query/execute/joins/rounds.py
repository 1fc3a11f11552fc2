"""A round sends the joins that `scheduler` has collected as one batch, in which equal requests occur once.

No write lies between them, so storage executes them on one snapshot and as a team. If storage
processes lack rows, the joins are `distributed`, and take their steps together.
"""

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.merge import Finish
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.client.memory.guard import ClientGuard
from crescando.compute.guard import GUARD
from crescando.compute.statement.relations import JoinRefusedError, Lack
from crescando.compute.statement.row_errors import LargeResultError
from crescando.compute.statement.shape import encode_parameters
from crescando.errors import QueryMemoryError, ReadFailedError
from crescando.expressions.binder.sizes import are_short, checked_size
from crescando.query.execute.joins.copies import LARGE_BYTES
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.reader import Reader, Reading
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.plans import ParamValues
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.types import FULL_RING, Scope

if TYPE_CHECKING:
    from crescando.query.execute.joins.binding import BoundJoin, JoinTemplate
    from crescando.query.execute.joins.distributed.execution import Execution

ATTEMPTS = 4
"""Refusals after which a join is cut instead. Each attempt may reach other replicas."""

CONCURRENT_BYTES = 64 << 20
"""The bytes that the distributed joins of a round may move at a time."""

_LACKS = Lack.NOT_LOCAL, Lack.NOT_SHARED, Lack.NOT_STORED
"""The refusals that ask for copies, from the fewest tables to the most."""

_Result = tuple[ReadOutcome, tuple[str, ...]] | None
"""The outcome of a join and its warnings, or None if it must be planned again."""


@dataclass(eq=False, slots=True)
class JoinStatement:
    """One execution of a join."""

    template: JoinTemplate
    values: ParamValues
    may_be_cut: bool = False
    """Whether its fallback reads fragments, which may move fewer bytes than copies."""
    outcome: Answer | Exception | None = None
    """Set by its round, or by a cancellation."""


@dataclass(eq=False, slots=True)
class _RoundRead:
    bound: BoundJoin
    parameters: tuple[Any, ...]
    statements: list[tuple[JoinStatement, Finish[Answer]]] = field(default_factory=list)
    sent: Sequence[Pending] = ()
    """Its part of the latest batch."""
    refusal: Lack | None = None
    is_cautious: bool = False
    """See `Layout.is_cautious`."""

    @property
    def is_wanted(self) -> bool:
        return any(each.outcome is None for each, _ in self.statements)

    def fail(self, error: Exception) -> None:
        for each, _ in self.statements:
            each.outcome = error if each.outcome is None else each.outcome

    def advance(self, reading: Reading[_Result], is_started: bool) -> Sequence[Request]:
        """Return its next requests, or none once it has ended."""
        sent, self.sent = self.sent, ()
        try:
            return reading.send(sent) if is_started else next(reading)
        except StopIteration as stop:
            if stop.value is not None:
                _finish(self, *stop.value)
        except JoinRefusedError as error:
            self.refusal = error.lack
        except Exception as error:  # noqa: BLE001  # The waiters receive it.
            self.fail(error)
        return ()


class JoinRound:
    """Executes statements together, and then calls `publish` with them."""

    def __init__(
        self, reader: Reader, statistics: JoinStatistics, publish: Callable[[JoinRound], None]
    ) -> None:
        self._reader, self._statistics, self._publish = reader, statistics, publish
        self.statements: list[JoinStatement] = []
        self._reads: list[_RoundRead] = []
        self._is_started = False
        self._ticket: Promise[None] | None = None

    def cancel_unwanted(self) -> None:
        """Cancel the reads that no statement needs any longer."""
        if self._is_started and all(each.outcome is not None for each in self.statements):
            self._reader.cancel_all()
            self._end_copying()
        else:
            self._reader.cancel(sent for x in self._reads if not x.is_wanted for sent in x.sent)

    def steps(self) -> Steps[None]:
        """Set and publish the outcome of every statement."""
        error: Exception = UnshareableError()
        self._is_started = True
        try:
            yield from self._execute()
        except Exception as caught:  # noqa: BLE001  # The waiters receive it.
            error = caught
        finally:
            self._end_copying()
            self._reader.close()
            self._reads = []
        for each in self.statements:
            each.outcome = error if each.outcome is None else each.outcome
        self.publish()

    def publish(self) -> None:
        """Pass on the statements, which must all have an outcome."""
        self._publish(self)

    def _execute(self) -> Steps[None]:
        schemas = {
            table: schema for each in self.statements for table, schema in each.template.schemas.items()
        }
        sizes = yield from self._statistics.sizes(self._reader, schemas.values())
        self._bind(sizes)
        for _ in range(ATTEMPTS + 1):
            if not (reads := [each for each in self._reads if each.is_wanted]):
                return
            plain, executions = yield from self._plan(reads, sizes)
            readings, n_bytes = dict(plain), 0.0
            for read, execution in executions.items():
                if n_bytes and n_bytes + execution.schedule.moved_bytes > CONCURRENT_BYTES:
                    yield from self._perform(readings)
                    readings, n_bytes = {}, 0.0
                readings[read] = self._distributed(read, execution)
                n_bytes += execution.schedule.moved_bytes
            yield from self._perform(readings)
            for reason in filter({each.refusal for each in reads}.__contains__, _LACKS):
                self._statistics.note_refusal(reason)

    def _bind(self, sizes: dict[int, int]) -> None:
        reads: dict[Hashable, _RoundRead] = {}
        shapes: dict[BoundJoin, BoundJoin] = {}
        by_encoding: dict[bytes, BoundJoin] = {}
        for each in self.statements:
            try:
                bound, parameters, finish = each.template.bind(each.values, sizes)
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                each.outcome = each.outcome or error
                continue
            if bound not in shapes:
                shapes[bound] = by_encoding.setdefault(bound.shape.encode(), bound)
            # Python's equality would merge 0.0 and -0.0.
            key = shapes[bound], encode_parameters(bound.shape, parameters)
            reads.setdefault(key, _RoundRead(shapes[bound], parameters)).statements.append((each, finish))
        self._reads = list(reads.values())

    def _plan(
        self, reads: Sequence[_RoundRead], sizes: dict[int, int]
    ) -> Steps[tuple[dict[_RoundRead, Reading[_Result]], dict[_RoundRead, Execution]]]:
        """Return the reads that are sent as they were bound, and the executions of the others."""
        plain: dict[_RoundRead, Reading[_Result]] = {}
        distributed: dict[tuple[BoundJoin, bool], list[_RoundRead]] = {}
        for read in reads:
            try:
                is_untried = read.refusal is None and self._reader.backend.is_partitioned
                local = read.bound.local_ranges(read.parameters) if is_untried else ()
                if local or not self._statistics.is_distributed(self._reader, read.bound, sizes):
                    plain[read] = self._plain(read, local)
                else:
                    distributed.setdefault((read.bound, read.is_cautious), []).append(read)
            except Exception as error:  # noqa: BLE001  # An invalid join must fail alone.
                read.fail(error)
        executions: dict[_RoundRead, Execution] = {}
        for of_shape in distributed.values():
            executions |= (found := (yield from self._executions(of_shape, sizes)))
            plain |= {x: self._plain(x, ()) for x in of_shape if x.is_wanted and x not in found}
        if executions and sum(each.planned_bytes for each in executions.values()) < LARGE_BYTES:
            self._end_copying()
        return plain, executions

    def _executions(
        self, reads: Sequence[_RoundRead], sizes: dict[int, int]
    ) -> Steps[dict[_RoundRead, Execution]]:
        """Prepare the reads of one shape. The result is empty if they need no copies after all."""
        reader, distributor, first = self._reader, self._statistics.distributor, reads[0]
        plan = yield from distributor.plan(
            reader, first.bound, first.parameters, sizes, self._statistics.lack, is_cautious=first.is_cautious
        )
        for statement, _ in (each for read in reads for each in read.statements):
            if statement.may_be_cut and statement.outcome is None and plan.prefers_fragments:
                statement.outcome = UnshareableError("its fragments move fewer bytes")
        if not (plan.needs_copies and any(each.is_wanted for each in reads)):
            return {}
        yield from self._begin_copying()
        plan, copies = yield from distributor.with_copies(reader, plan)
        return {x: plan.execution(reader, x.parameters, copies) for x in reads if x.is_wanted}

    def _plain(self, read: _RoundRead, local: Scope) -> Reading[_Result]:
        bound, backend = read.bound, self._reader.backend
        ranges = local or (bound.ranges(read.parameters) if backend.config.borders() else (FULL_RING,))
        shape = bound.floating if self._reader.floats else bound.shape
        request = Request(shape, read.parameters, ranges, schema=bound.schemas[shape.table])
        if not are_short(read.parameters):
            checked_size(request, backend.request_bytes_max)
        (sent,) = yield [request]
        return sent.result(), ()

    def _distributed(self, read: _RoundRead, execution: Execution) -> Reading[_Result]:
        try:
            outcome = yield from execution.outcome()
        except ReadFailedError as error:
            if isinstance(error, LargeResultError | QueryMemoryError) or not execution.is_rearranged:
                raise
            read.is_cautious = True
            return None
        return outcome, self._statistics.distributor.note_execution(execution)

    def _perform(self, readings: dict[_RoundRead, Reading[_Result]]) -> Steps[None]:
        """Send the next requests of all reads as one batch, until each has ended."""
        is_started = False
        while readings:
            batches = {x: x.advance(y, is_started) for x, y in readings.items() if x.is_wanted}
            readings = {read: readings[read] for read, requests in batches.items() if requests}
            sent = self._reader.send([each for requests in batches.values() for each in requests])
            own, is_started = iter(sent), True
            for read in readings:
                read.sent = list(islice(own, len(batches[read])))
            if sent:
                self.cancel_unwanted()
            yield from reversed(sent)

    def _begin_copying(self) -> Steps[None]:
        """Wait for a turn. The snapshot is taken only then, so that a waiting round retains nothing."""
        if self._ticket is None and not self._reader.is_cancelled:
            ticket = self._ticket = self._statistics.copies.turnstile.enter()
            yield ticket

    def _end_copying(self) -> None:
        if (ticket := self._ticket) is not None:
            self._ticket = None
            self._statistics.copies.turnstile.leave(ticket)


def _check_wanted(statement: JoinStatement) -> None:
    if isinstance(statement.outcome, Exception):
        raise statement.outcome


def _finish(read: _RoundRead, outcome: ReadOutcome, warnings: tuple[str, ...]) -> None:
    for statement, finish in read.statements:
        if statement.outcome is None:
            try:
                # A caller that runs its own round has a guard, which also knows its deadline.
                if GUARD.get():
                    answer = finish(outcome)
                else:
                    answer = ClientGuard(partial(_check_wanted, statement)).run(finish, outcome)
                statement.outcome = replace(answer, warnings=warnings) if warnings else answer
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                statement.outcome = error
