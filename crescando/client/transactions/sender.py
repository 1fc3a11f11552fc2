"""Submit the operations of one transaction, to the log or to the transaction's snapshot."""

from asyncio import _get_running_loop
from collections.abc import Collection, Sequence
from functools import partial

from crescando.client.bulk.snapshot import Snapshot, take_snapshot
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import outcome_of
from crescando.client.execution.reuse import without_reuse
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.locks.turns import Turn
from crescando.client.transactions.interrupts import Finalizer
from crescando.compute.expressions.row_hash import hash_row
from crescando.compute.statement.shape import Kind
from crescando.errors import ReadCancelledError
from crescando.roles.protocol.requests import MultiPartRead, Request


class Sender:
    """Sends operations once, since a schema change aborts a transaction. `home` is the session's dispatcher.

    While it has a `snapshot`, it can send only reads, and they see that snapshot. A table that was created
    after it is empty. The exceptions are the `private` tables, which no other session can change: they are
    read and written in the log.
    """

    __slots__ = (
        "_finalizer",
        "_is_closed",
        "_is_stopped",
        "_seed",
        "_sent",
        "commit",
        "home",
        "private",
        "rows_max",
        "snapshot",
        "used_turn",
    )

    def __init__(self, home: Dispatcher) -> None:
        self.home = home
        self.snapshot: Snapshot | None = None
        self.private: Collection[int] = ()
        self.rows_max: int | None = None
        """While a write has the large path as its alternative, the rows that one of its reads may fetch."""
        self.commit: Pending | None = None
        """The latest result of `send_commit`. It has a number once the store has it."""
        self.used_turn: Turn | None = None
        """That of the enclosing retry, or else None until `turn` is first used."""
        self._finalizer: Finalizer | None = None
        self._seed = 0
        self._sent: list[Pending] = []
        self._is_closed = self._is_stopped = False

    @property
    def turn(self) -> Turn:
        """The turns of whatever the transaction is retrying."""
        if self.used_turn is None:
            self.used_turn = Turn(self.home)
        return self.used_turn

    def seed(self) -> int:
        """Return a new random seed."""
        self._seed = hash_row(self._seed or int.from_bytes(self.home.nonce()[:8], "little"))
        return self._seed

    def take_snapshot(self) -> Steps[None]:
        """Replace the snapshot by a current one; it stays None if the store cannot serve snapshots."""
        self.release_snapshot()
        self.adopt_snapshot((yield from take_snapshot(self.home)))

    def adopt_snapshot(self, snapshot: Snapshot | None) -> None:
        """Replace the snapshot by one that it then owns."""
        self.release_snapshot()
        self.snapshot = snapshot
        if snapshot is not None:
            self._finalizer = Finalizer(partial(_release, self.home, snapshot))
        if self._is_closed:
            self.release_snapshot()

    def release_snapshot(self) -> None:
        """Send later operations to the log."""
        snapshot, self.snapshot = self.snapshot, None
        if snapshot is not None:
            if self._finalizer is not None:
                self._finalizer.disarm()
            _release(self.home, snapshot)

    def send(self, requests: Sequence[Request], *, may_defer: bool = False) -> list[Pending]:
        """Submit operations in one batch. With `may_defer`, it may wait to share a message with the next."""
        if not requests:  # The transaction's own rows can answer a read, and a batch must not be empty.
            return []
        self.check_running()
        if not self.home.reuse.is_on:
            requests = without_reuse(requests)
        if (snapshot := self.snapshot) is not None:
            pendings = self._send_with(snapshot, requests)
        else:
            pendings = [Pending(sessions=self.home.sessions) for _ in requests]
            # In an event loop, a few operations share a message with those of other tasks.
            may_defer = may_defer or (len(requests) == 1 and _get_running_loop() is not None)
            self.home.backend.submit_batch(requests, pendings, may_defer=may_defer)
        if len(self._sent) > 64:
            self._sent = [each for each in self._sent if not each.done()]
        self._sent += pendings
        if self._is_stopped:  # By another thread, in the meantime.
            self.cancel(pendings)
        return pendings

    def send_to(self, snapshot: Snapshot, request: Request) -> Pending:
        """Submit a read to another snapshot, which is retained until the read ends."""
        self.check_running()
        share = snapshot.shared(self.home) or snapshot
        (pending,) = share.send([request])
        pending.add_done_callback(lambda _: share.release())
        self._sent.append(pending)
        return pending

    def send_commit(self, request: Request) -> Pending:
        """Like `send`, for a commit. It is recorded first, so that an interrupt cannot hide it."""
        self.check_running()
        pending = self.commit = Pending(sessions=self.home.sessions)
        self.home.backend.submit_batch((request,), (pending,), may_defer=_get_running_loop() is not None)
        self._sent.append(pending)
        if self._is_stopped:  # By another thread, in the meantime.
            self.cancel((pending,))
        return pending

    def _send_with(self, snapshot: Snapshot, requests: Sequence[Request]) -> list[Pending]:
        pinned = [x for x in requests if x.shape.table not in self.private and _has_table(snapshot, x)]
        known, pendings = iter(snapshot.send(pinned)), []
        for each in requests:
            if each.shape.table in self.private:
                self.home.backend.submit_batch((each,), (sent := Pending(sessions=self.home.sessions),))
                self._sent.append(sent)
                pendings.append(_as_of(snapshot, sent) if each.shape.kind is Kind.READ else sent)
            else:
                pendings.append(next(known) if _has_table(snapshot, each) else _no_rows(snapshot, each))
        return pendings

    def check_running(self) -> None:
        """Raise `ReadCancelledError` after `stop`."""
        if self._is_stopped:
            raise ReadCancelledError("the transaction was cancelled and had no effect")

    def cancel(self, sent: Sequence[Pending] | None = None) -> None:
        """Cancel some or all of the reads in flight, and a commit that has not been sent."""
        if waiting := tuple(each for each in (self._sent if sent is None else sent) if not each.done()):
            self.home.backend.cancel(waiting)

    def stop(self) -> None:
        """Like `cancel`, also for later operations; any thread may call this."""
        self._is_stopped = True
        self.cancel()

    def close(self) -> None:
        """Cancel the reads in flight and release the snapshot; any thread may call this."""
        self._is_closed = True
        self.cancel()
        self.release_snapshot()
        if self.used_turn is not None:
            self.used_turn.finish()


def _release(home: Dispatcher, snapshot: Snapshot) -> None:
    if not home.is_forked:
        snapshot.release()


def _has_table(snapshot: Snapshot, request: Request) -> bool:
    return request.schema is not None and request.schema.name in snapshot.schemas


def _as_of(snapshot: Snapshot, read: Pending) -> Pending:
    """Assign the snapshot's position to the read of a private table, which is consistent with any state."""
    pending = Pending()

    def forward(_: object) -> None:
        if isinstance(error := read.exception(), Exception):
            pending.set_exception(error)
        else:
            outcome = MultiPartRead(snapshot.position, read.result().pages, read.result().groups)
            Pending.notify_all(Pending.fulfil_all([pending], [outcome]))

    read.add_done_callback(forward)
    return pending


def _no_rows(snapshot: Snapshot, request: Request) -> Pending:
    pending = Pending()
    pending.fulfil(outcome_of(request.shape, [], snapshot.position))
    return pending
