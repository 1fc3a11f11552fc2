"""Refuse an update that would lengthen values beyond the free memory, before it is sent.

Every replica must apply a logged write, and the size of an update's request says nothing about the strings
that it computes. So the client first measures them with a read, which is bounded and can be cancelled. A
transaction evaluates its updates itself, and counts their strings in `LocalGrowth`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from crescando._threads import Future
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import merged_groups
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import resolve
from crescando.client.futures.waiting import Steps
from crescando.engine.guard import BATCH_BYTES
from crescando.engine.memory import NoRoomError
from crescando.engine.statement.functions import can_cast
from crescando.engine.statement.shape import Aggregate, Apply, Assignment, ColumnRef, Parameter, Term
from crescando.errors import MEMORY_FULL, MemoryFullError, QueryMemoryError, ReadFailedError
from crescando.memory.pool import POOL, RETRY_S, SMALL_BYTES
from crescando.protocol.requests import Request
from crescando.schema import DataType, ReferencePartition
from crescando.transactions.guarded import Guard
from crescando.transactions.infallible import conjuncts, is_by_key, is_total
from crescando.types import KeyRange

UNCHECKED_BYTES = 1 << 20
"""Less growth is left to the limit of ordinary writes."""

WORKING_FACTOR = 2
"""Storage holds the computed strings, and their copy in the table."""

AMPLE_FACTOR = 16
"""With room for this many times all new strings, counting the distinct ones is not worth another scan."""

_LONG_LENGTH = 256

_ONE_KEY = (KeyRange(0, 0),)


def may_lengthen(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether a write computes strings from the values of any number of rows."""
    return write.shape.computes_strings and not is_by_key(dispatcher, write)


def admit(
    dispatcher: Dispatcher, updates: Sequence[Request], pause: Callable[[float], Steps[None]]
) -> Steps[AbstractContextManager[object]]:
    """Raise unless the results of some updates fit. The caller sends them inside the returned context."""
    measurements = [
        _Measurement(dispatcher, update, assignment)
        for update in updates
        for assignment in filter(_is_measured, update.shape.assignments)
    ]
    n_bytes = 0
    try:
        for each in measurements:
            n_bytes += yield from each.total_bytes()
        if n_bytes > SMALL_BYTES and not (yield from _has_ample_room(dispatcher, updates[0], n_bytes)):
            n_bytes = 0
            for each in measurements:
                n_bytes += yield from each.distinct_bytes()
    finally:
        if unfinished := tuple(each.sent for each in measurements if not each.sent.done()):
            dispatcher.backend.cancel(unfinished)
    if n_bytes <= UNCHECKED_BYTES:
        return nullcontext()
    yield from require_room(dispatcher, updates[0], n_bytes)
    reservation = POOL.reservation(is_revocable=False)
    try:
        reservation.grow(WORKING_FACTOR * n_bytes * dispatcher.has_replica)
    except NoRoomError:
        while not reservation.try_again():
            yield from pause(RETRY_S)
        yield from require_room(dispatcher, updates[0], n_bytes)  # Another update may have run.
    return reservation


def _has_ample_room(dispatcher: Dispatcher, update: Request, n_bytes: int) -> Steps[bool]:
    if dispatcher.has_replica and POOL.available_bytes() < AMPLE_FACTOR * n_bytes:
        return False
    try:
        yield from require_room(dispatcher, update, AMPLE_FACTOR * n_bytes)
    except MemoryFullError:
        return False
    return True


def require_room(dispatcher: Dispatcher, update: Request, n_bytes: int) -> Steps[None]:
    """Raise `MemoryFullError` unless each storage process can take its share of some more bytes."""
    assert update.schema is not None
    backend = dispatcher.backend
    everyone, replicas = backend.ring_members(), backend.ring_members(_ONE_KEY)
    yield from (everyone, replicas)
    rooms = {process: backend.ask_room(process) for process in everyone.result()}
    yield from rooms.values()
    is_reference = isinstance(update.schema.partition, ReferencePartition)
    share = n_bytes if is_reference else n_bytes * len(replicas.result()) // max(len(rooms), 1)
    for process, reply in rooms.items():
        # A process that does not reply is failing, and must not prevent the write.
        if reply.exception() is None and (room := reply.result()) is not None and room < share:
            raise MemoryFullError(
                f"{MEMORY_FULL}: the update of table {update.schema.name!r} would add {share >> 20:,} MiB to "
                f"{process}, which has room for {room >> 20:,} MiB; update fewer rows, assign shorter "
                "values, or raise CRESCANDO_MEMORY or storage.memory_bytes"
            )


class LocalGrowth:
    """The strings that the updates of a transaction compute in the client for one table."""

    def __init__(self) -> None:
        self._long: dict[str | bytes, str | bytes] = {}
        self._n_bytes = self._claimed_bytes = self._admitted_bytes = 0
        self._unpaused_bytes = 0

    def added(self, new: Any, old: Any) -> Any:
        """Count a new value of a column, and return it. Equal long values become one object."""
        if not isinstance(new, str | bytes) or new == old:
            return new
        self._unpaused_bytes += len(new)
        if len(new) >= _LONG_LENGTH:
            if (known := self._long.get(new)) is not None:
                return known
            self._long[new] = new
        self._n_bytes += len(new)
        if self._n_bytes > self._claimed_bytes + UNCHECKED_BYTES:
            self._claimed_bytes = self._n_bytes
            try:  # The commit computes them again.
                POOL.reservation().claim(self._n_bytes - self._admitted_bytes, may_wait=False)
            except QueryMemoryError:
                self._forget_statement()
                raise
        return new

    def give_way(self, dispatcher: Dispatcher) -> Steps[None]:
        """Pause after each batch of strings, since the caller may be the event loop of many sessions."""
        if self._unpaused_bytes > BATCH_BYTES:
            self._unpaused_bytes, paused = 0, Future[None]()
            dispatcher.backend.call_later(0, partial(resolve, paused, None))
            try:
                yield paused
            except GeneratorExit:
                self._forget_statement()
                raise

    def require_room(self, dispatcher: Dispatcher, update: Request) -> Steps[None]:
        """After a statement, raise unless storage can take all strings so far."""
        self._long = {}
        if self._n_bytes > self._admitted_bytes + UNCHECKED_BYTES:
            try:
                yield from require_room(dispatcher, update, self._n_bytes)
            except MemoryFullError:
                self._forget_statement()
                raise
            self._admitted_bytes = self._n_bytes

    def _forget_statement(self) -> None:
        self._long, self._n_bytes, self._claimed_bytes = {}, self._admitted_bytes, self._admitted_bytes


def _is_measured(assignment: Assignment) -> bool:
    kind = assignment.term.type
    return assignment.computes_strings and (kind is DataType.BYTES or can_cast(kind, DataType.STRING))


class _Measurement:
    """The reads that bound the bytes which one assignment adds to its column.

    The first is sent at once, so that those of a batch of updates share their scans.
    """

    def __init__(self, dispatcher: Dispatcher, update: Request, assignment: Assignment) -> None:
        self._dispatcher, self._update, self._new = dispatcher, update, assignment.term
        self._old = ColumnRef(assignment.column, assignment.term.type)
        self._where = update.shape.where
        self._null = Parameter(len(update.parameters), DataType.BOOL)
        self._seed = Parameter(len(update.parameters) + 1, DataType.INT64)
        self._by_size: list[tuple[int, int]] = []
        """Each length of the new values with its number of rows, the longest first."""
        self.sent = self._count_by_size()

    def total_bytes(self) -> Steps[int]:
        """Return the bytes of all new values."""
        from crescando.transactions.layout import condition, conjunction

        self._dispatcher.backend.flush()
        yield self.sent
        if isinstance(error := self.sent.exception(), ReadFailedError) and error.sqlstate != "53200":
            # The update will reject some rows, and may apply to the others. ``ERROR OR NULL`` is NULL.
            tests = *conjuncts(self._where), condition("not", condition("is_null", self._new))
            self._where = conjunction(x if is_total(x) else condition("or", x, self._null) for x in tests)
            self.sent = self._count_by_size()
        sizes, counts = yield from self._columns()
        self._by_size = sorted(zip([each or 0 for each in sizes], counts, strict=True), reverse=True)
        return sum(size * count for size, count in self._by_size)

    def distinct_bytes(self) -> Steps[int]:
        """After `total_bytes`, return a closer bound, since a column stores equal values once."""
        if (n_bytes := sum(size * count for size, count in self._by_size)) <= SMALL_BYTES:
            return n_bytes
        # Assume that the distinct values are the longest.
        self.sent = self._count_changed()
        [[n_left]] = yield from self._columns()
        n_bytes = 0
        for size, count in self._by_size:
            n_bytes, n_left = n_bytes + size * min(count, n_left), max(n_left - count, 0)
        return n_bytes

    def _count_by_size(self) -> Pending:
        is_plain = self._new.type in (DataType.BYTES, DataType.STRING)
        string = self._new if is_plain else Apply("cast", (self._new,), DataType.STRING)
        return self._send((Apply("octet_length", (string,), DataType.INT64),), Aggregate("count", None, "n"))

    def _count_changed(self) -> Pending:
        changed = Apply("nullif", (self._new, self._old), self._new.type)
        hashed = Apply("hash_row", (self._seed, changed), DataType.INT64)
        return self._send((), Aggregate("count_distinct", hashed, "n"))

    def _send(self, keys: tuple[Term, ...], aggregate: Aggregate) -> Pending:
        from crescando.transactions.layout import layout_of

        update = self._update
        assert update.schema is not None
        layout = layout_of(self._dispatcher, update.schema)
        rows = Guard(layout, self._where, (*update.parameters, None, 0), update.ranges)
        read, sent = (
            rows.read(group_by=keys, aggregates=(aggregate,)),
            Pending(sessions=self._dispatcher.sessions),
        )
        self._dispatcher.backend.submit_batch([read], [sent], may_defer=True)
        return sent

    def _columns(self) -> Steps[list[list[Any]]]:
        self._dispatcher.backend.flush()
        yield self.sent
        return [each.to_list() for each in merged_groups(self.sent.result())]
