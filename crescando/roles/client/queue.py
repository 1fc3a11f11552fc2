"""What the users of a client have asked for and is in no submission yet.

Rules of the file: what is asked goes in the order of asking, writes and sequential reads into
submissions, other reads around the order; those of a session see its writes that were asked
for before them, which is why writes are counted here.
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
    """The requests of one client.

    Parameters
    ----------
    direct : DirectReads
        Is handed the reads that go around the order.

    Attributes
    ----------
    last_write : int
        The number of the last write that was submitted.
    """

    def __init__(self, direct: DirectReads) -> None:
        self._waiting: deque[Asked] = deque()
        self.last_write = 0
        self._direct = direct
        self._encodings: Encodings = {}
        self._n_waiting = self._n_asked = self._n_numbered = 0
        self._unnumbered: dict[int, Behind] = {}
        """By how many writes had been asked for."""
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
        """Give the place behind the last write; reads between two writes share it."""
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
        """Take what goes into the next submission, as `Packing`; its messages are numbered from `first`."""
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
        """Forget what waits; gives what the user calls it."""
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
        """Forget the reads among some operations, if they wait still; gives what the user calls them."""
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
        """Have nobody wait for a write that is never submitted."""
        for behind in self._unnumbered.values():
            behind.written = self.last_write
        self._unnumbered.clear()
        self._n_numbered = self._n_asked
