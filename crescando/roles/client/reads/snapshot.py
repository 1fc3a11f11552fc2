"""Route a client's snapshot reads through the leader, which runs each attempt at one log position.

Invariants:

- A read waits for its session's earlier writes only. A later write might never become stable.
- An attempt fails if a router or replica refuses it, the leader changes, it times out, or the connection to
  the leader or any replica is lost, since the client does not know which replicas the leader chose.
- An overloaded leader pauses all reads of the client. They queue here, which applies backpressure.
- A read is not retried after its deadline, because its caller may have stopped waiting long ago.
"""

from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from itertools import groupby

from crescando.compute.statement.shape import encode_call, encode_parameters, encode_shapes
from crescando.engine.base import Partials, Results, Rows
from crescando.errors import ReadLostError
from crescando.roles.client.reads.attempts import (
    DEADLINE_S,
    RETRIES_EXHAUSTED,
    FlushResult,
    ReadAttempt,
    ReadGroup,
    RetryingReader,
    backoff_s,
)
from crescando.roles.client.reads.detours import Detours
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.in_flight_batches import READ, SentBatch
from crescando.roles.client.tracking.reassembly import ReadReply
from crescando.roles.client.tracking.records import ExecutedBatch, StableBatch
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.requests import Request
from crescando.routing.batch import HEADER_BYTES, Message, submission
from crescando.routing.ecast.messages import ReadRefused, SnapshotReadRequest
from crescando.types import MessageKind, ProcessId

PAUSE_S, PAUSE_S_MAX = 0.01, 0.5
"""Bounds of the pause of all reads while the leader is overloaded; it doubles until a read finishes."""

BATCH_READS = 1024
"""Maximum reads per message: fewer than may be in flight, so that several batches are pipelined."""

_Batch = list[tuple[ReadGroup, int, Request, bytes]]
"""The group, token, request and encoded parameters of each read."""


class SnapshotReader(RetryingReader):
    """One client's snapshot reads."""

    def __init__(self, me: ProcessId, numbers: Iterator[int], limits: ClientLimits, detours: Detours) -> None:
        super().__init__(me, numbers, limits, detours)
        self.open_bytes = 0
        self._sizes: dict[int, int] = {}
        """The bytes of each read in flight, by token; their sum is `open_bytes`."""
        self._pause_s = PAUSE_S
        self._paused_until_s = 0.0
        self.router: ProcessId | None = None
        """The recipient of all attempts."""
        self._connection_lost = False

    def on_connection_lost(self) -> None:
        """Note that requests or results may have been lost with a connection; the next flush retries all."""
        self._connection_lost = True

    def record_latency(self, results: Results, now_s: float) -> None:
        """Update the timeout."""
        pages: list[Rows | Partials] = [*results.rows, *results.partials]
        for page in pages:
            if attempt := self._attempt_of(-page.number.item(0)):
                self._timeout.record(now_s - attempt.sent_s)

    def on_rows(self, rows: Rows | Partials) -> tuple[list[StableBatch | ExecutedBatch], list[ReadReply]]:
        events, others = super().on_rows(rows)
        for event in events:
            if isinstance(event, ExecutedBatch):
                self._release(event.tokens)
                self._pause_s = PAUSE_S
        return events, others

    def finish(self, number: int) -> None:
        self._release([self._in_flight[-number].token])
        self._pause_s = PAUSE_S
        super().finish(number)

    def cancel(self, tokens: Container[int]) -> tuple[list[int], list[InFlight]]:
        cancelled = super().cancel(tokens)
        self._drop_empty_groups()
        return cancelled

    def take_all(self) -> list[int]:
        self._release(list(self._sizes))
        return super().take_all()

    def on_refused(self, refused: ReadRefused, now_s: float) -> list[InFlight]:
        """Retry the refused reads, or return them for the caller to fail if the refusal is final."""
        if refused.pauses and now_s >= self._paused_until_s:
            # Refusals during a pause concern reads sent before it, so they do not extend it.
            self._paused_until_s = now_s + self._pause_s
            self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        if refused.is_final:
            return [record for number in refused.numbers if (record := self.find(-number))]
        paused = []
        for number in refused.numbers:
            attempt = self._attempt_of(number)
            if attempt is None or (group := self._take_for_retry(attempt, [number], now_s)) is None:
                continue
            if refused.pauses:
                paused.append(group)
            else:
                self._delayed.append((now_s + backoff_s(group.n_refusals), group))
                group.n_refusals += 1
        self._waiting.extendleft(reversed(paused))
        return []

    def flush(
        self, now_s: float, *, lead: ProcessId | None, seen: int, offset: Callable[[], int]
    ) -> FlushResult:
        """Send the reads that are ready to the leader; see `DirectReads.flush`."""
        if lead is None:
            self.wake_at_s = None
            return FlushResult(failed=self._take_failed())
        if self._connection_lost or lead != self.router:
            for attempt in self._attempts.pop(self.router or lead, ()):
                if now_s >= attempt.due_s:
                    self._on_timeout(lead, attempt, now_s)
                else:
                    self._retry(attempt, attempt.numbers, now_s)
            self.router, self._connection_lost, self._due_s = lead, False, None
        elif self._is_overdue(now_s):
            # Answered attempts must not set the next timer.
            is_open = self._in_flight.is_open
            self._attempts[lead] = [a for a in self._attempts.get(lead, ()) if any(map(is_open, a.numbers))]
        self._requeue(now_s)
        result = FlushResult(failed=self._take_failed())
        is_paused = now_s < self._paused_until_s
        while not is_paused and (batch := self._take_batch()):
            result.send.append((lead, self._send(batch, lead, now_s, seen, offset)))
        self._set_wake_time(self._paused_until_s if is_paused and self._waiting else None)
        return result

    def _on_timeout(self, process: ProcessId, attempt: ReadAttempt, now_s: float) -> None:
        if any(map(self._in_flight.is_open, attempt.numbers)):
            self._allow_longer(attempt, now_s)
            self._retry(attempt, attempt.numbers, now_s)

    def _retry(self, attempt: ReadAttempt, numbers: Sequence[int], now_s: float) -> None:
        if group := self._take_for_retry(attempt, numbers, now_s):
            self._delayed.append((now_s, group))

    def _attempt_of(self, number: int) -> ReadAttempt | None:
        if self.router is None or not self._in_flight.is_open(number):
            return None
        attempts = self._attempts[self.router]
        return attempts[bisect_right(attempts, number, key=lambda each: each.numbers[0]) - 1]

    def _take_for_retry(self, attempt: ReadAttempt, numbers: Sequence[int], now_s: float) -> ReadGroup | None:
        """Abandon reads and return those to retry. Reads past their deadline fail instead."""
        group = self._take_back(attempt, numbers)
        self._release(token for token, _ in group.reads)
        if group.deadline_s is not None and now_s >= group.deadline_s:
            self._fail(group, ReadLostError(RETRIES_EXHAUSTED))
        return group if group.reads else None

    def _release(self, tokens: Iterable[int]) -> None:
        self.open_bytes -= sum(map(self._sizes.pop, tokens))

    def _take_batch(self) -> _Batch:
        """Dequeue reads that follow the same write, once it has been submitted, within the limits."""
        limits = self.limits
        room = min(limits.batch_operations, BATCH_READS, limits.snapshot_reads - len(self._in_flight))
        written = self._waiting[0].after_write.written if self._waiting else None
        batch: _Batch = []
        shapes: set[int] = set()
        n_bytes, shape_bytes = self.open_bytes, 0
        while written is not None and self._waiting and len(batch) < room:
            group = self._waiting[0]
            if group.after_write.written != written:
                break
            token, request = group.reads[0]
            parameters = encode_parameters(request.shape, request.parameters)
            n_bytes += HEADER_BYTES + len(parameters)
            if id(request.shape) not in shapes:
                shapes.add(id(request.shape))
                shape_bytes += len(request.shape.encode())
            # A read that exceeds the limit by itself is sent alone.
            if batch and shape_bytes > limits.snapshot_bytes:
                break
            if n_bytes > limits.snapshot_bytes and (batch or self._in_flight):
                break
            batch.append((group, token, request, parameters))
            group.reads.popleft()
            if not group.reads:
                self._waiting.popleft()
        return batch

    def _send(
        self, batch: _Batch, lead: ProcessId, now_s: float, seen: int, offset: Callable[[], int]
    ) -> SnapshotReadRequest:
        """Record a batch as in flight and return its message."""
        first = self._take_numbers(len(batch))
        messages: list[Message] = []
        shapes: dict[bytes, int] = {}
        for group, reads in groupby(batch, key=lambda read: read[0]):
            start = first + len(messages)
            for number, (_, token, request, parameters) in enumerate(reads, start):
                shape, ranges = request.shape, request.ranges
                call = encode_call(shapes.setdefault(shape.encode(), len(shapes)), parameters)
                messages.append(
                    Message(self.me, number, MessageKind.READ, shape.table, ranges, offset(), call)
                )
                self._sizes[token] = size = HEADER_BYTES + len(parameters)
                self.open_bytes += size
            history = group.with_reads(())
            if history.deadline_s is None:
                history.deadline_s = now_s + DEADLINE_S
            numbers = range(start, first + len(messages))
            attempt = ReadAttempt(history, numbers, now_s, self._start_timer(group, now_s))
            self._attempts.setdefault(lead, []).append(attempt)
        _, tokens, requests, _ = zip(*batch, strict=True)
        states = bytearray((READ,)) * len(batch)
        sent = SentBatch(first, list(tokens), requests, states, [each.ranges for each in requests])
        diverted = self._detours.diverted(submission(messages, shared=encode_shapes(tuple(shapes))))
        sent.keep_route(diverted, now_s)
        self._in_flight.add(sent)
        return SnapshotReadRequest(diverted, seen, batch[0][0].after_write.written or 0)
