"""Queue a client's operations until they are packed into a submission.

Writes and sequential reads are submitted in request order. Snapshot and basic reads go to `DirectReads`
instead, but must see the session's earlier writes. Those may still be queued and have no message number, so
each such read gets a `WriteBarrier`, which is filled in when the write is submitted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Set

from crescando.roles.client.reads.direct import DirectReads
from crescando.roles.client.tracking.in_flight import READ
from crescando.roles.client.tracking.in_flight_batches import WRITE, Run
from crescando.roles.client.tracking.payload import Encodings, Packing
from crescando.roles.client.tracking.records import Asked, Behind, Waiting


class Requests:
    """One client's unsubmitted operations. `last_write` is the number of the last submitted write."""

    def __init__(self, direct: DirectReads) -> None:
        self._waiting: deque[Asked] = deque()
        self.last_write = 0
        self._direct = direct
        self._encodings: Encodings = {}
        self._n_waiting = self._n_asked = self._n_numbered = 0
        self._unnumbered: dict[int, Behind] = {}
        """Barriers whose write is still queued, keyed by the count of writes queued up to that write."""
        self._place: tuple[int, Behind] | None = None

    def __len__(self) -> int:
        return self._n_waiting

    def append(self, batch: Asked) -> None:
        """Queue operations that go through the log."""
        self._n_waiting += len(batch.tokens)
        self._n_asked += len(batch.tokens) - batch.n_reads()
        self._waiting.append(batch)

    def append_direct(self, reads: Asked) -> None:
        """Pass on snapshot or basic reads, which must see the writes queued so far."""
        self._direct.request(reads.each(), self._behind())

    def _behind(self) -> Behind:
        """Return the barrier after the last queued write. Reads between the same two writes share one."""
        if self._place is None or self._place[0] != self._n_asked:
            is_numbered = self._n_numbered == self._n_asked
            behind = Behind(self.last_write if is_numbered else None)
            if not is_numbered:
                self._unnumbered[self._n_asked] = behind
            self._place = self._n_asked, behind
        return self._place[1]

    def prepend(self, reads: Asked) -> None:
        """Queue reads that are retried, ahead of all other operations."""
        self._n_waiting += len(reads)
        self._waiting.appendleft(reads)

    def pack(self, first: int, n_max: int, bytes_max: int) -> tuple[Packing, Run]:
        """Remove the operations of the next submission; return its builder and its batch, numbered from
        `first`.
        """
        packing = Packing(self._waiting, n_max, bytes_max, self._encodings)
        run = packing.run(first)
        self._n_waiting -= run.n_open
        n_writes = run.states.count(WRITE)
        if n_writes:
            if self._unnumbered:
                numbers = (run.first + place for place, state in enumerate(run.states) if state == WRITE)
                for nth, number in enumerate(numbers, self._n_numbered + 1):
                    behind = self._unnumbered.pop(nth, None)
                    if behind is not None:
                        behind.written = number
            self._n_numbered += n_writes
            self.last_write = run.first + run.states.rfind(WRITE)
        return packing, run

    def clear(self) -> list[int]:
        """Remove all queued operations and return their tokens."""
        tokens = [token for batch in self._waiting for token in batch.tokens]
        self._waiting.clear()
        self._n_waiting = 0
        return tokens

    def take_all(self) -> list[Waiting]:
        """Remove and return the waiting requests, in order."""
        taken = [operation for batch in self._waiting for operation in batch.each()]
        self.clear()
        return taken

    def call_off(self, tokens: Set[int]) -> list[int]:
        """Remove the queued reads that have one of the tokens, and return their tokens."""
        unsent: list[int] = []
        left: deque[Asked] = deque()
        for batch in self._waiting:
            if tokens.isdisjoint(batch.tokens):
                left.append(batch)
                continue
            for token, request in batch.each():
                if token in tokens and request.shape.kind is READ:
                    unsent.append(token)
                else:
                    left.append(Asked.of_one(token, request))
        if unsent:
            self._waiting = left
            self._n_waiting -= len(unsent)
        return unsent

    def forget_writes(self) -> None:
        """Release the reads that wait for queued writes which will never be submitted."""
        for behind in self._unnumbered.values():
            behind.written = self.last_write
        self._unnumbered.clear()
        self._n_numbered = self._n_asked
