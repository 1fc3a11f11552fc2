"""Queue a client's operations until they are packed into a submission.

Writes and sequential reads are submitted in request order. Snapshot and basic reads go to `DirectReads`
instead, but must see the session's earlier writes. Those may still be queued and have no message number, so
each such read gets a `WriteBarrier`, which is filled in when the write is submitted.
"""

from collections import deque
from collections.abc import Callable, Set

from crescando.roles.client.reads.direct import DirectReads
from crescando.roles.client.tracking.in_flight import READ
from crescando.roles.client.tracking.in_flight_batches import WRITE, SentBatch
from crescando.roles.client.tracking.payload import Encodings, SubmissionBuilder, first_table
from crescando.roles.client.tracking.records import TokenBatch, TokenRequest, WriteBarrier
from crescando.roles.protocol.requests import Request


class RequestQueue:
    """One client's `n` unsubmitted operations. `last_write` is the number of the last submitted write."""

    def __init__(self, direct: DirectReads, commit_table: Callable[[Request], int] = first_table) -> None:
        self._commit_table = commit_table
        self._waiting: deque[TokenBatch] = deque()
        self.last_write = 0
        self._direct = direct
        self._encodings: Encodings = {}
        self.n = self._n_writes_queued = self._n_writes_sent = 0
        self._unnumbered: dict[int, list[WriteBarrier]] = {}
        """Barriers whose write is still queued, keyed by the count of writes queued up to that write."""
        self._last_barrier: tuple[int, WriteBarrier] | None = None

    def __len__(self) -> int:
        return self.n

    def append(self, batch: TokenBatch) -> None:
        """Queue operations that go through the log."""
        n = len(batch.tokens)
        self.n += n
        self._n_writes_queued += n - batch.n_reads()
        self._waiting.append(batch)

    def append_direct(self, reads: TokenBatch) -> None:
        """Pass on snapshot or basic reads, which must see the writes queued so far."""
        self._direct.request(reads.pairs(), self._barrier())

    def _barrier(self) -> WriteBarrier:
        """Return the barrier after the last queued write. Reads between the same two writes share one."""
        if self._last_barrier is None or self._last_barrier[0] != self._n_writes_queued:
            is_numbered = self._n_writes_sent == self._n_writes_queued
            barrier = WriteBarrier(self.last_write if is_numbered else None)
            if not is_numbered:
                self._unnumbered.setdefault(self._n_writes_queued, []).append(barrier)
            self._last_barrier = self._n_writes_queued, barrier
        return self._last_barrier[1]

    def prepend(self, reads: TokenBatch) -> None:
        """Queue reads that are retried, ahead of all other operations."""
        self.n += len(reads)
        self._waiting.appendleft(reads)

    def pack(self, first: int, n_max: int, bytes_max: int) -> tuple[SubmissionBuilder, SentBatch]:
        """Remove the next submission's operations; return its builder and batch, numbered from `first`."""
        builder = SubmissionBuilder(self._waiting, n_max, bytes_max, self._encodings, self._commit_table)
        batch = builder.sent_batch(first)
        self.n -= batch.n_open
        n_writes = batch.states.count(WRITE)
        if n_writes:
            if self._unnumbered:
                numbers = (batch.first + index for index, state in enumerate(batch.states) if state == WRITE)
                for nth, number in enumerate(numbers, self._n_writes_sent + 1):
                    for barrier in self._unnumbered.pop(nth, ()):
                        barrier.written = number
            self._n_writes_sent += n_writes
            self.last_write = batch.first + batch.states.rfind(WRITE)
        return builder, batch

    def clear(self) -> list[int]:
        """Remove all queued operations and return their tokens."""
        tokens = [token for batch in self._waiting for token in batch.tokens]
        self._waiting.clear()
        self.n = 0
        return tokens

    def take_all(self) -> list[TokenRequest]:
        """Remove and return the waiting requests, in order."""
        taken = [operation for batch in self._waiting for operation in batch.pairs()]
        self.clear()
        return taken

    def cancel(self, tokens: Set[int]) -> list[int]:
        """Remove the queued operations that have one of the tokens, and return their tokens."""
        unsent: list[int] = []
        left: deque[TokenBatch] = deque()
        n_writes = self._n_writes_sent
        for batch in self._waiting:
            if tokens.isdisjoint(batch.tokens):
                left.append(batch)
                n_writes += len(batch.tokens) - batch.n_reads()
                continue
            for token, request in batch.pairs():
                is_write = request.shape.kind is not READ
                if token not in tokens:
                    left.append(TokenBatch.of_one(token, request))
                    n_writes += is_write
                    continue
                unsent.append(token)
                if is_write:
                    self._uncount_write(n_writes + 1)
        if unsent:
            self._waiting = left
            self.n -= len(unsent)
        return unsent

    def _uncount_write(self, nth: int) -> None:
        """Make the reads behind a cancelled write wait for the write before it."""
        self._n_writes_queued -= 1
        self._last_barrier = None
        unnumbered, self._unnumbered = self._unnumbered, {}
        for count, barriers in unnumbered.items():
            self._unnumbered.setdefault(count - (count >= nth), []).extend(barriers)
        for barrier in self._unnumbered.pop(self._n_writes_sent, ()):
            barrier.written = self.last_write

    def release_barriers(self) -> None:
        """Release the reads that wait for queued writes which will never be submitted."""
        for barriers in self._unnumbered.values():
            for barrier in barriers:
                barrier.written = self.last_write
        self._unnumbered.clear()
        self._n_writes_sent = self._n_writes_queued
