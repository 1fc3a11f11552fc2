"""Sends the reads of a round, to the live tables or to a snapshot."""

from collections.abc import Generator, Iterable, Sequence
from contextlib import closing
from typing import TypeVar

from crescando.client.bulk.snapshot import Snapshot, take_snapshot
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.reuse import without_reuse
from crescando.client.execution.stamps import new_nonce
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.roles.protocol.requests import Request

T = TypeVar("T")

Reading = Generator[Sequence[Request], Sequence[Pending], T]
"""Yields batches of reads, and receives each when it is complete."""


class Reader:
    """Reads through a dispatcher's backend, from `snapshot` if it has one. `close` must follow `pin`.

    If it `floats`, each join may read any state until it is answered; see `JoinShape.floats`.
    """

    def __init__(
        self, dispatcher: Dispatcher, snapshot: Snapshot | None = None, *, floats: bool = False
    ) -> None:
        self.floats, self.may_reuse = floats, dispatcher.reuse.is_on
        self._dispatcher, self.backend, self.snapshot = dispatcher, dispatcher.backend, snapshot
        self._owns_snapshot = False
        self.sent: Sequence[Pending] = ()
        self.is_cancelled = False
        self.batch_id = object()
        """Identifies the next batch."""

    def nonce(self) -> int:
        """Return a new random int64."""
        return new_nonce(self._dispatcher.nonce())

    def pin(self, requests: Sequence[Request] = ()) -> Steps[Sequence[Pending]]:
        """Make all further reads see one state, or raise `UnshareableError` if the store has no snapshots.

        If it needs a new snapshot, perform some reads of the live tables in the same round trip.
        """
        sent: Sequence[Pending] = ()
        if self.snapshot is None:
            with closing(take_snapshot(self._dispatcher)) as taking:
                taken = next(taking)
                sent = self.send(requests)
                yield taken
                self.snapshot, self._owns_snapshot = (yield from taking), True
            yield from reversed(sent)
        if self.snapshot is None:
            raise UnshareableError
        return sent

    def send(self, requests: Sequence[Request]) -> Sequence[Pending]:
        """Send reads as one batch."""
        if not self.may_reuse:
            requests = without_reuse(requests)
        sent = [Pending(is_concurrent=True) for _ in requests]
        if sent:
            (self.snapshot.submit if self.snapshot else self.backend.submit_batch)(requests, sent)
        self.sent, self.batch_id = sent, object()
        if self.is_cancelled:
            self.cancel(sent)
        return sent

    def read(self, requests: Sequence[Request]) -> Steps[Sequence[Pending]]:
        """Send reads as one batch, and wait for all of them."""
        sent = self.send(requests)
        yield from reversed(sent)  # The last usually completes last, so one wait suffices.
        return sent

    def perform(self, reading: Reading[T]) -> Steps[T]:
        """Send each batch of a `Reading`, and return its result."""
        try:
            requests = next(reading)
            while True:
                requests = reading.send((yield from self.read(requests)))
        except StopIteration as stop:
            result: T = stop.value
            return result

    def cancel(self, sent: Iterable[Pending]) -> None:
        """Cancel some reads."""
        if waiting := tuple(each for each in sent if not each.done()):
            self.backend.cancel(waiting)

    def cancel_all(self) -> None:
        """Cancel the reads in flight, and all later ones."""
        self.is_cancelled = True
        self.cancel(self.sent)

    def close(self) -> None:
        """Release the snapshot that `pin` has taken."""
        if self._owns_snapshot and self.snapshot is not None:
            self.snapshot.release()
