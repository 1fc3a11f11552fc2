"""Dispatch a client's out-of-band requests: snapshot, basic and pinned reads, and requests to one process.

The client core calls `DirectReads`, which passes each event to the reader concerned. All these requests share
one number sequence. Their results carry the negated number, which distinguishes them from results of logged
operations.
"""

import itertools
from collections.abc import Callable, Collection, Container, Sequence

from crescando.engine.base import Partials, Results, Rows
from crescando.process import earliest
from crescando.roles.client.reads.attempts import FlushResult, RetryingReader
from crescando.roles.client.reads.basic import BasicReader
from crescando.roles.client.reads.detours import Detours
from crescando.roles.client.reads.pinned import PinnedReader
from crescando.roles.client.reads.replica import ProcessRequests
from crescando.roles.client.reads.snapshot import SnapshotReader
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.reassembly import ReadReply
from crescando.roles.client.tracking.records import ExecutedBatch, StableBatch, TokenRequest, WriteBarrier
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.messages import PINNED_NUMBERS, BasicRefused
from crescando.routing.ecast.messages import ReadRefused
from crescando.types import ProcessId


class DirectReads:
    """One client's reads that bypass the log.

    Attributes
    ----------
    numbers : iterator of int
        Numbers all out-of-band requests, from 1.
    is_active : bool
        False if there are no unfinished reads, so that the core can skip `flush`.
    """

    def __init__(self, me: ProcessId, limits: ClientLimits, detours: Detours) -> None:
        numbers = self.numbers = itertools.count(1)
        self.is_active = False
        self.replicas = ProcessRequests(numbers)
        self.snapshots = SnapshotReader(me, numbers, limits, detours)
        self.basics = BasicReader(me, numbers, limits, detours)
        self.pinned = PinnedReader(me, limits, detours)
        self.readers = self.snapshots, self.basics, self.pinned

    def __len__(self) -> int:
        """Return the number of unfinished reads."""
        return len(self.snapshots) + len(self.basics) + len(self.pinned)

    def request(self, requests: Sequence[TokenRequest], barrier: WriteBarrier) -> None:
        """Queue reads that all have the same isolation level."""
        first = requests[0][1]
        reads = self.pinned if first.pin else self.basics if first.isolation == "basic" else self.snapshots
        reads.request(requests, barrier)
        self.is_active = True

    def record_latency(self, results: Results, now_s: float) -> None:
        """Update the timeouts and replica ranks from the arrival time of results."""
        self.basics.record_latency(results, now_s)
        self.snapshots.record_latency(results, now_s)

    def on_rows(self, rows: Rows | Partials) -> tuple[list[StableBatch | ExecutedBatch], list[ReadReply]]:
        """Complete reads from single-page results; return their events and the results left to the caller."""
        # A page usually holds one isolation level. Results of the other level are left to the caller.
        return self._level_of(rows.number.item(0)).on_rows(rows)

    def find(self, number: int, position: int) -> InFlight | None:
        """Return the read in flight for a result. All parts of a snapshot read must have one position."""
        if number <= -PINNED_NUMBERS:
            return self.pinned.find(number)
        if record := self.snapshots.find(number):
            return record if record.position in (-1, position) else None
        return self.basics.find(number)

    def finish(self, number: int) -> None:
        """Forget a read that has its outcome."""
        self._level_of(number).finish(number)

    def _level_of(self, number: int) -> RetryingReader:
        if number <= -PINNED_NUMBERS:
            return self.pinned
        return self.snapshots if number in self.snapshots else self.basics

    def on_refused(
        self, process: ProcessId, refused: ReadRefused | BasicRefused, now_s: float
    ) -> list[InFlight]:
        """Retry refused reads; return those whose refusal is final."""
        self.basics.on_refused(process, refused, now_s)
        return self.snapshots.on_refused(refused, now_s) if isinstance(refused, ReadRefused) else []

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Retry the reads whose requests or results the connection may have carried."""
        if peer.role == "storage" or peer == self.snapshots.router:
            self.snapshots.on_connection_lost()
        self.basics.on_disconnected(peer, now_s)
        self.pinned.on_disconnected(peer, now_s)

    def cancel(self, tokens: Container[int]) -> tuple[list[int], list[InFlight]]:
        """Drop queued reads and return their tokens, with the reads in flight that the caller must fail."""
        found = [reader.cancel(tokens) for reader in self.readers]
        return [x for unsent, _ in found for x in unsent], [x for _, sent in found for x in sent]

    def take_all(self) -> list[int]:
        """Forget all reads and return their tokens."""
        return self.snapshots.take_all() + self.basics.take_all() + self.pinned.take_all()

    def flush(
        self,
        now_s: float,
        *,
        lead: ProcessId | None,
        lowest: int,
        seen: int,
        reachable: Collection[ProcessId],
        offset: Callable[[], int],
        quorum_error: Exception | None,
    ) -> FlushResult:
        """Return the messages to send and the reads that have failed for good.

        Parameters
        ----------
        lowest : int
            The number of the session's first operation without an outcome.
        seen : int
            The highest log position that the session has observed.
        reachable : collection of ProcessId
            The connected storage processes.
        offset : callable
            Returns a number that spreads reads over the replicas.
        quorum_error : Exception or None
            The error to report while the routers have no quorum.
        """
        result = self.basics.flush(
            now_s, lead=lead, lowest=lowest, seen=seen, reachable=reachable, quorum_error=quorum_error
        )
        snapshots = self.snapshots.flush(now_s, lead=lead, seen=seen, offset=offset)
        for more in (snapshots, self.pinned.flush(now_s, reachable)):
            result.send += more.send
            result.failed += more.failed
        self.is_active = len(self) > 0
        return result

    @property
    def wake_at_s(self) -> float | None:
        """The time of the next timeout or retry."""
        return earliest(self.snapshots.wake_at_s, self.basics.wake_at_s, self.pinned.wake_at_s)
