"""Route a client's basic reads directly to the replicas, by its cached Config (RB13 §6.7).

Invariants:

- A read waits for the outcomes of its session's earlier writes. It then carries the highest log position that
  the session has observed, and a replica answers only after executing up to that position.
- An attempt fails if a replica refuses it, disconnects or times out. The retry chooses replicas again, by the
  newest Config and by their latency rank.
- A read fails at its deadline, or if a fresh Config refuses it. If the routers have no quorum, it fails as
  soon as it needs a retry or a Config.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Collection, Iterator, Sequence
from itertools import islice

import numpy as np

from crescando.common.scopes import subtract
from crescando.engine.base import Partials, Results, Rows
from crescando.errors import ReadLostError, refusal_error
from crescando.roles.client.reads.attempts import (
    DEADLINE_S,
    RETRIES_EXHAUSTED,
    TIMEOUT_S,
    TIMEOUT_S_MAX,
    FlushResult,
    ReadAttempt,
    ReadGroup,
    RetryingReader,
    backoff_s,
)
from crescando.roles.client.reads.detours import Detours
from crescando.roles.client.reads.latency import AVOIDED, DISCONNECTED, ReplicaRanks
from crescando.roles.client.tracking.payload import Encodings, ReplicaOffsets, SubmissionBuilder
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.limits import ClientLimits
from crescando.roles.protocol.messages import BasicRefused, ReadBasic
from crescando.routing.base import Config, Refusal
from crescando.routing.ecast.messages import ReadRefused
from crescando.routing.replica_choice import best_routes, split_reads
from crescando.types import ProcessId

_UNREACHABLE = Refusal("a key range has no reachable replica")
_REFUSALS = {DISCONNECTED: _UNREACHABLE}


class ReplicaReader(RetryingReader):
    """Reads that the client sends directly to the replicas of its choice."""

    def __init__(self, me: ProcessId, numbers: Iterator[int], limits: ClientLimits, detours: Detours) -> None:
        super().__init__(me, numbers, limits, detours)
        self._offsets = ReplicaOffsets(me.incarnation + 1)
        self._ranks = ReplicaRanks()
        self._encodings: Encodings = {}

    def record_latency(self, results: Results, now_s: float) -> None:
        """Update the timeout and the sender's rank."""
        attempts = self._attempts.get(results.process, [])
        pages: list[Rows | Partials] = [*results.rows, *results.partials] if attempts else []
        for page in pages:
            if index := bisect_right(attempts, -page.number.item(-1), key=lambda each: each.numbers[0]):
                latency_s = now_s - attempts[index - 1].sent_s
                self._ranks.record(results.process, latency_s, now_s)
                self._timeout.record(latency_s)

    def on_disconnected(self, process: ProcessId, now_s: float) -> None:
        """Retry the reads that the process has not answered."""
        for attempt in self._attempts.pop(process, ()):
            self._retry(attempt, self._unanswered(attempt), now_s)

    def _unanswered(self, attempt: ReadAttempt) -> list[int]:
        """Return the reads for which the attempt's recipient still owes a result."""
        numbers = []
        for number, scope in zip(attempt.numbers, attempt.scopes, strict=True) if self._in_flight else ():
            if self._in_flight.is_open(number):
                record = self._in_flight.peek(number)
                if record is None or subtract(record.missing, scope) != list(record.missing):
                    numbers.append(number)
        return numbers

    def _rank(self, process: ProcessId, reachable: Collection[ProcessId], now_s: float) -> int:
        if process not in reachable:
            return DISCONNECTED
        return AVOIDED if process in self._detours.suspicions.suspects else self._ranks.rank(process, now_s)


class BasicReader(ReplicaReader):
    """One client's basic reads. A batch is sent as one message to each replica concerned."""

    def __init__(self, me: ProcessId, numbers: Iterator[int], limits: ClientLimits, detours: Detours) -> None:
        super().__init__(me, numbers, limits, detours)
        self.config_cache = detours.config_cache
        self._unknown_write_at_reply: int | None = None
        """`config_cache.n_replies` when a write last ended without a known position.

        Reads wait for a later reply, because the leader's position in it is an upper bound on the write's.
        """

    def on_write_position_unknown(self) -> None:
        """Note that a write's position is unknown, so that reads first ask the leader for a bound on it."""
        self._unknown_write_at_reply = self.config_cache.n_replies

    def on_refused(self, process: ProcessId, refused: BasicRefused | ReadRefused, now_s: float) -> None:
        """Retry the refused reads, avoiding the process if it is overloaded."""
        if isinstance(refused, BasicRefused):
            self.config_cache.update(refused.position, refused.config)
        if isinstance(refused, ReadRefused) or refused.is_busy:
            self._ranks.avoid(process, now_s)
        numbers = set(refused.numbers)
        for attempt in self._attempts.get(process, ()):
            if numbers and attempt.numbers[0] <= max(numbers) and min(numbers) <= attempt.numbers[-1]:
                self._retry(attempt, [number for number in attempt.numbers if number in numbers], now_s)

    def flush(
        self,
        now_s: float,
        *,
        lead: ProcessId | None,
        lowest: int,
        seen: int,
        reachable: Collection[ProcessId],
        quorum_error: Exception | None,
    ) -> FlushResult:
        """Send the reads that are ready, and fail those that cannot succeed; see `DirectReads.flush`.

        `lowest` is the number of the session's first operation without an outcome, and `seen` the highest log
        position that it has observed.
        """
        result = FlushResult()
        if self._in_flight or self._waiting or self._delayed:
            self._requeue(now_s)
            self._fail_expired(now_s, quorum_error)
            self._send_waiting(now_s, lowest, seen, reachable, result)
            result.send += self.config_cache.poll(now_s, lead)
            result.failed = self._take_failed()
        else:
            self._attempts.clear()
        self._set_wake_time(self.config_cache.wake_at_s if len(self) else None)
        return result

    def _on_timeout(self, process: ProcessId, attempt: ReadAttempt, now_s: float) -> None:
        if numbers := self._unanswered(attempt):
            self._ranks.avoid(process, now_s)
            self._allow_longer(attempt, now_s)
            self._retry(attempt, numbers, now_s)

    def _retry(self, attempt: ReadAttempt, numbers: Sequence[int], now_s: float) -> None:
        group = self._take_back(attempt, numbers)
        if group.reads:
            self.config_cache.refresh()
            # The first retry is immediate, since it usually goes to another replica.
            delay_s = backoff_s(group.n_failures - 2) if group.n_failures > 1 else 0.0
            self._delayed.append((now_s + delay_s, group))

    def _fail_expired(self, now_s: float, quorum_error: Exception | None) -> None:
        """Fail the queued reads that are past their deadline, or need a newer Config without a quorum."""
        has_config = self.config_cache.config is not None
        for group in self._queued():
            needs_config = group.n_failures or group.refused_at_reply is not None or not has_config
            if quorum_error is not None and needs_config:
                self._fail(group, quorum_error)
            elif group.deadline_s is not None and now_s >= group.deadline_s:
                self._fail(group, ReadLostError(RETRIES_EXHAUSTED))
        if self._failed:
            self._drop_empty_groups()

    def _send_waiting(
        self, now_s: float, lowest: int, seen: int, reachable: Collection[ProcessId], result: FlushResult
    ) -> None:
        while self._waiting and len(self._in_flight) < self.limits.basic_reads:
            group = self._waiting[0]
            if not group.reads:
                self._waiting.popleft()
                continue
            if group.after_write.written is None or lowest <= group.after_write.written:
                break
            config, doubted_at = self.config_cache.config, self._unknown_write_at_reply
            if config is None or (doubted_at is not None and self.config_cache.n_replies <= doubted_at):
                self.config_cache.refresh()
                break
            if doubted_at is not None:
                # The write was stable, so the leader's position is at or after it.
                seen = max(seen, self.config_cache.router_position)
            self._send(group, config, now_s, seen, reachable, result)

    def _send(
        self,
        group: ReadGroup,
        config: Config,
        now_s: float,
        seen: int,
        reachable: Collection[ProcessId],
        result: FlushResult,
    ) -> None:
        """Send one batch from the front of a group to the best-ranked replicas."""
        # The rest of the group, which later reads join, has not been attempted and gets no deadline.
        deadline_s = now_s + DEADLINE_S if group.deadline_s is None else group.deadline_s
        batch = TokenBatch(*zip(*islice(group.reads, self.limits.batch_operations), strict=True))
        builder = SubmissionBuilder(deque([batch]), len(batch), self.limits.batch_bytes, self._encodings)
        for _ in builder.tokens:
            group.reads.popleft()
        first = self._take_numbers(len(builder))
        self._in_flight.add(sent := builder.sent_batch(first))
        reads = self._detours.diverted(builder.submission(self.me, first, 0, self._offsets))
        ranks: dict[ProcessId, int] = {}

        def rank(process: ProcessId) -> int:
            if process not in ranks:
                ranks[process] = self._rank(process, reachable, now_s)
            return ranks[process]

        routes = best_routes(config, reads, rank, _REFUSALS)
        sent.keep_route(reads, now_s, routes)
        for index, route in enumerate(routes.routes):
            if isinstance(route, Refusal) and index in routes.group:
                refused = (first + np.flatnonzero(routes.group == index)).tolist()
                unroutable = group.with_reads(self._in_flight.take(refused))
                unroutable.deadline_s = deadline_s
                self._on_unroutable(unroutable, route, now_s)
        timeout_s = min(TIMEOUT_S * 2**group.n_failures, TIMEOUT_S_MAX)
        if group.timeout_s > TIMEOUT_S_MAX:
            timeout_s = group.timeout_s
        history = ReadGroup(deque(), group.after_write, group.n_failures, deadline_s, timeout_s)
        due_s = self._start_timer(history, now_s)
        for process, part in split_reads(reads, routes):
            scopes = [part.scopes[index] for index in part.scope.tolist()]
            attempt = ReadAttempt(history, part.number.tolist(), now_s, due_s, scopes)
            self._attempts.setdefault(process, []).append(attempt)
            result.send.append((process, ReadBasic(part, seen, self.config_cache.position)))

    def _on_unroutable(self, group: ReadGroup, refusal: Refusal, now_s: float) -> None:
        """Retry reads that the cached Config refuses; fail them if a fresh Config refuses them too."""
        delay_s = backoff_s(group.n_failures)
        if refusal is _UNREACHABLE:
            group.n_failures += 1
        elif group.refused_at_reply is None:
            group.refused_at_reply = self.config_cache.n_replies
        elif self.config_cache.n_replies > group.refused_at_reply:
            self._fail(group, refusal_error(refusal.reason))
            return
        self.config_cache.refresh()
        self._delayed.append((now_s + delay_s, group))
