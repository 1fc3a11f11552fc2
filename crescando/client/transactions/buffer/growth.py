"""Refuse a transaction's update that would lengthen values beyond the free memory, before it is sent.

Every replica must apply a logged write, and the size of an update's request says nothing about the strings
that it computes. A transaction evaluates its updates itself, and counts their strings in `LocalGrowth`. Other
updates are measured by their `client.execution.preparation`.
"""

from functools import partial
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import resolve
from crescando.client.futures.waiting import Steps
from crescando.client.memory.pool import POOL
from crescando.client.transactions.atomic.infallible import is_by_key
from crescando.common.threads import Future
from crescando.compute.guard import BATCH_BYTES
from crescando.errors import MEMORY_FULL, MemoryFullError, QueryMemoryError
from crescando.roles.protocol.requests import Request
from crescando.schema import ReferencePartition
from crescando.types import KeyRange

UNCHECKED_BYTES = 1 << 20
"""Less growth is left to the limit of ordinary writes."""

_LONG_LENGTH = 256

_ONE_KEY = (KeyRange(0, 0),)


def may_lengthen(dispatcher: Dispatcher, write: Request) -> bool:
    """Return whether a write computes strings from the values of any number of rows."""
    return write.shape.computes_strings and not is_by_key(dispatcher, write)


def require_room(dispatcher: Dispatcher, update: Request, n_bytes: int) -> Steps[None]:
    """Raise `MemoryFullError` unless each storage process can take its share of some more bytes."""
    assert update.schema is not None
    backend = dispatcher.backend
    everyone, replicas = backend.config.ring_members(), backend.config.ring_members(_ONE_KEY)
    yield from (everyone, replicas)
    rooms = {process: backend.out_of_band.ask_room(process) for process in everyone.result()}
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
