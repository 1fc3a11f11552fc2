"""A round sends the joins that `scheduler` has collected as one batch, in which equal requests occur once.

No write lies between them, so storage executes them on one snapshot and as a team. If a storage
process refuses them because it lacks rows, they are sent again with `copies`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando._clock import time
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import Finish, count_answer
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.engine.guard import GUARD
from crescando.engine.statement.ranges import ranges_of_table
from crescando.engine.statement.relations import JoinRefusedError, Lack
from crescando.engine.statement.shape import Aggregate, JoinShape, Kind, Shape, encode_parameters
from crescando.expressions.binder.sizes import are_short, checked_size
from crescando.memory.guard import ClientGuard
from crescando.protocol.requests import Request
from crescando.query.execute.joins.copies import LARGE_BYTES, Copies
from crescando.query.execute.joins.query import UnshareableError
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.plans import ParamValues
from crescando.schema import TableSchema
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from crescando.query.execute.joins.binding import BoundJoin, JoinTemplate

CHOICE_S = 5.0
"""How long a session relies on the sizes of tables, and on a refusal that showed that rows are elsewhere."""

RENEWAL_S = 0.5
"""How long the other reads that skip the log rely on expired sizes, while one counts the rows again."""

ATTEMPTS = 4
"""Batches with copies after which a join runs in DuckDB. Each may reach other replicas."""

_LACKS = Lack.NOT_LOCAL, Lack.NOT_SHARED, Lack.NOT_STORED
"""The refusals that ask for copies, from the fewest tables to the most."""

_COUNT = (Aggregate("count", None, "n"),)


class JoinStatistics:
    """What a session has learned about the tables that it joins. A race only repeats a read."""

    def __init__(self, local_size: Callable[[int], int | None] = lambda _: None) -> None:
        self.copies = Copies()
        self.local_size = local_size
        """Returns the row count of a table, if that needs no read."""
        self._sizes: dict[int, tuple[int, float]] = {}
        self._refusal, self._renewing_s = (Lack.NOT_LOCAL, 0.0), 0.0

    @staticmethod
    def of(session: Dispatcher) -> JoinStatistics:
        """Return the instance that a session uses."""
        root = session.root
        if JoinStatistics not in root.shared:
            new = JoinStatistics(root.backend.approximate_rows) if root.has_replica else JoinStatistics()
            root.shared.setdefault(JoinStatistics, new)
        found: JoinStatistics = root.shared[JoinStatistics]
        return found

    def sizes(self, reader: Reader, schemas: Iterable[TableSchema]) -> Steps[dict[int, int]]:
        """Return the recent row counts of tables, by id."""
        now_s = time.monotonic()
        known = self._recent_sizes(now_s)
        unknown = []
        for schema in schemas:
            if schema.id in known and now_s < known[schema.id][1]:
                continue
            if (size := self.local_size(schema.id)) is None:
                unknown.append(schema)
            else:
                known[schema.id] = size, now_s + CHOICE_S
        shapes = [Shape(Kind.READ, each.id, each.version, aggregates=_COUNT) for each in unknown]
        sent = yield from reader.read(
            [Request(x, (), ranges_of_table(y), schema=y) for x, y in zip(shapes, unknown, strict=True)]
        )
        if sent:
            for schema, each in zip(unknown, sent, strict=True):
                known[schema.id] = count_answer(each.result()), now_s + CHOICE_S
            self._sizes = known
        return {table: size for table, (size, _) in known.items()}

    def known_sizes(self, tables: Iterable[int]) -> dict[int, int] | None:
        """Like `sizes`, but return None instead of reading. One caller at a time renews expired sizes."""
        now_s, known, sizes = time.monotonic(), self._sizes, {}
        for table in tables:
            is_recent = table in known and now_s < known[table][1]
            if not is_recent and (size := self.local_size(table)) is not None:
                known = self._sizes = {**self._recent_sizes(now_s), table: (size, now_s + CHOICE_S)}
            if table not in known:
                return None
            if now_s >= max(known[table][1], self._renewing_s):
                self._renewing_s = now_s + RENEWAL_S
                return None
            sizes[table] = known[table][0]
        return sizes

    def _recent_sizes(self, now_s: float) -> dict[int, tuple[int, float]]:
        return {table: entry for table, entry in self._sizes.copy().items() if now_s < entry[1] + CHOICE_S}

    def note_refusal(self, reason: Lack) -> None:
        """Remember why a storage process has refused a join."""
        self._refusal = reason, time.monotonic() + CHOICE_S

    @property
    def expects_copies(self) -> bool:
        """Whether a storage process has recently lacked rows."""
        return time.monotonic() < self._refusal[1]

    def remote_tables(self, bound: BoundJoin) -> set[int]:
        """Return the tables of a join that are expected to need copies."""
        reason, _ = self._refusal
        if not self.expects_copies:
            return set()
        if reason == Lack.NOT_STORED:
            return set(bound.schemas) - {bound.shape.table}
        placement = bound.plan.placement
        return placement.remote if reason == Lack.NOT_SHARED else placement.remote - placement.references


@dataclass(eq=False, slots=True)
class JoinStatement:
    """One execution of a join."""

    template: JoinTemplate
    values: ParamValues
    outcome: Answer | Exception | None = None
    """Set by its round, or by a cancellation."""


@dataclass(eq=False, slots=True)
class _RoundRead:
    bound: BoundJoin
    parameters: tuple[Any, ...]
    statements: list[tuple[JoinStatement, Finish[Answer]]] = field(default_factory=list)
    sent: Pending | None = None
    warnings: tuple[str, ...] = ()

    @property
    def is_wanted(self) -> bool:
        return any(each.outcome is None for each, _ in self.statements)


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
            self._reader.cancel(x.sent for x in self._reads if x.sent is not None and not x.is_wanted)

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
        reads, is_repeated = self._reads, False
        for _ in range(ATTEMPTS + 1):
            if not (reads := [each for each in reads if each.is_wanted]):
                return
            sent = self._reader.send((yield from self._requests(reads, sizes, resends=is_repeated)))
            for read, pending in zip(reads, sent, strict=True):
                read.sent = pending
            self.cancel_unwanted()
            yield from reversed(sent)
            refusals = {x.lack for each in sent if isinstance(x := each.exception(), JoinRefusedError)}
            is_repeated = Lack.COPY_MISSING in refusals
            for reason in filter(refusals.__contains__, _LACKS):
                self._statistics.note_refusal(reason)
            for read, pending in zip(reads, sent, strict=True):
                if not isinstance(pending.exception(), JoinRefusedError):
                    _finish(read, pending)

    def _bind(self, sizes: dict[int, int]) -> None:
        reads: dict[Hashable, _RoundRead] = {}
        shapes: dict[BoundJoin, BoundJoin] = {}
        by_encoding: dict[bytes, BoundJoin] = {}
        for each in self.statements:
            try:
                bound, parameters, finish = each.template.bind(each.values, sizes)
                self._statistics.remote_tables(bound)  # An invalid join must fail alone.
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                each.outcome = each.outcome or error
                continue
            if bound not in shapes:
                shapes[bound] = by_encoding.setdefault(bound.shape.encode(), bound)
            # Python's equality would merge 0.0 and -0.0.
            key = shapes[bound], encode_parameters(bound.shape, parameters)
            reads.setdefault(key, _RoundRead(shapes[bound], parameters)).statements.append((each, finish))
        self._reads = list(reads.values())

    def _requests(
        self, reads: Sequence[_RoundRead], sizes: dict[int, int], *, resends: bool
    ) -> Steps[list[Request]]:
        """Return the request of each read. The first of a shape carries the copies that may be missing."""
        requests, n_bytes, bytes_max = [], 0, self._reader.backend.request_bytes_max
        is_divided = bool(self._reader.backend.borders())
        shapes: dict[BoundJoin, tuple[JoinShape, tuple[Any, ...]]] = {}
        for each in reads:
            schemas, sent = each.bound.schemas, list[Any]()
            plain = each.bound.floating if self._reader.floats else each.bound.shape
            is_untried = each.sent is None and self._reader.backend.is_partitioned
            local = each.bound.local_ranges(each.parameters) if is_untried else ()
            if each.bound not in shapes and not local:
                shapes[each.bound] = plain, ()
                if remote := tuple(sorted(self._statistics.remote_tables(each.bound))):
                    yield from self._begin_copying()
                    wanted = {table: sizes[table] for table in remote}
                    of_shape = [other for other in reads if other.bound is each.bound]
                    warnings = self._statistics.copies.warnings(each.bound.plan, wanted)
                    for other in of_shape:
                        other.warnings = warnings
                    executions = [other.parameters for other in of_shape]
                    copies = self._statistics.copies.current(
                        self._reader, each.bound.plan, wanted, executions
                    )
                    for copy in (yield from copies):
                        data = copy.data if resends or not copy.is_sent else None
                        sent += copy.token, data
                        n_bytes += len(data or b"")
                        copy.is_sent = True
                    tokens = tuple(x for token in sent[::2] for x in (token, None))
                    shapes[each.bound] = each.bound.with_copies(remote), tokens
            shape, tokens = (plain, ()) if local else shapes[each.bound]
            parameters = *each.parameters, *(sent or tokens)
            ranges = local or (each.bound.ranges(each.parameters) if is_divided else (FULL_RING,))
            request = Request(shape, parameters, ranges, schema=schemas[shape.table])
            requests.append(request if are_short(parameters) else checked_size(request, bytes_max))
        if n_bytes < LARGE_BYTES:
            self._end_copying()
        return requests

    def _begin_copying(self) -> Steps[None]:
        """Wait for a turn, and only then take the snapshot, so that a waiting round retains nothing."""
        if self._ticket is None and not self._reader.is_cancelled:
            ticket = self._ticket = self._statistics.copies.turnstile.enter()
            yield ticket
        yield from self._reader.pin()

    def _end_copying(self) -> None:
        if (ticket := self._ticket) is not None:
            self._ticket = None
            self._statistics.copies.turnstile.leave(ticket)


def _check_wanted(statement: JoinStatement) -> None:
    if isinstance(statement.outcome, Exception):
        raise statement.outcome


def _finish(read: _RoundRead, sent: Pending) -> None:
    for statement, finish in read.statements:
        if statement.outcome is None:
            try:
                # A caller that runs its own round has a guard, which also knows its deadline.
                if GUARD.get():
                    answer = finish(sent.result())
                else:
                    answer = ClientGuard(partial(_check_wanted, statement)).run(finish, sent.result())
                statement.outcome = replace(answer, warnings=read.warnings) if read.warnings else answer
            except Exception as error:  # noqa: BLE001  # The waiter receives it.
                statement.outcome = error
