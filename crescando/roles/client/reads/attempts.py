"""The retry machine that snapshot reads, basic reads and reads of pins share.

A read waits in a queue, is sent as an attempt, and returns to the queue if the attempt fails. A subclass is
the routing strategy: it decides where and when an attempt is sent, and how long to back off after a failure.

Invariants:

- Each attempt at a read has a new number, so results of different attempts never mix and late ones are
  dropped. Requests carry that number. Results, and therefore `InFlight` records, carry its negation.
- An attempt fails as a whole, even if some of its key ranges have answered.
- An attempt does not time out while a long message is in transit, which may be its result or delay that.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

import msgspec

from crescando.engine.base import Partials, Rows
from crescando.process import earliest
from crescando.roles.client.reads.detours import REPEATS_MAX, Detours
from crescando.roles.client.reads.latency import AdaptiveTimeout
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.in_flight_batches import InFlightTable
from crescando.roles.client.tracking.reassembly import ReadReply
from crescando.roles.client.tracking.records import (
    Completion,
    ExecutedBatch,
    StableBatch,
    TokenRequest,
    WriteBarrier,
)
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.pins import PinReplicas
from crescando.types import ProcessId, Scope

RETRY_S, RETRY_S_MAX = 0.01, 0.2
"""Bounds of the exponential backoff between attempts."""

TIMEOUT_S, TIMEOUT_S_MAX = 1.0, 32.0
"""Bounds of an attempt's timeout, which doubles on retries because scans may be slow."""

DEADLINE_S = 4 * TIMEOUT_S_MAX
"""How long a read is retried: enough for two attempts with the longest timeout and all shorter ones."""

RETRIES_EXHAUSTED = "no replica could serve the read after repeated attempts; retry the read"


def backoff_s(n_failures: int) -> float:
    """Return the delay before the next attempt, given the number of earlier failures."""
    return min(RETRY_S * (1 << min(n_failures, 8)), RETRY_S_MAX)


class ReadGroup(msgspec.Struct, eq=False):
    """Reads that follow the same write of their session and have the same retry history."""

    reads: deque[TokenRequest]
    after_write: WriteBarrier
    n_failures: int = 0
    deadline_s: float | None = None
    """When retrying stops; None before the first attempt."""
    timeout_s: float = TIMEOUT_S
    """The minimum timeout of the next attempt."""
    n_refusals: int = 0
    """Snapshot reads: the failures that count for the backoff."""
    refused_at_reply: int | None = None
    """Basic reads: the number of Config replies received when the cached Config first refused the reads."""
    pin: PinReplicas | None = None
    """Reads of a pin: its holders."""

    def with_reads(self, reads: Iterable[TokenRequest]) -> ReadGroup:
        """Return a group of other reads with the same history."""
        return msgspec.structs.replace(self, reads=deque(reads))


class ReadAttempt(msgspec.Struct, frozen=True):
    """Reads of one group that were sent to one process in one message."""

    group: ReadGroup
    """Holds only the retry history; the reads are in `RetryingReader._in_flight`."""
    numbers: Sequence[int]
    """Ascending."""
    sent_s: float
    due_s: float
    scopes: Sequence[Scope] = ()
    """Basic reads: for each read, the key ranges that this process must answer."""


class FlushResult(msgspec.Struct):
    """The result of a flush: messages to send, and reads that have failed for good."""

    send: list[tuple[ProcessId, Any]] = msgspec.field(default_factory=list)
    failed: list[Completion] = msgspec.field(default_factory=list)


class RetryingReader(ABC):
    """One client's unfinished reads of one isolation level.

    `numbers` yields consecutive positive numbers and is shared by all of the client's out-of-band requests.
    """

    def __init__(self, me: ProcessId, numbers: Iterator[int], limits: ClientLimits, detours: Detours) -> None:
        self.me = me
        self.limits = limits
        self.wake_at_s: float | None = None
        self._numbers = numbers
        self._detours = detours
        self._n_reads = 0
        self._timeout = AdaptiveTimeout(TIMEOUT_S, TIMEOUT_S_MAX)
        self._waiting: deque[ReadGroup] = deque()
        self._delayed: list[tuple[float, ReadGroup]] = []
        """Groups that are backing off, each with the time of its next attempt."""
        self._in_flight = InFlightTable()
        self._attempts: dict[ProcessId, list[ReadAttempt]] = {}
        """By recipient, in sending order. Answered attempts are removed lazily."""
        self._due_s: float | None = None
        """No attempt times out before this."""
        self._failed: list[Completion] = []

    def __len__(self) -> int:
        return self._n_reads

    def __contains__(self, number: int) -> bool:
        """Return whether a result's number belongs to a read in flight."""
        return self._in_flight.is_open(-number)

    def request(self, reads: Sequence[TokenRequest], after_write: WriteBarrier) -> None:
        """Queue reads that must see the session's writes up to `after_write`."""
        self._n_reads += len(reads)
        last = self._waiting[-1] if self._waiting else None
        # A group with a deadline has been attempted, and new reads must not inherit its history.
        if last is not None and last.after_write is after_write and last.deadline_s is None:
            last.reads.extend(reads)
        else:
            self._waiting.append(ReadGroup(deque(reads), after_write))

    def find(self, number: int) -> InFlight | None:
        """Return the read in flight to which a result's number belongs."""
        record = self._in_flight.get(-number)
        if record is not None:
            record.number = number
        return record

    def finish(self, number: int) -> None:
        """Forget a read that has its outcome."""
        del self._in_flight[-number]
        self._n_reads -= 1

    def on_rows(self, rows: Rows | Partials) -> tuple[list[StableBatch | ExecutedBatch], list[ReadReply]]:
        """Complete reads from single-page results; return their events and the results left to the caller."""
        events, others = self._in_flight.on_rows(msgspec.structs.replace(rows, number=-rows.number))
        self._n_reads -= len(rows.number) - len(others)
        return events, [
            ReadReply(-other.number, other.position, other.content, other.part, has_more=other.has_more)
            for other in others
        ]

    def cancel(self, tokens: Container[int]) -> tuple[list[int], list[InFlight]]:
        """Drop queued reads and return their tokens, with the reads in flight that the caller must fail."""
        unsent: list[int] = []
        for group in self._queued():
            if cancelled := [token for token, _ in group.reads if token in tokens]:
                group.reads = deque(read for read in group.reads if read[0] not in tokens)
                unsent += cancelled
        self._n_reads -= len(unsent)
        sent = self._in_flight.with_tokens(tokens)
        for record in sent:
            record.number = -abs(record.number)
        return unsent, sent

    def take_all(self) -> list[int]:
        """Forget all reads and return their tokens."""
        tokens = [failed.token for failed in self._take_failed()]
        tokens += [token for token, _ in self._in_flight.tokens()]
        tokens += [token for group in self._queued() for token, _ in group.reads]
        self._in_flight, self._n_reads = InFlightTable(), 0
        self._attempts.clear()
        self._waiting.clear()
        self._delayed.clear()
        return tokens

    @property
    def oldest(self) -> int:
        """The number of the first read in flight, or 0."""
        return self._in_flight.lowest(0)

    def divert(self, now_s: float) -> list[int]:
        """Retry the reads that wait for a suspect; return the result numbers of the abandoned attempts."""
        stranded = {abs(each.number) for each in self._detours.stranded(self._in_flight, now_s)}
        if not stranded:
            return []
        for attempts in self._attempts.values():
            for attempt in attempts:
                numbers = [each for each in attempt.numbers if each in stranded]
                if numbers and attempt.group.n_failures < REPEATS_MAX:
                    self._retry(attempt, numbers, now_s)
        return [-each for each in sorted(stranded) if not self._in_flight.is_open(each)]

    # For the routing strategies.

    @abstractmethod
    def _retry(self, attempt: ReadAttempt, numbers: Sequence[int], now_s: float) -> None:
        """Abandon the numbered reads of an attempt, and queue them again."""

    @abstractmethod
    def _on_timeout(self, process: ProcessId, attempt: ReadAttempt, now_s: float) -> None:
        """Retry the reads of an overdue attempt that `process` has not answered."""

    def _queued(self) -> list[ReadGroup]:
        return [*self._waiting, *(group for _, group in self._delayed)]

    def _drop_empty_groups(self) -> None:
        self._waiting = deque(group for group in self._waiting if group.reads)
        self._delayed = [(due_s, group) for due_s, group in self._delayed if group.reads]

    def _take_numbers(self, n: int) -> int:
        """Reserve `n` consecutive numbers and return the first."""
        first = next(self._numbers)
        deque(islice(self._numbers, n - 1), maxlen=0)
        return first

    def _start_timer(self, group: ReadGroup, now_s: float) -> float:
        """Return when an attempt that is sent now times out, and wake up by then."""
        due_s = now_s + max(group.timeout_s, self._timeout.seconds)
        self._due_s = earliest(self._due_s, due_s)
        return due_s

    def _allow_longer(self, attempt: ReadAttempt, now_s: float) -> None:
        """Double the timeout after an overdue attempt. Only its scan is slow if all replicas respond."""
        group, doubled_s = attempt.group, 2 * (attempt.due_s - attempt.sent_s)
        self._timeout.back_off(attempt.due_s - attempt.sent_s)
        if doubled_s > TIMEOUT_S_MAX and self._detours.suspicions.have_all_responded(now_s - TIMEOUT_S):
            group.timeout_s, group.deadline_s = doubled_s, now_s + doubled_s + DEADLINE_S
        else:
            group.timeout_s = min(doubled_s, TIMEOUT_S_MAX)

    def _take_back(self, attempt: ReadAttempt, numbers: Sequence[int]) -> ReadGroup:
        """Abandon those of the numbered reads that are in flight; return them with one more failure."""
        group = attempt.group.with_reads(self._in_flight.take(numbers))
        group.n_failures += 1
        return group

    def _is_overdue(self, now_s: float) -> bool:
        return self._due_s is not None and now_s >= self._due_s

    def _requeue(self, now_s: float) -> None:
        """Time out overdue attempts, and move groups whose backoff has ended to the front of the queue."""
        if self._is_overdue(now_s) and self._detours.suspicions.is_transferring(now_s):
            self._due_s = now_s + TIMEOUT_S
        if self._is_overdue(now_s):
            for process, attempts in list(self._attempts.items()):
                self._attempts[process] = [attempt for attempt in attempts if now_s < attempt.due_s]
                for attempt in attempts:
                    if now_s >= attempt.due_s:
                        self._on_timeout(process, attempt, now_s)
            remaining = (attempt.due_s for attempts in self._attempts.values() for attempt in attempts)
            self._due_s = min(remaining, default=None)
        if ready := [group for due_s, group in self._delayed if now_s >= due_s]:
            self._delayed = [(due_s, group) for due_s, group in self._delayed if now_s < due_s]
            # Retries go first, because the other reads may be waiting for later writes of the session.
            self._waiting.extendleft(reversed(ready))

    def _fail(self, group: ReadGroup, error: Exception) -> None:
        self._failed += [Completion(token, error=error) for token, _ in group.reads]
        group.reads.clear()

    def _take_failed(self) -> list[Completion]:
        failed, self._failed = self._failed, []
        self._n_reads -= len(failed)
        return failed

    def _set_wake_time(self, other_s: float | None) -> None:
        retries_s = (due_s for due_s, _ in self._delayed)
        self.wake_at_s = earliest(self._due_s if self._in_flight else None, *retries_s, other_s)
