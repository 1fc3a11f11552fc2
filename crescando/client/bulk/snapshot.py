"""Ordinary reads of a pin: the snapshots of transactions, and the queries of a `Pinned`.

Nothing here blocks or reads a clock. The client core routes the reads (`roles.client.reads.pinned`), and the
backend keeps the pin until it is released (`composition.backend.snapshots`).
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future, in_one_step
from crescando.compute.statement.shape import Kind
from crescando.errors import ClosedError, StatementError
from crescando.roles.protocol.pins import CLOSED, PinReplicas
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema
from crescando.types import Position

LEASE_S = 60.0
"""How long a snapshot lasts while its client is suspended or disconnected."""

READ_ONLY = "a pinned snapshot is read-only; change tables through the store instead"


class Snapshot:
    """Tables at one log position, which can be read like the live tables.

    Attributes
    ----------
    position : Position
        It includes all earlier writes and no later ones.
    schemas : mapping of str to TableSchema
        The tables at that position.
    """

    def __init__(self, dispatcher: Dispatcher, pin: PinReplicas) -> None:
        self._dispatcher, self._pin = dispatcher.home, pin
        self.position = Position(pin.position)
        self.schemas: Mapping[str, TableSchema] = {schema.name: schema for schema in pin.tables}
        self._reference = [pin]
        """Emptied by `release`. Popping is atomic, and a finalizer must not take a lock."""
        self._shares: list[PinReplicas | None] = [pin]
        """One item for each snapshot that `shared` has related to this one. The last to pop has the pin."""
        self._shape = b""

    @property
    def replicas(self) -> PinReplicas:
        """What is known of the processes that hold it."""
        return self._pin

    def shared(self, dispatcher: Dispatcher) -> Snapshot | None:
        """Return the same state for another session of this client, or None if it has been released."""
        other = Snapshot(dispatcher, self._pin)
        other._shares = self._shares
        self._shares.append(None)
        if self._reference:
            return other
        other.release()
        return None

    def lend(self) -> bytes | None:
        """Return the argument of `borrowed` for another client, or None if it has been released.

        The borrower may outlast this snapshot, so the pin is never released. It ends a lease after both.
        """
        if not self._reference:
            return None
        self._pin.is_shared = True
        return self._pin.encode()

    @staticmethod
    def borrowed(dispatcher: Dispatcher, lent: bytes) -> Snapshot:
        """Return the state that another client has lent."""
        pin = PinReplicas.decode(lent)
        dispatcher.backend.snapshots.keep(pin)
        return Snapshot(dispatcher, pin)

    def restrict(self, shape: bytes) -> None:
        """Declare that it will serve only the pages of one read, given its encoded shape."""

        def exchange_references() -> None:
            self._dispatcher.backend.snapshots.restrict(self._pin, shape)
            shares, self._shares, self._shape = self._shares, [self._pin], shape
            if shares.pop() is not None:
                release_pin(self._dispatcher, self._pin)

        if self._reference:
            in_one_step(exchange_references)

    def send(self, requests: Sequence[Request]) -> list[Pending]:
        """Submit reads that are bound to `schemas`; see `submit`."""
        sent = [Pending() for _ in requests]
        self.submit(requests, sent)
        return sent

    def submit(self, requests: Sequence[Request], pendings: Sequence[Pending]) -> None:
        """Submit reads. Each ends with a `ReadOutcome`, `ReadFailedError` or `SnapshotExpiredError`.

        Raises
        ------
        StatementError
            If a request is a write.
        ClosedError
            If the session is closed.
        """
        self._dispatcher.check_usable()
        if any(each.shape.kind is not Kind.READ or each.entry for each in requests):
            raise StatementError(READ_ONLY, sqlstate="25006")
        if not self._reference:
            for pending in pendings:
                pending.set_exception(self._pin.error(CLOSED))
        elif requests:
            pinned = [Request(x.shape, x.parameters, x.ranges, pin=self._pin) for x in requests]
            self._dispatcher.backend.submit_batch(pinned, pendings)

    def cancel(self, sent: Sequence[Pending]) -> None:
        """Fail the unfinished reads with `ReadCancelledError`, and stop their execution."""
        if waiting := tuple(each for each in sent if not each.done()):
            self._dispatcher.backend.cancel(waiting)

    def release(self) -> None:
        """Release the snapshot without waiting. Safe to repeat, in any thread and in a finalizer."""
        with suppress(IndexError):
            self._reference.pop()
            if (pin := self._shares.pop()) is not None:
                release_pin(self._dispatcher, pin, self._shape)


def take_snapshot(dispatcher: Dispatcher, tables: Collection[int] = ()) -> Steps[Snapshot | None]:
    """Pin all tables after the session's earlier operations and all completed writes.

    With `tables`, pin only those, for one statement: storage keeps the columns of the first read in pages.
    Return None if the store cannot serve snapshots, because of a plug-in or the version of its nodes.

    Raises
    ------
    SnapshotExpiredError
        If there is no room for it, or some key range has no replica that confirms it.
    """
    dispatcher.home.check_usable()
    taken = dispatcher.backend.snapshots.take(LEASE_S, tuple(sorted({*tables})))
    try:
        yield taken
    except BaseException:
        release_when_taken(dispatcher, taken)
        raise
    pin = taken.result()
    return None if pin is None else Snapshot(dispatcher, pin)


def release_when_taken(dispatcher: Dispatcher, taken: Future[Any] | Promise[Any]) -> None:
    """Release a pin that its caller no longer wants, as soon as the request for it succeeds."""

    def release(_: object) -> None:
        if taken.exception() is None and (pin := taken.result()) is not None:
            release_pin(dispatcher, pin)

    taken.add_done_callback(release)


def release_pin(dispatcher: Dispatcher, pin: PinReplicas, shape: bytes = b"") -> None:
    """Drop a reference to a pin without waiting, even if the session has ended."""
    if not dispatcher.is_forked:
        with suppress(ClosedError, RuntimeError):  # The store has stopped, or the interpreter is exiting.
            dispatcher.backend.snapshots.release(pin, shape)
